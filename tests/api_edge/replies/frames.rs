//! Replies on the conversation's stream.

use futures_util::StreamExt;
use reqwest::Method;
use serde_json::{Value, json};
use tokio_tungstenite::connect_async;

use super::{Events, Reply, delta};

impl Reply {
    async fn frames(&self, query: &str) -> Events {
        Events::open(self.client.request(Method::GET, &format!("{}/stream?{query}", self.id))).await
    }
}

impl Events {
    /// The next frame that is not about the window.
    async fn frame(&mut self) -> Value {
        loop {
            let frame = self.next().await.unwrap();
            if frame["type"] != "window" {
                return frame;
            }
        }
    }
}

#[tokio::test]
async fn a_stream_catches_up_and_then_has_the_open_reply_from_its_beginning() {
    let reply = Reply::fresh("openai-chat").await;
    let chunks = json!([delta("Hi", None), delta("", Some("stop"))]);
    reply.write(0, chunks.clone()).await.expect(200);
    let mut released = reply.frames("").await;
    let mut streams = Vec::new();
    for (query, format, chunks) in [("", "openai-chat", chunks), ("&as=text", "text", json!(["Hi", null]))] {
        let mut stream = reply.frames(&format!("cursor=0&replies=true{query}")).await;
        assert_eq!(stream.frame().await["seq"], 1);
        let open = json!([{"id": "r", "format": format}]);
        assert_eq!(stream.frame().await, json!({"type": "replies", "version": 1, "open": open}));
        let expected = json!({"type": "chunks", "version": 1, "reply": "r", "from": 0, "chunks": chunks});
        assert_eq!(stream.frame().await, expected);
        streams.push(stream);
    }
    reply.end(json!({})).await.expect(200);
    for mut stream in streams {
        let ended =
            json!({"type": "reply_ended", "version": 1, "reply": "r", "status": "completed", "seqs": [2]});
        assert_eq!(stream.frame().await, ended);
        assert_eq!(stream.frame().await["seq"], 2);
    }
    assert_eq!(released.frame().await["seq"], 2);
}

#[tokio::test]
async fn replies_side_by_side_each_end_before_their_event() {
    let first = Reply::fresh("text").await;
    let client = &first.client;
    let path = format!("{}/replies/other", first.id);
    let begun = client.put(&path, json!({"format": "text", "if_replying": "proceed"})).await.expect(201).json;
    let mut stream = first.frames("replies=true").await;
    assert_eq!(stream.frame().await["type"], "replies");
    first.write(0, json!(["one"])).await.expect(200);
    first.end(json!({})).await.expect(200);
    let chunks = format!("{path}/chunks?from=0&writer={}", begun["writer"].as_str().unwrap());
    client.send(Method::POST, &chunks, json!({"chunks": ["two"]})).await.expect(200);
    client.send(Method::POST, &format!("{path}/stop"), json!({})).await.expect(200);
    let mut story = Vec::new();
    while story.len() < 4 {
        let frame = stream.frame().await;
        story.extend(frame.get("seqs").or(frame.get("seq")).cloned());
    }
    assert_eq!(Value::from(story), json!([[2], 2, [3], 3]));
}

/// Whatever the stream's pace, each turn reads: user message, announcement, all chunks, end, message.
#[tokio::test]
async fn quick_turns_keep_their_order_on_a_websocket() {
    const TURNS: u64 = 8;
    let first = Reply::fresh("text").await;
    first.stop().await.expect(200);
    let url = format!("ws://{}/v1/conversations/{}/stream?replies=true", first.client.address, first.id);
    let frames = connect_async(url).await.unwrap().0;
    let mut frames =
        frames.map(|message| serde_json::from_slice::<Value>(&message.unwrap().into_data()).unwrap());
    assert_eq!(frames.next().await.unwrap(), json!({"type": "replies", "version": 1, "open": []}));
    for turn in 0..TURNS {
        first.client.say(&first.id, "Again", 1).await;
        let reply = first.next(&format!("r{turn}"), json!({"format": "text"})).await;
        reply.write(0, json!(["a", "b"])).await.expect(200);
        reply.end(json!({})).await.expect(200);
    }
    let mut story = String::new();
    let mut version = 1;
    while version < 1 + 2 * TURNS {
        let frame = frames.next().await.unwrap();
        match frame["type"].as_str().unwrap() {
            "event" => version += 1,
            "window" => continue,
            _ => {}
        }
        assert_eq!(frame["version"], version, "{frame}");
        story += &match frame["type"].as_str().unwrap() {
            "event" => format!("{} ", frame["event"]["role"].as_str().unwrap()),
            "chunks" => format!("{} ", frame["chunks"]),
            other => format!("{other} "),
        };
    }
    assert_eq!(story, r#"user replies ["a","b"] reply_ended assistant "#.repeat(TURNS as usize));
}
