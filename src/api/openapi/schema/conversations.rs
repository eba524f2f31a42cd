//! Conversations and their settings.

use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::{IfReplying, QueueState};

/// A conversation's settings and state.
#[derive(ToSchema)]
pub(crate) struct Conversation {
    id: String,
    /// The window's maximum size in tokens. A browser token sees neither this nor the other settings.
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
    /// The seq of the newest message in the log, or 0 if there is none.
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
    /// In listings: what the queued messages wait for. Absent if nothing is queued, due or failed.
    #[schema(nullable = false)]
    queue: Option<QueueState>,
    /// In listings: how many workers the turn has lost. Absent if none.
    #[schema(nullable = false)]
    losses: Option<u32>,
    /// In listings: the operator's retention period, if the conversation has one.
    #[schema(nullable = false)]
    retention: Option<Retention>,
    /// Where the search matched. Present only with `q`.
    #[schema(nullable = false)]
    hit: Option<Hit>,
}

/// The state of a retention period.
#[derive(ToSchema)]
pub(crate) struct Retention {
    /// The conversation is erased this long after its last write.
    seconds: u64,
    /// A changed value of one of these metadata keys cancels the period.
    keys: Vec<String>,
    /// When the conversation will be erased, unless it is written to.
    #[schema(format = DateTime)]
    expires_at: String,
}

/// Gives a conversation a retention period, unless it has an expiry of its own.
#[derive(ToSchema)]
pub(crate) struct RetentionPeriod {
    /// The conversation is erased this long after its last write.
    #[schema(minimum = 1)]
    seconds: u64,
    /// The conversation is not erased within this time of the request.
    #[schema(minimum = 1)]
    grace_seconds: u64,
    /// A changed value of one of these metadata keys cancels the period. None by default.
    #[schema(max_items = 32)]
    keys: Option<Vec<String>>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
}

/// Where a search matches.
#[derive(ToSchema)]
pub(crate) struct Hit {
    /// The seq of the matching message. Absent if only the conversation's metadata matches.
    #[schema(nullable = false)]
    seq: Option<u64>,
    /// In listings: present (`true`) if the matching message was rewound.
    #[schema(nullable = false)]
    taken_back: Option<bool>,
    /// The key of the conversation's metadata that matches. Present only if `seq` is absent.
    #[schema(nullable = false)]
    key: Option<String>,
    /// Plain text around the first match.
    snippet: String,
    matches: Vec<SnippetRange>,
}

/// The position of a match in the snippet, in Unicode code points. `end` is exclusive.
#[derive(ToSchema)]
pub(crate) struct SnippetRange {
    start: u64,
    end: u64,
}

/// Switches the transcript to another branch of the conversation.
#[derive(ToSchema)]
pub(crate) struct Switch {
    /// The seq of any message in the branch. After that message, the branch follows the most recent versions.
    to_seq: u64,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
    /// What to do if a reply is open. The default is `reject`.
    if_replying: Option<IfReplying>,
}

/// Repeats an entry of another conversation's `edits`, so that a copy of its log has the same message
/// versions.
#[derive(ToSchema)]
pub(crate) struct Relation {
    /// The entry's type: `copy`, `moved`, `edited`, `alternative` or `removed`.
    #[schema(pattern = "^(copy|moved|edited|alternative|removed)$")]
    r#type: String,
    /// The first seq of the range.
    from_seq: u64,
    /// The last seq of the range, inclusive.
    to_seq: u64,
    /// The seq of the first earlier message that the range copies, replaces or is an alternative to.
    of_seq: u64,
    /// For `copy` and `moved`: also appends the copies. `from_seq` must then be the next seq. False by
    /// default.
    append: Option<bool>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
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
    /// The window's maximum size in tokens. The default is 8,000.
    #[schema(minimum = 1, maximum = 9_007_199_254_740_991_u64)]
    token_budget: Option<u64>,
    /// The share of the budget beyond which a summary is due. The default is `policy.config.trigger_ratio`,
    /// then `policy.trigger_ratio`, then 0.7.
    #[schema(exclusive_minimum = 0, maximum = 1)]
    trigger_ratio: Option<f64>,
    /// Selects the messages of the window. The default is `last_n`, with a limit of 400 messages.
    policy: Option<Policy>,
    /// Your own data about the conversation, such as its user and title. At most 64 KiB. Empty by default.
    /// A `PUT` that would drop a key needs `if_version` or `If-Match`.
    metadata: Option<Map<String, Value>>,
    /// The original creation time of an imported conversation. Ignored unless it is earlier than the stored
    /// time. The default is now.
    #[schema(format = DateTime)]
    created_at: Option<String>,
    /// The original time of an imported conversation's last change. Ignored unless it is earlier than the
    /// stored time, and the request changes nothing else. The default is now.
    #[schema(format = DateTime)]
    updated_at: Option<String>,
    /// Erases the conversation this long after its last write. `null` cancels the expiry. By default, it
    /// never expires.
    #[schema(minimum = 1, maximum = 3_153_600_000_u64)]
    expires_in_seconds: Option<u64>,
    /// Erases the conversation at this time, even if it is still in use. `null` cancels the expiry. By
    /// default, it never expires.
    #[schema(format = DateTime)]
    expires_at: Option<String>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
    /// Creates the conversation as a copy of another one. Allows no other settings.
    fork_of: Option<ForkOf>,
}

/// The conversation to copy, with either `at_seq` or `at_version`.
#[derive(ToSchema)]
pub(crate) struct ForkOf {
    /// The ID of the conversation to copy.
    id: String,
    /// Copies the log up to this event, with the settings and the metadata.
    at_seq: Option<u64>,
    /// Copies only the messages that a share token for this version shows.
    at_version: Option<u64>,
    /// With `at_version`: the share token's `fingerprint`, which ensures that the version still has the
    /// messages that were shared.
    fingerprint: Option<String>,
    /// With `at_version`: how much of each message to copy, as in a share token: `text` (the default),
    /// `messages` or `all`.
    #[schema(pattern = "^(text|messages|all)$")]
    see: Option<String>,
    /// A version of the source. The request fails with `409 erased` if the source was erased since.
    since: Option<u64>,
}

/// How windows are built.
#[derive(ToSchema)]
pub(crate) struct Policy {
    /// The rule that selects the messages. We recommend `auto`. The default is `last_n`.
    #[schema(pattern = "^(auto|last_n|skip_parts|strip_tool_results|manual|budget)$")]
    strategy: Option<String>,
    /// The strategy's options. Each has a default.
    config: Option<PolicyConfig>,
}

/// The options of a strategy. Fields that the strategy does not use are stored and ignored.
#[derive(ToSchema)]
pub(crate) struct PolicyConfig {
    /// The maximum number of messages in the window, which keeps the newest ones. The default is 400.
    #[schema(minimum = 1)]
    limit: Option<u64>,
    /// The maximum number of tokens in the window. The default is the token budget.
    #[schema(minimum = 1)]
    max_tokens: Option<u64>,
    /// For `skip_parts`: leave out parts whose type begins with one of these. `tool` and `reasoning` by
    /// default.
    skip_kinds: Option<Vec<SkipKind>>,
    /// A full window is cut down to this share of its limits. It then keeps its beginning for many turns,
    /// which preserves the prompt cache. The default is 0.3 for `auto`. Other strategies by default drop only
    /// what does not fit.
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
    /// An alternative place for the conversation's `trigger_ratio`, used if that is omitted.
    #[schema(exclusive_minimum = 0, maximum = 1)]
    trigger_ratio: Option<f64>,
}

/// A prefix of a part's type, such as `tool` or `reasoning`.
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

/// Removes entries of a graph's checkpoints and adds others, in one step.
#[derive(ToSchema)]
pub(crate) struct WriteCheckpoints {
    /// The `cursor` of your last read or write of checkpoints. Omit it only if the conversation has no
    /// entries.
    cursor: Option<String>,
    /// The entries to add. None by default.
    add: Option<Vec<NewCheckpointEntry>>,
    /// The keys of the entries to remove. The request is rejected if entries were added since `cursor`. None
    /// by default.
    remove: Option<Vec<String>>,
    /// Creates the conversation with these settings if it does not exist. By default, a missing conversation
    /// is a `404`.
    create: Option<Settings>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
}

#[derive(ToSchema)]
struct NewCheckpointEntry {
    /// Identifies the entry, in 16 hexadecimal digits. An existing entry with this key is replaced.
    #[schema(pattern = "^[0-9a-f]{16}$")]
    key: String,
    /// The entry's content, in base64.
    #[schema(min_length = 4)]
    data: String,
    /// If true, a read returns the data only if it names this entry in `keys`. False by default.
    lazy: Option<bool>,
    /// The ID of a message whose content this entry repeats. Redacting that message removes the entry. None
    /// by default.
    copy_of: Option<String>,
}
