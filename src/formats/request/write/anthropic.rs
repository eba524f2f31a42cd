//! Writes requests for Anthropic Messages: `{system, messages}`. Results come first in the user's message
//! after their calls.

use super::super::super::Format;
use super::super::arrange::{Arranged, Said, Turn};
use super::super::block::{Block, Body, Kind, Media, MessagePart, Output};
use super::super::ids::tool_name;
use super::super::json::literal;
use super::super::out::{Out, push_without};
use super::super::read::{Message, Speaker};
use super::super::round::CallOutcome;
use super::{
    ASSISTANT, INTERRUPTED, OPENING, USER, call_as_sent, came_with, entry, grouped, holds_blanks,
    input_object, pieces, push, text_part, wrote_text,
};

const FORMAT: Format = Format::Anthropic;

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    if !arranged.system.is_empty() {
        out.push_str("\"system\":");
        if !wrote_text(out, &arranged.system, messages[arranged.system[0].at].listed) {
            write_list(out, &arranged.system, true);
        }
        out.push(b',');
    }
    out.push_str("\"messages\":[");
    if arranged.turns.first().is_some_and(|turn| turn.speaker == Speaker::Assistant) {
        push(out, &["{\"role\":\"user\",\"content\":", OPENING, "}"]);
    }
    let mut with_results = false;
    let mut groups = grouped(&arranged.turns, true).peekable();
    while let Some(group) = groups.next() {
        if let Said::Results(results) = &group[0].said {
            out.comma();
            out.push_str("{\"role\":\"user\",\"content\":[");
            results.iter().for_each(|result| write_result(out, result));
            with_results = came_with(results, groups.peek().map(|group| &group[0]));
            out.push_str(if with_results { "" } else { "]}" });
        } else if with_results {
            pieces(group).for_each(|piece| write_block(out, &piece, true));
            out.push_str("]}");
            with_results = false;
        } else {
            write_message(out, messages, group);
        }
    }
    out.push(b']');
}

fn write_message(out: &mut Out, messages: &[Message<'_>], group: &[Turn<'_>]) {
    let assistant = group[0].speaker == Speaker::Assistant;
    out.comma();
    out.push_str(if assistant { ASSISTANT } else { USER });
    if !wrote_text(out, group, messages[group[0].at].listed) {
        write_list(out, group, !assistant);
    }
    out.push(b'}');
}

fn write_list(out: &mut Out, turns: &[Turn<'_>], media: bool) {
    out.push(b'[');
    pieces(turns).for_each(|piece| write_block(out, &piece, media));
    out.push(b']');
}

/// Writes a block. `media` says whether pictures and files are allowed; the assistant's messages cannot have
/// them.
fn write_block(out: &mut Out, piece: &MessagePart<'_>, media: bool) {
    match (&piece.block, piece.native(FORMAT)) {
        (Block::Call(call), _) => match call_as_sent(piece, call, FORMAT) {
            Some(raw) => copy_block(out, raw),
            None => {
                let (id, name) = (literal(&call.sent_id), literal(&tool_name(&call.name)));
                entry(out, &["{\"type\":\"tool_use\",\"id\":", &id, ",\"name\":", &name]);
                push(out, &[",\"input\":", &input_object(&call.input), "}"]);
            }
        },
        (Block::Media(found), _) if !media => text_part(out, &found.in_words()),
        (_, Some(raw)) if piece.plain => entry(out, &[raw]),
        (_, Some(raw)) => copy_block(out, raw),
        (Block::Text(text), None) => text_part(out, text),
        (Block::Media(found), None) => match media_block(found) {
            Some(block) => entry(out, &[&block]),
            None => text_part(out, &found.in_words()),
        },
        _ => {}
    }
}

/// Copies a block as it was sent. Responses have `"caller": null`, which requests must not have.
fn copy_block(out: &mut Out, raw: &str) {
    out.comma();
    if raw.contains("\"caller\"") {
        push_without(out, raw, |key, value| key == "caller" && value == "null");
    } else {
        out.push_str(raw);
    }
}

pub(super) fn media_block(media: &Media<'_>) -> Option<String> {
    let mime = &*media.mime;
    let kind = match media.kind {
        Kind::Image
            if mime.is_empty() || ["image/png", "image/jpeg", "image/gif", "image/webp"].contains(&mime) =>
        {
            "image"
        }
        Kind::Document if mime.is_empty() || mime == "application/pdf" => "document",
        Kind::Document if matches!(media.body, Body::Text(_)) => "document",
        _ => return None,
    };
    let source = match &media.body {
        Body::Base64(data) if !mime.is_empty() => {
            format!("{{\"type\":\"base64\",\"media_type\":\"{mime}\",\"data\":{}}}", literal(data))
        }
        Body::Url(url) if url.starts_with("http") => format!("{{\"type\":\"url\",\"url\":{}}}", literal(url)),
        Body::Text(text) => format!("{{\"type\":\"text\",\"media_type\":\"text/plain\",\"data\":{text}}}"),
        _ => return None,
    };
    Some(format!("{{\"type\":\"{kind}\",\"source\":{source}}}"))
}

fn write_result(out: &mut Out, result: &CallOutcome<'_>) {
    out.comma();
    let Some((answer, raw)) = result.answer_in(FORMAT) else {
        let id = literal(&result.id);
        let head = "{\"type\":\"tool_result\",\"tool_use_id\":";
        return push(out, &[head, &id, ",\"content\":", INTERRUPTED, ",\"is_error\":true}"]);
    };
    if let Some(raw) = raw
        && answer.id.as_ref() == Some(&result.id)
        && !holds_blanks(&answer.output)
    {
        return out.push_str(raw);
    }
    push(out, &["{\"type\":\"tool_result\",\"tool_use_id\":", &literal(&result.id), ",\"content\":"]);
    match &answer.output {
        Output::Text(text) => out.push_str(text),
        Output::Json(json) => out.push_str(&literal(json)),
        Output::Pieces(pieces) => {
            out.push(b'[');
            pieces.iter().filter(|piece| !piece.is_blank()).for_each(|piece| write_block(out, piece, true));
            out.push(b']');
        }
    }
    out.push_str(if answer.failed { ",\"is_error\":true}" } else { "}" });
}
