//! Simulates the links between nodes: the network is in memory, time passes only while all tasks wait, and a
//! seed determines everything that happens. `FASTPACA_SEED=7 cargo test --lib peer:: -- --nocapture` replays
//! one seed and prints its trace.
//!
//! All of the module runs, except sockets and TLS. Random numbers that do not change the order of events (ids
//! of processes, nonces, masks) stay random.

mod ledger;
mod network;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use self::ledger::{Call, ECHO, Ledger, PANIC, REJECT, SLOW, Server, body_of};
use self::network::{Net, NodeNetwork};
use super::*;
use crate::testing::{Rng, for_seeds};

const SEEDS: u64 = 80;
/// Faults per run, and the longest pause between them.
const FAULTS: usize = 25;
const PAUSE_MS_MAX: u64 = 1_500;
/// Tasks of each node that make calls, and bursts of calls of each task.
const TASKS: usize = 2;
const BURSTS: usize = 6;
/// Once there are no more faults, everything must work again within this time. It covers the longest silence
/// before a connection is given up, and dialling again.
const HEALED_AFTER: Duration = Duration::from_secs(40);

#[test]
fn calls_are_served_once_or_their_callers_know() {
    for_seeds(SEEDS, run_seed);
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..5 {
        assert_eq!(run_seed(seed), run_seed(seed));
    }
}

fn run_seed(seed: u64) -> String {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    let trace = runtime.block_on(async { World::new(seed).run().await });
    trace.unwrap_or_else(|left| panic!("{left} tasks are left when all is closed"))
}

struct World {
    rng: Rng,
    net: Net,
    ledger: Ledger,
    nodes: Vec<SimNode>,
}

#[derive(Clone)]
struct SimNode {
    id: u128,
    address: SocketAddr,
    /// Replaced with every start of the node.
    peers: Arc<parking_lot::Mutex<Peers>>,
    incarnation: u64,
}

impl SimNode {
    fn peers(&self) -> Peers {
        self.peers.lock().clone()
    }
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = Rng::new(seed);
        let net = Net::new(Rng::new(rng.next_u64()));
        let ledger = Ledger::new();
        let nodes = Vec::new();
        let mut world = World { rng, net, ledger, nodes };
        for id in 1..=2 + u128::from(world.rng.below(2) as u8) {
            let address = SocketAddr::from(([10, 0, 0, id as u8], 4000));
            let peers = world.start(id, address, 1);
            world.nodes.push(SimNode { id, address, peers: Arc::new(peers.into()), incarnation: 1 });
        }
        for node in &world.nodes {
            node.peers().set_targets(world.addresses());
        }
        world
    }

    fn start(&self, id: u128, address: SocketAddr, incarnation: u64) -> Peers {
        let name = format!("node-{id}");
        let settings = PeerSettings { node_id: id, incarnation, listen_port: 4000, ..settings(&name) };
        let network = Arc::new(NodeNetwork { net: self.net.clone(), own: address });
        let runtime = Handle::current();
        let work = Handle::current();
        let peers = Peers::start_over(network, settings, runtime, work, Metrics::new());
        peers.serve(ECHO..=PANIC, Arc::new(Server { node: id, ledger: self.ledger.clone() }));
        self.net.listen(address, peers.clone());
        peers
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    /// Returns the trace, or how many tasks were still running after everything was closed.
    async fn run(mut self) -> Result<String, usize> {
        let mut clients = JoinSet::new();
        for node in 0..self.nodes.len() {
            for _ in 0..TASKS {
                let client = Client {
                    rng: Rng::new(self.rng.next_u64()),
                    ledger: self.ledger.clone(),
                    own: self.nodes[node].clone(),
                    others: self.nodes.iter().filter(|other| other.id != node as u128 + 1).cloned().collect(),
                };
                clients.spawn(client.work());
            }
        }
        for _ in 0..FAULTS {
            sleep(Duration::from_millis(self.rng.below(PAUSE_MS_MAX))).await;
            self.fault();
            self.check_bounds();
        }
        self.net.calm();
        self.ledger.note("calm");
        while let Some(ended) = clients.join_next().await {
            ended.unwrap();
        }
        sleep(HEALED_AFTER).await;
        self.all_reach_all().await;
        for node in &self.nodes {
            node.peers().close();
        }
        self.all_tasks_end().await?;
        Ok(self.ledger.check())
    }

    fn fault(&mut self) {
        let at = self.rng.below(self.nodes.len() as u64) as usize;
        let other = (at + 1) % self.nodes.len();
        let a = self.nodes[at].address;
        let b = self.nodes[other].address;
        let what = match self.rng.below(10) {
            0..=3 => {
                self.net.cut_one();
                "a connection is cut"
            }
            4 => {
                self.net.cut_all(a, b);
                "all connections of two nodes are cut"
            }
            5 => {
                self.net.stall(a, b);
                "nothing gets through between two nodes"
            }
            6 | 7 => {
                self.net.flow();
                "everything gets through"
            }
            8 => {
                self.restart(at);
                "a node is restarted"
            }
            _ => "nothing",
        };
        self.ledger.note(&format!("{what} ({a}, {b})"));
    }

    fn restart(&mut self, at: usize) {
        let SimNode { id, address, .. } = self.nodes[at];
        self.nodes[at].incarnation += 1;
        self.nodes[at].peers().close();
        let peers = self.start(id, address, self.nodes[at].incarnation);
        peers.set_targets(self.addresses());
        *self.nodes[at].peers.lock() = peers;
    }

    fn check_bounds(&self) {
        for (node, other) in self.pairs() {
            let Some(link) = node.peers().0.links.to(other.id) else { continue };
            for caller in link.callers() {
                let (queued, bound) = caller.outbox.queued();
                if queued > bound {
                    self.ledger.add_finding(format!("{queued} bytes wait where {bound} may"));
                }
            }
        }
    }

    fn pairs(&self) -> impl Iterator<Item = (&SimNode, &SimNode)> {
        let others = |node: &SimNode| {
            let own = node.id;
            self.nodes.iter().filter(move |other| other.id != own)
        };
        self.nodes.iter().flat_map(move |node| others(node).map(move |other| (node, other)))
    }

    async fn all_reach_all(&self) {
        for (node, other) in self.pairs() {
            for lane in Lane::ALL {
                let call = Call { to: other.id, method: ECHO, burst: u64::MAX, outcome: None };
                let id = self.ledger.begin(node.id, lane, call);
                let body = [body_of(id, node.id, 10)];
                let result = node.peers().call(other.id, lane, ECHO, &body, HEALED_AFTER).await;
                if let Err(error) = &result {
                    self.ledger.add_finding(format!("{id} fails when all is well again: {error}"));
                }
                self.ledger.end(id, result);
            }
        }
    }

    /// After everything was closed, all tasks must end. Only calls that a service has begun may go on for a
    /// while.
    async fn all_tasks_end(&self) -> Result<(), usize> {
        let alive = || Handle::current().metrics().num_alive_tasks();
        let deadline = Instant::now() + HEALED_AFTER;
        while alive() > 0 && Instant::now() < deadline {
            sleep(Duration::from_millis(100)).await;
        }
        if alive() == 0 { Ok(()) } else { Err(alive()) }
    }
}

/// Makes bursts of calls, each to one node on one lane.
struct Client {
    rng: Rng,
    ledger: Ledger,
    own: SimNode,
    others: Vec<SimNode>,
}

impl Client {
    async fn work(mut self) {
        for _ in 0..BURSTS {
            sleep(Duration::from_millis(self.rng.below(4_000))).await;
            let burst = self.burst();
            if self.rng.chance(10) {
                let given_up = Duration::from_millis(self.rng.below(200));
                let _ = timeout(given_up, burst).await;
            } else {
                burst.await;
            }
        }
    }

    fn burst(&mut self) -> impl Future<Output = ()> + use<> {
        let to = self.others[self.rng.below(self.others.len() as u64) as usize].clone();
        let lane = Lane::ALL[self.rng.below(3) as usize];
        let burst = self.rng.next_u64();
        // Some bursts are larger than the queue of the control lane.
        let is_flood = self.rng.chance(4);
        let count = if is_flood { 20 } else { 1 + self.rng.below(12) };
        let calls: Vec<_> = (0..count).map(|_| self.call(&to, lane, burst, is_flood)).collect();
        async move {
            futures_util::future::join_all(calls).await;
        }
    }

    fn call(
        &mut self,
        to: &SimNode,
        lane: Lane,
        burst: u64,
        is_large: bool,
    ) -> impl Future<Output = ()> + use<> {
        let method = [ECHO, ECHO, ECHO, ECHO, SLOW, SLOW, SLOW, REJECT][self.rng.below(8) as usize];
        let method = if self.rng.chance(1) { PANIC } else { method };
        let size = match self.rng.below(20) {
            _ if is_large => 300_000,
            0 => self.rng.below(400_000),
            1..=4 => self.rng.below(5_000),
            _ => self.rng.below(50),
        };
        let limit = Duration::from_millis(50 << self.rng.below(9));
        let ledger = self.ledger.clone();
        let peers = self.own.peers();
        let own = self.own.id;
        let to_id = to.id;
        let id = ledger.begin(own, lane, Call { to: to_id, method, burst, outcome: None });
        async move {
            let body = [body_of(id, own, size as usize)];
            let outcome = peers.call(to_id, lane, method, &body, limit).await;
            ledger.end(id, outcome);
        }
    }
}
