//! The limits on callers: for each user, for each key, and for all tokens together. Each node counts
//! separately.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quick_cache::sync::Cache;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Principal;
use super::keys::{Digest, Key};
use super::rate_limit::RateLimit;
use crate::api::error::ApiError;

const USERS_MAX: usize = 65_536;
const REQUESTS_PER_SECOND: u64 = 20;
const BURST: u64 = 100;
const STREAMS_MAX: usize = 16;

/// The limits of one user: one `sub` of one key. They outlive the user's tokens, so a new token resets no
/// limit.
pub(crate) struct User {
    pub(super) rate: RateLimit,
    streams: Arc<Semaphore>,
}

/// The most recent users.
pub(super) struct Users(Cache<Digest, Arc<User>>);

impl Users {
    pub(super) fn new() -> Users {
        Users(Cache::new(USERS_MAX))
    }

    pub(super) fn get(&self, user: Digest) -> Arc<User> {
        let new = || {
            let rate = RateLimit::new(REQUESTS_PER_SECOND, BURST);
            Ok::<_, std::convert::Infallible>(Arc::new(User { rate, streams: semaphore(STREAMS_MAX) }))
        };
        let Ok(user) = self.0.get_or_insert_with(&user, new);
        user
    }
}

/// Counts against the streams of a caller's user and key until it is dropped.
#[derive(Default)]
pub(crate) struct CallerStream {
    _of_user: Option<OwnedSemaphorePermit>,
    _of_key: Option<KeyStream>,
}

impl Principal {
    /// Counts a stream, long poll or export against the limit of a token's user, and then against the key's.
    pub(crate) fn open_stream(&self) -> Result<CallerStream, ApiError> {
        let of_user = match self {
            Principal::Token(_, user) => {
                Some(permit_of(&user.streams, "This user has too many open streams")?)
            }
            _ => None,
        };
        Ok(CallerStream { _of_user: of_user, _of_key: self.key().map(KeyStream::open).transpose()? })
    }
}

/// One stream in the count of a key. Keys without a limit are counted too, so that a limit which is added
/// later includes the streams that are open already.
struct KeyStream(Arc<AtomicU64>);

impl KeyStream {
    fn open(key: &Key) -> Result<KeyStream, ApiError> {
        let limit = key.entry.max_streams.unwrap_or(u64::MAX);
        let one_more = |open| (open < limit).then_some(open + 1);
        match key.streams.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more) {
            Ok(_) => Ok(KeyStream(key.streams.clone())),
            Err(_) => Err(too_many("This key has too many open streams")),
        }
    }
}

impl Drop for KeyStream {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A limit on concurrent requests or streams. All tokens together may use only three quarters of the slots,
/// so that slots remain for backends.
pub(crate) struct Slots {
    all: Arc<Semaphore>,
    of_tokens: Arc<Semaphore>,
}

/// Holds one of the [`Slots`] until it is dropped.
pub(crate) struct Slot {
    _permit: OwnedSemaphorePermit,
    _of_tokens: Option<OwnedSemaphorePermit>,
}

impl Slots {
    pub(crate) fn new(limit: usize) -> Slots {
        Slots { all: semaphore(limit), of_tokens: semaphore(limit - limit / 4) }
    }

    /// Takes a slot. If all slots are taken, returns the error that `full` creates.
    pub(crate) fn take(&self, caller: &Principal, full: impl FnOnce() -> ApiError) -> Result<Slot, ApiError> {
        let share = || permit_of(&self.of_tokens, "Tokens already use their share of this node");
        let of_tokens = caller.is_token().then(share).transpose()?;
        let permit = self.all.clone().try_acquire_owned().map_err(|_| full())?;
        Ok(Slot { _permit: permit, _of_tokens: of_tokens })
    }
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}

fn permit_of(limit: &Arc<Semaphore>, message: &'static str) -> Result<OwnedSemaphorePermit, ApiError> {
    limit.clone().try_acquire_owned().map_err(|_| too_many(message))
}

fn too_many(message: &'static str) -> ApiError {
    ApiError::RateLimited { message, retry_after_ms: 1_000 }
}
