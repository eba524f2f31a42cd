//! Receives snapshots: limits how many are received at the same time, and finds the transfer that a request
//! belongs to.
//!
//! The received blocks are written to the journal, see [`crate::raft::snapshots::import`]. Without room on
//! the disk, a transfer is dropped and later ones are rejected, so that this node stays able to vote and to
//! reclaim. The leader keeps trying.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::logging::Retried;
use crate::peer::Rejected;
use crate::raft::group::Group;
use crate::raft::log::codec;
use crate::raft::replication::rpc::{Address, Wanted};
use crate::raft::snapshots::import::Import;
use crate::raft::snapshots::snapshot::{GroupSnapshot, Snapshot, SnapshotMeta};
use crate::raft::types::{self, Vote};
use crate::store::CONVERSATION_GROUPS;

/// How many snapshots may be received at the same time. Other senders are rejected and try again.
const IMPORTS_MAX: usize = 2;
/// A transfer that has been silent for this long no longer counts as active. The blocks that it delivered are
/// kept.
pub(in crate::raft) const IMPORT_SILENCE_MAX: Duration = Duration::from_secs(10);

const LACKS_ROOM: &str = "the receiving node has no disk space for a snapshot, and waits: make the disk of FASTPACA_DATA_DIR larger";

/// The snapshots that the replicas of this node are receiving.
#[derive(Default)]
pub(in crate::raft) struct Imports {
    incoming: Mutex<HashMap<Address, Arc<Incoming>>>,
    lacking_room: Retried,
}

/// The snapshot that one replica is receiving.
struct Incoming {
    activity: Mutex<Activity>,
    transfer: tokio::sync::Mutex<Option<Transfer>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    /// No transfer is active.
    Idle,
    /// When the last blocks arrived.
    Receiving(Instant),
    Installing,
}

/// A snapshot that has been received in part, and the vote of the leader that sends it.
struct Transfer {
    vote: Vote,
    meta: SnapshotMeta,
    import: Import,
}

impl Imports {
    /// Admits a snapshot and responds with what the replica lacks of it.
    pub(in crate::raft) async fn begin(
        &self,
        to: Address,
        group: &Group,
        (vote, meta): (Vote, SnapshotMeta),
    ) -> Result<Bytes, Rejected> {
        let known = group.log.with(|log| log.vote);
        if known > Some(vote) {
            // The sender no longer leads. The response tells it so.
            return Ok(Wanted::Nothing(known).encode());
        }
        let Some(at) = meta.last_log_id.as_ref().map(types::applied).filter(|at| lacks(group, at.index))
        else {
            self.forget(to);
            return Ok(Wanted::Nothing(known).encode());
        };
        self.check_room(to, group)?;
        let incoming = self.admit(to)?;
        let mut transfer = incoming.transfer.lock().await;
        let import = match transfer.take() {
            Some(Transfer { mut import, .. }) => {
                import.resume(at.index).await.map_err(rejected)?;
                import
            }
            None => {
                let base = group.store.applied().map(|here| here.index);
                Import::begin(group.log.clone(), &group.store, base, at.index).await.map_err(rejected)?
            }
        };
        let base = import.base();
        let resume = import.told();
        // Do not log the ID of the conversation at which the transfer resumes, because logs outlive erased
        // data.
        let resumed = resume.is_some();
        info!(event = "snapshot_begins", group = to.group, index = at.index, base, resumed);
        let wanted = Wanted::Changes { session: import.session, base, resume };
        *transfer = Some(Transfer { vote, meta, import });
        Ok(wanted.encode())
    }

    /// Writes the blocks of one request.
    pub(in crate::raft) async fn blocks(
        &self,
        to: Address,
        group: &Group,
        (session, number, blocks): (u64, u64, Vec<Bytes>),
    ) -> Result<Bytes, Rejected> {
        self.check_room(to, group)?;
        let incoming = self.of(to)?;
        let mut transfer = incoming.transfer.lock().await;
        let import = &mut current(&mut transfer, session, number)?.import;
        incoming.receives();
        import.write(blocks).await.map_err(rejected)?;
        incoming.receives();
        Ok(Bytes::new())
    }

    /// Installs the snapshot. Responds with Raft's vote after that.
    pub(in crate::raft) async fn end(
        &self,
        to: Address,
        group: &Group,
        (session, requests): (u64, u64),
    ) -> Result<Bytes, Rejected> {
        let incoming = self.of(to)?;
        let Transfer { vote, meta, import } = {
            let mut transfer = incoming.transfer.lock().await;
            // Flush first, because an error during the installation would stop the node.
            current(&mut transfer, session, requests)?.import.flush().await.map_err(rejected)?;
            *incoming.activity.lock() = Activity::Installing;
            transfer.take().expect("it is the current one")
        };
        let snapshot = Snapshot { meta, snapshot: GroupSnapshot::Received(Box::new(import)) };
        let installed = group.raft.install_full_snapshot(vote, snapshot).await;
        self.forget(to);
        let response = installed.map_err(rejected)?;
        Ok(codec::encode_vote(&response.vote).into())
    }

    /// Drops interrupted transfers that no leader will continue, because their frames make recovery longer
    /// and prevent reclaiming. `hosted` finds the replica that has an address.
    pub(in crate::raft) fn prune(&self, hosted: impl Fn(Address) -> Option<Arc<Group>>) {
        let may_go_on =
            |to: Address, incoming: &Incoming| hosted(to).is_some_and(|group| incoming.may_go_on(&group));
        self.incoming.lock().retain(|to, incoming| incoming.is_busy() || may_go_on(*to, incoming));
    }

    /// Fails if the disk has no room for a snapshot. A new replica may not use the disk's reserve. A lagging
    /// replica may use part of the reserve, as its entries would have. The meta group is exempt, because its
    /// state is small and a node needs that state to be drained.
    fn check_room(&self, to: Address, group: &Group) -> Result<(), Rejected> {
        if to.group >= CONVERSATION_GROUPS {
            return Ok(());
        }
        let journal = group.log.journal();
        let disk = journal.stats();
        let is_new = group.store.applied().is_none();
        if journal.can_spare_reserve() && (!is_new || disk.free_bytes >= disk.reserve_bytes) {
            if is_new && self.lacking_room.succeeded() {
                info!(event = "snapshot_has_room");
            }
            return Ok(());
        }
        self.forget(to);
        if self.lacking_room.failed() {
            warn!(event = "snapshot_lacks_room", free_bytes = disk.free_bytes, reason = LACKS_ROOM);
        }
        Err(Rejected(LACKS_ROOM.into()))
    }

    /// Registers the replica as receiving, unless too many others are.
    fn admit(&self, to: Address) -> Result<Arc<Incoming>, Rejected> {
        let mut imports = self.incoming.lock();
        let others = imports.iter().filter(|(at, _)| **at != to);
        if others.filter(|(_, incoming)| incoming.is_busy()).count() >= IMPORTS_MAX {
            return Err(Rejected("as many snapshots as this node takes at a time are under way".into()));
        }
        let incoming = imports.entry(to).or_insert_with(|| {
            Arc::new(Incoming { activity: Mutex::new(Activity::Idle), transfer: Default::default() })
        });
        if *incoming.activity.lock() == Activity::Installing {
            return Err(Rejected("a snapshot is being installed".into()));
        }
        incoming.receives();
        Ok(incoming.clone())
    }

    fn of(&self, to: Address) -> Result<Arc<Incoming>, Rejected> {
        self.incoming.lock().get(&to).cloned().ok_or_else(|| Rejected("no snapshot was announced".into()))
    }

    fn forget(&self, to: Address) {
        self.incoming.lock().remove(&to);
    }
}

impl Incoming {
    fn receives(&self) {
        *self.activity.lock() = Activity::Receiving(Instant::now());
    }

    fn is_busy(&self) -> bool {
        match *self.activity.lock() {
            Activity::Idle => false,
            Activity::Receiving(last) => last.elapsed() < IMPORT_SILENCE_MAX,
            Activity::Installing => true,
        }
    }

    /// Whether an interrupted transfer may still be continued.
    fn may_go_on(&self, group: &Group) -> bool {
        let Ok(transfer) = self.transfer.try_lock() else { return true };
        let at = transfer.as_ref().and_then(|transfer| transfer.meta.last_log_id);
        at.is_some_and(|at| lacks(group, at.index))
    }
}

/// The transfer, if it belongs to this session and expects the request with this number.
fn current(transfer: &mut Option<Transfer>, session: u64, number: u64) -> Result<&mut Transfer, Rejected> {
    transfer
        .as_mut()
        .filter(|Transfer { import, .. }| import.session == session && import.next == Some(number))
        .ok_or_else(|| Rejected("the transfer was interrupted; begin again".into()))
}

fn lacks(group: &Group, index: u64) -> bool {
    group.store.applied().is_none_or(|here| here.index < index)
}

pub(in crate::raft) fn rejected(error: impl ToString) -> Rejected {
    Rejected(error.to_string())
}
