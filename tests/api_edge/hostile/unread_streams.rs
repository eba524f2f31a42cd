//! Clients that do not read their streams, whose chunks and events are large.

use std::net::SocketAddr;

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::process::{Node, resident_bytes};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::unread::ask_and_ignore;
use crate::harness::{Client, PATIENCE, TestServer};
use crate::replies::Reply;
use crate::streams::Socket;

/// More than the socket buffers hold. Its characters have two bytes, so that fragments split some.
fn large_text() -> String {
    "xé".repeat(2_500_000)
}

const EVENTS: &str = "accept: text/event-stream\r\n";
const LINES: &str = "accept: application/x-ndjson\r\n";
const WEBSOCKET: &str = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
                         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

/// Reads a stream up to the beginning of the large text, and no further.
async fn stall(address: SocketAddr, path: &str, headers: &str) -> TcpStream {
    let mut socket = ask_and_ignore(address, "GET", path, headers).await;
    let mut read = Vec::new();
    while !String::from_utf8_lossy(&read).contains("xéxé") {
        assert!(timeout(PATIENCE, socket.read_buf(&mut read)).await.unwrap().unwrap() > 0, "{path}");
    }
    socket
}

/// Makes a conversation with the large text as its second event, and as the chunk of an open reply.
async fn large_conversation(client: &Client) -> String {
    let reply = Reply::at(client, "text").await;
    let event = json!({"role": "assistant", "content": large_text(), "token_count": 1});
    client.post(&reply.id, json!({"event": event})).await.expect(201);
    reply.write(0, json!([large_text()])).await.expect(200);
    reply.id
}

#[tokio::test]
async fn readers_of_the_same_bytes_share_their_memory() {
    let dir = tempfile::tempdir().unwrap();
    let server = Node::in_dir(dir.path()).start().unwrap();
    let client = Client::new(server.address());
    let id = large_conversation(&client).await;
    let mut stalled = Vec::new();
    for (path, headers) in [
        ("replies/r/stream", EVENTS),
        ("stream?cursor=1", EVENTS),
        ("stream?cursor=1", WEBSOCKET),
        ("stream?replies=true", EVENTS),
        ("stream?replies=true", WEBSOCKET),
        ("events?from_seq=2", LINES),
    ] {
        let before = resident_bytes(server.pid()).unwrap();
        for _ in 0..12 {
            stalled.push(stall(client.address, &format!("{id}/{path}"), headers).await);
        }
        let grown = resident_bytes(server.pid()).unwrap().saturating_sub(before);
        assert!(grown < 9 * large_text().len() as u64, "{path} with {headers}: {grown} bytes more");
    }
}

#[tokio::test]
async fn readers_that_do_not_read_make_room_for_those_that_do() {
    let server = TestServer::start(|config| {
        config.body_max_bytes = 8 << 20;
        config.batch_body_max_bytes = 8 << 20;
        config.segment_bytes = 64 << 20;
    });
    let client = Client::new(server.address);
    let text = large_text();
    let id = &large_conversation(&client).await;
    let mut stalled = Vec::new();
    for _ in 0..(256 << 20) / text.len() {
        // A frame names the version, so these readers share nothing.
        client.post(id, json!({"event": {"role": "assistant", "content": "-"}})).await.expect(201);
        stalled.push(stall(client.address, &format!("{id}/stream?replies=true"), EVENTS).await);
    }
    client.post(id, json!({"event": {"role": "assistant", "content": "-"}})).await.expect(201);

    let frames = async |query: &str, kind: &str, pointer: &str| {
        let mut socket = Socket::open(&client, id, query).await;
        let mut frame = socket.next().await.unwrap();
        if frame["type"] == "replies" {
            frame = socket.next().await.unwrap();
        }
        assert!(frame["type"] == kind && *frame.pointer(pointer).unwrap() == text, "{query}");
    };
    let chunks = async {
        let mut response =
            client.request(Method::GET, &format!("{id}/replies/r/stream")).send().await.unwrap();
        let mut read = Vec::new();
        while read.len() < text.len() || !read.ends_with(b"\n\n") {
            read.extend(response.chunk().await.unwrap().unwrap());
        }
        assert!(read == format!("id: r:0\ndata: \"{text}\"\n\n").as_bytes());
    };
    let export = async {
        let request = client
            .request(Method::GET, &format!("{id}/events?to_seq=2"))
            .header("accept", "application/x-ndjson");
        let lines = Response::of(request).await.text;
        let texts =
            lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["parts"][0]["text"].take());
        assert!(texts.eq(["Hello", &text]));
    };
    let of_events = frames("?cursor=1", "event", "/event/parts/0/text");
    tokio::join!(of_events, frames("?replies=true", "chunks", "/chunks/0"), chunks, export);
    let metrics = Response::of(client.raw(Method::GET, "/metrics")).await.text;
    assert!(!metrics.contains("\nfastpaca_slow_streams_closed_total 0\n"), "nobody had to go");
}
