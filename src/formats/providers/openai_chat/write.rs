//! Writes requests for OpenAI Chat Completions: `{messages}`. Calls are in a field of their own, and each
//! result is a message of its own.
//!
//! A strict request also suits chat templates: user and assistant alternate, and texts are strings.

use crate::json::fields::{json_as_text, literal};
use crate::json::get_field;
use crate::request::Target;
use crate::request::arrange::{Arranged, Seam, Turn, TurnContent};
use crate::request::block::{Block, Input, MessagePart, Output};
use crate::request::media::{Kind, Media};
use crate::request::out::Out;
use crate::request::read::{Message, Speaker};
use crate::request::round::CallOutcome;
use crate::request::write::{
    BLANK_REASONING, INTERRUPTED, Join, OPENING, all_text, begin, call_values, end, entry, file_name,
    grouped, needs_opening, output_text, pieces, plain_text, push, start_with, text_part, write_location,
    wrote_text,
};

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], arranged: &Arranged<'_>, target: Target) {
    let strict = target.strict;
    let of_made_reply = if target.needs_reasoning_in_all_replies() { BLANK_REASONING } else { "" };
    out.push_str("\"messages\":[");
    if !arranged.system.is_empty() {
        write_message(out, messages, &arranged.system, strict);
    }
    if needs_opening(&arranged.turns) {
        entry(out, &[r#"{"role":"user","content":"#, OPENING, "}"]);
    }
    for group in grouped(&arranged.turns, Join::OpenReplies) {
        start_with(out, &group[0], of_made_reply);
        match &group[0].content {
            TurnContent::Results(results) => {
                results.iter().for_each(|outcome| write_result(out, messages, outcome, strict))
            }
            // Kimi rejects a system message that loads tools if it has any `content`.
            TurnContent::Pieces(pieces) if messages[group[0].at].loads_tools => {
                let tools = pieces.first().and_then(|piece| get_field(&piece.raw, "tools"));
                entry(out, &[r#"{"role":"system","tools":"#, tools.unwrap_or("[]"), "}"]);
            }
            _ => write_message(out, messages, group, strict),
        }
    }
    out.push(b']');
}

fn write_message(out: &mut Out, messages: &[Message<'_>], group: &[Turn<'_>], strict: bool) {
    let message = &messages[group[0].at];
    begin(out, group[0].speaker, message.developer && !strict);
    if !wrote_text(out, group, message.listed && !strict) {
        write_content(out, message, group, strict);
    }
    // A message made of media that were moved out of tool results must not repeat the tool message's extra
    // fields.
    let own = group.iter().position(|turn| turn.follows || messages[turn.at].speaker != Speaker::Tool);
    end(out, messages, &group[own.unwrap_or(group.len())..]);
}

fn write_content(out: &mut Out, message: &Message<'_>, group: &[Turn<'_>], strict: bool) {
    let is_call = |piece: &MessagePart<'_>| matches!(piece.block, Block::Call(_));
    let content = || pieces(group).filter(|piece| !is_call(piece));
    let count = content().count();
    // Not every server with this API accepts a list in a system message.
    let is_joined =
        group.get(1).is_some_and(|next| next.speaker == Speaker::System || next.seam == Seam::Joined);
    let may_join = strict || count == 1 && !message.listed || is_joined;
    if count == 0 {
        // Some servers send an empty text instead of `null` alongside calls, and chat templates require a
        // string.
        out.push_str(if message.begins_empty || strict { "\"\"" } else { "null" });
    } else if may_join && content().all(|piece| plain_text(&piece).is_some()) {
        out.push_str(&all_text(content()));
    } else {
        out.push(b'[');
        content().for_each(|piece| write_part(out, &piece));
        out.push(b']');
    }
    if pieces(group).any(|piece| is_call(&piece)) {
        out.push_str(",\"tool_calls\":[");
        pieces(group).filter(|piece| is_call(piece)).for_each(|piece| write_part(out, &piece));
        out.push(b']');
    }
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>) {
    match &piece.block {
        _ if piece.is_native => entry(out, &[&piece.raw]),
        Block::Text(text) => text_part(out, text),
        Block::Media(media) => write_media(out, media),
        Block::Call(call) => {
            let (id, name, input) = call_values(call);
            let (kind, field, input) = match call.input {
                Input::Free(_) => ("custom", "input", input.to_owned()),
                Input::Encoded(_) => ("function", "arguments", input.to_owned()),
                Input::Json(_) => ("function", "arguments", json_as_text(input)),
            };
            entry(out, &["{\"id\":", &id, ",\"type\":\"", kind, "\",\"", kind, "\":{\"name\":", &name]);
            push(out, &[",\"", field, "\":", &input, "}"]);
            if let Some(signature) = call.signature {
                push(out, &[r#","extra_content":{"google":{"thought_signature":"#, signature, "}}"]);
            }
            out.push(b'}');
        }
        _ => {}
    }
}

fn write_media(out: &mut Out, media: &Media<'_>) {
    match media.kind {
        Kind::Image => {
            entry(out, &[r#"{"type":"image_url","image_url":{"url":"#]);
            write_location(out, media, true);
            // Responses also has the detail `original`, which Chat Completions does not.
            if let Some(detail @ ("\"low\"" | "\"high\"")) = media.detail {
                push(out, &[",\"detail\":", detail]);
            }
        }
        Kind::Audio => {
            let format = media.extension().unwrap_or_default();
            entry(out, &[r#"{"type":"input_audio","input_audio":{"format":""#, format, r#"","data":"#]);
            write_location(out, media, false);
        }
        Kind::Document | Kind::Video => {
            entry(out, &[r#"{"type":"file","file":{"filename":"#, &file_name(media), r#","file_data":"#]);
            write_location(out, media, true);
        }
    }
    out.push_str("}}");
}

fn write_result(out: &mut Out, messages: &[Message<'_>], outcome: &CallOutcome<'_>, strict: bool) {
    entry(out, &["{\"role\":\"tool\",\"tool_call_id\":", &literal(&outcome.id), ",\"content\":"]);
    match outcome.result().map(|(result, _)| &result.output) {
        None => out.push_str(INTERRUPTED),
        Some(Output::Pieces(pieces)) if pieces.iter().any(|piece| !strict || piece.is_native) => {
            out.push(b'[');
            pieces.iter().for_each(|piece| write_part(out, piece));
            out.push(b']');
        }
        Some(output) => out.push_str(&output_text(output)),
    }
    let message = outcome.result.as_ref().map(|(at, _)| &messages[*at]);
    push(
        out,
        &[
            message.filter(|message| message.speaker == Speaker::Tool).map_or("", |message| &message.fields),
            "}",
        ],
    );
}
