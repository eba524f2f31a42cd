//! The state that appenders, readers, the writer and the preparer share, and how they wait for each other.
//!
//! The queue is under one mutex, which is held only while memory is copied: to encode a frame, to take a
//! batch, or to copy a queued range. The mutex is never held during IO. The most frequently read values need
//! no lock: where the journal ends, how far it is written, how far it is synced, and whether it is poisoned.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use super::batch::{Completion, Sealed};
use super::disk::Disk;
use super::error::AppendError;
use super::format::Position;
use super::gather::Gather;
use super::options::Options;
use super::queue::{Checkpoint, Queue, Request, Space, Start, Taken};

/// How often a thread that waits for a sync checks whether the journal has ended.
const BLOCKED_MAX: Duration = Duration::from_millis(100);

pub(super) struct JournalState {
    pub(super) options: Options,
    pub(super) epoch: u32,
    queue: Mutex<Queue>,
    /// Wakes the writer.
    work: Condvar,
    /// Wakes the preparer.
    prepare: Condvar,
    /// Wakes appends that wait for room in the queue, and tasks that wait for a sync.
    room: Notify,
    /// Wakes threads in `block_until_synced`.
    synced_further: Condvar,
    /// Packed position: where the last queued frame ends. Repeats what the queue says, so that it can be read
    /// without the lock. It is written under the lock.
    end: AtomicU64,
    /// Packed position: everything before it can be read from the files.
    written: AtomicU64,
    /// Packed position: everything before it survives a power loss.
    synced: AtomicU64,
    opened: Instant,
    /// When the writer gave the disk the current batch, in milliseconds since `opened`. 0 between batches.
    writing_since: AtomicU64,
    /// How long the disk took for the last two batches, in milliseconds.
    batches_ms: [AtomicU64; 2],
    pub(super) checkpoint: Mutex<Option<Checkpoint>>,
    poison: OnceLock<String>,
    /// Whether the queue's `space` is ample. Every client write checks this, so it is readable without the
    /// lock.
    has_space: AtomicBool,
    /// The writer thread has ended, so nothing will be synced any more.
    stopped: AtomicBool,
}

impl JournalState {
    pub(super) fn new(options: Options, start: &Start) -> Self {
        JournalState {
            epoch: start.epoch,
            queue: Mutex::new(Queue::new(start, options.segment_bytes)),
            work: Condvar::new(),
            prepare: Condvar::new(),
            room: Notify::new(),
            synced_further: Condvar::new(),
            end: AtomicU64::new(start.end.pack()),
            written: AtomicU64::new(start.end.pack()),
            synced: AtomicU64::new(start.end.pack()),
            opened: Instant::now(),
            writing_since: AtomicU64::new(0),
            batches_ms: Default::default(),
            checkpoint: Mutex::new(start.checkpoint),
            poison: OnceLock::new(),
            has_space: AtomicBool::new(true),
            stopped: AtomicBool::new(false),
            options,
        }
    }

    // ---- appending

    /// Queues frames, or returns why it cannot. Takes `done` only if the frames were queued.
    pub(super) fn enqueue(
        &self,
        request: &Request<'_>,
        done: &mut Option<Completion>,
    ) -> Result<Vec<Position>, AppendError> {
        let bytes = request.disk_bytes();
        let mut queue = self.queue.lock();
        self.check_open(&queue)?;
        let over = queue.queued_bytes as u64 + bytes > self.options.queue_bytes_max as u64;
        // An append that is larger than the whole limit is accepted when nothing else is queued.
        if over && queue.queued_bytes > 0 {
            // The append must wait until queued frames are written. If those frames are lazy, make them
            // urgent.
            let end = queue.end;
            if queue.hurry(end) {
                self.work.notify_one();
            }
            return Err(AppendError::Busy);
        }
        let was_urgent = queue.is_urgent();
        let fits = queue.make_room(bytes);
        if queue.wants_segment().is_some() {
            self.prepare.notify_one();
        }
        if !fits {
            return Err(AppendError::Busy);
        }
        // Wake the writer only if it sleeps without a timer, or if something became urgent just now: this
        // frame, or a full batch. Otherwise it wakes up in time anyway, and waking it would cost more than
        // queueing the frame.
        let positions = queue.push(request, done.take());
        self.end.store(queue.end.pack(), Ordering::Release);
        let tell = queue.writer_sleeps || (queue.is_urgent() && !was_urgent);
        drop(queue);
        if tell {
            self.work.notify_one();
        }
        Ok(positions)
    }

    /// Like [`JournalState::enqueue`], but waits for room.
    pub(super) async fn enqueue_when_room(
        &self,
        request: Request<'_>,
        mut done: Option<Completion>,
    ) -> Result<Vec<Position>, AppendError> {
        loop {
            // Created before the attempt, so that room that becomes free in between is not missed.
            let room = self.room.notified();
            match self.enqueue(&request, &mut done) {
                Err(AppendError::Busy) => room.await,
                settled => return settled,
            }
        }
    }

    /// Begins a new segment once its file is ready, and returns its number.
    pub(super) async fn roll_when_ready(&self) -> Result<u32, AppendError> {
        loop {
            let ready = self.room.notified();
            if let Some(segment) = self.roll()? {
                return Ok(segment);
            }
            ready.await;
        }
    }

    fn roll(&self) -> Result<Option<u32>, AppendError> {
        let mut queue = self.queue.lock();
        self.check_open(&queue)?;
        let begun = queue.roll();
        if queue.wants_segment().is_some() {
            self.prepare.notify_one();
        }
        if queue.is_urgent() {
            // The frames that were queued for the previous segment must not wait for further appends.
            self.work.notify_one();
        }
        Ok(begun)
    }

    /// Fails if no frames are accepted any more.
    fn check_open(&self, queue: &Queue) -> Result<(), AppendError> {
        if let Some(reason) = self.poison.get() {
            return Err(AppendError::Poisoned(reason.clone()));
        }
        if queue.closing { Err(AppendError::Closed) } else { Ok(()) }
    }

    // ---- reading

    pub(super) fn written(&self) -> Position {
        Position::unpack(self.written.load(Ordering::Acquire))
    }

    pub(super) fn synced(&self) -> Position {
        Position::unpack(self.synced.load(Ordering::Acquire))
    }

    pub(super) fn end(&self) -> Position {
        Position::unpack(self.end.load(Ordering::Acquire))
    }

    pub(super) fn next_position(&self) -> Position {
        self.queue.lock().next_position()
    }

    /// Reads a range that is not in the files yet.
    pub(super) fn read_queued(&self, at: Position, len: u32) -> Option<Bytes> {
        let queue = self.queue.lock();
        if let Some(bytes) = queue.read(at, len) {
            return Some(Bytes::copy_from_slice(bytes));
        }
        let writing = queue.writing(at, len);
        drop(queue);
        writing?.read(at, len).map(Bytes::copy_from_slice)
    }

    // ---- waiting

    /// Blocks until everything before `position` is synced.
    pub(super) fn block_until_synced(&self, position: Position) -> io::Result<()> {
        self.hurry(position)?;
        loop {
            let mut queue = self.queue.lock();
            // Checked under the lock. The writer takes this lock after it has published a sync and before it
            // wakes this thread, so the wake-up cannot be missed.
            if self.synced() >= position {
                return Ok(());
            }
            self.check_alive()?;
            self.synced_further.wait_for(&mut queue, BLOCKED_MAX);
        }
    }

    /// Waits until the frame at `position` is on disk.
    pub(super) async fn until_synced(&self, position: Position) -> io::Result<()> {
        loop {
            // Created before the check, so that a sync in between is not missed.
            let further = self.room.notified();
            if self.synced() > position {
                return Ok(());
            }
            self.check_alive()?;
            further.await;
        }
    }

    fn check_alive(&self) -> io::Result<()> {
        if let Some(reason) = self.poison.get() {
            return Err(poison_error(reason));
        }
        if self.stopped.load(Ordering::Acquire) {
            return Err(io::Error::other("the journal is shut down"));
        }
        Ok(())
    }

    /// Makes the writer write lazy frames before `position` now.
    fn hurry(&self, position: Position) -> io::Result<()> {
        let mut queue = self.queue.lock();
        if position > queue.end {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{position} lies past the journal's end, {}", queue.end),
            ));
        }
        if queue.hurry(position) {
            self.work.notify_one();
        }
        Ok(())
    }

    // ---- the writer's side

    /// Waits until there is a batch to write. `None` when the journal ends. `unproven` means that no
    /// watermark covers the last batch yet. If there is no room for a watermark, the writer tries again after
    /// each idle delay.
    pub(super) fn next_batch(
        &self,
        chain: u32,
        unproven: &mut bool,
        buffer: &mut Vec<u8>,
        gather: &mut Gather,
    ) -> Option<Taken> {
        let mut idle_at = None;
        let mut queue = self.queue.lock();
        loop {
            if self.poison.get().is_some() {
                return None;
            }
            if queue.is_urgent() && !queue.closing {
                gather.gather(&mut queue);
            }
            if queue.is_urgent() || queue.closing {
                let taken = self.take(&mut queue, chain, unproven, buffer);
                if taken.is_some() || queue.closing {
                    return taken;
                }
            }
            if queue.is_empty() && !*unproven {
                idle_at = None;
                queue.writer_sleeps = true;
                self.work.wait(&mut queue);
                queue.writer_sleeps = false;
                continue;
            }
            let at = *idle_at.get_or_insert_with(|| Instant::now() + self.options.idle_delay);
            if self.work.wait_until(&mut queue, at).timed_out() {
                if let Some(taken) = self.take(&mut queue, chain, unproven, buffer) {
                    return Some(taken);
                }
                idle_at = None;
            }
        }
    }

    /// Takes a batch. If nothing is queued, the batch contains only a watermark. `None` if that is not needed
    /// either.
    fn take(
        &self,
        queue: &mut Queue,
        chain: u32,
        unproven: &mut bool,
        buffer: &mut Vec<u8>,
    ) -> Option<Taken> {
        if queue.is_empty() {
            if !*unproven || !queue.push_watermark() {
                return None;
            }
            self.end.store(queue.end.pack(), Ordering::Release);
            *unproven = false;
        }
        Some(queue.take(chain, self.synced(), std::mem::take(buffer)))
    }

    /// Records that the writer begins to write a batch.
    pub(super) fn begins_to_write(&self) {
        let since = self.opened.elapsed().as_millis() as u64;
        self.writing_since.store(since.max(1), Ordering::Relaxed);
    }

    /// Records that the batch was written and synced, or has failed.
    pub(super) fn ends_writing(&self) {
        let [last, before] = &self.batches_ms;
        let took = self.writing_for().as_millis() as u64;
        before.store(last.swap(took, Ordering::Relaxed), Ordering::Relaxed);
        self.writing_since.store(0, Ordering::Relaxed);
    }

    pub(super) fn sync_time(&self) -> Duration {
        let [last, before] = self.batches_ms.each_ref().map(|ms| ms.load(Ordering::Relaxed));
        Duration::from_millis(last.min(before))
    }

    /// How long the disk has been busy with the current batch.
    pub(super) fn writing_for(&self) -> Duration {
        match self.writing_since.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => self.opened.elapsed().saturating_sub(Duration::from_millis(since)),
        }
    }

    /// Everything before `position` can now be read from the files.
    pub(super) fn set_written(&self, position: Position) {
        self.written.store(position.pack(), Ordering::Release);
    }

    /// The batch that was being written is now on disk.
    pub(super) fn set_synced(&self, batch: &Sealed) {
        if let Some(scan_from) = batch.checkpoint {
            *self.checkpoint.lock() = Some(Checkpoint { batch: batch.base, scan_from });
        }
        self.synced.store(batch.end.pack(), Ordering::Release);
        self.queue.lock().let_go(batch);
    }

    /// Wakes everything that waits for room or for a sync.
    pub(super) fn wake(&self) {
        self.synced_further.notify_all();
        self.room.notify_waiters();
    }

    /// Records a failure of the disk. The first failure fails all waiting appends in order, and every later
    /// append.
    pub(super) fn poison(&self, reason: String, in_flight: Vec<Completion>) {
        if self.poison.set(reason.clone()).is_err() {
            fail(in_flight, &reason);
            return;
        }
        tracing::error!(event = "journal_poisoned", reason, "the journal failed");
        fail(in_flight, &reason);
        let waiting = self.queue.lock().take_completions();
        fail(waiting, &reason);
        self.work.notify_all();
        self.prepare.notify_all();
        self.wake();
        (self.options.on_poison)(&reason);
    }

    pub(super) fn poisoned(&self) -> Option<&str> {
        self.poison.get().map(String::as_str)
    }

    /// The writer thread has ended.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        self.wake();
    }

    /// Accepts no more appends. What is queued will still be written.
    pub(super) fn close(&self) {
        self.queue.lock().closing = true;
        self.work.notify_all();
        self.prepare.notify_all();
        self.wake();
    }

    // ---- the preparer's side

    /// Waits until a segment must be prepared, and returns its number. Returns `None` at the time `until`,
    /// and `Err` when the journal ends. With `hold`, no segment is returned, because the last attempt ran out
    /// of space and must not be repeated yet.
    pub(super) fn next_preparation(&self, hold: bool, until: Instant) -> Result<Option<u32>, Ended> {
        let mut queue = self.queue.lock();
        loop {
            if queue.closing || self.poison.get().is_some() {
                return Err(Ended);
            }
            if let Some(segment) = queue.wants_segment().filter(|_| !hold) {
                return Ok(Some(segment));
            }
            if self.prepare.wait_until(&mut queue, until).timed_out() {
                return Ok(None);
            }
        }
    }

    /// The file of a segment is ready.
    pub(super) fn set_prepared(&self, segment: u32) {
        self.queue.lock().prepared = segment;
        self.wake();
    }

    pub(super) fn set_space(&self, space: Space, free_bytes: u64) {
        let before = {
            let mut queue = self.queue.lock();
            queue.free_bytes = free_bytes;
            self.has_space.store(space == Space::Ample, Ordering::Relaxed);
            std::mem::replace(&mut queue.space, space)
        };
        if before == space {
            return;
        }
        // Appends that wait for room may have to be rejected now.
        self.wake();
        if space == Space::Ample {
            tracing::info!(event = "journal_space", free_bytes, "disk space is back");
        } else {
            tracing::warn!(event = "journal_space", ?space, free_bytes, "disk space runs out");
        }
    }

    /// Updates the free bytes after files were written or removed. The next periodic check of the space
    /// decides whether appends are possible again.
    pub(super) fn measure_free_bytes(&self, disk: &dyn Disk) {
        // If the free space cannot be measured, the last known value remains.
        if let Ok(free_bytes) = disk.free_bytes() {
            self.queue.lock().free_bytes = free_bytes;
        }
    }

    /// Makes the names of the files durable. After a failure it is unknown which names are on the disk, so
    /// that poisons the journal.
    pub(super) fn sync_dir(&self, disk: &dyn Disk) -> io::Result<()> {
        disk.sync_dir().inspect_err(|error| {
            self.poison(format!("syncing the journal's directory: {error}"), Vec::new());
        })
    }

    /// Whether the writer would find something to do immediately.
    #[cfg(test)]
    pub(super) fn has_work(&self, unproven: bool) -> bool {
        let mut queue = self.queue.lock();
        let for_watermark = super::format::FRAME_HEADER_BYTES as u64;
        !queue.is_empty() || (unproven && queue.make_room(for_watermark))
    }

    /// How many bytes of frames fit into the files that exist.
    pub(super) fn prepared_bytes(&self) -> u64 {
        self.queue.lock().prepared_bytes()
    }

    pub(super) fn has_space(&self) -> bool {
        self.has_space.load(Ordering::Relaxed)
    }

    /// The number of queued bytes, the space, and the free bytes on the disk.
    pub(super) fn levels(&self) -> (usize, Space, u64) {
        let queue = self.queue.lock();
        (queue.queued_bytes, queue.space, queue.free_bytes)
    }
}

/// The journal is closing or poisoned.
pub(super) struct Ended;

pub(super) fn poison_error(reason: &str) -> io::Error {
    io::Error::other(format!("the journal is poisoned: {reason}"))
}

fn fail(completions: Vec<Completion>, reason: &str) {
    for done in completions {
        done(Err(poison_error(reason)));
    }
}
