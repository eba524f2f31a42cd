//! Listing returns every conversation once and in order, whichever nodes host it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::fake::{CallFault, Cluster, FRESH, id};
use crate::conversation::{Action, Put, field_texts};
use crate::formats::view::View;
use crate::shards::placement::group_of;
use crate::shards::remote::transport::Method;
use crate::shards::{
    Consistency, ListOrder, ListQuery, ReadError, ReadOptions, Search, SearchQuery, Shards, Unavailable,
};

async fn all(shards: &Shards, query: &ListQuery) -> Vec<String> {
    let mut query = query.clone();
    let mut ids = Vec::new();
    loop {
        let page = shards.list(query.clone()).await.unwrap();
        assert!(page.conversations.len() <= query.limit);
        ids.extend(page.conversations.iter().map(|(id, _)| id.as_str().to_owned()));
        match page.next_cursor {
            Some(cursor) => query.cursor = Some(cursor),
            None => return ids,
        }
    }
}

/// Four nodes. Each group is on two of them.
async fn filled() -> (Cluster, Vec<String>) {
    let hosts = |group: u16| {
        let first = u128::from(group % 4);
        vec![first + 1, (first + 1) % 4 + 1]
    };
    let cluster = Cluster::new(4, hosts);
    let mut names: Vec<String> = (0..300).map(|n| format!("chat-{n}")).collect();
    for name in &names {
        cluster.create(&id(name)).await;
    }
    names.sort();
    (cluster, names)
}

#[tokio::test(start_paused = true)]
async fn every_node_lists_everything() {
    let (cluster, names) = filled().await;
    for limit in [7, 100, 1_000] {
        for node in [1, 3] {
            let query = ListQuery { limit, ..ListQuery::default() };
            assert_eq!(all(cluster.node(node), &query).await, names, "node {node}, limit {limit}");
        }
    }
    let some = ListQuery { limit: 5, prefix: Some("chat-1".into()), ..ListQuery::default() };
    let expected: Vec<&String> = names.iter().filter(|name| name.starts_with("chat-1")).collect();
    assert_eq!(all(cluster.node(2), &some).await.iter().collect::<Vec<_>>(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_listing_is_fresh() {
    let (cluster, names) = filled().await;
    let query = ListQuery { limit: 1_000, ..ListQuery::default() };
    let before = cluster.net.calls(Method::ReadIndex);
    assert_eq!(all(cluster.node(1), &query).await.len(), names.len());
    assert!(cluster.net.calls(Method::ReadIndex) - before <= 4, "one for each leader's node");
    cluster.create(&id("chat-new")).await;
    for node in 1..=4 {
        assert!(all(cluster.node(node), &query).await.contains(&"chat-new".to_owned()));
    }
    let local = ListQuery { consistency: Consistency::Local, ..query };
    assert!(all(cluster.node(1), &local).await.len() >= names.len());
}

/// On a busy machine leaders come and go, and hardly ever have all groups one at the same moment.
#[tokio::test(start_paused = true)]
async fn a_listing_waits_for_each_group_separately() {
    let cluster = Cluster::of_three();
    cluster.create(&id("chat")).await;
    cluster.ready(2).await;
    let leaders_come_and_go = async {
        for second in 0.. {
            for (number, group) in cluster.groups.iter().enumerate() {
                group.is_led_by((number % 2 == second % 2).then_some(1_u128));
            }
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        biased;
        () = leaders_come_and_go => {}
        page = cluster.node(2).list(ListQuery { limit: 10, ..ListQuery::default() }) => {
            assert_eq!(page.unwrap().conversations.len(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_read_waits_for_a_replica_that_has_left_its_group() {
    let cluster = Cluster::of_three();
    let chat = id("chat");
    cluster.ready(2).await;
    cluster.replica(2, &chat).is_removed.store(true, Ordering::Relaxed);
    cluster.create(&chat).await;
    let reads = async || {
        let listing = cluster.node(2).list(ListQuery { limit: 10, ..ListQuery::default() });
        let (page, described) = tokio::join!(listing, cluster.node(2).describe(&chat, FRESH));
        assert!(page.unwrap().conversations.len() == 1 && described.unwrap().is_some());
    };
    // The first reads are already waiting when the node learns of the move.
    let moves = async {
        sleep(Duration::from_millis(100)).await;
        let leaving = [(group_of(&chat), 2)];
        cluster.placement.send_modify(|it| *it = Arc::new(it.as_ref().clone().with_leaving(leaving)));
    };
    tokio::join!(timeout(Duration::from_secs(1), reads()), moves).0.unwrap();
    timeout(Duration::from_millis(100), reads()).await.unwrap();
    // A window is read at the version that the leader has named.
    let at_version = ReadOptions { consistency: Consistency::Local, min_version: Some(0) };
    let described = timeout(Duration::from_millis(100), cluster.node(2).describe(&chat, at_version));
    assert!(described.await.unwrap().unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn other_hosts_replace_one_that_fails() {
    let (cluster, names) = filled().await;
    for fault in [CallFault::Lost, CallFault::NotSent, CallFault::Rejected] {
        cluster.net.faults.lock().push_back((Method::List, fault));
    }
    let query = ListQuery { limit: 1_000, ..ListQuery::default() };
    assert_eq!(all(cluster.node(1), &query).await, names);
    cluster.net.down.write().extend([2, 3, 4]);
    let cut_off = cluster.node(1).list(query).await;
    assert!(matches!(cut_off, Err(ReadError::Unavailable(_))), "{cut_off:?}");
}

/// The client is not at fault, and another host may send a valid response.
#[tokio::test(start_paused = true)]
async fn an_invalid_response_counts_as_none() {
    let (cluster, names) = filled().await;
    // A page without conversations, up to an empty id.
    let bad_id = b"\x81\xa4Page\x82\xadconversations\x90\xa4upto\xa0";
    for response in [b"".as_slice(), bad_id] {
        cluster.net.faults.lock().push_back((Method::List, CallFault::Responded(response)));
    }
    let query = ListQuery { limit: 1_000, ..ListQuery::default() };
    assert_eq!(all(cluster.node(1), &query).await, names);
    assert_eq!(cluster.metrics(1).forward_failures_total.get(), 2);
}

/// Checks that the listing by last change has what a scan of all conversations finds, in both orders and on
/// several nodes.
async fn check(cluster: &Cluster, names: &[String], metadata: &[(&str, &str)]) {
    let metadata: Vec<_> = metadata.iter().map(|(key, text)| (key.to_string(), text.to_string())).collect();
    let mut positions = Vec::new();
    for name in names {
        let found = cluster.node(1).describe(&id(name), FRESH).await.unwrap().unwrap();
        let texts = field_texts(&found.metadata, metadata.iter().map(|(key, _)| key.as_str()));
        if texts.iter().zip(&metadata).all(|(texts, (_, wanted))| texts.iter().any(|text| text == wanted)) {
            positions.push(ListOrder::Updated.position_of(&id(name), &found));
        }
    }
    positions.sort();
    let newest: Vec<String> = positions.iter().map(|position| position.id().to_string()).collect();
    let mut by_id = newest.clone();
    by_id.sort();
    for limit in [7, 1_000] {
        for node in [1, 3] {
            let query = ListQuery { limit, metadata: metadata.clone(), ..ListQuery::default() };
            assert_eq!(all(cluster.node(node), &query).await, by_id, "node {node}, limit {limit}");
            let query = ListQuery { order: ListOrder::Updated, ..query };
            assert_eq!(all(cluster.node(node), &query).await, newest, "node {node}, limit {limit}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_newest_come_first_whichever_nodes_host_them() {
    let (cluster, names) = filled().await;
    // The time stands still for tokio, but not for conversations.
    for (n, name) in names.iter().enumerate().filter(|(n, _)| n % 2 == 0) {
        let metadata = format!(r#"{{"user":"u{}","kind":"{}"}}"#, n % 7, n % 3);
        let put = Action::Put(Put { metadata: Some(metadata.into()), ..Put::default() });
        cluster.node(2).propose(&id(name), put).await.unwrap();
    }
    check(&cluster, &names, &[]).await;
    assert!(cluster.net.calls(Method::ListNewest) > 0);
    for metadata in [[("user", "u3")].as_slice(), &[("kind", "1")], &[("kind", "1"), ("user", "u3")]] {
        check(&cluster, &names, metadata).await;
    }
    cluster.say(4, &id(&names[50]), "again").await.unwrap();
    check(&cluster, &names, &[]).await;
}

/// After an upgrade, a node reads all its records before it can list the newest.
#[tokio::test(start_paused = true)]
async fn other_hosts_replace_one_whose_lists_are_not_complete() {
    let (cluster, names) = filled().await;
    cluster.local(1).shared.lists.make_incomplete();
    check(&cluster, &names, &[]).await;
}

/// An older node would list by id.
#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_list_the_newest_is_not_taken_at_its_word() {
    let (cluster, names) = filled().await;
    for _ in 0..3 {
        cluster.net.faults.lock().push_back((Method::ListNewest, CallFault::Rejected));
    }
    check(&cluster, &names, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_search_ends_its_page_when_the_time_is_up_but_always_makes_progress() {
    let cluster = Cluster::of_three();
    for name in ["a", "b"] {
        cluster.create(&id(name)).await;
    }
    let shards = cluster.node(1);
    let search = Search {
        text: "word".into(),
        view: View::All,
        in_all: false,
        found: None,
        keeps_all: false,
        searcher: 7,
    };
    let list = ListQuery { limit: 10, ..ListQuery::default() };
    let query = SearchQuery { list, search, selection: None, metadata_keys: None, resume: None };
    let turn = || shards.state.scan_turns.of_searcher(7);

    let mut others = vec![turn().await, turn().await, turn().await, turn().await];
    assert!(matches!(shards.search(&query).await, Err(ReadError::Unavailable(Unavailable::SearchLate))));

    // One turn becomes free after the page's time is up.
    let frees_one = async {
        sleep(shards.state.request_timeout * 3 / 4).await;
        others.pop();
    };
    let (page, ()) = tokio::join!(shards.search(&query), frees_one);
    let (cursor, resume) = page.unwrap().next.expect("b is left");
    assert_eq!(cursor.as_ref().unwrap().id(), &id("a"));
    let rest = SearchQuery { list: ListQuery { cursor, ..query.list.clone() }, resume, ..query };
    assert!(shards.search(&rest).await.unwrap().next.is_none());
}
