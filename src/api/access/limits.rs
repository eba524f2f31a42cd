//! The limits on tokens: for each user, and for all of them together. Each node counts separately.

use std::sync::Arc;

use quick_cache::sync::Cache;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Principal;
use super::keys::Digest;
use super::rate_limit::RateLimit;
use crate::api::error::ApiError;

const USERS_MAX: usize = 65_536;
const REQUESTS_PER_SECOND: u64 = 20;
const BURST: u64 = 100;
const STREAMS_MAX: usize = 16;

/// One `sub` of one key. It outlives its tokens, so that a new token resets no limit.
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

/// Counts against a user's streams until it is dropped.
pub(crate) struct UserStream {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Principal {
    /// Counts a stream, long poll or export against the limit of a token's user. Keys have no such limit.
    pub(crate) fn open_stream(&self) -> Result<UserStream, ApiError> {
        let Principal::Token(_, user) = self else { return Ok(UserStream { _permit: None }) };
        let permit = permit_of(&user.streams, "This user has too many open streams")?;
        Ok(UserStream { _permit: Some(permit) })
    }
}

/// A limit on concurrent requests or streams. Tokens together get three quarters of the slots, so that
/// backends still get in.
pub(crate) struct Slots {
    all: Arc<Semaphore>,
    of_tokens: Arc<Semaphore>,
}

/// One of the [`Slots`], until it is dropped.
pub(crate) struct Slot {
    _permit: OwnedSemaphorePermit,
    _of_tokens: Option<OwnedSemaphorePermit>,
}

impl Slots {
    pub(crate) fn new(limit: usize) -> Slots {
        Slots { all: semaphore(limit), of_tokens: semaphore(limit - limit / 4) }
    }

    /// `full` makes the error if all slots are taken.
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
    limit.clone().try_acquire_owned().map_err(|_| ApiError::RateLimited { message, retry_after_ms: 1_000 })
}
