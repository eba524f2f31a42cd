//! Tells histories apart that have reached the same version.
//!
//! A restore from an older backup, an import and a forgotten erasure all reuse version numbers for other
//! messages. But those messages are written at other times. So the time of the newest message identifies
//! everything up to it, and only the rewinds and copies since then have to be added.

use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::history::Log;
use super::runs::{History, HistoryError};
use crate::{Conversation, ConversationId};

/// Identifies the transcript at one version. Later changes, redactions and restores of that history do not
/// change it. Applications store it, so every release must compute the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fingerprint(u64);

impl Fingerprint {
    pub fn parse(text: &str) -> Option<Fingerprint> {
        let parsed = Fingerprint(u64::from_str_radix(text, 16).ok()?);
        (parsed.to_string() == text).then_some(parsed)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

impl Conversation {
    /// The fingerprint at `version`. `None` unless this generation has had that version. Reads nothing older
    /// than the newest message that is not a copy.
    pub fn fingerprint(
        &self,
        id: &ConversationId,
        history: &dyn History,
        version: u64,
    ) -> Result<Option<Fingerprint>, HistoryError> {
        if !self.has_version(version) {
            return Ok(None);
        }
        let log = Log::new(self, id, history);
        let relations = self.relations(id, history)?;
        let mut hash = Xxh3Default::new();
        let mut add = |a: u64, b: u64| hash.update([a.to_le_bytes(), b.to_le_bytes()].as_flattened());
        let mut seq = log.last_seq_at(self.inner(version))?;
        add(version, seq);
        while let Some(copies) = relations.at(seq).filter(|relation| relation.is_copy()) {
            add(copies.from_seq, copies.of_seq);
            seq = copies.from_seq - 1;
        }
        if seq > 0 {
            add(seq, log.events().get(seq)?.inserted_at_ms);
        }
        for change in log.changes(..=self.inner(version))?.rev() {
            let (after_seq, change) = change?;
            if after_seq < seq {
                break;
            }
            if let Some((from_seq, to_seq)) = change.kind.gap() {
                add(from_seq, to_seq);
            }
        }
        Ok(Some(Fingerprint(hash.digest())))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::testing::{Harness, append, put, text};
    use crate::{Action, Outcome, Switch};

    fn at(chat: &Harness, version: u64) -> Option<String> {
        chat.current().fingerprint(&chat.id, &chat.store, version).unwrap().map(|it| it.to_string())
    }

    /// A conversation with three messages, and then these actions, each `delay_ms` after the one before.
    fn continued(delay_ms: u64, actions: Vec<Action>) -> Harness {
        let mut chat = Harness { now_ms: 1_000, ..Harness::new() };
        chat.apply(put());
        chat.apply(append(vec![text(1); 3]));
        for action in actions {
            chat.now_ms += delay_ms;
            assert!(!matches!(chat.apply(action), Outcome::Rejected(_)));
        }
        chat
    }

    fn switch(to_seq: u64) -> Action {
        Action::Switch(Switch { to_seq, ..Switch::default() })
    }

    #[test]
    fn histories_that_reach_the_same_version_differ() {
        let say = || append(vec![text(1)]);
        let rewind = |to_seq| Action::rewind(to_seq, None);
        let same_versions = [
            vec![
                continued(1, vec![say()]),
                continued(2, vec![say()]),
                continued(1, vec![rewind(1)]),
                continued(1, vec![rewind(2)]),
            ],
            // The newest events are copies, of messages that follow different ones.
            [1, 2].map(|delay_ms| continued(delay_ms, vec![rewind(1), say(), switch(2)])).into(),
        ];
        for chats in same_versions {
            let version = chats[0].current().version();
            let distinct: BTreeSet<_> = chats.iter().map(|chat| at(chat, version).unwrap()).collect();
            assert_eq!(distinct.len(), chats.len());
        }
    }

    #[test]
    fn a_fingerprint_never_changes() {
        let mut chat = continued(1, vec![Action::rewind(1, None), append(vec![text(1)]), switch(2)]);
        let last = chat.current().version();
        let all = |chat: &Harness| Vec::from_iter((0..=last).map(|version| at(chat, version).unwrap()));
        let before = all(&chat);
        assert_eq!(before[last as usize], "da0e8bb64b8b01ce", "applications store it");
        assert_eq!(at(&chat, last + 1), None);

        chat.apply(Action::Redact { seq: 4, placeholder: text(1), at_version: None, ends_summaries: false });
        for _ in 0..200 {
            chat.apply(append(vec![text(1); 2]));
            chat.apply(Action::rewind(-1, None));
        }
        assert_eq!(all(&chat), before);
    }
}
