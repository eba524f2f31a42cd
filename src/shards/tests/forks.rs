//! Forks are read from their source until they are copied, whichever node leads and whatever becomes of the
//! source.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::fake::{Cluster, FRESH, WriteFault, id, put, say};
use crate::conversation::{
    Action, CompactRange, ConversationId, ForkRef, Guard, Outcome, Rejection, Revisions, WindowQuery,
};
use crate::formats::stored::redacted::placeholder;
use crate::shards::remote::transport::Method;
use crate::shards::routing::local::LocalReplica;
use crate::shards::routing::placement::group_of;
use crate::shards::{AskMembers, MemberReports, Shards, Unavailable};
use crate::store::WipeReport;

const NODES: u128 = 4;
const EVENTS: u64 = 5;

/// Nodes 1, 2 and 3 host the source, and node 1 leads. Nodes 2, 3 and 4 host the fork, and node 4 leads.
struct Family {
    cluster: Cluster,
    source: ConversationId,
    fork: ConversationId,
}

impl Family {
    async fn new() -> Family {
        let source = id("source");
        let fork = id("fork");
        let of_source = group_of(&source);
        let hosts = |group| if group == of_source { vec![1, 2, 3] } else { vec![4, 3, 2] };
        let cluster = Cluster::new(NODES, hosts);
        cluster.create(&source).await;
        for n in 1..=EVENTS {
            cluster.say(1, &source, &format!("event {n}")).await.unwrap();
        }
        cluster.ready(2).await;
        cluster.ready(3).await;
        // Leaders look for forks some time after a pin, and at first every 100 ms. This clock stands still
        // while a request is served. So none of them looks until the next one is done.
        sleep(Duration::from_millis(50)).await;
        Family { cluster, source, fork }
    }

    async fn fork(&self, node: u128, at_seq: u64) -> Outcome {
        self.fork_if(Guard::default(), node, at_seq).await
    }

    async fn fork_if(&self, guard: Guard, node: u128, at_seq: u64) -> Outcome {
        self.cluster.node(node).fork(&self.fork, guard, &self.source, at_seq).await.unwrap()
    }

    /// Creates the fork, and keeps everything else from being written to it.
    async fn fork_uncopied(&self, node: u128, at_seq: u64) {
        let forked = self.fork(node, at_seq).await;
        assert!(matches!(forked, Outcome::Settled { created: true, .. }), "{forked:?}");
        self.cluster.group(&self.fork).faults.lock().extend([WriteFault::Hangs; 100]);
        assert!(!self.is_copied());
    }

    fn is_copied(&self) -> bool {
        let leader = self.cluster.replica(4, &self.fork);
        leader.store().read(&self.fork, |c, _| c.copied_from().is_none()).unwrap().unwrap()
    }

    /// Lets the fork be copied, and waits for that.
    async fn copy(&self) {
        self.cluster.group(&self.fork).faults.lock().clear();
        while !self.is_copied() || self.pins() > 0 {
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// How many pins the source has. 0 if it is gone.
    fn pins(&self) -> usize {
        let leader = self.cluster.group(&self.source).leader.borrow().unwrap();
        let store = self.cluster.replica(leader, &self.source).store().clone();
        store.read_also_hidden(&self.source, |c, _| c.pins().len()).unwrap().unwrap_or(0)
    }

    async fn bodies(&self, node: u128, id: &ConversationId) -> Vec<Bytes> {
        let window = self.cluster.node(node).window(id, WindowQuery::default(), FRESH).await;
        window.unwrap().unwrap().messages.into_iter().map(|message| message.body).collect()
    }

    /// Whether the group of the first conversation has the id of the other one in its log.
    fn knows(&self, of: &ConversationId, other: &ConversationId) -> bool {
        self.cluster.group(of).has(other.as_str())
    }

    async fn check_bodies(&self, expected: &[Bytes]) {
        for node in 1..=NODES {
            assert_eq!(self.bodies(node, &self.fork).await, expected, "node {node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_reads_a_fork_before_it_is_copied() {
    let family = Family::new().await;
    let expected = &family.bodies(1, &family.source).await[..4];
    family.fork_uncopied(2, 4).await;
    family.check_bodies(expected).await;
    assert!(!family.is_copied());
    family.copy().await;
    family.check_bodies(expected).await;
}

/// While nothing is pinned, no leader looks for pins.
#[tokio::test(start_paused = true)]
async fn a_fork_is_copied_immediately_after_a_long_idle_period() {
    let family = Family::new().await;
    for (source, fork) in [(&family.source, &family.fork), (&family.fork, &id("another"))] {
        sleep(Duration::from_secs(10)).await;
        let begun = Instant::now();
        let forked = family.cluster.node(1).fork(fork, Guard::default(), source, EVENTS).await;
        assert!(matches!(forked, Ok(Outcome::Settled { created: true, .. })), "{forked:?}");
        let leader = family.cluster.group(fork).leader.borrow().unwrap();
        let replica = family.cluster.replica(leader, fork);
        let is_copied = || replica.store().read(fork, |c, _| c.copied_from().is_none()).unwrap().unwrap();
        while !is_copied() {
            assert!(begun.elapsed() < Duration::from_millis(100), "it is not copied");
            sleep(Duration::from_millis(1)).await;
        }
    }
}

/// When one of the two is erased, only the nodes of its own group wipe their files.
#[tokio::test(start_paused = true)]
async fn neither_group_has_the_id_of_the_other_conversation() {
    let family = Family::new().await;
    let Family { cluster, source, fork } = &family;
    family.fork_uncopied(2, 4).await;
    assert_eq!(family.bodies(4, fork).await.len(), 4);
    family.copy().await;
    let again = family.fork(3, 4).await;
    assert!(matches!(again, Outcome::Settled { created: false, changed: false, .. }), "{again:?}");
    assert_eq!(family.fork(4, 3).await, Outcome::Rejected(Rejection::ConversationExists));
    for erased in [fork, source] {
        cluster.node(1).propose(erased, Action::Erase).await.unwrap();
    }
    assert!(family.knows(source, source) && family.knows(fork, fork), "the test finds what it looks for");
    assert!(!family.knows(source, fork) && !family.knows(fork, source));
}

#[tokio::test(start_paused = true)]
async fn forks_inherit_superseded_summaries() {
    let family = Family::new().await;
    for to in [2, 4] {
        let Action::Append { messages, .. } = say("summary") else { unreachable!("it appends") };
        let range = CompactRange { from: None, to: Some(to) };
        let compact = Action::summarise(range, messages, None, None);
        family.cluster.node(1).propose(&family.source, compact).await.unwrap();
    }
    let Outcome::Settled { description, .. } = family.fork(4, EVENTS).await else { panic!("no fork") };
    assert_eq!(description.version, EVENTS + 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_goes_on_copying() {
    let family = Family::new().await;
    let expected = family.bodies(1, &family.source).await;
    family.fork_uncopied(1, EVENTS).await;
    let faults = &family.cluster.group(&family.fork).faults;
    while faults.lock().len() == 100 {
        sleep(Duration::from_millis(10)).await;
    }
    // The old one has begun, and still waits for a response.
    family.cluster.replica(3, &family.source).apply_all();
    family.cluster.group(&family.source).is_led_by(3);
    family.copy().await;
    family.check_bodies(&expected).await;
}

#[tokio::test(start_paused = true)]
async fn an_erased_source_stays_for_its_fork_alone() {
    let family = Family::new().await;
    let Family { cluster, source, .. } = &family;
    let expected = family.bodies(1, source).await;
    family.fork_uncopied(3, EVENTS).await;
    let erased = cluster.node(2).propose(source, Action::Erase).await.unwrap();
    assert!(matches!(erased, Outcome::Erased { .. }), "{erased:?}");
    for node in 1..=NODES {
        assert_eq!(cluster.node(node).describe(source, FRESH).await.unwrap(), None, "node {node}");
    }
    family.check_bodies(&expected).await;
    let early = cluster.node(1).propose(source, put()).await.unwrap();
    assert_eq!(early, Outcome::Rejected(Rejection::BeingCopied));
    family.copy().await;
    assert_eq!(cluster.node(1).propose(source, Action::Erase).await.unwrap(), erased, "it is gone");
    cluster.create(source).await;
    assert!(family.bodies(1, source).await.is_empty());
    family.check_bodies(&expected).await;
}

#[tokio::test(start_paused = true)]
async fn content_that_is_redacted_in_the_source_is_not_copied() {
    let family = Family::new().await;
    let Family { cluster, source, .. } = &family;
    let said = family.bodies(1, source).await;
    family.fork_uncopied(2, EVENTS).await;
    let placeholder = placeholder(std::str::from_utf8(&said[1]).unwrap()).unwrap();
    let redacted = cluster
        .node(3)
        .propose(source, Action::Redact { seq: 2, placeholder, at_version: None, ends_summaries: false })
        .await
        .unwrap();
    assert!(matches!(redacted, Outcome::Redacted { .. }), "{redacted:?}");
    let left = family.bodies(1, source).await;
    assert_ne!(left, said);
    family.copy().await;
    family.check_bodies(&left).await;
}

#[tokio::test(start_paused = true)]
async fn a_fork_is_created_although_its_client_gives_up() {
    let family = Family::new().await;
    family.cluster.net.held.send_replace(Some(Method::ForwardWrite));
    let given_up = timeout(Duration::from_secs(1), family.fork(1, EVENTS)).await;
    assert!(given_up.is_err() && family.pins() == 1);
    family.cluster.net.held.send_replace(None);
    let copied = async {
        while family.pins() > 0 {
            sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(timeout(Duration::from_secs(5), copied).await.is_ok(), "the source still waits for the fork");
    assert!(family.is_copied());
}

/// For example, the node that was to create the fork is killed right after the pin.
#[tokio::test(start_paused = true)]
async fn an_erased_source_is_freed_in_the_end_if_its_fork_never_comes() {
    let family = Family::new().await;
    let Family { cluster, source, fork } = &family;
    let pin = Action::Pin { fork: ForkRef::In(group_of(fork)), at_seq: EVENTS };
    let pinned = cluster.node(1).propose(source, pin).await.unwrap();
    assert!(matches!(pinned, Outcome::Pinned { .. }), "{pinned:?}");
    cluster.node(1).propose(source, Action::Erase).await.unwrap();

    // It waits for six request timeouts, which are 10 s here.
    sleep(Duration::from_secs(40)).await;
    assert_eq!(cluster.node(1).describe(source, FRESH).await.unwrap(), None);
    let early = cluster.node(1).propose(source, put()).await.unwrap();
    assert_eq!(early, Outcome::Rejected(Rejection::BeingCopied));
    sleep(Duration::from_secs(21)).await;
    assert_eq!(family.pins(), 0);
    cluster.create(source).await;
    assert!(family.bodies(1, source).await.is_empty());
}

/// Reports for the nodes of a cluster, of which one may be unreachable.
struct Members {
    nodes: Vec<Shards>,
    is_one_down: AtomicBool,
}

impl Members {
    fn of(cluster: &Cluster) -> Arc<Members> {
        let members = Arc::new(Members { nodes: cluster.nodes.clone(), is_one_down: AtomicBool::new(false) });
        cluster.nodes.iter().for_each(|node| node.ask_members_by(members.clone()));
        members
    }
}

impl AskMembers for Members {
    fn wiped(&self) -> BoxFuture<'_, Result<MemberReports, Unavailable>> {
        let forking = self.nodes.iter().map(|node| Some(node.forking_for().as_millis() as u64));
        let up = forking.map(|forking_ms| Ok(WipeReport { forking_ms, ..WipeReport::default() }));
        let down = self.is_one_down.load(Ordering::Relaxed).then(|| Err("out of reach".to_owned()));
        let reports = up.chain(down).map(|report| (String::new(), report)).collect();
        Box::pin(async { Ok(MemberReports { reports, ..MemberReports::default() }) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_pin_without_a_fork_is_released_soon_after_all_members_are_back() {
    let family = Family::new().await;
    let Family { cluster, source, fork } = &family;
    let members = Members::of(cluster);
    members.is_one_down.store(true, Ordering::Relaxed);
    let pin = Action::Pin { fork: ForkRef::In(group_of(fork)), at_seq: EVENTS };
    cluster.node(1).propose(source, pin).await.unwrap();
    cluster.node(1).propose(source, Action::Erase).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    assert_eq!(family.pins(), 1, "the unreachable member may be creating the fork");
    members.is_one_down.store(false, Ordering::Relaxed);
    sleep(Duration::from_secs(6)).await;
    assert_eq!(family.pins(), 0);
    cluster.create(source).await;
}

#[tokio::test(start_paused = true)]
async fn a_pin_stays_for_a_member_that_is_slow_to_create_the_fork() {
    let family = Family::new().await;
    let expected = family.bodies(1, &family.source).await;
    Members::of(&family.cluster);
    family.cluster.net.held.send_replace(Some(Method::ForwardWrite));
    let slow = async {
        sleep(Duration::from_secs(9)).await;
        family.cluster.net.held.send_replace(None);
    };
    let (forked, ()) = tokio::join!(family.fork(1, EVENTS), slow);
    assert!(matches!(forked, Outcome::Settled { created: true, .. }), "{forked:?}");
    timeout(Duration::from_secs(5), family.copy()).await.expect("the source is still pinned");
    family.check_bodies(&expected).await;
}

#[tokio::test(start_paused = true)]
async fn an_erased_fork_frees_its_source() {
    let family = Family::new().await;
    let Family { cluster, source, fork } = &family;
    family.fork(2, EVENTS).await;
    for id in [source, fork] {
        let erased = cluster.node(3).propose(id, Action::Erase).await.unwrap();
        assert!(matches!(erased, Outcome::Erased { .. }), "{erased:?}");
        assert_eq!(cluster.node(1).describe(id, FRESH).await.unwrap(), None);
    }
    let begun = Instant::now();
    for id in [source, fork] {
        cluster.create(id).await;
        assert!(cluster.node(1).describe(id, FRESH).await.unwrap().is_some());
    }
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
}

/// The old conversation stays for a while, since another fork still copies from it. Meanwhile the pin of the
/// new one must not end.
#[tokio::test(start_paused = true)]
async fn an_erased_conversation_begins_again_as_a_fork() {
    for is_source in [true, false] {
        let family = Family::new().await;
        let expected = family.bodies(1, &family.source).await;
        family.fork(2, EVENTS).await;
        family.copy().await;
        let Family { cluster, source, fork } = &family;
        let (erased, from) = if is_source { (source, fork) } else { (fork, source) };
        let is_apart = |id: &ConversationId| ![source, fork].map(group_of).contains(&group_of(id));
        let another = (0..).map(|n| id(&format!("another-{n}"))).find(is_apart).unwrap();
        let forked = cluster.node(1).fork(&another, Guard::default(), erased, EVENTS).await;
        assert!(matches!(forked, Ok(Outcome::Settled { created: true, .. })), "{forked:?}");
        cluster.group(&another).faults.lock().extend([WriteFault::NotLeader; 1_000]);
        cluster.node(1).propose(erased, Action::Erase).await.unwrap();

        let copies_go_on = async {
            sleep(Duration::from_secs(1)).await;
            cluster.group(&another).faults.lock().clear();
        };
        let forked = cluster.node(1).fork(erased, Guard::default(), from, EVENTS);
        let (forked, ()) = tokio::join!(forked, copies_go_on);
        assert!(matches!(forked, Ok(Outcome::Settled { created: true, .. })), "{forked:?}");
        let is_copied = || {
            let leader = cluster.group(erased).leader.borrow().unwrap();
            let replica = cluster.replica(leader, erased);
            replica.store().read(erased, |c, _| c.copied_from().is_none()).unwrap().unwrap()
        };
        let copied = async {
            while !is_copied() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        assert!(timeout(Duration::from_secs(60), copied).await.is_ok(), "it is not copied");
        cluster.node(1).propose(from, Action::Erase).await.unwrap();
        for node in 1..=NODES {
            assert_eq!(family.bodies(node, erased).await, expected, "node {node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_pinned_for_a_fork_that_is_rejected() {
    let family = Family::new().await;
    let beyond = family.fork(1, EVENTS + 1).await;
    assert!(matches!(beyond, Outcome::Rejected(Rejection::InvalidRange { .. })), "{beyond:?}");
    let guard = Guard { one_of: Some(Revisions::Any), ..Guard::default() };
    let rejected = family.fork_if(guard, 1, 3).await;
    assert_eq!(rejected, Outcome::Rejected(Rejection::PreconditionFailed { current: None }));
    assert_eq!(family.pins(), 0);
    family.fork_uncopied(1, 3).await;
    family.cluster.group(&family.fork).faults.lock().clear();
    let again = family.fork(2, 3).await;
    assert!(matches!(again, Outcome::Settled { created: false, changed: false, .. }), "{again:?}");
    assert_eq!(family.fork(4, 2).await, Outcome::Rejected(Rejection::ConversationExists));
    assert_eq!(family.pins(), 1, "that of the fork which exists");
    family.copy().await;
    let missing = family.cluster.node(1).fork(&id("other"), Guard::default(), &id("nobody"), 0).await;
    assert_eq!(missing.unwrap(), Outcome::Rejected(Rejection::NotFound));
}
