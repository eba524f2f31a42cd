//! Erasures in a temporary file, by group. A cluster may remember millions, but a group only some thousands.
//!
//! Each group collects records in memory until they fill a page, which is then appended to the file. The file
//! has no name, so nothing can remove it, and it disappears with the process.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::scratch::Scratch;
use crate::backup::BackupError;
use crate::conversation::{Identity, RestoredErasure};

/// The digest of the ID, then eight numbers: see [`encode`].
const RECORD_BYTES: usize = 16 + 8 * 8;
/// The unfinished pages of all groups take 2 MiB.
const PAGE_BYTES: usize = 100 * RECORD_BYTES;

type Record = [u8; RECORD_BYTES];

/// Holds erasures, each with a number.
#[derive(Default)]
pub(super) struct Spool {
    /// Created for the first full page.
    file: Option<File>,
    bytes: u64,
    groups: BTreeMap<Option<u16>, Pages>,
}

#[derive(Default)]
struct Pages {
    offsets: Vec<u64>,
    unfinished: Vec<u8>,
}

impl Spool {
    pub(super) fn add(
        &mut self,
        scratch: &Scratch,
        group: Option<u16>,
        erasure: &RestoredErasure,
        number: u64,
    ) -> Result<(), BackupError> {
        let pages = self.groups.entry(group).or_default();
        if pages.unfinished.len() == PAGE_BYTES {
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(tempfile::tempfile_in(scratch.path()).map_err(failed(scratch))?),
            };
            file.write_all_at(&pages.unfinished, self.bytes).map_err(failed(scratch))?;
            pages.offsets.push(self.bytes);
            pages.unfinished.clear();
            self.bytes += PAGE_BYTES as u64;
        }
        pages.unfinished.extend(encode(erasure, number));
        Ok(())
    }

    /// Returns the erasures of a group, in the order in which they were added.
    pub(super) fn read(
        &self,
        scratch: &Scratch,
        group: Option<u16>,
    ) -> Result<Vec<(RestoredErasure, u64)>, BackupError> {
        let Some(pages) = self.groups.get(&group) else { return Ok(Vec::new()) };
        let mut records = Vec::new();
        if let Some(file) = &self.file {
            let mut page = [0; PAGE_BYTES];
            for offset in &pages.offsets {
                file.read_exact_at(&mut page, *offset).map_err(failed(scratch))?;
                records.extend(page.as_chunks().0.iter().map(decode));
            }
        }
        records.extend(pages.unfinished.as_chunks().0.iter().map(decode));
        Ok(records)
    }
}

fn failed(scratch: &Scratch) -> impl Fn(io::Error) -> BackupError {
    |error| BackupError::file(scratch.path(), error)
}

fn encode(erasure: &RestoredErasure, number: u64) -> impl Iterator<Item = u8> + use<> {
    let RestoredErasure { id, seq, below_version, at_ms, identity } = *erasure;
    let Identity { created_ms, first_event_ms, event_ms } = identity.unwrap_or_default();
    let has_identity = u64::from(identity.is_some());
    let numbers = [seq, below_version, at_ms, has_identity, created_ms, first_event_ms, event_ms, number];
    id.into_iter().chain(numbers.into_iter().flat_map(u64::to_le_bytes))
}

fn decode(record: &Record) -> (RestoredErasure, u64) {
    let id = std::array::from_fn(|at| record[at]);
    let numbers = record[size_of_val(&id)..].as_chunks().0;
    let [seq, below_version, at_ms, has_identity, created_ms, first_event_ms, event_ms, number] =
        std::array::from_fn(|at| u64::from_le_bytes(numbers[at]));
    let identity = (has_identity == 1).then_some(Identity { created_ms, first_event_ms, event_ms });
    (RestoredErasure { id, seq, below_version, at_ms, identity }, number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_group_reads_back_what_it_was_given_over_many_pages() {
        let dir = tempfile::tempdir().unwrap();
        let scratch = Scratch::create(dir.path()).unwrap();
        let record = |n: u64| {
            let identity = Identity { created_ms: n + 3, first_event_ms: n + 4, event_ms: n + 5 };
            let identity = n.is_multiple_of(2).then_some(identity);
            (
                RestoredErasure { id: [n as u8; 16], seq: n, below_version: n + 1, at_ms: n + 2, identity },
                n + 6,
            )
        };
        let groups = [None, Some(0), Some(255)];
        let mut spool = Spool::default();
        for (n, group) in (0..1_000).zip(groups.into_iter().cycle()) {
            spool.add(&scratch, group, &record(n).0, record(n).1).unwrap();
        }
        for (first, group) in (0..).zip(groups) {
            assert_eq!(
                spool.read(&scratch, group).unwrap(),
                Vec::from_iter((first..1_000).step_by(3).map(record))
            );
        }
        assert!(spool.read(&scratch, Some(1)).unwrap().is_empty());
    }
}
