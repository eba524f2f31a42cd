//! What a request holds until its response is sent: its permit, and the memory of the response.

use std::sync::Arc;

use axum::response::Response;
use http_body::Body as _;
use prometheus::IntGauge;
use tokio::sync::OwnedSemaphorePermit;

use super::guarded_body::guarded;
use crate::api::access::Slot;
use crate::metrics::Counted;

/// A request in flight. A gauge counts it until this is dropped.
pub(crate) struct Admission {
    /// Set if the request counts against a limit on requests in flight.
    pub permit: Option<Slot>,
    /// The memory that is reserved for the response.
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

/// Keeps `held` until a complete response has been sent or dropped. For a streamed response, `held` is
/// dropped immediately: such a response makes its bytes while they are sent, and holds what it needs itself.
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

    #[tokio::test]
    async fn the_permit_is_kept_until_the_last_bytes_are_dropped() {
        let (semaphore, permit) = held();
        let mut response = hold_until_sent(Response::new(Body::from("result")), permit);
        assert_eq!(response.body().size_hint().exact(), Some(6));
        let frame = response.body_mut().frame().await.expect("one").expect("whole");
        let bytes = frame.into_data().expect("data");
        assert!(response.body().is_end_stream());
        drop(response);
        assert_eq!((bytes.as_ref(), semaphore.available_permits()), (b"result".as_slice(), 0));
        drop(bytes);
        assert_eq!(semaphore.available_permits(), 1);
    }

    #[tokio::test]
    async fn a_dropped_empty_or_streamed_response_releases_the_permit_immediately() {
        let (semaphore, permit) = held();
        drop(hold_until_sent(Response::new(Body::from("result")), permit));
        assert_eq!(semaphore.available_permits(), 1);
        let streamed = Body::from_stream(futures_util::stream::pending::<Result<Bytes, std::io::Error>>());
        for body in [Body::empty(), streamed] {
            let (semaphore, permit) = held();
            let _response = hold_until_sent(Response::new(body), permit);
            assert_eq!(semaphore.available_permits(), 1);
        }
    }
}
