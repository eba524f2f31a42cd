//! Limits the memory of response bytes that clients have not read yet.
//!
//! A complete response is rejected if it does not fit. A stream cannot be rejected half way, so it waits, and
//! holds nothing meanwhile. Streams get at most half of the budget, and hold identical blocks only once. When
//! the budget runs out, [`Shortage`] causes the connections of clients that do not read to be closed.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body::Body as _;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

use crate::api::error::ApiError;
use crate::guarded_bytes::hold;

const BYTES_MAX: u32 = 512 << 20;
/// Responses and blocks up to this size do not count: each request or stream has only a few at a time.
pub(crate) const SMALL_BYTES_MAX: usize = 64 << 10;
/// How long a client may accept nothing during a shortage.
pub(super) const STALL_MAX: Duration = Duration::from_secs(2);

/// The memory that the unsent responses of a node share.
pub(crate) struct ResponseBudget {
    bytes_max: u32,
    all: Arc<Semaphore>,
    of_streams: Arc<Semaphore>,
    /// The blocks that streams hold, by their hash.
    blocks: Mutex<HashMap<u64, Weak<Block>>>,
    pub(crate) shortage: Shortage,
}

/// A large piece of a stream.
struct Block {
    bytes: Bytes,
    _reserved: Reserved,
}

/// A reservation of the same size in both the streams' share and the whole budget.
struct Reserved {
    of_streams: OwnedSemaphorePermit,
    _of_all: OwnedSemaphorePermit,
}

impl ResponseBudget {
    pub(crate) fn new() -> Arc<ResponseBudget> {
        ResponseBudget::of(BYTES_MAX)
    }

    fn of(bytes_max: u32) -> Arc<ResponseBudget> {
        Arc::new(ResponseBudget {
            bytes_max,
            all: Arc::new(Semaphore::new(bytes_max as usize)),
            of_streams: Arc::new(Semaphore::new(bytes_max as usize / 2)),
            blocks: Mutex::default(),
            shortage: Shortage::default(),
        })
    }

    /// Reserves memory for a complete response. `None` for a small or streamed one. Even the largest response
    /// fits if there is no other.
    pub(crate) fn reserve(&self, response: &Response) -> Result<Option<OwnedSemaphorePermit>, ApiError> {
        let bytes = response.body().size_hint().exact().unwrap_or(0).min(self.bytes_max.into()) as u32;
        if bytes as usize <= SMALL_BYTES_MAX {
            return Ok(None);
        }
        self.all.clone().try_acquire_many_owned(bytes).map(Some).map_err(|_| {
            self.shortage.report();
            ApiError::Unavailable("too many responses wait to be read".into())
        })
    }

    pub(crate) fn for_stream(self: &Arc<Self>) -> StreamMemory {
        StreamMemory { budget: self.clone(), waiting: None, reserved: None }
    }

    fn try_reserve_block(&self, bytes: u32) -> Option<Reserved> {
        let take = |limit: &Arc<Semaphore>| limit.clone().try_acquire_many_owned(bytes).ok();
        Some(Reserved { of_streams: take(&self.of_streams)?, _of_all: take(&self.all)? })
    }

    /// Waits in a queue for the memory. Only a long wait is reported as a shortage, since clients that read
    /// soon free their memory.
    async fn reserve_block(self: Arc<Self>, bytes: u32) -> Reserved {
        let take = async |limit: Arc<Semaphore>| limit.acquire_many_owned(bytes).await.expect("never closed");
        let of_streams = self.of_streams.clone();
        let all = self.all.clone();
        let mut reserved =
            pin!(async { Reserved { of_streams: take(of_streams).await, _of_all: take(all).await } });
        loop {
            match timeout(STALL_MAX / 2, &mut reserved).await {
                Ok(reserved) => return reserved,
                Err(_) => self.shortage.report(),
            }
        }
    }
}

/// One stream's access to the budget.
pub(crate) struct StreamMemory {
    budget: Arc<ResponseBudget>,
    /// The stream's position in line, after a block did not fit.
    waiting: Option<BoxFuture<'static, Reserved>>,
    /// The memory that the wait has reserved for the next call of `hold`.
    reserved: Option<Reserved>,
}

impl StreamMemory {
    /// Returns the same bytes, which count against the budget until their last copy is dropped.
    ///
    /// `None` if they do not fit. The stream must then drop all that it has read ahead, wait until it is
    /// [`ready`](Self::ready), and read again. Otherwise streams could wait for each other's memory.
    pub(crate) fn hold(&mut self, mut bytes: Vec<u8>) -> Option<Bytes> {
        bytes.shrink_to(SMALL_BYTES_MAX);
        if bytes.len() <= SMALL_BYTES_MAX {
            return Some(bytes.into());
        }
        let budget = &self.budget;
        let hash = xxh3_64(&bytes);
        let weight = bytes.len().min(budget.bytes_max as usize / 2);
        let reserved = self.reserved.take().filter(|reserved| reserved.of_streams.num_permits() >= weight);
        let known = budget.blocks.lock().get(&hash).and_then(Weak::upgrade);
        if let Some(block) = known.filter(|block| block.bytes == bytes) {
            return Some(hold(block.bytes.clone(), block));
        }
        let Some(reserved) = reserved.or_else(|| budget.try_reserve_block(weight as u32)) else {
            self.waiting = Some(budget.clone().reserve_block(weight as u32).boxed());
            return None;
        };
        let block = Arc::new(Block { bytes: bytes.into(), _reserved: reserved });
        let mut blocks = budget.blocks.lock();
        blocks.retain(|_, block| block.strong_count() > 0);
        blocks.insert(hash, Arc::downgrade(&block));
        Some(hold(block.bytes.clone(), block))
    }

    /// Whether the last block did not fit.
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Waits until there is memory for the block that did not fit. The memory stays reserved until the next
    /// call. Dropping the future keeps the position in the queue.
    pub(crate) async fn ready(&mut self) {
        self.reserved = None;
        if let Some(waiting) = &mut self.waiting {
            self.reserved = Some(waiting.await);
            self.waiting = None;
        }
    }
}

/// Records when the budget last ran out. A connection checks it when its client stops reading.
#[derive(Clone, Default)]
pub(crate) struct Shortage(Arc<Mutex<Option<Instant>>>);

impl Shortage {
    pub(super) fn report(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    /// Whether a shortage was reported within [`STALL_MAX`], long enough for every stalled connection to
    /// notice.
    pub(super) fn is_current(&self) -> bool {
        self.0.lock().is_some_and(|reported| reported.elapsed() <= STALL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    const BLOCK_BYTES: usize = 100 << 10;

    fn response(bytes: usize) -> Response {
        Response::new(Body::from(vec![0; bytes]))
    }

    #[test]
    fn large_responses_share_a_limit_and_small_ones_need_no_memory() {
        let budget = ResponseBudget::of(300 << 10);
        let reserve = |bytes| budget.reserve(&response(bytes));
        let mut unread = Vec::from([(); 3].map(|()| reserve(100 << 10).unwrap().unwrap()));
        assert!(!budget.shortage.is_current());
        assert!(matches!(reserve(65 << 10), Err(ApiError::Unavailable(_))) && budget.shortage.is_current());
        assert!(matches!(reserve(64 << 10), Ok(None)) && matches!(reserve(0), Ok(None)));
        unread.pop();
        assert!(matches!(reserve(65 << 10), Ok(Some(_))));
        assert!(reserve(1 << 20).is_err(), "there are others");
        drop(unread);
        assert!(matches!(reserve(1 << 20), Ok(Some(_))), "the largest finds room");
    }

    #[test]
    fn identical_blocks_count_once_and_streams_leave_half_of_the_budget() {
        let budget = ResponseBudget::of(4 * BLOCK_BYTES as u32);
        let hold = |byte, bytes| budget.for_stream().hold(vec![byte; bytes]);
        let same = [(); 10].map(|()| hold(1, BLOCK_BYTES).unwrap());
        assert!(same.iter().all(|block| block.as_ptr() == same[0].as_ptr()));
        let other = hold(2, BLOCK_BYTES).unwrap();
        assert_eq!(other, vec![2; BLOCK_BYTES]);
        assert!(hold(3, BLOCK_BYTES).is_none() && hold(3, SMALL_BYTES_MAX).is_some());
        assert!(budget.reserve(&response(2 * BLOCK_BYTES)).is_ok());
        assert!(budget.reserve(&response(2 * BLOCK_BYTES + 1)).is_err());
        drop((same, other));
        assert!(hold(3, 10 * BLOCK_BYTES).is_some(), "the largest finds room");
    }

    #[tokio::test(start_paused = true)]
    async fn streams_wait_in_line_and_a_long_wait_is_a_shortage() {
        let budget = ResponseBudget::of(2 * BLOCK_BYTES as u32);
        let unread = budget.for_stream().hold(vec![0; BLOCK_BYTES]).unwrap();
        let [mut first, mut second] = [(); 2].map(|()| budget.for_stream());
        for stream in [&mut first, &mut second] {
            assert!(stream.hold(vec![1; BLOCK_BYTES]).is_none() && stream.ready().now_or_never().is_none());
        }
        assert!(!budget.shortage.is_current());
        assert!(timeout(STALL_MAX, second.ready()).await.is_err() && budget.shortage.is_current());
        drop(unread);
        assert!(second.ready().now_or_never().is_none());
        first.ready().await;
        assert!(first.hold(vec![1; BLOCK_BYTES]).is_some());
        second.ready().await;
        tokio::time::advance(2 * STALL_MAX).await;
        assert!(!budget.shortage.is_current());
    }
}
