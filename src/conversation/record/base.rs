//! Selects the events that a caller's history is compared with.
//!
//! The *base* is the transcript at the version at which that history was last in step with the log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::history::Log;
use super::runs::{History, HistoryError};
use super::transcript::Transcript;
use crate::{Conversation, ConversationId, EventRef};

/// How an event relates to the base. Nodes exchange it, so the names must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Age {
    /// It was in the transcript at the base version.
    Base,
    /// It was appended since.
    Later,
    /// Neither. It is listed because it was redacted, and must not return under its ID.
    Earlier,
}

/// An event that a history is compared with. `E` is the form of its message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compared<E> {
    pub seq: u64,
    pub age: Age,
    /// Whether it is rewound now.
    pub is_rewound: bool,
    pub message: E,
}

/// Where the comparison with the base begins.
#[derive(Clone, Copy, Debug)]
pub enum BaseStart<'a> {
    /// At the oldest of these events that belongs to the base or follows it. Without one, at the first event.
    OneOf(&'a [u64]),
    /// After the base.
    End,
}

impl Conversation {
    /// Whether the conversation has had this version. If not, the version is from an erased conversation.
    pub fn has_version(&self, version: u64) -> bool {
        (self.first_version()..=self.version()).contains(&version)
    }

    /// The events of the base from `start` on, and all later ones, in order. `None` if there are more than
    /// `limit`. The base of an erased conversation is empty. If a switch has brought an event of the base
    /// back, its copy is listed in its place.
    pub fn compared_events(
        &self,
        id: &ConversationId,
        history: &dyn History,
        base_version: u64,
        start: BaseStart<'_>,
        limit: usize,
    ) -> Result<Option<Vec<Compared<EventRef>>>, HistoryError> {
        let log = Log::new(self, id, history);
        let version = if self.has_version(base_version) { self.inner(base_version) } else { 0 };
        let (now, base_end) = (log.transcript()?, log.last_seq_at(version)?);
        let relations = self.relations(id, history)?;
        // An earlier transcript takes every change to find.
        let needs_base = !matches!(start, BaseStart::End) || !relations.since(base_end + 1).is_empty();
        let then = if needs_base { Transcript::at(log, version)? } else { Transcript::default() };
        let first = match start {
            BaseStart::OneOf(seqs) => seqs.iter().copied().find(|seq| !then.skipped.contains(*seq)),
            BaseStart::End => Some(base_end + 1),
        };
        let base = then.after(first.map_or(0, |seq| seq - 1)).map(|seq| (seq, Age::Base));
        let in_base = |seq: u64| {
            relations.at(seq)?;
            relations.instances(seq).into_iter().find(|it| then.contains(*it))
        };
        let copies = now.after(base_end).map_while(|seq| Some((in_base(seq)?, seq)));
        let copies: BTreeMap<u64, u64> = copies.collect();
        let last_copy = copies.values().copied().max().unwrap_or(0);
        let is_new = |seq: &u64| *seq > last_copy && now.contains(*seq) || in_base(*seq).is_none();
        let later = (base_end + 1..=self.last_seq).filter(is_new).map(|seq| (seq, Age::Later));
        let mut seqs: Vec<_> = base.chain(later).take(limit + 1).collect();
        if self.events_with_id() > 0 {
            let earlier = log.redacted(..)?.into_iter().filter(|seq| *seq <= base_end);
            seqs.extend(earlier.map(|seq| (seq, Age::Earlier)));
            seqs.sort_by_key(|(seq, _)| *seq);
            seqs.dedup_by_key(|(seq, _)| *seq);
        }
        if seqs.len() > limit {
            return Ok(None);
        }
        let mut events = log.events();
        let compared = |(seq, age)| {
            let seq = copies.get(&seq).copied().filter(|_| age == Age::Base).unwrap_or(seq);
            Ok(Compared { seq, age, is_rewound: !now.contains(seq), message: events.get(seq)?.event(seq) })
        };
        seqs.into_iter().map(compared).collect::<Result<_, _>>().map(Some)
    }
}

impl<E> Compared<E> {
    /// The same event with its message in another form.
    pub fn with<T>(&self, message: T) -> Compared<T> {
        Compared { seq: self.seq, age: self.age, is_rewound: self.is_rewound, message }
    }
}
