//! Serves the files that [links](crate::api::wire::file_links) stand for.

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use percent_encoding::utf8_percent_encode;
use tokio::time::timeout;

use super::one_event::named;
use crate::api::access::LINK_PARAMETER;
use crate::api::error::ApiError;
use crate::api::extract::{EventName, Id};
use crate::api::openapi::{Kind, Operation, describe};
use crate::api::scope::Scope;
use crate::api::wire::file_links::{ENCODED, parse_digest};
use crate::api::wire::query::Query;
use crate::api::wire::viewed::hides;
use crate::formats::files::{File, find_file};
use crate::formats::view::View;
use crate::shards::ReadOptions;

const BYTES: &str = "application/octet-stream";
const PDF: &str = "application/pdf";
/// The media types that a download keeps, besides vendor types such as spreadsheets. Browsers execute none of
/// them.
const DOWNLOADS: [&str; 7] = [
    "text/csv",
    "text/markdown",
    "text/tab-separated-values",
    "application/json",
    "application/msword",
    "application/rtf",
    "application/zip",
];
/// The maximum number of characters in a file name. Proxies reject long headers.
const NAME_CHARS_MAX: usize = 200;
/// Even a browser that opens the file as a page must run nothing of it, and give it no origin.
const POLICY: &str = "sandbox; default-src 'none'; img-src 'self'; media-src 'self'";

pub(crate) async fn read(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    // Mark the `link` parameter as read. Authentication has used it, so it must not be reported as ignored.
    Query::new(uri.query()).text(LINK_PARAMETER)?;
    let digest = scope.param(uri.path(), "file").and_then(|digest| parse_digest(&digest));
    let digest = digest.ok_or(ApiError::NoSuchFile)?;
    let permit =
        timeout(scope.app.config.request_timeout, scope.app.decoded_files.clone().acquire_owned()).await;
    let permit = permit.map_err(|_| ApiError::Unavailable("too many files are being read".into()))?;
    let (event, _) = named(&scope, &id, name, ReadOptions::default(), false).await?;
    let view = scope.principal.view();
    if hides(view, &event) {
        return Err(ApiError::NoSuchFile);
    }
    let respond = move || {
        let _permit = permit;
        let body = std::str::from_utf8(&event.body).ok()?;
        let file = find_file(body, digest)?;
        let is_shown = view == View::All || view.message(body)?.contains(file.json);
        is_shown.then(|| response(&headers, digest, || file.decode()))
    };
    let response = tokio::task::spawn_blocking(respond).await;
    response
        .map_err(|error| ApiError::Internal(format!("decoding a file: {error}")))?
        .ok_or(ApiError::NoSuchFile)
}

pub(crate) fn read_doc() -> Operation {
    describe("read_file_of_event", "Read a file that `media=link` has replaced by its path")
        .id()
        .seq()
        .path("file", Kind::Text, "The digest of the file, as the link has it.")
        .query(LINK_PARAMETER, Kind::Text, "The signature of the link. Replaces `Authorization`.")
        .header("Range", "One range of bytes.")
        .conditional()
        .streams(200, "*/*", "The bytes of the file.")
        .streams(206, "*/*", "The bytes of the range.")
        .may_be_trimmed()
        .fails(&[400, 404])
}

fn response(request: &HeaderMap, digest: u128, decode: impl FnOnce() -> File) -> Response {
    let text = |name| request.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let etag = format!(r#""{digest:032x}""#);
    // Browsers must revalidate each time, so that a redacted file is not shown again.
    let response =
        Response::builder().header(header::CACHE_CONTROL, "private, no-cache").header(header::ETAG, &etag);
    if text(header::IF_NONE_MATCH).is_some_and(|known| known.contains(&etag)) {
        return response.status(StatusCode::NOT_MODIFIED).body(Body::empty()).unwrap_or_default();
    }
    let File { media_type, name, bytes } = decode();
    let (media_type, disposition) = presentation(media_type.as_deref().unwrap_or(BYTES));
    let response = response
        .header(header::CONTENT_TYPE, media_type)
        .header(header::CONTENT_DISPOSITION, with_name(disposition, name.as_deref()))
        // Chrome does not show a PDF under a `sandbox` policy. Its PDF viewer has its own sandbox.
        .header(header::CONTENT_SECURITY_POLICY, if media_type == PDF { "script-src 'none'" } else { POLICY })
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::ACCEPT_RANGES, "bytes");
    let response = match text(header::RANGE).and_then(|range| byte_range(range, bytes.len())) {
        Some((first, last)) => response
            .status(StatusCode::PARTIAL_CONTENT)
            .header(header::CONTENT_RANGE, format!("bytes {first}-{last}/{}", bytes.len()))
            // Copy the range. A slice would keep the whole file in memory, but count only its own size as
            // unsent.
            .body(bytes[first..=last].to_vec().into()),
        None => response.body(bytes.into()),
    };
    response.unwrap_or_default()
}

/// The media type to send, and whether browsers may show the file. The declared type is untrusted input.
fn presentation(declared: &str) -> (&str, &'static str) {
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    match declared.split_once('/') {
        // SVG keeps its type, because `<img>` needs it and runs no scripts. As a page, it is only downloaded.
        Some(("image", "svg+xml")) => (declared, "attachment"),
        Some(("image" | "audio" | "video", name)) if is_name(name) => (declared, "inline"),
        Some(("application", "pdf")) => (PDF, "inline"),
        Some(("text", "plain")) => ("text/plain; charset=utf-8", "inline"),
        Some(("application", name)) if name.starts_with("vnd.") && is_name(name) => (declared, "attachment"),
        _ if DOWNLOADS.contains(&declared) => (declared, "attachment"),
        _ => (BYTES, "attachment"),
    }
}

/// A `Content-Disposition` with the name of the file (RFC 6266). The name is untrusted input, too.
fn with_name(disposition: &str, name: Option<&str>) -> String {
    let Some(name) = name else { return disposition.to_owned() };
    // Bidirectional control characters can disguise a file extension.
    let is_safe = |it: char| {
        !it.is_control() && !matches!(it, '/' | '\\' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    // Truncate the beginning of the name, since the end contains the extension.
    let kept = name.chars().skip(name.chars().count().saturating_sub(NAME_CHARS_MAX));
    let name: String = kept.map(|it| if is_safe(it) { it } else { '_' }).collect();
    // curl reads only the ASCII `filename` parameter.
    let ascii = name.replace(|it: char| !it.is_ascii() || matches!(it, '"' | '%'), "_");
    format!(r#"{disposition}; filename="{ascii}"; filename*=UTF-8''{}"#, utf8_percent_encode(&name, ENCODED))
}

/// Parses a `Range` header into its first and last byte. Safari plays no video without range support. Returns
/// `None` for multiple ranges or an empty range, and the whole file is then sent.
fn byte_range(header: &str, len: usize) -> Option<(usize, usize)> {
    let end = len.checked_sub(1)?;
    let (first, last) = match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => (len.saturating_sub(count.parse().ok()?), end),
        (first, "") => (first.parse().ok()?, end),
        (first, last) => (first.parse().ok()?, end.min(last.parse().ok()?)),
    };
    (first <= last).then_some((first, last))
}
