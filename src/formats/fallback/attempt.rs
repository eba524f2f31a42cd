//! The steps of the fallback, and the two texts that carry its state through a client: the token for the next
//! read, and the end of a receipt.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Rejection;
use crate::Format;

/// Separates a receipt from its [`Attempt`].
pub(crate) const SEPARATOR: char = '~';

/// The requests that are tried, in order. Up to `Text`, each includes the changes of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step {
    /// The request as it was planned.
    First,
    /// That request again, since some rejections are transient.
    Same,
    /// One system message, after which user and assistant alternate.
    Strict,
    /// Only texts, files, tool calls and their results.
    Clean,
    /// Placeholders for files, except those of the newest user message.
    Files,
    /// Tool rounds as records on the user's side.
    Text,
    /// The first request at half the size.
    Half,
}

impl Step {
    pub const ALL: [Step; 7] =
        [Step::First, Step::Same, Step::Strict, Step::Clean, Step::Files, Step::Text, Step::Half];

    /// Messages store these names, so they must never change.
    pub fn name(self) -> &'static str {
        match self {
            Step::First => "first",
            Step::Same => "same",
            Step::Strict => "strict",
            Step::Clean => "clean",
            Step::Files => "files",
            Step::Text => "text",
            Step::Half => "half",
        }
    }

    /// Completes "The request was sent ...".
    pub fn description(self) -> &'static str {
        match self {
            Step::First => "with a shorter window",
            Step::Same => "again, unchanged",
            Step::Strict => "with one system message and alternating roles",
            Step::Clean => "without earlier reasoning, provider-run tools and provider-specific fields",
            Step::Files => "without earlier files, reasoning and provider-specific fields",
            Step::Text => "with earlier tool calls as text, and without earlier files and reasoning",
            Step::Half => "with half of the window",
        }
    }

    pub fn previous(self) -> Step {
        Step::ALL[(self as usize).saturating_sub(1)]
    }

    pub fn next(self) -> Option<Step> {
        Step::ALL.get(self as usize + 1).copied()
    }

    pub(super) fn rewrites(self) -> bool {
        matches!(self, Step::Clean | Step::Files | Step::Text)
    }

    fn parse(name: &str) -> Option<Step> {
        Step::ALL.into_iter().find(|step| step.name() == name)
    }
}

/// A digest of the model's name and the format in which it gets requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ModelKey(u16);

impl ModelKey {
    pub fn new(model: Option<&str>, format: Option<Format>) -> ModelKey {
        let seed = xxh3_64_with_seed(format.map_or("", Format::name).as_bytes(), 0);
        ModelKey(xxh3_64_with_seed(model.unwrap_or_default().as_bytes(), seed) as u16)
    }
}

impl fmt::Display for ModelKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:04x}", self.0)
    }
}

/// How a request was made. It is spelled `~STEP.FLAGS.BUDGET.MODEL` at the end of a receipt, such as
/// `~clean.0.0.9f3a`. Messages store this text, so its spelling must never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attempt {
    pub step: Step,
    /// Whether an earlier attempt of the same model call was too long.
    pub has_overflowed: bool,
    /// Whether [`Step::Strict`] has ever helped. A chat template rejects the layout of every request, so each
    /// reply passes this on to the next.
    pub keeps_roles: bool,
    /// The budget of [`Step::Half`], and otherwise 0.
    pub budget_tokens: u32,
    pub model: ModelKey,
}

impl Attempt {
    pub fn first(model: ModelKey) -> Attempt {
        Attempt { step: Step::First, has_overflowed: false, keeps_roles: false, budget_tokens: 0, model }
    }

    /// `None` for the receipt of an ordinary request.
    pub fn in_receipt(receipt: &str) -> Option<Attempt> {
        let fields: Vec<&str> = receipt.split_once(SEPARATOR)?.1.splitn(5, '.').collect();
        let [step, flags, budget_tokens, model] = fields[..] else { return None };
        let flags: u8 = flags.parse().ok()?;
        Some(Attempt {
            step: Step::parse(step)?,
            has_overflowed: flags & 1 != 0,
            keeps_roles: flags & 2 != 0,
            budget_tokens: budget_tokens.parse().ok()?,
            model: ModelKey(u16::from_str_radix(model, 16).ok()?),
        })
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.has_overflowed) | u8::from(self.keeps_roles) << 1;
        write!(out, "{SEPARATOR}{}.{flags}.{}.{}", self.step.name(), self.budget_tokens, self.model)
    }
}

/// What to try next: the first of these steps that changes the request. Clients treat its text as opaque.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retry {
    pub from: Step,
    pub to: Step,
    /// Whether `from` applies even if it changes nothing.
    pub is_chosen: bool,
    pub has_overflowed: bool,
}

impl Retry {
    /// `None` if nothing is left to try. A call starts again at most once, after an overflow, so every
    /// sequence of attempts ends.
    pub fn after(attempt: Option<Attempt>, rejection: Rejection) -> Option<Retry> {
        let tried = attempt.map_or(Step::First, |attempt| attempt.step);
        let has_overflowed = attempt.is_some_and(|attempt| attempt.has_overflowed);
        let (from, to) = match rejection {
            Rejection::Overflow(_) => return (!has_overflowed).then_some(Retry::only(Step::First, true)),
            Rejection::Invalid => (Step::Same, Step::Half),
            Rejection::TooLarge => (Step::Clean, Step::Half),
            Rejection::Forbidden => (Step::Files, Step::Files),
            Rejection::Content | Rejection::Account | Rejection::Other => return None,
        };
        let from = from.max(tried.next()?);
        (from <= to).then_some(Retry { from, to, is_chosen: from == Step::Same, has_overflowed })
    }

    fn only(step: Step, has_overflowed: bool) -> Retry {
        Retry { from: step, to: step, is_chosen: true, has_overflowed }
    }

    pub fn steps(self) -> impl Iterator<Item = Step> {
        Step::ALL.into_iter().filter(move |step| (self.from..=self.to).contains(step))
    }

    /// The receipt of a retry is a token too, for that very step. A client that stores a run only when it
    /// ends reads its later windows with that.
    pub fn parse(token: &str) -> Option<Retry> {
        if let Some(attempt) = Attempt::in_receipt(token) {
            return Some(Retry::only(attempt.step, attempt.has_overflowed));
        }
        let fields: Vec<&str> = token.splitn(4, '.').collect();
        let [from, to, overflows @ ("0" | "1")] = fields[..] else { return None };
        let from = Step::parse(from)?;
        Some(Retry {
            from,
            to: Step::parse(to)?,
            is_chosen: from <= Step::Same,
            has_overflowed: overflows == "1",
        })
    }
}

impl fmt::Display for Retry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{}.{}", self.from.name(), self.to.name(), u8::from(self.has_overflowed))
    }
}
