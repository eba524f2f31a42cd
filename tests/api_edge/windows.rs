//! Windows and compaction in the HTTP API. The unit tests of the policies test what a window keeps.

use reqwest::Method;
use serde_json::{Value, json};
use support::messages::{calling, tool_call, tool_result, user};

use crate::harness::{Client, TestServer, fresh};

async fn window(client: &Client, id: &str, query: &str) -> Value {
    client.get(&format!("{id}/window{query}")).await.expect(200).json
}

#[tokio::test]
async fn a_window_is_what_fits_the_budget() {
    let client = Client::shared();
    let id = fresh("window");
    client.put(&id, json!({"token_budget": 100})).await.expect(201);
    let empty = window(&client, &id, "").await;
    let expected = json!({"version": 0, "messages": [], "used_tokens": 0, "needs_compaction": false,
                              "compaction_due": false, "segments": [], "receipt": "00000001.1.0"});
    assert_eq!(empty, expected);
    for n in 1..=4 {
        client.say(&id, &format!("message {n}"), 20).await;
    }
    let all = window(&client, &id, "").await;
    assert_eq!(
        (&all["used_tokens"], &all["needs_compaction"], &all["version"]),
        (&json!(80), &json!(true), &json!(4))
    );
    assert_eq!(all["segments"], json!([{"type": "live", "from_seq": 1, "to_seq": 4}]));
    let message = &all["messages"][3];
    assert_eq!(
        (&message["seq"], &message["role"], &message["token_count"]),
        (&json!(4), &json!("user"), &json!(20))
    );
    assert_eq!(message["parts"], json!([{"type": "text", "text": "message 4"}]));
    assert!(message["inserted_at"].is_string() && message.get("to_seq").is_none());
    assert!(all.get("left_out").is_none());
    let narrow = window(&client, &id, "?budget_tokens=50&explain=true").await;
    assert_eq!((&narrow["used_tokens"], &narrow["needs_compaction"]), (&json!(40), &json!(true)));
    assert_eq!(
        (&narrow["left_out"][0]["from_seq"], &narrow["left_out"][0]["to_seq"]),
        (&json!(1), &json!(2))
    );
    assert!(narrow["left_out"][0]["reason"].is_string());
    let past = window(&client, &id, "?at_version=2").await;
    assert_eq!((&past["version"], &past["used_tokens"]), (&json!(2), &json!(40)));
}

#[tokio::test]
async fn the_parameters_of_a_window_are_checked() {
    let client = Client::shared();
    let id = fresh("asked");
    client.create(&id).await;
    client.say(&id, "a", 1).await;
    let path = format!("{id}/window");
    for (query, name) in [
        ("budget_tokens=-1", "budget_tokens"),
        ("budget_tokens=many", "budget_tokens"),
        ("at_version=x", "at_version"),
        ("if_version=x", "if_version"),
        ("explain=yes", "explain"),
        ("consistency=x", "consistency"),
        ("at_version=2", "version 2 lies in the future (current 1)"),
    ] {
        let message = client.get(&format!("{path}?{query}")).await.fails(400, "invalid_request");
        assert!(message.starts_with(name), "{query}: {message}");
    }
    client.get(&format!("{path}?if_version=1")).await.expect(200);
    let rejected = client.get(&format!("{path}?if_version=0")).await;
    rejected.fails(409, "conflict");
    assert_eq!(rejected.json["current_version"], 1);
    client.get("nowhere/window").await.fails(404, "not_found");
}

#[tokio::test]
async fn compaction_replaces_a_range() {
    let client = Client::shared();
    let id = fresh("compacted");
    let path = format!("{id}/compact");
    client.create(&id).await;
    client.say_all(&id, (1..=10).map(|n| n.to_string())).await;
    let summary = json!([{"role": "system", "content": "what was said", "token_count": 3}]);
    let body = json!({"from_seq": 1, "to_seq": 6, "replacement": summary, "if_version": 10});
    let response = client.send(Method::POST, &path, body.clone()).await.expect(200).json;
    assert_eq!(response, json!({"version": 11}));
    client.send(Method::POST, &path, body).await.fails(409, "conflict");
    let compacted = window(&client, &id, "").await;
    assert_eq!(
        compacted["segments"],
        json!([{"type": "summary", "from_seq": 1, "to_seq": 6}, {"type": "live", "from_seq": 7, "to_seq": 10}])
    );
    let first = &compacted["messages"][0];
    assert_eq!((&first["seq"], &first["to_seq"], &first["role"]), (&json!(1), &json!(6), &json!("system")));
    assert_eq!(compacted["used_tokens"], 7);
    let cut = json!({"from_seq": 3, "to_seq": 8, "replacement": summary});
    let rejected = client.send(Method::POST, &path, cut).await;
    rejected.fails(400, "invalid_range");
    assert_eq!(rejected.json["covering"], json!({"from_seq": 1, "to_seq": 6}));
    let beyond = json!({"from_seq": 7, "to_seq": 99, "replacement": summary});
    client.send(Method::POST, &path, beyond).await.fails(400, "invalid_range");
    let whole = client.send(Method::POST, &path, json!({"replacement": summary})).await.expect(200).json;
    assert_eq!(whole["version"], 12);
    assert_eq!(
        window(&client, &id, "").await["segments"],
        json!([{"type": "summary", "from_seq": 1, "to_seq": 10}])
    );
    let log = client.get(&client.log(&id)).await.expect(200).json;
    assert_eq!(client.seqs(&log).len(), 10, "the log stays as it is");
    client
        .send(Method::POST, "nowhere/compact", json!({"replacement": summary}))
        .await
        .fails(404, "not_found");
    let wrong =
        client.send(Method::POST, &path, json!({"replacement": {}})).await.fails(400, "invalid_request");
    assert!(wrong.starts_with("replacement"));
}

#[tokio::test]
async fn tool_results_can_be_stripped() {
    let client = Client::shared();
    let id = fresh("stripped");
    client.put(&id, json!({"policy": {"strategy": "strip_tool_results"}})).await.expect(201);
    let call = json!({"role": "assistant", "parts": [
        {"type": "text", "text": "Checking"}, {"type": "tool_call", "id": "c1", "name": "lookup", "payload": {}}]});
    let result = json!({"role": "tool", "parts": [{"type": "tool_result", "tool_call_id": "c1", "payload": {"left": 3}}]});
    client.post(&id, json!({"events": [call, result]})).await.expect(201);
    let unread = window(&client, &id, "").await;
    assert_eq!(
        unread["messages"][1]["parts"][0]["payload"],
        json!({"left": 3}),
        "the model has not read it yet"
    );
    client.post(&id, json!({"event": {"role": "assistant", "content": "3 are left."}})).await.expect(201);
    let stripped = window(&client, &id, "").await;
    assert_eq!(stripped["messages"].as_array().unwrap().len(), 2);
    let parts = &stripped["messages"][0]["parts"];
    assert_eq!(parts[0], json!({"type": "text", "text": "Checking"}));
    assert_eq!(parts[1], json!({"type": "text", "text": "[tool call: lookup]"}));
}

/// The unit tests of `formats` test each provider's rules. This tests the HTTP request.
#[tokio::test]
async fn a_window_becomes_the_next_request_or_says_why_not() {
    let client = Client::shared();
    let id = fresh("request");
    let path = format!("{id}/window?format=openai-chat");
    client.put(&id, json!({"token_budget": 60})).await.expect(201);
    client.get(&path).await.fails(409, "nothing_to_answer");
    let user_message = json!({"role": "user", "content": "Is bolt M8 in stock?", "name": "ada"});
    let call = tool_call("call_1", "stock", "{}");
    let call = json!({"role": "assistant", "content": null, "tool_calls": [call]});
    client.post(&id, json!({"events": [user_message.clone(), call.clone()]})).await.expect(201);
    let waits = client.get(&path).await;
    waits.fails(409, "awaiting_results");
    assert_eq!(waits.json["tool_call_ids"], json!(["call_1"]));
    let result = tool_result("call_1", "41 pieces");
    client.post(&id, json!({"events": [result.clone()]})).await.expect(201);
    let response = client.get(&path).await.expect(200).json;
    assert_eq!(response["request"], json!({"messages": [user_message, call, result]}), "as they were sent");
    assert_eq!((&response["cut_seq"], &response["cut_version"]), (&json!(1), &json!(0)));
    let explained = client.get(&format!("{path}&explain=true")).await.expect(200).json;
    assert_eq!((&explained["notes"], &explained["left_out"]), (&json!([]), &json!([])));
    client.say(&id, "far too long", 61).await;
    let over = client.get(&path).await;
    over.fails(409, "over_budget");
    assert_eq!(
        (&over.json["seq"], &over.json["token_count"], &over.json["budget_tokens"]),
        (&json!(4), &json!(61), &json!(60))
    );
    let incomplete = window(&client, &id, "").await;
    assert_eq!(incomplete["over_budget"], json!({"seq": 4, "token_count": 61}));
    assert_eq!(incomplete["left_out"], window(&client, &id, "?explain=true").await["left_out"]);
    let unknown = client.get(&format!("{id}/window?format=palm")).await;
    assert!(unknown.fails(400, "invalid_request").contains("openai-chat"));
}

#[tokio::test]
async fn a_compaction_leaves_the_system_message_in_force() {
    let client = Client::shared();
    let id = fresh("system");
    client.create(&id).await;
    let system = json!({"role": "system", "content": "Never quote prices."});
    client.post(&id, json!({"events": [system]})).await.expect(201);
    client.say_all(&id, (1..=4).map(|n| n.to_string())).await;
    let compact = |system: &str| json!({"to_seq": 3, "system": system, "replacement": [{"role": "system", "content": "so far"}]});
    let path = format!("{id}/compact");
    client.send(Method::POST, &path, compact("keep")).await.expect(200);
    let segments = window(&client, &id, "").await["segments"].clone();
    assert_eq!(segments[0], json!({"type": "live", "from_seq": 1, "to_seq": 1}));
    assert_eq!(segments[1], json!({"type": "summary", "from_seq": 2, "to_seq": 3}));
    client.send(Method::POST, &path, compact("replace")).await.expect(200);
    let segments = window(&client, &id, "").await["segments"].clone();
    assert_eq!(segments[0], json!({"type": "summary", "from_seq": 1, "to_seq": 3}));
    client.send(Method::POST, &path, compact("keep")).await.expect(200);
    assert_eq!(window(&client, &id, "").await["segments"], segments, "what was replaced stays replaced");
    client.send(Method::POST, &path, compact("drop")).await.fails(400, "invalid_request");
}

#[tokio::test]
async fn a_window_that_is_too_large_is_rejected_with_a_way_out() {
    let server = TestServer::start(|config| config.batch_body_max_bytes = 1 << 20);
    let client = Client::new(server.address);
    let id = fresh("large");
    client.put(&id, json!({"policy": {"strategy": "manual"}})).await.expect(201);
    for _ in 0..11 {
        client.say(&id, &"x".repeat(1_000_000), 1).await;
    }
    let path = format!("{id}/window");
    let rejected = client.get(&path).await;
    let message = rejected.fails(413, "too_large");
    assert!(message.starts_with("The window "), "{message}");
    assert!(message.contains("budget_tokens") && message.contains("limit"), "{message}");
    assert_eq!(rejected.json["limit_bytes"], 10 << 20);
    let fits = window(&client, &id, "?budget_tokens=10").await;
    assert_eq!(fits["messages"].as_array().unwrap().len(), 10);
}

#[tokio::test]
async fn a_request_has_refusals_and_late_results_of_the_providers_tools() {
    let client = Client::shared();
    let id = fresh("late");
    client.create(&id).await;
    let said = |role, content| json!({"role": role, "content": content});
    let search = json!({"type": "server_tool_use", "id": "s", "name": "web_search", "input": {}});
    let found = json!({"type": "web_search_tool_result", "tool_use_id": "s", "content": []});
    let mut sent = [
        said("user", json!("Well?")),
        said("assistant", json!([search, {"type": "tool_use", "id": "a", "name": "see", "input": {}}])),
        said("user", json!([{"type": "tool_result", "tool_use_id": "a", "content": "41"}])),
        said("assistant", json!([found, {"type": "text", "text": "41."}])),
        said("user", json!("More?")),
        json!({"role": "assistant", "content": null, "refusal": "No."}),
        said("user", json!("Why?")),
    ];
    client.post(&id, json!({"events": sent})).await.expect(201);
    sent[5] = said("assistant", json!("No."));
    assert_eq!(window(&client, &id, "?format=anthropic").await["request"]["messages"], json!(sent));
}

#[tokio::test]
async fn a_window_without_a_format_keeps_an_interrupted_call_on_request() {
    let (client, id) = (Client::shared(), fresh("interrupted"));
    let events = [user("Book it."), calling("c1", "book"), user("Wait.")];
    client.post(&id, json!({"create": {"policy": "auto"}, "events": events})).await.expect(201);
    for keeps in [false, true, false] {
        let window = client.get(&format!("{id}/window?keep_interrupted={keeps}")).await.expect(200).json;
        assert_eq!(window["messages"].as_array().unwrap().len(), 2 + usize::from(keeps), "{window}");
    }
}
