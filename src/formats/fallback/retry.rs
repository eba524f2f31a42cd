//! Chooses what to try after a rejection. The choice travels through the client, as the token of its next
//! read.

use std::fmt;

use super::{Attempt, Files, Rejection, SEPARATOR, Step};

/// A window with fewer tokens is not halved a second time. Its size is hardly the cause, and the model would
/// reply without knowing the conversation.
const HALVED_AGAIN_TOKENS_MIN: u32 = 2_000;

/// What to try next: the first of these steps that changes the request. Clients treat its text as opaque.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Retry {
    /// This attempt, even if it changes nothing.
    Exactly(Attempt),
    FirstOf(Steps),
}

/// A range of steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Steps {
    from: Step,
    to: Step,
    /// Where [`Step::Files`] begins.
    files: Files,
    /// The size of the rejected window, if that was halved already. Otherwise 0.
    pub halved_tokens: u32,
    pub has_overflowed: bool,
}

impl Retry {
    /// `tokens` is the size of the rejected window. `None` if nothing is left to try. A call starts again at
    /// most twice, after a probe and after an overflow, so every sequence of attempts ends.
    pub fn after(tried: Attempt, tokens: u32, rejection: Rejection) -> Option<Retry> {
        let exactly =
            |step, has_overflowed| Retry::Exactly(Attempt { step, has_overflowed, ..Attempt::default() });
        let (lowest, lowest_files, to) = match rejection {
            Rejection::Content | Rejection::Account | Rejection::Other => return None,
            _ if tried.is_probe => return Some(exactly(Step::First, false)),
            Rejection::Overflow(_) => return (!tried.has_overflowed).then_some(exactly(Step::First, true)),
            Rejection::Invalid if tried.step == Step::First => {
                return Some(exactly(Step::Same, tried.has_overflowed));
            }
            Rejection::Invalid => (Step::Strict, Files::Recent, Step::Half),
            // Files are too large together, and the model needs the recent ones most.
            Rejection::TooLarge => (Step::Clean, Files::Linked, Step::Half),
            Rejection::Forbidden => (Step::Files, Files::Recent, Step::Files),
        };
        let (next, files) = match (tried.step, tried.files.next()) {
            // The reasoning that was kept may be bound to the hidden files.
            (Step::Files, _) if tried.keeps_reasoning && to != Step::Files => (Step::Files, tried.files),
            (Step::Files, Some(files)) => (Step::Files, files),
            (Step::Half, _) if tried.is_leased && tokens >= HALVED_AGAIN_TOKENS_MIN => {
                (Step::Half, lowest_files)
            }
            (step, _) => (step.next()?, lowest_files),
        };
        let from = next.max(lowest);
        let steps = Steps {
            from,
            to,
            files: if from <= Step::Files { files.max(lowest_files) } else { Files::Recent },
            halved_tokens: if tried.step == Step::Half { tokens } else { 0 },
            has_overflowed: tried.has_overflowed,
        };
        (from <= to).then_some(Retry::FirstOf(steps))
    }

    /// The receipt of a retry is a token too, for that very attempt. A client that stores a run only when it
    /// ends reads its later windows with that.
    pub fn parse(token: &str) -> Option<Retry> {
        let attempt = Attempt::in_receipt(token);
        let range = token.split(SEPARATOR).next().and_then(parse_range);
        let Some((from, to, has_overflowed)) = range else { return attempt.map(Retry::Exactly) };
        if from <= Step::Same {
            return Some(Retry::Exactly(Attempt { step: from, has_overflowed, ..Attempt::default() }));
        }
        let (files, halved_tokens) = attempt.map_or((Files::Recent, 0), |of| (of.files, of.budget_tokens));
        Some(Retry::FirstOf(Steps { from, to, files, halved_tokens, has_overflowed }))
    }
}

fn parse_range(text: &str) -> Option<(Step, Step, bool)> {
    let fields: Vec<&str> = text.splitn(4, '.').collect();
    let [from, to, overflows @ ("0" | "1")] = fields[..] else { return None };
    Some((Step::parse(from)?, Step::parse(to)?, overflows == "1"))
}

/// `FROM.TO.OVERFLOWS`. Further details follow in the form of an [`Attempt`], since release 0.4.0 accepts no
/// other: it then tries `FROM` alone.
impl fmt::Display for Retry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Steps { from, to, files, halved_tokens, has_overflowed } = match *self {
            Retry::FirstOf(steps) => steps,
            Retry::Exactly(Attempt { step, has_overflowed, .. }) => {
                Steps { from: step, to: step, files: Files::Recent, halved_tokens: 0, has_overflowed }
            }
        };
        write!(out, "{}.{}.{}", from.name(), to.name(), u8::from(has_overflowed))?;
        if files == Files::Recent && halved_tokens == 0 {
            return Ok(());
        }
        let details =
            Attempt { step: from, files, budget_tokens: halved_tokens, has_overflowed, ..Attempt::default() };
        write!(out, "{details}")
    }
}

impl Steps {
    /// The attempts before [`Step::Half`], in order.
    pub fn attempts(self) -> impl Iterator<Item = Attempt> {
        let steps = Step::ALL.into_iter().filter(move |step| (self.from..=self.to).contains(step));
        let of_step = move |step: Step| {
            let lowest = if step == Step::Files { self.files } else { Files::All };
            Files::ALL
                .into_iter()
                .filter(move |files| *files >= lowest)
                .map(move |files| self.attempt(step, files))
        };
        steps.filter(|step| *step != Step::Half).flat_map(of_step)
    }

    /// The earlier attempts that one of [`Self::attempts`] may equal.
    pub fn rejected(self) -> impl Iterator<Item = Attempt> {
        let previous = if self.is_for_files_only() { Step::First } else { self.from.previous() };
        // `Files::Recent` may have been skipped.
        let earlier = [Files::Linked, Files::Earlier].into_iter();
        let earlier = earlier.filter(move |files| self.from == Step::Files && *files < self.files);
        earlier.map(move |files| self.attempt(Step::Files, files)).chain([self.attempt(previous, Files::All)])
    }

    pub fn ends_with_half(self) -> bool {
        self.to == Step::Half
    }

    /// After a 403, which may be a refusal in unknown words. A provider may recognise the conversation that
    /// it has stopped by its reasoning.
    fn is_for_files_only(self) -> bool {
        self.to == Step::Files
    }

    fn attempt(self, step: Step, files: Files) -> Attempt {
        let keeps_reasoning = step == Step::Files && self.is_for_files_only();
        Attempt { step, files, keeps_reasoning, has_overflowed: self.has_overflowed, ..Attempt::default() }
    }
}
