//! Replies across nodes, and what leaders do for them as time passes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::fake::{Cluster, FRESH, id, put, say};
use crate::conversation::{
    Action, BeginReply, ConversationId, Guard, IfReplying, NewMessage, Outcome, Rejection, ReplyId,
    ReplyInfo, ReplyStatus, ReplyStep, RoleKind, Write,
};
use crate::shards::{Assembler, Begun, ClosedReply, Finished, ReplyNews, Shards};

/// Makes one message that has a token for each chunk.
struct Counting;

impl Assembler for Counting {
    fn assemble(&self, reply: &ClosedReply) -> Finished {
        assert_ne!(reply.chunks, ["panic"]);
        let body = reply.chunks.concat().into();
        let token_count = reply.chunks.len() as u32;
        let message = NewMessage {
            body,
            token_count,
            role: RoleKind::Other,
            parts: Vec::new(),
            hints: Default::default(),
        };
        Finished {
            status: reply.status,
            events: Write { messages: vec![message], ..Write::default() },
            report: None,
        }
    }
}

/// Node 1 leads the conversation's group, and node 4 has no replica of it.
async fn start() -> (Cluster, ConversationId) {
    let cluster = Cluster::new(4, |_| vec![1, 2, 3]);
    let id = id("chat");
    for node in 1..=4 {
        cluster.node(node).set_assembler(Arc::new(Counting));
    }
    let followers = [2, 3].map(|node| cluster.replica(node, &id));
    tokio::spawn(async move {
        loop {
            followers.iter().for_each(|replica| replica.apply_all());
            sleep(Duration::from_millis(50)).await;
        }
    });
    cluster.node(1).propose(&id, put()).await.unwrap();
    (cluster, id)
}

async fn begin(shards: &Shards, id: &ConversationId, name: &str, chunk: &'static str) -> ReplyInfo {
    let begin = BeginReply {
        reply: ReplyId::parse(name).unwrap(),
        format: "text".into(),
        estimator: None,
        metadata: None,
        idle_seconds: 30,
        continues: None,
        chunks: vec![chunk.into()],
        take_over: false,
        write: None,
        rescue: None,
    };
    let guard = Guard { if_replying: IfReplying::Proceed, ..Guard::default() };
    match shards.begin_reply(id, guard, begin).await {
        Ok(Begun::New(reply, _)) => reply,
        other => panic!("{other:?}"),
    }
}

/// Reads a reply to its end.
async fn follow(shards: &Shards, id: &ConversationId, reply: &ReplyInfo) -> (Vec<Bytes>, ReplyInfo) {
    let mut reader = shards.follow_reply(id, reply, Some(0)).unwrap();
    let mut read = Vec::new();
    loop {
        match reader.next().await.unwrap() {
            ReplyNews::Chunks { from, chunks } => {
                assert_eq!(from, read.len() as u64);
                read.extend(chunks);
            }
            ReplyNews::Ended(ended) => return (read, ended),
            ReplyNews::Gone => panic!("gone after {read:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_a_whole_idle_period_before_it_abandons() {
    let (cluster, id) = start().await;
    let reply = begin(cluster.node(4), &id, "r", "a").await;
    for _ in 0..3 {
        sleep(Duration::from_secs(25)).await;
        assert_eq!(cluster.node(4).write_chunks(&id, &reply.id, reply.writer, 1, &[]).await.unwrap(), (1, 0));
    }
    sleep(Duration::from_secs(25)).await;
    cluster.group(&id).is_led_by(2);
    let elected = Instant::now();
    let (chunks, ended) = follow(cluster.node(2), &id, &reply).await;
    assert!((30..33).contains(&elected.elapsed().as_secs()), "{:?}", elected.elapsed());
    assert_eq!((chunks.len(), ended.status, ended.end.unwrap().seqs), (1, ReplyStatus::Abandoned, vec![1]));
}

#[tokio::test(start_paused = true)]
async fn the_leader_finishes_a_reply_whose_closer_died() {
    let (cluster, id) = start().await;
    let reply = begin(cluster.node(2), &id, "r", "a").await;
    cluster.node(2).step_reply(&id, &reply, ReplyStep::Stop).await.unwrap();
    let rejected = cluster.node(3).propose(&id, say("too early")).await.unwrap();
    assert_eq!(rejected, Outcome::Rejected(Rejection::Replying { replies: vec![reply.id.clone()] }));
    let (_, ended) = follow(cluster.node(4), &id, &reply).await;
    assert_eq!(ended.status, ReplyStatus::Stopped);
    assert_eq!(cluster.node(3).stop_reply(&id, &reply.id).await.unwrap(), ended);
    assert_eq!(cluster.node(3).version(&id, FRESH).await.unwrap(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn stopping_first_keeps_the_condition_of_a_request() {
    let (cluster, id) = start().await;
    let shards = cluster.node(4);
    let replies = [begin(shards, &id, "r", "a").await, begin(shards, &id, "s", "b").await];
    let at = |version| Guard { version: Some(version), if_replying: IfReplying::Stop, ..Guard::default() };
    let stale = shards.propose_if(&id, at(7), say("stale")).await.unwrap();
    assert_eq!(stale, Outcome::Rejected(Rejection::Conflict { expected: 7, current: 0 }));
    assert_eq!(shards.replies(&id, FRESH).await.unwrap().unwrap().replies, replies, "it has stopped nothing");

    let racing = join_all([2, 4].map(|node| cluster.node(node).propose_if(&id, at(0), say("wait")))).await;
    let appended =
        racing.iter().filter(|outcome| matches!(outcome, Ok(Outcome::Appended { first_seq: 3, .. })));
    // One of the versions records that the replies were written side by side.
    assert_eq!((appended.count(), shards.version(&id, FRESH).await.unwrap()), (1, Some(4)), "{racing:?}");

    // Deleting stops, too. A reply that cannot be assembled must not prevent that.
    let reply = begin(shards, &id, "t", "panic").await;
    assert_eq!(shards.propose(&id, Action::Tombstone).await.unwrap(), Outcome::Tombstoned { changed: true });
    assert_eq!(follow(shards, &id, &reply).await.1.status, ReplyStatus::Failed);
}

#[tokio::test(start_paused = true)]
async fn the_chunks_of_a_group_share_one_entry_per_interval() {
    let (cluster, id) = start().await;
    let replies = join_all(["a", "b", "c", "d"].map(|name| begin(cluster.node(1), &id, name, "0"))).await;
    let before = cluster.group(&id).commands();
    let started = Instant::now();
    let write = async |(node, reply): (u128, &ReplyInfo)| {
        for from in 1..=10 {
            let chunks = [from.to_string().into()];
            cluster.node(node).write_chunks(&id, &reply.id, reply.writer, from, &chunks).await.unwrap();
            assert!(from > 1 || started.elapsed().is_zero(), "after a pause, nothing waits");
        }
    };
    let writing = async {
        join_all((1..).zip(&replies).map(write)).await;
        assert_eq!(cluster.group(&id).commands() - before, 10);
        // Nine of the shortest intervals, since the node has little to do.
        assert!((80..=100).contains(&started.elapsed().as_millis()), "{:?}", started.elapsed());
        cluster.node(2).stop_reply(&id, &replies[0].id).await.unwrap();
    };
    let ((chunks, _), ()) = tokio::join!(follow(cluster.node(4), &id, &replies[0]), writing);
    assert_eq!(chunks, (0..=10).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn readers_end_with_an_erasure() {
    let (cluster, id) = start().await;
    let reply = begin(cluster.node(1), &id, "r", "a").await;
    let wait = async |node| cluster.node(node).follow_reply(&id, &reply, None).unwrap().next().await.unwrap();
    let erase = async {
        sleep(Duration::from_millis(10)).await;
        cluster.node(1).propose(&id, Action::Erase).await.unwrap();
    };
    let (news, ()) = tokio::join!(join_all([1, 4].map(wait)), erase);
    assert!(matches!(news[..], [ReplyNews::Gone, ReplyNews::Gone]), "{news:?}");
}
