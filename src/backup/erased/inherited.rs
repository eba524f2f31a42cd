//! Passes erasures on to a restored cluster. Otherwise `fastpaca erasures --since` would not list them, and
//! the restore of an older backup, or an import, would bring back what was erased.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;

use super::CONCURRENCY;
use super::reach::{Erased, Source};
use super::redactions::identifies_event;
use crate::backup::BackupError;
use crate::backup::RESTORE_PATH;
use crate::client::{Client, ClientError};
use crate::clock::now_ms;
use crate::conversation::{ConversationId, MAX_RESTORED_ERASURES, RestoredErasure, RestoredErasures};

/// How far the clock of a machine that takes backups may be behind. A backup fails if its cluster may lack
/// erasures from after the backup's beginning, so the restored cluster's gap must end this long before now.
const CLOCKS_DIFFER_MS: u64 = 3_600_000;

/// A part of the message with which an older server rejects an entry. Such a server sends no field that
/// identifies the error.
const UNKNOWN_FORMAT: &str = "unknown format version";

impl Erased {
    /// Notes that what was erased up to this time may be missing.
    pub(crate) fn lack_until(&mut self, at_ms: u64) {
        self.forgotten_ms = self.forgotten_ms.max(at_ms);
    }

    /// Notes that a conversation is not restored, although it was not erased. Its ID begins at version 0
    /// again, so a redaction without an identity would reach the next conversation.
    pub(crate) fn pass_over(&mut self, id: &ConversationId) {
        for erasure in Vec::from_iter(self.after(id, 0).map(|(erasure, _)| *erasure)) {
            if erasure.seq > 0 && erasure.identity.is_none() {
                self.entries.remove(&erasure);
                self.lack_until(erasure.at_ms);
            }
        }
    }

    /// Sends the erasures that the cluster lacks. Call it once all conversations are judged.
    pub(crate) async fn restore_erasures(&self, client: &Client) -> Result<(), BackupError> {
        let sent = stream::iter(self.inherited())
            .map(async |entry| client.patiently(Method::POST, RESTORE_PATH, entry.encode()).await.map(drop));
        let result = sent.buffer_unordered(CONCURRENCY).try_collect::<()>().await;
        match result {
            Err(ClientError::Rejected { said, .. }) if said.contains(UNKNOWN_FORMAT) => {
                Err(BackupError::Other(format!(
                    "the server is older than this program, so use its own `fastpaca restore`: {said}"
                )))
            }
            result => Ok(result?),
        }
    }

    /// The entries for the logs of the groups.
    fn inherited(&self) -> Vec<RestoredErasures> {
        let mut forgotten_ms = self.forgotten_ms;
        let mut lacking = Vec::new();
        for (erasure, entry) in &self.entries {
            // A redaction without an identity would hit the next message at its seq, so it is not passed on.
            // The restore repeats the redaction, which leaves a record of its own.
            let is_unidentified_redaction =
                erasure.seq > 0 && !identifies_event(erasure) && entry.source != Source::Backup;
            if entry.source == Source::Target || is_unidentified_redaction {
                continue;
            }
            match entry.group.and_then(|group| u8::try_from(group).ok()) {
                Some(group) => lacking.push((group, *erasure)),
                // Without its group, the erasure is dropped. In another group, it would not raise the
                // versions of the ID's next conversation, and later restores would take that conversation for
                // the erased one.
                None => forgotten_ms = forgotten_ms.max(erasure.at_ms),
            }
        }
        // An entry may contain each ID only once. So the nth erasure of each ID goes to the nth list of its
        // group.
        let mut lists = BTreeMap::<(usize, u8), Vec<RestoredErasure>>::new();
        for of_id in lacking.chunk_by(|(_, one), (_, next)| one.id == next.id) {
            for (nth, (group, erasure)) in of_id.iter().enumerate() {
                lists.entry((nth, *group)).or_default().push(*erasure);
            }
        }
        let forgotten_ms = forgotten_ms.min(now_ms().saturating_sub(CLOCKS_DIFFER_MS));
        let empty = |group| RestoredErasures { group, now_ms: now_ms(), forgotten_ms, erasures: Vec::new() };
        let mut entries = Vec::new();
        for ((_, group), list) in lists {
            let chunks = list.chunks(MAX_RESTORED_ERASURES);
            entries.extend(chunks.map(|chunk| RestoredErasures { erasures: chunk.to_vec(), ..empty(group) }));
        }
        // Record `forgotten_ms` even without erasures. A list of erasures reports the latest `forgotten_ms`
        // of all groups, so one group is enough.
        if entries.is_empty() && forgotten_ms > 0 {
            entries.push(empty(0));
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::super::reach::Entry;
    use super::*;
    use crate::conversation::{CodecError, Identity};

    #[test]
    fn the_message_of_an_older_server_is_recognised() {
        let error = CodecError::UnknownVersion(9);
        assert!(error.to_string().contains(UNKNOWN_FORMAT), "{error}");
    }

    #[test]
    fn a_redaction_is_not_inherited_if_the_next_message_may_get_its_time() {
        for (event_ms, inherited) in [(5, 1), (20, 0)] {
            let identity = Some(Identity { created_ms: 1, first_event_ms: 2, event_ms });
            let redaction = RestoredErasure { seq: 2, at_ms: 10, identity, ..RestoredErasure::default() };
            let source = Source::list("list");
            let mut erased = Erased::default();
            erased.entries.insert(redaction, Entry { group: Some(0), source, is_due: true });
            assert_eq!(erased.inherited().len(), inherited);
        }
    }
}
