//! Writes requests for Vercel's AI SDK: `{system, messages}` with `ModelMessage`s, as `streamText` and
//! `generateText` take them.

use super::super::super::Format;
use super::super::arrange::{Arranged, Said, Turn};
use super::super::block::{Block, Body, DENIED, Kind, Media, MessagePart, Output};
use super::super::ids::tool_name;
use super::super::json::{is_blank, literal, member};
use super::super::out::Out;
use super::super::read::{Message, Speaker};
use super::super::round::CallOutcome;
use super::{
    ASSISTANT, INTERRUPTED, OPENING, USER, all_text, call_as_sent, entry, grouped, input_object, pieces,
    push, text_part, wrote_text,
};

const FORMAT: Format = Format::AiSdk;

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], arranged: &Arranged<'_>) {
    if !arranged.system.is_empty() {
        out.push_str("\"system\":");
        if !wrote_text(out, &arranged.system, false) {
            out.push_str(&all_text(pieces(&arranged.system)));
        }
        out.push(b',');
    }
    out.push_str("\"messages\":[");
    if arranged.turns.first().is_some_and(|turn| turn.speaker == Speaker::Assistant) {
        push(out, &["{\"role\":\"user\",\"content\":", OPENING, "}"]);
    }
    for group in grouped(&arranged.turns, false) {
        out.comma();
        match &group[0].said {
            Said::Results(results) => {
                out.push_str("{\"role\":\"tool\",\"content\":[");
                results.iter().for_each(|result| write_result(out, result));
                out.push_str("]}");
            }
            _ => write_message(out, messages, group),
        }
    }
    out.push(b']');
}

fn write_message(out: &mut Out, messages: &[Message<'_>], group: &[Turn<'_>]) {
    let assistant = group[0].speaker == Speaker::Assistant;
    out.push_str(if assistant { ASSISTANT } else { USER });
    let message = &messages[group[0].at];
    if !wrote_text(out, group, message.listed) {
        out.push(b'[');
        pieces(group).for_each(|piece| write_part(out, &piece, assistant));
        out.push(b']');
    }
    if !message.beside.is_empty()
        && let Some(options) = member(message.beside, "providerOptions").filter(|options| *options != "null")
    {
        push(out, &[",\"providerOptions\":", options]);
    }
    out.push(b'}');
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>, assistant: bool) {
    match (&piece.block, piece.native(FORMAT)) {
        (Block::Call(call), _) => match call_as_sent(piece, call, FORMAT) {
            Some(raw) if raw.contains("\"input\"") => entry(out, &[raw]),
            _ => {
                let (id, name) = (literal(&call.sent_id), literal(&tool_name(&call.name)));
                let head = ["{\"type\":\"tool-call\",\"toolCallId\":", &id, ",\"toolName\":", &name];
                entry(out, &head);
                push(out, &[",\"input\":", &input_object(&call.input), "}"]);
            }
        },
        // The assistant's media must be files, and a file needs a media type.
        (Block::Media(media), _) if assistant && media.mime.is_empty() => {
            text_part(out, &media.in_words());
        }
        (Block::Media(media), Some(raw)) if assistant && !raw.contains("\"file\"") => write_media(out, media),
        (_, Some(raw)) => entry(out, &[raw]),
        (Block::Text(text), None) => text_part(out, text),
        (Block::Media(media), None) => write_media(out, media),
        _ => {}
    }
}

fn write_media(out: &mut Out, media: &Media<'_>) {
    match media_part(media) {
        Some(part) => entry(out, &[&part]),
        None => text_part(out, &media.in_words()),
    }
}

pub(super) fn media_part(media: &Media<'_>) -> Option<String> {
    let (Body::Base64(content) | Body::Url(content)) = &media.body else { return None };
    let content = literal(content);
    if media.mime.is_empty() {
        return (media.kind == Kind::Image).then(|| format!(r#"{{"type":"image","image":{content}}}"#));
    }
    let name =
        media.name.as_ref().map(|name| format!(r#","filename":{}"#, literal(name))).unwrap_or_default();
    Some(format!(r#"{{"type":"file","mediaType":{},"data":{content}{name}}}"#, literal(&media.mime)))
}

fn write_result(out: &mut Out, result: &CallOutcome<'_>) {
    if let Some(permitted) = &result.permitted {
        out.comma();
        out.push_str(permitted);
        if result.answer.is_none() && result.runs {
            return;
        }
    }
    out.comma();
    let (id, name) = (literal(&result.id), literal(&tool_name(&result.name)));
    let head = ["{\"type\":\"tool-result\",\"toolCallId\":", &id, ",\"toolName\":", &name, ",\"output\":"];
    let Some((answer, raw)) = result.answer_in(FORMAT) else {
        push(out, &head);
        let is_denied =
            result.permitted.as_ref().is_some_and(|said| member(said, "approved") == Some("false"));
        let why = if is_denied { DENIED } else { INTERRUPTED };
        return push(out, &["{\"type\":\"error-text\",\"value\":", why, "}}"]);
    };
    match raw.filter(|raw| answer.id.as_ref() == Some(&result.id) && raw.contains("\"output\"")) {
        Some(raw) => out.push_str(raw),
        None => {
            push(out, &head);
            write_output(out, &answer.output, answer.failed);
            out.push(b'}');
        }
    }
}

fn write_output(out: &mut Out, output: &Output<'_>, failed: bool) {
    let kind = |kind: &str| if failed { format!("error-{kind}") } else { kind.to_owned() };
    match output {
        Output::Text(text) => push(out, &["{\"type\":\"", &kind("text"), "\",\"value\":", text, "}"]),
        Output::Json(json) => push(out, &["{\"type\":\"", &kind("json"), "\",\"value\":", json, "}"]),
        Output::Pieces(pieces) => {
            out.push_str("{\"type\":\"content\",\"value\":[");
            pieces.iter().for_each(|piece| write_content(out, piece));
            out.push_str("]}");
        }
    }
}

fn write_content(out: &mut Out, piece: &MessagePart<'_>) {
    match &piece.block {
        Block::Text(text) if is_blank(text) => {}
        Block::Text(text) => text_part(out, text),
        Block::Media(Media { mime, body: Body::Base64(data), .. }) if !mime.is_empty() => {
            let (mime, data) = (literal(mime), literal(data));
            entry(out, &["{\"type\":\"media\",\"data\":", &data, ",\"mediaType\":", &mime, "}"]);
        }
        Block::Media(media) => text_part(out, &media.in_words()),
        _ => {}
    }
}
