//! The access log says who made each request, and never what is private.

use std::fs;

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, Response, message};
use support::process::Process;
use support::{jwt, small_node, test_dir};
use tempfile::TempDir;

const ROOT: &str = "the-key-that-may-do-everything";
const READER: &str = "the-secret-of-the-reader-0123456789";
const WRONG: &str = "a-mistyped-key";
const CHAT: &str = "/v1/conversations/chat-1";

fn start(dir: &TempDir, level: &str) -> Process {
    let keys = dir.path().join("keys.toml");
    fs::write(&keys, format!("[reader]\nsecret = \"{READER}\"\nrights = [\"read\"]\n")).unwrap();
    let node = small_node(dir).with_env("FASTPACA_API_KEY", ROOT).with_env("FASTPACA_KEYS_FILE", keys);
    node.with_env("FASTPACA_ACCESS_LOG", level)
        .with_env("FASTPACA_LOG", "info,fastpaca::access=off")
        .start()
        .unwrap()
}

async fn send(server: &Process, credential: &str, method: Method, path: &str, status: u16) {
    let has_body = method == Method::POST;
    let request = Client::of(server).raw(method, path).bearer_auth(credential);
    let body = json!({"create": {}, "event": message("my passport")});
    Response::of(if has_body { request.json(&body) } else { request }).await.expect(status);
}

/// Stops the node, and returns the lines of its access log.
fn lines(server: &mut Process) -> Vec<Value> {
    server.stop();
    server.log_records().into_iter().filter(|line| line["event"] == "request").collect()
}

#[tokio::test]
async fn lines_name_the_caller_and_nothing_private() {
    let dir = test_dir();
    let mut server = start(&dir, "all");
    let claims = json!({"aud": "fastpaca", "sub": "ada", "exp": jwt::after(50.0), "conversation": "chat-1"});
    let token = jwt::sign(&json!({"alg": "HS256", "typ": "JWT", "kid": "reader"}), &claims, READER);
    send(&server, ROOT, Method::POST, &format!("{CHAT}/events"), 201).await;
    send(&server, &token, Method::GET, CHAT, 200).await;
    send(&server, READER, Method::GET, "/v1/conversations?q=passport", 200).await;
    send(&server, ROOT, Method::DELETE, &format!("{CHAT}?erase=true"), 202).await;
    send(&server, READER, Method::DELETE, CHAT, 403).await;
    send(&server, WRONG, Method::GET, CHAT, 401).await;
    send(&server, READER, Method::GET, &format!("/{token}"), 404).await;

    let fields = |line: &Value| json!([line["key"], line["sub"], line["path"], line["conversation_id"]]);
    let route = "/v1/conversations/{id}";
    assert_eq!(
        Vec::from_iter(lines(&mut server).iter().map(fields)),
        [
            json!(["FASTPACA_API_KEY", null, format!("{CHAT}/events"), "chat-1"]),
            json!(["reader", "ada", CHAT, "chat-1"]),
            json!(["reader", null, "/v1/conversations", null]),
            json!(["FASTPACA_API_KEY", null, route, null]),
            json!(["reader", null, route, null]),
            json!([null, null, route, null]),
            json!(["reader", null, null, null]),
        ]
    );
    let log = server.log();
    for private in [ROOT, READER, WRONG, &token, "passport"] {
        assert!(!log.contains(private), "{private} is in {log}");
    }
}

#[tokio::test]
async fn lines_have_the_source_of_a_fork_and_the_number_of_an_erasure_and_then_no_id() {
    let dir = test_dir();
    let mut server = start(&dir, "all");
    let ask = async |method: Method, path: &str, body: Value, status: u16| {
        let request = Client::of(&server).raw(method, path).bearer_auth(ROOT);
        Response::of(request.json(&body)).await.expect(status).json
    };
    send(&server, ROOT, Method::POST, &format!("{CHAT}/events"), 201).await;
    ask(Method::PUT, "/v1/conversations/fork", json!({"fork_of": {"id": "chat-1", "at_seq": 1}}), 201).await;
    let redaction = ask(Method::DELETE, &format!("{CHAT}/events/1"), json!({}), 202).await;
    let erasure = ask(Method::DELETE, &format!("{CHAT}?erase=true"), json!({}), 202).await;
    send(&server, ROOT, Method::GET, &format!("{CHAT}/recall"), 200).await;
    send(&server, ROOT, Method::GET, &format!("{CHAT}/replies/current/stream"), 204).await;
    send(&server, ROOT, Method::GET, "/internal/ids/chat-1", 200).await;

    let fields = |line: &Value| json!([line["conversation_id"], line["fork_of"], line["erasure"]]);
    assert_eq!(
        Vec::from_iter(lines(&mut server)[1..].iter().map(fields)),
        [
            json!(["fork", "chat-1", null]),
            json!([null, null, redaction["erasure"]]),
            json!([null, null, erasure["erasure"]]),
            json!([null, null, null]),
            json!([null, null, null]),
            json!([null, null, null]),
        ]
    );
}

#[tokio::test]
async fn the_line_of_a_queued_message_names_its_conversation() {
    let dir = test_dir();
    let mut server = start(&dir, "all");
    let queued = json!({"if_replying": "queue", "event": message("and another thing")});
    send(&server, ROOT, Method::POST, &format!("{CHAT}/events"), 201).await;
    for (method, path, body, status) in
        [(Method::PUT, "replies/r1", json!({"format": "text"}), 201), (Method::POST, "events", queued, 202)]
    {
        let request = Client::of(&server).raw(method, &format!("{CHAT}/{path}")).bearer_auth(ROOT);
        Response::of(request.json(&body)).await.expect(status);
    }

    let lines = lines(&mut server);
    let last = lines.last().unwrap();
    assert_eq!(json!([last["status"], last["conversation_id"]]), json!([202, "chat-1"]));
}

#[tokio::test]
async fn rejected_credentials_are_logged_at_a_bounded_rate() {
    let dir = test_dir();
    let mut server = start(&dir, "rejected");
    let began = std::time::Instant::now();
    send(&server, ROOT, Method::POST, &format!("{CHAT}/events"), 201).await;
    for _ in 0..400 {
        send(&server, WRONG, Method::GET, CHAT, 401).await;
    }
    send(&server, READER, Method::DELETE, CHAT, 403).await;
    let allowed = 102 + began.elapsed().as_millis() as usize / 100;

    let lines = lines(&mut server);
    assert!(lines.len() <= allowed, "{} lines", lines.len());
    assert_eq!(lines.last().unwrap()["key"], "reader", "strangers cannot hide the lines of known keys");
    let dropped: u64 = lines.iter().filter_map(|line| line["dropped"].as_u64()).sum();
    assert_eq!(lines.len() as u64 + dropped, 401);
}
