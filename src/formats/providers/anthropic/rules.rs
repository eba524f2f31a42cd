//! Rules of Anthropic Messages.

use serde_json::Value;

use crate::providers::rules::{
    Faults, check_reasoning, count, is_blank, is_id, list, only, same, text, turns,
};

const BLOCKS: [&str; 14] = [
    "browser_state",
    "fallback",
    "text",
    "image",
    "document",
    "search_result",
    "tool_use",
    "tool_result",
    "thinking",
    "redacted_thinking",
    "server_tool_use",
    "mcp_tool_use",
    "compaction",
    "container_upload",
];

pub(super) fn check(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["system", "messages"]), "unknown fields of the request");
    match &request["system"] {
        Value::Null => {}
        Value::Array(blocks) => {
            let fits = |block: &Value| block["type"] == "text" && !is_blank(&block["text"]);
            faults.check(!blocks.is_empty() && blocks.iter().all(fits), "system: blocks of text");
        }
        system => faults.check(!is_blank(system), "system: must not be empty"),
    }
    let breakpoints = count(request, "cache_control");
    faults.check(breakpoints <= 4, "a maximum of 4 blocks with cache_control may be provided");
    let messages = list(request, "messages");
    for message in messages {
        faults.check(only(message, &["role", "content"]), "extra inputs are not permitted");
        faults.check(matches!(text(message, "role"), "user" | "assistant"), "unexpected role");
        let empty = match &message["content"] {
            Value::Array(blocks) => blocks.is_empty(),
            content => is_blank(content),
        };
        faults.check(!empty, "all messages must have non-empty content");
        list(message, "content").iter().for_each(|block| check_block(block, faults));
    }
    let turns = turns(messages, "content");
    let is_summary = |block: &&Value| block["type"] == "compaction" && block["signature"].is_string();
    let begins = turns.first().is_some_and(|turn| turn.0 == "user" || turn.1.first().is_some_and(is_summary));
    faults.check(begins, "the first message must be the user's");
    let mut later = turns.iter().flat_map(|turn| &turn.1).skip(1);
    faults.check(!later.any(is_summary), "compaction_block_misplaced");
    let paused = |blocks: &[&Value]| blocks.last().is_some_and(|last| last["type"] == "server_tool_use");
    let ready = turns.last().is_some_and(|turn| turn.0 == "user" || paused(&turn.1));
    faults.check(ready, "this model does not support assistant message prefill");
    for at in 0..turns.len() {
        check_calls(at.checked_sub(1).map_or(&[], |before| &turns[before].1), &turns[at].1, faults);
        if turns[at].0 == "assistant" {
            check_assistant(&turns[at].1, faults);
        }
    }
    check_served(&turns, faults);
    check_reasoning(&turns, "anthropic", faults);
    let mut ids: Vec<&str> = turns.iter().flat_map(|turn| calls(&turn.1)).collect();
    ids.sort_unstable();
    faults.check(ids.windows(2).all(|pair| pair[0] != pair[1]), "tool_use ids must be unique");
    let after = turns.last().map_or(&[] as &[_], |turn| &turn.1);
    faults.check(
        calls(after).is_empty(),
        "tool_use ids were found without tool_result blocks immediately after",
    );
}

fn check_block(block: &Value, faults: &mut Faults) {
    let kind = text(block, "type");
    faults
        .check(BLOCKS.contains(&kind) || kind.ends_with("_tool_result"), &format!("unknown block {kind:?}"));
    match kind {
        "text" => {
            faults.check(!is_blank(&block["text"]), "text content blocks must be non-empty");
            faults.check(only(block, &["type", "text", "citations", "cache_control"]), "text: extra inputs");
        }
        "tool_use" => {
            faults.check(is_id(text(block, "id"), 256), "tool_use.id: string should match pattern");
            faults.check(is_id(text(block, "name"), 64), "tool_use.name: string should match pattern");
            faults.check(block["input"].is_object(), "tool_use.input: input should be an object");
        }
        "thinking" => {
            faults.check(!text(block, "signature").is_empty(), "thinking.signature: field required")
        }
        "tool_result" => {
            let blocks = list(block, "content");
            blocks.iter().for_each(|block| check_block(block, faults));
            let is_text = !is_blank(&block["content"])
                || !blocks.is_empty() && blocks.iter().all(|block| block["type"] == "text");
            faults.check(block["is_error"] != true || is_text, "content must be text if is_error is true");
        }
        _ => {}
    }
}

fn calls<'v>(blocks: &[&'v Value]) -> Vec<&'v str> {
    blocks.iter().filter(|block| block["type"] == "tool_use").map(|block| text(block, "id")).collect()
}

fn check_calls(before: &[&Value], blocks: &[&Value], faults: &mut Faults) {
    let is_result = |block: &&&Value| block["type"] == "tool_result";
    let first: Vec<&str> =
        blocks.iter().take_while(is_result).map(|block| text(block, "tool_use_id")).collect();
    let all = blocks.iter().filter(is_result).count();
    faults.check(first.len() == all, "tool_result blocks must come before any text");
    faults.check(
        same(&calls(before), &first),
        "each tool_use must have a single tool_result immediately after",
    );
    for result in blocks.iter().filter(is_result) {
        let Some(call) = before.iter().find(|call| call["id"] == result["tool_use_id"]) else { continue };
        let is_marked = [call, result].iter().any(|block| count(block, "cache_control") > 0);
        faults.check(
            !is_marked || text(&call["caller"], "tool_id").is_empty(),
            "cache_control cannot be set on a call from code, or on its result",
        );
        faults.check(call["toolset_name"] == result["toolset_name"], "a result must echo toolset_name");
        let manages_tabs = call["toolset_name"] == "browser"
            && matches!(text(call, "name"), "new_tab" | "switch_tab" | "close_tab" | "list_tabs");
        let is_state = matches!(list(result, "content"), [only] if only["type"] == "browser_state");
        faults.check(
            !manages_tabs || is_state != (result["is_error"] == true),
            "a successful result of a tab tool must be one browser_state block",
        );
    }
}

fn check_assistant(blocks: &[&Value], faults: &mut Faults) {
    let thought = |block: &&Value| matches!(text(block, "type"), "thinking" | "redacted_thinking");
    faults.check(
        !blocks.last().is_some_and(thought),
        "the final block in an assistant message cannot be thinking",
    );
    faults.check(blocks.iter().all(|block| block["type"] != "image"), "images are not the assistant's");
}

/// Checks that server tools have results. A server tool may stay pending across the results of the client's
/// tools, but not across other content of the user.
fn check_served(turns: &[(&str, Vec<&Value>)], faults: &mut Faults) {
    let mut waiting = Vec::new();
    for (role, block) in turns.iter().flat_map(|(role, blocks)| blocks.iter().map(move |block| (role, block)))
    {
        match text(block, "type") {
            "server_tool_use" | "mcp_tool_use" => waiting.push(text(block, "id")),
            "tool_use" => {
                let caller = text(&block["caller"], "tool_id");
                faults.check(
                    caller.is_empty() || waiting.contains(&caller),
                    "the caller of a tool_use is missing",
                );
            }
            "tool_result" => {}
            kind if kind.ends_with("_tool_result") => {
                let call = waiting.iter().position(|id| *id == text(block, "tool_use_id"));
                faults.check(call.is_some(), "the result of a server tool was found without its use");
                call.map(|call| waiting.remove(call));
            }
            _ => faults.check(*role != "user" || waiting.is_empty(), "a server tool use has no result"),
        }
    }
}
