//! Puts a caller's instructions, a system prompt that is not in the log, into a finished request.
//!
//! They come before the log's own system prompt and summary, and end with a cache breakpoint if the window
//! asks for one. Where a package has to merge them itself, it is tested against this rule. So a chat can
//! switch between a package and plain HTTP without losing the provider's cache or its signed reasoning.

use std::ops::Range;

use serde_json::{Map, Value, json};

use crate::Format;
use crate::json::{get_field, items};
use crate::reply::draft::fields;

/// The fields by which providers mark a cache breakpoint.
const MARKS: [&str; 3] = ["cache_control", "cachePoint", "prompt_cache_breakpoint"];

/// A string, or a list of a provider's blocks. Never empty.
pub struct Instructions {
    given: Value,
    format: Format,
}

/// The instructions of a model call are neither a string nor a list of blocks.
#[derive(Debug)]
pub struct InvalidInstructions;

impl Instructions {
    /// Reads the instructions of a model call. `None` if it has none.
    pub fn of(call: &[u8], format: Format) -> Result<Option<Instructions>, InvalidInstructions> {
        let json = str::from_utf8(call).ok().and_then(|call| get_field(call, "instructions"));
        let given: Value = serde_json::from_str(json.unwrap_or("null")).map_err(|_| InvalidInstructions)?;
        let blocks = blocks(&given, format);
        if !blocks.iter().all(Value::is_object) {
            return Err(InvalidInstructions);
        }
        let is_empty = blocks.is_empty();
        let given = if given.is_string() { given } else { blocks.into() };
        Ok((!is_empty).then_some(Instructions { given, format }))
    }

    /// Returns the range of a window's JSON to replace, and its replacement. `is_auto` says whether the
    /// conversation has the policy `auto`.
    pub fn edit(&self, window: &str, is_auto: bool) -> (Range<usize>, String) {
        let format = self.format;
        let [request, mark, binds_reasoning, roles] =
            fields(window, ["request", "instructions_breakpoint", "binds_reasoning", "roles"]);
        let request = request.unwrap_or(window);
        let instructions = with_breakpoint(&self.given, format, mark.map(parsed));
        // Under `auto`, the start of these requests must not depend on whether the stored system prompt gets
        // a cache breakpoint. So the two stay in separate blocks.
        let stays_apart = is_auto && (format == Format::Anthropic || binds_reasoning.is_some());
        let joined = |prompt: &Value| joined(&instructions, prompt, format, stays_apart);
        let (old, new) = match format {
            // The field `instructions` takes only a string, which cannot have a breakpoint.
            Format::OpenaiResponses if blocks(&instructions, format).iter().any(is_marked) => {
                let mut content = blocks(&instructions, format);
                content.iter_mut().for_each(|block| block["type"] = "input_text".into());
                prepend(request, "input", &json!({"role": "developer", "content": content}))
            }
            Format::OpenaiResponses => set(request, "instructions", |_| text_of(&instructions).into()),
            Format::Gemini => set(request, "systemInstruction", |mut system| {
                let own = system["parts"].as_array().cloned().unwrap_or_default();
                system["parts"] = [json!({"text": text_of(&instructions)})].into_iter().chain(own).collect();
                system
            }),
            Format::GeminiInteractions => set(request, "system_instruction", |own| {
                text_of(&json!([{"text": text_of(&instructions)}, {"text": own}])).into()
            }),
            // Many chat templates accept only one system message.
            Format::OpenaiChat => {
                let is_system =
                    |it: &&str| matches!(get_field(it, "role"), Some("\"system\"" | "\"developer\""));
                match get_field(request, "messages").and_then(|list| items(list).next()).filter(is_system) {
                    Some(first) => set(first, "content", |prompt| joined(&prompt)),
                    None => prepend(
                        request,
                        "messages",
                        &json!({"role": "system", "content": joined(&Value::Null)}),
                    ),
                }
            }
            // Each block is a system message here, and these models accept none after another.
            Format::AiSdk if roles.is_some() => {
                let last = blocks(&instructions, format).len() - 1;
                set(request, "system", |it| as_one_from(last, joined(&it)))
            }
            Format::Anthropic | Format::Bedrock | Format::AiSdk => set(request, "system", |it| joined(&it)),
        };
        (range_in(window, old), new)
    }
}

/// A system prompt as a list of blocks. In `ai-sdk`, each block is a system message.
fn blocks(prompt: &Value, format: Format) -> Vec<Value> {
    let block = |item: &Value| match (item, format) {
        (Value::Null, _) => None,
        (Value::String(text), _) if text.is_empty() => None,
        (Value::String(text), Format::AiSdk) => Some(json!({"role": "system", "content": text})),
        (Value::String(text), Format::Bedrock | Format::Gemini) => Some(json!({"text": text})),
        (Value::String(text), _) => Some(json!({"type": "text", "text": text})),
        (block, _) => Some(block.clone()),
    };
    prompt.as_array().map_or(std::slice::from_ref(prompt), Vec::as_slice).iter().filter_map(block).collect()
}

fn text_of(instructions: &Value) -> String {
    let Some(blocks) = instructions.as_array() else {
        return instructions.as_str().unwrap_or_default().into();
    };
    let texts = blocks.iter().filter_map(|block| block["text"].as_str().or(block["content"].as_str()));
    Vec::from_iter(texts.filter(|text| !text.is_empty())).join("\n\n")
}

fn is_marked(block: &Value) -> bool {
    let providers = block["providerOptions"].as_object().into_iter().flat_map(Map::values);
    let mut options = providers.filter_map(Value::as_object).flat_map(Map::keys);
    MARKS.iter().any(|name| !block[name].is_null()) || options.any(|name| name.starts_with("cache"))
}

/// Ends the instructions with the breakpoint `mark`, unless they have one of their own.
fn with_breakpoint(instructions: &Value, format: Format, mark: Option<Value>) -> Value {
    let mut blocks = blocks(instructions, format);
    let Some(mark) = mark.filter(|_| !blocks.iter().any(is_marked)) else { return instructions.clone() };
    match blocks.last_mut() {
        Some(last) if format != Format::Bedrock => merge(last, mark),
        _ => blocks.push(mark),
    }
    blocks.into()
}

fn merge(target: &mut Value, new: Value) {
    match (target, new) {
        (Value::Object(fields), Value::Object(new)) => {
            new.into_iter().for_each(|(name, value)| merge(fields.entry(name).or_insert(Value::Null), value));
        }
        (target, new) => *target = new,
    }
}

fn joined(instructions: &Value, prompt: &Value, format: Format, stays_apart: bool) -> Value {
    let own = blocks(prompt, format);
    match (instructions.as_str().filter(|_| format != Format::Bedrock), prompt.as_str()) {
        (Some(_), _) if own.is_empty() => instructions.clone(),
        (Some(first), Some(second)) if !stays_apart => format!("{first}\n\n{second}").into(),
        _ => blocks(instructions, format).into_iter().chain(own).collect(),
    }
}

/// Joins the system messages of the AI SDK from this position on.
fn as_one_from(position: usize, system: Value) -> Value {
    let Value::Array(mut messages) = system else { return system };
    let rest = Value::from(messages.split_off(position));
    let mut one = Map::new();
    rest.as_array().into_iter().flatten().filter_map(Value::as_object).for_each(|it| one.extend(it.clone()));
    one.insert("content".into(), text_of(&rest).into());
    messages.into_iter().chain([one.into()]).collect()
}

/// The edit that changes a field of an object which has others. `new` gets null if the field is absent.
fn set<'w>(object: &'w str, name: &str, new: impl FnOnce(Value) -> Value) -> (&'w str, String) {
    match get_field(object, name) {
        Some(old) => (old, new(parsed(old)).to_string()),
        None => (&object[..1], format!(r#"{{"{name}":{},"#, new(Value::Null))),
    }
}

/// The edit that makes `item` the first of a list in the request, which is never empty.
fn prepend<'w>(request: &'w str, name: &str, item: &Value) -> (&'w str, String) {
    (&get_field(request, name).unwrap_or(request)[..1], format!("[{item},"))
}

fn parsed(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_default()
}

fn range_in(whole: &str, part: &str) -> Range<usize> {
    let start = part.as_ptr().addr() - whole.as_ptr().addr();
    start..start + part.len()
}
