//! The rules by which the first release planned windows: the newest messages that fit, with calls and results
//! tied together.
//!
//! They are needed for two things:
//!
//! - Entries of the first release that trim conversations were applied by these rules. Every replica that
//!   reads the log again must come to the same state.
//! - `"pairing": "off"` asks for this selection, without the ties.
//!
//! So the results of this module must never change for a policy that a released version accepts. Strategies
//! may be added.

mod assemble;
mod candidates;
pub(super) mod edits;
mod select;

use self::assemble::assemble;
use self::candidates::Candidates;
use self::select::{Caps, Selection};
use super::summaries::{PlannedSummary, plan_summaries};
use super::view::View;
use super::{PlanError, WindowPlan, WindowQuery};

/// Plans a window by these rules.
pub(super) fn plan(view: &View<'_>, query: &WindowQuery, messages_max: u64) -> Result<WindowPlan, PlanError> {
    let mut planned = Planned::select(view, query.budget_tokens, messages_max)?;
    let Planned { summaries, selection, needs_compaction, .. } = planned;
    Ok(assemble(view, &mut planned.candidates, summaries, selection, needs_compaction, query)?)
}

/// Tokens of that window, and whether it needs compaction.
pub(super) fn usage(view: &View<'_>) -> Result<(u64, bool), PlanError> {
    let planned = Planned::select(view, None, u64::MAX)?;
    Ok((planned.selection.tokens, planned.needs_compaction))
}

/// A planned window before it is put together.
struct Planned<'a> {
    candidates: Candidates<'a>,
    summaries: Vec<PlannedSummary>,
    selection: Selection,
    needs_compaction: bool,
}

impl<'a> Planned<'a> {
    fn select(
        view: &'a View<'a>,
        budget_tokens: Option<u64>,
        messages_max: u64,
    ) -> Result<Planned<'a>, PlanError> {
        let budget = budget_tokens.unwrap_or(view.settings.token_budget);
        let bounds = view.settings.policy.strategy().bounds();
        let max_tokens = bounds.max_tokens.unwrap_or(u64::MAX);

        let summaries = plan_summaries(view, |_| true)?;
        let mut candidates =
            Candidates::new(view, view.log.events(), view.log.conversation.leading_system.as_deref())?;
        let unbudgeted = Caps { limit: bounds.limit, max_tokens, budget: u64::MAX, messages_max };
        // If the policy wants more than the budget, the window needs compaction, and is selected again within
        // the budget.
        let wanted = Selection::make(&mut candidates, &summaries, unbudgeted, budget)?;
        let needs_compaction =
            wanted.tokens > budget.min(view.settings.trigger_tokens(view.settings.token_budget));
        let selection = if wanted.tokens <= budget {
            wanted
        } else {
            Selection::make(&mut candidates, &summaries, Caps { budget, ..unbudgeted }, u64::MAX)?
        };
        debug_assert!(selection.tokens <= budget, "a window never exceeds its budget");
        Ok(Planned { candidates, summaries, selection, needs_compaction })
    }
}
