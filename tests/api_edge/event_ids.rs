//! Messages that bring an id of their own: they are appended once, and found by it.

use futures_util::future::join_all;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use reqwest::header::{ACCEPT, IF_NONE_MATCH};
use serde_json::{Value, json};
use support::client::Response;
use support::messages::{ui, user};
use support::process::Node;

use crate::harness::{Client, fresh};

async fn append(client: &Client, id: &str, message: &Value) -> Response {
    client.post(id, json!({"event": message, "format": "ai-sdk"})).await
}

async fn append_all(client: &Client, id: &str, messages: &[&Value]) -> Response {
    client.post(id, json!({"events": messages, "format": "ai-sdk"})).await
}

#[tokio::test]
async fn a_message_that_is_delivered_six_times_concurrently_is_stored_once() {
    let client = Client::shared();
    let id = fresh("webhook");
    client.create(&id).await;
    let delivered = ui("wamid.HBgLNDkxNTEx", "user", "Is the parcel on its way?");
    let responses = join_all((0..6).map(|_| append(&client, &id, &delivered))).await;
    assert_eq!(responses.iter().filter(|response| response.status == 201).count(), 1);
    for response in responses {
        let is_known = response.json["deduped"] == true;
        assert_eq!(
            (response.status == 200, &response.json["seq"]),
            (is_known, &json!(1)),
            "{}",
            response.text
        );
    }
    let rejected = append(&client, &id, &ui("wamid.HBgLNDkxNTEx", "user", "Where is it?")).await;
    let why = rejected.fails(409, "event_id_taken");
    assert_eq!(why, "This id belongs to event 1, which has another content");
    assert_eq!(rejected.json["seq"], 1);
    assert_eq!(client.get(&id).await.json["version"], 1);
    // Without a format, the id is a field like any other.
    client.post(&id, json!({"event": delivered})).await.expect(201);
}

#[tokio::test]
async fn only_the_new_messages_of_a_batch_are_appended() {
    let client = Client::shared();
    let id = fresh("known");
    client.create(&id).await;
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|id| ui(id, "user", "hello"));
    let nameless = user("hello");
    for (messages, status, seqs, version) in [
        (vec![&a, &b], 201, vec![1, 2], 2),
        (vec![&b, &nameless, &c, &a], 201, vec![2, 3, 4, 1], 4),
        (vec![&b, &a], 200, vec![2, 1], 4),
        (vec![&d, &nameless, &d], 201, vec![5, 6, 5], 6),
    ] {
        let response = append_all(&client, &id, &messages).await.expect(status).json;
        assert_eq!((&response["seqs"], &response["version"]), (&json!(seqs), &json!(version)));
        assert_eq!((&response["first_seq"], &response["last_seq"]), (&json!(seqs[0]), &json!(seqs.last())));
        assert_eq!(response["deduped"] == true, status == 200);
        assert_eq!(response["token_estimates"].as_array().unwrap().len(), seqs.len());
    }
    let new = ui("e", "user", "hello");
    let other = ui("c", "user", "another");
    let rejected = append_all(&client, &id, &[&new, &other]).await;
    rejected.fails(409, "event_id_taken");
    assert_eq!(rejected.json["seq"], 4);
    let rejected = append_all(&client, &id, &[&new, &ui("e", "user", "another")]).await;
    let why = rejected.fails(400, "invalid_request");
    assert_eq!(why, "events[1] has the id of events[0], and another content");
    assert_eq!(client.get(&id).await.json["version"], 6, "what is rejected changes nothing");
}

#[tokio::test]
async fn a_version_is_required_only_for_new_messages() {
    let client = Client::shared();
    let id = fresh("required");
    client.create(&id).await;
    let append = async |name: &str, key: Option<&str>| {
        let body = json!({"event": ui(name, "user", "hello"), "format": "ai-sdk", "if_version": 0,
                          "idempotency_key": key});
        client.post(&id, body).await
    };
    append("m1", None).await.expect(201);
    assert_eq!(append("m1", None).await.expect(200).json["seq"], 1);
    assert_eq!(append("m1", Some("k")).await.expect(200).json["seq"], 1);
    append("m2", None).await.fails(409, "conflict");
    client.post("nowhere", json!({"event": ui("m1", "user", "a"), "format": "ai-sdk"})).await.expect(404);
}

#[tokio::test]
async fn an_event_is_found_by_its_own_id() {
    let client = Client::shared();
    let id = fresh("found");
    client.create(&id).await;
    let names = ["m1", "a/b?c=é", "2031"];
    let messages = names.map(|name| ui(name, "user", name));
    append_all(&client, &id, &messages.each_ref()).await.expect(201);
    let log = client.log(&id);
    let page = client.get(&log).await.expect(200).json;
    for ((name, event), seq) in names.iter().zip(client.entries(&page)).zip(1..) {
        let encoded = utf8_percent_encode(name, NON_ALPHANUMERIC);
        let found = client.get(&format!("{log}?id={encoded}")).await.expect(200).json;
        assert_eq!(found, json!({"events": [event], "next_cursor": seq, "has_more": false}));
        assert_eq!(&client.get(&format!("{log}/{seq}")).await.expect(200).json, event);
        let by_path = client.get(&format!("{log}/{encoded}")).await;
        if name.parse::<u64>().is_ok() {
            let why = by_path.fails(404, "not_found");
            assert!(why.ends_with("has no such event"), "{why}");
        } else {
            assert_eq!(&by_path.expect(200).json, event);
        }
    }
    let sent = client.get(&format!("{log}/m1?format=ai-sdk")).await.expect(200);
    assert_eq!(sent.json["message"], messages[0]);
    let cached = client.request(Method::GET, &format!("{log}/m1?format=ai-sdk"));
    Response::of(cached.header(IF_NONE_MATCH, sent.header("etag"))).await.expect(304);

    let none = client.get(&format!("{log}?id=unknown")).await.expect(200).json;
    assert_eq!(none, json!({"events": [], "next_cursor": 0, "has_more": false}));
    for path in [format!("{log}/unknown"), format!("{log}/0"), format!("{log}?after=unknown")] {
        client.get(&path).await.fails(404, "not_found");
    }
    for query in ["id=m1", "after=m1"] {
        client.get(&format!("{}?{query}", client.log("nowhere"))).await.fails(404, "not_found");
    }
}

#[tokio::test]
async fn an_own_id_may_be_the_cursor() {
    let client = Client::shared();
    let id = fresh("behind");
    client.create(&id).await;
    let messages = ["m1", "2", "m3"].map(|name| ui(name, "user", name));
    append_all(&client, &id, &messages.each_ref()).await.expect(201);
    let log = client.log(&id);
    for (query, seqs) in [
        ("after=m1", vec![2_u64, 3]),
        ("after=2", vec![3]),
        ("after=m1&limit=1", vec![2]),
        ("after=m1&to_seq=2", vec![2]),
        ("after=m1&wait=30", vec![2, 3]),
        ("after=m3&order=desc&from_seq=1", vec![2, 1]),
        ("after=m3", vec![]),
    ] {
        let page = client.get(&format!("{log}?{query}")).await.expect(200).json;
        assert_eq!(client.seqs(&page), seqs, "{query}");
    }
    let export = client.request(Method::GET, &format!("{log}?after=m1"));
    let export = Response::of(export.header(ACCEPT, "application/x-ndjson")).await.expect(200);
    assert_eq!(export.text.lines().count(), 2);
    for (query, why) in [
        ("id=m1&after=m1", "id and after exclude each other"),
        ("id=m1&cursor=1", "id and cursor exclude each other"),
        ("id=m1&wait=1", "id and wait exclude each other"),
        ("after=m1&cursor=1", "after and cursor exclude each other"),
        ("after=m1&from_seq=1", "after and from_seq exclude each other with order=asc"),
    ] {
        assert_eq!(client.get(&format!("{log}?{query}")).await.fails(400, "invalid_request"), why);
    }
}

#[tokio::test]
async fn ids_are_known_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::in_dir(dir.path()).with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4");
    let mut server = node.start().unwrap();
    Client::new(server.address()).create("a").await;
    for (name, ends_well) in [("m1", true), ("m2", false), ("m3", true)] {
        let client = Client::new(server.address());
        append(&client, "a", &ui(name, "user", name)).await.expect(201);
        if ends_well {
            server.stop();
        } else {
            server.kill();
        }
        server = node.start().unwrap();
        let client = Client::new(server.address());
        let known = append(&client, "a", &ui(name, "user", name)).await.expect(200).json;
        assert_eq!(client.get(&format!("a/events/{name}")).await.expect(200).json["seq"], known["seq"]);
        append(&client, "a", &ui("m1", "user", "another")).await.fails(409, "event_id_taken");
    }
}
