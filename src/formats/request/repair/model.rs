//! Fits one message to the rules of the model's [family](crate::family), where these go beyond its format's.

use std::borrow::Cow;
use std::mem;

use super::super::Target;
use super::super::block::{Block, MessagePart, Output};
use super::super::note::{Change, Notes};
use super::super::read::{Message, Speaker};
use super::super::write::{BLANK_REASONING, NO_OUTPUT, UNSIGNED};
use super::references;
use crate::Format;
use crate::family::{Reasoning, Tools};
use crate::json::fields::is_blank;
use crate::json::{fields_of, get_field};

pub(super) fn fit<'a>(
    message: &mut Message<'a>,
    pieces: &mut [MessagePart<'a>],
    target: Target,
    notes: &mut Notes<'a>,
) {
    // In other cases, Gemini gets every result as text anyway.
    let is_through_sdk = target.format == Format::AiSdk && target.model.family() == Some("gemini");
    for piece in
        pieces.iter_mut().filter(|piece| is_through_sdk || piece.is_native && target.format.is_googles())
    {
        if references::quote(piece) {
            notes.add(message.seq, Change::ReferenceAsText);
        }
    }
    match target.format {
        Format::OpenaiChat => fit_chat(message, pieces, target, notes),
        Format::AiSdk if !target.model.is_claude() => {}
        Format::Anthropic | Format::Bedrock | Format::AiSdk => {
            for piece in pieces {
                if reword_failure(piece, target.format) {
                    notes.add(message.seq, Change::FailedResult);
                }
            }
        }
        Format::OpenaiResponses | Format::Gemini | Format::GeminiInteractions => {}
    }
}

/// Fits a message in Chat Completions. Every vendor has added fields of its own to that format. Some vendors
/// require their fields, and some reject all others.
fn fit_chat<'a>(
    message: &mut Message<'a>,
    pieces: &mut [MessagePart<'a>],
    target: Target,
    notes: &mut Notes<'a>,
) {
    let rules = target.model.rules;
    let is_call = |piece: &MessagePart<'_>| matches!(piece.block, Block::Call(_));
    // Gateways and local servers have other names for the field.
    let own_fields: &[&str] = match rules.reasoning {
        Reasoning::UnsignedWithCalls => &["reasoning_content", "reasoning", "reasoning_details"],
        _ => &["reasoning_content"],
    };
    let is_required = message.speaker == Speaker::Assistant && target.needs_reasoning_in_all_replies();
    let lacks_reasoning = || own_fields.iter().all(|name| get_field(&message.fields, name).is_none());
    match rules.reasoning {
        Reasoning::Rejected => {
            let is_rejected = |name: &str| match rules.tools {
                Tools::Minimal => !matches!(name, "name" | "prefix"),
                _ => name.starts_with("reasoning") || name == "thinking_blocks",
            };
            for name in drop_fields(message, is_rejected) {
                notes.about(message.seq, Change::RejectedField, name);
            }
        }
        Reasoning::RequiredWithCalls | Reasoning::RequiredWithTools | Reasoning::UnsignedWithCalls
            if (is_required || pieces.iter().any(is_call)) && lacks_reasoning() =>
        {
            message.fields.to_mut().push_str(BLANK_REASONING);
        }
        _ => {}
    }
    match rules.tools {
        Tools::Minimal => {
            for piece in pieces.iter_mut().filter(|piece| piece.is_native && is_call(piece)) {
                let names = fields_of(&piece.raw).map(|field| field.name.into_owned());
                let others: Vec<_> =
                    names.filter(|name| !matches!(&**name, "id" | "type" | "function" | "custom")).collect();
                for name in others {
                    piece.set(&[&name], None);
                    notes.about(message.seq, Change::RejectedField, name);
                }
            }
        }
        // OpenRouter has Gemini's signatures in this field.
        Tools::Signed if get_field(&message.fields, "reasoning_details").is_none() => sign_calls(pieces),
        _ => {}
    }
}

/// Removes extra fields from a message, and returns their names.
pub(super) fn drop_fields(message: &mut Message<'_>, is_dropped: impl Fn(&str) -> bool) -> Vec<String> {
    let mut kept = String::new();
    let mut dropped = Vec::new();
    for field in fields_of(&message.fields) {
        if is_dropped(&field.name) {
            dropped.push(field.name.into_owned());
        } else {
            kept.extend([",", field.text]);
        }
    }
    message.fields = Cow::Owned(kept);
    dropped
}

/// Gives the first call of each step Gemini's placeholder signature, unless the call is signed.
fn sign_calls(pieces: &mut [MessagePart<'_>]) {
    let mut is_first = true;
    for piece in pieces {
        is_first |= matches!(piece.block, Block::Step);
        let Block::Call(call) = &mut piece.block else { continue };
        // LiteLLM has the signature in the id.
        let is_signed = || piece.raw.contains("thought_signature") || piece.raw.contains("__thought__");
        if !mem::take(&mut is_first) {
            continue;
        } else if !piece.is_native {
            call.signature.get_or_insert(UNSIGNED);
        } else if !is_signed() {
            piece.set(&["extra_content", "google", "thought_signature"], Some(UNSIGNED));
        }
    }
}

/// Claude rejects a result that is marked as an error unless it is a non-empty text. So an empty result gets
/// a placeholder text. A result with a file loses its error flag and reports the failure in text, so that the
/// model still sees the file. Returns whether the part has changed.
fn reword_failure(piece: &mut MessagePart<'_>, format: Format) -> bool {
    let Block::ToolResult(result) = &mut piece.block else { return false };
    if !result.failed {
        return false;
    }
    let is_empty = match &result.output {
        Output::Text(text) => is_blank(text),
        Output::Json(json) => *json == "[]" && format == Format::Anthropic,
        Output::Pieces(pieces) => pieces.is_empty(),
    };
    match &mut result.output {
        // Bedrock's writer already replaces every empty result.
        _ if is_empty && format == Format::Bedrock => return false,
        output if is_empty => {
            *output = Output::of(NO_OUTPUT);
            result.is_edited = true;
        }
        Output::Pieces(pieces) if pieces.iter().any(|piece| matches!(piece.block, Block::Media(_))) => {
            pieces.insert(0, MessagePart::text("The tool has failed."));
            result.is_edited = true;
            result.failed = false;
            piece
                .set(if format == Format::Bedrock { &["toolResult", "status"] } else { &["is_error"] }, None);
        }
        _ => return false,
    }
    true
}
