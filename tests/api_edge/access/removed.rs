//! Tokens do not see what was removed or deleted, unless they ask for it and may see it.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;

use super::links::links_in;
use super::{ROOT, client, get, in_path, token};
use crate::harness::{Client, fresh};
use crate::replies::{Events, Reply};

async fn remove(backend: &Client, id: &str, seq: u64) {
    let removal = json!({"from_seq": seq, "to_seq": seq, "replacement": []});
    assert!(backend.send(Method::POST, &format!("{id}/compact"), removal).await.is_success());
}

#[tokio::test]
async fn only_the_view_all_shows_a_removed_message() {
    let backend = client(ROOT);
    let id = fresh("removed");
    let said = |role: &str, text: &str| json!({"role": role, "content": text});
    let file = json!({"type": "file", "mediaType": "text/plain", "url": "data:text/plain;base64,YQ=="});
    let insult = json!({"role": "assistant", "parts": [{"type": "text", "text": "§insult"}, file]});
    let events = [said("user", "Hello"), insult, said("user", "Again"), said("assistant", "first try")];
    backend.post(&id, json!({"create": {}, "events": events})).await.expect(201);
    for text in ["§unmasked", "last try"] {
        backend.post(&id, json!({"rewind_to": 3, "event": said("assistant", text)})).await.expect(201);
    }
    let linked = backend.get(&format!("{id}/events/2?media=link")).await.text;
    let file = links_in(&linked)[0].split_once('?').unwrap().0;
    let at_version = backend.get(&id).await.json["version"].take();
    remove(&backend, &id, 2).await;
    remove(&backend, &id, 5).await;

    for (see, seqs, status) in [
        ("text", &[1, 3, 4, 6][..], 404),
        ("messages", &[1, 3, 4, 6], 404),
        ("all", &[1, 2, 3, 4, 5, 6], 200),
    ] {
        let browser = client(token("reader", json!({"conversation": id, "see": see})));
        for read in ["events", "tail", "events?versions=true"] {
            assert_eq!(browser.seqs(&browser.get(&format!("{id}/{read}")).await.json), seqs, "{see} {read}");
        }
        browser.get(&format!("{id}/events/2")).await.expect(status);
        get(&browser, file).await.expect(status);
        let lines =
            browser.request(Method::GET, &format!("{id}/events")).header("accept", "application/x-ndjson");
        assert_eq!(Response::of(lines).await.text.lines().count(), seqs.len(), "{see}");

        let mut frames = Events::open(browser.request(Method::GET, &format!("{id}/stream?cursor=0"))).await;
        let mut streamed = Vec::new();
        while streamed.last() != Some(&6) {
            streamed.extend(frames.next().await.unwrap()["event"]["seq"].as_u64());
        }
        assert_eq!(streamed, seqs, "{see}");

        let claims =
            json!({"aud": "fastpaca-share", "conversation": id, "at_version": at_version, "see": see});
        let copy = fresh("copy");
        backend
            .put(&copy, json!({"fork_of": {"id": id, "at_version": at_version, "see": see}}))
            .await
            .expect(201);
        for (reader, id) in [(&client(token("reader", claims)), &id), (&backend, &copy)] {
            let page = reader.get(&format!("{id}/events")).await.expect(200).text;
            assert_eq!(page.contains("§insult"), see == "all", "{see}: {page}");
        }
    }
}

#[tokio::test]
async fn the_chunks_of_a_removed_reply_are_hidden_too() {
    let backend = client(ROOT);
    let reply = Reply::at(&backend, "text").await;
    reply.write(0, json!(["insult"])).await.expect(200);
    let path = format!("{}/replies/r", reply.id);
    let stopped = backend.send(Method::POST, &format!("{path}/stop"), json!({})).await.expect(200).json;
    let replay = async |see: &str| {
        let browser = client(token("reader", json!({"conversation": reply.id, "see": see})));
        Response::of(browser.request(Method::GET, &format!("{path}/stream"))).await
    };
    assert!(replay("text").await.text.contains("insult"));
    remove(&backend, &reply.id, stopped["seqs"][0].as_u64().unwrap()).await;
    replay("text").await.fails(404, "not_found");
    assert!(replay("all").await.text.contains("insult"));
}

#[tokio::test]
async fn a_token_lists_active_conversations_unless_it_names_a_status() {
    let backend = client(ROOT);
    let prefix = format!("{}/", fresh("user"));
    let hello = json!({"create": {}, "event": {"role": "user", "content": "Hello"}});
    for name in ["active", "deleted"] {
        backend.post(&in_path(&format!("{prefix}{name}")), hello.clone()).await.expect(201);
    }
    backend.send(Method::DELETE, &in_path(&format!("{prefix}deleted")), json!({})).await.expect(204);
    let browser = client(token("reader", json!({"prefix": prefix})));
    for (caller, query, expected) in [
        (&browser, "", &["active"][..]),
        (&browser, "q=hello&unknown=1", &["active"]),
        (&browser, "status=tombstoned", &["deleted"]),
        (&browser, "status=all", &["active", "deleted"]),
        (&backend, "", &["active", "deleted"]),
    ] {
        let page = get(caller, &format!("/v1/conversations?prefix={prefix}&{query}")).await.expect(200).json;
        let name = |row: &Value| row["id"].as_str().unwrap()[prefix.len()..].to_owned();
        assert_eq!(
            Vec::from_iter(page["conversations"].as_array().unwrap().iter().map(name)),
            expected,
            "{query}"
        );
    }
}
