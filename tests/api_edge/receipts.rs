//! Receipts, the counts of the named model, and reports of overflows.

use reqwest::Method;
use serde_json::{Value, json};
use support::messages::user;

use crate::harness::{Client, fresh};

const CLAUDE: &str = "claude-opus-5-5";

fn thinking(signature: &str, window: &Value) -> Value {
    let content = json!([{"type": "thinking", "thinking": "", "signature": signature}, {"type": "text", "text": "Yes."}]);
    json!({"role": "assistant", "content": content, "metadata": {"window": {"receipt": window["receipt"]}}})
}

async fn begun(client: &Client, events: Vec<Value>) -> String {
    let id = fresh("receipts");
    client.post(&id, json!({"create": {"policy": "auto"}, "events": events})).await.expect(201);
    id
}

async fn fit(client: &Client, id: &str, call: &Value) -> Value {
    client.send(Method::POST, &format!("{id}/window?format=anthropic"), call.clone()).await.expect(200).json
}

fn has(window: &Value, text: &str) -> bool {
    window.to_string().contains(text)
}

#[tokio::test]
async fn reasoning_stays_while_instructions_and_tools_do_and_in_a_fork() {
    let client = Client::shared();
    let id = begun(&client, vec![user("Hello")]).await;
    let tool = json!({"name": "read", "input_schema": {"type": "object"}});
    let call = json!({"model": CLAUDE, "instructions": "Be brief.", "tools": [tool]});
    let window = fit(&client, &id, &call).await;
    assert_eq!(window["binds_reasoning"], true);
    client.post(&id, json!({"events": [thinking("FIRST", &window), user("And?")]})).await.expect(201);

    let mark = json!({"type": "ephemeral"});
    let marked = json!({"model": CLAUDE, "instructions": [{"type": "text", "text": "Be brief.", "cache_control": mark}],
                        "tools": [{"input_schema": {"type": "object"}, "name": "read", "cache_control": mark}]});
    assert!(
        has(&fit(&client, &id, &marked).await, "FIRST"),
        "breakpoints and the order of keys do not count"
    );
    let fork = fresh("receipts");
    client.put(&fork, json!({"fork_of": {"id": id, "at_seq": 3}})).await.expect(201);
    assert!(has(&fit(&client, &fork, &call).await, "FIRST"));
    for (field, other) in [("instructions", json!("Be kind.")), ("tools", json!([tool, {"name": "write"}]))] {
        let mut call = call.clone();
        call[field] = other;
        assert!(!has(&fit(&client, &id, &call).await, "FIRST"), "{field}");
    }
}

#[tokio::test]
async fn a_reply_without_a_receipt_keeps_the_reasoning_that_it_wrote_after_a_cut() {
    let client = Client::shared();
    let turn = [user(&"Why? ".repeat(200)), json!({"role": "assistant", "content": "Because."})];
    let id = begun(&client, turn.into_iter().cycle().take(41).collect()).await;
    let mut reply = thinking("AFTER", &Value::Null);
    reply["metadata"] = json!({});
    client.post(&id, json!({"events": [reply, user("And?")]})).await.expect(201);

    let call = json!({"model": CLAUDE, "context_tokens": 6_000, "output_tokens": 1_000});
    let window = fit(&client, &id, &call).await;
    assert!(
        window["request"]["messages"].as_array().unwrap().len() < 40 && has(&window, "AFTER"),
        "{window}"
    );
}

#[tokio::test]
async fn a_framework_names_its_model_and_its_preamble() {
    let client = Client::shared();
    let id = begun(&client, vec![user("Hello")]).await;
    let read = async |preamble: &str| {
        client.get(&format!("{id}/window?model={CLAUDE}&preamble_id={preamble}")).await.expect(200).json
    };
    let parts = json!([{"type": "reasoning", "text": "HMM"}, {"type": "text", "text": "Yes."}]);
    let reply = json!({"role": "assistant", "parts": parts, "metadata": {"window": {"receipt": read("a").await["receipt"]}}});
    client.post(&id, json!({"events": [reply, user("And?")]})).await.expect(201);
    assert!(has(&read("a").await, "HMM") && !has(&read("b").await, "HMM"));
}

#[tokio::test]
async fn a_streamed_reply_gets_the_receipt_of_its_last_attempt_and_readers_do_not() {
    let client = Client::shared();
    let id = begun(&client, vec![user("Hello")]).await;
    let reply = format!("{id}/replies/r");
    let writer = client.put(&reply, json!({"format": "text"})).await.expect(201).json["writer"].take();
    let rejected = fit(&client, &id, &json!({})).await["receipt"].take();
    client.send(Method::POST, &format!("{id}/overflow"), json!({"receipt": rejected})).await.expect(200);
    let chunks =
        json!({"chunks": [{"fastpaca_receipt": rejected}, {"fastpaca_receipt": "0c1e09aa.1.5"}, "Hi"]});
    let path = format!("{reply}/chunks?writer={}&from=0", writer.as_str().unwrap());
    assert_eq!(client.send(Method::POST, &path, chunks).await.expect(200).json["next"], 3);
    client.send(Method::POST, &format!("{reply}/stop"), json!({})).await.expect(200);
    let stream = client.raw(Method::GET, &format!("/v1/conversations/{reply}/stream")).send().await.unwrap();
    assert_eq!(stream.text().await.unwrap().trim(), "id: r:2\ndata: \"Hi\"");
    let event = client.get(&format!("{id}/events/2")).await.expect(200).json;
    assert!(has(&event, r#""window":{"receipt":"0c1e09aa.1.5"}"#), "{event}");
}

#[tokio::test]
async fn a_receipt_does_not_make_a_message_another_one() {
    let client = Client::shared();
    let id = begun(&client, vec![user("Hello")]).await;
    let reply = json!({"id": "m1", "role": "assistant", "parts": [{"type": "text", "text": "Hi"}]});
    for mut body in
        [json!({"format": "ai-sdk", "event": reply}), json!({"idempotency_key": "k", "event": reply})]
    {
        client.post(&id, body.clone()).await.expect(201);
        body["event"]["metadata"] = json!({"window": {"receipt": "0c1e09aa.1.5", "reserved_tokens": 3}});
        assert_eq!(client.post(&id, body).await.json["deduped"], true);
    }
}

#[tokio::test]
async fn a_request_fits_the_named_model_and_keeps_its_cut() {
    let client = Client::shared();
    let text = "The quarterly report shows that revenue grew while costs fell. ".repeat(10);
    let turn = || [user(&text), json!({"role": "assistant", "content": text})];
    let id = begun(&client, (0..150).flat_map(|_| turn()).chain([user("Go on.")]).collect()).await;
    let call = json!({"model": CLAUDE, "context_tokens": 16_000, "output_tokens": 1_000});
    let mut cuts = Vec::new();
    for _ in 0..40 {
        let window = fit(&client, &id, &call).await;
        let sent = fresh("recounted");
        let recount = json!({"create": {"token_budget": 1_000_000}, "estimator": CLAUDE, "events": window["request"]["messages"]});
        client.post(&sent, recount).await.expect(201);
        let tokens = client.get(&format!("{sent}/window")).await.json["used_tokens"].as_u64().unwrap();
        let used = window["used_tokens"].as_u64().unwrap();
        assert!(tokens <= used && used <= (tokens + 40).min(14_200), "{tokens} and {used}");
        cuts.push(window["cut_version"].as_u64().unwrap());
        client.post(&id, json!({"events": turn().into_iter().rev().collect::<Vec<_>>()})).await.expect(201);
    }
    cuts.dedup();
    assert!((2..=3).contains(&cuts.len()), "{cuts:?}");
}

#[tokio::test]
async fn a_reported_overflow_makes_the_next_request_fit_under_any_policy() {
    let client = Client::shared();
    for policy in ["auto", "last_n"] {
        let turn =
            ["user", "assistant"].map(|role| json!({"role": role, "content": "Hi", "token_count": 200}));
        let id = begun(&client, turn.iter().cycle().take(61).cloned().collect()).await;
        client.put(&id, json!({"policy": policy})).await.expect(200);
        let call = json!({"context_tokens": 16_000, "output_tokens": 1_000});
        let rejected = fit(&client, &id, &call).await;
        let path = format!("{id}/overflow");
        let receipt = &rejected["receipt"];
        let other = json!({"receipt": receipt, "error": {"message": "Rate limit reached"}});
        client.send(Method::POST, &path, other).await.fails(400, "not_an_overflow");
        client.send(Method::POST, &path, json!({"receipt": "changed"})).await.fails(400, "invalid_request");

        let size = rejected["used_tokens"].as_u64().unwrap() + 8_000;
        let report = json!({"receipt": receipt, "error": format!("prompt is too long: {size} tokens > 16000 maximum")});
        let recorded = client.send(Method::POST, &path, report.clone()).await.expect(200).json;
        assert_eq!(client.send(Method::POST, &path, report).await.expect(200).json, recorded, "a retry");
        assert_eq!((&recorded["context_tokens"], &recorded["over_budget"]), (&json!(16_000), &Value::Null));
        let used = fit(&client, &id, &call).await["used_tokens"].as_u64().unwrap();
        assert!((1_500..=7_000).contains(&used), "{policy}: {used}");
    }
}

#[tokio::test]
async fn an_alias_gets_the_rules_of_its_family_or_of_the_model_that_has_replied() {
    let client = Client::shared();
    let id = begun(&client, vec![user("Hello")]).await;
    let unknown = fit(&client, &id, &json!({"model": "smart"})).await;
    assert_eq!((&unknown["roles"], &unknown["binds_reasoning"]), (&json!("joined"), &Value::Null));
    assert_eq!(
        fit(&client, &id, &json!({"model": "smart", "family": "claude"})).await["binds_reasoning"],
        true
    );
    let path = format!("{id}/window?model=smart&family=");
    assert_eq!(client.get(&format!("{path}gemma")).await.expect(200).json["roles"], "alternating");
    client.get(&format!("{path}smart")).await.fails(400, "invalid_request");

    let mut reply = thinking("FIRST", &unknown);
    reply["metadata"]["response"] = json!({"model_name": CLAUDE});
    client.post(&id, json!({"events": [reply, user("And?")]})).await.expect(201);
    let known = fit(&client, &id, &json!({"model": "smart"})).await;
    assert_eq!((&known["roles"], &known["binds_reasoning"]), (&Value::Null, &json!(true)));
    assert!(has(&known, "FIRST"));
}

#[tokio::test]
async fn the_model_reads_an_edited_reply_and_not_openais_copy() {
    let client = Client::shared();
    let reply = |text: &str| {
        let part = json!({"type": "text", "text": text, "providerMetadata": {"openai": {"itemId": "msg_1"}}});
        json!({"id": "a1", "role": "assistant", "parts": [part]})
    };
    let id = begun(&client, vec![user("When?"), reply("At nine."), user("Sure?")]).await;
    let path = format!("{id}/window?format=ai-sdk");
    assert!(has(&client.get(&path).await.expect(200).json, "msg_1"));
    client.send(Method::PUT, &format!("{id}/events/2"), json!({"event": reply("At ten.")})).await;
    let window = client.get(&path).await.expect(200).json;
    assert!(has(&window, "At ten.") && !has(&window, "msg_1"), "{window}");
}

#[tokio::test]
async fn an_overflow_report_names_the_message_that_cannot_be_made_smaller() {
    let client = Client::shared();
    let pinned = json!({"role": "user", "content": "Rules", "token_count": 5_000, "metadata": {"window": {"pinned": true}}});
    let id = begun(&client, vec![pinned]).await;
    let report = json!({"receipt": fit(&client, &id, &json!({"context_tokens": 16_000})).await["receipt"]});
    let recorded = client.send(Method::POST, &format!("{id}/overflow"), report).await.expect(200).json;
    assert_eq!(recorded["over_budget"], json!({"seq": 1, "token_count": 5_000}));
}
