//! Rules of Gemini's `generateContent`, with those that only Gemini 3 has.

use serde_json::Value;

use crate::providers::rules::{Faults, is_blank, list, only, text};

const DATA: [&str; 7] = [
    "text",
    "inlineData",
    "fileData",
    "functionCall",
    "functionResponse",
    "executableCode",
    "codeExecutionResult",
];

pub(super) fn check(request: &Value, faults: &mut Faults) {
    faults.check(only(request, &["systemInstruction", "contents"]), "unknown fields of the request");
    let contents = list(request, "contents");
    let instructions = list(&request["systemInstruction"], "parts");
    faults
        .check(instructions.iter().all(|part| !is_blank(&part["text"])), "systemInstruction: parts of text");
    faults.check(contents.first().is_some_and(is_user), "the first content must be the user's");
    faults
        .check(contents.last().is_some_and(is_user), "requests end with a user role or a function response");
    let mut before: Vec<&str> = Vec::new();
    for (at, content) in contents.iter().enumerate() {
        faults.check(only(content, &["role", "parts"]), "unknown name in contents");
        faults
            .check(matches!(text(content, "role"), "user" | "model"), "please use a valid role: user, model");
        let parts = list(content, "parts");
        faults.check(!parts.is_empty(), "contents.parts must not be empty");
        parts.iter().for_each(|part| check_part(part, faults));
        let calls = names(parts, "functionCall");
        let results = names(parts, "functionResponse");
        faults.check(
            before == results,
            "the function response parts must be those of the function call parts of the turn before",
        );
        let after_user = at.checked_sub(1).is_some_and(|before| is_user(&contents[before]));
        faults.check(
            is_user(content) || after_user,
            "a function call turn comes immediately after a user turn or after a function response turn",
        );
        before = calls;
    }
    faults.check(before.is_empty(), "function call without function response");
    check_signatures(contents, faults);
}

fn is_user(content: &Value) -> bool {
    content["role"] == "user"
}

fn names<'v>(parts: &'v [Value], kind: &str) -> Vec<&'v str> {
    parts.iter().filter(|part| part[kind].is_object()).map(|part| text(&part[kind], "name")).collect()
}

fn check_part(part: &Value, faults: &mut Faults) {
    let data = DATA.iter().filter(|kind| !part[**kind].is_null()).count();
    faults.check(data == 1, "a part must have one initialized field of data");
    let known = part.as_object().is_some_and(|part| {
        part.keys()
            .all(|key| DATA.contains(&key.as_str()) || matches!(&**key, "thought" | "thoughtSignature"))
    });
    faults.check(known, "unknown name in parts");
    let signed = !part["thoughtSignature"].is_null();
    faults.check(part["text"].is_null() || signed || !is_blank(&part["text"]), "a text must not be empty");
    let mime = text(&part["inlineData"], "mimeType");
    let is_unsupported =
        ["svg", "zip", "octet-stream", "officedocument"].iter().any(|name| mime.contains(name));
    faults.check(!is_unsupported, "unsupported MIME type");
    let call = &part["functionCall"];
    faults.check(
        call.is_null() || call["args"].is_object() || call["args"].is_null(),
        "args: must be an object",
    );
    let response = &part["functionResponse"];
    faults.check(response.is_null() || response["response"].is_object(), "response: must be an object");
    let has_reference = response["response"].to_string().contains(r#""$ref":"#);
    faults.check(!has_reference || response["parts"].is_array(), "the referenced name does not match a file");
}

/// In the current turn, the first call of each message must be signed. The turn begins with the user's last
/// message that has no results.
fn check_signatures(contents: &[Value], faults: &mut Faults) {
    let asks =
        |content: &Value| is_user(content) && names(list(content, "parts"), "functionResponse").is_empty();
    let begin = contents.iter().rposition(asks).unwrap_or(0);
    for content in &contents[begin..] {
        let first = list(content, "parts").iter().find(|part| part["functionCall"].is_object());
        let signed = first.is_none_or(|part| !text(part, "thoughtSignature").is_empty());
        faults.check(signed, "function call is missing a thought_signature");
    }
}
