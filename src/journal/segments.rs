//! The list of segments, how full each one is, and a limited number of open files.
//!
//! A segment with a live message that cannot be read is *set aside* instead of removed: it gets another name,
//! and recovery no longer sees it. Its messages are still read at their old positions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::disk::{Disk, DiskFile, was_found};
use super::format::{Position, parse_set_aside_file, segment_file, set_aside_file};

/// The size of one segment, for callers that decide what to remove or rewrite.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentStats {
    pub segment: u32,
    /// How many bytes are used, with headers and padding. The rest of the file is zeros.
    pub used_bytes: u32,
    /// Length of the file.
    pub file_bytes: u32,
}

pub(super) struct Segments {
    disk: Arc<dyn Disk>,
    /// The segments by number. The last segment is the active one.
    table: Mutex<BTreeMap<u32, SegmentStats>>,
    /// The segments that were set aside. Locked while a file is opened or renamed, since this set determines
    /// the file's name.
    set_aside: RwLock<BTreeSet<u32>>,
    handles: Mutex<Handles>,
}

struct Handles {
    /// The most files that are kept open.
    max: usize,
    open: HashMap<u32, Handle>,
    /// Counts the uses of all handles. The handle with the smallest `used_at` was used least recently.
    clock: u64,
}

struct Handle {
    file: Arc<dyn DiskFile>,
    used_at: u64,
}

impl Segments {
    /// Keeps up to `open_max` files open.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        segments: Vec<SegmentStats>,
        open_max: usize,
    ) -> io::Result<Self> {
        let table = segments.into_iter().map(|s| (s.segment, s)).collect();
        let set_aside = disk.list()?.iter().filter_map(|name| parse_set_aside_file(name)).collect();
        let handles = Handles { max: open_max, open: HashMap::new(), clock: 0 };
        Ok(Segments {
            disk,
            table: Mutex::new(table),
            set_aside: RwLock::new(set_aside),
            handles: Mutex::new(handles),
        })
    }

    /// The segment's file. Opens it if necessary.
    pub(super) fn file(&self, segment: u32) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(file) = self.handles.lock().get(segment) {
            return Ok(file);
        }
        let set_aside = self.set_aside.read();
        if set_aside.contains(&segment) {
            // Do not cache the handle, so that an operator can replace the file with a good copy.
            return self.disk.open(&set_aside_file(segment));
        }
        let file = self.disk.open(&segment_file(segment))?;
        self.handles.lock().insert(segment, Arc::clone(&file));
        Ok(file)
    }

    /// Adds a new active segment.
    pub(super) fn add(&self, stats: SegmentStats) {
        self.table.lock().insert(stats.segment, stats);
    }

    /// The active segment is now used up to this position.
    pub(super) fn set_used(&self, end: Position) {
        if let Some(stats) = self.table.lock().get_mut(&end.segment) {
            stats.used_bytes = end.offset;
        }
    }

    /// All segments, oldest first.
    pub(super) fn stats(&self) -> Vec<SegmentStats> {
        self.table.lock().values().copied().collect()
    }

    /// The numbers of the oldest and the active segment.
    pub(super) fn range(&self) -> Option<(u32, u32)> {
        let table = self.table.lock();
        Some((*table.first_key_value()?.0, *table.last_key_value()?.0))
    }

    /// Takes a segment out of the journal. Deletes its file, or sets it aside if it `is_needed`.
    pub(super) fn remove(&self, segment: u32, is_needed: bool) -> io::Result<()> {
        let name = segment_file(segment);
        if is_needed {
            let mut set_aside = self.set_aside.write();
            if was_found(self.disk.rename(&name, &set_aside_file(segment)))? {
                set_aside.insert(segment);
            }
        } else {
            was_found(self.disk.remove(&name))?;
        }
        self.table.lock().remove(&segment);
        self.handles.lock().open.remove(&segment);
        Ok(())
    }

    /// The segments that were set aside.
    pub(super) fn set_aside(&self) -> BTreeSet<u32> {
        self.set_aside.read().clone()
    }

    /// Deletes a segment that was set aside.
    pub(super) fn remove_set_aside(&self, segment: u32) -> io::Result<()> {
        was_found(self.disk.remove(&set_aside_file(segment)))?;
        self.set_aside.write().remove(&segment);
        Ok(())
    }
}

impl Handles {
    fn get(&mut self, segment: u32) -> Option<Arc<dyn DiskFile>> {
        self.clock += 1;
        let handle = self.open.get_mut(&segment)?;
        handle.used_at = self.clock;
        Some(Arc::clone(&handle.file))
    }

    fn insert(&mut self, segment: u32, file: Arc<dyn DiskFile>) {
        if self.open.len() >= self.max {
            let coldest = self.open.iter().min_by_key(|(_, handle)| handle.used_at);
            if let Some((&coldest, _)) = coldest {
                self.open.remove(&coldest);
            }
        }
        self.clock += 1;
        let used_at = self.clock;
        self.open.insert(segment, Handle { file, used_at });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::sim::SimDisk;

    #[test]
    fn the_least_recently_used_file_is_closed_first() {
        let disk = SimDisk::new();
        let open_max = 20;
        let count = open_max as u32 + 10;
        for segment in 1..=count {
            disk.create(&segment_file(segment)).unwrap();
        }
        let segments = Segments::open(Arc::new(disk), Vec::new(), open_max).unwrap();
        for segment in 1..=count {
            segments.file(segment).unwrap();
            segments.file(1).unwrap();
        }
        let handles = segments.handles.lock();
        assert_eq!(handles.open.len(), open_max);
        assert!(handles.open.contains_key(&1));
        assert!(!handles.open.contains_key(&2));
        assert!(handles.open.contains_key(&count));
    }
}
