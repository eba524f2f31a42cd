//! Erased conversations, and new ones under their ids: nothing of an earlier generation meets a later one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fastpaca::conversation::{Action, ChangeKind, Command, ConversationId, Restore, RestoredVersion};
use reqwest::Method;
use reqwest::header::{ACCEPT, HeaderName, IF_MATCH, IF_NONE_MATCH};
use serde_json::{Value, json};
use support::client::Response;
use support::process::Node;
use tokio::time::{sleep, timeout};

use crate::harness::{Client, PATIENCE, TestServer, fresh};
use crate::streams::{Events, Socket};

/// Erases a conversation. Returns the number of the erasure.
async fn erase(client: &Client, id: &str) -> u64 {
    let erased = Response::of(client.request(Method::DELETE, &format!("{id}?erase=true"))).await.expect(202);
    erased.json["erasure"].as_u64().unwrap_or_else(|| panic!("{}", erased.text))
}

async fn with_header(
    client: &Client,
    method: Method,
    path: &str,
    (name, value): (HeaderName, &str),
    body: Value,
) -> Response {
    Response::of(client.request(method, path).header(name, value).json(&body)).await
}

fn said(text: &str) -> Value {
    json!({"event": {"role": "user", "content": text}})
}

/// A conversation that was erased at version 3, after three events. Returns its id and its last `ETag`.
/// Versions of a new generation begin at 4.
async fn erased(client: &Client) -> (String, String) {
    let id = fresh("generation");
    client.put(&id, json!({"metadata": {"user": "42"}})).await.expect(201);
    client.say_all(&id, ["one", "two", "three"].map(String::from)).await;
    let etag = client.get(&id).await.expect(200).header("etag").to_owned();
    erase(client, &id).await;
    (id, etag)
}

/// The same with a new generation that has one event.
async fn second_generation(client: &Client) -> (String, String) {
    let (id, etag) = erased(client).await;
    client.create(&id).await;
    client.say(&id, "four", 1).await;
    (id, etag)
}

#[tokio::test]
async fn an_erased_conversation_is_gone_and_its_id_is_free() {
    let client = Client::shared();
    let id = fresh("erased");
    client.put(&id, json!({"metadata": {"user": "42"}, "token_budget": 900})).await.expect(201);
    client.say_all(&id, ["one", "two"].map(String::from)).await;
    let erasure = erase(&client, &id).await;
    let log = client.log(&id);
    for path in [&id, &log, &format!("{log}/1"), &format!("{id}/tail"), &format!("{id}/window")] {
        for query in ["", "?consistency=local"] {
            client.get(&format!("{path}{query}")).await.fails(404, "not_found");
        }
    }
    for order in ["id", "updated"] {
        let listing = format!("/v1/conversations?prefix={id}&order={order}");
        let listed = Response::of(client.raw(Method::GET, &listing)).await.expect(200).json;
        assert_eq!(listed["conversations"], json!([]));
    }
    assert_eq!(erase(&client, &id).await, erasure, "a repeated request gets the same response");
    Response::of(client.request(Method::DELETE, &id)).await.fails(404, "not_found");

    let new = client.create(&id).await.json;
    let state = ["version", "last_seq", "metadata", "token_budget"].map(|field| new[field].clone());
    assert_eq!(state, [json!(3), json!(0), json!({}), json!(8_000)]);
    assert_eq!(client.say(&id, "three", 1).await.json["seq"], 1);
    Response::of(client.request(Method::DELETE, &id)).await.expect(204);
    assert_ne!(erase(&client, &id).await, erasure, "deleted ones can be erased too");
    client.get(&id).await.fails(404, "not_found");

    Response::of(client.request(Method::DELETE, "nowhere?erase=true")).await.fails(404, "not_found");
    let wrong = Response::of(client.request(Method::DELETE, &format!("{id}?erase=maybe"))).await;
    assert!(wrong.fails(400, "invalid_request").starts_with("erase must be"));
}

#[tokio::test]
async fn an_erasure_tells_when_nothing_is_left() {
    let server = TestServer::start(|config| config.erase_within = Duration::from_secs(1));
    let client = Client::new(server.address);
    client.create("a").await;
    client.say("a", "one", 1).await;
    let number = erase(&client, "a").await;
    let ask = async || {
        Response::of(client.raw(Method::GET, &format!("/v1/erasures/{number}"))).await.expect(200).json
    };
    let done = async {
        loop {
            let erasure = ask().await;
            if !erasure["done_at"].is_null() {
                return erasure;
            }
            // Once the files are wiped, it takes a moment until that is written down.
            let obstacles = erasure["waits_for"].as_array().unwrap();
            assert!(obstacles.iter().all(|obstacle| obstacle["node"] == "test"), "{erasure}");
            sleep(Duration::from_millis(50)).await;
        }
    };
    let erasure = timeout(PATIENCE, done).await.expect("it is done");
    let fields = ["erasure", "of", "waits_for", "left_with"].map(|field| erasure[field].clone());
    assert_eq!(fields, [json!(number), json!("conversation"), json!([]), json!([])]);
    let time = |field: &str| erasure[field].as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    assert_eq!(time("due_at").duration_since(time("erased_at")).as_secs(), 1);
    assert!(time("done_at") > time("erased_at"));
    for unknown in [number + 512, 7, u64::MAX] {
        let path = format!("/v1/erasures/{unknown}");
        Response::of(client.raw(Method::GET, &path)).await.fails(404, "not_found");
    }
    Response::of(client.raw(Method::GET, "/v1/erasures/a")).await.fails(400, "invalid_request");
}

#[tokio::test]
async fn an_etag_or_a_version_of_the_old_generation_fits_no_new_one() {
    let client = Client::shared();
    let (id, etag) = second_generation(&client).await;
    let metadata = format!("{id}/metadata");
    let log = client.log(&id);
    for (method, path, body) in [
        (Method::PUT, &id, json!({})),
        (Method::PATCH, &metadata, json!({"a": 1})),
        (Method::POST, &log, said("late")),
        (Method::DELETE, &id, json!({})),
    ] {
        let late = with_header(&client, method, path, (IF_MATCH, &etag), body).await;
        late.fails(412, "precondition_failed");
    }
    for (method, path, mut body) in [(Method::PUT, &id, json!({})), (Method::POST, &log, said("late"))] {
        body["if_version"] = json!(3);
        client.send(method, path, body).await.fails(409, "conflict");
    }
    let erase = format!("{id}?erase=true&if_version=3");
    Response::of(client.request(Method::DELETE, &erase)).await.fails(409, "conflict");
    let cached = client.request(Method::GET, &id).header(IF_NONE_MATCH, &etag);
    assert_eq!(Response::of(cached).await.expect(200).json["version"], 5);
}

#[tokio::test]
async fn a_follower_of_the_old_generation_is_reset() {
    let client = Client::shared();
    let (id, _) = second_generation(&client).await;
    for cursor in 1..4 {
        let mut socket = Socket::open(&client, &id, &format!("?cursor={cursor}")).await;
        assert_eq!(socket.next().await.unwrap(), json!({"type": "reset", "version": 4}));
        let event = socket.next().await.unwrap();
        assert_eq!((&event["version"], &event["seq"]), (&json!(5), &json!(1)));
        let mut events = Events::open(&client, &id, "?cursor=0", Some(cursor)).await;
        assert_eq!(events.next().await, Some((4, json!({"type": "reset", "version": 4}))));
        assert_eq!(events.next().await.unwrap().0, 5);
    }
    for cursor in [0, 4] {
        let mut socket = Socket::open(&client, &id, &format!("?cursor={cursor}")).await;
        assert_eq!(socket.next().await.unwrap()["seq"], 1, "nothing to reset at {cursor}");
    }
}

#[tokio::test]
async fn streams_end_with_the_erasure() {
    let client = Client::shared();
    let id = fresh("followed");
    client.create(&id).await;
    client.say(&id, "one", 1).await;
    let mut socket = Socket::open(&client, &id, "?cursor=0").await;
    assert_eq!(socket.next().await.unwrap()["seq"], 1);
    let mut events = Events::open(&client, &id, "", None).await;
    erase(&client, &id).await;
    // Its new generation is none of their business.
    client.create(&id).await;
    client.say(&id, "two", 1).await;
    let end = json!({"type": "erased", "version": 1});
    assert_eq!(socket.next().await.unwrap(), end);
    assert_eq!(u16::from(socket.next().await.unwrap_err().expect("a close frame").code), 1000);
    assert_eq!(events.next().await, Some((1, end)));
    assert_eq!(events.next().await, None);
}

#[tokio::test]
async fn a_reader_gets_nothing_more_of_an_erased_conversation() {
    let client = Client::shared();
    let id = fresh("half-read");
    client.create(&id).await;
    let text = "x".repeat(500_000);
    for _ in 0..60 {
        client.say(&id, &text, 1).await;
    }
    let mut socket = Socket::open(&client, &id, "?cursor=0").await;
    let export = client.request(Method::GET, &client.log(&id)).header(ACCEPT, "application/x-ndjson");
    let mut export = export.send().await.unwrap();
    assert!(export.chunk().await.unwrap().is_some());
    assert_eq!(socket.next().await.unwrap()["seq"], 1);
    erase(&client, &id).await;
    // What was on its way arrives.
    let mut last = json!(null);
    while let Ok(frame) = socket.next().await {
        last = frame;
    }
    assert_eq!(last["type"], "erased");
    assert!(last["version"].as_u64().unwrap() < 60, "{last}");
    let whole = async {
        while export.chunk().await?.is_some() {}
        Ok::<_, reqwest::Error>(())
    };
    assert!(whole.await.is_err(), "an incomplete export must not look complete");
}

#[tokio::test]
async fn a_long_poll_ends_with_the_erasure() {
    let client = Client::shared();
    let id = fresh("polled");
    client.create(&id).await;
    client.say(&id, "one", 1).await;
    let started = Instant::now();
    let path = format!("{}?cursor=1&wait=60", client.log(&id));
    let erase = async {
        sleep(Duration::from_millis(100)).await;
        erase(&client, &id).await
    };
    let (under_way, _) = tokio::join!(client.get(&path), erase);
    under_way.fails(404, "not_found");
    assert!(started.elapsed() < Duration::from_secs(30), "no event can come");
}

#[tokio::test]
async fn a_page_after_a_cursor_of_the_old_generation_begins_at_the_start() {
    let client = Client::shared();
    let (id, _) = erased(&client).await;
    client.create(&id).await;
    let log = client.log(&id);
    let empty = json!({"events": [], "next_cursor": 0, "has_more": false, "reset": true});
    assert_eq!(client.get(&format!("{log}?cursor=3&wait=60")).await.expect(200).json, empty);
    client.say(&id, "four", 1).await;
    for query in ["cursor=3", "cursor=2&consistency=local", "cursor=3&wait=60"] {
        let page = client.get(&format!("{log}?{query}")).await.expect(200).json;
        assert_eq!((client.seqs(&page), &page["reset"]), (vec![1], &json!(true)), "{query}");
        assert_eq!(page["next_cursor"], 1);
    }
    for query in ["cursor=1", "cursor=0", "cursor=9&order=desc"] {
        let page = client.get(&format!("{log}?{query}")).await.expect(200).json;
        assert_eq!(page["reset"], json!(null), "{query}");
    }
}

#[tokio::test]
async fn keys_and_ids_of_the_old_generation_are_new_again() {
    let client = Client::shared();
    let id = fresh("keys");
    let keyed = |text: &str| {
        let mut body = said(text);
        body["idempotency_key"] = json!("job-1");
        body
    };
    let named = |text: &str| {
        let message = json!({"id": "msg-1", "role": "user", "parts": [{"type": "text", "text": text}]});
        json!({"event": message, "format": "ai-sdk"})
    };
    for text in ["one", "two"] {
        client.create(&id).await;
        for (seq, body) in [(1, keyed(text)), (2, named(text))] {
            assert_eq!(client.post(&id, body.clone()).await.expect(201).json["seq"], seq);
            assert_eq!(client.post(&id, body).await.expect(200).json["deduped"], true);
        }
        erase(&client, &id).await;
    }
}

/// An agent still works on a conversation that its user erases. Its result comes later.
#[tokio::test]
async fn a_late_result_does_not_bring_a_conversation_back() {
    let client = Client::shared();
    let (id, etag) = erased(&client).await;
    let result = said("the job is done");
    client.post(&id, result.clone()).await.fails(404, "not_found");
    let mut creating = result.clone();
    creating["create"] = json!({});
    let rejected = client.post(&id, creating.clone()).await;
    rejected.fails(409, "erased");
    let retry_after_ms = rejected.json["retry_after_ms"].as_u64().unwrap();
    assert!((1..=600_000).contains(&retry_after_ms), "{retry_after_ms}");
    client.get(&id).await.fails(404, "not_found");

    // The user creates it again. Only a condition keeps out those who do not know of that.
    client.create(&id).await;
    let late = with_header(&client, Method::POST, &client.log(&id), (IF_MATCH, &etag), result.clone()).await;
    late.fails(412, "precondition_failed");
    client.post(&id, result).await.expect(201);
    client.post(&id, creating).await.expect(201);
}

/// The id is a phone number, and its user writes `/new`.
#[tokio::test]
async fn a_chat_starts_over_under_the_same_id() {
    let client = Client::shared();
    let id = fresh("tel:+49151123");
    client.create(&id).await;
    client.say(&id, "I hate olives", 1).await;
    // The window is in the cache.
    for _ in 0..2 {
        assert!(client.get(&format!("{id}/window")).await.expect(200).text.contains("olives"));
    }
    erase(&client, &id).await;
    client.create(&id).await;
    assert_eq!(client.get(&format!("{id}/window")).await.expect(200).json["messages"], json!([]));
    client.say(&id, "What shall I cook?", 1).await;
    let window = client.get(&format!("{id}/window")).await.expect(200).json;
    let messages = window["messages"].as_array().unwrap();
    assert_eq!((messages.len(), &messages[0]["parts"][0]["text"]), (1, &json!("What shall I cook?")));
}

/// The log outlives what is erased.
#[tokio::test]
async fn the_log_does_not_name_an_erased_conversation() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::in_dir(dir.path()).with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4");
    let node = node.with_env("FASTPACA_LOG", "info,fastpaca=debug").with_env("FASTPACA_ACCESS_LOG", "all");
    let server = node.start().unwrap();
    let client = Client::new(server.address());
    client.create("jane-roe").await;
    client.say("jane-roe", "hello", 1).await;
    let etag = client.get("jane-roe").await.expect(200).header("etag").to_owned();
    let lines_about_her = || server.log().matches("jane-roe").count();
    // The log is written in the background, in order.
    let last = client.get("jane-roe").await.header("x-request-id").to_owned();
    support::until("the requests are logged", async || server.log().contains(&last)).await;
    let before = lines_about_her();
    assert!(before > 0, "{}", server.log_end());
    erase(&client, "jane-roe").await;
    client.get("jane-roe/window").await.fails(404, "not_found");
    client.post("jane-roe", said("late")).await.fails(404, "not_found");
    let mut creating = said("late");
    creating["create"] = json!({});
    client.post("jane-roe", creating).await.fails(409, "erased");
    let late = with_header(&client, Method::PUT, "jane-roe", (IF_MATCH, &etag), json!({})).await;
    late.fails(412, "precondition_failed");
    assert_eq!(lines_about_her(), before, "{}", server.log_end());
}

#[tokio::test]
async fn a_restore_does_not_go_on_in_another_generation() {
    let client = Client::shared();
    let id = fresh("restored");
    let piece = async |after, versions| {
        let action = Action::Restore(Restore { after, versions, ..Restore::default() });
        let command = Command::new(ConversationId::parse(&id).unwrap(), 1, action);
        Response::of(client.raw(Method::POST, "/internal/restore").body(command.encode())).await
    };
    let first = vec![
        RestoredVersion::Change(ChangeKind::Created(Arc::default())),
        RestoredVersion::Change(ChangeKind::Metadata),
    ];
    piece(None, first).await.expect(200);
    let next = async || piece(Some(1), vec![RestoredVersion::Change(ChangeKind::Metadata)]).await;
    assert_eq!(next().await.expect(200).json["version"], 2);
    erase(&client, &id).await;
    next().await.fails(404, "not_found");
    client.create(&id).await;
    next().await.fails(409, "conflict");
}
