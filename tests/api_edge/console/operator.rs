//! An operator's browser, and a node in a process of its own, which a test can freeze or restart.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Client;
use support::ports::free_port;
use support::process::{Node, Process};
use tempfile::TempDir;

use crate::browser::Browser;

pub(super) struct Operator {
    pub(super) page: Browser,
    pub(super) client: Client,
    pub(super) process: Process,
    /// Listens at the same address after a restart.
    pub(super) node: Node,
    _dir: TempDir,
}

impl Operator {
    /// Returns `None` and skips the test if Chromium is not installed.
    pub(super) async fn new() -> Option<Operator> {
        let mut page = Browser::open().await?;
        page.resize(1280, 800).await;
        let dir = support::test_dir();
        let node =
            support::small_node(&dir).with_env("FASTPACA_LISTEN", format!("127.0.0.1:{}", free_port()));
        let process = node.start().unwrap();
        Some(Operator { page, client: Client::of(&process), process, node, _dir: dir })
    }

    /// Sends a request below `/v1/conversations/`, which must succeed.
    pub(super) async fn send(&self, method: Method, path: &str, body: Value) -> Value {
        let path = format!("/v1/conversations/{path}");
        let response = self.client.request(method, &path, Some(&body)).await.unwrap();
        assert!(response.is_success(), "{path}: {response:?}");
        response.json
    }

    /// Creates the conversation `chat` if need be, and appends to it.
    pub(super) async fn append(&self, events: impl IntoIterator<Item = Value>) {
        let body = json!({"create": {"policy": "auto"}, "events": Vec::from_iter(events)});
        self.send(Method::POST, "chat/events", body).await;
    }

    /// Appends a reply that has recorded its request.
    pub(super) async fn reply(&self) {
        let window = self.send(Method::GET, "chat/window?model=gpt-4o&budget_tokens=2000", json!({})).await;
        let metadata = json!({"window": {"receipt": window["receipt"]}});
        self.append([json!({"role": "assistant", "content": "Noted.", "metadata": metadata})]).await;
    }

    pub(super) async fn delete(&self, path: &str) {
        self.send(Method::DELETE, path, json!({})).await;
    }

    pub(super) async fn open(&mut self, address: &str) {
        self.load(&self.process.url(&format!("/console#/{address}"))).await;
    }

    pub(super) async fn reload(&mut self) {
        let url = self.page.eval("location.href").await;
        self.load(url.as_str().unwrap()).await;
    }

    /// Leaves the page first, since a browser loads nothing if only the fragment changes.
    async fn load(&mut self, url: &str) {
        self.page.go("about:blank").await;
        self.page.go(url).await;
    }

    /// Types into the field with this name, and submits its form.
    pub(super) async fn enter(&mut self, name: &str, value: &str) {
        let field = format!("document.querySelector('[name={name}]')");
        self.page.until(&format!("{field}?.checkVisibility()")).await;
        self.page.eval(&format!("{field}.value = {}; {field}.form.requestSubmit()", json!(value))).await;
    }

    pub(super) async fn sees(&mut self, text: &str) {
        self.page.until(&format!("document.body?.innerText.includes({text:?})")).await;
    }

    /// Waits until a text is nowhere in the page, not even folded away.
    pub(super) async fn loses(&mut self, text: &str) {
        self.page.until(&format!("!document.body.textContent.includes({text:?})")).await;
    }
}
