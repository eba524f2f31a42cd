//! Proposes commands to the groups of conversations, within this node's limits.

use bytes::Bytes;
use tokio::time::timeout_at;

use super::handle::{PROPOSED_BYTES_MAX, Shards};
use super::routing::attached::Attached;
use super::routing::attempt::Deadline;
use super::routing::copy_wait::CopyWait;
use super::routing::placement::group_of;
use super::types::errors::{Unavailable, WriteError};
use crate::clock::now_ms;
use crate::conversation::{
    Action, Command, ConversationId, ErasuresDone, FrameLocation, GroupCommand, Guard, Outcome,
    OverdueConversations, Rejection, RestoredErasures, Rules, Trims, Watermarks, Write,
};
use crate::metrics::Metrics;
use crate::peer::PROTOCOLS;

impl Shards {
    /// Replicates a command and returns its outcome once it is applied.
    ///
    /// # Errors
    /// [`WriteError::UnknownOutcome`] if the command may have been applied or may still be. All other errors
    /// mean that it certainly was not applied.
    pub async fn propose(&self, id: &ConversationId, action: Action) -> Result<Outcome, WriteError> {
        self.propose_if(id, Guard::default(), action).await
    }

    /// Replicates a command that takes effect only if the conversation meets the preconditions in `guard`.
    pub async fn propose_if(
        &self,
        id: &ConversationId,
        guard: Guard,
        action: Action,
    ) -> Result<Outcome, WriteError> {
        if self.rejects_writes() {
            return Err(WriteError::Draining);
        }
        self.propose_fenced(id, guard, action).await
    }

    /// Like [`Self::propose_if`], but also while the node is draining.
    pub(super) async fn propose_fenced(
        &self,
        id: &ConversationId,
        mut guard: Guard,
        action: Action,
    ) -> Result<Outcome, WriteError> {
        guard.since = self.fences.of(id);
        // Only the encoding is kept while the command is pending, so that its bodies are in memory once.
        let command = self.stamped(Command::proposed(id.clone(), guard, action)).await?;
        match self.replicate(group_of(id), command.clone()).await? {
            rejected @ Outcome::Rejected(
                Rejection::Replying { .. } | Rejection::StopFirst { .. } | Rejection::Queue(_),
            ) => Box::pin(self.take_turn(command, rejected)).await,
            outcome => Ok(outcome),
        }
    }

    /// Proposes a write in the shortest command that can hold it. Unless the write is a retry, the
    /// conversation must be at `if_version`.
    pub fn write(
        &self,
        id: &ConversationId,
        write: Write,
        if_version: Option<u64>,
    ) -> impl Future<Output = Result<Outcome, WriteError>> {
        let mut guard = Guard::default();
        let action = if write.is_plain() {
            Action::Append { messages: write.messages, idempotency: write.idempotency, if_version }
        } else {
            guard.version = if_version;
            Action::Write(Box::new(write))
        };
        self.propose_if(id, guard, action)
    }

    /// Replicates a command in a given group, even while the node is draining. For the cluster's own state,
    /// and for copies of forks.
    pub async fn propose_to(
        &self,
        group: u16,
        id: &ConversationId,
        action: Action,
    ) -> Result<Outcome, WriteError> {
        let command = Command::new(id.clone(), now_ms(), action).encode();
        self.replicate(group, command).await
    }

    /// Replicates archive watermarks for conversations of `group`, also while draining. Safe to repeat after
    /// any error.
    pub async fn watermark(&self, group: u16, watermarks: Watermarks) -> Result<(), WriteError> {
        self.replicate(group, watermarks.encode()).await.map(|_| ())
    }

    /// Replicates trims for conversations of `group`, also while draining. Returns how many events they
    /// trimmed. Safe to repeat after any error.
    pub async fn trim(&self, group: u16, trims: Trims) -> Result<u64, WriteError> {
        match self.replicate(group, trims.encode()).await? {
            Outcome::Trimmed { events } => Ok(events),
            _ => Ok(0),
        }
    }

    /// Ends overdue conversations of `group`. Returns how many have ended. Safe to repeat after any error.
    pub(super) async fn end(&self, group: u16, mut overdue: OverdueConversations) -> Result<u32, WriteError> {
        overdue.identify_erased();
        match self.replicate(group, overdue.encode()).await? {
            Outcome::Ended { conversations } => Ok(conversations),
            _ => Ok(0),
        }
    }

    /// Notes in the log of a group that erasures are done, also while draining. Safe to repeat after any
    /// error.
    pub(super) async fn note_done(&self, group: u16, done: &ErasuresDone) -> Result<(), WriteError> {
        self.replicate(group, done.encode()).await.map(|_| ())
    }

    /// Replicates a command that restores some versions of a conversation, with the time in the command.
    pub async fn restore(&self, command: Command) -> Result<Outcome, WriteError> {
        if self.rejects_writes() {
            return Err(WriteError::Draining);
        }
        self.replicate(group_of(&command.id), command.under(Rules::Protocol16).encode()).await
    }

    /// Replicates erasures that a restore brings along. Safe to repeat after any error.
    pub async fn restore_erasures(&self, erasures: &RestoredErasures) -> Result<(), WriteError> {
        self.replicate(erasures.group.into(), erasures.encode()).await.map(|_| ())
    }

    /// Checks that replicas can store a command and decode it. A committed entry that they cannot decode
    /// would halt them all, so every proposal is checked. The check runs the real decoder, so that it cannot
    /// miss one of the decoder's limits.
    pub(super) fn admit(&self, command: &Bytes) -> Result<GroupCommand, WriteError> {
        let bytes_max = self.command_bytes_max();
        if command.len() > bytes_max {
            return Err(WriteError::TooLarge { bytes_max });
        }
        GroupCommand::decode(command.clone(), FrameLocation::default()).map_err(WriteError::Undecodable)
    }

    pub(super) async fn replicate(&self, group: u16, command: Bytes) -> Result<Outcome, WriteError> {
        if self.state.failure.is_raised() {
            return Err(Unavailable::Failed.into());
        }
        let attached = self.attached()?;
        let protocol = self.admit(&command)?.required_protocol();
        if protocol > PROTOCOLS.0 {
            // Boxed, so that this rarely used future does not enlarge the future of every write.
            Box::pin(self.require_protocol(protocol)).await?;
        }
        let deadline = Deadline::after(self.state.request_timeout);
        let weight = command.len().min(PROPOSED_BYTES_MAX) as u32;
        let permit = timeout_at(deadline.respond_by, self.state.proposed_bytes.acquire_many(weight)).await;
        let Ok(Ok(_permit)) = permit else {
            return Err(Unavailable::TooManyProposals.into());
        };
        let _inflight = InFlight::new(attached.metrics(), command.len());
        let mut result = attached.write(group, command.clone(), &deadline).await;
        if let Ok(Outcome::Rejected(Rejection::BeingCopied)) = &result {
            result = Box::pin(write_again(attached, group, command, &deadline)).await;
        }
        if let Err(WriteError::UnknownOutcome(_)) = &result {
            attached.metrics().unknown_outcomes_total.inc();
        }
        result
    }
}

/// Retries a write that was rejected because it needs data that is still being copied to a fork.
async fn write_again(
    attached: &Attached,
    group: u16,
    command: Bytes,
    deadline: &Deadline,
) -> Result<Outcome, WriteError> {
    let mut wait = CopyWait::begin();
    loop {
        wait.pause().await;
        match attached.write(group, command.clone(), deadline).await {
            Ok(Outcome::Rejected(Rejection::BeingCopied)) if wait.goes_on() => {}
            result => return result,
        }
    }
}

/// Counts a proposal in the gauges while it is pending. Holds a reference rather than a clone, since every
/// append is counted.
pub(super) struct InFlight<'a> {
    metrics: &'a Metrics,
    bytes: i64,
}

impl<'a> InFlight<'a> {
    pub(super) fn new(metrics: &'a Metrics, bytes: usize) -> Self {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        metrics.proposals_inflight.inc();
        metrics.proposed_bytes.add(bytes);
        Self { metrics, bytes }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.metrics.proposals_inflight.dec();
        self.metrics.proposed_bytes.sub(self.bytes);
    }
}
