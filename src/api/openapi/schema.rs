//! The schemas of requests, and of the responses that are spliced from stored bytes. Every other response is
//! a type next to its handler.
#![allow(dead_code, reason = "only their schemas are used")]

use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::api::error::body::Range;

/// A conversation's settings and state.
#[derive(ToSchema)]
pub(crate) struct Conversation {
    id: String,
    /// Absent for a token, like the other settings.
    #[schema(minimum = 1, maximum = 9_007_199_254_740_991_u64, nullable = false)]
    token_budget: Option<u64>,
    #[schema(exclusive_minimum = 0, maximum = 1, nullable = false)]
    trigger_ratio: Option<f64>,
    #[schema(nullable = false)]
    policy: Option<Policy>,
    metadata: Map<String, Value>,
    status: Status,
    /// 0 at creation. Every event and every other change adds 1.
    version: u64,
    last_seq: u64,
    #[schema(format = DateTime)]
    created_at: String,
    #[schema(format = DateTime)]
    updated_at: String,
    /// Present if the conversation will be erased this long after its last write.
    #[schema(nullable = false)]
    expires_in_seconds: Option<u64>,
    /// Present if the conversation will be erased at this time.
    #[schema(format = DateTime, nullable = false)]
    expires_at: Option<String>,
    /// In listings: whether a reply is open.
    #[schema(nullable = false)]
    replying: Option<bool>,
    /// In listings: present if the queue needs something.
    #[schema(nullable = false)]
    queue: Option<QueueState>,
    /// With `q`.
    #[schema(nullable = false)]
    hit: Option<Hit>,
}

/// Where a search matches.
#[derive(ToSchema)]
pub(crate) struct Hit {
    /// The message, unless only the metadata of the conversation matches.
    #[schema(nullable = false)]
    seq: Option<u64>,
    /// In a listing: present (`true`) if that message is not in the transcript.
    #[schema(nullable = false)]
    taken_back: Option<bool>,
    /// Otherwise the key of that metadata.
    #[schema(nullable = false)]
    key: Option<String>,
    /// Plain text around the first match.
    snippet: String,
    matches: Vec<SnippetRange>,
}

/// Counted in Unicode code points. `end` is exclusive.
#[derive(ToSchema)]
pub(crate) struct SnippetRange {
    start: u64,
    end: u64,
}

/// The branch that is to be the transcript.
#[derive(ToSchema)]
pub(crate) struct Switch {
    /// A message of the branch, which goes on with its most recent descendants.
    to_seq: u64,
    if_version: Option<u64>,
    if_replying: Option<IfReplying>,
}

/// An edit of the type `copy`, `moved`, `edited`, `alternative` or `removed`, as another log lists it.
#[derive(ToSchema)]
pub(crate) struct Relation {
    #[schema(pattern = "^(copy|moved|edited|alternative|removed)$")]
    r#type: String,
    from_seq: u64,
    to_seq: u64,
    of_seq: u64,
    /// For `copy` and `moved`: append the copies, too. `from_seq` must be the next seq.
    append: Option<bool>,
    if_version: Option<u64>,
}

#[derive(ToSchema)]
#[schema(rename_all = "snake_case")]
pub(crate) enum Status {
    Active,
    /// Deleted: it can be read and replayed, but rejects writes.
    Tombstoned,
}

/// Settings to change. Those that are omitted stay as they are. The defaults of a new conversation are a
/// budget of 8,000 tokens, a ratio of 0.7 and the policy `last_n`.
#[derive(ToSchema)]
pub(crate) struct Settings {
    #[schema(minimum = 1, maximum = 9_007_199_254_740_991_u64)]
    token_budget: Option<u64>,
    /// If it is omitted, `policy.config.trigger_ratio` and `policy.trigger_ratio` are read.
    #[schema(exclusive_minimum = 0, maximum = 1)]
    trigger_ratio: Option<f64>,
    policy: Option<Policy>,
    /// At most 64 KiB.
    metadata: Option<Map<String, Value>>,
    /// When the conversation was created elsewhere. Ignored unless it is earlier.
    #[schema(format = DateTime)]
    created_at: Option<String>,
    /// When the conversation was last changed elsewhere. Ignored unless it is earlier and the request changes
    /// nothing else.
    #[schema(format = DateTime)]
    updated_at: Option<String>,
    /// The conversation is erased this long after its last write. `null`: never.
    #[schema(minimum = 1, maximum = 3_153_600_000_u64)]
    expires_in_seconds: Option<u64>,
    /// The conversation is erased at this time, even if it is still written to. `null`: never.
    #[schema(format = DateTime)]
    expires_at: Option<String>,
    /// The request fails with 409 unless this is the current version.
    if_version: Option<u64>,
    /// Creates the conversation as a copy of another one. Allows no other settings.
    fork_of: Option<ForkOf>,
}

/// The conversation to copy, with either `at_seq` or `at_version`.
#[derive(ToSchema)]
pub(crate) struct ForkOf {
    id: String,
    /// Copies the log up to this event, with the settings and the metadata.
    at_seq: Option<u64>,
    /// Copies only the messages that a share token for this version shows.
    at_version: Option<u64>,
    /// As the token's claim.
    fingerprint: Option<String>,
    /// As the token's claim. `text` by default.
    #[schema(pattern = "^(text|messages|all)$")]
    see: Option<String>,
}

/// How windows are built.
#[derive(ToSchema)]
pub(crate) struct Policy {
    #[schema(pattern = "^(auto|last_n|skip_parts|strip_tool_results|manual|budget)$")]
    strategy: Option<String>,
    config: Option<PolicyConfig>,
}

/// Fields that the strategy does not use are stored and ignored.
#[derive(ToSchema)]
pub(crate) struct PolicyConfig {
    /// Most messages in the window, the newest ones. 400 by default.
    #[schema(minimum = 1)]
    limit: Option<u64>,
    /// Most tokens in the window. The token budget by default.
    #[schema(minimum = 1)]
    max_tokens: Option<u64>,
    /// For `skip_parts`: leave out parts whose type begins with one of these. `tool` and `reasoning` by
    /// default.
    skip_kinds: Option<Vec<SkipKind>>,
    /// `off`: a tool call may be in the window without its result. `on` by default.
    #[schema(pattern = "^(on|off)$")]
    pairing: Option<String>,
    /// A full window is cut down to this share of its bounds, so that windows keep their beginning for many
    /// turns. 0.3 for `auto`. The others by default leave out only what does not fit.
    #[schema(exclusive_minimum = 0, exclusive_maximum = 1)]
    cut_to: Option<f64>,
    /// For `auto`: whether the first user message is pinned. `on` by default.
    #[schema(pattern = "^(on|off)$")]
    pin_task: Option<String>,
    /// For `auto`: whether requests to Claude get cache breakpoints. `on` by default.
    #[schema(pattern = "^(on|off)$")]
    cache_breakpoints: Option<String>,
    /// What happens to a tool round that cannot fit the budget. `shorten` by default.
    #[schema(pattern = "^(shorten|reject)$")]
    oversized_results: Option<String>,
    #[schema(exclusive_minimum = 0, maximum = 1)]
    trigger_ratio: Option<f64>,
}

/// The beginning of a part's type.
#[derive(ToSchema)]
#[schema(min_length = 1)]
pub(crate) struct SkipKind(String);

#[derive(ToSchema)]
pub(crate) struct ConversationList {
    conversations: Vec<Conversation>,
    /// The `cursor` of the next page. Null if there is none. An empty page may have one.
    #[schema(required)]
    next_cursor: Option<String>,
    /// Present (`true`) if a search has left out messages that are only in the archive.
    #[schema(nullable = false)]
    trimmed: Option<bool>,
    /// Present (`true`) if a search has left out messages that are damaged on all replicas.
    #[schema(nullable = false)]
    damaged: Option<bool>,
}

#[derive(ToSchema)]
pub(crate) struct ContextList {
    contexts: Vec<Conversation>,
    /// The `cursor` of the next page. Null if there is none. An empty page may have one.
    #[schema(required)]
    next_cursor: Option<String>,
    /// Present (`true`) if a search has left out messages that are only in the archive.
    #[schema(nullable = false)]
    trimmed: Option<bool>,
    /// Present (`true`) if a search has left out messages that are damaged on all replicas.
    #[schema(nullable = false)]
    damaged: Option<bool>,
}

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

#[derive(ToSchema)]
pub(crate) struct EventPage {
    events: Vec<Message>,
    /// The `cursor` of the next page. Null if a page in descending order is empty.
    #[schema(required)]
    next_cursor: Option<u64>,
    has_more: bool,
    /// Present (`true`) if the cursor belongs to a conversation that was erased. This is then the first page
    /// of the new one.
    reset: Option<bool>,
    /// Present (`true`) if a search has left out messages that are only in the archive.
    #[schema(nullable = false)]
    trimmed: Option<bool>,
    /// Present (`true`) if a search has left out messages that are damaged on all replicas.
    #[schema(nullable = false)]
    damaged: Option<bool>,
}

#[derive(ToSchema)]
pub(crate) struct MessagePage {
    messages: Vec<Message>,
    /// The `cursor` of the next page. Null if a page in descending order is empty.
    #[schema(required)]
    next_cursor: Option<u64>,
    has_more: bool,
    /// Present (`true`) if the cursor belongs to a conversation that was erased. This is then the first page
    /// of the new one.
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

/// The call of a model without its messages. Its tokens and cache breakpoints are only counted.
#[derive(ToSchema)]
pub(crate) struct ModelCall {
    /// Selects the estimator. An unknown name selects the node's.
    model: Option<String>,
    /// The family of a `model` whose name does not show it, or the name of the model behind it.
    family: Option<String>,
    /// The size of the model's context. The conversation's budget by default.
    #[schema(minimum = 1, maximum = 9_007_199_254_740_991_u64)]
    context_tokens: Option<u64>,
    /// Room for the output. By default a quarter of the context, and at most 4,096.
    output_tokens: Option<u64>,
    /// A system prompt that is not in the log: a text, or a provider's blocks.
    instructions: Option<Value>,
    /// Tool definitions in the shape of any format.
    tools: Option<Value>,
    tool_choice: Option<Value>,
    /// The JSON schema of structured output.
    output_schema: Option<Value>,
}

/// Removes entries of a graph's checkpoints and adds others, in one step.
#[derive(ToSchema)]
pub(crate) struct WriteCheckpoints {
    /// That of the last response. Without it, the conversation must have no entries.
    cursor: Option<String>,
    add: Option<Vec<NewCheckpointEntry>>,
    /// Keys. Rejected if any entry follows the cursor.
    remove: Option<Vec<String>>,
    /// Creates the conversation with these settings, unless it exists.
    create: Option<Settings>,
    if_version: Option<u64>,
}

#[derive(ToSchema)]
struct NewCheckpointEntry {
    /// The entry replaces one with the same key.
    #[schema(pattern = "^[0-9a-f]{16}$")]
    key: String,
    /// Base64.
    #[schema(min_length = 4)]
    data: String,
    /// A read from a cursor omits the data.
    lazy: Option<bool>,
    /// A message ID. Redacting that message removes the entry.
    copy_of: Option<String>,
}

/// A request that a provider has rejected as too long.
#[derive(ToSchema)]
pub(crate) struct OverflowReport {
    /// That of its window.
    receipt: String,
    /// The provider's message or error object. If it is about something else, nothing is recorded.
    error: Option<Value>,
    /// The provider's count of the request, if `error` lacks it.
    #[schema(minimum = 1)]
    input_tokens: Option<u64>,
    /// The provider's limit, if `error` lacks it.
    #[schema(minimum = 1)]
    context_tokens: Option<u64>,
    /// The tokens of messages that the request had after its window, such as steps that are not stored yet.
    added_tokens: Option<u32>,
    if_version: Option<u64>,
}

/// The outcome of a model call: an `error`, or `succeeded` after a retry. Or only `reset`.
#[derive(ToSchema)]
pub(crate) struct RecoveryReport {
    /// That of the call's window. Required unless `reset` is true.
    receipt: Option<String>,
    /// True to end all steps of the fallback and all limits from overflows.
    reset: Option<bool>,
    /// The provider's message or error object.
    error: Option<Value>,
    /// The provider's HTTP status. An error inside a stream has none.
    status: Option<u16>,
    /// True if the provider has accepted the request.
    succeeded: Option<bool>,
    /// False to retry only an overflow.
    fallback: Option<bool>,
    /// The tokens of messages that the request had after its window, such as steps that are not stored yet.
    added_tokens: Option<u32>,
}

/// What to send to a model: `messages`, or with `format` a `request`.
#[derive(ToSchema)]
pub(crate) struct Window {
    version: u64,
    /// Without `format`.
    messages: Option<Vec<WindowMessage>>,
    /// Tokens of the whole window. Never more than its budget.
    used_tokens: u64,
    /// For `POST`: the tokens that the rest of the call leaves for the window.
    budget_tokens: Option<u64>,
    /// For `POST`: the tokens of the instructions, tools and output schema.
    reserved_tokens: Option<u64>,
    /// For `POST`: an estimate of all input that the provider will bill.
    input_tokens: Option<u64>,
    /// Identifies this request. Store it with the reply, as `metadata.window.receipt`.
    receipt: Option<String>,
    /// `overflow` or `half`, if a rejection has caused the last cut.
    cut_by: Option<String>,
    /// With `delta`: its value for the next read.
    next_delta: Option<String>,
    /// True if the named model rejects signed reasoning once anything before it has changed.
    binds_reasoning: Option<bool>,
    truncation: Option<Truncation>,
    /// The step of the fallback that has changed this window: `strict`, `clean`, `files`, `text` or `half`.
    fallback: Option<String>,
    /// With `probe=true`: true if the window ignores the steps in force. Its reply ends them.
    probe: Option<bool>,
    /// The family of the named model, such as `claude`, if it is known.
    family: Option<String>,
    /// With `family`: whether the model's provider needs a user message first. A `request` has one.
    needs_opening: Option<bool>,
    /// The order of roles that the model needs: `joined`, `one_system` or `alternating`. A `request` has it.
    roles: Option<String>,
    needs_compaction: bool,
    /// Whether `compaction` has a summary to write.
    compaction_due: bool,
    /// Without `format`.
    segments: Option<Vec<Segment>>,
    /// Without `format`: a message that must be in the window, but does not fit into the budget.
    over_budget: Option<OverBudget>,
    /// With `format`: the request, which the provider's SDK takes as it is.
    request: Option<Map<String, Value>>,
    /// With `format`: a cache breakpoint for the end of your instructions, if one is left for them.
    instructions_breakpoint: Option<Map<String, Value>>,
    /// With `format`: the first message after everything that was left out.
    cut_seq: Option<u64>,
    /// With `format`: since this version, nothing that was shown has been removed or changed.
    cut_version: Option<u64>,
    /// With `explain=true`.
    left_out: Option<Vec<LeftOut>>,
    /// The number of `notes`. Absent if there are none.
    omitted: Option<u64>,
    /// With `explain=true`: what was left out or changed, by message.
    notes: Option<Vec<RequestNote>>,
}

/// The billed input stands still while the requests grow, so the model's server seems to cut them.
#[derive(ToSchema)]
pub(crate) struct Truncation {
    /// The tokens of the request that led to the newest reply.
    sent_tokens: u64,
    billed_tokens: u64,
    /// The likely context size of that server.
    context_tokens: u64,
}

/// A message that must be in the window, but does not fit into the budget.
#[derive(ToSchema)]
pub(crate) struct OverBudget {
    seq: u64,
    token_count: u64,
}

#[derive(ToSchema)]
pub(crate) struct RequestNote {
    seq: u64,
    text: String,
}

/// A message of a window. It comes from the log or from a summary.
#[derive(ToSchema)]
pub(crate) struct WindowMessage {
    seq: u64,
    /// For a message of a summary: the last seq that the summary covers. `seq` is the first.
    #[schema(nullable = false)]
    to_seq: Option<u64>,
    role: String,
    parts: Vec<Part>,
    metadata: Map<String, Value>,
    #[schema(maximum = 4_294_967_295_u64)]
    token_count: u64,
    #[schema(format = DateTime)]
    inserted_at: String,
}

/// A range of the log that the window covers.
#[derive(ToSchema)]
pub(crate) struct Segment {
    r#type: SegmentType,
    from_seq: u64,
    to_seq: u64,
}

#[derive(ToSchema)]
#[schema(rename_all = "snake_case")]
pub(crate) enum SegmentType {
    Summary,
    Live,
}

/// A range of the log that is not in the window, and why.
#[derive(ToSchema)]
pub(crate) struct LeftOut {
    from_seq: u64,
    to_seq: u64,
    reason: String,
    /// The summaries in this range. They are stored, but do not fit the window.
    #[schema(nullable = false)]
    summaries: Option<Vec<Range>>,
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

/// Names a node. By default, the one that receives the request.
#[derive(ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeName {
    name: Option<String>,
}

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
