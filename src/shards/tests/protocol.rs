//! What older nodes cannot read waits until the cluster keeps such nodes out. All else goes on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::sleep;

use super::fake::{Cluster, id, say};
use crate::conversation::{Action, Outcome, PROTOCOL_22, Write};
use crate::shards::{RequireProtocol, Unavailable, WriteError};

/// The rest of the cluster.
#[derive(Default)]
struct Others {
    /// `node-3` is a member, and speaks protocol 21.
    are_older: AtomicBool,
    asked: AtomicUsize,
}

impl RequireProtocol for Others {
    fn require(&self, protocol: u16) -> BoxFuture<'_, Result<(), Unavailable>> {
        assert_eq!(protocol, PROTOCOL_22);
        self.asked.fetch_add(1, Ordering::Relaxed);
        Box::pin(async {
            sleep(Duration::from_millis(10)).await;
            self.check(PROTOCOL_22)
        })
    }

    fn check(&self, _: u16) -> Result<(), Unavailable> {
        if self.are_older.load(Ordering::Relaxed) {
            return Err(Unavailable::OlderNode { name: "node-3".into(), protocol: 21 });
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_version_is_required_once_all_nodes_speak_it() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    let node = cluster.node(1);
    let others = Arc::new(Others::default());
    node.require_protocol_by(others.clone());

    others.are_older.store(true, Ordering::Relaxed);
    let why = node.require_protocol(PROTOCOL_22).await.unwrap_err();
    assert_eq!(why.to_string(), "node-3 speaks protocol 21: upgrade it, or finish the upgrade if it is held");
    assert!(!node.all_speak(PROTOCOL_22));
    cluster.say(1, &id, "as always").await.unwrap();

    others.are_older.store(false, Ordering::Relaxed);
    assert!(node.all_speak(PROTOCOL_22));
    assert!(!node.requires_protocol(PROTOCOL_22), "a check does not make the upgrade final");
    let asked = others.asked.load(Ordering::Relaxed);
    let results = join_all((0..5).map(|_| node.require_protocol(PROTOCOL_22))).await;
    assert!(results.iter().all(Result::is_ok) && node.requires_protocol(PROTOCOL_22));
    assert_eq!(others.asked.load(Ordering::Relaxed), asked + 1, "the result is remembered");
}

#[tokio::test(start_paused = true)]
async fn a_new_command_waits_until_all_nodes_can_read_it() {
    let cluster = Cluster::of_three();
    let id = id("chat");
    cluster.create(&id).await;
    let node = cluster.node(1);
    let others = Arc::new(Others::default());
    node.require_protocol_by(others.clone());
    let Action::Append { messages, .. } = say("Hello") else { unreachable!() };
    let append = Action::Write(Box::new(Write { messages, due: true, ..Write::default() }));

    others.are_older.store(true, Ordering::Relaxed);
    let rejected = node.propose(&id, append.clone()).await;
    assert!(matches!(rejected, Err(WriteError::NotApplied(Unavailable::OlderNode { .. }))), "{rejected:?}");
    assert_eq!(cluster.group(&id).commands(), 1);

    others.are_older.store(false, Ordering::Relaxed);
    let outcome = node.propose(&id, append).await;
    assert!(matches!(outcome, Ok(Outcome::Written(_))), "{outcome:?}");
    assert!(node.requires_protocol(PROTOCOL_22), "the upgrade is final");
}

#[tokio::test(start_paused = true)]
async fn the_cluster_is_not_asked_if_its_state_says_so() {
    let cluster = Cluster::of_three();
    let node = cluster.node(1);
    let early = node.require_protocol(PROTOCOL_22).await;
    assert!(matches!(early, Err(Unavailable::Starting)), "{early:?}");
    node.protocol_is_required(PROTOCOL_22);
    node.require_protocol(PROTOCOL_22).await.unwrap();
}
