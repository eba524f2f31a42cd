//! Streaming replies, and what their tests share.

mod assembly;
mod calls;
mod frames;
pub(crate) mod pipes;
mod queue;
mod reading;
mod reports;
mod rescue;
mod turns;
mod writing;

use std::collections::VecDeque;

use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use support::client::Response;

use crate::harness::{Client, fresh};

/// A reply that a test has begun.
pub(crate) struct Reply {
    client: Client,
    /// The id of its conversation.
    pub(crate) id: String,
    /// Below the collection of conversations.
    path: String,
    writer: String,
}

impl Reply {
    /// Begins the reply `r` in a new conversation of the shared server.
    async fn fresh(format: &str) -> Reply {
        Reply::at(&Client::shared(), format).await
    }

    /// Begins the reply `r` in a new conversation, after one user message.
    pub(crate) async fn at(client: &Client, format: &str) -> Reply {
        let id = fresh("replying");
        client.create(&id).await;
        client.say(&id, "Hello", 1).await;
        Reply::begin(client, &id, "r", json!({"format": format})).await
    }

    async fn begin(client: &Client, id: &str, reply: &str, options: Value) -> Reply {
        let path = format!("{id}/replies/{reply}");
        let begun = client.put(&path, options).await;
        let writer = begun.json["writer"].as_str().unwrap_or_else(|| panic!("{}", begun.text)).to_owned();
        Reply { client: client.clone(), id: id.to_owned(), path, writer }
    }

    /// Begins another reply in the same conversation.
    async fn next(&self, reply: &str, options: Value) -> Reply {
        Reply::begin(&self.client, &self.id, reply, options).await
    }

    pub(crate) async fn write(&self, from: u64, chunks: Value) -> Response {
        let path = format!("{}/chunks?writer={}&from={from}", self.path, self.writer);
        self.client.send(Method::POST, &path, json!({"chunks": chunks})).await
    }

    pub(crate) async fn end(&self, body: Value) -> Response {
        self.client.send(Method::POST, &format!("{}/end?writer={}", self.path, self.writer), body).await
    }

    async fn stop(&self) -> Response {
        Response::of(self.client.request(Method::POST, &format!("{}/stop", self.path))).await
    }

    async fn get(&self, rest: &str) -> Response {
        self.client.get(&format!("{}{rest}", self.path)).await
    }

    fn stream(&self, query: &str) -> RequestBuilder {
        self.client.request(Method::GET, &format!("{}/stream?{query}", self.path))
    }

    /// An event of the conversation.
    async fn event(&self, seq: u64) -> Value {
        self.client.get(&format!("{}/{seq}", self.client.log(&self.id))).await.expect(200).json
    }

    async fn text(&self, seq: u64) -> Value {
        self.event(seq).await["parts"][0]["text"].take()
    }
}

/// An outcome without the fields of its report.
fn ended(outcome: &Value) -> Value {
    json!({"status": outcome["status"], "seqs": outcome["seqs"], "version": outcome["version"]})
}

/// A chunk of OpenAI's Chat Completions.
fn delta(text: &str, finish_reason: Option<&str>) -> Value {
    json!({"choices": [{"index": 0, "delta": {"content": text}, "finish_reason": finish_reason}]})
}

/// Reads the data of server-sent events as they arrive.
pub(crate) struct Events {
    response: reqwest::Response,
    received: Vec<u8>,
    data: VecDeque<String>,
}

impl Events {
    pub(crate) async fn open(request: RequestBuilder) -> Events {
        let response = request.header("accept", "text/event-stream").send().await.unwrap();
        assert_eq!(response.status(), 200);
        Events { response, received: Vec::new(), data: VecDeque::new() }
    }

    /// The next data, as JSON if it is that. `None` after an orderly end.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        while self.data.is_empty() {
            self.received.extend(self.response.chunk().await.unwrap()?);
            let whole = memchr::memrchr(b'\n', &self.received).map_or(0, |at| at + 1);
            let lines = String::from_utf8(self.received.drain(..whole).collect()).unwrap();
            self.data.extend(lines.lines().filter_map(|line| line.strip_prefix("data: ")).map(String::from));
        }
        self.data.pop_front().map(|data| serde_json::from_str(&data).unwrap_or_else(|_| data.into()))
    }

    pub(crate) async fn rest(mut self) -> Vec<Value> {
        let mut rest = Vec::new();
        while let Some(data) = self.next().await {
            rest.push(data);
        }
        rest
    }
}
