//! Finds the existing segments: reads their headers, checks that they follow each other, and keeps or removes
//! files that were prepared but never used.

use crate::journal::disk::Disk;
use crate::journal::error::{IoContext, OpenError};
use crate::journal::format::{
    AnyHeader, BLOCK_BYTES, Damage, FIRST_SEGMENT, FORMAT_VERSION, Position, SegmentHeader,
    is_unfinished_file, parse_segment_file, segment_file,
};
use crate::journal::options::Options;
use crate::journal::preparer::create_segment;
use crate::journal::scan::Scanner;
use crate::journal::segments::SegmentStats;

use super::corrupt;

/// The segment files and what their headers say.
pub(super) struct Layout {
    /// Valid headers of consecutive segments, oldest first.
    pub(super) headers: Vec<SegmentHeader>,
    /// The highest segment with a file, whether it was used or not.
    pub(super) prepared: u32,
}

impl Layout {
    pub(super) fn read(options: &Options, disk: &dyn Disk) -> Result<Layout, OpenError> {
        let mut numbers = Vec::new();
        for name in disk.list().during(|| "listing the journal".to_owned())? {
            if is_unfinished_file(&name) {
                disk.remove(&name).during(|| format!("removing {name}"))?;
            } else if let Some(number) = parse_segment_file(&name) {
                numbers.push(number);
            }
        }
        // Sync the directory first: a file name may come from a rename that a killed process did not sync.
        disk.sync_dir().during(|| "syncing the journal's directory".to_owned())?;
        numbers.sort_unstable();

        let mut headers = Vec::new();
        let mut unused = Vec::new();
        for number in numbers {
            match read_header(options, disk, number)? {
                (Err(damage @ Damage::SegmentNumber { .. }), _) => return Err(corrupt(number, 0, &damage)),
                (Ok(header), found) if found != u64::from(header.segment_bytes) => {
                    let expected = header.segment_bytes;
                    return Err(corrupt(number, 0, &Damage::FileLength { expected, found }));
                }
                (Ok(header), _) => {
                    // An invalid header before a valid one is damage, because the earlier segment must have
                    // been in use.
                    if let Some((bad, damage)) = unused.first() {
                        return Err(corrupt(*bad, 0, damage));
                    }
                    check_successor(headers.last(), &header)?;
                    headers.push(header);
                }
                (Err(damage), _) => unused.push((number, damage)),
            }
        }
        let mut layout =
            Layout { prepared: headers.last().map_or(FIRST_SEGMENT - 1, |last| last.number), headers };
        layout.keep_unused(options, disk, unused)?;
        Ok(layout)
    }

    /// Handles the files after the last valid header. Either they were prepared and never used, or their
    /// header is damaged. In the second case they contain batches, and opening fails. Complete files full of
    /// zeros are kept if no file before them is removed. Others are removed.
    fn keep_unused(
        &mut self,
        options: &Options,
        disk: &dyn Disk,
        unused: Vec<(u32, Damage)>,
    ) -> Result<(), OpenError> {
        let mut removed = Vec::new();
        for (expected, (number, damage)) in (self.prepared + 1..).zip(unused) {
            // A segment is prepared only once the one before it is being filled.
            if number != expected {
                return Err(corrupt(expected, 0, &Damage::Missing));
            }
            if number <= options.synced_to.segment {
                return Err(corrupt(number, 0, &damage));
            }
            let name = segment_file(number);
            let file = disk.open(&name).during(|| format!("opening {name}"))?;
            let len = file.len().during(|| format!("measuring {name}"))?;
            let whole = len == u64::from(options.segment_bytes);
            let blocks = len.min(u64::from(u32::MAX)) as u32 / BLOCK_BYTES * BLOCK_BYTES;
            let survey =
                Scanner::new(file, number, blocks).survey(0, 0).during(|| format!("reading {name}"))?;
            if survey.batches > 0 {
                return Err(corrupt(number, 0, &damage));
            }
            if whole && survey.used_to == 0 && number == self.prepared + 1 {
                self.prepared = number;
            } else {
                removed.push(number);
            }
        }
        remove_unused(disk, removed.into_iter())
    }

    /// Creates the first segment of an empty journal.
    pub(super) fn found(&mut self, options: &Options, disk: &dyn Disk) -> Result<(), OpenError> {
        if options.synced_to > Position::ZERO {
            return Err(corrupt(options.synced_to.segment, 0, &Damage::Missing));
        }
        let header = SegmentHeader {
            number: FIRST_SEGMENT,
            node_id: options.node_id,
            segment_bytes: options.segment_bytes,
            epoch: 0,
            previous_end: Position::ZERO,
            previous_chain: 0,
            checkpoint: Position::ZERO,
        };
        begin_segment(disk, &header, self.prepared >= FIRST_SEGMENT)?;
        self.prepared = self.prepared.max(FIRST_SEGMENT);
        self.headers.push(header);
        Ok(())
    }

    pub(super) fn first(&self) -> &SegmentHeader {
        self.headers.first().expect("there is always one segment")
    }

    pub(super) fn last(&self) -> &SegmentHeader {
        self.headers.last().expect("there is always one segment")
    }

    pub(super) fn get(&self, number: u32) -> Option<&SegmentHeader> {
        let index = number.checked_sub(self.first().number)?;
        self.headers.get(index as usize)
    }

    pub(super) fn stats(&self, end: Position) -> Vec<SegmentStats> {
        let ends = self.headers[1..].iter().map(|next| next.previous_end);
        self.headers
            .iter()
            .zip(ends.chain([end]))
            .map(|(header, end)| SegmentStats {
                segment: header.number,
                used_bytes: if end.segment == header.number { end.offset } else { BLOCK_BYTES },
                file_bytes: header.segment_bytes,
            })
            .collect()
    }
}

/// Removes segment files that were never used. The newest goes first, since a missing file before an existing
/// one counts as damage.
pub(super) fn remove_unused(
    disk: &dyn Disk,
    numbers: impl DoubleEndedIterator<Item = u32>,
) -> Result<(), OpenError> {
    for name in numbers.rev().map(segment_file) {
        disk.remove(&name).and_then(|()| disk.sync_dir()).during(|| format!("removing {name}"))?;
    }
    Ok(())
}

/// Writes the header of a new segment, and first creates its file unless it `is_prepared`. Durable on return.
pub(super) fn begin_segment(
    disk: &dyn Disk,
    header: &SegmentHeader,
    is_prepared: bool,
) -> Result<(), OpenError> {
    let name = segment_file(header.number);
    if !is_prepared {
        create_segment(disk, header.number, header.segment_bytes).during(|| format!("creating {name}"))?;
    }
    let written = disk.open(&name).and_then(|file| {
        file.write_at(&header.encode(), 0)?;
        file.sync_data()
    });
    written.during(|| format!("writing {name}"))
}

/// Reads the header of a segment file, and the file's length. The inner error means that the header is not
/// valid.
pub(super) fn read_header(
    options: &Options,
    disk: &dyn Disk,
    number: u32,
) -> Result<(Result<SegmentHeader, Damage>, u64), OpenError> {
    let name = segment_file(number);
    let file = disk.open(&name).during(|| format!("opening {name}"))?;
    let len = file.len().during(|| format!("measuring {name}"))?;
    let mut block = vec![0; len.min(u64::from(BLOCK_BYTES)) as usize];
    file.read_at(&mut block, 0).during(|| format!("reading {name}"))?;
    let header = match SegmentHeader::decode(&block) {
        Ok(AnyHeader::Newer(found)) => {
            return Err(OpenError::NewerFormat { file: name, found, newest: FORMAT_VERSION });
        }
        Ok(AnyHeader::Current(SegmentHeader { number: found, .. })) if found != number => {
            Err(Damage::SegmentNumber { found })
        }
        Ok(AnyHeader::Current(SegmentHeader { node_id: found, .. })) if found != options.node_id => {
            return Err(OpenError::ForeignNode { file: name, expected: options.node_id, found });
        }
        Ok(AnyHeader::Current(SegmentHeader { segment_bytes: expected, .. }))
            if !expected.is_multiple_of(BLOCK_BYTES) =>
        {
            Err(Damage::FileLength { expected, found: len })
        }
        Ok(AnyHeader::Current(header)) => Ok(header),
        Err(damage) => Err(damage),
    };
    Ok((header, len))
}

/// Checks that segments follow each other without a gap, and that each one says where the one before it
/// ended.
fn check_successor(previous: Option<&SegmentHeader>, header: &SegmentHeader) -> Result<(), OpenError> {
    let Some(previous) = previous else {
        return Ok(());
    };
    if header.number != previous.number + 1 {
        return Err(corrupt(previous.number + 1, 0, &Damage::Missing));
    }
    if header.epoch < previous.epoch {
        let damage = Damage::Epoch { before: previous.epoch, found: header.epoch };
        return Err(corrupt(header.number, 0, &damage));
    }
    // If nothing was written to a segment, the next segment's header repeats its `previous_end`.
    let within = header.previous_end.segment == previous.number
        && (BLOCK_BYTES..=previous.segment_bytes).contains(&header.previous_end.offset);
    if !within && header.previous_end != previous.previous_end {
        let damage = Damage::SegmentEnd { expected: header.previous_end };
        return Err(corrupt(previous.number, 0, &damage));
    }
    Ok(())
}
