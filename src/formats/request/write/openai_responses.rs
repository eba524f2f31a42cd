//! Writes requests for OpenAI Responses: `{input}`, a list of items. Calls, results and reasoning are items
//! of their own.

use std::borrow::Cow;

use super::super::super::Format;
use super::super::arrange::{Said, Turn};
use super::super::block::{Answer, Block, Body, Input, Kind, Media, MessagePart, Output};
use super::super::ids::tool_name;
use super::super::json::literal;
use super::super::out::{Out, push_without};
use super::super::read::{Message, Speaker};
use super::super::round::CallOutcome;
use super::{
    INTERRUPTED, all_text, call_as_sent, entry, head, input_text, output_text, plain_text, push, write_beside,
};

const FORMAT: Format = Format::OpenaiResponses;

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], turns: &[Turn<'_>]) {
    out.push_str("\"input\":[");
    for turn in turns {
        let message = &messages[turn.at];
        match &turn.said {
            Said::Results(results) => results.iter().for_each(|result| write_result(out, result)),
            Said::Text(text) => write_said(out, message, turn, text),
            Said::Pieces(pieces) => write_pieces(out, message, turn, pieces),
        }
    }
    out.push(b']');
}

/// Consecutive texts and media become one message. Everything else is an item of its own.
fn write_pieces(out: &mut Out, message: &Message<'_>, turn: &Turn<'_>, pieces: &[MessagePart<'_>]) {
    let is_content = |piece: &MessagePart<'_>| matches!(piece.block, Block::Text(_) | Block::Media(_));
    for group in pieces.chunk_by(|one, next| is_content(one) && is_content(next)) {
        if is_content(&group[0]) {
            write_message(out, message, turn, group);
        } else {
            write_item(out, &group[0]);
        }
    }
}

fn write_message(out: &mut Out, message: &Message<'_>, turn: &Turn<'_>, pieces: &[MessagePart<'_>]) {
    out.comma();
    out.push_str(head(turn.speaker, message));
    // The assistant's words may only be a list of parts if the item keeps the id that it came with. If not,
    // they are written as one text.
    let native = || turn.follows && pieces.iter().all(|piece| piece.formats.has(FORMAT));
    let whole = turn.speaker != Speaker::Assistant || native();
    match plain_text(pieces).filter(|_| !message.listed || !whole) {
        Some(text) => out.push_str(text),
        None if !whole => out.push_str(&all_text(pieces.iter().map(Cow::Borrowed))),
        None => {
            out.push(b'[');
            pieces.iter().for_each(|piece| write_part(out, piece));
            out.push(b']');
        }
    }
    end_message(out, message, turn, whole);
}

/// Writes a message that is only a text, as [`write_message`] would.
fn write_said(out: &mut Out, message: &Message<'_>, turn: &Turn<'_>, text: &[u8]) {
    out.comma();
    out.push_str(head(turn.speaker, message));
    let whole = turn.speaker != Speaker::Assistant;
    if whole && message.listed {
        out.push_str(r#"[{"type":"input_text","text":"#);
        out.push_text(text);
        out.push_str("}]");
    } else {
        out.push_text(text);
    }
    end_message(out, message, turn, whole);
}

/// Ends a message with the members that it had beside its content. Words of the assistant that are not an
/// item as it came (`whole` is false) keep only their `phase`. The vendor refuses ids that are not like its
/// own, such as that of a `UIMessage`.
fn end_message(out: &mut Out, message: &Message<'_>, turn: &Turn<'_>, whole: bool) {
    write_beside(out, message, |name, value| match name {
        "id" => whole && turn.follows && value.starts_with("\"msg"),
        "type" | "status" => whole && value != "null",
        "phase" => value != "null",
        _ => false,
    });
    out.push(b'}');
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>) {
    match (&piece.block, piece.native(FORMAT)) {
        (_, Some(raw)) => copy_for_the_api(out, raw),
        (Block::Text(text), None) => write_text(out, text),
        (Block::Media(media), None) => match media_part(media) {
            Some(part) => entry(out, &[&part]),
            None => write_text(out, &media.in_words()),
        },
        _ => {}
    }
}

fn write_text(out: &mut Out, text: &str) {
    entry(out, &["{\"type\":\"input_text\",\"text\":", text, "}"]);
}

/// Copies a part or an item without members that are `null`: SDKs write them, but the API refuses them. Only
/// the `result` of a picture may be `null`. The API also refuses what the SDK's `parse` has added.
fn copy_for_the_api(out: &mut Out, raw: &str) {
    out.comma();
    if raw.contains("null") || raw.contains("\"parsed") {
        push_without(out, raw, |key, value| value == "null" && key != "result" || key.starts_with("parsed"));
    } else {
        out.push_str(raw);
    }
}

fn write_item(out: &mut Out, piece: &MessagePart<'_>) {
    let sent = match &piece.block {
        Block::Call(call) => call_as_sent(piece, call, FORMAT),
        _ => piece.native(FORMAT),
    };
    if let Some(raw) = sent {
        return copy_for_the_api(out, raw);
    }
    let Block::Call(call) = &piece.block else { return };
    let (id, name) = (literal(&call.sent_id), literal(&tool_name(&call.name)));
    let (kind, member, given) = match call.input {
        Input::Free(text) => ("custom_tool_call", "input", Cow::Borrowed(text)),
        _ => ("function_call", "arguments", Cow::Owned(input_text(&call.input))),
    };
    entry(out, &["{\"type\":\"", kind, "\",\"call_id\":", &id, ",\"name\":", &name]);
    push(out, &[",\"", member, "\":", &given, "}"]);
}

pub(super) fn media_part(media: &Media<'_>) -> Option<String> {
    let url = || media.url().map(|url| literal(&url));
    Some(match (media.kind, &media.body) {
        (Kind::Image, _) => format!(r#"{{"type":"input_image","image_url":{}}}"#, url()?),
        (Kind::Document, Body::Url(_)) => format!(r#"{{"type":"input_file","file_url":{}}}"#, url()?),
        (Kind::Document, Body::Base64(_)) if !media.is_text() => {
            let name = literal(media.name.as_deref().unwrap_or("file.pdf"));
            format!(r#"{{"type":"input_file","filename":{name},"file_data":{}}}"#, url()?)
        }
        _ => return None,
    })
}

fn write_result(out: &mut Out, result: &CallOutcome<'_>) {
    let answer = result.answer_in(FORMAT);
    if let Some((answer, Some(raw))) = answer
        && (answer.id.as_ref() == Some(&result.id) || result.strict)
    {
        return copy_for_the_api(out, raw);
    }
    let kind = if result.free { "custom_tool_call_output" } else { "function_call_output" };
    entry(out, &["{\"type\":\"", kind, "\",\"call_id\":", &literal(&result.id), ",\"output\":"]);
    match answer {
        Some((answer, _)) => write_output(out, answer),
        None => out.push_str(INTERRUPTED),
    }
    out.push(b'}');
}

fn write_output(out: &mut Out, answer: &Answer<'_>) {
    let (text, media) = output_text(&answer.output);
    let Output::Pieces(pieces) = &answer.output else { return out.push_str(&text) };
    if media.is_empty() {
        return out.push_str(&text);
    }
    out.push(b'[');
    pieces.iter().filter(|piece| !piece.is_blank()).for_each(|piece| write_part(out, piece));
    out.push(b']');
}
