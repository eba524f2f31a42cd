//! Plans summaries: whether one is due, which range it replaces, and how long it may be. No body is read.
//!
//! A plan is one step. It begins with the oldest part of the log and takes as much as a summariser can read.
//! Each step reduces the number of live messages or of summaries in force, so the sequence terminates.
//!
//! ```text
//! system  summary  user  reply  user  call  result  call  result  reply
//!         └───── whole turns ┘        └ finished rounds ┘
//!         end before a user message   begin after the task, once no older turn is left
//! ```
//!
//! `backlog` reads the log forwards and finds where a range may end. `check` protects clients that choose
//! their own ranges.

mod backlog;
mod check;
mod unanswered;

use serde::{Deserialize, Serialize};

use self::backlog::{Backlog, Boundary, End, Totals};
pub use self::check::{Harm, SummaryDraft, check_summary};
pub use self::unanswered::summary_end;
use super::planner::{Planned, Planner};
use super::view::View;
use super::{PlanError, ReasoningRule, WindowQuery};
use crate::messages::message::Location;
use crate::record::history::Log;
use crate::record::runs::{History, HistoryError};
use crate::{Conversation, ConversationId, Status};

/// A summary's target size is the room beside the system message and pinned messages, divided by this number.
const SUMMARY_SHARE: u64 = 8;
/// Bounds of a summary's target size. Every model can write the maximum in a single reply.
const SUMMARY_TOKENS_MIN: u64 = 24;
const SUMMARY_TOKENS_MAX: u64 = 4_096;
/// Tokens of a summary's message other than its text.
const FRAMING_TOKENS: u64 = 8;
/// Bounds of the size of a summary input.
pub const MIN_INPUT_TOKENS: u64 = 100;
pub const MAX_INPUT_TOKENS: u64 = 1_000_000;

/// What a client asks of a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CompactionQuery {
    /// Replaces the conversation's budget, as for a window.
    pub budget_tokens: Option<u64>,
    /// Maximum tokens of the newest messages that stay live. By default a third of the room.
    pub keep_tokens: Option<u64>,
    /// Maximum tokens of the summary input. By default the budget.
    pub input_tokens: Option<u64>,
    /// Tokens of the request's instructions and tools. See [`WindowQuery::reserved_tokens`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reserved_tokens: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reasoning: Option<ReasoningRule>,
    /// See [`WindowQuery::messages_only`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub messages_only: bool,
}

/// The next summary to write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompactionPlan {
    pub from_seq: u64,
    pub to_seq: u64,
    pub read_version: u64,
    /// A summary with at most this many tokens of text fits the window.
    pub max_tokens: u64,
    pub limits: SummaryInputLimits,
    /// What the summary input is made of, in order.
    pub sources: Vec<Source>,
}

/// Maximum number of tokens of a summary input and of its parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SummaryInputLimits {
    pub whole: u64,
    /// The limit for the arguments of one tool call, or for one result.
    pub tool: u64,
    pub task: u64,
}

/// A stored message that goes into a summary input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Source {
    /// For a message of a summary, the first seq of that summary.
    pub seq: u64,
    pub location: Location,
    pub kind: SourceKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SourceKind {
    Summary,
    /// The user message before a range of tool rounds. It is only context, and stays in the window.
    Task,
    Message,
}

/// What a window reports about summaries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SummaryStatus {
    /// Whether [`plan_compaction`] has a step.
    pub is_due: bool,
    /// The ranges of the summaries in force that do not fit the window.
    pub left_out: Vec<(u64, u64)>,
}

/// Plans the next summary. `None` if none is due.
pub fn plan_compaction(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    query: &CompactionQuery,
) -> Result<Option<CompactionPlan>, PlanError> {
    let view = View::current(Log::new(conversation, id, history));
    let CompactionQuery { budget_tokens, reserved_tokens, reasoning, messages_only, .. } = *query;
    let window =
        WindowQuery { budget_tokens, reserved_tokens, reasoning, messages_only, ..WindowQuery::default() };
    let planner = Planner::new(&view, window, u64::MAX)?;
    let window = planner.plan()?;
    let Some(compactor) = Compactor::new(&planner, &window, query) else { return Ok(None) };
    let backlog = Backlog::read(&compactor, false)?;
    Ok(compactor.step(&backlog).map(|step| compactor.plan(&backlog, &step)))
}

/// Whether a summary is due with the default sizes. Reads only as much of the log as it needs to decide.
pub(super) fn is_due(planner: &Planner<'_>, window: &Planned<'_>) -> Result<bool, HistoryError> {
    let Some(compactor) = Compactor::new(planner, window, &CompactionQuery::default()) else {
        return Ok(false);
    };
    match Backlog::read(&compactor, true) {
        Ok(backlog) => Ok(compactor.step(&backlog).is_some()),
        // A new fork has not copied its oldest records yet, and its window does not wait for them. Such a log
        // is long enough to summarise.
        Err(HistoryError::NotCopied) => Ok(true),
        Err(error) => Err(error),
    }
}

/// The sizes of a step, for a window that calls for a summary.
struct Compactor<'c> {
    planner: &'c Planner<'c>,
    window: &'c Planned<'c>,
    /// Whether the window has lost messages or summaries. Then even a small step is worth a model call.
    is_losing: bool,
    /// Tokens that the system message and pinned messages leave for the rest of a window.
    room: u64,
    /// Tokens that a summary should have.
    summary_tokens: u64,
    keep_tokens: u64,
    limits: SummaryInputLimits,
}

/// A range of the backlog's entries, and the tokens that its summary may have.
struct Step {
    /// The user message before the range, if the range is within a turn.
    task: Option<usize>,
    start: usize,
    end: usize,
    summary_tokens: u64,
}

impl<'c> Compactor<'c> {
    /// `None` if the window needs no summary, or has no room for one.
    fn new(planner: &'c Planner<'c>, window: &'c Planned<'c>, query: &CompactionQuery) -> Option<Self> {
        let selection = &window.parts.selection;
        let is_losing = selection.forced || selection.is_over_limit;
        let conversation = planner.view.log.conversation;
        let is_closed =
            conversation.status == Status::Tombstoned && planner.view.version == conversation.version;
        if is_closed || !(window.needs_compaction || is_losing) {
            return None;
        }
        let whole = selection.caps.tokens();
        let room = whole.saturating_sub(planner.pinned_tokens());
        if room < whole / 3 || room < 3 * SUMMARY_TOKENS_MIN {
            return None;
        }
        let summary_tokens = (room / SUMMARY_SHARE).clamp(SUMMARY_TOKENS_MIN, SUMMARY_TOKENS_MAX);
        let keep_tokens = query.keep_tokens.unwrap_or(room / 3).min(room - summary_tokens);
        let input = query.input_tokens.unwrap_or(selection.caps.budget);
        let input = input.clamp(MIN_INPUT_TOKENS, MAX_INPUT_TOKENS);
        let limits = SummaryInputLimits { whole: input, tool: (input / 16).max(32), task: input / 8 };
        Some(Compactor { planner, window, is_losing, room, summary_tokens, keep_tokens, limits })
    }

    /// The first seq of the newest messages that have at most `tokens`, and at most a third of the policy's
    /// `limit`. They do not reach back beyond a summary.
    fn kept_from(&self, tokens: u64) -> u64 {
        let parts = &self.window.parts;
        let most = usize::try_from(parts.selection.caps.limit / 3).unwrap_or(usize::MAX);
        let mut sum = 0;
        let kept = parts.turns.lines.iter().take(most).take_while(|line| {
            sum += u64::from(line.tokens);
            sum <= tokens && line.stretch == 0
        });
        kept.last().map_or(self.planner.view.last_seq + 1, |line| line.seq)
    }

    /// Whether summarising `range` is worthwhile. Unless `is_urgent`, the range must have more tokens than
    /// its summary may have.
    fn gains(&self, range: Totals, is_urgent: bool) -> bool {
        let is_large = |tokens: u64| tokens > self.summary_tokens;
        is_large(range.live_tokens)
            || is_urgent && (range.live > 0 || range.summaries > 1)
            || is_large(range.summary_tokens) && (range.summaries > 1 || range.left_out > 0)
    }

    /// Chooses the range: whole turns that fit the summary input, else rounds of one turn, else one turn that
    /// the summary input has to shorten.
    fn step(&self, backlog: &Backlog) -> Option<Step> {
        let is_urgent = self.is_losing || backlog.end == End::Full;
        let turns =
            || backlog.boundaries(Boundary::Turn, 0).filter(|end| self.gains(backlog.of(0, *end), is_urgent));
        let whole_turns = |end: usize| {
            let later = self.summaries_tokens(|from_seq| from_seq >= backlog.seq(end));
            self.sized(None, 0, end, later)
        };
        match turns().rfind(|end| backlog.of(0, *end).cost <= self.limits.whole) {
            Some(end) => whole_turns(end),
            None => self.rounds(backlog, is_urgent).or_else(|| whole_turns(turns().next()?)),
        }
    }

    /// A step within the last turn of the backlog.
    fn rounds(&self, backlog: &Backlog, is_urgent: bool) -> Option<Step> {
        let (task, start) = backlog.last_turn();
        let task_tokens = task.map_or(0, |task| backlog.of(task, start).live_tokens);
        let taken_tokens = task_tokens + 2 * self.summary_tokens;
        let kept_from = self.kept_from(self.keep_tokens.min(self.room.saturating_sub(taken_tokens)));
        let mut chosen = None;
        // A summary is sent as user text, so the model sees a new turn after it. The range must therefore end
        // where that turn begins with any reasoning that the model needs.
        let needed = &self.window.parts.selection.needed_reasoning;
        let may_begin = |seq: u64| needed.last().is_none_or(|first| seq <= *first) || needed.contains(&seq);
        for end in backlog.boundaries(Boundary::Round, start).filter(|end| may_begin(backlog.seq(*end))) {
            let range = backlog.of(start, end);
            if chosen.is_some() && range.cost + self.limits.task > self.limits.whole {
                break;
            }
            chosen = self.gains(range, is_urgent).then_some(end);
            if backlog.seq(end) >= kept_from {
                break;
            }
        }
        let end = chosen?;
        let is_outside = |seq| seq < backlog.seq(start) || seq >= backlog.seq(end);
        let reserved = if backlog.end == End::Log { self.summaries_tokens(is_outside) } else { 0 };
        self.sized(task, start, end, reserved)
    }

    /// Tokens of the summaries whose first seq satisfies `begins`. The sum is capped at the target size of
    /// one summary, because a later step shrinks larger summaries.
    fn summaries_tokens(&self, begins: impl Fn(u64) -> bool) -> u64 {
        let summaries = self.window.parts.summaries.iter().filter(|summary| begins(summary.from_seq));
        summaries.map(|summary| summary.tokens).sum::<u64>().min(self.summary_tokens)
    }

    /// Builds a step, and chooses the size of its summary. `None` if the newest messages leave too little
    /// room: a very short summary would lose details permanently, so the step waits for the next turn.
    fn sized(&self, task: Option<usize>, start: usize, end: usize, reserved: u64) -> Option<Step> {
        let free = self.window.parts.selection.room_for_summaries().saturating_sub(reserved);
        // The next summary input has this summary, and needs room for new messages too.
        let summary_tokens = self.summary_tokens.min(free).min(self.limits.whole / 3);
        (2 * free >= self.summary_tokens).then_some(Step { task, start, end, summary_tokens })
    }

    fn plan(&self, backlog: &Backlog, step: &Step) -> CompactionPlan {
        let task = step.task.into_iter().flat_map(|task| backlog.sources(task, step.start));
        let task = task.map(|source| Source { kind: SourceKind::Task, ..*source });
        CompactionPlan {
            from_seq: step.task.map_or(backlog.first_seq, |task| backlog.seq(task) + 1),
            to_seq: backlog.seq(step.end) - 1,
            read_version: self.planner.view.log.conversation.version(),
            max_tokens: step.summary_tokens - FRAMING_TOKENS,
            limits: self.limits,
            sources: task.chain(backlog.sources(step.start, step.end).iter().copied()).collect(),
        }
    }
}
