//! The oldest summaries and live messages of a log, and the boundaries at which a range may end.
//!
//! It is read forwards, and only as far as one summary input reaches. So its cost does not depend on how much
//! is still unsummarised.

use std::ops::Sub;

use super::{Compactor, Source, SourceKind, SummaryInputLimits};
use crate::messages::kinds::{is_reasoning, is_silent, is_whole_exchange};
use crate::messages::message::{MessageMeta, StoredPart, ToolLink};
use crate::messages::side::Side;
use crate::messages::tool_use::ToolUse;
use crate::record::history::Events;
use crate::record::runs::{HistoryError, Summary};
use crate::window::turns::is_hosted_output;
use crate::window::view::View;

/// Tokens that a summary input adds to a message, and to a tool call or result.
const LABEL_TOKENS: u64 = 4;
const TOOL_LABEL_TOKENS: u64 = 12;
/// A single text counts at least one token for this many bytes, whatever count its client has sent.
const TEXT_BYTES_PER_TOKEN_MAX: u64 = 8;
/// The same bound for all other messages, which may contain media. It limits the bytes that one step reads.
const BYTES_PER_TOKEN_MAX: u64 = 1_024;
/// How many messages after a user message are searched for the result of an earlier call.
const RESULT_REACH: usize = 64;

/// The unit that begins with an entry. A summary's range may end before such an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Boundary {
    /// A user message that does not interrupt a tool round, or a summary that follows another.
    Turn,
    Round,
}

/// Why the backlog ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// Its last entry begins a turn that stays live.
    Turn,
    /// The backlog has more tokens than a summary input can hold.
    Full,
    Log,
}

/// Sums over a range of entries.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Totals {
    /// Estimated tokens in a summary input.
    pub(super) cost: u64,
    pub(super) live: u64,
    pub(super) live_tokens: u64,
    pub(super) summaries: u64,
    pub(super) summary_tokens: u64,
    /// Number of summaries that do not fit the window.
    pub(super) left_out: u64,
    sources: usize,
}

impl Sub for Totals {
    type Output = Totals;

    fn sub(self, other: Totals) -> Totals {
        Totals {
            cost: self.cost - other.cost,
            live: self.live - other.live,
            live_tokens: self.live_tokens - other.live_tokens,
            summaries: self.summaries - other.summaries,
            summary_tokens: self.summary_tokens - other.summary_tokens,
            left_out: self.left_out - other.left_out,
            sources: self.sources - other.sources,
        }
    }
}

/// A summary, or a live message with something that a model is shown.
struct Entry {
    seq: u64,
    /// `None` for a summary.
    side: Option<Side>,
    is_plain: bool,
    boundary: Option<Boundary>,
    /// The totals of all entries before this one.
    before: Totals,
}

pub(super) struct Backlog {
    /// The first seq after the leading system message.
    pub(super) first_seq: u64,
    pub(super) end: End,
    entries: Vec<Entry>,
    sources: Vec<Source>,
    totals: Totals,
    /// Position of the entry that begins the last turn with rounds in the backlog.
    turn: usize,
    /// Whether the last turn has tool parts, so that a call may still be waiting for its result.
    may_wait: bool,
}

impl Backlog {
    /// Reads the backlog. With `any_gain`, stops at the first turn boundary at which a summary would be
    /// worthwhile.
    pub(super) fn read(compactor: &Compactor<'_>, any_gain: bool) -> Result<Backlog, HistoryError> {
        let view = compactor.planner.view;
        let limits = compactor.limits;
        let mut events = view.log.events();
        let system = view.leading_system()?;
        let first_seq = system.map_or(1, |(seq, _)| seq + 1);
        let (entries, sources, totals) = Default::default();
        let mut backlog =
            Backlog { first_seq, end: End::Log, entries, sources, totals, turn: 0, may_wait: false };
        let kept_from = compactor.kept_from(compactor.keep_tokens);
        let mut next = first_seq;
        while next <= view.last_seq {
            let seq = next;
            let covering = view.covering(next);
            next = covering.map_or(seq, |summary| summary.to_seq) + 1;
            let boundary = match covering {
                Some(summary) if summary.is_gap() => None,
                Some(summary) => {
                    backlog.add_summary(summary, compactor.window.parts.is_left_out(seq), limits)
                }
                None => backlog.add_message(seq, view, &mut events, limits)?,
            };
            let Some(boundary) = boundary else { continue };
            let last = backlog.entries.len() - 1;
            let before = backlog.of(0, last);
            if boundary == Boundary::Turn && seq >= kept_from {
                return Ok(Backlog { end: End::Turn, ..backlog });
            }
            if before.cost > limits.whole && backlog.has_step(compactor, boundary) {
                return Ok(Backlog { end: End::Full, ..backlog });
            }
            if boundary == Boundary::Turn {
                if any_gain && compactor.gains(before, compactor.is_losing) {
                    return Ok(Backlog { end: End::Turn, ..backlog });
                }
                backlog.turn = last;
            }
        }
        Ok(backlog)
    }

    /// Whether a step can be planned without reading beyond the last entry. `boundary` is that entry's kind.
    fn has_step(&self, compactor: &Compactor<'_>, boundary: Boundary) -> bool {
        let last = self.entries.len() - 1;
        let limits = compactor.limits;
        if boundary == Boundary::Turn {
            return compactor.gains(self.of(0, last), true);
        }
        let rounds = self.of(self.last_turn().1, last);
        compactor.gains(self.of(0, self.turn), true)
            || rounds.cost + limits.task > limits.whole && compactor.gains(rounds, true)
    }

    /// The sums of the entries from position `start` to before `end`.
    pub(super) fn of(&self, start: usize, end: usize) -> Totals {
        self.before(end) - self.before(start)
    }

    fn before(&self, position: usize) -> Totals {
        self.entries.get(position).map_or(self.totals, |entry| entry.before)
    }

    pub(super) fn seq(&self, position: usize) -> u64 {
        self.entries[position].seq
    }

    pub(super) fn sources(&self, start: usize, end: usize) -> &[Source] {
        &self.sources[self.before(start).sources..self.before(end).sources]
    }

    /// Positions of the boundaries of one kind, from `start` on.
    pub(super) fn boundaries(&self, kind: Boundary, start: usize) -> impl DoubleEndedIterator<Item = usize> {
        (start..self.entries.len()).filter(move |position| self.entries[*position].boundary == Some(kind))
    }

    /// The position of the last turn's user message, and of what follows it. Without a user message, the turn
    /// begins with the backlog.
    pub(super) fn last_turn(&self) -> (Option<usize>, usize) {
        match self.entries.get(self.turn) {
            Some(entry) if entry.side == Some(Side::User) => (Some(self.turn), self.turn + 1),
            _ => (None, 0),
        }
    }

    fn add_summary(
        &mut self,
        summary: &Summary,
        is_left_out: bool,
        limits: SummaryInputLimits,
    ) -> Option<Boundary> {
        let boundary = self.entries.last().is_some_and(|last| last.side.is_none()).then_some(Boundary::Turn);
        let seq = summary.from_seq;
        let before = self.totals;
        self.entries.push(Entry { seq, side: None, is_plain: false, boundary, before });
        self.totals.summaries += 1;
        self.totals.left_out += u64::from(is_left_out);
        for meta in summary.replacement.iter() {
            self.totals.summary_tokens += u64::from(meta.token_count);
            self.add_source(seq, meta, SourceKind::Summary, limits);
        }
        boundary
    }

    /// Adds a live message, and returns the boundary that it begins. Follows the rules of the `turns` module.
    fn add_message(
        &mut self,
        seq: u64,
        view: &View<'_>,
        events: &mut Events<'_>,
        limits: SummaryInputLimits,
    ) -> Result<Option<Boundary>, HistoryError> {
        let meta = events.get(seq)?;
        let Some(side) = meta.side() else { return Ok(None) };
        let side = if is_hosted_output(meta) { Side::Assistant } else { side };
        let is_plain = meta.tool_use() == ToolUse::None;
        let before = self.totals;
        self.totals.live += 1;
        self.totals.live_tokens += u64::from(meta.token_count);
        self.add_source(seq, meta, SourceKind::Message, limits);
        let last_spoken = self.entries.last().filter(|last| last.side == Some(Side::Assistant));
        let boundary = match side {
            Side::User if self.may_wait && is_result_ahead(seq, view, events)? => None,
            Side::User => Some(Boundary::Turn),
            Side::Assistant => {
                last_spoken.is_none_or(|last| last.is_plain && is_plain).then_some(Boundary::Round)
            }
            Side::Results | Side::System => None,
        };
        self.may_wait = (self.may_wait || !is_plain) && boundary != Some(Boundary::Turn);
        self.entries.push(Entry { seq, side: Some(side), is_plain, boundary, before });
        Ok(boundary)
    }

    fn add_source(&mut self, seq: u64, meta: &MessageMeta, kind: SourceKind, limits: SummaryInputLimits) {
        self.sources.push(Source { seq, location: meta.location, kind });
        self.totals.sources += 1;
        self.totals.cost += cost(meta, limits);
    }
}

/// Whether the result of an earlier call follows the message at `seq` before the assistant speaks again.
fn is_result_ahead(seq: u64, view: &View<'_>, events: &mut Events<'_>) -> Result<bool, HistoryError> {
    let ahead = std::iter::successors(view.next_newer(seq), |seq| view.next_newer(*seq));
    for newer in ahead.take(RESULT_REACH) {
        match events.get(newer)?.side() {
            Some(Side::Results) => return Ok(true),
            Some(Side::Assistant) => break,
            _ => {}
        }
    }
    Ok(false)
}

/// Estimates the tokens of a message in a summary input.
fn cost(meta: &MessageMeta, limits: SummaryInputLimits) -> u64 {
    let of_part = |part: &StoredPart| {
        let kind = &part.kind;
        let tokens = u64::from(part.tokens);
        match part.tool {
            _ if is_silent(kind) || is_reasoning(kind) => 0,
            _ if is_whole_exchange(kind) => tokens.min(2 * limits.tool) + 2 * TOOL_LABEL_TOKENS,
            ToolLink::Call | ToolLink::Result(_) => tokens.min(limits.tool) + TOOL_LABEL_TOKENS,
            ToolLink::None => tokens + LABEL_TOKENS,
        }
    };
    let (tokens, bytes_per_token) = match meta.parts.listed() {
        Some(parts) => (parts.iter().map(of_part).sum(), BYTES_PER_TOKEN_MAX),
        None => (u64::from(meta.token_count), TEXT_BYTES_PER_TOKEN_MAX),
    };
    LABEL_TOKENS + tokens.max(u64::from(meta.location.len) / bytes_per_token)
}
