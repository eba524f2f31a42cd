//! Everything that a request may leave out or change, and the text of the note that reports it.
//!
//! `docs/api/requests.md` lists the common ones for users.

use std::borrow::Cow;

use super::section::Dependencies;

/// What a request has left out of a message, or changed about it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Note<'a> {
    pub seq: u64,
    pub change: Change,
    /// The name of the field, the part or the tool. Empty if the text names none.
    pub(super) subject: Cow<'a, str>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Change {
    // What a translation cannot carry.
    ForeignField,
    UnnamedField,
    ForeignPart,
    ForeignReasoning,
    ForeignTool,
    InterfacePart,
    SpeakerName,
    UnknownRole,
    SystemAsUser,
    // Repairs, which apply in the message's own format too.
    EmptyMessage,
    ContentAsText,
    PartAsText,
    ResultContent,
    ReferenceAsText,
    Unplanned,
    Arguments,
    CallId,
    Name,
    MediaType,
    GuessedEncoding,
    UndecodableText,
    UnsupportedMedia,
    DisplacedMedia,
    Unpaired,
    UnsignedReasoning,
    ReboundReasoning,
    NoLongerTheProviders,
    IncompleteCitations,
    RejectedField,
    FailedResult,
    WithoutBrowserState,
    ToolsAsText,
    CompactionMoved,
    Interrupted,
    RepeatedResult,
    StrayResult,
    CacheBreakpoint,
    CacheBreakpointForCode,
    CacheBreakpointMoved,
    CacheTtlRaised,
    CacheTtlLowered,
    CacheTtlRejected,
}

impl Change {
    /// The text of a note. `{}` stands for its subject.
    fn text(self) -> &'static str {
        match self {
            Change::ForeignField => "The field `{}` is left out: this format has no place for it.",
            Change::UnnamedField => "The field `{}` is left out: the append did not name a `format`.",
            Change::ForeignPart => {
                "A part of type `{}` is left out: it is not known to belong to this format."
            }
            Change::ForeignReasoning => "Reasoning of another provider's model is left out.",
            Change::ForeignTool => "A tool that another provider ran itself is left out.",
            Change::InterfacePart => "A part of type `{}` is left out: it is for the user interface.",
            Change::SpeakerName => "The speaker's `name` is left out. `names=true` puts it before the text.",
            Change::UnknownRole => "The role `{}` is unknown: the message is sent as the user's.",
            Change::SystemAsUser => "This system message is sent as a message of the user.",
            Change::EmptyMessage => "An empty message is left out.",
            Change::ContentAsText => "The `content` is neither a text nor a list: it is sent as JSON text.",
            Change::PartAsText => "A part of type `{}` is sent as JSON text.",
            Change::ResultContent => "The content of a result is translated: the provider would reject it.",
            Change::ReferenceAsText => {
                "A result with the key `$ref` is sent as text: Gemini would reject it."
            }
            Change::Unplanned => {
                "The field `{}` is left out: the policy removes such content, or the budget has no room for it."
            }
            Change::Arguments => "The arguments for `{}` are not a JSON object: they are wrapped in one.",
            Change::CallId => "The call id `{}` is replaced: the provider would reject it.",
            Change::Name => "The name `{}` is replaced: the provider would reject it.",
            Change::MediaType => "The media type is corrected to `{}`.",
            Change::GuessedEncoding => "The encoding of a text file is unknown: it is read as {}.",
            Change::UndecodableText => "A text file cannot be decoded, so it becomes {}.",
            Change::UnsupportedMedia => "The provider does not accept this file here, so it becomes {}.",
            Change::DisplacedMedia => {
                "The request has more media than the provider accepts, so this becomes {}."
            }
            Change::Unpaired => "Something is left out that the provider accepts only with a missing item.",
            Change::UnsignedReasoning => "Reasoning without a signature is left out.",
            Change::ReboundReasoning => "Reasoning is left out: it is bound to messages that have changed.",
            Change::NoLongerTheProviders => {
                "The message was changed, so its provider's item IDs and signed reasoning are left out."
            }
            Change::IncompleteCitations => "Citations without their quotations are left out.",
            Change::RejectedField => "The field `{}` is left out: the model would reject it.",
            Change::FailedResult => "A failed result that is empty or has a file is reworded for Claude.",
            Change::WithoutBrowserState => "The result of `{}` has no `browser_state`: it is sent as failed.",
            Change::ToolsAsText => "A tool round is sent as text, because the call has no tools.",
            Change::CompactionMoved => "A compaction block moves to the beginning, where Claude requires it.",
            Change::Interrupted => {
                "The call of `{}` has no result: the request says that it was interrupted."
            }
            Change::RepeatedResult => "A tool result that was appended twice is sent once.",
            Change::StrayResult => "A tool result without a waiting call is sent as text.",
            Change::CacheBreakpoint => "An old cache breakpoint is left out: providers accept only four.",
            Change::CacheBreakpointForCode => {
                "A cache breakpoint is left out: Claude accepts none on a call from its code or its result."
            }
            Change::CacheBreakpointMoved => "A cache breakpoint moves from the message to its last result.",
            Change::CacheTtlRaised => "A cache breakpoint lasts an hour, as a later one or `cache_ttl` does.",
            Change::CacheTtlLowered => {
                "A cache breakpoint lasts five minutes, because one in the tools or instructions does."
            }
            Change::CacheTtlRejected => {
                "A cache breakpoint lasts five minutes, since the model accepts no more."
            }
        }
    }
}

impl Note<'_> {
    pub(super) fn new(seq: u64, change: Change) -> Note<'static> {
        Note { seq, change, subject: Cow::Borrowed("") }
    }

    pub fn text(&self) -> String {
        self.change.text().replacen("{}", &self.subject, 1)
    }
}

/// The notes of a request. Their texts are only made if a client asks for them.
#[derive(Default, Debug)]
pub(crate) struct Notes<'a> {
    list: Vec<Note<'a>>,
    /// What the next request can reuse. Clients do not see this. It is kept here because every step that
    /// finds a dependency already has the notes.
    pub(crate) dependencies: Dependencies,
}

impl<'a> Notes<'a> {
    pub(crate) fn add(&mut self, seq: u64, change: Change) {
        self.about(seq, change, "");
    }

    pub(crate) fn about(&mut self, seq: u64, change: Change, subject: impl Into<Cow<'a, str>>) {
        self.list.push(Note { seq, change, subject: subject.into() });
    }

    /// Returns the notes in the order of the messages and without duplicates, and the sorted dependencies.
    pub(super) fn finish(mut self) -> (Vec<Note<'a>>, Dependencies) {
        self.list.sort_unstable();
        self.list.dedup();
        self.dependencies.sort();
        (self.list, self.dependencies)
    }
}
