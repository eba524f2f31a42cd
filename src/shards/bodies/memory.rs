//! Limits the memory for bodies that are read from disk for responses in progress.
//!
//! A request says little about the size of its response. So the response is planned first, and its size is
//! reserved before the disk is read. The memory is released with the last of the bodies. If there is too
//! little, the request waits, up to its timeout. No request holds memory while it waits for a leader, a
//! client or the archive.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::guarded_bytes::hold;
use crate::shards::Unavailable;

/// Maximum number of bytes of bodies that are read for responses in progress.
const BYTES_MAX: u32 = 512 << 20;
/// Responses up to this size reserve nothing. There can only be one for each request in progress.
const SMALL_BYTES_MAX: u32 = 64 << 10;

pub(in crate::shards) struct ResponseMemory {
    bytes_max: u32,
    wait_max: Duration,
    free: Arc<Semaphore>,
}

/// What a response has reserved, if anything.
#[derive(Default)]
pub(super) struct ResponsePermit(Option<Arc<OwnedSemaphorePermit>>);

impl ResponseMemory {
    pub(in crate::shards) fn new(wait_max: Duration) -> ResponseMemory {
        ResponseMemory::of(BYTES_MAX, wait_max)
    }

    fn of(bytes_max: u32, wait_max: Duration) -> ResponseMemory {
        ResponseMemory { bytes_max, wait_max, free: Arc::new(Semaphore::new(bytes_max as usize)) }
    }

    /// Waits until `bytes` can be reserved. A response larger than the limit reserves the whole limit, so it
    /// waits until no other response holds a reservation.
    pub(super) async fn take(&self, bytes: u64) -> Result<ResponsePermit, Unavailable> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max);
        if bytes <= SMALL_BYTES_MAX {
            return Ok(ResponsePermit(None));
        }
        let permit = timeout(self.wait_max, self.free.clone().acquire_many_owned(bytes)).await;
        let permit = permit.map_err(|_| Unavailable::TooManyLargeResponses)?;
        Ok(ResponsePermit(Some(Arc::new(permit.expect("it is never closed")))))
    }
}

impl ResponsePermit {
    /// Ties the reservation to the bodies. The last one that is dropped releases it.
    pub(super) fn hold_with(self, bodies: Vec<Bytes>) -> Vec<Bytes> {
        let Some(permit) = self.0 else { return bodies };
        bodies.into_iter().map(|body| hold(body, permit.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_last_body_frees_the_memory_of_a_response() {
        let memory = ResponseMemory::of(200 << 10, Duration::from_secs(30));
        let body = || Bytes::from(vec![7; 70 << 10]);
        let bodies = memory.take(140 << 10).await.unwrap().hold_with(vec![body(), body()]);
        assert_eq!(bodies, [body(), body()]);
        assert!(memory.take(64 << 10).now_or_never().is_some(), "small ones need none");
        assert!(memory.take(100 << 10).await.is_err(), "the wait is limited");
        let [first, last] = bodies.try_into().expect("two");
        let mut next = Box::pin(memory.take(1 << 20));
        assert!((&mut next).now_or_never().is_none());
        drop(first);
        assert!((&mut next).now_or_never().is_none());
        drop(last);
        assert!((&mut next).now_or_never().is_some(), "the largest gets all of it");
    }
}
