//! Watching misses no change, wherever the group is hosted and whatever happens to the links.

use std::time::Duration;

use tokio::time::timeout;

use super::fake::{CallFault, Cluster, FRESH, id};
use crate::conversation::ConversationId;
use crate::shards::remote::transport::Method;
use crate::shards::routing::placement::{Placement, group_of};
use crate::shards::{Shards, StreamedVersion};

/// Reads changes as a stream does, up to version `last`.
async fn follow(shards: &Shards, id: &ConversationId, last: u64) -> Vec<u64> {
    let mut watcher = shards.watch(id).unwrap();
    let mut position = 0;
    let mut seen = Vec::new();
    while position < last {
        let page = shards.changes(id, position, 1 << 20).await.unwrap().unwrap();
        if page.changes.is_empty() {
            watcher.beyond(position).await;
        }
        for change in page.changes {
            let StreamedVersion::Event { version, .. } = change else { panic!("{change:?}") };
            seen.push(version);
            position = version;
        }
    }
    seen
}

#[tokio::test(start_paused = true)]
async fn every_node_sees_every_change_once() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.node(1).version(&id, FRESH).await.unwrap();
    let write = async {
        for n in 0..50 {
            cluster.say(4, &id, "hello").await.unwrap();
            if n % 7 == 0 {
                cluster.net.faults.lock().push_back((Method::WaitBeyond, CallFault::Lost));
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    let all: Vec<u64> = (1..=50).collect();
    let (far, near, ()) =
        tokio::join!(follow(cluster.node(4), &id, 50), follow(cluster.node(1), &id, 50), write);
    assert_eq!((far, near), (all.clone(), all));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_finds_another_host() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.say(1, &id, "one").await.unwrap();
    let write = async {
        tokio::time::sleep(Duration::from_secs(30)).await;
        cluster.net.down.write().insert(1);
        cluster.replica(2, &id).apply_all();
        cluster.group(&id).is_led_by(2);
        cluster.ready(2).await;
        cluster.say(2, &id, "two").await.unwrap();
    };
    let (seen, ()) = tokio::join!(follow(cluster.node(4), &id, 2), write);
    assert_eq!(seen, [1, 2]);
}

/// Neither a host that is behind the version already seen, nor one that is cut off from the leader.
#[tokio::test(start_paused = true)]
async fn a_host_that_is_behind_does_not_hold_up_a_watcher() {
    for applied_by_1 in [0, 1] {
        let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
        let id = id("chat");
        cluster.group(&id).is_led_by(2);
        cluster.create(&id).await;
        if applied_by_1 == 1 {
            cluster.replica(1, &id).apply_all();
        }
        let write = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.say(2, &id, "one").await.unwrap();
            cluster.say(2, &id, "two").await.unwrap();
        };
        let follow = timeout(Duration::from_secs(25), follow(cluster.node(4), &id, 2));
        let (seen, ()) = tokio::join!(follow, write);
        assert_eq!(seen.unwrap(), [1, 2], "{applied_by_1}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_follows_its_group() {
    let cluster = Cluster::new(2, |_| vec![1, 2]);
    let id = id("chat");
    cluster.create(&id).await;
    cluster.ready(2).await;
    let group = group_of(&id);
    let moved = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.placement.send_replace(Placement::new([(group, vec![1])]).into());
        cluster.local(2).replicas.write().remove(&group);
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.say(2, &id, "from afar").await.unwrap();
    };
    let (seen, ()) = tokio::join!(follow(cluster.node(2), &id, 1), moved);
    assert_eq!(seen, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_without_news_makes_few_calls() {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    cluster.create(&id).await;
    let mut watcher = cluster.node(4).watch(&id).unwrap();
    assert!(timeout(Duration::from_secs(60), watcher.beyond(0)).await.is_err());
    assert!(cluster.net.calls(Method::WaitBeyond) <= 7);
}
