//! The channels between openraft's tasks: the core of a group, its callers, its log and its state machine.
//!
//! Each group has several of these channels. They mostly contain one message or none, and each append sends
//! about fifteen messages over the channels of its three replicas. So an empty channel reuses the slot of the
//! last message, which is probably still in the CPU's cache. Channels made for throughput use the next slot
//! instead. `docs/decisions/012-an-append-touches-little-memory.md` has the savings.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::OptionalSend;
use openraft::rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::coop::poll_proceed;
use tokio::task::yield_now;

/// The capacity of the channel from a group's core to its state machine. This unique capacity identifies the
/// channel, because openraft does not otherwise reveal which channel it is creating.
///
/// After sending a command on this channel, the core yields to the state machine, which usually responds
/// immediately. So the core finds the response in the same step, and saves a further step.
pub(in crate::raft) const TO_STATE_MACHINE: usize = 1_000;

/// An empty channel keeps at most this many slots. The memory of a longer queue is freed once the queue is
/// empty.
const KEPT: usize = 16;

/// The kind of channel; see [`Sender`] and [`Receiver`].
pub(crate) struct MpscChannel;

impl Mpsc for MpscChannel {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        let queue = Queue {
            messages: VecDeque::new(),
            capacity,
            blocked: 0,
            senders: 1,
            receiver: None,
            is_closed: false,
        };
        let shared = Arc::new(Shared {
            queue: Mutex::new(queue),
            turn: tokio::sync::Mutex::default(),
            room: Notify::new(),
            gives_way: capacity == TO_STATE_MACHINE,
        });
        (Sender(shared.clone()), Receiver(shared))
    }
}

struct Shared<T> {
    queue: Mutex<Queue<T>>,
    /// Orders the senders that found the channel full. The holder is the next to add a message.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the sender that holds `turn`.
    room: Notify,
    /// Whether a sender yields to the receiver, if the receiver was waiting.
    gives_way: bool,
}

struct Queue<T> {
    messages: VecDeque<T>,
    capacity: usize,
    /// How many senders wait because the channel was full. New senders queue up behind them.
    blocked: usize,
    senders: usize,
    /// The receiver's task, while it waits for a message.
    receiver: Option<Waker>,
    is_closed: bool,
}

/// A message that was not added, and why.
enum Rejected<T> {
    Full(T),
    Closed(T),
}

impl<T> Shared<T> {
    /// Adds a message without waiting. Returns whether the receiver was waiting.
    fn push(&self, message: T, has_turn: bool) -> Result<bool, Rejected<T>> {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Err(Rejected::Closed(message));
        }
        if queue.messages.len() >= queue.capacity || (queue.blocked > 0 && !has_turn) {
            return Err(Rejected::Full(message));
        }
        queue.messages.push_back(message);
        let receiver = queue.receiver.take();
        drop(queue);
        let was_waiting = receiver.is_some();
        receiver.into_iter().for_each(Waker::wake);
        Ok(was_waiting)
    }

    async fn push_when_room(&self, message: T) -> Result<(), SendError<T>> {
        let _blocked = Blocked::new(self);
        let _turn = self.turn.lock().await;
        let mut message = message;
        loop {
            // Created before the attempt, so that a slot that becomes free in between is not missed.
            let room = self.room.notified();
            match self.push(message, true) {
                Ok(_) => return Ok(()),
                Err(Rejected::Closed(rejected)) => return Err(SendError(rejected)),
                Err(Rejected::Full(rejected)) => message = rejected,
            }
            room.await;
        }
    }
}

/// Counts a sender as waiting for a free slot until this value is dropped.
struct Blocked<'a, T>(&'a Shared<T>);

impl<'a, T> Blocked<'a, T> {
    fn new(shared: &'a Shared<T>) -> Self {
        shared.queue.lock().blocked += 1;
        Self(shared)
    }
}

impl<T> Drop for Blocked<'_, T> {
    fn drop(&mut self) {
        self.0.queue.lock().blocked -= 1;
    }
}

/// The future that adds a message. It is handwritten because an async function's future would have room for
/// several copies of the message, and openraft moves the future several times in each of its steps.
struct Sending<'a, T> {
    shared: &'a Shared<T>,
    /// Taken at the first poll.
    message: Option<T>,
    /// The work that remains after the first poll, which is rare: a yield, or a wait for room.
    rest: Option<BoxFuture<'a, Result<(), SendError<T>>>>,
}

/// `Unpin` is sound because the message is only moved out, never polled.
impl<T> Unpin for Sending<'_, T> {}

impl<T: OptionalSend> Future for Sending<'_, T> {
    type Output = Result<(), SendError<T>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let shared = this.shared;
        if let Some(message) = this.message.take() {
            match shared.push(message, false) {
                Ok(was_waiting) if was_waiting && shared.gives_way => {
                    // Yield, so that the receiver runs next on this thread. A task that woke itself instead
                    // would also wake an idle thread, which would steal it.
                    this.rest = Some(Box::pin(yield_now().map(Ok)));
                }
                Ok(_) => {}
                Err(Rejected::Closed(message)) => return Poll::Ready(Err(SendError(message))),
                Err(Rejected::Full(message)) => this.rest = Some(Box::pin(shared.push_when_room(message))),
            }
        }
        this.rest.as_mut().map_or(Poll::Ready(Ok(())), |rest| rest.as_mut().poll(cx))
    }
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.queue.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.senders -= 1;
        let receiver = if queue.senders == 0 { queue.receiver.take() } else { None };
        drop(queue);
        receiver.into_iter().for_each(Waker::wake);
    }
}

impl<T: OptionalSend> MpscSender<MpscChannel, T> for Sender<T> {
    /// Senders that wait for a free slot get one in the order in which they were first polled.
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + OptionalSend {
        Sending { shared: &self.0, message: Some(message), rest: None }
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

pub(crate) struct WeakSender<T>(Arc<Shared<T>>);

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: OptionalSend> MpscWeakSender<MpscChannel, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut queue = self.0.queue.lock();
        if queue.senders == 0 {
            return None;
        }
        queue.senders += 1;
        Some(Sender(self.0.clone()))
    }
}

pub(crate) struct Receiver<T>(Arc<Shared<T>>);

impl<T> Receiver<T> {
    /// Takes the next message. If there is none, `waiting` is woken when one comes.
    fn pop(&mut self, waiting: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut queue = self.0.queue.lock();
        let Some(message) = queue.messages.pop_front() else {
            if queue.senders == 0 {
                return Err(TryRecvError::Disconnected);
            }
            let is_known =
                |waker: &Waker| queue.receiver.as_ref().is_some_and(|known| known.will_wake(waker));
            let before = match waiting.filter(|waker| !is_known(waker)) {
                Some(waker) => queue.receiver.replace(waker.clone()),
                None => None,
            };
            drop(queue);
            // Dropped outside the lock: dropping a waker can drop a sender of this channel.
            drop(before);
            return Err(TryRecvError::Empty);
        };
        if queue.messages.is_empty() {
            // Reset the queue, so that the next message uses the first slot.
            if queue.messages.capacity() <= KEPT {
                queue.messages.clear();
            } else {
                queue.messages = VecDeque::new();
            }
        }
        let is_awaited = queue.blocked > 0;
        drop(queue);
        if is_awaited {
            self.0.room.notify_one();
        }
        Ok(message)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    async fn recv(&mut self) -> Option<T> {
        poll_fn(|cx| {
            // As in tokio's channels, a task whose channel is never empty lets other tasks run now and then.
            let turn = ready!(poll_proceed(cx));
            let received = match self.pop(Some(cx.waker())) {
                Ok(message) => Some(message),
                Err(TryRecvError::Disconnected) => None,
                Err(TryRecvError::Empty) => return Poll::Pending,
            };
            turn.made_progress();
            Poll::Ready(received)
        })
        .await
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.pop(None)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.is_closed = true;
        let messages = mem::take(&mut queue.messages);
        let waker = queue.receiver.take();
        drop(queue);
        drop((messages, waker));
        self.0.room.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn messages_for_a_full_channel_keep_their_order() {
        let (sender, mut receiver) = MpscChannel::channel(2);
        for message in 0..2 {
            sender.send(message).await.unwrap();
        }
        let mut third = pin!(sender.send(2));
        let mut given_up = Box::pin(sender.send(99));
        let mut fourth = pin!(sender.send(3));
        assert!(poll!(third.as_mut()).is_pending());
        assert!(poll!(given_up.as_mut()).is_pending());
        assert!(poll!(fourth.as_mut()).is_pending());
        assert_eq!(receiver.recv().await, Some(0));
        // There is a free place, but it belongs to the waiting senders.
        let mut fifth = pin!(sender.send(4));
        assert!(poll!(fifth.as_mut()).is_pending());
        drop(given_up);
        let sending = async { tokio::join!(third, fourth, fifth) };
        let receiving = async {
            for message in 1..5 {
                assert_eq!(receiver.recv().await, Some(message));
            }
        };
        let (sent, ()) = tokio::join!(sending, receiving);
        assert_eq!(sent, (Ok(()), Ok(()), Ok(())));
    }

    #[tokio::test]
    async fn waiting_senders_fail_when_the_receiver_is_dropped() {
        let (sender, receiver) = MpscChannel::channel(1);
        sender.send(0).await.unwrap();
        let mut second = pin!(sender.send(1));
        let mut third = pin!(sender.send(2));
        assert!(poll!(second.as_mut()).is_pending());
        assert!(poll!(third.as_mut()).is_pending());
        drop(receiver);
        assert_eq!(tokio::join!(second, third), (Err(SendError(1)), Err(SendError(2))));
    }

    #[tokio::test]
    async fn a_state_machine_answers_before_the_core_goes_on() {
        let (commands, mut received) = MpscChannel::channel(TO_STATE_MACHINE);
        let (answers, mut answered) = MpscChannel::channel(1);
        let machine = tokio::spawn(async move {
            while let Some(command) = received.recv().await {
                answers.send(command).await.unwrap();
            }
        });
        tokio::task::yield_now().await;
        for command in 0..3 {
            commands.send(command).await.unwrap();
            assert_eq!(answered.try_recv(), Ok(command));
        }
        drop(commands);
        machine.await.unwrap();
    }

    #[tokio::test]
    async fn an_empty_channel_frees_the_memory_of_a_long_queue() {
        let (sender, mut receiver) = MpscChannel::channel(1_000);
        for burst in [1, 1, 1_000, 1, 1] {
            for message in 0..burst {
                sender.send(message).await.unwrap();
            }
            for message in 0..burst {
                assert_eq!(receiver.try_recv(), Ok(message));
            }
            assert!(sender.0.queue.lock().messages.capacity() <= KEPT);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn nothing_is_lost_between_threads() {
        const EACH: usize = 10_000;
        let (sender, mut receiver) = MpscChannel::channel(8);
        let senders: Vec<_> = (0..4)
            .map(|number| {
                let sender = sender.clone();
                tokio::spawn(async move {
                    for message in 0..EACH {
                        sender.send((number, message)).await.unwrap();
                    }
                })
            })
            .collect();
        drop(sender);
        let mut next = [0; 4];
        while let Some((number, message)) = receiver.recv().await {
            assert_eq!(message, next[number]);
            next[number] += 1;
        }
        assert_eq!(next, [EACH; 4]);
        for sender in senders {
            sender.await.unwrap();
        }
    }
}
