//! Rules of OpenAI Chat Completions and OpenAI Responses.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Faults, is_blank, is_id, list, only, same, text};

pub(super) fn chat(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["messages"]), "unknown members of the request");
    let messages = list(request, "messages");
    faults.check(!messages.is_empty(), "messages: too short");
    let leading =
        messages.iter().take_while(|message| matches!(text(message, "role"), "system" | "developer"));
    faults.check(leading.count() <= 1, "chat templates take one system message");
    let mut at = 0;
    while let Some(message) = messages.get(at) {
        at += 1;
        chat_message(message, faults);
        let calls: Vec<&str> = list(message, "tool_calls").iter().map(|call| text(call, "id")).collect();
        let tools = messages[at..].iter().take_while(|message| message["role"] == "tool").count();
        let results: Vec<&str> =
            messages[at..at + tools].iter().map(|message| text(message, "tool_call_id")).collect();
        if message["role"] != "tool" {
            faults.check(
                same(&calls, &results),
                "tool_calls must be followed by tool messages responding to each tool_call_id, and by no others",
            );
        }
        messages[at..at + tools].iter().for_each(|message| chat_message(message, faults));
        at += tools;
    }
}

/// Servers such as SGLang parse the arguments of old calls too.
fn has_object(call: &Value) -> bool {
    serde_json::from_str::<Value>(text(call, "arguments")).is_ok_and(|arguments| arguments.is_object())
}

fn chat_message(message: &Value, faults: &mut Faults) {
    let role = text(message, "role");
    faults.check(matches!(role, "system" | "developer" | "user" | "assistant" | "tool"), "unexpected role");
    let known = ["role", "content", "name", "refusal", "annotations", "audio", "tool_calls", "tool_call_id"];
    faults.check(only(message, &known), "additional properties are not allowed in messages");
    let calls = &message["tool_calls"];
    faults.check(calls.is_null() || !list(message, "tool_calls").is_empty(), "tool_calls: too short");
    for call in list(message, "tool_calls") {
        faults.check(!text(call, "id").is_empty() && text(call, "id").len() <= 40, "tool_calls.id: too long");
        let function = &call["function"];
        let fits = call["type"] == "custom" || (has_object(function) && is_id(text(function, "name"), 64));
        faults.check(fits, "tool_calls.function: name and arguments");
    }
    let kinds: &[&str] = match role {
        "user" => &["text", "image_url", "input_audio", "file"],
        "assistant" => &["text", "refusal"],
        _ => &["text"],
    };
    match &message["content"] {
        Value::Array(parts) => {
            let fits = |part: &Value| kinds.contains(&text(part, "type"));
            faults.check(!parts.is_empty() && parts.iter().all(fits), "content: invalid parts");
        }
        Value::String(content) => {
            let may_be_empty = role == "tool" || !calls.is_null();
            faults.check(may_be_empty || !content.trim().is_empty(), "content: must not be empty");
        }
        _ => faults.check(role == "assistant" && !calls.is_null(), "content: expected a string or a list"),
    }
}

pub(super) fn responses(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["input"]), "unknown members of the request");
    let items = list(request, "input");
    faults.check(!items.is_empty(), "input: must not be empty");
    let (mut open, mut seen, mut reasons) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for (at, item) in items.iter().enumerate() {
        let (kind, id) = (text(item, "type"), text(item, "id"));
        let nulls = item.as_object().is_some_and(|item| item.values().any(Value::is_null));
        faults.check(!nulls, "expected a value, but got null instead");
        faults.check(id.is_empty() || seen.insert(id), "duplicate item found with id");
        // In these tests, an item's id names the reasoning that led to it: `ITEM-by-REASONING`.
        if let Some((_, reason)) = id.split_once("-by-") {
            faults
                .check(reasons.contains(reason), "an item was provided without its required reasoning item");
        }
        match kind {
            "reasoning" => {
                reasons.insert(id);
                faults.check(!text(item, "encrypted_content").is_empty(), "reasoning item with id not found");
                let follows =
                    items.get(at + 1).is_some_and(|next| is_output(next) && next["type"] != "reasoning");
                faults.check(follows, "reasoning was provided without its required following item");
            }
            "" | "message" => input_message(item, faults),
            _ if kind.ends_with("_output") => {
                let call = open.iter().position(|id| *id == text(item, "call_id"));
                faults.check(call.is_some(), "no tool call found for the output with this call_id");
                call.map(|call| open.remove(call));
            }
            "function_call" | "custom_tool_call" | "computer_call" | "shell_call" => {
                let call_id = text(item, "call_id");
                faults.check(!call_id.is_empty() && call_id.len() <= 64, "call_id: too long");
                open.push(call_id);
            }
            _ => {}
        }
        let goes_on = is_output(item) || kind.ends_with("_output");
        faults.check(goes_on || open.is_empty(), "no tool output found for function call");
    }
    faults.check(open.is_empty(), "no tool output found for function call");
}

/// Whether the model produced this item.
fn is_output(item: &Value) -> bool {
    item["role"] == "assistant" || (item["role"].is_null() && !text(item, "type").ends_with("_output"))
}

fn input_message(item: &Value, faults: &mut Faults) {
    faults.check(
        only(item, &["type", "id", "status", "phase", "role", "content"]),
        "unknown parameter in input",
    );
    let id = text(item, "id");
    faults.check(id.is_empty() || id.starts_with("msg"), "expected an id that begins with 'msg'");
    let kinds: &[&str] = match text(item, "role") {
        "assistant" => &["output_text", "refusal"],
        "user" | "system" | "developer" => &["input_text", "input_image", "input_file"],
        _ => &[],
    };
    match &item["content"] {
        Value::Array(parts) => {
            let fits = |part: &Value| kinds.contains(&text(part, "type"));
            faults.check(!parts.is_empty() && parts.iter().all(fits), "content: invalid parts for this role");
        }
        content => faults.check(!kinds.is_empty() && !is_blank(content), "content: must not be empty"),
    }
}
