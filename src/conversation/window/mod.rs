//! Windows: the messages that a model is shown, within a token budget. This only plans them. No body is read.
//!
//! A window depends on the log, the summaries and the settings as of one version, and on the requested
//! budget. It is cut between turns, so that it begins with a user message. Within the newest turn it
//! is cut between rounds. See `turns` for what these are, `select` for what is taken first when there is
//! little room, and `edits` for what is shown of a message.
//!
//! - The system message that begins the log stays, whatever the policy. So do [`pinned`] messages.
//! - Everything counts towards the budget. Summaries do not count towards a policy's `limit`, but the leading
//!   system message does.
//! - A summary is shown whole or not at all.
//! - Rounds that cannot fit the budget are shortened, see [`oversized`].
//! - [`auto`] and [`stable_prefix`] find cuts that keep the beginning of a window for many turns.
//! - After the fallback's `half`, an agent's window has a [`kept_cut`].
//! - Signed [`reasoning`] stays while the [`prefix`] before it is unchanged.
//! - Unsigned reasoning takes no room once the model has [dropped](dropped_reasoning) it.
//! - `max_tokens` is a preference of the policy. Messages that it leaves out do not make compaction
//!   necessary.
//! - With `"pairing": "off"`, a window is the newest messages that fit, by `first_rules`.

mod assemble;
mod auto;
mod billed_inputs;
mod changed_by;
mod compaction;
mod discounts;
mod dropped_reasoning;
mod edits;
mod first_rules;
mod folds;
mod kept_cut;
pub(crate) mod manifest;
mod oversized;
mod pinned;
mod planner;
mod prefix;
mod reasoning;
mod regular;
pub(crate) mod render;
mod rules;
mod select;
mod selection;
mod stable_prefix;
mod stall;
mod summaries;
mod turns;
mod view;

use serde::{Deserialize, Serialize};

pub use self::auto::Learned;
pub use self::changed_by::ChangedBy;
pub use self::compaction::{
    CompactionPlan, CompactionQuery, Harm, MAX_INPUT_TOKENS, MIN_INPUT_TOKENS, Source, SourceKind,
    SummaryDraft, SummaryInputLimits, SummaryStatus, check_summary, plan_compaction, summary_end,
};
pub use self::dropped_reasoning::newest_user_message;
pub use self::edits::MADE_UP_TOKENS;
pub use self::folds::folded;
use self::kept_cut::Floor;
pub use self::kept_cut::KeptCut;
pub(super) use self::pinned::pinned_task;
use self::planner::Planner;
pub use self::prefix::marker_tokens;
pub use self::reasoning::ReasoningRule;
#[cfg(test)]
pub(super) use self::selection::SKIPPED_MAX;
pub use self::stall::{BILLED_PERCENT_MAX, STALLED_REPLIES_MIN, Stall};
use self::view::View;
use super::messages::hints::Receipt;
use super::messages::message::Location;
use super::messages::side::Side;
use super::record::history::Log;
use super::record::runs::{History, HistoryError};
use super::{Conversation, ConversationId};

/// An overflow with this limit is a *reset*: it cancels all earlier overflow limits and fallback steps.
pub const NO_LIMIT: u64 = (1 << 53) - 1;

/// Which window is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WindowQuery {
    /// Replaces the conversation's budget. It may be larger or smaller.
    pub budget_tokens: Option<u64>,
    /// Plans the window as it was at this version. `None`: the current one.
    pub at_version: Option<u64>,
    /// Also list what is left out, and why.
    pub explain: bool,
    /// The window is made into a request. Interrupted calls stay, so that the request can say so, and the
    /// plan has a `cut`.
    #[serde(default)]
    pub for_request: bool,
    /// Interrupted calls stay even if the window is not made into a request. The client adds their results.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_interrupted: bool,
    /// The request is for OpenAI Responses, which reads only the first rows of a CSV in an `input_file`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub for_responses: bool,
    /// Set if the client's budget is for the whole request: the tokens of the instructions and tools.
    /// `budget_tokens` is then the remainder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_tokens: Option<u64>,
    /// A digest of what the model reads before the window, such as its instructions and tools.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preamble: Option<u64>,
    /// The named model's rule for signed reasoning, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reasoning: Option<ReasoningRule>,
    /// Whether the model has the recall tool. Markers and placeholders then name it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub names_recall: bool,
    /// The budget covers only the messages, and says nothing about the model's context. So billed inputs take
    /// none of it, and the newest user message is never shortened, since the model might read it whole.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub messages_only: bool,
    /// An earlier request whose omissions this window keeps. Only [`plan_served_window`] uses this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_cut: Option<KeptCut>,
}

/// Why a window cannot be planned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("version {requested} lies in the future (current {current})")]
    VersionInFuture { requested: u64, current: u64 },
    #[error("the window has more than {max} live messages")]
    TooManyMessages { max: u64 },
    #[error(transparent)]
    History(#[from] HistoryError),
}

/// A window. Its messages are in the order in which a model reads them.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct WindowPlan {
    /// The version as of which the window is planned.
    pub version: u64,
    /// Tokens of all `messages`. Never more than the budget.
    pub used_tokens: u64,
    /// Whether the window has more than `trigger_ratio` × `token_budget` tokens, or the budget keeps
    /// something out.
    pub needs_compaction: bool,
    /// A message that must be in the window, but does not fit the budget: a pinned one, the newest user
    /// message, the leading system message, or the largest one of a round that the model has to continue.
    /// For a request, also the reply that ends the log, since the model would otherwise answer the same
    /// message again.
    pub over_budget: Option<OverBudget>,
    /// Where the window was last cut. Only known for requests, and for windows with signed reasoning.
    pub cut: Option<Cut>,
    /// Whether the limit of an overflow was in force at the last cut.
    pub is_cut_by_overflow: bool,
    pub segments: Vec<Segment>,
    pub messages: Vec<PlannedMessage>,
    /// Sorted by position. Empty unless `explain` was asked for. Then every seq is in a summary segment, in
    /// `messages` or here.
    pub left_out: Vec<LeftOut>,
    /// Sorted by seq.
    pub shortened: Vec<Shortened>,
    /// The files of the task that have become placeholders, sorted by seq. They are in `shortened` too.
    pub replaced_files: Vec<Shortened>,
    /// The old results that a cut has shortened to a few words, sorted by seq.
    pub cleared: Vec<Shortened>,
    /// The seq before which the cut has cleared results.
    pub cleared_before: u64,
    /// The seqs of the messages whose bodies must lose their unsigned reasoning, sorted.
    pub without_reasoning: Vec<u64>,
    /// The recent calls whose billed input has hardly grown. Only known for a served window.
    pub stall: Option<Stall>,
    /// For requests: the seqs of the messages that were edited in place or lack parts, sorted.
    pub changed: Vec<u64>,
    /// The newest message at the last [reset](NO_LIMIT), if that concerns this window. Otherwise 0.
    pub reset_after: u64,
    /// The seqs of the pinned messages, sorted.
    pub pinned: Vec<u64>,
    pub learned: Learned,
    /// What a reply records about this window. `None` with `"pairing": "off"`.
    pub receipt: Option<Receipt>,
    /// The policy's `cut_to`, for limits that are applied after planning.
    pub cut_to: Option<f64>,
    /// For requests: whether the policy removes tool calls from finished rounds. `removes_files` is the same
    /// for files. A message may have calls or files outside its parts, where edits do not apply.
    pub removes_calls: bool,
    pub removes_files: bool,
    /// For requests: how many more tokens the budget, the policy and an overflow allow.
    pub spare_tokens: u64,
    /// Whether the policy asks for cache breakpoints in requests.
    pub adds_breakpoints: bool,
}

/// A part of which a window shows only the beginning and the end, or for a file a placeholder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shortened {
    pub seq: u64,
    /// Its position among the parts of the stored message.
    pub part: u32,
    /// The tokens that it keeps.
    pub tokens: u32,
    /// The tokens that it has in the log.
    pub whole: u32,
}

impl Shortened {
    /// The entries of `all`, which is sorted by seq, that belong to `message`. A summary has none, even if
    /// its seq equals the task's.
    pub fn of_message<'a>(all: &'a [Shortened], message: &PlannedMessage) -> &'a [Shortened] {
        let seq = if message.to_seq.is_none() { message.seq } else { 0 };
        let rest = &all[all.partition_point(|part| part.seq < seq)..];
        &rest[..rest.partition_point(|part| part.seq == seq)]
    }
}

impl WindowPlan {
    /// The seq of the oldest message that the window shows, apart from summaries, pinned messages and the
    /// leading system message. If there is none, the seq after the last message.
    fn first_shown(&self, conversation: &Conversation, system_seq: Option<u64>) -> u64 {
        let kept_apart = |seq: u64| Some(seq) == system_seq || self.pinned.binary_search(&seq).is_ok();
        let own = self.messages.iter().filter(|message| message.to_seq.is_none() && !kept_apart(message.seq));
        own.map(|message| message.seq).min().unwrap_or(conversation.last_seq + 1)
    }
}

/// A message that must be in the window, but does not fit the budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OverBudget {
    pub seq: u64,
    pub token_count: u32,
    /// The budget as of the version of the window.
    pub budget_tokens: u64,
}

/// The seq from which the window shows the log without gaps, and the version since which that has been so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cut {
    /// The first message after everything that is left out.
    pub seq: u64,
    /// Since this version, nothing that was shown has been removed or changed.
    pub version: u64,
    /// The newest message that still has signed reasoning although the messages before it have changed, or 0.
    /// This occurs only in a turn that the model has to continue.
    pub rebound: u64,
}

/// A range of the log that the window shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(from = "SentSegment", into = "SentSegment")]
pub enum Segment {
    /// Shown by the replacement of a compaction.
    Summary { from_seq: u64, to_seq: u64 },
    /// Shown by its own messages. Messages of which nothing is left do not end the range.
    Live { from_seq: u64, to_seq: u64 },
}

/// A [`Segment`] as nodes exchange it.
#[derive(Serialize, Deserialize)]
struct SentSegment {
    is_summary: bool,
    from_seq: u64,
    to_seq: u64,
}

impl From<Segment> for SentSegment {
    fn from(segment: Segment) -> Self {
        let (Segment::Summary { from_seq, to_seq } | Segment::Live { from_seq, to_seq }) = segment;
        Self { is_summary: matches!(segment, Segment::Summary { .. }), from_seq, to_seq }
    }
}

impl From<SentSegment> for Segment {
    fn from(SentSegment { is_summary, from_seq, to_seq }: SentSegment) -> Self {
        if is_summary { Self::Summary { from_seq, to_seq } } else { Self::Live { from_seq, to_seq } }
    }
}

/// A message of a window.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedMessage {
    /// The message's own seq. For a marker or a message of a summary, the first seq that it stands for.
    pub seq: u64,
    /// For a marker or a message of a summary, the last seq that it stands for. Otherwise `None`.
    pub to_seq: Option<u64>,
    pub location: Location,
    /// Tokens after the edit.
    pub token_count: u32,
    pub inserted_at_ms: u64,
    pub edit: Edit,
}

/// How a stored body is changed before it is shown.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Edit {
    #[default]
    Whole,
    /// See [`render_edited`](super::render_edited).
    Parts {
        /// One for each part of the message, in order.
        parts: Box<[PartEdit]>,
        /// The call of each result that becomes text, in order.
        calls: Box<[CallPosition]>,
    },
    /// There is no stored body. The message tells the model that a cut has left out others here.
    Marker,
}

impl Edit {
    /// The calls whose bodies are needed to render this message, in order.
    pub fn calls(&self) -> &[CallPosition] {
        match self {
            Edit::Whole | Edit::Marker => &[],
            Edit::Parts { calls, .. } => calls,
        }
    }
}

/// What happens to a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartEdit {
    Keep,
    Drop,
    /// A call becomes a text that names the tool.
    Marker,
    /// A result becomes a text with the name of the tool and the result.
    Text,
}

/// Where the call of a result is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallPosition {
    pub seq: u64,
    /// Its position among the parts of its message.
    pub part: u32,
    pub location: Location,
}

/// Consecutive messages that are left out for the same reason, as a whole or in part.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeftOut {
    pub from_seq: u64,
    pub to_seq: u64,
    pub reason: Reason,
}

/// Why something is left out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reason {
    /// Older than the newest `limit` messages.
    OverLimit,
    /// Older than what fits into the policy's `max_tokens`.
    OverMaxTokens,
    /// Older than what fits into the budget.
    OverBudget,
    /// Larger than the budget, alone or together with the messages that it cannot be separated from.
    ExceedsBudget,
    /// Nothing is left that a model could be shown. The message is empty, all its parts are of skipped kinds,
    /// or its calls were interrupted.
    MessageSkipped,
    /// Some parts of the message are of skipped kinds, or are interrupted calls. The other parts are in the
    /// window.
    PartsSkipped,
    /// A tool call whose result was compacted away.
    ResultCompacted,
    /// Rewound by a client, or compacted into nothing.
    #[serde(rename = "TakenBack")]
    Rewound,
    /// The messages are in the window, but a cut has cleared their tool results.
    ResultsCleared,
}

impl Reason {
    pub const ALL: [Reason; 9] = [
        Reason::OverLimit,
        Reason::OverMaxTokens,
        Reason::OverBudget,
        Reason::ExceedsBudget,
        Reason::MessageSkipped,
        Reason::PartsSkipped,
        Reason::ResultCompacted,
        Reason::Rewound,
        Reason::ResultsCleared,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Reason::OverLimit => "over_limit",
            Reason::OverMaxTokens => "over_max_tokens",
            Reason::OverBudget => "over_budget",
            Reason::ExceedsBudget => "exceeds_budget",
            Reason::MessageSkipped => "message_skipped",
            Reason::PartsSkipped => "parts_skipped",
            Reason::ResultCompacted => "result_compacted",
            Reason::Rewound => "taken_back",
            Reason::ResultsCleared => "results_cleared",
        }
    }
}

/// Plans the window of a conversation. Rejects it once it has more than `messages_max` live messages, without
/// reading further.
pub fn plan_window(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    query: &WindowQuery,
    messages_max: u64,
) -> Result<WindowPlan, PlanError> {
    let view = View::at(query.at_version, Log::new(conversation, id, history))?;
    Ok(Planner::new(&view, *query, messages_max)?.window(false)?.0)
}

/// Plans a window for a response, and reports on its summaries. `changed_by` is the last change that the
/// caller makes to the bodies of older messages. The cut and signed reasoning take that change into account.
pub fn plan_served_window(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    query: &WindowQuery,
    messages_max: u64,
    changed_by: ChangedBy,
) -> Result<(WindowPlan, SummaryStatus), PlanError> {
    let view = View::at(query.at_version, Log::new(conversation, id, history))?;
    let mut planner = Planner::new(&view, *query, messages_max)?;
    planner.changed_by = changed_by;
    planner.floor = Floor::of(&view, query, messages_max)?;
    let (mut plan, is_due) = planner.window(true)?;
    plan.stall = stall::find(&plan, view.log, query.reserved_tokens.unwrap_or(0))?;
    let explained = if query.explain { &view.summaries[..] } else { &[] };
    let left_out = explained.iter().filter(|summary| !summary.is_gap());
    let left_out = left_out.map(|summary| (summary.from_seq, summary.to_seq));
    let left_out = left_out
        .filter(|&(from_seq, to_seq)| !plan.segments.contains(&Segment::Summary { from_seq, to_seq }));
    let status = SummaryStatus { is_due, left_out: left_out.collect() };
    Ok((plan, status))
}

/// The seqs and bodies of the assistant's newest messages as of a version, the newest first. Only the end of
/// the log is searched.
pub fn newest_replies(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    at_version: Option<u64>,
) -> Result<Vec<(u64, Location)>, PlanError> {
    const SEARCHED_MAX: usize = 32;
    let view = View::at(at_version, Log::new(conversation, id, history))?;
    let mut events = view.log.events();
    let live = |seq: u64| Some(view.live_at_or_below(seq)).filter(|seq| *seq > 0);
    let mut replies = Vec::new();
    for seq in std::iter::successors(live(view.last_seq), |seq| live(seq - 1)).take(SEARCHED_MAX) {
        let meta = match events.get(seq) {
            Err(HistoryError::NotCopied) => break,
            meta => meta?,
        };
        if meta.side() == Some(Side::Assistant) {
            replies.push((seq, meta.location));
        }
    }
    Ok(replies)
}

/// The first message after everything that these segments leave out.
fn cut_seq(segments: &[Segment], last_seq: u64) -> u64 {
    match segments.last() {
        Some(Segment::Live { from_seq, .. }) => *from_seq,
        Some(Segment::Summary { to_seq, .. }) => to_seq + 1,
        None => last_seq + 1,
    }
}

/// Seq of the oldest live message in the current window. Pinned messages and the leading system message do
/// not count. With `by_first_rules`, the window is planned as the first release planned it.
pub(super) fn first_shown(log: Log<'_>, by_first_rules: bool) -> Result<u64, HistoryError> {
    let Log { conversation, id, history } = log;
    let query = WindowQuery::default();
    let messages_max = u64::MAX;
    let (plan, system_seq) = if by_first_rules {
        let plan = first_rules::plan(&View::current(log), &query, messages_max);
        (plan, conversation.leading_system.as_ref().map(|_| 1))
    } else {
        (plan_window(conversation, id, history, &query, messages_max), leading_system_seq(log)?)
    };
    match plan {
        Ok(plan) => Ok(plan.first_shown(conversation, system_seq)),
        Err(PlanError::History(error)) => Err(error),
        Err(PlanError::VersionInFuture { .. } | PlanError::TooManyMessages { .. }) => {
            unreachable!("the window as it is now, whatever its size")
        }
    }
}

/// Seq of the system message that begins the transcript, unless a summary replaces it.
pub(super) fn leading_system_seq(log: Log<'_>) -> Result<Option<u64>, HistoryError> {
    Ok(View::current(log).leading_system()?.map(|(seq, _)| seq))
}

/// Tokens of the window as of a version, and whether it needs compaction. The same as in [`plan_window`], but
/// without putting the window together and without a limit of messages.
pub fn plan_usage(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    at_version: u64,
) -> Result<(u64, bool), PlanError> {
    let view = View::at(Some(at_version), Log::new(conversation, id, history))?;
    if !view.settings.policy.pairing() {
        return first_rules::usage(&view);
    }
    let planner = Planner::new(&view, WindowQuery::default(), u64::MAX)?;
    let planned = planner.plan()?;
    Ok((planned.parts.selection.taken.tokens, planned.needs_compaction))
}
