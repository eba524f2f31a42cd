//! Queries the nodes for `fastpaca advise`: samples each node's metrics twice, some seconds apart, and then
//! reads the cluster's status.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use http::Method;
use tokio::time::Instant;

use super::{EXIT_USAGE, Failed};
use crate::advise::check::{
    Asked, NodeSamples, Observed, Sample, Seen, Unseen, cluster_values, machine_of, node_values,
};
use crate::client::{Client, ClientError};
use crate::config::Config;

/// Maximum number of nodes. All of them are asked at the same time.
const NODES_MAX: usize = 64;

/// The nodes to ask. There is at least one.
pub(super) struct Nodes(Vec<Arc<Client>>);

/// The responses of the nodes.
pub(super) struct Responses {
    /// Each node with its values, or with the reason why it gave none.
    pub(super) nodes: Vec<(String, Result<NodeSamples, ClientError>)>,
    pub(super) asked: Vec<Asked>,
}

impl Nodes {
    /// The nodes at these URLs. If there are no URLs, the node that the settings name.
    pub(super) fn new(urls: &[String], ca: Option<&Path>, config: &Config) -> Result<Nodes, Failed> {
        if urls.len() > NODES_MAX {
            let why = format!("--node: given {} times: expected at most {NODES_MAX}", urls.len());
            return Err(Failed { why, code: EXIT_USAGE });
        }
        if urls.is_empty() {
            return Ok(Nodes(vec![Arc::new(client("FASTPACA_URL", None, ca, config)?)]));
        }
        let each = urls.iter().map(|url| client("--node", Some(url), ca, config).map(Arc::new));
        Ok(Nodes(each.collect::<Result<_, _>>()?))
    }

    /// The Prometheus at this URL, if one is given.
    pub(super) fn prometheus(
        url: Option<&str>,
        ca: Option<&Path>,
        config: &Config,
    ) -> Result<Option<Client>, Failed> {
        url.map(|url| client("--prometheus", Some(url), ca, config).map(Client::without_key)).transpose()
    }

    pub(super) fn clients(&self) -> &[Arc<Client>] {
        &self.0
    }
}

fn client(option: &str, url: Option<&str>, ca: Option<&Path>, config: &Config) -> Result<Client, Failed> {
    Client::new(url, ca, config)
        .map(|client| client.reporting_to(crate::cli::remark))
        .map_err(|error| Failed { why: format!("{option}: {error}"), code: EXIT_USAGE })
}

/// Samples the metrics of all nodes, and then reads the cluster's status. The status is read last, so that it
/// shows nodes that were lost during the sampling.
pub(super) async fn sample(nodes: &Nodes, interval: Duration) -> Responses {
    let sampled = join_all(nodes.0.iter().map(|node| sample_twice(node, interval))).await;
    let names = nodes.0.iter().map(|node| node.name());
    let sampled: Vec<(String, Result<NodeSamples, ClientError>)> = names.zip(sampled).collect();
    let asked =
        join_all(nodes.0.iter().zip(&sampled).map(|(node, (_, samples))| ask(node, samples.as_ref().err())))
            .await;
    Responses { nodes: sampled, asked }
}

async fn sample_twice(node: &Client, interval: Duration) -> Result<NodeSamples, ClientError> {
    let before = read_metrics(node).await?;
    let begin = Instant::now();
    tokio::time::sleep(interval).await;
    let after = read_metrics(node).await?;
    Ok(NodeSamples {
        name: node.name(),
        before,
        after,
        seconds: begin.elapsed().as_secs_f64(),
        at: unix_seconds(),
    })
}

pub(super) async fn read_metrics(node: &Client) -> Result<Sample, ClientError> {
    Ok(Sample::parse(&node.ask_text("/metrics").await?))
}

pub(super) fn unix_seconds() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

async fn ask(node: &Client, why_no_values: Option<&ClientError>) -> Asked {
    let view = node.ask(Method::GET, "/v1/cluster").await;
    let unreached = match (&view, why_no_values) {
        // A node that rejects the request is reachable.
        (Ok(_) | Err(ClientError::Rejected { .. }), _) | (_, Some(ClientError::Rejected { .. })) => None,
        (Err(error), _) => Some(error.to_string()),
    };
    Asked { address: node.name(), unreached, view: view.map_err(|error| error.to_string()) }
}

impl Responses {
    /// Number of nodes in the cluster. If none of them reports it, the number of nodes that were asked.
    pub(super) fn members(&self) -> u64 {
        let views = self.asked.iter().filter_map(|asked| asked.view.as_ref().ok());
        let most = views.filter_map(|view| view["nodes"].as_array()).map(Vec::len).max();
        most.unwrap_or(self.asked.len()) as u64
    }

    /// What was read, as the rules need it.
    pub(super) fn observed(&self) -> Observed {
        let mut observed = cluster_values(&self.asked);
        let mut values = Vec::new();
        for ((name, samples), asked) in self.nodes.iter().zip(&self.asked) {
            match samples {
                Ok(samples) => {
                    values.extend(node_values(samples));
                    observed.machines.push(machine_of(samples));
                }
                Err(_) if asked.unreached.is_some() => {}
                Err(error) => values.extend(without_values(name, error)),
            }
        }
        values.append(&mut observed.values);
        Observed { values, ..observed }
    }
}

/// Returns placeholder values for a node that responds but serves no metrics, for example because it requires
/// a key. Each contains the error instead of a number.
fn without_values(name: &str, error: &ClientError) -> Vec<Seen> {
    let nothing = NodeSamples { name: name.to_owned(), seconds: 1.0, ..NodeSamples::default() };
    let missing = |seen| Seen { value: Err(Unseen::Missing(error.to_string())), ..seen };
    node_values(&nothing).into_iter().map(missing).collect()
}
