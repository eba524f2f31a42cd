//! Receives request bodies, with limits on size, time, and the memory that all bodies of a node share. A body
//! that arrives in one read is passed on without a copy.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderMap, header};
use http_body_util::BodyExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::api::error::ApiError;

/// Bytes of request bodies that a node holds at a time. The limit is higher if a single body may be larger.
const BODIES_BYTES_MAX: usize = 256 << 20;
/// A request fails if its body pauses for this long.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// U+FEFF in UTF-8.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A received body. Its memory is given back when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Received {
    pub bytes: Bytes,
    _memory: Option<Arc<OwnedSemaphorePermit>>,
}

/// The limits that all request bodies of a node share.
pub(crate) struct Bodies {
    allowance: Arc<Semaphore>,
    /// The longest time for a whole body.
    time_max: Duration,
}

impl Bodies {
    /// `largest_bytes` is the largest limit that bodies are received with. A single body always fits into the
    /// shared memory.
    pub(crate) fn new(time_max: Duration, largest_bytes: usize) -> Bodies {
        Bodies { allowance: Arc::new(Semaphore::new(BODIES_BYTES_MAX.max(largest_bytes))), time_max }
    }

    /// Receives a JSON body of at most `limit_bytes`. The error for a larger one names `setting`.
    pub(crate) async fn receive(
        &self,
        headers: &HeaderMap,
        body: Body,
        limit_bytes: usize,
        setting: Option<&'static str>,
    ) -> Result<Received, ApiError> {
        require_json(headers)?;
        let mut received = self.receive_any(headers, body, limit_bytes, setting).await?;
        // Editors on Windows begin a file with a byte-order mark, and people send the file as it is.
        if received.bytes.starts_with(BYTE_ORDER_MARK) {
            received.bytes.advance(BYTE_ORDER_MARK.len());
        }
        Ok(received)
    }

    /// Takes memory for a body that its handler reads itself.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
        reserve(&self.allowance, bytes)
    }

    /// Reserves memory for a body that a handler has derived from a received body.
    pub(crate) fn keep(&self, bytes: Bytes) -> Result<Received, ApiError> {
        Ok(Received { _memory: Some(Arc::new(self.reserve(bytes.len())?)), bytes })
    }

    /// Receives a body of any media type, of at most `limit_bytes`. The error for a larger body names
    /// `setting`.
    pub(crate) async fn receive_any(
        &self,
        headers: &HeaderMap,
        body: Body,
        limit_bytes: usize,
        setting: Option<&'static str>,
    ) -> Result<Received, ApiError> {
        let too_large = ApiError::TooLarge { what: "The request body".into(), limit_bytes, setting };
        if content_length(headers) > limit_bytes {
            return Err(too_large);
        }
        let last = Instant::now() + self.time_max;
        let receiver = BodyReceiver { body, limit_bytes, allowance: &self.allowance, memory: None, last };
        receiver.run(too_large).await
    }
}

struct BodyReceiver<'a> {
    body: Body,
    limit_bytes: usize,
    allowance: &'a Arc<Semaphore>,
    memory: Option<OwnedSemaphorePermit>,
    last: Instant,
}

impl BodyReceiver<'_> {
    async fn run(mut self, too_large: ApiError) -> Result<Received, ApiError> {
        let Some(first) = self.next().await? else {
            return Ok(Received { bytes: Bytes::new(), _memory: None });
        };
        let mut second = self.next().await?;
        if second.is_none() && first.len() <= self.limit_bytes {
            return Ok(Received { bytes: first, _memory: self.memory.map(Arc::new) });
        }
        let mut whole = BytesMut::from(first);
        while let Some(data) = second {
            if whole.len() + data.len() > self.limit_bytes {
                break;
            }
            whole.extend_from_slice(&data);
            second = self.next().await?;
            if second.is_none() {
                return Ok(Received { bytes: whole.freeze(), _memory: self.memory.map(Arc::new) });
            }
        }
        Err(too_large)
    }

    /// The next data that is not empty. Its memory is accounted for.
    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        loop {
            let deadline = self.last.min(Instant::now() + PAUSE_MAX);
            let frame =
                timeout_at(deadline, self.body.frame()).await.map_err(|_| ApiError::RequestTimeout)?;
            let Some(frame) = frame else { return Ok(None) };
            let frame = frame.map_err(|_| ApiError::InvalidRequest("The request body ended early".into()))?;
            let Ok(data) = frame.into_data() else { continue };
            if !data.is_empty() {
                self.account(data.len())?;
                return Ok(Some(data));
            }
        }
    }

    fn account(&mut self, bytes: usize) -> Result<(), ApiError> {
        let more = reserve(self.allowance, bytes)?;
        match &mut self.memory {
            Some(memory) => memory.merge(more),
            none => *none = Some(more),
        }
        Ok(())
    }
}

fn reserve(allowance: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
    let memory =
        u32::try_from(bytes).ok().and_then(|bytes| allowance.clone().try_acquire_many_owned(bytes).ok());
    memory.ok_or_else(|| ApiError::Unavailable("too many concurrent request bodies".into()))
}

/// The request's `Content-Length`, or 0 if it has none.
pub(crate) fn content_length(headers: &HeaderMap) -> usize {
    let length = || headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse::<u64>().ok();
    length().map_or(0, |length| usize::try_from(length).unwrap_or(usize::MAX))
}

/// A body must be JSON without a content encoding. A missing content type counts as JSON.
fn require_json(headers: &HeaderMap) -> Result<(), ApiError> {
    if let Some(value) = headers.get(header::CONTENT_TYPE) {
        let media = value.to_str().unwrap_or_default().split(';').next().unwrap_or_default().trim();
        let is_json = media.eq_ignore_ascii_case("application/json")
            || (media.len() > 5
                && media.is_char_boundary(media.len() - 5)
                && media[media.len() - 5..].eq_ignore_ascii_case("+json"));
        if !is_json {
            return Err(ApiError::UnsupportedMediaType("Content-Type must be application/json"));
        }
    }
    require_no_encoding(headers)
}

pub(crate) fn require_no_encoding(headers: &HeaderMap) -> Result<(), ApiError> {
    match headers.get(header::CONTENT_ENCODING) {
        Some(value) if !value.as_bytes().eq_ignore_ascii_case(b"identity") => {
            Err(ApiError::UnsupportedMediaType("Content-Encoding of a request is not supported"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
impl Received {
    pub(crate) fn for_test(bytes: Bytes, memory: OwnedSemaphorePermit) -> Received {
        Received { bytes, _memory: Some(Arc::new(memory)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream::{self, StreamExt};
    use http::HeaderValue;

    fn chunks(chunks: &[&'static [u8]]) -> Body {
        let chunks: Vec<_> =
            chunks.iter().map(|chunk| Ok::<_, std::io::Error>(Bytes::from_static(chunk))).collect();
        Body::from_stream(stream::iter(chunks))
    }

    fn bodies() -> Bodies {
        Bodies::new(Duration::from_secs(30), 0)
    }

    async fn received(body: Body, limit_bytes: usize) -> Result<Bytes, ApiError> {
        bodies().receive(&HeaderMap::new(), body, limit_bytes, None).await.map(|received| received.bytes)
    }

    #[tokio::test]
    async fn data_is_joined_up_to_the_limit() {
        assert_eq!(received(chunks(&[]), 6).await, Ok(Bytes::new()));
        assert_eq!(received(chunks(&[b"abc"]), 3).await, Ok(Bytes::from_static(b"abc")));
        assert_eq!(received(chunks(&[b"\xef\xbb", b"\xbf{}"]), 6).await, Ok(Bytes::from_static(b"{}")));
        assert_eq!(received(chunks(&[b"abc", b"def"]), 6).await, Ok(Bytes::from_static(b"abcdef")));
        let too_large =
            Err(ApiError::TooLarge { what: "The request body".into(), limit_bytes: 5, setting: None });
        assert_eq!(received(chunks(&[b"abc", b"def", b"ghi"]), 5).await, too_large);
        assert_eq!(received(chunks(&[b"abcdef"]), 5).await, too_large);
    }

    #[tokio::test]
    async fn memory_is_given_back() {
        let bodies = Bodies { allowance: Arc::new(Semaphore::new(4)), ..bodies() };
        let body = bodies.receive(&HeaderMap::new(), chunks(&[b"abc"]), 9, None).await.expect("fits");
        let rejected = bodies.receive(&HeaderMap::new(), chunks(&[b"abc"]), 9, None).await.err();
        assert!(matches!(rejected, Some(ApiError::Unavailable(_))));
        drop(body);
        assert_eq!(bodies.allowance.available_permits(), 4);
    }

    #[tokio::test]
    async fn the_largest_body_finds_room() {
        let largest = BODIES_BYTES_MAX + 1;
        let bodies = Bodies::new(Duration::from_secs(30), largest);
        let mut receiver = BodyReceiver {
            body: Body::empty(),
            limit_bytes: largest,
            allowance: &bodies.allowance,
            memory: None,
            last: Instant::now(),
        };
        assert_eq!(receiver.account(largest), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_body_is_given_up() {
        let stalled = Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        assert_eq!(received(stalled, 9).await, Err(ApiError::RequestTimeout));
        let dripping = stream::iter(0..).then(async |_| {
            tokio::time::sleep(Duration::from_secs(5)).await;
            Ok::<_, std::io::Error>(Bytes::from_static(b"a"))
        });
        assert_eq!(received(Body::from_stream(dripping), 999).await, Err(ApiError::RequestTimeout));
    }

    #[test]
    fn only_json_is_accepted() {
        let check = |value: &'static str| {
            require_json(&HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(value))]))
                .is_ok()
        };
        assert!(
            check("application/json")
                && check("Application/JSON; charset=utf-8")
                && check("application/vnd.x+json")
        );
        assert!(!check("text/plain") && !check("application/x-www-form-urlencoded") && !check(""));
        assert!(require_json(&HeaderMap::new()).is_ok());
    }
}
