//! What a request costs besides its messages: instructions, tools and the schema of the output. They are read
//! in the shape of any format, and counted as the model's provider shows them.

use serde_json::{Value, json};

use super::Estimator;
use super::framing::Family;
use super::schema::{self, text};
use crate::json::digest::{digest, of_array, of_object, of_string};
use crate::json::fields::{is_empty, is_spelling};
use crate::json::{fields_of, get_field, items};
use crate::{Format, recall};

/// Fields that hold the schema of a tool's input.
const PARAMETERS: [&str; 3] = ["parameters", "input_schema", "parameters_json_schema"];
/// Fields that hold a tool or a list of tools.
const TOOL_WRAPPERS: [&str; 5] = ["function", "toolSpec", "functionDeclarations", "tools", "toolConfig"];
/// Fields in which providers wrap a schema.
const SCHEMA_WRAPPERS: [&str; 5] = ["format", "structure", "json_schema", "schema", "json"];
/// Fields that hold a cache breakpoint, and the deepest level at which one can be: `[{function: {...}}]`.
const BREAKPOINT_FIELDS: [&str; 2] = ["cache_control", "providerOptions"];
const BREAKPOINT_DEPTH: usize = 3;
/// The prompts that introduce the schema of the output.
const GPT_SCHEMA_PROMPT: u64 = 3;
const CLAUDE_SCHEMA_PROMPT: u64 = 118;

/// The fields of a request other than its messages. Each is JSON, in the shape of any format.
#[derive(Clone, Copy, Default, Debug)]
pub struct Preamble<'a> {
    pub instructions: Option<&'a str>,
    pub tools: Option<&'a str>,
    pub tool_choice: Option<&'a str>,
    pub output_schema: Option<&'a str>,
}

impl Preamble<'_> {
    /// A digest of what Claude binds its reasoning to: the instructions and the tools, without cache
    /// breakpoints. `None` if the request has neither. Replies store values derived from the digest, so it
    /// must never change.
    pub fn digest(&self) -> Option<u64> {
        let texts = self.instructions.map(texts);
        let tools = self.tools.filter(|tools| !is_empty(tools)).map(|tools| without_breakpoints(tools, 0));
        texts.or(tools).map(|_| of_array([texts, tools].into_iter().map(Option::unwrap_or_default)))
    }

    /// Whether one of the tools is the recall tool.
    pub fn has_recall_tool(&self) -> bool {
        self.tools.is_some_and(|tools| tools.contains(&format!("\"{}\"", recall::TOOL)))
    }
}

/// The digest of instructions. A single text has the same digest as a string or as a block, since adding a
/// breakpoint turns it into a block.
fn texts(json: &str) -> u64 {
    let mut blocks = items(json).filter(|block| !is_breakpoint(block));
    let only = blocks.next().filter(|_| blocks.next().is_none()).unwrap_or(json);
    match ["text", "content"].iter().find_map(|name| get_field(only, name)).filter(|_| only.starts_with('{'))
    {
        Some(inner) if inner.starts_with('"') => digest(inner),
        _ => without_breakpoints(only, 0),
    }
}

fn without_breakpoints(json: &str, depth: usize) -> u64 {
    let inner = |json| without_breakpoints(json, depth + 1);
    match json.as_bytes().first() {
        Some(b'[') if depth < BREAKPOINT_DEPTH => {
            of_array(items(json).filter(|item| !is_breakpoint(item)).map(inner))
        }
        Some(b'{') if depth < BREAKPOINT_DEPTH => {
            let fields = fields_of(json).filter(|field| !BREAKPOINT_FIELDS.contains(&&*field.name));
            of_object(fields.map(|field| (of_string(&field.name), inner(field.value))))
        }
        _ => digest(json),
    }
}

fn is_breakpoint(item: &str) -> bool {
    item.starts_with('{') && fields_of(item).next().is_some_and(|field| field.name == "cachePoint")
}

impl Estimator {
    /// All that a request costs besides its messages, including what the provider adds.
    pub fn preamble(&self, preamble: &Preamble<'_>, format: Option<Format>) -> u64 {
        let Preamble { instructions, tools, tool_choice, output_schema } = *preamble;
        // JSON that is nested too deeply to parse counts as text.
        let read = |json: Option<&str>| {
            json.map_or(Value::Null, |json| serde_json::from_str(json).unwrap_or_else(|_| json.into()))
        };
        let framing = &self.model.framing;
        let instructions = self.instructions(&read(instructions)).map_or(0, |tokens| match framing.family {
            Family::Claude { .. } => tokens,
            _ => tokens + framing.message,
        });
        let tools = self.tools("", &read(tools)).map_or(0, |tokens| match framing.family {
            Family::Gpt { chat_prompt, .. } if format == Some(Format::OpenaiChat) => tokens + chat_prompt,
            Family::Gpt { responses_prompt, .. } => tokens + responses_prompt,
            Family::Claude { forced_prompt, .. } if is_forced(&read(tool_choice)) => tokens + forced_prompt,
            Family::Claude { prompt, .. } => tokens + prompt,
            Family::Gemini { .. } => tokens,
        });
        framing.request + instructions + tools + self.output_schema(&read(output_schema))
    }

    /// `None` if there is no text.
    fn instructions(&self, value: &Value) -> Option<u64> {
        match value {
            Value::String(text) if !text.is_empty() => Some(self.count_closely(text)),
            Value::Array(blocks) => sum(blocks.iter().map(|block| self.instructions(block))),
            _ => self.instructions(field(value, &["text", "parts", "content", "guardContent"])?),
        }
    }

    /// A tool, or any collection of tools. `key` is the name of its field. `None` if there are no tools.
    fn tools(&self, key: &str, value: &Value) -> Option<u64> {
        let fields = match value {
            Value::Object(fields) => fields,
            Value::Array(tools) => return sum(tools.iter().map(|tool| self.tools("", tool))),
            Value::String(text) => return Some(self.count_closely(text)),
            _ => return None,
        };
        let is_tool = !key.is_empty() || value["type"].is_string() || value["name"].is_string();
        // The AI SDK's tools are keyed by name, so a tool's name may equal that of a wrapper.
        let is_wrapper = |inner: &&Value| inner.is_array() || field(inner, &["name", "tools"]).is_some();
        match field(value, &TOOL_WRAPPERS).filter(is_wrapper) {
            // The model is shown a deferred tool only after a tool search.
            _ if value["defer_loading"] == true => Some(0),
            _ if key == "cachePoint" => None,
            Some(inner) => self.tools("", inner),
            None if is_tool => Some(self.tool(key, value)),
            None => sum(fields.iter().map(|(name, tool)| self.tools(name, tool))),
        }
    }

    fn tool(&self, key: &str, tool: &Value) -> u64 {
        let family = self.model.framing.family;
        let name = tool["name"].as_str().unwrap_or(key);
        let description = text(tool, "description");
        // The AI SDK names a provider's tool in `id`, as in `anthropic.web_search_20250305`.
        let id = tool["id"].as_str().filter(|_| text(tool, "type").starts_with("provider"));
        let parameters = match (id, field(tool, &PARAMETERS), text(tool, "type")) {
            (Some(id), ..) => return family.builtin_tool(id.rsplit('.').next().unwrap_or(id)),
            (_, Some(parameters), _) => unwrapped(parameters),
            (.., "function") => &Value::Null,
            (.., "") if tool["name"].is_string() || !description.is_empty() => &Value::Null,
            // A custom tool has a grammar instead of a schema.
            (.., "custom") => return self.count_closely(&tool.to_string()),
            (.., kind) => return family.builtin_tool(kind),
        };
        let declaration = || json!({"description": description, "name": name, "parameters": parameters});
        match family {
            Family::Gpt { .. } => self.count_closely(&schema::typescript(name, description, parameters)),
            Family::Claude { .. } => self.count_closely(&schema::spaced(&declaration())),
            Family::Gemini { syntax, .. } => {
                syntax.tool + schema::gemini(&declaration(), &syntax, &|text| self.count_closely(text))
            }
        }
    }

    fn output_schema(&self, value: &Value) -> u64 {
        let schema = unwrapped(value);
        // Bedrock encodes the schema as a JSON string.
        let decoded = schema.as_str().and_then(|json| serde_json::from_str(json).ok());
        let schema = decoded.as_ref().unwrap_or(schema);
        match self.model.framing.family {
            _ if schema.is_null() || matches!(text(schema, "type"), "text" | "json_object") => 0,
            Family::Gpt { .. } => {
                let shown = schema.to_string().replace(r#""additionalProperties":false"#, "");
                GPT_SCHEMA_PROMPT + self.count_closely(&shown)
            }
            Family::Claude { .. } => CLAUDE_SCHEMA_PROMPT + self.count_closely(&schema::spaced(schema)),
            // Gemini uses the schema to constrain the output, and does not bill it.
            Family::Gemini { .. } => 0,
        }
    }
}

/// Whether the model must call a tool.
fn is_forced(choice: &Value) -> bool {
    let is_free =
        |word: &str| ["auto", "none", "validated"].iter().any(|free| word.eq_ignore_ascii_case(free));
    match (choice, field(choice, &["type", "mode", "functionCallingConfig", "toolChoice"])) {
        (_, Some(inner)) => is_forced(inner),
        (Value::String(word), _) => !is_free(word),
        (Value::Object(fields), _) => fields.keys().any(|word| !is_free(word)),
        _ => false,
    }
}

/// A schema without the wrappers of a provider.
fn unwrapped(value: &Value) -> &Value {
    let is_schema = value.get("properties").is_some() || value.get("format").is_some_and(Value::is_string);
    if is_schema { value } else { field(value, &SCHEMA_WRAPPERS).map_or(value, unwrapped) }
}

/// The first field that has one of these names in any spelling, and is not `null`.
fn field<'a>(object: &'a Value, names: &[&str]) -> Option<&'a Value> {
    let is_named = |key: &str| names.iter().any(|name| is_spelling(key, name));
    object.as_object()?.iter().find(|(key, value)| !value.is_null() && is_named(key)).map(|(_, value)| value)
}

fn sum(tokens: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    tokens.flatten().reduce(u64::saturating_add)
}
