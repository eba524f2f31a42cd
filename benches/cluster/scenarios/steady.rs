//! A cluster without faults: what replication, forwarding and linearizable reads cost.

use super::{Bench, PREPARING_CONNECTIONS, milliseconds};
use crate::Error;
use crate::load::{APPEND, CONNECTIONS, Conversations, Load, Request};
use crate::nodes::{Cluster, NODES, Single, group_of_number};
use crate::report::Verdict;
use crate::run::{Measured, in_turns};
use std::time::Duration;

const RATE_OF_SINGLE_MIN: f64 = 0.35;
const APPEND_P99_MAX: Duration = Duration::from_millis(25);
const FORWARDING_MAX: Duration = Duration::from_micros(500);

/// The node whose conversations are measured separately, and one that follows it.
const LEADER: usize = 0;
const FOLLOWER: usize = 1;

/// A single node and a cluster with the same conversations. Both run all the time. The idle one costs the
/// other little CPU, as `idle` shows.
pub(super) struct Servers {
    single: Single,
    cluster: Cluster,
}

impl Bench {
    pub(super) fn single_and_cluster(&self) -> Result<Servers, Error> {
        let single = Single::start(self.temp_dir()?, |node| node)?;
        single.at().create(0..self.scale.conversations, PREPARING_CONNECTIONS)?;
        Ok(Servers { single, cluster: self.cluster_with(0..self.scale.conversations)? })
    }

    /// Loads of the same request: to a single node, to the leader of the conversations, and to a follower.
    fn three_ways(
        &self,
        servers: &Servers,
        request: Request,
        connections: usize,
    ) -> Result<[Load; 3], Error> {
        let all = 0..self.scale.conversations;
        let leaders = servers.cluster.leaders()?;
        let led: Vec<u64> =
            all.clone().filter(|number| leaders[group_of_number(*number)] == LEADER).collect();
        if led.is_empty() {
            return Err("a node leads nothing".into());
        }
        let at = servers.cluster.at();
        let led = Conversations::These(led);
        let through = |node| self.timed(&at.through(node), request, led.clone(), connections);
        Ok([self.timed(&servers.single.at(), request, all, connections), through(LEADER), through(FOLLOWER)])
    }

    pub(super) fn appends(&mut self, servers: &Servers) -> Result<(), Error> {
        let [single, at_leader, elsewhere] = self.three_ways(servers, APPEND, CONNECTIONS)?;
        let leaders = servers.cluster.leaderships()?;
        let spread = self.timed(&servers.cluster.at(), APPEND, 0..self.scale.conversations, CONNECTIONS);
        let measured = in_turns([single, spread, at_leader, elsewhere], self.scale.rounds)?;
        let labels = [
            "single node",
            "3 nodes, clients at all",
            "3 nodes, leader's groups, at it",
            "3 nodes, leader's groups, elsewhere",
        ];
        self.report.title(&format!("Durable quorum appends, {CONNECTIONS} connections"));
        self.report.rows(labels, &measured);
        self.report_appends(&measured, &leaders);
        Ok(())
    }

    fn report_appends(&mut self, [single, spread, at_leader, elsewhere]: &[Measured; 4], leaders: &[u64]) {
        for (node, leads) in leaders.iter().enumerate() {
            let cost = format!("{:.1} µs, leads {leads} groups", spread.cpu_us_of(node));
            self.report.detail(&format!("CPU per append of the cluster, node-{}", node + 1), cost);
        }
        for (label, one) in [("sent to the leader", at_leader), ("sent to a follower", elsewhere)] {
            let others: Vec<String> = (0..NODES)
                .filter(|node| *node != LEADER)
                .map(|node| format!("{:.1} µs", one.cpu_us_of(node)))
                .collect();
            let cost = format!("{:.1} µs; followers {}", one.cpu_us_of(LEADER), others.join(", "));
            self.report.value(&format!("CPU per append {label}: leader"), cost);
        }
        let ratio = spread.rate() / single.rate();
        self.report.at_least("quorum append rate, × single node", ratio, RATE_OF_SINGLE_MIN);
        let p99 = Duration::from_micros(spread.outcome.p99_us);
        self.report.target(
            "quorum append p99",
            format!("{:.1} ms", p99.as_secs_f64() * 1e3),
            format!("< {}", milliseconds(APPEND_P99_MAX)),
            Verdict::of(p99 < APPEND_P99_MAX),
        );
    }

    pub(super) fn forwarded(&mut self, servers: &Servers) -> Result<(), Error> {
        let title = "Durable appends to conversations of one leader, 1 connection";
        let [_, here, elsewhere] = self.three_rows(title, self.three_ways(servers, APPEND, 1)?)?;
        let added = elsewhere.outcome.p50_us as i64 - here.outcome.p50_us as i64;
        self.report.target(
            "forwarded append, p50, added",
            format!("{:.2} ms", added as f64 / 1e3),
            format!("< {:.1} ms", FORWARDING_MAX.as_secs_f64() * 1e3),
            Verdict::of(added < FORWARDING_MAX.as_micros() as i64),
        );
        Ok(())
    }

    pub(super) fn reads(&mut self, servers: &Servers) -> Result<(), Error> {
        for connections in [1, CONNECTIONS] {
            let title = format!("Linearizable reads of a conversation, {connections} connections");
            self.three_rows(&title, self.three_ways(servers, Request::Describe, connections)?)?;
        }
        Ok(())
    }

    /// Measures and prints the loads of [`Bench::three_ways`].
    fn three_rows(&mut self, title: &str, loads: [Load; 3]) -> Result<[Measured; 3], Error> {
        let measured = in_turns(loads, self.scale.rounds)?;
        self.report.title(title);
        self.report.rows(["single node", "at the leader's node", "at another node"], &measured);
        Ok(measured)
    }
}
