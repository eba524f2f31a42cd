//! The schemas of requests that write replies. The requests are read without them.
#![allow(dead_code, reason = "only their schemas are used")]

use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::schema::{Format, NewMessage};

#[derive(ToSchema)]
pub(super) struct BeginReply {
    /// A provider's format, `text` (chunks are strings), or `json` (chunks are relayed, never assembled).
    format: String,
    /// The metadata of the finished message.
    metadata: Option<Map<String, Value>>,
    /// Counts the tokens of the finished message in place of the node's estimator.
    estimator: Option<String>,
    /// How long the writer may be silent before the reply is abandoned, 30 by default.
    #[schema(minimum = 5, maximum = 600)]
    idle_seconds: Option<u32>,
    /// For `ai-sdk`: the seq of the message that this reply continues and replaces.
    continues: Option<u64>,
    /// Returns a new `writer` for a reply that is open, and fences the old one.
    take_over: Option<bool>,
    if_version: Option<u64>,
    if_replying: Option<IfReplying>,
}

/// What happens while a reply is open: `reject` (the default), `stop` it first, or `proceed` beside it.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(super) enum IfReplying {
    Reject,
    Stop,
    Proceed,
}

#[derive(ToSchema)]
pub(super) struct Chunks {
    /// Empty for a heartbeat.
    chunks: Vec<Value>,
}

#[derive(ToSchema)]
pub(super) struct EndReply {
    /// The number of chunks that were sent.
    next: Option<u64>,
    /// Reports that the model call has failed.
    failed: Option<bool>,
    /// Appended in place of the assembled message.
    events: Option<Vec<NewMessage>>,
    /// Another name of `events`.
    messages: Option<Vec<NewMessage>>,
    /// The format of these messages, by default that of the reply.
    format: Option<Format>,
    /// Counts the tokens of these messages in place of the node's estimator.
    estimator: Option<String>,
}
