//! A test server, and a client of its API.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{LazyLock, mpsc};
use std::time::{Duration, Instant};

use fastpaca::config::Config;
use fastpaca::server::Server;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use support::client::Response;
use support::process::{START_MAX, probe};

use crate::documented::check_response;

/// Longest wait for a single step of a test. Only a step that hangs takes longer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A server on its own thread, because each test has its own runtime.
pub(crate) struct TestServer {
    pub(crate) address: SocketAddr,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl TestServer {
    /// Starts a server with changed settings and waits until it is ready.
    pub(crate) fn start(change: impl FnOnce(&mut Config) + Send + 'static) -> TestServer {
        let (tell, told) = mpsc::channel();
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::spawn(move || {
            let dir = tempfile::tempdir().unwrap();
            let mut config = Config::for_test(dir.path());
            change(&mut config);
            let runtime =
                tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
            runtime.block_on(async {
                let server = Server::start(config).await.unwrap();
                tell.send(server.address()).unwrap();
                let _ = stopped.await;
                server.shutdown().await;
            });
        });
        let address = told.recv().expect("the server starts");
        let server = TestServer { address, stop: Some(stop), thread: Some(thread) };
        server.await_ready();
        server
    }

    fn await_ready(&self) {
        let deadline = Instant::now() + START_MAX;
        while probe(self.address, "/health/ready").ok() != Some(200) {
            assert!(Instant::now() < deadline, "the server does not become ready");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Begins a graceful shutdown.
    pub(crate) fn stop(&mut self) {
        drop(self.stop.take());
    }

    /// Waits until the shutdown is complete.
    pub(crate) fn join(mut self) {
        self.stop();
        self.thread.take().unwrap().join().unwrap();
    }
}

/// The server that most tests share. It runs until the process ends.
static SHARED: LazyLock<TestServer> = LazyLock::new(|| TestServer::start(|_| {}));

/// `FASTPACA_TEST_ADDRESS` names a running server instead, to see whether a test finds a release's fault.
pub(crate) fn shared() -> SocketAddr {
    std::env::var("FASTPACA_TEST_ADDRESS").map_or_else(|_| SHARED.address, |address| address.parse().unwrap())
}

/// A name that no other test in this run uses.
pub(crate) fn fresh(prefix: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{prefix}-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A client of one server.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) address: SocketAddr,
    http: support::client::Client,
    pub(crate) key: Option<&'static str>,
}

impl Client {
    pub(crate) fn new(address: SocketAddr) -> Client {
        Client { address, http: support::client::Client::at(address, PATIENCE), key: None }
    }

    /// A client of the shared server.
    pub(crate) fn shared() -> Client {
        Client::new(shared())
    }

    pub(crate) fn with_key(mut self, key: &'static str) -> Client {
        self.key = Some(key);
        self
    }

    /// A request to any path.
    pub(crate) fn raw(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.raw(method, path);
        match self.key {
            Some(key) => request.bearer_auth(key),
            None => request,
        }
    }

    /// A request to a path below the collection, such as `{id}/tail?limit=1`.
    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.raw(method, &format!("/v1/conversations/{path}"))
    }

    pub(crate) async fn get(&self, path: &str) -> Response {
        self.checked(Method::GET, path, self.request(Method::GET, path)).await
    }

    pub(crate) async fn send(&self, method: Method, path: &str, body: Value) -> Response {
        self.checked(method.clone(), path, self.request(method, path).json(&body)).await
    }

    async fn checked(&self, method: Method, path: &str, request: RequestBuilder) -> Response {
        let response = Response::of(request).await;
        check_response(self, &method, &format!("/v1/conversations/{path}"), &response).await;
        response
    }

    /// Creates a conversation.
    pub(crate) async fn create(&self, id: &str) -> Response {
        self.put(id, json!({})).await.expect(201)
    }

    pub(crate) async fn put(&self, id: &str, settings: Value) -> Response {
        self.send(Method::PUT, id, settings).await
    }

    /// The path of a conversation's log.
    pub(crate) fn log(&self, id: &str) -> String {
        format!("{id}/events")
    }

    pub(crate) async fn post(&self, id: &str, body: Value) -> Response {
        self.send(Method::POST, &self.log(id), body).await
    }

    /// Appends a text with this token count.
    pub(crate) async fn say(&self, id: &str, text: &str, tokens: u32) -> Response {
        let event = json!({"role": "user", "content": text, "token_count": tokens});
        self.post(id, json!({"event": event})).await.expect(201)
    }

    /// Appends several texts as one batch.
    pub(crate) async fn say_all(&self, id: &str, texts: impl IntoIterator<Item = String>) -> Response {
        let events: Vec<Value> = texts
            .into_iter()
            .map(|text| json!({"role": "user", "content": text, "token_count": 1}))
            .collect();
        self.post(id, json!({"events": events})).await.expect(201)
    }

    /// The entries on a page of the log.
    pub(crate) fn entries<'a>(&self, page: &'a Value) -> &'a Vec<Value> {
        page["events"].as_array().unwrap_or_else(|| panic!("no {} in {page}", "events"))
    }

    pub(crate) fn seqs(&self, page: &Value) -> Vec<u64> {
        self.entries(page).iter().map(|event| event["seq"].as_u64().unwrap()).collect()
    }
}
