//! Finds the events that the rest of a history repeats. They are appended again as copies, so that each
//! stays the same message.
//!
//! A message matches an event of another branch if both follow the same message. After an edit, it may also
//! match any event that the edit rewinds, by ID or else by content. A message with tool calls may then match
//! an event on any branch, since as a new message its calls would run again.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::align::Lists;

/// Maximum number of events in a row that a history may lack on another branch.
const LACKED_MAX: usize = 8;

/// The events that a message of the history is made of.
#[derive(Default)]
pub(super) struct Known {
    /// Optional events that the history lacks, and that stay with the message.
    pub(super) before: Vec<usize>,
    pub(super) event: usize,
    pub(super) after: Vec<usize>,
}

struct Finder<'f, 'a> {
    lists: &'f Lists<'a>,
    /// The events of other branches, newest first, by the original that they follow.
    children: BTreeMap<u64, Vec<usize>>,
    /// The originals that are already matched. No message may appear twice in a transcript.
    taken: BTreeSet<Option<u64>>,
}

/// The known messages among the `rest`, by position. `parents` are the originals that its first message may
/// follow. `dropped` are the events of the base that are rewound, in order.
pub(super) fn find(
    lists: &Lists<'_>,
    rest: impl Iterator<Item = usize>,
    mut parents: Vec<u64>,
    dropped: &[usize],
) -> BTreeMap<usize, Known> {
    let mut finder = Finder { lists, children: BTreeMap::new(), taken: BTreeSet::new() };
    let others = lists.events.iter().enumerate().filter_map(|(at, event)| Some((at, event.follows?)));
    others.clone().for_each(|(at, parent)| finder.children.entry(parent).or_default().push(at));
    let with_calls = LazyCell::new(|| {
        let events = others.clone().map(|(at, _)| at).filter(|at| lists.stored(*at).calls().next().is_some());
        BTreeSet::from_iter(events.map(|at| (lists.stored(at).digest(), at)))
    });
    let by_id = LazyCell::new(|| {
        let newest_last = others.clone().rev().map(|(at, _)| at).chain(dropped.iter().copied());
        newest_last.filter_map(|at| Some((lists.stored(at).id?, at))).collect::<BTreeMap<_, _>>()
    });
    let mut by_digest = BTreeSet::from_iter(dropped.iter().map(|at| (lists.stored(*at).digest(), *at)));

    let mut known = BTreeMap::new();
    let mut last = None;
    for position in rest {
        if dropped.is_empty() && parents.iter().all(|parent| !finder.children.contains_key(parent)) {
            break;
        }
        let is_it = |at: &usize| finder.is_it(position, *at);
        let next = dropped[dropped.partition_point(|at| Some(*at) <= last)..].iter().copied();
        let in_order = || {
            next.clone()
                .take(LACKED_MAX)
                .find(|at| is_it(at) || !lists.stored(*at).is_optional())
                .filter(is_it)
        };
        let with_any_id = || by_id.get(&lists.sent(position).id?).copied();
        let with_id = || (!dropped.is_empty()).then(with_any_id)?.filter(is_it);
        let saying_it = || {
            let digest = lists.sent(position).digest();
            let from = |at: usize| by_digest.range((digest, at)..=(digest, usize::MAX)).map(|(_, at)| *at);
            from(last.unwrap_or(0)).take(LACKED_MAX).chain(from(0).take(LACKED_MAX)).find(is_it)
        };
        let calling_it = || {
            let sent = Some(lists.sent(position)).filter(|sent| sent.calls().next().is_some());
            let digest = sent.filter(|_| !dropped.is_empty())?.digest();
            with_calls
                .range((digest, 0)..=(digest, usize::MAX))
                .map(|(_, at)| *at)
                .take(LACKED_MAX)
                .find(is_it)
        };
        // Another branch may go on from a dropped event that the history is allowed to lack.
        let lacked = next.clone().take(LACKED_MAX).take_while(|at| lists.stored(*at).is_optional());
        parents.extend(lacked.filter_map(|at| lists.events[at].original));
        let alone = |at: usize| vec![at];
        let path = in_order().map(alone);
        let path =
            path.or_else(|| parents.iter().find_map(|parent| finder.follow(*parent, position, LACKED_MAX)));
        let mut before =
            path.or_else(|| with_id().or_else(saying_it).or_else(calling_it).map(alone)).unwrap_or_default();
        finder.taken.extend(before.iter().map(|at| lists.events[*at].original));
        parents.clear();
        if let Some(mut event) = before.pop() {
            // An old branch may show a call as pending that has since advanced. Use the newest revision, or
            // the call would run again.
            if lists.stored(event).has_progress()
                && let Some(newest) = with_any_id().filter(|at| finder.is_it(position, *at))
            {
                parents.extend(lists.events[event].original);
                finder.taken.insert(lists.events[newest].original);
                event = newest;
            }
            parents.extend(lists.events[event].original);
            if by_digest.remove(&(lists.stored(event).digest(), event)) {
                last = Some(event);
            }
            known.insert(position, Known { before, event, after: Vec::new() });
        }
    }
    known
}

impl Finder<'_, '_> {
    fn is_free(&self, at: usize) -> bool {
        let original = self.lists.events[at].original;
        original.is_some() && !self.taken.contains(&original)
    }

    fn is_it(&self, position: usize, at: usize) -> bool {
        self.is_free(at) && !self.lists.is_redacted(at) && self.lists.matches(position, at)
    }

    /// The path of events on another branch from `parent` to the event that matches the message.
    fn follow(&self, parent: u64, position: usize, depth: usize) -> Option<Vec<usize>> {
        let lists = self.lists;
        let depth = depth.checked_sub(1)?;
        let children =
            || self.children.get(&parent).into_iter().flatten().copied().filter(|at| self.is_free(*at));
        let below = |at: usize, position| self.follow(lists.events[at].original?, position, depth);
        if let Some(at) = children().find(|at| self.is_it(position, *at)) {
            return Some(vec![at]);
        }
        let mut optional = children().filter(|at| lists.stored(*at).is_optional());
        optional.find_map(|at| match below(at, position) {
            Some(path) => Some([vec![at], path].concat()),
            // Any message matches a redacted event, so require the next message to be on the same branch too.
            None => {
                let may_be_it = position + 1 < lists.history.messages.len()
                    && lists.is_redacted(at)
                    && lists.matches(position, at);
                (may_be_it && below(at, position + 1).is_some()).then(|| vec![at])
            }
        })
    }
}

/// Keeps the `dropped` events that a history may omit, as long as their neighbours stay. A note belongs to
/// the message before it, and reasoning to the message after it. `is_held` identifies the events that a
/// history may not omit.
pub(super) fn keep_lacked(
    lists: &Lists<'_>,
    known: &mut BTreeMap<usize, Known>,
    dropped: &[usize],
    is_held: impl Fn(usize) -> bool,
) {
    let positions: BTreeMap<usize, usize> =
        known.iter().map(|(position, known)| (known.event, *position)).collect();
    let mut previous = None;
    let mut is_previous_kept = true;
    for run in dropped.split_inclusive(|at| positions.contains_key(at) || is_held(*at)) {
        let next = run.last().copied().filter(|at| positions.contains_key(at) || is_held(*at));
        let lacked = &run[..run.len() - usize::from(next.is_some())];
        let notes = if next.is_some() {
            lacked.iter().take_while(|at| lists.stored(**at).is_note).count()
        } else {
            lacked.len()
        };
        let (after, before) = lacked.split_at(notes);
        if let Some(previous) = previous.and_then(|position| known.get_mut(position)) {
            previous.after.extend(after);
        }
        previous = next.and_then(|at| positions.get(&at));
        if let Some(next) = previous.and_then(|position| known.get_mut(position)) {
            let is_reasoning = |at: &&usize| {
                lists.stored(**at).says_nothing() && !lists.is_redacted(**at) && !lists.stored(**at).is_note
            };
            let count = if is_previous_kept {
                before.len()
            } else {
                before.iter().rev().take_while(is_reasoning).count()
            };
            next.before.extend(&before[before.len() - count..]);
        }
        is_previous_kept = previous.is_some();
    }
}
