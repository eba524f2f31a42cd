//! What an append costs as a cluster grows. Every group keeps three replicas, so in an ideal cluster the CPU
//! of all nodes per append stays the same, and capacity grows with each machine.

use super::Bench;
use super::steady::append;
use crate::Error;
use crate::load::Conversations;
use crate::nodes::Cluster;
use crate::run::measure_over_in_turns;

const SIZES: [usize; 3] = [3, 6, 9];
/// Most CPU per append of the largest cluster, × that of the smallest.
const GROWTH_MAX: f64 = 1.15;

/// The counters that explain the cost. Each is the sum of all nodes and labels.
const COUNTERS: [(&str, &str); 3] = [
    ("forwarded", "fastpaca_forwarded_requests_total"),
    ("syncs", "fastpaca_journal_fsync_seconds_count"),
    ("frames", "fastpaca_peer_frames_sent_total"),
];

impl Bench {
    /// All clusters run side by side, so that they can take turns.
    pub(super) fn scale_out(&mut self) -> Result<(), Error> {
        let (count, connections) = (self.scale.conversations, self.scale.connections);
        let (mut clusters, mut loads) = (Vec::new(), Vec::new());
        for size in SIZES {
            let cluster = Cluster::start_of(size, self.temp_dir()?, |node| node)?;
            self.create(cluster.addresses(), &cluster.pids(), Conversations::first(count), count)?;
            let load = self.timed(cluster.addresses(), append(), Conversations::first(count), connections);
            loads.push((load, cluster.pids()));
            clusters.push(cluster);
        }
        let sums = |name| clusters.iter().map(|cluster| sum(cluster, name)).collect::<Result<Vec<_>, _>>();
        let before = COUNTERS.iter().map(|(_, name)| sums(name)).collect::<Result<Vec<_>, _>>()?;
        let measured = measure_over_in_turns(&loads, self.scale.rounds)?;

        self.report.title(&format!("Scale-out: durable quorum appends, {connections} connections in all"));
        for (size, one) in SIZES.iter().zip(&measured) {
            self.report.row(&format!("{size} nodes"), one, 1, &measured[0]);
        }
        let appends = sums("fastpaca_appended_events_total")?;
        for ((what, name), before) in COUNTERS.into_iter().zip(before) {
            let after = sums(name)?;
            let each = (0..SIZES.len()).map(|at| format!("{:.2}", (after[at] - before[at]) / appends[at]));
            self.report.figure(&format!("{what} per append"), each.collect::<Vec<_>>().join(", "));
        }
        let growth = measured[SIZES.len() - 1].cpu_us() / measured[0].cpu_us();
        self.report.at_most("CPU per append on 9 nodes, × 3 nodes", growth, GROWTH_MAX);
        Ok(())
    }
}

fn sum(cluster: &Cluster, name: &str) -> Result<f64, Error> {
    (0..cluster.addresses().len()).map(|node| Ok(cluster.metrics(node)?.sum(name))).sum()
}
