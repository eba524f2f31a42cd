//! Models that drop their old reasoning, and servers that truncate requests silently.

use reqwest::Method;
use serde_json::{Value, json};
use support::messages::user;

use crate::harness::{Client, PATIENCE, fresh, shared};

const QWEN: &str = "qwen3-32b";
const THOUGHT: &str = "Let me check the shelf once more. ";

/// About 800 tokens.
fn thought() -> String {
    THOUGHT.repeat(100)
}

fn thinking(text: &str) -> Value {
    json!({"role": "assistant", "content": text, "reasoning_content": thought()})
}

fn tool_round(id: &str) -> [Value; 2] {
    let call = json!({"id": id, "type": "function", "function": {"name": "stock", "arguments": "{}"}});
    let reply = json!({"role": "assistant", "reasoning_content": thought(), "tool_calls": [call]});
    [reply, json!({"role": "tool", "tool_call_id": id, "content": "4 left"})]
}

struct Chat {
    client: Client,
    id: String,
    format: &'static str,
}

impl Chat {
    fn new(format: &'static str) -> Chat {
        Chat { client: Client::shared(), id: fresh("local"), format }
    }

    async fn append(&self, events: impl IntoIterator<Item = Value>) {
        let create = json!({"policy": "auto", "token_budget": 4_000});
        let body = json!({"create": create, "format": self.format, "events": Vec::from_iter(events)});
        self.client.post(&self.id, body).await.expect(201);
    }

    async fn window(&self, query: &str) -> Value {
        self.client.get(&format!("{}/window?{query}", self.id)).await.expect(200).json
    }

    async fn request(&self, query: &str) -> Value {
        self.window(&format!("format={}&{query}", self.format)).await
    }
}

fn count(window: &Value, text: &str) -> usize {
    window.to_string().matches(text).count()
}

#[tokio::test]
async fn old_reasoning_takes_no_room_in_any_shape() {
    let said = |content: Value| json!({"role": "assistant", "content": content});
    let answer = json!({"type": "text", "text": "It is."});
    let item = json!({"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "It is."}]});
    let thoughts = json!([{"type": "output_text", "text": thought()}]);
    let of_litellm = json!({"type": "reasoning", "role": "assistant", "content": thoughts});
    let summary = json!([{"type": "summary_text", "text": thought()}]);
    for (format, reply) in [
        ("openai-chat", vec![thinking("It is.")]),
        ("openai-chat", vec![json!({"role": "assistant", "content": "It is.", "reasoning": thought()})]),
        ("openai-chat", vec![said(json!(format!("<think>\n{}</think>\n\nIt is.", thought())))]),
        ("openai-chat", vec![said(json!(format!("{}\n</think>\n\nIt is.", thought())))]),
        (
            "anthropic",
            vec![said(json!([{"type": "thinking", "thinking": thought(), "signature": ""}, answer]))],
        ),
        ("ai-sdk", vec![said(json!([{"type": "reasoning", "text": thought()}, answer]))]),
        (
            "bedrock",
            vec![said(
                json!([{"reasoningContent": {"reasoningText": {"text": thought()}}}, {"text": "It is."}]),
            )],
        ),
        ("openai-responses", vec![of_litellm, item.clone()]),
        // As Ollama has it.
        (
            "openai-responses",
            vec![json!({"type": "reasoning", "summary": summary, "encrypted_content": thought()}), item],
        ),
    ] {
        let chat = Chat::new(format);
        let asked = if format == "bedrock" {
            json!({"role": "user", "content": [{"text": "Well?"}]})
        } else {
            user("Well?")
        };
        // A cold read must count more runs than it has attempts.
        let turns = if format == "anthropic" { 150 } else { 12 };
        for _ in 0..turns / 6 {
            chat.append((0..6).flat_map(|_| [vec![asked.clone()], reply.clone()].concat())).await;
        }
        chat.append([asked]).await;
        for window in [
            chat.request(&format!("model={QWEN}")).await,
            chat.window("model=local&family=qwen").await,
            chat.request("model=glm-4.6&old_reasoning=dropped").await,
        ] {
            assert_eq!(
                (count(&window, "It is."), count(&window, THOUGHT)),
                (turns, 0),
                "{format}: {window:.900}"
            );
            assert!(window["used_tokens"].as_u64().unwrap() < 20 * turns as u64, "{format}");
            assert_eq!(
                (&window["omitted"], &window["needs_compaction"]),
                (&Value::Null, &json!(false)),
                "{format}"
            );
        }
        for query in ["", "model=qwen3.8", "model=phi4-reasoning", "model=qwen3&old_reasoning=read"] {
            assert!(count(&chat.request(query).await, "It is.") < 6, "{format}: {query}");
        }
        let explained = chat.request(&format!("model={QWEN}&explain=true")).await;
        assert_eq!(explained["left_out"].as_array().unwrap().len(), turns, "{format}");
        assert!(count(&chat.client.get(&format!("{}/events", chat.id)).await.json, THOUGHT) > 0, "{format}");
    }
}

#[tokio::test]
async fn reasoning_stays_if_it_is_open_signed_or_not_at_the_beginning() {
    let signed = json!([{"type": "reasoning.text", "text": "Hm.", "signature": "c2ln"}]);
    for (model, reply) in [
        (QWEN, json!({"role": "assistant", "content": format!("<think>{THOUGHT}")})),
        (QWEN, json!({"role": "assistant", "content": format!("Write <think>{THOUGHT}</think> for that.")})),
        (QWEN, json!({"role": "user", "content": format!("<think>{THOUGHT}</think> What is that?")})),
        (
            QWEN,
            json!({"role": "assistant", "content": "Yes.", "reasoning": THOUGHT, "reasoning_details": signed}),
        ),
        ("deepseek-v4-pro", thinking("Yes.")),
        (QWEN, json!({"role": "assistant", "content": format!("{THOUGHT}</think>"), "reasoning": "Hm."})),
        ("gpt-oss-20b", json!({"role": "assistant", "content": format!("<think>{THOUGHT}</think> Yes.")})),
    ] {
        let chat = Chat::new("openai-chat");
        chat.append([user("Well?"), reply.clone(), user("And?")]).await;
        assert!(count(&chat.request(&format!("model={model}")).await, THOUGHT) > 0, "{reply}");
    }

    let chat = Chat::new("openai-chat");
    chat.append(
        [&[user("Well?")][..], &tool_round("a"), &[thinking("Yes."), user("And?")], &tool_round("b")]
            .concat(),
    )
    .await;
    assert_eq!(count(&chat.request(&format!("model={QWEN}")).await, THOUGHT), 100);
    assert_eq!(count(&chat.request("model=deepseek-r1").await, THOUGHT), 200);
    let earlier = chat.request(&format!("model={QWEN}&at_version=3")).await;
    assert_eq!(count(&earlier, THOUGHT), 100);
    chat.client.send(Method::POST, &format!("{}/rewind", chat.id), json!({"to_seq": 3})).await.expect(200);
    assert_eq!(chat.request(&format!("model={QWEN}")).await["request"], earlier["request"]);
}

#[tokio::test]
async fn a_long_answer_is_shortened_without_its_thoughts_and_an_alias_follows_its_replies() {
    let chat = Chat::new("openai-chat");
    let text = format!("<think>{}</think>Begin {}end.", thought().repeat(5), "word ".repeat(6_000));
    let reply = json!({"role": "assistant", "content": text, "metadata": {"model": QWEN}});
    chat.append([user("Well?"), reply, user("And?")]).await;
    let window = chat.request("model=local").await;
    assert_eq!([THOUGHT, "\"Begin word", "characters omitted"].map(|text| count(&window, text)), [0, 1, 1]);
    assert!(count(&window, "word ") as u64 <= window["used_tokens"].as_u64().unwrap());
}

#[tokio::test]
async fn no_summary_is_due_for_dropped_reasoning() {
    let chat = Chat::new("openai-chat");
    chat.append((0..12).flat_map(|_| [user("Well?"), thinking("Yes.")]).chain([user("And?")])).await;
    for (model, status) in [(QWEN, 204), ("phi4-reasoning", 200)] {
        let call = json!({"model": model, "context_tokens": 4_000, "output_tokens": 100});
        chat.client.send(Method::POST, &format!("{}/compaction", chat.id), call).await.expect(status);
    }
}

#[tokio::test]
async fn a_cut_that_the_reasoning_of_a_tool_round_has_caused_stays() {
    let chat = Chat::new("openai-chat");
    let query = format!("model={QWEN}");
    let mut last = json!({"cut_seq": 1, "cut_version": 0, "request": {"messages": []}});
    let mut cuts = 0;
    for turn in 0..68 {
        let asked = user(&format!("Is item {turn} in stock? {}", "Please say. ".repeat(40)));
        let rounds = (0..turn % 3).map(|round| tool_round(&format!("c{turn}-{round}")).to_vec());
        for events in [vec![asked]].into_iter().chain(rounds) {
            chat.append(events).await;
            let window = chat.request(&query).await;
            // That response has reused the last one.
            assert_eq!(window["request"], chat.request(&format!("{query}&explain=true")).await["request"]);
            // The forced cut after 256 messages keeps its share, also if the last cut has kept less.
            let is_forced = last["version"].as_u64() < Some(256) && window["version"].as_u64() >= Some(256);
            assert!(is_forced || window["cut_seq"].as_u64() >= last["cut_seq"].as_u64(), "turn {turn}");
            cuts += usize::from(window["cut_seq"] != last["cut_seq"]);
            let [now, before] = [&window, &last].map(|of| of["request"]["messages"].as_array().unwrap());
            assert_eq!(now.starts_with(before), window["cut_version"] == last["cut_version"], "turn {turn}");
            last = window;
        }
        chat.append([thinking("It is.")]).await;
    }
    assert!((3..12).contains(&cuts), "{cuts}");
}

/// The `truncation` of each window of a chat, whose server reports `billed` of the request's tokens.
async fn truncations(reply: Value, billed: impl Fn(u64, u64) -> Value) -> Vec<Value> {
    let chat = Chat::new("openai-chat");
    let call = json!({"model": "local", "context_tokens": 16_000, "output_tokens": 100});
    let mut truncations = Vec::new();
    for turn in 0..14 {
        chat.append([user(&"is the museum open that day ".repeat(70))]).await;
        let path = format!("{}/window?format=openai-chat", chat.id);
        let window = chat.client.send(Method::POST, &path, call.clone()).await.expect(200).json;
        assert_eq!(window["cut_seq"], 1);
        truncations.extend(window.get("truncation").cloned());
        let mut reply = reply.clone();
        let usage = billed(turn, window["used_tokens"].as_u64().unwrap());
        reply["metadata"] = json!({"usage": usage, "window": {"receipt": window["receipt"]}});
        chat.append([reply]).await;
    }
    truncations
}

#[tokio::test]
async fn a_billed_input_that_stands_still_is_reported() {
    let plain = || json!({"role": "assistant", "content": "Yes."});
    let prompt = |tokens: u64| json!({"prompt_tokens": tokens});
    let reports = truncations(plain(), |turn, sent| prompt(sent.min(1_990 - turn % 2 * 200))).await;
    assert!(
        reports.len() >= 3 && reports.iter().all(|report| report["context_tokens"] == 2_048),
        "{reports:?}"
    );
    assert!(
        reports[0]["sent_tokens"].as_u64() > Some(2_400)
            && reports[0]["billed_tokens"].as_u64() < Some(2_000)
    );
    let counted =
        support::client::Client::at(shared(), PATIENCE).metric("fastpaca_truncated_windows_total").await;
    assert!(counted >= reports.len() as f64);

    // With a worse tokenizer, the stall begins while the billed input is above our count.
    let reports = truncations(plain(), |_, sent| prompt((sent * 5 / 4).min(4_090))).await;
    assert!(!reports.is_empty() && reports[0]["context_tokens"] == 4_096, "{reports:?}");

    let cached = |_, sent: u64| json!({"input_tokens": sent.min(1_500), "cache_read_input_tokens": sent.saturating_sub(1_500)});
    assert_eq!(truncations(plain(), cached).await, [""; 0], "cached tokens");
    assert_eq!(truncations(plain(), |_, _| prompt(430)).await, [""; 0], "only what was not cached");
    assert_eq!(truncations(plain(), |_, _| Value::Null).await, [""; 0], "no usage");
    assert_eq!(truncations(plain(), |_, sent| prompt(sent / 2)).await, [""; 0], "a better tokenizer");
    let switched = |turn, sent: u64| prompt(if turn < 9 { sent * 5 / 4 } else { sent * 3 / 4 });
    assert_eq!(truncations(plain(), switched).await, [""; 0], "a change to a better tokenizer");
}

#[tokio::test]
async fn an_output_that_the_model_reads_converted_is_no_truncation() {
    for (metadata, is_reported) in [(json!({}), true), (json!({"modelOutput": "25 shirts"}), false)] {
        let chat = Chat::new("ai-sdk");
        for turn in 0..8 {
            chat.append([user("More shirts, please.")]).await;
            let window = chat.window("budget_tokens=100000").await;
            let output = "A blue linen shirt. ".repeat(200);
            let part = json!({"type": "tool-shop", "toolCallId": format!("c{turn}"), "state": "output-available",
                "input": {}, "output": output, "toolMetadata": metadata});
            let stamp = json!({"window": {"receipt": window["receipt"], "billed_tokens": 1_500 + 20 * turn}});
            chat.append([
                json!({"id": format!("r{turn}"), "role": "assistant", "parts": [part], "metadata": stamp}),
            ])
            .await;
        }
        assert_eq!(chat.window("budget_tokens=100000").await["truncation"].is_object(), is_reported);
    }
}

#[tokio::test]
async fn reasoning_that_an_unknown_model_drops_is_no_truncation_but_suggests_the_option() {
    let chat = Chat::new("openai-chat");
    let call = json!({"model": "local", "context_tokens": 100_000});
    chat.append([user(&"word ".repeat(3_000))]).await;
    for turn in 0..12 {
        chat.append([user("And then?")]).await;
        let window = chat
            .client
            .send(Method::POST, &format!("{}/window", chat.id), call.clone())
            .await
            .expect(200)
            .json;
        assert_eq!(window["truncation"], Value::Null, "turn {turn}");
        assert_eq!(window["unread_reasoning_tokens"].is_u64(), turn >= 5, "turn {turn}");
        let mut reply = thinking(&"word ".repeat(40));
        reply["metadata"] =
            json!({"usage": {"prompt_tokens": 3_010 + 50 * turn}, "window": {"receipt": window["receipt"]}});
        chat.append([reply]).await;
    }
    for stated in ["read", "dropped"] {
        let window = chat.window(&format!("model=local&old_reasoning={stated}")).await;
        assert_eq!([&window["unread_reasoning_tokens"], &window["truncation"]], [&Value::Null; 2]);
    }
}

#[tokio::test]
async fn a_truncation_is_noticed_if_the_usage_is_on_a_reasoning_item() {
    let chat = Chat::new("openai-responses");
    let query = format!("model={QWEN}&budget_tokens=16000");
    for _ in 0..10 {
        chat.append([user(&"is the museum open that day ".repeat(70))]).await;
        let window = chat.request(&query).await;
        let stamp = json!({"receipt": window["receipt"]});
        let usage = json!({"input_tokens": window["used_tokens"].as_u64().unwrap().min(2_000)});
        let summary = json!([{"type": "summary_text", "text": "Hm."}]);
        chat.append([
            json!({"type": "reasoning", "summary": summary, "metadata": {"window": stamp, "usage": usage}}),
            json!({"role": "assistant", "content": "Yes.", "metadata": {"window": stamp}}),
        ])
        .await;
    }
    assert_eq!(chat.request(&query).await["truncation"]["context_tokens"], 2_048);
}

#[tokio::test]
async fn instructions_that_are_long_or_vary_are_no_truncation() {
    for sentences in [[200; 10], [300, 20, 280, 30, 260, 20, 240, 10, 220, 10]] {
        let chat = Chat::new("openai-chat");
        for sentences in sentences {
            chat.append([user(&"where is my box ".repeat(30))]).await;
            let call = json!({"context_tokens": 100_000, "instructions": THOUGHT.repeat(sentences * 2)});
            let window = chat.client.send(Method::POST, &format!("{}/window", chat.id), call).await.json;
            assert_eq!(window["truncation"], Value::Null);
            let billed =
                ["used_tokens", "reserved_tokens"].map(|name| window[name].as_u64().unwrap() * 7 / 10);
            let usage = json!({"prompt_tokens": billed[0] + billed[1]});
            let metadata = json!({"usage": usage, "window": {"receipt": window["receipt"]}});
            chat.append([json!({"role": "assistant", "content": "Soon.", "metadata": metadata})]).await;
        }
    }
}
