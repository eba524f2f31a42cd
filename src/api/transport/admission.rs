//! What a request holds until its answer is sent: its permit, and the memory of the answer.

use std::sync::Arc;

use axum::response::Response;
use http_body::Body as _;
use prometheus::IntGauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::guarded_body::guarded;
use crate::api::access::Place;
use crate::api::error::ApiError;
use crate::metrics::Counted;

/// Bytes of complete answers that a node holds at once. Answers of up to [`SMALL_BYTES_MAX`] do not count.
const ANSWERS_BYTES_MAX: u32 = 512 << 20;
/// Small answers need no limit of their own, since there is at most one for each request at work.
const SMALL_BYTES_MAX: u32 = 64 << 10;

/// A request at work. A gauge counts it until this is dropped.
pub(crate) struct Admission {
    /// Set if the request counts against a limit on requests at work.
    pub permit: Option<Place>,
    /// Reserved for its answer.
    pub memory: Option<OwnedSemaphorePermit>,
    _counted: Counted,
}

impl Admission {
    pub(crate) fn counted_by(gauge: &IntGauge) -> Admission {
        Admission { permit: None, memory: None, _counted: Counted::one(gauge) }
    }

    /// Whether it holds a permit or memory that other requests may need.
    pub(crate) fn holds_permits(&self) -> bool {
        self.permit.is_some() || self.memory.is_some()
    }
}

/// The memory that all complete answers of a node share.
pub(crate) struct AnswerBudget {
    bytes_max: u32,
    allowance: Arc<Semaphore>,
}

impl AnswerBudget {
    pub(crate) fn new() -> AnswerBudget {
        AnswerBudget::of(ANSWERS_BYTES_MAX)
    }

    fn of(bytes_max: u32) -> AnswerBudget {
        AnswerBudget { bytes_max, allowance: Arc::new(Semaphore::new(bytes_max as usize)) }
    }

    /// Reserves memory for an answer. `None` for a small or streamed one. Even the largest answer fits if
    /// there is no other.
    pub(crate) fn reserve(&self, response: &Response) -> Result<Option<OwnedSemaphorePermit>, ApiError> {
        let bytes = response.body().size_hint().exact().unwrap_or(0);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max);
        if bytes <= SMALL_BYTES_MAX {
            return Ok(None);
        }
        let room = self.allowance.clone().try_acquire_many_owned(bytes);
        room.map(Some).map_err(|_| ApiError::Unavailable("too many answers wait to be read".into()))
    }
}

/// Keeps `held` until a complete answer has been sent or dropped. For a streamed answer, `held` is dropped at
/// once: it makes its bytes while they are sent, and holds what it needs itself.
pub(crate) fn hold_until_sent(response: Response, held: impl Send + Sync + 'static) -> Response {
    match response.body().size_hint().exact() {
        None | Some(0) => response,
        Some(_) => {
            let held = Arc::new(held);
            response.map(|body| guarded(body, usize::MAX, move || held.clone()))
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use bytes::Bytes;
    use http_body_util::BodyExt;
    use tokio::sync::Semaphore;

    use super::*;

    fn held() -> (Arc<Semaphore>, OwnedSemaphorePermit) {
        let semaphore = Arc::new(Semaphore::new(1));
        let permit = semaphore.clone().try_acquire_owned().expect("there is one");
        (semaphore, permit)
    }

    #[test]
    fn large_answers_share_a_limit_and_small_ones_need_no_memory() {
        let answer = |bytes: usize| Response::new(Body::from(vec![0; bytes]));
        let answers = AnswerBudget::of(300 << 10);
        let reserve = |bytes| answers.reserve(&answer(bytes));
        let mut unread = Vec::new();
        while let Ok(room) = reserve(100 << 10) {
            unread.push(room.expect("is no small one"));
        }
        assert_eq!(unread.len(), 3);
        assert!(matches!(reserve(65 << 10), Err(ApiError::Unavailable(_))));
        assert!(matches!(reserve(64 << 10), Ok(None)) && matches!(reserve(0), Ok(None)));
        unread.pop();
        assert!(matches!(reserve(65 << 10), Ok(Some(_))));
        assert!(reserve(1 << 20).is_err(), "there are others");
        drop(unread);
        assert!(matches!(reserve(1 << 20), Ok(Some(_))), "the largest finds room");
    }

    #[tokio::test]
    async fn the_permit_is_kept_until_the_last_bytes_are_dropped() {
        let (semaphore, permit) = held();
        let mut response = hold_until_sent(Response::new(Body::from("answer")), permit);
        assert_eq!(response.body().size_hint().exact(), Some(6));
        let frame = response.body_mut().frame().await.expect("one").expect("whole");
        let bytes = frame.into_data().expect("data");
        assert!(response.body().is_end_stream());
        drop(response);
        assert_eq!((bytes.as_ref(), semaphore.available_permits()), (b"answer".as_slice(), 0));
        drop(bytes);
        assert_eq!(semaphore.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_dropped_empty_or_streamed_answer_gives_the_permit_back_at_once() {
        let (semaphore, permit) = held();
        drop(hold_until_sent(Response::new(Body::from("answer")), permit));
        assert_eq!(semaphore.available_permits(), 1);
        let streamed = Body::from_stream(futures_util::stream::pending::<Result<Bytes, std::io::Error>>());
        for body in [Body::empty(), streamed] {
            let (semaphore, permit) = held();
            let _response = hold_until_sent(Response::new(body), permit);
            assert_eq!(semaphore.available_permits(), 1);
        }
    }
}
