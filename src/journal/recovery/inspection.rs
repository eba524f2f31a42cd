//! Reads a journal that may be damaged: finds out which parts are intact, and continues the journal after
//! them.
//!
//! Each batch repeats the checksum of the one before it, and each segment header that of the last batch
//! before it. So a break in this chain is a *gap*, whatever has caused it. After damage, the search for the
//! next batch goes block by block: a batch's checksum covers its position, so no other bytes can pass for
//! one.
//!
//! An inspection syncs the last batch, and changes no content. The caller decides whether the node can run
//! without the frames that the gaps held. `journal/salvage.rs` also reads the intact frames of damaged
//! batches.

use std::collections::{BTreeMap, BTreeSet};

use crate::journal::disk::Disk;
use crate::journal::error::{IoContext, OpenError};
use crate::journal::format::{
    BLOCK_BYTES, Damage, FIRST_SEGMENT, FrameKind, Position, SegmentHeader, parse_segment_file, segment_file,
};
use crate::journal::options::Options;
use crate::journal::scan::{Frame, Link, ScanError, Scanned, Scanner, Survey};
use crate::journal::segments::SegmentStats;

use super::checkpoint::FoundCheckpoint;
use super::layout::{begin_segment, read_header, remove_unused};
use super::tail::{Tail, secure};
use super::{Recovered, Visit, reject};

/// A part of the journal that was synced and cannot be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gap {
    /// Where the damage was detected.
    pub at: Position,
    /// Where the journal is intact again. `None` if the journal's end is lost, so that it is unknown what
    /// followed.
    pub until: Option<Position>,
    /// What is wrong.
    pub reason: String,
}

/// What is intact of a journal.
pub struct Inspection {
    /// The last gap.
    pub gap: Option<Gap>,
    /// The segments with damage, even if no frame was lost.
    pub damaged: BTreeSet<u32>,
    /// Where the last intact batch ends.
    pub end: Position,
    /// Where the journal begins: the end of the frames that were in removed segments.
    begin: Position,
    /// All segments from the oldest to the last one in use, including missing ones.
    segments: Vec<SegmentStats>,
    files: BTreeMap<u32, SegmentFile>,
    /// The checksum and epoch that the next batch must match. `None` until the oldest segment has provided
    /// them.
    link: Option<Link>,
    last_batch: Option<Position>,
    checkpoint: Option<FoundCheckpoint>,
    /// The position and damage of the first bytes after `end` that were not a valid batch.
    unreadable: Option<(Position, Damage)>,
}

struct SegmentFile {
    len: u64,
    header: Result<SegmentHeader, Damage>,
}

impl SegmentFile {
    /// The file's length, rounded down to whole blocks.
    fn readable(&self) -> u32 {
        self.len.min(u64::from(u32::MAX)) as u32 / BLOCK_BYTES * BLOCK_BYTES
    }
}

impl Inspection {
    /// Reads the whole journal. Fails on an IO error, or if the journal belongs to another node or a later
    /// release.
    pub fn of(options: &Options, disk: &dyn Disk) -> Result<Inspection, OpenError> {
        let mut files = BTreeMap::new();
        let names = disk.list().during(|| "listing the journal".to_owned())?;
        for number in names.iter().filter_map(|name| parse_segment_file(name)) {
            let (header, len) = read_header(options, disk, number)?;
            files.insert(number, SegmentFile { len, header });
        }
        let first = files.keys().next().copied().unwrap_or(FIRST_SEGMENT);
        let mut inspection = Inspection {
            gap: None,
            damaged: BTreeSet::new(),
            end: Position::ZERO,
            begin: Position::ZERO,
            segments: Vec::new(),
            files,
            link: (first == FIRST_SEGMENT).then_some(Link { chain: 0, epoch: 0 }),
            last_batch: None,
            checkpoint: None,
            unreadable: None,
        };
        let last = inspection.last_in_use(disk)?.max(options.synced_to.segment);
        for number in first.min(last.max(FIRST_SEGMENT))..=last {
            inspection.read_segment(options, disk, number)?;
        }
        inspection.check_end(options, disk)?;
        Ok(inspection)
    }

    /// Whether no batch is left.
    pub fn is_empty(&self) -> bool {
        self.last_batch.is_none()
    }

    /// The position from which no frame is missing. `None` if the journal's end is lost.
    pub fn intact_from(&self) -> Option<Position> {
        self.gap.as_ref().map_or(Some(self.begin), |gap| gap.until)
    }

    /// The oldest segment and the last one in use.
    pub fn segment_range(&self) -> Option<(u32, u32)> {
        Some((self.segments.first()?.segment, self.segments.last()?.segment))
    }

    /// The newest intact checkpoint: its `scan_from`, and its frame.
    pub fn checkpoint(&self) -> Option<(Position, &Frame)> {
        self.checkpoint.as_ref().map(|found| (found.at.scan_from, &found.frame))
    }

    /// Delivers the intact frames from a position on, except for checkpoints.
    pub fn replay(&self, disk: &dyn Disk, from: Position, visit: Visit<'_>) -> Result<(), OpenError> {
        let is_wanted = |frame: &Frame| {
            frame.position >= from && !matches!(frame.kind, FrameKind::Watermark | FrameKind::Checkpoint)
        };
        for stats in self.segments.iter().filter(|stats| stats.segment >= from.segment) {
            let Some(mut batches) = self.batches(disk, stats.segment, stats.used_bytes)? else { continue };
            while let Some(read) = batches.next()? {
                for frame in read.into_iter().flat_map(|batch| batch.frames).filter(is_wanted) {
                    let position = frame.position;
                    visit(frame).map_err(|source| OpenError::Visit { position, source })?;
                }
            }
        }
        Ok(())
    }

    /// Makes the journal ready to be written to. Nothing is written to a damaged segment, or where lost
    /// frames were: the index may still refer to those positions.
    pub(in crate::journal) fn resume(
        mut self,
        options: &Options,
        disk: &dyn Disk,
    ) -> Result<Recovered, OpenError> {
        let last = self.segment_range().map_or(0, |(_, last)| last);
        remove_unused(disk, self.files.range(last + 1..).map(|(number, _)| *number))?;
        let checkpoint = self.checkpoint.as_ref().map(|found| found.at);
        let header = match self.header(last).filter(|_| !self.damaged.contains(&last)) {
            Some(header) => header.clone(),
            None => {
                let link = self.link.unwrap_or(Link { chain: 0, epoch: 0 });
                let header = SegmentHeader {
                    number: last + 1,
                    node_id: options.node_id,
                    segment_bytes: options.segment_bytes,
                    epoch: link.epoch + 1,
                    // Record the end that was synced, so that every later inspection finds the lost end as a
                    // gap.
                    previous_end: self.end.max(options.synced_to),
                    previous_chain: link.chain,
                    checkpoint: checkpoint.map_or(Position::ZERO, |at| at.batch),
                };
                begin_segment(disk, &header, false)?;
                let file_bytes = header.segment_bytes;
                self.segments.push(SegmentStats { segment: last + 1, used_bytes: BLOCK_BYTES, file_bytes });
                header
            }
        };
        let tail = Tail::find(disk, &header, Position::ZERO)?;
        Ok(Recovered::after(tail, &header, header.number, checkpoint, self.segments))
    }

    fn header(&self, number: u32) -> Option<&SegmentHeader> {
        self.files.get(&number)?.header.as_ref().ok()
    }

    /// The last segment that has a header or a batch, or whose file is missing although a later one exists.
    fn last_in_use(&self, disk: &dyn Disk) -> Result<u32, OpenError> {
        for (&number, file) in self.files.iter().rev() {
            if file.header.is_ok() || self.survey(disk, number, 0)?.batches > 0 {
                return Ok(number);
            }
            if !self.files.contains_key(&(number - 1)) {
                return Ok(number - 1);
            }
        }
        Ok(0)
    }

    fn read_segment(&mut self, options: &Options, disk: &dyn Disk, number: u32) -> Result<(), OpenError> {
        let readable = self.files.get(&number).map_or(0, SegmentFile::readable);
        let file_bytes = self.read_start(number).unwrap_or(options.segment_bytes.max(readable));
        // Ignore the bytes after the end that the next header names. They are a torn write that never
        // counted.
        let said_end = self.header(number + 1).map(|next| next.previous_end);
        let offset_of = |end: Position| if end.segment == number { end.offset } else { BLOCK_BYTES };
        if let Some(mut batches) = self.batches(disk, number, said_end.map_or(u32::MAX, offset_of))? {
            while let Some(read) = batches.next()? {
                match read {
                    Ok(batch) => self.read_batch(batch)?,
                    Err(unreadable) => _ = self.unreadable.get_or_insert(unreadable),
                }
            }
        }
        let used_bytes = offset_of(said_end.unwrap_or(self.end)).min(file_bytes);
        self.segments.push(SegmentStats { segment: number, used_bytes, file_bytes });
        Ok(())
    }

    /// Checks a segment's header and length. Returns the length that the header names.
    fn read_start(&mut self, number: u32) -> Option<u32> {
        let file = self.files.get(&number);
        let len = file.map_or(0, |file| file.len);
        let header = match file.map_or(Err(Damage::Missing), |file| file.header.clone()) {
            Ok(header) => header,
            Err(damage) => {
                self.damaged.insert(number);
                self.unreadable = Some((Position::new(number, 0), damage));
                return None;
            }
        };
        match self.link {
            None => self.begin = header.previous_end,
            Some(link) if (self.end, link.chain) == (header.previous_end, header.previous_chain) => {}
            Some(_) => {
                let expected = header.previous_end;
                self.note_gap(expected.segment, Some(expected), Damage::SegmentEnd { expected });
            }
        }
        self.end = header.previous_end;
        self.link = Some(Link { chain: header.previous_chain, epoch: header.epoch });
        self.unreadable = None;
        if len != u64::from(header.segment_bytes) {
            let damage = Damage::FileLength { expected: header.segment_bytes, found: len };
            self.damaged.insert(number);
            self.unreadable = Some((Position::new(number, 0), damage));
        }
        Some(header.segment_bytes)
    }

    fn read_batch(&mut self, batch: Scanned) -> Result<(), OpenError> {
        let epoch = batch.header.epoch;
        match self.link {
            None => self.begin = batch.base,
            Some(link) if epoch < link.epoch => {
                let damage = Damage::Epoch { before: link.epoch, found: epoch };
                self.unreadable.get_or_insert((batch.base, damage));
                return Ok(());
            }
            Some(link) if link.chain == batch.header.chain => {}
            Some(_) => self.note_gap(batch.base.segment, Some(batch.base), Damage::Chain),
        }
        self.end = batch.end;
        self.link = Some(Link { chain: batch.crc, epoch });
        self.last_batch = Some(batch.base);
        self.unreadable = None;
        if let Some(found) = FoundCheckpoint::last_in(batch)? {
            self.checkpoint = Some(found);
        }
        Ok(())
    }

    /// Distinguishes a lost end from a torn write, and makes the last batch durable.
    fn check_end(&mut self, options: &Options, disk: &dyn Disk) -> Result<(), OpenError> {
        let Some(&SegmentStats { segment: last, file_bytes, .. }) = self.segments.last() else {
            return Ok(());
        };
        let next = self.end.align_up().max(Position::new(last, BLOCK_BYTES));
        let rest = self.survey(disk, last, next.offset)?;
        let readable = self.files.get(&last).map_or(0, SegmentFile::readable);
        // A short file has lost only zeros if an unused block follows its last batch.
        let is_cut = readable < file_bytes && (readable <= next.offset || rest.used_to > 0);
        if rest.watermark > next || self.end < options.synced_to {
            self.note_gap(last, None, Damage::LostEnd { synced: options.synced_to.max(rest.watermark) });
        } else if is_cut {
            let found = self.files.get(&last).map_or(0, |file| file.len);
            self.note_gap(last, None, Damage::FileLength { expected: file_bytes, found });
        }
        if let Some(base) = self.last_batch.filter(|base| base.segment == self.end.segment) {
            let name = segment_file(base.segment);
            let readable = self.files.get(&base.segment).map_or(0, SegmentFile::readable);
            let to = self.end.align_up().offset.min(readable);
            let secured = disk.open(&name).and_then(|file| secure(&*file, base.offset, to));
            secured.during(|| format!("securing the end of {name}"))?;
        }
        Ok(())
    }

    /// Records a gap after `end`. `otherwise` is the gap's reason if all bytes after `end` were readable.
    fn note_gap(&mut self, segment: u32, until: Option<Position>, otherwise: Damage) {
        let (at, damage) = self.unreadable.take().unwrap_or((self.end, otherwise));
        self.damaged.insert(segment);
        self.gap = Some(Gap { at, until, reason: damage.to_string() });
    }

    fn scanner(&self, disk: &dyn Disk, number: u32) -> Result<Option<(Scanner, u32)>, OpenError> {
        let Some(len) = self.files.get(&number).map(SegmentFile::readable) else { return Ok(None) };
        let name = segment_file(number);
        let file = disk.open(&name).during(|| format!("opening {name}"))?;
        Ok(Some((Scanner::new(file, number, len), len)))
    }

    fn survey(&self, disk: &dyn Disk, number: u32, offset: u32) -> Result<Survey, OpenError> {
        let Some((mut scanner, _)) = self.scanner(disk, number)? else { return Ok(Survey::default()) };
        let epoch = self.link.map_or(0, |link| link.epoch);
        scanner.survey(offset, epoch).during(|| format!("reading {}", segment_file(number)))
    }

    /// The batches of a segment before the offset `until`. `None` if the file is missing.
    fn batches(&self, disk: &dyn Disk, number: u32, until: u32) -> Result<Option<Batches>, OpenError> {
        let next = Position::new(number, BLOCK_BYTES);
        Ok(self.scanner(disk, number)?.map(|(scanner, len)| Batches { scanner, next, until: until.min(len) }))
    }
}

/// A batch, or the position and damage of a block that does not begin a valid batch.
type Read = Result<Scanned, (Position, Damage)>;

/// The batches of one segment, and the blocks between them.
struct Batches {
    scanner: Scanner,
    next: Position,
    until: u32,
}

impl Batches {
    fn next(&mut self) -> Result<Option<Read>, OpenError> {
        let Position { segment, offset } = self.next;
        if offset >= self.until {
            return Ok(None);
        }
        match self.scanner.batch(offset) {
            Ok(batch) => {
                self.next = batch.end.align_up();
                Ok(Some(Ok(batch)))
            }
            Err(ScanError::Damaged { offset, damage }) => {
                self.next = self.next.plus(BLOCK_BYTES as usize);
                Ok(Some(Err((Position::new(segment, offset), damage))))
            }
            Err(error) => Err(reject(error, segment)),
        }
    }
}
