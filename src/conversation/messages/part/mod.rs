//! What planning needs to know about the parts of a message: their kind, their tokens, and which of them are
//! tool calls and results.
//!
//! The edge calls [`inspect_part`] once for each received part. After that, the core parses no part again.
//! The exception is [`render_edited`](crate::render_edited), for the few parts that a policy replaces.

mod head;

use std::borrow::Cow;

use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_64;

use self::head::{PartHead, Role, is_blank, scalar};
use super::kinds::{
    ALL_OR_NOTHING, ASYNC_CUSTOM_CALL, ASYNC_FUNCTION_CALL, BROWSER_STATE_RESULT, HOSTED, UNRESOLVED,
    WHOLE_SDK_RESULT, is_indivisible, is_of_interface, is_signed,
};

/// Maximum number of parts that the edge accepts in one message.
pub const MAX_PARTS: usize = 1_024;
/// Longest `type` of a part in bytes. Some clients write `tool-` and the tool's name, which may have 64
/// bytes.
pub const MAX_KIND_BYTES: usize = 72;

/// The `type` of a part. A well-known one needs no heap memory and takes one byte on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PartKind {
    /// Index into [`WELL_KNOWN`].
    Known(u8),
    Other(Box<str>),
}

/// Part types with a code of their own. Persisted by index: append only, never reorder.
const WELL_KNOWN: [&str; 17] = [
    "text",
    "tool_call",
    "tool_result",
    "tool_use",
    "tool-call",
    "tool-result",
    "reasoning",
    "thinking",
    "image",
    "image_url",
    "file",
    "audio",
    "tool-invocation",
    "dynamic-tool",
    "function_call",
    "function_call_output",
    "step-start",
];

impl PartKind {
    /// A plain `text` part.
    pub const TEXT: PartKind = PartKind::Known(0);

    /// `None` when the type is longer than [`MAX_KIND_BYTES`].
    pub fn new(kind: &str) -> Option<PartKind> {
        match WELL_KNOWN.iter().position(|known| *known == kind) {
            Some(code) => Some(PartKind::Known(code as u8)),
            None if kind.len() <= MAX_KIND_BYTES => Some(PartKind::Other(kind.into())),
            None => None,
        }
    }

    /// Reads the code of a well-known type back.
    pub(crate) fn from_code(code: u64) -> Option<PartKind> {
        (code < WELL_KNOWN.len() as u64).then_some(PartKind::Known(code as u8))
    }

    /// Whether it is an approval, a request for one, or a user interface's call that has no result yet.
    pub fn decides_a_call(&self) -> bool {
        let approvals = [
            "tool-approval-request",
            "tool-approval-response",
            "mcp_approval_request",
            "mcp_approval_response",
        ];
        approvals.contains(&self.as_str()) || self.as_str().ends_with(UNRESOLVED)
    }

    /// Whether it is reasoning that the provider binds to everything before it.
    pub fn is_signed(&self) -> bool {
        is_signed(self)
    }

    /// The `type` as text.
    pub fn as_str(&self) -> &str {
        match self {
            PartKind::Known(code) => WELL_KNOWN.get(usize::from(*code)).copied().unwrap_or_default(),
            PartKind::Other(kind) => kind,
        }
    }
}

/// The `type` of the placeholder for a part of a redacted message. The placeholder for a tool call names the
/// call, so that results still find it. No model is shown such a part.
pub const REDACTED_PART: &str = "data-erased";

/// The role of a part in a tool call. The number is the [`tool_digest`] of the call's id, if the part has
/// one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ToolRef {
    #[default]
    None,
    Call(Option<u64>),
    Result(Option<u64>),
    /// Call and result in one part, as messages of user interfaces have them (`tool-NAME` with an output). If
    /// an earlier call has the same id, this is its result. If not, it is both the call and the result.
    Exchange(Option<u64>),
}

/// One part of a received message, with its tokens counted by the edge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartMeta {
    pub kind: PartKind,
    /// The part's share of the message's token count.
    pub tokens: u32,
    /// Tokens of the text marker that replaces a call under `strip_tool_results`. 0 for other parts.
    pub marker_tokens: u32,
    pub tool: ToolRef,
}

/// What [`inspect_part`] reads from a part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartFacts {
    pub kind: PartKind,
    pub tool: ToolRef,
    /// The text marker that replaces a call under `strip_tool_results`. The edge counts its tokens.
    pub marker: Option<String>,
}

/// Why a JSON value is not a part. The client reads this text after the path of the part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPart {
    #[error("must be an object")]
    NotAnObject,
    #[error("must have a string `type`")]
    NoType,
    #[error("`type` must not be longer than {MAX_KIND_BYTES} bytes")]
    TypeTooLong,
}

/// Digest of a tool call's id. Calls and results are matched by it.
pub fn tool_digest(id: &str) -> u64 {
    xxh3_64(id.as_bytes())
}

/// Kind of a text part that is empty or only whitespace.
const BLANK_TEXT: &str = "text-blank";
/// Kind of the text parts in a `tool` message: they are the tool's result.
const TOOL_TEXT: &str = "tool_result";
/// Kind of signed reasoning in the shape of the AI SDK. The provider rejects it once the messages before it
/// have changed.
const SIGNED_REASONING: &str = "reasoning-signed";

/// Reads what planning needs from the JSON of one part: its kind, and whether it is a tool call or a result.
///
/// The kind is the part's `type`, with five exceptions: blank texts, signed reasoning, asynchronous calls,
/// calls of user interfaces that have no result yet, and a browser's state. These get kinds of their own.
///
/// The id of a call is the first of `tool_call_id`, `tool_use_id`, `toolCallId`, `toolUseId`, `call_id`,
/// `approval_request_id` and `id` that is a string or a number. It is looked up in the part first, then in
/// the object that the part wraps (`{"type":"toolUse","toolUse":{"toolUseId":...}}`).
pub fn inspect_part(json: &str) -> Result<PartFacts, InvalidPart> {
    let head = PartHead::read(json)?;
    let kind = match &*head.kind {
        "text" if head.text.is_some_and(is_blank) => BLANK_TEXT,
        "reasoning" if head.is_signed() => SIGNED_REASONING,
        "function_call" if head.is_async => ASYNC_FUNCTION_CALL,
        "custom_tool_call" if head.is_async => ASYNC_CUSTOM_CALL,
        "tool_result" if is_browser_state(json) => BROWSER_STATE_RESULT,
        kind => kind,
    };
    let role = head.role();
    let kind = PartKind::new(kind).ok_or(InvalidPart::TypeTooLong)?;
    let waits = matches!(role, Role::Call) && is_of_interface(kind.as_str());
    let unresolved = waits.then(|| PartKind::new(&format!("{}{UNRESOLVED}", kind.as_str()))).flatten();
    let hosted = head.is_hosted_output().then(|| PartKind::new(&format!("{}{HOSTED}", head.kind))).flatten();
    let kind = unresolved.or(hosted).unwrap_or(kind);
    if let Role::Plain = role {
        return Ok(PartFacts { kind, tool: ToolRef::None, marker: None });
    }
    let wrapped = head.wrapped();
    let digest = head.id(&wrapped).map(|id| tool_digest(&id));
    let tool = match role {
        Role::Plain => ToolRef::None,
        Role::Call => ToolRef::Call(digest),
        Role::Result => ToolRef::Result(digest),
        Role::Exchange => ToolRef::Exchange(digest),
    };
    let marker = matches!(tool, ToolRef::Call(_) | ToolRef::Exchange(_)).then(|| head.marker(&wrapped));
    Ok(PartFacts { kind, tool, marker })
}

/// Whether the content of a result is one `browser_state` block. Claude's browser toolset accepts nothing
/// else as the successful result of a tool that manages tabs.
pub fn is_browser_state(result: &str) -> bool {
    #[derive(serde::Deserialize)]
    struct OneBlock {
        content: [Block; 1],
    }
    #[derive(serde::Deserialize)]
    struct Block {
        r#type: String,
    }
    result.contains(r#""browser_state""#)
        && serde_json::from_str(result).is_ok_and(|it: OneBlock| it.content[0].r#type == "browser_state")
}

/// The id of the call that a part makes or belongs to, and the name of its tool.
pub fn names_of_call(json: &str) -> (Option<String>, Option<String>) {
    let Ok(head) = PartHead::read(json) else { return (None, None) };
    let wrapped = head.wrapped();
    (head.id(&wrapped).map(Cow::into_owned), head.tool(&wrapped).map(Cow::into_owned))
}

impl PartFacts {
    /// The facts of a text part, from its text as a JSON string.
    pub fn of_text(text: &str) -> PartFacts {
        let blank = is_blank(text).then(|| PartKind::new(BLANK_TEXT)).flatten();
        PartFacts { kind: blank.unwrap_or(PartKind::TEXT), tool: ToolRef::None, marker: None }
    }

    /// Marks a result that a window must show whole, or else replace with a placeholder.
    pub fn mark_all_or_nothing(&mut self) {
        if is_indivisible(self.kind.as_str()) {
            return;
        }
        let marked = match self.kind.as_str() {
            "tool-result" => PartKind::new(WHOLE_SDK_RESULT),
            kind => PartKind::new(&format!("{kind}{ALL_OR_NOTHING}")),
        };
        if let Some(marked) = marked {
            self.kind = marked;
        }
    }

    /// Marks the parts of a `tool` message as the result of a call, if none of them says so itself. Does
    /// nothing for other messages, so it can be called for every message.
    ///
    /// Many SDKs put the call's id outside the parts, in `tool_call_id`, and some in the metadata. With an
    /// id, every part is a result of that call. Without one, only the first part is a result, and it resolves
    /// the next unresolved call.
    pub fn link_to_call<P: AsMut<PartFacts>>(
        parts: &mut [P],
        role: &str,
        tool_call_id: Option<&str>,
        metadata: &str,
    ) {
        let is_tool_part = |part: &mut P| {
            let PartFacts { kind, tool, .. } = part.as_mut();
            *tool != ToolRef::None || kind.as_str() == "tool-approval-response"
        };
        if !role.eq_ignore_ascii_case("tool") || parts.iter_mut().any(is_tool_part) {
            return;
        }
        let id = tool_call_id.and_then(scalar).or_else(|| {
            let named: Named<'_> = serde_json::from_str(metadata).ok()?;
            scalar(named.tool_call_id?.get())
        });
        let digest = id.map(|id| tool_digest(&id));
        for (index, part) in parts.iter_mut().enumerate() {
            let part = part.as_mut();
            if part.kind == PartKind::TEXT || part.kind.as_str() == BLANK_TEXT {
                part.kind = PartKind::new(TOOL_TEXT).unwrap_or(PartKind::TEXT);
            }
            if index == 0 || digest.is_some() {
                part.tool = ToolRef::Result(digest);
            }
        }
    }
}

impl AsMut<PartFacts> for PartFacts {
    fn as_mut(&mut self) -> &mut PartFacts {
        self
    }
}

#[derive(serde::Deserialize)]
struct Named<'a> {
    #[serde(borrow)]
    tool_call_id: Option<&'a RawValue>,
}

/// The text marker that replaces the tool call `json` under `strip_tool_results`.
pub(crate) fn marker_text(json: &str) -> Result<String, InvalidPart> {
    PartHead::read(json).map(|head| head.marker(&head.wrapped()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tool(json: &str) -> ToolRef {
        inspect_part(json).unwrap().tool
    }

    /// Every part here names the call `x`.
    #[test]
    fn recognises_the_spellings_of_tool_parts() {
        let x = Some(tool_digest("x"));
        let calls = r#"
            {"type":"tool_call","id":"x"}
            {"type":"tool_call","id":"y","tool_call_id":"x"}
            {"type":"tool_use","id":"\u0078"}
            {"type":"server_tool_use","id":"x","name":"web_search"}
            {"type":"mcp_tool_use","id":"x"}
            {"type":"tool-call","toolCallId":"x"}
            {"type":"function","id":"x","function":{"name":"f","arguments":"{}"}}
            {"id":"x","custom":{"name":"f","input":""},"type":"custom"}
            {"type":"function_call","id":"fc","call_id":"x"}
            {"type":"custom_tool_call","id":"ctc","call_id":"x"}
            {"type":"computer_call","id":"cu","call_id":"x"}
            {"type":"local_shell_call","id":"lsh","call_id":"x"}
            {"type":"shell_call","id":"sh","call_id":"x"}
            {"type":"apply_patch_call","id":"apc","call_id":"x"}
            {"type":"tool_search_call","id":"tsc","call_id":"x"}
            {"type":"clock_call","id":"clk","call_id":"x"}
            {"type":"video_metadata_call","id":"vm","call_id":"x","execution":"server"}
            {"type":"video_read_call","id":"vr","call_id":"x","execution":"client"}
            {"type":"mcp_approval_request","id":"x","name":"f"}
            {"type":"functionCall","functionCall":{"id":"x","name":"f","args":{}}}
            {"type":"functionCall","function_call":{"id":"x","name":"f","args":{}}}
            {"type":"toolUse","toolUse":{"toolUseId":"x","name":"f","input":{"id":"y"}}}
            {"type":"tool-search","toolCallId":"x","input":{}}
            {"type":"tool-search","toolCallId":"x","state":"input-available","output":null}
            {"type":"dynamic-tool","toolCallId":"x","state":"approval-responded","approval":{"id":"y"}}
            {"type":"tool-invocation","toolInvocation":{"toolCallId":"x","state":"call"}}
            {"type":"data-erased","toolCallId":"x"}"#;
        let results = r#"
            {"id":"own","tool_call_id":"x","type":"tool_result"}
            {"type":"tool_result","tool_use_id":"x"}
            {"type":"web_search_tool_result","tool_use_id":"x"}
            {"type":"mcp_tool_result","tool_use_id":"x"}
            {"type":"server_tool_result","id":"lc_1","tool_call_id":"x"}
            {"type":"tool-result","toolCallId":"x"}
            {"type":"function_call_output","id":"fco","call_id":"x"}
            {"type":"custom_tool_call_output","call_id":"x"}
            {"type":"computer_call_output","call_id":"x"}
            {"type":"local_shell_call_output","id":"x"}
            {"type":"shell_call_output","call_id":"x"}
            {"type":"apply_patch_call_output","call_id":"x"}
            {"type":"tool_search_output","id":"tso","call_id":"x"}
            {"type":"clock_call_output","id":"clo","call_id":"x"}
            {"type":"video_metadata_call_output","call_id":"x"}
            {"type":"video_read_call_output","call_id":"x","execution":"client"}
            {"type":"program_output","id":"po","call_id":"x"}
            {"type":"multi_agent_call_output","call_id":"x"}
            {"type":"mcp_approval_response","id":"own","approval_request_id":"x","approve":true}
            {"type":"functionResponse","functionResponse":{"id":"x","name":"f","response":{"output":1}}}
            {"type":"toolResult","toolResult":{"toolUseId":"x","content":[]}}"#;
        let exchanges = r#"
            {"type":"tool-search","toolCallId":"x","output":[]}
            {"type":"dynamic-tool","toolCallId":"x","errorText":"e"}
            {"type":"tool-search","toolCallId":"x","state":"output-available","output":1}
            {"type":"tool-search","toolCallId":"x","state":"output-error","errorText":"e"}
            {"type":"tool-search","toolCallId":"x","state":"output-denied"}
            {"type":"tool-invocation","toolInvocation":{"toolCallId":"x","state":"result","result":1}}
            {"type":"data-erased","toolCallId":"x","state":"output-available"}"#;
        for (parts, expected) in
            [(calls, ToolRef::Call(x)), (results, ToolRef::Result(x)), (exchanges, ToolRef::Exchange(x))]
        {
            parts.trim().lines().for_each(|part| assert_eq!(tool(part.trim()), expected, "{part}"));
        }
        assert_eq!(tool(r#"{"type":"functionCall","functionCall":{"name":"f"}}"#), ToolRef::Call(None));
        assert_eq!(tool(r#"{"type":"tool_search_call","id":"tsc","call_id":null}"#), ToolRef::Call(None));
        assert_eq!(tool(r#"{"type":"data-erased","toolCallId":null}"#), ToolRef::Call(None));
        assert_eq!(tool(r#"{"type":"data-erased"}"#), ToolRef::None);
    }

    #[test]
    fn tools_that_a_provider_runs_are_not_calls() {
        for kind in
            ["web_search_call", "file_search_call", "code_interpreter_call", "mcp_call", "mcp_list_tools"]
        {
            assert_eq!(tool(&format!(r#"{{"type":"{kind}","id":"x"}}"#)), ToolRef::None);
        }
        let approval = r#"{"type":"tool-approval-request","approvalId":"a","toolCallId":"x"}"#;
        assert_eq!(tool(approval), ToolRef::None, "the call is a separate part");
    }

    #[test]
    fn markers_name_the_tool() {
        for (part, marker) in [
            (r#"{"type":"function","id":"x","function":{"name":"stock"}}"#, "[tool call: stock]"),
            (r#"{"type":"toolUse","toolUse":{"name":"stock"}}"#, "[tool call: stock]"),
            (r#"{"type":"tool-stock","toolCallId":"x"}"#, "[tool call: stock]"),
            (r#"{"type":"tool-call"}"#, "[tool call]"),
        ] {
            assert_eq!(inspect_part(part).unwrap().marker.as_deref(), Some(marker));
            assert_eq!(marker_text(part).as_deref(), Ok(marker));
        }
    }

    #[test]
    fn blank_texts_and_signed_reasoning_have_kinds_of_their_own() {
        let signed = |field: &str, signs: &str| {
            format!(r#"{{"type":"reasoning","text":"so","{field}":{{"anthropic":{{{signs}}},"x":1}}}}"#)
        };
        for (part, kind) in [
            (r#"{"type":"text","text":" \n\t\u00a0"}"#.to_owned(), "text-blank"),
            (r#"{"text":"","type":"text"}"#.to_owned(), "text-blank"),
            (r#"{"type":"text","text":" \n."}"#.to_owned(), "text"),
            (r#"{"type":"text"}"#.to_owned(), "text"),
            (r#"{"type":"reasoning","text":""}"#.to_owned(), "reasoning"),
            (signed("providerMetadata", r#""signature":"c2ln""#), "reasoning-signed"),
            (signed("providerOptions", r#""redactedData":"c2ln""#), "reasoning-signed"),
            (signed("providerOptions", r#""other":"signature""#), "reasoning"),
            (signed("providerOptions", r#""signature":"c2ln""#).replace("anthropic", "google"), "reasoning"),
        ] {
            assert_eq!(inspect_part(&part).unwrap().kind.as_str(), kind, "{part}");
        }
        assert_eq!(PartFacts::of_text(r#""\n""#).kind.as_str(), "text-blank");
        assert_eq!(PartFacts::of_text(r#""a""#).kind, PartKind::TEXT);
    }

    #[test]
    fn parts_of_a_tool_message_are_its_result() {
        let facts = |role: &str, id: Option<&str>, metadata: &str, parts: &[&str]| {
            let mut facts: Vec<PartFacts> = parts.iter().map(|part| inspect_part(part).unwrap()).collect();
            PartFacts::link_to_call(&mut facts, role, id, metadata);
            facts.iter().map(|part| (part.kind.as_str().to_owned(), part.tool)).collect::<Vec<_>>()
        };
        let text = r#"{"type":"text","text":"41"}"#;
        let of_text = "tool_result".to_owned();
        let x = Some(tool_digest("x"));
        assert_eq!(facts("tool", Some("\"x\""), "{}", &[text]), [(of_text.clone(), ToolRef::Result(x))]);
        let in_metadata = r#"{"a":[],"tool_call_id":"x"}"#;
        assert_eq!(
            facts("tool", None, in_metadata, &[text; 2]),
            vec![(of_text.clone(), ToolRef::Result(x)); 2]
        );
        let unnamed = [(of_text.clone(), ToolRef::Result(None)), (of_text, ToolRef::None)];
        assert_eq!(facts("tool", None, "{}", &[text; 2]), unnamed);
        assert_eq!(facts("user", None, in_metadata, &[text]), [("text".to_owned(), ToolRef::None)]);
        let result = r#"{"type":"tool_result","tool_use_id":"x"}"#;
        assert_eq!(facts("tool", None, "{}", &[text, result])[0], ("text".to_owned(), ToolRef::None));
        let approval = r#"{"type":"tool-approval-response","approvalId":"a","approved":true}"#;
        assert_eq!(facts("tool", None, "{}", &[approval])[0].1, ToolRef::None);
    }

    #[test]
    fn other_parts_and_odd_ids_are_accepted() {
        assert_eq!(tool(r#"{"type":"toolbox","id":"x"}"#), ToolRef::None);
        assert_eq!(tool(r#"{"type":"text","text":"x","id":{"a":[1]}}"#), ToolRef::None);
        assert_eq!(tool(r#"{"type":"tool_call","id":null}"#), ToolRef::Call(None));
        assert_eq!(tool(r#"{"type":"tool_call","id":["x"]}"#), ToolRef::Call(None));
        assert_eq!(tool(r#"{"type":"tool_call","id":17}"#), ToolRef::Call(Some(tool_digest("17"))));
        assert_eq!(tool(r#"{"type":"text","type":"tool_call"}"#), ToolRef::Call(None));
    }

    #[test]
    fn says_what_is_wrong_with_a_part() {
        for json in ["1", "[]", "\"text\"", "null", "{", "{\"type\"}"] {
            assert_eq!(inspect_part(json), Err(InvalidPart::NotAnObject), "{json}");
        }
        for json in ["{}", r#"{"type":null}"#, r#"{"type":["text"]}"#, r#"{"text":"type"}"#] {
            assert_eq!(inspect_part(json), Err(InvalidPart::NoType), "{json}");
        }
        let longest = "x".repeat(MAX_KIND_BYTES);
        assert_eq!(inspect_part(&format!(r#"{{"type":"{longest}"}}"#)).unwrap().kind.as_str(), longest);
        assert_eq!(inspect_part(&format!(r#"{{"type":"{longest}x"}}"#)), Err(InvalidPart::TypeTooLong));
    }

    #[test]
    fn kinds_give_the_type_back() {
        for (code, kind) in WELL_KNOWN.iter().enumerate() {
            assert_eq!(PartKind::new(kind), Some(PartKind::Known(code as u8)));
            assert_eq!(PartKind::from_code(code as u64).unwrap().as_str(), *kind);
        }
        assert_eq!(PartKind::new("anything/else").unwrap().as_str(), "anything/else");
        assert_eq!(PartKind::TEXT.as_str(), "text");
        assert_eq!(PartKind::from_code(WELL_KNOWN.len() as u64), None);
    }
}
