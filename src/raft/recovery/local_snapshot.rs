//! Local snapshots: the whole state of a group, written into the journal of its own node, so that older
//! segments can be removed.
//!
//! A local snapshot has the same frames as a snapshot that is being installed: begin, blocks and commit.
//! Their group number has the top bit set, because a snapshot may arrive for the same group at the same time.
//! Without its commit a local snapshot does not count.
//!
//! A local snapshot contains the state as of the log index in its commit. The entries after that index are in
//! segments that are kept. So is everything that the local snapshot refers to: it needs no segment before its
//! *floor*. See [`crate::store`] for the blocks, and [`super::replay`] for how they are read.
//!
//! A local snapshot must not be committed after the installation of a snapshot whose state it lacks.
//! [`LocalSnapshotGuard`] prevents that.

use std::io;
use std::time::Duration;

use crate::journal::{AppendError, FrameKind, NewFrame, Position};
use crate::raft::log::codec::{Reader, RecordError, VERSION};
use crate::raft::log::group_log::LocalSnapshotState;
use crate::raft::log::log_store::LogStore;

/// This bit in the group number of a frame says that the frame belongs to a local snapshot.
pub(crate) const LOCAL_SNAPSHOT: u16 = 1 << 15;
/// How long to wait before trying the commit again while the journal's queue is full.
const COMMIT_RETRY: Duration = Duration::from_millis(5);

/// Encodes the payload of the frame that begins a local snapshot. `floor` is the oldest segment that the
/// local snapshot needs.
pub(crate) fn encode_begin(floor: u32) -> Vec<u8> {
    let mut out = vec![VERSION];
    out.extend_from_slice(&floor.to_le_bytes());
    out
}

/// Decodes the local snapshot's floor.
pub(crate) fn decode_begin(payload: &[u8]) -> Result<u32, RecordError> {
    let mut reader = Reader::new("local snapshot begin", payload);
    reader.version()?;
    reader.u32()
}

/// A local snapshot that is being written.
pub(crate) struct LocalSnapshotGuard(LogStore);

impl LocalSnapshotGuard {
    /// Begins a local snapshot. `None` while another local snapshot is being written or a snapshot is being
    /// installed.
    pub(crate) fn begin(log: &LogStore) -> Option<Self> {
        let mut state = log.state.lock();
        if state.local_snapshot != LocalSnapshotState::Allowed {
            return None;
        }
        state.local_snapshot = LocalSnapshotState::Running;
        drop(state);
        Some(Self(log.clone()))
    }

    /// Writes a frame and returns where its payload begins.
    pub(crate) async fn write(&self, kind: FrameKind, payload: &[u8]) -> io::Result<Position> {
        let draft = NewFrame { kind, group: self.0.group | LOCAL_SNAPSHOT, payload: &[payload] };
        let positions = self.0.journal().append(&[draft], None).await;
        Ok(positions.map_err(io::Error::other)?[0])
    }

    /// Whether a snapshot is being installed by now. Then the state that was being read may be gone, and the
    /// local snapshot lacks the snapshot's state.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.0.state.lock().local_snapshot != LocalSnapshotState::Running
    }

    /// Writes the commit, unless a snapshot is being installed by now. Returns whether it did.
    pub(crate) async fn commit(self, payload: &[u8]) -> io::Result<bool> {
        let draft = NewFrame {
            kind: FrameKind::ImportCommit,
            group: self.0.group | LOCAL_SNAPSHOT,
            payload: &[payload],
        };
        loop {
            {
                // With the lock held, the commit is queued before the commit of a snapshot, or not at all.
                let mut state = self.0.state.lock();
                if state.local_snapshot != LocalSnapshotState::Running {
                    return Ok(false);
                }
                match self.0.journal().try_append(&[draft], None) {
                    Ok(_) => {
                        state.local_snapshot = LocalSnapshotState::Allowed;
                        return Ok(true);
                    }
                    Err(AppendError::Busy) => {}
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
            tokio::time::sleep(COMMIT_RETRY).await;
        }
    }
}

impl Drop for LocalSnapshotGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        if state.local_snapshot == LocalSnapshotState::Running {
            state.local_snapshot = LocalSnapshotState::Allowed;
        }
    }
}

impl LogStore {
    /// Whether a local snapshot is being written. The log must not be purged meanwhile.
    pub(crate) fn has_local_snapshot(&self) -> bool {
        self.state.lock().local_snapshot == LocalSnapshotState::Running
    }

    /// Call this before a snapshot is committed. A local snapshot that is being written lacks the snapshot's
    /// state, and can then no longer be committed. New local snapshots are allowed again after
    /// [`LogStore::end_import`].
    pub(crate) fn forbid_local_snapshot(&self) {
        self.state.lock().local_snapshot = LocalSnapshotState::Barred;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        assert_eq!(encode_begin(0x0102_0304), [1, 4, 3, 2, 1]);
        assert_eq!(decode_begin(&encode_begin(7)).unwrap(), 7);
        assert!(decode_begin(&[]).is_err());
        assert!(decode_begin(&[2, 0, 0, 0, 0]).is_err(), "a later version");
    }
}
