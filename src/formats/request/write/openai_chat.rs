//! Writes requests for OpenAI Chat Completions: `{messages}`. Calls are beside the content, and each result
//! is a message of its own.

use std::slice;

use super::super::super::Format;
use super::super::arrange::{Said, Turn};
use super::super::block::{Block, Body, Input, Kind, Media, MessagePart, Output};
use super::super::ids::tool_name;
use super::super::json::{is_blank, literal};
use super::super::out::Out;
use super::super::read::{Message, Speaker};
use super::super::round::CallOutcome;
use super::{
    INTERRUPTED, call_as_sent, entry, grouped, head, input_text, output_text, pieces, plain_text, push,
    text_part, write_beside, wrote_text,
};

const FORMAT: Format = Format::OpenaiChat;

/// Members that a message may have beside its role and content. Those after `audio` are for other servers
/// with the same API, which need them back.
const BESIDE: [&str; 8] = [
    "name",
    "refusal",
    "annotations",
    "audio",
    "reasoning_content",
    "reasoning",
    "reasoning_details",
    "extra_content",
];

pub(super) fn write(out: &mut Out, messages: &[Message<'_>], turns: &[Turn<'_>]) {
    out.push_str("\"messages\":[");
    for group in grouped(turns, false) {
        match &group[0].said {
            Said::Results(results) => write_results(out, results),
            _ => write_message(out, messages, group),
        }
    }
    out.push(b']');
}

fn write_message(out: &mut Out, messages: &[Message<'_>], group: &[Turn<'_>]) {
    let message = &messages[group[0].at];
    let assistant = group[0].speaker == Speaker::Assistant;
    out.comma();
    out.push_str(head(group[0].speaker, message));
    if !wrote_text(out, group, message.listed) {
        write_content(out, message, group, assistant);
    }
    if group.iter().all(|turn| turn.at == group[0].at) {
        write_beside(out, message, |name, _| BESIDE.contains(&name));
    }
    out.push(b'}');
}

fn write_content(out: &mut Out, message: &Message<'_>, group: &[Turn<'_>], assistant: bool) {
    let content = || pieces(group).filter(|piece| !matches!(piece.block, Block::Call(_)));
    let only = content().next().filter(|_| !message.listed && content().nth(1).is_none());
    if let Some(text) = only.as_ref().and_then(|piece| plain_text(slice::from_ref(piece))) {
        out.push_str(text);
    } else if content().next().is_some() {
        out.push(b'[');
        content().for_each(|piece| write_part(out, &piece, assistant));
        out.push(b']');
    } else if message.begins_empty {
        // Some servers send an empty text beside calls, in place of `null`.
        out.push_str("\"\"");
    } else {
        out.push_str("null");
    }
    if pieces(group).any(|piece| matches!(piece.block, Block::Call(_))) {
        out.push_str(",\"tool_calls\":[");
        pieces(group).for_each(|piece| write_call(out, &piece));
        out.push(b']');
    }
}

fn write_call(out: &mut Out, piece: &MessagePart<'_>) {
    let Block::Call(call) = &piece.block else { return };
    // The SDK's `parse` adds a member that the API does not know.
    if let Some(raw) = call_as_sent(piece, call, FORMAT).filter(|raw| !raw.contains("\"parsed_arguments\"")) {
        return entry(out, &[raw]);
    }
    let (id, name) = (literal(&call.sent_id), literal(&tool_name(&call.name)));
    entry(out, &["{\"id\":", &id]);
    match call.input {
        Input::Free(text) => {
            push(out, &[",\"type\":\"custom\",\"custom\":{\"name\":", &name, ",\"input\":", text, "}}"]);
        }
        _ => {
            push(out, &[",\"type\":\"function\",\"function\":{\"name\":", &name]);
            push(out, &[",\"arguments\":", &input_text(&call.input), "}}"]);
        }
    }
}

fn write_part(out: &mut Out, piece: &MessagePart<'_>, assistant: bool) {
    match (&piece.block, piece.native(FORMAT)) {
        (Block::Text(_), Some(raw)) => entry(out, &[raw]),
        (Block::Text(text), None) => text_part(out, text),
        (Block::Media(_), Some(raw)) if !assistant => entry(out, &[raw]),
        (Block::Media(media), _) => match media_part(media).filter(|_| !assistant) {
            Some(part) => entry(out, &[&part]),
            None => text_part(out, &media.in_words()),
        },
        _ => {}
    }
}

/// Media as a part of a user's message. Pictures may be URLs or content, PDFs and recordings only content.
pub(super) fn media_part(media: &Media<'_>) -> Option<String> {
    match (media.kind, &media.body) {
        (Kind::Image, _) => {
            let url = literal(&media.url()?);
            Some(format!("{{\"type\":\"image_url\",\"image_url\":{{\"url\":{url}}}}}"))
        }
        (Kind::Document, Body::Base64(_)) if media.mime == "application/pdf" => {
            let (data, name) = (literal(&media.url()?), literal(media.name.as_deref().unwrap_or("file.pdf")));
            Some(format!("{{\"type\":\"file\",\"file\":{{\"filename\":{name},\"file_data\":{data}}}}}"))
        }
        (Kind::Audio, Body::Base64(data)) => {
            let format = match &*media.mime {
                "audio/wav" | "audio/x-wav" | "audio/wave" => "wav",
                "audio/mp3" | "audio/mpeg" => "mp3",
                _ => return None,
            };
            let data = literal(data);
            Some(format!(
                "{{\"type\":\"input_audio\",\"input_audio\":{{\"data\":{data},\"format\":\"{format}\"}}}}"
            ))
        }
        _ => None,
    }
}

/// Results can only contain text. Their media follow in a message of the user.
fn write_results(out: &mut Out, results: &[CallOutcome<'_>]) {
    let mut shown = Out::default();
    for result in results {
        out.comma();
        push(out, &["{\"role\":\"tool\",\"tool_call_id\":", &literal(&result.id), ",\"content\":"]);
        match result.answer_in(FORMAT) {
            Some((answer, _)) => write_output(out, &answer.output, &mut shown, &result.name),
            None => out.push_str(INTERRUPTED),
        }
        out.push(b'}');
    }
    if !shown.is_empty() {
        out.push_str(",{\"role\":\"user\",\"content\":[");
        out.append(&shown);
        out.push_str("]}");
    }
}

fn write_output(out: &mut Out, output: &Output<'_>, shown: &mut Out, tool: &str) {
    let (text, media) = output_text(output);
    let parts = match output {
        Output::Pieces(pieces) if media.is_empty() && !pieces.is_empty() => pieces.as_slice(),
        _ => &[],
    };
    if parts.is_empty() {
        let empty = is_blank(&text) && !media.is_empty();
        out.push_str(if empty { "\"The result is shown below.\"" } else { &text });
    } else {
        out.push(b'[');
        parts.iter().for_each(|piece| write_part(out, piece, true));
        out.push(b']');
    }
    for media in media {
        if shown.is_empty() {
            let heading = literal(&format!("[result of {tool}]"));
            push(shown, &["{\"type\":\"text\",\"text\":", &heading, "}"]);
        }
        let described = || format!("{{\"type\":\"text\",\"text\":{}}}", media.in_words());
        push(shown, &[",", &media_part(media).unwrap_or_else(described)]);
    }
}
