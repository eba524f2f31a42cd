//! Connections that send slowly, nothing or garbage, and connections that take all slots.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use fastpaca::config::PEER_PATH;
use reqwest::Method;
use support::client::Response;
use support::process::{Node, probe};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{Client, PATIENCE, TestServer};

/// Sends bytes and reads until the connection ends.
pub(crate) async fn exchange(address: SocketAddr, bytes: &[u8]) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let _ = socket.write_all(bytes).await;
    let mut response = Vec::new();
    let _ = timeout(PATIENCE, socket.read_to_end(&mut response)).await.expect("the connection ends");
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn slow_heads_bodies_and_idle_starts_are_cut_off() {
    let server = TestServer::start(|config| {
        config.header_timeout = Duration::from_millis(400);
        config.body_timeout = Duration::from_millis(800);
    });
    let address = server.address;
    Client::new(address).create("a").await;
    for head in
        ["", "P", "PRI * HTTP/2.0\r\n", "GET /health/live HT", "GET /health/live HTTP/1.1\r\nhost: x\r\n"]
    {
        let started = Instant::now();
        let response = exchange(address, head.as_bytes()).await;
        assert!(!response.contains(" 200 "), "{head:?}: {response}");
        assert!(started.elapsed() < PATIENCE, "{head:?}");
    }
    // Half of a second request, on a connection that has already served one.
    let mut reused = TcpStream::connect(address).await.unwrap();
    reused.write_all(b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    tokio::time::sleep(Duration::from_millis(200)).await;
    reused.write_all(b"GET /health").await.unwrap();
    let mut response = String::new();
    let _ = timeout(PATIENCE, reused.read_to_string(&mut response)).await.expect("the connection ends");
    assert_eq!(response.matches(" 200 OK").count(), 1, "{response}");
    let body =
        b"POST /v1/conversations/a/events HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n{\"event\"";
    let response = exchange(address, body).await;
    assert!(response.starts_with("HTTP/1.1 408") && response.contains("request_timeout"), "{response}");
    let body = b"POST /internal/restore HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n\x01";
    let response = exchange(address, body).await;
    assert!(response.starts_with("HTTP/1.1 408") && response.contains("request_timeout"), "{response}");
    // A client that sends its head byte by byte, so that the connection is never idle.
    let mut dripping = TcpStream::connect(address).await.unwrap();
    let started = Instant::now();
    while dripping.write_all(b"G").await.is_ok() && started.elapsed() < PATIENCE {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(started.elapsed() < PATIENCE);
}

#[tokio::test]
async fn an_idle_connection_outlives_the_header_timeout() {
    let server = TestServer::start(|config| config.header_timeout = Duration::from_secs(1));
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    for _ in 0..3 {
        socket.write_all(b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        let mut response = [0; 512];
        let read = timeout(PATIENCE, socket.read(&mut response)).await.unwrap().unwrap();
        assert!(response[..read].starts_with(b"HTTP/1.1 200"));
        tokio::time::sleep(Duration::from_millis(2_300)).await;
    }
}

#[tokio::test]
async fn an_idle_connection_is_kept_for_the_idle_timeout() {
    let idle = Duration::from_secs(2);
    let head = Duration::from_secs(1);
    let server = TestServer::start(move |config| {
        config.idle_timeout = idle;
        config.header_timeout = head;
    });
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let responded = Instant::now();
    let _ = timeout(PATIENCE, socket.read_to_end(&mut Vec::new())).await.expect("it is closed");
    assert!(responded.elapsed() >= idle, "{:?}", responded.elapsed());
}

#[tokio::test]
async fn half_open_connections_do_not_block_other_clients() {
    let server = TestServer::start(|config| {
        config.header_timeout = Duration::from_secs(2);
        config.max_connections = 300;
        config.max_connections_per_address = 250;
    });
    let _open = futures_util::future::join_all((0..1_000).map(|_| TcpStream::connect(server.address))).await;
    let client = Client::new(server.address);
    let served = async {
        while Response::try_of(client.raw(Method::GET, "/health/live")).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, served).await.expect("the half-open ones are cut off");
    let metrics = Response::of(client.raw(Method::GET, "/metrics")).await.expect(200).text;
    let rejected =
        metrics.lines().find_map(|line| line.strip_prefix("fastpaca_connections_refused_total ")).unwrap();
    assert!(rejected.parse::<u64>().unwrap() > 0, "{rejected}");
}

/// What monitoring asks for.
const MONITORED: [&str; 3] = ["/health/live", "/health/ready", "/metrics"];

#[tokio::test]
async fn clients_leave_room_for_monitoring_if_few_files_may_be_open() {
    let dir = tempfile::tempdir().unwrap();
    let with_few_files = ["sh", "-c", "ulimit -n 256 && exec \"$@\"", "sh"].map(String::from);
    let node = Node::in_dir(dir.path()).with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4");
    let server = node.with_program(with_few_files.into()).start().unwrap();
    let low = server.log_records().into_iter().find(|record| record["event"] == "file_limit_low").unwrap();
    assert!(low["reason"].as_str().unwrap().contains("ulimit -n 5120"), "{low}");

    let mut clients = Vec::new();
    loop {
        let mut client = TcpStream::connect(server.address()).await.unwrap();
        // An error means that the server has closed the connection, which the next line shows.
        let _ = client.write_all(b"GET /v1/conversations HTTP/1.1\r\nhost: x\r\n\r\n").await;
        match timeout(PATIENCE, client.read(&mut [0; 512])).await {
            Ok(Ok(1..)) => clients.push(client),
            _ => break,
        }
    }
    assert!(clients.len() > 100, "only {} clients are served", clients.len());
    for path in MONITORED {
        assert_eq!(probe(server.address(), path).unwrap(), 200);
    }
}

#[tokio::test]
async fn clients_that_take_every_connection_leave_room_for_nodes_and_monitoring() {
    let full = 8;
    let server = TestServer::start(move |config| {
        config.max_connections = full;
        config.max_connections_per_address = full;
    });
    let mut clients = Vec::new();
    for _ in 0..full {
        let mut client = TcpStream::connect(server.address).await.unwrap();
        client.write_all(b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        let read = timeout(PATIENCE, client.read(&mut [0; 512])).await.unwrap();
        assert!(read.unwrap() > 0, "it is served and stays open");
        clients.push(client);
    }
    let client = b"GET /v1/cluster HTTP/1.1\r\nhost: x\r\n\r\n";
    // More often than there are connections in reserve.
    for _ in 0..100 {
        assert_eq!(exchange(server.address, client).await, "");
        for path in MONITORED {
            assert_eq!(probe(server.address, path).unwrap(), 200);
        }
    }
    // This connection begins HTTP/2 and then sends nothing, so it is closed.
    exchange(server.address, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
    let mut node = TcpStream::connect(server.address).await.unwrap();
    let upgrade = format!(
        "GET {PEER_PATH} HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    node.write_all(upgrade.as_bytes()).await.unwrap();
    let mut response = [0; 512];
    let read = timeout(PATIENCE, node.read(&mut response)).await.unwrap().unwrap();
    assert!(response[..read].starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&response[..read]));

    // Silent connections do not use up the reserve for nodes.
    let silent = futures_util::future::join_all((0..64).map(|_| TcpStream::connect(server.address))).await;
    let enters = async {
        while !exchange(server.address, format!("GET {PEER_PATH} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes())
            .await
            .starts_with("HTTP/1.1 400")
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(PATIENCE, enters).await.expect("they are cut off");
    drop(silent);
    drop(clients);
}

#[tokio::test]
async fn garbage_and_oversized_heads_end_the_connection() {
    let address = Client::shared().address;
    for bytes in [
        b"\x00\x01\x02\x03\r\n\r\n".to_vec(),
        b"GET / HTTP/9.9\r\n\r\n".to_vec(),
        format!("GET /{} HTTP/1.1\r\nhost: x\r\n\r\n", "a".repeat(100_000)).into_bytes(),
        format!("GET / HTTP/1.1\r\nhost: x\r\nx-long: {}\r\n\r\n", "a".repeat(100_000)).into_bytes(),
        b"POST /v1/conversations/a HTTP/1.1\r\nhost: x\r\ncontent-length: 5\r\ncontent-length: 6\r\n\r\nabcdef".to_vec(),
        b"POST /v1/conversations/a HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n".to_vec(),
    ] {
        let response = exchange(address, &bytes).await;
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 4"), "{response}");
    }
}
