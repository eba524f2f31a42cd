//! The views of streaming replies, with the markers of [`super::views`].

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::rng::Rng;

use super::views::{VIEWS, add_new_fields, check, check_hidden, seed, whole};
use super::{ROOT, address, client, socket, token};
use crate::harness::fresh;

/// A reply in each format, and the widest marker that the views `text` and `messages` see of its chunks.
fn replies() -> [(&'static str, [&'static str; 2], Value); 8] {
    let text = "§text";
    let more = "§messages";
    let all = "§all";
    let arguments = json!({"q": more}).to_string();
    let choice = |delta: Value| json!({"system_fingerprint": all, "choices": [{"index": 0, "delta": delta}]});
    let block = |index: u8, block: Value| json!({"type": "content_block_start", "index": index, "content_block": block});
    let delta =
        |index: u8, delta: Value| json!({"type": "content_block_delta", "index": index, "delta": delta});
    let parts = |parts: Value| json!({"candidates": [{"content": {"role": "model", "parts": parts}}]});
    let converse =
        |index: u8, delta: Value| json!({"contentBlockDelta": {"contentBlockIndex": index, "delta": delta}});
    let only_text = ["text", "text"];
    [
        (
            "openai-chat",
            only_text,
            json!([
                choice(json!({"role": "assistant", "reasoning_content": more})),
                choice(json!({"content": text})),
                choice(
                    json!({"tool_calls": [{"index": 0, "id": more, "function": {"name": more, "arguments": arguments}}]})
                ),
            ]),
        ),
        (
            "openai-responses",
            only_text,
            json!([
                {"type": "response.created", "response": {"instructions": all, "output": []}},
                {"type": "response.reasoning_summary_text.delta", "output_index": 0, "summary_index": 0, "delta": more},
                {"type": "response.output_item.added", "output_index": 1,
                 "item": {"type": "message", "role": "assistant", "content": []}},
                {"type": "response.output_text.delta", "output_index": 1, "content_index": 0, "delta": text},
                {"type": "response.function_call_arguments.delta", "output_index": 2, "delta": arguments},
            ]),
        ),
        (
            "anthropic",
            only_text,
            json!([
                {"type": "message_start", "message": {"role": "assistant", "content": []}},
                block(0, json!({"type": "thinking", "thinking": ""})),
                delta(0, json!({"type": "thinking_delta", "thinking": more})),
                block(1, json!({"type": "text", "text": ""})),
                delta(1, json!({"type": "text_delta", "text": text})),
                block(2, json!({"type": "tool_use", "id": more, "name": more, "input": {}})),
                delta(2, json!({"type": "input_json_delta", "partial_json": arguments})),
                {"type": "error", "error": {"message": all}},
            ]),
        ),
        (
            "gemini",
            only_text,
            json!([
                parts(json!([{"text": more, "thought": true}, {"text": text}])),
                parts(json!([{"functionCall": {"name": more, "args": {"q": more}}}])),
                {"promptFeedback": {"blockReasonMessage": all}},
            ]),
        ),
        (
            "gemini-interactions",
            only_text,
            json!([
                {"event_type": "interaction.created", "interaction": {"model": all}},
                {"event_type": "step.start", "index": 0, "step": {"type": "thought", "summary": [{"type": "text", "text": more}]}},
                {"event_type": "step.delta", "index": 0, "delta": {"type": "thought_summary", "content": {"type": "text", "text": more}}},
                {"event_type": "step.delta", "index": 0, "delta": {"type": "thought_signature", "signature": more}},
                {"event_type": "step.delta", "index": 1, "delta": {"type": "text", "text": text}},
                {"event_type": "step.start", "index": 2, "step": {"type": "function_call", "id": more, "name": more}},
                {"event_type": "step.delta", "index": 2, "delta": {"type": "arguments_delta", "arguments": arguments}},
                {"event_type": "error", "error": {"message": all}},
            ]),
        ),
        (
            "bedrock",
            only_text,
            json!([
                {"messageStart": {"role": "assistant"}},
                converse(0, json!({"reasoningContent": {"text": more}})),
                converse(1, json!({"text": text})),
                converse(2, json!({"toolUse": {"input": arguments}})),
                {"metadata": {"trace": {"guardrail": all}}},
            ]),
        ),
        (
            "ai-sdk",
            ["text", "messages"],
            json!([
                {"type": "start", "messageId": "m1", "messageMetadata": {"cost": more}},
                {"type": "reasoning-start", "id": "0"},
                {"type": "reasoning-delta", "id": "0", "delta": more},
                {"type": "text-start", "id": "1", "providerMetadata": {"openai": {"item": more}}},
                {"type": "text-delta", "id": "1", "delta": text},
                {"type": "tool-input-available", "toolCallId": more, "toolName": more, "input": {"q": more}},
                {"type": "tool-output-available", "toolCallId": more, "output": more, "toolMetadata": {"modelOutput": all}},
                {"type": "data-progress", "data": more},
                {"type": "error", "errorText": more},
            ]),
        ),
        ("json", ["", ""], json!([text, {"type": "text-delta", "delta": more}, all])),
    ]
}

#[tokio::test]
async fn no_reader_of_a_reply_gets_what_its_view_hides() {
    let backend = client(ROOT);
    let seed = seed();
    let mut rng = Rng::new(seed);
    for (format, [of_text, of_messages], mut chunks) in replies() {
        let id = fresh("chunks");
        let reply = format!("{id}/replies/r");
        let what = format!("{format} (FASTPACA_SEED={seed})");
        backend.create(&id).await;
        let begun = backend.put(&reply, json!({"format": format, "metadata": {"model": "§messages"}})).await;
        let writer = begun.expect(201).json["writer"].take();
        let of = |view| token("writer", json!({"conversation": id, "see": view, "stop": true}));
        let mut sockets = Vec::new();
        for view in VIEWS {
            let mut frames = socket(address(), &format!("{id}/stream?replies=true"), &of(view)).await;
            assert_eq!(frames.next().await.unwrap()["type"], "replies");
            sockets.push(frames);
        }
        add_new_fields(&mut chunks, &mut rng);
        let path = format!("{reply}/chunks?writer={}&from=0", writer.as_str().unwrap());
        backend.send(Method::POST, &path, json!({"chunks": chunks})).await.expect(200);
        let page = client(of("text"));
        let open = page.get(&format!("{id}/replies")).await.expect(200);
        let stopped = Response::of(page.request(Method::POST, &format!("{reply}/stop"))).await.expect(200);
        let outcome = page.get(&reply).await.expect(200);
        check(&[open, stopped, outcome].each_ref().map(whole).concat(), "", &what);

        let widest = [of_text, of_messages, "all"];
        for ((view, widest), mut frames) in VIEWS.into_iter().zip(widest).zip(sockets) {
            let mut framed = String::new();
            while !framed.contains("reply_ended") {
                framed += &frames.next().await.unwrap().to_string();
            }
            check(&framed, widest, &format!("the frames of {what} as {view}"));
            let page = client(of(view));
            let read = async |path: String| whole(&page.get(&path).await.expect(200));
            check(&read(format!("{reply}/stream")).await, widest, &format!("the stream of {what} as {view}"));
            check_hidden(&read(format!("{reply}/stream?as=text")).await, "text", &what);
            check_hidden(&read(format!("{id}/events")).await, view, &format!("the message of {what}"));
        }
    }
}
