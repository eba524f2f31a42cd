//! Generates conversations in the shape of each provider, with everything that may go wrong in them.

use serde_json::{Value, json};

use super::super::super::Format;
use super::super::super::intake::Message;

/// What happens next in a conversation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Event {
    Ask,
    /// The user sends an image or a document.
    Show,
    Reply,
    /// The stream broke off before the model said anything.
    Silence,
    /// The stream broke off after the reasoning.
    Muse,
    /// Number of calls made in parallel.
    Call(u8),
    /// Results for the oldest `count` calls that still wait. The newest comes first if `reversed`.
    ToolResult {
        count: u8,
        reversed: bool,
    },
    /// The last result comes again.
    Repeat,
    /// A result without a call.
    Stray,
    Instruct,
    /// The provider runs a tool itself.
    Search,
}

pub(super) const EVENTS: [Event; 16] = [
    Event::Ask,
    Event::Reply,
    Event::Call(1),
    Event::ToolResult { count: 1, reversed: false },
    Event::ToolResult { count: 9, reversed: false },
    Event::Show,
    Event::Call(3),
    Event::ToolResult { count: 9, reversed: true },
    Event::ToolResult { count: 2, reversed: true },
    Event::Call(2),
    Event::Silence,
    Event::Muse,
    Event::Repeat,
    Event::Stray,
    Event::Instruct,
    Event::Search,
];

/// A conversation that is being generated.
#[derive(Default)]
pub(super) struct Talk {
    made: usize,
    /// Id and tool name of each call without a result.
    waiting: Vec<(String, String)>,
    last_result: Option<(String, String)>,
}

const PIXEL: &str = "iVBORw0KGgo=";

impl Talk {
    /// The messages of an event, in the shape of `format`.
    pub(super) fn next(&mut self, event: Event, format: Format) -> Vec<Value> {
        self.made += 1;
        let n = self.made;
        match event {
            Event::Ask => vec![said("user", &format!("Question {n}?"), format)],
            Event::Show => vec![shown(n, format)],
            Event::Reply => reply(n, format),
            Event::Silence => silence(format),
            Event::Muse => vec![wrap("assistant", vec![thought(n, format)], format)],
            Event::Call(count) => {
                // The rules recognise by its id whose model made a call.
                let calls: Vec<(String, String)> = (0..count)
                    .map(|call| (format!("{}_{n}_{call}", format.name()), format!("tool_{}", call % 2)))
                    .collect();
                self.waiting.extend(calls.clone());
                called(n, &calls, format)
            }
            Event::ToolResult { count, reversed } => {
                let count = usize::from(count).min(self.waiting.len());
                let mut results: Vec<_> = self.waiting.drain(..count).collect();
                self.last_result = results.last().cloned().or(self.last_result.take());
                if reversed {
                    results.reverse();
                }
                tool_results(&results, format)
            }
            Event::Repeat => tool_results(&self.last_result.clone().into_iter().collect::<Vec<_>>(), format),
            Event::Stray => tool_results(&[(format!("gone_{n}"), "tool_0".to_owned())], format),
            Event::Instruct => vec![said("system", &format!("Rule {n}."), format)],
            Event::Search => searched(n, format),
        }
    }
}

fn said(role: &str, text: &str, format: Format) -> Value {
    let role = if format == Format::Gemini && role == "assistant" { "model" } else { role };
    match format {
        Format::Gemini => json!({"role": role, "parts": [{"text": text}]}),
        Format::GeminiInteractions => wrap(role, vec![json!({"type": "text", "text": text})], format),
        Format::Bedrock => json!({"role": role, "content": [{"text": text}]}),
        _ => json!({"role": role, "content": text}),
    }
}

/// A message with these parts. In OpenAI Responses, the first part is an item of its own, and so is a thought
/// in Gemini Interactions.
fn wrap(role: &str, parts: Vec<Value>, format: Format) -> Value {
    match format {
        Format::OpenaiResponses => parts[0].clone(),
        Format::Gemini => json!({"role": if role == "assistant" { "model" } else { role }, "parts": parts}),
        Format::GeminiInteractions if parts[0]["type"] == "thought" => parts[0].clone(),
        Format::GeminiInteractions if role == "assistant" => {
            json!({"type": "model_output", "content": parts})
        }
        Format::GeminiInteractions => json!({"type": format!("{role}_input"), "content": parts}),
        _ => json!({"role": role, "content": parts}),
    }
}

fn shown(n: usize, format: Format) -> Value {
    let url = format!("data:image/png;base64,{PIXEL}");
    let parts = match format {
        Format::OpenaiChat => {
            json!([{"type": "text", "text": "This?"}, {"type": "image_url", "image_url": {"url": url}}])
        }
        Format::OpenaiResponses => {
            let file = json!({"type": "input_file", "filename": "a.pdf", "file_data": "data:application/pdf;base64,JVBERi0="});
            return json!({"type": "message", "role": "user", "content": [{"type": "input_image", "image_url": url}, file]});
        }
        Format::Anthropic => json!([
            {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": PIXEL}},
            {"type": "document", "source": {"type": "text", "media_type": "text/plain", "data": "A tale."}},
        ]),
        Format::Gemini => {
            json!([{"inlineData": {"mimeType": "application/pdf", "data": "JVBERi0="}}, {"text": "Well?"}])
        }
        Format::GeminiInteractions => json!([
            {"type": "image", "mime_type": "image/png", "data": PIXEL, "resolution": "low"},
            {"type": "document", "mime_type": "application/pdf", "data": "JVBERi0="},
        ]),
        Format::Bedrock => json!([
            {"document": {"format": "pdf", "name": format!("report {n}"), "source": {"bytes": "JVBERi0="}}},
            {"text": "Well?"},
        ]),
        Format::AiSdk => {
            json!([{"type": "file", "mediaType": "image/png", "data": PIXEL, "filename": "a.png"}])
        }
    };
    wrap("user", parts.as_array().unwrap().clone(), format)
}

fn thought(n: usize, format: Format) -> Value {
    match format {
        Format::OpenaiChat => json!({"type": "text", "text": " "}),
        Format::OpenaiResponses => {
            json!({"type": "reasoning", "id": format!("rs_{n}"), "summary": [], "encrypted_content": "Z0"})
        }
        Format::Anthropic => json!({"type": "thinking", "thinking": "Hm.", "signature": "c2ln"}),
        Format::Gemini => json!({"text": "Hm.", "thought": true}),
        Format::GeminiInteractions => {
            json!({"type": "thought", "signature": "c2ln", "summary": [{"type": "text", "text": "Hm."}]})
        }
        Format::Bedrock => {
            json!({"reasoningContent": {"reasoningText": {"text": "Hm.", "signature": "c2ln"}}})
        }
        Format::AiSdk => {
            json!({"type": "reasoning", "text": "Hm.", "providerOptions": {"anthropic": {"signature": "c2ln"}}})
        }
    }
}

fn reply(n: usize, format: Format) -> Vec<Value> {
    let text = format!("Answer {n}.");
    match format {
        Format::OpenaiChat => {
            vec![json!({"role": "assistant", "content": text, "annotations": []})]
        }
        Format::OpenaiResponses => vec![
            thought(n, format),
            json!({"type": "message", "id": format!("msg_{n}-by-rs_{n}"), "status": "completed", "role": "assistant",
                "content": [{"type": "output_text", "text": text, "annotations": []}]}),
        ],
        Format::Gemini => {
            vec![json!({"role": "model", "parts": [{"text": text, "thoughtSignature": "c2ln"}]})]
        }
        Format::GeminiInteractions => vec![thought(n, format), said("assistant", &text, format)],
        Format::Bedrock => vec![wrap("assistant", vec![thought(n, format), json!({"text": text})], format)],
        _ => vec![wrap("assistant", vec![thought(n, format), json!({"type": "text", "text": text})], format)],
    }
}

fn silence(format: Format) -> Vec<Value> {
    match format {
        Format::Gemini => vec![json!({"role": "model", "parts": []})],
        Format::OpenaiResponses => vec![said("assistant", "", format)],
        Format::GeminiInteractions => vec![json!({"type": "model_output"}), said("assistant", "", format)],
        _ => vec![json!({"role": "assistant", "content": []}), said("assistant", " \n", format)],
    }
}

fn called(n: usize, calls: &[(String, String)], format: Format) -> Vec<Value> {
    let part = |(at, (id, name)): (usize, &(String, String))| match format {
        Format::OpenaiChat => {
            json!({"id": id, "type": "function", "function": {"name": name, "arguments": if at < 2 { "{\"n\":1}" } else { "{\"n" }}})
        }
        Format::OpenaiResponses => {
            json!({"type": "function_call", "id": format!("fc_{id}-by-rs_{n}"), "call_id": id,
            "name": name, "arguments": "{}", "status": "completed"})
        }
        Format::Anthropic => json!({"type": "tool_use", "id": id, "name": name, "input": {"n": at}}),
        Format::Gemini if at == 0 => {
            json!({"functionCall": {"name": name, "args": {}}, "thoughtSignature": "c2ln"})
        }
        Format::Gemini => json!({"functionCall": {"name": name, "args": {"n": at}}}),
        Format::GeminiInteractions => {
            json!({"type": "function_call", "id": id, "name": name, "arguments": {"n": at}})
        }
        Format::Bedrock => json!({"toolUse": {"toolUseId": id, "name": name, "input": {}}}),
        Format::AiSdk => json!({"type": "tool-call", "toolCallId": id, "toolName": name, "input": {}}),
    };
    let parts: Vec<Value> = calls.iter().enumerate().map(part).collect();
    match format {
        Format::OpenaiChat => vec![json!({"role": "assistant", "content": null, "tool_calls": parts})],
        Format::OpenaiResponses | Format::GeminiInteractions => {
            std::iter::once(thought(n, format)).chain(parts).collect()
        }
        Format::Gemini => vec![wrap("assistant", parts, format)],
        _ => vec![wrap("assistant", std::iter::once(thought(n, format)).chain(parts).collect(), format)],
    }
}

fn tool_results(calls: &[(String, String)], format: Format) -> Vec<Value> {
    let part = |(id, name): &(String, String)| match format {
        Format::OpenaiChat => json!({"role": "tool", "tool_call_id": id, "content": format!("41 of {id}")}),
        Format::OpenaiResponses => json!({"type": "function_call_output", "call_id": id, "output": "41"}),
        Format::Anthropic => {
            json!({"type": "tool_result", "tool_use_id": id, "content": [{"type": "text", "text": "41"}]})
        }
        Format::Gemini => json!({"functionResponse": {"name": name, "response": {"result": 41}}}),
        Format::GeminiInteractions => {
            json!({"type": "function_result", "call_id": id, "name": name, "result": {"n": 41}})
        }
        Format::Bedrock => {
            json!({"toolResult": {"toolUseId": id, "content": [{"text": "41"}], "status": "success"}})
        }
        Format::AiSdk => {
            json!({"type": "tool-result", "toolCallId": id, "toolName": name, "output": {"type": "json", "value": [41]}})
        }
    };
    let parts: Vec<Value> = calls.iter().map(part).collect();
    match format {
        _ if parts.is_empty() => Vec::new(),
        Format::OpenaiChat | Format::OpenaiResponses | Format::GeminiInteractions => parts,
        Format::AiSdk => vec![wrap("tool", parts, format)],
        _ => vec![wrap("user", parts, format)],
    }
}

fn searched(n: usize, format: Format) -> Vec<Value> {
    match format {
        Format::OpenaiResponses => vec![
            thought(n, format),
            json!({"type": "web_search_call", "id": format!("ws_{n}-by-rs_{n}"), "status": "completed"}),
        ],
        Format::Anthropic => vec![wrap(
            "assistant",
            vec![
                json!({"type": "server_tool_use", "id": format!("srvtoolu_{n}"), "name": "web_search", "input": {}}),
                json!({"type": "web_search_tool_result", "tool_use_id": format!("srvtoolu_{n}"), "content": []}),
                json!({"type": "text", "text": "Found.", "citations": []}),
            ],
            format,
        )],
        Format::GeminiInteractions => {
            let tool = ["google_search", "tool_search", "mcp_server_tool"][n % 3];
            let id = format!("search_{n}");
            vec![
                thought(n, format),
                json!({"type": format!("{tool}_call"), "id": id, "arguments": {}, "signature": "c2ln"}),
                json!({"type": format!("{tool}_result"), "call_id": id, "result": [], "signature": "c2ln"}),
                said("assistant", "Found.", format),
            ]
        }
        _ => reply(n, format),
    }
}

/// A message as it is stored.
pub(super) fn stored(message: &Value, format: Option<Format>) -> String {
    let json = message.to_string();
    let read = Message::read(&json, format).unwrap_or_else(|rejected| panic!("{rejected}: {json}"));
    String::from_utf8(read.body().to_vec()).unwrap()
}
