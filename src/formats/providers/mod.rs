//! What is particular to each format, one folder for each:
//!
//! | File | Has |
//! | --- | --- |
//! | `mod.rs` | its [`Provider`]: limits, and the names of its fields |
//! | `write.rs` | the writer of its requests |
//! | `stream.rs` | the reader of its streamed replies |
//! | `rules.rs` | what the provider rejects, for tests |
//!
//! Stored messages of all formats have [one reader](crate::request::read), since a conversation may mix them
//! and most differ only in names. A `read.rs` adds what only one format has, such as the AI SDK's tool
//! parts. The AI SDK also has files for continued messages and attempts.

pub(super) mod ai_sdk;
mod anthropic;
mod bedrock;
mod gemini;
pub(super) mod gemini_interactions;
mod openai_chat;
mod openai_responses;
#[cfg(any(test, feature = "rules"))]
pub(super) mod rules;

use std::borrow::Cow;

pub(super) use self::ai_sdk::rebuild::continued_message;
pub use self::ai_sdk::rebuild::rebuilding_chunks;
pub(super) use self::ai_sdk::steps::{Steps, is_preliminary, surviving_chunks};
use crate::Format;
use crate::reply::attempts::Cue;
use crate::reply::draft::PartialJson;
use crate::reply::report::Report;
use crate::request::Target;
use crate::request::arrange::Arranged;
use crate::request::out::Out;
use crate::request::read::Message;

/// Maximum number of images in a request to Bedrock, and in one to Claude that has a large image.
pub(super) const FEW_IMAGES: usize = 20;
/// Two breakpoints are for messages: the older one matches what the previous request has cached. The provider
/// allows four in total, and one is left for tools.
const BREAKPOINTS: BreakpointLimits = BreakpointLimits { in_system: 1, in_messages: 2 };

/// The names of nested fields, from the outside in. Empty if the format has no such field.
pub(super) type Path = &'static [&'static str];

/// Everything that shared code looks up about a format.
pub(super) struct Provider {
    pub(super) media: MediaLimits,
    pub(super) calls: CallShape,
    /// `None` if the format has no cache breakpoints.
    pub(super) stored_breakpoints: Option<BreakpointLimits>,
    /// Appends the fields of a request.
    pub(super) write: fn(&mut Out, &[Message<'_>], &Arranged<'_>, Target),
    pub(super) stream: Stream,
    #[cfg(any(test, feature = "rules"))]
    check: fn(&serde_json::Value, &mut rules::Faults),
}

/// What a provider accepts in one request. Sizes are lengths of base64.
pub(super) struct MediaLimits {
    pub(super) images: usize,
    pub(super) documents: usize,
    pub(super) image_bytes: usize,
    pub(super) document_bytes: usize,
}

const UNLIMITED: MediaLimits = MediaLimits {
    images: usize::MAX,
    documents: usize::MAX,
    image_bytes: usize::MAX,
    document_bytes: usize::MAX,
};

/// How many of the cache breakpoints that were stored with messages stay in a request.
#[derive(Clone, Copy)]
pub(super) struct BreakpointLimits {
    pub(super) in_system: usize,
    pub(super) in_messages: usize,
}

/// What a provider requires of tool calls.
pub(super) struct CallShape {
    /// Where a call has its id, its tool's name and its input.
    pub(super) fields: [Path; 3],
    /// Where a result repeats the id and the name.
    pub(super) result_fields: [Path; 2],
    pub(super) id_bytes_max: usize,
    /// Whether ids may only have letters, digits, `_` and `-`.
    pub(super) has_plain_ids: bool,
    /// Whether names are restricted like plain ids. Otherwise they may have `.` and `:` too.
    pub(super) has_plain_names: bool,
    /// Whether the input is JSON within a string.
    pub(super) has_encoded_input: bool,
}

/// How the chunks of a streamed reply are read and framed.
pub(super) struct Stream {
    /// What a chunk indicates about its response. Every reader calls this for each chunk, so it must be
    /// cheap.
    pub(super) cue: fn(&str) -> Cue<'_>,
    /// The JSON of the text that a chunk adds.
    pub(super) text_delta: fn(&str) -> Option<Cow<'_, str>>,
    /// The messages that a response adds up to. Everything else that the provider sends goes into the report.
    pub(super) assemble: fn(&Response<'_>, &mut Report) -> Vec<PartialJson>,
    /// The field of a chunk that names its server-sent event. `None` if events have no names.
    pub(super) event_name: Option<&'static str>,
    /// Whether `[DONE]` follows the last chunk.
    pub(super) ends_with_done: bool,
}

/// One response of a model. A reply may have several.
pub(super) struct Response<'a> {
    pub(super) chunks: &'a [&'a str],
    /// Whether the response lacks its last chunk, or reports an error.
    pub(super) is_interrupted: bool,
    /// The stored message that the response continues, or an empty string.
    pub(super) stored: &'a str,
}

impl Format {
    pub(super) fn provider(self) -> &'static Provider {
        match self {
            Format::OpenaiChat => &openai_chat::PROVIDER,
            Format::OpenaiResponses => &openai_responses::PROVIDER,
            Format::Anthropic => &anthropic::PROVIDER,
            Format::Gemini => &gemini::PROVIDER,
            Format::GeminiInteractions => &gemini_interactions::PROVIDER,
            Format::Bedrock => &bedrock::PROVIDER,
            Format::AiSdk => &ai_sdk::PROVIDER,
        }
    }
}
