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
        let (count, connections) = (self.scale.conversations, self.scale.connections);
        let mut clusters = Vec::new();
        for size in SIZES {
            let cluster = Cluster::start_of(size, self.temp_dir()?, |node| node)?;
            self.create(cluster.addresses(), &cluster.pids(), Conversations::first(count), count)?;
            clusters.push(cluster);
        }
        self.compare_sizes(&clusters, &format!("{connections} connections in all"), |_| connections)?;
        let growing = |size| connections * size / SIZES[0];
        self.compare_sizes(&clusters, &format!("{connections} connections for three nodes"), growing)
    }

    fn compare_sizes(
        &mut self,
        clusters: &[Cluster],
        label: &str,
        connections: impl Fn(usize) -> usize,
    ) -> Result<(), Error> {
        let load = |cluster: &Cluster| {
            let (at, all) = (cluster.addresses(), Conversations::first(self.scale.conversations));
            (self.timed(at, append(), all, connections(at.len())), cluster.pids())
        };
        let loads: Vec<_> = clusters.iter().map(load).collect();
        let sums = |name| clusters.iter().map(|cluster| sum(cluster, name)).collect::<Result<Vec<_>, _>>();
        let appends_before = sums(APPENDS)?;
        let before = COUNTERS.iter().map(|(_, name)| sums(name)).collect::<Result<Vec<_>, _>>()?;
        let measured = measure_over_in_turns(&loads, self.scale.rounds)?;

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
            self.report.figure(&format!("{what} per append"), each.join(", "));
        }
        let growth = measured[SIZES.len() - 1].cpu_us() / measured[0].cpu_us();
        self.report.at_most(&format!("CPU × 3 nodes, {label}"), growth, GROWTH_MAX);
        Ok(())
    }
}

fn sum(cluster: &Cluster, name: &str) -> Result<f64, Error> {
    (0..cluster.addresses().len()).map(|node| Ok(cluster.metrics(node)?.sum(name))).sum()
}
