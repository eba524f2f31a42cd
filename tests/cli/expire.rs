//! `fastpaca expire` erases what has been idle for its period, never within the grace, and can be undone.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::{Client, message};
use support::clock::Clock;
use support::process::Process;
use support::{small_node, test_dir, until};

use crate::run::{asking, command, fails, succeeds, text};

const DAY: i64 = 86_400;
const LONG_AGO: &str = "2020-01-01T00:00:00Z";

fn path(id: &str) -> String {
    format!("/v1/conversations/{id}")
}

fn expire(server: &Process, options: &str) -> String {
    succeeds(asking(server, &["expire"]).args(options.split(' ')))
}

async fn create_idle(client: &Client, ids: &[&str]) {
    for id in ids {
        client.put(&path(id), &json!({"created_at": LONG_AGO, "updated_at": LONG_AGO})).await.expect(201);
    }
}

async fn rows(client: &Client, order: &str) -> Vec<Value> {
    let page = client.get_served(&format!("/v1/conversations?order={order}")).await.expect(200).json;
    page["conversations"].as_array().unwrap().clone()
}

async fn ids(client: &Client, wanted: impl Fn(&Value) -> bool) -> Vec<String> {
    let rows = rows(client, "id").await;
    rows.iter().filter(|row| wanted(row)).map(|row| row["id"].as_str().unwrap().to_owned()).collect()
}

async fn retained(client: &Client) -> Vec<String> {
    ids(client, |row| row["retention"].is_object()).await
}

#[tokio::test]
async fn only_idle_conversations_expire_and_only_after_the_grace() {
    const POLICY: &str = "--after 90d --except-metadata pinned=true";
    let dir = test_dir();
    let Some((clock, node)) = Clock::of(small_node(&dir), dir.path()) else { return };
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    create_idle(&client, &["deleted", "graph", "idle", "pinned", "replying", "written"]).await;
    client.request(Method::DELETE, &path("deleted"), None).await.unwrap().expect(204);
    let checkpoint = json!({"add": [{"key": "00000000000000a1", "data": "c3RlcA=="}]});
    client.post(&path("graph/checkpoints"), &checkpoint).await.expect(200);
    client.put(&path("own"), &json!({"expires_at": "2099-01-01T00:00:00Z"})).await.expect(201);

    let report = expire(&server, POLICY);
    assert!(
        report.starts_with("set the retention period of 6 conversations\n4 of 7 conversations (57.1%)"),
        "{report}"
    );
    assert!(report.contains("    idle, last changed 2020-01-01"), "{report}");
    let pin = json!({"pinned": true});
    client
        .request(Method::PATCH, &path("pinned/metadata?touch=false"), Some(&pin))
        .await
        .unwrap()
        .expect(200);
    assert!(!retained(&client).await.contains(&"pinned".to_owned()), "the pin has cancelled it");
    assert!(expire(&server, POLICY).starts_with("set the retention period of 0 conversations\n3 of 7 "));

    server.kill();
    clock.shift(6 * DAY);
    let server = node.start().unwrap();
    let client = Client::of(&server);
    // Once this one has expired, the node has looked for overdue conversations at the new time.
    client.put(&path("witness"), &json!({"expires_in_seconds": 1})).await.expect(201);
    until("the witness expires", async || client.get(&path("witness")).await.status == 404).await;
    assert_eq!(rows(&client, "id").await.len(), 7, "nothing expires within the grace");

    client.post(&path("written/events"), &json!({"event": message("Hello again")})).await.expect(201);
    let reply = json!({"format": "text", "idle_seconds": 600});
    let writer = client.put(&path("replying/replies/r"), &reply).await.expect(201).json["writer"].take();
    let chunks = format!("replying/replies/r/chunks?writer={}&from=0", writer.as_str().unwrap());
    client.post(&path(&chunks), &json!({"chunks": ["One moment"]})).await.expect(200);
    clock.shift(8 * DAY);
    // The open reply postpones the expiry. The server then ends it, and its text renews the period.
    let has_text =
        async || client.get(&path("replying/events")).await.expect(200).text.contains("One moment");
    until("the abandoned reply is stored", has_text).await;
    until("the idle one expires", async || client.get(&path("idle")).await.status == 404).await;
    assert_eq!(ids(&client, |_| true).await, ["deleted", "graph", "own", "pinned", "replying", "written"]);
}

#[tokio::test]
async fn a_run_keeps_the_order_and_the_versions_and_can_be_cancelled() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    create_idle(&client, &["a-1", "b-1"]).await;
    client.create("a-2").await;
    client.put(&path("a-own"), &json!({"expires_in_seconds": 90 * DAY})).await.expect(201);
    let before = rows(&client, "updated").await;

    let report = expire(&server, "--after 90d --prefix a- --dry-run");
    assert!(
        report.starts_with("would set the retention period of 2 conversations\nat most 1 of 3 "),
        "{report}"
    );
    assert_eq!(rows(&client, "updated").await, before);

    expire(&server, "--after 90d --prefix a-");
    assert_eq!(retained(&client).await, ["a-1", "a-2"]);
    let mut after = rows(&client, "updated").await;
    after.iter_mut().for_each(|row| _ = row.as_object_mut().unwrap().remove("retention"));
    assert_eq!(after, before);
    let export = succeeds(&mut asking(&server, &["export", "--all"]));
    assert!(export.contains(r#""id":"a-1""#), "{export}");
    assert!(!export.contains("retention") && !export.contains("replying"), "{export}");

    client.put(&path("a-fork"), &json!({"fork_of": {"id": "a-1", "at_seq": 0}})).await.expect(201);
    assert_eq!(retained(&client).await, ["a-1", "a-2"]);
    assert_eq!(expire(&server, "--cancel"), "cancelled the retention period of 2 conversations\n");
    assert_eq!(rows(&client, "updated").await[1..], before);
}

#[tokio::test]
async fn a_conversation_that_stops_matching_loses_its_period() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    for (id, metadata) in [
        ("starred", json!({"plan": "free", "tags": ["old", "Starred"]})),
        ("pinned", json!({"plan": "free", "pinned": true})),
        ("read", json!({"plan": "free"})),
        ("upgraded", json!({"plan": "free"})),
    ] {
        client.put(&path(id), &json!({"metadata": metadata})).await.expect(201);
    }
    expire(&server, "--after 90d");
    let due = async || rows(&client, "id").await[1]["retention"]["expires_at"].take();
    let first_due = due().await;

    let exceptions =
        "--except-metadata pinned=True --except-metadata tags=starred --except-metadata pined=true";
    let report = expire(&server, &format!("--after 90d --grace 100d --metadata plan=free {exceptions}"));
    assert!(
        report.starts_with("set the retention period of 0 conversations\ncancelled the period of 2 "),
        "{report}"
    );
    for line in ["pinned=True protects 1 conversation\n", "pined=true protects 0 conversations\n"] {
        assert!(report.contains(line), "{report}");
    }
    assert_eq!(due().await, first_due, "further keys keep the date");
    for (id, patch) in [("upgraded", json!({"plan": "pro"})), ("read", json!({"read_seq": 1}))] {
        let patched =
            client.request(Method::PATCH, &path(&format!("{id}/metadata?touch=false")), Some(&patch)).await;
        patched.unwrap().expect(200);
    }
    assert_eq!(retained(&client).await, ["read"]);

    let shows_period =
        |id| succeeds(&mut asking(&server, &["get", id])).contains("retention period of 7776000 s");
    client.create("rea").await;
    assert_eq!(["read", "rea", "upgraded"].map(shows_period), [true, false, false]);
    let keep = |more: &[&str]| asking(&server, &[&["put", "read", "--expires-in", "never"], more].concat());
    assert!(fails(&mut keep(&[]), 1).contains("--except-metadata"));
    succeeds(&mut keep(&["--metadata", "pinned=true"]));
}

#[tokio::test]
async fn after_a_long_stop_overdue_conversations_get_a_week() {
    let dir = test_dir();
    let Some((clock, node)) = Clock::of(small_node(&dir), dir.path()) else { return };
    let mut server = node.start().unwrap();
    let client = Client::of(&server);
    create_idle(&client, &["retained"]).await;
    expire(&server, "--after 90d");
    for (id, seconds) in [("brief", 3_600), ("sliding", 7 * DAY), ("used", 7 * DAY)] {
        client.put(&path(id), &json!({"expires_in_seconds": seconds})).await.expect(201);
    }
    for day in [9, 12] {
        server.kill();
        clock.shift(day * DAY);
        server = node.start().unwrap();
        let is_counted = |line: &Value| line["event"] == "expiries_held" && line["conversations"] == 3;
        until("the count is logged", async || server.log_records().iter().any(is_counted)).await;
    }
    let client = Client::of(&server);
    until("the brief one expires", async || client.get(&path("brief")).await.status == 404).await;
    assert_eq!(ids(&client, |_| true).await, ["retained", "sliding", "used"]);
    client.post(&path("used/events"), &json!({"event": message("Still here")})).await.expect(201);
    clock.shift(17 * DAY);
    until("the week of the first start ends", async || ids(&client, |_| true).await == ["used"]).await;
}

#[test]
fn a_period_needs_a_unit_and_is_at_least_a_day() {
    for (options, reason) in [
        ("--after 90", "have a unit"),
        ("--after 7776000", "have a unit"),
        ("--after 12h", "at least a day"),
        ("--after 90d --grace 1h", "at least a day"),
        ("--after 6m", "months and years in days"),
        ("--after 1y", "365d"),
        ("--after 40000d --dry-run", "at most 36500d"),
        ("--after 90d --prefix=", "--prefix is empty"),
        ("--after 90d --except-metadata pinned=true,starred=true", "repeat the option"),
        ("--after 90d --metadata plan=free,team=a", "repeat the option"),
    ] {
        let output = command(&["expire"]).args(options.split(' ')).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{options}");
        assert!(text(&output.stderr).contains(reason), "{options}: {}", text(&output.stderr));
    }
}
