//! A body whose bytes keep a value alive until hyper has sent them.
//!
//! hyper drops a body as soon as it has received the last bytes, long before it has sent them. So a value
//! that must live until they are sent is attached to the bytes instead of the body.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};

use crate::guarded_bytes::hold;

/// Passes on a body in chunks of at most `chunk_bytes`. `guard` makes a value for each chunk, which is
/// dropped once hyper has sent the chunk or thrown it away.
pub(super) fn guarded<F, G>(body: Body, chunk_bytes: usize, guard: F) -> Body
where
    F: FnMut() -> G + Send + 'static,
    G: Send + 'static,
{
    Body::new(GuardedBody { body, rest: Bytes::new(), chunk_bytes, guard })
}

pin_project_lite::pin_project! {
    struct GuardedBody<F> {
        #[pin]
        body: Body,
        rest: Bytes,
        chunk_bytes: usize,
        guard: F,
    }
}

impl<F, G> http_body::Body for GuardedBody<F>
where
    F: FnMut() -> G,
    G: Send + 'static,
{
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.project();
        if this.rest.is_empty() {
            match ready!(this.body.poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => *this.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        let chunk = this.rest.split_to(this.rest.len().min(*this.chunk_bytes));
        Poll::Ready(Some(Ok(Frame::data(hold(chunk, (this.guard)())))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    /// hyper asks for the size hint only before the first chunk, so the hint need not include `rest`.
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
