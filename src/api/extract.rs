//! The axum extractors of the handlers. They run in the order of a handler's arguments, and the first error
//! becomes the response.

use std::convert::Infallible;

use axum::extract::{FromRequest, FromRequestParts, Request};
use http::request::Parts as Head;
use http::{Method, Uri};

use super::error::{ApiError, BATCH_SETTING, BODY_SETTING};
use super::scope::Scope;
use super::transport::body::{Received, content_length};
use super::transport::limits::Limits;
use super::wire::etag::ConditionalGet;
use super::wire::query::{FromQuery, Query, whole_number};
use super::wire::request::{Expected, check_deletion};
use super::wire::{media_type, names};
use crate::conversation::{ConversationId, InvalidId, MAX_ID_BYTES};
pub(crate) use crate::shards::EventName;

/// The validated `{id}` of a path, percent-decoded. The caller may access this conversation.
pub(crate) struct Id(pub ConversationId);

/// The `{name}` of a node in a path, percent-decoded.
pub(crate) struct NodeName(pub String);

/// The `{erasure}` of a path: the number of an erasure.
pub(crate) struct ErasureNumber(pub u64);

/// The query parameters, parsed into the handler's type `T`.
pub(crate) struct Params<T>(pub T);

/// Rejects a client that does not accept JSON.
pub(crate) struct AcceptsJson;

/// A JSON body of ordinary size.
pub(crate) struct JsonBody(pub Received);

/// The size limit for each message of a [`BatchBody`].
pub(crate) struct MessageBytes(pub usize);

/// A JSON body that may carry a batch.
pub(crate) struct BatchBody(pub Received);

/// A [`BatchBody`] that is rejected if it is large and too many large messages are waiting already.
pub(crate) struct PacedBody(pub Received);

/// The preconditions in a body that most requests lack. Rejects a `DELETE` that has any other field, or a
/// parameter that no earlier extractor has read.
pub(crate) struct VersionInBody(pub Expected);

/// An encoded piece of a conversation that is being restored. Any media type is accepted.
pub(crate) struct PieceBody(pub Received);

impl FromRequestParts<Scope> for Id {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<Id, ApiError> {
        let Some(id) = scope.param(head.uri.path(), "id") else {
            return Err(ApiError::invalid_id("must be UTF-8 once percent-decoded"));
        };
        scope.principal.check_id(&id)?;
        ConversationId::parse(&id).map(Id).map_err(|error| {
            let why = match error {
                InvalidId::Empty => "must not be empty".to_owned(),
                InvalidId::TooLong(bytes) => format!("has at most {MAX_ID_BYTES} bytes, not {bytes}"),
                InvalidId::Control(character) => {
                    format!("must not contain the control character {character:?}")
                }
            };
            ApiError::invalid_id(why)
        })
    }
}

/// The `{seq}` of a path, percent-decoded. Digits are always a seq, so an ID that consists of digits is sent
/// as `by-id?id=ID`.
impl FromRequestParts<Scope> for EventName {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<EventName, ApiError> {
        let Some(name) = scope.param(head.uri.path(), "seq") else {
            return Err(ApiError::InvalidId("Ids must be UTF-8 once percent-decoded".into()));
        };
        if name == "by-id"
            && let Some(id) = Query::new(head.uri.query()).text("id")?
        {
            return Ok(EventName::Id(id.to_owned()));
        }
        if name.bytes().all(|byte| byte.is_ascii_digit()) {
            // A seq that overflows `u64` becomes `u64::MAX`, which no event has.
            return Ok(EventName::Seq(name.parse().unwrap_or(u64::MAX)));
        }
        Ok(EventName::Id(name.into()))
    }
}

impl FromRequestParts<Scope> for NodeName {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<NodeName, ApiError> {
        let Some(name) = scope.param(head.uri.path(), "name") else {
            return Err(ApiError::InvalidRequest("name must be UTF-8 once percent-decoded".into()));
        };
        Ok(NodeName(name.into()))
    }
}

impl FromRequestParts<Scope> for ErasureNumber {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<ErasureNumber, ApiError> {
        let number = scope.param(head.uri.path(), "erasure").unwrap_or_default();
        whole_number("The erasure", &number, 0..=u64::MAX).map(ErasureNumber)
    }
}

impl<T: FromQuery> FromRequestParts<Scope> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, _: &Scope) -> Result<Params<T>, ApiError> {
        T::from_query(&Query::new(head.uri.query())).map(Params)
    }
}

impl FromRequestParts<Scope> for AcceptsJson {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, _: &Scope) -> Result<AcceptsJson, ApiError> {
        media_type::check_accepts_json(&head.headers).map(|()| AcceptsJson)
    }
}

impl FromRequest<Scope> for JsonBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, scope: &Scope) -> Result<JsonBody, ApiError> {
        let (head, body) = request.into_parts();
        let app = &scope.app;
        app.bodies.receive(&head.headers, body, app.limits.body_bytes, Some(BODY_SETTING)).await.map(JsonBody)
    }
}

impl FromRequest<Scope> for BatchBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, scope: &Scope) -> Result<BatchBody, ApiError> {
        let (head, body) = request.into_parts();
        let bytes_max = limits(&head.uri, scope)?.batch_bytes;
        scope.app.bodies.receive(&head.headers, body, bytes_max, Some(BATCH_SETTING)).await.map(BatchBody)
    }
}

impl FromRequestParts<Scope> for ConditionalGet {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<ConditionalGet, Infallible> {
        // An ETag contains the current version, which a share token must not learn. A response with file
        // links cannot be revalidated either, because links expire.
        if scope.principal.shared_version().is_some()
            || head.uri.query().is_some_and(|query| query.contains("media=link"))
        {
            return Ok(ConditionalGet::never());
        }
        let cached = ConditionalGet::of(&head.uri, &head.headers);
        Ok(match scope.principal.visible_metadata() {
            Some(keys) => cached.in_view(scope.principal.view(), keys),
            None => cached,
        })
    }
}

impl FromRequestParts<Scope> for MessageBytes {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<MessageBytes, ApiError> {
        Ok(MessageBytes(limits(&head.uri, scope)?.body_bytes))
    }
}

fn limits(uri: &Uri, scope: &Scope) -> Result<Limits, ApiError> {
    let limits = scope.app.limits;
    Ok(if Query::new(uri.query()).is_for_copy()? { limits.for_copies() } else { limits })
}

impl FromRequest<Scope> for PacedBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, scope: &Scope) -> Result<PacedBody, ApiError> {
        scope.app.uploads.check_room(content_length(request.headers()))?;
        let BatchBody(body) = BatchBody::from_request(request, scope).await?;
        // A chunked body announces no size.
        scope.app.uploads.check_room(body.bytes.len())?;
        Ok(PacedBody(body))
    }
}

impl FromRequest<Scope> for VersionInBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, scope: &Scope) -> Result<VersionInBody, ApiError> {
        let (head, body) = request.into_parts();
        let app = &scope.app;
        let body =
            app.bodies.receive_any(&head.headers, body, app.limits.body_bytes, Some(BODY_SETTING)).await?;
        if head.method == Method::DELETE {
            if let Some(name) = names::unknown_parameter(head.uri.query()) {
                return Err(ApiError::InvalidRequest(format!(
                    "This DELETE has no parameter {name:?}, so nothing was deleted. To erase a conversation, \
                     send ?erase=true. To redact one message, delete /events/SEQ"
                )));
            }
            check_deletion(&body.bytes)?;
        }
        names::check_body(&body.bytes, |name| matches!(name, "if_version" | "if_transcript"))?;
        Expected::in_any(&body.bytes).map(VersionInBody)
    }
}

impl FromRequest<Scope> for PieceBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, scope: &Scope) -> Result<PieceBody, ApiError> {
        let (head, body) = request.into_parts();
        let app = &scope.app;
        app.bodies.receive_any(&head.headers, body, app.limits.piece_bytes, None).await.map(PieceBody)
    }
}
