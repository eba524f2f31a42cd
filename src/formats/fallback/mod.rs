//! Makes plainer requests after a provider has rejected one, without knowing which rule was broken.
//!
//! 1. [`Rejection::classify`] says whether another request could succeed, and [`Retry::after`] which
//!    [`Recipe`] to try next.
//! 2. A [`Fallback`] applies that recipe to the stored messages of a window, before a request is made of
//!    them. So it works for every format, and for adapters, which read windows without one.
//! 3. The window's receipt ends with an [`Attempt`], and the client stores it with the reply. Later windows
//!    for the same model find it [there](Recorded), and have its step *in force*.
//! 4. At growing intervals, a client that can retry gets a [`Probe`] instead, which omits steps in force. The
//!    receipt of an accepted probe ends them. An [agent] gets probes within its turn too.
//!
//! The server stores no other state, except which probes were announced. `tests/calls.txt` has examples, call
//! by call.

mod agent;
mod files;
mod for_code;
mod in_force;
mod plain;
mod probe;
mod recipe;
mod refusal;
mod rejection;
mod retry;
mod spelling;

use fastpaca_conversation::KeptCut;

use self::agent::OpenTurn;
use self::in_force::InForce;
pub use self::in_force::{Limit, PassedOn, Recorded};
use self::plain::Rewrite;
pub use self::plain::{Plain, newest_user_message};
pub use self::probe::{Probe, Probing};
pub use self::recipe::{Files, Recipe, Step};
pub use self::rejection::Rejection;
pub use self::retry::{Retry, Steps};
pub use self::spelling::ModelKey;
pub(crate) use self::spelling::SEPARATOR;
use crate::reduce::converted::ConvertedTools;
use crate::request::Shown;

/// The maximum number of [`Files::Recent`] steps in a window. If new files are rejected repeatedly, the total
/// number of files is the cause, and older files must be hidden instead.
const RECENT_FILES_STEPS_MAX: usize = 2;

/// How a request was made, as the end of its receipt records it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Attempt {
    pub recipe: Recipe,
    pub passed_on: PassedOn,
    pub probe: Probe,
    pub model: ModelKey,
}

/// The steps that apply to one request.
#[derive(Clone, Debug, Default)]
pub struct Fallback {
    model: ModelKey,
    recipe: Recipe,
    probe: Probe,
    steps: InForce,
    /// Whether the receipt records the limit. Only a client that probes passes the limit on, since only a
    /// probe can end it.
    records_limit: bool,
    kept_cut: Option<KeptCut>,
}

impl Fallback {
    /// The request with all steps in force, in which a lifted limit is held again.
    pub fn in_force(recorded: &Recorded, probing: Probing) -> Fallback {
        Fallback {
            records_limit: probing != Probing::Never,
            ..Fallback::with(recorded, recorded.in_force.clone())
        }
    }

    /// The request with all steps in force, for the window with these messages. Within a turn, the limit may
    /// be lifted.
    pub fn growing(recorded: &Recorded, messages: &[Shown<'_>], probing: Probing) -> Fallback {
        let fallback = Fallback::in_force(recorded, probing);
        let turn = OpenTurn::of(messages).filter(|_| probing == Probing::WithinTurns);
        turn.iter().fold(fallback, |fallback, turn| fallback.lifted(recorded, turn))
    }

    /// The first attempt of a call. `binds_reasoning` says that the model rejects its reasoning once anything
    /// before it has changed.
    pub fn first(
        recorded: &Recorded,
        messages: &[Shown<'_>],
        probing: Probing,
        binds_reasoning: bool,
    ) -> Fallback {
        let in_force = Fallback::in_force(recorded, probing);
        let turn = OpenTurn::of(messages);
        if probing < if turn.is_some() { Probing::WithinTurns } else { Probing::BetweenTurns } {
            return in_force;
        }
        let Some(turn) = turn else {
            let probe = probe::due(recorded, messages);
            let steps = match (probe, &recorded.before_newest) {
                (Probe::None, _) => return in_force,
                (Probe::Newest, Some((_, earlier))) => earlier.clone(),
                _ => InForce::default(),
            };
            return Fallback { probe, ..Fallback::with(recorded, steps) };
        };
        let usual = in_force.lifted(recorded, &turn);
        let costs_reasoning = binds_reasoning && usual.changes_messages() && turn.has_reasoning();
        if usual.budget_tokens().is_some() || costs_reasoning || !turn.is_probe_due(recorded) {
            return usual;
        }
        Fallback { probe: Probe::All, ..Fallback::with(recorded, InForce::default()) }.lifted(recorded, &turn)
    }

    fn with(recorded: &Recorded, mut steps: InForce) -> Fallback {
        steps.passed_on.limit = match steps.passed_on.limit {
            Limit::Lifted(budget) => Limit::Held(budget),
            Limit::Outgrown => Limit::None,
            limit => limit,
        };
        Fallback { model: recorded.model, steps, records_limit: true, ..Fallback::default() }
    }

    fn lifted(mut self, recorded: &Recorded, turn: &OpenTurn<'_, '_>) -> Fallback {
        if let limit @ (Limit::Lifted(_) | Limit::Outgrown) = turn.limit(recorded) {
            self.steps.passed_on.limit = limit;
            self.kept_cut = recorded.kept_cut(turn.began_at);
        }
        self
    }

    /// Makes a lifted limit apply again, as every step after `same` requires.
    #[must_use]
    pub fn held(self) -> Fallback {
        match self.steps.passed_on.limit {
            Limit::Lifted(budget) => self.trying(Recipe::default(), Limit::Held(budget)),
            _ => self,
        }
    }

    pub fn may_try(&self, recipe: Recipe) -> bool {
        let hides_recent = self.steps.rewrites.iter().filter(|(earlier, _)| earlier.files == Files::Recent);
        recipe.files != Files::Recent || hides_recent.count() < RECENT_FILES_STEPS_MAX
    }

    /// Adds the step that is being tried, for all messages of the window. `limit` is either the new budget of
    /// `half`, or a lifted limit that applies again.
    pub fn trying(mut self, recipe: Recipe, limit: Limit) -> Fallback {
        self.steps.passed_on.keeps_roles |= recipe.step == Step::Strict;
        self.steps.passed_on.is_uncached |= recipe.step == Step::Uncached;
        let is_lifted = matches!(self.steps.passed_on.limit, Limit::Lifted(_) | Limit::Outgrown);
        if (recipe.step == Step::Half || is_lifted) && limit.budget().is_some_and(|budget| budget > 0) {
            self.kept_cut = None;
            self.steps.passed_on.limit = limit;
            self.records_limit = true;
        }
        self.steps.add_rewrite(recipe, u64::MAX);
        Fallback { recipe, ..self }
    }

    /// What the window's receipt ends with. `None` for an ordinary request.
    pub fn attempt(&self) -> Option<Attempt> {
        let Fallback { model, recipe, probe, .. } = *self;
        let limit = if self.records_limit { self.steps.passed_on.limit } else { Limit::None };
        let attempt = Attempt { recipe, passed_on: PassedOn { limit, ..self.steps.passed_on }, probe, model };
        Some(attempt).filter(|attempt| *attempt != Attempt { model, ..Attempt::default() })
    }

    pub fn is_probe(&self) -> bool {
        self.probe != Probe::None
    }

    /// The plainest step that changes this window's messages, or else any other that is in force.
    pub fn step(&self) -> Option<Step> {
        let rewriting = self.steps.rewrites.iter().map(|(recipe, _)| recipe.step).max();
        rewriting
            .or(self.steps.passed_on.keeps_roles.then_some(Step::Strict))
            .or(self.budget_tokens().is_some().then_some(Step::Half))
            .or(self.is_uncached().then_some(Step::Uncached))
    }

    pub fn is_uncached(&self) -> bool {
        self.steps.passed_on.is_uncached
    }

    /// Whether the steps change any message, so that the model's input differs from what the planner saw.
    pub fn changes_messages(&self) -> bool {
        self.steps.passed_on.keeps_roles || !self.steps.rewrites.is_empty()
    }

    /// Whether `half` has caused the window's cut.
    pub fn is_halved(&self) -> bool {
        self.budget_tokens().is_some() || self.kept_cut.is_some()
    }

    pub fn kept_cut(&self) -> Option<KeptCut> {
        self.kept_cut
    }

    /// Discards the cut that `half` has kept, because the window has a later cut of its own.
    pub fn forget_cut(&mut self) {
        self.kept_cut = None;
    }

    pub fn budget_tokens(&self) -> Option<u32> {
        self.steps.passed_on.limit.budget()
    }

    /// Whether the request must suit a strict chat template.
    pub fn is_strict(&self) -> bool {
        self.steps.passed_on.keeps_roles
            || self.steps.rewrites.iter().any(|(recipe, _)| !recipe.keeps_reasoning)
    }

    /// Each recipe that rewrites some of these messages, and the position before which it does so.
    pub fn extents(&self, messages: &[Shown<'_>]) -> Vec<(Recipe, usize)> {
        let end = |seq: u64| messages.iter().position(|shown| shown.to_seq.is_none() && shown.seq >= seq);
        self.steps
            .rewrites
            .iter()
            .map(|(recipe, seq)| (*recipe, end(*seq).unwrap_or(messages.len())))
            .collect()
    }

    /// The window's messages after the steps.
    pub fn apply(&self, messages: &[Shown<'_>], converted: &ConvertedTools) -> Vec<Plain> {
        let mut rewrites = vec![Rewrite::default(); messages.len()];
        for (recipe, end) in self.extents(messages) {
            let end = plain::before_approved_calls(&messages[..end]);
            for rewrite in &mut rewrites[..end] {
                rewrite.is_cleaned |= !recipe.keeps_reasoning;
                rewrite.rounds_as_text |= recipe.step == Step::Text;
            }
            if recipe.step >= Step::Files {
                files::positions(recipe.files, &messages[..end])
                    .for_each(|at| rewrites[at].files_as_text = true);
            }
        }
        plain::rewrite(messages, &rewrites, converted)
    }
}

#[cfg(test)]
mod tests;
