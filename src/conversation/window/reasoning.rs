//! Decides which replies keep their signed reasoning.
//!
//! Claude binds reasoning to the instructions, the tools and the messages before it, and rejects it once any
//! of them has changed. A request may leave out the oldest or the newest reasoning, but none in between.
//!
//! - A reply with a [`Receipt`] is *intact* if the window has the same [prefix](super::prefix) before it as
//!   the request that produced it.
//! - A reply without a receipt is assumed to have been written at the version of the message that it answers.
//!   The reply is intact unless the window's beginning has changed since, a later receipt shows a change, or
//!   an edit or a sync has moved the reply after other messages.
//! - A reply is not intact if a later summary moves to the front of the request, and so comes before it.
//! - A reply that was edited is never intact: its reasoning may be bound to its own earlier parts.
//! - A reply from a release without receipts is not intact if the window has a feature that those releases
//!   rendered differently: a cut of `auto`, its summaries after instructions, or the recall tool.
//!
//! The newest unbroken run of intact replies keeps its reasoning:
//!
//! ```text
//! reply     1       2       3        4       5       6
//!           intact  intact  changed  intact  intact  changed
//! keeps it                           yes     yes
//! ```
//!
//! When 5 was written, the same rule had kept 4. So each kept block follows the one that it followed then.
//! That is the rule if the window names no model. If it does, the prompt cache decides the rest:
//!
//! - A model that checks prefixes loses 4 and 5 too. Its next reply would end their run, and invalidate the
//!   cache.
//! - A model that does not check accepts a gap, so it also keeps 1 and 2.

use serde::{Deserialize, Serialize};

use super::ChangedBy;
use super::assemble::WindowParts;
use super::prefix::{Before, Digest};
use super::selection::Choice;
use crate::messages::hints::Receipt;
use crate::messages::side::Side;
use crate::record::relations::Relations;
use crate::record::runs::HistoryError;

/// What the model that reads a window does with signed reasoning whose prefix has changed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum ReasoningRule {
    /// The model rejects the request, but accepts a request without that reasoning.
    Bound,
    /// The model does not check the prefix, but rejects a turn with open tool calls that lacks its reasoning.
    NeededInOpenTurn,
}

/// The changes that a receipt cannot show, or that must be inferred for a reply without one.
pub(super) struct Changes<'a> {
    pub(super) relations: &'a Relations,
    /// The last change that the caller makes to message bodies after planning.
    pub(super) of_bodies: ChangedBy,
    /// The last cut or edit.
    pub(super) of_selection: ChangedBy,
    /// The newest message when a summary, a redaction or new settings last changed the beginning.
    pub(super) after_seq: u64,
    /// Whether releases without receipts planned this window differently.
    pub(super) since_receipts: bool,
}

impl WindowParts<'_> {
    /// Removes the signed reasoning that the model would reject. Without a `rule`, the open turn keeps all
    /// its reasoning, and the code that builds the request decides. Returns the window's digest, and the seq
    /// of the newest reply that needs that decision, or 0.
    pub(super) fn unbind(
        &mut self,
        preamble: Digest,
        changes: &Changes<'_>,
        rule: Option<ReasoningRule>,
    ) -> Result<(Digest, u64), HistoryError> {
        let mut replies = Vec::new();
        let digest = self.digest(preamble, |before| replies.push(before))?;
        let moved_from = self.newest_moved_summary();
        let mut rebound = 0;
        let mut is_disproved = false;
        let mut has_run_begun = rule == Some(ReasoningRule::Bound);
        let mut has_run_ended = false;
        let mut signed = std::mem::take(&mut self.editor.signed).into_iter().peekable();
        for before in replies.iter().rev() {
            let seq = self.turns.lines[before.position].seq;
            let receipt = self.turns.events.get(seq)?.hints.receipt;
            let prefix = receipt.filter(|receipt| *receipt != Receipt::UNKNOWN).map(|receipt| receipt.prefix);
            if signed.next_if_eq(&before.position).is_some() {
                let has_same_prefix = match prefix {
                    Some(prefix) => prefix == before.digest.finish() && !changes.relations.is_edit(seq),
                    None if changes.relations.is_rewritten(seq) => false,
                    None if receipt.is_none() && changes.since_receipts => false,
                    None => !is_disproved && !self.seems_changed(before.position, changes),
                };
                let is_intact = has_same_prefix
                    && seq > moved_from
                    && ChangedBy::Message(seq) > changes.of_bodies
                    && !self.is_changed_within(before)?;
                has_run_begun |= is_intact;
                has_run_ended |= has_run_begun && !is_intact && rule != Some(ReasoningRule::NeededInOpenTurn);
                let is_open = self.selection.open.contains(&before.position);
                match rule {
                    Some(ReasoningRule::NeededInOpenTurn) if is_open => {
                        self.selection.needed_reasoning.push(seq)
                    }
                    _ if is_intact && !has_run_ended => {}
                    None if is_open => rebound = rebound.max(seq),
                    _ => self.editor.drop_signed(&mut self.turns, before.position)?,
                }
            }
            is_disproved |= prefix.is_some_and(|prefix| {
                ![before.digest, before.response].map(Digest::finish).contains(&prefix)
            });
        }
        Ok((digest, rebound))
    }

    /// The first seq of the newest summary that the request has at its front. 0 if there is none.
    fn newest_moved_summary(&self) -> u64 {
        let mut summaries = self.summaries.iter().zip(&self.selection.summaries);
        let moved = summaries.rfind(|(summary, choice)| summary.moves_to_front && **choice == Choice::In);
        moved.map_or(0, |(summary, _)| summary.from_seq)
    }

    /// Whether something has changed since the message that the reply at this position answers.
    fn seems_changed(&self, position: usize, changes: &Changes<'_>) -> bool {
        let reply = self.turns.lines[position];
        let mut older = self.turns.lines[position..].iter().take_while(|line| line.stretch == reply.stretch);
        let answered = older.find(|line| line.side != Side::Assistant).map_or(reply.seq - 1, |line| line.seq);
        ChangedBy::Message(reply.seq) <= changes.of_selection || answered.max(1) <= changes.after_seq
    }

    /// Whether the window changes a part of a message that precedes reasoning in the same message, as an
    /// earlier step of a `UIMessage` does.
    fn is_changed_within(&mut self, before: &Before) -> Result<bool, HistoryError> {
        let Some(first_changed) = before.first_changed else { return Ok(false) };
        let meta = self.turns.events.get(self.turns.lines[before.position].seq)?;
        let mut later = meta.parts.listed().unwrap_or_default().iter().skip(first_changed as usize + 1);
        Ok(later.any(|part| self.editor.is_signed(part)))
    }
}
