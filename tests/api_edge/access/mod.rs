//! Named keys and tokens: who may do what, and who sees what.

mod browser;
mod chunks;
mod keys;
mod links;
mod others;
mod removed;
mod replies;
mod revocation;
mod routes;
mod shares;
mod tokens;
mod views;
mod waiting_lists;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use fastpaca::config::{Config, Secret};
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::jwt;
use tempfile::TempDir;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use self::jwt::after;
use crate::harness::{Client, TestServer, fresh, shared};
use crate::streams::Socket;

const ROOT: &str = "the-api-key-that-may-do-everything";

/// The name of each key, and its fields other than the secret.
const KEYS: [(&str, &str); 6] = [
    ("reader", r#"rights = ["read"]"#),
    ("writer", r#"rights = ["write"]"#),
    ("acme", "rights = [\"write\"]\nprefix = \"acme/\""),
    ("other", "rights = [\"write\"]\nprefix = \"other/\""),
    ("operator", r#"rights = ["operate"]"#),
    ("backup", r#"rights = ["backup"]"#),
];

fn secret(key: &str) -> String {
    format!("secret-of-{key:-<32}")
}

fn keys_file(keys: &[(&str, &str)]) -> String {
    keys.iter().map(|(name, fields)| format!("[{name}]\nsecret = {:?}\n{fields}\n", secret(name))).collect()
}

/// A server with a keys file.
struct Guarded {
    server: TestServer,
    file: PathBuf,
    _dir: TempDir,
}

impl Guarded {
    fn start(keys: &[(&str, &str)], change: fn(&mut Config)) -> Guarded {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keys.toml");
        std::fs::write(&file, keys_file(keys)).unwrap();
        let keys_file = Some(file.clone());
        let server = TestServer::start(move |config| {
            config.api_keys = vec![Secret::new(ROOT)];
            config.keys_file = keys_file;
            config.keys_reload = Duration::from_millis(50);
            change(config);
        });
        Guarded { server, file, _dir: dir }
    }

    fn client(&self, credential: impl Into<String>) -> Client {
        Client::new(self.server.address).with_key(credential.into().leak())
    }
}

/// The server that most of these tests share. Pages of the server without keys may use it.
static GUARDED: LazyLock<Guarded> = LazyLock::new(|| {
    Guarded::start(&KEYS, |config| {
        config.metrics_public = false;
        config.cors_origins = vec![format!("http://{}", shared())];
    })
});

fn address() -> SocketAddr {
    GUARDED.server.address
}

fn client(credential: impl Into<String>) -> Client {
    GUARDED.client(credential)
}

/// The required claims for a new user, and these.
fn claims(more: Value) -> Value {
    let mut claims = json!({"aud": "fastpaca", "sub": fresh("user"), "exp": after(60.0)});
    claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    claims
}

fn token(key: &str, more: Value) -> String {
    jwt::sign(&json!({"alg": "HS256", "typ": "JWT", "kid": key}), &claims(more), &secret(key))
}

/// An id as it is in a path.
fn in_path(id: &str) -> String {
    id.replace('/', "%2F")
}

async fn get(client: &Client, path: &str) -> Response {
    Response::of(client.raw(Method::GET, path)).await
}

/// Opens a stream as a browser's `WebSocket` does.
async fn socket(address: SocketAddr, path: &str, token: &str) -> Socket {
    let mut request = format!("ws://{address}/v1/conversations/{path}").into_client_request().unwrap();
    let offer = format!("fastpaca, bearer.{token}").parse().unwrap();
    request.headers_mut().insert("sec-websocket-protocol", offer);
    request.headers_mut().insert("origin", "https://anywhere.example".parse().unwrap());
    let (socket, response) = tokio_tungstenite::connect_async(request).await.unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], "fastpaca");
    Socket(socket)
}
