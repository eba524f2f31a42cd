//! A node without a key serves only its neighbours. It runs in a network namespace in which all addresses of
//! the test are local, so no packet leaves the machine.

use std::process::Command;

use fastpaca::config::PEER_PATH;
use support::process::{Process, START_MAX};
use support::skip::{has, skip};
use support::{small_node, test_dir, until};

use crate::run::text;

const PRIVATE: &str = "10.9.0.7";
/// Public addresses that are reserved for documentation.
const OWN: &str = "198.51.100.1";
const SAME_SUBNET: &str = "198.51.100.7";
const STRANGER: &str = "192.0.2.7";
const LIST: &str = "/v1/conversations";

/// The body of the response, followed by its status.
fn get(server: &Process, from: &str, host: &str, path: &str) -> String {
    let mut curl = Command::new("nsenter");
    curl.args(["--net", "--target", &server.pid().to_string(), "curl", "-s", "--noproxy", "*"]);
    curl.args(["-w", "%{http_code}", "--interface", from, "-H", &format!("Host: {host}")]);
    text(&curl.arg(format!("http://{PRIVATE}:4000{path}")).output().unwrap().stdout)
}

#[tokio::test]
async fn a_node_without_a_key_serves_no_stranger_unless_it_trusts_the_network() {
    if !has("ip") || !has("curl") || !has("nsenter") {
        return;
    }
    if !Command::new("unshare").args(["--net", "true"]).output().unwrap().status.success() {
        return skip("Run as root, to make network namespaces.");
    }
    let setup = format!(
        "ip link set lo up && ip addr add {PRIVATE}/32 dev lo && ip addr add {OWN}/24 dev lo && \
         ip route add local {STRANGER}/32 dev lo && exec \"$0\""
    );
    let dir = test_dir();
    let node = small_node(&dir)
        .with_program(["unshare", "--net", "sh", "-c", &setup].map(String::from).into())
        .with_env("FASTPACA_LISTEN", "0.0.0.0:4000");
    for trusts in [false, true] {
        let mut server = node.clone().with_env("FASTPACA_TRUST_NETWORK", trusts.to_string()).spawn().unwrap();
        server.wait_listening(START_MAX).unwrap();
        until("it is ready", async || get(&server, STRANGER, "a.example", "/health/ready").ends_with("200"))
            .await;
        for (from, host, path) in [
            (STRANGER, "a.example", "/metrics"),
            (PRIVATE, "fastpaca.internal:4000", LIST),
            (OWN, "198.51.100.1:4000", LIST),
        ] {
            assert!(get(&server, from, host, path).ends_with("200"), "{from} {host} {path}");
        }
        for (from, host, path) in [
            (STRANGER, "node", LIST),
            (SAME_SUBNET, "node", LIST),
            (STRANGER, "node", PEER_PATH),
            (PRIVATE, "a.example", LIST),
        ] {
            let response = get(&server, from, host, path);
            let names_remedies =
                ["FASTPACA_API_KEY", "FASTPACA_TRUST_NETWORK"].iter().all(|it| response.contains(it));
            assert_eq!(
                response.ends_with("403") && names_remedies,
                !trusts,
                "{from} {host} {path}: {response}"
            );
        }
        assert_eq!(server.log().contains("stranger_rejected"), !trusts);
    }
}
