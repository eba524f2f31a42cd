//! Lets many tasks that woke together continue in waves.
//!
//! tokio runs tasks in the order in which they woke. If hundreds of streams went straight to their sockets,
//! every step of every request would wait for all of them, including the response to the append that woke
//! them. Between two waves, the other tasks run. A stream that waits for its wave meanwhile sends more frames
//! with one write, so an overloaded node does less work per frame.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The size of a wave for each worker thread. With 32, the median delay of a message to 500 sockets is
/// a third longer. With 4, it is no shorter, and takes more CPU.
const PER_WORKER: usize = 8;

/// The tasks that wait for their wave, oldest first. A waiting task holds no resource, so it delays no other
/// task if it is no longer polled.
#[derive(Clone, Default)]
pub(super) struct Waves(Arc<Mutex<VecDeque<oneshot::Sender<()>>>>);

impl Waves {
    /// Waits for the caller's wave, unless all `tasks` that may have woken with it fit into one.
    pub(super) async fn turn(&self, tasks: usize) {
        if tasks <= PER_WORKER {
            return;
        }
        let (release, released) = oneshot::channel();
        {
            let mut waiting = self.0.lock();
            if waiting.is_empty() {
                tokio::spawn(self.clone().release());
            }
            waiting.push_back(release);
        }
        // An error means that the runtime shuts down.
        let _ = released.await;
    }

    /// Releases one wave after another, until no task waits.
    async fn release(self) {
        let size = PER_WORKER * Handle::current().metrics().num_workers();
        let mut is_last = false;
        while !is_last {
            tokio::task::yield_now().await;
            let wave: Vec<_> = {
                let mut waiting = self.0.lock();
                let end = size.min(waiting.len());
                is_last = end == waiting.len();
                waiting.drain(..end).collect()
            };
            for release in wave {
                // The task may have stopped waiting.
                let _ = release.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures_util::FutureExt;
    use tokio::task::JoinSet;

    use super::*;

    const TASKS: usize = 20 * PER_WORKER;

    #[tokio::test]
    async fn a_task_that_woke_after_a_crowd_runs_before_most_of_it() {
        let waves = Waves::default();
        let passed = Arc::new(AtomicUsize::new(0));
        // The second crowd comes after the task that released the first has ended.
        for before in [0, TASKS] {
            let mut crowd = JoinSet::new();
            for _ in 0..TASKS {
                let waves = waves.clone();
                let passed = passed.clone();
                crowd.spawn(async move {
                    waves.turn(TASKS).await;
                    passed.fetch_add(1, Relaxed);
                });
            }
            let seen = passed.clone();
            let ahead = tokio::spawn(async move { seen.load(Relaxed) }).await.unwrap() - before;
            assert!(ahead <= PER_WORKER, "{ahead} tasks were ahead");
            crowd.join_all().await;
            assert_eq!(passed.load(Relaxed), before + TASKS);
        }
    }

    #[tokio::test]
    async fn tasks_that_are_not_polled_or_are_gone_delay_nobody() {
        let waves = Waves::default();
        let mut stalled: Vec<_> = (0..TASKS).map(|_| Box::pin(waves.turn(TASKS))).collect();
        assert!(stalled.iter_mut().all(|turn| turn.now_or_never().is_none()));
        stalled.truncate(TASKS / 2);
        waves.turn(TASKS).await;
    }

    #[test]
    fn a_few_tasks_do_not_wait() {
        assert!(Waves::default().turn(PER_WORKER).now_or_never().is_some());
    }
}
