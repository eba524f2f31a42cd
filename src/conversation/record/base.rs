//! Selects the events that a caller's history is compared with.
//!
//! The *base* is the transcript at the version at which that history was last in step with the log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::event_ids::EventIds;
use super::history::{Events, Log};
use super::relations::Relations;
use super::rewound::RewoundSet;
use super::runs::{History, HistoryError};
use super::transcript::Transcript;
use super::tree::spans;
use crate::{Conversation, ConversationId, EventRef};

/// How an event relates to the base. Nodes exchange it, so the names must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Age {
    /// It was in the transcript at the base version.
    Base,
    /// It was appended since.
    Later,
    /// Neither. It is on another branch, or it was redacted and must not return under its ID.
    Earlier,
}

/// An event that a history is compared with. `E` is the form of its message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compared<E> {
    pub seq: u64,
    pub age: Age,
    /// Whether it is rewound now.
    pub is_rewound: bool,
    /// The original of its message. `None` from older nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<u64>,
    /// If it is on another branch, the original of the message that it follows there. 0 if it is the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<u64>,
    /// Only the archive has its body.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trimmed: bool,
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
        let now = log.transcript()?;
        let base_end = log.last_seq_at(version)?;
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
            relations.of_node(seq).find(|it| then.contains(*it))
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
            let seq = if age == Age::Base { copies.get(&seq).copied().unwrap_or(seq) } else { seq };
            Ok(Compared {
                is_rewound: !now.contains(seq),
                ..Compared::of(events.get(seq)?.event(seq), age, relations)
            })
        };
        seqs.into_iter().map(compared).collect::<Result<_, _>>().map(Some)
    }

    /// The messages of other branches than the base, if they are newer than its first `compared` event. The
    /// newest come first, up to a number of events and of bytes.
    pub fn other_branches(
        &self,
        id: &ConversationId,
        context: &dyn EventIds,
        base_version: u64,
        compared: &[Compared<EventRef>],
        (limit, mut limit_bytes): (usize, u64),
    ) -> Result<Vec<Compared<EventRef>>, HistoryError> {
        if self.summaries.is_empty() || !self.has_version(base_version) {
            return Ok(Vec::new());
        }
        let tree = self.tree(id, context)?;
        let relations = self.relations(id, context)?;
        let then = self.transcript_at(id, context, base_version)?;
        let listed = || compared.iter().filter(|event| event.age != Age::Earlier);
        let in_base: BTreeSet<u64> =
            listed().filter(|event| event.age == Age::Base).filter_map(|event| event.original).collect();
        // A copy has the branches of its original. Those that part directly before that event count too.
        let first =
            listed().filter_map(|event| event.original).min().map_or(0, |seq| then.last_upto(seq - 1));
        let gaps = then.skipped.since(first).iter().rev();
        let spans =
            gaps.flat_map(|(from, to)| spans(*from, *to, &RewoundSet::NONE, relations).into_iter().rev());
        let nodes =
            spans.filter(|span| span.node == span.seq).flat_map(|span| (span.seq..span.seq + span.len).rev());
        let mut events = Events::new(self, id, context);
        let mut found = Vec::new();
        for node in nodes.filter(|node| !in_base.contains(&relations.original(*node))).take(limit) {
            let event = events.get(node)?.event(node);
            // A sync must not need the archive for a branch that it most likely does not want.
            if !event.location.is_local() {
                continue;
            }
            let Some(left) = limit_bytes.checked_sub(event.location.len.into()) else { continue };
            limit_bytes = left;
            let follows = Some(relations.original(tree.predecessor(node)));
            found.push(Compared { follows, ..Compared::of(event, Age::Earlier, relations) });
        }
        Ok(found)
    }
}

impl Compared<EventRef> {
    /// An event that is rewound.
    fn of(message: EventRef, age: Age, relations: &Relations) -> Self {
        let seq = message.seq;
        let is_trimmed = !message.location.is_local();
        Compared {
            seq,
            age,
            is_rewound: true,
            original: Some(relations.original(seq)),
            follows: None,
            is_trimmed,
            message,
        }
    }
}

impl<E> Compared<E> {
    /// The same event with its message in another form.
    pub fn with<T>(&self, message: T) -> Compared<T> {
        let Compared { seq, age, is_rewound, original, follows, is_trimmed, .. } = *self;
        Compared { seq, age, is_rewound, original, follows, is_trimmed, message }
    }
}
