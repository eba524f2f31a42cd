//! Remembers where each voter's log ended when it voted, so that a new leader need not search for that
//! position.
//!
//! openraft looks for the last entry that a follower shares with a new leader by binary search, with one
//! request for each step. Only then does it send new entries. In a long log the search takes ten round trips,
//! and nothing can be committed meanwhile. But each voter has reported with its vote where its log ends. If
//! the leader has that entry too, both logs are equal up to there, and the responses to most of the search
//! requests are known.
//!
//! Answering these requests locally is safe. They concern only entries from before the leadership, and such
//! entries alone commit nothing: a commit needs one of the leader's own entries to be sent to a majority and
//! acknowledged.

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;

use super::rpc::AppendResponse;
use crate::raft::types::{ReplicaId, TypeConfig};

/// Where the other logs of a group ended, in the newest term in which this replica was a candidate.
#[derive(Default)]
pub(in crate::raft) struct LogEnds(Mutex<VotedEnds>);

#[derive(Default)]
struct VotedEnds {
    term: u64,
    /// The last index of each log when its replica voted. `None` once something was sent to the replica: its
    /// log has changed since, and a vote that arrives late must not hide that.
    ends: Vec<(ReplicaId, Option<u64>)>,
}

impl VotedEnds {
    /// The log ends known in this term. `None` if a later term has begun.
    fn in_term(&mut self, term: u64) -> Option<&mut Vec<(ReplicaId, Option<u64>)>> {
        if self.term < term {
            *self = Self { term, ends: Vec::new() };
        }
        (self.term == term).then_some(&mut self.ends)
    }
}

impl LogEnds {
    /// A voter granted its vote. Its log ended at index `last`, with an entry that the candidate has too.
    pub(in crate::raft) fn voted(&self, voter: ReplicaId, term: u64, last: u64) {
        let mut known = self.0.lock();
        if let Some(ends) = known.in_term(term)
            && ends.iter().all(|(replica, _)| *replica != voter)
        {
            ends.push((voter, Some(last)));
        }
    }

    /// The response that a follower would give to its leader. `None` if it is not known, so that the follower
    /// must be asked.
    pub(super) fn known_response(
        &self,
        follower: ReplicaId,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<AppendResponse> {
        let sent = request.entries.last()?.log_id.index;
        let mut known = self.0.lock();
        let ends = known.in_term(request.vote.leader_id.term)?;
        let Some((_, end)) = ends.iter_mut().find(|(replica, _)| *replica == follower) else {
            ends.push((follower, None));
            return None;
        };
        let last = (*end)?;
        if sent <= last {
            return Some(AppendResponse::Success);
        }
        if request.prev_log_id.is_some_and(|prev| prev.index > last) {
            return Some(AppendResponse::Conflict);
        }
        *end = None;
        None
    }

    /// Forgets where a follower's log ended, because a snapshot or a loss has changed that log.
    pub(in crate::raft) fn forget(&self, follower: ReplicaId, term: u64) {
        if let Some(ends) = self.0.lock().in_term(term) {
            ends.retain(|(replica, _)| *replica != follower);
            ends.push((follower, None));
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::raft::replication::rpc::method;
    use crate::raft::testing::{Cluster, put};
    use crate::raft::types::{Entry, LeaderId, LogId, Vote};

    #[test]
    fn responses_are_known_from_a_vote_until_something_is_sent() {
        let at = |index| LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
        let request = |term, prev: u64, upto: u64| AppendEntriesRequest {
            vote: Vote { leader_id: LeaderId { term, node_id: 2 }, committed: true },
            prev_log_id: Some(at(prev)),
            leader_commit: None,
            entries: (prev + 1..=upto).map(|index| Entry::new_blank(at(index))).collect(),
        };
        let ends = LogEnds::default();
        ends.voted(3, 5, 20);
        assert_eq!(ends.known_response(3, &request(5, 12, 20)), Some(AppendResponse::Success));
        assert_eq!(ends.known_response(3, &request(5, 21, 24)), Some(AppendResponse::Conflict));
        assert_eq!(ends.known_response(3, &request(5, 20, 20)), None, "a heartbeat");
        assert_eq!(ends.known_response(3, &request(5, 20, 21)), None);
        assert_eq!(ends.known_response(3, &request(5, 21, 22)), None, "it has more by now");

        assert_eq!(ends.known_response(1, &request(5, 12, 20)), None, "its vote is late");
        ends.voted(1, 5, 20);
        assert_eq!(ends.known_response(1, &request(5, 21, 22)), None, "it has more by now");

        ends.voted(3, 6, 22);
        assert_eq!(ends.known_response(3, &request(5, 12, 20)), None, "that term is over");
        ends.voted(1, 5, 20);
        assert_eq!(ends.known_response(1, &request(6, 12, 20)), None, "it voted in another term");
        assert_eq!(ends.known_response(3, &request(6, 12, 20)), Some(AppendResponse::Success));
        ends.forget(3, 6);
        assert_eq!(ends.known_response(3, &request(6, 23, 24)), None, "it was sent a snapshot");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_new_leader_does_not_search_the_logs_of_its_voters() {
        let cluster = Cluster::start().await;
        for _ in 0..60 {
            cluster.leader().write(0, put()).await;
        }
        let first = cluster.leader().last_index() + 1;
        // The vote of the third replica might come late.
        cluster.cut(2);
        cluster.leader().group.transfer(2).await;
        cluster.node(1).group.led().await.unwrap();
        let sent = cluster.net.seen(method::APPEND, |call, _| {
            let last = call.entries().last().map(|entry| entry.log_id.index);
            last.filter(|_| call.from == 2)
        });
        assert_eq!(sent.into_iter().flatten().next(), Some(first));
        cluster.stop().await;
    }
}
