//! Detects that a cluster has lost its quorum, so that commands fail with the reason instead of retrying for
//! minutes.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::responses::parse;
use super::{ATTEMPTS_APART, Client, ClientError};
use crate::text::on_one_line;

pub(crate) const STATUS_PATH: &str = "/v1/cluster";

/// The ID of the node's cluster.
pub(crate) async fn cluster_id(client: &Client) -> Result<String, ClientError> {
    let status: serde_json::Value = client.read(STATUS_PATH).await?;
    Ok(status["cluster_id"].as_str().ok_or_else(no_cluster)?.to_owned())
}

pub(crate) fn no_cluster() -> ClientError {
    ClientError::Outage("the node belongs to no cluster yet".to_owned())
}

/// How long a loss of quorum is tolerated, since a node that has just started needs a moment to connect to
/// the others.
const GRACE: Duration = Duration::from_secs(3);

/// The fields of the cluster status that say which groups are available.
#[derive(Debug, Deserialize)]
pub(crate) struct Availability {
    pub(crate) groups_without_quorum: Vec<u16>,
    nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
struct Node {
    name: String,
    link: String,
}

impl Availability {
    /// What is wrong and what to do, on one line. `None` if every group has a quorum.
    pub(crate) fn problem(&self) -> Option<String> {
        let down = self.nodes.iter().filter(|node| node.link == "down");
        let down: Vec<String> = down.map(|node| on_one_line(&node.name)).collect();
        (!self.groups_without_quorum.is_empty()).then(|| {
            format!(
                "{} groups have no quorum, because these nodes are unreachable: {}. Start them again. If their disks \
                 are lost, save the remaining data with `fastpaca backup --local` (docs/cluster.md, \"Recover from a \
                 lost majority\")",
                self.groups_without_quorum.len(),
                down.join(", ")
            )
        })
    }
}

/// Reads the cluster status. `None` if the node does not report it: the caller's own request will then show
/// why.
pub(crate) async fn status(client: &Client) -> Option<Availability> {
    let status = client.exchange(Method::GET, STATUS_PATH, Bytes::new()).await;
    status.and_then(|status| parse(&status, STATUS_PATH)).ok()
}

/// The status, if some groups have no quorum for more than a moment.
pub(crate) async fn lasting_loss(client: &Client) -> Option<Availability> {
    let deadline = Instant::now() + GRACE;
    loop {
        let status = status(client).await.filter(|status| !status.groups_without_quorum.is_empty())?;
        if Instant::now() >= deadline {
            return Some(status);
        }
        sleep(ATTEMPTS_APART).await;
    }
}

/// Fails if some groups have no quorum.
pub(crate) async fn require(client: &Client) -> Result<(), String> {
    lasting_loss(client).await.and_then(|status| status.problem()).map_or(Ok(()), Err)
}
