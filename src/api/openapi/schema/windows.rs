//! Windows, and reports of rejected requests.

use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::Part;
use crate::api::error::body::Range;

/// The call of a model without its messages. Its tokens and cache breakpoints are only counted.
#[derive(ToSchema)]
pub(crate) struct ModelCall {
    /// Selects the estimator. An unknown name selects the node's.
    model: Option<String>,
    /// The family of a `model` whose name does not show it, or the name of the model behind it.
    family: Option<String>,
    /// `read` or `dropped`: what the model does with the unsigned reasoning of earlier turns.
    old_reasoning: Option<String>,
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
    /// True before a probe is sent. If the response has a `retry`, skip the probe and read with that.
    announce: Option<bool>,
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
    /// Recent reasoning that the billed input lacks. With `old_reasoning=dropped`, it would take no room.
    unread_reasoning_tokens: Option<u64>,
    /// The step of the fallback that has changed this window: `strict`, `clean`, `files`, `text`, `half` or
    /// `uncached`.
    fallback: Option<String>,
    /// True while the step `uncached` applies. Without `format`, add no cache breakpoints of your own then.
    uncached: Option<bool>,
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
