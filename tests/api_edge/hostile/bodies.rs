//! Bodies that are no JSON, have fields of wrong types, or are too large.

use std::time::Duration;

use fastpaca::config::Secret;
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde_json::{Value, json};
use support::client::Response;
use support::process::{Node, peak_resident_bytes, resident_bytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{Client, PATIENCE, TestServer, fresh};

async fn post_text(client: &Client, id: &str, text: impl Into<reqwest::Body>) -> Response {
    let request = client.request(Method::POST, &client.log(id)).header(CONTENT_TYPE, "application/json");
    Response::of(request.body(text)).await
}

#[tokio::test]
async fn bodies_that_are_not_json_are_named_as_such() {
    let client = Client::shared();
    let id = fresh("not-json");
    client.create(&id).await;
    let in_event = |field: &str| format!(r#"{{"event":{{"role":"user","parts":[{field}]}}}}"#);
    for text in [
        String::new(),
        "{".to_owned(),
        "nonsense".to_owned(),
        "{}{}".to_owned(),
        in_event(r#"{"type":"text","text":"\ud800"}"#),
        in_event(r#"{"type":"text","text":"\x"}"#),
        in_event("{\"type\":\"text\",\"text\":\"a\nb\"}"),
        in_event(r#"{"type":"text",}"#),
        in_event(&format!("{}{}", "[".repeat(200), "]".repeat(200))),
        in_event(&"[".repeat(100_000)),
    ] {
        post_text(&client, &id, text).await.fails(400, "invalid_json");
    }
    let invalid_utf8 = [b"{\"".as_slice(), &[0xff, 0xfe], b"\":1}"].concat();
    post_text(&client, &id, invalid_utf8).await.fails(400, "invalid_json");
    let lone = in_event(r#"{"type":"text","text":"\uDEAD"}"#);
    assert!(post_text(&client, &id, lone).await.fails(400, "invalid_json").contains(r"\uDEAD"));
    for path in [id.clone(), format!("{id}/compact"), format!("{id}/metadata")] {
        let method = match path.rsplit('/').next().unwrap() {
            "compact" => Method::POST,
            "metadata" => Method::PATCH,
            _ => Method::PUT,
        };
        Response::of(client.request(method, &path).body("{\"a\":")).await.fails(400, "invalid_json");
    }
    assert_eq!(client.get(&id).await.json["version"], 0);
}

#[tokio::test]
async fn wrong_types_for_every_field_are_named() {
    let wrong = [json!(true), json!(-1), json!(1.5), json!("x"), json!([[]]), json!({"a": {}})];
    let client = Client::shared();
    let id = fresh("types");
    client.create(&id).await;
    // Each field with the kind of JSON that it accepts.
    let event_fields = [
        ("role", "string"),
        ("parts", "array of objects"),
        ("content", "any but a list of lists"),
        ("metadata", "object"),
        ("token_count", "number"),
    ];
    let body_fields = [("idempotency_key", "string"), ("if_version", "number")];
    let fits = |kind: &str, value: &Value| match kind {
        "string" => value.is_string(),
        "any but a list of lists" => !value.is_array(),
        "object" => value.is_object(),
        "number" => value.is_u64(),
        _ => false,
    };
    for value in &wrong {
        for (field, kind) in event_fields.iter().filter(|(_, kind)| !fits(kind, value)) {
            let mut event = json!({"role": "user", "parts": []});
            event[*field] = value.clone();
            if *field == "content" {
                event.as_object_mut().unwrap().remove("parts");
            }
            let message = client.post(&id, json!({"event": event})).await.fails(400, "invalid_request");
            assert!(message.starts_with(&format!("event.{field}")), "{field} ({kind}): {message}");
        }
        for (field, _) in body_fields.iter().filter(|(_, kind)| !fits(kind, value)) {
            let body = json!({"event": {"role": "user", "content": "a"}, *field: value});
            let message = client.post(&id, body).await.fails(400, "invalid_request");
            assert!(message.starts_with(field), "{message}");
        }
        let message = client.post(&id, value.clone()).await.fails(400, "invalid_request");
        assert!(!message.is_empty());
    }
    assert_eq!(client.get(&id).await.json["version"], 0, "nothing was appended");
}

#[tokio::test]
async fn bodies_over_the_limit_are_rejected_whole() {
    // A segment of the default size, into which the largest batch fits.
    let server =
        TestServer::start(|config| (config.segment_bytes, config.body_max_bytes) = (64 << 20, 1 << 20));
    let client = Client::new(server.address);
    let id = fresh("large");
    client.create(&id).await;
    let event = |bytes: usize| {
        json!({"event": {"role": "user", "content": "x".repeat(bytes), "token_count": 1}}).to_string()
    };
    post_text(&client, &id, event((1 << 20) - 100)).await.expect(201);
    let message = post_text(&client, &id, event(1 << 20)).await.fails(413, "too_large");
    assert!(message.contains("1048576 bytes (FASTPACA_BODY_MAX_BYTES)"), "{message}");
    let batch = |count: usize, bytes: usize| {
        let one = json!({"role": "user", "content": "x".repeat(bytes), "token_count": 1});
        json!({"events": vec![one; count]}).to_string()
    };
    post_text(&client, &id, batch(7, 1_000_000)).await.expect(201);
    let message = post_text(&client, &id, batch(9, 1_000_000)).await.fails(413, "too_large");
    assert!(message.contains("8388608 bytes (FASTPACA_BATCH_BODY_MAX_BYTES"), "{message}");
    let message = post_text(&client, &id, batch(2, 1 << 20)).await.fails(413, "too_large");
    assert!(message.starts_with("events[0]"), "{message}");
    let put =
        client.request(Method::PUT, &id).body(format!(r#"{{"metadata":{{"a":"{}"}}}}"#, "x".repeat(1 << 20)));
    Response::of(put).await.fails(413, "too_large");
}

#[tokio::test]
async fn a_client_that_is_still_sending_sees_the_rejection() {
    let server = TestServer::start(|config| {
        config.api_keys = vec![Secret::new("k")];
        config.max_inflight_requests = 1;
    });
    let client = Client::new(server.address).with_key("k");
    let key = "authorization: Bearer k\r\n";
    let piece = vec![b' '; 64 << 10];
    for (path, headers, pieces, status) in [
        ("conversations/a/events", String::new(), 15, 401),
        ("nowhere", key.to_owned(), 112, 404),
        ("conversations/a", key.to_owned(), 112, 405),
        ("conversations/a/events", format!("{key}accept: text/html\r\n"), 112, 406),
        ("conversations/a/events", format!("{key}content-type: text/plain\r\n"), 112, 415),
    ] {
        let length = pieces * piece.len();
        let head =
            format!("POST /v1/{path} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n{headers}\r\n");
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        socket.write_all(head.as_bytes()).await.unwrap();
        for sent in 0..pieces {
            socket.write_all(&piece).await.unwrap_or_else(|error| panic!("{status}: {error}"));
            tokio::time::sleep(Duration::from_millis(10)).await;
            if sent == pieces / 2 {
                // The rejected request does not count as a request in flight.
                client.get("absent").await.fails(404, "not_found");
            }
        }
        let mut response = [0; 12];
        timeout(PATIENCE, socket.read_exact(&mut response)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&response), format!("HTTP/1.1 {status}"));
    }
}

#[tokio::test]
async fn a_hundred_megabytes_are_rejected_in_bounded_memory() {
    let dir = tempfile::tempdir().unwrap();
    let server = Node::in_dir(dir.path()).with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4").start().unwrap();
    let client = Client::new(server.address());
    client.create("huge").await;
    let before = resident_bytes(server.pid()).unwrap();
    post_text(&client, "huge", vec![b' '; 100 << 20]).await.fails(413, "too_large");
    let chunk = bytes::Bytes::from(vec![b'['; 1 << 20]);
    for _ in 0..4 {
        let chunk = chunk.clone();
        let chunks =
            futures_util::stream::iter((0..100).map(move |_| Ok::<_, std::io::Error>(chunk.clone())));
        post_text(&client, "huge", reqwest::Body::wrap_stream(chunks)).await.fails(413, "too_large");
    }
    let grown = resident_bytes(server.pid()).unwrap().saturating_sub(before);
    assert!(grown < 48 << 20, "grew by {} MiB", grown >> 20);
}

#[tokio::test]
async fn millions_of_items_are_rejected_in_bounded_memory() {
    let dir = tempfile::tempdir().unwrap();
    let server = Node::in_dir(dir.path()).with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4").start().unwrap();
    let client = Client::new(server.address());
    client.create("many").await;
    let before = resident_bytes(server.pid()).unwrap();
    let count = 4_000_000;
    let ones = vec!["1"; count].join(",");
    for (body, field) in [
        (format!(r#"{{"events":[{ones}]}}"#), "events must be an array of 1 to 1000"),
        (
            format!(r#"{{"events":[{{"role":"user","parts":[{ones}]}}]}}"#),
            "events[0].parts must be an array of at most 1024",
        ),
    ] {
        let message = post_text(&client, "many", body).await.fails(400, "invalid_request");
        assert_eq!(message, format!("{field}, not {count}"));
    }
    let grown = peak_resident_bytes(server.pid()).unwrap().saturating_sub(before);
    assert!(grown < 48 << 20, "grew by {} MiB", grown >> 20);
}

#[tokio::test]
async fn a_large_body_is_rejected_while_uploads_are_throttled() {
    let server = TestServer::start(|config| config.upload_bytes_per_second = Some(16 << 10));
    let client = Client::new(server.address);
    let id = fresh("uploads");
    client.create(&id).await;
    // The first upload is admitted immediately, and takes up the next two minutes.
    let photo = json!({"role": "user", "content": "a".repeat(2 << 20), "token_count": 1});
    client.post(&id, json!({"events": [photo]})).await.expect(201);

    // This body is not JSON, so a 503 shows that it was not parsed.
    let chunks = futures_util::stream::iter([1, 2].map(|_| std::io::Result::Ok(vec![b'?'; 1 << 20])));
    let message = post_text(&client, &id, reqwest::Body::wrap_stream(chunks)).await.fails(503, "unavailable");
    assert!(message.contains("FASTPACA_UPLOAD_BYTES_PER_SECOND"), "{message}");
    client.say(&id, "small", 1).await.expect(201);
}
