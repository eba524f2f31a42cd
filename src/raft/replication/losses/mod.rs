//! Handles followers that lost entries they had acknowledged. This happens when a disk did not really sync,
//! when the last batch was torn, or when an older copy of the volume was restored.
//!
//! Raft assumes that this never happens: a leader relies on everything that a follower has acknowledged. So a
//! loss must be noticed and repaired. A node that finds the loss in its own files
//! [heals](crate::raft::group::healing). These rules are for a loss that has left no trace there:
//!
//! - **The leader sends the entries again.** If a follower lacks an entry that it had acknowledged to this
//!   leader, it has lost it. The leader searches again for where the logs agree, and continues from there or
//!   sends a snapshot (openraft's `allow_log_reversion`). It logs and counts the loss.
//! - **The follower knows that entries are missing.** The leader tells the follower up to which entry its
//!   acknowledged log is committed. It does so when it notices the loss, and whenever the link to the
//!   follower's node is established. Until the follower's log is that long again, the follower does not stand
//!   for election, and votes for no candidate with a shorter log (`group/missing.rs`).
//! - **A replica that has just started asks the other voters.** It does not know whether it lost entries, so
//!   it asks the reachable voters where their logs end. It does not vote for a candidate whose log is shorter
//!   than any of theirs, and does not stand for election if its own log is shorter. It stops asking when a
//!   leader has contacted it, or when all other voters have responded and none has a longer log. It also
//!   stops after some seconds, since the voter with the longest log may be unable to lead. A replica that has
//!   lost everything but its vote neither votes nor stands for election (`group/doubt.rs`).
//! - **An acknowledgement counts once.** The leader knows how far each voter has come. When it finds a loss,
//!   it resets that progress. Entries that the voter acknowledges again count for that voter only. A response
//!   to a request from before the loss was found does not count, or the lost entries would be taken for
//!   replicated again.
//!
//! Why no acknowledged write is lost when one replica loses data:
//!
//! 1. A write is acknowledged once a majority has its entry, and a later leader needs the votes of a
//!    majority. So at least one voter, `v`, is in both.
//! 2. If `v` still has the entry, it rejects candidates that lack it, as always in Raft.
//! 3. If `v` lost the entry, it rejects such candidates as soon as the leader has contacted it, which the
//!    leader does first of all. Until then `v` rejects them if any voter in reach has the entry.
//! 4. If all other voters have responded to `v`, and none has a longer log, `v` did not lose the entry: the
//!    others that acknowledged it would have it, and what `v` has left of its log ends before it.
//! 5. A commit may also rely on an acknowledgement whose entry was lost since. The leader has that entry and
//!    tells the follower of the commit, so the follower knows that the entry is missing. Only this leader can
//!    count the acknowledgement, and while it leads, its own log is longer than the follower's. So `v` does
//!    not stop asking by rule 4.
//!
//! One case is left: no voter in reach has the entry, and `v` was not told that it exists. Then the entry
//! can be lost for good, as if a majority of the disks had lost it. `docs/cluster.md` says so.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::raft::types::{LogId, ReplicaId, Vote};

/// First and longest pause before a follower that rejected an entry is sent the same entry again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// What each follower of a group has acknowledged to the leader on this node.
#[derive(Default)]
pub(super) struct Acknowledged(Mutex<State>);

#[derive(Default)]
struct State {
    /// The leadership in which the entries were acknowledged.
    leader: Option<Vote>,
    upto: Vec<(ReplicaId, LogId)>,
    /// When each follower was last found to have lost entries.
    losses: Vec<(ReplicaId, Instant)>,
}

/// An acknowledgement that must not count.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the replica has lost entries since it was asked")]
pub(in crate::raft) struct Stale;

impl State {
    fn of(&mut self, leader: Vote) -> &mut Vec<(ReplicaId, LogId)> {
        if self.leader != Some(leader) {
            *self = Self { leader: Some(leader), ..Self::default() };
        }
        &mut self.upto
    }
}

impl Acknowledged {
    /// A follower has acknowledged everything up to this entry, in response to a request sent at `asked`.
    /// Fails if a loss was found since then: the follower may no longer have what it acknowledged.
    pub(in crate::raft) fn has(
        &self,
        leader: Vote,
        follower: ReplicaId,
        upto: LogId,
        asked: Instant,
    ) -> Result<(), Stale> {
        let mut state = self.0.lock();
        if state.losses.iter().any(|(known, found)| *known == follower && asked < *found) {
            return Err(Stale);
        }
        let all = state.of(leader);
        match all.iter_mut().find(|(known, _)| *known == follower) {
            Some((_, known)) => *known = upto.max(*known),
            None => all.push((follower, upto)),
        }
        Ok(())
    }

    /// Records that a follower lacks an entry. If the follower had acknowledged that entry, returns the last
    /// entry that it had acknowledged. Each loss is reported once.
    pub(in crate::raft) fn lost(&self, leader: Vote, follower: ReplicaId, lacking: LogId) -> Option<LogId> {
        let mut state = self.0.lock();
        let all = state.of(leader);
        let position =
            all.iter().position(|(known, upto)| *known == follower && lacking.index <= upto.index)?;
        let (_, upto) = all.swap_remove(position);
        state.losses.retain(|(known, _)| *known != follower);
        state.losses.push((follower, Instant::now()));
        Some(upto)
    }
}

/// Slows down a follower and a leader that repeat the same request and rejection. While the leader searches
/// for where the logs agree, each rejection is about another entry, and there is no pause.
#[derive(Default)]
pub(super) struct Rejections(Mutex<Option<(LogId, Duration)>>);

impl Rejections {
    /// How long to wait before the follower is asked again, given that it lacks this entry.
    pub(in crate::raft) fn pause(&self, lacking: LogId) -> Duration {
        let (first, longest) = PAUSE;
        let mut last = self.0.lock();
        let pause = match *last {
            Some((same, pause)) if same == lacking => (pause * 2).clamp(first, longest),
            _ => Duration::ZERO,
        };
        *last = Some((lacking, pause));
        pause
    }
}

#[cfg(test)]
mod tests;
