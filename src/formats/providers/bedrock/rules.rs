//! Rules of Bedrock Converse.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::providers::rules::{
    Faults, check_reasoning, count, is_blank, is_id, list, only, same, text, turns,
};

const BLOCKS: [&str; 11] = [
    "text",
    "image",
    "document",
    "video",
    "audio",
    "toolUse",
    "toolResult",
    "reasoningContent",
    "citationsContent",
    "cachePoint",
    "guardContent",
];

pub(super) fn check(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["system", "messages"]), "unknown fields of the request");
    let fits = |block: &Value| {
        only(block, &["text", "cachePoint"]) && (block["text"].is_null() || !is_blank(&block["text"]))
    };
    faults.check(list(request, "system").iter().all(fits), "system: blocks of text");
    faults.check(count(request, "cachePoint") <= 4, "at most 4 cache points");
    faults.check(count(request, "document") <= 5, "you can't include more than 5 documents in a request");
    let messages = list(request, "messages");
    let blocks = messages.iter().flat_map(|message| list(message, "content"));
    let blocks = blocks.flat_map(|block| list(&block["toolResult"], "content").iter().chain([block]));
    let documents = blocks.filter_map(|block| block["document"]["name"].as_str());
    let mut names = BTreeSet::new();
    let differ = documents.map(str::to_lowercase).all(|name| names.insert(name));
    faults.check(differ, "messages can't contain duplicate document names");
    faults.check(messages.first().is_some_and(is_user), "a conversation must start with a user message");
    faults.check(messages.last().is_some_and(is_user), "a conversation must end with a user message");
    let alternates = messages.windows(2).all(|pair| pair[0]["role"] != pair[1]["role"]);
    faults.check(alternates, "a conversation must alternate between user and assistant roles");
    let mut before: Vec<&str> = Vec::new();
    for message in messages {
        faults.check(only(message, &["role", "content"]), "unknown parameter in input");
        let blocks = list(message, "content");
        faults.check(!blocks.is_empty(), "the content field must not be empty");
        blocks.iter().for_each(|block| check_block(block, faults));
        let mut results: Vec<&str> = ids(blocks, "toolResult");
        // A tool that Bedrock runs has its result in the same message.
        let served = blocks.iter().filter(|block| block["toolUse"]["type"] == "server_tool_use");
        let served: Vec<&str> = served.map(|block| text(&block["toolUse"], "toolUseId")).collect();
        faults.check(served.iter().all(|id| results.contains(id)), "a server tool use has no result");
        results.retain(|id| !served.contains(id));
        faults.check(
            same(&before, &results),
            "the toolResult blocks must be those of the toolUse blocks of the previous turn",
        );
        let thinks = blocks.last().is_some_and(|block| block["reasoningContent"].is_object());
        faults.check(!thinks, "an assistant message cannot end with reasoning");
        let has = |kind: &str| blocks.iter().any(|block| !block[kind].is_null());
        faults.check(!has("document") || has("text"), "a document needs a text in the same message");
        before = ids(blocks, "toolUse");
        before.retain(|id| !served.contains(id));
    }
    faults.check(before.is_empty(), "toolUse without toolResult");
    check_reasoning(&turns(messages, "content"), "bedrock", faults);
}

fn is_user(message: &Value) -> bool {
    message["role"] == "user"
}

fn ids<'v>(blocks: &'v [Value], kind: &str) -> Vec<&'v str> {
    blocks
        .iter()
        .filter(|block| !block[kind].is_null())
        .map(|block| text(&block[kind], "toolUseId"))
        .collect()
}

fn check_block(block: &Value, faults: &mut Faults) {
    let fields = block.as_object().map_or(0, serde_json::Map::len);
    faults.check(fields == 1 && only(block, &BLOCKS), "a block is one of the union's variants");
    faults.check(block["text"].is_null() || !is_blank(&block["text"]), "the text field is blank");
    if !block["toolUse"].is_null() {
        let call = &block["toolUse"];
        faults.check(is_id(text(call, "toolUseId"), 64), "toolUseId: must satisfy the pattern");
        faults.check(is_id(text(call, "name"), 64), "name: must satisfy the pattern");
        faults.check(call["input"].is_object(), "input: must be an object");
    }
    if !block["toolResult"].is_null() {
        let content = list(&block["toolResult"], "content");
        let fits = |part: &Value| {
            only(part, &["text", "json", "image", "document", "video"])
                && (part["text"].is_null() || !is_blank(&part["text"]))
        };
        faults.check(!content.is_empty() && content.iter().all(fits), "toolResult.content: blocks");
    }
}
