//! Compresses complete responses of 1 KiB or more for distant clients that accept it.
//!
//! Most HTTP libraries accept compression by default. But within a host or a data centre, compressing and
//! decompressing take longer than sending the bytes, and several times the CPU.
//!
//! Streams are not compressed: a compressor would hold their frames back. If the client accepts none of the
//! codings, the response goes out uncompressed, since the request has been served by then. For a client that
//! does not ask for compression, the only cost is a check of its headers.

use std::convert::Infallible;
use std::net::IpAddr;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tower::{Layer, ServiceExt, service_fn};
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;

/// Compressing smaller responses is not worth it.
const SIZE_MIN: u64 = 1 << 10;
/// Compressing larger responses takes milliseconds, so it runs on a thread that may block.
const LARGE: u64 = 64 << 10;

/// Whether a request comes from this host or a private network. One that a proxy has passed on may come from
/// anywhere.
pub(crate) fn is_nearby(address: IpAddr, headers: &HeaderMap) -> bool {
    let is_private = match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_private() || address.is_link_local(),
        IpAddr::V6(address) => {
            address.is_loopback() || address.is_unique_local() || address.is_unicast_link_local()
        }
    };
    is_private && !["forwarded", "x-forwarded-for", "via"].iter().any(|name| headers.contains_key(*name))
}

/// Compresses a response with gzip or zstd, whichever `accepted` prefers.
pub(crate) async fn compress(response: Response, accepted: &HeaderValue) -> Response {
    let Some(size) = response.body().size_hint().exact().filter(|size| *size >= SIZE_MIN) else {
        return response;
    };
    // Files are not compressed: they usually are already, and byte ranges refer to the unencoded bytes.
    if response.headers().contains_key(header::ACCEPT_RANGES) {
        return response;
    }
    let status = response.status();
    // The layer needs a request, but looks only at this header.
    let mut request = Request::new(());
    request.headers_mut().insert(header::ACCEPT_ENCODING, accepted.clone());
    let mut uncompressed = Some(response);
    let service = service_fn(move |_| {
        let response = uncompressed.take().unwrap_or_default();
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

    #[test]
    fn private_addresses_are_nearby() {
        let is_nearby = |address: &str| is_nearby(address.parse().unwrap(), &HeaderMap::new());
        assert!(
            ["127.0.0.1", "10.1.2.3", "172.17.0.1", "::ffff:192.168.0.9", "::1", "fd00::7"].map(is_nearby)
                == [true; 6]
        );
        assert!(["203.0.113.9", "100.64.0.1", "2001:db8::1"].map(is_nearby) == [false; 3]);
    }

    /// A body whose size is known is compressed already. Any other is compressed by the thread that sends it.
    #[tokio::test]
    async fn only_small_responses_are_compressed_by_the_thread_that_sends_them() {
        for (size, is_compressed_already) in [(LARGE - 1, false), (LARGE, true)] {
            let text = "a".repeat(size as usize);
            let response = compress(text.clone().into_response(), &HeaderValue::from_static("zstd")).await;
            assert_eq!(response.body().size_hint().exact().is_some(), is_compressed_already);
            let compressed = response.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(zstd::decode_all(&*compressed).unwrap(), text.as_bytes());
        }
    }
}
