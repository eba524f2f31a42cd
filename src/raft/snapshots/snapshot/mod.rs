//! Snapshots: naming the durable checkpoint as a snapshot, and installing a snapshot that was received.
//!
//! Building a snapshot copies nothing. The blocks of a received snapshot lie in this node's own journal,
//! after an `ImportBegin` frame. Installing the snapshot writes an `ImportCommit` frame, and only then
//! changes the group's state. After a crash before the commit, the group has its old state. After a later
//! crash, recovery installs the snapshot from the journal.

use std::sync::Arc;
use std::{io, mem};

use bytes::Bytes;
use openraft::type_config::alias;
use tokio::sync::mpsc;

use super::import::Import;
use crate::conversation::FrameLocation;
use crate::journal::{FrameKind, Position};
use crate::raft::log::codec;
use crate::raft::log::log_store::LogStore;
use crate::raft::types::{self, StoredMembership, TypeConfig};
use crate::store::{Applied, Block, Extent, GroupStore, Receiver, StoreError};

pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, GroupSnapshot>;

/// A batch of blocks is complete with this many bytes. Tests use a small value to get many batches.
const BATCH_BYTES: usize = if cfg!(test) { 4 << 10 } else { 512 << 10 };

/// The content of a snapshot.
pub(crate) enum GroupSnapshot {
    /// The group on this node whose state is the snapshot.
    Local(Arc<GroupStore>),
    /// Blocks that came from another node. Boxed to keep openraft's commands small: it moves them several
    /// times for each append.
    Received(Box<Import>),
}

/// The group's newest durable checkpoint as a snapshot; `None` before the first.
pub(crate) fn current(store: &Arc<GroupStore>) -> io::Result<Option<Snapshot>> {
    let (persisted, membership) = store.persisted_state();
    let Some(at) = persisted else { return Ok(None) };
    let meta = SnapshotMeta {
        last_log_id: Some(types::log_id(at)),
        last_membership: codec::membership_of(&membership)?,
    };
    Ok(Some(Snapshot { meta, snapshot: GroupSnapshot::Local(store.clone()) }))
}

/// The snapshot of a group that has applied nothing.
pub(crate) fn empty(store: &Arc<GroupStore>) -> Snapshot {
    Snapshot { meta: SnapshotMeta::default(), snapshot: GroupSnapshot::Local(store.clone()) }
}

/// Where the frames of a committed snapshot lie.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Installed {
    pub(crate) extent: Extent,
    pub(crate) applied: Applied,
    pub(crate) membership: Bytes,
    pub(crate) frames: Vec<(Position, u32)>,
}

impl Installed {
    /// Installs the snapshot's state in the store.
    pub(crate) fn load(
        self,
        store: &GroupStore,
        read: &dyn Fn(Position, u32) -> io::Result<Bytes>,
    ) -> Result<(), StoreError> {
        let mut blocks = self.frames.into_iter().map(|(at, len)| {
            let bytes = read(at, len)?;
            Ok((FrameLocation::from(at), bytes))
        });
        store.install(self.extent, self.applied, self.membership, &mut blocks)
    }
}

/// Encodes the payload of an `ImportCommit` frame.
pub(crate) fn encode_commit(at: Applied, membership: &StoredMembership) -> Vec<u8> {
    let mut out = codec::encode_log_id(Some(&types::log_id(at)));
    out.extend_from_slice(&codec::encode_stored_membership(membership));
    out
}

/// Decodes an `ImportCommit` frame into the log id and the encoded membership.
pub(crate) fn decode_commit(payload: &Bytes) -> Result<(Applied, Bytes), codec::RecordError> {
    let incomplete = codec::RecordError { what: "install commit", reason: "no log id" };
    let at = codec::decode_log_id(payload)?.ok_or(incomplete)?;
    let membership = payload.slice(codec::SOME_LOG_ID_BYTES..);
    codec::decode_stored_membership(&membership)?;
    Ok((types::applied(&at), membership))
}

/// Installs a snapshot. If its blocks are not in this node's journal yet, they are copied there first.
pub(crate) async fn install(
    store: &Arc<GroupStore>,
    log: &LogStore,
    meta: &SnapshotMeta,
    source: GroupSnapshot,
) -> Result<(), StoreError> {
    let Some(last) = &meta.last_log_id else { return Ok(()) };
    let at = types::applied(last);
    if store.applied().is_some_and(|here| here.index >= at.index) {
        return Ok(());
    }
    let mut import = match source {
        GroupSnapshot::Received(import) => *import,
        GroupSnapshot::Local(source) => copy(source, store, log).await?,
    };
    import.flush().await?;
    let commit = encode_commit(at, &meta.last_membership);
    log.forbid_local_snapshot();
    log.write_synced(FrameKind::ImportCommit, &commit).await?;
    let arrivals = import.take_arrivals();
    let (base, frames) = import.committed();
    let membership = commit[codec::SOME_LOG_ID_BYTES..].to_vec().into();
    // Entries that were never applied are in the journal too, and may have been erased since.
    let is_new = base.is_none() && store.applied().is_none() && log.with(|log| log.last().is_none());
    let extent = if is_new { Extent::First } else { Extent::after(base) };
    let installed = Installed { extent, applied: at, membership, frames };
    let installing = store.clone();
    let journal = log.journal().clone();
    let read = move |at: Position, len| journal.read(at.segment, at.offset, len);
    let task = tokio::task::spawn_blocking(move || installed.load(&installing, &read)).await;
    task.map_err(|e| io::Error::other(format!("install task: {e}")))??;
    // The index refers to the sealed files now. A wipe that waits for this import must see them.
    drop(arrivals);
    log.end_import();
    store.shared.ask_for_comparison(store.group());
    Ok(())
}

/// Writes the whole state of another group in this process as import frames.
async fn copy(
    source: Arc<GroupStore>,
    store: &Arc<GroupStore>,
    log: &LogStore,
) -> Result<Import, StoreError> {
    let mut import = Import::begin(log.clone(), store, None, 0).await?;
    let mut export = Export::start(source, Receiver::default());
    while let Some(blocks) = export.next().await? {
        import.write(blocks).await?;
    }
    Ok(import)
}

/// The encoded blocks of a group, in batches. The next batch is read while the consumer handles one.
///
/// Most blocks are small. Passing them on one by one would cost a switch of threads for each.
pub(crate) struct Export {
    batches: mpsc::Receiver<Result<Vec<Bytes>, StoreError>>,
}

impl Export {
    /// Exports everything that the receiver lacks.
    pub(crate) fn start(source: Arc<GroupStore>, to: Receiver) -> Self {
        let (tx, batches) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            let mut batch = Vec::new();
            let mut bytes = 0;
            let exported = source.export(&to, &mut |block: Block| {
                let block = block.encode();
                bytes += block.len();
                batch.push(block);
                if bytes < BATCH_BYTES {
                    return Ok(());
                }
                bytes = 0;
                let gone = |_| StoreError::Journal(io::Error::other("the snapshot is not read any more"));
                tx.blocking_send(Ok(mem::take(&mut batch))).map_err(gone)
            });
            if exported.is_err() || !batch.is_empty() {
                let _ = tx.blocking_send(exported.map(|()| batch));
            }
        });
        Self { batches }
    }

    /// The next batch; `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Bytes>>, StoreError> {
        self.batches.recv().await.transpose()
    }
}

#[cfg(test)]
mod tests;
