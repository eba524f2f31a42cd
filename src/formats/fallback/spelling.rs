//! The text of an [`Attempt`] at the end of a receipt, and of a [`Retry`].
//!
//! An attempt is `~STEP.FLAGS.BUDGET.MODEL`, such as `~clean.0.0.9f3a`. Messages store this text, so its
//! spelling must never change. Released nodes parse the flags as one byte, and all eight bits are taken. So
//! later states use combinations that release 0.5.0 never writes, and reads as a request without that state:
//!
//! | State | Spelling |
//! | --- | --- |
//! | trying [`Step::Uncached`] | `same`, with [`KEEPS_REASONING`] |
//! | passing it on | [`PROBES_NEWEST`] without [`IS_PROBE`] |
//! | [`Recipe::follows_outage`] | `first`, with [`KEEPS_REASONING`] |
//! | [`Limit::Lifted`] | a budget without [`HOLDS_LIMIT`], in any step but `half` |
//! | [`Limit::Outgrown`] | like a lifted limit, with the largest budget |
//!
//! A retry is `FROM.TO.OVERFLOWS`, followed by any further details in the form of an attempt. A retry that
//! holds a limit is written as an attempt alone.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Attempt, Files, Limit, PassedOn, Probe, Recipe, Retry, Step, Steps};
use crate::Format;

/// Separates a receipt from its [`Attempt`].
pub(crate) const SEPARATOR: char = '~';

const HAS_OVERFLOWED: u8 = 1;
const KEEPS_ROLES: u8 = 2;
const IS_PROBE: u8 = 4;
const HOLDS_LIMIT: u8 = 8;
const FILES: [(Files, u8); 4] =
    [(Files::All, 0), (Files::Recent, 16), (Files::Linked, 32), (Files::Earlier, 48)];
const FILES_MASK: u8 = 48;
const KEEPS_REASONING: u8 = 64;
const PROBES_NEWEST: u8 = 128;
/// The `halved_tokens` that encodes a retry with only [`Step::Uncached`] left. Release 0.5.0 does not know
/// that step, and gives up because it cannot halve so few tokens.
const TOO_FEW_TO_HALVE: u32 = 1;

/// A digest of the model's name and the format in which it gets requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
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

impl Attempt {
    /// `None` for the receipt of an ordinary request.
    pub fn in_receipt(receipt: &str) -> Option<Attempt> {
        let fields: Vec<&str> = receipt.split_once(SEPARATOR)?.1.splitn(5, '.').collect();
        let [step, flags, budget, model] = fields[..] else { return None };
        let flags: u8 = flags.parse().ok()?;
        let has = |flag: u8| flags & flag != 0;
        let (step, keeps_reasoning) = match (Step::parse(step)?, has(KEEPS_REASONING)) {
            (Step::Same, true) => (Step::Uncached, false),
            other => other,
        };
        let recipe = Recipe {
            step,
            files: FILES.into_iter().find(|(_, bits)| *bits == flags & FILES_MASK)?.0,
            keeps_reasoning: keeps_reasoning && step != Step::First,
            follows_outage: keeps_reasoning && step == Step::First,
            has_overflowed: has(HAS_OVERFLOWED),
        };
        let limit = match budget.parse().ok()? {
            budget if has(HOLDS_LIMIT) => Limit::Held(budget),
            0 => Limit::None,
            budget if step == Step::Half => Limit::Once(budget),
            u32::MAX => Limit::Outgrown,
            budget => Limit::Lifted(budget),
        };
        let probe = match (has(IS_PROBE), has(PROBES_NEWEST)) {
            (false, _) => Probe::None,
            (true, false) => Probe::All,
            (true, true) => Probe::Newest,
        };
        let is_uncached = has(PROBES_NEWEST) && !has(IS_PROBE);
        let passed_on = PassedOn { keeps_roles: has(KEEPS_ROLES), is_uncached, limit };
        Some(Attempt { recipe, passed_on, probe, model: ModelKey(u16::from_str_radix(model, 16).ok()?) })
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Attempt { recipe, passed_on, probe, model } = *self;
        let flags = [
            (recipe.has_overflowed, HAS_OVERFLOWED),
            (
                recipe.keeps_reasoning || recipe.follows_outage || recipe.step == Step::Uncached,
                KEEPS_REASONING,
            ),
            (passed_on.keeps_roles, KEEPS_ROLES),
            (matches!(passed_on.limit, Limit::Held(_)), HOLDS_LIMIT),
            (probe != Probe::None, IS_PROBE),
            (probe == Probe::Newest || probe == Probe::None && passed_on.is_uncached, PROBES_NEWEST),
        ];
        let flags = flags.into_iter().chain(FILES.map(|(files, bits)| (files == recipe.files, bits)));
        let flags: u8 = flags.filter_map(|(is_set, bits)| is_set.then_some(bits)).sum();
        let budget = match passed_on.limit {
            Limit::None => 0,
            Limit::Once(budget) | Limit::Held(budget) | Limit::Lifted(budget) => budget,
            Limit::Outgrown => u32::MAX,
        };
        let step = if recipe.step == Step::Uncached { Step::Same } else { recipe.step };
        write!(out, "{SEPARATOR}{}.{flags}.{budget}.{model}", step.name())
    }
}

impl Retry {
    /// Parses a retry token. The receipt of a retry is also a valid token, which repeats the same attempt. A
    /// client that stores a run only when it ends uses that receipt to read the run's later windows.
    pub fn parse(token: &str) -> Option<Retry> {
        let details = Attempt::in_receipt(token);
        let Some((from, to, has_overflowed)) = token.split(SEPARATOR).next().and_then(parse_range) else {
            return details.map(|of| Retry::Exactly(of.recipe, of.passed_on.limit));
        };
        if from <= Step::Same {
            return Some(Retry::Exactly(Recipe::new(from, has_overflowed), Limit::None));
        }
        let files = details.map_or(Files::Recent, |of| of.recipe.files);
        let halved_tokens = details.and_then(|of| of.passed_on.limit.budget()).unwrap_or(0);
        let to = if details.is_some_and(|of| of.passed_on.is_uncached) { Step::Uncached } else { to };
        let (from, halved_tokens) = match halved_tokens {
            TOO_FEW_TO_HALVE => (Step::Uncached, 0),
            _ => (from, halved_tokens),
        };
        Some(Retry::FirstOf(Steps { from, to, files, halved_tokens, has_overflowed }))
    }
}

fn parse_range(text: &str) -> Option<(Step, Step, bool)> {
    let fields: Vec<&str> = text.splitn(4, '.').collect();
    let [from, to, overflows @ ("0" | "1")] = fields[..] else { return None };
    Some((Step::parse(from)?, Step::parse(to)?, overflows == "1"))
}

impl fmt::Display for Retry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Steps { from, to, files, halved_tokens, has_overflowed } = match *self {
            Retry::FirstOf(steps) => steps,
            Retry::Exactly(recipe, limit @ Limit::Held(_)) => {
                let passed_on = PassedOn { limit, ..PassedOn::default() };
                return Attempt { recipe, passed_on, ..Attempt::default() }.fmt(out);
            }
            Retry::Exactly(Recipe { step, has_overflowed, .. }, _) => {
                Steps { from: step, to: step, files: Files::Recent, halved_tokens: 0, has_overflowed }
            }
        };
        let is_uncached = to == Step::Uncached;
        let halved_tokens = if from == Step::Uncached { TOO_FEW_TO_HALVE } else { halved_tokens };
        let (from, to) = (from.min(Step::Half), to.min(Step::Half));
        write!(out, "{}.{}.{}", from.name(), to.name(), u8::from(has_overflowed))?;
        if files == Files::Recent && halved_tokens == 0 && !is_uncached {
            return Ok(());
        }
        let details = Attempt {
            recipe: Recipe { files, ..Recipe::new(from, has_overflowed) },
            passed_on: PassedOn { keeps_roles: false, is_uncached, limit: Limit::Once(halved_tokens) },
            ..Attempt::default()
        };
        write!(out, "{details}")
    }
}
