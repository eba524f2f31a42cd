//! Frees disk space: removes the oldest segments of the journal when their data is mostly dead or idle.
//!
//! A *pass* determines how many segments are worth reclaiming. It removes them in *rounds*, since each round
//! needs room on the disk before it frees any (see [`plan`]). One [`round`]:
//!
//! 1. Survey in which files the live data lies. Choose a *floor*, the first segment to keep, and the
//!    [`sealed`] files to remove.
//! 2. For each group, move the idle bodies from the files to be removed into new sealed files. Then write a
//!    local snapshot with the other bodies into the journal. The local snapshot needs none of the files that
//!    will be removed.
//! 3. Write a checkpoint. It makes the local snapshots and the new locations of messages durable.
//! 4. Wait for all readers that looked up a location before the checkpoint.
//! 5. Remove the sealed files, and then the segments before the floor, oldest first. A file is kept if it has
//!    a body that no replica can read.
//!
//! A round may be cut short at any point, by a crash too. Until its last local snapshot is durable, the node
//! can be rebuilt from the local snapshots of the round before. It may leave files that are not needed, and a
//! later pass finds them.
//!
//! A survey reads the whole index, and mostly finds nothing worth reclaiming. So a pass first estimates the
//! result from a few groups. They are a fair sample, because a hash spreads conversations over the groups.
//!
//! Reading and writing are throttled, and passes are rare while nothing is appended. If there is no room for
//! a single round, the log, a metric and the node's health say how much is missing.
//!
//! Nothing is reclaimed while the node heals, or while a group is halted. A halted group has neither a local
//! snapshot nor a checkpoint of its newest state.
//!
//! A [`wipe`] reclaims regardless of the gain, until no file is left that may hold erased data. A [`repair`]
//! reclaims until no damaged file is left, and a [`scrub`] looks for damaged files.

mod plan;
mod repair;
mod round;
mod scrub;
mod sealed;
#[cfg(test)]
mod tests;
mod wipe;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::pace::Pace;
use super::recovery::checkpoint::Checkpointer;
use super::slots::{Slot, Slots};
use crate::clock::now_ms;
use crate::conversation::ConversationId;
use crate::journal::sealed::SealedStats;
use crate::journal::{FIRST_SEALED, Journal, NO_FILE, Position};
use crate::logging::Retried;
use crate::store::{Failure, SharedStore, StoreError, Survey};
use plan::{Aim, Plan};
pub(crate) use scrub::Scrubber;
use sealed::{Obsolete, unused_bytes};

/// Passes take at most about `1 / PAUSE_FACTOR` of the time, however large the index is. They may take more
/// only while the disk is short of space and the passes free some.
const PAUSE_FACTOR: u32 = 10;
/// The longest time between two passes while the disk runs short.
const SHORT_INTERVAL: Duration = Duration::from_secs(10);
/// How often the reclaimer checks whether the disk is full. Also the pause after a pass that freed space on a
/// disk that is still short of it.
const SPACE_POLL: Duration = Duration::from_secs(1);
/// How many bytes are read between two waits for the throttle.
const STEP_BYTES: usize = 256 << 10;
/// A sample ends with the group in which its records reach this many bytes.
const SAMPLE_BYTES: u64 = 4 << 20;
/// While passes fail, the pause between them doubles up to this many times: from a minute to about 17 hours.
const BACKOFF_DOUBLINGS_MAX: u32 = 10;
/// While nothing is appended, this many passes run within [`ReclaimSettings::seal_after`].
const PASSES_UNTIL_IDLE: u32 = 8;

/// What to do if there is no room for a round.
const LACKS_ROOM: &str = "what is live in the oldest segments must be written again before they can go: \
                          free missing_bytes on the disk of FASTPACA_DATA_DIR, or make it larger";

/// The settings of the reclaimer.
#[derive(Debug, Clone, Copy)]
pub struct ReclaimSettings {
    /// Limits how many bytes per second are read from the index and written to the journal.
    pub bytes_per_second: u64,
    /// A pass must gain at least this percentage of the space that it frees, or less if the disk runs short.
    /// 100 turns reclaiming off.
    pub dead_percent: u64,
    /// Time between two passes.
    pub interval: Duration,
    /// A conversation that has not changed for this long is sealed.
    pub seal_after: Duration,
    /// The time within which erased data must be gone from all files.
    pub erase_within: Duration,
    /// How long a background scrub takes. Zero turns background scrubs off.
    pub scrub_interval: Duration,
    /// Returns a conversation's group. A wipe asks that group whether the lists may still name the
    /// conversation.
    pub group_of: fn(&ConversationId) -> u16,
}

/// What was freed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Reclaimed {
    pub(crate) segments: usize,
    pub(crate) bytes: u64,
}

/// Why a pass did not finish. What its earlier rounds have freed stays free.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReclaimError {
    #[error("the node is stopping")]
    Stopped,
    #[error("a snapshot is being installed in group {0}")]
    Installing(u16),
    #[error("group {0} is halted")]
    Halted(u16),
    /// Until the node has healed, its files may hold the last good copy of some data.
    #[error("this node has not healed from a damaged journal yet")]
    Healing,
    /// The disk has no room for the work, so nothing was written.
    #[error("{missing_bytes} more bytes must be free on the disk")]
    NoRoom { missing_bytes: u64 },
    /// The work has to wait for the given reason. Only a wipe or a repair fails with this error.
    #[error("{0}")]
    HeldUp(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reclaims segments of the node's journal, one pass at a time.
pub(crate) struct Reclaimer {
    journal: Journal,
    shared: Arc<SharedStore>,
    slots: Arc<Slots>,
    checkpointer: Arc<Checkpointer>,
    settings: ReclaimSettings,
    pace: Pace,
    failure: Failure,
    stop: CancellationToken,
    passing: Mutex<()>,
    repairing: Mutex<()>,
    /// Whether no node of a release without sealing can join the cluster any more.
    may_seal: AtomicBool,
    /// The floor of the last wipe that has begun. That wipe is in progress while segments before the floor
    /// exist.
    wipe_floor: AtomicU32,
    /// Whether the disk ran short at the last check.
    is_short: AtomicBool,
    /// The number of free bytes that the last pass would have needed. 0 if that pass had enough room.
    wanted_bytes: AtomicU64,
    lacking: Retried,
    /// How many groups were surveyed so far. Each sample continues where the last one ended.
    surveyed: AtomicUsize,
}

impl Reclaimer {
    pub(crate) fn new(
        shared: Arc<SharedStore>,
        journal: Journal,
        slots: Arc<Slots>,
        checkpointer: Arc<Checkpointer>,
        settings: ReclaimSettings,
        failure: Failure,
        stop: CancellationToken,
    ) -> Self {
        Self {
            journal,
            shared,
            slots,
            checkpointer,
            settings,
            pace: Pace::new(settings.bytes_per_second),
            failure,
            stop,
            passing: Mutex::default(),
            repairing: Mutex::default(),
            may_seal: AtomicBool::new(false),
            wipe_floor: AtomicU32::new(0),
            is_short: AtomicBool::new(false),
            wanted_bytes: AtomicU64::new(0),
            lacking: Retried::default(),
            surveyed: AtomicUsize::new(0),
        }
    }

    /// Lets passes and wipes seal idle conversations from now on.
    pub(crate) fn allow_sealing(&self) {
        self.may_seal.store(true, Ordering::Relaxed);
    }

    /// Runs passes regularly.
    pub(crate) async fn serve(self: Arc<Self>) {
        if self.journal.sealed().were_written() {
            // Survey at once, to find missing files without waiting for a scrub. An error can be ignored,
            // since the survey of the next pass will fail too.
            let _one_at_a_time = self.passing.lock().await;
            let _ = self.look().await;
        }
        if self.settings.dead_percent >= 100 {
            return;
        }
        let mut pause = self.interval();
        let mut seen = Position::ZERO;
        let mut begun = Instant::now();
        let mut failures = 0;
        while self.unless_stopped(self.rest(pause)).await.is_ok() {
            pause = self.interval();
            let end = self.journal.end();
            // Data only becomes dead when something is appended, so a pass normally waits for appends. It
            // also runs when missing room has become free, and periodically, because conversations become
            // idle with time alone.
            let is_time = begun.elapsed() >= self.settings.seal_after / PASSES_UNTIL_IDLE;
            let has_news = end != seen || self.has_room_again() || (is_time && self.can_seal());
            if !has_news || !self.has_candidates() {
                continue;
            }
            seen = end;
            begun = Instant::now();
            let passed = self.pass().await;
            pause = self.interval().max(begun.elapsed() * (PAUSE_FACTOR - 1));
            failures = match passed {
                Ok(None) | Err(ReclaimError::NoRoom { .. }) => 0,
                Ok(Some(_)) => {
                    seen = Position::ZERO;
                    if self.is_short() {
                        pause = self.settings.interval.min(SPACE_POLL);
                    }
                    0
                }
                Err(ReclaimError::Installing(_) | ReclaimError::Halted(_) | ReclaimError::Healing) => {
                    seen = Position::ZERO;
                    0
                }
                Err(ReclaimError::Stopped) => return,
                Err(error) => {
                    self.report(&error);
                    if failures == 0 && !self.journal.has_space() {
                        // Retry soon: clients are waiting for space, and can no longer use up the room that
                        // the next pass needs.
                        pause = self.settings.interval.min(SPACE_POLL);
                    } else {
                        // Back off, because a failed pass has written its data in vain.
                        let doublings = (failures + 1).min(BACKOFF_DOUBLINGS_MAX);
                        pause = pause.max(self.settings.interval * 2_u32.pow(doublings));
                    }
                    failures + 1
                }
            };
        }
    }

    fn can_seal(&self) -> bool {
        self.may_seal.load(Ordering::Relaxed) && self.journal.can_seal()
    }

    fn interval(&self) -> Duration {
        let usual = self.settings.interval;
        if self.is_short() { usual.min(SHORT_INTERVAL) } else { usual }
    }

    fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed) || !self.journal.has_space()
    }

    /// Waits for the next pass. Ends early if appends begin to be rejected for lack of space.
    async fn rest(&self, pause: Duration) {
        let until = Instant::now() + pause;
        let had_space = self.journal.has_space();
        while Instant::now() < until && (!had_space || self.journal.has_space()) {
            sleep_until(until.min(Instant::now() + SPACE_POLL)).await;
        }
    }

    /// Logs and counts a failed pass. If the index is wrong, the node stops.
    fn report(&self, error: &ReclaimError) {
        warn!(event = "reclaim_failed", %error);
        self.shared.metrics.reclaim_failures_total.inc();
        if let ReclaimError::Store(error) = error
            && error.wants_rebuild()
        {
            self.failure.raise_store_error(error);
        }
    }

    /// Stops the node if a scrub or a repair has found the index damaged. A missing record does not count:
    /// scrubs and repairs hold no group's lock, so the record may have been removed with its replica.
    fn stop_if_index_is_damaged(&self, error: &ReclaimError) {
        if let ReclaimError::Store(error @ (StoreError::Index(_) | StoreError::Disagrees { .. })) = error
            && error.wants_rebuild()
        {
            self.failure.raise_store_error(error);
        }
    }

    fn has_candidates(&self) -> bool {
        let stats = self.journal.stats();
        stats.checkpoint.is_some_and(|scan_from| stats.oldest_segment < scan_from.segment)
    }

    /// How many more bytes must be free on the disk before anything can be reclaimed. 0 unless the last pass
    /// lacked room.
    pub(crate) fn missing_bytes(&self) -> u64 {
        self.wanted_bytes.load(Ordering::Relaxed).saturating_sub(self.journal.stats().free_bytes)
    }

    /// Whether the last pass lacked room that has become free since.
    fn has_room_again(&self) -> bool {
        self.wanted_bytes.load(Ordering::Relaxed) > 0 && self.missing_bytes() == 0
    }

    /// Runs one pass. `None` if nothing is worth reclaiming.
    pub(crate) async fn pass(self: &Arc<Self>) -> Result<Option<Reclaimed>, ReclaimError> {
        let _one_at_a_time = self.passing.lock().await;
        let passed = self.reclaim_what_pays(SAMPLE_BYTES).await;
        let mut wanted = 0;
        match &passed {
            Err(ReclaimError::NoRoom { missing_bytes }) => {
                wanted = self.journal.stats().free_bytes + missing_bytes;
                if self.lacking.failed() {
                    warn!(event = "reclaim_lacks_room", missing_bytes, reason = LACKS_ROOM);
                }
            }
            Ok(_) if self.lacking.succeeded() => info!(event = "reclaim_has_room"),
            _ => {}
        }
        self.wanted_bytes.store(wanted, Ordering::Relaxed);
        passed
    }

    async fn reclaim_what_pays(
        self: &Arc<Self>,
        sample_bytes: u64,
    ) -> Result<Option<Reclaimed>, ReclaimError> {
        let mut seen = self.look_at_sample(sample_bytes).await?;
        if seen.survey.is_estimate {
            if !seen.is_short() && !seen.would_pay(self.settings.dead_percent) {
                return Ok(None);
            }
            seen = self.look().await?;
        }
        let must_gain = seen.must_gain(self.settings.dead_percent);
        self.reclaim(Aim::Gain(must_gain), seen).await
    }

    /// Reclaims as far as `aim` specifies. `seen` is the latest survey. `None` if nothing is worth
    /// reclaiming, or if recovery needs one of the segments.
    async fn reclaim(
        self: &Arc<Self>,
        aim: Aim,
        seen: plan::Journal,
    ) -> Result<Option<Reclaimed>, ReclaimError> {
        let Some(Plan { floor, rounds, frees, writes, seals }) = seen.goal(aim) else {
            return match seen.missing_bytes(aim) {
                Some(missing_bytes) => Err(ReclaimError::NoRoom { missing_bytes }),
                None => Ok(None),
            };
        };
        let begun = Instant::now();
        info!(event = "reclaim_started", floor, turns = rounds, frees, writes, seals);
        let reclaimed = self.reclaim_before(floor, seen).await?;
        let elapsed_ms = begun.elapsed().as_millis() as u64;
        info!(event = "reclaim_finished", segments = reclaimed.segments, bytes = reclaimed.bytes, elapsed_ms);
        Ok(Some(reclaimed))
    }

    /// Removes every segment before `goal`, regardless of the gain. Takes as many rounds as the room on the
    /// disk requires, and ends early if there is no room for another round. `seen` is the latest survey.
    async fn reclaim_before(
        self: &Arc<Self>,
        goal: u32,
        mut seen: plan::Journal,
    ) -> Result<Reclaimed, ReclaimError> {
        let mut reclaimed = Reclaimed::default();
        while let Some(round) = seen.round(goal) {
            reclaimed.segments += self.take_round(round, &seen).await?;
            reclaimed.bytes += round.frees;
            if round.floor == goal {
                break;
            }
            seen = self.look().await?;
        }
        Ok(reclaimed)
    }

    fn is_healing(&self) -> bool {
        self.slots.healing().next().is_some()
    }

    /// Fails unless every group can write a complete local snapshot: the node must not be healing, and no
    /// group may be halted.
    fn check_groups(&self) -> Result<(), ReclaimError> {
        if self.is_healing() {
            return Err(ReclaimError::Healing);
        }
        let halted = self.slots.iter().find(|slot| slot.store.is_broken());
        halted.map_or(Ok(()), |slot| Err(ReclaimError::Halted(slot.store.group())))
    }

    fn is_wiping(&self) -> bool {
        self.journal.stats().oldest_segment < self.wipe_floor.load(Ordering::Relaxed)
    }

    /// Surveys the index and the disk.
    async fn look(self: &Arc<Self>) -> Result<plan::Journal, ReclaimError> {
        self.look_at_sample(u64::MAX).await
    }

    /// Surveys the index and the disk. If the index has more than about `sample_bytes`, the result is an
    /// estimate from a sample.
    async fn look_at_sample(self: &Arc<Self>, sample_bytes: u64) -> Result<plan::Journal, ReclaimError> {
        self.check_groups()?;
        // Without a checkpoint, recovery needs all segments.
        let needed_from = self.journal.stats().checkpoint.map_or(0, |scan_from| scan_from.segment);
        // List the segments before the survey, so that frames appended later lie in segments that are kept.
        let segments = self.journal.segments();
        let (mut files, survey) = self.survey_files(sample_bytes).await?;
        let is_wiping = self.is_wiping();
        let findings = self.shared.damage.findings();
        // Leave a file with a lost body alone: moving its other bodies would leave copies of them in a file
        // that cannot be wiped.
        files.retain(|number, file| {
            !findings.hopeless.contains(number)
                || is_wiping && unused_bytes(file, survey.sealed.get(number)) > 0
        });
        let mut obsolete =
            Obsolete::choose(&files, &survey, if is_wiping { 0 } else { self.settings.dead_percent });
        for number in findings.repairable.range(FIRST_SEALED..) {
            let used = survey.sealed.get(number);
            obsolete.add(used.and_then(|used| used.group), *number, used.map_or(0, |used| used.text_bytes));
        }
        let disk = self.journal.stats();
        let seen = plan::Journal {
            segments,
            survey,
            obsolete,
            needed_from,
            prepared_bytes: disk.prepared_bytes,
            free_bytes: disk.free_bytes,
            reserve_bytes: disk.reserve_bytes,
        };
        let bytes: u64 = seen.segments.iter().map(|segment| u64::from(segment.file_bytes)).sum();
        self.shared.metrics.journal_disk_bytes.set(bytes as i64);
        self.shared.metrics.journal_live_bytes.set(seen.live_bytes() as i64);
        self.is_short.store(seen.is_short(), Ordering::Relaxed);
        Ok(seen)
    }

    /// Lists the sealed files and surveys the index. Notes the files in use that are missing or have a
    /// damaged header.
    async fn survey_files(
        self: &Arc<Self>,
        sample_bytes: u64,
    ) -> Result<(BTreeMap<u32, SealedStats>, Survey), ReclaimError> {
        let this = self.clone();
        self.blocking(move || {
            let sealed = this.journal.sealed();
            let files = sealed.stats()?;
            let bytes: u64 = files.values().map(|file| file.file_bytes).sum();
            this.shared.metrics.sealed_disk_bytes.set(bytes as i64);
            let survey = this.survey(sample_bytes)?;
            for &number in survey.sealed.keys() {
                // A snapshot may have brought the file since the files were listed.
                if files
                    .get(&number)
                    .map_or_else(|| sealed.is_missing(number), |file| file.text_bytes.is_none())
                {
                    this.shared.damage.note(number, None);
                }
            }
            if let Some((&highest, _)) = survey.sealed.range(..NO_FILE).next_back() {
                sealed.never_reuse(highest);
            }
            Ok((files, survey))
        })
        .await
    }

    fn survey(&self, sample_bytes: u64) -> Result<Survey, StoreError> {
        let idle_before_ms = now_ms().saturating_sub(self.settings.seal_after.as_millis() as u64);
        let mut survey =
            Survey { idle_before_ms: self.can_seal().then_some(idle_before_ms), ..Survey::default() };
        let mut pace = self.paced(&self.pace);
        // Groups that are hosted elsewhere would distort the estimate.
        let mut slots: Vec<&Slot> = self.slots.iter().filter(|slot| slot.store.applied().is_some()).collect();
        let first = self.surveyed.load(Ordering::Relaxed).checked_rem(slots.len());
        slots.rotate_left(first.unwrap_or(0));
        for (done, slot) in slots.iter().enumerate() {
            if survey.record_bytes >= sample_bytes {
                return Ok(survey.extrapolated(done as u64, slots.len() as u64));
            }
            self.surveyed.fetch_add(1, Ordering::Relaxed);
            slot.store.survey(&mut survey, &mut pace)?;
        }
        Ok(survey)
    }

    /// Returns a function for blocking work to call with the bytes that it has read. It waits for the pace,
    /// and fails once the node stops.
    fn paced<'a>(&'a self, pace: &'a Pace) -> impl FnMut(usize) -> Result<(), StoreError> + 'a {
        let handle = Handle::current();
        let mut unpaid = 0;
        move |bytes| {
            unpaid += bytes;
            if unpaid >= STEP_BYTES {
                handle.block_on(pace.take(std::mem::take(&mut unpaid)));
                self.go_on()?;
            }
            Ok(())
        }
    }

    /// Waits for something, or fails once the node stops.
    async fn unless_stopped<T>(&self, event: impl Future<Output = T>) -> Result<T, ReclaimError> {
        tokio::select! {
            () = self.stop.cancelled() => Err(ReclaimError::Stopped),
            _ = self.failure.raised() => Err(ReclaimError::Stopped),
            happened = event => Ok(happened),
        }
    }

    /// Runs work that does IO. Any error while the node is stopping becomes [`ReclaimError::Stopped`].
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, ReclaimError> {
        let done = tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?;
        done.map_err(|error| if self.is_stopping() { ReclaimError::Stopped } else { error.into() })
    }

    fn is_stopping(&self) -> bool {
        self.stop.is_cancelled() || self.failure.is_raised()
    }

    fn go_on(&self) -> Result<(), StoreError> {
        if self.is_stopping() { Err(io::Error::other("the node is stopping").into()) } else { Ok(()) }
    }
}
