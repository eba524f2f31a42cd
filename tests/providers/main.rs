//! Tests the server against the providers' own Python packages. Each script describes how.
//!
//! `FASTPACA_SEED` selects other conversations, and `FASTPACA_TEST_CYCLES` sets their number.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests panic on failure and print what they did.

use std::env;
use std::process::{Command, Stdio};

use fastpaca_formats::{Format, broken_rules};
use serde_json::Value;
use support::installed::python;
use support::process::Node;

/// Runs a script against a new server, and returns what it prints. `None` if the test is skipped.
fn passes(script: &str, arguments: &[&str]) -> Option<String> {
    let python = python()?;
    let dir = support::test_dir();
    let server = Node::in_dir(dir.path()).start().unwrap();
    let output = Command::new(python)
        .args(["-B", script, &server.url("")])
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/providers"))
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(output.status.success());
    Some(String::from_utf8(output.stdout).unwrap())
}

#[test]
fn the_packages_of_providers_accept_requests() {
    let [seed, talks] =
        ["FASTPACA_SEED", "FASTPACA_TEST_CYCLES"].map(|name| env::var(name).unwrap_or_else(|_| "1".into()));
    let Some(printed) = passes("check.py", &["--turns", "6", "--seed", &seed, "--talks", &talks]) else {
        return;
    };
    assert!(!printed.is_empty());
    for line in printed.lines() {
        let sent: Value = serde_json::from_str(line).unwrap();
        let format = Format::parse(sent["format"].as_str().unwrap()).unwrap();
        assert_eq!(broken_rules(format, &sent["request"]), [""; 0], "{line}");
    }
}

#[test]
fn every_member_of_their_message_unions_round_trips() {
    passes("unions.py", &[]);
}
