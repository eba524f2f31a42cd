//! Messages, and the requests that write, read and rewind them.

use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::{Hit, IfReplying, IfReplyingOrQueue, Settings};

/// A part of a message: its `type`, and the fields of that type.
#[derive(ToSchema)]
#[schema(example = json!({"type": "text", "text": "Hello"}))]
pub(crate) struct Part(Map<String, Value>);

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
    Bedrock,
    AiSdk,
}

macro_rules! append {
    ($name:ident { $event:ident | $events:ident }) => {
        /// One message, or several, which are appended together or not at all.
        #[derive(ToSchema)]
        pub(crate) struct $name {
            $event: Option<NewMessage>,
            #[schema(min_items = 1, max_items = 1000)]
            $events: Option<Vec<NewMessage>>,
            format: Option<Format>,
            /// Counts the tokens of these messages instead of the node's estimator.
            #[schema(example = "anthropic:claude-sonnet-4-5")]
            estimator: Option<String>,
            /// 1 to 128 bytes.
            #[schema(min_length = 1, max_length = 128)]
            idempotency_key: Option<String>,
            if_version: Option<u64>,
            /// Creates the conversation with these settings, unless it exists.
            create: Option<Settings>,
            /// Merged into the metadata. `null` removes a key.
            metadata: Option<Map<String, Value>>,
            /// Deletes the conversation after that, so that it can only be read.
            close: Option<bool>,
            /// First rewinds everything after this seq. A negative number rewinds as many of the
            /// newest.
            rewind_to: Option<i64>,
            /// With `format`: a message with a known id and new content rewinds that message and all after
            /// it, and is appended.
            replace: Option<bool>,
            /// For copies of a log: appends every message, and remembers its id even without `format`.
            keep_ids: Option<bool>,
            if_replying: Option<IfReplyingOrQueue>,
        }
    };
}

append!(AppendEvents { event | events });
append!(AppendMessages { message | messages });

macro_rules! edit {
    ($name:ident { $one:ident }) => {
        /// The new content of a message. It keeps its ID, and its date and metadata unless it brings its own.
        #[derive(ToSchema)]
        pub(crate) struct $name {
            $one: NewMessage,
            format: Option<Format>,
            /// Counts the tokens of the message instead of the node's estimator.
            estimator: Option<String>,
            #[schema(min_length = 1, max_length = 128)]
            idempotency_key: Option<String>,
            if_version: Option<u64>,
            if_replying: Option<IfReplying>,
        }
    };
}

edit!(EditEvent { event });
edit!(EditMessage { message });

/// The history that the caller holds. The transcript is made to end with it.
#[derive(ToSchema)]
pub(crate) struct SyncMessages {
    /// Leading system messages are neither compared nor stored.
    #[schema(max_items = 100_000)]
    messages: Vec<NewMessage>,
    format: Format,
    /// Rewinds what the list has dropped or changed. Otherwise such a list gets 409.
    rewind: Option<bool>,
    /// For clients that rewrite what they resend. Ignores whitespace around texts, the queries of files'
    /// URLs, the content of tool results, and system messages that the list lacks.
    loose: Option<bool>,
    /// The version at which the list was last in step. What has happened to the log since then stays.
    base_version: Option<u64>,
    /// The `fingerprint` that came with `base_version`. It tells whether a restore has lost that history.
    base_fingerprint: Option<String>,
    /// Adds `fingerprint` to the response.
    fingerprint: Option<bool>,
    /// How many of the messages were in step at `base_version`. Needed if the log was erased since.
    base_count: Option<u64>,
    /// The list has only the messages that are new since `base_version`.
    partial: Option<bool>,
    /// Counts the tokens of new messages instead of the node's estimator.
    estimator: Option<String>,
    /// 1 to 128 bytes.
    #[schema(min_length = 1, max_length = 128)]
    idempotency_key: Option<String>,
    if_version: Option<u64>,
    /// Creates the conversation with these settings, unless it exists.
    create: Option<Settings>,
    /// Merged into the metadata. `null` removes a key.
    metadata: Option<Map<String, Value>>,
    if_replying: Option<IfReplying>,
}

/// The messages that were not rewound, translated into one format.
#[derive(ToSchema)]
pub(crate) struct Transcript {
    version: u64,
    /// Has the fields of a request to the provider.
    request: Map<String, Value>,
}

/// A message of the log, in the stored form, with all fields that it had. With `format`, the field
/// `message` has it as it was sent. If it was sent in another format, `message` has the stored form, and a
/// field `format` is null.
#[derive(ToSchema)]
pub(crate) struct Message {
    seq: u64,
    /// Without `format`.
    #[schema(nullable = false)]
    role: Option<String>,
    /// Without `format`.
    #[schema(nullable = false)]
    parts: Option<Vec<Part>>,
    /// Without `format`, or if it has fields that `message` does not show.
    #[schema(nullable = false)]
    metadata: Option<Map<String, Value>>,
    /// In which form the parts were sent, unless other fields show it.
    #[schema(nullable = false, pattern = "^(content|bare_content|bare_parts|item|beside)$")]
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
    /// With `versions=true`, on the last message of the transcript: the versions of what followed it before
    /// a rewind.
    #[schema(nullable = false)]
    next_versions: Option<Vec<u64>>,
    /// With `versions=true`: the original, if a switch or a sync has appended this message again.
    #[schema(nullable = false)]
    copy_of: Option<u64>,
    /// With `q`.
    #[schema(nullable = false)]
    hit: Option<Hit>,
    /// Absent in the view `text` of a token.
    #[schema(maximum = 4_294_967_295_u64, nullable = false)]
    token_count: Option<u64>,
    #[schema(format = DateTime)]
    inserted_at: String,
}

macro_rules! page {
    ($name:ident { $events:ident }) => {
        #[derive(ToSchema)]
        pub(crate) struct $name {
            $events: Vec<Message>,
            /// The `cursor` of the next page. Null if a page in descending order is empty.
            #[schema(required)]
            next_cursor: Option<u64>,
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
    };
}

page!(EventPage { events });
page!(MessagePage { messages });

#[derive(ToSchema)]
pub(crate) struct EventTail {
    events: Vec<Message>,
    /// The `offset` of the next older page. Null at the beginning of the log.
    #[schema(required)]
    next_offset: Option<u64>,
    has_more: bool,
}

#[derive(ToSchema)]
pub(crate) struct MessageTail {
    messages: Vec<Message>,
    /// The `offset` of the next older page. Null at the beginning of the log.
    #[schema(required)]
    next_offset: Option<u64>,
    has_more: bool,
}

/// Replaces a range of the window by a summary. The log stays as it is.
#[derive(ToSchema)]
pub(crate) struct Compact {
    /// The first seq to replace. By default, the first one of the log.
    #[schema(minimum = 1)]
    from_seq: Option<u64>,
    /// The last seq to replace. By default, the last one of the log.
    #[schema(minimum = 1)]
    to_seq: Option<u64>,
    /// The text of the summary: a short form of `replacement` with one system message.
    summary: Option<String>,
    /// The messages of the summary. An empty list takes the range out of the window.
    #[schema(max_items = 1000)]
    replacement: Option<Vec<NewMessage>>,
    /// The version that the summary was written from. `409 stale_summary` if the range has changed since.
    read_version: Option<u64>,
    /// Stores the summary even if it seems to do harm.
    force: Option<bool>,
    /// With an empty `replacement`: widens the range until it separates no tool call from its results.
    whole_rounds: Option<bool>,
    /// Counts the tokens of these messages instead of the node's estimator.
    #[schema(example = "anthropic:claude-sonnet-4-5")]
    estimator: Option<String>,
    format: Option<Format>,
    if_version: Option<u64>,
    /// `replace`: the summary may also replace a system message that begins the log. `keep` by default.
    #[schema(pattern = "^(keep|replace)$")]
    system: Option<String>,
}

/// Rewinds everything after `to_seq`.
#[derive(ToSchema)]
pub(crate) struct Rewind {
    /// The last seq that stays. 0 rewinds everything, and a negative number as many of the newest.
    to_seq: i64,
    /// The format in which the response returns the rewound messages.
    format: Option<Format>,
    /// 1 to 128 bytes. A retry gets the first response.
    #[schema(min_length = 1, max_length = 128)]
    idempotency_key: Option<String>,
    if_version: Option<u64>,
    if_replying: Option<IfReplying>,
}

macro_rules! rewound {
    ($name:ident { $events:ident }) => {
        /// The messages that were rewound, without those that had been rewound before.
        #[derive(ToSchema)]
        pub(crate) struct $name {
            version: u64,
            from_seq: u64,
            /// Below `from_seq` if there was nothing to rewind. Then the version has not changed.
            to_seq: u64,
            $events: Vec<Message>,
            /// Whether more messages were rewound than are listed here. The log still has them.
            has_more: bool,
        }
    };
}

rewound!(RewoundEvents { events });
rewound!(RewoundMessages { messages });
