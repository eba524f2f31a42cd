//! Followers that lost data get it again, and do not help to elect a leader that lacks it too.

use super::*;
use crate::metrics::Retried;
use crate::raft::replication::rpc::method;
use crate::raft::testing::{Cluster, Fate, append, lose_from, put};
use crate::raft::types::LeaderId;

const LOST: &str = "on no disk any more";

fn lost() -> crate::conversation::Action {
    append(&[LOST.to_owned()], None)
}

/// No client writes in this test. The leader notices the loss when it contacts the node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_its_last_batch_is_sent_it_again() {
    let mut cluster = Cluster::start().await;
    cluster.leader().fill(0).await;
    cluster.agree(1).await;
    cluster.leader().write(0, lost()).await;
    cluster.agree(1).await;
    cluster.kill(1).await;
    lose_from(cluster.dirs[1].path(), LOST);
    cluster.launch(1).await;
    assert!(cluster.node(1).last_index() < cluster.leader().last_index());

    cluster.leader().group.contact(2).await;
    cluster.agree(1).await;
    assert_eq!(cluster.leader().shared.metrics.lost_entries_total.get(), 1);
    assert_eq!(cluster.node(1).group.missing_upto(), None);
    cluster.leader().write(1, put()).await;
    cluster.agree(2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_has_only_its_vote_is_sent_everything() {
    for is_purged in [false, true] {
        let mut cluster = Cluster::start().await;
        cluster.leader().fill(0).await;
        cluster.agree(1).await;
        if is_purged {
            cluster.leader().purge().await;
        }
        let vote = cluster.node(1).group.log.with(|log| log.vote).unwrap();
        cluster.kill(1).await;
        cluster.lose_all_but_vote(1, vote).await;
        cluster.launch(1).await;
        assert!(!cluster.votes_for(1, 2).await, "it cannot know what it had");
        cluster.leader().write(1, put()).await;
        cluster.agree(2).await;
        assert!(cluster.leader().shared.metrics.lost_entries_total.get() > 1);
        assert_eq!(cluster.net.seen(method::SNAPSHOT_END, |_, _| ()).len(), usize::from(is_purged));
        cluster.stop().await;
    }
}

/// Of three replicas, one never had the entry and one has lost it. These two must not elect a leader without
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_an_acknowledged_entry_votes_for_no_candidate_without_it() {
    let mut cluster = Cluster::start().await;
    cluster.leader().write(0, put()).await;
    cluster.agree(1).await;
    cluster.cut(2);
    cluster.leader().write(0, lost()).await;
    cluster.node(1).reaches(cluster.leader().last_index()).await;
    cluster.kill(1).await;
    lose_from(cluster.dirs[1].path(), LOST);
    // The follower is told which entries are missing, but does not get them.
    cluster.net.judge(|_, call| if call.method == method::APPEND { Fate::Rejected } else { Fate::Served });
    cluster.launch(1).await;
    cluster.leader().group.contact(2).await;
    while cluster.node(1).group.missing_upto().is_none() {
        tokio::task::yield_now().await;
    }

    cluster.heal(2);
    assert!(!cluster.votes_for(1, 2).await);

    cluster.net.judge(|_, _| Fate::Served);
    cluster.leader().write(1, put()).await;
    cluster.agree(2).await;
    assert_eq!(cluster.node(1).group.missing_upto(), None);
    assert!(cluster.votes_for(1, 2).await);
    cluster.stop().await;
}

/// The follower installs a snapshot and then loses its disk. Its response arrives after the leader found
/// that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledgement_from_before_a_loss_does_not_count() {
    let mut cluster = Cluster::start().await;
    cluster.leader().write(0, put()).await;
    cluster.agree(1).await;
    let leader = cluster.leader().group.clone();
    while leader.lag_of(2) != Some(0) {
        tokio::task::yield_now().await;
    }
    cluster.cut(1);
    cluster.leader().write(1, put()).await;
    cluster.leader().purge().await;
    cluster.net.judge(|_, call| if call.method == method::SNAPSHOT_END { Fate::Late } else { Fate::Served });
    cluster.heal(1);
    cluster.agree(2).await;

    let vote = cluster.node(1).group.log.with(|log| log.vote).unwrap();
    cluster.kill(1).await;
    // No other snapshot may bring the entries back.
    let is_snapshot = |method| (method::SNAPSHOT_BEGIN..=method::SNAPSHOT_END).contains(&method);
    cluster.net.judge(move |_, call| if is_snapshot(call.method) { Fate::Rejected } else { Fate::Served });
    cluster.lose_all_but_vote(1, vote).await;
    cluster.launch(1).await;
    while leader.lag_of(2).is_some() {
        leader.contact(2).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let retries = cluster.leader().shared.metrics.retries_of(Retried::Snapshot).clone();
    let before = retries.get();
    cluster.net.deliver();
    while retries.get() < before + 3 {
        assert_eq!(leader.lag_of(2), None, "the leader counts entries that the follower has lost");
        tokio::task::yield_now().await;
    }
    cluster.net.judge(|_, _| Fate::Served);
    cluster.agree(2).await;
    drop(leader);
    cluster.stop().await;
}

#[test]
fn a_loss_is_reported_once_and_a_search_is_no_loss() {
    let at = |index| LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
    let leader = |term| Vote { leader_id: LeaderId { term, node_id: 1 }, committed: true };
    let acknowledged = Acknowledged::default();
    assert_eq!(acknowledged.lost(leader(1), 2, at(5)), None, "the leader does not know yet what it has");
    acknowledged.has(leader(1), 2, at(7), Instant::now()).unwrap();
    acknowledged.has(leader(1), 2, at(6), Instant::now()).unwrap();
    assert_eq!(acknowledged.lost(leader(1), 2, at(8)), None);
    assert_eq!(acknowledged.lost(leader(1), 3, at(7)), None, "another one");
    assert_eq!(acknowledged.lost(leader(1), 2, at(7)), Some(at(7)));
    assert_eq!(acknowledged.lost(leader(1), 2, at(3)), None);
    acknowledged.has(leader(1), 2, at(7), Instant::now()).unwrap();
    assert_eq!(acknowledged.lost(leader(2), 2, at(7)), None, "another leader");
}

#[test]
fn repeated_rejections_have_longer_and_longer_pauses() {
    let at = |index| LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
    let rejections = Rejections::default();
    let pauses: Vec<u128> = [9, 4, 4, 4, 4, 5, 5].map(|index| rejections.pause(at(index)).as_millis()).into();
    assert_eq!(pauses, [0, 0, 20, 40, 80, 0, 20]);
    for _ in 0..9 {
        rejections.pause(at(5));
    }
    assert_eq!(rejections.pause(at(5)), PAUSE.1);
}
