//! Reads parts of Gemini in both spellings: `functionCall` as in its documentation, and `function_call` as in
//! Python.

use std::borrow::Cow;

use super::super::super::Format;
use super::super::block::{Answer, Block, Body, Call, Input, Media, MessagePart, Output, Served, Thought};
use super::super::json::Object;
use super::media::{kind_of, linked, named};

pub(super) fn piece<'a>(raw: &'a str, kind: &str, part: &Object<'a>) -> Option<MessagePart<'a>> {
    Some(MessagePart::of(Format::Gemini, raw, block(kind, part)?))
}

fn block<'a>(kind: &str, part: &Object<'a>) -> Option<Block<'a>> {
    Some(match kind {
        "thought" => Block::Thought(Thought::Free),
        "text" if part.is("thought", "true") => Block::Thought(Thought::Free),
        "text" if part.any(&["thoughtSignature", "thought_signature"]).is_some() => {
            Block::Text(Cow::Borrowed(part.literal(&["text"])?))
        }
        "inlineData" | "inline_data" => {
            let data = part.object(&["inlineData", "inline_data"])?;
            let mime = data.text(&["mimeType", "mime_type"]).unwrap_or_default();
            let body = Body::Base64(standard_base64(data.text(&["data"])?));
            let media = Block::Media(Media { kind: kind_of(&mime), mime, name: None, body });
            named(media, data.text(&["displayName", "display_name"]))
        }
        "fileData" | "file_data" => {
            let file = part.object(&["fileData", "file_data"])?;
            let mime = file.text(&["mimeType", "mime_type"]).unwrap_or_default();
            linked(kind_of(&mime), file.text(&["fileUri", "file_uri"])?, Some(mime))
        }
        "functionCall" | "function_call" => {
            let call = part.object(&["functionCall", "function_call"])?;
            Block::Call(Call {
                id: call.text(&["id"]),
                name: call.text(&["name"])?,
                input: Input::Json(Cow::Borrowed(call.raw("args").unwrap_or("{}"))),
                strict: false,
                sent_id: Cow::Borrowed(""),
            })
        }
        "functionResponse" | "function_response" => {
            let answer = part.object(&["functionResponse", "function_response"])?;
            let output = answer.raw("response").map_or(Output::Text(Cow::Borrowed("\"\"")), output);
            let (id, name) = (answer.text(&["id"]), answer.text(&["name"]));
            let failed = answer.object(&["response"]).is_some_and(|said| said.raw("error").is_some());
            Block::Answer(Answer { id, name, output, failed })
        }
        "executableCode" | "executable_code" | "codeExecutionResult" | "code_execution_result" => {
            Block::Served(Served::Whole)
        }
        _ => return None,
    })
}

/// Google's Python SDK writes base64 in the alphabet for URLs. Other vendors take only the standard one.
fn standard_base64(data: Cow<'_, str>) -> Cow<'_, str> {
    match memchr::memchr2(b'-', b'_', data.as_bytes()) {
        Some(_) => Cow::Owned(data.replace('-', "+").replace('_', "/")),
        None => data,
    }
}

/// Reads a result, which is an object. If it only contains one text, that text is the result.
fn output(response: &str) -> Output<'_> {
    let text = Object::read(response).filter(|said| said.iter().count() == 1);
    match text.and_then(|said| said.literal(&["result", "output", "error"])) {
        Some(text) => Output::Text(Cow::Borrowed(text)),
        None => Output::Json(response),
    }
}
