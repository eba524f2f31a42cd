//! Chooses what a window holds, within its bounds of tokens and live messages.
//!
//! It takes, in this order, whatever fits:
//!
//! 1. the leading system message, and a summary that begins the log with one;
//! 2. the newest message, with the calls and results it is tied to;
//! 3. the summaries, newest first;
//! 4. the other messages, from the newest back. The first one that does not fit ends the window.
//!
//! A message that would not even fit into an empty window is skipped.

use super::candidates::Candidates;
use super::{PlanError, PlannedSummary};
use crate::record::runs::HistoryError;
use crate::window::Reason;
use crate::window::selection::Choice;

/// The bounds of a window.
#[derive(Clone, Copy)]
pub(super) struct Caps {
    /// Maximum number of live messages by the policy.
    pub(super) limit: u64,
    /// Maximum number of tokens by the policy. `u64::MAX` if only the budget counts.
    pub(super) max_tokens: u64,
    /// `u64::MAX` to find out what the policy wants without a budget.
    pub(super) budget: u64,
    /// Maximum number of live messages that the server allows. A window with more is rejected.
    pub(super) messages_max: u64,
}

pub(super) struct Selection {
    caps: Caps,
    pub(super) tokens: u64,
    /// Number of live messages taken.
    pub(super) messages: u64,
    pub(super) leading: Choice,
    /// The choice for each summary, in the order of the log.
    pub(super) summaries: Vec<Choice>,
    /// One for each candidate, the newest first. Candidates that are open or missing here are older than the
    /// cut.
    pub(super) live: Vec<Choice>,
    /// Why older messages are left out.
    pub(super) cut: Option<Reason>,
}

/// Whether something fits alongside what was taken already.
enum Fit {
    Enough,
    TooLittle(Reason),
    /// It would not even fit into an empty window.
    Never(Reason),
}

impl Selection {
    /// Makes a selection. Stops once it has more than `give_up_above` tokens. The caller then only learns
    /// that the policy wants more than that.
    pub(super) fn make(
        candidates: &mut Candidates<'_>,
        summaries: &[PlannedSummary],
        caps: Caps,
        give_up_above: u64,
    ) -> Result<Selection, PlanError> {
        let mut selection = Selection {
            caps,
            tokens: 0,
            messages: 0,
            leading: Choice::Open,
            summaries: vec![Choice::Open; summaries.len()],
            live: Vec::new(),
            cut: None,
        };
        if let Some(leading) = candidates.leading {
            selection.leading = selection.choose(leading.tokens.into(), 1);
        }
        if let Some(first) = summaries.first().filter(|first| first.leads) {
            selection.summaries[0] = selection.choose(first.tokens, 0);
        }
        selection.choose_live(candidates, summaries, give_up_above)?;
        selection.choose_summaries(summaries);
        Ok(selection)
    }

    /// Chooses live messages, newest first. The summaries are chosen right after the first message is taken,
    /// so that they cannot displace that message.
    fn choose_live(
        &mut self,
        candidates: &mut Candidates<'_>,
        summaries: &[PlannedSummary],
        give_up_above: u64,
    ) -> Result<(), PlanError> {
        let mut position = 0;
        while self.tokens <= give_up_above {
            // A selection that fits the budget is the same with and without the budget. So `messages_max` can
            // already reject it here.
            if self.messages > self.caps.messages_max {
                return Err(PlanError::TooManyMessages { max: self.caps.messages_max });
            }
            if self.messages >= self.caps.limit {
                self.cut = Some(Reason::OverLimit);
                return Ok(());
            }
            if !candidates.reach(position)? {
                return Ok(());
            }
            if self.live.get(position).is_none_or(|choice| *choice == Choice::Open) {
                let choice = match self.choose_unit(candidates, position)? {
                    Ok(choice) => choice,
                    Err(cut) => {
                        self.cut = Some(cut);
                        return Ok(());
                    }
                };
                if choice == Choice::In {
                    self.choose_summaries(summaries);
                }
            }
            position += 1;
        }
        Ok(())
    }

    /// Decides about the candidate at `position` and everything tied to it. Returns the inner `Err` if the
    /// window ends before it.
    fn choose_unit(
        &mut self,
        candidates: &mut Candidates<'_>,
        position: usize,
    ) -> Result<Result<Choice, Reason>, HistoryError> {
        let unit = candidates.unit(position)?;
        self.live.resize(candidates.scanned().len(), Choice::Open);
        let candidate = candidates.scanned()[position];
        let choice = if candidates.emptied(candidate) {
            Choice::Out(candidates.reason(candidate).unwrap_or(Reason::MessageSkipped))
        } else {
            match self.room(unit.tokens, unit.messages) {
                Fit::Enough => self.take(unit.tokens, unit.messages),
                Fit::Never(reason) => Choice::Out(reason),
                Fit::TooLittle(reason) => return Ok(Err(reason)),
            }
        };
        match candidates.tied_to(position) {
            None => self.live[position] = choice,
            Some(members) => members.iter().for_each(|&member| self.live[member as usize] = choice),
        }
        Ok(Ok(choice))
    }

    fn choose_summaries(&mut self, summaries: &[PlannedSummary]) {
        for (index, summary) in summaries.iter().enumerate().rev() {
            if self.summaries[index] == Choice::Open {
                self.summaries[index] = self.choose(summary.tokens, 0);
            }
        }
    }

    fn choose(&mut self, tokens: u64, messages: u64) -> Choice {
        match self.room(tokens, messages) {
            Fit::Enough => self.take(tokens, messages),
            Fit::TooLittle(reason) | Fit::Never(reason) => Choice::Out(reason),
        }
    }

    fn take(&mut self, tokens: u64, messages: u64) -> Choice {
        self.tokens += tokens;
        self.messages += messages;
        Choice::In
    }

    fn room(&self, tokens: u64, messages: u64) -> Fit {
        let Caps { limit, max_tokens, budget, .. } = self.caps;
        let with_tokens = self.tokens.saturating_add(tokens);
        if tokens > budget {
            Fit::Never(Reason::ExceedsBudget)
        } else if tokens > max_tokens {
            Fit::Never(Reason::OverMaxTokens)
        } else if messages > limit {
            Fit::Never(Reason::OverLimit)
        } else if self.messages + messages > limit {
            Fit::TooLittle(Reason::OverLimit)
        } else if with_tokens > budget {
            Fit::TooLittle(Reason::OverBudget)
        } else if with_tokens > max_tokens {
            Fit::TooLittle(Reason::OverMaxTokens)
        } else {
            Fit::Enough
        }
    }
}
