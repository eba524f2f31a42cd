//! Polls a future or stream exactly when it was woken, which tokio does only for whole tasks.
//!
//! - hyper's connections and `buffered` streams wake themselves for each request. tokio takes that as a
//!   yield: it queues the task again, and wakes an idle worker for it. Polling again in place costs less.
//! - `select!` polls all its branches when one is woken, and a needless poll of a websocket is not cheap.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::AcqRel};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::Stream;
use futures_util::task::AtomicWaker;
use pin_project_lite::pin_project;

/// After this many polls in a row, other tasks get their turn.
const POLLS_MAX: usize = 3;

const WOKEN: u8 = 1;
const POLLING: u8 = 2;

pin_project! {
    /// A future or stream with a waker of its own.
    pub(crate) struct OwnWaker<T> {
        #[pin]
        inner: T,
        signal: Arc<Signal>,
        waker: Waker,
    }
}

/// The state behind such a waker.
#[derive(Default)]
pub(crate) struct Signal {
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

impl<T> OwnWaker<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self::reusing(Arc::default(), inner)
    }

    /// Takes over the waker of a predecessor, which must not be polled any more.
    pub(crate) fn reusing(signal: Arc<Signal>, inner: T) -> Self {
        signal.flags.fetch_or(WOKEN, AcqRel);
        Self { inner, waker: signal.clone().into(), signal }
    }

    fn poll_while_woken<R>(
        self: Pin<&mut Self>,
        cx: &Context<'_>,
        poll: impl Fn(Pin<&mut T>, &mut Context<'_>) -> Poll<R>,
    ) -> Poll<R> {
        let mut this = self.project();
        let Signal { flags, task } = &**this.signal;
        task.register(cx.waker());
        for _ in 0..POLLS_MAX {
            // `POLLING` stays set after an item of a stream, so the next call polls for another one.
            if flags.swap(POLLING, AcqRel) != 0
                && let ready @ Poll::Ready(_) =
                    poll(this.inner.as_mut(), &mut Context::from_waker(this.waker))
            {
                return ready;
            }
            if flags.fetch_and(!POLLING, AcqRel) & WOKEN == 0 {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<T: Future> Future for OwnWaker<T> {
    type Output = T::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T::Output> {
        self.poll_while_woken(cx, T::poll)
    }
}

impl<T: Stream> Stream for OwnWaker<T> {
    type Item = T::Item;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T::Item>> {
        self.poll_while_woken(cx, T::poll_next)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::time::Duration;

    use futures_util::{FutureExt, StreamExt, stream};
    use tokio::time::timeout;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    #[test]
    fn a_future_is_polled_once_for_each_wake_and_lets_others_run() {
        for (wakes, expected) in [(0, [1, 1]), (1, [2, 2]), (usize::MAX, [POLLS_MAX, 2 * POLLS_MAX])] {
            let polls = Cell::new(0);
            let mut future = OwnWaker::new(poll_fn(|cx| {
                if polls.replace(polls.get() + 1) < wakes {
                    cx.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            for expected in expected {
                assert_eq!(((&mut future).now_or_never(), polls.get()), (None, expected), "{wakes} wakes");
            }
        }
    }

    #[tokio::test]
    async fn no_wake_from_another_thread_is_lost() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(2);
        std::thread::spawn(move || (0..5_000).try_for_each(|item| sender.blocking_send(item)));
        let items = OwnWaker::new(stream::poll_fn(move |cx| receiver.poll_recv(cx)));
        assert_eq!(timeout(PATIENCE, tokio::spawn(items.count())).await.unwrap().unwrap(), 5_000);
    }
}
