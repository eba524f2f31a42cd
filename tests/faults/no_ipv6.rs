//! `FASTPACA_LISTEN=[::]:PORT`, as the Kubernetes manifests set it, works with and without IPv6.

use std::net::SocketAddr;

use support::faults::{can_trace, strace};
use support::process::{START_MAX, probe, program, server};
use support::{small_node, test_dir};

#[test]
fn a_node_and_its_commands_fall_back_to_ipv4() {
    if !can_trace() {
        return;
    }
    // The first socket of a node is its listener. A kernel without IPv6 rejects it with this error.
    let without_ipv6 = strace("socket", "error=EAFNOSUPPORT:when=1");
    let dir = test_dir();
    let node = small_node(&dir).with_env("FASTPACA_LISTEN", "[::]:0").with_env("FASTPACA_API_KEY", "secret");
    let mut process = node.spawn_under(&without_ipv6).unwrap();
    let address = process.wait_listening(START_MAX).unwrap();
    assert!(address.is_ipv4(), "{address}");

    let mut health = program(&without_ipv6[0]);
    health.args(&without_ipv6[1..]).arg(server()).args(["health", "--live"]);
    let output = health.env("FASTPACA_LISTEN", format!("[::]:{}", address.port())).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    process.kill();

    // Without the fault, IPv4 clients are served as well.
    let mut process = node.spawn().unwrap();
    let port = process.wait_listening(START_MAX).unwrap().port();
    assert_eq!(probe(SocketAddr::from(([127, 0, 0, 1], port)), "/health/live").unwrap(), 200);
}
