//! Tells followers what is committed. One call carries the commits of all groups that a pair of nodes shares.
//!
//! openraft sends a request without entries each time that the commit position advances. Once a follower has
//! acknowledged entries on a stream, such a request contains nothing but the commit. The request is then
//! taken out of the stream, and the commit is recorded here. The first commit for a node is sent immediately.
//! While a call is in flight, and for [`GATHER`] after it, further commits are collected for the next call.
//!
//! A follower is told only of commits up to the last entry that it has acknowledged, so it has those entries
//! on its disk. If a call is lost, its commits are sent again up to [`RETRIES_MAX`] times. After that the
//! follower learns of them when the link to its node is established again, see
//! `raft/leaders/heartbeat.rs`.

use std::collections::HashMap;
use std::collections::hash_map::Entry::{Occupied, Vacant};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tracing::info;

use super::network::RaftTransport;
use super::rpc::{self, Address, method};
use crate::metrics::{Metrics, Retried};
use crate::peer::{CallError, Lane};
use crate::raft::types::{Host, LogId, TypeConfig, Vote};

/// After a call, commits gather for this long before the next one.
const GATHER: Duration = Duration::from_millis(4);
/// A node must respond to a call within this time. Otherwise the commits are sent again.
const LIMIT: Duration = Duration::from_secs(5);
/// How often lost commits are sent again, and the pause before each attempt.
const RETRIES_MAX: u32 = 20;
const RETRY: Duration = Duration::from_millis(250);

/// The log of the leader with this vote is committed up to this entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Commit {
    pub(crate) vote: Vote,
    pub(crate) upto: LogId,
}

/// The commits that are waiting to be sent to other nodes: at most one for each replica.
#[derive(Clone)]
pub(crate) struct Commits {
    transport: Arc<dyn RaftTransport>,
    nodes: Arc<Mutex<HashMap<u128, HashMap<Address, Commit>>>>,
    metrics: Metrics,
}

impl Commits {
    pub(crate) fn new(transport: Arc<dyn RaftTransport>, metrics: Metrics) -> Self {
        Self { transport, nodes: Arc::default(), metrics }
    }

    /// Sends a commit to a replica on another node, soon. Must be called within a tokio runtime.
    pub(crate) fn tell(&self, node: u128, to: Address, commit: Commit) {
        match self.nodes.lock().entry(node) {
            // A task is already sending to this node, and will pick up the commit.
            Occupied(mut gathered) => {
                let newest = gathered.get_mut().entry(to).or_insert(commit);
                if newest.upto <= commit.upto {
                    *newest = commit;
                }
            }
            Vacant(none) => {
                none.insert([(to, commit)].into());
                tokio::spawn(self.clone().send_all(node));
            }
        }
    }

    async fn send_all(self, node: u128) {
        let mut retries = 0;
        while let Some(commits) = self.take(node) {
            let body = rpc::encode_commits(&commits);
            let told = self.transport.call(node, Lane::Log, method::COMMITS, vec![body], LIMIT).await;
            let pause = match told {
                Err(CallError::Lost(_) | CallError::NotSent(_)) if retries < RETRIES_MAX => {
                    retries += 1;
                    self.metrics.retries_of(Retried::Commits).inc();
                    self.put_back(node, commits);
                    RETRY
                }
                // A node that is starting rejects commits. It is contacted again once it responds to
                // heartbeats.
                Err(CallError::Rejected(reason)) => {
                    info!(event = "commits_refused", node = %Host { node_id: node }, reason);
                    RETRY
                }
                _ => {
                    retries = 0;
                    GATHER
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Takes the commits that have gathered for a node. If there are none, the task that sends to the node
    /// ends.
    fn take(&self, node: u128) -> Option<HashMap<Address, Commit>> {
        let mut nodes = self.nodes.lock();
        let gathered = mem::take(nodes.get_mut(&node)?);
        if gathered.is_empty() {
            nodes.remove(&node);
            return None;
        }
        Some(gathered)
    }

    fn put_back(&self, node: u128, lost: HashMap<Address, Commit>) {
        let mut nodes = self.nodes.lock();
        let gathered = nodes.entry(node).or_default();
        for (to, commit) in lost {
            gathered.entry(to).or_insert(commit);
        }
    }
}

/// Which commits the follower at the end of one stream of append requests knows of.
#[derive(Default)]
pub(super) struct Told {
    /// The last entry that the follower has acknowledged on this stream.
    acked: Option<LogId>,
    committed: Option<LogId>,
    told: Option<LogId>,
}

impl Told {
    /// Examines a request. Returns `Ok` if it must be sent. Otherwise `Err` has the commit that the follower
    /// must be told of instead, if any.
    pub(in crate::raft) fn asks(
        &mut self,
        rpc: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), Option<Commit>> {
        self.committed = self.committed.max(rpc.leader_commit);
        if !rpc.entries.is_empty() || self.acked.is_none() {
            return Ok(());
        }
        Err(self.due(rpc.vote))
    }

    /// A request that carried the commit `carried` was acknowledged up to `acked`. Returns the commit that
    /// the follower has to be told of, if any.
    pub(in crate::raft) fn responded(
        &mut self,
        vote: Vote,
        acked: Option<LogId>,
        carried: Option<LogId>,
    ) -> Option<Commit> {
        self.acked = self.acked.max(acked);
        self.told = self.told.max(carried.min(self.acked));
        self.due(vote)
    }

    fn due(&mut self, vote: Vote) -> Option<Commit> {
        let upto = self.committed.min(self.acked);
        if upto <= self.told {
            return None;
        }
        self.told = upto;
        upto.map(|upto| Commit { vote, upto })
    }
}

/// The append request by which a follower's openraft learns of a commit.
pub(in crate::raft) fn as_request(commit: Commit) -> AppendEntriesRequest<TypeConfig> {
    let upto = Some(commit.upto);
    AppendEntriesRequest { vote: commit.vote, prev_log_id: upto, leader_commit: upto, entries: Vec::new() }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::raft::testing::{Cluster, Fate};
    use crate::raft::types::{Entry, LeaderId};

    const VOTE: Vote = Vote { leader_id: LeaderId { term: 2, node_id: 1 }, committed: true };

    fn at(index: u64) -> Option<LogId> {
        Some(LogId { leader_id: VOTE.leader_id, index })
    }

    fn request(committed: u64, entries: std::ops::Range<u64>) -> AppendEntriesRequest<TypeConfig> {
        let entries = entries.map(|index| Entry::new_blank(at(index).unwrap())).collect();
        AppendEntriesRequest { vote: VOTE, prev_log_id: None, leader_commit: at(committed), entries }
    }

    fn told(commit: Option<Commit>) -> Option<u64> {
        commit.map(|commit| commit.upto.index)
    }

    #[test]
    fn a_stream_begins_with_a_request_that_is_sent() {
        let mut stream = Told::default();
        assert_eq!(stream.asks(&request(3, 0..0)), Ok(()));
        assert_eq!(told(stream.responded(VOTE, at(5), at(3))), None);
        assert_eq!(stream.asks(&request(3, 0..0)).map_err(told), Err(None));
        assert_eq!(stream.asks(&request(4, 0..0)).map_err(told), Err(Some(4)));
        assert_eq!(stream.asks(&request(4, 6..8)), Ok(()));
    }

    #[test]
    fn a_follower_is_told_of_a_commit_once_it_has_acknowledged_the_entry() {
        let mut stream = Told::default();
        stream.asks(&request(0, 1..5)).unwrap();
        assert_eq!(told(stream.responded(VOTE, at(4), at(0))), None);
        stream.asks(&request(2, 5..8)).unwrap();
        stream.asks(&request(2, 8..9)).unwrap();
        // The other followers were faster.
        assert_eq!(stream.asks(&request(8, 0..0)).map_err(told), Err(Some(4)));
        assert_eq!(told(stream.responded(VOTE, at(7), at(2))), Some(7));
        assert_eq!(told(stream.responded(VOTE, at(8), at(2))), Some(8));
        assert_eq!(stream.asks(&request(8, 0..0)).map_err(told), Err(None));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn commits_are_sent_separately_and_again_when_lost() {
        let cluster = Cluster::start().await;
        let mut lost = 0;
        cluster.net.judge(move |_, call| {
            let is_lost = call.method == method::COMMITS && call.to == 3 && lost < 3;
            lost += u32::from(is_lost);
            if is_lost { Fate::Lost } else { Fate::Served }
        });
        cluster.fill(0..3).await;
        // There are no heartbeats in this test. Without calls for commits, no follower would learn of the
        // last commit.
        cluster.agree(3).await;
        assert!(cluster.leader().shared.metrics.retries_of(Retried::Commits).get() > 0);
        let are_without_entries = cluster.net.seen(method::APPEND, |call, _| call.entries().is_empty());
        // The first request of a stream may have no entries.
        let without = are_without_entries.iter().filter(|is_without| **is_without).count();
        let all = are_without_entries.len();
        assert!(without <= 4, "{without} of {all} append requests only told of commits");
        cluster.stop().await;
    }
}
