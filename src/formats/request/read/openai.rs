//! Reads parts of OpenAI Chat Completions, and items of OpenAI Responses with their parts.

use std::borrow::Cow;

use super::super::super::Format;
use super::super::block::{Answer, Block, Call, Formats, Input, Kind, MessagePart, Output, Served, Thought};
use super::super::json::{Object, items};
use super::media::{either, linked, named, stored};

const CHAT: Format = Format::OpenaiChat;
const RESPONSES: Format = Format::OpenaiResponses;

pub(super) fn piece<'a>(raw: &'a str, kind: &str, part: &Object<'a>) -> Option<MessagePart<'a>> {
    if let Some(block) = chat(kind, part) {
        return Some(MessagePart::of(CHAT, raw, block));
    }
    if kind == "text" && part.raw("prompt_cache_breakpoint").is_some() {
        return Some(MessagePart::of(CHAT, raw, Block::Text(Cow::Borrowed(part.literal(&["text"])?))));
    }
    if kind == "refusal" {
        let text = Block::Text(Cow::Borrowed(part.literal(&["refusal"])?));
        let formats = Formats::of(CHAT).and(RESPONSES);
        return Some(MessagePart { formats, ..MessagePart::of(CHAT, raw, text) });
    }
    let block = content(kind, part).or_else(|| item(kind, part))?;
    if kind == "computer_screenshot" {
        return Some(MessagePart::made(block));
    }
    Some(MessagePart::of(RESPONSES, raw, block))
}

fn chat<'a>(kind: &str, part: &Object<'a>) -> Option<Block<'a>> {
    Some(match kind {
        "image_url" => linked(Kind::Image, part.object(&["image_url"])?.text(&["url"])?, None),
        "input_audio" => {
            let audio = part.object(&["input_audio"])?;
            let mime = format!("audio/{}", audio.text(&["format"]).unwrap_or(Cow::Borrowed("wav")));
            either(Kind::Audio, audio.text(&["data"])?, Some(Cow::Owned(mime)))
        }
        "file" => {
            let file = part.object(&["file"])?;
            file_of(&file).unwrap_or_else(|| stored(Kind::Document))
        }
        "function" => {
            let function = part.object(&["function"])?;
            call(part.text(&["id"]), &function, encoded(&function))
        }
        "custom" => {
            let custom = part.object(&["custom"])?;
            call(part.text(&["id"]), &custom, Input::Free(custom.literal(&["input"]).unwrap_or("\"\"")))
        }
        _ => return None,
    })
}

/// `file_data` is either base64 or a `data:` URL.
fn file_of<'a>(file: &Object<'a>) -> Option<Block<'a>> {
    let pdf = Some(Cow::Borrowed("application/pdf"));
    let block = either(Kind::Document, file.text(&["file_data", "file_url"])?, pdf);
    Some(named(block, file.text(&["filename"])))
}

/// Reads the parts of messages in Responses.
fn content<'a>(kind: &str, part: &Object<'a>) -> Option<Block<'a>> {
    Some(match kind {
        "input_text" | "output_text" => Block::Text(Cow::Borrowed(part.literal(&["text"])?)),
        "input_image" | "computer_screenshot" => match part.text(&["image_url"]) {
            Some(url) => linked(Kind::Image, url, None),
            None => stored(Kind::Image),
        },
        "input_file" => file_of(part).unwrap_or_else(|| stored(Kind::Document)),
        _ => return None,
    })
}

fn item<'a>(kind: &str, part: &Object<'a>) -> Option<Block<'a>> {
    let call_id = || part.text(&["call_id"]);
    Some(match kind {
        "reasoning" if part.raw("summary").is_some() || part.raw("encrypted_content").is_some() => {
            // Without its encrypted content, it is only a reference to what the vendor has stored. With
            // `store: false` that is nothing, and the vendor refuses the request.
            let is_whole = part.raw("encrypted_content").is_some();
            Block::Thought(if is_whole { Thought::Leading } else { Thought::Lost })
        }
        "function_call" if part.literal(&["name"]).is_some() => call(call_id(), part, encoded(part)),
        "custom_tool_call" => call(call_id(), part, Input::Free(part.literal(&["input"]).unwrap_or("\"\""))),
        "tool_search_call" | "tool_search_output" if call_id().is_none() => Block::Served(Served::Whole),
        "computer_call" | "local_shell_call" | "shell_call" | "apply_patch_call" | "tool_search_call" => {
            let Block::Call(call) = call(call_id(), part, action(part)) else { return None };
            let name = Cow::Owned(kind.trim_end_matches("_call").to_owned());
            Block::Call(Call { name, strict: true, ..call })
        }
        "function_call_output"
        | "custom_tool_call_output"
        | "computer_call_output"
        | "shell_call_output"
        | "apply_patch_call_output"
        | "local_shell_call_output"
        | "tool_search_output" => {
            let output = part.any(&["output", "tools"]).map_or(Output::Text(Cow::Borrowed("\"\"")), output);
            Block::Answer(Answer { id: call_id(), name: None, output, failed: false })
        }
        "mcp_approval_request" => {
            let Block::Call(call) = call(part.text(&["id"]), part, encoded(part)) else { return None };
            Block::Call(Call { strict: true, ..call })
        }
        "mcp_approval_response" => {
            let said = if part.is("approve", "true") { "\"Allowed.\"" } else { "\"Not allowed.\"" };
            let output = Output::Text(Cow::Borrowed(said));
            Block::Answer(Answer {
                id: part.text(&["approval_request_id"]),
                name: None,
                output,
                failed: false,
            })
        }
        "web_search_call"
        | "file_search_call"
        | "code_interpreter_call"
        | "image_generation_call"
        | "mcp_call"
        | "mcp_list_tools" => Block::Served(Served::Whole),
        // That one is Anthropic's.
        "compaction" if part.iter().any(|(name, _)| name == "content") => return None,
        "compaction" | "compaction_trigger" | "item_reference" | "configuration_update" => Block::Bound,
        _ => return None,
    })
}

fn call<'a>(id: Option<Cow<'a, str>>, named: &Object<'a>, input: Input<'a>) -> Block<'a> {
    let name = named.text(&["name"]).unwrap_or_default();
    Block::Call(Call { id, name, input, strict: false, sent_id: Cow::Borrowed("") })
}

/// The arguments are JSON within a string. Some servers send the object itself.
fn encoded<'a>(function: &Object<'a>) -> Input<'a> {
    match function.literal(&["arguments"]) {
        Some(text) => Input::Encoded(text),
        None => Input::Json(Cow::Borrowed(function.raw("arguments").unwrap_or("{}"))),
    }
}

fn action<'a>(part: &Object<'a>) -> Input<'a> {
    Input::Json(Cow::Borrowed(part.any(&["action", "actions", "operation", "arguments"]).unwrap_or("{}")))
}

/// Reads a result: a text, a list of parts, or any JSON.
pub(super) fn output(json: &str) -> Output<'_> {
    if json.starts_with('"') {
        return Output::Text(Cow::Borrowed(json));
    }
    let one = json.starts_with('{').then_some(json);
    let piece = |raw| Some(super::piece(raw, &Object::read(raw)?));
    let pieces: Vec<MessagePart<'_>> = one.into_iter().chain(items(json)).filter_map(piece).collect();
    let is_content = |piece: &MessagePart<'_>| matches!(piece.block, Block::Text(_) | Block::Media(_));
    if !pieces.is_empty() && pieces.iter().all(is_content) {
        Output::Pieces(pieces)
    } else {
        Output::Json(json)
    }
}
