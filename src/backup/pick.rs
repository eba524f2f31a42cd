//! Picks the conversations of a backup that an operator wants to export.
//!
//! Users erase conversations on purpose too. So an erased or expired conversation is picked only if *every*
//! erasure that reaches it lies in the period that the operator has named. Only picked conversations take
//! memory, and none of their messages do.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;

use bytes::Bytes;
use indicatif::ProgressBar;
use tokio::task::coop::consume_budget;

use super::chain::Chain;
use super::erased::{Erased, Verdict, timestamp};
use super::{BackupError, Invalid};
use crate::client::missing::Missing;
use crate::clock::now_ms;
use crate::conversation::{
    Action, Command, ConversationId, Expiry, FrameLocation, IdDigest, Lookahead, Replay, Saved, field_texts,
};
use crate::shards::RestoringCommand;

/// A conversation must meet all conditions.
pub(crate) struct Selection {
    /// The IDs to pick. If the set is empty, any ID matches.
    pub(crate) ids: BTreeSet<String>,
    pub(crate) prefix: String,
    pub(crate) metadata: Vec<(String, String)>,
    /// Conversations that were erased, or have expired, at any other time are left out.
    pub(crate) erased_within_ms: Range<u64>,
    /// Whether to leave out the conversations that are neither erased nor expired.
    pub(crate) only_erased: bool,
}

pub(crate) struct Picked {
    pub(crate) end: Option<End>,
    pub(crate) expiry: Option<Expiry>,
    /// The saved `updated_at`, if repeating a redaction may overwrite it.
    pub(crate) updated_at_ms: Option<u64>,
    pub(crate) has_checkpoints: bool,
    pub(crate) verdict: Verdict,
    pub(crate) replay: Replay,
}

/// How a conversation has ended since the backup.
#[derive(Clone, Copy)]
pub(crate) struct End {
    pub(crate) at_ms: u64,
    /// Whether no list has an erasure, and only the saved expiry says that the conversation has ended.
    pub(crate) is_presumed: bool,
    /// Whether the conversation was changed between the backup and its erasure.
    pub(crate) has_later_changes: bool,
}

#[derive(Default)]
pub(crate) struct Picks {
    pub(crate) conversations: BTreeMap<String, Picked>,
    /// What the selection names or may include, but cannot be exported.
    pub(crate) missing: Missing,
    /// Number of other conversations that are left out only because they have ended outside the period.
    pub(crate) ended_otherwise: u64,
    /// The IDs that were erased in the period, but whose conversations the backup lacks.
    pub(crate) unsaved: BTreeSet<IdDigest>,
}

/// The conversation whose excerpts are being read.
#[derive(Default)]
struct Current {
    saved: Saved,
    lookahead: Lookahead,
    version: u64,
    metadata: Bytes,
    updated_at_ms: u64,
    expiry: Option<Expiry>,
    has_checkpoints: bool,
}

impl Selection {
    /// Reads and checks the whole chain. Afterwards `erased` knows which redactions are due in the picked
    /// conversations.
    pub(crate) async fn pick(
        &self,
        mut chain: Chain,
        erased: &mut Erased,
        bar: &ProgressBar,
    ) -> Result<Picks, BackupError> {
        let mut picks = Picks::default();
        if self.only_erased {
            picks.unsaved = erased.ids_erased_within(&self.erased_within_ms);
        }
        let mut current = Current::default();
        while let Some(excerpt) = chain.next()? {
            // Lets the caller notice a signal.
            consume_budget().await;
            bar.set_position(chain.offset());
            if !self.has_id(&excerpt.id) {
                continue;
            }
            excerpt.commands.iter().try_for_each(|stored| current.read(stored))?;
            if excerpt.commands.is_empty() {
                // The conversation was erased, or became unreadable, while the backup read it.
                current = Current::default();
            } else if excerpt.next.is_none() {
                let id = ConversationId::parse(&excerpt.id).map_err(Invalid::because)?;
                self.consider(&id, mem::take(&mut current), erased, &mut picks);
            }
        }

        let mut unread = chain.walk().missing().clone();
        unread.conversations.retain(|id, _| self.has_id(id));
        picks.conversations.retain(|id, _| !unread.conversations.contains_key(id));
        picks.missing.extend(unread);
        for id in self.ids.iter().filter(|id| !picks.conversations.contains_key(*id)) {
            let absent = || "the backup does not contain it".to_owned();
            picks.missing.conversations.entry(id.clone()).or_insert_with(absent);
        }
        Ok(picks)
    }

    fn has_id(&self, id: &str) -> bool {
        id.starts_with(&self.prefix) && (self.ids.is_empty() || self.ids.contains(id))
    }

    /// Whether the metadata has all selected values. Compares them as a listing does.
    fn has_metadata(&self, metadata: &[u8]) -> bool {
        self.metadata.iter().all(|(key, value)| {
            field_texts(metadata, [key.as_str()]).iter().flatten().any(|text| text == value)
        })
    }

    fn consider(&self, id: &ConversationId, read: Current, erased: &mut Erased, picks: &mut Picks) {
        let Current { saved, lookahead, version, metadata, updated_at_ms, expiry, has_checkpoints } = read;
        if !self.has_metadata(&metadata) {
            return;
        }
        let erasures = erased.erasures_of(id, &saved);
        let mut ends = Vec::from_iter(erasures.iter().map(|erasure| End {
            at_ms: erasure.at_ms,
            is_presumed: false,
            has_later_changes: erased.has_changes_between(id, version, erasure),
        }));
        if !ends.is_empty() {
            picks.unsaved.remove(&id.digest());
        } else if let Some(Expiry { due_ms, .. }) = expiry.filter(|expiry| expiry.due_ms <= now_ms()) {
            ends.push(End { at_ms: due_ms, is_presumed: true, has_later_changes: false });
        } else if self.only_erased {
            return;
        }

        match ends.iter().find(|end| !self.erased_within_ms.contains(&end.at_ms)) {
            Some(end) if !self.ids.is_empty() => {
                let why = format!("it {end}, and --include-erased exports it");
                picks.missing.conversations.insert(id.as_str().to_owned(), why);
            }
            Some(_) => picks.ended_otherwise += 1,
            None => {
                erased.overrule(id, &saved);
                let verdict = erased.judge(id, &saved);
                let replay = lookahead.finish().unwrap_or_default();
                let updated_at_ms = erased.has_redactions(id, 0).then_some(updated_at_ms);
                let end = ends.first().copied();
                let picked = Picked { end, expiry, updated_at_ms, has_checkpoints, verdict, replay };
                picks.conversations.insert(id.as_str().to_owned(), picked);
            }
        }
    }
}

impl Current {
    fn read(&mut self, stored: &RestoringCommand) -> Result<(), Invalid> {
        let decoded = Command::decode(stored.command.clone(), FrameLocation::default());
        let (Command { now_ms: created_ms, action, .. }, _) = decoded.map_err(Invalid::because)?;
        if let Action::Restore(piece) = action {
            self.saved.read(created_ms, &piece);
            self.lookahead.read(created_ms, &piece);
            self.version = stored.upto;
            self.expiry = piece.expiry.or(self.expiry);
            self.has_checkpoints |= piece.checkpoints.is_some_and(|page| !page.entries.is_empty());
            if let Some(end) = piece.end {
                self.metadata = end.metadata;
                self.updated_at_ms = end.updated_at_ms;
            }
        }
        Ok(())
    }
}

/// Writes the predicate of a sentence about the conversation, such as "was erased at TIME".
impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        let verb = if self.is_presumed { "was due to expire" } else { "was erased" };
        write!(f, "{verb} at {:.3}", timestamp(self.at_ms))
    }
}
