//! Entity tags: `W/"VERSION-LIFE-QUESTION"`. They depend on the conversation and on the request.
//!
//! VERSION and LIFE are those of a [`Revision`]. QUESTION is a hash of path and query as they were sent,
//! which covers the dialect too, and of a token's view. Tags are weak because a compressed answer has other
//! bytes; RFC 9110 (13.1.2) compares `If-None-Match` weakly anyway.

use std::convert::Infallible;
use std::fmt::Write as _;

use axum::extract::FromRequestParts;
use axum::response::Response;
use http::request::Parts as Head;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::api::scope::Scope;
use crate::conversation::{Revision, Revisions};

/// Most bytes of a tag that this server makes.
const TAG_BYTES_MAX: usize = "W/\"0123456789abcdef-01234567-0123456789abcdef\"".len();

/// The revisions in the tags of a header, for whatever question. Tags that this server did not make name
/// none. `None` if the header is absent.
pub(crate) fn revisions(headers: &HeaderMap, name: HeaderName) -> Option<Revisions> {
    let tags: Vec<&str> = tags(headers.get_all(name)).collect();
    if tags.contains(&"*") {
        return Some(Revisions::Any);
    }
    (!tags.is_empty()).then(|| Revisions::These(tags.into_iter().filter_map(revision).collect()))
}

/// The tags in the values of a header, without the `W/` of weak ones.
fn tags<'a>(values: impl IntoIterator<Item = &'a HeaderValue>) -> impl Iterator<Item = &'a str> {
    let values = values.into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(|tag| without_weakness(tag.trim()))
}

fn without_weakness(tag: &str) -> &str {
    tag.trim_start_matches("W/")
}

fn revision(tag: &str) -> Option<Revision> {
    let mut fields = tag.trim_matches('"').split('-');
    let version = u64::from_str_radix(fields.next()?, 16).ok()?;
    Some(Revision { version, life: u32::from_str_radix(fields.next()?, 16).ok()? })
}

/// What a read asks for, and the tags of the answers that the client already has (`If-None-Match`).
pub(crate) struct ConditionalGet {
    /// A hash of path and query: the QUESTION of a tag.
    question: u64,
    if_none_match: Vec<HeaderValue>,
}

impl FromRequestParts<Scope> for ConditionalGet {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<ConditionalGet, Infallible> {
        let mut cached = ConditionalGet::of(&head.uri, &head.headers);
        if let Some(keys) = scope.principal.visible_metadata() {
            let view = std::iter::once(scope.principal.view().name()).chain(keys.iter().map(String::as_str));
            cached.question =
                view.fold(cached.question, |seed, word| xxh3_64_with_seed(word.as_bytes(), seed));
        }
        Ok(cached)
    }
}

impl ConditionalGet {
    fn of(uri: &Uri, headers: &HeaderMap) -> ConditionalGet {
        let question = uri.path_and_query().map_or(uri.path(), |question| question.as_str());
        ConditionalGet {
            question: xxh3_64(question.as_bytes()),
            if_none_match: headers.get_all(header::IF_NONE_MATCH).iter().cloned().collect(),
        }
    }

    /// The weak tag for `revision`.
    fn tag(&self, Revision { version, life }: Revision) -> String {
        let mut tag = String::with_capacity(TAG_BYTES_MAX);
        write!(tag, "W/\"{version:x}-{life:08x}-{:016x}\"", self.question).expect("a string takes any text");
        tag
    }

    /// Whether the client may already have the answer. Then looking up the version first may save the rest of
    /// the work.
    pub(crate) fn is_conditional(&self) -> bool {
        !self.if_none_match.is_empty()
    }

    /// Whether the client already has the answer for `revision`.
    pub(crate) fn has(&self, revision: Revision) -> bool {
        if !self.is_conditional() {
            return false;
        }
        let known = self.tag(revision);
        tags(&self.if_none_match).any(|tag| tag == "*" || tag == without_weakness(&known))
    }

    /// Adds the tag for `revision` to an answer.
    pub(crate) fn mark(&self, mut response: Response, revision: Revision) -> Response {
        if let Ok(tag) = HeaderValue::try_from(self.tag(revision)) {
            response.headers_mut().insert(header::ETAG, tag);
        }
        response
    }

    /// `304` for a client that already has the answer for `revision`.
    pub(crate) fn not_modified(&self, revision: Revision) -> Response {
        let mut response = Response::default();
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        self.mark(response, revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Revision = Revision { version: 0x2a, life: 7 };

    fn headers(given: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::IF_NONE_MATCH, given.parse().expect("a header value"))])
    }

    fn known(given: &str, uri: &'static str, revision: Revision) -> bool {
        ConditionalGet::of(&Uri::from_static(uri), &headers(given)).has(revision)
    }

    #[test]
    fn a_tag_is_known_again_for_the_same_revision_and_question_only() {
        let uri = "/v1/conversations/a/window?budget_tokens=5";
        let marked = ConditionalGet::of(&Uri::from_static(uri), &HeaderMap::new()).not_modified(NOW);
        let tag = marked.headers()[header::ETAG].to_str().expect("text");
        assert!(tag.starts_with("W/\"2a-00000007-"));
        assert!(known(tag, uri, NOW));
        assert!(known(&format!("\"other\", {tag}"), uri, NOW), "in a list");
        assert!(known(tag.trim_start_matches("W/"), uri, NOW), "compared weakly");
        assert!(known("*", uri, NOW));
        assert!(!known(tag, uri, Revision { version: 43, ..NOW }));
        assert!(!known(tag, uri, Revision { life: 8, ..NOW }), "of another life");
        assert!(!known(tag, "/v1/conversations/a/window?budget_tokens=6", NOW));
        assert!(!known(tag, "/v1/contexts/a/context?budget_tokens=5", NOW));
        let listed = revisions(&headers(&format!("\"other\", {tag}")), header::IF_NONE_MATCH);
        assert_eq!(listed, Some(Revisions::These(vec![NOW])));
    }
}
