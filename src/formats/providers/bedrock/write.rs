//! Writes requests for Bedrock Converse: `{system, messages}`. User and assistant alternate. Each block is an
//! object with one field, whose name is the kind.

use std::slice;

use crate::json::fields::{is_blank, json_as_text, literal};
use crate::request::arrange::{Arranged, Seam, Turn, TurnContent};
use crate::request::block::{Block, MessagePart, Output};
use crate::request::media::{Body, Kind, Media};
use crate::request::out::Out;
use crate::request::read::{Message, Speaker};
use crate::request::round::CallOutcome;
use crate::request::write::{
    INTERRUPTED, NO_OUTPUT, NO_REPLY, OPENING, begin, call_values, copy_untyped, end, entry, native_result,
    needs_opening, pieces, push, untyped_text, write_location,
};

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    if !arranged.system.is_empty() {
        out.push_str("\"system\":[");
        pieces(&arranged.system).for_each(|piece| write_block(out, &piece));
        out.push_str("],");
    }
    out.push_str("\"messages\":[");
    if needs_opening(&arranged.turns) {
        push(out, &["{\"role\":\"user\",\"content\":[{\"text\":", OPENING, "}]}"]);
    }
    let role = |turn: &Turn<'_>| if turn.speaker == Speaker::Tool { Speaker::User } else { turn.speaker };
    for group in arranged.turns.chunk_by(|one, next| role(one) == role(next) && next.seam != Seam::AfterReply)
    {
        out.start(group[0].at);
        if group[0].seam == Seam::AfterReply {
            entry(out, &[r#"{"role":"assistant","content":[{"text":"#, NO_REPLY, "}]}"]);
        }
        begin(out, role(&group[0]), false);
        out.push(b'[');
        group.iter().for_each(|turn| write_turn(out, turn));
        out.push(b']');
        end(out, messages, group);
    }
    out.push(b']');
}

fn write_turn(out: &mut Out, turn: &Turn<'_>) {
    let mut document = false;
    let mut text = false;
    match &turn.content {
        TurnContent::Results(results) => results.iter().for_each(|outcome| write_result(out, outcome)),
        TurnContent::Text(text) => untyped_text(out, text),
        TurnContent::Pieces(_) => pieces(slice::from_ref(turn)).for_each(|piece| {
            document |= matches!(&piece.block, Block::Media(media) if media.kind == Kind::Document);
            text |= matches!(&piece.block, Block::Text(_));
            write_block(out, &piece);
        }),
    }
    // Bedrock rejects a document without a text.
    if document && !text {
        out.push_str(",{\"text\":\"(see the document)\"}");
    }
}

fn write_block(out: &mut Out, piece: &MessagePart<'_>) {
    match &piece.block {
        _ if piece.is_native => copy_untyped(out, &piece.raw),
        Block::Text(text) => untyped_text(out, text.as_bytes()),
        Block::Media(media) => write_media(out, media),
        Block::Call(call) => {
            let (id, name, input) = call_values(call);
            entry(
                out,
                &["{\"toolUse\":{\"toolUseId\":", &id, ",\"name\":", &name, ",\"input\":", input, "}}"],
            );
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
    entry(out, &["{\"", kind, "\":{\"format\":\"", media.extension().unwrap_or_default(), "\""]);
    if let (Kind::Document, Some(name)) = (media.kind, &media.name) {
        push(out, &[",\"name\":", &literal(name)]);
    }
    let is_link = matches!(media.body, Body::Url(_));
    out.push_str(if is_link { r#","source":{"s3Location":{"uri":"# } else { r#","source":{"bytes":"# });
    write_location(out, media, false);
    out.push_str(if is_link { "}}}}" } else { "}}}" });
}

fn write_result(out: &mut Out, outcome: &CallOutcome<'_>) {
    let result = outcome.result();
    if let Some((result, Some(raw))) = result {
        let json = native_result(out, result, raw, &["toolResult", "content"], |out| {
            write_output(out, &result.output)
        });
        return copy_untyped(out, &json);
    }
    entry(out, &["{\"toolResult\":{\"toolUseId\":", &literal(&outcome.id), ",\"content\":"]);
    write_output(out, result.map_or(&Output::of(INTERRUPTED), |(result, _)| &result.output));
    let failed = result.is_none_or(|(result, _)| result.failed);
    out.push_str(if failed { ",\"status\":\"error\"}}" } else { "}}" });
}

fn write_output(out: &mut Out, output: &Output<'_>) {
    out.push(b'[');
    match output {
        Output::Text(text) if !is_blank(text) => untyped_text(out, text.as_bytes()),
        Output::Json(json) if json.starts_with('{') => push(out, &["{\"json\":", json, "}"]),
        Output::Json(json) => untyped_text(out, json_as_text(json).as_bytes()),
        Output::Pieces(pieces) if !pieces.is_empty() => {
            pieces.iter().for_each(|piece| write_block(out, piece))
        }
        _ => untyped_text(out, NO_OUTPUT.as_bytes()),
    }
    out.push(b']');
}
