//! Commands that older nodes cannot read wait until the cluster keeps such nodes out. All others go on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::sleep;

use super::fake::{Cluster, id, say};
use crate::conversation::{Guard, IfReplying, Outcome, Rejection};
use crate::peer::KNOWS_TREES;
use crate::shards::{RequireProtocol, Unavailable, WriteError};

/// A condition that only nodes of protocol 10 can read.
fn at(version: u64) -> Guard {
    Guard { version: Some(version), if_replying: IfReplying::Beside, ..Guard::default() }
}

/// The rest of the cluster.
#[derive(Default)]
struct Others {
    /// `node-3` is a member, and speaks protocol 9.
    are_older: AtomicBool,
    asked: AtomicUsize,
}

impl RequireProtocol for Others {
    fn require(&self, protocol: u16) -> BoxFuture<'_, Result<(), Unavailable>> {
        assert_eq!(protocol, KNOWS_TREES);
        self.asked.fetch_add(1, Ordering::Relaxed);
        Box::pin(async {
            sleep(Duration::from_millis(10)).await;
            self.check(KNOWS_TREES)
        })
    }

    fn check(&self, _: u16) -> Result<(), Unavailable> {
        if self.are_older.load(Ordering::Relaxed) {
            return Err(Unavailable::OlderNode { name: "node-3".into(), protocol: 9 });
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_command_waits_until_all_nodes_can_read_it() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    let node = cluster.node(1);
    let others = Arc::new(Others::default());
    node.require_protocol_by(others.clone());

    others.are_older.store(true, Ordering::Relaxed);
    let rejected = node.propose_if(&id, at(0), say("hello")).await;
    let Err(WriteError::NotApplied(why)) = rejected else { panic!("{rejected:?}") };
    assert_eq!(why.to_string(), "node-3 speaks protocol 9: upgrade it");
    assert_eq!(cluster.group(&id).commands(), 1);
    cluster.say(1, &id, "as always").await.unwrap();

    others.are_older.store(false, Ordering::Relaxed);
    let asked = others.asked.load(Ordering::Relaxed);
    let replies = join_all((0..5).map(|_| node.propose_if(&id, at(1), say("only one")))).await;
    let appended = |outcome: &&Result<Outcome, WriteError>| matches!(outcome, Ok(Outcome::Appended { .. }));
    let late = |outcome: &&Result<Outcome, WriteError>| {
        matches!(outcome, Ok(Outcome::Rejected(Rejection::Conflict { expected: 1, current: 2 })))
    };
    assert_eq!((replies.iter().filter(appended).count(), replies.iter().filter(late).count()), (1, 4));
    assert_eq!(others.asked.load(Ordering::Relaxed), asked + 1, "the result is remembered");
}

#[tokio::test(start_paused = true)]
async fn the_cluster_is_not_asked_if_its_state_says_so() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    let node = cluster.node(1);
    let guard = at(0);
    let early = node.propose_if(&id, guard.clone(), say("hello")).await;
    assert!(matches!(early, Err(WriteError::NotApplied(Unavailable::Starting))), "{early:?}");
    node.protocol_is_required(KNOWS_TREES);
    node.propose_if(&id, guard, say("hello")).await.unwrap();
}
