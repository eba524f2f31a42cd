//! Selects the events that a caller's history is compared with.
//!
//! The *base* is the transcript at the version at which that history was last in step with the log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::event_ids::EventIds;
use super::gaps::Gaps;
use super::history::{Events, Log};
use super::identity::Places;
use super::relations::Relations;
use super::runs::{History, HistoryError};
use super::transcript::Transcript;
use super::tree::spans;
use crate::{Conversation, ConversationId, EventRef};

/// How an event relates to the base. Nodes exchange it, so the names must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Age {
    /// The event was in the transcript at the base version.
    Base,
    /// The event was appended after the base version.
    Later,
    /// The event is older, but not part of the base: it is on another branch, or it was redacted and must not
    /// return under its ID.
    Earlier,
}

/// An event that a history is compared with. `E` is the form of its message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Compared<E> {
    pub seq: u64,
    pub age: Age,
    /// Whether the event is missing from the current transcript.
    #[serde(rename = "is_rewound")]
    pub is_gap: bool,
    /// The original of its message. `None` from older nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<u64>,
    /// If it is on another branch, the original of the message that it follows there. 0 if it is the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<u64>,
    /// Whether the event was appended after the base version, as a copy or an edit of an older message.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeats_base: bool,
    /// Set if this is the base's text of a message that was edited since: the seq of the edit, which is
    /// listed in its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edited_to: Option<u64>,
    /// Whether only the archive has the event's body.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trimmed: bool,
    pub message: E,
}

/// Where the comparison with the base begins.
#[derive(Clone, Copy, Debug)]
pub enum BaseStart<'a> {
    /// At the oldest of these events that belongs to the base or follows it. If none does, at the first
    /// event.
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
    /// `limit`. The base of an erased conversation is empty.
    ///
    /// If an event of the base was copied to a new seq since, the copy is listed in its place. With
    /// `maps_edits`, an edit replaces it in the same way, and the text before the edit is listed ahead of all
    /// other events.
    pub fn compared_events(
        &self,
        id: &ConversationId,
        history: &dyn History,
        base_version: u64,
        start: BaseStart<'_>,
        maps_edits: bool,
        limit: usize,
    ) -> Result<Option<Vec<Compared<EventRef>>>, HistoryError> {
        let log = Log::new(self, id, history);
        let version = if self.has_version(base_version) { self.inner(base_version) } else { 0 };
        let now = log.transcript()?;
        let base_end = log.last_seq_at(version)?;
        let relations = self.relations(id, history)?;
        let has_copies = !relations.since(base_end + 1).is_empty();
        // Computing an earlier transcript is costly, because it reads every change.
        let needs_base = !matches!(start, BaseStart::End) || has_copies;
        let then = if needs_base { Transcript::at(log, version)? } else { Transcript::default() };
        let first = match start {
            BaseStart::OneOf(seqs) => seqs.iter().copied().find(|seq| !then.skipped.contains(*seq)),
            BaseStart::End => Some(base_end + 1),
        };
        let places = if has_copies { relations.places(&then) } else { Places::of(Vec::new()) };
        let in_base = |seq: u64| relations.texts(seq).find_map(|text| places.get(text));

        // The listed events must stay in the order of the transcript.
        let mut copies = BTreeMap::new();
        for seq in now.after(base_end) {
            let old = if maps_edits { in_base(seq) } else { places.get(relations.original(seq)) };
            let last_old = copies.last_key_value().map_or(0, |(last, _)| *last);
            let Some(old) = old.filter(|old| *old > last_old) else { break };
            copies.insert(old, seq);
        }
        let last_copy = copies.last_key_value().map_or(0, |(_, seq)| *seq);
        let is_new = |seq: &u64| {
            let original = relations.original(*seq);
            match now.contains(*seq) {
                true => *seq > last_copy,
                // A rewound copy adds nothing if its message is listed.
                false => original == *seq || original <= base_end && places.get(original).is_none(),
            }
        };
        let base = then.after(first.map_or(0, |seq| seq - 1)).map(|seq| (seq, Age::Base));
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
        let mut old_texts = Vec::new();
        let mut listed = Vec::with_capacity(seqs.len());
        for (old, age) in seqs {
            let seq = copies.get(&old).copied().filter(|_| age == Age::Base).unwrap_or(old);
            if relations.original(seq) != relations.original(old) {
                let text = Compared::of(events.get(old)?.event(old), Age::Earlier, relations);
                old_texts.push(Compared { edited_to: Some(seq), ..text });
            }
            let is_old = || relations.texts(seq).any(|text| text <= base_end);
            listed.push(Compared {
                is_gap: !now.contains(seq),
                repeats_base: age == Age::Later && now.contains(seq) && is_old(),
                ..Compared::of(events.get(seq)?.event(seq), age, relations)
            });
        }
        listed.splice(..0, old_texts);
        Ok(Some(listed))
    }

    /// The messages on branches other than the base, if they are newer than the first `compared` event.
    /// Newest first, up to `limit` events and `limit_bytes` bytes.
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
        let listed =
            || compared.iter().filter(|event| event.age != Age::Earlier || event.edited_to.is_some());
        let in_base: BTreeSet<u64> =
            listed().filter(|event| event.age != Age::Later).filter_map(|event| event.original).collect();
        // A copy has the branches of its original. Branches that diverge directly before the first compared
        // event count too.
        let first =
            listed().filter_map(|event| event.original).min().map_or(0, |seq| then.last_upto(seq - 1));
        let gaps = then.skipped.since(first).iter().rev();
        let spans = gaps.flat_map(|(from, to)| spans(*from, *to, &Gaps::NONE, relations).into_iter().rev());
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
    /// An entry for an event that is not in the transcript. Callers override the fields that differ.
    fn of(message: EventRef, age: Age, relations: &Relations) -> Self {
        let seq = message.seq;
        let is_trimmed = !message.location.is_local();
        Compared {
            seq,
            age,
            is_gap: true,
            original: Some(relations.original(seq)),
            follows: None,
            repeats_base: false,
            edited_to: None,
            is_trimmed,
            message,
        }
    }
}

impl<E> Compared<E> {
    /// The same event with its message in another form.
    pub fn with<T>(&self, message: T) -> Compared<T> {
        let Compared { seq, age, is_gap, original, follows, repeats_base, edited_to, is_trimmed, .. } = *self;
        Compared { seq, age, is_gap, original, follows, repeats_base, edited_to, is_trimmed, message }
    }
}
