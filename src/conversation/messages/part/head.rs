//! Reads from the JSON of one part whether it is a tool call or a result, and of which call.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{InvalidPart, REDACTED_PART};
use crate::messages::kinds::{is_served_result, may_bind_reasoning};

pub(super) enum Role {
    Plain,
    Call,
    Result,
    Exchange,
}

/// The fields of a part that matter for planning. If a field is given twice, the last one counts.
#[derive(Default)]
pub(super) struct PartHead<'a> {
    pub(super) kind: Cow<'a, str>,
    pub(super) text: Option<&'a str>,
    /// The state of the call, as JSON. Only parts that can hold both a call and its result have one.
    state: Option<&'a str>,
    has_output: bool,
    pub(super) is_async: bool,
    /// Who runs a tool of OpenAI Responses that either side can run, as JSON: `"client"` or `"server"`.
    execution: Option<&'a str>,
    /// Options for the model's provider, in the shape of the AI SDK.
    provider: Option<&'a str>,
    wrapped: Option<&'a str>,
    name: Name<'a>,
}

/// The fields that name a call: its id and its tool.
#[derive(Default)]
pub(super) struct Name<'a> {
    ids: [Option<&'a RawValue>; ID_KEYS.len()],
    names: [Option<&'a RawValue>; NAME_KEYS.len()],
    has_output: bool,
}

/// Fields that hold the id of a call, most specific first. A result may have an `id` of its own in addition
/// to the ID of its call.
const ID_KEYS: [&str; 7] =
    ["tool_call_id", "tool_use_id", "toolCallId", "toolUseId", "call_id", "approval_request_id", "id"];
/// Fields that hold the name of the tool.
const NAME_KEYS: [&str; 3] = ["name", "toolName", "tool_name"];

impl<'a> PartHead<'a> {
    pub(super) fn read(json: &'a str) -> Result<PartHead<'a>, InvalidPart> {
        let head = serde_json::Deserializer::from_str(json).deserialize_map(PartVisitor);
        head.map_err(|_| InvalidPart::NotAnObject)?.ok_or(InvalidPart::NoType)
    }

    pub(super) fn role(&self) -> Role {
        match &*self.kind {
            "tool_call" | "tool_use" | "tool-call" | "function_call" => Role::Call,
            "tool_result" | "tool-result" => Role::Result,
            "function_result" if self.name.has("call_id") => Role::Result,
            // An entry of `tool_calls`. Without the wrapped object, the part is not a call, although it has
            // the same `type`.
            "function" | "custom" if self.wrapped.is_some() => Role::Call,
            "functionCall" | "toolUse" | "server_tool_use" | "mcp_tool_use" | "server_tool_call" => {
                Role::Call
            }
            "functionResponse" | "toolResult" | "server_tool_result" => Role::Result,
            "custom_tool_call"
            | "computer_call"
            | "local_shell_call"
            | "shell_call"
            | "apply_patch_call"
            | "tool_search_call"
            | "clock_call"
            | "mcp_approval_request" => Role::Call,
            // A `program` or a `multi_agent_call` is no call here, since it may span rounds of the client's
            // calls. Its output still needs its own ID, or it would resolve one of those.
            "tool_search_output" | "program_output" | "mcp_approval_response" => Role::Result,
            other if other.ends_with("_call_output") => Role::Result,
            other if other.ends_with("_call") && self.execution.is_some() => Role::Call,
            // These refer to a call that is another part of the message.
            "tool-approval-request" | "tool-approval-response" if self.state.is_none() => Role::Plain,
            // A placeholder stands for a call only if it has an id field, even one that is `null`.
            REDACTED_PART if !self.name.ids.iter().any(Option::is_some) => Role::Plain,
            other if matches!(other, "dynamic-tool" | REDACTED_PART) || other.starts_with("tool-") => {
                if self.has_result() { Role::Exchange } else { Role::Call }
            }
            other if is_served_result(other) => Role::Result,
            _ => Role::Plain,
        }
    }

    /// Whether this is the output of a tool that OpenAI runs within one response.
    pub(super) fn is_hosted_output(&self) -> bool {
        matches!(&*self.kind, "clock_call_output" | "multi_agent_call_output")
            || self.kind.ends_with("_call_output") && self.execution == Some(r#""server""#)
    }

    /// Whether a part that holds a call also holds its result.
    fn has_result(&self) -> bool {
        match self.state {
            Some(state) => {
                matches!(state, r#""output-available""# | r#""output-error""# | r#""output-denied""#)
            }
            None => self.has_output || self.wrapped().has_output,
        }
    }

    /// Whether the provider has signed this part together with everything before it.
    pub(super) fn is_signed(&self) -> bool {
        self.provider.is_some_and(|json| {
            let providers: Result<BTreeMap<Cow<'_, str>, Signed>, _> = serde_json::from_str(json);
            providers.is_ok_and(|all| all.iter().any(|(name, signed)| signed.0 && may_bind_reasoning(name)))
        })
    }

    /// The fields of the wrapped object that name the call.
    pub(super) fn wrapped(&self) -> Name<'a> {
        let read = |json| serde_json::Deserializer::from_str(json).deserialize_map(NameVisitor).ok();
        self.wrapped.and_then(read).unwrap_or_default()
    }

    pub(super) fn id(&self, wrapped: &Name<'a>) -> Option<Cow<'a, str>> {
        let mut ids = &self.name.ids[..];
        if self.kind.starts_with("tool_search_") {
            // For searches that the provider runs itself, `id` is not the id of a call: no other item refers
            // to it.
            ids = &ids[..ID_KEYS.len() - 1];
        }
        ids.iter().chain(&wrapped.ids).flatten().find_map(|raw| scalar(raw.get()))
    }

    /// The name of the tool.
    pub(super) fn tool(&self, wrapped: &Name<'a>) -> Option<Cow<'_, str>> {
        let names = self.name.names.iter().chain(&wrapped.names);
        names.flatten().find_map(|raw| scalar(raw.get())).or_else(|| match &*self.kind {
            "tool-call" | "tool-result" | "tool-invocation" => None,
            kind => kind.strip_prefix("tool-").map(Cow::Borrowed),
        })
    }

    pub(super) fn marker(&self, wrapped: &Name<'a>) -> String {
        match self.tool(wrapped) {
            Some(name) => format!("[tool call: {name}]"),
            None => "[tool call]".to_owned(),
        }
    }
}

impl<'a> Name<'a> {
    fn has(&self, key: &str) -> bool {
        ID_KEYS.iter().zip(&self.ids).any(|(known, id)| *known == key && id.is_some())
    }

    /// Stores the field's value if the field names the call or its tool. Returns whether it did.
    fn take<A: MapAccess<'a>>(&mut self, key: &str, map: &mut A) -> Result<bool, A::Error> {
        if let Some(at) = ID_KEYS.iter().position(|known| *known == key) {
            self.ids[at] = Some(map.next_value()?);
        } else if let Some(at) = NAME_KEYS.iter().position(|known| *known == key) {
            self.names[at] = Some(map.next_value()?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

/// The content of a JSON string, or a number as it is written. `None` for any other value.
pub(super) fn scalar(json: &str) -> Option<Cow<'_, str>> {
    match json.as_bytes().first()? {
        b'"' => serde_json::from_str::<Text<'_>>(json).ok().map(|text| text.0),
        b'-' | b'0'..=b'9' => Some(Cow::Borrowed(json)),
        _ => None,
    }
}

/// Whether a JSON string is empty or only whitespace. The first character decides for most texts.
pub(super) fn is_blank(json: &str) -> bool {
    match json.as_bytes() {
        [b'"', b'"' | b'\\' | b' ' | 128.., ..] => scalar(json).is_some_and(|text| text.trim().is_empty()),
        _ => false,
    }
}

/// A JSON string, borrowed where it has no escapes.
#[derive(serde::Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// Whether the options of one provider contain a signature.
struct Signed(bool);

impl<'de> serde::Deserialize<'de> for Signed {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Signed, D::Error> {
        let json: &RawValue = serde::Deserialize::deserialize(deserializer)?;
        let fields: Result<BTreeMap<Cow<'_, str>, IgnoredAny>, _> = serde_json::from_str(json.get());
        let signs = |name: &Cow<'_, str>| matches!(&**name, "signature" | "redactedData");
        Ok(Signed(fields.is_ok_and(|fields| fields.keys().any(signs))))
    }
}

struct PartVisitor;

impl<'de> Visitor<'de> for PartVisitor {
    /// `None` when there is no string `type`.
    type Value = Option<PartHead<'de>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a message part")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut head = PartHead::default();
        let mut kind = None;
        while let Some(Text(key)) = map.next_key()? {
            match &*key {
                "type" => {
                    let raw = raw(&mut map)?;
                    kind = raw.starts_with('"').then(|| scalar(raw)).flatten();
                }
                "text" => head.text = Some(raw(&mut map)?),
                "async" | "async_" => head.is_async = raw(&mut map)? == "true",
                "execution" => head.execution = Some(raw(&mut map)?),
                "state" => head.state = Some(raw(&mut map)?),
                "providerMetadata" | "providerOptions" => head.provider = Some(raw(&mut map)?),
                "functionCall" | "functionResponse" | "function_call" | "function_response" | "toolUse"
                | "toolResult" | "toolInvocation" | "function" | "custom" => {
                    head.wrapped = Some(raw(&mut map)?)
                }
                key if head.name.take(key, &mut map)? => {}
                key => {
                    head.has_output |= is_output(key);
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        let Some(kind) = kind else { return Ok(None) };
        head.kind = kind;
        Ok(Some(head))
    }
}

struct NameVisitor;

impl<'de> Visitor<'de> for NameVisitor {
    type Value = Name<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a tool call or its result")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut name = Name::default();
        while let Some(Text(key)) = map.next_key()? {
            if !name.take(&key, &mut map)? {
                name.has_output |= is_output(&key);
                map.next_value::<IgnoredAny>()?;
            }
        }
        Ok(name)
    }
}

fn raw<'a, A: MapAccess<'a>>(map: &mut A) -> Result<&'a str, A::Error> {
    map.next_value::<&RawValue>().map(RawValue::get)
}

fn is_output(key: &str) -> bool {
    matches!(key, "output" | "errorText" | "result")
}
