//! The entries of a graph's checkpoints. The Python package's tests run real graphs over them.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;

use crate::harness::{Client, fresh};

const STEP: &str = "0000000000000001";
const VALUE: &str = "0000000000000002";
const COPY: &str = "0000000000000003";

async fn write(client: &Client, id: &str, body: Value) -> Response {
    client.send(Method::POST, &format!("{id}/checkpoints"), body).await
}

async fn read(client: &Client, id: &str, query: &str) -> Value {
    client.get(&format!("{id}/checkpoints?{query}")).await.expect(200).json
}

fn after(response: &Value) -> String {
    format!("cursor={}", response["cursor"].as_str().unwrap())
}

/// Creates a conversation with three entries. Returns its ID and the response.
async fn begun(client: &Client) -> (String, Value) {
    let id = fresh("graph");
    let add = json!([
        {"key": STEP, "data": "c3RlcA=="},
        {"key": VALUE, "data": "dmFsdWU=", "lazy": true},
        {"key": COPY, "data": "Y29weQ==", "copy_of": "m1"},
    ]);
    write(client, &id, json!({"add": add})).await.fails(404, "not_found");
    let written = write(client, &id, json!({"add": add, "create": {"expires_in_seconds": 600}})).await;
    (id, written.expect(200).json)
}

#[tokio::test]
async fn entries_follow_a_cursor_and_leave_the_conversation_as_it_is() {
    let client = Client::shared();
    let (id, first) = begun(&client).await;
    let mut before = client.get(&id).await.json;
    let entries =
        json!([{"key": STEP, "data": "c3RlcA=="}, {"key": VALUE}, {"key": COPY, "data": "Y29weQ=="}]);
    let all = json!({"reset": true, "entries": entries, "cursor": first["cursor"], "has_more": false});
    assert_eq!(read(&client, &id, "").await, all);
    let lazy = read(&client, &id, &format!("{}&keys={VALUE}", after(&first))).await;
    assert_eq!(
        (&lazy["reset"], &lazy["entries"]),
        (&json!(false), &json!([{"key": VALUE, "data": "dmFsdWU="}]))
    );

    // The second of two writers keeps its cursor, because it has not seen the first one's entry.
    let again = json!({"cursor": first["cursor"], "add": [{"key": STEP, "data": "bmV3"}]});
    assert_ne!(write(&client, &id, again.clone()).await.expect(200).json, first);
    assert_eq!(write(&client, &id, again).await.expect(200).json, first);
    let news = read(&client, &id, &after(&first)).await;
    assert_eq!(news["entries"], json!([{"key": STEP, "data": "bmV3"}]));

    write(&client, &id, json!({"cursor": first["cursor"], "remove": [VALUE]}))
        .await
        .fails(409, "stale_checkpoints");
    write(&client, &id, json!({"cursor": news["cursor"], "remove": [VALUE]})).await.expect(200);
    write(&client, &id, json!({"cursor": news["cursor"]})).await.fails(409, "stale_checkpoints");
    let pruned = read(&client, &id, &after(&news)).await;
    assert_eq!((&pruned["reset"], pruned["entries"].as_array().unwrap().len()), (&json!(true), 2));

    let mut now = client.get(&id).await.json;
    assert!(now["expires_at"].take().as_str() >= before["expires_at"].take().as_str());
    assert_eq!((&now, &now["version"]), (&before, &json!(0)));
}

#[tokio::test]
async fn a_redaction_removes_copies_and_neither_a_fork_nor_a_new_generation_has_entries() {
    let client = Client::shared();
    let (id, first) = begun(&client).await;
    let event = json!({"id": "m1", "role": "user", "parts": [{"type": "text", "text": "copy"}]});
    client.post(&id, json!({"event": event, "format": "ai-sdk"})).await.expect(201);
    let fork = fresh("fork");
    client.put(&fork, json!({"fork_of": {"id": id, "at_seq": 1}})).await.expect(201);
    assert_eq!(read(&client, &fork, "").await["entries"], json!([]));

    Response::of(client.request(Method::DELETE, &format!("{id}/events/1"))).await.expect(202);
    let page = read(&client, &id, &after(&first)).await;
    assert_eq!(page["entries"], json!([{"key": STEP, "data": "c3RlcA=="}, {"key": VALUE}]));

    let (id, _) = begun(&client).await;
    Response::of(client.request(Method::DELETE, &format!("{id}?erase=true"))).await.expect(202);
    write(&client, &id, json!({"create": {}})).await.fails(409, "erased");
    client.create(&id).await;
    assert_eq!(read(&client, &id, "").await["entries"], json!([]));
}

#[tokio::test]
async fn a_deleted_conversation_can_only_be_pruned_and_malformed_writes_are_rejected() {
    let client = Client::shared();
    let (id, first) = begun(&client).await;
    let entry = json!({"key": STEP, "data": "bmV3"});
    for body in [
        json!({"cursor": "7"}),
        json!({"remove": ["1"]}),
        json!({"add": [{"key": "000000000000000A", "data": "bmV3"}]}),
        json!({"add": [{"key": STEP, "data": ""}]}),
        json!({"add": [{"key": STEP, "data": "not base64"}]}),
        json!({"add": vec![&entry; 1_001]}),
    ] {
        write(&client, &id, body).await.fails(400, "invalid_request");
    }
    assert!(Response::of(client.request(Method::DELETE, &id)).await.is_success());
    write(&client, &id, json!({"cursor": first["cursor"], "add": [entry]})).await.fails(409, "tombstoned");
    write(&client, &id, json!({"cursor": first["cursor"], "remove": [STEP, VALUE, COPY]})).await.expect(200);
    assert_eq!(read(&client, &id, "").await["entries"], json!([]));
}
