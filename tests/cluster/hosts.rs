//! Tests the simulated hosts, their common name, cuts between them, and clocks, which the scenarios rely on.

use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use support::clock::Clock;
use support::cluster::{Cluster, Shape};
use support::netns::{NAME, Network};
use support::process::Node;
use support::test_dir;

/// Whether a program on one host can reach the server on another.
fn reaches(network: &Network, from: usize, to: usize) -> bool {
    let url = format!("http://{}/health/live", network.socket(to));
    let [program, arguments @ ..] = &network.program(from)[..] else {
        unreachable!("a program is never empty")
    };
    let curl = ["curl", "-sf", "-m", "2", "-o", "/dev/null", &url];
    Command::new(program).args(arguments).args(curl).status().unwrap().success()
}

/// Like [`reaches`], with several attempts, because a busy machine can be slow.
fn comes_to_reach(network: &Network, from: usize, to: usize) -> bool {
    (0..10).any(|_| reaches(network, from, to))
}

#[test]
fn hosts_reach_each_other_until_they_are_cut() {
    let shape = Shape { hosts: true, ..Shape::of(1) };
    let Some(mut cluster) = Cluster::prepare(shape, 2) else { return };
    cluster.start_all();
    cluster.wait_ready();
    let network = cluster.network.as_ref().unwrap();
    assert!(comes_to_reach(network, 1, 0) && comes_to_reach(network, 2, 0));
    network.cut(1, 0);
    assert!(
        !reaches(network, 1, 0) && comes_to_reach(network, 2, 0),
        "what one host says is not heard by another"
    );
    network.heal();
    assert!(comes_to_reach(network, 1, 0));
    network.cut(0, 1);
    assert!(!reaches(network, 1, 0) && comes_to_reach(network, 2, 0), "the responses do not arrive either");
    network.heal();
    network.lose(99);
    assert!(!reaches(network, 1, 0) && !reaches(network, 2, 0));
    network.heal();
    network.lose(10);
    assert!((0..20).any(|_| reaches(network, 1, 0)), "a few lost packets are sent again");
}

#[test]
fn the_name_resolves_to_every_host() {
    let Some(network) = Network::of(3) else { return };
    for host in 0..3 {
        let [program, arguments @ ..] = &network.program(host)[..] else {
            unreachable!("a program is never empty")
        };
        let resolved =
            Command::new(program).args(arguments).args(["getent", "ahostsv4", NAME]).output().unwrap();
        let resolved = String::from_utf8_lossy(&resolved.stdout).into_owned();
        for host in 0..3 {
            assert!(resolved.contains(&network.socket(host).ip().to_string()), "{resolved}");
        }
    }
}

/// The server uses the clock that the test shifts.
#[test]
fn a_clock_is_shifted_while_the_server_runs() {
    let dir = test_dir();
    let Some((clock, node)) = Clock::of(Node::in_dir(dir.path()), dir.path()) else { return };
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
    let process = node.start().unwrap();
    assert!((clock.read() - now()).abs() < 60);
    clock.shift(86_400);
    assert!((clock.read() - now() - 86_400).abs() < 60);
    let said = created_by(&process).expect("a conversation has a time");
    assert!((said - now() - 86_400).abs() < 60, "the server does not go by its clock: {said}");
}

/// Creates a conversation and returns its time of creation by the server's clock, in seconds since 1970.
fn created_by(process: &support::process::Process) -> Option<i64> {
    let url = process.url("/v1/conversations/clock");
    let curl = ["-sf", "-X", "PUT", "-H", "content-type: application/json", "-d", "{}", &url];
    let output = Command::new("curl").args(curl).output().unwrap();
    let response: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let created: jiff::Timestamp = response["created_at"].as_str()?.parse().ok()?;
    Some(created.as_second())
}
