//! Messages as clients append them. Unless a function says otherwise, in the form of OpenAI Chat Completions.

use serde_json::{Value, json};

pub fn said(role: &str, text: &str) -> Value {
    json!({"role": role, "content": text})
}

pub fn user(text: &str) -> Value {
    said("user", text)
}

/// An element of `tool_calls`.
pub fn tool_call(id: &str, name: &str, arguments: &str) -> Value {
    json!({"id": id, "type": "function", "function": {"name": name, "arguments": arguments}})
}

/// A reply that only calls a tool, without arguments.
pub fn calling(id: &str, name: &str) -> Value {
    json!({"role": "assistant", "content": null, "tool_calls": [tool_call(id, name, "{}")]})
}

pub fn tool_result(id: &str, text: &str) -> Value {
    json!({"role": "tool", "tool_call_id": id, "content": text})
}

/// A `UIMessage` of the AI SDK.
pub fn ui(id: &str, role: &str, text: &str) -> Value {
    json!({"id": id, "role": role, "parts": [{"type": "text", "text": text}]})
}

/// A reply of the AI SDK that has a result of the recall tool, and then says "Sunny".
pub fn recalling_reply(result: &Value) -> Value {
    let call = json!({"type": "tool-recall_conversation", "toolCallId": "recall", "state": "output-available",
                      "input": {}, "output": result});
    let step = json!({"type": "step-start"});
    json!({"role": "assistant", "parts": [step, call, step, {"type": "text", "text": "Sunny"}]})
}

/// A call of the recall tool and its result, in the format `openai-chat`.
pub fn recall_round(result: &Value) -> [Value; 2] {
    let function = json!({"name": "recall_conversation", "arguments": "{}"});
    [
        json!({"role": "assistant", "tool_calls": [{"id": "recall", "type": "function", "function": function}]}),
        json!({"role": "tool", "tool_call_id": "recall", "content": result}),
    ]
}
