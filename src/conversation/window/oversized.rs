//! Decides how far the parts of a round are shortened when it cannot fit the budget.
//!
//! Such a round would block its conversation: the model has to continue it, but cannot be shown it. So its
//! largest results are cut to a common size. If that cannot be enough, the arguments of its calls are cut
//! first, and under the `auto` policy its texts. That size depends only on the round and on what must be
//! shown with it, so later windows show the same text and prompt caches stay valid.
//!
//! Some results are useless if truncated. As many of them as fit stay whole, and the others become
//! placeholders.
//!
//! A call of the newest round that has no result is never shortened. Frameworks run an approved call with the
//! arguments that the window has.
//!
//! This only plans token counts. `formats::reduce` rewrites the bodies.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::edits::Editor;
use super::turns::{Round, Turns};
use super::{PartEdit, Shortened};
use crate::messages::kinds::{
    ALL_OR_NOTHING, has_free_arguments, is_indivisible, is_silent, is_text, is_whole_exchange, needs_result,
};
use crate::messages::message::{StoredPart, ToolLink};
use crate::record::runs::HistoryError;

/// The results of a shortened round get the room divided by this number. The rest is for the task, the next
/// rounds and the next turns.
const SHARE: u64 = 4;
/// No part is shortened to fewer tokens. It needs them for its id, the marker and a few words.
pub(super) const PART_TOKENS_MIN: u32 = 64;

/// How many tokens a round may have.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// A larger round is shortened. `u64::MAX` if the policy forbids that.
    pub(super) tokens: u64,
    /// The policy's `max_tokens`, which a shortened round should fit too.
    pub(super) max_tokens: u64,
    /// See [`Behaviour::shortens_texts`](crate::policy::Behaviour::shortens_texts).
    pub(super) shortens_texts: bool,
    /// The seq of a user message whose texts are not shortened.
    pub(super) kept_whole: Option<u64>,
}

impl Room {
    /// The room that is left next to something else.
    pub(super) fn minus(self, tokens: u64) -> Room {
        if self.tokens == u64::MAX {
            self
        } else {
            Room { tokens: self.tokens.saturating_sub(tokens), ..self }
        }
    }

    pub(super) fn is_exceeded_by(self, round: &Round) -> bool {
        round.size.tokens > self.tokens && (self.shortens_texts || !round.is_user_message)
    }

    /// The most tokens that each of these parts keeps, if the rest of the round has `others`. `None` if the
    /// round would still not fit.
    fn cap(self, parts: &[LongPart], others: u64) -> Option<u32> {
        let left = self.tokens.checked_sub(others)?;
        let target = left.min(self.tokens.min(self.max_tokens) / SHARE);
        let mut fits = PART_TOKENS_MIN;
        let mut exceeds = u32::MAX;
        while exceeds - fits > 1 {
            let middle = fits.midpoint(exceeds);
            if total(parts, middle) <= target { fits = middle } else { exceeds = middle }
        }
        (total(parts, fits) <= left).then_some(fits)
    }

    /// The tokens that each of these parts keeps under a `cap`, if the rest of the round has `others`.
    fn sizes(self, parts: &[LongPart], others: u64, cap: u32) -> Vec<u32> {
        let size = |part: &LongPart| if part.is_all_or_nothing { part.tokens } else { part.tokens.min(cap) };
        let mut sizes = Vec::from_iter(parts.iter().map(size));
        let mut tokens = others + sizes.iter().copied().map(u64::from).sum::<u64>();
        let mut above_cap = Vec::from_iter(sizes.iter_mut().filter(|size| **size > cap));
        above_cap.sort_by_key(|size| Reverse(**size));
        for size in above_cap {
            if tokens > self.tokens.min(self.max_tokens) {
                tokens -= u64::from(*size - PART_TOKENS_MIN);
                *size = PART_TOKENS_MIN;
            }
        }
        sizes
    }

    /// How many tokens shortening takes from the results of a round that was not edited.
    pub(super) fn saved_of(self, turns: &mut Turns<'_>, round: &Round) -> Result<u64, HistoryError> {
        if !self.is_exceeded_by(round) {
            return Ok(0);
        }
        let (results, _) = self.parts_of(turns, round, |_, _| true)?;
        let whole = total(&results, u32::MAX);
        let others = round.size.tokens.saturating_sub(whole);
        let cap = self.cap(&results, others).unwrap_or(u32::MAX);
        Ok(whole - self.sizes(&results, others, cap).into_iter().map(u64::from).sum::<u64>())
    }

    /// The results in a round that may be shortened, and the other parts that may be, newest line first.
    /// `is_shown` gets the edit of a line and the index of a part.
    fn parts_of(
        self,
        turns: &mut Turns<'_>,
        round: &Round,
        is_shown: impl Fn(u32, usize) -> bool,
    ) -> Result<(Vec<LongPart>, Vec<LongPart>), HistoryError> {
        let mut results = Vec::new();
        let mut others = Vec::new();
        let is_newest = round.lines.start == 0;
        let resolved = if is_newest { resolved_calls(turns, round)? } else { BTreeSet::new() };
        for position in round.lines.clone() {
            let line = turns.lines[position];
            if turns.discounts.pinned.contains(line.seq) {
                continue;
            }
            let shortens_texts = self.shortens_texts && self.kept_whole != Some(line.seq);
            let meta = turns.events.get(line.seq)?;
            let Some(parts) = meta.parts.listed() else {
                others.extend(shortens_texts.then_some(LongPart {
                    at: (position, 0),
                    tokens: meta.token_count,
                    is_read: false,
                    is_all_or_nothing: false,
                }));
                continue;
            };
            let last_step = parts.iter().rposition(|part| part.kind.as_str() == "step-start").unwrap_or(0);
            for (index, part) in parts.iter().enumerate() {
                let long = LongPart {
                    at: (position, index as u32),
                    tokens: part.tokens,
                    is_read: index < last_step,
                    is_all_or_nothing: part.kind.as_str().ends_with(ALL_OR_NOTHING),
                };
                let kind = part.kind.as_str();
                let may_run = is_newest && !resolved.contains(&(line.seq, index as u32));
                if !is_shown(line.edit, index) || turns.discounts.saved(line.seq, part) > 0 {
                    continue;
                } else if is_result(part) {
                    results.push(long);
                } else if needs_result(part) && has_free_arguments(kind) && !may_run
                    || shortens_texts && is_text(kind)
                {
                    others.push(long);
                }
            }
        }
        Ok((results, others))
    }
}

/// The calls that have a result in this round, by the seq of their message and their position in it.
fn resolved_calls(turns: &mut Turns<'_>, round: &Round) -> Result<BTreeSet<(u64, u32)>, HistoryError> {
    let mut resolved = BTreeSet::new();
    for position in round.lines.clone() {
        let seq = turns.lines[position].seq;
        for part in turns.events.get(seq)?.parts.listed().unwrap_or_default() {
            if let ToolLink::Result(Some(call)) = part.tool {
                resolved.insert((seq.saturating_sub(call.back.into()), call.part));
            }
        }
    }
    Ok(resolved)
}

/// A part that may be shortened.
#[derive(Clone, Copy)]
struct LongPart {
    /// Position of its line, and its index among the parts.
    at: (usize, u32),
    tokens: u32,
    /// Whether the model has already read the part: a later step of the same message follows, as in a
    /// `UIMessage`.
    is_read: bool,
    is_all_or_nothing: bool,
}

/// Tokens of these parts, if none keeps more than `cap`.
fn total(parts: &[LongPart], cap: u32) -> u64 {
    parts.iter().map(|part| u64::from(part.tokens.min(cap))).sum()
}

/// The parts that were shortened, by the position of their line and their index among its parts.
#[derive(Default)]
pub(super) struct Shortener(pub(super) BTreeMap<(usize, u32), Shortened>);

impl Shortener {
    /// Shortens an edited round that exceeds `room`, if it fits then. A round may be shortened again for a
    /// smaller room. Returns the position of the oldest line that has changed.
    pub(super) fn shorten(
        &mut self,
        turns: &mut Turns<'_>,
        editor: &Editor<'_>,
        round: &mut Round,
        room: Room,
    ) -> Result<Option<usize>, HistoryError> {
        let is_shown = |edit: u32, part: usize| {
            let edit = editor.edits.get(edit as usize).and_then(|edited| edited.parts.get(part));
            matches!(edit, None | Some(PartEdit::Keep | PartEdit::Text))
        };
        let (results, others) = room.parts_of(turns, round, is_shown)?;
        let mut oldest = None;
        let read: Vec<LongPart> = results.iter().filter(|result| result.is_read).copied().collect();
        if room.shortens_texts && !read.is_empty() {
            let cap = room.cap(&read, self.besides(&read, round)).unwrap_or(PART_TOKENS_MIN);
            oldest = self.cut(turns, round, room, &read, cap);
        }
        if room.cap(&results, self.besides(&results, round)).is_none() {
            let rest = self.besides(&results, round).saturating_sub(self.shown(&others));
            let Some(cap) = room.cap(&others, rest + total(&results, PART_TOKENS_MIN)) else {
                return Ok(oldest);
            };
            oldest = oldest.max(self.cut(turns, round, room, &others, cap));
        }
        if room.is_exceeded_by(round)
            && let Some(cap) = room.cap(&results, self.besides(&results, round))
        {
            oldest = oldest.max(self.cut(turns, round, room, &results, cap));
        }
        Ok(oldest)
    }

    /// Cuts these parts to `cap`. Returns the position of the oldest line that has changed.
    fn cut(
        &mut self,
        turns: &mut Turns<'_>,
        round: &mut Round,
        room: Room,
        parts: &[LongPart],
        cap: u32,
    ) -> Option<usize> {
        let mut oldest = None;
        for (long, tokens) in parts.iter().zip(room.sizes(parts, self.besides(parts, round), cap)) {
            let (position, part) = long.at;
            let line = &mut turns.lines[position];
            let saved = self.tokens_of(long).saturating_sub(tokens).min(line.tokens);
            if saved > 0 {
                line.tokens -= saved;
                round.size.tokens -= u64::from(saved);
                self.0.insert(long.at, Shortened { seq: line.seq, part, tokens, whole: long.tokens });
                oldest = Some(position);
            }
        }
        oldest
    }

    /// Tokens of a round without these parts.
    fn besides(&self, parts: &[LongPart], round: &Round) -> u64 {
        round.size.tokens.saturating_sub(self.shown(parts))
    }

    fn shown(&self, parts: &[LongPart]) -> u64 {
        parts.iter().map(|part| u64::from(self.tokens_of(part))).sum()
    }

    fn tokens_of(&self, part: &LongPart) -> u32 {
        self.0.get(&part.at).map_or(part.tokens, |shortened| shortened.tokens)
    }
}

/// Whether a part is a tool result that may be shortened.
pub(super) fn is_result(part: &StoredPart) -> bool {
    let kind = &part.kind;
    let is_result = matches!(part.tool, ToolLink::Result(_)) || is_whole_exchange(kind);
    is_result && !is_indivisible(kind.as_str()) && !is_silent(kind)
}
