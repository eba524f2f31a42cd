//! Ends the requests of a key, and of its tokens, when the key is revoked.
//!
//! A read is cancelled. A write is not cancelled, since its outcome would be unknown. Instead its request
//! body fails, so data sent after the revocation has no effect. Each streamed response ends itself, in its
//! own protocol.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header;
use http_body::{Frame, SizeHint};

use super::Principal;
use crate::api::error::ApiError;

/// Runs a handler. Responds with `401` if the caller's key is revoked before the request is served.
pub(crate) async fn until_revoked<F: Future<Output = Response>>(
    request: Request,
    caller: &Principal,
    handler: impl FnOnce(Request) -> F,
) -> Response {
    if caller.key().is_none() {
        return handler(request).await;
    }
    let revoked = caller.revoked();
    if request.method().is_safe() {
        return tokio::select! {
            biased;
            () = revoked => ApiError::Unauthorized.into_response(),
            response = handler(request) => response,
        };
    }
    let response =
        handler(request.map(|body| Body::new(RevocableBody { body, revoked: Some(revoked) }))).await;
    if response.status().is_client_error() && caller.is_revoked() {
        // The rest of the body may be unread.
        return ([(header::CONNECTION, "close")], ApiError::Unauthorized).into_response();
    }
    response
}

pin_project_lite::pin_project! {
    /// A request body that fails once `revoked` resolves.
    struct RevocableBody<F> {
        #[pin]
        body: Body,
        #[pin]
        revoked: Option<F>,
    }
}

impl<F: Future<Output = ()>> http_body::Body for RevocableBody<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut this = self.project();
        if this.revoked.as_mut().as_pin_mut().is_some_and(|revoked| revoked.poll(cx).is_pending()) {
            return this.body.poll_frame(cx);
        }
        this.revoked.set(None);
        Poll::Ready(Some(Err(axum::Error::new("the key was revoked"))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
