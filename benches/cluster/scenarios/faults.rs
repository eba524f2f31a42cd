//! A node that is killed, and a node that is stopped: how long clients wait, and which requests fail.

use super::{Bench, milliseconds};
use crate::Error;
use crate::clients::{Client, Crowd, Failure, History};
use crate::nodes::{Cluster, NODES};
use crate::report::{Verdict, seconds};
use crate::watch::{Gaps, Moment, Watch, failures, in_words};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const KILL_GAP_MAX: Duration = Duration::from_secs(3);
const KILL_GAP_MEDIAN: Duration = Duration::from_millis(1_500);
const STOP_GAP_MAX: Duration = Duration::from_millis(300);

/// Number of clients of the stopping node, in addition to those of the other nodes.
const STOPPING_CLIENTS: usize = 16;

type Failures = BTreeMap<Failure, u64>;

/// The result of one round of stops.
struct Stopped {
    /// Gaps of all groups from SIGTERM on.
    gaps: Gaps,
    /// Failures at the nodes that keep running.
    failed: Failures,
    /// Failures at the stopping node.
    failed_there: Failures,
}

/// The result of one round of kills.
struct Killed {
    /// Gaps of all groups before the kill, which are caused by the load alone.
    before: Gaps,
    /// Gaps of the groups that the killed node led, and of the others.
    led: Gaps,
    others: Gaps,
    /// Gaps of all groups after the restart.
    back: Gaps,
    ready_after: Duration,
    even_after: Duration,
}

impl Bench {
    /// One client for each conversation. Client n starts at address n, modulo their number, and goes on with
    /// the next one.
    fn crowd(&self, conversations: &[u64], addresses: &[SocketAddr]) -> Crowd {
        let client = |(number, conversation): (usize, &u64)| {
            let mut addresses = addresses.to_vec();
            let first = number % addresses.len();
            addresses.rotate_left(first);
            Client { conversations: vec![*conversation], addresses }
        };
        let clients = conversations.iter().enumerate().map(client).collect();
        Crowd { clients, pause: self.settings.pause }
    }

    pub(super) fn kill(&mut self, cluster: &mut Cluster, conversations: &[u64]) -> Result<(), Error> {
        self.report.title("A node is killed under load");
        let mut led = Gaps::new([]);
        let mut others = Gaps::new([]);
        for round in 0..self.scale.rounds {
            let node = round % NODES;
            let killed = self.kill_one(cluster, conversations, node)?;
            self.report.detail("gaps of its groups", &killed.led);
            self.report.detail("gaps of the others' groups", &killed.others);
            self.report.detail("gaps of all groups before the kill", &killed.before);
            self.report.detail("ready again after", seconds(killed.ready_after));
            self.report.detail("leaders even again after ready and", seconds(killed.even_after));
            self.report.detail("gaps of all groups from the restart to then", &killed.back);
            led.add(killed.led);
            others.add(killed.others);
            let alike = cluster.wait_alike()?;
            self.report.detail("load ended: all replicas alike after", seconds(alike));
        }
        let mut all = led;
        all.add(others);
        self.report.below("longest gap of any group, kill -9", all.max(), KILL_GAP_MAX, milliseconds);
        let what = "longest gap, median over groups, kill -9";
        self.report.below(what, all.median(), KILL_GAP_MEDIAN, milliseconds);
        Ok(())
    }

    fn kill_one(
        &mut self,
        cluster: &mut Cluster,
        conversations: &[u64],
        node: usize,
    ) -> Result<Killed, Error> {
        cluster.settle()?;
        let leaders = cluster.leaders()?;
        let watch = Watch::start(&self.crowd(conversations, &cluster.at().addresses))?;
        std::thread::sleep(self.scale.before_fault);
        let killed = watch.now();
        cluster.kill(node)?;
        std::thread::sleep(self.scale.after_fault);
        let restarted = watch.now();
        let begin = Instant::now();
        cluster.spawn(node)?;
        cluster.wait_ready(node)?;
        let ready_after = begin.elapsed();
        let even_after = cluster.settle()?;
        let end = watch.now();
        let seen = watch.stop()?;
        let first = Moment(0);
        let led = |group: usize| leaders[group] == node;
        let gaps = |from: Moment, to: Moment, wanted: &dyn Fn(usize) -> bool| {
            let of_group =
                |(group, history): (usize, &History)| wanted(group).then(|| history.longest_gap(from, to));
            Gaps::new(seen.iter().enumerate().filter_map(of_group))
        };
        let name = format!("node-{}", node + 1);
        let rate = crate::watch::rate(&seen, first, killed);
        self.report.detail(&format!("{name}: appends per second before"), format!("{rate:.0}"));
        let failed = failures(&seen, killed, restarted);
        self.report.detail("attempts that failed, until repeated", in_words(&failed));
        self.report.detail("the same after its restart", in_words(&failures(&seen, restarted, end)));
        Ok(Killed {
            before: gaps(first, killed, &|_| true),
            led: gaps(killed, restarted, &led),
            others: gaps(killed, restarted, &|group| !led(group)),
            back: gaps(restarted, end, &|_| true),
            ready_after,
            even_after,
        })
    }

    pub(super) fn stop(&mut self, cluster: &mut Cluster, conversations: &[u64]) -> Result<(), Error> {
        self.report.title("A node is stopped under load");
        let mut all = Gaps::new([]);
        let mut failed = Failures::new();
        let mut failed_there = Failures::new();
        for round in 0..self.scale.rounds {
            let stopped = self.stop_one(cluster, conversations, round % NODES)?;
            all.add(stopped.gaps);
            merge(&mut failed, stopped.failed);
            merge(&mut failed_there, stopped.failed_there);
        }
        failed_there.remove(&Failure::Rejected);
        for (what, failed) in [
            ("failed requests at the nodes that stay", failed),
            ("the same at the stopping node, except refused connections", failed_there),
        ] {
            let count: u64 = failed.values().sum();
            self.report.target(what, count, "0", Verdict::of(count == 0));
        }
        self.report.below("longest gap of any group, SIGTERM", all.max(), STOP_GAP_MAX, milliseconds);
        Ok(())
    }

    fn stop_one(
        &mut self,
        cluster: &mut Cluster,
        conversations: &[u64],
        node: usize,
    ) -> Result<Stopped, Error> {
        cluster.settle()?;
        let watch = Watch::start(&self.crowd_around(cluster, conversations, node))?;
        std::thread::sleep(self.scale.before_fault);
        let stopping = watch.now();
        let took = cluster.stop(node)?;
        std::thread::sleep(self.scale.after_fault / 2);
        let end = watch.now();
        let seen = watch.stop()?;
        let (elsewhere, there) = seen.split_at(conversations.len());
        let gaps = |from, to| Gaps::new(elsewhere.iter().map(|history| history.longest_gap(from, to)));
        let before = gaps(Moment(0), stopping);
        let gaps = gaps(stopping, end);
        let failed = failures(elsewhere, stopping, end);
        let failed_there = failures(there, stopping, end);
        let name = format!("node-{}", node + 1);
        let rate = crate::watch::rate(&seen, Moment(0), stopping);
        self.report.detail(&format!("{name}: appends per second before"), format!("{rate:.0}"));
        self.report.detail("ended after", seconds(took));
        self.report.detail("longest gaps before", before);
        self.report.detail("longest gaps from SIGTERM on", &gaps);
        self.report.detail("failed at the others", in_words(&failed));
        let closed = there.iter().flat_map(|history| &history.closed).filter(|at| **at >= stopping.0).count();
        let seen_there = format!("{}; {closed} connections closed between requests", in_words(&failed_there));
        self.report.detail(&format!("{STOPPING_CLIENTS} clients of it saw"), seen_there);
        cluster.spawn(node)?;
        cluster.wait_ready(node)?;
        Ok(Stopped { gaps, failed, failed_there })
    }

    /// One client for each conversation at the nodes that keep running, as behind a load balancer. In
    /// addition some clients at the stopping node, which move on to the others when they fail.
    fn crowd_around(&self, cluster: &Cluster, conversations: &[u64], stopping: usize) -> Crowd {
        let mut crowd = self.crowd(conversations, &cluster.others(stopping));
        let mut addresses = vec![cluster.at().addresses[stopping]];
        addresses.extend(cluster.others(stopping));
        let client = |number: usize| Client {
            conversations: vec![conversations[number * conversations.len() / STOPPING_CLIENTS]],
            addresses: addresses.clone(),
        };
        crowd.clients.extend((0..STOPPING_CLIENTS).map(client));
        crowd
    }
}

fn merge(into: &mut Failures, from: Failures) {
    for (failure, count) in from {
        *into.entry(failure).or_default() += count;
    }
}
