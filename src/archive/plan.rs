//! Decides which conversations are sent next. Pure.
//!
//! A conversation is in one batch at a time, which keeps its rows in order. The number of versions in the
//! queue is only an estimate: a batch reads from the log what each conversation really lacks.

use std::collections::{BTreeMap, VecDeque};

use crate::conversation::ConversationId;

/// How long a conversation whose rows conflict with the archive is paused before it is tried again.
pub(super) const STOPPED_MS: u64 = 300_000;
/// Number of stopped conversations that are remembered. Any further one is tried, and fails, each time it
/// changes.
const STOPPED_MAX: usize = 10_000;

/// How long a conversation with [`SendOutcome::HeldUp`] is paused.
pub(super) const HELD_UP_MS: u64 = 5_000;

/// How far the archive lags behind for one conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Lag {
    /// Approximate number of versions that the archive lacks.
    behind: u64,
    /// The archive has lagged since this time or earlier.
    since_ms: u64,
}

/// The result of sending a conversation's versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendOutcome {
    /// Written, and the watermark is replicated; `behind` versions are left.
    Sent { behind: u64 },
    /// Not read, because the batch was full.
    Untouched,
    /// Not written, or the watermark was not replicated. `oldest_ms` is the time of the oldest message that
    /// the archive lacks, if known.
    Failed { oldest_ms: Option<u64> },
    /// The archive holds different rows.
    Conflict,
    /// Only this conversation has to wait: it was erased meanwhile, or the archive still has rows of an
    /// erased conversation with the same ID, or it is a fork whose source cannot be read at present.
    HeldUp,
    /// The conversation's group is not led here any more, or nothing is left to send.
    Gone,
}

/// The queue of one node.
///
/// Invariants:
///
/// - A conversation is in at most one of `waiting`, `under_way`, `stopped` and `held_up`.
/// - `queue` holds each id of `waiting` once, and no others.
/// - Each id in `again` is also in `under_way`.
#[derive(Debug)]
pub(super) struct Planner {
    /// Rows that a batch should have. One conversation may exceed it.
    batch_rows: u64,
    /// Maximum number of conversations in `waiting` and `under_way` together. Others are found later by
    /// scanning the groups.
    queue_max: usize,
    queue: VecDeque<ConversationId>,
    waiting: BTreeMap<ConversationId, Lag>,
    under_way: BTreeMap<ConversationId, Lag>,
    /// Conversations that changed while they were under way.
    again: BTreeMap<ConversationId, Lag>,
    /// Conversations whose rows conflict with the archive, each with the time when it is tried again.
    stopped: BTreeMap<ConversationId, u64>,
    /// Conversations with [`SendOutcome::HeldUp`], each with the time when it is tried again.
    held_up: BTreeMap<ConversationId, u64>,
}

impl Planner {
    pub(super) fn new(batch_rows: usize, queue_max: usize) -> Self {
        Self {
            batch_rows: batch_rows as u64,
            queue_max,
            queue: VecDeque::new(),
            waiting: BTreeMap::new(),
            under_way: BTreeMap::new(),
            again: BTreeMap::new(),
            stopped: BTreeMap::new(),
            held_up: BTreeMap::new(),
        }
    }

    /// How many more conversations fit in the queue.
    pub(super) fn room(&self) -> usize {
        self.queue_max.saturating_sub(self.waiting.len() + self.under_way.len() + self.held_up.len())
    }

    pub(super) fn stopped(&self) -> usize {
        self.stopped.len()
    }

    /// When the oldest lag of a waiting or running conversation began.
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        self.waiting.values().chain(self.under_way.values()).map(|lag| lag.since_ms).min()
    }

    /// Records that the archive lacks about `behind` versions of a conversation.
    pub(super) fn lags(&mut self, id: ConversationId, behind: u64, now_ms: u64) {
        for paused in [&mut self.stopped, &mut self.held_up] {
            match paused.get(&id) {
                Some(until) if *until > now_ms => return,
                Some(_) => drop(paused.remove(&id)),
                None => {}
            }
        }
        let lag = Lag { behind, since_ms: now_ms };
        if self.under_way.contains_key(&id) {
            self.again.insert(id, lag);
        } else {
            self.wait(id, lag, false);
        }
    }

    /// Queues stopped and held up conversations whose time has come, even if they did not change.
    pub(super) fn release(&mut self, now_ms: u64) {
        let due = self.stopped.iter().chain(&self.held_up).filter(|(_, until)| **until <= now_ms);
        let due: Vec<ConversationId> = due.map(|(id, _)| id.clone()).collect();
        for id in due {
            self.lags(id, 1, now_ms);
        }
    }

    /// Takes the conversations of the next batch from the queue. They are under way until
    /// [`Planner::settle`].
    pub(super) fn next_batch(&mut self) -> Vec<ConversationId> {
        let mut batch = Vec::new();
        let mut rows = 0;
        while rows < self.batch_rows {
            let Some(id) = self.queue.pop_front() else { break };
            let Some(lag) = self.waiting.remove(&id) else { continue };
            rows += lag.behind.max(1);
            let in_another_batch = self.under_way.insert(id.clone(), lag);
            debug_assert!(in_another_batch.is_none(), "a conversation is in one batch at a time");
            batch.push(id);
        }
        debug_assert_eq!(self.queue.len(), self.waiting.len());
        batch
    }

    /// Records the result for a conversation that was under way.
    pub(super) fn settle(&mut self, id: ConversationId, outcome: SendOutcome, now_ms: u64) {
        let Some(lag) = self.under_way.remove(&id) else { return };
        let again = self.again.remove(&id);
        match outcome {
            SendOutcome::Sent { behind } => match again {
                Some(again) => self.wait(id, Lag { behind: behind.max(again.behind), ..again }, false),
                None if behind > 0 => self.wait(id, Lag { behind, since_ms: now_ms }, false),
                None => {}
            },
            SendOutcome::Untouched => self.wait(id, lag, true),
            SendOutcome::Failed { oldest_ms } => {
                let since_ms = oldest_ms.map_or(lag.since_ms, |oldest| oldest.min(lag.since_ms));
                self.wait(id, Lag { since_ms, ..lag }, true);
            }
            SendOutcome::Conflict => {
                if self.stopped.len() < STOPPED_MAX {
                    self.stopped.insert(id, now_ms + STOPPED_MS);
                }
            }
            SendOutcome::HeldUp => drop(self.held_up.insert(id, now_ms + HELD_UP_MS)),
            SendOutcome::Gone => {
                if let Some(again) = again {
                    self.wait(id, again, false);
                }
            }
        }
    }

    fn wait(&mut self, id: ConversationId, lag: Lag, first: bool) {
        match self.waiting.get_mut(&id) {
            Some(waiting) => waiting.behind = waiting.behind.max(lag.behind),
            None => {
                self.waiting.insert(id.clone(), lag);
                if first { self.queue.push_front(id) } else { self.queue.push_back(id) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(n: u32) -> ConversationId {
        ConversationId::parse(&format!("c{n}")).unwrap()
    }

    #[test]
    fn a_new_conversation_waits_for_the_rows_of_an_erased_one() {
        let mut planner = Planner::new(10, 2);
        planner.lags(id(1), 1, 0);
        planner.next_batch();
        planner.settle(id(1), SendOutcome::HeldUp, 0);
        planner.lags(id(1), 5, 1);
        planner.release(HELD_UP_MS - 1);
        assert!(planner.next_batch().is_empty());
        assert_eq!((planner.room(), planner.stopped()), (1, 0));
        planner.release(HELD_UP_MS);
        assert_eq!(planner.next_batch(), [id(1)]);
    }

    #[test]
    fn batches_are_cut_by_rows_and_keep_the_order() {
        let mut planner = Planner::new(10, 100);
        for (n, behind) in [(1, 4), (2, 4), (3, 4), (4, 100), (5, 1)] {
            planner.lags(id(n), behind, u64::from(n));
        }
        planner.lags(id(2), 5, 9);
        assert_eq!(planner.next_batch(), [id(1), id(2), id(3)]);
        assert_eq!(planner.next_batch(), [id(4)], "one that fills a batch has it for itself");
        assert_eq!(planner.next_batch(), [id(5)]);
        assert!(planner.next_batch().is_empty());
        assert_eq!(planner.oldest_ms(), Some(1));
    }

    #[test]
    fn changed_conversations_are_sent_again_and_failed_ones_first() {
        let mut planner = Planner::new(1, 100);
        planner.lags(id(1), 1, 10);
        planner.lags(id(2), 1, 11);
        planner.lags(id(3), 1, 12);
        assert_eq!((planner.next_batch(), planner.next_batch()), (vec![id(1)], vec![id(2)]));
        planner.lags(id(1), 7, 20);
        assert!(planner.room() == 97);
        planner.settle(id(1), SendOutcome::Sent { behind: 0 }, 30);
        planner.settle(id(2), SendOutcome::Failed { oldest_ms: Some(3) }, 31);
        assert_eq!(planner.oldest_ms(), Some(3));
        let order: Vec<_> = (0..3).flat_map(|_| planner.next_batch()).collect();
        assert_eq!(order, [id(2), id(3), id(1)]);
    }

    #[test]
    fn a_conflict_stops_one_conversation_for_a_while() {
        let mut planner = Planner::new(1, 100);
        planner.lags(id(1), 1, 10);
        planner.next_batch();
        planner.settle(id(1), SendOutcome::Conflict, 100);
        planner.lags(id(1), 1, 200);
        assert!(planner.next_batch().is_empty() && planner.stopped() == 1);
        planner.release(100 + STOPPED_MS);
        assert_eq!(planner.next_batch(), [id(1)]);
        assert_eq!(planner.stopped(), 0);
    }

    proptest! {
        /// In any order of calls, no conversation is in two batches concurrently, and none that lags is
        /// forgotten.
        #[test]
        fn nothing_is_sent_twice_concurrently_and_nothing_is_forgotten(
            steps in proptest::collection::vec((0u32..6, 0u32..7, any::<bool>()), 1..200)
        ) {
            let mut planner = Planner::new(2, 100);
            let mut flying = Vec::new();
            let mut pending = std::collections::BTreeSet::new();
            for (n, what, more) in steps {
                match what {
                    0 | 1 => {
                        planner.lags(id(n), 1, 1);
                        pending.insert(id(n));
                    }
                    2 => {
                        for id in planner.next_batch() {
                            prop_assert!(!flying.contains(&id));
                            pending.remove(&id);
                            flying.push(id);
                        }
                    }
                    _ if flying.is_empty() => {}
                    _ => {
                        let id = flying.swap_remove(n as usize % flying.len());
                        let outcome = match what {
                            3 => SendOutcome::Sent { behind: more.into() },
                            4 => SendOutcome::Untouched,
                            5 => SendOutcome::Failed { oldest_ms: None },
                            _ => SendOutcome::Gone,
                        };
                        let is_pending = matches!(outcome, SendOutcome::Untouched | SendOutcome::Failed { .. } | SendOutcome::Sent { behind: 1 });
                        if is_pending {
                            pending.insert(id.clone());
                        }
                        planner.settle(id, outcome, 2);
                    }
                }
            }
            let mut rest = std::collections::BTreeSet::new();
            loop {
                let batch = planner.next_batch();
                if batch.is_empty() {
                    break;
                }
                for id in batch {
                    prop_assert!(!flying.contains(&id));
                    rest.insert(id);
                }
            }
            // A conversation that changed while it was under way is queued again only when its batch returns.
            pending.retain(|id| !flying.contains(id));
            prop_assert_eq!(rest, pending);
        }
    }
}
