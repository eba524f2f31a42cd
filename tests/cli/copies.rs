//! `export` and `import` give the same conversation back. `FASTPACA_SEED=N` runs other conversations.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

use crate::run::{asking, fed, succeeds};
use crate::support::client::Client;
use crate::support::rng::Rng;
use crate::support::{cycles, small_node, test_dir};

const CHATS: u64 = 16;
const STEPS: usize = 30;

fn named(id: usize, text: usize) -> Value {
    json!({"id": format!("m{id}"), "role": "user", "parts": [{"type": "text", "text": format!("save {text}")}]})
}

fn event(rng: &mut Rng) -> Value {
    let (id, text) = (format!("call_{}", rng.below(2)), "word ".repeat(1 + rng.below(20)));
    let call = json!({"id": id, "type": "function", "function": {"name": "stock", "arguments": "{}"}});
    match rng.below(9) {
        0..3 => json!({"role": "user", "content": text}),
        3..5 => json!({"role": "assistant", "content": text}),
        5..7 => json!({"role": "assistant", "content": null, "tool_calls": [call]}),
        _ => json!({"role": "tool", "tool_call_id": id, "content": text}),
    }
}

/// Sends random requests, some of which are rejected. Half way, it may go on in a fork.
async fn chat(client: &Client, mut id: String, mut rng: Rng) {
    let system =
        json!({"event": {"role": "system", "content": "Be brief."}, "create": {"token_budget": 400}});
    client.post(&format!("/v1/conversations/{id}/events"), &system).await.expect(201);
    for step in 0..STEPS {
        let path = format!("/v1/conversations/{id}");
        let last_seq = client.get(&path).await.body["last_seq"].as_u64().unwrap() as usize;
        let (seq, near) = (1 + rng.below(last_seq), last_seq.saturating_sub(rng.below(4)).max(1));
        let summary = json!([{"role": "user", "content": format!("summary {step}")}]);
        let (method, route, body) = match rng.below(20) {
            _ if step == STEPS / 2 && rng.below(2) == 0 => {
                let fork = json!({"fork_of": {"id": id, "at_seq": near}});
                id += "-fork";
                client.put(&format!("/v1/conversations/{id}"), &fork).await.expect(201);
                continue;
            }
            0..8 => (
                Method::POST,
                "/events".into(),
                json!({"events": [event(&mut rng), event(&mut rng), event(&mut rng)]}),
            ),
            8..11 => {
                let event = named(step / 6, rng.below(3));
                (Method::POST, "/events".into(), json!({"event": event, "format": "ai-sdk", "replace": true}))
            }
            11..14 => (Method::POST, "/rewind".into(), json!({"to_seq": near})),
            14..16 => (Method::POST, "/compact".into(), json!({"to_seq": seq, "replacement": summary})),
            16 => (
                Method::POST,
                "/compact".into(),
                json!({"from_seq": seq, "to_seq": near, "replacement": summary}),
            ),
            17 => {
                (Method::POST, "/compact".into(), json!({"from_seq": seq, "to_seq": seq, "replacement": []}))
            }
            18 => (Method::DELETE, format!("/events/{seq}"), json!({})),
            _ => (Method::PUT, String::new(), json!({"token_budget": 200 + rng.below(300)})),
        };
        client.ask_until(method, &format!("{path}{route}"), Some(&body), |answer| answer.status < 500).await;
    }
}

/// What a model and a page get of each conversation, and what saving a message again does.
async fn behaviour(client: &Client) -> BTreeMap<String, Value> {
    let mut seen = BTreeMap::new();
    let listing = client.get("/v1/conversations?limit=1000").await.expect(200);
    for conversation in listing["conversations"].as_array().unwrap() {
        let path = format!("/v1/conversations/{}", conversation["id"].as_str().unwrap());
        for format in ["openai-chat", "anthropic"] {
            let read = format!("{path}/window?format={format}");
            seen.insert(read.clone(), client.get(&read).await.body["request"].take());
        }
        let page = client.get(&format!("{path}/events?limit=1000")).await.expect(200);
        let shown = |event: &Value| json!([event["parts"], event["taken_back"], event["erased"]]);
        seen.insert(format!("{path}/events"), page["events"].as_array().unwrap().iter().map(shown).collect());
        let again = json!({"events": [named(0, 1), named(3, 1)], "format": "ai-sdk", "replace": true});
        seen.insert(
            format!("{path} again"),
            client.post(&format!("{path}/events"), &again).await.body["seqs"].take(),
        );
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_conversation_behaves_like_the_original() {
    let seed = std::env::var("FASTPACA_SEED").map_or(1, |seed| seed.parse().unwrap());
    eprintln!("FASTPACA_SEED={seed} replays this run");
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&from);
    join_all((0..CHATS * cycles(1)).map(|n| chat(&client, format!("chat-{n}"), Rng::new(seed).split(n))))
        .await;
    let export = succeeds(&mut asking(&from, &["export", "--all"]));
    fed(asking(&to, &["import"]), &export);
    let imported = succeeds(&mut asking(&to, &["export", "--all"]));
    fed(asking(&to, &["import"]), &export);
    assert!(succeeds(&mut asking(&to, &["export", "--all"])) == imported, "a second import changes nothing");

    let (original, copy) = (behaviour(&client).await, behaviour(&Client::of(&to)).await);
    let differing: Vec<&String> =
        original.keys().filter(|read| original.get(*read) != copy.get(*read)).collect();
    if let Some(first) = differing.first() {
        panic!("{differing:?} differ, the first:\n{}\n{}", original[*first], copy[*first]);
    }
}
