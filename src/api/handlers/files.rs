//! Serves the files that [links](crate::api::wire::file_links) stand for.

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};

use super::event::named;
use crate::api::access::LINK_PARAMETER;
use crate::api::dialect::Dialect;
use crate::api::error::ApiError;
use crate::api::extract::{EventName, Id};
use crate::api::openapi::{Kind, Operation, describe};
use crate::api::scope::Scope;
use crate::api::wire::file_links::parse_digest;
use crate::api::wire::query::Query;
use crate::formats::files::files;
use crate::formats::view::View;
use crate::shards::ReadOptions;

const BYTES: &str = "application/octet-stream";
const PDF: &str = "application/pdf";
/// Even a browser that opens the file as a page must run nothing of it, and give it no origin.
const POLICY: &str = "sandbox; default-src 'none'; img-src 'self'; media-src 'self'";

pub(crate) async fn read(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    // Authentication has used it, so it must not be reported as ignored.
    Query::new(uri.query()).text(LINK_PARAMETER)?;
    let digest = scope.param(uri.path(), "file").and_then(|digest| parse_digest(&digest));
    let digest = digest.ok_or(ApiError::NoSuchFile)?;
    let (event, _) = named(&scope, &id, name, ReadOptions::default(), false).await?;
    let view = scope.principal.view();
    let respond = move || {
        let body = std::str::from_utf8(&event.body).ok()?;
        let file = files(body).find(|file| file.digest() == digest)?;
        let is_shown = view == View::All || view.message(body)?.contains(file.json);
        is_shown.then(|| response(&headers, digest, || file.decode()))
    };
    let response = tokio::task::spawn_blocking(respond).await;
    response
        .map_err(|error| ApiError::Internal(format!("decoding a file: {error}")))?
        .ok_or(ApiError::NoSuchFile)
}

pub(crate) fn read_doc(dialect: Dialect) -> Operation {
    let event = dialect.event();
    describe(&format!("read_file_of_{event}"), "Read a file that `media=link` has replaced by its path")
        .id()
        .seq(event)
        .path("file", Kind::Text, "The digest of the file, as the link has it.")
        .query(LINK_PARAMETER, Kind::Text, "The signature of the link. Replaces `Authorization`.")
        .header("Range", "One range of bytes.")
        .conditional()
        .streams(200, "*/*", "The bytes of the file.")
        .streams(206, "*/*", "The bytes of the range.")
        .may_be_trimmed()
        .fails(&[400, 404])
}

fn response(
    request: &HeaderMap,
    digest: u128,
    decode: impl FnOnce() -> (Option<String>, Vec<u8>),
) -> Response {
    let text = |name| request.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let etag = format!(r#""{digest:032x}""#);
    // Browsers ask each time, so that a redacted file is not shown again.
    let response =
        Response::builder().header(header::CACHE_CONTROL, "private, no-cache").header(header::ETAG, &etag);
    if text(header::IF_NONE_MATCH).is_some_and(|known| known.contains(&etag)) {
        return response.status(StatusCode::NOT_MODIFIED).body(Body::empty()).unwrap_or_default();
    }
    let (media_type, bytes) = decode();
    let (media_type, disposition) = presentation(media_type.as_deref().unwrap_or(BYTES));
    let response = response
        .header(header::CONTENT_TYPE, media_type)
        .header(header::CONTENT_DISPOSITION, disposition)
        // Chrome shows no PDF in a sandbox. Its viewer has one of its own.
        .header(header::CONTENT_SECURITY_POLICY, if media_type == PDF { "script-src 'none'" } else { POLICY })
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::ACCEPT_RANGES, "bytes");
    let bytes = bytes::Bytes::from(bytes);
    let response = match text(header::RANGE).and_then(|range| byte_range(range, bytes.len())) {
        Some((first, last)) => response
            .status(StatusCode::PARTIAL_CONTENT)
            .header(header::CONTENT_RANGE, format!("bytes {first}-{last}/{}", bytes.len()))
            .body(bytes.slice(first..=last).into()),
        None => response.body(bytes.into()),
    };
    response.unwrap_or_default()
}

/// The media type to send, and whether browsers may show the file. The declared type is untrusted input.
fn presentation(declared: &str) -> (&str, &'static str) {
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    match declared.split(';').next().unwrap_or_default().split_once('/') {
        // `<img>` needs the type, and runs no script.
        Some(("image", "svg+xml")) => ("image/svg+xml", "attachment"),
        Some((kind @ ("image" | "audio" | "video"), name)) if is_name(name) => {
            (&declared[..kind.len() + 1 + name.len()], "inline")
        }
        Some(("application", "pdf")) => (PDF, "inline"),
        Some(("text", "plain")) => ("text/plain; charset=utf-8", "inline"),
        _ => (BYTES, "attachment"),
    }
}

/// The first and the last byte of a `Range`. Safari plays no video without one. `None` for several ranges or
/// an empty one, which get the whole file.
fn byte_range(header: &str, len: usize) -> Option<(usize, usize)> {
    let end = len.checked_sub(1)?;
    let (first, last) = match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => (len.saturating_sub(count.parse().ok()?), end),
        (first, "") => (first.parse().ok()?, end),
        (first, last) => (first.parse().ok()?, end.min(last.parse().ok()?)),
    };
    (first <= last).then_some((first, last))
}
