//! Streaming replies: `begin` begins one, `write` fills and ends it, `pipe` does that with a provider's
//! response body, and `stop` stops it. `read` reports on replies, and `replay` sends the chunks of one.
//! `stream::replies` has their frames on a conversation's stream.
//!
//! The layers below store chunks and formats as opaque bytes. Only this module gives them a meaning, which is
//! why they call back to `assembler` for the finished message.

mod assembler;
pub(super) mod begin;
mod call;
mod ending;
mod event_stream;
mod lens;
mod pipe;
pub(super) mod read;
pub(super) mod replay;
pub(super) mod stop;
pub(super) mod write;

use std::time::Duration;

use axum::extract::FromRequestParts;
use http::request::Parts as Head;

pub(super) use self::assembler::MessageAssembler;
pub(super) use self::lens::Lens;
use super::error::ApiError;
use super::scope::Scope;
use crate::conversation::{ConversationId, ReplyId, ReplyInfo};
use crate::shards::ReadOptions;

/// Stands for the newest open reply in the path of a stream.
const CURRENT: &str = "current";
/// The pause between two attempts while a group has no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The validated `{reply}` of a path, percent-decoded.
pub(crate) struct ReplyName(ReplyId);

impl FromRequestParts<Scope> for ReplyName {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Head, scope: &Scope) -> Result<ReplyName, ApiError> {
        let Some(name) = scope.param(head.uri.path(), "reply") else {
            return Err(ApiError::InvalidId("A reply id must be UTF-8 once percent-decoded".into()));
        };
        ReplyId::parse(&name).map(ReplyName).map_err(|error| ApiError::InvalidId(error.to_string()))
    }
}

/// Reads the current state of a reply.
async fn find(scope: &Scope, id: &ConversationId, reply: &ReplyId) -> Result<ReplyInfo, ApiError> {
    let page = scope.shards().reply(id, reply, None, ReadOptions::default()).await?;
    page.ok_or(ApiError::NotFound)?.replies.pop().ok_or(ApiError::NoSuchReply)
}
