//! Keeps the cut of an earlier request that had a smaller budget. The window then grows from that request,
//! until its own budget cuts it further.
//!
//! No cut is stored. So the earlier window is planned again, as of the version before its reply.

use serde::{Deserialize, Serialize};

use super::assemble::assemble;
use super::auto::AutoCut;
use super::planner::{Planned, Planner};
use super::selection::Choice;
use super::stable_prefix::StableCut;
use super::view::View;
use super::{ChangedBy, PlanError, WindowQuery, cut_seq};
use crate::record::log::version_of_event;

/// Identifies an earlier request, whose cut is to be kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeptCut {
    /// The seq at which the request's reply begins.
    pub reply_seq: u64,
    pub budget_tokens: u64,
}

/// What the earlier request left out, cleared and shortened. The new window omits at least as much.
pub(super) struct Floor {
    cut: StableCut,
    cleared_before: u64,
    /// See [`AutoCut::smaller_rooms`].
    smaller_rooms: Vec<(u64, u64)>,
}

impl Floor {
    /// `None` unless the query keeps a cut.
    pub(super) fn of(
        view: &View<'_>,
        query: &WindowQuery,
        messages_max: u64,
    ) -> Result<Option<Floor>, PlanError> {
        let is_known = |kept: &KeptCut| (2..=view.last_seq).contains(&kept.reply_seq);
        let Some(KeptCut { reply_seq, budget_tokens }) = query.kept_cut.filter(is_known) else {
            return Ok(None);
        };
        let version = view.log.conversation.outer(version_of_event(view.log, reply_seq)? - 1);
        let then = View::at(Some(version), view.log)?;
        let planner =
            Planner::new(&then, WindowQuery { budget_tokens: Some(budget_tokens), ..*query }, messages_max)?;
        let Planned { parts, stable_cut, mut smaller_rooms, .. } = planner.plan()?;
        if !parts.shortened.is_empty() {
            let room = budget_tokens.saturating_sub(planner.pinned_tokens());
            let lines = parts.turns.lines.iter().zip(&parts.selection.lines);
            smaller_rooms
                .extend(lines.filter(|(_, it)| **it == Choice::In).map(|(line, _)| (line.seq, room)));
        }
        let cleared_before = parts.turns.discounts.cleared_before;
        let cut = match stable_cut {
            Some(cut) => cut,
            // A policy without stable cuts edits each round as soon as the round is finished.
            None => StableCut {
                reason: parts.selection.cut,
                moved_by: if planner.keeps_all_parts() {
                    ChangedBy::Message(reply_seq - 1)
                } else {
                    ChangedBy::Newest
                },
                seq: if parts.selection.cut.is_some() {
                    cut_seq(&assemble(parts, false)?.segments, then.last_seq)
                } else {
                    0
                },
            },
        };
        Ok(Some(Floor { cut, cleared_before, smaller_rooms }))
    }

    /// Returns the later of this cut and `own`, the policy's cut. Merges the cleared and shortened rounds
    /// into `auto`.
    pub(super) fn apply(&self, own: Option<StableCut>, auto: &mut AutoCut) -> StableCut {
        let cut = match own {
            Some(own) if own.seq > self.cut.seq || auto.cleared_before > self.cleared_before => StableCut {
                seq: own.seq.max(self.cut.seq),
                moved_by: own.moved_by.max(self.cut.moved_by),
                reason: own.reason,
            },
            _ => self.cut,
        };
        auto.cut = cut;
        auto.cleared_before = auto.cleared_before.max(self.cleared_before);
        auto.smaller_rooms.extend(&self.smaller_rooms);
        // Of two rooms for one round, the smaller one stays.
        auto.smaller_rooms.sort_unstable();
        auto.smaller_rooms.dedup_by_key(|(seq, _)| *seq);
        cut
    }
}
