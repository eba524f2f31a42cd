//! Writes requests for Gemini: `{systemInstruction, contents}`. Results are paired with calls by order and by
//! the name of the tool.

use crate::json::fields::literal;
use crate::json::fields_of;
use crate::request::arrange::{Arranged, Seam, Turn, TurnContent};
use crate::request::block::{Block, MessagePart, Output};
use crate::request::media::{Body, Kind, Media};
use crate::request::out::Out;
use crate::request::read::{Message, Speaker};
use crate::request::round::CallOutcome;
use crate::request::write::{
    INTERRUPTED, Join, NO_REPLY, OPENING, UNSIGNED, call_values, copy_untyped, end, entry, grouped,
    needs_opening, output_text, pieces, push, results, untyped_text, write_location,
};

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    if !arranged.system.is_empty() {
        out.push_str("\"systemInstruction\":{\"parts\":[");
        write_parts(out, &arranged.system);
        out.push_str("]},");
    }
    out.push_str("\"contents\":[");
    if needs_opening(&arranged.turns) {
        push(out, &["{\"role\":\"user\",\"parts\":[{\"text\":", OPENING, "}]}"]);
    }
    for group in grouped(&arranged.turns, Join::Replies) {
        out.start(group[0].at);
        if group[0].seam == Seam::AfterReply {
            entry(out, &[r#"{"role":"model","parts":[{"text":"#, NO_REPLY, "}]}"]);
        }
        let is_model = group[0].speaker == Speaker::Assistant;
        entry(out, &[if is_model { r#"{"role":"model","parts":["# } else { r#"{"role":"user","parts":["# }]);
        if let [Turn { content: TurnContent::Text(text), .. }] = group {
            untyped_text(out, text);
        } else {
            write_results(out, results(group));
            write_parts(out, group);
        }
        out.push(b']');
        end(out, messages, group);
    }
    out.push(b']');
}

fn write_parts(out: &mut Out, turns: &[Turn<'_>]) {
    let mut is_first_call = true;
    for piece in pieces(turns) {
        write_part(out, &piece);
        let Block::Call(call) = &piece.block else { continue };
        let is_signed =
            || piece.native().is_some_and(|raw| fields_of(raw).any(|field| field.name.ends_with("ignature")));
        if let Some(signature) = call.signature.or((is_first_call && !is_signed()).then_some(UNSIGNED)) {
            out.pop();
            push(out, &[",\"thoughtSignature\":", signature, "}"]);
        }
        is_first_call = false;
    }
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>) {
    match &piece.block {
        _ if piece.is_native => copy_untyped(out, &piece.raw),
        Block::Text(text) => untyped_text(out, text.as_bytes()),
        Block::Media(media) => write_media(out, media),
        Block::Call(call) => {
            let (_, name, input) = call_values(call);
            entry(out, &["{\"functionCall\":{\"name\":", &name, ",\"args\":", input, "}}"]);
        }
        _ => {}
    }
}

fn write_media(out: &mut Out, media: &Media<'_>) {
    let (kind, field) =
        if matches!(media.body, Body::Url(_)) { ("fileData", "fileUri") } else { ("inlineData", "data") };
    // Gemini requires a media type for every link. If the type is unknown, guess the most common one of its
    // kind.
    let mime = match media.kind {
        _ if !media.mime.is_empty() => &media.mime,
        Kind::Image => "image/jpeg",
        Kind::Document => "application/pdf",
        Kind::Audio => "audio/mpeg",
        Kind::Video => "video/mp4",
    };
    entry(out, &["{\"", kind, "\":{\"mimeType\":\"", mime, "\",\"", field, "\":"]);
    write_location(out, media, false);
    out.push_str("}}");
}

/// Writes all results of a round, and after them the media that they contain.
fn write_results(out: &mut Out, results: &[CallOutcome<'_>]) {
    let mut attached = Vec::new();
    for outcome in results {
        let result = outcome.result();
        if let Some((_, Some(raw))) = result.filter(|(result, _)| !result.is_edited) {
            copy_untyped(out, raw);
            continue;
        }
        entry(out, &["{\"functionResponse\":{"]);
        if outcome.native && !outcome.id.is_empty() {
            push(out, &["\"id\":", &literal(&outcome.id), ","]);
        }
        push(out, &["\"name\":", &literal(&outcome.name), ",\"response\":{"]);
        match result {
            Some((result, _)) => {
                push(
                    out,
                    &[if result.failed { "\"error\":" } else { "\"output\":" }, &output_text(&result.output)],
                );
                if let Output::Pieces(pieces) = &result.output {
                    attached.extend(pieces.iter().filter(|piece| matches!(piece.block, Block::Media(_))));
                }
            }
            None => push(out, &["\"error\":", INTERRUPTED]),
        }
        out.push_str("}}}");
    }
    attached.into_iter().for_each(|piece| write_part(out, piece));
}
