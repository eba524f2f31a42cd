//! Windows: the messages that a model is shown, within a token budget. This only plans them. No body is read.
//!
//! A window depends on the log, the summaries and the settings as of one version, and on the requested
//! budget. It is cut between turns, so that it begins with a user message. Within the newest turn it
//! is cut between rounds. See `turns` for what these are, `select` for what is taken first when there is
//! little room, and `edits` for what is shown of a message.
//!
//! - The system message that begins the log stays, whatever the policy.
//! - Everything counts towards the budget. Summaries do not count towards a policy's `limit`, but the leading
//!   system message does.
//! - A summary is shown whole or not at all.
//! - Tool results that cannot fit the budget are shortened, see `oversized`.
//! - `max_tokens` is a wish of the policy. What it leaves out does not call for compaction.
//! - With `"pairing": "off"`, a window is the newest messages that fit, by `first_rules`.

mod assemble;
mod compaction;
mod edits;
mod first_rules;
mod oversized;
mod regular;
pub(crate) mod render;
mod rules;
mod select;
mod selection;
mod stable_prefix;
mod summaries;
mod turns;
mod view;

use serde::{Deserialize, Serialize};

use self::assemble::{WindowParts, assemble};
pub use self::compaction::{
    CompactionPlan, CompactionQuery, Harm, MAX_INPUT_TOKENS, MIN_INPUT_TOKENS, Source, SourceKind,
    SummaryDraft, SummaryStatus, TranscriptLimits, check_summary, plan_compaction,
};
use self::edits::Editor;
pub use self::edits::MADE_UP_TOKENS;
use self::oversized::{Room, Shortener};
use self::rules::Rules;
use self::select::Selector;
#[cfg(test)]
pub(super) use self::selection::SKIPPED_MAX;
use self::selection::{Caps, Choice, Selection, Size};
use self::stable_prefix::{StableBounds, StableCut};
use self::summaries::{PlannedSummary, plan_summaries};
use self::turns::Turns;
use self::view::View;
use super::messages::message::{Location, MessageMeta, StoredPart, ToolLink};
use super::messages::side::Side;
use super::record::history::Events;
use super::record::log::version_of_event;
use super::record::runs::{History, HistoryError};
use super::{Conversation, ConversationId};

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
#[derive(Clone, PartialEq, Debug)]
pub struct WindowPlan {
    /// The version as of which the window is planned.
    pub version: u64,
    /// Tokens of all `messages`. Never more than the budget.
    pub used_tokens: u64,
    /// Whether the window has more than `trigger_ratio` × `token_budget` tokens, or the budget keeps
    /// something out.
    pub needs_compaction: bool,
    /// A message that must be in the window, but does not fit the budget: the newest user message, the
    /// leading system message, or the largest one of a round that the model has to continue. In a request
    /// also the reply that ends the log, since the model would be asked the same again.
    pub over_budget: Option<OverBudget>,
    /// Only for requests, and for windows with signed reasoning.
    pub cut: Option<Cut>,
    pub segments: Vec<Segment>,
    pub messages: Vec<PlannedMessage>,
    /// Sorted by position. Empty unless `explain` was asked for. Then every seq is in a summary segment, in
    /// `messages` or here.
    pub left_out: Vec<LeftOut>,
    /// Sorted by seq.
    pub shortened: Vec<Shortened>,
    /// The policy's `cut_to`, for limits that are applied after planning.
    pub cut_to: Option<f64>,
}

/// A tool result of which a window shows only the beginning and the end.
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

impl WindowPlan {
    /// The shortened results in one of its messages.
    pub fn shortened_in(&self, message: &PlannedMessage) -> &[Shortened] {
        let from = self.shortened.partition_point(|result| result.seq < message.seq);
        let rest = &self.shortened[from..];
        &rest[..rest.partition_point(|result| result.seq == message.seq)]
    }

    /// See [`first_shown`]. If there is no such message, the seq after the last one.
    fn first_shown(&self, conversation: &Conversation) -> u64 {
        let kept_apart = |seq: u64| seq == 1 && conversation.leading_system.is_some();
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

/// From where on the window shows the log without gaps, and since when.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cut {
    /// The first message after everything that is left out.
    pub seq: u64,
    /// Since this version, nothing that was shown has been removed or changed.
    pub version: u64,
    /// Signed reasoning that is left up to this message is bound to messages that have changed. Only a turn
    /// that the model has to continue has some. 0 if there is none.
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
    /// The message's own seq. For a message of a summary, the first seq of that summary.
    pub seq: u64,
    /// The last seq of the summary. `None` if the message is not from a summary.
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
}

impl Edit {
    /// The calls whose bodies are needed to render this message, in order.
    pub fn calls(&self) -> &[CallPosition] {
        match self {
            Edit::Whole => &[],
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
    // Version 0.1.0 has a reason of its own for tool results whose call was compacted away.
    #[serde(alias = "CallCompacted")]
    MessageSkipped,
    /// Some parts are left out for one of these reasons. The others are in the window.
    PartsSkipped,
    /// A tool call whose result was compacted away.
    ResultCompacted,
    /// Rewound by a client, or compacted into nothing.
    #[serde(rename = "TakenBack")]
    Rewound,
}

impl Reason {
    pub const ALL: [Reason; 8] = [
        Reason::OverLimit,
        Reason::OverMaxTokens,
        Reason::OverBudget,
        Reason::ExceedsBudget,
        Reason::MessageSkipped,
        Reason::PartsSkipped,
        Reason::ResultCompacted,
        Reason::Rewound,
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
        }
    }
}

/// Most messages for which memory is reserved in advance.
const EXPECTED_MAX: u64 = 512;

/// Plans the window of a conversation. Rejects it once it has more than `messages_max` live messages, without
/// reading further.
pub fn plan_window(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    query: &WindowQuery,
    messages_max: u64,
) -> Result<WindowPlan, PlanError> {
    let view = View::at(query.at_version, conversation, id, history)?;
    let planner = Planner { view: &view, conversation, id, history, changed_by: 0 };
    Ok(planner.window(query, messages_max, false)?.0)
}

/// As [`plan_window`], with what a client is told about summaries. If the caller changes the bodies of older
/// messages because of the message at `changed_by`, the cut and signed reasoning take that into account.
pub fn plan_served_window(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    query: &WindowQuery,
    messages_max: u64,
    changed_by: u64,
) -> Result<(WindowPlan, SummaryStatus), PlanError> {
    let view = View::at(query.at_version, conversation, id, history)?;
    let planner = Planner { view: &view, conversation, id, history, changed_by };
    let (plan, is_due) = planner.window(query, messages_max, true)?;
    let explained = if query.explain { &view.summaries[..] } else { &[] };
    let left_out = explained.iter().filter(|summary| !summary.is_rewound());
    let left_out = left_out.map(|summary| (summary.from_seq, summary.to_seq));
    let left_out = left_out
        .filter(|&(from_seq, to_seq)| !plan.segments.contains(&Segment::Summary { from_seq, to_seq }));
    let status = SummaryStatus { is_due, left_out: left_out.collect() };
    Ok((plan, status))
}

/// The first message after everything that these segments leave out.
fn cut_seq(segments: &[Segment], last_seq: u64) -> u64 {
    match segments.last() {
        Some(Segment::Live { from_seq, .. }) => *from_seq,
        Some(Segment::Summary { to_seq, .. }) => to_seq + 1,
        None => last_seq + 1,
    }
}

/// Seq of the oldest message that the current window shows itself, not by a summary. The leading system
/// message does not count. `by_first_rules`: in the window as the first release planned it.
pub(super) fn first_shown(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    by_first_rules: bool,
) -> Result<u64, HistoryError> {
    let (query, messages_max) = (WindowQuery::default(), u64::MAX);
    let plan = if by_first_rules {
        View::at(None, conversation, id, history)
            .and_then(|view| first_rules::plan(&view, conversation, id, history, &query, messages_max))
    } else {
        plan_window(conversation, id, history, &query, messages_max)
    };
    match plan {
        Ok(plan) => Ok(plan.first_shown(conversation)),
        Err(PlanError::History(error)) => Err(error),
        Err(PlanError::VersionInFuture { .. } | PlanError::TooManyMessages { .. }) => {
            unreachable!("the window as it is now, whatever its size")
        }
    }
}

/// Tokens of the window as of a version, and whether it needs compaction. The same as in [`plan_window`], but
/// without putting the window together and without a limit of messages.
pub fn plan_usage(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    at_version: u64,
) -> Result<(u64, bool), PlanError> {
    let view = View::at(Some(at_version), conversation, id, history)?;
    if !view.settings.policy.pairing() {
        return first_rules::usage(&view, conversation, id, history);
    }
    let rules = Rules::of(&view.settings.policy);
    let planner = Planner { view: &view, conversation, id, history, changed_by: 0 };
    let planned = planner.plan(&rules, &WindowQuery::default(), u64::MAX)?;
    Ok((planned.parts.selection.taken.tokens, planned.needs_compaction))
}

/// Everything that a window is planned from.
struct Planner<'p, 'a> {
    view: &'p View<'a>,
    conversation: &'p Conversation,
    id: &'p ConversationId,
    history: &'p dyn History,
    /// See [`plan_served_window`].
    changed_by: u64,
}

/// A planned window before it is put together.
struct Planned<'p, 'a> {
    parts: WindowParts<'p, 'a>,
    needs_compaction: bool,
    /// Only known for requests, and for windows with signed reasoning.
    dropped: Option<Dropped>,
}

/// When something that was shown was last removed or changed. See [`Cut`].
struct Dropped {
    version: u64,
    rebound: u64,
}

impl Planner<'_, '_> {
    /// The window, and whether a summary is due if `tell_due` asks for that.
    fn window(
        &self,
        query: &WindowQuery,
        messages_max: u64,
        tell_due: bool,
    ) -> Result<(WindowPlan, bool), PlanError> {
        let planner @ Planner { view, conversation, id, history, .. } = self;
        let rules = Rules::of(&view.settings.policy);
        let (mut plan, is_due) = if view.settings.policy.pairing() {
            let planned = planner.plan(&rules, query, messages_max)?;
            let is_due = tell_due && compaction::is_due(planner, &planned)?;
            let Planned { parts, needs_compaction, dropped } = planned;
            let mut plan = assemble(parts, query.explain);
            plan.needs_compaction = needs_compaction;
            plan.cut = dropped.map(|Dropped { version, rebound }| Cut {
                seq: cut_seq(&plan.segments, view.last_seq),
                version,
                rebound,
            });
            (plan, is_due)
        } else {
            let plan = first_rules::plan(view, conversation, id, *history, query, messages_max)?;
            // Summaries are planned by turns, whatever the policy.
            (plan, tell_due && compaction::is_due(planner, &planner.plan(&rules, query, u64::MAX)?)?)
        };
        // Until here, versions were those of the record.
        plan.version = conversation.outer(plan.version);
        plan.cut = plan.cut.map(|cut| Cut { version: conversation.outer(cut.version), ..cut });
        Ok((plan, is_due))
    }
}

impl<'p, 'a> Planner<'p, 'a> {
    fn plan(
        &self,
        rules: &'p Rules<'p>,
        query: &WindowQuery,
        messages_max: u64,
    ) -> Result<Planned<'p, 'a>, PlanError> {
        let Planner { view, conversation, id, history, .. } = *self;
        let bounds = view.settings.policy.strategy().bounds();
        let caps = Caps {
            budget: query.budget_tokens.unwrap_or(view.settings.token_budget),
            max_tokens: bounds.max_tokens.unwrap_or(u64::MAX),
            limit: bounds.limit,
            messages_max,
        };
        let summaries = plan_summaries(view, |meta| meta.side().is_some())?;
        let system = self.leading_system();
        let first_seq = 1 + u64::from(system.is_some());
        let room = Room {
            tokens: if view.settings.policy.shortens_results() { caps.budget } else { u64::MAX },
            max_tokens: caps.max_tokens,
        };
        let room = room.minus(system.map_or(0, |meta| meta.token_count.into()));
        let stable_cut = match view.settings.policy.cut_to() {
            Some(share) => Some(self.stable_cut(share, caps, room, &summaries, system, query.for_request)?),
            None => None,
        };
        let read_max = caps.limit.saturating_add(turns::BATCH as u64);
        let expected = read_max.min(view.last_seq).min(EXPECTED_MAX) as usize;
        let events = Events::new(conversation, id, history);
        let mut turns = Turns::new(view, events, first_seq, expected);
        let mut editor = Editor::new(rules, query.for_request);
        let mut shortener = Shortener::default();
        let mut selection = Selector {
            turns: &mut turns,
            editor: &mut editor,
            shortener: &mut shortener,
            room,
            summaries: &summaries,
            system: system.map(|meta| meta.token_count),
            stable_cut,
            rules,
            selection: Selection::new(caps, summaries.len(), expected),
        }
        .select()?;
        let shown = shortener.0.into_iter().rev().filter(|((position, _), _)| selection.has(*position));
        let shortened: Vec<Shortened> = shown.map(|(_, result)| result).collect();
        selection.forced |= !shortened.is_empty();
        let mut parts = WindowParts { view, turns, editor, summaries, selection, system, shortened };
        parts.editor.signed.retain(|position| parts.selection.has(*position));
        let dropped = if query.for_request || !parts.editor.signed.is_empty() {
            let dropped = self.unbind(&mut parts, stable_cut)?;
            parts.selection.taken.tokens = parts.used_tokens();
            Some(dropped)
        } else {
            None
        };
        let is_full = parts.selection.taken.tokens > caps.budget.min(view.settings.trigger_tokens());
        Ok(Planned { needs_compaction: parts.selection.forced || is_full, parts, dropped })
    }

    /// The system message that begins the log, unless a summary replaces it.
    fn leading_system(&self) -> Option<&'p MessageMeta> {
        let meta = self.conversation.leading_system.as_deref()?;
        let stands = self.view.last_seq > 0 && self.view.covering(1).is_none();
        let uses_tools = |part: &StoredPart| part.tool != ToolLink::None;
        let stands_alone = !meta.parts.listed().unwrap_or_default().iter().any(uses_tools);
        (stands && stands_alone && meta.side() == Some(Side::System)).then_some(meta)
    }

    fn stable_cut(
        &self,
        share: f64,
        caps: Caps,
        round_room: Room,
        summaries: &[PlannedSummary],
        system: Option<&MessageMeta>,
        for_request: bool,
    ) -> Result<StableCut, PlanError> {
        let first_seq = 1 + u64::from(system.is_some());
        let pinned = summaries.iter().map(|summary| summary.tokens).sum::<u64>()
            + system.map_or(0, |meta| u64::from(meta.token_count));
        let tokens = caps.budget.min(caps.max_tokens);
        let step = |whole: u64| ((1.0 - share) * whole as f64) as u64;
        let bounds = StableBounds {
            room: Size {
                tokens: tokens.saturating_sub(pinned),
                messages: caps.limit.saturating_sub(first_seq - 1),
            },
            step: Size { tokens: step(tokens), messages: step(caps.limit) },
            tokens_reason: if tokens == caps.budget { Reason::OverBudget } else { Reason::OverMaxTokens },
            for_request,
            round_room,
        };
        let events = Events::new(self.conversation, self.id, self.history);
        let mut turns = Turns::new(self.view, events, first_seq, 0);
        let origin = summaries.last().map_or(0, |summary| summary.to_seq).max(first_seq - 1);
        Ok(stable_prefix::cut(&mut turns, origin, &bounds)?)
    }

    /// Removes signed reasoning that is older than the last change of what is shown before it.
    fn unbind(
        &self,
        parts: &mut WindowParts<'p, 'a>,
        stable_cut: Option<StableCut>,
    ) -> Result<Dropped, PlanError> {
        let view = self.view;
        let WindowParts { turns, editor, selection, .. } = parts;
        let dropped_by =
            selection.dropped_by(turns, editor, stable_cut).max(self.changed_by).min(view.last_seq);
        let changed = view.last_change(self.conversation, self.id, self.history)?;
        // These change only what comes after the reasoning of their round.
        let within_rounds = selection.resolved_by(editor).max(selection.shortened_by.min(view.last_seq));
        let appended = match dropped_by.max(within_rounds) {
            0 => 0,
            seq => version_of_event(self.conversation, self.id, self.history, seq)?,
        };
        let seq = dropped_by.max(changed.last_seq);
        let rebound = editor.unbind(turns, seq, &selection.open)?;
        Ok(Dropped { version: appended.max(changed.version), rebound })
    }
}

impl WindowParts<'_, '_> {
    /// Whether the summary that begins at `from_seq` does not fit the window.
    fn is_left_out(&self, from_seq: u64) -> bool {
        let position = self.summaries.binary_search_by_key(&from_seq, |summary| summary.from_seq);
        position.is_ok_and(|position| self.selection.summaries[position] != Choice::In)
    }

    fn used_tokens(&self) -> u64 {
        let system = self.system.filter(|_| self.selection.system == Choice::In);
        let summaries = self.summaries.iter().zip(&self.selection.summaries);
        let summaries = summaries.filter(|(_, choice)| **choice == Choice::In);
        let lines = self.turns.lines.iter().zip(&self.selection.lines);
        let lines = lines.filter(|(line, choice)| **choice == Choice::In && !self.editor.is_emptied(line));
        system.map_or(0, |meta| u64::from(meta.token_count))
            + summaries.map(|(summary, _)| summary.tokens).sum::<u64>()
            + lines.map(|(line, _)| u64::from(line.tokens)).sum::<u64>()
    }
}
