//! Reads are as fresh as asked for, and the same on every node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::fake::{CallFault, Cluster, FRESH, LOCAL, id, say};
use crate::conversation::{Action, EventId, MAX_METADATA_BYTES, Put, Status, WindowQuery, Write};
use crate::shards::remote::transport::Method;
use crate::shards::remote::wire::ReadCall;
use crate::shards::routing::placement::{Placement, group_of};
use crate::shards::types::reads::MIN_VERSION_WAIT;
use crate::shards::types::request::ReadRequest;
use crate::shards::{EventsQuery, FoundEvent, ReadError, ReadOptions, Readiness, WindowRead, message_pack};

fn page() -> EventsQuery {
    EventsQuery { limit: 100, limit_bytes: 1 << 20, ..EventsQuery::default() }
}

#[tokio::test(start_paused = true)]
async fn a_follower_serves_reads_as_fresh_as_requested() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(2).await;
    cluster.say(1, &id, "hello").await.unwrap();
    assert_eq!(cluster.node(2).version(&id, LOCAL).await.unwrap(), Some(0));
    assert_eq!(cluster.node(2).version(&id, FRESH).await.unwrap(), Some(1));
    assert_eq!(cluster.net.calls(Method::Read), 0, "what is hosted here is read here");
}

#[tokio::test(start_paused = true)]
async fn every_node_finds_an_event_by_its_id() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(2).await;
    let Action::Append { messages, .. } = say("hello") else { unreachable!("a message is appended") };
    let write = Write { messages, event_ids: vec![Some(EventId::new("m1", 7))], ..Write::default() };
    cluster.node(1).propose(&id, Action::Write(Box::new(write))).await.unwrap();
    for node in [1, 2, 4] {
        for (event_id, seq) in [("m1", Some(1)), ("m2", None)] {
            let found = cluster.node(node).find_event(&id, event_id, FRESH).await.unwrap();
            assert_eq!(found, Some(FoundEvent { seq, earlier: Vec::new(), version: 1 }), "node {node}");
        }
    }
}

/// The API reads a version first, and then a window that is at least as new.
#[tokio::test(start_paused = true)]
async fn two_reads_need_one_confirmation() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(2).await;
    cluster.say(1, &id, "hello").await.unwrap();
    for node in [2, 4] {
        let version = cluster.node(node).version(&id, FRESH).await.unwrap().unwrap();
        let confirmations = cluster.net.calls(Method::ReadIndex);
        let window = cluster.node(node).window_since(&id, WindowQuery::default(), version).await;
        assert_eq!((version, window.unwrap().unwrap().version), (1, 1), "node {node}");
        assert_eq!(cluster.net.calls(Method::ReadIndex), confirmations, "node {node}");
    }
}

/// Until there is a new leader, the other replicas do not know that the version is committed.
#[tokio::test(start_paused = true)]
async fn a_window_waits_for_a_new_leader_after_its_version_was_confirmed() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(2).await;
    cluster.ready(3).await;
    cluster.say(1, &id, "hello").await.unwrap();
    let version = cluster.node(4).version(&id, FRESH).await.unwrap().unwrap();
    cluster.group(&id).is_led_by(None);
    cluster.net.down.write().insert(1);
    let election = async {
        sleep(MIN_VERSION_WAIT + Duration::from_secs(2)).await;
        cluster.group(&id).is_led_by(2);
        cluster.replica(2, &id).apply_all();
    };
    let read = cluster.node(4).window_since(&id, WindowQuery::default(), version);
    let (window, ()) = tokio::join!(read, election);
    assert_eq!(window.unwrap().unwrap().version, 1);
}

#[tokio::test(start_paused = true)]
async fn failed_reads_are_retried() {
    for (node, method) in [(2, Method::ReadIndex), (4, Method::Read)] {
        let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
        let id = id("chat");
        cluster.create(&id).await;
        cluster.ready(2).await;
        cluster.say(1, &id, "hello").await.unwrap();
        for fault in [CallFault::Lost, CallFault::NotSent, CallFault::Rejected] {
            cluster.net.faults.lock().push_back((method, fault));
        }
        assert_eq!(cluster.node(node).version(&id, FRESH).await.unwrap(), Some(1));
        assert!(cluster.net.faults.lock().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_only_local_reads_are_served() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(2).await;
    cluster.group(&id).is_led_by(None);
    let fresh = cluster.node(2).version(&id, FRESH).await;
    assert!(matches!(fresh, Err(ReadError::Unavailable(_))), "{fresh:?}");
    cluster.net.down.write().extend([1, 3]);
    assert_eq!(cluster.node(2).version(&id, LOCAL).await.unwrap(), Some(0));
}

#[tokio::test(start_paused = true)]
async fn concurrent_reads_share_their_read_indexes() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(2).await;
    let before = cluster.net.calls(Method::ReadIndex);
    cluster.net.held.send_replace(Some(Method::ReadIndex));
    let reads = join_all((0..100).map(|_| cluster.node(2).version(&id, FRESH)));
    let release = async {
        // One call is in progress and held up. The write comes after it and before the call that the other
        // reads share.
        while cluster.net.calls(Method::ReadIndex) == before {
            tokio::task::yield_now().await;
        }
        cluster.say(1, &id, "hello").await.unwrap();
        cluster.net.held.send_replace(None);
    };
    let (versions, ()) = tokio::join!(reads, release);
    assert!(versions.into_iter().all(|version| matches!(version, Ok(Some(1)))));
    assert_eq!(cluster.net.calls(Method::ReadIndex) - before, 2);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_hosts_nothing_returns_the_same_results() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    for text in ["one", "two", "three"] {
        cluster.say(4, &id, text).await.unwrap();
    }
    let near = cluster.node(1);
    let far = cluster.node(4);
    assert_eq!(
        far.describe(&id, FRESH).await.unwrap().unwrap(),
        near.describe(&id, FRESH).await.unwrap().unwrap()
    );
    let text = |value: &dyn std::fmt::Debug| format!("{value:?}");
    let query = WindowQuery { explain: true, budget_tokens: Some(15), ..WindowQuery::default() };
    let windows = (far.window(&id, query, FRESH).await, near.window(&id, query, FRESH).await);
    assert_eq!(text(&windows.0.unwrap().unwrap()), text(&windows.1.unwrap().unwrap()));
    let pages = (far.events(&id, page(), FRESH).await, near.events(&id, page(), FRESH).await);
    assert_eq!(text(&pages.0.unwrap().unwrap()), text(&pages.1.unwrap().unwrap()));
    let changes = (far.changes(&id, 1, 1 << 20).await, near.changes(&id, 1, 1 << 20).await);
    assert_eq!(text(&changes.0.unwrap().unwrap()), text(&changes.1.unwrap().unwrap()));
    assert_eq!(far.usage(&id, 2).await.unwrap(), near.usage(&id, 2).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_host_does_not_send_the_sections_that_the_caller_has() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    for text in ["one", "two", "three", "four"] {
        cluster.say(4, &id, text).await.unwrap();
    }
    let far = cluster.node(4);
    let query = WindowQuery::default();
    let first = far.window(&id, query, FRESH).await.unwrap().unwrap();
    let sections = [1..2, 2..3].map(|positions| Arc::new(first.section(positions).unwrap()));
    let mut read = WindowRead {
        query,
        sections: sections.iter().map(|section| (&**section).into()).collect(),
        ..WindowRead::default()
    };
    // As after a redaction of its message.
    read.sections[0].fingerprint ^= 1;
    cluster.say(4, &id, "five").await.unwrap();
    let next = far.window(&id, read, FRESH).await.unwrap().unwrap();
    assert_eq!(next.messages.iter().map(|message| message.seq).collect::<Vec<_>>(), [1, 2, 4, 5]);
    let gaps = next.gaps(&sections).unwrap();
    assert!(matches!(&gaps[..], [gap] if gap.before == 2 && Arc::ptr_eq(&gap.section, &sections[1])));
}

#[tokio::test(start_paused = true)]
async fn every_node_rejects_a_window_that_is_too_large() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    for _ in 0..4 {
        cluster.say(1, &id, &"x".repeat(1_000)).await.unwrap();
    }
    (1..=4).for_each(|node| cluster.node(node).bound_windows(4_000));
    for node in [1, 4] {
        let calls = cluster.net.calls(Method::Read);
        let window = cluster.node(node).window(&id, WindowQuery::default(), FRESH).await;
        assert!(matches!(window, Err(ReadError::WindowTooLarge { bytes_max: 4_000 })), "{window:?}");
        assert!(cluster.net.calls(Method::Read) - calls <= 1, "it is not asked for again");
        // A message has seven tokens.
        let query = WindowQuery { budget_tokens: Some(21), ..WindowQuery::default() };
        let window = cluster.node(node).window(&id, query, FRESH).await.unwrap().unwrap();
        assert_eq!(window.messages.len(), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn other_nodes_report_missing_conversations_and_versions() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    assert_eq!(cluster.node(4).describe(&id("nobody"), FRESH).await.unwrap(), None);
    let chat = id("chat");
    cluster.create(&chat).await;
    let query = WindowQuery { at_version: Some(9), ..WindowQuery::default() };
    let window = cluster.node(4).window(&chat, query, FRESH).await;
    assert!(matches!(window, Err(ReadError::VersionInFuture { requested: 9, current: 0 })), "{window:?}");
    assert_eq!(cluster.net.calls(Method::Read), 2);
    let behind = ReadOptions { min_version: Some(9), ..LOCAL };
    let started = Instant::now();
    let version = cluster.node(4).version(&chat, behind).await;
    assert!(matches!(version, Err(ReadError::Unavailable(_))), "{version:?}");
    assert!(started.elapsed() < MIN_VERSION_WAIT + Duration::from_millis(500), "{:?}", started.elapsed());
    assert!(cluster.net.calls(Method::Read) <= 2 + 6, "each host has a second");
}

/// A host that is behind must not make a read fail, since the leader has everything that was acknowledged.
#[tokio::test(start_paused = true)]
async fn a_read_finds_a_host_that_is_up_to_date() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    // The preferred host has applied nothing of this group.
    cluster.group(&id).is_led_by(2);
    cluster.create(&id).await;
    cluster.say(2, &id, "hello").await.unwrap();
    let far = cluster.node(4);
    let at_1 = ReadOptions { min_version: Some(1), ..LOCAL };
    let started = Instant::now();
    let changes = far.changes(&id, 0, 1 << 20).await.unwrap().unwrap();
    assert_eq!((changes.changes.len(), changes.version), (1, 1));
    assert!(far.usage(&id, 1).await.unwrap().is_some());
    let events = far.events(&id, page(), at_1).await.unwrap().unwrap();
    assert_eq!(events.events.len(), 1);
    assert!(
        started.elapsed() < Duration::from_secs(2),
        "{:?}: what was found out is remembered",
        started.elapsed()
    );
    // Once the leader is known, the host that is behind is not asked.
    far.describe(&id, FRESH).await.unwrap().unwrap();
    let calls = cluster.net.calls(Method::Read);
    far.changes(&id, 1, 1 << 20).await.unwrap().unwrap();
    assert_eq!(cluster.net.calls(Method::Read) - calls, 1);
}

#[tokio::test(start_paused = true)]
async fn a_read_does_not_wait_for_a_missing_conversation() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let chat = id("chat");
    cluster.create(&chat).await;
    cluster.ready(2).await;
    let behind = ReadOptions { min_version: Some(1), ..FRESH };
    for node in [1, 2, 4] {
        let started = Instant::now();
        assert_eq!(cluster.node(node).version(&id("nobody"), behind).await.unwrap(), None, "on node {node}");
        assert!(started.elapsed() < Duration::from_secs(1), "{:?} on node {node}", started.elapsed());
        let version = cluster.node(node).version(&chat, behind).await;
        assert!(matches!(version, Err(ReadError::Unavailable(_))), "{version:?} on node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_demoted_node_is_not_asked_although_it_was_the_last_known_leader() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.say(4, &id, "through node 1").await.unwrap();
    cluster.group(&id).is_led_by(2_u128);
    let placement = Placement::new([(group_of(&id), vec![2, 3, 1])]).with_demoted(vec![1]);
    cluster.placement.send_replace(placement.into());
    let retries = cluster.metrics(4).routing_retries_total.get();
    assert_eq!(cluster.node(4).version(&id, FRESH).await.unwrap(), Some(1));
    assert_eq!(cluster.metrics(4).routing_retries_total.get(), retries);
}

/// An empty replica that is still receiving its state must not report conversations as missing.
#[tokio::test(start_paused = true)]
async fn a_replica_without_its_state_is_not_read() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.say(1, &id, "hello").await.unwrap();
    let group = group_of(&id);
    cluster.placement.send_replace(Placement::new([(group, vec![1, 2, 4])]).into());
    let far = cluster.node(4);
    cluster.host(4, group);
    *cluster.replica(4, &id).belief.write() = Some(None);
    assert_eq!(far.version(&id, LOCAL).await.unwrap(), Some(1), "asked elsewhere");
    cluster.say(4, &id, "passed on").await.unwrap();
    assert_eq!(far.version(&id, FRESH).await.unwrap(), Some(2));
    *cluster.replica(4, &id).belief.write() = None;
    cluster.ready(4).await;
    cluster.net.down.write().extend([1, 2, 3]);
    assert_eq!(far.version(&id, LOCAL).await.unwrap(), Some(2), "served here");
    cluster.net.down.write().clear();

    let other = group + 1;
    cluster.host(4, other);
    let filled = cluster.local(4).replicas.read()[&other].clone();
    *filled.belief.write() = Some(None);
    assert_eq!(far.readiness(), Readiness::Ready, "others serve what it gets later");
}

#[tokio::test(start_paused = true)]
async fn a_node_is_ready_once_its_replicas_are() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    assert!(matches!(cluster.node(4).readiness(), Readiness::Starting(_)), "hosts nothing");
    assert!(matches!(cluster.node(2).readiness(), Readiness::Starting(_)), "has not caught up");
    cluster.ready(2).await;
    cluster.node(2).set_moving_out(true);
    assert_eq!(cluster.node(2).readiness(), Readiness::Draining);
    cluster.create(&id("chat")).await;
    cluster.say(2, &id("chat"), "served on").await.unwrap();
    cluster.node(2).set_moving_out(false);
    assert_eq!(cluster.node(2).readiness(), Readiness::Ready);
    cluster.node(2).reject_writes(true);
    assert_eq!(cluster.node(2).readiness(), Readiness::Draining);
}

#[tokio::test(start_paused = true)]
async fn a_node_stays_ready_during_ordinary_elections() {
    let cluster = Cluster::of_three();
    cluster.ready(2).await;
    // The elections overlap, so for a long time there is always a group without a leader.
    for groups in cluster.groups[..10].windows(2) {
        groups[1].is_led_by(None);
        groups[0].is_led_by(1);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(cluster.node(2).readiness(), Readiness::Ready);
    }
    sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.node(2).readiness(), Readiness::Degraded("group 9 has no leader".into()));
    cluster.groups[9].is_led_by(1);
    assert_eq!(cluster.node(2).readiness(), Readiness::Ready);

    let id = id("chat");
    cluster.group(&id).is_led_by(None);
    cluster.replica(2, &id).cut_off.store(true, Ordering::Relaxed);
    assert!(matches!(cluster.node(2).readiness(), Readiness::Degraded(_)), "no election can end this");
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_is_not_ready() {
    let cluster = Cluster::new(3, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(1).await;
    cluster.group(&id).is_led_by(1);
    cluster.replica(1, &id).cut_off.store(true, Ordering::Relaxed);
    assert!(matches!(cluster.node(1).readiness(), Readiness::Degraded(_)));
    cluster.replica(1, &id).cut_off.store(false, Ordering::Relaxed);
    assert_eq!(cluster.node(1).readiness(), Readiness::Ready);
}

/// If all nodes are full, a balancer that asks for readiness must not keep reads out.
#[tokio::test(start_paused = true)]
async fn a_full_node_is_ready_unless_another_one_takes_appends() {
    let cluster = Cluster::of_three();
    cluster.ready(1).await;
    let node = cluster.node(1);
    let local = cluster.local(1);
    *local.full.write() = true;
    assert!(matches!(node.readiness(), Readiness::Degraded(_)));
    local.others_take_appends.store(false, Ordering::Relaxed);
    assert!(matches!(node.readiness(), Readiness::Limited(_)));
    local.missing_to_reclaim.store(100 << 20, Ordering::Relaxed);
    assert!(matches!(node.readiness(), Readiness::Limited(why) if why.contains("100 MiB more")));
    *local.full.write() = false;
    assert_eq!(node.readiness(), Readiness::Ready);
}

/// Full nodes are ready if this one is not, whatever space it has.
#[tokio::test(start_paused = true)]
async fn other_nodes_are_told_whether_this_one_is_ready() {
    let cluster = Cluster::of_three();
    let node = cluster.node(1);
    let local = cluster.local(1);
    let becomes = async |ready: bool| {
        while local.shown_ready.load(Ordering::Relaxed) != ready {
            sleep(Duration::from_millis(100)).await;
        }
    };
    becomes(true).await;
    *local.full.write() = true;
    sleep(Duration::from_secs(10)).await;
    assert!(local.shown_ready.load(Ordering::Relaxed), "they know of its disk anyway");
    node.set_moving_out(true);
    becomes(false).await;
    node.set_moving_out(false);
    becomes(true).await;
}

/// Otherwise an operator who restarts nodes one by one could take away the majority of groups that this node
/// does not have yet.
#[tokio::test(start_paused = true)]
async fn an_undrained_node_is_ready_once_it_has_its_share() {
    let cluster = Cluster::new(3, |_| vec![1, 2, 3]);
    let lacks = Arc::new(AtomicBool::new(false));
    cluster.node(2).require_share({
        let lacks = lacks.clone();
        move || lacks.load(Ordering::Relaxed).then(|| "a group".to_owned())
    });
    cluster.ready(2).await;
    lacks.store(true, Ordering::Relaxed);
    assert_eq!(cluster.node(2).readiness(), Readiness::Ready, "it had it once");
    cluster.node(2).set_moving_out(true);
    cluster.node(2).set_moving_out(false);
    assert!(matches!(cluster.node(2).readiness(), Readiness::Starting(_)));
    lacks.store(false, Ordering::Relaxed);
    assert_eq!(cluster.node(2).readiness(), Readiness::Ready);
}

#[tokio::test(start_paused = true)]
async fn other_nodes_send_whole_descriptions() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    let description = cluster.node(4).describe(&id, FRESH).await.unwrap().unwrap();
    assert_eq!((description.status, description.version), (Status::Active, 0));
    assert_eq!(&*description.metadata, b"{}");
}

/// A response that is still waiting for its link takes memory, too.
#[tokio::test(start_paused = true)]
async fn responses_keep_their_permits_until_they_are_sent() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    let metadata = format!(r#"{{"x":"{}"}}"#, "y".repeat(MAX_METADATA_BYTES - 8));
    let put = Action::Put(Put { metadata: Some(metadata.into()), ..Put::default() });
    cluster.node(1).propose(&id, put).await.unwrap();
    let request = ReadRequest::Describe;
    let call = ReadCall { id, linearizable: false, min_version: None, wait_ms: None, since: None, request };
    let read = || cluster.node(1).serve(Method::Read as u16, message_pack::encode(&call));
    let mut unsent = join_all((0..64).map(|_| read())).await;
    assert!(unsent.iter().flatten().all(|response| response.len() > 64 << 10), "more than a small one");
    assert!(timeout(Duration::from_secs(1), read()).await.is_err(), "64 are on their way");
    unsent.pop();
    assert!(timeout(Duration::from_secs(1), read()).await.is_ok());
}
