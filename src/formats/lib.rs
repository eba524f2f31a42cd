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
//! | `beside` | nowhere: the first part repeats another field, such as a `refusal` or a `content` that is no text |
//!
//! Entries of `tool_calls` become parts after those of the content. A part without a `type` gets one.
//!
//! Formats are open: unknown parts and fields are stored, and go back to their own format. If the client
//! named a format that the shape of the message does not show, `sent_format` records it, directly before
//! `sent_as`.
//!
//! A [`date`] that came with a message belongs to the server, as metadata and the token count do: every
//! format admits it, and no model is shown the field. The same holds for the field `erased`.
//!
//! - [`intake`] reads a message into the stored form.
//! - [`redacted`] makes the placeholder for a redacted message.
//! - [`original`] gives a stored message back as it was sent.
//! - [`reduce`] makes a stored message smaller for a window.
//! - [`request`] makes a request to a model from a window.
//! - [`timed`] makes the line that tells a model when a user message was sent.
//! - [`family`] has the rules that depend on the model, whatever the format.
//! - [`reply`] reads the chunks of a streamed reply, and assembles its messages.
//! - [`sync`] compares a history that a caller holds with the log.
//! - [`view`] reduces messages and chunks to what a browser may see.
//! - [`search`] finds words in stored messages.
//! - [`files`] finds inline files in messages, so that links can take their place.
//! - `media_type` decides the type of a file, for requests and token counts alike.
//! - [`receipt`] encodes which request produced a reply, and [`overflow`] parses context-length errors.
//! - [`manifest`] encodes which messages a reply's request contained.
//! - [`steps`] reads what a reply of several model calls has recorded about the last call.
//! - [`fallback`] makes plainer requests after a provider has rejected one.
//! - [`converted`] hides the tool outputs that the application withholds from its model.
//! - [`edit`] says what a message keeps when it is edited in place.
//! - [`approvals`] takes the approvals of tool calls out of a message that somebody else continues.
//! - [`recall`] writes the results of a model's search in the messages that have left its window.
//! - [`others`] writes the results of a model's search in its user's other chats.
//! - [`tokens`] counts what a message costs in a model's context window.
//! - `providers` has a folder for each format, with all that is particular to it.

pub mod approvals;
mod bare;
pub mod converted;
pub mod date;
pub mod edit;
pub mod event_id;
pub mod fallback;
pub mod family;
mod fields;
pub mod files;
pub mod hints;
pub mod intake;
pub mod json;
pub mod json_check;
mod json_digest;
pub mod manifest;
mod media_type;
pub mod original;
pub mod others;
pub mod overflow;
mod providers;
pub mod quotes;
pub mod recall;
pub mod receipt;
pub mod redacted;
pub mod reduce;
pub mod reply;
pub mod request;
pub mod search;
mod shape;
pub mod steps;
pub mod stored;
pub mod sync;
pub mod timed;
pub mod tokens;
pub mod unread;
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
    Bedrock,
    AiSdk,
}

impl Format {
    pub const ALL: [Format; 6] = [
        Format::OpenaiChat,
        Format::OpenaiResponses,
        Format::Anthropic,
        Format::Gemini,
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
            Format::Bedrock => "bedrock",
            Format::AiSdk => "ai-sdk",
        }
    }

    pub fn parse(name: &str) -> Option<Format> {
        Format::ALL.into_iter().find(|format| format.name() == name)
    }
}
