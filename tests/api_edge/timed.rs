//! Timed messages: a model reads when each was sent, and nobody else does.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::{calling, said, tool_result, ui, user};

use crate::harness::{Client, fresh};

const FRIDAY: &str = "2027-03-26T10:00:59.9+01:00";
const LATER: &str = "2027-03-29T08:00:00+02:00";
const LINE: &str = "[Sent Friday 2027-03-26 10:00 +01:00]";
const FORMATS: [&str; 7] =
    ["openai-chat", "openai-responses", "anthropic", "gemini", "gemini-interactions", "bedrock", "ai-sdk"];

pub(crate) fn timed(mut message: Value, at: impl Into<Value>) -> Value {
    message["created_at"] = at.into();
    message["metadata"]["window"]["timed"] = true.into();
    message
}

struct Chat {
    client: Client,
    id: String,
}

impl Chat {
    async fn new() -> Chat {
        let chat = Chat { client: Client::shared(), id: fresh("timed") };
        let settings = json!({"policy": "auto", "token_budget": 8_000, "metadata": {"user": chat.id}});
        chat.client.put(&chat.id, settings).await.expect(201);
        chat
    }

    async fn with(message: Value) -> Chat {
        let chat = Chat::new().await;
        chat.append(message).await;
        chat
    }

    async fn append(&self, message: Value) -> Value {
        self.post("events", json!({"event": message})).await.expect(201).json
    }

    async fn post(&self, path: &str, body: Value) -> Response {
        self.send(Method::POST, path, body).await
    }

    async fn send(&self, method: Method, path: &str, body: Value) -> Response {
        self.client.send(method, &format!("{}/{path}", self.id), body).await
    }

    async fn get(&self, path: &str) -> Value {
        self.client.get(&format!("{}/{path}", self.id)).await.expect(200).json
    }

    async fn request(&self, format: &str) -> Value {
        self.get(&format!("window?format={format}")).await["request"].take()
    }

    async fn first_content(&self) -> Value {
        self.request("openai-chat").await["messages"][0]["content"].take()
    }
}

#[tokio::test]
async fn a_request_is_that_of_a_message_that_begins_with_the_line() {
    let text = |text: &str| json!({"type": "text", "text": text});
    let cached = |text: &str| json!({"type": "text", "text": text, "cache_control": {"type": "ephemeral"}});
    let image = json!({"type": "image_url", "image_url": {"url": "https://example.com/a.png"}});
    let guarded = json!({"guardContent": {"text": {"text": "Hi"}}});
    let joined = format!("{LINE}\nHi");
    for (content, expected, formats) in [
        (json!("Hi"), json!(joined), &FORMATS[..]),
        (json!([cached("Hi"), text("you")]), json!([cached(&joined), text("you")]), &FORMATS),
        (json!([image, text("Hi")]), json!([text(LINE), image, text("Hi")]), &FORMATS),
        (json!([guarded]), json!([{"text": LINE}, guarded]), &["bedrock"]),
    ] {
        let chat = Chat::with(timed(json!({"role": "user", "content": content}), FRIDAY)).await;
        let written_out = Chat::with(json!({"role": "user", "content": expected})).await;
        for format in formats {
            assert_eq!(chat.request(format).await, written_out.request(format).await, "{format}");
        }
    }
}

#[tokio::test]
async fn the_line_has_the_offset_of_the_date_and_counts_as_tokens() {
    let untimed = Chat::new().await.append(user("Hi")).await["token_estimate"].as_u64().unwrap();
    for (date, line) in [
        (json!("2027-03-26T23:59:00-09:30"), "Friday 2027-03-26 23:59 -09:30"),
        (json!("2027-03-27 00:05:00+0545"), "Saturday 2027-03-27 00:05 +05:45"),
        (json!("2027-03-26T09:00:00Z"), "Friday 2027-03-26 09:00 +00:00"),
        (json!("2027-03-26T09:00:00"), "Friday 2027-03-26 09:00 +00:00"),
        (json!(1_806_051_600_000_u64), "Friday 2027-03-26 09:00 +00:00"),
    ] {
        let chat = Chat::with(timed(user("Hi"), date)).await;
        assert_eq!(chat.first_content().await, format!("[Sent {line}]\nHi"));
        assert!(chat.get("window").await["used_tokens"].as_u64().unwrap() >= untimed + 10);
    }
    let undercounted = timed(json!({"role": "user", "content": "Hi", "token_count": 1}), FRIDAY);
    assert_eq!(Chat::with(undercounted).await.get("window?model=gpt-4o").await["used_tokens"], 5 + 19);
}

#[tokio::test]
async fn only_a_user_message_with_the_flag_and_a_date_has_a_line() {
    for message in [
        json!({"role": "user", "content": "Hi", "created_at": FRIDAY}),
        timed(user("Hi"), Value::Null),
        timed(user("Hi"), "yesterday"),
        timed(said("assistant", "Hi"), FRIDAY),
        timed(said("system", "Hi"), FRIDAY),
    ] {
        let request = Chat::with(message).await.request("openai-chat").await;
        assert_eq!(request["messages"].as_array().unwrap().last().unwrap()["content"], "Hi");
    }
}

#[tokio::test]
async fn no_other_read_has_the_line() {
    let chat = Chat::with(timed(user("Can I travel?"), FRIDAY)).await;
    for path in ["events", "events?format=anthropic", "window", "transcript?format=gemini", "recall?seq=1"] {
        let response = chat.get(path).await.to_string();
        assert!(response.contains("travel") && !response.contains("Friday"), "{path}: {response}");
    }
    for (word, count) in [("travel", 1), ("Friday", 0)] {
        let path = format!("/v1/conversations?metadata.user={}&q={word}", chat.id);
        let found = Response::of(chat.client.raw(Method::GET, &path)).await.expect(200).json;
        assert_eq!(found["conversations"].as_array().unwrap().len(), count);
    }
}

#[tokio::test]
async fn a_retry_with_a_later_date_or_none_is_the_same_message() {
    let message = ui("m", "user", "Hi");
    for (path, list, key) in
        [("events", "events", Some("k")), ("events", "events", None), ("sync", "messages", Some("k"))]
    {
        let chat = Chat::new().await;
        let body = |message| json!({"format": "ai-sdk", list: [message], "idempotency_key": key});
        chat.post(path, body(timed(message.clone(), FRIDAY))).await.expect(201);
        chat.post(path, body(timed(message.clone(), LATER))).await.expect(200);
        chat.post(path, json!({"format": "ai-sdk", list: [message]})).await.expect(200);
        assert_eq!(chat.first_content().await, format!("{LINE}\nHi"));
        let other = chat.post(path, body(timed(ui("m", "user", "Bye"), LATER))).await;
        assert!(other.json["error"].is_string(), "{}", other.json);
    }
}

#[tokio::test]
async fn an_edit_keeps_the_time_unless_it_turns_it_off() {
    let chat = Chat::with(timed(user("Hi"), FRIDAY)).await;
    let off = json!({"window": {"timed": false}});
    chat.send(Method::PATCH, "events/1/metadata", json!({"metadata": off}))
        .await
        .fails(400, "invalid_request");
    for (seq, metadata, expected) in
        [(1, json!({"by": 7}), format!("{LINE}\nHello")), (2, off, "Hello".into())]
    {
        let event = json!({"role": "user", "content": "Hello", "metadata": metadata});
        chat.send(Method::PUT, &format!("events/{seq}"), json!({"event": event})).await.expect(200);
        assert_eq!(chat.first_content().await, expected);
    }
}

#[tokio::test]
async fn the_fallback_keeps_the_time() {
    let part = json!({"type": "text", "text": "Hi", "rejected": true});
    let chat = Chat::new().await;
    let events =
        [timed(json!({"role": "user", "content": [part]}), FRIDAY), said("assistant", "Yes?"), user("So")];
    chat.post("events", json!({"format": "openai-chat", "events": events})).await.expect(201);
    for (query, kept) in [("format=openai-chat", LINE), ("", FRIDAY)] {
        let mut window = chat.get(&format!("window?{query}")).await;
        while window.to_string().contains(r#""rejected""#) {
            let report = json!({"receipt": window["receipt"], "status": 400, "error": "E17"});
            let advice = chat.post("recovery", report).await.expect(200).json;
            window = chat.get(&format!("window?{query}&retry={}", advice["retry"].as_str().unwrap())).await;
        }
        assert!(window["fallback"].is_string(), "{window}");
        assert_eq!(window.to_string().matches(kept).count(), 1, "{window}");
        assert_eq!(window.to_string().contains(r#""timed":true"#), query.is_empty(), "{window}");
    }
}

/// Plays 60 turns with cuts, tools, an edit, a regenerate and a summary. Returns the share of the requests
/// with which the previous request began too.
async fn cached_share(is_timed: bool) -> f64 {
    let chat = Chat::new().await;
    let words = |turn: usize, count| format!("{turn}{}", " word".repeat(count));
    let mut requests = Vec::new();
    let mut call_model = async || requests.push(chat.request("openai-chat").await.to_string());
    for turn in 0..60 {
        let message = user(&words(turn, 40));
        let message = if is_timed { timed(message, 1_806_051_600 + turn * 40_000) } else { message };
        let seq = chat.append(message).await["seq"].take();
        call_model().await;
        if turn % 4 == 1 {
            chat.append(calling(&format!("c{turn}"), "stock")).await;
            chat.append(tool_result(&format!("c{turn}"), &words(turn, 300))).await;
            call_model().await;
        }
        chat.append(said("assistant", &words(turn, 200))).await;
        if turn == 10 {
            chat.send(Method::PUT, &format!("events/{seq}"), json!({"event": user("Edited")}))
                .await
                .expect(200);
        } else if turn == 20 {
            chat.post("rewind", json!({"to_seq": seq})).await.expect(200);
            call_model().await;
            chat.append(said("assistant", &words(turn, 190))).await;
        } else if turn == 45 {
            let plan = chat.get("compaction").await;
            assert_eq!(plan["transcript"].as_str().unwrap().contains("[user]\n [Sent Friday"), is_timed);
            let summary =
                json!({"from_seq": plan["from_seq"], "to_seq": plan["to_seq"], "summary": "Short."});
            chat.post("compact", summary).await.expect(200);
        }
    }
    assert!(requests.iter().all(|request| request.contains("[Sent ") == is_timed));
    assert!(requests.iter().any(|request| request.contains("Earlier messages are omitted")));
    let cached = |pair: &[String]| pair[0].bytes().zip(pair[1].bytes()).take_while(|(a, b)| a == b).count();
    requests.windows(2).map(cached).sum::<usize>() as f64 / requests.concat().len() as f64
}

#[tokio::test]
#[allow(clippy::print_stderr, reason = "the shares are worth seeing")]
async fn times_keep_the_prompt_cache() {
    let (with, without) = tokio::join!(cached_share(true), cached_share(false));
    eprintln!("cached: {with:.3} with times, {without:.3} without");
    assert!(with > 0.85 && with > without - 0.01);
}
