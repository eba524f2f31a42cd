//! The stream of one reply.

use reqwest::Method;
use serde_json::json;
use support::client::Response;

use super::{Events, Reply, delta};
use crate::harness::{Client, TestServer};

#[tokio::test]
async fn a_reader_replays_follows_and_resumes() {
    let reply = Reply::fresh("openai-chat").await;
    let chunks = [delta("Two\nlines", None), delta("!", None), delta("", Some("stop"))];
    reply.write(0, json!(chunks[..1])).await.expect(200);
    let mut reader = Events::open(reply.stream("")).await;
    assert_eq!(reader.next().await.unwrap(), chunks[0]);
    reply.write(1, json!(chunks[1..])).await.expect(200);
    assert_eq!(reader.next().await.unwrap(), chunks[1]);
    reply.end(json!({})).await.expect(200);
    assert_eq!(reader.rest().await, [chunks[2].clone(), "[DONE]".into()]);

    let rest = format!("id: r:2\ndata: {}\n\ndata: [DONE]\n\n", chunks[2]);
    assert_eq!(Response::of(reply.stream("from=2")).await.text, rest);
    assert_eq!(Response::of(reply.stream("from=0").header("last-event-id", "r:1")).await.text, rest);
    let text = Response::of(reply.stream("as=text")).await.text;
    assert_eq!(text, "id: r:0\ndata: \"Two\\nlines\"\n\nid: r:1\ndata: \"!\"\n\nid: r:2\n\n");
    Response::of(reply.stream("as=text").header("last-event-id", "r:2")).await.expect(204);
    Response::of(reply.stream("").header("last-event-id", "2")).await.fails(400, "invalid_request");
}

#[tokio::test]
async fn current_is_what_a_reloaded_page_should_show() {
    let reply = Reply::fresh("ai-sdk").await;
    let current = |id: &str, query: &str| {
        reply.client.request(Method::GET, &format!("{id}/replies/current/stream?{query}"))
    };
    let start = json!({"type": "text-start", "id": "0"});
    reply.write(0, json!([start, {"type": "text-delta", "id": "0", "delta": "Hi"}])).await.expect(200);
    let reader = Events::open(current(&reply.id, "")).await;
    assert_eq!(reader.response.headers()["x-vercel-ai-ui-message-stream"], "v1");
    reply.stop().await.expect(200);
    let read = reader.rest().await;
    assert_eq!((&read[0], &read[2]["type"], &read[3]), (&start, &json!("abort"), &json!("[DONE]")));

    for (id, query) in [("absent", ""), (&reply.id, ""), (&reply.id, "after_version=2")] {
        Response::of(current(id, query)).await.expect(204);
    }
    assert_eq!(Events::open(current(&reply.id, "after_version=1")).await.rest().await, read);
    reply.next("newer", json!({"format": "text"})).await;
    let resumed = Events::open(current(&reply.id, "").header("last-event-id", "r:0")).await;
    assert_eq!(resumed.rest().await, read[1..]);
}

#[tokio::test]
async fn erasing_ends_readers_and_redacting_removes_chunks() {
    let reply = Reply::fresh("text").await;
    let delete =
        async |path: String| Response::of(reply.client.request(Method::DELETE, &path)).await.expect(202);
    reply.write(0, json!(["secret"])).await.expect(200);
    reply.end(json!({})).await.expect(200);
    delete(format!("{}/events/2", reply.id)).await;
    reply.get("/stream").await.fails(404, "not_found");

    let open = reply.next("open", json!({"format": "text"})).await;
    let reader = Events::open(open.stream("")).await;
    delete(format!("{}?erase=true", reply.id)).await;
    assert!(reader.rest().await.is_empty());
    open.write(0, json!(["late"])).await.fails(404, "not_found");
}

#[tokio::test]
async fn a_reader_that_takes_nothing_holds_up_nobody() {
    let reply = Reply::fresh("json").await;
    let stalled = Events::open(reply.stream("")).await;
    let mut reader = Events::open(reply.stream("")).await;
    // More than the buffers of the sockets take.
    let chunk = json!("x".repeat(1 << 20));
    for from in 0..12 {
        reply.write(from, json!([chunk])).await.expect(200);
        assert!(reader.next().await.unwrap() == chunk);
    }
    reply.end(json!({})).await.expect(200);
    assert_eq!((reader.rest().await.len(), stalled.rest().await.len()), (0, 12));
}

#[tokio::test]
async fn a_shutdown_breaks_a_stream_off_so_that_it_does_not_pass_for_complete() {
    let mut server = TestServer::start(|_| {});
    let reply = Reply::at(&Client::new(server.address), "text").await;
    let reader = Events::open(reply.stream("")).await;
    server.stop();
    assert!(reader.response.text().await.is_err());
}
