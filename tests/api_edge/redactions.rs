//! Redacting a message. Its event keeps its position, and the conversation around it still fits together.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;

use crate::harness::{CONVERSATIONS, Client, DIALECTS, fresh};
use crate::streams::Socket;

const SECRET: &str = "X1234567";

async fn redact(client: &Client, path: &str) -> Value {
    let mut redacted = Response::of(client.request(Method::DELETE, path)).await.expect(202).json;
    assert!(redacted["erasure"].take().as_u64() > Some(0), "{redacted}");
    redacted
}

/// The messages of the next request, each as its role and its text.
async fn request(client: &Client, id: &str) -> Vec<(String, String)> {
    let path = format!("{id}/{}?format=openai-chat", client.words.window);
    let response = client.get(&path).await.expect(200).json;
    let messages = response["request"]["messages"].as_array().expect("messages").iter();
    let text = |json: &Value| json.as_str().unwrap_or_default().to_owned();
    messages.map(|message| (text(&message["role"]), text(&message["content"]))).collect()
}

#[tokio::test]
async fn a_redacted_message_loses_its_content_and_keeps_its_position() {
    for words in DIALECTS {
        let client = Client::shared(words);
        let id = fresh("words");
        client.create(&id).await;
        let look = json!({"name": "look", "arguments": format!("{{\"number\":\"{SECRET}\"}}")});
        let append = json!({
            words.events: [
                {"role": "user", "content": format!("My passport is {SECRET}."), "metadata": {"of": SECRET}},
                {"role": "assistant", "content": null,
                    "tool_calls": [{"id": "c", "type": "function", "function": look}]},
                {"role": "tool", "tool_call_id": "c", "content": format!("{SECRET} is valid")},
                {"role": "assistant", "content": "Thank you."},
            ],
            "idempotency_key": "k",
        });
        let first = client.post(&id, append.clone()).await.expect(201).json;
        let log = client.log(&id);

        assert_eq!(redact(&client, &format!("{log}/3")).await["version"], 5);
        let turn = |texts: &[(&str, &str)]| -> Vec<(String, String)> {
            texts.iter().map(|(role, text)| (role.to_string(), text.to_string())).collect()
        };
        let user_message = format!("My passport is {SECRET}.");
        let with_result = [
            ("user", user_message.as_str()),
            ("assistant", ""),
            ("tool", "erased"),
            ("assistant", "Thank you."),
        ];
        assert_eq!(request(&client, &id).await, turn(&with_result));
        // A call takes its results with it.
        redact(&client, &format!("{log}/2")).await;
        assert_eq!(request(&client, &id).await, turn(&[with_result[0], with_result[3]]));

        let range = json!({"from_seq": 1, "to_seq": 3, "replacement": [{"role": "user", "content": "Hi."}]});
        client.send(Method::POST, &format!("{id}/compact"), range).await.expect(200);
        let redacted = redact(&client, &format!("{log}/1")).await;
        assert_eq!(redacted["summaries"], json!([{"from_seq": 1, "to_seq": 3}]));

        let window = format!("{id}/{}", words.window);
        let older = format!("{window}?at_version=4");
        for path in [&log, &format!("{log}/1"), &format!("{id}/tail"), &window, &older] {
            assert!(!client.get(path).await.expect(200).text.contains(SECRET), "{path}");
        }
        let page = client.get(&log).await.expect(200).json;
        let redacted: Vec<&Value> = client.entries(&page).iter().map(|event| &event["erased"]).collect();
        assert_eq!(redacted, [&json!(true), &json!(true), &json!(true), &Value::Null]);

        // The same request again gets its first response.
        let mut again = client.post(&id, append).await.expect(200).json;
        assert_eq!(again["deduped"].take(), true);
        for field in ["first_seq", "last_seq", "version", "token_estimates"] {
            assert_eq!(again[field], first[field]);
        }
    }
}

#[tokio::test]
async fn a_message_with_an_id_is_redacted_and_found_by_it() {
    for words in DIALECTS {
        let client = Client::shared(words);
        let id = fresh("words");
        client.create(&id).await;
        let message = |text: &str| {
            let message = json!({"id": "m1", "role": "user", "parts": [{"type": "text", "text": text}]});
            json!({words.event: message, "format": "ai-sdk"})
        };
        client.post(&id, message(SECRET)).await.expect(201);
        let one = format!("{}/m1", client.log(&id));
        redact(&client, &one).await;
        let found = client.get(&format!("{one}?format=ai-sdk")).await.expect(200).json;
        let left = json!({"role": "user", "parts": [{"type": "data-erased"}], "id": "m1"});
        assert_eq!((&found["message"], &found["erased"]), (&left, &json!(true)));
        assert_eq!(client.post(&id, message(SECRET)).await.expect(200).json["seq"], 1);
    }
}

#[tokio::test]
async fn redacting_a_message_that_does_not_exist_is_rejected() {
    let client = Client::shared(CONVERSATIONS);
    let id = fresh("words");
    client.create(&id).await;
    client.say(&id, "one", 1).await;
    let ask = async |path: &str| Response::of(client.request(Method::DELETE, path)).await;
    for path in [format!("{id}/events/2"), format!("{id}/events/0"), format!("{id}/events/m1")] {
        let rejected = ask(&path).await.fails(404, "not_found");
        assert_eq!(rejected, "Conversation has no such event");
    }
    ask("nowhere/events/1").await.fails(404, "not_found");
    ask(&format!("{id}/events/1?if_version=0")).await.fails(409, "conflict");
}

#[tokio::test]
async fn followers_learn_what_was_redacted() {
    let client = Client::shared(CONVERSATIONS);
    let id = fresh("words");
    client.create(&id).await;
    client.say(&id, SECRET, 1).await;
    let mut socket = Socket::open(&client, &id, "?cursor=1").await;
    let path = format!("{id}/events/1");
    redact(&client, &format!("{path}?if_version=1")).await;
    let frame = loop {
        let frame = socket.next().await.expect("a frame");
        if frame["type"] != "window" {
            break frame;
        }
    };
    assert_eq!(frame, json!({"type": "erased", "version": 2, "seq": 1}));
    // Messages of a deleted conversation can be redacted too.
    client.say(&id, SECRET, 1).await;
    Response::of(client.request(Method::DELETE, &id)).await.expect(204);
    assert_eq!(redact(&client, &format!("{id}/events/2")).await["version"], 5);
    assert!(!client.get(&client.log(&id)).await.expect(200).text.contains(SECRET));
}
