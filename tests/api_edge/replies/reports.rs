//! What a reply says about itself: its outcome, its error, and new attempts.

use serde_json::{Value, json};

use super::pipes::events;
use super::{Events, Reply, delta};

impl Reply {
    /// What a page that loads later learns of a reply without a message.
    async fn last(&self) -> Value {
        self.client.get(&format!("{}/replies", self.id)).await.expect(200).json["last"].take()
    }
}

#[tokio::test]
async fn the_outcome_has_what_the_message_reports() {
    let reply = Reply::fresh("openai-chat").await;
    let usage = json!({"model": "m-1", "choices": [], "usage": {"prompt_tokens": 9, "completion_tokens": 1}});
    let outcome = reply.pipe(0, events(&[delta("All but", Some("length")), usage])).await.expect(200).json;
    assert_eq!(
        [&outcome["status"], &outcome["finish_reason"], &outcome["model"]],
        ["completed", "length", "m-1"]
    );
    assert_eq!(outcome["usage"]["input_tokens"], 9);
    for (name, value) in reply.event(2).await["metadata"]["reply"].as_object().unwrap() {
        assert_eq!(&outcome[name], value, "{name}");
    }
    assert_eq!((reply.get("").await.json, reply.last().await), (outcome, Value::Null));
}

#[tokio::test]
async fn a_failure_before_the_first_token_is_visible_without_an_event() {
    let error = json!({"error": {"message": "Rate limit reached", "type": "rate_limit"}});
    for (format, body, message) in [
        ("openai-chat", format!("{error:#}"), "Rate limit reached"),
        ("gemini", format!("{:#}", json!([error])), "Rate limit reached"),
        ("anthropic", format!("event: error\ndata: {error}\n\n"), "Rate limit reached"),
        ("text", format!("event: error\ndata: {error}\n\n"), "Rate limit reached"),
        ("text", "upstream connect error".into(), "upstream connect error"),
        (
            "openai-chat",
            json!({"choices": [{"message": {"content": "Hi"}}]}).to_string(),
            "not an event stream",
        ),
    ] {
        let reply = Reply::fresh(format).await;
        let mut outcome = reply.pipe(0, body.clone()).await.expect(200).json;
        assert_eq!(
            (&outcome["status"], &outcome["seqs"], &outcome["version"]),
            (&json!("failed"), &json!([]), &json!(1))
        );
        assert!(
            outcome["error"]["message"].as_str().is_some_and(|it| it.contains(message)),
            "{body}: {outcome}"
        );
        outcome["id"] = json!("r");
        assert_eq!(reply.last().await, outcome);
        reply.client.say(&reply.id, "Try again", 1).await;
        assert_eq!(reply.last().await, Value::Null);
    }
}

#[tokio::test]
async fn an_error_is_reported_and_never_becomes_text() {
    let piped = Reply::fresh("text").await;
    piped.pipe(0, "data: Half\n\nevent: error\ndata: overloaded\n\n".into()).await.expect(200);
    let written = Reply::fresh("text").await;
    written.write(0, json!(["Half"])).await.expect(200);
    written.end(json!({"error": "overloaded"})).await.expect(200);
    let after_events = Reply::fresh("openai-chat").await;
    let body = events(&[delta("Half", None)]) + &format!("{:#}", json!({"error": {"message": "overloaded"}}));
    after_events.pipe(0, body).await.expect(200);
    for reply in [piped, written, after_events] {
        assert_eq!(reply.text(2).await, "Half");
        assert_eq!(reply.event(2).await["metadata"]["reply"]["error"]["message"], "overloaded");
        assert_eq!(Events::open(reply.stream("as=text")).await.rest().await, ["Half"]);
        reply
            .client
            .send(reqwest::Method::DELETE, &format!("{}/events/2", reply.id), json!({}))
            .await
            .expect(202);
        assert_eq!(reply.get("").await.json["error"], Value::Null, "it is redacted with its message");
    }
    let supplied = Reply::fresh("json").await;
    let outcome = supplied
        .end(json!({"error": "x".repeat(100_000), "events": [{"role": "assistant", "content": "Sorry"}]}))
        .await;
    assert_eq!([&outcome.json["status"], &outcome.json["finish_reason"]], ["failed", "error"]);
}

#[tokio::test]
async fn a_new_attempt_replaces_the_unfinished_one_and_readers_are_told() {
    let of = |id: &str, text, finish| {
        let mut chunk = delta(text, finish);
        chunk["id"] = json!(id);
        chunk
    };
    // The attempt is named by the writer, or shown by the provider's response ID.
    for (format, field, first, second) in [
        ("text", "restart", json!(["At ", "nine"]), json!(["At ", "seven."])),
        (
            "openai-chat",
            "take_over",
            json!([of("a", "At ", None), of("a", "nine", None)]),
            json!([of("b", "At ", None), of("b", "seven.", Some("stop"))]),
        ),
    ] {
        let old = Reply::fresh(format).await;
        old.write(0, first).await.expect(200);
        let live = Events::open(old.stream("as=text")).await;
        let frames = old.client.request(reqwest::Method::GET, &format!("{}/stream?replies=true", old.id));
        let mut frames = Events::open(frames).await;
        let new = old.next("r", json!({"format": format, field: true})).await;
        new.write(new.get("").await.json["next"].as_u64().unwrap(), second).await.expect(200);
        assert_eq!(new.end(json!({})).await.json["status"], "completed");
        assert_eq!(new.text(2).await, "At seven.");

        let told = [
            json!("At "),
            json!("nine"),
            json!({"type": "restart", "from": 0, "next": 2}),
            json!("At "),
            json!("seven."),
        ];
        assert_eq!(live.rest().await, told);
        let resumed = Events::open(new.stream("as=text").header("last-event-id", "r:1")).await;
        assert_eq!(resumed.rest().await, told[2..]);
        let replaced = loop {
            let mut frame = frames.next().await.unwrap();
            if frame["type"] == "reply_ended" || frame["replaced"].is_array() {
                break frame["replaced"].take();
            }
        };
        assert_eq!(replaced, json!([{"from": 0, "next": 2}]));
    }
}

#[tokio::test]
async fn preliminary_results_cannot_make_a_reply_too_large() {
    let reply = Reply::fresh("ai-sdk").await;
    let result = |size: usize, is_preliminary: bool| {
        let output = "x".repeat(size);
        format!(
            "data: {{\"type\":\"tool-output-available\",\"toolCallId\":\"c\",\"preliminary\":{is_preliminary},\"output\":\"{output}\"}}\n\n"
        )
    };
    let mut body =
        events(&[json!({"type": "tool-input-available", "toolCallId": "c", "toolName": "t", "input": {}})]);
    // They add up to more than the limit of all chunks.
    body.extend((1..=68).map(|step| result(step * 60_000, true)));
    body += &(result(7, false) + &events(&[json!({"type": "finish"})]));
    assert!(body.len() as u64 > fastpaca::conversation::MAX_REPLY_BYTES);
    assert_eq!(reply.pipe(0, body).await.expect(200).json["status"], "completed");
    assert_eq!(reply.event(2).await["parts"][0]["output"], "xxxxxxx");
}
