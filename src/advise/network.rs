//! Network of a node: clients, streams, and the other nodes.

use serde::Serialize;

use super::factors::Factors;
use super::formula::formula;
use super::load::Load;
use super::rule::Rule;
use super::settings::window_bytes;
use super::workload::Workload;

/// One node's peak traffic in bytes a second, including HTTP headers but not TCP's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Network {
    pub clients_in_bytes_per_second: f64,
    pub clients_out_bytes_per_second: f64,
    pub streams_out_bytes_per_second: f64,
    /// To and from other nodes, each way.
    pub peers_bytes_per_second: f64,
}

pub const NETWORK: Rule = Rule {
    id: "network.node",
    title: "network of a node at the peak",
    words: None,
    inputs: "load.*, --message-bytes, --window-messages, nodes, figures",
    source: "bytes counted by the client: `cargo bench --bench advise -- points`. Between nodes each message goes to two replicas, and what another node leads is sent on to it",
    departs: "no bandwidth replaces a short way: keep the nodes less than 5 ms apart.",
};

impl Network {
    pub fn of(workload: &Workload, load: &Load, factors: &Factors, nodes: u64) -> Network {
        let mut network = Network::default();
        let nodes = nodes as f64;
        let lost = workload.nodes_lost(nodes);
        let message_bytes = workload.message_bytes as f64;
        formula! { NETWORK, lost:
            serving = f64::max(nodes - lost, 1.0);
            appends = load.appends_per_second_peak / serving;
            windows = load.windows_per_second_peak / serving;
        }
        let window = window_bytes(&NETWORK, workload);
        formula! { NETWORK:
            network.clients_in_bytes_per_second =
                appends * (message_bytes + factors.request_bytes) + windows * factors.read_request_bytes;
            network.clients_out_bytes_per_second =
                appends * factors.answer_bytes + windows * (window + factors.head_bytes);
            network.streams_out_bytes_per_second =
                load.stream_frames_per_second_peak / serving * (message_bytes + factors.frame_head_bytes);
            copies = f64::min(nodes, 3.0) - 1.0 + (nodes - 1.0) / nodes;
            network.peers_bytes_per_second = appends * (message_bytes + factors.frame_bytes) * copies;
        }
        network
    }
}
