//! What each provider rejects, taken from its documentation and its error messages. The code that makes
//! requests does not use these rules, so they can test it. They need nothing but a request as JSON.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::Format;

/// The rules of `format` that a request breaks, as text. Empty if the provider accepts it.
#[allow(unreachable_pub)] // Only the feature `rules` exports it.
pub fn broken(format: Format, request: &Value) -> Vec<String> {
    let mut faults = Faults::default();
    (format.provider().check)(request, &mut faults);
    faults.0
}

#[derive(Default)]
pub(super) struct Faults(Vec<String>);

impl Faults {
    pub(super) fn add(&mut self, fault: &str) {
        self.0.push(fault.to_owned());
    }

    pub(super) fn check(&mut self, holds: bool, fault: &str) {
        if !holds {
            self.add(fault);
        }
    }
}

pub(super) fn list<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value[key].as_str().unwrap_or_default()
}

pub(super) fn is_blank(value: &Value) -> bool {
    value.as_str().is_none_or(|text| text.trim().is_empty())
}

pub(super) fn only(value: &Value, keys: &[&str]) -> bool {
    value.as_object().is_some_and(|object| object.keys().all(|key| keys.contains(&key.as_str())))
}

pub(super) fn is_id(id: &str, longest: usize) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    !id.is_empty() && id.len() <= longest && id.bytes().all(fits)
}

/// How often a field with this name occurs in a request. The texts in the tests never contain such a field.
pub(crate) fn count(request: &Value, name: &str) -> usize {
    request.to_string().matches(&format!("\"{name}\":")).count()
}

/// Whether both lists have the same entries, and no entry twice.
pub(super) fn same<'v>(calls: &[&'v str], results: &[&'v str]) -> bool {
    let known: BTreeSet<_> = calls.iter().collect();
    let resolved: BTreeSet<_> = results.iter().collect();
    known == resolved && known.len() == calls.len() && resolved.len() == results.len()
}

/// While tool calls are open, Claude requires the reasoning that preceded them. In the tests, a call's ID
/// begins with the format of the model that made it, and reasoning precedes each call unless its ID ends with
/// `_more`.
pub(super) fn check_reasoning(turns: &[(&str, Vec<&Value>)], format: &str, faults: &mut Faults) {
    let is_result = |block: &&Value| block["type"] == "tool_result" || block["toolResult"].is_object();
    let is_thought = |block: &&Value| {
        matches!(text(block, "type"), "thinking" | "redacted_thinking")
            || block["reasoningContent"].is_object()
    };
    let last_user = turns.iter().rposition(|(role, blocks)| *role == "user" && !blocks.iter().all(is_result));
    for (at, (_, blocks)) in turns[last_user.map_or(0, |at| at + 1)..].iter().enumerate() {
        let follows_thought = |block: &&Value| {
            let id = block["id"].as_str().unwrap_or(text(&block["toolUse"], "toolUseId"));
            id.starts_with(format) && (at == 0 || !id.ends_with("_more"))
        };
        let before = blocks.iter().position(follows_thought).map(|call| &blocks[..call]);
        let holds = before.is_none_or(|before| before.iter().any(is_thought));
        faults.check(holds, "expected thinking, but found a tool call");
    }
}

/// Joins consecutive messages with the same role into one turn: the role and all blocks.
pub(super) fn turns<'v>(messages: &'v [Value], content: &str) -> Vec<(&'v str, Vec<&'v Value>)> {
    let mut turns: Vec<(&str, Vec<&Value>)> = Vec::new();
    for message in messages {
        let role = text(message, "role");
        let blocks = match &message[content] {
            Value::Array(blocks) => blocks.iter().collect(),
            other => vec![other],
        };
        match turns.last_mut() {
            Some((last, all)) if *last == role => all.extend(blocks),
            _ => turns.push((role, blocks)),
        }
    }
    turns
}
