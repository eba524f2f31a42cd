//! Checks whether a history is linearizable: whether its operations could have happened one after another,
//! each at some moment between its call and its return, so that a sequential model gives the same responses.
//!
//! This is Wing and Gong's search with Lowe's cache of configurations, as in Porcupine
//! (<https://github.com/anishathalye/porcupine>):
//!
//! 1. Go through the calls and returns in the order of time.
//! 2. At a call that the model accepts, linearize the operation and start again from the front.
//! 3. At a return whose call is not linearized yet, undo the last choice.
//!
//! A configuration is the set of linearized calls with the state. If it was reached before, it need not be
//! tried again. The set is stored as a hash of 128 bits, so a configuration takes the same memory for any
//! length of history.
//!
//! An operation without a response has no return: it may take effect at any moment after its call, even after
//! everything that was seen.

use crate::history::Time;
use std::collections::HashSet;
use std::hash::Hash;

use support::rng::mix;

/// A sequential object. `step` returns the state after an operation, or `None` if the operation cannot have
/// this outcome in this state.
pub(crate) trait Model {
    type State: Clone + Eq + Hash;
    type Operation;
    fn initial(&self) -> Self::State;
    fn step(&self, state: &Self::State, operation: &Self::Operation) -> Option<Self::State>;
}

/// An operation with the times of its call and its return. `None`: it never returned.
#[derive(Clone, Debug)]
pub(crate) struct Interval<O> {
    pub(crate) called: Time,
    pub(crate) returned: Option<Time>,
    pub(crate) operation: O,
}

/// Why a history is not linearizable.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Stuck {
    /// Number of operations in the longest order that was found.
    pub(crate) linearized: usize,
    /// The operations, by index, that could come next in that order. The model accepts none of them.
    pub(crate) candidates: Vec<usize>,
}

/// Marks the end of the list of events.
const NIL: usize = usize::MAX;

/// A linked list of calls and returns, in the order of time. Events can be removed and put back. Event
/// `2 * i` is the call of operation `i`, and event `2 * i + 1` is its return.
struct Events {
    next: Vec<usize>,
    previous: Vec<usize>,
    head: usize,
}

impl Events {
    fn of<O>(intervals: &[Interval<O>]) -> Events {
        let mut order: Vec<usize> = (0..intervals.len() * 2).collect();
        // At the same time, calls come before returns, so that the intervals overlap.
        order.sort_by_key(|&event| {
            let interval = &intervals[event / 2];
            let time = if is_call(event) { interval.called } else { interval.returned.unwrap_or(Time::MAX) };
            (time, !is_call(event), event)
        });
        let mut next = vec![NIL; order.len()];
        let mut previous = vec![NIL; order.len()];
        for pair in order.windows(2) {
            next[pair[0]] = pair[1];
            previous[pair[1]] = pair[0];
        }
        Events { next, previous, head: order.first().copied().unwrap_or(NIL) }
    }

    /// Removes the call and the return of an operation.
    fn lift(&mut self, operation: usize) {
        self.unlink(2 * operation);
        self.unlink(2 * operation + 1);
    }

    /// Puts them back. This must happen in the opposite order of the removals.
    fn unlift(&mut self, operation: usize) {
        self.relink(2 * operation + 1);
        self.relink(2 * operation);
    }

    fn unlink(&mut self, event: usize) {
        let previous = self.previous[event];
        let next = self.next[event];
        if previous == NIL {
            self.head = next
        } else {
            self.next[previous] = next
        }
        if next != NIL {
            self.previous[next] = previous;
        }
    }

    fn relink(&mut self, event: usize) {
        let previous = self.previous[event];
        let next = self.next[event];
        if previous == NIL {
            self.head = event
        } else {
            self.next[previous] = event
        }
        if next != NIL {
            self.previous[next] = event;
        }
    }

    /// The operations whose calls come before the first return. One of them must be next.
    fn candidates(&self) -> Vec<usize> {
        let existing = |event: usize| (event != NIL).then_some(event);
        let events = std::iter::successors(existing(self.head), |&event| existing(self.next[event]));
        events.take_while(|&event| is_call(event)).map(|event| event / 2).collect()
    }
}

fn is_call(event: usize) -> bool {
    event.is_multiple_of(2)
}

/// The part that an operation contributes to the hash of a set.
fn hash_of(operation: usize) -> u128 {
    let low = mix(operation as u64 + 1);
    (u128::from(mix(low ^ 0x5851_f42d_4c95_7f2d)) << 64) | u128::from(low)
}

/// Searches for a valid order.
pub(crate) fn check<M: Model>(model: &M, intervals: &[Interval<M::Operation>]) -> Result<(), Stuck> {
    let mut events = Events::of(intervals);
    let mut state = model.initial();
    let mut linearized: u128 = 0;
    let mut seen: HashSet<(u128, M::State)> = HashSet::new();
    let mut choices: Vec<(usize, M::State)> = Vec::new();
    let mut worst = Stuck { linearized: 0, candidates: events.candidates() };
    let mut event = events.head;
    while events.head != NIL {
        let operation = event / 2;
        if event != NIL && is_call(event) {
            let with = linearized ^ hash_of(operation);
            let after = model.step(&state, &intervals[operation].operation);
            match after.filter(|after| seen.insert((with, after.clone()))) {
                Some(after) => {
                    choices.push((operation, std::mem::replace(&mut state, after)));
                    linearized = with;
                    events.lift(operation);
                    event = events.head;
                }
                None => event = events.next[event],
            }
            continue;
        }
        if choices.len() >= worst.linearized {
            worst = Stuck { linearized: choices.len(), candidates: events.candidates() };
        }
        let Some((operation, before)) = choices.pop() else { return Err(worst) };
        state = before;
        linearized ^= hash_of(operation);
        events.unlift(operation);
        event = events.next[2 * operation];
    }
    Ok(())
}
