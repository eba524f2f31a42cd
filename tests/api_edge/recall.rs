//! The recall tool, and the markers and placeholders that name it.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{Client, fresh};

fn round(id: &str, tool: &str, input: &str, output: &str) -> [Value; 2] {
    let call = json!({"type": "tool_use", "id": id, "name": tool, "input": {"query": input}});
    let result = json!({"type": "tool_result", "tool_use_id": id, "content": output});
    [json!({"role": "assistant", "content": [call]}), json!({"role": "user", "content": [result]})]
}

async fn recall(client: &Client, id: &str, query: &str) -> String {
    client.get(&format!("{id}/recall?{query}")).await.expect(200).json["text"].as_str().unwrap().to_owned()
}

/// The number that follows these words.
fn number_after(text: &str, words: &str) -> Option<u64> {
    text.split_once(words)?.1.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

#[tokio::test]
async fn a_model_follows_the_placeholder_to_what_was_cleared() {
    let client = Client::shared();
    let id = fresh("recall");
    let output = |n| format!("{0}/srv/größe/report-{n}.csv {0}", "wörd ".repeat(300));
    let rounds = (0..30).flat_map(|n| round(&format!("c{n}"), "list", "files", &output(n)));
    let events: Vec<_> = [json!({"role": "user", "content": "Tidy up."})].into_iter().chain(rounds).collect();
    client.post(&id, json!({"create": {"policy": "auto"}, "events": events})).await.expect(201);
    let path = format!("{id}/window?format=anthropic");
    let plain = client.send(Method::POST, &path, json!({})).await.expect(200).json.to_string();
    assert!(plain.contains("[Earlier messages are omitted here.]") && !plain.contains("recall_conversation"));
    let tools = json!({"tools": [{"name": "recall_conversation"}]});
    let request = client.send(Method::POST, &path, tools).await.expect(200).json.to_string();
    assert!(request.contains("The tool recall_conversation can search them."));

    let seq = number_after(&request, "recall_conversation with seq ").unwrap();
    let mut offset = Some(0);
    let mut read = String::new();
    while let Some(from) = offset {
        let page = recall(&client, &id, &format!("seq={seq}&offset={from}&max_tokens=300")).await;
        assert!(page.chars().count() <= 4 * 300);
        read.push_str(page.split_once("characters:\n").unwrap().1.split("\n\nTo continue").next().unwrap());
        offset = number_after(&page, "pass offset=");
    }
    assert_eq!(read, format!("[result of a tool]\n{}", output((seq - 3) / 2).trim_end()));

    let mut offset = Some(0);
    let mut found = Vec::new();
    while let Some(skipped) = offset {
        let hits = recall(&client, &id, &format!("q=REPORT-17&offset={skipped}&max_tokens=700")).await;
        found.extend(hits.split("/srv/größe/").skip(1).filter_map(|rest| number_after(rest, "report-")));
        offset = number_after(&hits, "add offset=");
    }
    assert_eq!((found[0], found.len()), (17, 30), "the best hit comes first, and each comes once");
    let best = recall(&client, &id, "q=REPORT-17&max_tokens=300").await;
    assert!(best.contains(r#"result of list {"query":"files"}:"#), "{best}");
    assert!(!recall(&client, &id, "q=REPORT-17&before=37").await.contains("report-17"));
}

/// Release 0.3.0 imported pasted texts as such files.
#[tokio::test]
async fn an_attached_text_file_can_be_recalled() {
    let client = Client::shared();
    let file = "Rent is due on Friday. Really??? ".repeat(50) + "!";
    let data = STANDARD.encode(&file);
    // Google's Python SDK uses the alphabet for URLs.
    let for_urls = URL_SAFE_NO_PAD.encode(&file);
    let url = format!("data:text/plain;base64,{data}");
    for (format, field, part) in [
        ("ai-sdk", "parts", json!({"type": "file", "mediaType": "text/plain", "url": url})),
        ("openai-chat", "content", json!({"type": "file", "file": {"filename": "a.txt", "file_data": url}})),
        ("gemini", "parts", json!({"inlineData": {"mimeType": "text/csv", "data": data}})),
        ("gemini", "parts", json!({"inlineData": {"mimeType": "text/csv", "data": for_urls}})),
        ("bedrock", "content", json!({"document": {"name": "a", "format": "md", "source": {"bytes": data}}})),
    ] {
        let id = fresh("recall");
        let event = json!({"id": "q", "role": "user", field: [part]});
        client.post(&id, json!({"create": {}, "format": format, "event": event})).await.expect(201);
        let text = recall(&client, &id, "q=rent").await;
        assert!(text.contains("Rent is due on Friday."), "{format}: {text}");
    }
}

#[tokio::test]
async fn a_hit_has_the_date_of_its_message() {
    let client = Client::shared();
    let id = fresh("recall");
    let event =
        json!({"role": "user", "content": "My knee hurts today.", "created_at": "2025-03-04T19:00:00Z"});
    client.post(&id, json!({"create": {}, "event": event})).await.expect(201);
    for query in ["q=When+did+the+knees+start+hurting%3F", "seq=1"] {
        let text = recall(&client, &id, query).await;
        assert!(text.contains("seq 1 (Tue 2025-03-04"), "{text}");
    }
}

#[tokio::test]
async fn only_what_a_request_could_send_is_recalled() {
    let client = Client::shared();
    let id = fresh("recall");
    let hidden = json!([{"type": "reasoning", "text": "otter"}, {"type": "data-note", "data": "otter"}]);
    let otter = json!({"role": "user", "content": "An otter."});
    let events =
        json!([otter, {"role": "assistant", "parts": hidden, "metadata": {"a": "otter"}}, otter, otter]);
    client.post(&id, json!({"create": {}, "events": events})).await.expect(201);
    client.send(Method::POST, &format!("{id}/rewind"), json!({"to_seq": 3})).await.expect(200);
    client.send(Method::DELETE, &format!("{id}/events/3"), json!({})).await.expect(202);
    let first = recall(&client, &id, "q=otter").await;
    assert_eq!((first.matches("otter").count(), number_after(&first, "seq ")), (1, Some(1)), "{first}");

    client.post(&id, json!({"events": round("c", "recall_conversation", "otter", &first)})).await.expect(201);
    assert_eq!(recall(&client, &id, "q=otter&seq=0&offset=").await, first);
    for seq in 2..=7 {
        assert!(recall(&client, &id, &format!("seq={seq}")).await.contains("nothing to read"), "{seq}");
    }
    assert!(recall(&client, &id, "").await.contains("Pass a query"));
}
