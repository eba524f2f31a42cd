//! Runs `fastpaca advise load` against real servers: one that can take the load, one that is in use, and one
//! that rejects it.

use std::fs;
use std::process::Output;

use serde_json::{Value, json};

use super::advise_with;
use support::client::Client;
use support::process::{Process, program};
use support::{small_node, test_dir};

fn load(server: &Process, arguments: &[&str]) -> Output {
    let url = server.url("");
    advise_with(&[&["load", "--node", &url, "--seconds", "3"], arguments].concat(), &[])
}

fn trial(output: &Output) -> Value {
    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str::<Value>(&text)
        .unwrap_or_else(|_| panic!("{text}{}", String::from_utf8_lossy(&output.stderr)))["trial"]
        .clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_planned_load_is_sent_and_judged() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let file = dir.path().join("workload.toml");
    fs::write(&file, "preset = \"1k-users\"\nusers = 400\nwindow-messages = 10\n").unwrap();
    let output = load(&server, &["--from", file.to_str().unwrap(), "--share", "50%", "--format", "json"]);
    let seen = trial(&output);
    // 400 users send 20 appends a second at the peak, and the test sends half of that.
    let appends = &seen["reached"]["appends"];
    let due = appends["due"].as_f64().unwrap();
    assert!((12.0..=55.0).contains(&due), "{seen}");
    assert_eq!((&appends["failed"], &seen["reached"]["windows"]["failed"]), (&json!(0), &json!(0)), "{seen}");
    assert_eq!(seen["reached"]["streams_open"], 30);
    assert_eq!((&seen["share"], seen["beside_plan"].as_array().unwrap().len()), (&json!(0.5), 4));
    // Whether it was fast enough depends on this machine.
    assert_eq!(output.status.code(), Some(i32::from(seen["holds"] == false)));
    // No conversation of the test is left.
    let listed = Client::of(&server).get("/v1/conversations").await.expect(200).json;
    assert_eq!(listed["conversations"], json!([]));
    let again = load(&server, &["--users", "10", "--window-messages", "1"]);
    let text = String::from_utf8_lossy(&again.stdout);
    assert!(text.starts_with("It ") && text.contains("of the planned peak"), "{text}");
    assert!(String::from_utf8_lossy(&again.stderr).contains("are erased"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_system_in_use_is_left_alone() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    for id in ["zoe", "adam"] {
        client.create(id).await;
        let output = load(&server, &["--users", "10"]);
        let line = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), line.lines().count()), (Some(2), 1), "{line}");
        assert!(line.contains(id) && line.contains("--among-others"), "{line}");
    }
    let listed = client.get("/v1/conversations").await.expect(200).json;
    assert_eq!(listed["conversations"].as_array().unwrap().len(), 2);
    let output =
        load(&server, &["--users", "10", "--window-messages", "1", "--among-others", "--format", "json"]);
    assert_eq!(trial(&output)["reached"]["appends"]["failed"], 0);
}

#[test]
fn what_is_asked_wrongly_is_rejected_before_anything_is_sent() {
    let dir = test_dir();
    let file = dir.path().join("workload.toml");
    fs::write(&file, "users = \"many\"\n").unwrap();
    let file = file.to_str().unwrap();
    for (arguments, named) in [
        (vec!["--from", file], "--users many"),
        (vec!["--from", "/nowhere.toml"], "/nowhere.toml"),
        (vec!["--share", "0"], "--share 0"),
        (vec!["--node", "localhost"], "--node"),
    ] {
        // Nothing listens there.
        let output =
            advise_with(&[&["load"][..], &arguments].concat(), &[("FASTPACA_URL", "http://127.0.0.1:1")]);
        let line = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), line.lines().count()), (Some(2), 1), "{arguments:?}: {line}");
        assert!(line.contains(named), "{arguments:?}: {line}");
    }
}

/// Each stream is a connection, and a shell allows few open files by default. The command raises that limit
/// itself.
#[test]
fn many_streams_need_no_other_shell() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let script = r#"ulimit -S -n 50; exec "$0" advise load "$@""#;
    let mut command = program("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_fastpaca"), "--node", &server.url(""), "--seconds", "3"]);
    command.args(["--users", "400", "--window-messages", "1", "--format", "json"]);
    assert_eq!(trial(&command.output().unwrap())["reached"]["streams_open"], 60);
}

/// The test's conversations are then created and erased more slowly.
#[test]
fn a_node_with_a_rate_limit_can_be_tested() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_RATE_LIMIT_PER_SECOND", "40").start().unwrap();
    let output = load(&server, &["--users", "200", "--window-messages", "1", "--format", "json"]);
    assert!(trial(&output)["reached"]["appends"]["due"].as_u64() > Some(0));
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(printed.contains("are erased"), "{printed}");
}

/// A window shows no more messages than a conversation has, in the plan and in the test.
#[test]
fn windows_are_those_of_the_plan() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let few = ["--messages-per-conversation", "5", "--streams-share", "0", "--format", "json"];
    let seen = trial(&load(&server, &[&["--users", "400"][..], &few].concat()));
    let rows = seen["beside_plan"].as_array().unwrap();
    let sent = rows.iter().find(|row| row["what"] == "to clients").unwrap();
    let [planned, measured] = ["planned", "measured"].map(|which| sent[which].as_f64().unwrap());
    assert!(measured < 2.0 * planned, "{sent}");
}

/// A server that cannot open all streams of a plan fails the test, and the report names the limit.
#[test]
fn a_plan_that_is_too_large_does_not_hold() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_STREAM_MAX_CONNECTIONS", "5").start().unwrap();
    let output = load(&server, &["--users", "100", "--window-messages", "1"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.starts_with("It does not hold 100 % of the planned peak\n"), "{text}");
    assert!(text.contains("5 of 15 streams are open"), "{text}");
}
