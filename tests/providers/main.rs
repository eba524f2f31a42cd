//! Tests the server against the providers' own Python packages. Each script describes how.
//!
//! `FASTPACA_SEED` selects other conversations, and `FASTPACA_TEST_CYCLES` sets their number.

#![allow(clippy::unwrap_used, clippy::print_stderr)] // Tests panic on failure and print what they did.

use std::env;
use std::process::Command;

use support::installed::python;
use support::process::Node;

/// Runs a script against a new server.
fn passes(script: &str, arguments: &[&str]) {
    let Some(python) = python() else { return };
    let dir = support::test_dir();
    let server = Node::in_dir(dir.path()).start().unwrap();
    let status = Command::new(python)
        .args(["-B", script, &server.url("")])
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/providers"))
        .status();
    assert!(status.unwrap().success());
}

#[test]
fn the_packages_of_providers_accept_requests() {
    let [seed, talks] =
        ["FASTPACA_SEED", "FASTPACA_TEST_CYCLES"].map(|name| env::var(name).unwrap_or_else(|_| "1".into()));
    passes("check.py", &["--turns", "6", "--seed", &seed, "--talks", &talks]);
}

#[test]
fn every_member_of_their_message_unions_round_trips() {
    passes("unions.py", &[]);
}
