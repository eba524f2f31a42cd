//! Compares a history that a caller holds with the log, and plans the write that makes the transcript end
//! with it.
//!
//! It is a three-way merge. The *base* is the transcript at the version at which the history was last in
//! step, by default the current one. Here the server has rewound `a2` and an operator has appended `x` since
//! then:
//!
//! ```text
//! base     q1 a1 q2 a2
//! log      q1 a1 q2    x
//! history  q1 a1 q2 a2   q3     the common start is passed, and `q3` is the rest
//! result   q1 a1 q2    x q3
//! ```
//!
//! 1. [`align`] passes the start that the history and the base have in common.
//! 2. If the base goes on after that, the caller has dropped those events, and they are rewound.
//! 3. Otherwise, the history may go on with events that were appended since. They are passed too.
//! 4. The rest is appended.

mod align;
mod gist;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fastpaca_conversation::{Age, Compared};

use self::align::{Aligned, Lists};
use self::gist::{Relation, merged};
use crate::Format;
use crate::intake::{Message, Rejected};

/// The history that a caller holds.
#[derive(Clone, Copy, Debug)]
pub struct History<'a> {
    /// Each is valid JSON.
    pub messages: &'a [&'a str],
    pub format: Format,
    /// The messages are only those that follow the base.
    pub is_partial: bool,
    /// How many of the messages were in step at the base version.
    pub base_count: usize,
    pub may_rewind: bool,
}

/// The write that makes the transcript end with a history.
#[derive(Default, Debug)]
pub struct Plan<'a> {
    /// The first and the last event to rewind.
    pub rewound: Option<(u64, u64)>,
    pub new: Vec<NewEvent<'a>>,
    /// The positions of the messages that stay out of the transcript, because the server has rewound,
    /// redacted or erased them.
    pub skipped: Vec<usize>,
    /// How many messages others have appended since the base version, which the history lacks.
    pub unseen: usize,
    /// The event of the history's last message, if it is in the transcript and stays there.
    pub last_seq: Option<u64>,
}

/// A message to append.
#[derive(Debug)]
pub struct NewEvent<'a> {
    /// The position of the message of the history that it stands for.
    pub position: Option<usize>,
    json: Cow<'a, str>,
    /// `None` for a copy of a stored message.
    format: Option<Format>,
}

/// Why a history does not fit the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MovedOn {
    #[error(
        "The list lacks message {seq}, or has another in its place: reload it, or set rewind for an edit"
    )]
    Differs { seq: u64 },
    #[error("The list would remove message {seq}, which was appended since base_version: reload it")]
    AppendedSince { seq: u64 },
    #[error("The list has a new result or approval for a call that user message {seq} follows: reload it")]
    CallIsClosed { seq: u64 },
    #[error("The list has another result or approval for a call of message {seq} than the log: reload it")]
    CallDiffers { seq: u64 },
}

impl MovedOn {
    pub fn seq(self) -> u64 {
        let (MovedOn::Differs { seq }
        | MovedOn::AppendedSince { seq }
        | MovedOn::CallIsClosed { seq }
        | MovedOn::CallDiffers { seq }) = self;
        seq
    }
}

impl NewEvent<'_> {
    pub fn read(&self) -> Result<Message<'_>, Rejected> {
        let mut message = Message::read(&self.json, self.format)?;
        if self.format.is_none() {
            message.find_id();
        }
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

/// Plans the write. `events` are in order, with their messages in the stored form.
pub fn plan<'a>(history: History<'a>, events: &'a [Compared<&'a str>]) -> Result<Plan<'a>, MovedOn> {
    let lists = Lists::new(history, events);
    let mut aligned = lists.align_with_base();
    let is_standing = |at: &usize| !events[*at].is_rewound;
    let later = || (0..events.len()).filter(|at| events[*at].age == Age::Later).filter(is_standing);
    let is_required = |at: &usize| !lists.stored(*at).is_optional();

    let left: Vec<usize> = aligned.base_left.iter().copied().filter(is_standing).collect();
    let is_edited = |at: &usize| aligned.rest().take(1).any(|next| lists.has_same_id(next, *at));
    // A history that has one translated message would have the others too.
    let translates = LazyCell::new(|| {
        aligned
            .pairs
            .iter()
            .any(|pair| lists.stored(pair.event).is_foreign && !lists.stored(pair.event).says_nothing())
    });
    let is_held = |at: &usize| is_required(at) || !lists.stored(*at).says_nothing() && *translates;
    let dropped = left.iter().copied().find(|at| is_held(at) || is_edited(at));
    // Notes after the last common message belong to that message, so they stay.
    let first_dropped = |at: usize| left.iter().copied().find(|it| *it == at || !lists.stored(*it).is_note);
    let end = dropped.and_then(first_dropped).unwrap_or(events.len());
    if dropped.is_none() {
        lists.align_with_later(&mut aligned)?;
    }

    let planner = Planner { lists: &lists, aligned: &aligned, end };
    let advanced = planner.advanced()?;
    planner.check_answers()?;
    if let Some(at) = dropped {
        if let Some(at) = later().find(is_required) {
            return Err(MovedOn::AppendedSince { seq: events[at].seq });
        }
        if !history.may_rewind {
            return Err(MovedOn::Differs { seq: events[at].seq });
        }
    }

    let start = advanced.keys().next().copied().unwrap_or(end);
    let recent =
        aligned.pairs.iter().filter(|pair| pair.event >= start || events[pair.event].age == Age::Later);
    let positions: BTreeMap<usize, usize> = recent.map(|pair| (pair.event, pair.sent)).collect();
    let unseen = later().filter(|at| !positions.contains_key(at)).filter(is_required).count();
    let mut plan = Plan { unseen, skipped: aligned.skipped.clone(), ..Plan::default() };
    let mut rewound = (start..events.len()).filter(is_standing).map(|at| events[at].seq);
    plan.rewound = rewound.next().map(|first| (first, rewound.next_back().unwrap_or(first)));
    for pair in &aligned.pairs {
        let event = &events[pair.event];
        if event.is_rewound || lists.is_redacted(pair.event) {
            plan.skipped.push(pair.sent);
        }
        if pair.sent + 1 == history.messages.len() && !event.is_rewound && pair.event < start {
            plan.last_seq = Some(event.seq);
        }
    }
    // Only a rewind replaces a message, so what follows an advanced one is appended again.
    for at in (start..end).filter(is_standing) {
        let json = advanced.get(&at).cloned().unwrap_or_else(|| lists.object(at));
        plan.new.push(NewEvent { position: positions.get(&at).copied(), json: json.into(), format: None });
    }
    planner.append_rest(&mut plan);
    plan.skipped.sort_unstable();
    Ok(plan)
}

struct Planner<'p, 'a> {
    lists: &'p Lists<'a>,
    aligned: &'p Aligned,
    /// The index of the first event that the caller has dropped, or the number of events.
    end: usize,
}

impl<'a> Planner<'_, 'a> {
    /// The events of the transcript in a range of indices.
    fn standing(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = usize> {
        range.filter(|at| !self.lists.events[*at].is_rewound && self.lists.events[*at].age != Age::Earlier)
    }

    /// The index of the newest user message.
    fn last_turn(&self) -> Option<usize> {
        self.standing(0..self.lists.events.len()).rfind(|at| self.lists.stored(*at).begins_turn())
    }

    /// The new state of each event whose calls the history has taken further, by its index.
    fn advanced(&self) -> Result<BTreeMap<usize, String>, MovedOn> {
        let (lists, mut advanced) = (self.lists, BTreeMap::new());
        let changed = self.aligned.pairs.iter().filter(|pair| pair.relation != Relation::Same);
        for pair in changed.filter(|pair| !lists.events[pair.event].is_rewound) {
            if let Some(turn) = self.last_turn().filter(|turn| *turn > pair.event) {
                return Err(MovedOn::CallIsClosed { seq: lists.events[turn].seq });
            }
            if pair.relation == Relation::Contradicts {
                return Err(MovedOn::CallDiffers { seq: lists.events[pair.event].seq });
            }
            let sent = (lists.history.messages[pair.sent], lists.sent(pair.sent));
            advanced.insert(pair.event, merged(sent, (&lists.object(pair.event), lists.stored(pair.event))));
        }
        Ok(advanced)
    }

    /// Rejects a result or an approval for a call that a user message follows. The caller has not seen that
    /// message, and must not run a tool that the user has moved on from.
    fn check_answers(&self) -> Result<(), MovedOn> {
        let (lists, mut own_calls, mut answers) = (self.lists, BTreeSet::new(), Vec::new());
        for gist in self.aligned.rest().map(|position| lists.sent(position)) {
            answers.extend(gist.answers().filter(|call| !own_calls.contains(call)));
            own_calls.extend(gist.calls());
        }
        let Some(turn) = answers.first().and_then(|_| self.last_turn()) else { return Ok(()) };
        let calls =
            |range| self.standing(range).flat_map(|at| lists.stored(at).calls()).collect::<BTreeSet<_>>();
        let open = calls(turn..self.end);
        answers.retain(|call| !open.contains(call));
        if answers.is_empty() {
            return Ok(());
        }
        // The calls of a partial history's base were not read.
        let closed = calls(0..turn);
        if lists.history.is_partial || answers.iter().any(|call| closed.contains(call)) {
            return Err(MovedOn::CallIsClosed { seq: lists.events[turn].seq });
        }
        Ok(())
    }

    /// Adds the rest of the history to the plan, without what the server has removed.
    fn append_rest(&self, plan: &mut Plan<'a>) {
        let (lists, History { messages, format, .. }) = (self.lists, self.lists.history);
        let redacted = lists.redacted_in_rest(self.aligned);
        let rewound = self.aligned.base_left.iter().filter(|at| lists.events[**at].is_rewound);
        let rewound: BTreeMap<u64, usize> =
            rewound.filter_map(|at| Some((lists.stored(*at).id?, *at))).collect();
        for position in self.aligned.rest() {
            let earlier = lists.sent(position).id.and_then(|id| rewound.get(&id));
            let new = |json, format| NewEvent { position: Some(position), json, format };
            if earlier.is_some_and(|at| lists.relation(position, *at) == Relation::Same) {
                plan.skipped.push(position);
            } else if let Some(at) = redacted.get(&position).copied() {
                plan.skipped.push(position);
                let stays = at < self.end && !lists.events[at].is_rewound;
                plan.new.extend((!stays).then(|| new(lists.object(at).into(), None)));
            } else {
                plan.new.push(new(messages[position].into(), Some(format)));
            }
        }
    }
}
