//! The HTTP client of the commands that ask a node. It prints nothing: a command says where its reports go.
//!
//! `responses` has what it parses, `retries` repeats a request, and `listing` pages through the
//! conversations. `quorum` recognises an outage, `rescue` reads what an outage has left, and `missing`
//! records the rest.

pub(crate) mod listing;
pub(crate) mod missing;
mod node_url;
pub(crate) mod quorum;
pub(crate) mod rescue;
pub(crate) mod responses;
pub(crate) mod retention;
mod retries;
#[cfg(test)]
pub(crate) mod testing;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use self::node_url::{NodeUrl, authority, without_password};
use self::responses::{is_confirmation, parse};
pub(crate) use self::retries::{ATTEMPTS_APART, ATTEMPTS_MAX, QUIET_MAX, UNAVAILABLE};
use crate::config::Config;
use crate::listener;
use crate::text::on_one_line;
use crate::tls::{self, Dialler};

/// Longest wait for a response. The server's own timeouts for these requests are shorter.
const RESPONSE_MAX: Duration = Duration::from_secs(30);
/// Longest wait for a connection to each address of the node.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Largest response, and longest line of a streamed one. Nodes send less: their largest response is a summary
/// within a backup, which can have as many bytes as a batch (at most 256 MiB).
const RESPONSE_BYTES_MAX: usize = 512 << 20;
/// The characters that are encoded in paths and queries. Usual ids stay as they are, so that they can be
/// found in logs.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// Why a request failed, as one line for people.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    #[error("{0:?} is no http://HOST:PORT or https://HOST:PORT, with or without a path")]
    Url(String),
    #[error("https needs --ca or FASTPACA_TLS_CA, to know whom to trust")]
    NoAuthority,
    #[error(transparent)]
    Tls(#[from] crate::tls::TlsError),
    #[error("{to} cannot be reached: {why}")]
    Unreachable { to: String, why: String },
    #[error("{to} did not respond: {why}")]
    NoResponse { to: String, why: String },
    #[error("{to} seems to speak TLS: use https://{to}")]
    HasTls { to: String },
    #[error("{to} seems to speak no TLS: use http://{to}")]
    HasNoTls { to: String },
    #[error("the response to {what} cannot be read: {why}")]
    Unreadable { what: String, why: String },
    #[error("{url} redirects to {to}: give that URL instead")]
    Redirected { url: String, to: String },
    #[error("{url} did not respond as Fastpaca does, so the write may not have happened")]
    Unconfirmed { url: String },
    /// Too little of the cluster works for the command. The text says why.
    #[error("{0}")]
    Outage(String),
    /// The server responded with an error. `said` is its message.
    #[error("{said}")]
    Rejected { status: u16, code: String, current_version: Option<u64>, said: String },
}

impl ClientError {
    /// Whether the node has rejected the request because of a key's limits.
    pub(crate) fn is_rate_limit(&self) -> bool {
        matches!(self, ClientError::Rejected { status: 429, .. })
    }

    /// Adds the conversation's id to a server's message, which does not name it.
    pub(crate) fn about(self, id: &str) -> ClientError {
        match self {
            ClientError::Rejected { status, code, current_version, said } => {
                let said = format!("{}: {said}", on_one_line(id));
                ClientError::Rejected { status, code, current_version, said }
            }
            error => error,
        }
    }
}

impl From<ClientError> for String {
    fn from(error: ClientError) -> String {
        error.to_string()
    }
}

/// Sends requests to one node and keeps idle connections for the next ones.
pub(crate) struct Client {
    node: NodeUrl,
    tls: Option<Dialler>,
    key: Option<String>,
    /// `If-Match` or `If-None-Match`, to be sent with the value `*`.
    condition: Option<HeaderName>,
    response_max: Duration,
    idle: Idle,
    /// Whether the node has responded before. If it has, it is worth retrying.
    was_reached: AtomicBool,
    /// When a request last succeeded.
    succeeded_at: Mutex<Option<Instant>>,
    /// Whether a retry was reported. Concurrent requests fail together, and one line is enough for all of
    /// them.
    has_reported_retries: AtomicBool,
    reporter: fn(&str),
}

type RequestBody = UnsyncBoxBody<Bytes, Infallible>;
type Sender = SendRequest<RequestBody>;
/// The connections that await their next request.
type Idle = Arc<Mutex<Vec<Sender>>>;

impl Client {
    /// Connects to `url`, or to the URL in the settings, or to the node that these settings would start.
    /// Trusts certificates signed by `ca`, or by the authority that such a node trusts.
    pub(crate) fn new(url: Option<&str>, ca: Option<&Path>, config: &Config) -> Result<Client, ClientError> {
        let url = url.or(config.url.as_deref());
        let given = url.map_or_else(|| url_of(config), str::to_owned);
        let authority = ca.or(config.tls_ca.as_deref()).or(config.tls_cert.as_deref());
        let node = NodeUrl::parse(&given, authority.is_some());
        let node = node.ok_or_else(|| ClientError::Url(without_password(&given)))?;
        let tls = match (node.is_https, authority) {
            (false, _) => None,
            (true, None) => return Err(ClientError::NoAuthority),
            (true, Some(ca)) if url.is_some() => Some(Dialler::new(ca, std::slice::from_ref(&node.host))?),
            // Nodes are dialled by address, but their certificates carry the names from the settings.
            (true, Some(ca)) => {
                let mut names = config.tls_names();
                // A certificate for 127.0.0.1 also suits a node that listens on `[::]`.
                if config.listen.ip().is_unspecified() {
                    names.push("127.0.0.1".to_owned());
                }
                Some(Dialler::new(ca, &names)?)
            }
        };
        let key = config.api_keys.first().map(|key| key.expose().to_owned());
        let response_max = RESPONSE_MAX;
        let idle = Idle::default();
        let was_reached = AtomicBool::new(false);
        Ok(Client {
            succeeded_at: Mutex::new(None),
            node,
            tls,
            key,
            condition: None,
            response_max,
            idle,
            was_reached,
            has_reported_retries: AtomicBool::new(false),
            reporter: |_| {},
        })
    }

    /// A client of another member of the cluster, at the address that it advertises. It has this client's
    /// key, and trusts the same certificates.
    pub(crate) fn to_member(&self, address: &str) -> Result<Client, ClientError> {
        let node = NodeUrl::parse(address, self.tls.is_some());
        Ok(self.at(node.ok_or_else(|| ClientError::Url(address.to_owned()))?))
    }

    /// A client with this one's settings, which has no connection yet.
    fn at(&self, node: NodeUrl) -> Client {
        Client {
            node,
            tls: self.tls.clone(),
            key: self.key.clone(),
            condition: self.condition.clone(),
            response_max: self.response_max,
            idle: Idle::default(),
            was_reached: AtomicBool::new(false),
            succeeded_at: Mutex::new(None),
            has_reported_retries: AtomicBool::new(false),
            reporter: self.reporter,
        }
    }

    /// Sets where [`Client::report`] sends its lines. Without this, they are dropped.
    pub(crate) fn reporting_to(mut self, reporter: fn(&str)) -> Client {
        self.reporter = reporter;
        self
    }

    /// Tells the operator something that should not wait for the end of the work, such as a long retry.
    pub(crate) fn report(&self, line: &str) {
        (self.reporter)(line);
    }

    /// Limits the wait for a response.
    pub(crate) fn within(mut self, response_max: Duration) -> Client {
        self.response_max = response_max;
        self
    }

    /// A client whose writes fail with `412` if their conversation exists.
    pub(crate) fn only_creating(&self) -> Client {
        self.with_condition(header::IF_NONE_MATCH)
    }

    /// A client whose writes fail with `412` unless their conversation exists. Its `PUT` may drop metadata.
    pub(crate) fn only_updating(&self) -> Client {
        self.with_condition(header::IF_MATCH)
    }

    fn with_condition(&self, condition: HeaderName) -> Client {
        Client {
            condition: Some(condition),
            idle: self.idle.clone(),
            was_reached: self.was_reached.load(Ordering::Relaxed).into(),
            succeeded_at: Mutex::new(*self.succeeded_at.lock()),
            ..self.at(self.node.clone())
        }
    }

    /// Sends no API key. For servers that are not part of the cluster, and for requests that need none.
    pub(crate) fn without_key(mut self) -> Client {
        self.key = None;
        self
    }

    /// Sends a request without a body. Returns the response's JSON, or null if the response is empty.
    pub(crate) async fn ask(&self, method: Method, path: &str) -> Result<Value, ClientError> {
        let body = self.exchange(method, path, Bytes::new()).await?;
        if body.is_empty() { Ok(Value::Null) } else { parse(&body, path) }
    }

    /// Reads and parses what is at `path`, and retries while the node is temporarily unavailable.
    pub(crate) async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        parse(&self.patiently(Method::GET, path, Bytes::new()).await?, path)
    }

    /// Returns the response as text.
    pub(crate) async fn ask_text(&self, path: &str) -> Result<String, ClientError> {
        let body = self.exchange(Method::GET, path, Bytes::new()).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    pub(crate) async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, ClientError> {
        let exchanged = async {
            let (response, sender) = self.respond(method.clone(), path, "*/*", body).await?;
            let body = self.confirmed(&method, path, response).await?;
            if !sender.is_closed() {
                self.idle.lock().push(sender);
            }
            Ok(body)
        };
        let late = format!("no response within {} seconds", self.response_max.as_secs());
        timeout(self.response_max, exchanged).await.unwrap_or_else(|_| Err(self.no_response(&late)))
    }

    /// Opens a response that is read line by line, in the media type `accept`.
    pub(crate) async fn lines(&self, path: &str, accept: &'static str) -> Result<Lines, ClientError> {
        let responded = timeout(self.response_max, self.respond(Method::GET, path, accept, Bytes::new()));
        let late = format!("no response within {} seconds", self.response_max.as_secs());
        let (response, sender) = responded.await.unwrap_or_else(|_| Err(self.no_response(&late)))?;
        let (http::response::Parts { status, headers, .. }, body) = response.into_parts();
        Ok(Lines {
            status,
            headers,
            body,
            waiting: BytesMut::new(),
            from: self.name(),
            sender: Some(sender),
            idle: self.idle.clone(),
        })
    }

    /// Sends a request and returns the head of the response. A status other than 2xx is an error.
    async fn respond(
        &self,
        method: Method,
        path: &str,
        accept: &'static str,
        body: Bytes,
    ) -> Result<(Response<Incoming>, Sender), ClientError> {
        let request = self.request(method, path).header(header::ACCEPT, accept);
        let request =
            request.body(Full::new(body).boxed_unsync()).map_err(|error| self.no_response(&error))?;
        let (response, sender) = self.first_response(request).await?;
        self.was_reached.store(true, Ordering::Relaxed);
        if response.status().is_success() {
            *self.succeeded_at.lock() = Some(Instant::now());
            return Ok((response, sender));
        }
        Err(self.failure(path, response).await?)
    }

    /// Sends server-sent events as they come, for as long as that takes. Returns the response's bytes.
    pub(crate) async fn pipe(&self, path: &str, events: RequestBody) -> Result<Bytes, ClientError> {
        let request = self.request(Method::POST, path).header(header::CONTENT_TYPE, "text/event-stream");
        let request = request.body(events).map_err(|error| self.no_response(&error))?;
        let (response, _sender) = self.first_response(request).await?;
        if !response.status().is_success() {
            return Err(self.failure(path, response).await?);
        }
        self.confirmed(&Method::POST, path, response).await
    }

    /// Returns the body of a successful response. Fails for a write whose response does not look like
    /// Fastpaca's.
    async fn confirmed(
        &self,
        method: &Method,
        path: &str,
        response: Response<Incoming>,
    ) -> Result<Bytes, ClientError> {
        let status = response.status();
        let body = self.body_of(response).await?;
        let is_write = method != Method::GET && path.starts_with("/v1/conversations/");
        let is_deleted = method == Method::DELETE && status == StatusCode::NO_CONTENT;
        if is_write && !is_deleted && !is_confirmation(&body) {
            return Err(ClientError::Unconfirmed { url: self.node.with(path) });
        }
        Ok(body)
    }

    /// The error that a response stands for.
    async fn failure(&self, path: &str, response: Response<Incoming>) -> Result<ClientError, ClientError> {
        let status = response.status();
        match response.headers().get(header::LOCATION).and_then(|location| location.to_str().ok()) {
            Some(to) if status.is_redirection() => {
                Ok(ClientError::Redirected { url: self.node.with(path), to: without_password(to) })
            }
            _ => Ok(self.rejected(path, status, &self.body_of(response).await?)),
        }
    }

    fn request(&self, method: Method, path: &str) -> http::request::Builder {
        let uri = format!("{}{path}", self.node.path);
        let mut request = Request::builder().method(method).uri(uri).header(header::HOST, self.name());
        if let Some(condition) = &self.condition {
            request = request.header(condition, "*");
        }
        match &self.key {
            Some(key) => request.header(header::AUTHORIZATION, format!("Bearer {key}")),
            None => request,
        }
    }

    async fn body_of(&self, response: Response<Incoming>) -> Result<Bytes, ClientError> {
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Ok(body.map_err(|error| self.no_response(&*error))?.to_bytes())
    }

    /// Sends the request over an idle connection if one accepts it, or else over a new one.
    async fn first_response(
        &self,
        mut request: Request<RequestBody>,
    ) -> Result<(Response<Incoming>, Sender), ClientError> {
        loop {
            // A separate statement, so that the lock is released before the request is sent.
            let idle = self.idle.lock().pop();
            let Some(mut sender) = idle else { break };
            match sender.try_send_request(request).await {
                Ok(response) => return Ok((response, sender)),
                // The server closed this connection before anything was sent.
                Err(mut error) => match error.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(self.no_response(error.error())),
                },
            }
        }
        let mut sender = self.connect().await?;
        match sender.send_request(request).await {
            Ok(response) => Ok((response, sender)),
            // A server with TLS responds to plain HTTP with an alert.
            Err(error) if error.is_parse() && self.tls.is_none() => {
                Err(ClientError::HasTls { to: self.name() })
            }
            Err(error) => Err(self.no_response(&error)),
        }
    }

    fn rejected(&self, path: &str, status: StatusCode, body: &[u8]) -> ClientError {
        let value: Value = serde_json::from_slice(body).unwrap_or(Value::Null);
        let state = || Some(format!("{}: {}", value["status"].as_str()?, value["reason"].as_str()?));
        let said = value["message"].as_str().map(str::to_owned).or_else(state);
        let said = match (status, &self.key) {
            (StatusCode::UNAUTHORIZED, None) => {
                format!("{} takes nobody without an API key: set FASTPACA_API_KEY", self.name())
            }
            (StatusCode::UNAUTHORIZED, Some(_)) => {
                format!(
                    "{} does not know the API key: look at FASTPACA_API_KEY, whose first one is sent",
                    self.name()
                )
            }
            _ => said.unwrap_or_else(|| format!("{} responded with {status}", self.node.with(path))),
        };
        let current_version = value["current_version"].as_u64();
        let code = value["error"].as_str().unwrap_or_default().to_owned();
        ClientError::Rejected { status: status.as_u16(), code, current_version, said }
    }

    fn no_response(&self, why: &dyn std::fmt::Display) -> ClientError {
        ClientError::NoResponse { to: self.name(), why: why.to_string() }
    }

    async fn connect(&self) -> Result<Sender, ClientError> {
        let unreachable = |why: String| ClientError::Unreachable { to: self.name(), why };
        let addresses = tokio::net::lookup_host((self.node.host.as_str(), self.node.port)).await;
        let addresses = addresses.map_err(|error| unreachable(error.to_string()))?;
        let mut why = "the name has no address".to_owned();
        for address in addresses {
            let connected = timeout(CONNECT_MAX.min(self.response_max), TcpStream::connect(address)).await;
            why = match connected {
                Ok(Ok(io)) => return self.shake_hands(io, address).await,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timed out".to_owned(),
            };
        }
        Err(unreachable(why))
    }

    async fn shake_hands(&self, io: TcpStream, address: SocketAddr) -> Result<Sender, ClientError> {
        match &self.tls {
            None => self.speak(io).await,
            Some(tls) => match tls.connect(address.ip(), io).await {
                Ok(io) => self.speak(io).await,
                Err(error) if tls::is_plaintext_response(&error) => {
                    Err(ClientError::HasNoTls { to: self.name() })
                }
                Err(error) => Err(self.no_response(&error)),
            },
        }
    }

    async fn speak<IO>(&self, io: IO) -> Result<Sender, ClientError>
    where
        IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let shaken = hyper::client::conn::http1::handshake(TokioIo::new(io)).await;
        let (sender, connection) = shaken.map_err(|error| self.no_response(&error))?;
        // The task ends with the process. Its errors also appear in the response.
        tokio::spawn(connection);
        Ok(sender)
    }

    /// `host:port` of the node.
    pub(crate) fn name(&self) -> String {
        authority(&self.node.host, self.node.port)
    }
}

/// A response that is read line by line while it arrives.
pub(crate) struct Lines {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    body: Incoming,
    waiting: BytesMut,
    from: String,
    /// Keeps the connection open, and returns to `idle` at the end of the response.
    sender: Option<Sender>,
    idle: Idle,
}

impl Lines {
    /// Returns the next line without its line break; `None` after the last. It is an error if no bytes arrive
    /// for longer than `patience`.
    pub(crate) async fn next(&mut self, patience: Duration) -> Result<Option<Bytes>, ClientError> {
        let mut looked = 0;
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.waiting[looked..]) {
                let mut line = self.waiting.split_to(looked + end + 1);
                line.truncate(looked + end);
                return Ok(Some(line.freeze()));
            }
            looked = self.waiting.len();
            let no_response = |why: String| ClientError::NoResponse { to: self.from.clone(), why };
            if looked > RESPONSE_BYTES_MAX {
                return Err(no_response("a line is too long".to_owned()));
            }
            match timeout(patience, self.body.frame()).await {
                Ok(Some(Ok(frame))) => {
                    self.waiting.extend_from_slice(frame.data_ref().map_or(&[], |data| data))
                }
                Ok(Some(Err(error))) => return Err(no_response(error.to_string())),
                Ok(None) if self.waiting.is_empty() => {
                    self.idle.lock().extend(self.sender.take());
                    return Ok(None);
                }
                Ok(None) => return Ok(Some(self.waiting.split().freeze())),
                Err(_) => return Err(no_response(format!("silent for {} seconds", patience.as_secs()))),
            }
        }
    }
}

/// The URL path of a conversation.
pub(crate) fn path_of(id: &str) -> String {
    format!("/v1/conversations/{}", encoded(id))
}

/// Encodes `text` for a path or a query.
pub(crate) fn encoded(text: &str) -> impl std::fmt::Display {
    utf8_percent_encode(text, ENCODED)
}

/// The URL at which a node with these settings is reached from its own machine.
pub(crate) fn url_of(config: &Config) -> String {
    let listen = config.listen;
    let host = listener::local_address(listen.ip()).to_string();
    let scheme = if config.tls_cert.is_some() { "https" } else { "http" };
    format!("{scheme}://{}", authority(&host, listen.port()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hyper::service::service_fn;
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::testing::node_with;

    #[tokio::test]
    async fn a_wrong_scheme_is_named_with_the_right_url() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let [cert, key] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
        let signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("signed");
        fs::write(&cert, signed.cert.pem()).expect("written");
        fs::write(&key, signed.signing_key.serialize_pem()).expect("written");
        let acceptor = tls::acceptor(&cert, &key).expect("valid files");

        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let served = tokio::spawn(async move {
            let (with_tls, _) = listener.accept().await.expect("a connection");
            assert!(acceptor.accept(with_tls).await.is_err(), "it gets plain HTTP");
            let (without, _) = listener.accept().await.expect("a connection");
            let service = service_fn(async |_: Request<Incoming>| {
                Ok::<_, Infallible>(Response::new(Full::<Bytes>::default()))
            });
            let http = hyper::server::conn::http1::Builder::new();
            // It fails, as it gets a TLS handshake.
            let _ = http.serve_connection(TokioIo::new(without), service).await;
        });
        let config = Config::for_test(dir.path());
        for (given, meant) in [("http", "https"), ("https", "http")] {
            let client = Client::new(Some(&format!("{given}://{address}")), Some(&cert), &config);
            let said = client.expect("a URL").ask(Method::GET, "/health/live").await;
            let said = said.expect_err("another protocol").to_string();
            assert!(said.ends_with(&format!("use {meant}://{address}")), "{said}");
        }
        served.await.expect("both were served");
    }

    #[tokio::test]
    async fn a_write_fails_unless_fastpaca_confirms_it() {
        let foreign = [(200, "<html>"), (200, ""), (200, r#"{"ok":true,"version":"2"}"#), (204, "")];
        let (client, _) = node_with(&[&foreign[..], &[(201, r#"{"version":2}"#)]].concat());
        let append = async || client.exchange(Method::POST, "/v1/conversations/a/events", Bytes::new()).await;
        for _ in foreign {
            let said = append().await.expect_err("not confirmed").to_string();
            assert!(
                said.starts_with(&format!("http://{}/v1/conversations/a/events ", client.name())),
                "{said}"
            );
        }
        append().await.expect("confirmed");
    }

    #[test]
    fn usual_ids_stand_in_a_path_as_they_are() {
        assert_eq!(path_of("chat-2_b"), "/v1/conversations/chat-2_b");
        assert_eq!(path_of("a/.."), "/v1/conversations/a%2F%2E%2E");
    }

    #[test]
    fn the_default_is_the_node_of_the_settings() {
        let mut config = Config::for_test(std::path::Path::new("unused"));
        let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
        for (listen, url) in [
            ("0.0.0.0:4000", "http://127.0.0.1:4000"),
            ("[::]:4000", if has_ipv6 { "http://[::1]:4000" } else { "http://127.0.0.1:4000" }),
            ("10.0.0.1:80", "http://10.0.0.1:80"),
        ] {
            config.listen = listen.parse().expect("an address");
            assert_eq!(url_of(&config), url);
            assert!(NodeUrl::parse(url, false).is_some());
        }
        config.tls_cert = Some("cert.pem".into());
        assert_eq!(url_of(&config), "https://10.0.0.1:80");
    }
}
