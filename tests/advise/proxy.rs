//! Pipes replies through a real nginx, configured as the manual says and as `--write` does.

use std::fs;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::files::written;
use super::{has, nginx};
use support::client::{Client, http_client};
use support::ports::free_port;
use support::process::Process;
use support::{small_node, test_dir, until};

/// Stands for nginx's default of 60 s between two reads of a body, which a test cannot wait for.
const DEFAULT_PAUSE: Duration = Duration::from_millis(300);

struct Nginx(Child);

impl Nginx {
    /// Runs a configuration in one process, with all its files in `dir`.
    fn start(dir: &Path, config: &str) -> Nginx {
        let http = format!("http {{ client_body_timeout {}ms;", DEFAULT_PAUSE.as_millis());
        let mut nginx = nginx(dir, &config.replace("http {", &http));
        Nginx(nginx.args(["-g", "daemon off; master_process off; pid nginx.pid;"]).spawn().unwrap())
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

struct Pipe(TcpStream);

impl Pipe {
    /// Begins a reply, and pipes its first chunk. Returns once the node has that chunk.
    async fn open(client: &Client, port: u16, id: &str) -> Pipe {
        client.create(id).await;
        let reply = format!("/v1/conversations/{id}/replies/r");
        let begun = client.put(&reply, &json!({"format": "text"})).await.expect(201).json;
        let head = format!(
            "POST {reply}/chunks?writer={} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\
             content-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n",
            begun["writer"].as_str().unwrap()
        );
        let mut pipe = Pipe(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
        pipe.0.write_all(head.as_bytes()).await.unwrap();
        pipe.send("data: first\n\n").await;
        until("the first chunk passes", async || client.get(&reply).await.expect(200).json["next"] == 1)
            .await;
        pipe
    }

    async fn send(&mut self, text: &str) {
        self.0.write_all(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes()).await.unwrap();
    }

    async fn outcome(mut self) -> Value {
        let mut response = String::new();
        while !response.ends_with('}') {
            response.push(self.0.read_u8().await.unwrap_or_else(|_| panic!("{response}")).into());
        }
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }
}

/// `config` makes the configuration for a node and nginx's port.
async fn check_pipes(config: impl Fn(&Process, u16) -> String) {
    if !has("nginx") {
        return;
    }
    let dir = test_dir();
    let port = free_port();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    let _nginx = Nginx::start(dir.path(), &config(&server, port));
    until("nginx listens", async || TcpStream::connect(("127.0.0.1", port)).await.is_ok()).await;

    let mut long = Pipe::open(&client, port, "acme%2Flong").await;
    tokio::time::sleep(2 * DEFAULT_PAUSE).await;
    // Comments make the body larger than any message.
    long.send(&format!(":{}\n", " ".repeat(1_000)).repeat(9_000)).await;
    long.send("data: last\n\n").await;
    long.send("").await;
    assert_eq!(long.outcome().await["status"], "completed");

    let stopped = Pipe::open(&client, port, "stopped").await;
    client.post("/v1/conversations/stopped/replies/r/stop", &json!({})).await.expect(200);
    assert_eq!(stopped.outcome().await["status"], "stopped");
}

/// The configuration that `--write` makes, for a node and nginx's port.
fn generated(server: &Process, port: u16) -> String {
    let config = fs::read_to_string(written("1").path().join("nginx.conf")).unwrap();
    let config = config.replace("127.0.0.1:4000", &server.address().to_string());
    config.replace("listen 80", &format!("listen 127.0.0.1:{port}"))
}

#[tokio::test]
async fn a_pipe_passes_the_generated_nginx() {
    check_pipes(generated).await;
}

#[tokio::test]
async fn the_log_of_the_generated_nginx_leads_from_a_request_id_to_the_client() {
    if !has("nginx") {
        return;
    }
    let dir = test_dir();
    let port = free_port();
    let server = small_node(&dir).start().unwrap();
    let _nginx = Nginx::start(dir.path(), &generated(&server, port));
    until("nginx listens", async || TcpStream::connect(("127.0.0.1", port)).await.is_ok()).await;
    let request =
        http_client().build().unwrap().get(format!("http://127.0.0.1:{port}/v1/conversations/diary"));
    let response = request.send().await.unwrap();
    let request_id = response.headers()["x-request-id"].to_str().unwrap();
    let log = || fs::read_to_string(dir.path().join("access.log")).unwrap();
    until("nginx logs the request", async || log().contains(request_id)).await;
    assert!(log().contains(" 127.0.0.1 404 ") && !log().contains("diary"), "{}", log());
}

#[tokio::test]
async fn a_pipe_passes_nginx_with_the_documented_settings() {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/api/replies.md")).unwrap();
    let bullet = page.split("\n- ").find(|bullet| bullet.contains("nginx")).unwrap();
    let code = bullet.split("\n\n").next().unwrap().split('`').skip(1).step_by(2);
    let settings: String = code.map(|setting| format!("{setting};")).collect();
    check_pipes(|server, port| {
        let location = format!("location / {{ proxy_pass {}; {settings} }}", server.url(""));
        format!("events {{}} http {{ access_log off; server {{ listen 127.0.0.1:{port}; {location} }} }}")
    })
    .await;
}
