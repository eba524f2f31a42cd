//! Writes requests for Gemini's Interactions API: `{store, system_instruction, input}`.
//!
//! `store` is false, because Google would otherwise keep a copy of the request that no erasure reaches.

use std::borrow::Cow;

use crate::json::fields::{is_blank, literal, with_field};
use crate::json::{fields_of, get_field};
use crate::request::arrange::{Arranged, Seam, Turn};
use crate::request::block::{Block, MessagePart, Output};
use crate::request::media::{Body, Kind, Media};
use crate::request::out::Out;
use crate::request::read::{Message, Speaker};
use crate::request::round::CallOutcome;
use crate::request::write::{
    INTERRUPTED, NO_OUTPUT, NO_REPLY, OPENING, UNSIGNED, all_text, call_values, entry, output_text, pieces,
    plain_text, push, results, text_part, write_location,
};
use crate::stored::step::type_of_content;

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    out.push_str("\"store\":false,");
    if !arranged.system.is_empty() {
        push(out, &["\"system_instruction\":", &all_text(pieces(&arranged.system)), ","]);
    }
    out.push_str("\"input\":[");
    let mut speakers = arranged.turns.iter().map(|turn| turn.speaker);
    if speakers.find(|speaker| *speaker != Speaker::System) == Some(Speaker::Assistant) {
        write_text_step(out, Speaker::User, OPENING);
    }
    let belong_together = |turn: &Turn<'_>, next: &Turn<'_>| {
        turn.speaker == next.speaker && (turn.speaker == Speaker::Assistant || next.seam == Seam::Joined)
    };
    for group in arranged.turns.chunk_by(belong_together) {
        out.start(group[0].at);
        if group[0].seam == Seam::AfterReply {
            write_text_step(out, Speaker::Assistant, NO_REPLY);
        }
        match group[0].speaker {
            Speaker::Tool => results(group).iter().for_each(|outcome| write_result(out, outcome)),
            Speaker::Assistant => {
                write_missing_thought(out, group);
                group.chunks(1).for_each(|turn| write_steps(out, messages, turn));
            }
            Speaker::User | Speaker::System => write_steps(out, messages, group),
        }
    }
    out.push(b']');
}

fn write_text_step(out: &mut Out, speaker: Speaker, text: &str) {
    begin_content(out, speaker);
    text_part(out, text);
    out.push_str("]}");
}

fn begin_content(out: &mut Out, speaker: Speaker) {
    entry(out, &["{\"type\":\"", type_of_content(speaker), "\",\"content\":["]);
}

/// A turn of the model must begin with a signed step, unless it has only text. That is a thought, or the call
/// of one of Google's own tools. Another model's turn has none, and an image model may write a text first. A
/// call from `generateContent` brings its own signature.
fn write_missing_thought(out: &mut Out, turns: &[Turn<'_>]) {
    let is_signed = |piece: Cow<'_, MessagePart<'_>>| {
        piece.native().and_then(|step| get_field(step, "signature")).is_some_and(|it| !is_blank(it))
    };
    let needs_thought = pieces(turns).any(|piece| !matches!(piece.block, Block::Text(_) | Block::Opaque));
    if needs_thought && !pieces(turns).next().is_some_and(is_signed) {
        let of_call = pieces(turns).find_map(|piece| match &piece.block {
            Block::Call(call) => call.signature,
            _ => None,
        });
        entry(out, &[r#"{"type":"thought","signature":"#, of_call.unwrap_or(UNSIGNED), "}"]);
    }
}

/// Writes turns of one speaker. Consecutive texts and files become one step, and everything else is a step of
/// its own.
fn write_steps(out: &mut Out, messages: &[Message<'_>], turns: &[Turn<'_>]) {
    let is_content =
        |piece: &Cow<'_, MessagePart<'_>>| !piece.is_item && !matches!(piece.block, Block::Call(_));
    let speaker = turns[0].speaker;
    let mut pieces = pieces(turns).peekable();
    while let Some(piece) = pieces.next() {
        if !is_content(&piece) {
            write_part(out, &piece);
            continue;
        }
        begin_content(out, speaker);
        write_part(out, &piece);
        while let Some(next) = pieces.next_if(is_content) {
            write_part(out, &next);
        }
        out.push(b']');
        let fields = fields_of(&messages[turns[0].at].fields).filter(|field| field.name != "type");
        fields.for_each(|field| push(out, &[",", field.text]));
        out.push(b'}');
    }
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>) {
    match &piece.block {
        _ if piece.is_native => entry(out, &[&piece.raw]),
        Block::Text(text) => text_part(out, text),
        Block::Media(media) => write_media(out, media),
        Block::Call(call) => {
            let (id, name, input) = call_values(call);
            entry(out, &[r#"{"type":"function_call","id":"#, &id, ",\"name\":", &name]);
            push(out, &[",\"arguments\":", input, "}"]);
        }
        _ => {}
    }
}

fn write_media(out: &mut Out, media: &Media<'_>) {
    let kind = match media.kind {
        Kind::Image => "image",
        Kind::Document => "document",
        Kind::Audio => "audio",
        Kind::Video => "video",
    };
    entry(out, &["{\"type\":\"", kind, "\","]);
    if !media.mime.is_empty() {
        push(out, &["\"mime_type\":\"", &media.mime, "\","]);
    }
    out.push_str(if matches!(media.body, Body::Url(_)) { "\"uri\":" } else { "\"data\":" });
    write_location(out, media, false);
    out.push(b'}');
}

fn write_result(out: &mut Out, outcome: &CallOutcome<'_>) {
    let result = outcome.result();
    if let Some((result, Some(raw))) = result {
        if !result.is_edited && has_valid_result(raw, &result.output) {
            return entry(out, &[raw]);
        }
        let start = out.len();
        write_output(out, &result.output);
        let output = out.split_off(start);
        return entry(out, &[&with_field(raw, &["result"], Some(&output))]);
    }
    entry(out, &[r#"{"type":"function_result","call_id":"#, &literal(&outcome.id)]);
    push(out, &[",\"name\":", &literal(&outcome.name), ",\"result\":"]);
    match result {
        Some((result, _)) => write_output(out, &result.output),
        None => out.push_str(INTERRUPTED),
    }
    if result.is_none_or(|(result, _)| result.failed) {
        out.push_str(",\"is_error\":true");
    }
    out.push(b'}');
}

/// Whether a step has a `result` that is a text, an object, or a list of texts and files.
fn has_valid_result(step: &str, output: &Output<'_>) -> bool {
    match output {
        Output::Text(text) => !is_blank(text) && get_field(step, "result").is_some(),
        Output::Json(json) => json.starts_with('{'),
        Output::Pieces(_) => true,
    }
}

fn write_output(out: &mut Out, output: &Output<'_>) {
    match output {
        Output::Pieces(pieces) if pieces.iter().any(|piece| plain_text(piece).is_none()) => {
            out.push(b'[');
            pieces.iter().for_each(|piece| write_part(out, piece));
            out.push(b']');
        }
        _ => {
            let text = output_text(output);
            out.push_str(if is_blank(&text) { NO_OUTPUT } else { &text });
        }
    }
}
