//! Fetches message bodies that are damaged here from the group's other replicas, and serves their requests
//! for bodies.
//!
//! Any replica may respond, leader or not, because the asking replica verifies each body against its own
//! record.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::runtime::Handle;

use super::Group;
use crate::conversation::{ConversationId, Location};
use crate::peer::{CallError, Rejected};
use crate::raft::replication::rpc::Address;
use crate::raft::replication::rpc::bodies::{self, BodiesRequest};
use crate::store::{Found, OwnCopy, Replicas, by_block};

/// About how many bytes one call asks for.
const CALL_BYTES: usize = 1 << 20;
/// How long a replica may take to read the bodies of one call.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// How long the links to other nodes may take to come up after a start.
const LINK_LIMIT: Duration = Duration::from_secs(15);

impl Replicas for Group {
    fn fill(&self, id: &ConversationId, locations: &[Location], found: &mut Found) {
        let mut others = self.voters();
        others.append(&mut self.learners());
        others.remove(&self.replica);
        if others.is_empty() {
            return;
        }
        let mut first = 0;
        for portion in by_block(locations, CALL_BYTES) {
            let lacking = (first..).zip(portion).filter(|(at, _)| found.bodies[*at].is_none());
            let lacking: Vec<(usize, &Location)> = lacking.collect();
            first += portion.len();
            if !lacking.is_empty() {
                Handle::current().block_on(self.ask_all(&others, id, &lacking, found));
            }
        }
    }
}

impl Group {
    /// Asks all `others` at the same time, until each body is found or all have responded. `lacking` has the
    /// bodies with their places in `found`.
    async fn ask_all(
        &self,
        others: &super::Members,
        id: &ConversationId,
        lacking: &[(usize, &Location)],
        found: &mut Found,
    ) {
        let request = &BodiesRequest {
            id: id.clone(),
            applied: self.store.applied().map_or(0, |at| at.index),
            wanted: lacking.iter().map(|(_, body)| (body.len, body.crc)).collect(),
        };
        let ask = |(&replica, &node): (&u64, &u128)| async move {
            let to = Address { group: self.number(), replica };
            (node, self.node.network.bodies(node, to, request, CALL_LIMIT).await)
        };
        let mut responses: FuturesUnordered<_> = others.iter().map(ask).collect();
        let mut is_transient = false;
        while let Some((node, response)) = responses.next().await {
            match response {
                Ok(copies) => {
                    for ((at, location), copy) in lacking.iter().zip(copies) {
                        match copy {
                            OwnCopy::Whole(body) if location.is_of(&body) => found.bodies[*at] = Some(body),
                            OwnCopy::Damaged => {}
                            OwnCopy::Whole(_) | OwnCopy::Unknown => is_transient = true,
                        }
                    }
                }
                Err(CallError::NotSent(_)) => {
                    found.unreachable.push(node);
                    // Neither a full queue nor a link that is still being made shows that the node is down.
                    is_transient |= self.node.liveness.is_linked(node) || self.started.elapsed() < LINK_LIMIT;
                }
                Err(CallError::Lost(_) | CallError::Rejected(_)) => is_transient = true,
            }
            if lacking.iter().all(|(at, _)| found.bodies[*at].is_some()) {
                return;
            }
        }
        found.is_transient |= is_transient;
    }

    /// Serves another replica's request for bodies. [`OwnCopy::Unknown`] tells the caller that the body was
    /// removed after the caller looked it up.
    pub(in crate::raft) async fn serve_bodies(&self, request: BodiesRequest) -> Result<Bytes, Rejected> {
        let store = self.store.clone();
        let is_behind = store.applied().is_none_or(|at| at.index < request.applied);
        let read = tokio::task::spawn_blocking(move || store.own_copies(&request.id, &request.wanted)).await;
        let copies = read.map_err(|error| Rejected(error.to_string()))?;
        let mut copies = copies.map_err(|error| Rejected(error.to_string()))?;
        if is_behind {
            // This replica is behind, so an unknown body may not have arrived yet. Report it as damaged, not
            // as removed.
            copies
                .iter_mut()
                .filter(|copy| **copy == OwnCopy::Unknown)
                .for_each(|copy| *copy = OwnCopy::Damaged);
        }
        Ok(bodies::encode_response(&copies))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use crate::journal::FIRST_SEALED;
    use crate::raft::testing::{Cluster, append, id, locations, put};
    use crate::store::Found;

    const TEXTS: [&str; 2] = ["the first message", "the second message"];

    /// Overwrites a byte of this text in a node's journal.
    fn damage(cluster: &Cluster, node: usize, text: &str) {
        for segment in std::fs::read_dir(cluster.dirs[node].path().join("journal")).unwrap() {
            let path = segment.unwrap().path();
            let bytes = std::fs::read(&path).unwrap_or_default();
            if let Some(offset) = bytes.windows(text.len()).position(|window| window == text.as_bytes()) {
                let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
                file.write_all_at(b"?", offset as u64).unwrap();
                return file.sync_all().unwrap();
            }
        }
        panic!("no segment has {text:?}");
    }

    async fn read_on_leader(cluster: &Cluster) -> Found {
        let store = cluster.leader().group.store.clone();
        let read = move || store.scanned_bodies(&store.reading(), &id(0), &locations(&store, 0, u64::MAX));
        tokio::task::spawn_blocking(read).await.unwrap().unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn each_body_comes_from_the_one_replica_that_has_it_whole() {
        let cluster = Cluster::start().await;
        cluster.leader().write(0, put()).await;
        cluster.leader().write(0, append(&TEXTS.map(String::from), None)).await;
        cluster.agree(1).await;
        for node in 0..3 {
            cluster.node(node).checkpoint().await;
        }
        let whole = read_on_leader(&cluster).await.bodies;
        let empty_cache = |node| cluster.node(node).shared.forget_before(FIRST_SEALED);
        (0..3).for_each(empty_cache);
        for (node, text) in [(0, 0), (0, 1), (1, 0), (2, 1)] {
            damage(&cluster, node, TEXTS[text]);
        }
        assert_eq!(read_on_leader(&cluster).await.bodies, whole);
        assert!(!cluster.leader().shared.damage.files().is_empty());

        cluster.cut(2);
        let found = read_on_leader(&cluster).await;
        assert_eq!(found.bodies, [None, whole[1].clone()]);
        assert_eq!(found.unreachable, [3]);

        cluster.heal(2);
        let store = &cluster.node(2).group.store;
        store.bodies(&store.reading(), &id(0), &locations(store, 0, u64::MAX)[..1]).unwrap();
        damage(&cluster, 2, TEXTS[0]);
        assert_eq!(read_on_leader(&cluster).await.bodies, whole, "that replica has it in its cache");

        empty_cache(2);
        let found = read_on_leader(&cluster).await;
        assert_eq!(found.bodies, [None, whole[1].clone()]);
        assert!(found.unreachable.is_empty() && !found.is_transient, "{found:?}");
        cluster.stop().await;
    }
}
