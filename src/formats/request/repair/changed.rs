//! Removes the provider's IDs and signatures from a reply that was edited, shortened or filtered, since the
//! reply is no longer what the provider returned. Given an item's ID, OpenAI would read its own copy instead,
//! or demand the reasoning that led to the item.
//!
//! | Format | A changed reply loses |
//! | --- | --- |
//! | OpenAI Responses | its id, with the annotations and the reasoning that need one (see `reasoning.rs`) |
//! | AI SDK | `itemId`s, reasoning and provider-run tools with one, and the same as in Gemini's format |
//! | Gemini | its thoughts, and the signatures of its texts. Calls keep theirs, which Gemini requires. |
//! | Chat Completions | the signed reasoning of gateways, unless it has calls |
//! | Anthropic | citations without their quotations. The planner has decided about signed reasoning. |

use std::borrow::Cow;

use memchr::memmem;

use super::super::block::{Block, Input, MessagePart, Thought};
use super::super::note::{Change, Notes};
use super::super::read::Message;
use super::model::drop_fields;
use crate::Format;
use crate::json::fields::with_field;
use crate::json::{fields_of, get_field, items};
use crate::receipt::is_foreign;
use crate::reduce::OMITTED;

/// Removes the IDs and signatures of an assistant message if it has changed. `body` is its stored form.
pub(super) fn drop_claims<'a>(
    body: &[u8],
    message: &mut Message<'a>,
    pieces: &mut [MessagePart<'a>],
    format: Format,
    notes: &mut Notes<'a>,
) {
    match format {
        Format::Anthropic => return drop_incomplete_citations(message.seq, pieces, notes),
        Format::Bedrock => return,
        // Most messages have nothing to lose, and need not be searched.
        Format::OpenaiChat if message.fields.is_empty() => return,
        _ if message.fields.is_empty() && !pieces.iter().any(|piece| piece.is_native) => return,
        _ => {}
    }
    message.is_changed = message.is_changed || pieces.iter().any(is_shortened) || is_foreign(body);
    if !message.is_changed {
        return;
    }
    let thoughts = |pieces: &[MessagePart<'_>]| {
        pieces.iter().filter(|piece| matches!(piece.block, Block::Thought(_))).count()
    };
    let thoughts_before = thoughts(pieces);
    let has_lost = match format {
        Format::OpenaiResponses => {
            let has_id = |json: &str| get_field(json, "id").is_some();
            pieces.iter_mut().filter(|piece| matches!(piece.block, Block::Thought(_))).for_each(|piece| {
                piece.block = Block::Thought(Thought::Lost);
            });
            has_id(&message.fields) || pieces.iter().any(|piece| piece.is_item && has_id(&piece.raw))
        }
        Format::AiSdk => drop_options(pieces),
        Format::Gemini | Format::GeminiInteractions => drop_signatures(pieces),
        _ => {
            let has_calls = pieces.iter().any(|piece| matches!(piece.block, Block::Call(_)));
            let is_signed = |name: &str| matches!(name, "reasoning_details" | "thinking_blocks");
            !has_calls && !drop_fields(message, is_signed).is_empty()
        }
    };
    if has_lost {
        let has_lost_reasoning = format == Format::OpenaiChat || thoughts(pieces) < thoughts_before;
        notes.about(
            message.seq,
            Change::NoLongerTheProviders,
            if has_lost_reasoning { "reasoning" } else { "" },
        );
    }
}

/// Whether the window has shortened the model's own output in this part. Tool results do not count.
fn is_shortened(piece: &MessagePart<'_>) -> bool {
    let words: &str = match &piece.block {
        Block::Text(text) => text,
        Block::Call(call) => match &call.input {
            Input::Json(json) => json,
            Input::Encoded(text) | Input::Free(text) => text,
        },
        _ => return false,
    };
    memmem::find(words.as_bytes(), OMITTED.as_bytes()).is_some()
}

/// Removes citations that lack `cited_text`. A guest's copy of a conversation has only the fields of a
/// citation that a page shows.
fn drop_incomplete_citations<'a>(seq: u64, pieces: &mut [MessagePart<'a>], notes: &mut Notes<'a>) {
    for piece in pieces.iter_mut().filter(|piece| matches!(piece.block, Block::Text(_))) {
        let citations = piece.native().and_then(|raw| get_field(raw, "citations")).unwrap_or_default();
        if items(citations).any(|citation| get_field(citation, "cited_text").is_none()) {
            piece.set(&["citations"], None);
            notes.add(seq, Change::IncompleteCitations);
        }
    }
}

/// Drops the item IDs and signatures in the AI SDK's `providerOptions`. Returns whether anything was dropped.
fn drop_options(pieces: &mut [MessagePart<'_>]) -> bool {
    let has_items = pieces.iter().any(|piece| without_option(piece, "itemId").is_some());
    let mut has_lost = has_items;
    for piece in pieces {
        let is_of_call = matches!(piece.block, Block::Call(_) | Block::ToolResult(_));
        let signed = || if is_of_call { None } else { without_option(piece, "thoughtSignature") };
        let plainer = without_option(piece, "itemId").or_else(signed);
        has_lost |= plainer.is_some();
        match (&piece.block, plainer) {
            (Block::Served(_), _) if has_items => piece.block = Block::Removed,
            (Block::Thought(_), Some(_)) => piece.block = Block::Removed,
            (_, Some(raw)) => piece.raw = Cow::Owned(raw),
            (_, None) => {}
        }
    }
    has_lost
}

/// The JSON of a part without this option of any provider. `None` if it has no such option.
fn without_option(piece: &MessagePart<'_>, name: &str) -> Option<String> {
    let raw = piece.native()?;
    let providers = fields_of(get_field(raw, "providerOptions")?);
    providers.filter(|provider| get_field(provider.value, name).is_some()).fold(None, |plainer, provider| {
        Some(with_field(plainer.as_deref().unwrap_or(raw), &["providerOptions", &provider.name, name], None))
    })
}

/// Drops Gemini's thoughts, and the signatures of its texts. Returns whether anything was dropped.
fn drop_signatures(pieces: &mut [MessagePart<'_>]) -> bool {
    let mut has_lost = false;
    for piece in pieces.iter_mut().filter(|piece| piece.is_native) {
        let is_signed = fields_of(&piece.raw).any(|field| field.name.ends_with("ignature"));
        match piece.block {
            Block::Text(_) if is_signed => piece.set(&["thoughtSignature"], None),
            // An empty text that only carries the signature.
            Block::Opaque if is_signed => piece.block = Block::Removed,
            Block::Thought(_) => piece.block = Block::Removed,
            _ => continue,
        }
        has_lost = true;
    }
    has_lost
}
