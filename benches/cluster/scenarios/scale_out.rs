//! What an append costs as a cluster grows. Every group keeps three replicas, so in an ideal cluster the CPU
//! of all nodes per append stays the same, and capacity grows with each machine.

use super::{Bench, SIZES};
use crate::Error;
use crate::load::{APPEND, CONNECTIONS};
use crate::nodes::Cluster;
use crate::run::in_turns;

/// Most CPU per append of the largest cluster, × that of the smallest.
const GROWTH_MAX: f64 = 1.2;

const APPENDS: &str = "fastpaca_appended_events_total";
/// The counters that explain the cost. Each is the sum of all nodes and labels.
const COUNTERS: [(&str, &str); 3] = [
    ("forwarded", "fastpaca_forwarded_requests_total"),
    ("syncs", "fastpaca_journal_fsync_seconds_count"),
    ("frames", "fastpaca_peer_frames_sent_total"),
];

impl Bench {
    /// All clusters run side by side, so that they can take turns.
    pub(super) fn scale_out(&mut self) -> Result<(), Error> {
        let [small, medium, large] = SIZES.map(|size| self.cluster_of(size, 0..self.scale.conversations));
        let clusters = [small?, medium?, large?];
        self.compare_sizes(&clusters, &format!("{CONNECTIONS} connections in all"), |_| CONNECTIONS, false)?;
        let growing = |size| CONNECTIONS * size / SIZES[0];
        self.compare_sizes(&clusters, &format!("{CONNECTIONS} connections for three nodes"), growing, false)?;
        self.compare_sizes(&clusters, "the same at the leaders", growing, true)
    }

    fn compare_sizes(
        &mut self,
        clusters: &[Cluster; SIZES.len()],
        label: &str,
        connections: fn(usize) -> usize,
        at_leaders: bool,
    ) -> Result<(), Error> {
        let mut loads = clusters
            .each_ref()
            .map(Cluster::at)
            .map(|at| self.timed(&at, APPEND, 0..self.scale.conversations, connections(at.addresses.len())));
        for (load, cluster) in loads.iter_mut().zip(clusters).filter(|_| at_leaders) {
            *load = load.clone().at_leaders(&cluster.leaders()?);
        }
        let sums = |name| clusters.iter().map(|cluster| sum(cluster, name)).collect::<Result<Vec<_>, _>>();
        let appends_before = sums(APPENDS)?;
        let before = COUNTERS.iter().map(|(_, name)| sums(name)).collect::<Result<Vec<_>, _>>()?;
        let measured = in_turns(loads, self.scale.rounds)?;

        self.report.title(&format!("Scale-out: durable quorum appends, {label}"));
        for (size, one) in SIZES.iter().zip(&measured) {
            self.report.row(&format!("{size} nodes"), one, 1, &measured[0]);
        }
        let appends = sums(APPENDS)?;
        for ((what, name), before) in COUNTERS.into_iter().zip(before) {
            let after = sums(name)?;
            let each =
                |at: usize| format!("{:.2}", (after[at] - before[at]) / (appends[at] - appends_before[at]));
            let each: Vec<String> = (0..SIZES.len()).map(each).collect();
            self.report.value(&format!("{what} per append"), each.join(", "));
        }
        let growth = measured[SIZES.len() - 1].cpu_us() / measured[0].cpu_us();
        self.report.at_most(&format!("CPU × 3 nodes, {label}"), growth, GROWTH_MAX);
        Ok(())
    }
}

fn sum(cluster: &Cluster, name: &str) -> Result<f64, Error> {
    (0..cluster.at().addresses.len()).map(|node| cluster.metric(node, name)).sum()
}
