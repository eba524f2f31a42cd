//! Share tokens, which see the transcript at one version. `views.rs` has the markers for their views.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;

use super::links::{anybody, links_in};
use super::views::whole;
use super::{ROOT, client, get, token};
use crate::harness::{Client, fresh};

fn guest(id: &str, at_version: u64) -> Client {
    let claims = json!({"aud": "fastpaca-share", "conversation": id, "at_version": at_version, "see": "all"});
    client(token("reader", claims))
}

/// A message with a text and a file, both of which are the marker.
fn message(id: &str, marker: &str) -> Value {
    let url = format!("data:text/plain;base64,{}", STANDARD.encode(marker));
    let parts =
        json!([{"type": "text", "text": marker}, {"type": "file", "mediaType": "text/plain", "url": url}]);
    json!({"id": id, "role": "user", "parts": parts})
}

#[tokio::test]
async fn a_guest_sees_nothing_rewound_redacted_rated_or_later() {
    let owner = client(ROOT);
    let id = fresh("shared");
    let change = async |method, rest: &str, body| {
        let response = owner.send(method, &format!("{id}{rest}"), body).await;
        assert!(response.is_success(), "{rest}: {response:?}");
        response.json["version"].as_u64().unwrap()
    };
    let append = async |rewind_to: u64, events: &[Value]| {
        let body = json!({"format": "ai-sdk", "rewind_to": rewind_to, "events": events, "idempotency_key": fresh("k")});
        change(Method::POST, "/events", body).await
    };
    change(Method::PUT, "", json!({"metadata": {"title": "§hidden"}})).await;
    append(0, &[message("a", "§shared"), message("b", "§hidden"), message("old", "§hidden")]).await;
    append(1, &[message("b", "§shared"), message("c", "§hidden")]).await;
    let guest = guest(&id, change(Method::PATCH, "/events/4/metadata", json!({"note": "§hidden"})).await);
    append(5, &[message("later", "§hidden")]).await;
    change(Method::POST, "/switch", json!({"to_seq": 2})).await;
    change(Method::POST, "/compact", json!({"summary": "§hidden"})).await;
    let owners_page = owner.get(&format!("{id}/events?media=link")).await.text;
    change(Method::DELETE, "/events/5", json!({})).await;

    for (read, seqs) in [
        ("events", &[1, 4, 5][..]),
        ("events?include_taken_back=true&copy=true&format=ai-sdk", &[1, 4, 5]),
        ("events?order=desc&limit=2", &[5, 4]),
        ("events?from_seq=-2", &[4, 5]),
        ("events?cursor=5", &[]),
        ("events?id=b", &[4]),
        ("events?id=old", &[]),
        ("events?after=b", &[5]),
        ("events?q=§&q_in=all", &[4, 1]),
        ("tail?limit=2", &[4, 5]),
    ] {
        let page = guest.get(&format!("{id}/{read}")).await.expect(200);
        assert_eq!(guest.seqs(&page.json), seqs, "{read}");
        assert_eq!(page.header("fastpaca-conversation-version"), "", "{read}");
        assert!(!page.text.contains("§hidden") && !page.text.contains("taken_back"), "{read}: {page:?}");
    }
    for read in ["2", "3", "6", "7", "old", "later"] {
        guest.get(&format!("{id}/events/{read}")).await.fails(404, "not_found");
    }
    for read in [
        "events?versions=true",
        "events?branch=2",
        "events?q=a&q_versions=all",
        "tail?versions=true",
        "events?cursor=5&wait=1",
    ] {
        guest.get(&format!("{id}/{read}")).await.fails(403, "forbidden");
    }

    let export = guest.request(Method::GET, &format!("{id}/events?media=link"));
    let mut seen = whole(&Response::of(export.header("accept", "application/x-ndjson")).await.expect(200));
    for link in links_in(&seen.clone()) {
        seen += &get(&anybody(), link).await.text;
    }
    for link in links_in(&owners_page) {
        seen += &get(&guest, link.split_once('?').unwrap().0).await.text;
    }
    // Two messages, each as a text, by its link and by its path.
    assert_eq!((seen.matches("§shared").count(), seen.contains("§hidden")), (6, false), "{seen}");
}

#[tokio::test]
async fn a_guest_sees_no_metadata_that_was_removed_or_replaced_and_no_bill() {
    let owner = client(ROOT);
    let id = fresh("shared");
    let metadata =
        json!({"kept": 1, "removed": 2, "replaced": 3, "window": {"pinned": true, "billed_tokens": 4}});
    let event = json!({"id": "a", "role": "assistant", "parts": [{"type": "text", "text": "Hello"}], "metadata": metadata});
    owner.post(&id, json!({"create": {}, "format": "ai-sdk", "event": event})).await.expect(201);
    let patch = json!({"removed": null, "replaced": 5, "rating": 6});
    owner.send(Method::PATCH, &format!("{id}/events/1/metadata"), patch).await.expect(200);

    let claims = json!({"aud": "fastpaca-share", "conversation": id, "at_version": 2, "see": "messages"});
    let guest = client(token("reader", claims));
    let page = guest.get(&format!("{id}/events")).await.expect(200).json;
    assert_eq!(page["events"][0]["metadata"], json!({"kept": 1, "window": {"pinned": true}}));
    for query in ["format=ai-sdk", "format=openai-chat", "q=hello"] {
        let page = guest.get(&format!("{id}/events?{query}")).await.expect(200).text;
        assert!(page.contains("kept"), "{page}");
        assert!(["removed", "replaced", "rating", "billed"].iter().all(|key| !page.contains(key)), "{page}");
    }
}

#[tokio::test]
async fn a_share_token_ends_with_its_conversation() {
    let owner = client(ROOT);
    let id = fresh("shared");
    let fill = async || {
        owner.create(&id).await;
        let events = [message("a", "same"), message("b", "same")];
        owner.post(&id, json!({"events": events})).await.expect(201).json["version"].as_u64().unwrap()
    };
    let old = guest(&id, fill().await);
    let page = old.get(&format!("{id}/events?media=link")).await.expect(200).text;
    let check_gone = async || {
        for read in ["events", "tail", "events/1", "events?q=same"] {
            old.get(&format!("{id}/{read}")).await.fails(404, "not_found");
        }
    };
    guest(&id, 3).get(&format!("{id}/events")).await.fails(404, "not_found");

    Response::of(owner.request(Method::DELETE, &id)).await.expect(204);
    check_gone().await;
    Response::of(owner.request(Method::DELETE, &format!("{id}?erase=true"))).await.expect(202);
    get(&anybody(), links_in(&page)[0]).await.fails(404, "not_found");
    let new = guest(&id, fill().await);
    check_gone().await;
    assert_eq!(new.seqs(&new.get(&format!("{id}/events")).await.json), [1, 2]);
}

#[tokio::test]
async fn a_share_token_with_a_fingerprint_reads_only_that_history() {
    let owner = client(ROOT);
    let id = fresh("shared");
    let other = fresh("other");
    owner
        .post(&id, json!({"create": {}, "format": "ai-sdk", "event": message("a", "shared")}))
        .await
        .expect(201);
    let guest_of = async |named: &str| {
        let mut claims = owner.get(&format!("{named}/fingerprint")).await.expect(200).json;
        claims["aud"] = json!("fastpaca-share");
        claims["conversation"] = json!(id);
        client(token("reader", claims))
    };
    let guest = guest_of(&id).await;
    // Another history that is at the same version.
    owner.put(&other, json!({})).await.expect(201);
    owner.put(&other, json!({"metadata": {"a": 1}})).await.expect(200);
    let stranger = guest_of(&other).await;

    owner.post(&id, json!({"rewind_to": 0, "event": message("b", "later")})).await.expect(201);
    owner.send(Method::DELETE, &format!("{id}/events/1"), json!({})).await.expect(202);
    for read in ["events", "tail", "events/1", "events/a", "events?q=shared"] {
        guest.get(&format!("{id}/{read}")).await.expect(200);
        stranger.get(&format!("{id}/{read}")).await.fails(404, "not_found");
    }
    owner.get(&format!("{id}/fingerprint?at_version=99")).await.fails(404, "not_found");
}

/// Older nodes ignore `at_version`, so no token that they would accept may have it.
#[tokio::test]
async fn a_share_token_needs_its_audience_a_version_and_one_conversation() {
    for claims in [
        json!({"aud": "fastpaca", "conversation": "a", "at_version": 1}),
        json!({"aud": ["fastpaca", "fastpaca-share"], "conversation": "a", "at_version": 1}),
        json!({"aud": "fastpaca-share", "conversation": "a"}),
        json!({"aud": "fastpaca-share", "conversation": "a", "at_version": 1, "fingerprint": "1"}),
        json!({"aud": "fastpaca", "conversation": "a", "fingerprint": "0123456789abcdef"}),
        json!({"aud": "fastpaca-share", "prefix": "a/", "at_version": 1}),
    ] {
        client(token("reader", claims)).get("a/events").await.fails(401, "unauthorized");
    }
}

#[tokio::test]
async fn a_guest_does_not_learn_what_a_reply_was_sent() {
    let owner = client(ROOT);
    let id = fresh("shared");
    owner.post(&id, json!({"create": {}, "event": {"role": "user", "content": "Hi"}})).await.expect(201);
    let receipt = owner.get(&format!("{id}/window?model=hidden-model")).await.json["receipt"].take();
    let reply =
        json!({"role": "assistant", "content": "Hello", "metadata": {"window": {"receipt": receipt}}});
    owner.post(&id, json!({"event": reply})).await.expect(201);
    let guest = guest(&id, 2);
    for read in ["events", "events/2", "tail", "events?q=hello"] {
        let path = format!("{id}/{read}");
        assert!(owner.get(&path).await.text.contains("hidden-model"), "{read}");
        assert!(!guest.get(&path).await.expect(200).text.contains("hidden-model"), "{read}");
    }
}
