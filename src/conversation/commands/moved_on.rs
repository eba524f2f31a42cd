//! Decides whether the transcript has changed since a version, for `if_transcript`.
//!
//! | The transcript has changed if | It has not changed by |
//! | --- | --- |
//! | an event that a model reads was appended | a note, such as a progress report |
//! | something was rewound, removed or redacted | a summary or an overflow |
//! | a turn was stopped, or has ended without output | metadata, a rating, settings or a queued message |
//!
//! The answer is derived from the recorded history, so the record needs no field for it, and it is the same
//! after a snapshot, a trim or a restore.

use crate::messages::kinds::is_silent;
use crate::messages::part::inspect_part;
use crate::record::history::Log;
use crate::record::queue::QueueChange;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{Change, ChangeKind};

/// An older version counts as changed, which bounds the history that one command reads.
pub const MAX_TRANSCRIPT_AGE: u64 = 10_000;

/// Whether a message with these parts is a note, which no model reads.
pub fn is_note<'p>(parts: impl IntoIterator<Item = &'p str>) -> bool {
    parts.into_iter().all(|part| inspect_part(part).is_ok_and(|facts| is_silent(&facts.kind)))
}

impl Log<'_> {
    /// Rejects unless the transcript is as it was at `version`, which is not of an earlier generation. What
    /// the command itself has caused by stopping replies after `stopped_at` does not count.
    pub(super) fn check_transcript(self, version: u64, stopped_at: Option<u64>) -> Result<(), Stopped> {
        let conversation = self.conversation;
        let current = conversation.version();
        let moved_on = |rewritten| Err(Rejection::MovedOn { current, rewritten }.into());
        match current.checked_sub(version) {
            Some(0) => return Ok(()),
            Some(..=MAX_TRANSCRIPT_AGE) => {}
            _ => return moved_on(true),
        }
        let own =
            Vec::from_iter(stopped_at.into_iter().flat_map(|at| conversation.ends_of_replies_since(at)));
        let is_own = |inner: u64| own.iter().any(|versions| versions.contains(&conversation.outer(inner)));

        let first = conversation.inner(version) + 1;
        let mut changes = self.changes(first..)?.peekable();
        let mut events = self.events();
        let mut seq = self.last_seq_at(first - 1)?;
        let mut has_changed = false;
        for version in first..=conversation.version {
            let is_next =
                |read: &Result<_, _>| !matches!(read, Ok((_, Change { version: at, .. })) if *at > version);
            let change = changes.next_if(is_next).transpose()?.map(|(_, change)| change.kind);
            seq += u64::from(change.is_none());
            match change {
                _ if is_own(version) => {}
                None => has_changed = has_changed || events.get(seq)?.side().is_some(),
                Some(ChangeKind::Queue(QueueChange::Answered | QueueChange::Stopped)) => has_changed = true,
                Some(ChangeKind::Redacted { .. }) => return moved_on(true),
                Some(change) if change.gap().is_some() => return moved_on(true),
                Some(_) => {}
            }
        }
        if has_changed { moved_on(false) } else { Ok(()) }
    }
}
