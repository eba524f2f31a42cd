//! Runs: sorted changes of the lists, in blocks that fit one record of the index each.
//!
//! A block lies under its last entry, so a scan that begins at any entry meets the block that has it first:
//! `prefix | run (u32 BE) | last entry`. A block is a series of changes, each `length and flag (u16 LE) |
//! entry`.

use std::collections::BTreeMap;

use super::entry::{self, ListEntry};
use crate::store::index::records::Tally;
use crate::store::index::value;
use crate::store::index::{Batch, Index, IndexError, Records};

/// The prefix of all blocks. No group has this number, so versions without lists never look there.
const BLOCKS: [u8; 3] = [0xFF, 0xFF, 1];
/// Bytes of changes in a block, so that it fits one chunk of the index. The engine reads several neighbouring
/// records at a time, so larger blocks would cost more than they save.
const BLOCK_BYTES: usize = 2_000;
/// The flag in an entry's length that marks the entry as removed.
const REMOVED: u16 = 1 << 15;
/// Blocks to write or remove in one batch.
const BLOCKS_PER_BATCH: usize = if cfg!(test) { 2 } else { 64 };

/// An entry, and whether it was added (true) or removed (false).
pub(super) type ListChange = (ListEntry, bool);

/// A run in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) number: u32,
    pub(super) changes: u64,
    /// The time of the run's newest entry.
    pub(super) newest_ms: u64,
    /// Number and digest of its blocks.
    pub(super) blocks: Tally,
}

fn key(run: u32, entry: &[u8]) -> Vec<u8> {
    [&BLOCKS[..], &run.to_be_bytes(), entry].concat()
}

/// Returns the runs that the index has blocks of, and the number and digest of these.
pub(super) fn survey(engine: &dyn Index) -> Result<BTreeMap<u32, Tally>, IndexError> {
    let mut runs = BTreeMap::<u32, Tally>::new();
    for block in engine.scan(&BLOCKS, &BLOCKS) {
        let (physical, record) = block?;
        if let Some(run) = physical[BLOCKS.len()..].first_chunk::<4>() {
            runs.entry(u32::from_be_bytes(*run)).or_default().add(&physical, &record);
        }
    }
    Ok(runs)
}

/// Removes the blocks of a run.
pub(super) fn remove(engine: &dyn Index, run: u32) -> Result<(), IndexError> {
    remove_blocks(engine, engine.scan(&key(run, &[]), &key(run, &[])))
}

/// Removes the blocks of all runs from this number on.
pub(super) fn remove_from(engine: &dyn Index, run: u32) -> Result<(), IndexError> {
    remove_blocks(engine, engine.scan(&BLOCKS, &key(run, &[])))
}

fn remove_blocks(engine: &dyn Index, blocks: Records<'_>) -> Result<(), IndexError> {
    let mut batch = Batch::default();
    for block in blocks {
        batch.remove(block?.0);
        if batch.ops.len() == BLOCKS_PER_BATCH {
            engine.write(std::mem::take(&mut batch))?;
        }
    }
    if batch.ops.is_empty() { Ok(()) } else { engine.write(batch) }
}

/// Writes a run.
pub(super) struct RunWriter<'a> {
    engine: &'a dyn Index,
    run: Run,
    block: Vec<u8>,
    last: ListEntry,
    batch: Batch,
}

impl<'a> RunWriter<'a> {
    pub(super) fn new(engine: &'a dyn Index, number: u32) -> Self {
        let run = Run { number, changes: 0, newest_ms: 0, blocks: Tally::default() };
        let block = Vec::with_capacity(BLOCK_BYTES);
        Self { engine, run, block, last: ListEntry::default(), batch: Batch::default() }
    }

    /// Adds a change. Its entry must be greater than the last one.
    pub(super) fn push(&mut self, entry: &ListEntry, is_added: bool) -> Result<(), IndexError> {
        debug_assert!(*entry > self.last, "changes are sorted");
        if self.block.len() + 2 + entry.len() > BLOCK_BYTES {
            self.end_block()?;
        }
        // An entry has a conversation id of some hundred bytes at most.
        let length = entry.len() as u16 | if is_added { 0 } else { REMOVED };
        self.block.extend_from_slice(&length.to_le_bytes());
        self.block.extend_from_slice(entry);
        self.last.clone_from(entry);
        self.run.changes += 1;
        self.run.newest_ms = self.run.newest_ms.max(entry::time_of(entry).unwrap_or(0));
        Ok(())
    }

    fn end_block(&mut self) -> Result<(), IndexError> {
        for (physical, record) in value::encode(&key(self.run.number, &self.last), &self.block) {
            self.run.blocks.add(&physical, &record);
            self.batch.put(physical, record);
        }
        self.block.clear();
        if self.batch.ops.len() < BLOCKS_PER_BATCH {
            return Ok(());
        }
        self.engine.write(std::mem::take(&mut self.batch))
    }

    pub(super) fn finish(mut self) -> Result<Run, IndexError> {
        if !self.block.is_empty() {
            self.end_block()?;
        }
        if !self.batch.ops.is_empty() {
            self.engine.write(self.batch)?;
        }
        Ok(self.run)
    }
}

impl Run {
    /// Reads the changes of entries greater than `after`, in order.
    pub(super) fn read<'a>(&self, engine: &'a dyn Index, after: &'a [u8]) -> RunReader<'a> {
        let blocks = engine.scan(&key(self.number, &[]), &key(self.number, after));
        RunReader { blocks, block: Vec::new(), at: 0, after }
    }
}

/// The changes of a run, from some entry on.
pub(super) struct RunReader<'a> {
    blocks: Records<'a>,
    /// The record of the current block.
    block: Vec<u8>,
    /// Where the next change begins in it.
    at: usize,
    after: &'a [u8],
}

impl RunReader<'_> {
    /// The next change in the current block, even if it precedes the entry at which the reader begins.
    fn next_in_block(&mut self) -> Option<(&[u8], bool)> {
        let (length, rest) = self.block.get(self.at..)?.split_first_chunk::<2>()?;
        let length = u16::from_le_bytes(*length);
        let entry = rest.get(..usize::from(length & !REMOVED))?;
        self.at += 2 + entry.len();
        Some((entry, length & REMOVED == 0))
    }
}

impl Iterator for RunReader<'_> {
    type Item = Result<ListChange, IndexError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let after = self.after;
            while let Some((entry, is_added)) = self.next_in_block() {
                if entry > after {
                    return Some(Ok((entry.into(), is_added)));
                }
            }
            let (physical, record) = match self.blocks.next()? {
                Ok(block) => block,
                Err(error) => return Some(Err(error)),
            };
            match value::decode(&physical, &record) {
                Ok((_, payload)) => self.at = record.len() - payload.len(),
                Err(error) => return Some(Err(error)),
            }
            self.block = record;
        }
    }
}
