//! Streams over websockets and as server-sent events.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use reqwest::Method;
use reqwest::header::ACCEPT;
use serde_json::{Value, json};
use support::client::Response;
use support::process::Node;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, connect_async};

use crate::browser::Browser;
use crate::harness::{Client, PATIENCE, TestServer, fresh};

/// A websocket that returns the frames of a stream.
pub(crate) struct Socket(pub(crate) WebSocketStream<MaybeTlsStream<TcpStream>>);

impl Socket {
    pub(crate) async fn open(client: &Client, id: &str, query: &str) -> Socket {
        let url = format!("ws://{}/v1/conversations/{id}/stream{query}", client.address);
        Socket(timeout(PATIENCE, connect_async(url)).await.unwrap().unwrap().0)
    }

    /// The next frame other than a ping. When the stream is closed, the close frame is the error.
    pub(crate) async fn next(&mut self) -> Result<Value, Option<CloseFrame>> {
        loop {
            match timeout(PATIENCE, self.0.next()).await.expect("a frame in time") {
                Some(Ok(Message::Text(text))) => {
                    let frame: Value = serde_json::from_str(&text).unwrap();
                    if frame["type"] != "ping" {
                        return Ok(frame);
                    }
                }
                Some(Ok(Message::Close(frame))) => return Err(frame),
                Some(Ok(_)) => {}
                Some(Err(_)) | None => return Err(None),
            }
        }
    }

    /// The next frame that does not report the size of the window.
    async fn next_change(&mut self) -> Value {
        loop {
            let frame = self.next().await.expect("a frame");
            if frame["type"] != "window" {
                return frame;
            }
        }
    }

    async fn is_quiet(&mut self) -> bool {
        timeout(Duration::from_millis(400), self.0.next()).await.is_err()
    }
}

/// Reads server-sent events.
pub(crate) struct Events {
    response: reqwest::Response,
    buffer: String,
}

impl Events {
    pub(crate) async fn open(client: &Client, id: &str, query: &str, last: Option<u64>) -> Events {
        let mut request =
            client.request(Method::GET, &format!("{id}/stream{query}")).header(ACCEPT, "text/event-stream");
        if let Some(last) = last {
            request = request.header("Last-Event-ID", last.to_string());
        }
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["content-type"], "text/event-stream; charset=utf-8");
        Events { response, buffer: String::new() }
    }

    /// The next frame with its id; `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<(u64, Value)> {
        loop {
            while let Some((block, rest)) = self.buffer.split_once("\n\n") {
                let block = block.to_owned();
                let rest = rest.to_owned();
                self.buffer = rest;
                let field =
                    |name: &str| block.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
                if let (Some(id), Some(data)) = (field("id: "), field("data: ")) {
                    return Some((id.parse().unwrap(), serde_json::from_str(&data).unwrap()));
                }
            }
            let chunk = timeout(PATIENCE, self.response.chunk()).await.expect("a chunk in time").unwrap()?;
            self.buffer.push_str(std::str::from_utf8(&chunk).unwrap());
        }
    }
}

#[tokio::test]
async fn replay_then_live_without_a_seam() {
    let client = Client::shared();
    let id = fresh("stream");
    client.create(&id).await;
    client.say_all(&id, (1..=300).map(|n| n.to_string())).await;
    let writer = tokio::spawn({
        let client = client.clone();
        let id = id.clone();
        async move {
            for n in 301..=400 {
                client.say(&id, &n.to_string(), 1).await;
            }
        }
    });
    let mut socket = Socket::open(&client, &id, "?cursor=0").await;
    for seq in 1..=400 {
        let frame = socket.next_change().await;
        assert_eq!(
            (&frame["type"], &frame["seq"], &frame["version"]),
            (&json!("event"), &json!(seq), &json!(seq))
        );
        assert_eq!(frame["event"]["parts"][0]["text"], seq.to_string());
        assert_eq!(frame["event"]["seq"], seq);
    }
    writer.await.unwrap();
}

/// Streams share what one of them has read. Each gets it once.
#[tokio::test]
async fn each_of_many_streams_gets_every_change_once() {
    let client = Client::shared();
    let id = fresh("many");
    client.create(&id).await;
    client.say(&id, "1", 1).await;
    let mut streams = Vec::new();
    for _ in 0..12 {
        let query = "?includeEvents=true";
        streams.push(Socket::open(&Client::shared(), &id, query).await);
    }
    let write = async {
        for n in 2..=50 {
            client.say(&id, &n.to_string(), 1).await;
        }
        client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": 40})).await.expect(200);
        client.put(&id, json!({"token_budget": 5_000})).await.expect(200);
        client.say(&id, "51", 1).await;
    };
    let read = streams.into_iter().map(async |mut socket| {
        let mut versions = Vec::new();
        while versions.last() != Some(&53) {
            let frame = socket.next_change().await;
            if frame["type"] == "event" {
                assert_eq!(frame["event"]["parts"][0]["text"], frame["seq"].to_string());
            }
            versions.push(frame["version"].as_u64().unwrap());
        }
        versions
    });
    let (all, ()) = tokio::join!(join_all(read), write);
    // Version 52 only changes the settings.
    let expected: Vec<u64> = (2..=51).chain([53]).collect();
    for versions in all {
        assert_eq!(versions, expected);
    }
}

#[tokio::test]
async fn a_stream_tells_what_was_rewound() {
    let client = Client::shared();
    let id = fresh("rewound");
    client.create(&id).await;
    client.say_all(&id, (1..=4).map(|n| n.to_string())).await;
    let mut socket = Socket::open(&client, &id, "?cursor=4").await;
    client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": 2})).await.expect(200);
    let rewind = json!({"type": "rewind", "version": 5, "range": {"from_seq": 3, "to_seq": 4}});
    assert_eq!(socket.next_change().await, rewind);
    let window = socket.next().await.unwrap();
    assert_eq!((&window["type"], &window["used_tokens"]), (&json!("window"), &json!(2)));
}

#[tokio::test]
async fn a_cursor_resumes_and_no_cursor_means_from_now() {
    let client = Client::shared();
    let id = fresh("resume");
    client.create(&id).await;
    client.say_all(&id, (1..=5).map(|n| n.to_string())).await;
    let mut from_three = Socket::open(&client, &id, "?cursor=3").await;
    assert_eq!(from_three.next().await.unwrap()["seq"], 4);
    assert_eq!(from_three.next().await.unwrap()["seq"], 5);
    assert!(from_three.is_quiet().await, "the size of past windows is not replayed");
    let mut from_now = Socket::open(&client, &id, "").await;
    assert!(from_now.is_quiet().await);
    client.say(&id, "6", 1).await;
    for socket in [&mut from_three, &mut from_now] {
        let frame = socket.next().await.unwrap();
        assert_eq!((&frame["type"], &frame["seq"]), (&json!("event"), &json!(6)));
    }
}

#[tokio::test]
async fn news_is_followed_by_the_size_of_the_window() {
    let client = Client::shared();
    let id = fresh("sizes");
    client.put(&id, json!({"token_budget": 100})).await.expect(201);
    let mut socket = Socket::open(&client, &id, "").await;
    client.say(&id, "a", 10).await;
    assert_eq!(socket.next().await.unwrap()["type"], "event");
    let size = socket.next().await.unwrap();
    assert_eq!(size, json!({"type": "window", "version": 1, "used_tokens": 10, "needs_compaction": false}));
    client.say_all(&id, (0..40).map(|n| n.to_string())).await;
    let mut sizes = Vec::new();
    while sizes.last().is_none_or(|size: &Value| size["version"] != 41) {
        let frame = socket.next().await.unwrap();
        if frame["type"] == "window" {
            sizes.push(frame);
        }
    }
    assert!(sizes.len() <= 2, "coalesced: {sizes:?}");
    assert_eq!(sizes.last().unwrap()["used_tokens"], 50);
}

#[tokio::test]
async fn every_version_yields_a_frame() {
    let client = Client::shared();
    let id = fresh("versions");
    client.create(&id).await;
    client.say(&id, "a", 1).await;
    client.put(&id, json!({"token_budget": 5_000})).await.expect(200);
    client.send(Method::PATCH, &format!("{id}/metadata"), json!({"a": 1})).await.expect(200);
    let replacement = json!([{"role": "system", "content": "s", "token_count": 2}]);
    client
        .send(Method::POST, &format!("{id}/compact"), json!({"replacement": replacement}))
        .await
        .expect(200);
    client.say(&id, "b", 1).await;
    client.request(Method::DELETE, &id).send().await.unwrap();
    let expected =
        [("event", 1), ("window", 2), ("window", 3), ("compaction", 4), ("event", 5), ("tombstoned", 6)];
    let mut socket = Socket::open(&client, &id, "?cursor=0").await;
    for (kind, version) in expected {
        let frame = socket.next().await.unwrap();
        assert_eq!((&frame["type"], &frame["version"]), (&json!(kind), &json!(version)), "{frame}");
        if kind == "compaction" {
            assert_eq!(frame["range"], json!({"from_seq": 1, "to_seq": 1}));
        }
    }
    let close = socket.next().await.unwrap_err().expect("a close frame");
    assert_eq!((u16::from(close.code), close.reason.as_str()), (1000, "cursor=6"));
    let mut late = Socket::open(&client, &id, "").await;
    assert_eq!(late.next().await.unwrap()["type"], "tombstoned");
    assert_eq!(u16::from(late.next().await.unwrap_err().expect("a close frame").code), 1000);
}

#[tokio::test]
async fn a_cursor_beyond_the_last_version_is_reset() {
    let client = Client::shared();
    let id = fresh("reset");
    client.create(&id).await;
    client.say(&id, "a", 1).await;
    let mut socket = Socket::open(&client, &id, "?cursor=50").await;
    assert_eq!(socket.next().await.unwrap(), json!({"type": "reset", "version": 1}));
    client.say(&id, "b", 1).await;
    assert_eq!(socket.next().await.unwrap()["seq"], 2);
}

/// The `id` and the frame of the first event that a new stream sends.
async fn first_event(client: &Client, id: &str, query: &str, last: &str) -> (String, Value) {
    let stream = client.request(Method::GET, &format!("{id}/stream?{query}"));
    let mut response =
        stream.header(ACCEPT, "text/event-stream").header("Last-Event-ID", last).send().await.unwrap();
    let mut text = String::new();
    loop {
        if let Some((before, data)) = text.split_once("\ndata: ")
            && let Some((frame, _)) = data.split_once('\n')
        {
            return (before.rsplit("id: ").next().unwrap().to_owned(), serde_json::from_str(frame).unwrap());
        }
        let chunk = timeout(PATIENCE, response.chunk()).await.unwrap().unwrap().unwrap();
        text.push_str(std::str::from_utf8(&chunk).unwrap());
    }
}

#[tokio::test]
async fn a_cursor_of_another_history_is_reset() {
    let id = fresh("history");
    // A restore fills a new cluster.
    let old_server = TestServer::start(|_| {});
    let missing = Client::new(old_server.address).get(&id).await.expect(404);
    let old = missing.header("fastpaca-history");
    let client = Client::shared();
    let new = client.create(&id).await.header("fastpaca-history").to_owned();
    client.say_all(&id, (1..=3).map(|n| n.to_string())).await;

    let first = async |query: String, last: String| first_event(&client, &id, &query, &last).await;
    let reset = (format!("3@{new}"), json!({"type": "reset", "version": 3, "history": new}));
    for cursor in [2, 3, 4] {
        assert_eq!(first(format!("cursor={cursor}&history={old}"), String::new()).await, reset);
        assert_eq!(first("cursor=0&history=".into(), format!("{cursor}@{old}")).await, reset);
    }
    for (cursor, history) in [(2, ""), (0, old)] {
        let ping = (format!("{cursor}@{new}"), json!({"type": "ping", "version": cursor, "history": new}));
        assert_eq!(first(format!("cursor={cursor}&history={history}"), String::new()).await, ping);
    }
    let (next_id, next) = first(format!("cursor=1&history={old}"), format!("2@{new}")).await;
    assert_eq!((next_id, &next["seq"]), (format!("3@{new}"), &json!(3)));
    assert_eq!(
        Socket::open(&client, &id, &format!("?cursor=2&history={old}")).await.next().await,
        Ok(reset.1)
    );

    for (query, seqs) in
        [("cursor=3&wait=60", [1, 2, 3]), ("after=lost", [1, 2, 3]), ("cursor=2&order=desc", [3, 2, 1])]
    {
        let page = client.get(&format!("{id}/events?{query}&history={old}")).await.expect(200).json;
        assert_eq!((client.seqs(&page), &page["reset"]), (seqs.into(), &json!(true)), "{query}");
    }
    let page = client.get(&format!("{id}/events?cursor=2&history={new}")).await.expect(200).json;
    assert_eq!((client.seqs(&page), page.get("reset")), (vec![3], None));
}

#[tokio::test]
async fn events_can_be_left_out() {
    let client = Client::shared();
    let id = fresh("sizes-only");
    client.create(&id).await;
    let mut socket = Socket::open(&client, &id, "?includeEvents=false").await;
    client.say(&id, "a", 4).await;
    let frame = socket.next().await.unwrap();
    assert_eq!((&frame["type"], &frame["used_tokens"]), (&json!("window"), &json!(4)));
}

#[tokio::test]
async fn server_sent_events_resume_by_their_id() {
    let client = Client::shared();
    let id = fresh("sse");
    client.create(&id).await;
    client.say_all(&id, (1..=3).map(|n| n.to_string())).await;
    let mut events = Events::open(&client, &id, "?cursor=0", None).await;
    for seq in 1..=3 {
        let (version, frame) = events.next().await.unwrap();
        assert_eq!((version, &frame["type"], &frame["seq"]), (seq, &json!("event"), &json!(seq)));
    }
    client.say(&id, "line\nbreak", 1).await;
    let (version, frame) = events.next().await.unwrap();
    assert_eq!((version, &frame["event"]["parts"][0]["text"]), (4, &json!("line\nbreak")));
    drop(events);
    // A client that reconnects uses its first URL again.
    let mut events = Events::open(&client, &id, "?cursor=0", Some(2)).await;
    assert_eq!(events.next().await.unwrap().0, 3);
    assert_eq!(events.next().await.unwrap().0, 4);
    client.request(Method::DELETE, &id).send().await.unwrap();
    let (version, last) = events.next().await.unwrap();
    assert_eq!((version, &last["type"]), (5, &json!("tombstoned")));
    assert_eq!(events.next().await, None);
    let over = client.request(Method::GET, &format!("{id}/stream")).header(ACCEPT, "text/event-stream");
    let over = over.header("Last-Event-ID", "5").send().await.unwrap();
    assert_eq!(over.status(), 204, "stops a client from reconnecting");
}

/// The `id` in the first block of server-sent events.
async fn greeting_id(client: &Client, id: &str, query: &str) -> Option<u64> {
    let mut events = Events::open(client, id, query, None).await;
    let block = timeout(PATIENCE, events.response.chunk()).await.unwrap().unwrap().unwrap();
    let block = std::str::from_utf8(&block).unwrap();
    assert!(block.starts_with("retry: ") && block.ends_with("\n\n"), "{block:?}");
    block.lines().find_map(|line| line.strip_prefix("id: ")).map(|id| id.parse().unwrap())
}

#[tokio::test]
async fn a_client_cut_off_before_the_first_frame_misses_nothing() {
    let client = Client::shared();
    let id = fresh("greeted");
    client.create(&id).await;
    client.say_all(&id, (1..=3).map(|n| n.to_string())).await;
    assert_eq!(greeting_id(&client, &id, "?cursor=2").await, Some(2));
    assert_eq!(greeting_id(&client, &id, "?cursor=50").await, None, "a reset comes first");
    let last = greeting_id(&client, &id, "").await;
    assert_eq!(last, Some(3));
    client.say(&id, "4", 1).await;
    client.say(&id, "5", 1).await;
    let mut events = Events::open(&client, &id, "", last).await;
    for seq in [4, 5] {
        assert_eq!(events.next().await.unwrap().1["seq"], seq);
    }
}

#[tokio::test]
async fn a_client_that_has_seen_only_pings_misses_nothing() {
    let server = TestServer::start(|config| config.ping_interval = Duration::from_millis(300));
    let client = Client::new(server.address);
    let id = fresh("pinged");
    client.create(&id).await;
    client.say_all(&id, (1..=3).map(|n| n.to_string())).await;
    let (last, ping) = Events::open(&client, &id, "", None).await.next().await.unwrap();
    assert_eq!((last, ping), (3, json!({"type": "ping", "version": 3})));
    client.say_all(&id, (4..=5).map(|n| n.to_string())).await;
    let mut events = Events::open(&client, &id, "", Some(last)).await;
    for seq in [4, 5] {
        assert_eq!(events.next().await.unwrap().1["seq"], seq);
    }
}

#[tokio::test]
async fn a_client_may_ask_for_more_pings() {
    let server = TestServer::start(|config| config.ping_interval = Duration::from_secs(3_600));
    let client = Client::new(server.address);
    let id = fresh("pinged-often");
    client.create(&id).await;
    let (_, ping) = Events::open(&client, &id, "?ping_seconds=1", None).await.next().await.unwrap();
    assert_eq!(ping, json!({"type": "ping", "version": 0}));
}

#[tokio::test]
async fn a_last_event_id_is_checked_like_a_cursor() {
    let client = Client::shared();
    let id = fresh("last-id");
    client.create(&id).await;
    client.say(&id, "a", 1).await;
    let open = |last: &'static str| {
        let stream = client.request(Method::GET, &format!("{id}/stream?cursor=0"));
        stream.header(ACCEPT, "text/event-stream").header("Last-Event-ID", last)
    };
    for wrong in ["abc", "-1", "1.5", "18446744073709551616"] {
        let message = Response::of(open(wrong)).await.fails(400, "invalid_request");
        assert!(message.starts_with("Last-Event-ID must be a whole number"), "{message}");
    }
    let response = open("").send().await.unwrap();
    assert_eq!(response.status(), 200);
    let mut events = Events { response, buffer: String::new() };
    assert_eq!(events.next().await.unwrap().0, 1, "none is as good as absent");
}

#[tokio::test]
async fn errors_are_returned_before_the_upgrade() {
    let client = Client::shared();
    let url = format!("ws://{}/v1/conversations/nowhere/stream", client.address);
    let Err(Error::Http(rejection)) = connect_async(url).await else { panic!("upgraded") };
    assert_eq!(rejection.status(), 404);
    let body: Value = serde_json::from_slice(rejection.body().as_ref().unwrap()).unwrap();
    assert_eq!(body["error"], "not_found");
    let id = fresh("rejected");
    client.create(&id).await;
    let query = format!("{id}/stream?cursor=x");
    let wrong = client.request(Method::GET, &query).header(ACCEPT, "text/event-stream");
    assert!(Response::of(wrong).await.fails(400, "invalid_request").starts_with("cursor"));
}

#[tokio::test]
async fn small_messages_of_clients_are_accepted_and_large_ones_are_not() {
    let client = Client::shared();
    let id = fresh("chatter");
    client.create(&id).await;
    let mut socket = Socket::open(&client, &id, "").await;
    socket.0.send(Message::text(r#"{"type":"pong"}"#)).await.unwrap();
    socket.0.send(Message::binary(vec![0; 1_000])).await.unwrap();
    client.say(&id, "a", 1).await;
    assert_eq!(socket.next().await.unwrap()["seq"], 1);
    let _ = socket.0.send(Message::binary(vec![0; 70 << 10])).await;
    while socket.next().await.is_ok() {}
}

#[tokio::test]
async fn the_number_of_streams_is_limited() {
    let server = TestServer::start(|config| config.stream_max_connections = 2);
    let client = Client::new(server.address);
    client.create("a").await;
    let first = Socket::open(&client, "a", "").await;
    let _second = Events::open(&client, "a", "", None).await;
    let third = client.request(Method::GET, "a/stream").header(ACCEPT, "text/event-stream");
    let rejected = Response::of(third).await;
    rejected.fails(503, "too_many_streams");
    assert_eq!(rejected.header("retry-after"), "1");
    drop(first);
    let reopened = async {
        loop {
            let request = client.request(Method::GET, "a/stream").header(ACCEPT, "text/event-stream");
            if request.send().await.unwrap().status() == 200 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, reopened).await.expect("a slot becomes free");
    server.join();
}

/// Runs the example from the documentation.
#[tokio::test]
async fn an_event_source_outlives_a_rejection() {
    let Some(mut page) = Browser::open().await else { return };
    let server = TestServer::start(|config| config.stream_max_connections = 1);
    let client = Client::new(server.address);
    client.create("a").await;
    let documentation = include_str!("../../docs/guides/follow.md");
    let (_, follow) = documentation.split_once("```js\n").unwrap();
    let (follow, _) = follow.split_once("```").unwrap();

    let taken = Events::open(&client, "a", "", None).await;
    page.go(&format!("http://{}/health/live", server.address)).await;
    page.until("document.body?.innerText.includes('ok')").await;
    let listen = "window.said = [];
        followByEventSource('/v1/conversations/a', () => '', (frame) => said.push(frame.seq ?? frame.type))";
    page.eval(&format!("{follow}; {listen}; true")).await;
    let rejected = async |page: &mut Browser| {
        while !page.complaints.iter().any(|complaint| complaint.contains("503")) {
            page.eval("true").await;
        }
    };
    timeout(PATIENCE, rejected(&mut page)).await.expect("it is rejected first");
    drop(taken);
    client.say("a", "1", 1).await;
    page.until("said.includes(1)").await;
    client.request(Method::DELETE, "a").send().await.unwrap();
    page.until("said.at(-1) === 'tombstoned'").await;
}

#[tokio::test]
async fn a_shutdown_closes_streams_with_their_cursor() {
    let mut server = TestServer::start(|_| {});
    let client = Client::new(server.address);
    client.create("a").await;
    client.say("a", "x", 1).await;
    let mut socket = Socket::open(&client, "a", "?cursor=0").await;
    assert_eq!(socket.next().await.unwrap()["seq"], 1);
    let mut events = Events::open(&client, "a", "?cursor=1", None).await;
    let poll = tokio::spawn({
        let client = client.clone();
        async move { client.get("a/events?cursor=1&wait=60").await }
    });
    let served = async {
        while !Response::of(client.raw(Method::GET, "/metrics")).await.text.contains("\nfastpaca_streams 3\n")
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, served).await.expect("the poll is served");
    server.stop();
    let close = socket.next().await.unwrap_err().expect("a close frame");
    assert_eq!((u16::from(close.code), close.reason.as_str()), (1001, "cursor=1"));
    assert_eq!(events.next().await, None);
    assert_eq!(client.seqs(&poll.await.unwrap().expect(200).json), [0_u64; 0]);
    tokio::task::spawn_blocking(|| server.join()).await.unwrap();
}

#[tokio::test]
async fn a_stuck_reader_blocks_no_other_client() {
    let client = Client::shared();
    let id = fresh("stuck");
    client.create(&id).await;
    let stuck = Socket::open(&client, &id, "?cursor=0").await;
    let mut reading = Socket::open(&client, &id, "?cursor=0").await;
    let text = "x".repeat(500_000);
    for seq in 1..=40_u64 {
        client.say(&id, &text, 1).await;
        let frame = reading.next_change().await;
        assert_eq!(frame["seq"], seq);
    }
    // A reader that begins late still gets every event.
    let mut late = stuck;
    for seq in 1..=40_u64 {
        assert_eq!(late.next_change().await["seq"], seq);
    }
}

#[tokio::test]
async fn an_upgrade_needs_a_key() {
    let server = TestServer::start(|config| config.api_keys = vec![fastpaca::config::Secret::new("k")]);
    let url = |address: SocketAddr| format!("ws://{address}/v1/conversations/a/stream");
    Client::new(server.address).with_key("k").create("a").await;
    let Err(Error::Http(rejection)) = connect_async(url(server.address)).await else { panic!("upgraded") };
    assert_eq!(rejection.status(), 401);
    assert_eq!(rejection.headers()["www-authenticate"], "Bearer");
    let mut request = url(server.address).into_client_request().unwrap();
    request.headers_mut().insert("authorization", "Bearer k".parse().unwrap());
    assert!(connect_async(request).await.is_ok());
}

/// An event that was accepted under a larger limit is delivered under a smaller one.
#[tokio::test]
async fn an_event_above_the_current_limit_is_delivered() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::in_dir(dir.path()).with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4");
    let text = "x".repeat(900_000);
    let mut server = node.start().unwrap();
    let client = Client::new(server.address());
    client.create("a").await;
    client.say("a", &text, 1).await;
    server.stop();
    let server = node.with_env("FASTPACA_BODY_MAX_BYTES", "64KiB").start().unwrap();
    let client = Client::new(server.address());
    client.post("a", json!({"event": {"role": "user", "content": text}})).await.fails(413, "too_large");
    let mut socket = Socket::open(&client, "a", "?cursor=0").await;
    let frame = socket.next_change().await;
    assert_eq!(frame["event"]["parts"][0]["text"], text);
}

#[tokio::test]
async fn an_unknown_websocket_version_is_told_the_supported_one() {
    let client = Client::shared();
    let id = fresh("version");
    client.create(&id).await;
    let handshake = client
        .request(Method::GET, &format!("{id}/stream"))
        .header("connection", "upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==")
        .header("sec-websocket-version", "8");
    let rejected = support::client::Response::of(handshake).await;
    assert_eq!(rejected.fails(400, "invalid_request"), "Sec-WebSocket-Version must be 13");
    assert_eq!(rejected.header("sec-websocket-version"), "13");
}

#[tokio::test]
async fn server_sent_events_have_no_character_that_python_takes_for_a_line_break() {
    let client = Client::shared();
    let id = fresh("separators");
    let text = "a\u{85}b\u{2028}c\u{2029}d";
    client.post(&id, json!({"create": {}, "event": {"role": "user", "content": text}})).await.expect(201);
    let mut events = Events::open(&client, &id, "?cursor=0", None).await;
    let mut received = String::new();
    while !received.contains("\"parts\"") {
        received += str::from_utf8(&events.response.chunk().await.unwrap().unwrap()).unwrap();
    }
    assert!(received.contains(r"a\u0085b\u2028c\u2029d"), "{received}");
}
