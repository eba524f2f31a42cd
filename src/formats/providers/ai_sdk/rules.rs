//! Rules for the `ModelMessage`s of Vercel's AI SDK. It may send them to any provider, so the strictest order
//! applies.

use serde_json::Value;

use crate::providers::rules::{Faults, is_blank, list, only, same, text};

pub(super) fn check(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["system", "messages"]), "unknown fields of the request");
    faults.check(request["system"].is_null() || !is_blank(&request["system"]), "system: must be a text");
    let messages = list(request, "messages");
    faults.check(
        messages.first().is_some_and(|first| first["role"] == "user"),
        "the first message must be the user's",
    );
    faults.check(messages.last().is_some_and(|last| last["role"] != "assistant"), "nothing to reply to");
    let mut before: Vec<&str> = Vec::new();
    // Claude's asynchronous tools get a second result in a later round.
    let mut running: Vec<&str> = Vec::new();
    // If the newest message permits calls, the SDK runs them before it asks the model. So they need no result
    // yet.
    let allowed = messages.last().map_or(&[] as &[_], |last| list(last, "content"));
    let allowed: Vec<&str> = allowed.iter().map(|part| text(part, "approvalId")).collect();
    let runs = |id: &&str| {
        let parts = messages.iter().flat_map(|message| list(message, "content"));
        let mut requests = parts.filter(|part| part["type"] == "tool-approval-request");
        requests.any(|part| part["toolCallId"] == *id && allowed.contains(&text(part, "approvalId")))
    };
    for (at, message) in messages.iter().enumerate() {
        faults.check(only(message, &["role", "content", "providerOptions"]), "invalid ModelMessage");
        let parts = list(message, "content");
        let kinds: &[&str] = match text(message, "role") {
            "user" => &["text", "image", "file"],
            "assistant" => {
                &["text", "reasoning", "file", "tool-call", "tool-result", "tool-approval-request"]
            }
            "tool" => &["tool-result", "tool-approval-response"],
            _ => &[],
        };
        let fits = |part: &Value| {
            kinds.contains(&text(part, "type")) && (part["type"] != "text" || !is_blank(&part["text"]))
        };
        let whole =
            if message["content"].is_array() { !parts.is_empty() } else { !is_blank(&message["content"]) };
        faults.check(whole && parts.iter().all(fits), "content: invalid parts for this role");
        let reasons = parts.last().is_some_and(|part| part["type"] == "reasoning");
        faults.check(!reasons, "an assistant message cannot end with reasoning");
        let mut results = ids(parts, "tool-result");
        before.extend(running.extract_if(.., |id| results.contains(id)));
        let is_running = |part: &&Value| part["providerOptions"]["anthropic"]["status"] == "running";
        running.extend(parts.iter().filter(is_running).map(|part| text(part, "toolCallId")));
        if at + 1 == messages.len() {
            let missing = before.iter().filter(|id| !results.contains(id) && runs(id)).copied();
            results.extend(missing.collect::<Vec<_>>());
        }
        if message["role"] == "tool" || !before.is_empty() {
            faults.check(same(&before, &results), "tool results are missing for tool calls, or have none");
        }
        before = ids(parts, "tool-call");
    }
    faults.check(before.is_empty(), "tool results are missing for tool calls");
}

fn ids<'v>(parts: &'v [Value], kind: &str) -> Vec<&'v str> {
    let own = |part: &&Value| part["type"] == kind && part["providerExecuted"] != true;
    parts.iter().filter(own).map(|part| text(part, "toolCallId")).collect()
}
