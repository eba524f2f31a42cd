//! Follows a message through its copies and edits. An edit or a switch gives messages new seqs, but stored
//! facts and clients' references that use an old seq must still find the message.
//!
//! The *forms* of a message are its [instances](super::relations), and those of the texts that edits in place
//! have given it:
//!
//! ```text
//! 1  user       Plan Rom.
//! 2  assistant  The Forum.
//! 3  user       Plan Rome.     an edit of 1      forms of one message: 1, 3 and 5
//! 4  moved, of 2                                 instances of one text: 1 and 5
//! 5  copy of 1                 a switch back
//! ```
//!
//! A much-edited chat has thousands of relations and far more events. So each function here reads the
//! relations once, and those for many events work on whole runs.

use std::collections::{BTreeMap, BTreeSet};

use super::gaps::Gaps;
use super::history::Log;
use super::relations::{RelationKind, Relations};
use super::runs::{History, HistoryError};
use super::transcript::Transcript;
use super::tree::spans;
use crate::{Conversation, ConversationId};

/// Consecutive events whose originals are consecutive, too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) seq: u64,
    pub(crate) original: u64,
    pub(crate) len: u64,
}

/// Finds events by their originals, in a set of events that contains each message at most once.
pub(crate) struct Places(BTreeMap<u64, Run>);

impl Places {
    pub(crate) fn of(runs: Vec<Run>) -> Places {
        Places(runs.into_iter().map(|run| (run.original, run)).collect())
    }

    pub(crate) fn get(&self, original: u64) -> Option<u64> {
        self.within(original, 1).next().map(|run| run.seq)
    }

    /// The events whose originals are among the `len` seqs from `first` on.
    pub(crate) fn within(&self, first: u64, len: u64) -> impl Iterator<Item = Run> {
        let start = self.0.range(..=first).next_back().map_or(first, |(original, _)| *original);
        self.0.range(start..first + len).filter_map(move |(_, run)| {
            let original = run.original.max(first);
            let end = (run.original + run.len).min(first + len);
            (original < end).then(|| Run {
                seq: run.seq + (original - run.original),
                original,
                len: end - original,
            })
        })
    }
}

impl Conversation {
    /// The events to skip when reading the transcript forwards from `cursor`: its gaps, and copies of the
    /// messages up to the cursor. So the reader receives each new text, even one that an edit has put before
    /// the cursor's message.
    pub fn skipped_after(
        &self,
        id: &ConversationId,
        history: &dyn History,
        cursor: u64,
    ) -> Result<Gaps, HistoryError> {
        let log = Log::new(self, id, history);
        let transcript = log.transcript()?;
        let relations = log.relations()?;
        let losses = log.losses()?;
        let earlier = losses.iter().take_while(|(after_seq, _)| *after_seq < cursor);
        let gaps_then = Gaps::from_iter(earlier.filter_map(|(_, change)| change.kind.gap()));
        let seen = Places::of(relations.runs(1, cursor, &gaps_then));
        let position = relations.position_in(cursor, &transcript);
        let mut skipped = transcript.skipped.clone().into_owned();
        for run in relations.runs(cursor + 1, position, &transcript.skipped) {
            for known in seen.within(run.original, run.len) {
                let first = run.seq + (known.original - run.original);
                skipped.insert((first, first + known.len - 1));
            }
        }
        Ok(skipped)
    }
}

impl Relations {
    /// The runs of the events from `from_seq` to `to_seq` that are not `skipped`.
    pub(crate) fn runs(&self, from_seq: u64, to_seq: u64, skipped: &Gaps) -> Vec<Run> {
        let mut runs = Vec::new();
        for events in spans(from_seq, to_seq, skipped, self) {
            for nodes in spans(events.node, events.node + events.len - 1, &Gaps::NONE, self) {
                let seq = events.seq + (nodes.seq - events.node);
                runs.push(Run { seq, original: self.original(nodes.seq), len: nodes.len });
            }
        }
        runs
    }

    pub(crate) fn places(&self, transcript: &Transcript<'_>) -> Places {
        Places::of(self.runs(1, transcript.last_seq, &transcript.skipped))
    }

    /// All instances of an event's message, oldest first.
    pub fn instances(&self, seq: u64) -> Vec<u64> {
        self.instances_of(vec![self.original(seq)])
    }

    /// The newest instance of an event's message in a transcript. The cost depends only on that transcript.
    pub fn instance_in(&self, seq: u64, transcript: &Transcript<'_>) -> Option<u64> {
        let original = self.original(seq);
        let runs = self.runs(original, transcript.last_seq, &transcript.skipped);
        let run = runs.iter().rfind(|run| (run.original..run.original + run.len).contains(&original))?;
        Some(run.seq + (original - run.original))
    }

    /// All instances of the messages with these originals, oldest first.
    pub fn instances_of(&self, originals: Vec<u64>) -> Vec<u64> {
        self.derived_from(originals, false)
    }

    /// All forms of an event's message, oldest first.
    pub(crate) fn forms(&self, seq: u64) -> Vec<u64> {
        self.derived_from(self.texts(seq).last().into_iter().collect(), true)
    }

    /// The original of an event, and then those of the texts that it has replaced in place, newest first.
    pub(crate) fn texts(&self, seq: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(Some(self.original(seq)), |text| {
            let edit = self.at(*text).filter(|relation| relation.kind == RelationKind::Edited)?;
            Some(self.original(edit.of_seq))
        })
    }

    /// The newest form of an event's message up to `upto_seq`. It is the event itself if there is no later
    /// one.
    pub(crate) fn newest_form(&self, seq: u64, upto_seq: u64) -> u64 {
        self.forms(seq).into_iter().rfind(|form| (seq..=upto_seq).contains(form)).unwrap_or(seq)
    }

    /// The event that stands for an event's message in a transcript.
    pub fn current(&self, seq: u64, transcript: &Transcript<'_>) -> Option<u64> {
        if transcript.contains(seq) {
            return Some(seq);
        }
        self.forms(seq).into_iter().rfind(|form| transcript.contains(*form))
    }

    /// The position in a transcript at which a reader resumes after the event `seq`. If the transcript no
    /// longer has that message, this is the message's last position.
    pub fn position_in(&self, seq: u64, transcript: &Transcript<'_>) -> u64 {
        self.current(seq, transcript).unwrap_or_else(|| self.newest_form(seq, transcript.last_seq))
    }

    /// For each of these events, the newest instance of its message up to `upto_seq`.
    pub(crate) fn newest_instances(&self, seqs: &[u64], upto_seq: u64) -> Vec<u64> {
        let mut wanted: BTreeSet<u64> = seqs.iter().map(|seq| self.original(*seq)).collect();
        let mut newest = BTreeMap::new();
        let later = self.since(seqs.iter().copied().min().unwrap_or(u64::MAX)).iter();
        for copy in later.rev().filter(|relation| relation.is_copy() && relation.from_seq <= upto_seq) {
            let mut take = |run: Run| {
                let found = wanted.extract_if(run.original..run.original + run.len, |_| true);
                newest.extend(found.map(|original| (original, run.seq + (original - run.original))));
            };
            let to_seq = copy.to_seq.min(upto_seq);
            // Most relations of a much-edited chat are moves. These name their originals, so they need no
            // search.
            if copy.kind == RelationKind::Moved {
                take(Run { seq: copy.from_seq, original: copy.of_seq, len: to_seq - copy.from_seq + 1 });
            } else {
                self.runs(copy.from_seq, to_seq, &Gaps::NONE).into_iter().rev().for_each(take);
            }
            if wanted.is_empty() {
                break;
            }
        }
        seqs.iter().map(|seq| newest.get(&self.original(*seq)).copied().unwrap_or(*seq)).collect()
    }

    /// These originals, and all events that were made from them.
    fn derived_from(&self, originals: Vec<u64>, with_edits: bool) -> Vec<u64> {
        let mut found = BTreeSet::from_iter(originals);
        for relation in self.since(found.first().map_or(u64::MAX, |first| *first)) {
            if relation.is_copy() || with_edits && relation.repeats() {
                let named = found.range(relation.of_seq..=relation.last_named());
                let made = Vec::from_iter(named.map(|seq| relation.from_seq + (seq - relation.of_seq)));
                found.extend(made);
            }
        }
        found.into_iter().collect()
    }
}
