//! Windows, and reports of rejected requests.

use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::api::error::body::Range;

/// Describes a model call apart from its messages, so that the window fits beside the rest. The server counts
/// the tokens and cache breakpoints of these fields. It adds only `instructions` to the request, and only in
/// a begin or with `with_instructions`.
#[derive(ToSchema)]
pub(crate) struct ModelCall {
    /// The model's name, which selects the token estimator and the rules for the request. Without a known
    /// name, the node's estimator is used.
    model: Option<String>,
    /// For a `model` that is an alias: its family, such as `claude`, or the real model's name. By default, it
    /// is derived from `model`.
    family: Option<String>,
    /// Whether the model reads the unsigned reasoning of earlier turns: `read` or `dropped`. By default, it
    /// is derived from `model`.
    old_reasoning: Option<String>,
    /// The size of the model's context. The conversation's budget by default.
    #[schema(minimum = 1, maximum = 9_007_199_254_740_991_u64)]
    context_tokens: Option<u64>,
    /// The tokens to keep free for the model's output. The default is a quarter of the context, and at most
    /// 4,096.
    output_tokens: Option<u64>,
    /// A system prompt that is not in the log: a string, or a provider's blocks. None by default.
    instructions: Option<Value>,
    /// The tool definitions, in any provider's format. None by default.
    tools: Option<Value>,
    /// The tool choice, as you pass it to the provider. None by default.
    tool_choice: Option<Value>,
    /// The JSON schema of structured output. None by default.
    output_schema: Option<Value>,
}

/// A request that a provider has rejected as too long.
#[derive(ToSchema)]
pub(crate) struct OverflowReport {
    /// The `receipt` that was returned with the rejected request.
    receipt: String,
    /// The provider's error message or object. Nothing is recorded unless it says that the request was too
    /// long.
    error: Option<Value>,
    /// The request's tokens as the provider counted them. By default, they are read from `error`.
    #[schema(minimum = 1)]
    input_tokens: Option<u64>,
    /// The provider's token limit. By default, it is read from `error`.
    #[schema(minimum = 1)]
    context_tokens: Option<u64>,
    /// The tokens of messages that you added to the request after its window, such as model calls that are
    /// not stored yet. The default is 0.
    added_tokens: Option<u32>,
    /// The request fails with `409 conflict` unless the conversation is at this version. Not checked by
    /// default.
    if_version: Option<u64>,
}

/// Reports that a model call has failed (`error`), or that its retry has worked (`succeeded`). With `reset`,
/// it undoes the effects of earlier reports instead.
#[derive(ToSchema)]
pub(crate) struct RecoveryReport {
    /// The `receipt` that was returned with the request of this model call. Required unless `reset` is true.
    receipt: Option<String>,
    /// Ends all fallback steps, and lifts all limits that overflows have set. False by default.
    reset: Option<bool>,
    /// The provider's message or error object.
    error: Option<Value>,
    /// The HTTP status of the provider's response. Omit it for an error inside a stream.
    status: Option<u16>,
    /// Reports that the provider has accepted the request. False by default.
    succeeded: Option<bool>,
    /// Reports that you are about to send a probe: a request that tests whether the fallback is still needed.
    /// If the response contains `retry`, skip the probe, and read the window again with that value. False by
    /// default.
    announce: Option<bool>,
    /// Whether a rejected request may be retried in a simpler form. If false, only a request that was too
    /// long is retried. True by default.
    fallback: Option<bool>,
    /// The tokens of messages that you added to the request after its window, such as model calls that are
    /// not stored yet. The default is 0.
    added_tokens: Option<u32>,
}

/// What to send to a model: `messages`, or with `format` a `request`.
#[derive(ToSchema)]
pub(crate) struct Window {
    /// The conversation's version.
    version: u64,
    /// The window's messages in their stored form. Absent if you read with `format`.
    messages: Option<Vec<WindowMessage>>,
    /// Tokens of the whole window. Never more than its budget.
    used_tokens: u64,
    /// For `POST`: the tokens that remain for messages beside the instructions, tools and output.
    budget_tokens: Option<u64>,
    /// For `POST`: the tokens of the instructions, tools and output schema.
    reserved_tokens: Option<u64>,
    /// For `POST`: an estimate of all input that the provider will bill.
    input_tokens: Option<u64>,
    /// Identifies this request. Store it with the reply, as `metadata.window.receipt`.
    receipt: Option<String>,
    /// Present if a provider's rejection caused the window's last cut: `overflow`, or the fallback step
    /// `half`.
    cut_by: Option<String>,
    /// The value to pass as `delta` in the next read. Present only if this read had `delta`.
    next_delta: Option<String>,
    /// True if the named model rejects signed reasoning once anything before it has changed.
    binds_reasoning: Option<bool>,
    truncation: Option<Truncation>,
    /// The tokens of recent reasoning that was sent but not billed, so the model probably ignores it. Pass
    /// `old_reasoning=dropped` to free that space.
    unread_reasoning_tokens: Option<u64>,
    /// The step of the fallback that has changed this window: `strict`, `clean`, `files`, `text`, `half` or
    /// `uncached`.
    fallback: Option<String>,
    /// True while the fallback step `uncached` applies. If you build the request yourself, add no cache
    /// breakpoints then.
    uncached: Option<bool>,
    /// True if this window leaves out the active fallback steps, to test whether they are still needed.
    /// Storing a reply to it ends those steps.
    probe: Option<bool>,
    /// The family of the named model, such as `claude`, if it is known.
    family: Option<String>,
    /// Whether the model's provider requires a user message first. Present with `family`, or if true. A
    /// `request` already meets this rule.
    needs_opening: Option<bool>,
    /// The order of roles that the model requires: `joined`, `one_system` or `alternating`. A `request`
    /// already meets this rule.
    roles: Option<String>,
    /// Whether the window is fuller than `trigger_ratio`, or the budget has forced something out. Prefer
    /// `compaction_due`, which is true only if a summary would help.
    needs_compaction: bool,
    /// Whether a summary is due. `GET .../compaction` then returns its plan.
    compaction_due: bool,
    /// The ranges of the log that the window covers, as messages or as summaries. Absent if you read with
    /// `format`.
    segments: Option<Vec<Segment>>,
    /// Without `format`: a message that must be in the window, but does not fit into the budget.
    over_budget: Option<OverBudget>,
    /// With `format`: the request, which the provider's SDK takes as it is.
    request: Option<Map<String, Value>>,
    /// With `format`: a cache breakpoint to add at the end of your instructions, if the provider's limit
    /// allows another one.
    instructions_breakpoint: Option<Map<String, Value>>,
    /// With `format`: the seq of the first message after everything that was left out.
    cut_seq: Option<u64>,
    /// With `format`: the version of the window's last cut. While it stays the same, each request only
    /// extends the previous one.
    cut_version: Option<u64>,
    /// With `explain=true`: the ranges of the log that are not in the window, and why.
    left_out: Option<Vec<LeftOut>>,
    /// How many things were left out of messages or changed in them. `explain=true` lists them in `notes`.
    /// Absent if there are none.
    omitted: Option<u64>,
    /// With `explain=true`: what was left out or changed, by message.
    notes: Option<Vec<RequestNote>>,
}

/// Evidence that the model's server silently cuts requests: they keep growing, but the billed input does not.
#[derive(ToSchema)]
pub(crate) struct Truncation {
    /// The tokens of the request that led to the newest reply.
    sent_tokens: u64,
    billed_tokens: u64,
    /// The likely context size of the model's server.
    context_tokens: u64,
}

/// A message that must be in the window, but does not fit into the budget.
#[derive(ToSchema)]
pub(crate) struct OverBudget {
    /// The message's position in the log, counted from 1.
    seq: u64,
    /// The number of tokens in the message.
    token_count: u64,
}

#[derive(ToSchema)]
pub(crate) struct RequestNote {
    /// The message's position in the log, counted from 1.
    seq: u64,
    text: String,
}

/// A message of a window. It comes from the log or from a summary.
#[derive(ToSchema)]
pub(crate) struct WindowMessage {
    /// The message's position in the log, counted from 1.
    seq: u64,
    /// For a message of a summary: the last seq that the summary covers. `seq` is the first.
    #[schema(nullable = false)]
    to_seq: Option<u64>,
    role: String,
    parts: Vec<Map<String, Value>>,
    metadata: Map<String, Value>,
    /// The number of tokens in the message.
    #[schema(maximum = 4_294_967_295_u64)]
    token_count: u64,
    /// When the server stored the message.
    #[schema(format = DateTime)]
    inserted_at: String,
}

/// A range of the log that the window covers.
#[derive(ToSchema)]
pub(crate) struct Segment {
    r#type: SegmentType,
    /// The first seq of the range.
    from_seq: u64,
    /// The last seq of the range, inclusive.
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
    /// The first seq of the range.
    from_seq: u64,
    /// The last seq of the range, inclusive.
    to_seq: u64,
    reason: String,
    /// The summaries in this range. They are stored, but do not fit the window.
    #[schema(nullable = false)]
    summaries: Option<Vec<Range>>,
}
