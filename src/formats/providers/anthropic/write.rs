//! Writes requests for Anthropic Messages: `{system, messages}`. Results come first in the user's message
//! after their calls.

use crate::intake::CONFIG_ALONE;
use crate::json::fields::literal;
use crate::request::arrange::{Arranged, Turn};
use crate::request::block::{Block, MessagePart, Output};
use crate::request::media::{Body, Kind, Media};
use crate::request::out::Out;
use crate::request::read::Message;
use crate::request::round::CallOutcome;
use crate::request::write::{
    INTERRUPTED, Join, OPENING, begin, call_values, end, entry, grouped, native_result, needs_opening,
    output_text, pieces, push, results, start, text_part, write_location, wrote_text,
};

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    if !arranged.system.is_empty() {
        out.push_str("\"system\":");
        write_content(out, messages, &arranged.system);
        out.push(b',');
    }
    out.push_str("\"messages\":[");
    if needs_opening(&arranged.turns) && !arranged.turns[0].begins_with_compaction() {
        push(out, &["{\"role\":\"user\",\"content\":", OPENING, "}"]);
    }
    for group in grouped(&arranged.turns, Join::Replies) {
        start(out, &group[0]);
        begin(out, group[0].speaker, false);
        write_content(out, messages, group);
        end(out, messages, group);
    }
    out.push(b']');
}

fn write_content(out: &mut Out, messages: &[Message<'_>], turns: &[Turn<'_>]) {
    if !wrote_text(out, turns, messages[turns[0].at].listed) {
        out.push(b'[');
        results(turns).iter().for_each(|outcome| write_result(out, outcome));
        pieces(turns).for_each(|piece| write_block(out, &piece));
        out.push(b']');
    }
}

fn write_block(out: &mut Out, piece: &MessagePart<'_>) {
    match &piece.block {
        // This part is a placeholder for `output_config`, which is written as a field of the message.
        Block::Opaque if piece.raw == CONFIG_ALONE => {}
        Block::ToolResult(result) => {
            let json =
                native_result(out, result, &piece.raw, &["content"], |out| write_output(out, &result.output));
            entry(out, &[&json]);
        }
        _ if piece.is_native => entry(out, &[&piece.raw]),
        Block::Text(text) => text_part(out, text),
        Block::Media(media) => write_media(out, media),
        Block::Call(call) => {
            let (id, name, input) = call_values(call);
            entry(
                out,
                &["{\"type\":\"tool_use\",\"id\":", &id, ",\"name\":", &name, ",\"input\":", input, "}"],
            );
        }
        _ => {}
    }
}

fn write_media(out: &mut Out, media: &Media<'_>) {
    match (media.kind, &media.name) {
        (Kind::Image, _) => entry(out, &[r#"{"type":"image","source":"#]),
        (_, Some(name)) => entry(out, &[r#"{"type":"document","title":"#, &literal(name), r#","source":"#]),
        (_, None) => entry(out, &[r#"{"type":"document","source":"#]),
    }
    match media.body {
        Body::Url(_) => out.push_str(r#"{"type":"url","url":"#),
        Body::Text(_) => out.push_str(r#"{"type":"text","media_type":"text/plain","data":"#),
        _ => push(out, &[r#"{"type":"base64","media_type":""#, &media.mime, r#"","data":"#]),
    }
    write_location(out, media, false);
    out.push_str("}}");
}

fn write_result(out: &mut Out, outcome: &CallOutcome<'_>) {
    if let Some((_, piece)) = outcome.result.as_ref().filter(|(_, piece)| piece.is_native) {
        return write_block(out, piece);
    }
    entry(out, &["{\"type\":\"tool_result\",\"tool_use_id\":", &literal(&outcome.id), ",\"content\":"]);
    let result = outcome.result().map(|(result, _)| result);
    match result {
        Some(result) => write_output(out, &result.output),
        None => out.push_str(INTERRUPTED),
    }
    if let Some(toolset) = &outcome.toolset {
        push(out, &[",\"toolset_name\":", toolset]);
    }
    out.push_str(if result.is_none_or(|result| result.failed) { ",\"is_error\":true}" } else { "}" });
}

fn write_output(out: &mut Out, output: &Output<'_>) {
    let Output::Pieces(pieces) = output else { return out.push_str(&output_text(output)) };
    out.push(b'[');
    pieces.iter().for_each(|piece| write_block(out, piece));
    out.push(b']');
}
