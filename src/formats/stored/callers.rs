//! Programmatic tool calls. The model writes *code*, which its provider runs, and that code calls the
//! client's tools. The results go to the code, and are not in the model's context.
//!
//! | | Code | In each of its calls | The code's output |
//! | --- | --- | --- | --- |
//! | Anthropic | `server_tool_use` | `caller.tool_id` | `..._tool_result` |
//! | OpenAI Responses | `program` | `caller.caller_id` | `program_output` |
//! | AI SDK | a call with `providerExecuted` | `caller` in the provider's options | its result |

use fastpaca_conversation::{ToolRef, inspect_part, names_of_call, tool_digest};

use super::{Stored, kind};
use crate::Format;
use crate::json::fields::Object;
use crate::json::{fields_of, get_field};

/// A message that shows anything about code contains one of these. Searching for them is faster than parsing.
const SIGNS: [&str; 6] =
    ["\"caller\"", "\"program", "server_tool_", "_tool_result\"", "\"tool-result\"", "\"providerExecuted\""];

/// The code that has made a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    /// The digest of the code's ID.
    pub code: u64,
    /// The family of the model that wrote the code.
    family: &'static str,
    /// The format in which a request keeps the `caller`. `None` for LangChain's blocks.
    format: Option<Format>,
}

impl Caller {
    /// `None` if the model has made this call itself, or the part is no call.
    pub(crate) fn of(part: &str) -> Option<Caller> {
        // Nearly no part has the field, and searching for it is faster than parsing.
        if !part.contains("\"caller\"") {
            return None;
        }
        fields_of(part).find_map(|field| {
            let caller = match &*field.name {
                "caller" => field.value,
                "extras" => get_field(field.value, "caller")?,
                "providerOptions" | "callProviderMetadata" => {
                    fields_of(field.value).find_map(|provider| get_field(provider.value, "caller"))?
                }
                _ => return None,
            };
            let caller = Object::read(caller)?;
            let (family, own_format) = match caller.text(&["type"]).as_deref() {
                Some("program") => ("gpt", Format::OpenaiResponses),
                _ => ("claude", Format::Anthropic),
            };
            let format = match &*field.name {
                "caller" => Some(own_format),
                "extras" => None,
                _ => Some(Format::AiSdk),
            };
            let id = caller.text(&["tool_id", "toolId", "caller_id", "callerId"])?;
            Some(Caller { code: tool_digest(&id), family, format })
        })
    }

    /// Whether a window in this `format`, for a model of this `family`, goes to the provider that runs the
    /// code. Either may be unknown.
    pub fn is_reached_by(self, format: Option<Format>, family: Option<&str>) -> bool {
        (format.is_none() || format == self.format) && family.is_none_or(|family| family == self.family)
    }
}

/// A call of the client's tool that code has made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallOfCode {
    /// Its position among the parts of its message.
    pub part: u32,
    pub caller: Caller,
    /// Whether the part also holds the result, as in a `UIMessage`.
    pub has_result: bool,
}

/// What a message shows about code. Any tool that a provider runs may be code, since only its calls show that
/// it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CodeUse {
    /// The digests of the IDs of the code that begins in the message.
    pub begun: Vec<u64>,
    /// The same for the code whose output the message has.
    pub ended: Vec<u64>,
    pub calls: Vec<CallOfCode>,
}

impl CodeUse {
    /// `None` if the stored message shows nothing about code, like nearly all.
    pub fn of(body: &str) -> Option<CodeUse> {
        let stored = SIGNS.iter().any(|sign| body.contains(sign)).then(|| Stored::read(body))??;
        let mut found = CodeUse::default();
        for (part, index) in stored.parts.into_iter().zip(0..) {
            let kind = kind(part);
            let tool = inspect_part(part).map_or(ToolRef::None, |facts| facts.tool);
            let has_result = matches!(tool, ToolRef::Result(_) | ToolRef::Exchange(_));
            // In a `ModelMessage`, the result of a provider's tool is in the assistant's message.
            let is_providers = kind.starts_with("program")
                || kind.starts_with("server_tool_")
                || kind.ends_with("_tool_result")
                || kind == "tool-result" && stored.role == "assistant"
                || get_field(part, "providerExecuted") == Some("true");
            if is_providers {
                let id = names_of_call(part).0.map(|id| tool_digest(&id));
                found.begun.extend(id.filter(|_| !matches!(tool, ToolRef::Result(_))));
                found.ended.extend(id.filter(|_| has_result));
            } else if matches!(tool, ToolRef::Call(_) | ToolRef::Exchange(_)) {
                found.calls.extend(Caller::of(part).map(|caller| CallOfCode {
                    part: index,
                    caller,
                    has_result,
                }));
            }
        }
        (found != CodeUse::default()).then_some(found)
    }
}
