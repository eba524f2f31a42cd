//! Commands that older nodes cannot read wait until the cluster keeps such nodes out. All others go on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::sleep;

use super::fake::{Cluster, id, say};
use crate::conversation::{Guard, Outcome, Rejection};
use crate::peer::KNOWS_GENERATIONS;
use crate::shards::{RequireProtocol, Unavailable, WriteError};

/// The rest of the cluster.
#[derive(Default)]
struct Others {
    /// `node-3` is a member, and speaks protocol 3.
    are_older: AtomicBool,
    asked: AtomicUsize,
}

impl RequireProtocol for Others {
    fn require(&self, protocol: u16) -> BoxFuture<'_, Result<(), Unavailable>> {
        assert_eq!(protocol, KNOWS_GENERATIONS);
        self.asked.fetch_add(1, Ordering::Relaxed);
        Box::pin(async {
            sleep(Duration::from_millis(10)).await;
            self.check(KNOWS_GENERATIONS)
        })
    }

    fn check(&self, _: u16) -> Result<(), Unavailable> {
        if self.are_older.load(Ordering::Relaxed) {
            return Err(Unavailable::OlderNode { name: "node-3".into(), protocol: 3 });
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_command_waits_until_all_nodes_can_read_it() {
    let (cluster, id) = (Cluster::of_three(), id("chat"));
    cluster.create(&id).await;
    let (node, others) = (cluster.node(1), Arc::new(Others::default()));
    assert!(node.has_older_nodes().await.is_err(), "a node that is starting does not guess");
    node.require_protocol_by(others.clone());
    let at = |version| Guard { version: Some(version), ..Guard::default() };

    others.are_older.store(true, Ordering::Relaxed);
    let rejected = node.propose_if(&id, at(0), say("hello")).await;
    let Err(WriteError::NotApplied(why)) = rejected else { panic!("{rejected:?}") };
    assert_eq!(why.to_string(), "node-3 speaks protocol 3: upgrade it");
    assert!(node.has_older_nodes().await.unwrap());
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
    assert!(!node.has_older_nodes().await.unwrap());
    assert_eq!(others.asked.load(Ordering::Relaxed), asked + 1, "the result is remembered");
}

#[tokio::test(start_paused = true)]
async fn the_cluster_is_not_asked_if_its_state_says_so() {
    let (cluster, id) = (Cluster::of_three(), id("chat"));
    cluster.create(&id).await;
    let (node, guard) = (cluster.node(1), Guard { version: Some(0), ..Guard::default() });
    let early = node.propose_if(&id, guard.clone(), say("hello")).await;
    assert!(matches!(early, Err(WriteError::NotApplied(Unavailable::Starting))), "{early:?}");
    node.protocol_is_required(KNOWS_GENERATIONS);
    node.propose_if(&id, guard, say("hello")).await.unwrap();
}
