//! Elections among replicas in one process, with real timers, heartbeats and votes. The test decides which
//! links exist.

use openraft::raft::AppendEntriesRequest;

use crate::peer::{Remote, Service};
use crate::raft::group;
use crate::raft::leaders::heartbeat::{self, Heartbeats};
use crate::raft::liveness::{Claims, Condition};
use crate::raft::replication::rpc::method;
use crate::raft::service::{RaftService, Running};
use crate::raft::testing::{Cluster, Fate, Net, PATIENCE, TestNode, append, lose_from, put};
use crate::raft::types::Vote;

use super::*;

/// Time between two rounds of heartbeats.
const ROUND: Duration = Duration::from_millis(100);

/// The parts of a node that elect leaders.
struct Driver {
    node: u128,
    slots: Arc<Slots>,
    liveness: Arc<Liveness>,
    heartbeats: Arc<Heartbeats>,
}

impl Driver {
    /// Starts them as a real node does.
    fn start(node: &TestNode, stop: &CancellationToken) -> Self {
        let group = &node.group;
        let liveness = node.liveness.clone();
        let slots = Arc::new(Slots::new([(group.store.clone(), group.log.clone())].into_iter()));
        slots.get(0).unwrap().set(group.clone());
        let elections = Arc::new(Elections::new(slots.clone(), liveness.clone(), Failure::default()));
        let running = Running { slots: slots.clone(), elections: elections.clone() };
        node.net.serve(node.id, RaftService::new(Arc::new(running)));
        tokio::spawn(elections.serve(Beats::start(), stop.clone()));
        let journal = node.journal.clone();
        let metrics = node.shared.metrics.clone();
        let heartbeats = Arc::new(Heartbeats::new(slots.clone(), liveness.clone(), journal, metrics));
        tokio::spawn(heartbeats.clone().show_pulse(Beats::start(), stop.clone()));
        Self { node: node.id, slots, liveness, heartbeats }
    }

    /// Sends a heartbeat to another node, which responds.
    async fn beat(&self, to: &Self) {
        let sent = Instant::now();
        let from = Remote {
            node_id: self.node,
            name: String::new(),
            incarnation: 1,
            cluster: None,
            address: ([127, 0, 0, 1], 1).into(),
            protocols: (1, 1),
            protocol: 1,
        };
        to.heartbeats.call(&from, heartbeat::METHOD, self.heartbeats.encode()).await.unwrap();
        self.liveness.responded(to.node, sent);
    }

    fn leads(&self) -> bool {
        self.slots.running().any(|group| group.leads_majority() && group.claims_lead())
    }
}

/// Exchanges heartbeats between linked nodes until one of them leads, and returns that one.
async fn leader_of(drivers: &[Driver], are_linked: impl Fn(u128, u128) -> bool) -> &Driver {
    let links = || drivers.iter().flat_map(|one| drivers.iter().map(move |other| (one, other)));
    let links = || links().filter(|(one, other)| one.node != other.node && are_linked(one.node, other.node));
    for (one, other) in links() {
        one.liveness.set_linked(other.node, true);
    }
    let deadline = Instant::now() + PATIENCE / 3;
    loop {
        for (one, other) in links() {
            one.beat(other).await;
        }
        // The old leader may still think that it leads.
        if let Some(leader) = drivers.iter().find(|driver| driver.leads()) {
            return leader;
        }
        assert!(Instant::now() < deadline, "no replica is elected");
        tokio::time::sleep(ROUND).await;
    }
}

/// One of five voters is lost. The leader reaches only one of the others, and these need that one's vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_majority_does_not_prevent_elections() {
    const LEADER: u128 = 1;
    const ITS_FRIEND: u128 = 2;
    const LOST: u128 = 5;
    let are_linked = |one: u128, other: u128| {
        let is_kept = |end, far| end != LOST && (end != LEADER || far == ITS_FRIEND);
        is_kept(one, other) && is_kept(other, one)
    };
    let cluster = Cluster::of(5, group::config()).await;
    cluster
        .net
        .judge(move |_, call| if are_linked(call.from, call.to) { Fate::Served } else { Fate::Rejected });
    let stop = CancellationToken::new();
    let drivers: Vec<Driver> = (0..5).map(|i| Driver::start(cluster.node(i), &stop)).collect();
    assert_ne!(leader_of(&drivers, are_linked).await.node, LEADER);
    stop.cancel();
    drop(drivers);
    cluster.stop().await;
}

/// Bootstraps three replicas. Only the first few calls of the first candidate reach each of the other two.
async fn interrupted_bootstrap(mut calls: [usize; 2]) -> Cluster {
    let net = Arc::<Net>::default();
    net.judge(move |_, call| {
        if call.from != 1 {
            return Fate::Served;
        }
        let left = &mut calls[call.to as usize - 2];
        let fate = if *left > 0 { Fate::Served } else { Fate::Rejected };
        *left = left.saturating_sub(1);
        fate
    });
    let mut cluster = Cluster::bootstrap(3, group::config(), net).await;
    tokio::time::sleep(5 * ROUND).await;
    cluster.kill(0).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_elects_a_leader_whenever_its_first_candidate_stops() {
    for calls in [[0, 0], [1, 0], [1, 1], [2, 0], [2, 2], [3, 2]] {
        println!("calls that arrive: {calls:?}");
        let cluster = interrupted_bootstrap(calls).await;
        let stop = CancellationToken::new();
        let drivers: Vec<Driver> = (1..3).map(|i| Driver::start(cluster.node(i), &stop)).collect();
        assert_ne!(leader_of(&drivers, |_, _| true).await.node, 1);
        stop.cancel();
        drop(drivers);
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_waits_for_its_first_candidate_until_that_one_is_lost_or_has_led() {
    const FIRST: u128 = 1;
    let cluster = interrupted_bootstrap([0, 0]).await;
    let TestNode { group, liveness, .. } = cluster.node(1);
    let later = Instant::now() + PATIENCE;
    assert!(!group.awaits_first_candidate(), "it is out of reach");
    liveness.set_linked(FIRST, true);
    liveness.responded(FIRST, later);
    liveness.heard(FIRST, 1, Condition::default(), Claims::new(), later);
    assert!(group.awaits_first_candidate());

    let vote = Vote::new_committed(1, 1);
    let heartbeat =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
    group.raft.append_entries(heartbeat).await.unwrap().unwrap();
    assert!(!group.awaits_first_candidate(), "it has led");
    cluster.stop().await;
}

/// The old leader calls no election after a transfer, and the third replica lacks an entry at first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_elects_a_leader_if_the_target_of_a_transfer_stops() {
    let mut cluster = Cluster::of(3, group::config()).await;
    cluster.cut(2);
    cluster.leader().write(0, put()).await;
    cluster.kill(1).await;
    cluster.leader().group.transfer(2).await;
    cluster.heal(2);
    let stop = CancellationToken::new();
    let drivers = [0, 2].map(|i| Driver::start(cluster.node(i), &stop));
    assert_eq!(leader_of(&drivers, |_, _| true).await.node, 3);
    stop.cancel();
    drop(drivers);
    cluster.stop().await;
}

/// All nodes lose power. The disk of one loses an entry that a second one has and the third never had. The
/// second one is the last to call an election.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_data_waits_for_one_that_has_it() {
    const LOST: &str = "on one disk of three";
    const LAST_TO_STAND: Duration = Duration::from_secs(4);
    let mut cluster = Cluster::of(3, group::config()).await;
    cluster.leader().write(0, put()).await;
    cluster.agree(1).await;
    cluster.cut(2);
    cluster.leader().write(0, append(&[LOST.to_owned()], None)).await;
    let last = cluster.leader().last_index();
    cluster.node(1).reaches(last).await;
    let whole = cluster.node(1).dumps(1);
    for i in 0..3 {
        cluster.kill(i).await;
    }
    lose_from(cluster.dirs[1].path(), LOST);
    cluster.heal(2);
    for i in 0..3 {
        cluster.launch(i).await;
    }
    let started = Instant::now();
    cluster.net.judge(move |_, call| match (call.from, call.method) {
        (1, method::PRE_VOTE) if started.elapsed() < LAST_TO_STAND => Fate::Rejected,
        _ => Fate::Served,
    });
    let stop = CancellationToken::new();
    let drivers: Vec<Driver> = (0..3).map(|i| Driver::start(cluster.node(i), &stop)).collect();
    leader_of(&drivers, |_, _| true).await;
    for i in 0..3 {
        cluster.node(i).reaches(last + 1).await;
        assert_eq!(cluster.node(i).dumps(1), whole, "node {}", i + 1);
    }
    stop.cancel();
    drop(drivers);
    cluster.stop().await;
}

/// On a starved machine, a pre-vote can be granted just before another replica wins. No client writes here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_a_later_election_finds_a_leader_again() {
    let cluster = Cluster::of(3, group::config()).await;
    cluster.agree(0).await;
    let stop = CancellationToken::new();
    let drivers: Vec<Driver> = (0..3).map(|i| Driver::start(cluster.node(i), &stop)).collect();
    leader_of(&drivers, |_, _| true).await;

    let mut votes = 0;
    cluster.net.judge(move |_, call| {
        votes += usize::from(call.method == method::VOTE);
        if call.method == method::VOTE && votes <= 2 { Fate::Rejected } else { Fate::Served }
    });
    let loser = &cluster.node(2).group;
    let term = loser.term();
    let deadline = Instant::now() + PATIENCE / 3;
    while loser.term() == term || loser.leader().is_none() {
        assert!(Instant::now() < deadline, "no leader is known in term {}", loser.term());
        if loser.term() == term {
            loser.raft.trigger().elect(false).await.unwrap();
        }
        for one in &drivers {
            for other in drivers.iter().filter(|other| other.node != one.node) {
                one.beat(other).await;
            }
        }
        tokio::time::sleep(ROUND).await;
    }
    stop.cancel();
    drop(drivers);
    cluster.stop().await;
}

/// Otherwise a node with a learner could never rest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_election_is_near_while_a_learner_is_linked_to_its_leader() {
    const LEADER: u128 = 1;
    let cluster = Cluster::start().await;
    let leader = cluster.leader();
    let learner = cluster.node(2);
    leader.group.replace_members(&[(1, LEADER), (2, 2)].into(), &[(3, 3)].into()).await.unwrap();
    leader.write(0, put()).await;
    cluster.agree(1).await;
    let wait = learner.group.raft.wait(Some(PATIENCE));
    wait.metrics(|metrics| voters(metrics).all(|id| *id != 3), "lose its vote").await.unwrap();

    let files = (learner.group.store.clone(), learner.group.log.clone());
    let slots = Arc::new(Slots::new([files].into_iter()));
    let elections = Elections::new(slots, learner.liveness.clone(), Failure::default());
    let mut timer = ElectionTimer::new(Instant::now());
    let mut check = || elections.check(&learner.group, &mut timer, Instant::now());
    assert_eq!(check(), Election::Near, "it has not heard from its leader's node");
    learner.liveness.set_linked(LEADER, true);
    learner.liveness.responded(LEADER, Instant::now());
    assert_eq!(check(), Election::Far);
    drop(elections);
    cluster.stop().await;
}
