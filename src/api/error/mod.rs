//! The one table that maps every error to its response.
//!
//! A handler returns [`ApiError`]. The body is written in one place, by [`render`], where the request id is
//! known. Every error response is JSON: `{"error": CODE, "message": TEXT, ...}`. Details of internal errors
//! stay in the log, under the request id that the client gets.

pub(super) mod body;

use std::borrow::Cow;
use std::fmt::Display;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

use self::body::Error;
use super::JSON_UTF8;
use crate::conversation::{
    MAX_CHECKPOINT_ENTRIES, MAX_METADATA_BYTES, Outcome, QueueRejection, Rejection, ReplyId, ReplyStatus,
};
use crate::formats::sync;
use crate::shards::{ControlError, ForkError, ReadError, RedactError, ReplyError, WriteError};

/// The settings that a `413` names.
pub(crate) const BODY_SETTING: &str = "FASTPACA_BODY_MAX_BYTES";
pub(crate) const BATCH_SETTING: &str =
    "FASTPACA_BATCH_BODY_MAX_BYTES; for one message also FASTPACA_BODY_MAX_BYTES";

/// The CLI recognises errors by these two texts, also in the responses of released servers.
pub(crate) const LOST_MESSAGE: &str =
    "A message is damaged, and no replica in reach has it: an operator must run `fastpaca scrub`";
pub(crate) const SAFE_TO_RETRY: &str = "Not applied, safe to retry: ";

/// Why a request was not served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ApiError {
    /// The body is not JSON, or JSON that cannot be stored; the text says what and where.
    InvalidJson(String),
    /// A field or parameter has a wrong type or value; the text names it.
    InvalidRequest(String),
    /// The id in the path breaks the rules for ids.
    InvalidId(String),
    /// A range is outside the log, or cuts through the summary that covers `covering`.
    InvalidRange {
        message: String,
        covering: Option<(u64, u64)>,
    },
    /// The handshake asks for a websocket version other than 13.
    WebSocketVersion,
    Unauthorized,
    /// The token's signature is correct, but it breaks this rule.
    InvalidToken(&'static str),
    TokenExpired,
    /// The caller is authenticated, but lacks permission. The response does not reveal whether the
    /// conversation exists.
    Forbidden(&'static str),
    /// The request comes from a web page of this origin, which is not allowed.
    ForeignOrigin(String),
    /// The conversation does not exist.
    NotFound,
    /// The conversation has no such event.
    NoSuchEvent,
    /// The event has no such file, or no longer has it.
    NoSuchFile,
    /// The conversation has no such reply, or has forgotten it.
    NoSuchReply,
    /// No such erasure is remembered.
    NoSuchErasure,
    /// The cluster has no such node; the text names it.
    NoSuchNode(String),
    /// No such path.
    NoRoute,
    MethodNotAllowed,
    NotAcceptable(&'static str),
    /// The client took too long to send the body.
    RequestTimeout,
    Conflict {
        expected: u64,
        current: u64,
    },
    /// `If-Match` or `If-None-Match` does not hold for the conversation. `current` is its version, or `None`
    /// if it does not exist.
    PreconditionFailed {
        current: Option<u64>,
    },
    /// The cluster's state does not allow the operation. The text says what would have to change.
    ClusterRejects(String),
    Tombstoned,
    /// The conversation was just erased. For `retry_after_ms`, only `PUT` can create it again.
    Erased {
        retry_after_ms: u64,
    },
    /// The conversation is missing, or was created after the version that the request names.
    ErasedSince,
    /// Another event, at `seq`, has the message's id.
    EventIdTaken {
        seq: u64,
    },
    /// A different conversation already has the id of the conversation to be created.
    Exists,
    IdempotencyConflict,
    /// The range of a summary has changed since its `read_version`.
    StaleSummary,
    /// The cursor of a write of checkpoints is outdated.
    StaleCheckpoints,
    TooManyCheckpoints,
    /// The history of a sync, or `if_transcript`, does not fit the log, which is at `version`.
    MovedOn {
        why: MovedOn,
        version: Option<u64>,
    },
    /// A sync would have to compare more than this many events or bytes.
    TooMuchToCompare {
        limit: usize,
        limit_bytes: u64,
    },
    /// These replies are open, and the request would begin another turn.
    Replying(Vec<ReplyId>),
    ReplyEnded(ReplyStatus),
    Queue(QueueRejection),
    /// The reply has another writer.
    TakenOver,
    /// The chunks of a reply are missing from `next` on.
    ChunkGap {
        next: u64,
    },
    /// `what` is larger than `limit_bytes`.
    TooLarge {
        what: Cow<'static, str>,
        limit_bytes: usize,
        /// Names the setting that raises the limit, if there is one.
        setting: Option<&'static str>,
    },
    /// A message that must be in the request to a model takes more tokens than the budget leaves.
    OverBudget {
        seq: u64,
        token_count: u32,
        budget_tokens: u64,
    },
    /// These tool calls have no results yet, so no request to a model can be made. `version` is set after
    /// a begin, whose reply has ended at that version.
    AwaitingResults {
        ids: Vec<String>,
        version: Option<u64>,
    },
    /// There is nothing for a model to reply to; the text says why.
    NothingToAnswer(String),
    /// A reported error of a provider does not say that the request was too long.
    NotAnOverflow,
    /// No step of the fallback is left that would change the request.
    NoFallback,
    /// The messages of a window take more than `limit_bytes`.
    WindowTooLarge {
        limit_bytes: u64,
    },
    /// The summaries and message records that a fork starts with take more than `limit_bytes`.
    ForkTooLarge {
        limit_bytes: u64,
    },
    UnsupportedMediaType(&'static str),
    /// Over the rate limit. Nothing was done.
    RateLimited {
        message: &'static str,
        retry_after_ms: u64,
    },
    /// A message is damaged, and no replica in reach has it. The text is only for the log.
    Lost(String),
    /// An error of the server. The text is only for the log.
    Internal(String),
    /// Not applied; safe to retry.
    Unavailable(String),
    /// Some of the requested events are only in the archive, which cannot be read.
    ArchiveUnavailable(String),
    /// The write may or may not have been applied.
    UnknownOutcome(String),
    TooManyStreams {
        limit: usize,
    },
    Draining,
}

/// Why a sync is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MovedOn {
    History(sync::MovedOn),
    /// The sync's base version was erased, and the request does not say which messages it contained.
    Erased,
    /// The sync's base version belongs to another history, such as one that a restore has lost.
    UnknownBase,
    /// The transcript has changed since `if_transcript`. `rewritten` is false if nothing has left it.
    Transcript {
        rewritten: bool,
    },
}

impl ApiError {
    /// The rejection of a conversation's id. `why` follows the noun: "must not be empty".
    pub(crate) fn invalid_id(why: impl Display) -> ApiError {
        ApiError::InvalidId(format!("A conversation id {why}"))
    }

    /// Converts an outcome that the handler did not expect: a rejection to its error, and any other outcome
    /// to an internal error.
    pub(crate) fn unexpected(reply: Outcome) -> ApiError {
        match reply {
            Outcome::Rejected(rejection) => rejection.into(),
            other => ApiError::Internal(format!("the outcome does not match the command: {other:?}")),
        }
    }

    /// Returns the error's HTTP status and code.
    fn class(&self) -> (StatusCode, &'static str) {
        match self {
            ApiError::InvalidJson(_) => (StatusCode::BAD_REQUEST, "invalid_json"),
            ApiError::InvalidRequest(_) | ApiError::WebSocketVersion => {
                (StatusCode::BAD_REQUEST, "invalid_request")
            }
            ApiError::InvalidId(_) => (StatusCode::BAD_REQUEST, "invalid_id"),
            ApiError::InvalidRange { .. } => (StatusCode::BAD_REQUEST, "invalid_range"),
            ApiError::Unauthorized | ApiError::InvalidToken(_) => (StatusCode::UNAUTHORIZED, "unauthorized"),
            ApiError::TokenExpired => (StatusCode::UNAUTHORIZED, "token_expired"),
            ApiError::Forbidden(_) => (StatusCode::FORBIDDEN, "forbidden"),
            ApiError::ForeignOrigin(_) => (StatusCode::FORBIDDEN, "foreign_origin"),
            ApiError::NotFound
            | ApiError::NoSuchEvent
            | ApiError::NoSuchFile
            | ApiError::NoSuchReply
            | ApiError::NoSuchErasure
            | ApiError::NoSuchNode(_)
            | ApiError::NoRoute => (StatusCode::NOT_FOUND, "not_found"),
            ApiError::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed"),
            ApiError::NotAcceptable(_) => (StatusCode::NOT_ACCEPTABLE, "not_acceptable"),
            ApiError::RequestTimeout => (StatusCode::REQUEST_TIMEOUT, "request_timeout"),
            ApiError::Conflict { .. } | ApiError::ClusterRejects(_) => (StatusCode::CONFLICT, "conflict"),
            ApiError::PreconditionFailed { .. } => (StatusCode::PRECONDITION_FAILED, "precondition_failed"),
            ApiError::OverBudget { .. } => (StatusCode::CONFLICT, "over_budget"),
            ApiError::AwaitingResults { .. } => (StatusCode::CONFLICT, "awaiting_results"),
            ApiError::NothingToAnswer(_) => (StatusCode::CONFLICT, "nothing_to_answer"),
            ApiError::NotAnOverflow => (StatusCode::BAD_REQUEST, "not_an_overflow"),
            ApiError::NoFallback => (StatusCode::CONFLICT, "no_fallback"),
            ApiError::Tombstoned => (StatusCode::CONFLICT, "tombstoned"),
            ApiError::Erased { .. } | ApiError::ErasedSince => (StatusCode::CONFLICT, "erased"),
            ApiError::EventIdTaken { .. } => (StatusCode::CONFLICT, "event_id_taken"),
            ApiError::StaleSummary => (StatusCode::CONFLICT, "stale_summary"),
            ApiError::StaleCheckpoints => (StatusCode::CONFLICT, "stale_checkpoints"),
            ApiError::TooManyCheckpoints => (StatusCode::CONFLICT, "too_many_checkpoints"),
            ApiError::MovedOn { .. } => (StatusCode::CONFLICT, "moved_on"),
            ApiError::Exists => (StatusCode::CONFLICT, "exists"),
            ApiError::IdempotencyConflict => (StatusCode::CONFLICT, "idempotency_conflict"),
            ApiError::Replying(_) => (StatusCode::CONFLICT, "replying"),
            ApiError::ReplyEnded(_) => (StatusCode::CONFLICT, "reply_ended"),
            ApiError::Queue(why) => match why {
                QueueRejection::Full => (StatusCode::CONFLICT, "queue_full"),
                QueueRejection::IdTaken => (StatusCode::CONFLICT, "event_id_taken"),
                QueueRejection::Unknown => (StatusCode::NOT_FOUND, "not_found"),
                QueueRejection::Joined => (StatusCode::CONFLICT, "joined"),
                QueueRejection::AwaitsResults => (StatusCode::CONFLICT, "awaiting_results"),
                QueueRejection::WouldRewind => (StatusCode::CONFLICT, "queued"),
                QueueRejection::UnsavedOutput => (StatusCode::CONFLICT, "unsaved_output"),
                QueueRejection::TakeFirst { .. } => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            },
            ApiError::TakenOver => (StatusCode::CONFLICT, "taken_over"),
            ApiError::ChunkGap { .. } => (StatusCode::CONFLICT, "chunk_gap"),
            ApiError::TooLarge { .. }
            | ApiError::TooMuchToCompare { .. }
            | ApiError::WindowTooLarge { .. }
            | ApiError::ForkTooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
            ApiError::UnsupportedMediaType(_) => {
                (StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type")
            }
            ApiError::RateLimited { .. } => (StatusCode::TOO_MANY_REQUESTS, "rate_limited"),
            ApiError::Lost(_) | ApiError::Internal(_) => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
            ApiError::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
            ApiError::ArchiveUnavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, "archive_unavailable"),
            ApiError::UnknownOutcome(_) => (StatusCode::SERVICE_UNAVAILABLE, "unknown_outcome"),
            ApiError::TooManyStreams { .. } => (StatusCode::SERVICE_UNAVAILABLE, "too_many_streams"),
            ApiError::Draining => (StatusCode::SERVICE_UNAVAILABLE, "draining"),
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.class().0
    }

    pub(crate) fn code(&self) -> &'static str {
        self.class().1
    }

    /// Whether the path names no conversation that exists. It may have been erased.
    pub(crate) fn has_no_conversation(&self) -> bool {
        matches!(
            self,
            ApiError::NotFound
                | ApiError::Erased { .. }
                | ApiError::ErasedSince
                | ApiError::PreconditionFailed { current: None }
                | ApiError::InvalidId(_)
        )
    }

    pub(crate) fn message(&self) -> String {
        match self {
            ApiError::InvalidJson(text)
            | ApiError::InvalidRequest(text)
            | ApiError::InvalidId(text)
            | ApiError::InvalidRange { message: text, .. }
            | ApiError::NoSuchNode(text)
            | ApiError::ClusterRejects(text)
            | ApiError::NothingToAnswer(text) => text.clone(),
            ApiError::NotAnOverflow => {
                "The error does not say that a shorter request would fit. If one would, leave out `error`"
                    .into()
            }
            ApiError::NoFallback => "No plainer request is left to try: the provider's error stands".into(),
            ApiError::WebSocketVersion => "Sec-WebSocket-Version must be 13".into(),
            ApiError::Unauthorized => "A known API key is required: Authorization: Bearer KEY".into(),
            ApiError::InvalidToken(rule) => format!("Invalid token: {rule}"),
            ApiError::TokenExpired => "The token has expired: get a new one".into(),
            ApiError::ForeignOrigin(origin) => {
                format!(
                    "Web pages of {origin} may not use this node: FASTPACA_CORS_ORIGINS names those that may"
                )
            }
            ApiError::NotFound => "Conversation not found".into(),
            ApiError::NoSuchFile => "The event has no such file".into(),
            ApiError::NoSuchEvent => "Conversation has no such event".into(),
            ApiError::NoSuchErasure => {
                "There was no such erasure, or it was done so long ago that it is forgotten".into()
            }
            ApiError::NoRoute => "There is nothing at this path".into(),
            ApiError::MethodNotAllowed => "This path does not take this method; see the Allow header".into(),
            ApiError::Forbidden(text)
            | ApiError::NotAcceptable(text)
            | ApiError::UnsupportedMediaType(text) => (*text).into(),
            ApiError::RequestTimeout => "The request body did not arrive in time".into(),
            ApiError::Conflict { expected, current } => {
                format!("Conversation version changed (expected {expected}, found {current})")
            }
            ApiError::PreconditionFailed { current: Some(current) } => {
                format!(
                    "Conversation exists and is at version {current}, which the request's condition rules out"
                )
            }
            ApiError::PreconditionFailed { current: None } => {
                "Conversation does not exist, which the request's condition rules out".into()
            }
            ApiError::OverBudget { seq, token_count, budget_tokens } => format!(
                "Message {seq} must be in the request and has {token_count} tokens, for which a budget of {budget_tokens} \
                 leaves no room"
            ),
            ApiError::AwaitingResults { ids, .. } => {
                format!("These tool calls have no result yet: {}", ids.join(", "))
            }
            ApiError::Tombstoned => "Conversation was deleted and takes no more writes".into(),
            ApiError::Erased { .. } => {
                "Conversation was erased a moment ago: only PUT creates it again".into()
            }
            ApiError::EventIdTaken { seq } => {
                format!("This id belongs to event {seq}, which has another content")
            }
            ApiError::StaleCheckpoints => "The checkpoints have changed since cursor: read them again".into(),
            ApiError::TooManyCheckpoints => {
                format!("Checkpoints take at most {MAX_CHECKPOINT_ENTRIES} entries: prune the thread")
            }
            ApiError::StaleSummary => {
                "The range was rewound, redacted, summarised or erased since read_version: plan again".into()
            }
            ApiError::MovedOn { why: MovedOn::Erased, .. } => {
                "Conversation was erased since base_version: send base_count, so that its messages do not return".into()
}
            ApiError::MovedOn { why: MovedOn::UnknownBase, .. } => {
                "Conversation does not have the history of base_version, which a restore or an import may have lost: \
                 send the whole list without a base".into()
}
            ApiError::ErasedSince => {
                "Conversation was cleared, erased or has expired since the version that the request names"
                    .into()
            }
            ApiError::MovedOn { why: MovedOn::Transcript { .. }, .. } => {
                "The transcript has changed since if_transcript, or its turn was stopped".into()
            }
            ApiError::MovedOn { why: MovedOn::History(why), .. } => why.to_string(),
            ApiError::TooMuchToCompare { limit, limit_bytes } => format!(
                "A sync compares at most {limit} messages and {limit_bytes} bytes of the log: send only the new \
                 messages with base_version and partial, or begin the list at a later message with an id"
            ),
            ApiError::Exists => "Conversation exists, and is another one".into(),
            ApiError::IdempotencyConflict => "idempotency_key was used before with another body".into(),
            ApiError::NoSuchReply => "Conversation has no such reply, or it has ended too long ago".into(),
            ApiError::Replying(replies) => format!(
                "A reply is open ({}): wait for its end, stop it, or set if_replying. That field cannot stop a \
                 reply which continues a message that this request keeps",
                replies.iter().map(ReplyId::as_str).collect::<Vec<_>>().join(", ")
            ),
            ApiError::ReplyEnded(status) => format!("The reply has ended: {}", status.as_str()),
            ApiError::Queue(why) => why.to_string(),
            ApiError::TakenOver => "The reply has another writer".into(),
            ApiError::ChunkGap { next } => format!("Chunks are missing: the next one is number {next}"),
            ApiError::TooLarge { what, limit_bytes, setting } => {
                let setting = setting.map(|setting| format!(" ({setting})")).unwrap_or_default();
                format!("{what} is larger than {limit_bytes} bytes{setting}")
            }
            ApiError::WindowTooLarge { limit_bytes } => format!(
                "The window takes more than {limit_bytes} bytes: ask for less by budget_tokens, set a lower limit in \
                 the policy, or compact. A result that a provider's code waits for is never shortened, so \
                 its tool must return less"
            ),
            ApiError::ForkTooLarge { limit_bytes } => format!(
                "The summaries and message records that this fork starts with take more than {limit_bytes} \
                 bytes: compact the source into fewer or shorter summaries, or fork at a lower at_seq"
            ),
            ApiError::RateLimited { message, .. } => (*message).into(),
            ApiError::Lost(_) => LOST_MESSAGE.into(),
            ApiError::Internal(_) => "Internal error; the log has the details under this request_id".into(),
            ApiError::Unavailable(why) => format!("{SAFE_TO_RETRY}{why}"),
            ApiError::ArchiveUnavailable(why) => {
                format!("Some of these events are only in the archive, which cannot be read now: {why}")
            }
            ApiError::UnknownOutcome(why) => format!(
                "May or may not have been applied ({why}): retry with the same idempotency_key or if_version"
            ),
            ApiError::TooManyStreams { limit } => format!("This node already serves {limit} streams"),
            ApiError::Draining => {
                "This node is draining or shutting down; not applied, retry on another node".into()
            }
        }
    }

    /// The code, the message, and the fields that this kind of error has.
    fn body(&self, request_id: &str) -> Error {
        let mut body = Error { error: self.code(), message: self.message(), ..Error::default() };
        match self {
            ApiError::Conflict { expected, current } => {
                body.expected_version = Some(*expected);
                body.current_version = Some(*current);
            }
            ApiError::PreconditionFailed { current } => body.current_version = *current,
            ApiError::InvalidRange { covering, .. } => body.covering = covering.map(Into::into),
            ApiError::OverBudget { seq, token_count, budget_tokens } => {
                body.seq = Some(*seq);
                body.budget_tokens = Some(*budget_tokens);
                body.token_count = Some((*token_count).into());
            }
            ApiError::AwaitingResults { ids, version } => {
                body.tool_call_ids = Some(ids.clone());
                body.version = *version;
            }
            ApiError::EventIdTaken { seq } => body.seq = Some(*seq),
            ApiError::MovedOn { why, version } => {
                body.current_version = *version;
                body.seq = if let MovedOn::History(why) = why { why.seq() } else { None };
                body.unknown_base = (*why == MovedOn::UnknownBase).then_some(true);
                body.rewritten =
                    if let MovedOn::Transcript { rewritten } = why { Some(*rewritten) } else { None };
            }
            ApiError::Replying(replies) => {
                body.replies = Some(replies.iter().map(|reply| reply.as_str().to_owned()).collect());
            }
            ApiError::ReplyEnded(status) => body.status = Some(status.as_str().to_owned()),
            ApiError::ChunkGap { next } => body.next = Some(*next),
            ApiError::TooLarge { limit_bytes, .. } => body.limit_bytes = Some(*limit_bytes as u64),
            ApiError::TooMuchToCompare { limit_bytes, .. }
            | ApiError::WindowTooLarge { limit_bytes }
            | ApiError::ForkTooLarge { limit_bytes } => {
                body.limit_bytes = Some(*limit_bytes);
            }
            ApiError::Erased { retry_after_ms } | ApiError::RateLimited { retry_after_ms, .. } => {
                body.retry_after_ms = Some(*retry_after_ms);
            }
            ApiError::Lost(_) | ApiError::Internal(_) | ApiError::UnknownOutcome(_) => {
                body.request_id = Some(request_id.to_owned())
            }
            _ => {}
        }
        body
    }

    /// Headers that belong to an error: when to retry, how to authenticate.
    fn headers(&self, headers: &mut HeaderMap) {
        let mut set = |name: HeaderName, value: HeaderValue| headers.insert(name, value);
        match self {
            ApiError::Unauthorized | ApiError::InvalidToken(_) | ApiError::TokenExpired => {
                set(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            // RFC 6455, section 4.4: the client learns which version to retry with.
            ApiError::WebSocketVersion => {
                set(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
            }
            ApiError::RateLimited { retry_after_ms, .. } => {
                set(header::RETRY_AFTER, HeaderValue::from(retry_after_ms.div_ceil(1_000).max(1)));
            }
            ApiError::Unavailable(_)
            | ApiError::ArchiveUnavailable(_)
            | ApiError::Draining
            | ApiError::TooManyStreams { .. } => {
                set(header::RETRY_AFTER, HeaderValue::from(1));
            }
            // The unread rest of the body must not be taken for the next request.
            ApiError::TooLarge { .. } | ApiError::RequestTimeout => {
                set(header::CONNECTION, HeaderValue::from_static("close"));
            }
            _ => {}
        }
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> ApiError {
        match rejection {
            Rejection::NotFound => ApiError::NotFound,
            Rejection::Conflict { expected, current } => ApiError::Conflict { expected, current },
            Rejection::Tombstoned => ApiError::Tombstoned,
            Rejection::IdempotencyConflict => ApiError::IdempotencyConflict,
            Rejection::InvalidRange { message, covering } => ApiError::InvalidRange { message, covering },
            Rejection::TooManySummaries => ApiError::InvalidRange {
                message: "There are too many summaries: compact a range that contains some of them".into(),
                covering: None,
            },
            Rejection::StaleSummary => ApiError::StaleSummary,
            Rejection::StaleCheckpoints => ApiError::StaleCheckpoints,
            Rejection::TooManyCheckpoints => ApiError::TooManyCheckpoints,
            Rejection::TooManyKeys { retry_after_ms } => ApiError::RateLimited {
                message: "Too many idempotency keys within ten minutes",
                retry_after_ms,
            },
            // The patch was checked to be an object before, so merging has made the metadata too long.
            Rejection::InvalidMetadata { .. } => {
                ApiError::TooLarge { what: "metadata".into(), limit_bytes: MAX_METADATA_BYTES, setting: None }
            }
            Rejection::PreconditionFailed { current } => ApiError::PreconditionFailed { current },
            Rejection::Erased { retry_after_ms } => ApiError::Erased { retry_after_ms },
            Rejection::ErasedSince => ApiError::ErasedSince,
            Rejection::MovedOn { current, rewritten } => {
                ApiError::MovedOn { why: MovedOn::Transcript { rewritten }, version: Some(current) }
            }
            Rejection::EventIdTaken { seq } => ApiError::EventIdTaken { seq },
            Rejection::ConversationExists => ApiError::Exists,
            Rejection::Replying { replies } | Rejection::StopFirst { replies, .. } => {
                ApiError::Replying(replies)
            }
            Rejection::ReplyEnded { status } => ApiError::ReplyEnded(status),
            Rejection::Queue(why) => ApiError::Queue(why),
            Rejection::TakenOver => ApiError::TakenOver,
            Rejection::ChunkGap { next } => ApiError::ChunkGap { next },
            Rejection::NoSuchReply => ApiError::NoSuchReply,
            Rejection::TooManyReplies => {
                ApiError::RateLimited { message: "Too many replies are open", retry_after_ms: 1_000 }
            }
            rejection @ (Rejection::TooManyPins | Rejection::BeingCopied) => {
                ApiError::Unavailable(rejection.to_string())
            }
        }
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> ApiError {
        match error {
            WriteError::NotApplied(why) => ApiError::Unavailable(why.to_string()),
            WriteError::UnknownOutcome(why) => ApiError::UnknownOutcome(why.to_string()),
            WriteError::Draining => ApiError::Draining,
            WriteError::Full => ApiError::Unavailable(WriteError::Full.to_string()),
            WriteError::TooLarge { bytes_max } => ApiError::TooLarge {
                what: "The request, as it is stored,".into(),
                limit_bytes: bytes_max,
                setting: None,
            },
            error @ WriteError::Undecodable(_) => ApiError::Internal(error.to_string()),
        }
    }
}

impl From<ControlError> for ApiError {
    fn from(error: ControlError) -> ApiError {
        match error {
            ControlError::NoSuchNode(why) => ApiError::NoSuchNode(why),
            ControlError::Rejected(why) => ApiError::ClusterRejects(why),
            ControlError::Unavailable(why) => ApiError::Unavailable(why),
            ControlError::UnknownOutcome(why) => ApiError::UnknownOutcome(why),
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> ApiError {
        match error {
            ReadError::Unavailable(why) => ApiError::Unavailable(why.to_string()),
            ReadError::ErasedSince => ApiError::ErasedSince,
            ReadError::VersionInFuture { .. } => ApiError::InvalidRequest(error.to_string()),
            ReadError::WindowTooLarge { bytes_max } => ApiError::WindowTooLarge { limit_bytes: bytes_max },
            ReadError::ArchiveUnavailable(why) => ApiError::ArchiveUnavailable(why),
            ReadError::Lost(detail) => ApiError::Lost(detail),
            ReadError::Internal(detail) => ApiError::Internal(detail),
        }
    }
}

impl From<ReplyError> for ApiError {
    fn from(error: ReplyError) -> ApiError {
        match error {
            ReplyError::Rejected(rejection) => rejection.into(),
            ReplyError::Write(error) => error.into(),
            ReplyError::Read(error) => error.into(),
        }
    }
}

impl From<RedactError> for ApiError {
    fn from(error: RedactError) -> ApiError {
        match error {
            RedactError::NoSuchEvent => ApiError::NoSuchEvent,
            RedactError::Rejected(rejection) => rejection.into(),
            RedactError::Read(error) => error.into(),
            RedactError::Write(error) => error.into(),
        }
    }
}

impl From<ForkError> for ApiError {
    fn from(error: ForkError) -> ApiError {
        match error {
            // Between nodes, an oversized fork is reported with the same error as an oversized window.
            ForkError::Read(ReadError::WindowTooLarge { bytes_max }) => {
                ApiError::ForkTooLarge { limit_bytes: bytes_max }
            }
            ForkError::Read(error) => error.into(),
            ForkError::Write(error) => error.into(),
        }
    }
}

/// Carries the error to [`render`], which writes the body.
impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = self.status().into_response();
        response.extensions_mut().insert(self);
        response
    }
}

/// Writes the body of an error response. Other responses stay as they are. Returns the error, for the log.
pub(crate) fn render(response: &mut Response, request_id: &str) -> Option<ApiError> {
    let error = response.extensions_mut().remove::<ApiError>()?;
    let body = serde_json::to_vec(&error.body(request_id)).unwrap_or_default();
    *response.status_mut() = error.status();
    error.headers(response.headers_mut());
    response.headers_mut().remove(header::CONTENT_LENGTH);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON_UTF8));
    *response.body_mut() = Body::from(body);
    Some(error)
}
