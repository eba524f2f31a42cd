//! What tokens see of replies.

use reqwest::Method;
use serde_json::{Value, json};

use super::{ROOT, client, token};
use crate::replies::{Events, Reply};

/// Checks what a token with this view gets in frames, where hidden chunks are `null`, and in the raw stream.
async fn check(reply: &Reply, see: &str, query: &str, format: &str, expected: Value) {
    let browser = client(token("writer", json!({"conversation": reply.id, "see": see})));
    let open =
        |rest: &str| Events::open(browser.request(Method::GET, &format!("{}/{rest}&{query}", reply.id)));
    let mut frames = open("stream?replies=true").await;
    assert_eq!(frames.next().await.unwrap()["open"][0]["format"], format, "{see}");
    assert_eq!(frames.next().await.unwrap()["chunks"], expected, "{see}");
    let mut raw = open("replies/current/stream?from=0").await;
    for chunk in expected.as_array().unwrap().iter().filter(|chunk| !chunk.is_null()) {
        assert_eq!(raw.next().await.as_ref(), Some(chunk), "{see}");
    }
}

#[tokio::test]
async fn tokens_get_the_chunks_of_their_view() {
    let backend = client(ROOT);
    let reply = Reply::at(&backend, "ai-sdk").await;
    let text = json!({"type": "text-delta", "id": "1", "delta": "Hi"});
    let chunks = json!([{"type": "reasoning-delta", "id": "0", "delta": "secret"}, text]);
    reply.write(0, chunks.clone()).await.expect(200);
    check(&reply, "text", "", "ai-sdk", json!([null, text])).await;
    check(&reply, "messages", "", "ai-sdk", chunks).await;
    check(&reply, "text", "as=text", "text", json!([null, "Hi"])).await;

    let reply = Reply::at(&backend, "openai-responses").await;
    let chunks = json!([
        {"type": "response.created", "response": {"instructions": "secret"}},
        {"type": "response.output_text.delta", "output_index": 0, "content_index": 0, "delta": "Hi"},
    ]);
    reply.write(0, chunks.clone()).await.expect(200);
    check(&reply, "messages", "", "text", json!([null, "Hi"])).await;
    check(&reply, "all", "", "openai-responses", chunks).await;

    let reply = Reply::at(&backend, "json").await;
    reply.write(0, json!(["secret"])).await.expect(200);
    check(&reply, "messages", "", "json", json!([null])).await;
    check(&reply, "messages", "as=text", "text", json!([null])).await;
}
