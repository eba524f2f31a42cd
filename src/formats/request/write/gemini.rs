//! Writes requests for Gemini: `{systemInstruction, contents}`. Results are paired with calls by order and by
//! the name of the tool.

use std::borrow::Cow;

use super::super::super::Format;
use super::super::arrange::{Arranged, Said, Turn};
use super::super::block::{Block, Body, Media, MessagePart};
use super::super::ids::tool_name;
use super::super::json::{Member, literal, members};
use super::super::out::{Out, push_without};
use super::super::read::Speaker;
use super::super::round::CallOutcome;
use super::{
    INTERRUPTED, OPENING, came_with, entry, grouped, input_object, output_text, pieces, push, untyped_text,
};

const FORMAT: Format = Format::Gemini;
/// The first call of each step must be signed. Google documents this signature for calls that another model
/// made.
const UNSIGNED: &str = ",\"thoughtSignature\":\"skip_thought_signature_validator\"}";

pub(super) fn write(out: &mut Out, arranged: &Arranged<'_>) {
    if !arranged.system.is_empty() {
        out.push_str("\"systemInstruction\":{\"parts\":[");
        pieces(&arranged.system).for_each(|piece| write_part(out, &piece));
        out.push_str("]},");
    }
    out.push_str("\"contents\":[");
    if arranged.turns.first().is_some_and(|turn| turn.speaker == Speaker::Assistant) {
        push(out, &["{\"role\":\"user\",\"parts\":[{\"text\":", OPENING, "}]}"]);
    }
    let mut with_results = false;
    let mut groups = grouped(&arranged.turns, true).peekable();
    while let Some(group) = groups.next() {
        if !with_results {
            out.comma();
            let assistant = group[0].speaker == Speaker::Assistant;
            out.push_str(if assistant {
                r#"{"role":"model","parts":["#
            } else {
                r#"{"role":"user","parts":["#
            });
        }
        with_results = match &group[0].said {
            Said::Results(results) => {
                write_results(out, results);
                came_with(results, groups.peek().map(|group| &group[0]))
            }
            Said::Text(text) if group.len() == 1 => {
                untyped_text(out, text);
                false
            }
            _ => {
                write_parts(out, group);
                false
            }
        };
        out.push_str(if with_results { "" } else { "]}" });
    }
    out.push(b']');
}

fn write_parts(out: &mut Out, group: &[Turn<'_>]) {
    let mut first = true;
    for piece in pieces(group) {
        let Block::Call(call) = &piece.block else {
            write_part(out, &piece);
            continue;
        };
        match piece.native(FORMAT) {
            Some(raw) => copy_part(out, raw),
            None => {
                let (name, input) = (literal(&tool_name(&call.name)), input_object(&call.input));
                entry(out, &["{\"functionCall\":{\"name\":", &name, ",\"args\":", &input, "}}"]);
            }
        }
        if first && !is_signed(&piece) {
            out.pop();
            out.push_str(UNSIGNED);
        }
        first = false;
    }
}

/// Copies a part without the `type` that was added to store it, and without the `null` members that the SDK
/// writes.
fn copy_part(out: &mut Out, raw: &str) {
    out.comma();
    push_without(out, raw, |key, value| key == "type" || value == "null");
}

fn is_signed(piece: &MessagePart<'_>) -> bool {
    let signs = |member: Member<'_>| {
        matches!(&*member.name, "thoughtSignature" | "thought_signature") && member.value != "null"
    };
    piece.native(FORMAT).is_some_and(|part| members(part).any(signs))
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>) {
    match (&piece.block, piece.native(FORMAT)) {
        (_, Some(raw)) => copy_part(out, raw),
        (Block::Text(text), None) => untyped_text(out, text.as_bytes()),
        (Block::Media(media), None) => entry(out, &[&media_part(media)]),
        _ => {}
    }
}

fn media_part(media: &Media<'_>) -> String {
    attached(media).unwrap_or_else(|| format!("{{\"text\":{}}}", media.in_words()))
}

pub(super) fn attached(media: &Media<'_>) -> Option<String> {
    let mime = literal(&media.mime);
    Some(match &media.body {
        Body::Base64(data) if !media.mime.is_empty() => {
            format!("{{\"inlineData\":{{\"mimeType\":{mime},\"data\":{}}}}}", literal(data))
        }
        Body::Url(url) if media.mime.is_empty() => {
            format!("{{\"fileData\":{{\"fileUri\":{}}}}}", literal(url))
        }
        Body::Url(url) => format!("{{\"fileData\":{{\"fileUri\":{},\"mimeType\":{mime}}}}}", literal(url)),
        _ => return None,
    })
}

/// Writes all results of a round, and after them the media that they contain.
fn write_results(out: &mut Out, results: &[CallOutcome<'_>]) {
    let mut shown = Vec::new();
    for result in results {
        let answer = result.answer_in(FORMAT);
        // Copied only if its call is copied too, because both must have the same id.
        if let Some((answer, Some(raw))) = answer
            && result.native
            && answer.name.as_ref() == Some(&result.name)
        {
            copy_part(out, raw);
            continue;
        }
        entry(out, &["{\"functionResponse\":{"]);
        if result.native && result.known_as != result.name {
            push(out, &["\"id\":", &literal(&result.known_as), ","]);
        }
        let name = if result.native { Cow::Borrowed(&*result.name) } else { tool_name(&result.name) };
        push(out, &["\"name\":", &literal(&name), ",\"response\":{"]);
        match answer {
            Some((answer, _)) => {
                let (text, media) = output_text(&answer.output);
                shown.extend(media.into_iter().map(media_part));
                push(out, &[if answer.failed { "\"error\":" } else { "\"output\":" }, &text]);
            }
            None => push(out, &["\"error\":", INTERRUPTED]),
        }
        out.push_str("}}}");
    }
    for part in shown {
        push(out, &[",", &part]);
    }
}
