//! Conversations end by the leader of their group, if its clock is right.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::fake::{Cluster, id};
use crate::conversation::{Action, ConversationId, NewExpiry, Put};
use crate::shards::routing::local::LocalReplica;

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        sleep(Duration::from_millis(50)).await;
    }
}

/// While no conversation is to end, no leader looks for one.
#[tokio::test(start_paused = true)]
async fn a_conversation_ends_in_time_after_a_long_rest() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    let ended = || cluster.metrics(1).expired_conversations_total.get();
    for before in [0, 1] {
        sleep(Duration::from_secs(10)).await;
        let put = Put { expiry: Some(NewExpiry::At { due_ms: 0 }), ..Put::default() };
        cluster.node(1).propose(&id, Action::Put(put)).await.unwrap();
        let ends = timeout(Duration::from_secs(1), until(|| ended() > before)).await;
        assert!(ends.is_ok(), "{} have ended", ended());
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_ends_nothing_while_the_clocks_have_no_majority() {
    let cluster = Cluster::of_three();
    // They are in different groups.
    let waits = id("a");
    let ends = id("chat-1");
    cluster.group(&ends).is_led_by(2);
    cluster.local(1).is_time_agreed.store(false, Ordering::Relaxed);
    let exists = |node: u128, id: &ConversationId| {
        cluster.replica(node, id).store().read(id, |_, _| ()).unwrap().is_some()
    };
    for (node, id) in [(1, &waits), (2, &ends)] {
        let put = Put { expiry: Some(NewExpiry::At { due_ms: 0 }), ..Put::default() };
        cluster.node(node).propose(id, Action::Put(put)).await.unwrap();
    }
    until(|| cluster.metrics(2).expired_conversations_total.get() == 1).await;
    assert!(!exists(2, &ends) && exists(1, &waits));

    cluster.local(1).is_time_agreed.store(true, Ordering::Relaxed);
    until(|| cluster.metrics(1).expired_conversations_total.get() == 1).await;
    assert!(!exists(1, &waits));
    // The end of what is gone is not proposed.
    assert_eq!([&waits, &ends].map(|id| cluster.group(id).commands()), [2, 2]);
}
