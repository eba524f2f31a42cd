//! What a chat page needs: the messages that still stand, and edits in one step.

use reqwest::Method;
use reqwest::header::ACCEPT;
use serde_json::{Value, json};

use crate::harness::{Client, fresh};
use crate::streams::Socket;

fn message(id: &str, text: &str) -> Value {
    support::messages::ui(id, "assistant", text)
}

async fn page(client: &Client, id: &str, query: &str) -> Value {
    client.get(&format!("{}?{query}", client.log(id))).await.expect(200).json
}

async fn standing(client: &Client, id: &str) -> Vec<u64> {
    client.seqs(&page(client, id, "include_taken_back=false").await)
}

/// Events 1 to 9, of which 2, 3, 6 and 9 are rewound. A summary covers the first four.
async fn rewound_chat(client: &Client) -> String {
    let id = fresh("transcript");
    client.create(&id).await;
    for to_seq in [1, 5, 8] {
        client.say_all(&id, ["a", "b", "c"].map(String::from)).await;
        client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": to_seq})).await.expect(200);
    }
    let summary = json!({"to_seq": 4, "replacement": [{"role": "user", "content": "so far"}]});
    client.send(Method::POST, &format!("{id}/compact"), summary).await.expect(200);
    id
}

#[tokio::test]
async fn rewound_events_are_marked_and_can_be_left_out() {
    let client = Client::shared();
    let id = rewound_chat(&client).await;
    for query in ["", "format=openai-chat"] {
        let all = page(&client, &id, query).await;
        let marked = client.entries(&all).iter().filter(|event| event["taken_back"] == true);
        assert_eq!(marked.map(|event| event["seq"].as_u64().unwrap()).collect::<Vec<_>>(), [2, 3, 6, 9]);
    }
    for (query, seqs, has_more) in [
        ("limit=2", vec![1, 4], true),
        ("limit=3&cursor=4", vec![5, 7, 8], false),
        ("limit=3&order=desc", vec![8, 7, 5], true),
        ("limit=1&order=desc&cursor=4&from_seq=2", vec![], false),
        ("from_seq=-3", vec![5, 7, 8], false),
    ] {
        let page = page(&client, &id, &format!("include_taken_back=false&{query}")).await;
        assert_eq!((client.seqs(&page), &page["has_more"]), (seqs, &json!(has_more)), "{query}");
    }
    for (offset, seqs, next) in [(0, vec![5, 7, 8], json!(3)), (3, vec![1, 4], Value::Null)] {
        let tail = format!("{id}/tail?include_taken_back=false&limit=3&offset={offset}");
        let tail = client.get(&tail).await.expect(200).json;
        assert_eq!((client.seqs(&tail), &tail["next_offset"]), (seqs, &next));
    }
    let lines = format!("{}?include_taken_back=false&from_seq=-4&order=desc", client.log(&id));
    let lines = client.request(Method::GET, &lines).header(ACCEPT, "application/x-ndjson").send().await;
    let lines = lines.unwrap().text().await.unwrap();
    let seq = |line| serde_json::from_str::<Value>(line).unwrap()["seq"].as_u64().unwrap();
    assert_eq!(lines.lines().map(seq).collect::<Vec<_>>(), [8, 7, 5, 4]);

    // The server sets this flag, so a copy of the event does not have it.
    let second = client.get(&format!("{}/2", client.log(&id))).await.expect(200).json;
    assert_eq!(second["taken_back"], true);
    client.post(&id, json!({"event": second})).await.expect(201);
    let copy = client.get(&format!("{}/10", client.log(&id))).await.expect(200).json;
    assert_eq!(copy.get("taken_back"), None);
}

#[tokio::test]
async fn a_rewind_with_a_key_is_made_once() {
    let client = Client::shared();
    let id = rewound_chat(&client).await;
    let rewind = async |body: &Value| client.send(Method::POST, &format!("{id}/rewind"), body.clone()).await;
    let undo = json!({"to_seq": -3, "idempotency_key": "undo", "if_version": 13});
    let nothing = json!({"to_seq": 9, "idempotency_key": "nothing"});
    let first = [rewind(&undo).await.expect(200).json, rewind(&nothing).await.expect(200).json];
    assert_eq!(client.seqs(&first[0]), [5, 7, 8]);
    client.say(&id, "later", 1).await;
    assert_eq!([rewind(&undo).await.expect(200).json, rewind(&nothing).await.expect(200).json], first);
    assert_eq!(standing(&client, &id).await, [1, 4, 10]);
    rewind(&json!({"to_seq": -1, "idempotency_key": "undo"})).await.fails(409, "idempotency_conflict");
}

#[tokio::test]
async fn an_append_rewinds_first_or_does_nothing() {
    let client = Client::shared();
    let id = fresh("edited");
    client.create(&id).await;
    client.say_all(&id, ["question", "reply"].map(String::from)).await;
    let mut socket = Socket::open(&client, &id, "?cursor=2").await;
    let edit = |more: Value| {
        let mut body = json!({"event": message("a", "another"), "rewind_to": 1, "idempotency_key": "k"});
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        client.post(&id, body)
    };
    edit(json!({"rewind_to": 3})).await.fails(400, "invalid_range");
    edit(json!({"rewind_to": 3, "if_version": 1})).await.fails(409, "conflict");
    edit(json!({"rewind_to": "1"})).await.fails(400, "invalid_request");
    assert_eq!(standing(&client, &id).await, [1, 2]);

    let edited = edit(json!({})).await.expect(201).json;
    assert_eq!((&edited["seq"], &edited["version"]), (&json!(3), &json!(4)));
    let rewind = json!({"type": "rewind", "version": 3, "range": {"from_seq": 2, "to_seq": 2}});
    assert_eq!(socket.next().await.unwrap(), rewind);
    assert_eq!(socket.next().await.unwrap()["seq"], 3);
    client.say(&id, "later", 1).await;
    assert_eq!(edit(json!({})).await.expect(200).json["version"], 4);
    edit(json!({"rewind_to": 0})).await.fails(409, "idempotency_conflict");
    assert_eq!(standing(&client, &id).await, [1, 3, 4]);
}

#[tokio::test]
async fn replace_is_rejected_with_its_successor() {
    let client = Client::shared();
    let id = fresh("replaced");
    client.create(&id).await;
    let save = |text: &str, replace: bool| {
        client.post(&id, json!({"event": message("a", text), "format": "ai-sdk", "replace": replace}))
    };
    save("first", false).await.expect(201);
    assert!(save("second", true).await.fails(400, "invalid_request").contains("/sync"));
    assert_eq!(standing(&client, &id).await, [1]);
}
