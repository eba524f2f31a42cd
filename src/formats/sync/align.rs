//! Pairs the messages of a history with events of the log.
//!
//! A *position* counts messages of the history. An *index* counts the events that were read.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fastpaca_conversation::{Age, Compared, MAX_PENDING_CALLS, Speaker};

use super::gist::{Gist, Relation, is_verbatim};
use super::{History, MovedOn};
use crate::json::{get_field, items};
use crate::request::write::INTERRUPTED;
use crate::request::{self, Shown};
use crate::stored::redacted::is_redacted;

/// The maximum distance from its expected position at which a redacted message without an ID is looked for.
const SHIFT_MAX: usize = 32;

/// A history and the log's events. The gist of each message is computed on first use.
pub(super) struct Lists<'a> {
    pub(super) history: History<'a>,
    pub(super) events: &'a [Compared<&'a str>],
    sent: Vec<OnceCell<Box<Gist>>>,
    stored: Vec<OnceCell<Box<Gist>>>,
    /// The indices of the texts that edits have replaced since the base version, by the seq of the edit.
    old_texts: BTreeMap<u64, usize>,
}

/// A message of the history, and the event that it matches.
pub(super) struct Pair {
    pub(super) sent: usize,
    pub(super) event: usize,
    pub(super) relation: Relation,
}

/// How far the history and the log agree.
#[derive(Default)]
pub(super) struct Aligned {
    pub(super) pairs: Vec<Pair>,
    /// The positions of messages that the base lacks, although they were in sync at the base version or
    /// precede a message of the base.
    pub(super) skipped: Vec<usize>,
    /// The events of the base after the last pair.
    pub(super) base_left: Vec<usize>,
    rest: Range<usize>,
    /// The positions among the rest that match events appended since the base version.
    known: BTreeSet<usize>,
}

impl Aligned {
    /// Leaves only the messages after this one in the rest.
    pub(super) fn pass(&mut self, position: usize) {
        self.rest.start = position + 1;
    }

    /// The messages that the log lacks.
    pub(super) fn rest(&self) -> impl Iterator<Item = usize> {
        self.rest.clone().filter(|position| !self.known.contains(position))
    }
}

impl<'a> Lists<'a> {
    pub(super) fn new(history: History<'a>, events: &'a [Compared<&'a str>]) -> Lists<'a> {
        let cells = |count| std::iter::repeat_with(OnceCell::new).take(count).collect();
        let old_texts =
            events.iter().enumerate().filter_map(|(at, old)| Some((old.edited_to?, at))).collect();
        Lists { history, events, sent: cells(history.messages.len()), stored: cells(events.len()), old_texts }
    }

    pub(super) fn sent(&self, position: usize) -> &Gist {
        let gist = || Gist::of_sent(self.history.messages[position], self.history).unwrap_or_default();
        self.sent[position].get_or_init(|| Box::new(gist()))
    }

    pub(super) fn stored(&self, at: usize) -> &Gist {
        let gist = || Gist::of(self.events[at].message, self.history).unwrap_or_default();
        self.stored[at].get_or_init(|| Box::new(gist()))
    }

    /// The message of an event as a JSON object.
    pub(super) fn object(&self, at: usize) -> String {
        format!("{{{}}}", self.events[at].message)
    }

    pub(super) fn is_redacted(&self, at: usize) -> bool {
        is_redacted(self.events[at].message.as_bytes())
    }

    pub(super) fn has_same_id(&self, position: usize, at: usize) -> bool {
        self.sent(position).has_id_of(self.stored(at))
    }

    /// How a message of the history relates to an event. A history that has not seen an edit may still have
    /// the old text, which then matches too. But a later state of the old text would undo the edit, so it
    /// contradicts the event.
    pub(super) fn relation(&self, position: usize, at: usize) -> Relation {
        let relation = self.relation_to_text(position, at);
        let old = self.old_texts.get(&self.events[at].seq).filter(|_| relation == Relation::Different);
        match old.map(|old| self.relation_to_text(position, *old)) {
            Some(Relation::Advanced) => Relation::Contradicts,
            of_old => of_old.unwrap_or(relation),
        }
    }

    fn relation_to_text(&self, position: usize, at: usize) -> Relation {
        if is_verbatim(self.history.messages[position], self.events[at].message) {
            return Relation::Same;
        }
        self.sent(position).relation_to(self.stored(at))
    }

    pub(super) fn matches(&self, position: usize, at: usize) -> bool {
        self.relation(position, at) != Relation::Different
    }

    /// The number of system messages with which the history begins.
    pub(super) fn instructions(&self) -> usize {
        let count = if self.history.is_partial { 0 } else { self.sent.len() };
        (0..count).take_while(|position| self.sent(*position).speaker == Some(Speaker::System)).count()
    }

    pub(super) fn align_with_base(&self) -> Aligned {
        let aligned = self.align_messages();
        let is_made_up = |position: usize| self.history.messages[position].contains(INTERRUPTED);
        let differs = aligned.base_left.iter().any(|at| !self.stored(*at).says_nothing());
        match (differs || aligned.rest().take(1).any(is_made_up)).then(|| self.translated_length()).flatten()
        {
            Some(length) => Aligned { rest: length..self.sent.len(), ..Aligned::default() },
            None => aligned,
        }
    }

    /// If the history begins with a translation of the whole base, the number of those messages. A
    /// translation joins, splits and repairs messages, so they cannot be paired one by one.
    fn translated_length(&self) -> Option<usize> {
        let base = || (0..self.events.len()).filter(|at| self.events[*at].age == Age::Base);
        base().find(|at| self.stored(*at).is_foreign && !self.stored(*at).is_note)?;
        let shown = |at: usize| Shown {
            seq: self.events[at].seq,
            to_seq: None,
            body: self.events[at].message.as_bytes(),
        };
        let shown = base().map(shown).collect::<Vec<_>>();
        let mut json = Vec::new();
        let format = self.history.format;
        request::history(&shown, format).ok()?.write(&mut json);
        let json = str::from_utf8(&json).ok()?;
        let list = ["messages", "input", "contents"].into_iter().find_map(|name| get_field(json, name))?;
        let gists = items(list).map(|message| Gist::of_sent(message, self.history).unwrap_or_default());
        gists.skip_while(|gist| gist.speaker == Some(Speaker::System)).try_fold(
            self.instructions(),
            |position, gist| {
                let is_same =
                    position < self.sent.len() && self.sent(position).relation_to(&gist) == Relation::Same;
                is_same.then_some(position + 1)
            },
        )
    }

    /// Pairs the history with the base: from the start of both, or else from the first ID that both have.
    fn align_messages(&self) -> Aligned {
        let base = (0..self.events.len()).filter(|at| self.events[*at].age == Age::Base);
        let base: Vec<usize> =
            base.skip_while(|at| self.stored(*at).speaker == Some(Speaker::System)).collect();
        let first = self.instructions();
        let from_start = self.pass_common(first, &base);
        if from_start.rest.is_empty() && from_start.pairs.is_empty() || from_start.base_left.is_empty() {
            return from_start;
        }
        let Some((position, offset)) = self.first_known_id(first, &base) else { return from_start };
        if position < from_start.rest.start {
            return from_start;
        }
        let before = self.required(&base[..offset]);
        let mut ends = (first..position).rev().zip(before.iter().rev());
        if position - first < before.len() && ends.all(|(sent, at)| self.matches(sent, *at)) {
            return self.pass_common(position, &base[offset..]);
        }
        let is_edit = !from_start.pairs.is_empty() || position - first == before.len();
        if is_edit || self.has_other_branch(first..position) {
            return from_start;
        }
        // The history begins with messages of its own, such as a framework's summary. Skip them, because
        // users must still see the original messages that they replace.
        let mut aligned = self.pass_common(position, &base[offset..]);
        aligned.skipped.extend(first..position);
        aligned
    }

    /// Whether one of these messages has the ID of an event on another branch.
    fn has_other_branch(&self, positions: Range<usize>) -> bool {
        let ids: BTreeSet<u64> = positions.filter_map(|position| self.sent(position).id).collect();
        let mut others = (0..self.events.len()).filter(|at| self.events[*at].follows.is_some());
        !ids.is_empty() && others.any(|at| self.stored(at).id.is_some_and(|id| ids.contains(&id)))
    }

    /// The first message whose ID is in `base`, and the offset of that event.
    fn first_known_id(&self, first: usize, base: &[usize]) -> Option<(usize, usize)> {
        let mut sent = (first..self.sent.len()).filter_map(|at| Some((at, self.sent(at).id?))).peekable();
        sent.peek()?;
        let ids =
            base.iter().enumerate().rev().filter_map(|(offset, at)| Some((self.stored(*at).id?, offset)));
        let offsets: BTreeMap<u64, usize> = ids.collect();
        sent.find_map(|(position, id)| Some((position, *offsets.get(&id)?)))
    }

    /// Pairs the messages from `first` on with `base`, up to the first difference.
    fn pass_common(&self, first: usize, mut base: &[usize]) -> Aligned {
        let mut pairs = Vec::with_capacity(base.len());
        let mut skipped = Vec::new();
        let mut position = first;
        // Computed lazily, because it needs the gist of every event, and few histories use it.
        let mut required: Option<Vec<usize>> = None;
        while position < self.sent.len() {
            if let Some((offset, relation)) = self.find_next(position, base) {
                pairs.push(self.pair(position, base[offset], relation));
                position += 1;
                base = &base[offset + 1..];
                continue;
            }
            if let Some(results) = self.reordered_results(position, base) {
                position += results.len();
                base = &base[results.len()..];
                pairs.extend(results);
                continue;
            }
            if position >= self.history.base_count {
                break;
            }
            let required = required.get_or_insert_with(|| self.required(base));
            let passed = required.partition_point(|at| base.first().is_none_or(|next| at < next));
            let Some(next) = self.resumes_at(position, &required[passed..]) else { break };
            skipped.extend(position..next);
            let optional = required.get(passed).map_or(0, |next| base.partition_point(|at| at < next));
            position = next;
            base = &base[optional..];
        }
        Aligned {
            pairs,
            skipped,
            base_left: base.to_vec(),
            rest: position..self.sent.len(),
            known: BTreeSet::new(),
        }
    }

    /// The offset in `base` of the event that matches a message. Only optional events may come before that
    /// event.
    fn find_next(&self, position: usize, base: &[usize]) -> Option<(usize, Relation)> {
        let mut redacted = None;
        for (offset, at) in base.iter().copied().enumerate() {
            match self.relation(position, at) {
                Relation::Different if self.stored(at).is_optional() && !self.has_same_id(position, at) => {}
                Relation::Different => break,
                // Without an ID, any message matches a redacted event. The history may also omit that event,
                // so prefer a later exact match.
                _ if self.is_redacted(at) && !self.has_same_id(position, at) => {
                    _ = redacted.get_or_insert(offset)
                }
                relation => return Some((offset, relation)),
            }
        }
        redacted
            .filter(|offset| !self.has_dropped(position, &base[*offset..]))
            .map(|offset| (offset, Relation::Same))
    }

    /// Whether the history has dropped the redacted event with which `base` begins. That is so if the message
    /// at `position` matches a later event or another version, and the following messages do not match the
    /// event after the redacted one.
    fn has_dropped(&self, position: usize, base: &[usize]) -> bool {
        let next = base.iter().position(|at| !self.stored(*at).is_optional()).unwrap_or(base.len());
        let follows = |later: usize| base.get(next).is_some_and(|at| self.matches(later, *at));
        let goes_on = (position + 1..self.sent.len()).take(next).any(follows);
        let mut others = base[next..].iter().copied().chain(self.versions_of(base[0]));
        !goes_on && others.any(|at| !self.is_redacted(at) && self.matches(position, at))
    }

    /// The position of a message that was paired with a redacted event, but could also be an edit of the
    /// `dropped` event after it.
    pub(super) fn redacted_or_edit(&self, aligned: &Aligned, dropped: usize) -> Option<usize> {
        let may_replace = |position: &usize| self.sent(*position).speaker == self.stored(dropped).speaker;
        aligned.rest().next().filter(|next| !may_replace(next))?;
        let is_guess =
            |pair: &&Pair| self.is_redacted(pair.event) && !self.has_same_id(pair.sent, pair.event);
        aligned.pairs.iter().rev().take_while(is_guess).map(|pair| pair.sent).find(may_replace)
    }

    /// The events of other branches that follow the same message as this event of the base.
    fn versions_of(&self, at: usize) -> impl Iterator<Item = usize> {
        let mut earlier = self.events[..at].iter().filter(|event| event.age == Age::Base);
        let parent = earlier.next_back().map_or(Some(0), |event| event.original);
        (0..self.events.len()).filter(move |other| parent.is_some() && self.events[*other].follows == parent)
    }

    /// Pairs the results with which `base` begins, if the history has the same ones in another order.
    /// Parallel tools are stored as they finish, but listed as they were called.
    fn reordered_results(&self, position: usize, base: &[usize]) -> Option<Vec<Pair>> {
        let results = base.iter().copied().take_while(|at| self.stored(*at).is_result());
        let mut results: Vec<usize> = results.take(MAX_PENDING_CALLS).collect();
        let positions = position..position + results.len();
        if results.len() < 2 || positions.end > self.sent.len() {
            return None;
        }
        let pair = |sent| {
            let event = results.remove(results.iter().position(|at| self.matches(sent, *at))?);
            Some(Pair { sent, event, relation: Relation::Same })
        };
        positions.map(pair).collect()
    }

    fn required(&self, events: &[usize]) -> Vec<usize> {
        events.iter().copied().filter(|at| !self.stored(*at).is_optional()).collect()
    }

    /// The position at which the history continues with the `required` events, if more messages were in sync
    /// at the base version than there are such events. Only that surplus of messages may be skipped.
    fn resumes_at(&self, position: usize, required: &[usize]) -> Option<usize> {
        let in_step = self.history.base_count.min(self.sent.len());
        let Some(next) = required.first() else { return Some(in_step) };
        let surplus = (self.history.base_count - position).checked_sub(required.len())?;
        (position + 1..in_step).take(surplus).find(|later| self.matches(*later, *next))
    }

    /// Makes a pair. If the event was replaced or moved since the base version, the message stands for its
    /// newest revision.
    fn pair(&self, sent: usize, event: usize, relation: Relation) -> Pair {
        let Compared { original, is_gap, .. } = self.events[event];
        let is_it = |at: usize| {
            original.is_some() && self.events[at].original == original
                || self.stored(at).has_id_of(self.stored(event))
        };
        let is_newer_revision = |at: &usize| !self.events[*at].is_gap && is_it(*at);
        let later = (event..self.events.len()).rev().take_while(|at| self.events[*at].age == Age::Later);
        match later.take_while(|_| is_gap).find(is_newer_revision) {
            Some(event) if self.relation(sent, event) == Relation::Advanced => {
                Pair { sent, event, relation: Relation::Advanced }
            }
            Some(event) => Pair { sent, event, relation: Relation::Same },
            None => Pair { sent, event, relation },
        }
    }

    /// Pairs the start of the rest with events that were appended since the base version. Others may lie
    /// between them.
    pub(super) fn align_with_later(&self, aligned: &mut Aligned) -> Result<(), MovedOn> {
        // Skip copies of messages that are already paired: they cannot be the history's next messages.
        let mut passed: BTreeSet<u64> =
            aligned.pairs.iter().filter_map(|pair| self.events[pair.event].original).collect();
        let is_in_base = |at: &usize| self.history.is_partial && self.events[*at].repeats_base;
        let later = (0..self.events.len()).filter(|at| self.events[*at].age == Age::Later);
        let mut later: Vec<usize> = later.filter(|at| !is_in_base(at)).collect();
        // Results may follow their calls in any order. So matching a result skips no other event, and some of
        // the results may be new.
        let mut start = 0;
        let mut new_results = 0;
        for position in aligned.rest.clone() {
            let is_taken = |at: usize| !self.events[at].is_gap && self.has_same_id(position, at);
            let is_passed = |at: usize| self.events[at].original.is_some_and(|it| passed.contains(&it));
            let found = later[start..]
                .iter()
                .position(|at| self.matches(position, *at) && !is_passed(*at) || is_taken(*at));
            let is_result = start < later.len() && self.sent(position).is_result();
            let Some(offset) = found.filter(|_| is_result || new_results == 0) else {
                new_results += 1;
                if is_result && new_results < MAX_PENDING_CALLS { continue } else { break }
            };
            let at = later[start + offset];
            match self.relation(position, at) {
                Relation::Different => return Err(MovedOn::AppendedSince { seq: self.events[at].seq }),
                relation => aligned.pairs.push(self.pair(position, at, relation)),
            }
            aligned.known.insert(position);
            passed.extend(self.events[at].original);
            if is_result {
                later[start..=start + offset].rotate_right(1);
            }
            start += if is_result { 1 } else { offset + 1 };
        }
        Ok(())
    }

    /// Maps positions in the rest to the redacted events that those messages match. A message without an ID
    /// matches no redacted event if it `is_known` as another event.
    pub(super) fn redacted_in_rest(
        &self,
        aligned: &Aligned,
        is_known: impl Fn(usize) -> bool,
    ) -> BTreeMap<usize, usize> {
        let mut found = BTreeMap::new();
        let rest = aligned.rest.clone();
        let left = &aligned.base_left;
        let mut by_id = BTreeMap::new();
        for at in (0..self.events.len()).filter(|at| self.is_redacted(*at)) {
            by_id.extend(self.stored(at).id.map(|id| (id, at)));
        }
        // An ID is in use again if a later revision of it was not redacted.
        if !rest.is_empty() {
            for at in left.iter() {
                if let Some(id) = self.stored(*at).id.filter(|id| by_id.get(id).is_some_and(|old| old < at)) {
                    by_id.remove(&id);
                }
            }
        }
        found.extend(
            rest.clone().filter_map(|position| Some((position, *by_id.get(&self.sent(position).id?)?))),
        );

        // Without IDs, match by tool calls or by neighbours. Earlier messages may have been added or removed,
        // which shifts the positions.
        let mut shift = 0;
        for (offset, at) in left.iter().copied().enumerate().filter(|(_, at)| self.is_redacted(*at)) {
            let is_neighbour = |position: Option<usize>, offset: Option<usize>| {
                let event = offset.and_then(|offset| left.get(offset)).filter(|at| !self.is_redacted(**at));
                let position = position.filter(|position| rest.contains(position));
                position.zip(event).is_some_and(|(position, at)| self.matches(position, *at))
            };
            let is_free = |position: &usize| {
                rest.contains(position)
                    && !found.contains_key(position)
                    && !is_known(*position)
                    && self.matches(*position, at)
            };
            let expected = (rest.start + offset).saturating_add_signed(shift);
            let near = (0..=SHIFT_MAX).flat_map(|by| [expected.saturating_sub(by), expected + by]);
            let nearest = near.filter(is_free).find(|position| {
                self.sent(*position).has_call_of(self.stored(at))
                    || is_neighbour(Some(position + 1), Some(offset + 1))
                    || is_neighbour(position.checked_sub(1), offset.checked_sub(1))
            });
            if let Some(position) = nearest.or(Some(expected).filter(is_free)) {
                shift = position.wrapping_sub(rest.start + offset).cast_signed();
                found.insert(position, at);
            }
        }
        found
    }
}
