//! Shortens tool results, arguments and texts to their beginning and end, with a marker for what is missing.
//!
//! The size is proportional to the token counts: the estimator that counted the message is not known here.
//! If one string makes up most of a result, only that string is cut, and the structure stays. Otherwise the
//! result becomes one text, which is cut: that of its parts, or else its JSON. A [`Reference`] stands for far
//! more than its text, and is useless in part, so it is replaced. A file becomes a placeholder.

use std::borrow::Cow;

use super::media::part_without_media;
use super::{DEPTH_MAX, Patch};
use crate::json::fields::{is_object, literal};
use crate::json::{fields_of, get_field, items, string};
use crate::others::Reference;
use crate::recall::TOOL;
use crate::stored::kind;
use fastpaca_conversation::{Shortened, is_browser_state, is_file};

/// Tokens of a shortened result that are not its text: the id of the call, and the marker.
const OVERHEAD_TOKENS: u32 = 40;
/// What naming the recall tool adds to the marker.
const RECALL_TOKENS: u32 = 12;
/// Every marker has these words.
pub(crate) const OMITTED: &str = " characters omitted";
/// Replaces a reference. It is JSON.
const WITHOUT_EXCERPTS: &str = r#""[excerpts of other chats omitted]""#;
/// Fields that wrap a result or a call.
const ENVELOPES: [&str; 9] = [
    "toolResult",
    "functionResponse",
    "function_response",
    "toolInvocation",
    "toolUse",
    "functionCall",
    "function_call",
    "function",
    "custom",
];
/// Fields that hold the output of a tool.
const OUTPUTS: [&str; 7] = ["content", "payload", "output", "result", "response", "errorText", "text"];
/// Fields that hold the arguments of a call.
const INPUTS: [&str; 4] = ["input", "args", "arguments", "parameters"];
/// Fields that hold the arguments of OpenAI's tools for patches and shells, whose shape is fixed.
const FIXED_INPUTS: [&str; 2] = ["operation", "action"];

/// A stored message with these of its parts shortened. With `names_recall`, the markers say how to get the
/// rest.
pub fn with_shortened(body: &str, results: &[Shortened], names_recall: bool) -> String {
    let mut patch = Patch::new(body);
    let role = get_field(body, "role").and_then(string).unwrap_or_default();
    for (part, index) in items(get_field(body, "parts").unwrap_or_default()).zip(0..) {
        let Some(result) = results.iter().find(|result| result.part == index) else { continue };
        match Reference::in_part(&role, part).and_then(|_| output_of(unwrapped(part))) {
            Some(output) => patch.replace(output, as_output(&kind(part), output, WITHOUT_EXCERPTS)),
            // Keep a browser state whole. The planner asks to shorten one only if a release up to 0.8.0
            // stored it.
            None if is_browser_state(part) => {}
            None if is_file(&kind(part)) => patch.replace(part, part_without_media(part)),
            None => patch.replace(part, shortened(&part_without_media(part), result, names_recall)),
        }
    }
    patch.apply()
}

/// The object that has the fields of a call or a result: the part itself, or the content of its envelope.
pub(crate) fn unwrapped(part: &str) -> &str {
    let is_envelope = |json: &&str| json.starts_with('{');
    ENVELOPES.iter().find_map(|name| get_field(part, name).filter(is_envelope)).unwrap_or(part)
}

/// The output or the text of an [`unwrapped`] part.
pub(crate) fn output_of(holder: &str) -> Option<&str> {
    largest(holder, &OUTPUTS)
}

fn largest<'a>(holder: &'a str, names: &[&str]) -> Option<&'a str> {
    let named = fields_of(holder).filter(|field| names.contains(&&*field.name));
    named.map(|field| field.value).max_by_key(|value| value.len())
}

/// Whether an [`unwrapped`] part is the result of an action of Gemini's computer use: a screenshot, and a
/// `response` that Gemini rejects without the page's URL.
fn is_computer_action(holder: &str) -> bool {
    let is_required = |name: &str| matches!(name, "url" | "current_url" | "safety_acknowledgement");
    let response = get_field(holder, "response").filter(|response| response.starts_with('{'));
    get_field(holder, "parts").is_some()
        && response.is_some_and(|response| fields_of(response).all(|field| is_required(&field.name)))
}

fn shortened(part: &str, result: &Shortened, names_recall: bool) -> String {
    let holder = unwrapped(part);
    let output = output_of(holder).filter(|_| !is_computer_action(holder));
    let input = largest(holder, &INPUTS);
    let fixed = if input.is_none() && output.is_none() { largest(holder, &FIXED_INPUTS) } else { None };
    let whole_bytes: usize = [output, input, fixed].into_iter().flatten().map(str::len).sum();
    let overhead = OVERHEAD_TOKENS + if names_recall { RECALL_TOKENS } else { 0 };
    let tokens = u64::from(result.tokens.saturating_sub(overhead));
    // Keep at least one byte per token. The proportional size is too small if images made up most of the
    // count.
    let mut bytes = (whole_bytes as u64 * tokens / u64::from(result.whole.max(1))).max(tokens) as usize;
    let mut patch = Patch { recalled_as: names_recall.then_some(result.seq), ..Patch::new(part) };
    if let Some(fixed) = fixed {
        shorten_longest(&mut patch, fixed, bytes);
    }
    if let Some(input) = input {
        let own = input.len().min(bytes - output.map_or(0, str::len).min(bytes / 2));
        shorten_input(&mut patch, input, own);
        bytes -= own;
    }
    if let Some(output) = output {
        shorten(&mut patch, output, bytes, |text| as_output(&kind(part), output, text));
    }
    patch.apply()
}

/// Shortens arguments so that they are still an object, also where a string holds their JSON.
fn shorten_input<'a>(patch: &mut Patch<'a>, input: &'a str, bytes: usize) {
    let wrap = |text: &str| format!(r#"{{"input":{text}}}"#);
    let Some(decoded) = string(input).filter(|text| input.len() > bytes && is_object(text)) else {
        return shorten(patch, input, bytes, wrap);
    };
    let mut inner = Patch { recalled_as: patch.recalled_as, ..Patch::new(decoded.trim_ascii()) };
    shorten(&mut inner, decoded.trim_ascii(), bytes * decoded.len() / input.len(), wrap);
    patch.replace(input, literal(&inner.apply()));
}

/// Shortens a value to about `bytes`. `wrap` makes a replacement for it from a JSON string.
fn shorten<'a>(patch: &mut Patch<'a>, value: &'a str, bytes: usize, wrap: impl Fn(&str) -> String) {
    if value.len() <= bytes {
        return;
    }
    if value.len() - longest_string(value, 0).len() <= bytes / 2 {
        shorten_longest(patch, value, bytes);
    } else {
        let text = joined_texts(value).unwrap_or_else(|| value.to_owned());
        let text = if text.len() <= bytes { text } else { ends(&text, bytes, patch.recalled_as) };
        patch.replace(value, wrap(&literal(&text)));
    }
}

/// Joins an output that is a list of text parts, such as a text and an image's placeholder. `None` for any
/// other output.
fn joined_texts(output: &str) -> Option<String> {
    let parts = if kind(output) == "content" { get_field(output, "value")? } else { output };
    let text = |part| {
        let is_text =
            matches!(&*kind(part), "text" | "input_text" | "output_text") || fields_of(part).count() == 1;
        string(get_field(part, "text").filter(|_| is_text)?)
    };
    let texts: Option<Vec<_>> = parts.starts_with('[').then(|| items(parts).map(text).collect())?;
    Some(texts?.join("\n"))
}

/// Shortens the longest string in a value, so that the value has about `bytes`.
fn shorten_longest<'a>(patch: &mut Patch<'a>, value: &'a str, bytes: usize) {
    let longest = longest_string(value, 0);
    let room = bytes.saturating_sub(value.len() - longest.len());
    if room < longest.len() {
        // A string with half a surrogate pair cannot be decoded. Its JSON serves as the text.
        let text = string(longest).unwrap_or(Cow::Borrowed(longest));
        let kept = room as u64 * text.len() as u64 / longest.len() as u64;
        patch.replace(longest, literal(&ends(&text, kept as usize, patch.recalled_as)));
    }
}

fn longest_string(value: &str, depth: usize) -> &str {
    let longest = |values: &mut dyn Iterator<Item = _>| {
        values.map(|value| longest_string(value, depth + 1)).max_by_key(|text| text.len()).unwrap_or_default()
    };
    match value.as_bytes().first() {
        Some(b'"') => value,
        Some(b'[') if depth < DEPTH_MAX => longest(&mut items(value)),
        Some(b'{') if depth < DEPTH_MAX => longest(&mut fields_of(value).map(|field| field.value)),
        _ => "",
    }
}

/// A text in the shape that a result of this kind has for its output.
fn as_output(kind: &str, output: &str, text: &str) -> String {
    match kind {
        "toolResult" => format!(r#"[{{"text":{text}}}]"#),
        "functionResponse" | "function_response" => format!(r#"{{"output":{text}}}"#),
        "tool-result" => {
            let has_failed = self::kind(output).starts_with("error");
            format!(r#"{{"type":"{}","value":{text}}}"#, if has_failed { "error-text" } else { "text" })
        }
        "multi_agent_call_output" => format!(r#"[{{"type":"output_text","text":{text}}}]"#),
        "shell_call_output" => {
            let outcome = items(output).last().and_then(|last| get_field(last, "outcome"));
            let outcome = outcome.unwrap_or(r#"{"type":"exit","exit_code":0}"#);
            format!(r#"[{{"stdout":{text},"stderr":"","outcome":{outcome}}}]"#)
        }
        _ => text.to_owned(),
    }
}

/// The beginning and end of a text, together at most `bytes`, with a marker between them.
pub(crate) fn ends(text: &str, bytes: usize, recalled_as: Option<u64>) -> String {
    let (head, rest) = text.split_at(text.floor_char_boundary(bytes / 2));
    let (omitted, tail) = rest.split_at(rest.ceil_char_boundary(rest.len().saturating_sub(bytes / 2)));
    let advice = recalled_as.map(|seq| format!(": {TOOL} with seq {seq} has them")).unwrap_or_default();
    format!("{head}\n[... {}{OMITTED}{advice} ...]\n{tail}", omitted.chars().count())
}
