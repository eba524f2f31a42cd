//! Reads tool calls and their results, of the client and of the provider.

use std::borrow::Cow;

use super::super::block::{Block, Call, CallKind, DENIED, Input, MessagePart, Output, Served, ToolResult};
use super::super::note::Change;
use super::media::video_clip;
use super::result_content::{Copied, is_valid_output};
use super::{Message, Reader, Speaker};
use crate::Format;
use crate::family::Tools;
use crate::json::fields::{Object, json_as_text};
use crate::json::{fields_of, get_field, items};
use crate::reply::draft::field;
use crate::stored::SentAs;

/// Fields that hold the id of a call, most specific first.
const IDS: &[&str] =
    &["call_id", "tool_use_id", "tool_call_id", "toolCallId", "toolUseId", "approval_request_id", "id"];
const NAMES: &[&str] = &["name", "toolName", "tool_name"];
/// The extra fields of a `tool` message that describe its result.
pub(super) const RESULT_FIELDS: [&[&str]; 3] = [IDS, NAMES, &["status", "is_error"]];
const NO_TEXT: &str = "\"\"";

impl<'a> Reader<'a> {
    /// Reads a part that has to do with a tool. `None` for any other part.
    pub(super) fn tool(
        &mut self,
        kind: &str,
        sent_type: Option<Cow<'a, str>>,
        part: &mut Object<'a>,
        is_native: bool,
        is_item: bool,
    ) -> Option<Block<'a>> {
        if self.source.sent_as == Some(SentAs::Step)
            && let Some(block) = self.step(sent_type.as_deref().unwrap_or(kind), part)
        {
            return Some(block);
        }
        let is_servers = || part.is("execution", r#""server""#);
        Some(match kind {
            "tool-approval-request" => {
                Block::Permission { id: part.text(&["approvalId"])?, call: part.text(&["toolCallId"])? }
            }
            "tool-approval-response" => Block::Permitted { id: part.text(&["approvalId"])? },
            "server_tool_use" | "mcp_tool_use" | "server_tool_call" => self.served_call(part.text(IDS)),
            "tool-call" if part.is("providerExecuted", "true") => self.served_call(part.text(IDS)),
            "toolUse" if part.is("type", r#""server_tool_use""#) => self.served_call(part.text(IDS)),
            "executableCode" | "codeExecutionResult" | "toolCall" | "toolResponse" | "mcp_list_tools" => {
                Block::Served(Served::Whole)
            }
            "function" if !part.has(kind) => {
                part.open(&sent_type.unwrap_or_default());
                self.call(kind, part, CallKind::Other, is_native)
            }
            "custom" if !part.has(kind) => return None,
            "function" | "custom" | "function_call" | "custom_tool_call" | "functionCall" => {
                self.call(kind, part, CallKind::Function, is_native)
            }
            "tool_use" | "toolUse" | "tool_call" | "tool-call" => {
                self.call(kind, part, CallKind::Function, is_native)
            }
            "computer_call"
            | "local_shell_call"
            | "shell_call"
            | "apply_patch_call"
            | "mcp_approval_request" => self.call(kind, part, CallKind::Builtin, is_native),
            _ if is_item && (kind.ends_with("_call") || kind == "program") => {
                let id = part.text(&["call_id"]);
                let is_clients =
                    part.is("execution", r#""client""#) || kind == "tool_search_call" && !is_servers();
                if is_clients && id.is_some() {
                    self.call(kind, part, CallKind::Builtin, is_native)
                } else {
                    self.served_call(id)
                }
            }
            "tool_search_output" if is_servers() || part.any(&["call_id"]).is_none() => {
                Block::Served(part.text(&["call_id"]).map_or(Served::Whole, Served::ToolResult))
            }
            "tool_result" | "tool-result" | "toolResult" | "functionResponse" | "function_response" => {
                self.result(kind, part, is_native)
            }
            "function_result" if part.has("call_id") || self.source.is_step() => {
                self.result(kind, part, is_native)
            }
            "mcp_approval_response" => self.result(kind, part, is_native),
            _ if kind.ends_with("_call_output")
                || is_item && kind.ends_with("_output") && part.has("call_id") =>
            {
                self.result(kind, part, is_native)
            }
            _ if kind.ends_with("_tool_result") => Block::Served(Served::ToolResult(part.text(IDS)?)),
            _ => return None,
        })
    }

    pub(crate) fn served_call(&mut self, id: Option<Cow<'a, str>>) -> Block<'a> {
        self.notes.dependencies.forbids_reuse |= id.is_some();
        self.served.extend(id.clone());
        Block::Served(id.map_or(Served::Whole, Served::Call))
    }

    fn call(&mut self, kind: &str, part: &Object<'a>, call_kind: CallKind, is_native: bool) -> Block<'a> {
        let id = part.text(if kind == "function_call" && part.has("call_id") { &["call_id"] } else { IDS });
        if let Some(id) = &id {
            self.served.remove(id);
        }
        let given = part.any(&["arguments", "input", "args", "payload", "action", "actions", "operation"]);
        let input = match given {
            Some(text) if kind.starts_with("custom") && text.starts_with('"') => Input::Free(text),
            Some(text) if text.starts_with('"') => Input::Encoded(text),
            Some(json) => Input::Json(Cow::Borrowed(json)),
            // Only Gemini accepts a call without arguments.
            None if kind == "functionCall" => Input::Json(Cow::Borrowed("{}")),
            None => Input::Encoded(NO_TEXT),
        };
        let of_kind =
            || kind.strip_suffix("_call").filter(|_| call_kind == CallKind::Builtin).map(str::to_owned);
        let name = part.text(NAMES).or_else(|| of_kind().map(Cow::Owned)).unwrap_or_default();
        let signature = if is_native { None } else { self.signature(part) };
        Block::Call(Call { id, name, input, kind: call_kind, signature })
    }

    /// Gemini's signature of a call, wherever a gateway or an SDK has put it. `None` if the request has no
    /// place for it.
    pub(crate) fn signature(&self, call: &Object<'a>) -> Option<&'a str> {
        let has_place = match self.target.format {
            Format::Gemini | Format::GeminiInteractions | Format::AiSdk => true,
            Format::OpenaiChat => self.target.model.rules.tools == Tools::Signed,
            _ => false,
        };
        if !has_place {
            return None;
        }
        let names = ["thoughtSignature", "thought_signature"];
        let within = |(name, options): (&str, &'a str)| {
            let is_options = matches!(name, "extra_content" | "providerOptions" | "callProviderMetadata");
            let mut providers = fields_of(options).filter(|_| is_options);
            let found = providers.find_map(|provider| Object::read(provider.value)?.literal(&names))?;
            call.any(&[name]).and(Some(found))
        };
        call.literal(&names).or_else(|| call.iter().find_map(within))
    }

    fn result(&mut self, kind: &str, part: &mut Object<'a>, is_native: bool) -> Block<'a> {
        // The `id` of an output item identifies the item, not its call, except in `local_shell_call_output`.
        let has_own_id = kind.ends_with("_output") && kind != "local_shell_call_output";
        let id = part.text(if has_own_id { &["call_id"] } else { IDS });
        if let Some(id) = id.clone().filter(|id| self.served.contains(id)) {
            return Block::Served(Served::ToolResult(id));
        }
        let mut failed = part.is("is_error", "true")
            || matches!(part.any(&["status"]), Some(r#""error""# | r#""failed""#));
        let given = part.any(&["content", "output", "response", "result", "payload", "tools", "text"]);
        let mut output = Output::of(given.unwrap_or(NO_TEXT));
        let mut list = given;
        let object = given.and_then(Object::read).unwrap_or_default();
        match kind {
            "mcp_approval_response" => {
                output =
                    Output::of(if part.is("approve", "true") { "\"Allowed.\"" } else { "\"Not allowed.\"" });
            }
            // Gemini's result is an object. If that has only one text, the text is the result.
            "functionResponse" | "function_response" => {
                let text =
                    object.literal(&["result", "output", "error"]).filter(|_| object.iter().count() == 1);
                failed = object.any(&["error"]).is_some();
                list = part.any(&["parts"]);
                output = text.map_or(output, Output::of);
            }
            // The AI SDK gives each output a `type`. Up to version 4, an output was any JSON.
            "tool-result" => {
                let output_type = object.text(&["type"]).unwrap_or_default();
                let value = object.any(&["value", "reason"]);
                failed = output_type.starts_with("error") || output_type == "execution-denied";
                list = if output_type == "content" { value } else { None };
                match &*output_type {
                    "text" | "json" | "error-text" | "error-json" => {
                        output = Output::of(value.unwrap_or("null"))
                    }
                    "execution-denied" => output = Output::of(value.unwrap_or(DENIED)),
                    _ => {}
                }
            }
            "video_read_call_output" if !is_native && given.is_some_and(|it| it.starts_with('{')) => {
                output = Output::Pieces(video_clip(&object));
                list = None;
            }
            "toolResult" => {
                let mut blocks = items(given.unwrap_or_default());
                if let Some(json) =
                    blocks.next().filter(|_| blocks.next().is_none()).and_then(|only| get_field(only, "json"))
                {
                    output = Output::of(json);
                    list = None;
                }
            }
            _ => {}
        }
        let mut result = ToolResult::new(id, output, failed);
        result.name = part.text(NAMES);
        result.is_running = part.is("status", r#""running""#);
        if is_native && self.target.replays_async_tools() {
            let options = part.any(&["providerOptions"]).unwrap_or_default();
            result.is_running = field(options, &["anthropic", "status"]) == Some(r#""running""#);
        }
        // Only in these kinds is a list certain to hold parts. In others, it may be data that a tool has
        // returned.
        let is_certain =
            matches!(kind, "toolResult" | "tool-result" | "functionResponse" | "function_response");
        let copied = match kind {
            _ if !is_native => Copied::None,
            "function_call_output" | "custom_tool_call_output" => Copied::Accepted,
            "function_result" if given.is_some_and(|given| given.starts_with('{')) => Copied::Data,
            _ if kind.ends_with("_output") || part.has("toolset_name") => Copied::All,
            _ => Copied::Accepted,
        };
        let mut is_rejected = copied == Copied::Accepted
            && given.is_some_and(|given| !is_valid_output(self.target.format, given));
        if let Some(list) = list.filter(|list| list.starts_with(['[', '{'])) {
            is_rejected |= self.result_content(list, is_certain, copied, &mut result);
        }
        if matches!(kind, "functionResponse" | "function_response")
            && let (Output::Pieces(pieces), Some(response)) = (&mut result.output, given)
        {
            pieces.insert(0, MessagePart::made(Block::Text(Cow::Owned(json_as_text(response)))));
        }
        // The AI SDK may yet convert the output with the tool's `toModelOutput`.
        if copied != Copied::All && !(is_native && self.target.format == Format::AiSdk) {
            self.unwrap_mcp_result(&mut result);
        }
        if is_rejected {
            result.is_edited = true;
            self.notes.add(self.source.seq, Change::ResultContent);
        }
        Block::ToolResult(result)
    }

    /// Reads a message with the role `tool`. If none of its parts is a result, together they are the result
    /// of the call that its extra fields or metadata name.
    pub(super) fn tool_message(
        &mut self,
        pieces: &mut Vec<MessagePart<'a>>,
        metadata: &'a str,
        message: &mut Message<'a>,
    ) {
        if pieces.iter().any(|piece| matches!(piece.block, Block::ToolResult(_) | Block::Permitted { .. })) {
            return;
        }
        if pieces.iter().any(|piece| piece.is_item || matches!(piece.block, Block::Served(_))) {
            // The provider has run the tool, in the middle of the assistant's turn.
            message.speaker = Speaker::Assistant;
            return;
        }
        let extra = Object::bare(self.source.extra);
        // Fast path: most such messages have one text and only `tool_call_id`.
        if let (1, [MessagePart { block: Block::Text(text), .. }], None) =
            (extra.iter().count(), pieces.as_slice(), self.source.sent_as)
            && let Some(id) = extra.text(&["tool_call_id"])
        {
            pieces[0] = MessagePart::made(Block::ToolResult(ToolResult::new(
                Some(id),
                Output::Text(text.clone()),
                false,
            )));
            self.source.extra = "";
            return;
        }
        let ids = &IDS[..IDS.len() - 1];
        let id = extra.text(ids).or_else(|| Object::read(metadata)?.text(ids));
        let output = match pieces.as_slice() {
            [] => Output::of(NO_TEXT),
            [MessagePart { block: Block::Text(text), .. }]
                if self.source.sent_as != Some(SentAs::Content) =>
            {
                Output::Text(text.clone())
            }
            _ => Output::Pieces(std::mem::take(pieces)),
        };
        let failed = extra.is("status", "\"error\"") || extra.is("is_error", "true");
        let result = ToolResult { name: extra.text(NAMES), ..ToolResult::new(id, output, failed) };
        *pieces = vec![MessagePart::made(Block::ToolResult(result))];
    }
}
