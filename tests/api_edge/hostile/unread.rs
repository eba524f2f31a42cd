//! Clients that do not read their responses.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::json;
use support::client::Response;
use support::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::harness::{Client, PATIENCE, TestServer, fresh};

#[tokio::test]
async fn an_unread_response_blocks_no_other_client() {
    let client = Client::shared();
    let id = fresh("unread");
    client.create(&id).await;
    for _ in 0..8 {
        client.say(&id, &"x".repeat(900_000), 1).await;
    }
    let mut unread = Vec::new();
    for _ in 0..20 {
        let mut socket = TcpStream::connect(client.address).await.unwrap();
        let head = format!("GET /v1/conversations/{} HTTP/1.1\r\nhost: x\r\n\r\n", client.log(&id));
        socket.write_all(head.as_bytes()).await.unwrap();
        unread.push(socket);
    }
    let started = Instant::now();
    for _ in 0..20 {
        client.say(&fresh_conversation(&client).await, "quick", 1).await;
    }
    assert!(started.elapsed() < Duration::from_secs(60));
}

/// Sends a request and does not read the response.
pub(super) async fn ask_and_ignore(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &str,
) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4 << 10).unwrap();
    let mut socket = socket.connect(address).await.unwrap();
    let head = format!("{method} /v1/conversations/{path} HTTP/1.1\r\nhost: x\r\n{headers}\r\n");
    socket.write_all(head.as_bytes()).await.unwrap();
    socket
}

#[tokio::test]
async fn an_unsent_response_counts_as_a_request_in_flight() {
    let server = TestServer::start(|config| {
        config.max_inflight_requests = 2;
        config.segment_bytes = 64 << 20;
    });
    let client = Client::new(server.address);
    client.create("a").await;
    // More than the socket buffers hold.
    for _ in 0..16 {
        client.say("a", &"x".repeat(1_000_000), 1).await;
    }
    let etag = client.get("a/window?budget_tokens=1").await.expect(200).header("etag").to_owned();
    let mut unread = Vec::new();
    for (method, path, headers) in [
        ("HEAD", "a/window", String::new()),
        ("GET", "a/window?budget_tokens=1", format!("if-none-match: {etag}\r\n")),
        ("GET", "a/events", "accept: application/x-ndjson\r\n".to_owned()),
        ("GET", "a/stream?cursor=0", "accept: text/event-stream\r\n".to_owned()),
    ] {
        for _ in 0..3 {
            let socket = ask_and_ignore(server.address, method, path, &headers).await;
            timeout(PATIENCE, socket.readable()).await.unwrap().unwrap();
            unread.push(socket);
        }
        client.get("a").await.expect(200);
    }
    let mut windows = Vec::new();
    let begin = Instant::now();
    // The request before may count for a moment after its response has arrived.
    while windows.len() < 2 {
        assert!(begin.elapsed() < PATIENCE, "only {} windows were admitted", windows.len());
        let socket = ask_and_ignore(server.address, "GET", "a/window", "").await;
        let mut begun = [0; 12];
        let peeked = timeout(PATIENCE, socket.peek(&mut begun)).await.unwrap().unwrap();
        if &begun[..peeked] != b"HTTP/1.1 503" {
            assert_eq!(&begun[..peeked], b"HTTP/1.1 200");
            windows.push(socket);
        }
    }
    client.get("a").await.fails(503, "unavailable");
    for path in ["/metrics", "/v1/cluster", "/health/live"] {
        assert_eq!(client.raw(Method::GET, path).send().await.unwrap().status(), 200, "{path}");
    }
    drop(windows);
    let given_back = async {
        while client.get("a").await.status != 200 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, given_back).await.expect("they are given back");
}

#[tokio::test]
async fn unread_responses_share_a_limit_in_bytes() {
    let server = TestServer::start(|config| {
        config.segment_bytes = 64 << 20;
        // The cache holds the window once for all requests.
        config.window_cache_bytes = Some(1 << 30);
    });
    let client = Client::new(server.address);
    client.create("a").await;
    for _ in 0..24 {
        client.say("a", &"x".repeat(1_000_000), 1).await;
    }
    let window = client.get("a/window").await.expect(200).text.len();
    let room_for = (512 << 20) / window;
    let mut unread = Vec::new();
    // The page leaves less room than one of these messages takes.
    for path in std::iter::repeat_n("a/window", room_for).chain(["a/events?to_seq=8"]) {
        let socket = ask_and_ignore(server.address, "GET", path, "").await;
        let mut begun = [0; 12];
        let peeked = timeout(PATIENCE, socket.peek(&mut begun)).await.unwrap().unwrap();
        assert_eq!(&begun[..peeked], b"HTTP/1.1 200");
        unread.push(socket);
    }
    client.get("a").await.expect(200);
    client.say("a", &"x".repeat(1_000_000), 1).await;
    // Responses to writes are sent whatever their size.
    let metadata = json!({"m": "x".repeat((64 << 10) - 8)});
    assert!(client.put("b", json!({"metadata": metadata})).await.expect(201).text.len() > 64 << 10);
    // So is that something was rewound, but not what it said.
    let rewound = client.send(Method::POST, "a/rewind", json!({"to_seq": 24})).await.expect(200).json;
    let fields = ["to_seq", "events", "has_more"].map(|field| rewound[field].clone());
    assert_eq!(fields, [json!(25), json!([]), json!(true)]);
    // From now on memory is short, and clients that read nothing are disconnected within seconds.
    let begun = Instant::now();
    let mut ignored = Vec::new();
    let rejected = loop {
        let response = client.request(Method::GET, "a/window").send().await.unwrap();
        if response.status() != 200 {
            break Response::read(response).await.unwrap();
        }
        ignored.push(response);
    };
    let message = rejected.fails(503, "unavailable");
    assert!(message.contains("responses") && rejected.header("retry-after") == "1", "{message}");
    while client.get("a/window").await.status != 200 {
        assert!(begun.elapsed() < Duration::from_secs(20), "nobody makes room");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// An HTTP/2 connection that is used frame by frame.
struct Http2(TcpStream);

/// Type, stream and payload.
type Frame = (u8, u32, Vec<u8>);

impl Http2 {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const WINDOW_UPDATE: u8 = 8;

    /// Connects, and sets the initial window of each response to `room` bytes.
    async fn connect(address: SocketAddr, room: u32) -> Http2 {
        let mut connection = Http2(TcpStream::connect(address).await.unwrap());
        connection.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        connection.send(Http2::SETTINGS, 0, 0, &[&[0, 4], room.to_be_bytes().as_slice()].concat()).await;
        connection
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = (payload.len() as u32).to_be_bytes();
        let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()].concat();
        self.0.write_all(&[&head, payload].concat()).await.unwrap();
    }

    /// Requests a path. The headers are HPACK without Huffman coding.
    async fn get(&mut self, stream: u32, path: &str, accept: &str) {
        let text = |value: &str| [&[value.len() as u8], value.as_bytes()].concat();
        let path = text(path);
        let accept = text(accept);
        // :method GET, :scheme http, :path, :authority, accept.
        let block: [&[u8]; 5] = [&[0x82, 0x86, 4], &path, &[1, 1, b'x'], &[0x0f, 4], &accept];
        self.send(Http2::HEADERS, 0x05, stream, &block.concat()).await;
    }

    /// Acknowledges settings and pings, and returns the next other frame; `None` after the connection has
    /// ended.
    async fn next(&mut self) -> Option<Frame> {
        loop {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).await.ok()?;
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.0.read_exact(&mut payload).await.ok()?;
            let kind = head[3];
            let flags = head[4];
            match (kind, flags & 1) {
                (Http2::SETTINGS, 0) => self.send(kind, 1, 0, &[]).await,
                (Http2::PING, 0) => self.send(kind, 1, 0, &payload).await,
                _ => {
                    let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
                    return Some((kind, stream, payload));
                }
            }
        }
    }

    /// Waits for a frame of this kind on each of the streams. Data frames are an error.
    async fn await_each(&mut self, kind: u8, streams: &[u32]) {
        let mut awaited = streams.to_vec();
        while !awaited.is_empty() {
            let frame = timeout(PATIENCE, self.next()).await.expect("in time").expect("connected");
            assert_ne!(frame.0, Http2::DATA);
            if frame.0 == kind {
                awaited.retain(|stream| *stream != frame.1);
            }
        }
    }
}

#[tokio::test]
async fn an_http2_stream_that_cannot_be_sent_is_closed_alone() {
    let server = TestServer::start(|config| {
        config.max_inflight_requests = 3;
        config.stream_max_connections = 2;
    });
    let client = Client::new(server.address);
    client.create("a").await;
    client.say("a", &"x".repeat(100_000), 1).await;
    let json = "application/json";
    let events = "text/event-stream";
    let lines = "application/x-ndjson";
    let mut roomless = Http2::connect(server.address, 0).await;
    roomless.get(1, "/v1/conversations/a/events", json).await;
    roomless.get(3, "/v1/conversations/a", json).await;
    roomless.get(5, "/v1/conversations/a/stream?cursor=0", events).await;
    roomless.get(7, "/v1/conversations/a/events", lines).await;
    roomless.await_each(Http2::HEADERS, &[1, 3, 5, 7]).await;
    // hyper buffers this whole response and sends one byte of it.
    let mut with_one_byte = Http2::connect(server.address, 1).await;
    with_one_byte.get(1, "/v1/conversations/a", json).await;
    while with_one_byte.next().await.expect("connected").0 != Http2::DATA {}
    client.get("a").await.fails(503, "unavailable");
    let begun = Instant::now();

    let cut_off = async { while with_one_byte.next().await.is_some() {} };
    let ended = async {
        roomless.await_each(Http2::RST_STREAM, &[1, 3, 5, 7]).await;
        // The other streams of the connection continue.
        roomless.get(9, "/v1/conversations/a", json).await;
        roomless.send(Http2::WINDOW_UPDATE, 0, 9, &[0, 0, 0x7f, 0]).await;
        while roomless.next().await.expect("connected").0 != Http2::DATA {}
    };
    timeout(PATIENCE, async { tokio::join!(cut_off, ended) }).await.expect("ended");
    assert!(begun.elapsed() > Duration::from_secs(20), "a pause is not held against anybody");
    client.get("a").await.expect(200);
    // A stream's task ends a moment after its reset is sent.
    for line in ["fastpaca_slow_streams_closed_total 5", "fastpaca_streams 0"] {
        until(line, async || {
            let metrics = Response::of(client.raw(Method::GET, "/metrics")).await.expect(200).text;
            metrics.lines().any(|other| other == line)
        })
        .await;
    }
}

async fn fresh_conversation(client: &Client) -> String {
    let id = fresh("bystander");
    client.create(&id).await;
    id
}
