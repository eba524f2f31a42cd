//! Wipes: remove erased data from every file below the data directory, regardless of the cost.
//!
//! A wipe begins when half of the promised time (`erase_within`) has passed since the oldest erasure, so that
//! one wipe covers all erasures of that half. [`crate::store::Wipes`] knows which wipes are pending. The
//! steps, and what a crash leaves:
//!
//! 1. Record how far each group is applied, and begin a new segment, the *floor*. All data to be wiped lies
//!    before the floor. A crash leaves a segment that is not full.
//! 2. Purge the logs before the floor, including entries that lagging replicas would need: those replicas get
//!    a snapshot. Only applied entries can be purged. So when recovery no longer needs a segment before the
//!    floor, the groups' state covers all live data in that segment. A crash changes nothing.
//! 3. Reclaim all segments before the floor, in the usual rounds, but regardless of the gain. These rounds
//!    also remove every sealed file that has an unused body. A crash leaves some of the files.
//! 4. Write the lists of conversations again without stale entries, and move the index to new files
//!    (`store/index/engines.rs`). A crash leaves one whole index.
//! 5. Empty the caches, and save what is wiped. A crash before that makes the next start wipe again.
//!
//! A file with a body that no replica can read is kept. If it may have erased data, the groups that use it do
//! not count as wiped. They are wiped again once a [repair](super::repair) has removed the file.
//!
//! Wipes keep to the rate limit of reclaiming, unless they would then take more than a quarter of the
//! promised time. A running pass, which a wipe has to wait for, then speeds up too. A blocked wipe reports
//! the obstacle, and is retried after a pause. A wipe starts no write that it has no room to finish. Only the
//! search for stale entries is not throttled: it reads one record for each entry, on one thread.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::plan::{self, Aim};
use super::sealed::unused_bytes;
use super::{ReclaimError, Reclaimer};
use crate::journal::{FIRST_SEALED, Position};
use crate::store::{Covered, IndexError, StoreError, file_name};

/// How often to check whether a wipe is due, and whether the obstacle of a blocked wipe is gone.
const POLL: Duration = Duration::from_secs(1);
/// A node that was away learns of old erasures while it catches up. An overdue wipe waits for at most this
/// long, so that it covers all of them.
const CATCH_UP_MAX: Duration = Duration::from_secs(600);
/// A replica that has more committed entries than this to apply is catching up.
const UNAPPLIED_MAX: u64 = 1_000;
/// How long to wait for the file of the new segment.
const ROLL_MAX: Duration = Duration::from_secs(10);
/// Pauses between two attempts to purge the logs. The pause doubles.
const PURGE_PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(30));
/// After this many attempts, a wipe purges the whole logs. openraft forgets a purge if the replica stops
/// leading before the purge is done, and then accepts only requests to purge further.
const PATIENT_PURGES: u32 = 10;
/// Pauses after a failed attempt. The pause doubles, up to a tenth of the promised time.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(3_600));

/// A wipe under way. It can be continued after a failure.
#[derive(Debug, Clone)]
pub(in crate::raft) struct Wipe {
    /// The first segment to keep. All data to be wiped lies in earlier segments.
    floor: u32,
    /// The log index that each group had applied.
    wiped: BTreeMap<u16, u64>,
    covered: Covered,
}

impl Reclaimer {
    /// Wipes whenever that is due.
    pub(crate) async fn serve_wipes(self: Arc<Self>) {
        let mut wipe = None;
        let mut due_since = None;
        let mut failures = 0;
        let mut pause = POLL;
        while self.unless_stopped(sleep(pause)).await.is_ok() {
            pause = POLL;
            let wipes = &self.shared.wipes;
            wipes.release(&self.shared.damage.files());
            if !wipes.is_due(self.settings.erase_within) {
                due_since = None;
                continue;
            }
            let waits = due_since.get_or_insert_with(Instant::now).elapsed();
            if wipe.is_none() && waits < CATCH_UP_MAX && self.is_catching_up() {
                wipes.wait_for(Some("this node is catching up".into()));
                continue;
            }
            failures = match self.wipe(&mut wipe).await {
                Ok(()) => 0,
                Err(ReclaimError::Stopped) => return,
                Err(error) => {
                    self.shared.wipes.wait_for(Some(error.to_string()));
                    match error {
                        ReclaimError::HeldUp(_)
                        | ReclaimError::Installing(_)
                        | ReclaimError::Halted(_)
                        | ReclaimError::Healing
                        | ReclaimError::NoRoom { .. } => info!(event = "wipe_waits", %error),
                        _ => self.report(&error),
                    }
                    pause = retry_pause(failures, self.settings.erase_within);
                    failures + 1
                }
            };
        }
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.slots.running().any(|group| group.leader().is_none() || group.unapplied() > UNAPPLIED_MAX)
    }

    /// Begins a wipe, or continues the failed wipe in `wipe`. After a failure, `wipe` holds the state for the
    /// next attempt.
    pub(in crate::raft) async fn wipe(self: &Arc<Self>, wipe: &mut Option<Wipe>) -> Result<(), ReclaimError> {
        self.check_groups()?;
        let started = Instant::now();
        self.shared.wipes.wait_for(None);
        let Wipe { floor, wiped, mut covered } = match wipe {
            Some(failed) => failed.clone(),
            None => wipe.insert(self.in_a_hurry(self.begin_wipe()).await?).clone(),
        };
        info!(event = "wipe_started", floor);
        self.purge_logs(floor).await?;
        self.in_a_hurry(self.rewrite(floor)).await?;
        covered.held = self.in_a_hurry(self.held_groups()).await?;
        self.shared.forget_before(floor);
        let shared = self.shared.clone();
        let saved = tokio::task::spawn_blocking(move || shared.wipes.finish(&covered, &wiped)).await;
        saved.map_err(io::Error::other)??;
        *wipe = None;
        self.shared.metrics.wipes_total.inc();
        info!(event = "wipe_finished", elapsed_ms = started.elapsed().as_millis() as u64);
        Ok(())
    }

    async fn begin_wipe(&self) -> Result<Wipe, ReclaimError> {
        // Wait for the running pass. Otherwise its local snapshot could copy newly erased data into the new
        // segment.
        let _one_at_a_time = self.passing.lock().await;
        let covered = self.shared.wipes.begin();
        let mut wiped = BTreeMap::new();
        for slot in self.slots.iter() {
            // A replica that is being removed may still write. This waits until it is gone.
            let _alone = slot.turn.lock().await;
            let applied = slot.store.applied().filter(|_| slot.log.with(|log| log.replica) != 0);
            wiped.extend(applied.map(|at| (slot.store.group(), at.index)));
        }
        let floor = self.roll().await?;
        self.wipe_floor.store(floor, Ordering::Relaxed);
        Ok(Wipe { floor, wiped, covered })
    }

    /// Begins a new segment, and returns its number.
    pub(super) async fn roll(&self) -> Result<u32, ReclaimError> {
        let rolled = self.unless_stopped(timeout(ROLL_MAX, self.journal.roll())).await?;
        let no_room = |_| ReclaimError::HeldUp("there is no room on the disk for another segment".into());
        Ok(rolled.map_err(no_room)?.map_err(io::Error::other)?)
    }

    /// Purges the logs until recovery needs nothing before the floor.
    pub(super) async fn purge_logs(&self, floor: u32) -> Result<(), ReclaimError> {
        let floor = Position { segment: floor, offset: 0 };
        let is_needed = || self.journal.stats().checkpoint.is_none_or(|scan_from| scan_from < floor);
        let mut purges = 0;
        while is_needed() {
            self.check_groups()?;
            let obstacle = self.obstacle_before(floor);
            let is_held_up = obstacle.is_some();
            self.shared.wipes.wait_for(obstacle);
            if is_held_up {
                self.unless_stopped(sleep(POLL)).await?;
                continue;
            }
            let cutoff = if purges < PATIENT_PURGES { floor } else { self.journal.end() };
            self.checkpointer.purge_before(cutoff, &self.failure).await;
            if is_needed() {
                self.unless_stopped(sleep(doubled(PURGE_PAUSE, purges))).await?;
            }
            purges += 1;
        }
        Ok(())
    }

    /// Describes why recovery needs frames before the floor that no purge can remove. `None` if there is no
    /// such obstacle.
    fn obstacle_before(&self, floor: Position) -> Option<String> {
        self.slots.iter().find_map(|slot| {
            let group = slot.store.group();
            if slot.log.import_from().is_some_and(|from| from < floor) {
                return Some(format!("group {group} is receiving a snapshot"));
            }
            let last = slot.log.with(|log| log.last_before(floor, u64::MAX));
            let last = last.filter(|last| slot.store.applied().is_none_or(|at| at.index < *last))?;
            Some(format!("group {group} has not applied log index {last} yet"))
        })
    }

    /// Moves the live data out of all files that may have something erased: the journal's, then the index's.
    async fn rewrite(self: &Arc<Self>, floor: u32) -> Result<(), ReclaimError> {
        let _one_at_a_time = self.passing.lock().await;
        self.remove_before(floor).await?;
        self.forget_stale_list_entries().await?;
        self.renew_index().await
    }

    /// The groups whose erased data may be in a damaged file that had to be kept, each with such a file.
    async fn held_groups(self: &Arc<Self>) -> Result<BTreeMap<u16, u32>, ReclaimError> {
        // A segment may have data of any group.
        let mut kept: Vec<(u32, Option<u16>)> =
            self.journal.set_aside().into_iter().map(|file| (file, None)).collect();
        let damaged = self.shared.damage.files().split_off(&FIRST_SEALED);
        if !damaged.is_empty() {
            let _one_at_a_time = self.passing.lock().await;
            let (files, survey) = self.survey_files(u64::MAX).await?;
            for (&number, file) in files.iter().filter(|(number, _)| damaged.contains(number)) {
                let used = survey.sealed.get(&number);
                if unused_bytes(file, used) > 0 && !self.journal.sealed().is_missing(number) {
                    kept.push((number, used.and_then(|used| used.group)));
                }
            }
        }
        let mut held = BTreeMap::new();
        for (file, user) in kept {
            warn!(event = "wipe_keeps_damaged_file", file = file_name(file), group = user);
            let groups = self.slots.iter().map(|slot| slot.store.group());
            held.extend(
                groups.filter(|group| user.is_none_or(|user| user == *group)).map(|group| (group, file)),
            );
        }
        Ok(held)
    }

    /// Removes stale entries from the lists. An entry that a crash has left there would keep the ID of an
    /// erased conversation.
    async fn forget_stale_list_entries(self: &Arc<Self>) -> Result<(), ReclaimError> {
        let this = self.clone();
        let forgotten = self.blocking(move || {
            this.shared.lists.for_each_saved(|label, position| {
                if this.is_stopping() {
                    return Err(IndexError::Denied("the node is stopping".into()).into());
                }
                let slot = this.slots.get((this.settings.group_of)(position.id()));
                slot.map_or(Ok(()), |slot| slot.store.forget_if_stale(label, position))
            })
        });
        forgotten.await.map_err(|error| match error {
            ReclaimError::Store(StoreError::Installing { group }) => ReclaimError::Installing(group),
            other => other,
        })
    }

    /// Runs a step at the faster pace of a wipe. The running pass, which the step waits for, gets that pace
    /// too.
    async fn in_a_hurry<T>(
        &self,
        step: impl Future<Output = Result<T, ReclaimError>>,
    ) -> Result<T, ReclaimError> {
        self.hurry(0);
        let done = step.await;
        self.pace.set(self.settings.bytes_per_second);
        self.shared.metrics.wipe_bytes_per_second.set(0);
        done
    }

    /// Sets a pace at which the wipe takes at most a quarter of the promised time, even if all segments are
    /// live. `sealed_bytes` is how much sealed text must be rewritten.
    fn hurry(&self, sealed_bytes: u64) {
        let journal: u64 = self.journal.segments().iter().map(|segment| u64::from(segment.file_bytes)).sum();
        // The index is surveyed, written to the journal as local snapshots, and copied.
        let bytes = journal + sealed_bytes + 3 * self.shared.index.disk_bytes();
        let needed = bytes as f64 / (self.settings.erase_within / 4).as_secs_f64();
        let pace = self.settings.bytes_per_second.max(needed as u64);
        self.pace.set(pace);
        self.shared.metrics.wipe_bytes_per_second.set(pace as i64);
    }

    /// Removes all segments before the floor.
    pub(super) async fn remove_before(self: &Arc<Self>, floor: u32) -> Result<(), ReclaimError> {
        while self.journal.stats().oldest_segment < floor {
            let seen = self.look().await?;
            if self.is_wiping() {
                self.hurry(seen.obsolete.live_text_bytes);
            }
            if self.reclaim(Aim::Floor(floor), seen).await?.is_none() {
                return Err(ReclaimError::HeldUp(format!("recovery still needs a segment before {floor}")));
            }
        }
        Ok(())
    }

    /// Moves the index to new files. Both copies must fit outside the reserve, since appends would otherwise
    /// be rejected.
    async fn renew_index(self: &Arc<Self>) -> Result<(), ReclaimError> {
        let disk = self.journal.stats();
        let needed_bytes = disk.reserve_bytes + plan::room_for(self.shared.index.disk_bytes());
        let missing_bytes = needed_bytes.saturating_sub(disk.free_bytes);
        if missing_bytes > 0 {
            return Err(ReclaimError::NoRoom { missing_bytes });
        }
        let this = self.clone();
        self.blocking(move || {
            // A failure stops the node, as a failed checkpoint does: the changes that were being saved are no
            // longer in memory.
            let renewed = this.shared.lists.renew().map_err(StoreError::from);
            renewed.inspect_err(|error| this.failure.raise_store_error(error))?;
            let handle = Handle::current();
            let renewed = this.shared.index.renew(&mut |bytes| {
                handle.block_on(this.pace.take(bytes));
                // If the node is stopping, `blocking` replaces this error with `ReclaimError::Stopped`.
                let goes_on = !this.is_stopping() && this.journal.has_space();
                if goes_on { Ok(()) } else { Err(IndexError::Denied("the disk is full".into())) }
            });
            Ok(renewed?)
        })
        .await
    }
}

/// The pause after a failed wipe. `failures` counts the wipes that failed before it.
pub(super) fn retry_pause(failures: u32, erase_within: Duration) -> Duration {
    let (first, longest) = RETRY_PAUSE;
    doubled((first, longest.min(erase_within / 10).max(POLL)), failures)
}

/// The first pause, doubled for each attempt, but no more than the longest.
fn doubled((first, longest): (Duration, Duration), attempts: u32) -> Duration {
    longest.min(first * 2_u32.pow(attempts.min(16)))
}
