//! An import that is interrupted after any write, and repeated, ends like one that was not.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use axum::body::Bytes;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value, json};
use support::client::Client;
use support::process::Process;
use support::rng::Rng;
use support::{cycles, small_node, test_dir};
use tokio::net::TcpListener;

use crate::copies::chat;
use crate::run::{asking, command, fed, given, json_of, succeeds};

const DATE: &str = "2025-12-01T00:00:00.000Z";
const LIFETIME: u64 = 50 * 365 * 86_400;

/// A server, and a link to it that rejects all requests after some writes.
struct Link {
    server: Process,
    client: Client,
    url: String,
    writes_left: Arc<AtomicI64>,
    _dir: tempfile::TempDir,
}

impl Link {
    async fn start() -> Link {
        let dir = test_dir();
        let server = small_node(&dir).start().unwrap();
        let writes_left = Arc::new(AtomicI64::new(0));
        let (client, left) = (Client::of(&server), writes_left.clone());
        let relay = move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| async move {
            if method != Method::GET && left.fetch_sub(1, Ordering::Relaxed) <= 0 {
                return (StatusCode::FORBIDDEN, Bytes::new());
            }
            let response =
                client.raw(method, &uri.to_string()).headers(headers).body(body).send().await.unwrap();
            (response.status(), response.bytes().await.unwrap())
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(relay)).into_future());
        Link { client: Client::of(&server), server, url, writes_left, _dir: dir }
    }

    /// Returns whether the import was interrupted after this many writes.
    fn interrupt(&self, file: &str, prefix: &str, writes: i64) -> bool {
        self.writes_left.store(writes, Ordering::Relaxed);
        !given(command(&["import", "--url", &self.url, "--prefix", prefix]), file.as_bytes()).status.success()
    }

    fn import(&self, file: &str, prefix: &str) {
        fed(asking(&self.server, &["import", "--prefix", prefix]), file);
    }

    async fn send(&self, method: Method, path: &str, body: Value) -> Value {
        let response =
            self.client.request(method, &format!("/v1/conversations/{path}"), Some(&body)).await.unwrap();
        assert!(response.status < 300, "{}", response.text);
        response.json
    }

    /// Gives a conversation an expiry and an old date, and exports it.
    async fn dated_export(&self, id: &str, updated_at: &str) -> String {
        let times = json!({"created_at": "2025-01-01T00:00:00Z", "updated_at": updated_at, "expires_in_seconds": LIFETIME});
        self.send(Method::PUT, id, times).await;
        succeeds(&mut asking(&self.server, &["export", id]))
    }

    /// The export of a conversation, without its ID and the times of its import.
    fn copy(&self, id: &str) -> Vec<Value> {
        let export = succeeds(&mut asking(&self.server, &["export", id])).replace(id, "");
        let mut lines = Vec::from_iter(export.lines().map(json_of));
        lines.iter_mut().for_each(|line| drop(line.as_object_mut().unwrap().remove("inserted_at")));
        lines
    }

    /// Interrupts the import of the last file after each write, once the earlier files are imported.
    fn check_every_write(&self, id: &str, files: &[&str]) {
        let (file, earlier) = files.split_last().unwrap();
        files.iter().for_each(|file| self.import(file, "whole-"));
        let whole = self.copy(&format!("whole-{id}"));
        assert_eq!(whole[0]["conversation"]["updated_at"], DATE);
        assert_eq!(whole[0]["conversation"]["metadata"].get("importing"), None);
        for writes in 1.. {
            let prefix = format!("{writes}-");
            earlier.iter().for_each(|file| self.import(file, &prefix));
            if !self.interrupt(file, &prefix, writes) {
                assert!(writes > 3, "the import has taken only {writes} writes");
                return;
            }
            self.import(file, &prefix);
            assert_eq!(self.copy(&format!("{prefix}{id}")), whole, "after {writes} writes");
        }
    }

    /// Makes a conversation with a rewind.
    async fn regenerate(&self, id: &str) {
        let events = [("user", "Name a fruit."), ("assistant", "Leek.")]
            .map(|(role, text)| json!({"role": role, "content": text}));
        let path = format!("{id}/events");
        let last_seq =
            self.send(Method::POST, &path, json!({"create": {}, "events": events})).await["last_seq"].take();
        let better = json!({"role": "assistant", "content": "Quince."});
        self.send(Method::POST, &path, json!({"rewind_to": last_seq.as_u64().unwrap() - 1, "event": better}))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_may_be_interrupted_after_any_write() {
    let link = Link::start().await;
    for number in 0..cycles(1) {
        let id = format!("chat{number}");
        chat(&link.client, id.clone(), Rng::new(1).split(number)).await;
        link.check_every_write(&id, &[&link.dated_export(&id, DATE).await]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_import_of_a_newer_export_may_be_interrupted_too() {
    let link = Link::start().await;
    link.regenerate("trip").await;
    link.send(Method::POST, "trip/compact", json!({"to_seq": 3, "summary": "Fruit."})).await;
    let older = link.dated_export("trip", "2025-11-01T00:00:00Z").await;
    link.regenerate("trip").await;
    link.send(Method::PUT, "trip", json!({"token_budget": 500, "metadata": {"title": "Fruit"}})).await;
    link.send(Method::DELETE, "trip/events/5", json!({})).await;
    link.send(Method::POST, "trip/compact", json!({"to_seq": 6, "summary": "More fruit."})).await;
    link.send(Method::PATCH, "trip/events/6/metadata", json!({"metadata": {"rating": 5}})).await;
    link.check_every_write("trip", &[&older, &link.dated_export("trip", DATE).await]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_user_changes_during_or_after_an_import_stays() {
    let link = Link::start().await;
    link.regenerate("trip").await;
    let log = link.dated_export("trip", DATE).await;
    let begin = json!({"conversation": {"id": "trip", "leaf": "q", "updated_at": DATE, "expires_in_seconds": LIFETIME}});
    let tree = format!("{begin}\n{}\n", json!({"id": "q", "role": "user", "content": "Hi"}));
    let cancel = (Method::PUT, "", json!({"expires_in_seconds": null}));
    let changes = [
        (&log, 1, cancel.clone()),
        (&log, 4, cancel.clone()),
        (&log, 9, cancel.clone()),
        (&tree, 1, cancel),
        (&log, 2, (Method::PUT, "", json!({"expires_in_seconds": 86_400}))),
        (&log, 9, (Method::PUT, "", json!({"expires_in_seconds": LIFETIME}))),
        (&log, 2, (Method::PUT, "", json!({"token_budget": 77}))),
        (&log, 2, (Method::PATCH, "/metadata", json!({"metadata": {"title": "Mine"}}))),
        (&log, 3, (Method::POST, "/rewind", json!({"to_seq": 0}))),
    ];
    for (number, (file, writes, (method, route, change))) in changes.into_iter().enumerate() {
        let (prefix, id) = (format!("{number}-"), format!("{number}-trip"));
        assert_eq!(link.interrupt(file, &prefix, writes), writes < 9);
        link.send(method, &format!("{id}{route}"), change).await;
        let settings = || {
            let mut described = link.copy(&id)[0]["conversation"].take();
            let title = described["metadata"]["title"].take();
            let is_backdated = described["updated_at"] == DATE;
            json!([described["expires_in_seconds"], described["token_budget"], title, is_backdated])
        };
        let changed = settings();
        link.import(file, &prefix);
        assert_eq!(settings(), changed, "change {number}");
        assert_eq!(link.copy(&id)[0]["conversation"]["metadata"].get("importing"), None);
    }
}
