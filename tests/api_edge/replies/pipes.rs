//! A provider's response body, piped into one request.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Events, Reply, delta, ended};
use crate::harness::PATIENCE;

impl Reply {
    pub(super) async fn pipe(&self, from: u64, body: String) -> Response {
        self.pipe_with(&format!("&from={from}"), body.into()).await
    }

    async fn pipe_with(&self, query: &str, body: Vec<u8>) -> Response {
        let path = format!("{}/chunks?writer={}{query}", self.path, self.writer);
        let request = self
            .client
            .request(Method::POST, &path)
            .header("content-type", "text/event-stream; charset=utf-8");
        Response::of(request.body(body)).await
    }

    /// A pipe that has sent `begun`, and stays open. Returns once a reader has the chunk.
    pub(crate) async fn open_pipe(&self, begun: &str) -> TcpStream {
        let mut pipe = TcpStream::connect(self.client.address).await.unwrap();
        let authorization = self.client.key.map(|key| format!("authorization: Bearer {key}\r\n"));
        let authorization = authorization.unwrap_or_default();
        let request = format!(
            "POST /v1/conversations/{}/chunks?writer={} HTTP/1.1\r\nhost: test\r\n{authorization}\
             content-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n{:x}\r\n{begun}\r\n",
            self.path,
            self.writer,
            begun.len()
        );
        pipe.write_all(request.as_bytes()).await.unwrap();
        Events::open(self.stream("")).await.next().await.unwrap();
        pipe
    }
}

pub(super) fn events(chunks: &[Value]) -> String {
    chunks.iter().map(|chunk| format!("data: {chunk}\r\n\r\n")).collect()
}

/// The body of the response, once the server has closed the connection.
pub(crate) async fn last_words(mut pipe: TcpStream) -> Value {
    let mut response = String::new();
    timeout(PATIENCE, pipe.read_to_string(&mut response)).await.unwrap().unwrap();
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[tokio::test]
async fn the_end_of_the_body_ends_the_reply() {
    let begun = events(&[delta("Hi", None)]);
    let last = events(&[delta("", Some("stop"))]);
    for (body, status) in [
        (format!(": hello\n\n{begun}data: no JSON\n\n{last}data: [DONE]\n\n"), "completed"),
        (format!("{begun}{}", last.trim_end()), "completed"),
        (format!("{begun}{}", &last[..20]), "failed"),
        (format!("{begun}{last}{}", events(&[json!({"error": {"message": "overloaded"}})])), "failed"),
        (format!("{begun}{last}event: error\ndata: overloaded\n\n"), "failed"),
    ] {
        let reply = Reply::fresh("openai-chat").await;
        let outcome = reply.pipe(0, body.clone()).await.expect(200).json;
        assert_eq!(ended(&outcome), json!({"status": status, "seqs": [2], "version": 2}), "{body}");
        assert_eq!(reply.text(2).await, "Hi");
        reply.pipe(0, body).await.fails(409, "reply_ended");
    }
    let rejected = Reply::fresh("anthropic").await.pipe(0, json!({"type": "error"}).to_string()).await;
    assert_eq!(ended(&rejected.json), json!({"status": "failed", "seqs": [], "version": 1}));
    let plain = Reply::fresh("text").await;
    plain.pipe(0, "data: \"a\\n\"\n\ndata: b\ndata: c\n\ndata: 7\n\n".into()).await.expect(200);
    assert_eq!(plain.text(2).await, "a\nb\nc7");
}

#[tokio::test]
async fn a_broken_pipe_leaves_the_reply_open_for_another() {
    let reply = Reply::fresh("openai-chat").await;
    drop(reply.open_pipe(&events(&[delta("Hi", Some("stop"))])).await);
    assert_eq!(reply.get("?wait=1").await.json, json!({"status": "open", "next": 1}));
    reply.pipe(2, String::new()).await.fails(409, "chunk_gap");
    let usage = events(&[json!({"choices": [], "usage": {}})]);
    assert_eq!(reply.pipe(1, usage).await.json["status"], "completed");
}

#[tokio::test]
async fn a_pipe_after_a_takeover_replaces_the_unfinished_output() {
    let gemini =
        |text: &str| json!({"candidates": [{"content": {"role": "model", "parts": [{"text": text}]}}]});
    let last = json!({"candidates": [{"finishReason": "STOP"}]});
    for (format, lost, answer) in [
        ("text", json!("Yes, "), vec![json!("No, "), json!("never.")]),
        ("gemini", gemini("Yes, "), vec![gemini("No, "), gemini("never."), last]),
        ("openai-chat", delta("Yes, ", None), vec![delta("No, ", None), delta("never.", Some("stop"))]),
    ] {
        for flag in ["take_over", "restart"] {
            let first = Reply::fresh(format).await;
            first.write(0, json!([lost])).await.expect(200);
            let second = first.next("r", json!({"format": format, flag: true})).await;
            let outcome = second.pipe_with("", events(&answer).into()).await.expect(200).json;
            assert_eq!(ended(&outcome), json!({"status": "completed", "seqs": [2], "version": 2}));
            assert_eq!(second.text(2).await, "No, never.", "{format} after {flag}");
        }
    }
}

#[tokio::test]
async fn a_broken_pipe_can_be_repeated_with_the_same_body() {
    let first = Reply::fresh("text").await;
    first.write(0, json!(["Lost"])).await.expect(200);
    let second = first.next("r", json!({"format": "text", "take_over": true})).await;
    for reply in [Reply::fresh("text").await, second] {
        let next = reply.get("").await.json["next"].as_u64().unwrap();
        let pipe = reply.open_pipe("data: \"One \"\n\n").await;
        let mut written = Events::open(reply.stream(&format!("from={next}"))).await;
        while written.next().await.unwrap() != "One " {}
        drop(pipe);
        reply.pipe_with("", events(&[json!("One "), json!("two")]).into()).await.expect(200);
        assert_eq!(reply.text(2).await, "One two");
    }
}

#[tokio::test]
async fn a_binary_body_gets_a_readable_error() {
    let gzip = b"\x1f\x8b\x08\0\0\0\0\0\x02\x03\xad\x90".to_vec();
    let outcome = Reply::fresh("anthropic").await.pipe_with("", gzip).await.expect(200).json;
    assert_eq!(outcome["status"], "failed");
    assert!(outcome["error"]["message"].as_str().unwrap().contains("decompress it"), "{outcome}");
}

#[tokio::test]
async fn a_stop_responds_to_and_closes_a_silent_pipe() {
    let reply = Reply::fresh("text").await;
    let pipe = reply.open_pipe("data: \"Half\"\n\n").await;
    let outcome = reply.stop().await.expect(200).json;
    assert_eq!(last_words(pipe).await, outcome);
}

#[tokio::test]
async fn a_connected_pipe_is_alive_and_a_silent_writer_is_not() {
    let first = Reply::fresh("text").await;
    let options = json!({"format": "text", "idle_seconds": 5, "if_replying": "proceed"});
    let piped = first.next("piped", options.clone()).await;
    let pipe = piped.open_pipe("data: \"Thinking\"\n\n").await;
    let silent = first.next("silent", options).await;
    silent.write(0, json!(["Half"])).await.expect(200);
    assert_eq!(silent.get("?wait=50").await.json["status"], "abandoned");
    assert_eq!(silent.text(2).await, "Half");
    assert_eq!(piped.get("").await.json["status"], "open");

    piped.next("piped", json!({"format": "text", "take_over": true})).await;
    assert_eq!(last_words(pipe).await["error"], "taken_over");
}
