//! `fastpaca cluster can-stop`: says whether a node can be stopped without costing any group its majority.
//!
//! The status does not say which nodes host which group. So the result is yes only if it holds for every
//! placement:
//!
//! 1. Every group has three replicas, and none is moving.
//! 2. All other nodes that have replicas are healthy. Each is asked itself, because a node that heals or
//!    catches up looks healthy in the status.
//! 3. Those nodes reach each other.
//!
//! The command precedes an upgrade, so it uses only routes and fields that the previous release has.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use http::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::health::Health;
use crate::client::quorum::STATUS_PATH;
use crate::client::responses::parse;
use crate::client::{ATTEMPTS_APART, Client, ClientError};
use crate::text::on_one_line;

/// The fewest replicas of which a majority remains when one stops.
const REPLICAS_NEEDED: u64 = 3;
/// A node that takes longer to respond counts as unhealthy. A status takes about a second at most.
const RESPONSE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct CanStopArgs {
    /// Name of the node [default: any one node, as before a rolling restart].
    name: Option<String>,

    /// Repeat the check for up to this long, until it succeeds.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    wait: u32,
}

#[derive(Debug, Deserialize)]
struct Status {
    answered_by: String,
    groups: u64,
    moving: u64,
    nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    name: String,
    address: String,
    state: String,
    link: String,
    groups: u64,
}

impl Node {
    fn is_drained(&self) -> bool {
        self.state == "draining" && self.groups == 0
    }
}

/// Returns the text to print. An error says why the node must keep running.
pub(super) async fn run(args: &CanStopArgs, client: &Client) -> Result<String, String> {
    let name = args.name.as_deref();
    let deadline = Instant::now() + Duration::from_secs(args.wait.into());
    while let Err(why) = check(client, name).await {
        if Instant::now() >= deadline {
            return Err(on_one_line(&format!("do not stop {}: {why}", name.unwrap_or("any node"))));
        }
        sleep(ATTEMPTS_APART).await;
    }
    Ok(format!("{} can be stopped\n", name.unwrap_or("any one node")))
}

async fn check(client: &Client, name: Option<&str>) -> Result<(), String> {
    let status: Status = get(client, STATUS_PATH).await?;
    let remaining = remaining_nodes(&status, name)?;
    let checks = remaining.iter().map(|node| check_node(client, node, &remaining));
    join_all(checks).await.into_iter().collect()
}

/// The nodes that must keep the groups available. Fails if the status alone shows that they cannot.
fn remaining_nodes<'a>(status: &'a Status, name: Option<&str>) -> Result<Vec<&'a Node>, String> {
    if status.nodes.iter().any(|node| node.state == "joining") {
        return Err(format!("{} has not joined a cluster yet", status.answered_by));
    }
    let (stopping, mut remaining): (Vec<&Node>, Vec<&Node>) =
        status.nodes.iter().partition(|node| Some(node.name.as_str()) == name);
    if name.is_some() && stopping.is_empty() {
        return Err("the cluster has no node of that name".to_owned());
    }
    remaining.retain(|node| !node.is_drained());
    if let Some(down) = remaining.iter().find(|node| node.link == "down") {
        return Err(format!("{} is down", down.name));
    }
    if status.moving > 0 {
        return Err(format!("{} groups are still moving", status.moving));
    }
    let replicas: u64 = status.nodes.iter().map(|node| node.groups).sum();
    if replicas < REPLICAS_NEEDED * status.groups && !stopping.iter().any(|node| node.is_drained()) {
        return Err("some groups have fewer than three replicas, so they need every one".to_owned());
    }
    Ok(remaining)
}

/// Asks a node whether it is healthy, and whether it reaches the other remaining nodes.
async fn check_node(client: &Client, node: &Node, remaining: &[&Node]) -> Result<(), String> {
    let Node { name, address, .. } = node;
    let explain = |error| match error {
        ClientError::Rejected { status: 503, said, .. } => format!("{name} is {said}"),
        error => format!("the health of {name} is unknown: {error}. Run this command on a node"),
    };
    let client = client.to_member(address).map_err(explain)?.within(RESPONSE_MAX);
    // A node with a halted replica or a full disk is ready, but may be of no use to a majority.
    if let Health { status, reason: Some(reason) } = get(&client, "/health/ready").await.map_err(explain)? {
        return Err(format!("{name} is {status}: {reason}"));
    }
    let view: Status = get(&client, STATUS_PATH).await.map_err(explain)?;
    if view.answered_by != *name {
        return Err(format!("{address} does not lead to {name} from here. Run this command on a node"));
    }
    let is_remaining = |other: &Node| remaining.iter().any(|node| node.name == other.name);
    match view.nodes.iter().find(|other| other.link == "down" && is_remaining(other)) {
        Some(other) => Err(format!("{name} does not reach {}", other.name)),
        None => Ok(()),
    }
}

/// Reads without retries, because a `503` is a result here.
async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, ClientError> {
    parse(&client.exchange(Method::GET, path, Bytes::new()).await?, path)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::client::testing::node_with;

    const OK: (u16, &str) = (200, r#"{"status": "ok"}"#);

    /// The status of three healthy nodes `a`, `b` and `c`, after a change.
    fn status(answered_by: &str, change: impl FnOnce(&mut Value)) -> String {
        let nodes = ["a", "b", "c"]
            .map(|name| json!({"name": name, "address": "", "state": "active", "link": "up", "groups": 256}));
        let mut status = json!({"answered_by": answered_by, "groups": 256, "moving": 0, "nodes": nodes});
        change(&mut status);
        status.to_string()
    }

    fn remaining(name: Option<&str>, change: impl FnOnce(&mut Value)) -> Result<String, String> {
        let status = serde_json::from_str(&status("a", change)).expect("a status");
        Ok(remaining_nodes(&status, name)?.iter().map(|node| node.name.as_str()).collect())
    }

    #[test]
    fn only_a_node_that_is_down_or_drained_can_stop_while_it_is() {
        assert_eq!(remaining(None, |_| {}).as_deref(), Ok("abc"));
        let down = |status: &mut Value| status["nodes"][2]["link"] = json!("down");
        let drained = |status: &mut Value| {
            status["nodes"][2]["state"] = json!("draining");
            status["nodes"][2]["groups"] = json!(0);
        };
        assert_eq!(remaining(Some("c"), down).as_deref(), Ok("ab"));
        assert_eq!(remaining(Some("c"), drained).as_deref(), Ok("ab"));
        for name in [None, Some("a")] {
            assert_eq!(remaining(name, down), Err("c is down".to_owned()));
            assert!(remaining(name, drained).is_err_and(|why| why.contains("fewer than three replicas")));
        }
    }

    #[test]
    fn no_node_can_stop_while_the_cluster_forms_or_replicas_move() {
        let moving = remaining(Some("a"), |status| status["moving"] = json!(7));
        assert_eq!(moving, Err("7 groups are still moving".to_owned()));
        let joining = remaining(None, |status| status["nodes"][0]["state"] = json!("joining"));
        assert_eq!(joining, Err("a has not joined a cluster yet".to_owned()));
    }

    /// Checks whether `a` can stop, while `b` is healthy and `c` sends these responses.
    async fn check_with(responses_of_c: &[(u16, &str)]) -> Result<(), String> {
        let (b, _) = node_with(&[OK, (200, &status("b", |_| {}))]);
        let (c, _) = node_with(responses_of_c);
        let status_of_a = status("a", |status| {
            status["nodes"][1]["address"] = json!(b.name());
            status["nodes"][2]["address"] = json!(c.name());
        });
        check(&node_with(&[(200, &status_of_a)]).0, Some("a")).await
    }

    #[tokio::test]
    async fn the_other_nodes_must_be_healthy_and_reach_each_other() {
        let without = |node: usize| status("c", |status| status["nodes"][node]["link"] = json!("down"));
        assert_eq!(check_with(&[OK, (200, &without(0))]).await, Ok(()));
        assert_eq!(check_with(&[OK, (200, &without(1))]).await, Err("c does not reach b".to_owned()));

        let healing = (503, r#"{"status": "starting", "reason": "9 groups still heal"}"#);
        assert_eq!(check_with(&[healing]).await, Err("c is starting: 9 groups still heal".to_owned()));
        let halted = (200, r#"{"status": "degraded", "reason": "groups halted"}"#);
        assert_eq!(check_with(&[halted]).await, Err("c is degraded: groups halted".to_owned()));

        let another_node = check_with(&[OK, (200, &status("a", |_| {}))]).await;
        assert!(another_node.is_err_and(|why| why.contains("does not lead to c")));
        assert!(check_with(&[]).await.is_err_and(|why| why.starts_with("the health of c is unknown")));
    }
}
