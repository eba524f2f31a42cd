//! A waiting listing on a node without replicas learns of every change, and reads only when it has a reason.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::fake::{CallFault, Cluster, id};
use crate::conversation::{Action, Put};
use crate::shards::ListQuery;
use crate::shards::reads::list_watcher::ListWatcher;
use crate::shards::remote::transport::Method;

const SECOND: Duration = Duration::from_secs(1);

/// Counts how often a waiting listing would be read within this time.
async fn reads(watcher: &mut ListWatcher, time: Duration) -> usize {
    let mut reads = 0;
    let reading = async {
        loop {
            watcher.next_read().await;
            reads += 1;
        }
    };
    let _ = timeout(time, reading).await;
    reads
}

/// Node 4 hosts no group, and waits for the list of user 1.
async fn waiting() -> (Cluster, ListWatcher) {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    for node in 1..=3 {
        cluster.ready(node).await;
    }
    let query = ListQuery { metadata: vec![("user".into(), "1".into())], ..ListQuery::default() };
    let mut watcher = cluster.node(4).watch_list(&query, true).unwrap().unwrap();
    assert!(reads(&mut watcher, 10 * SECOND).await > 0, "changes before the first notice are unknown");
    (cluster, watcher)
}

async fn create_for(cluster: &Cluster, user: u8) {
    let put = Put { metadata: Some(format!(r#"{{"user":{user}}}"#).into()), ..Put::default() };
    cluster.node(1).propose(&id(&format!("chat-{user}")), Action::Put(put)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn only_a_change_in_its_own_list_wakes_a_listing() {
    let (cluster, mut watcher) = waiting().await;
    create_for(&cluster, 2).await;
    assert_eq!(reads(&mut watcher, 60 * SECOND).await, 0);
    create_for(&cluster, 1).await;
    assert_eq!(reads(&mut watcher, SECOND / 2).await, 1);
    assert_eq!(reads(&mut watcher, 60 * SECOND).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_list_that_is_empty_again_is_read_only_if_the_client_has_another_page() {
    let (cluster, _) = waiting().await;
    let query = ListQuery { metadata: vec![("user".into(), "1".into())], ..ListQuery::default() };
    let watch = |has_empty_page| cluster.node(2).watch_list(&query, has_empty_page).unwrap().unwrap();
    let [mut idle, mut other] = [true, false].map(watch);
    create_for(&cluster, 1).await;
    cluster.node(1).propose(&id("chat-1"), Action::Erase).await.unwrap();
    cluster.replica(2, &id("chat-1")).apply_all();
    assert_eq!([reads(&mut idle, 9 * SECOND).await, reads(&mut other, 9 * SECOND).await], [0, 1]);
    create_for(&cluster, 1).await;
    cluster.replica(2, &id("chat-1")).apply_all();
    assert_eq!(reads(&mut idle, 9 * SECOND).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_lost_notice_makes_the_listing_read() {
    let (cluster, mut watcher) = waiting().await;
    cluster.net.faults.lock().push_back((Method::ListNotice, CallFault::Lost));
    assert!(reads(&mut watcher, 10 * SECOND).await > 0);
    assert_eq!(reads(&mut watcher, 60 * SECOND).await, 0);
}

#[tokio::test(start_paused = true)]
async fn another_source_takes_over_from_one_that_is_down() {
    let (cluster, mut watcher) = waiting().await;
    cluster.net.down.write().insert(1);
    assert!(reads(&mut watcher, 10 * SECOND).await > 0);
    create_for(&cluster, 1).await;
    assert_eq!(reads(&mut watcher, 10 * SECOND).await, 0, "the new source has not applied the change");
    cluster.replica(2, &id("chat-1")).apply_all();
    assert_eq!(reads(&mut watcher, SECOND / 2).await, 1);
}

#[tokio::test(start_paused = true)]
async fn listings_poll_while_the_source_rejects_them_or_is_cut_off() {
    let (cluster, mut watcher) = waiting().await;
    cluster.net.faults.lock().extend([(Method::ListNotice, CallFault::Rejected); 100]);
    reads(&mut watcher, 10 * SECOND).await;
    assert!(reads(&mut watcher, 20 * SECOND).await >= 9);
    cluster.net.faults.lock().clear();

    let replica = cluster.replica(1, &id("chat-1"));
    replica.cut_off.store(true, Ordering::Relaxed);
    assert!(reads(&mut watcher, 20 * SECOND).await >= 9);
    replica.cut_off.store(false, Ordering::Relaxed);
    reads(&mut watcher, 10 * SECOND).await;
    assert_eq!(reads(&mut watcher, 60 * SECOND).await, 0);
}

#[tokio::test(start_paused = true)]
async fn no_node_asks_for_notices_without_a_waiting_listing() {
    let (cluster, watcher) = waiting().await;
    drop(watcher);
    let calls = cluster.net.calls(Method::ListNotice);
    tokio::time::sleep(60 * SECOND).await;
    assert_eq!(cluster.net.calls(Method::ListNotice), calls);
}
