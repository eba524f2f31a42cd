//! The watch channel for openraft. openraft publishes each change of a log, a commit and its metrics through
//! watch channels, several times at each step of every group.
//!
//! Usually no task waits for the change, or only one or two that also wait for other channels. So publishing
//! a change that no task waits for costs one atomic load. A waiting task stays on the list until there is a
//! change: if another channel wakes the task first and it waits again, the list does not change. See
//! `docs/decisions/009-batches-wait-for-those-about-to-join.md`.

use std::any::type_name;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use openraft::OptionalSend;
use openraft::metrics::RaftDataMetrics;
use openraft::rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use crate::raft::types::TypeConfig;

/// The kind of channel; see [`Sender`] and [`Receiver`].
pub(crate) struct WatchChannel;

impl Watch for WatchChannel {
    type Sender<T: OptionalSend + Sync> = Sender<T>;
    type Receiver<T: OptionalSend + Sync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + Sync>(init: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(init),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            is_awaited: AtomicBool::new(false),
            waiting: Mutex::default(),
            is_unread: type_name::<T>() == type_name::<RaftDataMetrics<TypeConfig>>(),
        });
        let receiver = Receiver::new(&shared, 0);
        (Sender(shared), receiver)
    }
}

struct Shared<T> {
    value: RwLock<T>,
    /// Changes with the value, while the value is locked.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Whether `waiting` contains a task.
    is_awaited: AtomicBool,
    waiting: Mutex<Waiting>,
    /// Whether values are dropped, because this program never reads them. openraft publishes its metrics
    /// twice at each step, as a whole and in parts. The part about the log is not read.
    is_unread: bool,
}

/// The tasks to wake at the next change. Some may have stopped waiting since. Waking them once for nothing
/// does no harm.
#[derive(Default)]
struct Waiting {
    /// Kept separately, so that a single waiting task, which is the usual case, needs no allocation.
    first: Option<Waker>,
    others: Vec<Waker>,
}

/// If more tasks than this are on the list, a task is removed when it stops waiting. Otherwise requests that
/// give up could pile up here.
const FEW: usize = 8;

impl Waiting {
    fn add(&mut self, waker: &Waker) {
        match &self.first {
            None => self.first = Some(waker.clone()),
            Some(first) if first.will_wake(waker) => {}
            Some(_) if self.others.iter().any(|other| other.will_wake(waker)) => {}
            Some(_) => self.others.push(waker.clone()),
        }
    }
}

impl<T> Shared<T> {
    /// Wakes the waiting tasks. Call this after changing the state: then either a waiting task sees the
    /// change, or this function sees the task.
    fn wake(&self) {
        if !self.is_awaited.load(Ordering::SeqCst) {
            return;
        }
        let Waiting { first, others } = {
            let mut waiting = self.waiting.lock();
            self.is_awaited.store(false, Ordering::SeqCst);
            mem::take(&mut *waiting)
        };
        // Woken outside the lock: dropping a waker can drop a receiver of this channel.
        first.into_iter().chain(others).for_each(Waker::wake);
    }

    /// Adds a task to the list. Returns whether the list is so long that the task must be removed when it
    /// stops waiting.
    fn wait(&self, waker: &Waker) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.add(waker);
        self.is_awaited.store(true, Ordering::SeqCst);
        waiting.others.len() >= FEW
    }

    fn forget(&self, waker: &Waker) {
        let mut waiting = self.waiting.lock();
        let place = waiting.others.iter().position(|other| other.will_wake(waker));
        let forgotten = place.map(|place| waiting.others.swap_remove(place));
        drop(waiting);
        // The same task may still wait for this channel elsewhere. Waking it makes it register again.
        forgotten.into_iter().for_each(Waker::wake);
    }
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.wake();
        }
    }
}

impl<T: OptionalSend + Sync> WatchSender<WatchChannel, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }
        let mut value = value;
        self.send_if_modified(|old| {
            mem::swap(old, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        if self.0.is_unread {
            return false;
        }
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);
        self.0.wake();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(Ordering::SeqCst))
    }
}

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, Ordering::Relaxed);
        Self { shared: shared.clone(), seen }
    }

    /// A counter that changes with the value. An unchanged version means an unchanged value.
    pub(crate) fn version(&self) -> u64 {
        self.shared.version.load(Ordering::SeqCst)
    }

    /// The result that is available without waiting, if any.
    fn news(&mut self) -> Option<Result<(), RecvError>> {
        let version = self.version();
        if version != self.seen {
            self.seen = version;
            return Some(Ok(()));
        }
        (self.shared.senders.load(Ordering::SeqCst) == 0).then_some(Err(RecvError(())))
    }
}

/// Waits for the next change.
struct Changed<'a, T> {
    receiver: &'a mut Receiver<T>,
    /// The task to remove from the list when this is dropped.
    listed: Option<Waker>,
}

impl<T> Future for Changed<'_, T> {
    type Output = Result<(), RecvError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(news) = self.receiver.news() {
            return Poll::Ready(news);
        }
        if self.receiver.shared.wait(cx.waker()) {
            self.listed = Some(cx.waker().clone());
        }
        // Check again, because a change that came before the task was on the list did not wake the task.
        self.receiver.news().map_or(Poll::Pending, Poll::Ready)
    }
}

impl<T> Drop for Changed<'_, T> {
    fn drop(&mut self) {
        if let Some(waker) = self.listed.take() {
            self.receiver.shared.forget(&waker);
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<T: OptionalSend + Sync> WatchReceiver<WatchChannel, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        Changed { receiver: self, listed: None }.await
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(Ordering::SeqCst);
        value
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::poll;

    use super::*;

    const LAST: u64 = 200;

    /// Waits until both channels have their last value. Each time it waits for whichever channel changes
    /// first, as openraft's tasks do.
    async fn until_last(mut one: Receiver<u64>, mut other: Receiver<u64>) -> (u64, u64) {
        loop {
            let seen = (*one.borrow_watched(), *other.borrow_watched());
            if seen == (LAST, LAST) {
                return seen;
            }
            tokio::select! {
                changed = one.changed() => changed.unwrap(),
                changed = other.changed() => changed.unwrap(),
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn a_task_that_waits_for_two_channels_misses_no_change() {
        for _ in 0..100 {
            let (one, first) = WatchChannel::channel(0);
            let (other, second) = WatchChannel::channel(0);
            let waiting: Vec<_> =
                (0..4).map(|_| tokio::spawn(until_last(first.clone(), second.clone()))).collect();
            let sends = [one.clone(), other.clone()].map(|sender| {
                tokio::task::spawn_blocking(move || (1..=LAST).for_each(|value| sender.send(value).unwrap()))
            });
            for send in sends {
                send.await.unwrap();
            }
            for task in waiting {
                let seen = tokio::time::timeout(Duration::from_secs(60), task).await.expect("it is woken");
                assert_eq!(seen.unwrap(), (LAST, LAST));
            }
        }
    }

    #[tokio::test]
    async fn a_channel_ends_with_its_last_sender() {
        let (sender, mut receiver) = WatchChannel::channel(0);
        let other = sender.clone();
        drop(sender);
        other.send(1).unwrap();
        let waiting = tokio::spawn(async move { (receiver.changed().await, receiver.changed().await) });
        tokio::task::yield_now().await;
        drop(other);
        assert!(matches!(waiting.await.unwrap(), (Ok(()), Err(_))));
    }

    #[tokio::test]
    async fn a_task_is_on_the_list_once_and_those_that_give_up_do_not_pile_up() {
        let (sender, receiver) = WatchChannel::channel(0);
        let shared = sender.0.clone();
        let listed = move || {
            let waiting = shared.waiting.lock();
            waiting.first.iter().len() + waiting.others.len()
        };
        let mut same = receiver.clone();
        let listed_in_task = listed.clone();
        let wait_thrice = async move {
            for _ in 0..3 {
                assert!(poll!(pin!(same.changed())).is_pending());
                assert_eq!(listed_in_task(), 1);
            }
        };
        // A spawned task, as only such a task always knows its own waker again.
        tokio::spawn(wait_thrice).await.unwrap();
        for _ in 0..100 {
            let mut receiver = receiver.clone();
            let wait = async move { assert!(poll!(pin!(receiver.changed())).is_pending()) };
            tokio::spawn(wait).await.unwrap();
            assert!(listed() <= 1 + FEW, "{}", listed());
        }
    }

    #[tokio::test]
    async fn a_task_that_stops_waiting_in_one_place_is_still_woken_in_another() {
        let (sender, receiver) = WatchChannel::channel(0);
        let mut crowd: Vec<_> = (0..2 * FEW).map(|_| waiter(&receiver)).collect();
        tokio::task::yield_now().await;
        let mut one = receiver.clone();
        let mut other = receiver.clone();
        crowd.push(tokio::spawn(async move {
            let mut one = Some(Box::pin(one.changed()));
            let mut other = pin!(other.changed());
            let lost_interest_in_one = poll_fn(|cx| {
                let news = other.as_mut().poll(cx);
                let Some(mut one) = one.take() else { return news };
                assert!(one.as_mut().poll(cx).is_pending());
                Poll::Pending
            });
            lost_interest_in_one.await.unwrap();
        }));
        tokio::task::yield_now().await;
        sender.send(1).unwrap();
        for task in crowd {
            tokio::time::timeout(Duration::from_secs(60), task).await.expect("it is woken").unwrap();
        }
    }

    #[test]
    fn metrics_about_the_log_are_not_even_compared() {
        let (sender, _receiver) = WatchChannel::channel(RaftDataMetrics::<TypeConfig>::default());
        assert!(!sender.send_if_modified(|_| unreachable!("there is no reader")));
    }

    fn waiter(receiver: &Receiver<u64>) -> tokio::task::JoinHandle<()> {
        let mut receiver = receiver.clone();
        tokio::spawn(async move { receiver.changed().await.unwrap() })
    }
}
