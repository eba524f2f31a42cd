//! Decides how far tool results are shortened when their round cannot fit the budget.
//!
//! Such a round would block its conversation: the model has to continue it, but cannot be shown it. So its
//! largest results are cut to a common size. That size depends only on the round and on what must be shown
//! with it, so later windows show the same text and prompt caches stay valid.
//!
//! This only plans token counts. `formats::reduce` rewrites the bodies.

use std::collections::BTreeMap;

use super::edits::Editor;
use super::turns::{Round, Turns};
use super::{PartEdit, Shortened};
use crate::messages::kinds::{is_indivisible, is_silent, is_whole_exchange};
use crate::messages::message::{StoredPart, ToolLink};
use crate::record::runs::HistoryError;

/// The results of a shortened round get one part in this many of the room. The rest is for the task, the next
/// rounds and the next turns.
const SHARE: u64 = 4;
/// No result is shortened to fewer tokens. It needs them for its id, the marker and a few words.
const RESULT_TOKENS_MIN: u32 = 64;

/// How many tokens a round may have.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// A larger round is shortened. `u64::MAX` if the policy forbids that.
    pub(super) tokens: u64,
    /// The policy's `max_tokens`, which a shortened round should fit too.
    pub(super) max_tokens: u64,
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
        round.size.tokens > self.tokens && !round.is_user_message
    }

    /// The most tokens that each result keeps, if the rest of the round has `others`. `None` if the round
    /// would still not fit.
    fn cap(self, results: &[ToolResult], others: u64) -> Option<u32> {
        let left = self.tokens.checked_sub(others)?;
        let target = left.min(self.tokens.min(self.max_tokens) / SHARE);
        let total = |cap: u32| results.iter().map(|result| u64::from(result.tokens.min(cap))).sum::<u64>();
        let (mut fits, mut exceeds) = (RESULT_TOKENS_MIN, u32::MAX);
        while exceeds - fits > 1 {
            let middle = fits.midpoint(exceeds);
            if total(middle) <= target { fits = middle } else { exceeds = middle }
        }
        (total(fits) <= left).then_some(fits)
    }

    /// How many tokens shortening takes from a round that was not edited.
    pub(super) fn saved_of(self, turns: &mut Turns<'_>, round: &Round) -> Result<u64, HistoryError> {
        if !self.is_exceeded_by(round) {
            return Ok(0);
        }
        let results = results_of(turns, round, |_, _| true)?;
        let whole: u64 = results.iter().map(|result| u64::from(result.tokens)).sum();
        let cap = self.cap(&results, round.size.tokens.saturating_sub(whole)).unwrap_or(u32::MAX);
        Ok(results.iter().map(|result| u64::from(result.tokens.saturating_sub(cap))).sum())
    }
}

/// A part that may be shortened.
struct ToolResult {
    /// Position of its line, and its index among the parts.
    at: (usize, u32),
    tokens: u32,
}

/// The results that were shortened, by the position of their line and their index among its parts.
#[derive(Default)]
pub(super) struct Shortener(pub(super) BTreeMap<(usize, u32), Shortened>);

impl Shortener {
    /// Shortens the results of an edited round that exceeds `room`, if it fits then. A round may be shortened
    /// again for a smaller room. Returns the position of the oldest line that has changed.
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
        let results = results_of(turns, round, is_shown)?;
        let shown: u64 = results.iter().map(|result| u64::from(self.tokens_of(result))).sum();
        let Some(cap) = room.cap(&results, round.size.tokens.saturating_sub(shown)) else { return Ok(None) };
        let mut oldest = None;
        for result in &results {
            let (position, part) = result.at;
            let line = &mut turns.lines[position];
            let saved = self.tokens_of(result).saturating_sub(cap).min(line.tokens);
            if saved > 0 {
                line.tokens -= saved;
                round.size.tokens -= u64::from(saved);
                self.0
                    .insert(result.at, Shortened { seq: line.seq, part, tokens: cap, whole: result.tokens });
                oldest = Some(position);
            }
        }
        Ok(oldest)
    }

    fn tokens_of(&self, result: &ToolResult) -> u32 {
        self.0.get(&result.at).map_or(result.tokens, |shortened| shortened.tokens)
    }
}

/// The results in a round that may be shortened, newest line first. `is_shown` gets the edit of a line and
/// the index of a part.
fn results_of(
    turns: &mut Turns<'_>,
    round: &Round,
    is_shown: impl Fn(u32, usize) -> bool,
) -> Result<Vec<ToolResult>, HistoryError> {
    let mut results = Vec::new();
    for position in round.lines.clone() {
        let line = turns.lines[position];
        let parts = turns.events.get(line.seq)?.parts.listed().unwrap_or_default().iter().enumerate();
        let found = parts.filter(|(index, part)| can_be_shortened(part) && is_shown(line.edit, *index));
        results.extend(
            found.map(|(index, part)| ToolResult { at: (position, index as u32), tokens: part.tokens }),
        );
    }
    Ok(results)
}

fn can_be_shortened(part: &StoredPart) -> bool {
    let kind = &part.kind;
    let is_result = matches!(part.tool, ToolLink::Result(_)) || is_whole_exchange(kind);
    is_result && !is_indivisible(kind.as_str()) && !is_silent(kind)
}
