//! Polls a future again in place when it wakes itself.
//!
//! hyper's connections wake themselves for each request with a body. tokio takes that as a yield: it queues
//! the task again and wakes an idle worker for it, which costs more than another poll.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::AcqRel};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// After this many polls in a row, other tasks get their turn.
const POLLS_MAX: usize = 3;

const WOKEN: u8 = 1;
const POLLING: u8 = 2;

/// Passes a wake on to the task, unless the future is being polled.
#[derive(Default)]
struct Signal {
    flags: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.flags.fetch_or(WOKEN, AcqRel) == 0 {
            self.task.wake();
        }
    }
}

pub(in crate::api) fn repoll<F: Future>(mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
    let signal = Arc::new(Signal::default());
    let waker = Waker::from(signal.clone());
    poll_fn(move |cx| {
        signal.task.register(cx.waker());
        for _ in 0..POLLS_MAX {
            // A swap instead of a store, so that the poll sees what happened before any wake that this
            // clears.
            signal.flags.swap(POLLING, AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_ready() || signal.flags.fetch_and(!POLLING, AcqRel) & WOKEN == 0 {
                return polled;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::{FutureExt, StreamExt, stream};
    use tokio::time::timeout;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn a_future_is_polled_once_for_each_wake_and_lets_others_run() {
        for (wakes, expected) in [(0, 1), (1, 2), (usize::MAX, POLLS_MAX)] {
            let mut polls = 0;
            let future = poll_fn(|cx| {
                polls += 1;
                if polls <= wakes {
                    cx.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            });
            assert_eq!(repoll(pin!(future)).now_or_never(), None);
            assert_eq!(polls, expected, "{wakes} wakes");
        }
    }

    #[tokio::test]
    async fn no_wake_from_another_thread_is_lost() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(2);
        std::thread::spawn(move || (0..5_000).try_for_each(|item| sender.blocking_send(item)));
        let items = stream::poll_fn(move |cx| receiver.poll_recv(cx));
        let counting = tokio::spawn(async { repoll(pin!(items.count())).await });
        assert_eq!(timeout(PATIENCE, counting).await.unwrap().unwrap(), 5_000);
    }
}
