//! The steps of the fallback, and the end of a receipt, which records them.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Format;

/// Separates a receipt from its [`Attempt`].
pub(crate) const SEPARATOR: char = '~';

/// The requests that are tried, in order. Up to `Text`, each includes the changes of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Step {
    /// The request as it was planned.
    #[default]
    First,
    /// That request again, since some rejections are transient.
    Same,
    /// One system message, after which user and assistant alternate.
    Strict,
    /// Only texts, files, tool calls and their results.
    Clean,
    /// Placeholders for some [`Files`].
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

    pub(super) fn previous(self) -> Step {
        Step::ALL[(self as usize).saturating_sub(1)]
    }

    pub(super) fn next(self) -> Option<Step> {
        Step::ALL.get(self as usize + 1).copied()
    }

    pub(super) fn rewrites(self) -> bool {
        matches!(self, Step::Clean | Step::Files | Step::Text)
    }

    pub(super) fn parse(name: &str) -> Option<Step> {
        Step::ALL.into_iter().find(|step| step.name() == name)
    }
}

/// Which files a step hides, in the order in which they are tried. The newest user message keeps its files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Files {
    /// Those since the last reply. The provider has accepted all others before.
    Recent,
    /// Those of earlier messages with a link or a file ID, which may have expired.
    Linked,
    /// All up to the last reply.
    Earlier,
    #[default]
    All,
}

impl Files {
    pub(super) const ALL: [Files; 4] = [Files::Recent, Files::Linked, Files::Earlier, Files::All];

    pub(super) fn next(self) -> Option<Files> {
        Files::ALL.get(self as usize + 1).copied()
    }
}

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

/// How a request was made. It is spelled `~STEP.FLAGS.BUDGET.MODEL` at the end of a receipt, such as
/// `~clean.0.0.9f3a`. Messages store this text, so its spelling must never change. Release 0.4.0 ignores
/// unknown flags, but not an unknown step or field.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Attempt {
    pub step: Step,
    /// Whether an earlier attempt of the same model call was too long.
    pub has_overflowed: bool,
    /// Whether [`Step::Strict`] is in force. A chat template rejects the layout of every request, so each
    /// reply passes this on to the next.
    pub keeps_roles: bool,
    /// Whether the request ignores the steps in force. A reply to it ends them.
    pub is_probe: bool,
    /// Whether a probe ignores, and so ends, only the newest of several steps.
    pub is_partial: bool,
    /// Whether `budget_tokens` limits later windows too. Each reply passes this on to the next. Without it,
    /// [`Step::Half`] is recorded as an overflow.
    pub is_leased: bool,
    pub files: Files,
    /// Whether [`Step::Files`] changes nothing but the files.
    pub keeps_reasoning: bool,
    /// The budget that [`Step::Half`] has set, and otherwise 0.
    pub budget_tokens: u32,
    pub model: ModelKey,
}

const HAS_OVERFLOWED: u8 = 1;
const KEEPS_ROLES: u8 = 2;
const IS_PROBE: u8 = 4;
const IS_LEASED: u8 = 8;
const FILES: [(Files, u8); 4] =
    [(Files::All, 0), (Files::Recent, 16), (Files::Linked, 32), (Files::Earlier, 48)];
const FILES_MASK: u8 = 48;
const KEEPS_REASONING: u8 = 64;
const IS_PARTIAL: u8 = 128;

impl Attempt {
    pub fn first(model: ModelKey) -> Attempt {
        Attempt { model, ..Attempt::default() }
    }

    /// `None` for the receipt of an ordinary request.
    pub fn in_receipt(receipt: &str) -> Option<Attempt> {
        let fields: Vec<&str> = receipt.split_once(SEPARATOR)?.1.splitn(5, '.').collect();
        let [step, flags, budget_tokens, model] = fields[..] else { return None };
        let flags: u8 = flags.parse().ok()?;
        Some(Attempt {
            step: Step::parse(step)?,
            has_overflowed: flags & HAS_OVERFLOWED != 0,
            keeps_roles: flags & KEEPS_ROLES != 0,
            is_probe: flags & IS_PROBE != 0,
            is_partial: flags & IS_PARTIAL != 0,
            is_leased: flags & IS_LEASED != 0,
            files: FILES.into_iter().find(|(_, bits)| *bits == flags & FILES_MASK)?.0,
            keeps_reasoning: flags & KEEPS_REASONING != 0,
            budget_tokens: budget_tokens.parse().ok()?,
            model: ModelKey(u16::from_str_radix(model, 16).ok()?),
        })
    }

    /// Completes "The request was sent ...".
    pub fn description(self) -> String {
        let files = match self.files {
            _ if self.step != Step::Files => return self.step.description().into(),
            Files::Recent => "the files since the last reply",
            Files::Linked => "earlier linked files",
            Files::Earlier | Files::All => "earlier files",
        };
        let more = if self.keeps_reasoning { "" } else { ", reasoning and provider-specific fields" };
        format!("without {files}{more}")
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = [
            (self.has_overflowed, HAS_OVERFLOWED),
            (self.keeps_roles, KEEPS_ROLES),
            (self.is_probe, IS_PROBE),
            (self.is_partial, IS_PARTIAL),
            (self.is_leased, IS_LEASED),
            (self.keeps_reasoning, KEEPS_REASONING),
        ];
        let flags = flags.into_iter().chain(FILES.map(|(files, bits)| (files == self.files, bits)));
        let flags: u8 = flags.filter_map(|(is_set, bits)| is_set.then_some(bits)).sum();
        write!(out, "{SEPARATOR}{}.{flags}.{}.{}", self.step.name(), self.budget_tokens, self.model)
    }
}
