//! Reads a tool part of a `UIMessage` of Vercel's AI SDK. One such part holds a call, the user's decision and
//! the result. They become separate parts, as in the SDK's `convertToModelMessages`.

use std::borrow::Cow;

use crate::Format;
use crate::family::Tools;
use crate::json::fields::{Object, joined, literal};
use crate::request::block::{Block, Call, CallKind, DENIED, Input, MessagePart, Output, Served, ToolResult};
use crate::request::note::Change;
use crate::request::read::Reader;
use crate::request::write::INTERRUPTED;

impl<'a> Reader<'a> {
    pub(crate) fn ui_tool(&mut self, kind: &str, part: &mut Object<'a>, out: &mut Vec<MessagePart<'a>>) {
        // Version 4 of the SDK nests the fields.
        part.open("toolInvocation");
        // Mark `toolMetadata` as read. It is for the application, so omitting it needs no note.
        part.any(&["toolMetadata"]);
        let is_native = self.target.format == Format::AiSdk;
        let id = part.text(&["toolCallId"]);
        let state = part.text(&["state"]).unwrap_or_default();
        let name =
            part.text(&["toolName"]).unwrap_or_else(|| kind.trim_start_matches("tool-").to_owned().into());
        let input = part.any(&["input", "args", "rawInput"]).unwrap_or("{}");
        let approval = part.any(&["approval"]).and_then(Object::read).unwrap_or_default();
        let is_denied = state == "output-denied" || !is_native && approval.is("approved", "false");
        let (result, failed) = match (part.literal(&["errorText"]), part.any(&["output", "result"])) {
            (Some(error), _) => (Some(Output::of(error)), true),
            _ if is_denied => {
                let words = [Some(DENIED), approval.literal(&["reason"])];
                (Some(Output::Text(Cow::Owned(joined(words.into_iter().flatten())))), true)
            }
            // The tool reported its progress, and never finished.
            _ if part.is("preliminary", "true") => {
                self.notes.about(self.source.seq, Change::Interrupted, name.clone());
                (Some(Output::Text(Cow::Borrowed(INTERRUPTED))), true)
            }
            (_, output) => {
                (output.or((state == "output-available").then_some("null")).map(Output::of), false)
            }
        };
        let is_served = part.is("providerExecuted", "true") && (result.is_some() || !approval.has("id"));
        match &*state {
            "input-streaming" => return self.notes.add(self.source.seq, Change::Unpaired),
            _ if is_served && !is_native => return self.notes.add(self.source.seq, Change::ForeignTool),
            _ => {}
        }
        // Only the SDK's own format needs the JSON of the parts.
        let mut add = |block, fields: &dyn Fn() -> String| {
            let raw = if is_native { format!("{{{}}}", fields()) } else { String::new() };
            out.push(MessagePart { raw: Cow::Owned(raw), is_native, ..MessagePart::made(block) });
        };
        let call_id = literal(id.as_deref().unwrap_or_default());
        let head =
            |kind| format!(r#""type":"tool-{kind}","toolCallId":{call_id},"toolName":{}"#, literal(&name));
        // The SDK has validated a string in `input`, so its tool takes free text. Other strings are malformed
        // arguments.
        let takes_text =
            is_native && self.target.model.rules.tools == Tools::FreeText && state != "output-error";
        let arguments = match input.starts_with('"') {
            true if takes_text && part.has("input") => Input::Free(input),
            true => Input::Encoded(input),
            false => Input::Json(input.into()),
        };
        let call = match id.clone() {
            Some(id) if is_served => Block::Served(Served::Call(id)),
            id => Block::Call(Call {
                id,
                name: name.clone(),
                input: arguments,
                kind: CallKind::Repeatable,
                signature: if is_native { None } else { self.signature(part) },
            }),
        };
        add(call, &|| {
            let options = field(part, &["callProviderMetadata"], "providerOptions");
            let executed = field(part, &["providerExecuted"], "providerExecuted");
            format!(r#"{},"input":{input}{executed}{options}"#, head("call"))
        });
        if let Some(result) = result {
            let output = || match (&result, failed) {
                (Output::Text(text), true) if is_served => format!(r#""error-json","value":{text}"#),
                (Output::Text(text), true) => format!(r#""error-text","value":{text}"#),
                (Output::Text(text), false) => format!(r#""text","value":{text}"#),
                (Output::Json(json), _) => format!(r#""json","value":{json}"#),
                (Output::Pieces(_), _) => String::new(),
            };
            let block = match id {
                Some(id) if is_served => Block::Served(Served::ToolResult(id)),
                id => {
                    let mut result = ToolResult::new(id, result.clone(), failed);
                    result.name = Some(name.clone());
                    if !is_native {
                        self.unwrap_mcp_result(&mut result);
                    }
                    Block::ToolResult(result)
                }
            };
            add(block, &|| {
                let options =
                    field(part, &["resultProviderMetadata", "callProviderMetadata"], "providerOptions");
                format!(r#"{},"output":{{"type":{}}}{options}"#, head("result"), output())
            });
        } else if let (true, Some(call), Some(id), Some(approved)) =
            (is_native, id, approval.text(&["id"]), approval.any(&["approved"]))
        {
            // The SDK acts on the user's decision if it finds the request for permission and the response.
            let head = |kind| format!(r#""type":"tool-approval-{kind}","approvalId":{}"#, literal(&id));
            add(Block::Permission { id: id.clone(), call }, &|| {
                // The SDK validates the model's own input again, which the tool's schema may have changed.
                let [automatic, input, signature] = ["isAutomatic", "inputSchemaInput", "signature"]
                    .map(|name| field(&approval, &[name], name));
                let reason = field(&approval, &["requestReason"], "reason");
                format!(r#"{},"toolCallId":{call_id}{automatic}{reason}{input}{signature}"#, head("request"))
            });
            add(Block::Permitted { id: id.clone() }, &|| {
                let reason = field(&approval, &["reason"], "reason");
                let executed = field(part, &["providerExecuted"], "providerExecuted");
                format!(r#"{},"approved":{approved}{reason}{executed}"#, head("response"))
            });
        }
        self.note_unread(part);
    }
}

/// The first of these fields under a new name, after a comma. Empty if there is none.
fn field(object: &Object<'_>, names: &[&str], name: &str) -> String {
    object.any(names).map(|value| format!(r#","{name}":{value}"#)).unwrap_or_default()
}
