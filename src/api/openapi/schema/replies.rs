//! Replies, and the messages that wait for them.

use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::{Format, NewMessage, Part};

#[derive(ToSchema)]
pub(crate) struct BeginReply {
    /// A provider's format, `text` (chunks are strings), or `json` (chunks are relayed, never assembled).
    format: String,
    /// The metadata of the finished message.
    metadata: Option<Map<String, Value>>,
    /// Counts the tokens of the finished message instead of the node's estimator.
    estimator: Option<String>,
    /// How long the writer may be silent before the reply is abandoned, 30 by default.
    #[schema(minimum = 5, maximum = 600)]
    idle_seconds: Option<u32>,
    /// For `ai-sdk`: the seq of the message that this reply continues and replaces.
    continues: Option<u64>,
    /// Returns a new `writer` for a reply that is open, and fences the old one.
    take_over: Option<bool>,
    /// Takes the reply over for a new attempt, which replaces its unfinished output.
    restart: Option<bool>,
    if_version: Option<u64>,
    if_replying: Option<IfReplying>,
}

/// What happens while a reply is open: `reject` (the default), `stop` it first, or `proceed` alongside it.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(crate) enum IfReplying {
    Reject,
    Stop,
    Proceed,
}

/// As `IfReplying`. With `queue`, a user message waits for open replies and for the results of tool calls.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(crate) enum IfReplyingOrQueue {
    Reject,
    Stop,
    Proceed,
    Queue,
}

/// Queued messages wait for a reply to end, or for tool results. Or nothing holds them back, and a reply to
/// them is `due`.
#[derive(ToSchema)]
#[schema(rename_all = "snake_case")]
pub(crate) enum QueueState {
    AwaitsReply,
    AwaitsResults,
    Due,
}

#[derive(ToSchema)]
pub(crate) struct Queue {
    version: u64,
    #[schema(nullable = false)]
    queue: Option<QueueState>,
    messages: Vec<QueuedMessage>,
}

/// It has the fields of a message of the log, but no seq.
#[derive(ToSchema)]
pub(crate) struct QueuedMessage {
    /// The number by which it is withdrawn. The messages of one append share it.
    queued: u64,
    /// Without `format`.
    #[schema(nullable = false)]
    role: Option<String>,
    /// Without `format`.
    #[schema(nullable = false)]
    parts: Option<Vec<Part>>,
    #[schema(nullable = false)]
    metadata: Option<Map<String, Value>>,
    #[schema(format = DateTime)]
    inserted_at: String,
}

#[derive(ToSchema)]
pub(crate) struct Chunks {
    /// Empty for a heartbeat. `{"fastpaca_receipt": "..."}` records the request of the next response.
    chunks: Vec<Value>,
}

#[derive(ToSchema)]
pub(crate) struct EndReply {
    /// The number of chunks that were sent.
    next: Option<u64>,
    /// Reports that the model call has failed.
    failed: Option<bool>,
    /// Why it has failed: a string, or the provider's error object. Implies `failed`.
    error: Option<Value>,
    /// Appended instead of the assembled message.
    events: Option<Vec<NewMessage>>,
    /// Another name of `events`.
    messages: Option<Vec<NewMessage>>,
    /// The format of these messages, by default that of the reply.
    format: Option<Format>,
    /// Counts the tokens of these messages instead of the node's estimator.
    estimator: Option<String>,
}
