//! Puts a window together from a selection: messages and segments in order, and what is left out.

use super::candidates::{Candidate, Candidates};
use super::select::Selection;
use super::{PlannedSummary, View};
use crate::record::runs::HistoryError;
use crate::window::assemble::{Assembly, merged, rewound};
use crate::window::selection::Choice;
use crate::window::{Cut, Reason, WindowPlan, WindowQuery, cut_seq};

pub(super) fn assemble(
    view: &View<'_>,
    candidates: &mut Candidates<'_>,
    summaries: Vec<PlannedSummary>,
    selection: Selection,
    needs_compaction: bool,
    query: &WindowQuery,
) -> Result<WindowPlan, HistoryError> {
    let mut out = Assembly::new(selection.messages, query.explain);
    let beyond_cut = selection.cut.unwrap_or(Reason::OverBudget);
    let (unread_from, unread_to) = candidates.unread();
    if let Some(leading) = candidates.leading {
        add_live(&mut out, candidates, leading, selection.leading, beyond_cut)?;
    }
    leave_unread(&mut out, view, unread_from, unread_to, beyond_cut);
    let mut summaries = summaries.into_iter().zip(selection.summaries).peekable();
    for position in (0..candidates.scanned().len()).rev() {
        let candidate = candidates.scanned()[position];
        while let Some((summary, choice)) = summaries.next_if(|(summary, _)| summary.from_seq < candidate.seq)
        {
            out.summary(summary, choice);
        }
        let choice = selection.live.get(position).copied().unwrap_or(Choice::Open);
        add_live(&mut out, candidates, candidate, choice, beyond_cut)?;
    }
    summaries.for_each(|(summary, choice)| out.summary(summary, choice));
    let mut left_out = out.left_out.unwrap_or_default();
    if query.explain {
        left_out.extend(rewound(view));
    }
    Ok(WindowPlan {
        version: view.version,
        used_tokens: selection.tokens,
        needs_compaction,
        over_budget: None,
        // It is not known when the cut last moved. So signed reasoning must be treated as if it had just
        // moved.
        cut: query.for_request.then(|| Cut {
            seq: cut_seq(&out.segments, view.last_seq),
            version: view.version,
            rebound: u64::MAX,
        }),
        cut_to: view.settings.policy.cut_to(),
        segments: out.segments,
        messages: out.messages,
        left_out: merged(left_out),
        ..WindowPlan::default()
    })
}

/// Adds a live message, or notes why it is left out.
fn add_live(
    out: &mut Assembly,
    candidates: &mut Candidates<'_>,
    candidate: Candidate,
    choice: Choice,
    beyond_cut: Reason,
) -> Result<(), HistoryError> {
    let seq = candidate.seq;
    let reason = match choice {
        Choice::In => {
            if let Some(partly) = candidates.reason(candidate) {
                out.leave_out(seq, seq, partly);
            }
            out.show_live(seq);
            out.messages.push(candidates.planned(candidate)?);
            return Ok(());
        }
        Choice::Out(reason) => reason,
        Choice::Open => beyond_cut,
    };
    out.interrupted |= !candidates.emptied(candidate);
    out.leave_out(seq, seq, reason);
    Ok(())
}

/// Notes the live messages of a range that were not read.
fn leave_unread(out: &mut Assembly, view: &View<'_>, from_seq: u64, to_seq: u64, beyond_cut: Reason) {
    if to_seq < from_seq {
        return;
    }
    out.interrupted = true;
    let mut end = view.live_at_or_below(to_seq);
    while out.left_out.is_some() && end >= from_seq {
        let start = from_seq.max(view.live_since(end));
        out.leave_out(start, end, beyond_cut);
        end = view.live_at_or_below(start - 1);
    }
}
