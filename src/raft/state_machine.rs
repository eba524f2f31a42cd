//! openraft's state machine over a [`GroupStore`].

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::log::codec;
use super::log::log_store::LogStore;
use super::snapshots::snapshot::{self, GroupSnapshot, Snapshot, SnapshotMeta};
use super::types::{self, AppliedProposal, Entry, LogId, StoredMembership, TypeConfig};
use crate::conversation::Outcome;
use crate::store::{Failure, GroupStore, StoreError};
use crate::trace;

/// Applies the committed entries of one group.
pub(crate) struct StateMachine {
    store: Arc<GroupStore>,
    log: LogStore,
    failure: Failure,
    ended: DropGuard,
}

impl StateMachine {
    pub(crate) fn new(store: Arc<GroupStore>, log: LogStore, failure: Failure) -> Self {
        Self { store, log, failure, ended: CancellationToken::new().drop_guard() }
    }

    /// This token is cancelled once nothing is applied any more. openraft's own shutdown does not wait for
    /// the entries that are queued here.
    pub(crate) fn ended(&self) -> CancellationToken {
        self.ended.token().clone()
    }

    /// Reports an error after which the group cannot continue. openraft stops the replica on it. The node
    /// stops too, unless the store has halted the group.
    fn fatal(&self, error: StoreError) -> io::Error {
        let text = error.to_string();
        if !self.store.is_halted() {
            self.failure.raise_store_error(&error);
        }
        io::Error::other(text)
    }
}

/// Applies one entry to the store. The outcome is `None` for Raft's own entries.
pub(crate) fn apply_entry(store: &GroupStore, entry: Entry) -> Result<Option<Outcome>, StoreError> {
    let at = types::applied(&entry.log_id);
    match entry.payload {
        EntryPayload::Blank => store.note(at, None),
        EntryPayload::Membership(membership) => {
            let stored = StoredMembership::new(Some(entry.log_id), membership);
            store.note(at, Some(codec::encode_stored_membership(&stored).into()));
        }
        EntryPayload::Normal(proposal) => {
            let frame = proposal.at.expect("entries read from the log carry their position");
            return store.apply_or_halt(at, proposal.command, frame.into());
        }
    }
    Ok(None)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = GroupSnapshot;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let (at, membership) = self.store.applied_state();
        Ok((at.map(types::log_id), codec::membership_of(&membership)?))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut applied: Option<(u64, u64)> = None;
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = entry.log_id.index;
            self.store.set_proposed_here(responder.is_some());
            let begun = trace::is_on().then(SystemTime::now);
            let outcome = apply_entry(&self.store, entry).map_err(|e| self.fatal(e))?;
            applied = Some((applied.map_or(index, |range| range.0), index));
            if let Some(responder) = responder {
                let times = begun.map(|begun| (begun, SystemTime::now()));
                responder.send(AppliedProposal { outcome, times });
            }
        }
        if let Some((from, upto)) = applied {
            self.log.applied(from, upto);
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        Some(Builder { store: self.store.clone(), checkpoint_first: force })
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { store: self.store.clone(), checkpoint_first: true }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: GroupSnapshot) -> Result<(), io::Error> {
        let installed = snapshot::install(&self.store, &self.log, meta, data).await;
        installed.map_err(|e| self.fatal(e))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        snapshot::current(&self.store)
    }
}

/// Builds snapshots. A snapshot only names the durable checkpoint: nothing is copied until a receiver asks
/// for it.
pub(crate) struct Builder {
    store: Arc<GroupStore>,
    /// Whether the snapshot must cover everything applied by now, and not only what the last checkpoint
    /// covered.
    checkpoint_first: bool,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = GroupSnapshot;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        if self.checkpoint_first {
            let store = self.store.clone();
            let checkpoint = tokio::task::spawn_blocking(move || store.checkpoint_synced()).await;
            checkpoint.map_err(io::Error::other)?.map_err(|e| io::Error::other(e.to_string()))?;
        }
        Ok(snapshot::current(&self.store)?.unwrap_or_else(|| snapshot::empty(&self.store)))
    }
}
