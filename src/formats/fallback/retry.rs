//! Chooses what to try after a rejection. The choice travels through the client, as the token of its next
//! read.

use super::{Attempt, Files, Limit, Probe, Recipe, Rejection, Step};

/// A window with fewer tokens is not halved a second time. Its size is hardly the cause, and the model would
/// reply without knowing the conversation.
const HALVED_AGAIN_TOKENS_MIN: u32 = 2_000;

/// What to try next: the first of these steps that changes the request. Clients treat its text as opaque.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retry {
    /// Exactly this recipe, even if it changes nothing. A held limit applies to the window, and is not
    /// lifted.
    Exactly(Recipe, Limit),
    FirstOf(Steps),
}

/// A range of steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Steps {
    pub(super) from: Step,
    pub(super) to: Step,
    /// The first selection of files that [`Step::Files`] tries.
    pub(super) files: Files,
    /// The size of the rejected window, if that was halved already. Otherwise 0.
    pub halved_tokens: u32,
    pub has_overflowed: bool,
}

impl Retry {
    /// Chooses the retry after a rejected attempt. `tokens` is the size of the rejected window. `None` if
    /// nothing is left to try. The steps restart at most once each after a probe, a lifted limit and an
    /// overflow, so every sequence of attempts ends.
    pub fn after(attempt: Attempt, tokens: u32, rejection: Rejection) -> Option<Retry> {
        let Attempt { recipe: tried, passed_on, probe, .. } = attempt;
        let held = if let Limit::Held(_) = passed_on.limit { passed_on.limit } else { Limit::None };
        let exactly = |step, has_overflowed| Retry::Exactly(Recipe::new(step, has_overflowed), held);
        let held_again = match passed_on.limit {
            Limit::Lifted(budget) => {
                let follows_outage = rejection == Rejection::Other;
                let recipe = Recipe { follows_outage, ..Recipe::new(Step::First, tried.has_overflowed) };
                Some(Retry::Exactly(recipe, Limit::Held(budget)))
            }
            _ => None,
        };
        let (lowest, lowest_files, to) = match rejection {
            Rejection::Content => return None,
            // Retry a probe after any error, since a gateway may respond to an oversized request with any
            // status.
            _ if probe != Probe::None => return Some(exactly(Step::First, false)),
            Rejection::Other if held_again.is_some() && tried.step == Step::First => {
                return Some(exactly(Step::Same, tried.has_overflowed));
            }
            Rejection::Other => return held_again,
            Rejection::Account => return None,
            Rejection::Overflow(_) => return (!tried.has_overflowed).then_some(exactly(Step::First, true)),
            Rejection::Invalid if tried.step == Step::First => {
                return Some(exactly(Step::Same, tried.has_overflowed));
            }
            Rejection::Invalid => (Step::Strict, Files::Recent, Step::Uncached),
            // The files are too large in total. Hide older ones first, since the model needs the recent ones
            // most.
            Rejection::TooLarge => (Step::Clean, Files::Linked, Step::Half),
            Rejection::Forbidden => (Step::Files, Files::Recent, Step::Files),
        };
        if held_again.is_some() {
            return held_again;
        }
        let (next, files) = match (tried.step, tried.files.next()) {
            // The kept reasoning may be bound to the hidden files, so hide the same files again and drop the
            // reasoning.
            (Step::Files, _) if tried.keeps_reasoning && to != Step::Files => (Step::Files, tried.files),
            (Step::Files, Some(files)) => (Step::Files, files),
            (Step::Half, _) if held != Limit::None && tokens >= HALVED_AGAIN_TOKENS_MIN => {
                (Step::Half, lowest_files)
            }
            (step, _) => (step.next()?, lowest_files),
        };
        let from = next.max(lowest);
        let steps = Steps {
            from,
            to,
            files: if from <= Step::Files { files.max(lowest_files) } else { Files::Recent },
            halved_tokens: if tried.step == from && from == Step::Half { tokens } else { 0 },
            has_overflowed: tried.has_overflowed,
        };
        (from <= to).then_some(Retry::FirstOf(steps))
    }
}

impl Steps {
    /// The recipes before [`Step::Half`], in order.
    pub fn recipes(self) -> impl Iterator<Item = Recipe> {
        let steps = Step::ALL.into_iter().filter(move |step| self.contains(*step));
        let of_step = move |step: Step| {
            let lowest = if step == Step::Files { self.files } else { Files::All };
            Files::ALL
                .into_iter()
                .filter(move |files| *files >= lowest)
                .map(move |files| self.recipe(step, files))
        };
        steps.filter(|step| *step < Step::Half).flat_map(of_step)
    }

    /// The recipes that were already rejected, and that may yield the same request as one of
    /// [`Self::recipes`].
    pub fn rejected(self) -> impl Iterator<Item = Recipe> {
        let previous = if self.is_for_files_only() { Step::First } else { self.from.previous() };
        // `Files::Recent` is not listed, because it may have been skipped.
        let earlier = [Files::Linked, Files::Earlier].into_iter();
        let earlier = earlier.filter(move |files| self.from == Step::Files && *files < self.files);
        earlier.map(move |files| self.recipe(Step::Files, files)).chain([self.recipe(previous, Files::All)])
    }

    pub fn contains(self, step: Step) -> bool {
        (self.from..=self.to).contains(&step)
    }

    /// Whether only files may be hidden, as after a 403. That status may be a content refusal in unknown
    /// wording. The reasoning must then stay, since a provider may use it to recognise a conversation that it
    /// has blocked.
    fn is_for_files_only(self) -> bool {
        self.to == Step::Files
    }

    fn recipe(self, step: Step, files: Files) -> Recipe {
        let keeps_reasoning = step == Step::Files && self.is_for_files_only();
        Recipe { step, files, keeps_reasoning, has_overflowed: self.has_overflowed, follows_outage: false }
    }
}
