//! Lets concurrent reads of the same replicas share a round, which brings those replicas up to date.
//!
//! A round never serves a read that arrived after it began, since it could miss a write that was acknowledged
//! in between. Such reads wait, and share the next round. Reads of different sets of replicas share nothing,
//! so a group without a leader delays only the reads that need it.
//!
//! The first read in the queue runs the round. If that read is cancelled, the next one starts a new round.
//! A read that has waited too long leaves the queue, and runs a round of its own.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use super::attempt::Missed;

/// How long a read waits in the queue. Without a limit, one stall could fail all later reads: each would get
/// its turn just before its deadline, and be cancelled during its round.
const QUEUE_WAIT_MAX: Duration = Duration::from_millis(500);

/// The group and the ID of each replica that a read needs.
type Replicas = Vec<(u16, u64)>;
/// The replicas that a round failed to bring up to date, by their positions in [`Replicas`].
pub(super) type Failures = Vec<(usize, Missed)>;

/// One queue for each set of replicas that is being read.
#[derive(Default)]
pub(super) struct Rounds(Mutex<Vec<Weak<Queue>>>);

#[derive(Default)]
struct Queue {
    replicas: Replicas,
    /// How many rounds have begun.
    begun: AtomicU64,
    /// Locked while a round runs. Reads get the lock in the order of their arrival.
    last: tokio::sync::Mutex<FinishedRound>,
}

#[derive(Default)]
struct FinishedRound {
    number: u64,
    failures: Failures,
}

impl Rounds {
    /// Returns the result of a round that began after this call: either `round`, or that of another read.
    pub(super) async fn share(&self, replicas: Replicas, round: impl Future<Output = Failures>) -> Failures {
        let queue = self.queue_for(replicas);
        let begun_before = queue.begun.load(Ordering::SeqCst);
        let Ok(mut last) = timeout(QUEUE_WAIT_MAX, queue.last.lock()).await else { return round.await };
        if last.number <= begun_before {
            let number = queue.begun.fetch_add(1, Ordering::SeqCst) + 1;
            *last = FinishedRound { number, failures: round.await };
        }
        last.failures.clone()
    }

    fn queue_for(&self, replicas: Replicas) -> Arc<Queue> {
        let mut queues = self.0.lock();
        queues.retain(|queue| queue.strong_count() > 0);
        if let Some(queue) = queues.iter().filter_map(Weak::upgrade).find(|it| it.replicas == replicas) {
            return queue;
        }
        let queue = Arc::new(Queue { replicas, ..Queue::default() });
        queues.push(Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep, sleep_until};

    use super::*;

    /// Runs reads, each given as its group, its arrival and its time limit. A round takes 10 ms. Returns the
    /// millisecond in which each read was served.
    async fn served_at(reads: &[(u16, u64, u64)]) -> Vec<Option<u128>> {
        let rounds = Rounds::default();
        let start = Instant::now();
        let read = async |(group, arrival, limit): (u16, u64, u64)| {
            sleep(Duration::from_millis(arrival)).await;
            let round = async {
                sleep(Duration::from_millis(10)).await;
                Failures::new()
            };
            timeout(Duration::from_millis(limit), rounds.share(vec![(group, 1)], round)).await.ok()?;
            Some(start.elapsed().as_millis())
        };
        join_all(reads.iter().copied().map(read)).await
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_arrive_during_a_round_share_the_next_one() {
        let reads = [(0, 0, 99), (0, 1, 99), (0, 9, 99), (0, 11, 99)];
        assert_eq!(served_at(&reads).await, [10, 20, 20, 30].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn reads_of_other_replicas_do_not_wait() {
        assert_eq!(served_at(&[(0, 0, 99), (1, 1, 99)]).await, [10, 11].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_round_serves_no_read() {
        assert_eq!(served_at(&[(0, 0, 99), (0, 1, 14), (0, 2, 99)]).await, [Some(10), None, Some(25)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_steady_stream_of_reads_recovers_from_a_stall() {
        let rounds = Rounds::default();
        let stall_end = Instant::now() + Duration::from_secs(2);
        let read = async |arrival: u64| {
            sleep(Duration::from_millis(arrival)).await;
            let round = async {
                sleep_until(stall_end).await;
                sleep(Duration::from_millis(10)).await;
                Failures::new()
            };
            let served = timeout(Duration::from_secs(1), rounds.share(vec![(0, 1)], round)).await;
            served.is_err().then_some(arrival)
        };
        let failed = join_all((0..10_000).step_by(4).map(read)).await;
        assert_eq!(failed.into_iter().flatten().max(), Some(1_008));
    }
}
