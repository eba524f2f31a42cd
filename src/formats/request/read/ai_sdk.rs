//! Reads parts of Vercel's AI SDK, both from a `ModelMessage`, which is sent to models, and from a
//! `UIMessage`, which user interfaces show.

use std::borrow::Cow;

use super::super::super::Format;
use super::super::block::{
    Answer, Block, Call, DENIED, Decision, Formats, Input, Kind, MessagePart, Output, Served, Thought,
};
use super::super::json::{Object, items, literal};
use super::media::{either, kind_of, named};

const FORMAT: Format = Format::AiSdk;

pub(super) fn piece<'a>(raw: &'a str, kind: &str, part: &Object<'a>) -> Option<MessagePart<'a>> {
    let piece = |block| Some(MessagePart::of(FORMAT, raw, block));
    match kind {
        "text" | "reasoning" if part.raw("text").is_some() => text_or_reasoning(raw, kind, part),
        "image" => piece(either(Kind::Image, part.text(&["image"])?, part.text(&["mediaType", "mimeType"]))),
        "file" => {
            let mime = part.text(&["mediaType", "mimeType"])?;
            let file = either(kind_of(&mime), part.text(&["data", "url"])?, Some(mime));
            let file = named(file, part.text(&["filename"]));
            // A `ModelMessage` has the content of a file in `data`, a `UIMessage` in `url`.
            let formats = if part.raw("data").is_some() { Formats::of(FORMAT) } else { Formats::NONE };
            Some(MessagePart { formats, ..MessagePart::of(FORMAT, raw, file) })
        }
        "tool-call" if part.is("providerExecuted", "true") => {
            piece(Block::Served(Served::Call(part.text(&["toolCallId"])?)))
        }
        "tool-call" => piece(Block::Call(call(kind, part))),
        "tool-result" => piece(Block::Answer(answer(part, part.any(&["output", "result"])))),
        "tool-approval-request" => {
            piece(Block::Permission { id: part.text(&["approvalId"])?, call: part.text(&["toolCallId"])? })
        }
        "tool-approval-response" => piece(Block::Permitted { id: part.text(&["approvalId"])? }),
        "step-start" => Some(MessagePart::made(Block::Step)),
        "tool-invocation" => Some(call_with_result(kind, &part.object(&["toolInvocation"])?)),
        "dynamic-tool" => Some(call_with_result(kind, part)),
        _ if kind.starts_with("tool-") => Some(call_with_result(kind, part)),
        _ => None,
    }
}

/// Reads a text or reasoning. Options for the vendor are in `providerMetadata` in a `UIMessage`, and must be
/// in `providerOptions` in a `ModelMessage`.
fn text_or_reasoning<'a>(raw: &'a str, kind: &str, part: &Object<'a>) -> Option<MessagePart<'a>> {
    let text = part.literal(&["text"])?;
    let options = part.any(&["providerOptions", "providerMetadata"]);
    let written = match (options, part.only(&["type", "text", "providerOptions"])) {
        (_, true) => Cow::Borrowed(raw),
        (None, _) => Cow::Owned(format!("{{\"type\":\"{kind}\",\"text\":{text}}}")),
        (Some(options), _) => {
            Cow::Owned(format!("{{\"type\":\"{kind}\",\"text\":{text},\"providerOptions\":{options}}}"))
        }
    };
    let sealed = options.is_some_and(|options| options.contains("\"signature\""));
    let block = match (kind, sealed) {
        ("text", _) => Block::Text(Cow::Borrowed(text)),
        (_, true) => Block::Thought(Thought::Sealed { is_blank: text == "\"\"" }),
        (_, false) => Block::Thought(Thought::Free),
    };
    Some(MessagePart { raw: written, plain: options.is_none(), ..MessagePart::of(FORMAT, raw, block) })
}

fn call<'a>(kind: &str, part: &Object<'a>) -> Call<'a> {
    let named = part.text(&["toolName"]);
    let name = named.unwrap_or_else(|| Cow::Owned(kind.trim_start_matches("tool-").to_owned()));
    let input = Input::Json(Cow::Borrowed(part.any(&["input", "args", "rawInput"]).unwrap_or("{}")));
    Call { id: part.text(&["toolCallId"]), name, input, strict: false, sent_id: Cow::Borrowed("") }
}

/// Reads a call from a `UIMessage`, where it is one part with its result.
fn call_with_result<'a>(kind: &str, part: &Object<'a>) -> MessagePart<'a> {
    let call = call(kind, part);
    let output = part.any(&["output", "result"]);
    let failed = part.literal(&["errorText"]);
    let denied = part.is("state", "\"output-denied\"").then_some(DENIED);
    let block = match (failed.or(denied), output) {
        (Some(text), _) => {
            let answer = Answer { failed: true, ..answer(part, Some(text)) };
            Block::Exchange(Box::new((call, answer)))
        }
        (None, Some(output)) => {
            let text = if output.starts_with('"') {
                Output::Text(Cow::Borrowed(output))
            } else {
                Output::Json(output)
            };
            Block::Exchange(Box::new((call, Answer { output: text, ..answer(part, None) })))
        }
        (None, None) if part.is("state", "\"input-streaming\"") => Block::Aside,
        (None, None) => match decision(part) {
            Some(decision) => Block::Decided(Box::new((call, decision))),
            None => Block::Call(call),
        },
    };
    MessagePart::made(block)
}

fn decision<'a>(call: &Object<'a>) -> Option<Decision<'a>> {
    let approval = call.object(&["approval"])?;
    let (id, approved) = (approval.text(&["id"])?, approval.raw("approved")?);
    let reason = approval.literal(&["reason"]).map(|why| format!(r#","reason":{why}"#)).unwrap_or_default();
    let head = r#""type":"tool-approval-response","approvalId":"#;
    Some(Decision {
        json: format!(r#"{{{head}{},"approved":{approved}{reason}}}"#, literal(&id)),
        id,
        is_denied: approved == "false",
    })
}

fn answer<'a>(part: &Object<'a>, output: Option<&'a str>) -> Answer<'a> {
    let (output, failed) = output.map_or((Output::Text(Cow::Borrowed("\"\"")), false), read_output);
    Answer { id: part.text(&["toolCallId"]), name: part.text(&["toolName"]), output, failed }
}

/// Reads `{"type": "text" | "json" | "error-text" | "error-json" | "execution-denied" | "content", "value"}`,
/// or any JSON, as older versions of the SDK have it. Also returns whether the call failed.
fn read_output(output: &str) -> (Output<'_>, bool) {
    let untyped =
        || if output.starts_with('"') { Output::Text(Cow::Borrowed(output)) } else { Output::Json(output) };
    let Some(object) = Object::read(output) else { return (untyped(), false) };
    let kind = object.text(&["type"]).unwrap_or_default();
    let output = match (&*kind, object.any(&["value", "reason"])) {
        ("text" | "error-text" | "execution-denied", Some(text)) if text.starts_with('"') => {
            Output::Text(Cow::Borrowed(text))
        }
        ("execution-denied", _) => Output::Text(Cow::Borrowed(DENIED)),
        ("json" | "error-json", Some(json)) => Output::Json(json),
        ("content", Some(list)) => Output::Pieces(items(list).map(content).collect()),
        _ => untyped(),
    };
    (output, kind.starts_with("error") || kind == "execution-denied")
}

/// Reads a part of a result: a `text`, or media, which have several names.
fn content(raw: &str) -> MessagePart<'_> {
    let part = Object::read(raw).unwrap_or_default();
    if let Some(text) = part.literal(&["text"]) {
        return MessagePart::made(Block::Text(Cow::Borrowed(text)));
    }
    let mime = part.text(&["mediaType"]);
    let kind = part.text(&["type"]).unwrap_or_default();
    let kind =
        if kind.starts_with("image") { Kind::Image } else { kind_of(mime.as_deref().unwrap_or_default()) };
    match part.text(&["data", "url"]) {
        Some(data) => MessagePart::made(named(either(kind, data, mime), part.text(&["filename"]))),
        None => MessagePart::made(Block::Text(Cow::Owned(literal(raw)))),
    }
}
