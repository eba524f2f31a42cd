//! Large CSV files, of which OpenAI Responses reads only the first rows, and other providers the whole text.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::{said, user};

use crate::harness::{Client, fresh};

const EXCEL: &str = "application/vnd.ms-excel";
const FOR_RESPONSES: &str = "format=openai-responses&model=gpt-5.5";
const MANY_ROWS: usize = 30_000;

/// A `data:` URL with rows of four tokens each.
fn csv(media_type: &str, rows: usize) -> String {
    format!("data:{media_type};base64,{}", STANDARD.encode("17,\"Widget\nA\",5\n".repeat(rows)))
}

fn input_file(media_type: &str, rows: usize) -> Value {
    let data = csv(media_type, rows);
    json!({"role": "user", "content": [{"type": "input_file", "filename": "a.csv", "file_data": data}]})
}

async fn window(events: &[Value], query: &str) -> Response {
    let (client, id) = (Client::shared(), fresh("csv"));
    let create = json!({"policy": "auto", "token_budget": 20_000});
    client.post(&id, json!({"create": create, "events": events})).await.expect(201);
    client.get(&format!("{id}/window?explain=true&{query}")).await
}

#[tokio::test]
async fn only_the_rows_that_the_provider_reads_must_fit() {
    for media_type in ["text/csv", EXCEL] {
        let events = [input_file(media_type, MANY_ROWS)];
        let sent = window(&events, FOR_RESPONSES).await.expect(200).json;
        assert_eq!(sent["request"]["input"], json!(events));
        assert_eq!(sent["used_tokens"], 4 + 4 * 1_001);
        for query in [
            "format=openai-chat",
            "format=openai-responses",
            "format=openai-responses&model=qwen3",
            "format=openai-responses&model=gpt-oss-120b",
            "format=openai-chat&model=gpt-5.5",
            "format=anthropic&model=claude-sonnet-5-5",
            "format=openai-responses&model=claude-sonnet-5-5",
        ] {
            window(&events, query).await.fails(409, "over_budget");
        }
    }
}

#[tokio::test]
async fn the_first_read_reaches_back_past_many_large_files() {
    let (client, id) = (Client::shared(), fresh("csv"));
    let create =
        json!({"policy": {"strategy": "last_n", "config": {"limit": 1_000}}, "token_budget": 100_000});
    let mut events = vec![user("More."); 70];
    events[0] = input_file("text/csv", MANY_ROWS);
    for _ in 0..9 {
        client.post(&id, json!({"create": create, "events": events})).await.expect(201);
    }
    let sent = client.get(&format!("{id}/window?{FOR_RESPONSES}")).await.expect(200).json;
    assert_eq!(sent["request"]["input"].as_array().unwrap().len(), 9 * 70);
}

#[tokio::test]
async fn the_count_of_a_client_is_not_lowered() {
    let mut message = input_file("text/csv", MANY_ROWS);
    message["token_count"] = json!(9_000);
    let sent = window(&[message], FOR_RESPONSES).await.expect(200).json;
    assert_eq!(sent["used_tokens"], 9_000);
}

#[tokio::test]
async fn older_messages_make_room_for_a_file_that_another_provider_reads_in_full() {
    for (rows, older_tokens, budget) in [(2_500, 12_000, 20_000), (MANY_ROWS, 144_000, 240_000)] {
        let older = json!({"role": "assistant", "content": "An old report.", "token_count": older_tokens});
        let file = input_file("text/csv", rows);
        let events = [user("Report."), older, file, said("assistant", "Read."), user("And the last row?")];
        let query = format!("format=anthropic&budget_tokens={budget}");
        let request = window(&events, &query).await.expect(200).json["request"].to_string();
        assert!(request.contains("Widget") && !request.contains("An old report."), "{request:.300}");
    }
}

#[tokio::test]
async fn an_older_file_that_was_counted_as_a_workbook_obeys_the_budget() {
    let file =
        json!({"type": "file", "mediaType": EXCEL, "filename": "a.csv", "data": csv(EXCEL, MANY_ROWS)});
    for mut message in [json!({"role": "user", "content": [file]}), input_file(EXCEL, MANY_ROWS)] {
        message["token_count"] = json!(3_204);
        let events = [message, said("assistant", "Read."), user("Draft a letter.")];
        for (budget, fits) in [(20_000, false), (130_000, true)] {
            let query = format!("format=openai-chat&budget_tokens={budget}");
            let sent = window(&events, &query).await.expect(200).json;
            let request = sent["request"].to_string();
            assert!(request.contains("a.csv") && request.contains("Widget") == fits, "{request:.300}");
            assert_eq!(sent["notes"].to_string().contains("a CSV file is replaced"), !fits);
        }
    }
}
