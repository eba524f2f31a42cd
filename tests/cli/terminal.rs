//! What the command line prints at a terminal, but not for programs.

use std::path::Path;
use std::process::Command;

use support::process::{Process, program};
use support::skip::skip;
use support::{small_node, test_dir};

use crate::run::{asking, fails, fed, given, json_of, succeeds, text};

/// This program from util-linux runs a command with a terminal.
pub(crate) const SCRIPT: &str = "/usr/bin/script";

/// Runs the command at a terminal.
pub(crate) fn at_terminal(server: &Process, command: &str) -> Command {
    let command = format!("{} {command}", env!("CARGO_BIN_EXE_fastpaca"));
    let mut script = program(SCRIPT);
    script.args(["-qec", &command, "/dev/null"]).env("FASTPACA_URL", server.url(""));
    script
}

#[test]
fn a_terminal_gets_hints_and_prompts() {
    if !Path::new(SCRIPT).exists() {
        return skip("Install script from util-linux.");
    }
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let typed = |command: &str, keys: &str| {
        let output = given(at_terminal(&server, command), keys.as_bytes());
        (output.status.success(), text(&output.stdout))
    };
    let (done, said) = typed("append a --create", "hello\n");
    assert!(done && said.contains("Ctrl-D") && said.contains("#1: version 1"), "{said}");
    let (_, said) = typed("list", "");
    assert!(said.contains("ID  STATUS") && said.contains("\na   active"), "{said}");
    assert!(!succeeds(&mut asking(&server, &["list"])).contains("STATUS"));

    let (done, said) = typed("delete a", "n\n");
    assert!(
        !done && said.contains("Delete a with 1 events for good?") && said.contains("nothing was"),
        "{said}"
    );
    let (done, said) = typed("delete a", "y\n");
    assert!(done && said.contains("a is deleted"), "{said}");
    assert!(succeeds(&mut asking(&server, &["get", "a"])).starts_with("a: tombstoned, version 2, 1 events"));
    let (done, said) = typed("erase a", "n\n");
    assert!(!done && said.contains("Erase a for good?") && said.contains("nothing was"), "{said}");
    let (done, said) = typed("erase a", "y\n");
    assert!(done && said.contains("a: erasure "), "{said}");

    let data = dir.path().join("of-a-person");
    let serve = format!("timeout --foreground 3 {}", env!("CARGO_BIN_EXE_fastpaca"));
    let mut server = program(SCRIPT);
    server.args(["-qec", &serve, "/dev/null"]);
    server.env("FASTPACA_DATA_DIR", &data).env("FASTPACA_LISTEN", "127.0.0.1:0");
    let said = text(&given(server, b"").stdout);
    for part in ["/console", data.to_str().unwrap(), "no API key is set", "Ctrl-C", " INFO "] {
        assert!(said.contains(part), "{part}: {said}");
    }
}

#[test]
fn conversations_are_shown_and_deleted() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let run = |arguments: &[&str]| asking(&server, arguments);
    succeeds(&mut run(&["put", "a", "--metadata", r#"{"n":1.50}"#]));
    fed(run(&["append", "a"]), "hello");
    let said = succeeds(&mut run(&["get", "a"]));
    assert!(
        said.starts_with("a: active, version 1, 1 events") && said.contains(r#"metadata {"n":1.50}"#),
        "{said}"
    );
    assert_eq!(json_of(&succeeds(&mut run(&["get", "a", "--json"])))["last_seq"], 1);
    for _ in 0..2 {
        assert!(succeeds(&mut run(&["delete", "a"])).starts_with("a is deleted"));
    }
    assert!(fails(&mut run(&["append", "a", "more"]), 1).contains("deleted"));
    assert!(succeeds(&mut run(&["events", "a"])).contains("hello"));
    for command in ["get", "delete"] {
        assert!(fails(&mut run(&[command, "nobody"]), 1).contains("nobody: Conversation not found"));
    }
}

#[test]
fn conversations_are_erased_by_name_and_by_metadata() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_ERASE_WITHIN_MS", "1000").start().unwrap();
    let run = |arguments: &[&str]| succeeds(&mut asking(&server, arguments));
    for (id, user) in [("a", 42), ("b", 42), ("c", 7), ("d", 7)] {
        run(&["put", id, "--metadata", &format!(r#"{{"user":"{user}"}}"#)]);
    }
    let said = run(&["erase", "c", "--wait"]);
    let number = said.strip_prefix("c: erasure ").and_then(|said| said.split_once('\n'));
    let (number, done) = number.unwrap_or_else(|| panic!("{said}"));
    assert!(done.starts_with(&format!("erasure {number} is done")), "{said}");
    assert_eq!(run(&["erasures", number]), done);
    assert_eq!(json_of(&run(&["erasures", number, "--json"]))["of"], "conversation");

    let names = |said: &str| said.lines().map(|line| line[..1].to_owned()).collect::<Vec<_>>();
    assert_eq!(names(&run(&["erase", "--metadata", "user=42"])), ["a", "b"]);
    assert_eq!(names(&run(&["list"])), ["d"]);
    assert_eq!(run(&["erase", "--metadata", "user=42"]), "there is nothing to erase\n");
    let said = fails(&mut asking(&server, &["erase", "nobody"]), 1);
    assert!(said.contains("nobody: Conversation not found"), "{said}");
    let output = asking(&server, &["erase", "nobody", "d"]).output().unwrap();
    assert_eq!((output.status.code(), names(&text(&output.stdout))), (Some(1), vec!["d".to_owned()]));
    assert!(fails(&mut asking(&server, &["erasures", "7"]), 1).contains("no such erasure"));
}

#[test]
fn a_message_is_redacted_by_its_seq() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_ERASE_WITHIN_MS", "1000").start().unwrap();
    let run = |arguments: &[&str]| asking(&server, arguments);
    fed(run(&["append", "a", "--create"]), "my passport is X1234567");
    let said = succeeds(&mut run(&["erase", "a", "--event", "1", "--wait"]));
    assert!(said.starts_with("event 1 of a: erasure ") && said.contains(" is done"), "{said}");
    let log = succeeds(&mut run(&["events", "a"]));
    assert!(log.starts_with("#1 ") && log.contains("data-erased") && !log.contains("X1234567"), "{log}");
    assert!(
        fails(&mut run(&["erase", "a", "--event", "2"]), 1).contains("a: Conversation has no such event")
    );
    assert!(fails(&mut run(&["erase", "a", "b", "--event", "1"]), 1).contains("one conversation"));
}

#[test]
fn programs_get_json() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let run = |arguments: &[&str]| json_of(&succeeds(&mut asking(&server, arguments)));
    assert_eq!(run(&["health", "--json"])["status"], "ok");
    run(&["put", "a", "--json"]);
    let path = dir.path().join("backup");
    let path = path.to_str().unwrap();
    let taken = run(&["backup", path, "--json"]);
    let verified = run(&["backup", "verify", path, "--json"]);
    for field in ["path", "conversations", "versions", "bytes"] {
        assert!(taken[field] == verified[field] && !taken[field].is_null(), "{taken} {verified}");
    }
    assert_eq!(taken["conversations"], 1);
}

#[test]
fn a_missing_key_is_named_by_its_variable() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_API_KEY", "secret").start().unwrap();
    let said = fails(&mut asking(&server, &["list"]), 1);
    assert!(said.contains("takes nobody without an API key: set FASTPACA_API_KEY"), "{said}");
    let said = fails(asking(&server, &["list"]).env("FASTPACA_API_KEY", "other"), 1);
    assert!(
        said.contains("does not know the API key: look at FASTPACA_API_KEY") && !said.contains("other"),
        "{said}"
    );
}
