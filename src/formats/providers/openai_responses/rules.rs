//! Rules of OpenAI Responses.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::providers::rules::{Faults, is_blank, list, only, text};

pub(super) fn check(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["input"]), "unknown fields of the request");
    let items = list(request, "input");
    faults.check(!items.is_empty(), "input: must not be empty");
    let mut open = Vec::new();
    let mut seen = BTreeSet::new();
    let mut reasons = BTreeSet::new();
    for (at, item) in items.iter().enumerate() {
        let kind = text(item, "type");
        let id = text(item, "id");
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
                let is_its_item = |next: &Value| {
                    let has_lost_id =
                        id.starts_with("rs_") && next["role"].is_string() && next["id"].is_null();
                    is_output(next) && next["type"] != "reasoning" && !has_lost_id
                };
                let follows = items.get(at + 1).is_some_and(is_its_item);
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
