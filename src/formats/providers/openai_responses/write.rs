//! Writes requests for OpenAI Responses: `{input}`, a list of items. Calls, results and reasoning are items
//! of their own.
//!
//! llama.cpp rejects a message of the assistant without a `type`, which is optional for OpenAI. So a reply
//! never loses its type, and gets one if the model may have a chat template.

use std::borrow::Cow;

use crate::family::Roles;
use crate::json::fields::{json_as_text, literal};
use crate::json::{fields_of, get_field};
use crate::reduce::BLANK_IMAGE;
use crate::request::Target;
use crate::request::arrange::{Seam, Turn, TurnContent};
use crate::request::block::{Block, Input, MessagePart, Output};
use crate::request::media::{Body, Kind, Media};
use crate::request::out::Out;
use crate::request::read::{Message, Speaker};
use crate::request::round::CallOutcome;
use crate::request::write::{
    INTERRUPTED, NO_REPLY, all_text, begin, call_values, entry, file_name, native_result, output_text,
    pieces, plain_text, push, write_location,
};

const TYPE: &str = r#","type":"message""#;

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], turns: &[Turn<'_>], target: Target) {
    out.push_str("\"input\":[");
    // The assistant's output is a list of items, which have no roles to alternate.
    for group in turns.chunk_by(|_, next| next.seam == Seam::Joined && next.speaker == Speaker::User) {
        let turn = &group[0];
        out.start(turn.at);
        if turn.seam == Seam::AfterReply {
            entry(out, &[r#"{"role":"assistant","content":"#, NO_REPLY, TYPE, "}"]);
        }
        let mut message = Cow::Borrowed(&messages[turn.at]);
        if turn.speaker == Speaker::Assistant
            && target.roles() != Roles::Any
            && get_field(&message.fields, "type").is_none()
        {
            message.to_mut().fields.to_mut().push_str(TYPE);
        }
        let message = &*message;
        match &turn.content {
            _ if group.len() > 1 => {
                write_pieces(out, message, turn, &pieces(group).map(Cow::into_owned).collect::<Vec<_>>())
            }
            TurnContent::Results(results) => results.iter().for_each(|outcome| write_result(out, outcome)),
            TurnContent::Text(text) => write_plain_text(out, message, turn, text),
            TurnContent::Pieces(pieces) => write_pieces(out, message, turn, pieces),
        }
    }
    out.push(b']');
}

/// Consecutive parts of a message become one message. Everything else is an item of its own.
fn write_pieces(out: &mut Out, message: &Message<'_>, turn: &Turn<'_>, pieces: &[MessagePart<'_>]) {
    let is_content = |piece: &MessagePart<'_>| !piece.is_item && !matches!(piece.block, Block::Call(_));
    for group in pieces.chunk_by(|one, next| is_content(one) && is_content(next)) {
        if is_content(&group[0]) {
            write_message(out, message, turn, group);
        } else {
            write_part(out, &group[0], false);
        }
    }
}

fn write_message(out: &mut Out, message: &Message<'_>, turn: &Turn<'_>, pieces: &[MessagePart<'_>]) {
    begin(out, turn.speaker, message.developer);
    // An assistant message may be a list of parts only if it keeps its original item ID. Otherwise the parts
    // are written as one text, unless that would lose a part.
    let is_assistant = turn.speaker == Speaker::Assistant;
    let whole = !is_assistant || turn.follows && pieces.iter().all(|piece| piece.is_native);
    let is_text = |piece: &MessagePart<'_>| matches!(piece.block, Block::Text(_));
    match pieces {
        [only] if !message.listed && plain_text(only).is_some() => {
            out.push_str(plain_text(only).unwrap_or_default())
        }
        _ if !whole && pieces.iter().all(is_text) => {
            out.push_str(&all_text(pieces.iter().map(Cow::Borrowed)))
        }
        _ => {
            out.push(b'[');
            pieces.iter().for_each(|piece| write_part(out, piece, is_assistant));
            out.push(b']');
        }
    }
    end_message(out, message, whole && turn.follows);
}

/// Writes a message that is only a text, as [`write_message`] would.
fn write_plain_text(out: &mut Out, message: &Message<'_>, turn: &Turn<'_>, text: &[u8]) {
    begin(out, turn.speaker, message.developer);
    let whole = turn.speaker != Speaker::Assistant;
    if whole && message.listed {
        out.push_str(r#"[{"type":"input_text","text":"#);
        out.push_text(text);
        out.push_str("}]");
    } else {
        out.push_text(text);
    }
    end_message(out, message, whole && turn.follows);
}

/// Ends a message with its extra fields. If the message is no longer the original item (`whole` is false),
/// the fields that identify the item are omitted.
fn end_message(out: &mut Out, message: &Message<'_>, whole: bool) {
    if whole || message.fields.is_empty() {
        out.push_str(&message.fields);
    } else {
        let kept = fields_of(&message.fields).filter(|field| match &*field.name {
            "type" => message.speaker == Speaker::Assistant && field.value == r#""message""#,
            name => !matches!(name, "id" | "status"),
        });
        kept.for_each(|field| push(out, &[",", field.text]));
    }
    out.push(b'}');
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>, is_assistant: bool) {
    match &piece.block {
        _ if piece.is_native => entry(out, &[&piece.raw]),
        Block::Text(text) if is_assistant => {
            entry(out, &[r#"{"type":"output_text","annotations":[],"text":"#, text, "}"])
        }
        Block::Text(text) => entry(out, &[r#"{"type":"input_text","text":"#, text, "}"]),
        Block::Media(media) => write_media(out, media),
        Block::Call(call) => {
            let (id, name, input) = call_values(call);
            let (kind, field, input) = match call.input {
                Input::Free(_) => ("custom_tool_call", "input", input.to_owned()),
                Input::Encoded(_) => ("function_call", "arguments", input.to_owned()),
                Input::Json(_) => ("function_call", "arguments", json_as_text(input)),
            };
            entry(out, &["{\"type\":\"", kind, "\",\"call_id\":", &id, ",\"name\":", &name]);
            push(out, &[",\"", field, "\":", &input, "}"]);
        }
        _ => {}
    }
}

fn write_media(out: &mut Out, media: &Media<'_>) {
    match (media.kind, &media.body) {
        (Kind::Image, _) => {
            entry(
                out,
                &[
                    r#"{"type":"input_image","detail":"#,
                    media.detail.unwrap_or("\"auto\""),
                    r#","image_url":"#,
                ],
            );
        }
        (_, Body::Url(_)) => entry(out, &[r#"{"type":"input_file","file_url":"#]),
        _ => entry(out, &[r#"{"type":"input_file","filename":"#, &file_name(media), r#","file_data":"#]),
    }
    write_location(out, media, true);
    out.push(b'}');
}

fn write_result(out: &mut Out, outcome: &CallOutcome<'_>) {
    let result = outcome.result();
    if let Some((result, Some(raw))) = result {
        let json = native_result(out, result, raw, &["output"], |out| match &*outcome.name {
            // The result of this tool must be a screenshot.
            "computer" if outcome.needs_native_result => {
                push(out, &[r#"{"type":"computer_screenshot","image_url":"#, BLANK_IMAGE, "}"])
            }
            _ => write_output(out, &result.output),
        });
        return entry(out, &[&json]);
    }
    let kind = if outcome.free { "custom_tool_call_output" } else { "function_call_output" };
    entry(out, &["{\"type\":\"", kind, "\",\"call_id\":", &literal(&outcome.id), ",\"output\":"]);
    match result {
        Some((result, _)) => write_output(out, &result.output),
        None => out.push_str(INTERRUPTED),
    }
    out.push(b'}');
}

fn write_output(out: &mut Out, output: &Output<'_>) {
    match output {
        Output::Pieces(pieces) if pieces.iter().any(|piece| plain_text(piece).is_none()) => {
            out.push(b'[');
            pieces.iter().for_each(|piece| write_part(out, piece, false));
            out.push(b']');
        }
        _ => out.push_str(&output_text(output)),
    }
}
