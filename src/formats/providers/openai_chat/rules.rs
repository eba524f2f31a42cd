//! Rules of OpenAI Chat Completions.

use serde_json::Value;

use crate::providers::rules::{Faults, is_id, list, only, same, text};

pub(super) fn check(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["messages"]), "unknown fields of the request");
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
