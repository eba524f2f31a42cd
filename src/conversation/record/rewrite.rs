//! Describes a write with copies as a whole, so that a client that follows the conversation need not receive
//! each copy.

use serde::{Deserialize, Serialize};

use super::gaps::Gaps;
use super::history::Log;
use super::identity::Places;
use super::relations::Relation;
use super::runs::{Change, ChangeKind, History, HistoryError};
use super::transcript::Transcript;
use crate::{Conversation, ConversationId};

/// All versions of an edit, a switch or a sync that appends copies. A pair is the first and the last seq.
/// Nodes exchange it, so the names must not change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rewrite {
    /// The last version of the write.
    pub version: u64,
    pub rewound: Option<(u64, u64)>,
    pub appended: (u64, u64),
    /// The copies that the write has made of events that it rewound.
    pub kept: Vec<Kept>,
}

/// The first and the last seq of some copies, and the seq that the first one had before.
type Kept = ((u64, u64), u64);

/// What follows a version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Upcoming {
    Rewrite(Rewrite),
    /// This many of the next versions are not part of a rewrite.
    Versions(usize),
}

impl Conversation {
    /// Looks ahead by up to `limit` versions.
    pub fn upcoming(
        &self,
        id: &ConversationId,
        history: &dyn History,
        after_version: u64,
        limit: usize,
    ) -> Result<Upcoming, HistoryError> {
        let log = Log::new(self, id, history);
        let position = self.inner(after_version).min(self.version);
        let mut seen_seq = log.last_seq_at(position)?;
        if log.relations()?.since(seen_seq + 1).is_empty() {
            return Ok(Upcoming::Versions(limit));
        }
        let mut changes = log.changes(position + 1..)?.peekable();
        let mut rewind = None;
        // A write records its rewind, then its events, and then its relations.
        for _ in 0..=limit {
            let Some((last_seq, change)) = changes.next().transpose()? else { break };
            let mut version = change.version;
            if let Some(first) = of_write(&change).filter(|first| first.from_seq > seen_seq) {
                let mut has_copies = first.is_copy();
                while let Some(Ok((after_seq, next))) = changes.peek()
                    && let Some(relation) = of_write(next).filter(|_| *after_seq == last_seq)
                {
                    has_copies |= relation.is_copy();
                    version = next.version;
                    changes.next();
                }
                let first_seq = if rewind.is_some() { seen_seq + 1 } else { first.from_seq };
                let before = change.version - (last_seq + 1 - first_seq) - u64::from(rewind.is_some()) - 1;
                if has_copies && before > position {
                    return Ok(Upcoming::Versions(limit.min((before - position) as usize)));
                }
                if has_copies {
                    let appended = (first_seq, last_seq);
                    let kept = rewind.map(|rewound| kept(log, before, rewound, appended)).transpose()?;
                    let kept = kept.unwrap_or_default();
                    let version = self.outer(version);
                    return Ok(Upcoming::Rewrite(Rewrite { version, rewound: rewind, appended, kept }));
                }
            }
            rewind = change.kind.gap().filter(|_| matches!(change.kind, ChangeKind::Rewound { .. }));
            seen_seq = last_seq;
        }
        Ok(Upcoming::Versions(limit))
    }
}

/// The relation of a change, if it is about an edit or a copy.
fn of_write(change: &Change) -> Option<Relation> {
    let ChangeKind::Related(relation) = change.kind else { return None };
    relation.repeats().then_some(relation)
}

/// See [`Rewrite::kept`]. `before` is the version before the rewind.
fn kept(
    log: Log<'_>,
    before: u64,
    rewound: (u64, u64),
    appended: (u64, u64),
) -> Result<Vec<Kept>, HistoryError> {
    let relations = log.relations()?;
    let places = Places::of(relations.runs(rewound.0, rewound.1, &Transcript::at(log, before)?.skipped));
    let mut kept: Vec<Kept> = Vec::new();
    for copies in relations.runs(appended.0, appended.1, &Gaps::NONE) {
        for old in places.within(copies.original, copies.len) {
            let from_seq = copies.seq + (old.original - copies.original);
            let to_seq = from_seq + old.len - 1;
            match kept.last_mut() {
                Some(((first, last), was))
                    if *last + 1 == from_seq && *was + (from_seq - *first) == old.seq =>
                {
                    *last = to_seq;
                }
                _ => kept.push(((from_seq, to_seq), old.seq)),
            }
        }
    }
    Ok(kept)
}
