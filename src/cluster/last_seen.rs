//! Which nodes are in reach, and since when the others are not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::plan::Reachability;
use super::settings::NodeParts;
use super::state::{ClusterState, NodeId};
use crate::peer::Peers;

/// A node that is out of reach for longer counts as dead: a replacement may take its name, and no one waits
/// for it.
pub(super) const DEAD_AFTER: Duration = Duration::from_secs(10);

/// When each node was last in reach.
pub(super) struct LastSeen {
    me: NodeId,
    peers: Peers,
    /// Since when each node is out of reach. `None` while it is in reach.
    missing: Mutex<BTreeMap<NodeId, Option<Instant>>>,
    /// When this node started. Nodes that were never reachable count as missing from this time on.
    started: Instant,
}

impl LastSeen {
    pub(super) fn new(me: NodeId, parts: &NodeParts) -> LastSeen {
        LastSeen { me, peers: parts.peers.clone(), missing: Mutex::default(), started: Instant::now() }
    }

    /// Records which nodes are reachable, each time that a link changes. This is a separate loop because
    /// discovery may wait for DNS, which would delay the recorded times.
    pub(super) async fn note_links(self: Arc<Self>) {
        let mut links = self.peers.links();
        loop {
            let reached = self.peers.reached().into_iter().map(|remote| NodeId(remote.node_id));
            self.note(reached, Instant::now());
            if links.changed().await.is_err() {
                return;
            }
        }
    }

    /// Notes that these nodes are in reach, and no others.
    fn note(&self, reached: impl Iterator<Item = NodeId>, now: Instant) {
        let mut missing = self.missing.lock();
        for since in missing.values_mut() {
            since.get_or_insert(now);
        }
        missing.extend(reached.map(|node| (node, None)));
    }

    /// Counts members that were never in reach as missing from now on, not from the start of this node.
    pub(super) fn expect_members(&self, state: &ClusterState) {
        let mut missing = self.missing.lock();
        for (node, _) in state.members() {
            missing.entry(node).or_insert_with(|| Some(Instant::now()));
        }
    }

    pub(super) fn reachability(&self, node: NodeId) -> Reachability {
        if node == self.me || self.peers.is_up(node.0) {
            return Reachability::Up;
        }
        // If it is not noted as missing, its link broke a moment ago.
        let since = self.missing.lock().get(&node).copied().unwrap_or(Some(self.started));
        let is_dead = since.is_some_and(|since| since.elapsed() > DEAD_AFTER);
        if is_dead { Reachability::Dead } else { Reachability::Silent }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::runtime::Handle;
    use tokio::task::yield_now;
    use tokio::time::timeout;
    use tokio_tungstenite::accept_async;

    use super::*;
    use crate::metrics::Metrics;
    use crate::peer::PeerSettings;
    use crate::raft::testing::PATIENCE;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn peers_of(node: NodeId, name: &str) -> Peers {
        let settings = PeerSettings::new(node.0, name);
        Peers::start(settings, Handle::current(), Handle::current(), Metrics::new())
    }

    fn last_seen() -> LastSeen {
        LastSeen { me: ME, peers: peers_of(ME, "a"), missing: Mutex::default(), started: Instant::now() }
    }

    #[tokio::test]
    async fn a_node_is_dead_once_it_was_missing_for_long() {
        let last_seen = last_seen();
        let now = Instant::now();
        let long_ago = now.checked_sub(2 * DEAD_AFTER).unwrap();
        let note = |reached: &[NodeId], at| last_seen.note(reached.iter().copied(), at);
        note(&[OTHER], long_ago);
        assert_eq!(last_seen.reachability(OTHER), Reachability::Silent, "its link broke just now");
        note(&[], long_ago);
        note(&[], now);
        assert_eq!(last_seen.reachability(OTHER), Reachability::Dead);
        note(&[OTHER], now);
        note(&[], now);
        assert_eq!(last_seen.reachability(OTHER), Reachability::Silent);
    }

    /// The loop has no timer: only a change of the links wakes it.
    #[tokio::test]
    async fn links_that_come_and_go_are_noted() {
        let last_seen = Arc::new(last_seen());
        let other = peers_of(OTHER, "b");
        tokio::spawn(last_seen.clone().note_links());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        last_seen.peers.set_targets(vec![listener.local_addr().unwrap()]);
        let accepting = other.clone();
        tokio::spawn(async move {
            while let Ok((stream, from)) = listener.accept().await {
                let other = accepting.clone();
                tokio::spawn(async move {
                    let socket = accept_async(stream).await.unwrap();
                    other.accept(socket.into_inner(), from, ()).await;
                });
            }
        });
        let is_noted_up = || last_seen.missing.lock().get(&OTHER).is_some_and(Option::is_none);
        let becomes = async |up: bool| {
            let waiting = async {
                while is_noted_up() != up {
                    yield_now().await;
                }
            };
            timeout(PATIENCE, waiting).await.expect("it is noted");
        };
        becomes(true).await;
        assert_eq!(last_seen.reachability(OTHER), Reachability::Up);
        other.close();
        becomes(false).await;
        assert_eq!(last_seen.reachability(OTHER), Reachability::Silent);
        last_seen.peers.close();
    }
}
