//! What makes a turn cheap for a client: windows without what it has, and the status of its reply.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{Client, fresh};

/// A client that keeps its last list.
struct Reader {
    query: &'static str,
    /// Where the response has the list.
    pointer: &'static str,
    token: String,
    list: Vec<Value>,
}

impl Reader {
    /// Checks that the delta gives the whole window, and returns how many messages it has sent.
    async fn read(&mut self, client: &Client, id: &str) -> usize {
        let path = format!("{id}/window?{}", self.query);
        let mut window = client.get(&format!("{path}&delta={}", self.token)).await.expect(200).json;
        let token = window.as_object_mut().unwrap().remove("next_delta").unwrap();
        self.token = token.as_str().unwrap().to_owned();
        let entries = window.pointer_mut(self.pointer).unwrap().as_array_mut().unwrap();
        let sent = entries.iter().filter(|entry| entry.is_object()).count();
        let expand = |entry: &Value| match serde_json::from_value::<[usize; 2]>(entry.clone()) {
            Ok([from, count]) => self.list[from..from + count].to_vec(),
            Err(_) => vec![entry.clone()],
        };
        *entries = entries.iter().flat_map(expand).collect();
        self.list = entries.clone();
        assert_eq!(window, client.get(&path).await.expect(200).json, "{}", self.query);
        sent
    }
}

/// Most texts recur, and in a request nothing else tells such messages apart.
async fn add_turns(client: &Client, id: &str, turns: std::ops::Range<u32>) {
    let turn = |n: u32| {
        let reply = format!("{} [0], \"{}\"", n.count_ones(), "é".repeat(200));
        [
            json!({"role": "assistant", "content": reply}),
            json!({"role": "user", "content": format!("{}", n % 7)}),
        ]
    };
    client.post(id, json!({"events": turns.flat_map(turn).collect::<Vec<_>>()})).await.expect(201);
}

#[tokio::test]
async fn a_delta_has_what_is_new_and_gives_the_whole_window() {
    let client = Client::shared();
    for (query, pointer) in [
        ("recall=false", "/messages"),
        ("format=anthropic&cache_ttl=5m", "/request/messages"),
        ("format=openai-responses", "/request/input"),
        ("format=gemini", "/request/contents"),
        ("format=ai-sdk", "/request/messages"),
    ] {
        let id = fresh("delta");
        client
            .put(&id, json!({"policy": {"strategy": "last_n", "config": {"limit": 200}}}))
            .await
            .expect(201);
        let mut reader = Reader { query, pointer, token: "start".into(), list: Vec::new() };
        add_turns(&client, &id, 0..96).await;
        assert!(reader.read(&client, &id).await >= 190);
        assert_eq!(reader.read(&client, &id).await, 0);
        // The window fills up, and then slides.
        for turn in 96..106 {
            add_turns(&client, &id, turn..turn + 1).await;
            let sent = reader.read(&client, &id).await;
            assert!((1..=12).contains(&sent), "{query} sent {sent} messages in turn {turn}");
        }
        client
            .request(Method::DELETE, &format!("{id}/events/100"))
            .send()
            .await
            .unwrap()
            .error_for_status()
            .unwrap();
        reader.read(&client, &id).await;
        client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": -20})).await.expect(200);
        assert!(reader.read(&client, &id).await < 100);
    }
}

#[tokio::test]
async fn a_delta_token_is_checked() {
    let client = Client::shared();
    let id = fresh("delta-token");
    client.create(&id).await;
    let mut reader =
        Reader { query: "recall=false", pointer: "/messages", token: "start".into(), list: Vec::new() };
    assert_eq!([reader.read(&client, &id).await, reader.read(&client, &id).await], [0, 0]);
    for token in ["", "7", "7.AAAA", "-1.", "99999999999."] {
        client.get(&format!("{id}/window?delta={token}")).await.expect(400);
    }
}

#[tokio::test]
async fn a_response_tells_whether_a_reply_is_open() {
    let client = Client::shared();
    let id = fresh("reply-status");
    client.create(&id).await;
    let status = async |reply: &str| {
        let read = client.request(Method::GET, &format!("{id}/window")).header("fastpaca-reply", reply);
        read.send().await.unwrap().headers()["fastpaca-reply-status"].to_str().unwrap().to_owned()
    };
    client.put(&format!("{id}/replies/r1"), json!({"format": "text"})).await.expect(201);
    assert_eq!([status("r1").await, status("r2").await], ["open", "ended"]);
    client.send(Method::POST, &format!("{id}/replies/r1/stop"), json!({})).await.expect(200);
    assert_eq!(status("r1").await, "ended");
}
