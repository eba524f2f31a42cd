//! The *steps in force*: those that replies have recorded, and that no probe has ended.
//!
//! `clean`, `files` and `text` work around a problem in old messages, so they last while their reply is in
//! the window. The other steps work around a rule of the provider, so each reply [passes them on](PassedOn)
//! to the next.

use fastpaca_conversation::KeptCut;
use memchr::memmem::Finder;

use super::{Attempt, Files, ModelKey, Probe, Recipe, Step};
use crate::receipt::manifest;
use crate::receipt::{self, RequestReceipt};
use crate::request::Shown;
use crate::stored::Stored;

/// A budget of [`Step::Half`] grows only while it is smaller than this.
const GROWING_BUDGET_MAX: u32 = 8_192;
/// A limit is outgrown once the provider accepts a window of more than this multiple of its budget. The
/// rejected window had twice the budget. The rest is a margin, since providers limit bytes, not tokens.
const OUTGROWN_FACTOR: u64 = 3;

/// The budget of [`Step::Half`], and what it means for later windows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Limit {
    #[default]
    None,
    /// The budget applies to this request alone. For a client that does not probe, it is recorded as an
    /// overflow.
    Once(u32),
    /// The budget applies to this request and to later windows.
    Held(u32),
    /// An agent's window keeps the last cut, and grows beyond the budget. After a rejection, the budget
    /// applies again.
    Lifted(u32),
    /// An agent's window keeps the last cut, and the budget no longer applies. The provider has accepted a
    /// larger request than the one it rejected, so the size was not the cause.
    Outgrown,
}

impl Limit {
    /// The budget that a request must keep to.
    pub fn budget(self) -> Option<u32> {
        match self {
            Limit::None | Limit::Lifted(_) | Limit::Outgrown => None,
            Limit::Once(budget) | Limit::Held(budget) => Some(budget),
        }
    }
}

/// The steps that apply to every request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PassedOn {
    /// Whether [`Step::Strict`] applies.
    pub keeps_roles: bool,
    /// Whether [`Step::Uncached`] applies.
    pub is_uncached: bool,
    pub limit: Limit,
}

/// The reply from which a step is in force.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    /// The seq of the reply that recorded the step.
    Recorded(u64),
    /// The seq of the oldest reply that passes the step on. The reply that recorded the step has left the
    /// window.
    Inherited(u64),
}

impl Origin {
    /// `None` if the reply with this attempt leaves no step in force.
    fn of(attempt: Attempt, seq: u64) -> Option<Origin> {
        let PassedOn { keeps_roles, is_uncached, limit } = attempt.passed_on;
        let has_limit = !matches!(limit, Limit::None | Limit::Once(_));
        match attempt.recipe.step {
            Step::Strict | Step::Clean | Step::Files | Step::Text | Step::Uncached => {
                Some(Origin::Recorded(seq))
            }
            Step::Half if has_limit => Some(Origin::Recorded(seq)),
            _ => (keeps_roles || is_uncached || has_limit).then_some(Origin::Inherited(seq)),
        }
    }
}

/// A set of fallback steps that apply together.
#[derive(Clone, Debug, Default)]
pub(super) struct InForce {
    /// The recipes that rewrite messages, each with the seq before which it does so.
    pub(super) rewrites: Vec<(Recipe, u64)>,
    pub(super) passed_on: PassedOn,
    /// The origin of the oldest step. `None` if there are no steps.
    pub(super) origin: Option<Origin>,
    /// The origin of the oldest step other than [`Step::Half`].
    pub(super) origin_besides_limit: Option<Origin>,
}

impl InForce {
    pub(super) fn add_rewrite(&mut self, recipe: Recipe, before_seq: u64) {
        if recipe.step.rewrites() {
            // A new step replaces an earlier one of the same kind, whose messages it also covers.
            // `Files::Recent` covers different messages each time, so those steps accumulate.
            let kind = |of: Recipe| (of.step, of.files, of.keeps_reasoning);
            self.rewrites
                .retain(|(earlier, _)| kind(*earlier) != kind(recipe) || recipe.files == Files::Recent);
            self.rewrites.push((recipe, before_seq));
        }
    }
}

/// What the receipts in a window say about the steps for one model.
#[derive(Clone, Debug, Default)]
pub struct Recorded {
    pub(super) model: ModelKey,
    pub(super) in_force: InForce,
    /// If several replies have recorded steps: the seq of the newest, and the steps before it.
    pub(super) before_newest: Option<(u64, InForce)>,
    /// The seqs of the replies that have recorded a limit.
    halved_at: Vec<u64>,
    /// How many replies have held the limit, if the first of them is in the window.
    pub(super) held_calls: Option<u32>,
    /// Whether the limit was last reinstated after an outage, rather than after a rejection.
    pub(super) is_held_after_outage: bool,
    /// The seq and the receipt of the last reply that has held a limit.
    last_held: Option<(u64, String)>,
    marks: Vec<usize>,
}

impl Recorded {
    /// Reads the replies after the message at `reset_after`.
    pub fn read<'a>(
        messages: impl Iterator<Item = Shown<'a>>,
        model: ModelKey,
        reset_after: u64,
    ) -> Recorded {
        let mut recorded = Recorded { model, ..Recorded::default() };
        // This runs for every window, and few contain a receipt with an attempt, so search the bytes before
        // parsing.
        let ending = format!(".{model}\"");
        let finder = Finder::new(&ending);
        let mut previous = None;
        for (at, Shown { seq, body, .. }) in messages.enumerate() {
            let text = finder.find(body).and_then(|_| receipt_of(body));
            if let Some(receipt) = text.as_deref()
                && let Some(attempt) = Attempt::in_receipt(receipt).filter(|of| of.model == model)
            {
                if attempt.probe != Probe::None || Origin::of(attempt, seq).is_some() {
                    recorded.marks.push(at);
                }
                // All items of one reply carry the same receipt. Only the first counts, so that the step
                // covers only the messages before the reply.
                if text != previous && seq > reset_after {
                    recorded.end_steps(attempt.probe);
                    recorded.add(attempt, seq);
                    recorded.add_limit(attempt, seq, receipt);
                }
            }
            previous = text;
        }
        recorded
    }

    /// Ends the steps that an accepted probe has omitted.
    fn end_steps(&mut self, probe: Probe) {
        if probe == Probe::None {
            return;
        }
        self.in_force = match self.before_newest.take() {
            // `halved_at` stays: a budget that was rejected after it had grown must not grow again.
            Some((_, earlier)) if probe == Probe::Newest => earlier,
            _ => {
                self.halved_at.clear();
                self.held_calls = None;
                InForce::default()
            }
        };
    }

    fn add(&mut self, attempt: Attempt, seq: u64) {
        let Attempt { recipe, passed_on, .. } = attempt;
        let origin = Origin::of(attempt, seq);
        let in_force = &mut self.in_force;
        if let (Some(Origin::Recorded(_)), Some(_)) = (origin, in_force.origin) {
            self.before_newest = Some((seq, in_force.clone()));
        }
        in_force.origin = in_force.origin.or(origin);
        let without_limit = Attempt { passed_on: PassedOn { limit: Limit::None, ..passed_on }, ..attempt };
        in_force.origin_besides_limit = in_force.origin_besides_limit.or(Origin::of(without_limit, seq));
        in_force.passed_on.keeps_roles |= passed_on.keeps_roles;
        in_force.passed_on.is_uncached |= passed_on.is_uncached;
        in_force.add_rewrite(recipe, seq);
    }

    fn add_limit(&mut self, Attempt { recipe, passed_on, .. }: Attempt, seq: u64, receipt: &str) {
        let limit = &mut self.in_force.passed_on.limit;
        let tokens = || RequestReceipt::parse(receipt).map_or(0, |of| u64::from(of.window.tokens));
        *limit = match passed_on.limit {
            Limit::None | Limit::Once(_) => return,
            Limit::Lifted(budget) if tokens() > OUTGROWN_FACTOR * u64::from(budget) => Limit::Outgrown,
            Limit::Held(budget) => {
                if recipe.follows_outage || recipe.step == Step::Half || !matches!(limit, Limit::Held(_)) {
                    self.is_held_after_outage = recipe.follows_outage;
                }
                if recipe.step == Step::Half {
                    self.halved_at.push(seq);
                    if matches!(limit, Limit::None | Limit::Outgrown) {
                        self.held_calls = Some(0);
                    }
                }
                self.held_calls = self.held_calls.map(|calls| calls + 1);
                self.last_held = Some((seq, receipt.to_owned()));
                Limit::Held(budget)
            }
            other => other,
        };
    }

    /// The cut of the last request that has held the limit, if its reply follows the message at `after_seq`.
    pub(super) fn kept_cut(&self, after_seq: u64) -> Option<KeptCut> {
        let (reply_seq, receipt) = self.last_held.as_ref().filter(|(seq, _)| *seq > after_seq)?;
        // The window's budget may have exceeded the limit. Only the manifest records the actual budget.
        let planned = manifest::Recorded::in_receipt(receipt).map(|of| of.manifest.budget_tokens);
        let limit = || Some(Attempt::in_receipt(receipt)?.passed_on.limit.budget()?.into());
        Some(KeptCut { reply_seq: *reply_seq, budget_tokens: planned.or_else(limit)? })
    }

    pub fn has_steps(&self) -> bool {
        self.in_force.origin.is_some()
    }

    /// Doubles a small budget as the conversation grows. `half` may have helped only by cutting one old
    /// message, which stays out of the window while the budget is at most the tokens added since that step
    /// (`tokens_since`). If the provider also rejects a grown window, size is the cause, and the second
    /// budget does not grow.
    pub fn grow_budget(&mut self, tokens_since: impl FnOnce(u64) -> u64) {
        let (Limit::Held(budget), &[seq]) = (&mut self.in_force.passed_on.limit, &self.halved_at[..]) else {
            return;
        };
        let most = tokens_since(seq);
        while (1..GROWING_BUDGET_MAX).contains(budget) && 2 * u64::from(*budget) <= most {
            *budget *= 2;
        }
    }

    /// The positions of the messages whose receipts begin, pass on or end a step. Later windows must read
    /// them again.
    pub fn marks(&self) -> &[usize] {
        &self.marks
    }
}

pub(super) fn receipt_of(body: &[u8]) -> Option<String> {
    let stored = Stored::read(str::from_utf8(body).ok()?)?;
    Some(receipt::text_in(stored.metadata)?.into_owned())
}
