//! Windows with a stable prefix (`cut_to`), so that providers' prompt caches can reuse it.
//!
//! When a window is full, it is cut down to a share of its bounds. Then it grows until it is full again.
//!
//! Every replica must find the same cut, and none is stored. So cuts are made at fixed *cut points* in the
//! log. They are as far apart as the amount that one cut removes, counted from the last compaction. The
//! window begins with the first turn after the earliest cut point for which the rest fits.
//!
//! ```text
//! a window of 100 tokens, cut_to 0.6, so a cut point every 40 tokens:
//!
//! tokens in the log    the window begins at
//!   0 to 100             0
//! 101 to 140            40
//! 141 to 180            80
//! ```
//!
//! Cut points count tokens as they were appended. What is cut from oversized tool results makes room for
//! more. Pinned messages have room of their own, and do not count.

use super::oversized::Room;
use super::selection::Size;
use super::turns::{Line, Round, Turns};
use super::view::View;
use super::{ChangedBy, Reason};
use crate::record::history::Events;
use crate::record::outline::Outline;
use crate::record::runs::HistoryError;

/// Where a window is cut, and why.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct StableCut {
    /// The first message that may be shown.
    pub(super) seq: u64,
    pub(super) moved_by: ChangedBy,
    pub(super) reason: Option<Reason>,
}

/// The bounds of a window with a stable prefix.
#[derive(Clone, Copy)]
pub(super) struct StableBounds {
    /// What the window may hold, without the system message and the summaries.
    pub(super) room: Size,
    /// Distance between two cut points.
    pub(super) step: Size,
    /// Why a window that has too many tokens is cut: because of the budget or because of the policy.
    pub(super) tokens_reason: Reason,
    /// For requests: the first round of the newest turn may have to stay, see `select`.
    pub(super) for_request: bool,
    /// Larger rounds are shortened.
    pub(super) round_room: Room,
}

/// A position where a window may begin, and the size of everything from there to the end of the log.
#[derive(Clone, Copy)]
struct Start {
    seq: u64,
    rest: Size,
    /// How many of the tokens in `rest` are saved by shortening oversized results.
    saved: u64,
}

/// The cut of the window that ends with the newest message. Nothing may have been read from `turns` before.
/// Messages up to `origin` do not count, and neither do those that were rewound.
pub(super) fn cut(
    turns: &mut Turns<'_>,
    origin: u64,
    bounds: &StableBounds,
) -> Result<StableCut, HistoryError> {
    let Some(mut round) = turns.next_round()? else { return Ok(StableCut::default()) };
    let view = turns.view;
    let newest = turns.lines[0].seq;
    let total = Size {
        tokens: transcript_tokens(view, &mut turns.events, origin + 1, newest)?
            .saturating_sub(turns.discounts.pinned.stored_tokens(origin + 1..=newest)),
        messages: view.in_transcript_between(origin + 1, newest),
    };
    let cut_points = CutPoints { view, total, bounds: *bounds, origin };
    let mut starts = vec![start_of(turns, &round, 0, bounds)?];
    while !round.begins_turn() && !cut_points.exclude(&starts[starts.len() - 1]) {
        let Some(older) = turns.next_round()? else { break };
        starts.push(start_of(turns, &older, starts[starts.len() - 1].saved, bounds)?);
        round = older;
    }
    let oldest = starts[starts.len() - 1];
    if cut_points.exclude(&oldest) {
        // The newest turn alone is too long. It is cut between its rounds.
        let user_message = if round.begins_turn() { Some(round) } else { turns.find_user_message()? };
        let whole = match &user_message {
            Some(user_message) if user_message.is_user_message => {
                start_of(turns, user_message, oldest.saved, bounds)?
            }
            _ => oldest,
        };
        let too_long_since = cut_points.cut(&turns.lines, whole, whole).moved_by;
        let mut cut_points = cut_points;
        cut_points.bounds.room = cut_points.bounds.room.minus(kept_of(turns, user_message.as_ref(), bounds)?);
        // The newest round always stays, so the search begins with the one before it.
        let excluded = starts[1..].iter().position(|start| cut_points.exclude(start));
        let Some(at) = excluded else { return Ok(StableCut::default()) };
        let cut = cut_points.cut(&turns.lines, starts[at], starts[at + 1]);
        return Ok(StableCut { moved_by: cut.moved_by.max(too_long_since), ..cut });
    }
    let mut first = oldest;
    while let Some(older) = next_turn(turns, &cut_points, first.saved)? {
        if cut_points.exclude(&older) {
            return Ok(cut_points.cut(&turns.lines, first, older));
        }
        first = older;
    }
    Ok(StableCut::default())
}

/// Size of what a divided turn keeps before its remaining rounds: the user message, and perhaps the first
/// round. The first round counts only if it takes at most half of the room, because otherwise the other
/// rounds would be cut constantly.
fn kept_of(
    turns: &mut Turns<'_>,
    user_message: Option<&Round>,
    bounds: &StableBounds,
) -> Result<Size, HistoryError> {
    let Some(user_message) = user_message else { return Ok(Size { tokens: 0, messages: 1 }) };
    let line = turns.lines[user_message.lines.start];
    let kept = Size { tokens: line.tokens.into(), messages: 1 };
    if !bounds.for_request || !user_message.is_user_message {
        return Ok(kept);
    }
    let first = turns.first_round_after(&line)?;
    let gets_half =
        2 * first.size.tokens <= bounds.room.tokens && 2 * first.size.messages <= bounds.room.messages;
    Ok(if first.is_signed && gets_half { kept.plus(first.size) } else { kept })
}

/// The beginning of the next older turn. `saved` is [`Start::saved`] of the turn after it.
fn next_turn(
    turns: &mut Turns<'_>,
    cut_points: &CutPoints<'_>,
    mut saved: u64,
) -> Result<Option<Start>, HistoryError> {
    let mut start = None;
    while let Some(round) = turns.next_round()? {
        let here = start_of(turns, &round, saved, &cut_points.bounds)?;
        start = Some(here);
        saved = here.saved;
        if round.begins_turn() {
            break;
        }
        if cut_points.exclude(&here) {
            let Some(user_message) = turns.find_user_message()? else { break };
            return start_of(turns, &user_message, saved, &cut_points.bounds).map(Some);
        }
    }
    Ok(start)
}

/// The position before a round. `saved` is [`Start::saved`] of the position after the round.
fn start_of(
    turns: &mut Turns<'_>,
    round: &Round,
    saved: u64,
    bounds: &StableBounds,
) -> Result<Start, HistoryError> {
    let saved = saved + bounds.round_room.saved_of(turns, round)?;
    let oldest = &turns.lines[round.lines.end - 1];
    let messages = turns.view.in_transcript_between(oldest.seq, turns.lines[0].seq);
    Ok(Start { seq: oldest.seq, rest: Size { tokens: tokens_since(oldest, &turns.lines), messages }, saved })
}

/// Tokens of the messages from this line to the newest one. Messages after the newest line are not for a
/// model, so they must not move the cut.
fn tokens_since(line: &Line, lines: &[Line]) -> u64 {
    let newest = &lines[0];
    line.read_tokens - (newest.read_tokens - u64::from(newest.tokens))
}

/// Seq of the oldest line for which `is_since` holds. It must hold for every newer line, too.
fn first_since(lines: &[Line], is_since: impl Fn(&Line) -> bool) -> u64 {
    let count = lines.partition_point(is_since);
    lines[..count].last().map_or(0, |line| line.seq)
}

/// Tokens of the messages from `from` to `to`, without those that were rewound.
fn transcript_tokens(
    view: &View<'_>,
    events: &mut Events<'_>,
    from: u64,
    to: u64,
) -> Result<u64, HistoryError> {
    let mut tokens = tokens_between(events, from, to)?;
    for range in view.rewound().filter(|range| from <= range.to_seq && range.from_seq <= to) {
        let rewound = tokens_between(events, range.from_seq.max(from), range.to_seq.min(to))?;
        tokens = tokens.saturating_sub(rewound);
    }
    Ok(tokens)
}

/// Tokens of the messages from `from` to `to`, as counted when they were appended.
fn tokens_between(events: &mut Events<'_>, from: u64, to: u64) -> Result<u64, HistoryError> {
    let mut in_runs = 0;
    let mut others = 0;
    let add_run = |outline: &Outline| {
        in_runs += outline.tokens;
        true
    };
    events.walk(from..=to, add_run, |_, meta| others += u64::from(meta.token_count))?;
    Ok(in_runs + others)
}

/// The cut points of a log, both those in tokens and those in messages.
struct CutPoints<'a> {
    view: &'a View<'a>,
    /// Size of the log after `origin`.
    total: Size,
    bounds: StableBounds,
    origin: u64,
}

impl CutPoints<'_> {
    fn tokens(&self, start: &Start) -> Position {
        Position::new(
            self.total.tokens,
            self.bounds.room.tokens.saturating_add(start.saved),
            self.bounds.step.tokens,
            start.rest.tokens,
        )
    }

    fn messages(&self, start: &Start) -> Position {
        let StableBounds { room, step, .. } = self.bounds;
        Position::new(self.total.messages, room.messages, step.messages, start.rest.messages)
    }

    /// Whether `start` lies before a cut point that the window must begin after.
    fn exclude(&self, start: &Start) -> bool {
        self.tokens(start).is_excluded() || self.messages(start).is_excluded()
    }

    /// The cut before `first`. `excluded` is the next older position, which the window must not include.
    /// Finds the message whose arrival excluded it.
    fn cut(&self, lines: &[Line], first: Start, excluded: Start) -> StableCut {
        let by_tokens = self.tokens(&excluded).largest_log().map(|tokens| {
            let beyond = self.total.tokens - tokens;
            let is_since = |line: &Line| tokens_since(line, lines) - u64::from(line.tokens) < beyond;
            (first_since(lines, is_since), self.bounds.tokens_reason)
        });
        let by_messages = self.messages(&excluded).largest_log().map(|messages| {
            let next = self.view.nth_in_transcript_after(self.origin, messages + 1);
            (first_since(lines, |line| line.seq >= next), Reason::OverLimit)
        });
        let sooner = by_tokens.into_iter().chain(by_messages).min_by_key(|(seq, _)| *seq);
        let (moved_by, reason) = sooner.unzip();
        StableCut {
            seq: first.seq,
            moved_by: ChangedBy::Message(moved_by.unwrap_or(0).max(first.seq)),
            reason,
        }
    }
}

/// A position in the log, measured either in tokens or in messages.
struct Position {
    total: u64,
    room: u64,
    step: u64,
    /// How much of the log is before the position.
    before: u64,
}

impl Position {
    fn new(total: u64, room: u64, step: u64, rest: u64) -> Position {
        Position { total, room, step: step.max(1), before: total.saturating_sub(rest) }
    }

    /// Whether the position is before the earliest cut point for which the rest fits.
    fn is_excluded(&self) -> bool {
        let surplus = self.total.saturating_sub(self.room);
        self.before < surplus.div_ceil(self.step).saturating_mul(self.step)
    }

    /// The largest log in which the window could still begin here. `None` if it still can.
    fn largest_log(&self) -> Option<u64> {
        let point_before = self.before / self.step * self.step;
        self.is_excluded().then(|| point_before.saturating_add(self.room))
    }
}
