//! Sends writes to the group's leader, wherever it is. Retries them only if they certainly had no effect.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::timeout_at;

use super::attached::Attached;
use super::attempt::Deadline;
use super::links::{ForwardedWrite, WriteOutcome};
use super::local::LocalReplica;
use super::placement::META_GROUP;
use super::route::Route;
use super::search::Search;
use crate::conversation::{
    Action, ChunkWrite, Command, FrameLocation, GroupCommand, NewExpiry, Outcome, Put,
};
use crate::peer::CallError;
use crate::raft::WriteFailure;
use crate::shards::{Unavailable, UnknownOutcome, WriteError};
use crate::trace::{self, Kind};

/// Upper bound of what Raft adds to a command when it sends it.
const ENTRY_BYTES: usize = 4 << 10;

impl Attached {
    /// Replicates a command. Retries until the deadline if the command certainly was not applied, and returns
    /// [`WriteError::UnknownOutcome`] without a retry.
    pub(in crate::shards) async fn write(
        &self,
        group: u16,
        command: Bytes,
        deadline: &Deadline,
    ) -> Result<Outcome, WriteError> {
        // Check before sending: otherwise a command that is too large would be sent to the leader again and
        // again.
        self.check_size(&command)?;
        let mut search = Search::new(self, group);
        loop {
            let (outcome, asked) = match search.leader() {
                Route::Here => (self.write_here(group, command.clone(), deadline).await, None),
                Route::To(node) => (self.write_at(node, group, &command, deadline).await, Some(node)),
                Route::Nowhere => (WriteOutcome::NotApplied(self.why_no_leader(group)), None),
            };
            let (why, leader) = match outcome {
                WriteOutcome::Outcome(outcome) => {
                    self.remember_node(group, asked);
                    return Ok(outcome);
                }
                WriteOutcome::Unknown(why) => return Err(WriteError::UnknownOutcome(why)),
                WriteOutcome::Full => return Err(WriteError::Full),
                WriteOutcome::NotLeader(leader) => (Unavailable::NotLeader, leader),
                WriteOutcome::NotApplied(why) => (why, None),
            };
            self.check_not_halted(group)?;
            if !search.wait_to_retry(leader, deadline).await {
                return Err(WriteError::NotApplied(why));
            }
        }
    }

    /// Replicates a command of a group that this node is expected to lead.
    pub(in crate::shards) async fn write_here(
        &self,
        group: u16,
        command: Bytes,
        deadline: &Deadline,
    ) -> WriteOutcome {
        let Some(replica) = self.local.replica(group) else { return WriteOutcome::NotLeader(None) };
        if !self.leads(&replica) {
            return self.not_leading(&replica, replica.leader());
        }
        if !self.local.has_space() && !self.may_use_reserve(&*replica, &command) {
            return WriteOutcome::Full;
        }
        if let Err(why) = self.check_size(&command) {
            return WriteOutcome::NotApplied(why);
        }
        // Boxed, since hardly any write needs it.
        if replica.store().may_have_erased()
            && let Some(outcome) = Box::pin(self.outcome_if_erased(&*replica, &command, deadline)).await
        {
            return WriteOutcome::Outcome(outcome);
        }
        let write = if ChunkWrite::is_entry(&command) {
            Box::pin(self.write_chunks_here(&replica, command))
        } else if Command::begins_reply(&command) {
            Box::pin(self.begin_reply_here(&*replica, command))
        } else {
            replica.write(command)
        };
        match timeout_at(deadline.respond_by, write).await {
            Ok(Ok(outcome)) => WriteOutcome::Outcome(outcome),
            Ok(Err(WriteFailure::NotLeader)) => self.not_leading(&replica, self.leader_elsewhere(&replica)),
            Ok(Err(WriteFailure::Unknown(why))) => WriteOutcome::Unknown(UnknownOutcome::Reported(why)),
            Err(_) => WriteOutcome::Unknown(UnknownOutcome::Late),
        }
    }

    /// Whether a command is accepted on a full disk. Erasures and earlier expiries are, because they free
    /// space. So are changes of the cluster state: an erasure may first have to raise the required protocol,
    /// or wait for a lost node to be removed.
    fn may_use_reserve(&self, replica: &dyn LocalReplica, command: &Bytes) -> bool {
        let frees_space = || GroupCommand::erases(command) || hastens_expiry(replica, command);
        self.local.can_spare_reserve() && (replica.group() == META_GROUP || frees_space())
    }

    /// Rejects a command that is too large for some node to accept. The leader would resend the entry to that
    /// node for ever, and all later entries would have to wait.
    fn check_size(&self, command: &Bytes) -> Result<(), Unavailable> {
        let bytes = command.len();
        let bytes_max = self.links.body_bytes_max();
        if bytes + ENTRY_BYTES > bytes_max {
            return Err(Unavailable::CommandTooLarge { bytes, bytes_max });
        }
        Ok(())
    }

    async fn write_at(&self, node: u128, group: u16, command: &Bytes, deadline: &Deadline) -> WriteOutcome {
        let _permit = match self.call_limits.acquire_write(ChunkWrite::is_entry(command), deadline).await {
            Ok(permit) => permit,
            Err(why) => return WriteOutcome::NotApplied(why),
        };
        let mut span = trace::begin("forward", Kind::Client);
        let write = ForwardedWrite { group, command, caller: span.as_ref().map(|span| span.context) };
        let metrics = self.metrics();
        metrics.forwarded_requests_total.inc();
        let error = match self.links.write(node, write, deadline.left()).await {
            Ok(outcome) => return outcome,
            Err(error) => error,
        };
        metrics.forward_failures_total.inc();
        if let Some(span) = &mut span {
            span.fail();
        }
        match error {
            CallError::Lost(why) => WriteOutcome::Unknown(UnknownOutcome::Reported(why)),
            CallError::NotSent(why) | CallError::Rejected(why) => {
                WriteOutcome::NotApplied(Unavailable::Reported(why))
            }
        }
    }

    /// Returns the outcome of a command for an erased conversation if it would change nothing. Proposing it
    /// would only bring the name back to the disks of all replicas. `None` if it must be proposed.
    async fn outcome_if_erased(
        &self,
        replica: &dyn LocalReplica,
        command: &Bytes,
        deadline: &Deadline,
    ) -> Option<Outcome> {
        let outcome = || replica.store().outcome_if_erased(command).ok().flatten();
        outcome()?;
        // Another node may lead by now, and may have created the conversation again.
        self.confirm_leader(replica, deadline).await.ok()?;
        outcome()
    }

    /// The outcome at a node that cannot have a write committed.
    fn not_leading(&self, replica: &Arc<dyn LocalReplica>, leader: Option<u128>) -> WriteOutcome {
        if leader.is_none() && self.lacks_majority(&**replica) {
            return WriteOutcome::NotApplied(Unavailable::NoMajority);
        }
        WriteOutcome::NotLeader(leader)
    }

    /// The leader to tell other nodes about. Never this node, which has just found that it does not lead.
    fn leader_elsewhere(&self, replica: &Arc<dyn LocalReplica>) -> Option<u128> {
        replica.leader().filter(|leader| *leader != self.local.node_id())
    }
}

/// Whether a command only makes an existing conversation expire earlier. Applications that renew an expiry
/// with each turn must not use up the reserve.
fn hastens_expiry(replica: &dyn LocalReplica, command: &Bytes) -> bool {
    let decoded = Command::decode(command.clone(), FrameLocation::default());
    let Ok((Command { id, now_ms, action: Action::Put(put), .. }, _)) = decoded else { return false };
    let due_ms = match put.expiry.filter(|_| put == Put { expiry: put.expiry, ..Put::default() }) {
        Some(NewExpiry::At { due_ms }) => due_ms,
        Some(NewExpiry::After { after_ms }) => now_ms.saturating_add(after_ms),
        Some(NewExpiry::Never) | None => return false,
    };
    let is_earlier = replica.store().read(&id, |c, _| c.expiry().is_none_or(|expiry| due_ms < expiry.due_ms));
    matches!(is_earlier, Ok(Some(true)))
}
