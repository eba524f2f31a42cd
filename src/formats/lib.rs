//! Translates between the message shapes of SDKs, the stored form, and requests to models. Nothing here does
//! any IO.
//!
//! A message is stored in one form, whatever SDK it came from: `role`, `parts` (each an object with a
//! `type`), `metadata`, and every other field that it had (its *extra fields*), always in this order. The
//! last field, `sent_as`, says where the parts were, if the message itself does not show it:
//!
//! | `sent_as` | The message had its parts |
//! | --- | --- |
//! | (none) | in `parts`, or as the text of `content` |
//! | `content` | in `content`, a list |
//! | `bare_content` | in `content`, each without a `type` (Bedrock) |
//! | `bare_parts` | in `parts`, each without a `type` (Gemini) |
//! | `item` | nowhere: it was an item, which is the only part (OpenAI Responses) |
//! | `step` | nowhere: it was a [step](stored::step), which is the only part (Gemini Interactions) |
//! | `step_content` | in the `content` of a step, whose `type` became the role |
//! | `beside` | nowhere: the first part repeats another field, such as a `refusal` or a `content` that is no text |
//!
//! Entries of `tool_calls` become parts after those of the content. A part without a `type` gets one.
//!
//! Formats are open: unknown parts and fields are stored, and go back to their own format. If the client
//! named a format that the shape of the message does not show, `sent_format` records it, directly before
//! `sent_as`.
//!
//! A [date](stored::date) that came with a message belongs to the server, as metadata and the token count do:
//! every format admits it, and no model is shown the field. The same holds for the field `erased`.
//!
//! | Part | Job |
//! | --- | --- |
//! | [`sync`] | compares a history that a caller holds with the log |
//! | [`intake`] | reads a message into the stored form, with its ID, digest and hints |
//! | [`reduce`] | makes a stored message smaller for a window |
//! | [`request`] | makes a request to a model from a window |
//! | [`fallback`] | makes plainer requests after a provider has rejected one |
//! | [`reply`] | reads the chunks of a streamed reply, and assembles its messages |
//! | [`receipt`] | records which request produced a reply, and interprets the provider's usage and errors |
//! | `providers` | has a folder for each format, with all that is particular to it |
//! | [`tokens`] | counts what a message costs in a model's context window |
//! | [`view`] | reduces messages and chunks to what a browser may see |
//! | [`search`] | finds words in stored messages |
//! | [`recall`], [`others`] | write the results of a model's search in its own chat, and in its user's other chats |
//! | [`family`] | has the rules that depend on the model, whatever the format |
//! | [`files`] | finds inline files in messages, and decides their types |
//! | [`stored`] | reads the stored form, gives a message back as it was sent, and redacts it |
//! | [`json`] | reads, edits, checks and hashes JSON text without building a tree |
//!
//! A part uses only its own line and those below it. The parts of the second line all depend on the
//! particulars of each format, and so on each other.
//!
//! ```text
//! sync
//! fallback, intake, others, providers, recall, receipt, reduce, reply, request, search, tokens, view
//! family, files, stored
//! json
//! ```

pub mod fallback;
pub mod family;
pub mod files;
pub mod intake;
pub mod json;
pub mod others;
mod providers;
pub mod recall;
pub mod receipt;
pub mod reduce;
pub mod reply;
pub mod request;
pub mod search;
pub mod stored;
pub mod sync;
pub mod tokens;
pub mod view;

#[cfg(feature = "rules")]
pub use providers::rules::broken as broken_rules;

/// A provider's SDK, whose messages have a shape of their own.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Format {
    OpenaiChat,
    OpenaiResponses,
    Anthropic,
    Gemini,
    GeminiInteractions,
    Bedrock,
    AiSdk,
}

impl Format {
    pub const ALL: [Format; 7] = [
        Format::OpenaiChat,
        Format::OpenaiResponses,
        Format::Anthropic,
        Format::Gemini,
        Format::GeminiInteractions,
        Format::Bedrock,
        Format::AiSdk,
    ];

    /// The name that clients write in `format`.
    pub fn name(self) -> &'static str {
        match self {
            Format::OpenaiChat => "openai-chat",
            Format::OpenaiResponses => "openai-responses",
            Format::Anthropic => "anthropic",
            Format::Gemini => "gemini",
            Format::GeminiInteractions => "gemini-interactions",
            Format::Bedrock => "bedrock",
            Format::AiSdk => "ai-sdk",
        }
    }

    /// Whether it is one of the two APIs of Gemini.
    pub(crate) fn is_googles(self) -> bool {
        matches!(self, Format::Gemini | Format::GeminiInteractions)
    }

    pub fn parse(name: &str) -> Option<Format> {
        Format::ALL.into_iter().find(|format| format.name() == name)
    }
}
