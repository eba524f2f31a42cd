//! Finds the end of the journal: tells a torn tail from damage, repairs it, and makes the end durable.

use std::io;
use std::sync::Arc;

use crate::journal::disk::{Disk, DiskFile};
use crate::journal::error::{IoContext, OpenError};
use crate::journal::format::{BLOCK_BYTES, Damage, Position, SegmentHeader, segment_file};
use crate::journal::preparer::write_zeros;
use crate::journal::scan::{Link, ScanError, Scanner};

use super::checkpoint::FoundCheckpoint;
use super::{TornTail, corrupt};

/// The last segment, read to its end and repaired.
pub(super) struct Tail {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) end: Position,
    /// The block at which the next batch begins.
    pub(super) next_base: Position,
    pub(super) link: Link,
    /// The newest checkpoint in this segment.
    pub(super) checkpoint: Option<FoundCheckpoint>,
    pub(super) torn: Option<TornTail>,
}

impl Tail {
    /// Fails if the journal ends before `synced`.
    pub(super) fn find(disk: &dyn Disk, header: &SegmentHeader, synced: Position) -> Result<Tail, OpenError> {
        let name = segment_file(header.number);
        let file = disk.open(&name).during(|| format!("opening {name}"))?;
        let mut scanner = Scanner::new(Arc::clone(&file), header.number, header.segment_bytes);
        let mut tail = Tail {
            file,
            end: header.previous_end,
            next_base: Position::new(header.number, BLOCK_BYTES),
            link: Link { chain: header.previous_chain, epoch: header.epoch },
            checkpoint: None,
            torn: None,
        };
        let mut unproven = 0;
        while tail.next_base.offset < header.segment_bytes {
            match scanner.next(tail.next_base.offset, &mut tail.link) {
                Ok(batch) => {
                    unproven = batch.base.offset;
                    tail.end = batch.end;
                    tail.next_base = batch.end.align_up();
                    if let Some(found) = FoundCheckpoint::last_in(batch)? {
                        tail.checkpoint = Some(found);
                    }
                }
                Err(ScanError::Io(error)) => return Err(error).during(|| format!("reading {name}")),
                Err(ScanError::Damaged { .. }) if tail.end < synced => break,
                Err(ScanError::Damaged { offset, damage }) => {
                    tail.cut(&mut scanner, header, offset, &damage)?;
                    break;
                }
            }
        }
        if tail.end < synced {
            return Err(corrupt(header.number, tail.next_base.offset, &Damage::LostEnd { synced }));
        }
        secure(&*tail.file, unproven, tail.next_base.offset)
            .during(|| format!("securing the end of {name}"))?;
        Ok(tail)
    }

    /// Overwrites everything after the last valid batch with zeros. Fails if some of it had been synced.
    fn cut(
        &mut self,
        scanner: &mut Scanner,
        header: &SegmentHeader,
        offset: u32,
        damage: &Damage,
    ) -> Result<(), OpenError> {
        let name = segment_file(header.number);
        let from = self.next_base.offset;
        let survey = scanner.survey(from, self.link.epoch).during(|| format!("reading {name}"))?;
        if survey.watermark > self.next_base {
            return Err(corrupt(header.number, offset, damage));
        }
        if survey.used_to == 0 {
            return Ok(());
        }
        let to = survey.used_to.next_multiple_of(BLOCK_BYTES);
        write_zeros(&*self.file, u64::from(from), u64::from(to))
            .during(|| format!("clearing the end of {name}"))?;
        tracing::warn!(
            event = "journal_torn_tail",
            file = name,
            offset = from,
            bytes = survey.used_to - from,
            reason = %damage,
            "cut off what a crash left unfinished"
        );
        self.torn = Some(TornTail {
            file: name,
            offset: from,
            bytes: survey.used_to - from,
            reason: damage.to_string(),
        });
        Ok(())
    }
}

/// Writes and syncs the last batch again, or the segment header if there is no batch. From now on the journal
/// relies on these bytes, but no later batch proves that they are on disk. If the writing process was killed,
/// they may only be in the page cache. If their fsync failed, the kernel treats the pages as clean and would
/// not write them again.
pub(super) fn secure(file: &dyn DiskFile, from: u32, to: u32) -> io::Result<()> {
    let mut bytes = vec![0; (to - from) as usize];
    file.read_at(&mut bytes, u64::from(from))?;
    file.write_at(&bytes, u64::from(from))?;
    file.sync_data()
}
