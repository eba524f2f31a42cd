//! The thread that prepares disk space. It keeps one synced segment full of zeros ahead of the one that is
//! being filled, and watches how much space is free.
//!
//! A segment gets its final name only after its zeros are on disk. So a file with that name always has its
//! full length. Running out of space is not a failure: the thread tries again every `space_interval`, each
//! time with a new file. Any other error poisons the journal.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use super::disk::{Disk, DiskFile, is_no_space};
use super::format::{segment_file, unfinished_file};
use super::options::ZERO_CHUNK_BYTES;
use super::queue::Space;
use super::shared::JournalState;

pub(super) struct Preparer {
    pub(super) shared: Arc<JournalState>,
    pub(super) disk: Arc<dyn Disk>,
    /// Whether the last attempt to create a segment found no space.
    pub(super) exhausted: bool,
}

impl Preparer {
    /// Prepares segments until the journal is closed or poisoned.
    pub(super) fn run(mut self) {
        let interval = self.shared.options.space_interval;
        let mut look_at = Instant::now();
        // After running out of space, nothing is tried before the next check.
        let mut hold = false;
        loop {
            match self.shared.next_preparation(hold, look_at) {
                Err(_ended) => return,
                Ok(Some(segment)) => {
                    self.prepare(segment);
                    hold = self.exhausted;
                }
                Ok(None) => {
                    self.look_at_space();
                    look_at = Instant::now() + interval;
                    hold = false;
                }
            }
        }
    }

    pub(super) fn look_at_space(&mut self) {
        // If the free space cannot be measured, the last known state remains.
        let Ok(free) = self.disk.free_bytes() else {
            return;
        };
        let space = if self.exhausted {
            Space::Exhausted
        } else if free < self.shared.options.reserve_bytes {
            Space::Low
        } else {
            Space::Ample
        };
        self.shared.set_space(space, free);
    }

    pub(super) fn prepare(&mut self, segment: u32) {
        match create_segment(&*self.disk, segment, self.shared.options.segment_bytes) {
            Ok(()) => {
                self.exhausted = false;
                self.shared.set_prepared(segment);
            }
            Err(error) if is_no_space(&error) => {
                self.exhausted = true;
                // If the removal fails, the next attempt truncates the file.
                let _ = self.disk.remove(&unfinished_file(segment));
            }
            Err(error) => {
                let reason = format!("preparing {}: {error}", segment_file(segment));
                self.shared.poison(reason, Vec::new());
                return;
            }
        }
        self.look_at_space();
    }
}

/// Creates a segment file full of zeros. On return, the file and its name survive a power loss.
pub(super) fn create_segment(disk: &dyn Disk, segment: u32, bytes: u32) -> io::Result<()> {
    let unfinished = unfinished_file(segment);
    let file = disk.create(&unfinished)?;
    file.allocate(u64::from(bytes))?;
    write_zeros(&*file, 0, u64::from(bytes))?;
    disk.rename(&unfinished, &segment_file(segment))?;
    disk.sync_dir()
}

/// Overwrites a range with zeros and syncs them, so that later writes to it change no metadata. This happens
/// in steps. Otherwise the fsync of a batch could have to wait for a whole segment of zeros.
pub(super) fn write_zeros(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; ZERO_CHUNK_BYTES.min((to - from) as usize)];
    let mut at = from;
    while at < to {
        let len = zeros.len().min((to - at) as usize);
        file.write_at(&zeros[..len], at)?;
        file.sync_data()?;
        at += len as u64;
    }
    Ok(())
}
