//! Makes plainer requests after a provider has rejected one, without knowing which rule was broken.
//!
//! 1. [`Rejection::classify`] says whether another request could succeed, and [`Retry::after`] which
//!    [`Step`] to try next.
//! 2. A [`Fallback`] applies that step to the stored messages of a window, before a request is made of them.
//!    So it works for every format, and for adapters, which read windows without one.
//! 3. The window's receipt ends with an [`Attempt`], and the client stores it with the reply. Later windows
//!    for the same model find it there, and apply the step to the messages before that reply.
//!
//! The server keeps nothing else, and planning knows nothing of fallbacks.

mod attempt;
mod plain;
mod rejection;

use memchr::memmem::Finder;

pub(crate) use self::attempt::SEPARATOR;
pub use self::attempt::{Attempt, ModelKey, Retry, Step};
pub use self::plain::{Plain, Rewrite, rewrite};
pub use self::rejection::Rejection;
use crate::converted::ConvertedTools;
use crate::receipt;
use crate::request::Shown;
use crate::stored::Stored;

/// The steps that apply to one window.
#[derive(Clone, Debug)]
pub struct Fallback {
    /// Each applies to the messages before its position.
    steps: Vec<(Step, usize)>,
    attempt: Attempt,
}

impl Fallback {
    /// The steps that the replies among these messages have recorded for this model.
    pub fn recorded<'a>(bodies: impl Iterator<Item = &'a [u8]>, model: ModelKey) -> Fallback {
        let mut fallback = Fallback { steps: Vec::new(), attempt: Attempt::first(model) };
        // Every window is searched, and few have such a receipt.
        let ending = format!(".{model}\"");
        let finder = Finder::new(&ending);
        let mut previous = None;
        for (at, body) in bodies.enumerate() {
            let text = finder.find(body).and_then(|_| receipt_of(body));
            // All items of one response have its receipt, and the step ends before the first.
            let attempt = text.as_deref().filter(|_| text != previous).and_then(Attempt::in_receipt);
            if let Some(attempt) = attempt.filter(|attempt| attempt.model == model) {
                fallback.attempt.keeps_roles |= attempt.keeps_roles;
                fallback.add(attempt.step, at);
            }
            previous = text;
        }
        fallback
    }

    /// Adds the step that is being tried, for all of the window's `messages`.
    pub fn trying(mut self, attempt: Attempt, messages: usize) -> Fallback {
        let keeps_roles = self.attempt.keeps_roles || attempt.step == Step::Strict;
        self.attempt = Attempt { keeps_roles, ..attempt };
        self.add(attempt.step, messages);
        self
    }

    fn add(&mut self, step: Step, end: usize) {
        if step.rewrites() {
            // It covers all that the same step has covered before.
            self.steps.retain(|(earlier, _)| *earlier != step);
            self.steps.push((step, end));
        }
    }

    /// What the window's receipt ends with. `None` for an ordinary request.
    pub fn attempt(&self) -> Option<Attempt> {
        Some(self.attempt).filter(|attempt| *attempt != Attempt::first(attempt.model))
    }

    /// The plainest step that changes this window. With any step, user and assistant must alternate.
    pub fn step(&self) -> Option<Step> {
        self.steps.iter().map(|(step, _)| *step).max().or(self.attempt.keeps_roles.then_some(Step::Strict))
    }

    /// Each step that rewrites messages, and the position before which it does so.
    pub fn extents(&self) -> &[(Step, usize)] {
        &self.steps
    }

    /// The window's messages after the steps.
    pub fn apply(&self, messages: &[Shown<'_>], converted: &ConvertedTools) -> Vec<Plain> {
        let mut rewrites: Vec<Option<Rewrite>> = vec![None; messages.len()];
        for &(step, end) in &self.steps {
            let end = plain::before_approved_calls(&messages[..end]);
            let question = plain::newest_user_message(&messages[..end]);
            for (at, rewrite) in rewrites[..end].iter_mut().enumerate() {
                let rewrite = rewrite.get_or_insert_default();
                rewrite.files_as_text |= step >= Step::Files && Some(at) != question;
                rewrite.rounds_as_text |= step == Step::Text;
            }
        }
        rewrite(messages, |at| rewrites[at], converted)
    }
}

fn receipt_of(body: &[u8]) -> Option<String> {
    let stored = Stored::read(str::from_utf8(body).ok()?)?;
    Some(receipt::text_in(stored.metadata)?.into_owned())
}

#[cfg(test)]
mod tests;
