//! A window that reuses the last response equals one that is rendered from nothing, whatever has happened in
//! between. A window at a given version is never cached, so it is the reference.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::rng::Rng;

use crate::harness::{Client, TestServer, fresh};

const QUERIES: [&str; 8] = [
    "",
    "format=openai-chat",
    "format=openai-chat&strict=true",
    "format=openai-responses",
    "format=anthropic",
    "format=gemini",
    "format=bedrock",
    "format=ai-sdk",
];

fn text(role: &str, number: usize) -> Value {
    json!({"role": role, "content": format!("{number} {}", "and so on ".repeat(number % 40))})
}

/// A reply, perhaps after a round of tools, and the next user message.
fn turn(number: usize) -> Vec<Value> {
    let id = format!("call_{number}");
    let call = json!({"id": id, "type": "function", "function": {"name": "look", "arguments": "{\"at\":1}"}});
    let round = [
        json!({"role": "assistant", "tool_calls": [call], "unknown_field": 1}),
        json!({"role": "tool", "tool_call_id": id, "content": "found"}),
    ];
    let round = round.into_iter().filter(|_| number.is_multiple_of(3));
    round.chain([text("assistant", number), text("user", number)]).collect()
}

async fn start(client: &Client, turns: usize, settings: Value) -> String {
    let id = fresh("turns");
    client.put(&id, settings).await.expect(201);
    let events = [text("system", 1), text("user", 2)].into_iter().chain((0..turns).flat_map(turn));
    client.post(&id, json!({"events": events.collect::<Vec<_>>()})).await.expect(201);
    id
}

#[tokio::test]
async fn the_last_response_does_not_show_in_the_next() {
    let client = Client::shared();
    let mut rng = Rng::new(52);
    let id = start(&client, 60, json!({"token_budget": 6_000, "policy": {"strategy": "manual"}})).await;
    for number in 60..130 {
        let last_seq = client.get(&id).await.expect(200).json["last_seq"].as_u64().unwrap();
        let recent = last_seq - rng.below(100) as u64;
        let post =
            async |action: &str, body| client.send(Method::POST, &format!("{id}/{action}"), body).await;
        // Some of these are rejected, for example within a summary.
        match rng.below(14) {
            0 => post("rewind", json!({"to_seq": last_seq - rng.below(20) as u64})).await,
            1 => {
                post("compact", json!({"from_seq": recent - 9, "to_seq": recent, "summary": "Brief."})).await
            }
            2 | 3 => Response::of(client.request(Method::DELETE, &format!("{id}/events/{recent}"))).await,
            4 => {
                let strategy = *rng.pick(&["manual", "strip_tool_results", "skip_parts"]);
                let settings =
                    json!({"token_budget": 4_000 + rng.below(4_000), "policy": {"strategy": strategy}});
                client.put(&id, settings).await.expect(200)
            }
            5 => client.post(&id, json!({"events": turn(3 * (number / 4))})).await.expect(201),
            _ => client.post(&id, json!({"events": turn(number)})).await.expect(201),
        };
        let version = &client.get(&id).await.expect(200).json["version"];
        for query in QUERIES {
            let reusing = client.get(&format!("{id}/window?{query}")).await;
            let anew = client.get(&format!("{id}/window?{query}&at_version={version}")).await;
            assert_eq!(reusing.status, anew.status, "step {number}, {query}");
            assert!(reusing.status == 409 || reusing.text == anew.text, "step {number}, {query}");
        }
    }
}

#[tokio::test]
async fn a_turn_reads_few_of_the_messages_in_its_window() {
    let server = TestServer::start(|_| {});
    let client = Client::new(server.address);
    let count = async |prefix: &str| -> u64 {
        let metrics = Response::of(client.raw(Method::GET, "/metrics")).await.text;
        let reads = metrics.lines().filter(|line| line.starts_with(prefix));
        reads.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    let bodies_read = || count("fastpaca_body_cache_");
    let id = start(&client, 370, json!({"token_budget": 35_000, "policy": {"strategy": "manual"}})).await;
    for (number, query) in (370..).zip(QUERIES) {
        let mut reads = [0; 2];
        for (step, reads) in reads.iter_mut().enumerate() {
            client.post(&id, json!({"events": turn(2 * number + step)})).await.expect(201);
            let before = bodies_read().await;
            client.get(&format!("{id}/window?{query}")).await.expect(200);
            *reads = bodies_read().await - before;
        }
        assert!(reads[0] > 500 && reads[1] < reads[0] / 5, "{query}: {reads:?}");
    }
    for name in ["fastpaca_window_cache_misses_total", "fastpaca_window_cache_hits_total"] {
        assert_eq!(count(name).await, QUERIES.len() as u64, "{name}");
    }
}
