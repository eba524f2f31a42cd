//! Requests and readiness while replicas of a group are halted.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::fake::{Cluster, FRESH, LOCAL, id};
use crate::shards::placement::group_of;
use crate::shards::{ListQuery, ReadError, Readiness, Unavailable, WriteError};

#[tokio::test(start_paused = true)]
async fn the_other_replicas_serve_for_a_halted_one() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(3).await;
    cluster.halt(3, group_of(&id));
    cluster.say(3, &id, "served").await.unwrap();
    assert_eq!(cluster.node(3).version(&id, FRESH).await.unwrap(), Some(1));
    let page = cluster.node(3).list(ListQuery { limit: 10, ..ListQuery::default() }).await.unwrap();
    assert_eq!(page.conversations.len(), 1);
    let reason = format!("groups halted on this node: {}", group_of(&id));
    assert_eq!(cluster.node(3).readiness(), Readiness::Limited(reason));
}

/// Node 3 has not learned that the entry is committed, and node 4 does not host the group.
#[tokio::test(start_paused = true)]
async fn every_node_rejects_requests_to_a_halted_group_immediately_and_stays_ready() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let other = id("other");
    let id = id("chat");
    let group = group_of(&id);
    cluster.create(&id).await;
    cluster.create(&other).await;
    cluster.ready(3).await;
    cluster.halt(1, group);
    cluster.halt(2, group);
    cluster.group(&id).is_led_by(None);

    let halted = Unavailable::Halted { group };
    let begun = Instant::now();
    let is_halted = |error| matches!(error, ReadError::Unavailable(why) if why == halted);
    for node in 1..=4 {
        let written = cluster.say(node, &id, "rejected").await;
        assert!(matches!(&written, Err(WriteError::NotApplied(why)) if *why == halted), "{written:?}");
        assert!(cluster.node(node).version(&id, FRESH).await.is_err_and(is_halted), "node {node}");
        cluster.say(node, &other, "served").await.unwrap();
    }
    assert_eq!(begun.elapsed(), Duration::ZERO);
    assert!(cluster.node(1).list(ListQuery::default()).await.is_err_and(is_halted));
    assert_eq!(cluster.node(3).version(&id, LOCAL).await.unwrap(), Some(0), "what it had applied");
    sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.node(3).readiness(), Readiness::Ready);
}
