//! Reads the rest of a rejected request's body and throws it away, within limits, before the rejection is
//! sent. Otherwise a client that is still writing would see a reset connection instead of the response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use http::{StatusCode, header};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::api::wire::media_type;

/// How much of a rejected body is read, and for how long, so that its sender gets to see the rejection.
const DISCARD_BYTES_MAX: usize = 256 << 20;
/// How much is read of a request without a valid API key.
const DISCARD_UNAUTHORIZED_BYTES_MAX: usize = 1 << 20;
const DISCARD_MAX: Duration = Duration::from_secs(5);
/// How long a rejected pipe is read. Its body has no end in sight, and its sender must learn soon that it
/// should stop.
const DISCARD_PIPE_MAX: Duration = Duration::from_millis(100);

/// The rest of a request's body, once the handler no longer reads it.
#[derive(Clone)]
pub(crate) struct UnreadBody {
    rest: Arc<Mutex<Option<Body>>>,
    time_max: Duration,
}

impl UnreadBody {
    /// Returns the same request. If its body is dropped before its end, the rest is kept in the returned
    /// [`UnreadBody`].
    pub(crate) fn of(request: Request) -> (Request, UnreadBody) {
        let is_pipe = media_type::is_sent(request.headers(), media_type::EVENT_STREAM);
        let unread = UnreadBody {
            rest: Arc::default(),
            time_max: if is_pipe { DISCARD_PIPE_MAX } else { DISCARD_MAX },
        };
        // A client that sends `Expect` sends the body only once it is asked to, which the first read does.
        let is_sent = !request.headers().contains_key(header::EXPECT);
        let request = request.map(|body| {
            if body.is_end_stream() {
                body
            } else {
                Body::new(KeepRest { body, is_sent, unread: unread.clone() })
            }
        });
        (request, unread)
    }

    /// Reads and throws away the rest of the body, within limits that depend on the rejection.
    pub(crate) async fn discard(&self, rejection: StatusCode) {
        let bytes_max = match rejection {
            // The body has already timed out, so do not wait for the rest.
            StatusCode::REQUEST_TIMEOUT => return,
            StatusCode::UNAUTHORIZED => DISCARD_UNAUTHORIZED_BYTES_MAX,
            _ => DISCARD_BYTES_MAX,
        };
        let Some(mut body) = self.rest.lock().take() else { return };
        let deadline = Instant::now() + self.time_max;
        let mut read = 0;
        while read < bytes_max {
            match timeout_at(deadline, body.frame()).await {
                Ok(Some(Ok(frame))) => read += frame.data_ref().map_or(0, Bytes::len),
                _ => return,
            }
        }
    }

    /// Whether there is something to discard.
    pub(crate) fn is_left(&self) -> bool {
        self.rest.lock().is_some()
    }
}

/// A body whose rest is kept in [`UnreadBody`] if it is dropped before its end.
struct KeepRest {
    body: Body,
    is_sent: bool,
    unread: UnreadBody,
}

impl http_body::Body for KeepRest {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.is_sent = true;
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for KeepRest {
    fn drop(&mut self) {
        if self.is_sent && !self.body.is_end_stream() {
            *self.unread.rest.lock() = Some(std::mem::take(&mut self.body));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn the_rest_of_a_rejected_body_is_discarded() {
        let request = |expects: bool| {
            let chunks = stream::iter(["abc", "def"].map(Ok::<_, std::io::Error>));
            let mut request = Request::new(Body::from_stream(chunks));
            if expects {
                let value = HeaderValue::from_static("100-continue");
                request.headers_mut().insert(header::EXPECT, value);
            }
            UnreadBody::of(request)
        };
        let (request_dropped, unread) = request(false);
        assert!(!unread.is_left(), "as long as somebody may read it");
        drop(request_dropped);
        assert!(unread.is_left());
        unread.discard(StatusCode::NOT_FOUND).await;
        assert!(!unread.is_left());
        let (unasked, unread) = request(true);
        drop(unasked);
        assert!(!unread.is_left(), "it was not sent");
        let (sent, unread) = request(true);
        let mut body = sent.into_body();
        assert!(body.frame().await.is_some(), "the handler asks for it");
        drop(body);
        assert!(unread.is_left());
    }
}
