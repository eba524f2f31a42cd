//! An operator sees when an upgrade becomes final, and can hold it.

use fastpaca::peer::PROTOCOLS;
use serde_json::json;
use support::client::Client;
use support::process::Process;
use support::{small_node, test_dir, until};

use crate::run::{asking, fails, succeeds};

fn status(server: &Process) -> String {
    succeeds(&mut asking(server, &["cluster", "status"]))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_that_is_held_does_not_become_final() {
    let dir = test_dir();
    let node = small_node(&dir).with_env("FASTPACA_NODE_NAME", "only");
    let previous = PROTOCOLS.1 - 1;
    node.clone()
        .with_env("TEST_FASTPACA_PROTOCOLS", format!("{previous}-{previous}"))
        .start()
        .unwrap()
        .stop();

    let mut server = node.start().unwrap();
    until("the status has the time", async || status(&server).contains("The upgrade becomes final at 2"))
        .await;
    succeeds(&mut asking(&server, &["cluster", "hold-upgrade"]));
    server.stop();

    let server = node.start().unwrap();
    let client = Client::of(&server);
    let view = client.get("/v1/cluster").await.expect(200).json;
    assert_eq!(view["upgrade"], json!({"final_at": null, "waits_for": [], "held_by": ["only"]}));
    assert_eq!(view["nodes"][0]["protocol"][1], previous, "so nothing can require the new version");
    // The last release cannot read an append with `due`.
    client.create("chat").await;
    let append = async |body| client.post("/v1/conversations/chat/events", &body).await;
    let due = json!({"event": {"role": "user", "content": "Hello"}, "due": true});
    assert!(append(due.clone()).await.fails(503, "unavailable").contains("finish the upgrade"));
    let staff = json!({"event": {"role": "assistant", "content": "Hello"}, "if_replying": "stop"});
    assert_eq!(append(staff).await.expect(201).header("fastpaca-ignored"), "if_replying");
    let file = dir.path().join("chats.jsonl");
    std::fs::write(&file, r#"{"conversation": {"id": "imported"}}"#).unwrap();
    succeeds(asking(&server, &["import"]).arg(&file));
    client.get("/v1/conversations/imported").await.expect(200);

    succeeds(&mut asking(&server, &["cluster", "finish-upgrade"]));
    assert!(!status(&server).contains("The upgrade"));
    append(due).await.expect(201);
    assert!(fails(&mut asking(&server, &["cluster", "hold-upgrade"]), 1).contains("final already"));
}

#[test]
fn an_upgrade_can_be_finished_as_soon_as_the_node_is_ready() {
    let dir = test_dir();
    let node = small_node(&dir);
    let previous = PROTOCOLS.1 - 1;
    node.clone()
        .with_env("TEST_FASTPACA_PROTOCOLS", format!("{previous}-{previous}"))
        .start()
        .unwrap()
        .stop();
    succeeds(&mut asking(&node.start().unwrap(), &["cluster", "finish-upgrade"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_that_cannot_be_finished_stays_held() {
    let dirs = [test_dir(), test_dir()];
    let previous = PROTOCOLS.1 - 1;
    let old = small_node(&dirs[0]).with_env("TEST_FASTPACA_PROTOCOLS", format!("{previous}-{previous}"));
    let old = old.start().unwrap();
    let new = small_node(&dirs[1])
        .with_env("FASTPACA_NODE_NAME", "new")
        .with_env("FASTPACA_CLUSTER_SEED", old.address().to_string());
    let new = new.start().unwrap();
    succeeds(&mut asking(&new, &["cluster", "hold-upgrade"]));

    assert!(fails(&mut asking(&new, &["cluster", "finish-upgrade"]), 1).contains("held"));
    let view = Client::of(&new).get("/v1/cluster").await.expect(200).json;
    assert!(view["upgrade"]["held_by"].as_array().unwrap().contains(&json!("new")), "{view}");
}
