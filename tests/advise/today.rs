//! `fastpaca advise plan --node`: a plan for what a system does today.

use std::time::SystemTime;

use serde_json::{Value, json};

use super::mock::Mock;
use super::{advise_with, printed};
use support::client::{Client, message};
use support::{small_node, test_dir};

fn plan(arguments: &[&str]) -> Value {
    serde_json::from_str(&printed(&[&["plan", "--interval", "1", "--format", "json"], arguments].concat()))
        .unwrap()
}

/// 432,000 messages a day, for ten days.
fn used_for_ten_days() -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    format!(
        "process_start_time_seconds {}\nfastpaca_appended_events_total 4320000\nfastpaca_appended_bytes_total 4320000000\n\
         fastpaca_window_latency_ms_count 4320000\nfastpaca_streams 75\n",
        now - 10 * 86_400
    )
}

#[test]
fn the_plan_is_for_what_comes_today() {
    let mock = Mock::serving(used_for_ten_days);
    let url = mock.url();
    let today = plan(&["--node", &url, "--preset", "1k-users"]);
    let per_day = today["load"]["messages_per_day"].as_f64().unwrap();
    assert!((per_day / 432_000.0 - 1.0).abs() < 0.01, "{per_day}");
    assert_eq!(today["workload"]["message_bytes"], 1_000);
    let read: Vec<&str> =
        today["read"].as_array().unwrap().iter().map(|input| input["option"].as_str().unwrap()).collect();
    assert!(
        read.contains(&"users") && read.contains(&"message-bytes") && !read.contains(&"retention-days"),
        "{read:?}"
    );
    // Given options take precedence.
    let said_so = plan(&["--node", &url, "--users", "2000", "--message-bytes", "300"]);
    assert_eq!(
        (&said_so["workload"]["users"], &said_so["workload"]["message_bytes"]),
        (&json!(2_000), &json!(300))
    );
    let per_day = said_so["load"]["messages_per_day"].as_f64().unwrap();
    assert!((per_day / 432_000.0 - 1.0).abs() < 0.01, "{per_day}");
    let text = printed(&["plan", "--interval", "1", "--node", &url]);
    assert!(text.contains("Read from the running system") && text.contains("10 days ago"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_node_tells_what_it_does() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    client.create("a").await;
    for _ in 0..20 {
        client
            .post("/v1/conversations/a/events", &json!({"event": message("How are you today?")}))
            .await
            .expect(201);
        client.get("/v1/conversations/a/window").await.expect(200);
    }
    let url = server.url("");
    let today = plan(&["--node", &url]);
    assert_eq!(today["workload"]["messages_per_conversation"], 20);
    assert_eq!(today["workload"]["windows_per_message"], 1.0);
    let warned = advise_with(&["plan", "--interval", "1", "--node", &url], &[]).stderr;
    assert!(String::from_utf8(warned).unwrap().contains("rests on only"));
}

/// A window ends where its budget does, however many messages its policy allows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn windows_are_as_large_as_their_budgets_allow() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    client.put("/v1/conversations/a", &json!({"token_budget": 1_000})).await.expect(201);
    let events = vec![message(&"word ".repeat(100)); 50];
    client.post("/v1/conversations/a/events", &json!({"events": events})).await.expect(201);
    let today = plan(&["--node", &server.url("")]);
    assert_eq!(today["workload"]["messages_per_conversation"], 50);
    let window = today["workload"]["window_messages"].as_u64().unwrap();
    assert!((5..=12).contains(&window), "{window}");
}

#[test]
fn a_system_without_messages_is_nothing_to_plan_for() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let output = advise_with(&["plan", "--interval", "1", "--node", &server.url("")], &[]);
    let line = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), line.lines().count()), (Some(2), 1), "{line}");
    assert!(line.contains("--node: no messages") && line.contains("--users"), "{line}");
}
