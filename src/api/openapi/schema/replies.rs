//! Replies, and the messages that wait for them.

use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::{Format, ModelCall, NewMessage, Settings};

#[derive(ToSchema)]
pub(crate) struct BeginReply {
    /// A provider's format, `text` (chunks are strings), or `json` (chunks are relayed, never assembled).
    format: String,
    /// The metadata of the message that the reply becomes. Empty by default.
    metadata: Option<Map<String, Value>>,
    /// The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. The default is the
    /// node's estimator.
    estimator: Option<String>,
    /// How long the writer may be silent before the reply is abandoned, 30 by default.
    #[schema(minimum = 5, maximum = 600)]
    idle_seconds: Option<u32>,
    /// Makes a reply due again if this worker is lost, until the turn has lost this many. Repeat it in every
    /// begin of the turn. By default, a turn ends with its worker.
    #[schema(minimum = 1, maximum = 20)]
    attempts: Option<u32>,
    /// With `attempts`: if this reply ends with tool calls, the worker counts as lost unless it begins the
    /// next reply within this time. By default, the turn waits without a limit.
    #[schema(minimum = 5, maximum = 3600)]
    tool_seconds: Option<u32>,
    /// For `ai-sdk`: the seq of the message that this reply continues and replaces.
    continues: Option<u64>,
    /// Takes over an open reply: returns a new `writer`, and rejects further writes of the old one. False by
    /// default.
    take_over: Option<bool>,
    /// Like `take_over`, but for a new model call, whose output replaces the unfinished output. False by
    /// default.
    restart: Option<bool>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
    /// What to do if a reply is open. The default is `reject`.
    if_replying: Option<IfReplying>,
    /// Messages in the reply's format, which are appended before the reply begins. None by default.
    #[schema(max_items = 1000)]
    events: Option<Vec<NewMessage>>,
    /// One message to append, in place of `events`.
    event: Option<NewMessage>,
    /// Rewinds all messages after this seq first, as an append does. By default, nothing is rewound.
    rewind_to: Option<i64>,
    /// Creates the conversation with these settings if it does not exist. With `call`, the default policy is
    /// `auto`. By default, a missing conversation is a `404`.
    create: Option<Settings>,
    /// Keeps `events` from being appended again under another reply ID. 1 to 128 bytes. None by default.
    #[schema(min_length = 1, max_length = 128)]
    idempotency_key: Option<String>,
    /// Returns the request for this model call. Also takes the parameters of a window, such as `cache_ttl`.
    /// None by default.
    call: Option<ModelCall>,
}

/// What happens while a reply is open: `reject` (the default), `stop` it first, or `proceed` alongside it.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(crate) enum IfReplying {
    Reject,
    Stop,
    Proceed,
}

/// What an append does while a reply is open: `reject` (the default), `stop` the reply first, `proceed`
/// alongside it, or `queue` the message until replies have ended and tool calls have their results.
#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
pub(crate) enum IfReplyingOrQueue {
    Reject,
    Stop,
    Proceed,
    Queue,
}

/// What queued messages wait for: the end of a reply, or tool results. `due` means that your application must
/// begin a reply. `failed` means that a turn with `attempts` has ended without an answer.
#[derive(ToSchema)]
#[schema(rename_all = "snake_case")]
pub(crate) enum QueueState {
    AwaitsReply,
    AwaitsResults,
    Due,
    Failed,
}

#[derive(ToSchema)]
pub(crate) struct Queue {
    /// The conversation's version.
    version: u64,
    #[schema(nullable = false)]
    queue: Option<QueueState>,
    /// How many workers the turn has lost. Absent unless a turn with `due` or `attempts` is unfinished.
    #[schema(nullable = false)]
    losses: Option<u32>,
    messages: Vec<QueuedMessage>,
}

/// A message that waits to join the transcript. It has no seq yet.
#[derive(ToSchema)]
pub(crate) struct QueuedMessage {
    /// The number with which you can withdraw the message. All messages of one append have the same number.
    queued: u64,
    /// Who wrote the message. Absent if you read with `format`.
    #[schema(nullable = false)]
    role: Option<String>,
    /// The message's content. Absent if you read with `format`.
    #[schema(nullable = false)]
    parts: Option<Vec<Map<String, Value>>>,
    /// With `format`: the message as it was sent, which is an object. Otherwise the message's own field of
    /// this name, if it has one.
    message: Option<Value>,
    #[schema(nullable = false)]
    metadata: Option<Map<String, Value>>,
    /// When the server stored the message.
    #[schema(format = DateTime)]
    inserted_at: String,
}

#[derive(ToSchema)]
pub(crate) struct Chunks {
    /// The next chunks of the model's stream. An empty list is a heartbeat. The chunk `{"fastpaca_receipt":
    /// "..."}` records which window the following output is based on.
    chunks: Vec<Value>,
}

#[derive(ToSchema)]
pub(crate) struct EndReply {
    /// The number of chunks that you have sent. If the server is missing some, it responds with `409
    /// chunk_gap`. Not checked by default.
    next: Option<u64>,
    /// Reports that the model call has failed. False by default.
    failed: Option<bool>,
    /// Why the model call has failed: a string, or the provider's error object. Implies `failed`.
    error: Option<Value>,
    /// The messages to append. By default, the server assembles a message from the chunks.
    events: Option<Vec<NewMessage>>,
    /// Another name of `events`.
    messages: Option<Vec<NewMessage>>,
    /// Unless the conversation is at this version, the request fails with `409 conflict`, and the reply stays
    /// open. Not checked by default, or if the reply has ended before.
    if_version: Option<u64>,
    /// The provider format of `events`. The default is the reply's format.
    format: Option<Format>,
    /// The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. The default is the
    /// node's estimator.
    estimator: Option<String>,
}
