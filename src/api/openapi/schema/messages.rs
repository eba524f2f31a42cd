//! Messages, and the requests that write, read and rewind them.
//!
//! In responses, an object with arbitrary fields has no named schema. A generated client for Ruby could not
//! read a list of such objects.

use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::{Hit, IfReplying, IfReplyingOrQueue, Settings};

/// A message as your SDK has it: a `role` with `parts` or `content`, or an item of OpenAI Responses. All
/// fields are kept. `created_at` may say when it was written, in RFC 3339 or in seconds since 1970.
#[derive(ToSchema)]
#[schema(example = json!({"role": "user", "content": "Hello"}))]
pub(crate) struct NewMessage(Map<String, Value>);

/// The SDK that the messages come from. If it is omitted, the server recognises them by their fields.
#[derive(ToSchema)]
#[schema(rename_all = "kebab-case")]
pub(crate) enum Format {
    OpenaiChat,
    OpenaiResponses,
    Anthropic,
    Gemini,
    GeminiInteractions,
    Bedrock,
    AiSdk,
}

/// One message, or several, which are appended together or not at all.
#[derive(ToSchema)]
pub(crate) struct AppendEvents {
    /// One message to append. Give either this field or the list.
    event: Option<NewMessage>,
    /// 1 to 1,000 messages to append atomically.
    #[schema(min_items = 1, max_items = 1000)]
    events: Option<Vec<NewMessage>>,
    /// The provider format of the messages. By default, the server recognises it by their fields.
    format: Option<Format>,
    /// The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. The default
    /// is the node's estimator.
    #[schema(example = "anthropic:claude-sonnet-4-5")]
    estimator: Option<String>,
    /// Makes the request safe to retry: a repetition with the same key changes nothing. 1 to 128
    /// bytes. None by default.
    #[schema(min_length = 1, max_length = 128)]
    idempotency_key: Option<String>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked
    /// by default.
    if_version: Option<u64>,
    /// Creates the conversation with these settings if it does not exist. By default, a missing
    /// conversation is a `404`.
    create: Option<Settings>,
    /// Keys to merge into the conversation's metadata. `null` removes a key. None by default.
    metadata: Option<Map<String, Value>>,
    /// Deletes the conversation after the append, which makes it read-only. False by default.
    close: Option<bool>,
    /// Rewinds all messages after this seq before appending. `-N` rewinds the newest N messages. By
    /// default, nothing is rewound.
    rewind_to: Option<i64>,
    /// For copying a log: appends every message without deduplication, and records its ID even
    /// without `format`. False by default.
    keep_ids: Option<bool>,
    /// Makes a reply due, so that workers find the conversation with `queue=due`. False by default.
    due: Option<bool>,
    /// What to do if a reply is open. The default is `reject`.
    if_replying: Option<IfReplyingOrQueue>,
}

/// The new content of a message. It keeps its ID, and its date and metadata unless it brings its own.
#[derive(ToSchema)]
pub(crate) struct EditEvent {
    /// The message that replaces the old one.
    event: NewMessage,
    /// The provider format of the messages. By default, the server recognises it by their fields.
    format: Option<Format>,
    /// The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. The default
    /// is the node's estimator.
    estimator: Option<String>,
    /// Makes the request safe to retry: a repetition with the same key changes nothing. 1 to 128
    /// bytes. None by default.
    #[schema(min_length = 1, max_length = 128)]
    idempotency_key: Option<String>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked
    /// by default.
    if_version: Option<u64>,
    /// What to do if a reply is open. The default is `reject`.
    if_replying: Option<IfReplying>,
}

/// A list of messages that the caller holds. The server changes the transcript so that it ends with this
/// list.
#[derive(ToSchema)]
pub(crate) struct SyncMessages {
    /// The list, oldest first. Leading system messages are neither compared nor stored.
    #[schema(max_items = 100_000)]
    messages: Vec<NewMessage>,
    /// The provider format of the messages.
    format: Format,
    /// Rewinds the stored messages that the list has dropped or changed. By default, such a list is rejected
    /// with `409 moved_on`.
    rewind: Option<bool>,
    /// Compares less strictly, for clients that rewrite old messages. Ignores whitespace around text, the
    /// query in a file's URL, the content of tool results, and system messages that the list omits. False by
    /// default.
    loose: Option<bool>,
    /// The `version` that the last sync of this list returned. Changes that others have made since then are
    /// kept. None by default.
    base_version: Option<u64>,
    /// The `fingerprint` that was returned with `base_version`. It lets the server detect that a restore has
    /// lost that version. None by default.
    base_fingerprint: Option<String>,
    /// Adds `fingerprint` to the response, for the next `base_fingerprint`. False by default.
    fingerprint: Option<bool>,
    /// The length that the list had at `base_version`. Needed only if the conversation was erased since.
    base_count: Option<u64>,
    /// Declares that the list contains only the messages that are new since `base_version`. False by default.
    partial: Option<bool>,
    /// The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. The default is the
    /// node's estimator.
    estimator: Option<String>,
    /// Makes the request safe to retry: a repetition with the same key changes nothing. 1 to 128 bytes. None
    /// by default.
    #[schema(min_length = 1, max_length = 128)]
    idempotency_key: Option<String>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
    /// Creates the conversation with these settings if it does not exist. By default, a missing conversation
    /// is a `404`.
    create: Option<Settings>,
    /// Keys to merge into the conversation's metadata. `null` removes a key. None by default.
    metadata: Option<Map<String, Value>>,
    /// What to do if a reply is open. The default is `reject`.
    if_replying: Option<IfReplying>,
}

/// The messages that were not rewound, translated into one format.
#[derive(ToSchema)]
pub(crate) struct Transcript {
    /// The conversation's version.
    version: u64,
    /// The messages, under the field names of a request to the provider.
    request: Map<String, Value>,
}

/// A message of the log. By default it is in the stored form, with `role`, `parts` and all other fields that
/// were appended. If you read with `format`, the field `message` contains it as it was sent. If it was sent
/// in another format, `message` contains the stored form, and the field `format` is null.
#[derive(ToSchema)]
pub(crate) struct Message {
    /// The message's position in the log, counted from 1.
    seq: u64,
    /// Who wrote the message, such as `user` or `assistant`. Absent if you read with `format`.
    #[schema(nullable = false)]
    role: Option<String>,
    /// The message's content: each part has a `type`, and the fields of that type. Absent if you read with
    /// `format`.
    #[schema(nullable = false)]
    parts: Option<Vec<Map<String, Value>>>,
    /// With `format`: the message as it was sent, which is an object. Otherwise the message's own field of
    /// this name, if it has one.
    message: Option<Value>,
    /// The message's metadata. If you read with `format`, it is present only if it has keys that `message`
    /// does not show.
    #[schema(nullable = false)]
    metadata: Option<Map<String, Value>>,
    /// The shape in which the content was appended, if the other fields leave that ambiguous. Keep it when
    /// you copy the message.
    #[schema(
        nullable = false,
        pattern = "^(content|bare_content|bare_parts|item|step|step_content|beside)$"
    )]
    sent_as: Option<String>,
    /// The `format` that the append named, unless the shape of the message shows it.
    #[schema(nullable = false)]
    sent_format: Option<Format>,
    /// Present (`true`) if the message was redacted.
    #[schema(nullable = false)]
    erased: Option<bool>,
    /// Present (`true`) if the message was rewound.
    #[schema(nullable = false)]
    taken_back: Option<bool>,
    /// With `versions=true`: the seqs of this message and its alternatives, oldest first.
    #[schema(nullable = false)]
    versions: Option<Vec<u64>>,
    /// With `versions=true`, on the last message of the transcript: the seqs of rewound messages that
    /// directly followed it.
    #[schema(nullable = false)]
    next_versions: Option<Vec<u64>>,
    /// With `versions=true`: the seq of the original, if this message is a copy that a switch or a sync has
    /// appended.
    #[schema(nullable = false)]
    copy_of: Option<u64>,
    /// Where the search matched. Present only with `q`.
    #[schema(nullable = false)]
    hit: Option<Hit>,
    /// The number of tokens in the message. Absent for a browser token with the view `text`.
    #[schema(maximum = 4_294_967_295_u64, nullable = false)]
    token_count: Option<u64>,
    /// When the server stored the message.
    #[schema(format = DateTime)]
    inserted_at: String,
}

#[derive(ToSchema)]
pub(crate) struct EventPage {
    /// The messages.
    events: Vec<Message>,
    /// The `cursor` of the next page. Null if a page in descending order is empty.
    #[schema(required)]
    next_cursor: Option<u64>,
    /// Whether another page follows.
    has_more: bool,
    /// Present (`true`) if the cursor belongs to a conversation that was erased. This is then the
    /// first page of the new one.
    reset: Option<bool>,
    /// Present (`true`) if a search has left out messages that are only in the archive.
    #[schema(nullable = false)]
    trimmed: Option<bool>,
    /// Present (`true`) if a search has left out messages that are damaged on all replicas.
    #[schema(nullable = false)]
    damaged: Option<bool>,
}

#[derive(ToSchema)]
pub(crate) struct EventTail {
    events: Vec<Message>,
    /// The `offset` of the next older page. Null at the beginning of the log.
    #[schema(required)]
    next_offset: Option<u64>,
    /// Whether another page follows.
    has_more: bool,
}

/// Replaces a range of the window by a summary. The log stays as it is.
#[derive(ToSchema)]
pub(crate) struct Compact {
    /// The first seq to replace. By default, the first one of the log.
    #[schema(minimum = 1)]
    from_seq: Option<u64>,
    /// The last seq to replace. By default, the last one of the log, but a summary ends before unanswered
    /// user messages.
    #[schema(minimum = 1)]
    to_seq: Option<u64>,
    /// The text of the summary: a short form of `replacement` with one system message.
    summary: Option<String>,
    /// The messages of the summary. An empty list takes the range out of the window.
    #[schema(max_items = 1000)]
    replacement: Option<Vec<NewMessage>>,
    /// The version that the summary was written from. `409 stale_summary` if the range has changed since.
    read_version: Option<u64>,
    /// Skips the checks that reject a summary which would probably harm the window. False by default.
    force: Option<bool>,
    /// With an empty `replacement`: widens the range until it separates no tool call from its results. False
    /// by default.
    whole_rounds: Option<bool>,
    /// The token estimator for the new messages, such as `anthropic:claude-sonnet-4-5`. The default is the
    /// node's estimator.
    #[schema(example = "anthropic:claude-sonnet-4-5")]
    estimator: Option<String>,
    /// The provider format of the messages. By default, the server recognises it by their fields.
    format: Option<Format>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
    /// `replace`: the summary may also replace a system message that begins the log. `keep` by default.
    #[schema(pattern = "^(keep|replace)$")]
    system: Option<String>,
}

/// Rewinds everything after `to_seq`.
#[derive(ToSchema)]
pub(crate) struct Rewind {
    /// The seq of the last message to keep. 0 rewinds everything, and `-N` rewinds the newest N messages.
    to_seq: i64,
    /// The format in which the response returns the rewound messages. The default is their stored form.
    format: Option<Format>,
    /// Makes the request safe to retry: a repetition with the same key changes nothing. 1 to 128 bytes. None
    /// by default.
    #[schema(min_length = 1, max_length = 128)]
    idempotency_key: Option<String>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
    /// What to do if a reply is open. The default is `reject`.
    if_replying: Option<IfReplying>,
}

/// The messages that were rewound, without those that had been rewound before.
#[derive(ToSchema)]
pub(crate) struct RewoundEvents {
    /// The conversation's version.
    version: u64,
    /// The first seq of the range.
    from_seq: u64,
    /// The last seq that was rewound. It is below `from_seq` if there was nothing to rewind, and the
    /// version is then unchanged.
    to_seq: u64,
    /// The messages.
    events: Vec<Message>,
    /// Whether more messages were rewound than are listed here. The log still has them.
    has_more: bool,
}
