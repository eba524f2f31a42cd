//! Compares a history that a caller holds with the log, and plans the write that makes the transcript end
//! with it.
//!
//! This is a three-way merge. The *base* is the transcript at the version at which the history was last in
//! sync, by default the current one. The *rest* is what follows the history's common prefix with the log.
//! Here the server has rewound `a2` and an operator has appended `x` since the base version:
//!
//! ```text
//! base     q1 a1 q2 a2
//! log      q1 a1 q2    x
//! history  q1 a1 q2 a2   q3     the common start is passed, and `q3` is the rest
//! result   q1 a1 q2    x q3
//! ```
//!
//! 1. [`align`] skips the prefix that the history and the base have in common.
//! 2. If the base continues after that prefix, the caller has dropped those events, and they are rewound.
//! 3. Otherwise, the history may continue with events that were appended since. They are skipped too.
//! 4. The rest is appended. Those of its messages that the log already contains are [`known`], and become
//!    copies.

mod align;
mod gist;
mod known;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fastpaca_conversation::{Age, Compared, Speaker};

use self::align::{Aligned, Lists};
use self::gist::{Relation, merged};
use self::known::Known;
use crate::Format;
use crate::intake::{Message, Rejected};
use crate::receipt::{as_foreign, names_an_item};

/// The history that a caller holds.
#[derive(Clone, Copy, Debug)]
pub struct History<'a> {
    /// The messages, each as valid JSON.
    pub messages: &'a [&'a str],
    pub format: Format,
    /// Whether `messages` has only the messages that follow the base.
    pub is_partial: bool,
    /// How many of the messages were in sync at the base version.
    pub base_count: usize,
    pub may_rewind: bool,
    /// Whether the caller rewrites old messages when it resends them, in ways that do not count as edits.
    pub is_loose: bool,
}

/// The write that makes the transcript end with a history.
#[derive(Default, Debug)]
pub struct Plan<'a> {
    /// The first and the last event to rewind.
    pub rewound: Option<(u64, u64)>,
    pub new: Vec<NewEvent<'a>>,
    /// The positions of the messages that stay out of the transcript, because the server has rewound,
    /// redacted or erased them, or because they precede the first ID that the server knows.
    pub skipped: Vec<usize>,
    /// Set if the newest user message is among the `skipped`. A model would then reply to an older message.
    pub lost_turn: Option<MovedOn>,
    /// How many messages others have appended since the base version, which the history lacks.
    pub unseen: usize,
    /// The event of the history's last message, if it is in the transcript and stays there.
    pub last_seq: Option<u64>,
}

/// A message to append.
#[derive(Debug)]
pub struct NewEvent<'a> {
    /// The position of the corresponding message in the history.
    pub position: Option<usize>,
    /// The event that this message repeats unchanged.
    pub copy_of: Option<&'a Compared<&'a str>>,
    pub json: Cow<'a, str>,
    /// The format of `json`. `None` if it is in the stored form.
    format: Option<Format>,
}

/// Why a history does not fit the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MovedOn {
    #[error(
        "The list lacks message {seq}, or has another in its place: reload it, set rewind for an edit, or set loose if the client rewrites old messages"
    )]
    Differs { seq: u64 },
    #[error("The list would remove message {seq}, which was appended since base_version: reload it")]
    AppendedSince { seq: u64 },
    #[error(
        "The list has a new result or approval for a call that user message {seq} follows: reload it, or set loose if the client clears old results"
    )]
    CallIsClosed { seq: u64 },
    #[error(
        "The list has a new result or approval for a call of message {seq} that has run or was refused: reload it"
    )]
    CallWasClosed { seq: u64 },
    #[error("The list has another result or approval for a call of message {seq} than the log: reload it")]
    CallDiffers { seq: u64 },
    #[error(
        "The list's messages[{position}] counts as a message that was redacted, rewound or erased, or precedes the first ID that the log knows, so the model would not get the newest turn. If it is new, append it, and sync again. Otherwise take it out of the list"
    )]
    Skipped { position: usize },
    #[error(
        "The list's messages[{position}] has no ID, and may be a redacted message or an edit of message {seq}. If it is the redacted one, take it out of the list. Otherwise edit that message, and sync again"
    )]
    RedactedOrEdit { position: usize, seq: u64 },
}

impl MovedOn {
    /// The event that the history does not fit.
    pub fn seq(self) -> Option<u64> {
        match self {
            MovedOn::Differs { seq }
            | MovedOn::AppendedSince { seq }
            | MovedOn::CallIsClosed { seq }
            | MovedOn::CallWasClosed { seq }
            | MovedOn::RedactedOrEdit { seq, .. }
            | MovedOn::CallDiffers { seq } => Some(seq),
            MovedOn::Skipped { .. } => None,
        }
    }
}

impl NewEvent<'_> {
    pub fn read(&self) -> Result<Message<'_>, Rejected> {
        if self.format.is_some() {
            return Message::read(&self.json, self.format);
        }
        let mut message = Message::read_stored(&self.json)?;
        message.find_id();
        Ok(message)
    }
}

impl History<'_> {
    /// The digest of the ID of the first message after the instructions.
    pub fn first_id(&self) -> Option<u64> {
        let lists = Lists::new(*self, &[]);
        let first = lists.instructions();
        (first < self.messages.len()).then(|| lists.sent(first).id).flatten()
    }
}

/// Plans the write. `events` have their messages in the stored form. They are in order, after those of other
/// branches. The calls up to the seq `closed_upto` must not run, even if they seem to wait.
pub fn plan<'a>(
    history: History<'a>,
    events: &'a [Compared<&'a str>],
    closed_upto: u64,
) -> Result<Plan<'a>, MovedOn> {
    let lists = Lists::new(history, events);
    let mut aligned = lists.align_with_base();
    let is_in_transcript = |at: &usize| !events[*at].is_gap;
    let later = || (0..events.len()).filter(|at| events[*at].age == Age::Later).filter(is_in_transcript);
    let is_required = |at: &usize| !lists.stored(*at).is_optional();

    let left: Vec<usize> = aligned.base_left.iter().copied().filter(is_in_transcript).collect();
    let first_new = aligned.rest().next();
    let is_edited = |at: &usize| first_new.is_some_and(|next| lists.has_same_id(next, *at));
    // If the history contains one translated message, it should contain the other foreign messages too.
    let translates = left.iter().any(|at| !is_required(at) && !lists.stored(*at).says_nothing())
        && aligned
            .pairs
            .iter()
            .any(|pair| lists.stored(pair.event).is_foreign && !lists.stored(pair.event).says_nothing());
    let is_held = |at: &usize| is_required(at) || !lists.stored(*at).says_nothing() && translates;
    // A regenerate replaces the reply, even one that a history may lack.
    let is_regenerate = history.may_rewind
        && first_new.is_none()
        && later().next().is_none()
        && aligned.pairs.last().is_some_and(|pair| lists.sent(pair.sent).speaker != Some(Speaker::Assistant));
    let is_replaced = |at: &usize| is_regenerate && lists.stored(*at).is_silent_reply();
    let dropped = left.iter().copied().find(|at| is_held(at) || is_edited(at) || is_replaced(at));
    // Notes after the last common message belong to that message, so they stay.
    let first_dropped = |at: usize| left.iter().copied().find(|it| *it == at || !lists.stored(*it).is_note);
    let end = dropped.and_then(first_dropped).unwrap_or(events.len());
    if dropped.is_none() {
        lists.align_with_later(&mut aligned)?;
    }

    let mut planner = Planner { lists: &lists, aligned, end, known: BTreeMap::new(), closed_upto };
    let rewound = &left[left.partition_point(|at| *at < end)..];
    planner.find_known(rewound, |at| is_held(&at));
    let mut advanced = planner.advanced()?;
    planner.check_results()?;
    let mut rest = planner.aligned.rest().collect::<Vec<_>>();
    // If the history keeps the last message of the base, it has not dropped the events that were appended
    // since.
    let last_held = rewound.iter().rfind(|at| is_held(at));
    let keeps_end = planner
        .known
        .iter()
        .find(|(_, known)| Some(&known.event) == last_held)
        .map(|(position, _)| *position);
    if let Some(at) = dropped {
        if let Some(at) = later().find(is_required)
            && keeps_end.is_none()
        {
            return Err(MovedOn::AppendedSince { seq: events[at].seq });
        }
        if !history.may_rewind {
            return Err(MovedOn::Differs { seq: events[at].seq });
        }
        if let Some(position) = lists.redacted_or_edit(&planner.aligned, at) {
            return Err(MovedOn::RedactedOrEdit { position, seq: events[at].seq });
        }
    }
    let mut after_later = Vec::new();
    if let Some(position) = keeps_end {
        rest.retain(|it| *it <= position);
        planner.aligned.pass(position);
        lists.align_with_later(&mut planner.aligned)?;
        advanced = planner.advanced()?;
        after_later.extend(planner.aligned.rest());
    }

    let start = advanced.keys().next().map_or(end, |first| end.min(*first));
    let pairs = &planner.aligned.pairs;
    let recent = pairs.iter().filter(|pair| pair.event >= start || events[pair.event].age == Age::Later);
    let positions: BTreeMap<usize, usize> = recent.map(|pair| (pair.event, pair.sent)).collect();
    let unseen = later().filter(|at| !positions.contains_key(at)).filter(is_required).count();
    let mut plan = Plan { unseen, skipped: planner.aligned.skipped.clone(), ..Plan::default() };
    let mut rewound = (start..events.len()).filter(is_in_transcript).map(|at| events[at].seq);
    plan.rewound = rewound.next().map(|first| (first, rewound.next_back().unwrap_or(first)));
    for pair in pairs {
        let event = &events[pair.event];
        if event.is_gap || lists.is_redacted(pair.event) {
            plan.skipped.push(pair.sent);
        }
        if pair.sent + 1 == history.messages.len() && !event.is_gap && pair.event < start {
            plan.last_seq = Some(event.seq);
        }
    }
    // Only a rewind can replace a message, so the events after an advanced message are appended again.
    let again = |at: usize| planner.again(at, positions.get(&at).copied(), advanced.get(&at).cloned());
    plan.new.extend((start..end).filter(is_in_transcript).map(again));
    planner.append(&rest, &mut plan)?;
    if keeps_end.is_some() {
        plan.new.extend(later().map(again));
        planner.append(&after_later, &mut plan)?;
    }
    plan.skipped.sort_unstable();
    let is_turn =
        |position: &usize| lists.sent(*position).begins_turn() && !lists.sent(*position).says_nothing();
    let newest_turn = plan.skipped.first().and_then(|first| (*first..history.messages.len()).rfind(is_turn));
    // Without an ID, a redacted reply cannot be distinguished from a new reply at the same position.
    let is_doubtful =
        |position: &usize| lists.sent(*position).id.is_none() && !lists.sent(*position).says_nothing();
    let known = planner.known.iter().map(|(position, known)| (*position, known.event));
    let mut found = pairs.iter().map(|pair| (pair.sent, pair.event)).chain(known);
    let last = found.find(|(position, at)| position + 1 == history.messages.len() && lists.is_redacted(*at));
    let mut newest = newest_turn.into_iter().chain(last.map(|(position, _)| position).filter(is_doubtful));
    plan.lost_turn =
        newest.find(|position| plan.skipped.contains(position)).map(|position| MovedOn::Skipped { position });
    Ok(plan)
}

struct Planner<'p, 'a> {
    lists: &'p Lists<'a>,
    aligned: Aligned,
    /// The index of the first event that the caller has dropped, or the number of events.
    end: usize,
    /// The messages of the rest that the log has, by position.
    known: BTreeMap<usize, Known>,
    closed_upto: u64,
}

impl<'a> Planner<'_, 'a> {
    /// The events of the transcript in a range of indices.
    fn in_transcript(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = usize> {
        range.filter(|at| !self.lists.events[*at].is_gap && self.lists.events[*at].age != Age::Earlier)
    }

    /// The index of the newest user message.
    fn last_turn(&self) -> Option<usize> {
        self.in_transcript(0..self.lists.events.len()).rfind(|at| self.lists.stored(*at).begins_turn())
    }

    /// Finds the messages of the rest that the log has. `dropped` are the events that the sync rewinds.
    fn find_known(&mut self, dropped: &[usize], is_held: impl Fn(usize) -> bool) {
        let lists = self.lists;
        if self.aligned.rest().next().is_none() {
            return;
        }
        let mut parents = Vec::new();
        let is_first = self.in_transcript(0..self.end).rev().all(|at| {
            parents.extend(lists.events[at].original);
            lists.stored(at).is_optional()
        });
        parents.extend(is_first.then_some(0));
        self.known = known::find(lists, self.aligned.rest(), parents, dropped);
        for (position, event) in
            lists.redacted_in_rest(&self.aligned, |position| self.known.contains_key(&position))
        {
            self.known.entry(position).or_default().event = event;
        }
        // An optional event that the history has edited does not count as omitted.
        let rest = self.aligned.rest().filter(|_| !dropped.is_empty());
        let ids: BTreeSet<u64> = rest.filter_map(|position| lists.sent(position).id).collect();
        let is_edited = |at: usize| lists.stored(at).id.is_some_and(|id| ids.contains(&id));
        known::keep_lacked(lists, &mut self.known, dropped, |at| is_held(at) || is_edited(at));
    }

    /// The new state of each event whose calls the history has taken further, by its index.
    fn advanced(&self) -> Result<BTreeMap<usize, String>, MovedOn> {
        let mut advanced = BTreeMap::new();
        for pair in self.aligned.pairs.iter().filter(|pair| !self.lists.events[pair.event].is_gap) {
            advanced
                .extend(self.advance(pair.sent, pair.event, pair.relation)?.map(|json| (pair.event, json)));
        }
        Ok(advanced)
    }

    /// The new state of an event. `None` if the message is the same.
    fn advance(&self, position: usize, at: usize, relation: Relation) -> Result<Option<String>, MovedOn> {
        let lists = self.lists;
        if relation == Relation::Same {
            return Ok(None);
        }
        if let Some(turn) = self.last_turn().filter(|turn| *turn > at && !lists.events[at].is_gap) {
            return Err(MovedOn::CallIsClosed { seq: lists.events[turn].seq });
        }
        if relation == Relation::Contradicts {
            return Err(MovedOn::CallDiffers { seq: lists.events[at].seq });
        }
        if lists.events[at].seq <= self.closed_upto && !lists.events[at].is_gap {
            return Err(MovedOn::CallWasClosed { seq: lists.events[at].seq });
        }
        let sent = (lists.history.messages[position], lists.sent(position));
        Ok(Some(merged(sent, (&lists.object(at), lists.stored(at)))))
    }

    /// Appends an event again, or else its `advanced` state.
    fn again(&self, at: usize, position: Option<usize>, advanced: Option<String>) -> NewEvent<'a> {
        let copy_of = advanced.is_none().then_some(&self.lists.events[at]);
        NewEvent {
            position,
            copy_of,
            json: advanced.unwrap_or_else(|| self.lists.object(at)).into(),
            format: None,
        }
    }

    /// Rejects a result or an approval for a call that a user message follows. The caller has not seen that
    /// message, and must not run a tool that the user has moved on from.
    fn check_results(&self) -> Result<(), MovedOn> {
        let lists = self.lists;
        let mut own_calls = BTreeSet::new();
        let mut results = Vec::new();
        for position in self.aligned.rest() {
            let gist = lists.sent(position);
            if !self.known.get(&position).is_some_and(|known| lists.events[known.event].age == Age::Base) {
                results.extend(gist.results().filter(|call| !own_calls.contains(call)));
            }
            own_calls.extend(gist.calls());
        }
        let Some(turn) = results.first().and_then(|_| self.last_turn()) else { return Ok(()) };
        let calls = |range| {
            self.in_transcript(range).flat_map(|at| lists.stored(at).calls()).collect::<BTreeSet<_>>()
        };
        let open = calls(turn..self.end);
        results.retain(|call| !open.contains(call));
        if results.is_empty() {
            return Ok(());
        }
        // The calls of a partial history's base were not read.
        let closed = calls(0..turn);
        if lists.history.is_partial || results.iter().any(|call| closed.contains(call)) {
            return Err(MovedOn::CallIsClosed { seq: lists.events[turn].seq });
        }
        Ok(())
    }

    /// Adds messages of the rest to the plan, without what the server has removed.
    fn append(&self, positions: &[usize], plan: &mut Plan<'a>) -> Result<(), MovedOn> {
        let lists = self.lists;
        let History { messages, format, .. } = self.lists.history;
        let rewound = self.aligned.base_left.iter().filter(|at| lists.events[**at].is_gap);
        let rewound: BTreeMap<u64, usize> =
            rewound.filter_map(|at| Some((lists.stored(*at).id?, *at))).collect();
        let dropped = self.in_transcript(self.end..lists.events.len());
        let dropped_ids: BTreeSet<u64> = dropped.filter_map(|at| lists.stored(at).id).collect();
        let lacked = |at: &usize| self.again(*at, None, None);
        for position in positions.iter().copied() {
            let earlier = lists.sent(position).id.and_then(|id| rewound.get(&id));
            if earlier.is_some_and(|at| lists.relation(position, *at) == Relation::Same) {
                plan.skipped.push(position);
                continue;
            }
            let Some(Known { before, event, after }) = self.known.get(&position) else {
                let json = messages[position];
                // No relation records this edit, and with the item's ID, OpenAI would read its stored copy of
                // the old text. So mark the message as foreign.
                let is_edit = lists.sent(position).id.is_some_and(|id| dropped_ids.contains(&id));
                let json = if is_edit && names_an_item(json) { as_foreign(json).into() } else { json.into() };
                plan.new.push(NewEvent {
                    position: Some(position),
                    copy_of: None,
                    json,
                    format: Some(format),
                });
                continue;
            };
            let mut advanced = None;
            if lists.is_redacted(*event) {
                plan.skipped.push(position);
            } else {
                advanced = self.advance(position, *event, lists.relation(position, *event))?;
            }
            let stays =
                !lists.events[*event].is_gap && (*event < self.end || lists.events[*event].age == Age::Later);
            plan.new.extend(before.iter().map(lacked));
            plan.new.extend((!stays).then(|| self.again(*event, Some(position), advanced)));
            plan.new.extend(after.iter().map(lacked));
        }
        Ok(())
    }
}
