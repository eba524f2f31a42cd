//! Erasures: what comes late stays out of the log, and the leader finds out when one is done.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::fake::{CallFault, Cluster, FRESH, id};
use crate::conversation::{Action, ConversationId, Outcome, Rejection};
use crate::shards::remote::transport::Method;
use crate::shards::routing::placement::group_of;
use crate::shards::{
    AskMembers, ErasurePage, ErasureStatus, ErasuresQuery, EventsQuery, MemberReports, Obstacle, Unavailable,
    erasure_number,
};
use crate::store::WipeReport;

/// Three nodes that know generations, with one conversation that has one message.
async fn cluster_with(id: &ConversationId) -> Cluster {
    let cluster = Cluster::of_three();
    cluster.create(id).await;
    cluster.say(1, id, "hello").await.unwrap();
    cluster
}

async fn erase(cluster: &Cluster, id: &ConversationId) -> u64 {
    match cluster.node(2).propose(id, Action::Erase).await {
        Ok(Outcome::Erased { index }) => erasure_number(id, index),
        other => panic!("{other:?}"),
    }
}

/// Otherwise its name would get back to the disks of all replicas.
#[tokio::test(start_paused = true)]
async fn late_writes_to_an_erased_conversation_stay_out_of_the_log() {
    let id = id("chat");
    let cluster = cluster_with(&id).await;
    let erasure = erase(&cluster, &id).await;
    let entries = cluster.group(&id).commands();
    for node in [1, 2, 3] {
        let late = cluster.say(node, &id, "late").await;
        assert!(matches!(late, Ok(Outcome::Rejected(Rejection::NotFound))), "{late:?}");
    }
    assert_eq!(erase(&cluster, &id).await, erasure, "a retry returns the same erasure");
    assert_eq!(cluster.group(&id).commands(), entries);
    cluster.create(&id).await;
    assert!(matches!(
        cluster.say(3, &id, "a new generation").await,
        Ok(Outcome::Appended { first_seq: 1, .. })
    ));
    assert_eq!(cluster.group(&id).commands(), entries + 2);
}

#[tokio::test(start_paused = true)]
async fn no_reader_waits_for_a_version_that_was_erased() {
    let id = id("chat");
    let cluster = cluster_with(&id).await;
    let mut watcher = cluster.node(1).watch(&id).unwrap();
    erase(&cluster, &id).await;
    let begun = Instant::now();
    watcher.beyond(1).await;
    assert!(watcher.is_erased());
    assert!(cluster.node(1).changes(&id, 1, 1 << 20).await.unwrap().is_none());
    assert_eq!(begun.elapsed(), Duration::ZERO);
    cluster.create(&id).await;
    let page = cluster.node(1).changes(&id, 1, 1 << 20).await.unwrap().unwrap();
    assert_eq!((page.first_version, page.version, page.changes.len()), (2, 2, 0));
    assert!(cluster.node(2).describe(&id, FRESH).await.unwrap().is_some());
}

/// A follower may learn of the new generation only after a stream has begun there.
#[tokio::test(start_paused = true)]
async fn a_watcher_that_began_before_a_new_generation_waits_for_its_versions() {
    let id = id("chat");
    let cluster = cluster_with(&id).await;
    erase(&cluster, &id).await;
    let mut watcher = cluster.node(1).watch(&id).unwrap();
    assert!(watcher.is_erased());
    cluster.create(&id).await;
    assert_eq!(watcher.version(), Some(2));
    assert!(timeout(Duration::from_secs(1), watcher.beyond(2)).await.is_err(), "there is nothing new");
    cluster.say(1, &id, "a new generation").await.unwrap();
    watcher.beyond(2).await;
    assert_eq!(watcher.version(), Some(3));
}

/// Without this, a client that redacts a message by its own ID could redact a message of the next generation.
#[tokio::test(start_paused = true)]
async fn a_page_tells_that_an_event_was_found_in_an_earlier_conversation() {
    let id = id("chat");
    let cluster = cluster_with(&id).await;
    let found = cluster.node(2).find_event(&id, "m1", FRESH).await.unwrap().unwrap();
    let past_the_end = EventsQuery { cursor: Some(9), limit: 1, limit_bytes: 1, ..EventsQuery::default() };
    let page = async || cluster.node(2).events(&id, past_the_end.clone(), FRESH).await.unwrap().unwrap();
    assert!(page().await.was_at(found.version));
    erase(&cluster, &id).await;
    cluster.create(&id).await;
    cluster.say(1, &id, "a new generation").await.unwrap();
    assert!(!page().await.was_at(found.version));
}

#[tokio::test(start_paused = true)]
async fn any_node_lists_what_was_erased() {
    let id = id("chat");
    let cluster = cluster_with(&id).await;
    let query = ErasuresQuery { group: group_of(&id), after: 0, is_local: false };
    let list = async |node, query| cluster.node(node).erasures(query).await.unwrap();
    let before = list(3, query).await;
    assert_eq!((before.erased.len(), before.next), (0, None));
    erase(&cluster, &id).await;
    for node in [1, 3] {
        let page = list(node, query).await;
        let [erased] = &page.erased[..] else { panic!("{page:?}") };
        assert_eq!((erased.id, erased.seq, erased.below_version), (id.digest(), 0, 2));
        let rest = ErasuresQuery { after: page.next.unwrap(), ..query };
        let end = ErasurePage { applied_entries: page.applied_entries, ..ErasurePage::default() };
        assert_eq!(list(node, rest).await, end);
        assert!(page.applied_entries > before.applied_entries);
        let local = list(node, ErasuresQuery { is_local: true, ..query }).await;
        assert_eq!(local.erased.is_empty(), local.applied_entries < page.applied_entries, "{local:?}");
    }
    cluster.net.faults.lock().push_back((Method::Erasures, CallFault::Rejected));
    assert_eq!(list(3, query).await.erased.len(), 1);
}

struct FakeMembers(Mutex<MemberReports>);

impl AskMembers for FakeMembers {
    fn wiped(&self) -> BoxFuture<'_, Result<MemberReports, Unavailable>> {
        Box::pin(async { Ok(self.0.lock().clone()) })
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_is_done_once_all_members_have_wiped_their_files() {
    let id = id("chat");
    let cluster = cluster_with(&id).await;
    let members = Arc::new(FakeMembers(Mutex::default()));
    for node in &cluster.nodes {
        node.promise_erasure(Duration::from_secs(3_600));
        node.ask_members_by(members.clone());
    }
    let wiped = |upto| {
        let report = WipeReport { wiped: [(group_of(&id), upto)].into(), ..WipeReport::default() };
        ("b".to_owned(), Ok(report))
    };
    members.0.lock().reports = vec![wiped(1), ("c".to_owned(), Err("out of reach for 3 h".to_owned()))];
    let erasure = erase(&cluster, &id).await;
    let status = async || cluster.node(3).erasure(erasure).await.unwrap().unwrap();
    // Only the leader writes that it is done, and only if it is.
    let some_rounds = || sleep(Duration::from_secs(300));
    some_rounds().await;
    let ErasureStatus { seq, erased_at_ms, due_at_ms, done_at_ms, waits_for, .. } = status().await;
    assert_eq!((seq, due_at_ms - erased_at_ms, done_at_ms), (0, 3_600_000, None));
    let unreachable = Obstacle::Node { name: "c".into(), why: "out of reach for 3 h".into() };
    assert_eq!((waits_for.len(), &waits_for[1]), (2, &unreachable));
    assert_eq!(cluster.metrics(1).erasures_open.get(), 1);

    // One of them left the cluster instead.
    *members.0.lock() = MemberReports {
        reports: vec![wiped(3)],
        removed: vec![("c".to_owned(), u64::MAX)],
        ..MemberReports::default()
    };
    let entries = cluster.group(&id).commands();
    some_rounds().await;
    let ErasureStatus { done_at_ms, waits_for, left_with, .. } = status().await;
    assert!(done_at_ms.is_some() && waits_for.is_empty());
    assert_eq!(left_with, ["c"]);
    assert_eq!(cluster.group(&id).commands(), entries + 1, "it is written once");
    assert_eq!(cluster.metrics(1).erasures_open.get(), 0);
    for unknown in [erasure + 1, erasure + 512, 0, u64::MAX] {
        assert_eq!(cluster.node(3).erasure(unknown).await.unwrap(), None, "{unknown}");
    }
}
