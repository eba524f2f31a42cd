//! ETags: `W/"VERSION-GENERATION-REQUEST"`. They depend on the conversation and on the request.
//!
//! VERSION and GENERATION are those of a [`Revision`]. REQUEST is a hash of path and query as they were sent,
//! and of a token's view. ETags are weak because a compressed response has other bytes; RFC 9110 (13.1.2)
//! compares `If-None-Match` weakly anyway.
//!
//! A listing has no revision, so its ETag is a digest of its content: see [`ListingEtag`].

use std::fmt::Write as _;

use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::conversation::{Revision, Revisions};
use crate::formats::view::View;

/// Maximum number of bytes of an ETag that this server makes.
const ETAG_BYTES_MAX: usize = "W/\"0123456789abcdef-01234567-0123456789abcdef\"".len();

/// The revisions in the ETags of a header, whichever request they were made for. ETags that this server did
/// not make name none. `None` if the header is absent.
pub(crate) fn revisions(headers: &HeaderMap, name: HeaderName) -> Option<Revisions> {
    let etags: Vec<&str> = etags(headers.get_all(name)).collect();
    if etags.contains(&"*") {
        return Some(Revisions::Any);
    }
    (!etags.is_empty()).then(|| Revisions::These(etags.into_iter().filter_map(revision).collect()))
}

/// The ETags in the values of a header, without the `W/` of weak ones.
fn etags<'a>(values: impl IntoIterator<Item = &'a HeaderValue>) -> impl Iterator<Item = &'a str> {
    let values = values.into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(|etag| without_weakness(etag.trim()))
}

/// Whether the values of a header match an ETag.
fn is_among<'a>(etag: &str, values: impl IntoIterator<Item = &'a HeaderValue>) -> bool {
    etags(values).any(|given| given == "*" || given == without_weakness(etag))
}

fn without_weakness(etag: &str) -> &str {
    etag.trim_start_matches("W/")
}

fn revision(etag: &str) -> Option<Revision> {
    let mut fields = etag.trim_matches('"').split('-');
    let version = u64::from_str_radix(fields.next()?, 16).ok()?;
    Some(Revision { version, generation: u32::from_str_radix(fields.next()?, 16).ok()? })
}

/// The ETag of a page of conversations. It is the same on every node, with or without `wait`.
pub(crate) struct ListingEtag(String);

impl ListingEtag {
    /// Hashes the rows as the caller sees them. The cursor is left out, since an encrypted cursor differs
    /// each time.
    pub(crate) fn of(rows: &[u8], has_more: bool) -> ListingEtag {
        ListingEtag(format!("W/\"{:016x}\"", xxh3_64_with_seed(rows, has_more.into())))
    }

    /// Whether the request's `If-None-Match` names this ETag.
    pub(crate) fn is_known(&self, request: &HeaderMap) -> bool {
        is_among(&self.0, request.get_all(header::IF_NONE_MATCH))
    }

    pub(crate) fn add_to(self, mut response: Response) -> Response {
        if let Ok(etag) = HeaderValue::try_from(self.0) {
            response.headers_mut().insert(header::ETAG, etag);
        }
        response
    }
}

/// What a read asks for, and the ETags of the responses that the client already has (`If-None-Match`).
pub(crate) struct ConditionalGet {
    /// A hash of path and query: the REQUEST of an ETag.
    request_hash: u64,
    if_none_match: Vec<HeaderValue>,
    has_etag: bool,
}

impl ConditionalGet {
    pub(crate) fn of(uri: &Uri, headers: &HeaderMap) -> ConditionalGet {
        let target = uri.path_and_query().map_or(uri.path(), |target| target.as_str());
        ConditionalGet {
            request_hash: xxh3_64(target.as_bytes()),
            if_none_match: headers.get_all(header::IF_NONE_MATCH).iter().cloned().collect(),
            has_etag: true,
        }
    }

    /// A read whose response has no ETag.
    pub(crate) fn never() -> ConditionalGet {
        ConditionalGet { request_hash: 0, if_none_match: Vec::new(), has_etag: false }
    }

    /// Makes the ETag depend on a token's `view` and visible metadata `keys`.
    pub(crate) fn in_view(self, view: View, keys: &[String]) -> ConditionalGet {
        let words = std::iter::once(view.name()).chain(keys.iter().map(String::as_str));
        let request_hash =
            words.fold(self.request_hash, |seed, word| xxh3_64_with_seed(word.as_bytes(), seed));
        ConditionalGet { request_hash, ..self }
    }

    /// The weak ETag for `revision`.
    fn etag(&self, Revision { version, generation }: Revision) -> String {
        let mut etag = String::with_capacity(ETAG_BYTES_MAX);
        write!(etag, "W/\"{version:x}-{generation:08x}-{:016x}\"", self.request_hash)
            .expect("a string takes any text");
        etag
    }

    /// Whether the client may already have the response. Then looking up the version first may save the rest
    /// of the work.
    pub(crate) fn is_conditional(&self) -> bool {
        !self.if_none_match.is_empty()
    }

    /// Whether the client already has the response for `revision`.
    pub(crate) fn has(&self, revision: Revision) -> bool {
        self.is_conditional() && is_among(&self.etag(revision), &self.if_none_match)
    }

    /// Adds the ETag for `revision` to a response.
    pub(crate) fn with_etag(&self, mut response: Response, revision: Revision) -> Response {
        if self.has_etag
            && let Ok(etag) = HeaderValue::try_from(self.etag(revision))
        {
            response.headers_mut().insert(header::ETAG, etag);
        }
        response
    }

    /// `304` for a client that already has the response for `revision`.
    pub(crate) fn not_modified(&self, revision: Revision) -> Response {
        let mut response = Response::default();
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        self.with_etag(response, revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Revision = Revision { version: 0x2a, generation: 7 };

    fn headers(given: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::IF_NONE_MATCH, given.parse().expect("a header value"))])
    }

    fn known(given: &str, uri: &'static str, revision: Revision) -> bool {
        ConditionalGet::of(&Uri::from_static(uri), &headers(given)).has(revision)
    }

    #[test]
    fn an_etag_matches_only_the_same_revision_and_request() {
        let uri = "/v1/conversations/a/window?budget_tokens=5";
        let response = ConditionalGet::of(&Uri::from_static(uri), &HeaderMap::new()).not_modified(NOW);
        let etag = response.headers()[header::ETAG].to_str().expect("text");
        assert!(etag.starts_with("W/\"2a-00000007-"));
        assert!(known(etag, uri, NOW));
        assert!(known(&format!("\"other\", {etag}"), uri, NOW), "in a list");
        assert!(known(etag.trim_start_matches("W/"), uri, NOW), "compared weakly");
        assert!(known("*", uri, NOW));
        assert!(!known(etag, uri, Revision { version: 43, ..NOW }));
        assert!(!known(etag, uri, Revision { generation: 8, ..NOW }), "of another generation");
        assert!(!known(etag, "/v1/conversations/a/window?budget_tokens=6", NOW));
        assert!(!known(etag, "/v1/conversations/a/tail?budget_tokens=5", NOW));
        let listed = revisions(&headers(&format!("\"other\", {etag}")), header::IF_NONE_MATCH);
        assert_eq!(listed, Some(Revisions::These(vec![NOW])));
    }
}
