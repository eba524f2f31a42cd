//! Conversations and their settings.

use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::{IfReplying, QueueState};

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

macro_rules! list {
    ($name:ident { $conversations:ident }) => {
        #[derive(ToSchema)]
        pub(crate) struct $name {
            $conversations: Vec<Conversation>,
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
    };
}

list!(ConversationList { conversations });
list!(ContextList { contexts });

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
