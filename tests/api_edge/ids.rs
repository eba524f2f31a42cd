//! Any text is the id of a conversation. New ones must not look like others.

use std::sync::Arc;

use fastpaca::conversation::{Action, ChangeKind, Command, ConversationId, Restore, RestoredVersion};
use futures_util::StreamExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use reqwest::header::ACCEPT;
use serde_json::{Value, json};
use support::client::Response;
use tokio::time::timeout;
use tokio_tungstenite::connect_async;

use crate::harness::{Client, PATIENCE, TestServer, fresh};
use crate::hostile::exchange;

fn encoded(id: &str) -> String {
    utf8_percent_encode(id, NON_ALPHANUMERIC).to_string()
}

#[tokio::test]
async fn every_route_takes_any_text_as_an_id() {
    let client = Client::shared();
    for name in [
        "whatsapp:+4915112345678",
        "users/7",
        "C02/19.1",
        "../events",
        "a%2Fb",
        "?x=1&y#z",
        r#"{"a":"b\c"}"#,
        "Zoë und 李雷",
        "👩\u{200d}👧",
        "می\u{200c}خواهم",
    ] {
        let id = format!("{name} {}", fresh("any"));
        let path = encoded(&id);
        assert_eq!(client.create(&path).await.json["id"], id);
        client.say(&path, "hello", 1).await;
        client.send(Method::PATCH, &format!("{path}/metadata"), json!({"a": 1})).await.expect(200);
        let summary = json!({"replacement": [{"role": "system", "content": "s"}]});
        client.send(Method::POST, &format!("{path}/compact"), summary).await.expect(200);
        let log = client.get(&client.log(&path)).await.expect(200).json;
        assert_eq!(client.seqs(&log), [1], "{id}");
        for read in ["tail", "window"] {
            client.get(&format!("{path}/{read}")).await.expect(200);
        }
        let found = list(&client, &format!("?prefix={path}")).await;
        let mut row = client.get(&path).await.expect(200).json;
        row["replying"] = json!(false);
        assert_eq!(found["conversations"][0], row);

        let stream = format!("conversations/{path}/stream?cursor=0");
        let socket = connect_async(format!("ws://{}/v1/{stream}", client.address)).await;
        let frame = timeout(PATIENCE, socket.unwrap().0.next()).await.unwrap().unwrap().unwrap();
        assert!(frame.to_text().unwrap().contains("hello"), "{id}: {frame}");
        client.request(Method::DELETE, &path).send().await.unwrap().error_for_status().unwrap();
        // The stream of a deleted conversation ends.
        let replay = client.raw(Method::GET, &format!("/v1/{stream}")).header(ACCEPT, "text/event-stream");
        assert!(Response::of(replay).await.expect(200).text.contains("hello"), "{id}");
    }
}

async fn list(client: &Client, query: &str) -> Value {
    let path = format!("/v1/conversations{query}");
    Response::of(client.raw(Method::GET, &path)).await.expect(200).json
}

#[tokio::test]
async fn a_cursor_is_safe_in_a_url_as_it_is() {
    let client = Client::shared();
    let prefix = fresh("cursor");
    let mut ids = ["", "&limit=1", "+1", "%41", "*2A", "/7", "#", "é", "~", " 100 %"]
        .map(|name| format!("{prefix}:{name}."));
    ids.sort_unstable();
    for id in &ids {
        client.create(&encoded(id)).await;
    }
    let mut listed = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = list(&client, &format!("?prefix={prefix}:&limit=1{cursor}")).await;
        let conversations = page["conversations"].as_array().unwrap();
        listed.extend(conversations.iter().map(|one| one["id"].as_str().unwrap().to_owned()));
        let Some(next) = page["next_cursor"].as_str() else { break };
        let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"._:~@-*".contains(&byte);
        assert!(next.bytes().all(is_safe), "{next}");
        cursor = format!("&cursor={next}");
    }
    assert_eq!(listed, ids);
}

#[tokio::test]
async fn names_that_pass_for_others_are_rejected_for_new_conversations() {
    let client = Client::shared();
    for (id, why) in [
        (" a", "must not begin or end with whitespace"),
        ("a\u{a0}b", "must not contain the whitespace character U+00A0"),
        ("a\u{200b}b", "must not contain U+200B"),
        ("\u{202e}gpj.exe", "must not contain U+202E"),
        ("a\u{200d}b", "must not contain U+200D"),
        ("Zoe\u{308}", "must be in Unicode's normal form C"),
    ] {
        let append = json!({"event": {"role": "user", "content": "a"}, "create": {}});
        for rejected in [client.put(&encoded(id), json!({})).await, client.post(&encoded(id), append).await] {
            let message = rejected.fails(400, "invalid_id");
            assert!(message.starts_with(&format!("A conversation id {why}")), "{message}");
        }
        client.get(&encoded(id)).await.fails(404, "not_found");
    }
    // Clients take dots out of a path, so this one is written by hand.
    for id in [".", "%2E", "..", "%2e%2E"] {
        let head = format!("PUT /v1/conversations/{id} HTTP/1.1\r\nhost: x\r\n");
        let response = exchange(client.address, format!("{head}connection: close\r\n\r\n").as_bytes()).await;
        assert!(response.starts_with("HTTP/1.1 400") && response.contains("invalid_id"), "{id}: {response}");
    }
}

/// Version 0.1.0 accepted names that are rejected for new conversations.
#[tokio::test]
async fn conversations_that_exist_keep_their_ids() {
    let server = TestServer::start(|_| {});
    let client = Client::new(server.address);
    let ids = ["a\u{200b}b", "\u{a0}", "Zoe\u{308}"];
    for id in ids {
        // What a restore of an old backup sends.
        let versions = vec![RestoredVersion::Change(ChangeKind::Created(Arc::default()))];
        let action = Action::Restore(Restore { versions, ..Restore::default() });
        let command = Command::new(ConversationId::parse(id).unwrap(), 1, action);
        let restore = client.raw(Method::POST, "/internal/restore").body(command.encode());
        Response::of(restore).await.expect(200);

        let path = encoded(id);
        client.say(&path, "hello", 1).await;
        let append = json!({"event": {"role": "user", "content": "a"}, "create": {}});
        client.post(&path, append).await.expect(201);
        let settings = json!({"token_budget": 900});
        assert_eq!(client.put(&path, settings).await.expect(200).json["id"], id);
    }
    assert_eq!(list(&client, "").await["conversations"].as_array().unwrap().len(), ids.len());
}
