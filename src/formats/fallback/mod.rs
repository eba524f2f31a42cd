//! Makes plainer requests after a provider has rejected one, without knowing which rule was broken.
//!
//! 1. [`Rejection::classify`] says whether another request could succeed, and [`Retry::after`] which
//!    [`Step`] to try next.
//! 2. A [`Fallback`] applies that step to the stored messages of a window, before a request is made of them.
//!    So it works for every format, and for adapters, which read windows without one.
//! 3. The window's receipt ends with an [`Attempt`], and the client stores it with the reply. Later windows
//!    for the same model find it there, and apply the step to the messages before that reply.
//! 4. At growing intervals, a client that can retry gets the original request instead: a *probe*. The receipt
//!    of an accepted probe ends all steps.
//!
//! The server keeps nothing else, and planning knows nothing of fallbacks.

mod attempt;
mod files;
mod lease;
mod plain;
mod refusal;
mod rejection;
mod retry;

use memchr::memmem::Finder;

pub(crate) use self::attempt::SEPARATOR;
pub use self::attempt::{Attempt, Files, ModelKey, Step};
use self::lease::Lease;
use self::plain::Rewrite;
pub use self::plain::{Plain, newest_user_message};
pub use self::rejection::Rejection;
pub use self::retry::{Retry, Steps};
use crate::converted::ConvertedTools;
use crate::receipt;
use crate::request::Shown;
use crate::stored::Stored;

/// Most steps with [`Files::Recent`] in a window. If new files are rejected time and again, their number is
/// the cause, and the old ones must go.
const RECENT_FILES_STEPS_MAX: usize = 2;
/// A budget of [`Step::Half`] grows only while it is smaller than this.
const GROWING_BUDGET_MAX: u32 = 8_192;

/// The steps that apply to one window.
#[derive(Clone, Debug, Default)]
pub struct Fallback {
    /// The attempts that rewrite messages, each with the seq before which it does so.
    rewrites: Vec<(Attempt, u64)>,
    /// The budget that [`Step::Half`] has set.
    budget_tokens: Option<u32>,
    /// The replies that have recorded such a budget.
    halved_at: Vec<u64>,
    /// The oldest reply with a step in force.
    lease: Option<Lease>,
    /// If several replies have recorded steps: the newest of them, and the steps before it.
    earlier: Option<(Lease, Box<Fallback>)>,
    /// The positions of the messages whose receipts begin, pass on or end a step.
    marks: Vec<usize>,
    attempt: Attempt,
}

impl Fallback {
    pub fn none(model: ModelKey) -> Fallback {
        Fallback { attempt: Attempt::first(model), ..Fallback::default() }
    }

    /// The steps that the replies among these messages have recorded for this model, after the message at
    /// `reset_after`.
    pub fn recorded<'a>(
        messages: impl Iterator<Item = Shown<'a>>,
        model: ModelKey,
        reset_after: u64,
    ) -> Fallback {
        let mut fallback = Fallback::none(model);
        let mut marks = Vec::new();
        // Every window is searched, and few have such a receipt.
        let ending = format!(".{model}\"");
        let finder = Finder::new(&ending);
        let mut previous = None;
        for (at, Shown { seq, body, .. }) in messages.enumerate() {
            let text = finder.find(body).and_then(|_| receipt_of(body));
            if let Some(attempt) =
                text.as_deref().and_then(Attempt::in_receipt).filter(|of| of.model == model)
            {
                marks.extend((attempt.is_probe || lease_of(attempt, seq).is_some()).then_some(at));
                // All items of one response have its receipt, and the step ends before the first.
                if text != previous && seq > reset_after {
                    fallback.record(attempt, seq);
                }
            }
            previous = text;
        }
        Fallback { marks, ..fallback }
    }

    fn record(&mut self, attempt: Attempt, seq: u64) {
        if attempt.is_probe {
            let earlier = self.earlier.take().filter(|_| attempt.is_partial);
            *self = match earlier {
                // A budget that was rejected after it had grown must not grow again.
                Some((_, earlier)) => Fallback { halved_at: self.halved_at.clone(), ..*earlier },
                None => Fallback::none(attempt.model),
            };
        }
        let lease = lease_of(attempt, seq);
        if let Some(newest) = lease.filter(|lease| !lease.is_inherited && self.lease.is_some()) {
            self.earlier = None;
            self.earlier = Some((newest, Box::new(self.clone())));
        }
        self.lease = self.lease.or(lease);
        self.attempt.keeps_roles |= attempt.keeps_roles;
        if attempt.is_leased {
            self.budget_tokens = Some(attempt.budget_tokens);
            self.halved_at.extend((attempt.step == Step::Half).then_some(seq));
        }
        self.add(attempt, seq);
    }

    fn add(&mut self, attempt: Attempt, before_seq: u64) {
        if attempt.step.rewrites() {
            // Most steps cover all that the same step has covered before.
            let kind = |of: Attempt| (of.step, of.files, of.keeps_reasoning);
            self.rewrites
                .retain(|(earlier, _)| kind(*earlier) != kind(attempt) || attempt.files == Files::Recent);
            self.rewrites.push((attempt, before_seq));
        }
    }

    /// Lets a small budget double with the conversation. `half` may have helped by cutting one old message,
    /// which stays out as long as the budget is below `tokens_since` the step. If the provider rejects such a
    /// window too, the size is the cause, and the second budget stays as it is.
    pub fn grow_budget(&mut self, tokens_since: impl FnOnce(u64) -> u64) {
        let (Some(budget), &[seq]) = (&mut self.budget_tokens, &self.halved_at[..]) else { return };
        let most = tokens_since(seq);
        while (1..GROWING_BUDGET_MAX).contains(budget) && 2 * u64::from(*budget) <= most {
            *budget *= 2;
        }
    }

    /// Passes the budget on with the receipt. That is only for a client that probes, and so can end it.
    pub fn renew_budget(&mut self) {
        self.attempt.is_leased = self.budget_tokens.is_some();
        self.attempt.budget_tokens = self.budget_tokens.unwrap_or(0);
    }

    /// What a client that can retry gets instead, if a probe is due in the window with these messages.
    pub fn probe(&self, messages: &[Shown<'_>]) -> Option<Fallback> {
        let (mut probe, is_partial) = match &self.earlier {
            Some((newest, earlier)) if newest.begins_first_turn(messages) => (Fallback::clone(earlier), true),
            _ if self.lease?.is_probe_due(messages) => (Fallback::none(self.attempt.model), false),
            _ => return None,
        };
        probe.attempt = Attempt { is_probe: true, is_partial, ..probe.attempt };
        probe.renew_budget();
        Some(probe)
    }

    pub fn may_try(&self, attempt: Attempt) -> bool {
        let hides_recent = self.rewrites.iter().filter(|(earlier, _)| earlier.files == Files::Recent);
        attempt.files != Files::Recent || hides_recent.count() < RECENT_FILES_STEPS_MAX
    }

    /// Adds the step that is being tried, for all messages of the window.
    pub fn trying(mut self, attempt: Attempt) -> Fallback {
        let Attempt { keeps_roles, model, .. } = self.attempt;
        let keeps_roles = keeps_roles || attempt.step == Step::Strict;
        let is_halved = attempt.step == Step::Half && attempt.budget_tokens > 0;
        let Attempt { is_leased, budget_tokens, .. } = if is_halved { attempt } else { self.attempt };
        self.attempt = Attempt { keeps_roles, is_probe: false, is_leased, budget_tokens, model, ..attempt };
        self.budget_tokens = if is_halved { Some(budget_tokens) } else { self.budget_tokens };
        self.add(attempt, u64::MAX);
        self
    }

    /// What the window's receipt ends with. `None` for an ordinary request.
    pub fn attempt(&self) -> Option<Attempt> {
        Some(self.attempt).filter(|attempt| *attempt != Attempt::first(attempt.model))
    }

    /// The plainest step that changes this window's messages, or else [`Step::Half`] if it is in force.
    pub fn step(&self) -> Option<Step> {
        let rewriting = self.rewrites.iter().map(|(attempt, _)| attempt.step).max();
        rewriting
            .or(self.attempt.keeps_roles.then_some(Step::Strict))
            .or(self.is_halved().then_some(Step::Half))
    }

    pub fn is_halved(&self) -> bool {
        self.budget_tokens.is_some()
    }

    pub fn budget_tokens(&self) -> Option<u32> {
        self.budget_tokens
    }

    /// Whether the request must suit a strict chat template.
    pub fn is_strict(&self) -> bool {
        self.attempt.keeps_roles || self.rewrites.iter().any(|(attempt, _)| !attempt.keeps_reasoning)
    }

    /// The positions of the messages that later windows must read again to find their steps.
    pub fn marks(&self) -> &[usize] {
        &self.marks
    }

    /// Each attempt that rewrites some of these messages, and the position before which it does so.
    pub fn extents(&self, messages: &[Shown<'_>]) -> Vec<(Attempt, usize)> {
        let end = |seq: u64| messages.iter().position(|shown| shown.to_seq.is_none() && shown.seq >= seq);
        self.rewrites.iter().map(|(attempt, seq)| (*attempt, end(*seq).unwrap_or(messages.len()))).collect()
    }

    /// The window's messages after the steps.
    pub fn apply(&self, messages: &[Shown<'_>], converted: &ConvertedTools) -> Vec<Plain> {
        let mut rewrites = vec![Rewrite::default(); messages.len()];
        for (attempt, end) in self.extents(messages) {
            let end = plain::before_approved_calls(&messages[..end]);
            for rewrite in &mut rewrites[..end] {
                rewrite.is_cleaned |= !attempt.keeps_reasoning;
                rewrite.rounds_as_text |= attempt.step == Step::Text;
            }
            if attempt.step >= Step::Files {
                files::positions(attempt.files, &messages[..end])
                    .for_each(|at| rewrites[at].files_as_text = true);
            }
        }
        plain::rewrite(messages, &rewrites, converted)
    }
}

/// `None` if the reply with this attempt leaves no step in force.
fn lease_of(attempt: Attempt, seq: u64) -> Option<Lease> {
    let is_recorded = attempt.step > Step::Same && (attempt.step != Step::Half || attempt.is_leased);
    (is_recorded || attempt.keeps_roles || attempt.is_leased)
        .then_some(Lease { seq, is_inherited: !is_recorded })
}

fn receipt_of(body: &[u8]) -> Option<String> {
    let stored = Stored::read(str::from_utf8(body).ok()?)?;
    Some(receipt::text_in(stored.metadata)?.into_owned())
}

#[cfg(test)]
mod tests;
