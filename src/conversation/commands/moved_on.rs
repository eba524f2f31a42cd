//! Decides whether the transcript has changed since a version, for `if_transcript`.
//!
//! | The transcript has changed if | It has not changed by |
//! | --- | --- |
//! | an event that a model reads was appended | a note, such as a progress report |
//! | something was rewound, removed or redacted | a summary or an overflow |
//! | a turn was stopped, or has ended without output | metadata, a rating, settings or a queued message |
//! | | a late result of an earlier turn's call, which must not end the current turn |
//!
//! The rejection says whether the transcript was *rewritten*, in which case a worker drops its tools'
//! results. A redaction that leaves the open calls alone does not count, since the queue still awaits them.
//!
//! The answer is derived from the recorded history, so the record needs no field for it, and it is the same
//! after a snapshot, a trim or a restore.

use crate::messages::side::{Side, user_speaks};
use crate::record::closed_calls::Checked;
use crate::record::history::{Events, Log};
use crate::record::queue::QueueChange;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::{Change, ChangeKind, HistoryError};
use crate::record::transcript::Transcript;

/// An older version counts as changed, which bounds the history that one command reads.
pub const MAX_TRANSCRIPT_AGE: u64 = 10_000;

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
        let seen_seq = self.last_seq_at(first - 1)?;
        let mut seq = seen_seq;
        let mut has_changed = false;
        let mut redacted = Vec::new();
        for version in first..=conversation.version {
            let is_next =
                |read: &Result<_, _>| !matches!(read, Ok((_, Change { version: at, .. })) if *at > version);
            let change = changes.next_if(is_next).transpose()?.map(|(_, change)| change.kind);
            seq += u64::from(change.is_none());
            match change {
                _ if is_own(version) => {}
                None => has_changed = has_changed || is_news(&mut events, seq, seen_seq)?,
                Some(ChangeKind::Queue(QueueChange::Answered | QueueChange::Stopped)) => has_changed = true,
                Some(ChangeKind::Redacted { seq }) => redacted.push(seq),
                Some(change) if change.gap().is_some() => return moved_on(true),
                Some(_) => {}
            }
        }
        if !redacted.is_empty() {
            return moved_on(!self.keeps_open_calls(first - 1, &redacted)?);
        }
        if has_changed { moved_on(false) } else { Ok(()) }
    }

    /// Whether calls were open at this version of the record, and none of them is among the redacted events.
    fn keeps_open_calls(self, version: u64, redacted: &[u64]) -> Result<bool, HistoryError> {
        let waiting = self.waiting(&Transcript::at(self, version)?, Checked::All)?;
        let Some(&(newest, _)) = waiting.first() else { return Ok(false) };
        // A redacted call is no longer among those that wait, so ask the record for it.
        Ok(self.conversation.calls.unresolved_beside(newest).all(|seq| !redacted.contains(&seq)))
    }
}

/// Whether the event at `seq` matters to a client that has seen the log up to `seen_seq`.
fn is_news(events: &mut Events<'_>, seq: u64, seen_seq: u64) -> Result<bool, HistoryError> {
    let event = events.get(seq)?;
    let has_only_results = event.side() == Some(Side::Results)
        && !user_speaks(event.role, event.parts.listed().unwrap_or_default());
    let Some(call) = event.calls_of_results(seq).max().filter(|_| has_only_results) else {
        return Ok(event.side().is_some());
    };
    for later in call + 1..=seen_seq {
        if events.get(later)?.side() == Some(Side::User) {
            return Ok(false);
        }
    }
    Ok(true)
}
