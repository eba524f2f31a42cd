//! A guest continues a shared chat in a copy.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::text_of;

use crate::harness::{Client, fresh};

#[tokio::test]
async fn the_copy_has_only_what_the_link_shows() {
    let client = Client::shared();
    let owner = fresh("owner");
    let thinking = json!({"type": "thinking", "thinking": "thought", "signature": "s"});
    let events = json!([
        {"role": "system", "content": "instructions"},
        {"role": "user", "content": "secret version"},
    ]);
    client.post(&owner, json!({"create": {"metadata": {"user": "secret owner"}}, "events": events})).await;
    let events = json!([
        {"id": "q", "role": "user", "content": "question", "metadata": {"a": "secret patched away"}},
        {"role": "assistant", "content": [thinking, {"type": "text", "text": "reply"}]},
    ]);
    client.post(&owner, json!({"rewind_to": 1, "events": events, "format": "anthropic"})).await.expect(201);
    client.send(Method::PATCH, &format!("{owner}/events/3/metadata"), json!({"a": "secret patch"})).await;
    let mut shared = client.get(&format!("{owner}/fingerprint")).await.expect(200).json;
    shared["id"] = json!(owner);
    client.say(&owner, "secret later", 1).await;

    for (see, shown) in
        [(Value::Null, [false, false]), (json!("messages"), [true, false]), (json!("all"), [true, true])]
    {
        let guest = fresh("guest");
        shared["see"] = see;
        let body = json!({"fork_of": shared, "metadata": {"user": "guest"}});
        let created = client.put(&guest, body.clone()).await.expect(201).json;
        assert_eq!(created["metadata"], json!({"user": "guest"}));
        assert_eq!(client.put(&guest, body).await.expect(200).json, created, "a retry");

        let log = client.get(&format!("{guest}/events")).await;
        assert!(!log.text.contains("secret"), "{}", log.text);
        assert_eq!(["thought", "instructions"].map(|text| log.text.contains(text)), shown, "{}", log.text);
        let copy = client.get(&format!("{guest}/events/q")).await;
        let original = client.get(&format!("{owner}/events/q")).await;
        assert_eq!(
            (text_of(&copy.json), &copy.json["created_at"]),
            ("question", &original.json["inserted_at"])
        );

        client.say(&guest, "go on", 1).await;
        let request =
            client.get(&format!("{guest}/window?format=anthropic&model=claude-opus-5-5")).await.expect(200);
        assert!(request.text.contains("reply") && !request.text.contains("thought"), "{}", request.text);
    }

    let with = |name: &str, value: Value| {
        let mut changed = shared.clone();
        changed[name] = value;
        json!({"fork_of": changed})
    };
    assert_eq!(client.put(&owner, with("see", Value::Null)).await.status, 409);
    let guest = fresh("guest");
    client.put(&guest, with("at_seq", json!(4))).await.fails(400, "invalid_request");
    client.put(&guest, with("fingerprint", json!("0000000000000001"))).await.fails(404, "not_found");
    client.send(Method::DELETE, &owner, json!({})).await.expect(204);
    client.put(&guest, with("see", Value::Null)).await.fails(404, "not_found");
}
