//! How one attempt of a model call differs from the original request.

/// The requests that are tried, in order. Up to `Text`, each includes the changes of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Step {
    /// The request as it was planned.
    #[default]
    First,
    /// The unchanged request once more, since some rejections are transient.
    Same,
    /// One system message, after which user and assistant alternate.
    Strict,
    /// Only texts, files, tool calls and their results.
    Clean,
    /// Placeholders replace the selected [`Files`].
    Files,
    /// Tool calls and results become text records in user messages.
    Text,
    /// The first request at half the size.
    Half,
    /// The first request without the cache breakpoints that the server adds. This step comes last, because it
    /// makes every later request more expensive.
    Uncached,
}

impl Step {
    pub const ALL: [Step; 8] = [
        Step::First,
        Step::Same,
        Step::Strict,
        Step::Clean,
        Step::Files,
        Step::Text,
        Step::Half,
        Step::Uncached,
    ];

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
            Step::Uncached => "uncached",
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
            Step::Uncached => "without added cache breakpoints",
        }
    }

    pub(super) fn previous(self) -> Step {
        Step::ALL[(self as usize).saturating_sub(1)]
    }

    pub(super) fn next(self) -> Option<Step> {
        Step::ALL.get(self as usize + 1).copied()
    }

    pub(crate) fn rewrites(self) -> bool {
        matches!(self, Step::Clean | Step::Files | Step::Text)
    }

    pub(super) fn parse(name: &str) -> Option<Step> {
        Step::ALL.into_iter().find(|step| step.name() == name)
    }
}

/// Which files a step hides, in the order in which they are tried. The newest user message keeps its files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Files {
    /// The files since the last reply. The provider has already accepted all earlier files.
    Recent,
    /// The files of earlier messages with a link or a file ID, which may have expired.
    Linked,
    /// All files up to the last reply.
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

/// What a retry tries. The default is the first attempt of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Recipe {
    pub step: Step,
    pub files: Files,
    /// Whether [`Step::Files`] changes nothing but the files.
    pub keeps_reasoning: bool,
    /// Whether an earlier attempt of the same model call was too long.
    pub has_overflowed: bool,
    /// Whether this attempt reinstates a lifted limit because of an outage, which may be unrelated to size.
    pub follows_outage: bool,
}

impl Recipe {
    pub fn new(step: Step, has_overflowed: bool) -> Recipe {
        Recipe { step, has_overflowed, ..Recipe::default() }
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
