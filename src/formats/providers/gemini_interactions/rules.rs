//! Rules of Gemini's Interactions API without stored state. Its reference omits most of them, so they come
//! from recorded calls and public reports of its errors.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::providers::rules::{Faults, is_blank, list, only, same, text};

pub(super) fn check(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["store", "system_instruction", "input"]), "unknown fields of the request");
    faults.check(request["store"] == false, "store: the provider would keep the request");
    let instruction = &request["system_instruction"];
    faults.check(instruction.is_null() || instruction.is_string(), "system_instruction: must be a string");
    let steps = list(request, "input");
    steps.iter().for_each(|step| check_step(step, faults));
    let first = steps.iter().find(|step| step["type"] != "system_input");
    faults.check(first.is_none_or(|step| step["type"] == "user_input"), "the first step must be the user's");
    faults.check(steps.last().is_some_and(|step| !is_models(step)), "the last step must not be the model's");
    let mut ids = BTreeSet::new();
    let mut calls = Vec::new();
    for turn in steps.chunk_by(|step, next| is_models(step) == is_models(next)) {
        if is_models(&turn[0]) {
            check_model_turn(turn, faults);
            calls = turn.iter().filter(|step| step["type"] == "function_call").collect();
            faults.check(calls.iter().all(|call| ids.insert(text(call, "id"))), "calls share an id");
            continue;
        }
        let count = turn.iter().take_while(|step| step["type"] == "function_result").count();
        let (results, rest) = turn.split_at(count);
        let called = calls.drain(..).map(|call| (text(call, "id"), text(call, "name")));
        faults.check(
            called.eq(results.iter().map(|result| (text(result, "call_id"), text(result, "name"))))
                && rest.iter().all(|step| step["type"] != "function_result"),
            "function results must directly follow their calls, with their ids and names",
        );
    }
}

fn is_models(step: &Value) -> bool {
    !text(step, "type").ends_with("_input") && step["type"] != "function_result"
}

fn check_model_turn(turn: &[Value], faults: &mut Faults) {
    let needs_thought = |step: &Value| {
        matches!(text(step, "type"), "thought" | "function_call")
            || list(step, "content").iter().any(|content| content["type"] == "image")
    };
    faults.check(
        !is_blank(&turn[0]["signature"]) || !turn.iter().any(needs_thought),
        "model turns must start with a signed step",
    );
    let ids = |suffix: &str, field: &str| -> Vec<&str> {
        let is_built_in = |kind: &str| kind.strip_suffix(suffix).is_some_and(|tool| tool != "function");
        turn.iter().filter(|step| is_built_in(text(step, "type"))).map(|step| text(step, field)).collect()
    };
    faults.check(
        same(&ids("_call", "id"), &ids("_result", "call_id")),
        "a built-in tool needs both its call and its result",
    );
}

fn check_step(step: &Value, faults: &mut Faults) {
    let has_reference = step["result"].is_object() && step["result"].to_string().contains(r#""$ref":"#);
    faults.check(!has_reference, "the referenced name in a result does not match a file");
    let fields: &[&str] = match text(step, "type") {
        "user_input" | "model_output" => {
            faults.check(!list(step, "content").is_empty(), "content: must not be empty");
            &["type", "content", "error"]
        }
        "system_input" => &["type", "content", "added_tools", "removed_tools"],
        "thought" => {
            faults.check(!is_blank(&step["signature"]), "a thought must have a signature");
            &["type", "signature", "summary"]
        }
        "function_call" => {
            let is_valid = step["arguments"].is_object() && !is_blank(&step["name"]);
            faults.check(is_valid, "a call must have a name, and an object as its arguments");
            &["type", "id", "name", "arguments", "signature"]
        }
        "function_result" => {
            let result = &step["result"];
            let is_valid = result.is_object() || !is_blank(result) || !list(step, "result").is_empty();
            faults.check(is_valid, "result: must be a text, an object or a list of content");
            list(step, "result").iter().for_each(|content| check_content(content, faults));
            &["type", "call_id", "name", "result", "is_error", "signature"]
        }
        kind => return faults.check(!kind.is_empty() && step["role"].is_null(), "a step must have a type"),
    };
    faults.check(only(step, fields), "unknown parameter in a step");
    list(step, "content").iter().for_each(|content| check_content(content, faults));
}

fn check_content(content: &Value, faults: &mut Faults) {
    match text(content, "type") {
        "text" => {
            faults.check(only(content, &["type", "text", "annotations"]), "unknown parameter in a text");
            faults.check(!text(content, "text").is_empty(), "missing text in content of type text");
        }
        "image" | "audio" | "video" | "document" => {
            let mime = text(content, "mime_type");
            let is_inline = content["data"].is_string() && !mime.is_empty();
            faults.check(is_inline != content["uri"].is_string(), "a file needs data and a type, or a uri");
            let is_unsupported = ["svg", "zip", "octet-stream"].iter().any(|name| mime.contains(name));
            let is_text_file = is_inline && mime.starts_with("text/") && mime != "text/csv";
            faults.check(!is_unsupported && !is_text_file, "unsupported MIME type");
        }
        _ => faults.add("unknown type of content"),
    }
}
