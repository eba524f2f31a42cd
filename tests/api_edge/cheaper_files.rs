//! Files that cost the model of a read less than the server estimated when they were appended.

use serde_json::{Value, json};
use support::client::Response;
use support::messages::user;

use crate::harness::{Client, fresh};

/// 1,515 tokens for each page with the node's estimator, 560 with Gemini 3, and 258 with Gemini 2.5.
fn pdf(pages: u32) -> Value {
    let file = json!({"type": "file", "mediaType": "application/pdf", "url": "https://example.com/a.pdf",
        "pages": pages});
    json!({"role": "user", "parts": [file, {"type": "text", "text": "Sum this up."}]})
}

async fn window(message: &Value, model: &str) -> Response {
    let (client, id) = (Client::shared(), fresh("pdf"));
    let create = json!({"policy": "auto", "token_budget": 100_000});
    client.post(&id, json!({"create": create, "event": message})).await.expect(201);
    client.get(&format!("{id}/window?format=gemini&model={model}")).await
}

#[tokio::test]
async fn a_file_counts_by_the_price_of_the_named_model() {
    let sent = window(&pdf(130), "gemini-3-pro-preview").await.expect(200).json;
    assert_eq!(sent["used_tokens"].as_u64().unwrap() / 560, 130);
    assert!(sent["request"].to_string().contains("a.pdf"), "{sent}");
    window(&pdf(130), "gpt-4o").await.fails(409, "over_budget");
}

#[tokio::test]
async fn a_clients_own_count_of_a_file_stays() {
    let mut message = pdf(130);
    message["token_count"] = json!(150_000);
    window(&message, "gemini-3-pro-preview").await.fails(409, "over_budget");
}

#[tokio::test]
async fn the_first_read_reaches_back_past_many_cheaper_files() {
    let (client, id) = (Client::shared(), fresh("pdf"));
    let create =
        json!({"policy": {"strategy": "last_n", "config": {"limit": 2_000}}, "token_budget": 200_000});
    let mut events = vec![user("More."); 70];
    events[0] = pdf(50);
    for _ in 0..14 {
        client.post(&id, json!({"create": create, "events": events})).await.expect(201);
    }
    let sent = client.get(&format!("{id}/window?model=gemini-2.5-pro")).await.expect(200).json;
    assert_eq!(sent["messages"].as_array().unwrap().len(), 14 * 70);
}
