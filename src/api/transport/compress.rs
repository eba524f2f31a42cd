//! Compresses complete answers of 1 KiB or more for clients that accept it.
//!
//! Streams are not compressed: a compressor would hold their frames back. If the client accepts none of the
//! codings, the answer goes out uncompressed, since the request has been served by then. For a client that
//! does not ask for compression, the only cost is a look at its headers.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderValue, Request, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tower::{Layer, ServiceExt, service_fn};
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;

/// Compressing smaller answers is not worth it.
const SIZE_MIN: u64 = 1 << 10;
/// Compressing larger answers takes milliseconds, so it runs on a thread that may block.
const LARGE: u64 = 64 << 10;

/// Compresses an answer with gzip or zstd, whichever `accepted` prefers.
pub(crate) async fn compress(response: Response, accepted: &HeaderValue) -> Response {
    let Some(size) = response.body().size_hint().exact().filter(|size| *size >= SIZE_MIN) else {
        return response;
    };
    let status = response.status();
    // The layer needs a request, but looks only at this header.
    let mut request = Request::new(());
    request.headers_mut().insert(header::ACCEPT_ENCODING, accepted.clone());
    let mut answer = Some(response);
    let service = service_fn(move |_| {
        let response = answer.take().unwrap_or_default();
        async { Ok::<_, Infallible>(response) }
    });
    let layer = CompressionLayer::new().quality(CompressionLevel::Fastest);
    match layer.layer(service).oneshot(request).await {
        Ok(mut response) => {
            // If the client accepts none of the codings, the layer has set the status to 406.
            *response.status_mut() = status;
            let response = response.map(Body::new);
            if size < LARGE { response } else { compress_on_blocking_pool(response).await }
        }
        Err(never) => match never {},
    }
}

/// The layer compresses while the body is read, so the body is read on the blocking pool.
async fn compress_on_blocking_pool(response: Response) -> Response {
    if !response.headers().contains_key(header::CONTENT_ENCODING) {
        return response;
    }
    let (head, body) = response.into_parts();
    let runtime = Handle::current();
    match spawn_blocking(move || runtime.block_on(body.collect())).await {
        Ok(Ok(whole)) => Response::from_parts(head, Body::from(whole.to_bytes())),
        _ => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A body whose size is known is compressed already. Any other is compressed by the thread that sends it.
    #[tokio::test]
    async fn only_small_answers_are_compressed_by_the_thread_that_sends_them() {
        for (size, is_compressed_already) in [(LARGE - 1, false), (LARGE, true)] {
            let text = "a".repeat(size as usize);
            let answer = compress(text.clone().into_response(), &HeaderValue::from_static("zstd")).await;
            assert_eq!(answer.body().size_hint().exact().is_some(), is_compressed_already);
            let compressed = answer.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(zstd::decode_all(&*compressed).unwrap(), text.as_bytes());
        }
    }
}
