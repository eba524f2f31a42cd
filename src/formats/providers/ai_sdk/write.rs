//! Writes requests for version 7 of Vercel's AI SDK: `{system, messages}` with `ModelMessage`s, as
//! `streamText` and `generateText` take them.

use std::slice;

use crate::json::fields::literal;
use crate::json::get_field;
use crate::request::arrange::{Arranged, Turn, TurnContent};
use crate::request::block::{Block, DENIED, MessagePart, Output};
use crate::request::media::{Body, Kind, Media};
use crate::request::out::Out;
use crate::request::read::{Message, Speaker};
use crate::request::round::CallOutcome;
use crate::request::write::{
    INTERRUPTED, Join, OPENING, all_text, begin, call_values, end, entry, grouped, native_result,
    needs_opening, pieces, push, start, text_part, write_location, wrote_text,
};

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    if !arranged.system.is_empty() {
        out.push_str("\"system\":");
        write_system(out, messages, &arranged.system);
        out.push(b',');
    }
    out.push_str("\"messages\":[");
    if needs_opening(&arranged.turns) {
        push(out, &["{\"role\":\"user\",\"content\":", OPENING, "}"]);
    }
    let mut groups = grouped(&arranged.turns, Join::OpenReplies).peekable();
    while let Some(group) = groups.next() {
        start(out, &group[0]);
        if let TurnContent::Results(results) = &group[0].content {
            entry(out, &["{\"role\":\"tool\",\"content\":["]);
            results.iter().for_each(|outcome| write_result(out, outcome));
            // Unknown parts of a `tool` message stay in it.
            let belongs = |next: &&[Turn<'_>]| {
                messages[next[0].at].speaker == Speaker::Tool
                    && pieces(next).all(|piece| matches!(piece.block, Block::Opaque))
            };
            pieces(groups.next_if(belongs).unwrap_or_default()).for_each(|piece| write_part(out, &piece));
            out.push(b']');
        } else {
            begin(out, group[0].speaker, false);
            if !wrote_text(out, group, messages[group[0].at].listed) {
                out.push(b'[');
                pieces(group).for_each(|piece| write_part(out, &piece));
                out.push(b']');
            }
        }
        end(out, messages, group);
    }
    out.push(b']');
}

/// The system prompt is a text, or a list of messages if one has options such as a cache breakpoint.
fn write_system(out: &mut Out, messages: &[Message<'_>], turns: &[Turn<'_>]) {
    // A `UIMessage` has the options in its texts.
    let options = |turn: &Turn<'_>| {
        pieces(slice::from_ref(turn))
            .filter_map(|piece| Some(get_field(piece.native()?, "providerOptions")?.to_owned()))
            .last()
    };
    if turns.iter().all(|turn| messages[turn.at].fields.is_empty() && options(turn).is_none()) {
        if !wrote_text(out, turns, false) {
            out.push_str(&all_text(pieces(turns)));
        }
        return;
    }
    out.push(b'[');
    for turn in turns {
        begin(out, Speaker::System, false);
        out.push_str(&all_text(pieces(slice::from_ref(turn))));
        if let Some(options) =
            options(turn).filter(|_| get_field(&messages[turn.at].fields, "providerOptions").is_none())
        {
            push(out, &[",\"providerOptions\":", &options]);
        }
        end(out, messages, slice::from_ref(turn));
    }
    out.push(b']');
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>) {
    match &piece.block {
        _ if piece.is_native => entry(out, &[&piece.raw]),
        Block::Text(text) => text_part(out, text),
        Block::Media(media) => write_media(out, media, "file", "data"),
        Block::Call(call) => {
            let (id, name, input) = call_values(call);
            entry(
                out,
                &[
                    "{\"type\":\"tool-call\",\"toolCallId\":",
                    &id,
                    ",\"toolName\":",
                    &name,
                    ",\"input\":",
                    input,
                ],
            );
            if let Some(signature) = call.signature {
                push(out, &[r#","providerOptions":{"google":{"thoughtSignature":"#, signature, "}}"]);
            }
            out.push(b'}');
        }
        _ => {}
    }
}

/// Writes media as a part of this type, which has the content in `field`.
fn write_media(out: &mut Out, media: &Media<'_>, kind: &str, field: &str) {
    // A top-level type such as `image` is enough, since the SDK detects the exact type.
    let mime = match media.kind {
        _ if !media.mime.is_empty() => &media.mime,
        Kind::Image => "image",
        Kind::Audio => "audio",
        Kind::Video => "video",
        Kind::Document => "application/pdf",
    };
    entry(out, &["{\"type\":\"", kind, "\",\"mediaType\":\"", mime, "\",\"", field, "\":"]);
    write_location(out, media, false);
    if let Some(name) = &media.name {
        push(out, &[",\"filename\":", &literal(name)]);
    }
    out.push(b'}');
}

fn write_result(out: &mut Out, outcome: &CallOutcome<'_>) {
    if let Some(permitted) = &outcome.permitted {
        entry(out, &[permitted]);
        if outcome.result.is_none() && outcome.runs {
            return;
        }
    }
    let result = outcome.result();
    if let Some((result, Some(raw))) = result {
        let json = native_result(out, result, raw, &["output"], |out| {
            write_output(out, &result.output, result.failed)
        });
        return entry(out, &[&json]);
    }
    let id = literal(&outcome.id);
    let name = literal(&outcome.name);
    entry(out, &["{\"type\":\"tool-result\",\"toolCallId\":", &id, ",\"toolName\":", &name, ",\"output\":"]);
    let is_denied =
        outcome.permitted.as_ref().is_some_and(|approval| get_field(approval, "approved") == Some("false"));
    match result {
        Some((result, _)) => write_output(out, &result.output, result.failed),
        None => write_output(out, &Output::of(if is_denied { DENIED } else { INTERRUPTED }), true),
    }
    out.push(b'}');
}

fn write_output(out: &mut Out, output: &Output<'_>, failed: bool) {
    let head = if failed { "{\"type\":\"error-" } else { "{\"type\":\"" };
    match output {
        Output::Text(text) => push(out, &[head, "text\",\"value\":", text, "}"]),
        Output::Json(json) => push(out, &[head, "json\",\"value\":", json, "}"]),
        Output::Pieces(pieces) => {
            out.push_str("{\"type\":\"content\",\"value\":[");
            pieces.iter().for_each(|piece| write_content(out, piece));
            out.push_str("]}");
        }
    }
}

fn write_content(out: &mut Out, piece: &MessagePart<'_>) {
    let media = match &piece.block {
        Block::Media(media) if !piece.is_native => media,
        _ => return write_part(out, piece),
    };
    match (media.kind, &media.body) {
        (Kind::Image, Body::Url(_)) => write_media(out, media, "image-url", "url"),
        (_, Body::Url(_)) => write_media(out, media, "file-url", "url"),
        (Kind::Image, _) => write_media(out, media, "image-data", "data"),
        _ => write_media(out, media, "file-data", "data"),
    }
}
