//! The HTTP client of all suites. Only [`Client::ask_until`] retries.

use super::process::{Process, START_MAX};
use reqwest::header::HeaderMap;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Longest wait for a response. Far longer than the server's own timeouts, so that tests see the server's
/// response.
const RESPONSE_MAX: Duration = Duration::from_secs(60);
/// How long an unused connection is kept. The server closes one after 10 s if it has never had a request, and
/// otherwise after 75 s. A request that is sent at that moment gets no response.
const IDLE_MAX: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    base: String,
}

/// A complete response.
#[derive(Clone)]
pub struct Response {
    pub status: u16,
    pub headers: HeaderMap,
    pub text: String,
    /// Null if the text is not JSON.
    pub json: Value,
}

impl Response {
    /// Sends a request, which must get a response with any status.
    pub async fn of(request: RequestBuilder) -> Response {
        Response::try_of(request).await.expect("the server responds")
    }

    /// Sends a request. An error means that no complete response arrived.
    pub async fn try_of(request: RequestBuilder) -> reqwest::Result<Response> {
        Response::read(request.send().await?).await
    }

    /// Reads the body of a response whose head has arrived.
    pub async fn read(response: reqwest::Response) -> reqwest::Result<Response> {
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        let text = response.text().await?;
        let json = serde_json::from_str(&text).unwrap_or(Value::Null);
        Ok(Response { status, headers, text, json })
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Response {
        assert_eq!(self.status, status, "{}", self.text);
        self
    }

    /// Expects an error with this status and code. Returns its message.
    #[track_caller]
    pub fn fails(&self, status: u16, error: &str) -> String {
        assert_eq!((self.status, self.error()), (status, error), "{}", self.text);
        assert_eq!(self.header("content-type"), "application/json; charset=utf-8", "errors are JSON");
        self.json["message"].as_str().expect("a message").to_owned()
    }

    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The code of an error. Empty if this is none.
    pub fn error(&self) -> &str {
        self.json["error"].as_str().unwrap_or_default()
    }

    /// Empty if the header is missing.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("headers are ASCII"))
    }
}

/// Headers do not count, because they differ between requests.
impl PartialEq for Response {
    fn eq(&self, other: &Response) -> bool {
        (self.status, &self.json) == (other.status, &other.json)
    }
}

impl fmt::Debug for Response {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.status, self.text)
    }
}

/// Starts to build a client for plain HTTP, which uses no proxy.
pub fn http_client() -> reqwest::ClientBuilder {
    // The server compiles reqwest with TLS, for object storage. So every client needs a provider of
    // cryptography, and would read the machine's root certificates unless it is given its own.
    let _ = rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder().no_proxy().tls_certs_only([])
}

impl Client {
    /// A client with its own connections.
    pub fn of(process: &Process) -> Client {
        Client::at(process.address(), RESPONSE_MAX)
    }

    /// A client of the server at this address, which waits `response_max` for each response.
    pub fn at(address: SocketAddr, response_max: Duration) -> Client {
        let http = http_client().timeout(response_max).pool_idle_timeout(IDLE_MAX).no_gzip().build();
        Client { http: http.expect("plain settings are valid"), base: format!("http://{address}") }
    }

    /// A request to a path, for those that need headers or a body that is not JSON.
    pub fn raw(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{path}", self.base))
    }

    /// Sends a request. An error means that no complete response arrived.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> reqwest::Result<Response> {
        let request = self.raw(method, path);
        Response::try_of(if let Some(body) = body { request.json(body) } else { request }).await
    }

    /// Repeats a request until its response is as wanted, for up to [`START_MAX`].
    pub async fn ask_until(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        wanted: impl Fn(&Response) -> bool,
    ) -> Response {
        let deadline = Instant::now() + START_MAX;
        loop {
            let response = self.request(method.clone(), path, body).await.expect("the server responds");
            if wanted(&response) {
                return response;
            }
            assert!(Instant::now() < deadline, "{method} {path} still gets {response:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Repeats a read that gets `503`, as it may for a while after a fault, even if all nodes are ready.
    pub async fn get_served(&self, path: &str) -> Response {
        self.ask_until(Method::GET, path, None, |response| response.status != 503).await
    }

    /// Waits until `/health/ready` has this status and says this.
    pub async fn readiness_becomes(&self, status: u16, said: &str) {
        let wanted = |response: &Response| response.status == status && response.json["status"] == said;
        self.ask_until(Method::GET, "/health/ready", None, wanted).await;
    }

    /// Sends a `PUT` under a condition, such as `("if-none-match", "*")`. It must get a response.
    pub async fn put_if(&self, path: &str, condition: (&str, &str), body: &Value) -> Response {
        let request = self.raw(Method::PUT, path).header(condition.0, condition.1);
        Response::of(request.json(body)).await
    }

    /// Sends a `GET`, which must get a response, with any status.
    pub async fn get(&self, path: &str) -> Response {
        self.request(Method::GET, path, None).await.expect("the server responds")
    }

    /// Sends a `GET` for the media type `accept`. Returns the body exactly as it was sent, or the status if
    /// that is not 200.
    pub async fn bytes(&self, path: &str, accept: &str) -> Result<Vec<u8>, u16> {
        let request = self.raw(Method::GET, path).header("accept", accept);
        let response = request.send().await.expect("the server responds");
        match response.status().as_u16() {
            200 => Ok(response.bytes().await.expect("the response is complete").into()),
            status => Err(status),
        }
    }

    /// Sends a `POST`, which must get a response, with any status.
    pub async fn post(&self, path: &str, body: &Value) -> Response {
        self.request(Method::POST, path, Some(body)).await.expect("the server responds")
    }

    /// Sends a `PUT`, which must get a response, with any status.
    pub async fn put(&self, path: &str, body: &Value) -> Response {
        self.request(Method::PUT, path, Some(body)).await.expect("the server responds")
    }

    /// Creates a conversation if it does not exist.
    pub async fn create(&self, id: &str) {
        let response = self.put(&format!("/v1/conversations/{id}"), &json!({})).await;
        assert!(matches!(response.status, 200 | 201), "not created: {response:?}");
    }

    /// Appends a text message.
    pub async fn append(&self, id: &str, text: &str) -> Response {
        self.post(&format!("/v1/conversations/{id}/events"), &json!({"event": message(text)})).await
    }

    /// Reads the whole log of a conversation, page by page.
    pub async fn log(&self, id: &str) -> Vec<Value> {
        let mut events = Vec::new();
        let mut cursor = 0;
        loop {
            let page = self
                .get_served(&format!("/v1/conversations/{id}/events?cursor={cursor}&limit=1000"))
                .await
                .expect(200)
                .json;
            events.extend(page["events"].as_array().expect("events is an array").iter().cloned());
            match page["has_more"].as_bool() {
                Some(true) => cursor = page["next_cursor"].as_u64().expect("a page with more has a cursor"),
                _ => return events,
            }
        }
    }

    /// Checks that the listing by last change has the same conversations as the one by id, newest first.
    pub async fn check_listings(&self) {
        let listed = async |order: &str| {
            let page =
                self.get(&format!("/v1/conversations?limit=1000&order={order}")).await.expect(200).json;
            page["conversations"].as_array().expect("conversations is an array").clone()
        };
        let mut expected = listed("id").await;
        // Conversations of one millisecond stay in the order of their ids.
        expected.sort_by(|a, b| b["updated_at"].as_str().cmp(&a["updated_at"].as_str()));
        assert_eq!(listed("updated").await, expected);
    }

    /// The value of a metric without labels.
    pub async fn metric(&self, name: &str) -> f64 {
        let text = self.get("/metrics").await.text;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no metric {name} in\n{text}"))
    }

    /// Erases a new conversation, and waits until all of its nodes have wiped their files.
    pub async fn wipe(&self) {
        let id = crate::word();
        self.create(&id).await;
        let path = format!("/v1/conversations/{id}?erase=true");
        let erased = self.request(Method::DELETE, &path, None).await.expect("the server runs");
        let path = format!("/v1/erasures/{}", erased.expect(202).json["erasure"]);
        crate::until("the wipe", async || self.get(&path).await.expect(200).json["done_at"].is_string())
            .await;
    }

    /// Wipes until the server has sealed something, which it does only once its upgrade is final.
    pub async fn wipe_until_sealed(&self) {
        let has_sealed = async || {
            self.wipe().await;
            self.metric("fastpaca_sealed_message_bytes_total").await > 0.0
        };
        crate::until("sealing", has_sealed).await;
    }

    /// Everything that a client can see of a conversation: its description, its whole log and its window.
    pub async fn everything(&self, id: &str) -> Value {
        let conversation = self.get(&format!("/v1/conversations/{id}")).await.expect(200).json;
        let window = self.get(&format!("/v1/conversations/{id}/window?explain=true")).await.expect(200).json;
        json!({"conversation": conversation, "log": self.log(id).await, "window": window})
    }
}

/// A user message with one text part.
pub fn message(text: &str) -> Value {
    json!({"role": "user", "parts": [{"type": "text", "text": text}]})
}

/// The text of such a message, as returned by the log.
pub fn text_of(event: &Value) -> &str {
    event["parts"][0]["text"].as_str().unwrap_or_default()
}
