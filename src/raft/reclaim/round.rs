//! One round of reclaiming: moves what is live out of the oldest segments and of obsolete sealed files, and
//! removes those files. [`super`] lists the steps.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::sleep;
use tracing::info;

use super::plan::{self, Plan};
use super::{ReclaimError, Reclaimer};
use crate::journal::FrameKind;
use crate::raft::log::codec;
use crate::raft::recovery::local_snapshot::{self, LocalSnapshotGuard};
use crate::raft::slots::Slot;
use crate::raft::snapshots::snapshot;
use crate::store::{GroupStore, StoreError, Vacated};

/// How often the reclaimer checks whether the last earlier reader has finished.
const READERS_POLL: Duration = Duration::from_millis(20);
/// Once this many sealed files are vacated, they are removed before the next group is handled. So rewriting
/// needs little room, however many files have something erased.
const VACATED_FILES_MAX: usize = if cfg!(test) { 2 } else { 32 };
/// The longest pause between two attempts to renew the local snapshots.
const RENEWAL_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The bounds of a round.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) vacated: Vacated,
    /// Conversations that have not changed since this time are sealed. `None` if the round seals nothing.
    pub(super) idle_before_ms: Option<u64>,
    /// The groups that have something to seal.
    pub(super) sealing: BTreeSet<u16>,
    /// The round is given up if less room than this is left on the disk.
    pub(super) least_room: u64,
}

impl Reclaimer {
    /// Takes one round. Returns how many segments were removed.
    pub(super) async fn take_round(
        self: &Arc<Self>,
        plan: Plan,
        seen: &plan::Journal,
    ) -> Result<usize, ReclaimError> {
        let room = self.room();
        let reserve = self.journal.stats().reserve_bytes;
        // A round that fits into the reserve counts only on the reserve. Clients may fill the rest meanwhile,
        // which is no reason to abandon the round.
        let counts_on = if plan.writes <= reserve / 2 { room.min(reserve) } else { room };
        let obsolete = &seen.obsolete.files;
        let round = Arc::new(Round {
            vacated: Vacated::new(plan.floor, seen.obsolete.numbers().collect()),
            idle_before_ms: seen.survey.idle_before_ms,
            sealing: seen.survey.idle_groups.iter().chain(obsolete.keys().flatten()).copied().collect(),
            least_room: counts_on.saturating_sub(plan.writes) / 2,
        });
        let mut vacated = BTreeSet::<u32>::new();
        for slot in self.slots.iter() {
            self.local_snapshot(slot, &round).await?;
            vacated.extend(obsolete.get(&Some(slot.store.group())).into_iter().flatten());
            if vacated.len() >= VACATED_FILES_MAX {
                self.release(std::mem::take(&mut vacated), &round).await?;
            }
        }
        vacated.extend(obsolete.get(&None).into_iter().flatten());
        // Sealed files go first, because a wipe is finished once its segments are gone.
        self.release(vacated, &round).await?;
        let journal = self.journal.clone();
        let damage = &self.shared.damage;
        let kept = round.vacated.kept();
        let is_removed = |file| file < plan.floor && !kept.contains(&file);
        let set_aside = kept.clone();
        let removed =
            tokio::task::spawn_blocking(move || journal.remove_segments_before(plan.floor, &set_aside));
        let segments = removed.await.map_err(io::Error::other)??;
        damage.forget(is_removed);
        self.shared.metrics.reclaimed_bytes_total.inc_by(plan.frees + seen.obsolete.dead_bytes);
        Ok(segments)
    }

    /// Writes a new local snapshot of every group, and removes nothing. Retries until it succeeds or the node
    /// stops. Returns whether it succeeded.
    pub(crate) async fn renew_local_snapshots(self: Arc<Self>) -> bool {
        let mut pause = self.settings.interval;
        loop {
            match self.write_local_snapshots().await {
                Ok(()) => return true,
                Err(ReclaimError::Stopped) => return false,
                Err(error) => info!(event = "local_snapshots_wait", %error),
            }
            if self.unless_stopped(sleep(pause)).await.is_err() {
                return false;
            }
            pause = (pause * 2).min(RENEWAL_PAUSE_MAX);
        }
    }

    async fn write_local_snapshots(self: &Arc<Self>) -> Result<(), ReclaimError> {
        let _one_at_a_time = self.passing.lock().await;
        let seen = self.look().await?;
        if let missing_bytes @ 1.. =
            (seen.local_snapshot_bytes() + seen.reserve_bytes).saturating_sub(self.room())
        {
            return Err(ReclaimError::NoRoom { missing_bytes });
        }
        let vacated = Vacated::new(self.journal.stats().oldest_segment, BTreeSet::new());
        let round = Arc::new(Round { vacated, least_room: seen.reserve_bytes, ..Round::default() });
        for slot in self.slots.iter() {
            self.local_snapshot(slot, &round).await?;
        }
        self.release(BTreeSet::new(), &round).await
    }

    /// Makes the local snapshots so far and their locations durable, waits for the readers of the old
    /// locations, and removes these sealed files, except for those that the round must keep.
    async fn release(self: &Arc<Self>, mut sealed: BTreeSet<u32>, round: &Round) -> Result<(), ReclaimError> {
        for kept in round.vacated.kept() {
            sealed.remove(&kept);
            // Record the kept file as damaged, so that a wipe learns that the file is still there.
            self.shared.damage.note(kept, None);
        }
        let journal = self.journal.clone();
        self.blocking(move || Ok(journal.block_until_synced(journal.end())?)).await?;
        self.checkpointer.checkpoint(&self.failure).await;
        if self.failure.is_raised() {
            return Err(ReclaimError::Stopped);
        }
        // The checkpoint leaves out a group that has failed since its local snapshot was written. The index
        // then still has the old locations.
        self.check_groups()?;
        let earlier = self.shared.readers.so_far();
        while !earlier.are_gone() {
            self.unless_stopped(sleep(READERS_POLL)).await?;
        }
        let this = self.clone();
        self.blocking(move || {
            let bytes = this.journal.sealed().remove(sealed.iter().copied())?;
            this.shared.metrics.sealed_disk_bytes.sub(bytes as i64);
            this.shared.damage.forget(|file| sealed.contains(&file));
            Ok(())
        })
        .await
    }

    /// Writes the local snapshot of one group, if this node has state of it.
    async fn local_snapshot(self: &Arc<Self>, slot: &Slot, round: &Arc<Round>) -> Result<(), ReclaimError> {
        // While this lock is held, the replica is neither removed nor replaced.
        let _alone = slot.turn.lock().await;
        let group = slot.store.group();
        if slot.log.with(|log| log.replica) == 0 {
            return Ok(());
        }
        let guard = LocalSnapshotGuard::begin(&slot.log).ok_or(ReclaimError::Installing(group))?;
        // Read the applied state after `LocalSnapshotGuard::begin`, which stops the log from being purged. So
        // every entry after the applied one stays in the log.
        let (Some(at), membership) = slot.store.applied_state() else { return Ok(()) };
        let commit = snapshot::encode_commit(at, &codec::membership_of(&membership)?);
        guard.write(FrameKind::ImportBegin, &local_snapshot::encode_begin(round.vacated.floor)).await?;
        let this = self.clone();
        let store = slot.store.clone();
        let round = round.clone();
        let written = self.blocking(move || this.write_blocks(&store, &round, guard)).await?;
        let guard = written.ok_or(ReclaimError::Installing(group))?;
        if guard.commit(&commit).await? { Ok(()) } else { Err(ReclaimError::Installing(group)) }
    }

    /// Seals what is idle, and writes the blocks of a local snapshot. `None` if a snapshot is being installed
    /// by now, because that deletes the state that is being read.
    pub(super) fn write_blocks(
        &self,
        store: &GroupStore,
        round: &Round,
        guard: LocalSnapshotGuard,
    ) -> Result<Option<LocalSnapshotGuard>, StoreError> {
        let handle = Handle::current();
        let written = self.seal(store, round).and_then(|()| {
            store.write_local_snapshot(&round.vacated, &mut |block: Bytes| {
                self.keep_pace(round, block.len())?;
                self.shared.metrics.reclaim_written_bytes_total.inc_by(block.len() as u64);
                Ok(handle.block_on(guard.write(FrameKind::Import, &block))?.into())
            })
        });
        if guard.is_overtaken() {
            return Ok(None);
        }
        written.map(|()| Some(guard))
    }

    fn seal(&self, store: &GroupStore, round: &Round) -> Result<(), StoreError> {
        let Some(idle_before_ms) = round.idle_before_ms else { return Ok(()) };
        if !round.sealing.contains(&store.group()) {
            return Ok(());
        }
        store.seal(self.journal.sealed(), &round.vacated, idle_before_ms, &mut |bytes| {
            if self.journal.can_seal() { self.keep_pace(round, bytes) } else { Err(disk_full()) }
        })
    }

    /// Waits until so many bytes may be moved. Fails if the round must be given up.
    fn keep_pace(&self, round: &Round, bytes: usize) -> Result<(), StoreError> {
        self.go_on()?;
        // Give up before the disk is full. The journal would block the round, and then nothing could free any
        // space.
        if self.room() < round.least_room {
            return Err(disk_full());
        }
        Handle::current().block_on(self.pace.take(bytes));
        Ok(())
    }

    /// How many bytes can be written before the disk is full.
    fn room(&self) -> u64 {
        let stats = self.journal.stats();
        stats.prepared_bytes + stats.free_bytes
    }
}

fn disk_full() -> StoreError {
    io::Error::new(io::ErrorKind::StorageFull, "the disk fills up before the round has freed any").into()
}
