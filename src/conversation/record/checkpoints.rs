//! The checkpoints of an agent's graph: opaque entries alongside the log, which add no version.
//!
//! Entries stay in the journal, and the record has their locations, as it does for a reply's chunks. So
//! snapshots, reclaiming, digests and erasures cover them without special handling.
//!
//! A client mirrors the entries, and reads only those after its cursor. That is correct while entries are
//! only added or replaced. Whatever removes any, or redacts a message that they may refer to, begins a new
//! *epoch*, in which older cursors are void.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::codec::{CodecError, Reader, Writer, read_list, read_some, write_list, write_some};
use crate::replies::codec::{read_location, write_location};
use crate::{Conversation, Location};

/// Maximum number of entries of one conversation. Its record has about 25 bytes for each.
pub const MAX_CHECKPOINT_ENTRIES: usize = 100_000;
/// The bytes that each entry counts towards a page's size in addition to its data.
const ENTRY_OVERHEAD_BYTES: u64 = 48;

/// What a reader has seen. The default is the cursor of a conversation without entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CheckpointCursor {
    pub epoch: u64,
    /// The number of the last entry.
    pub number: u64,
}

/// A checkpoint entry. `D` is its data, or the location of its data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointEntry<D = Bytes> {
    /// An entry replaces the one with the same key, so a write can be retried.
    pub key: u64,
    /// If set, reads by cursor return the entry's key without its data.
    pub is_lazy: bool,
    /// The [digest](crate::EventId::digest) of a message ID. Redacting that message removes the entry.
    pub copy_of: Option<u64>,
    pub data: D,
}

impl<D> CheckpointEntry<D> {
    pub fn with_data<T>(&self, data: T) -> CheckpointEntry<T> {
        CheckpointEntry { key: self.key, is_lazy: self.is_lazy, copy_of: self.copy_of, data }
    }

    /// Writes everything but the data.
    pub(crate) fn write_head(&self, out: &mut Writer) {
        out.fixed_u64(self.key);
        out.flag(self.is_lazy);
        write_some(out, &self.copy_of, |out, digest| out.fixed_u64(*digest));
    }
}

impl CheckpointEntry<()> {
    pub(crate) fn read_head(input: &mut Reader) -> Result<Self, CodecError> {
        let key = input.fixed_u64()?;
        let is_lazy = input.flag()?;
        Ok(CheckpointEntry { key, is_lazy, copy_of: read_some(input, Reader::fixed_u64)?, data: () })
    }
}

/// Which entries to read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointsQuery {
    pub cursor: CheckpointCursor,
    /// If not empty, only the entries with these keys are read, regardless of the cursor.
    pub keys: BTreeSet<u64>,
}

/// Entries in the order in which they were written.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CheckpointsPage<D = Option<Bytes>> {
    /// Whether the reader's cursor was invalid. If so, the reader must discard the entries that it has.
    pub is_reset: bool,
    pub entries: Vec<CheckpointEntry<D>>,
    pub cursor: CheckpointCursor,
    pub has_more: bool,
}

/// The checkpoint entries of a conversation. A record has this value only while there is at least one entry.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Checkpoints {
    pub(crate) cursor: CheckpointCursor,
    /// The entries with their numbers, in ascending order.
    pub(crate) entries: Vec<(u64, CheckpointEntry<Location>)>,
}

impl Checkpoints {
    /// Begins a new epoch, which is never 0. The time is hashed too, because a Raft index can recur in a
    /// restored cluster.
    pub(crate) fn begin_epoch(&mut self, index: u64, now_ms: u64) {
        self.cursor.epoch = xxh3_64_with_seed(&index.to_le_bytes(), now_ms).max(1);
    }

    pub(crate) fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        self.entries.iter_mut().for_each(|(_, entry)| visit(&mut entry.data));
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Checkpoints>() + self.entries.capacity() * size_of::<(u64, CheckpointEntry<Location>)>()
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.fixed_u64(self.cursor.epoch);
        out.varint(self.cursor.number);
        write_list(out, &self.entries, |out, (number, entry)| {
            out.varint(*number);
            entry.write_head(out);
            write_location(out, &entry.data);
        });
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Arc<Checkpoints>, CodecError> {
        let cursor = CheckpointCursor { epoch: input.fixed_u64()?, number: input.varint()? };
        let entries = read_list(input, |input| {
            Ok((input.varint()?, CheckpointEntry::read_head(input)?.with_data(read_location(input)?)))
        })?;
        let is_in_order = entries.is_sorted_by(|a, b| a.0 < b.0);
        if !is_in_order || entries.last().is_none_or(|(number, _)| *number > cursor.number) {
            return Err(CodecError::Invalid("checkpoints"));
        }
        Ok(Arc::new(Checkpoints { cursor, entries }))
    }
}

impl Conversation {
    pub(crate) fn checkpoint_cursor(&self) -> CheckpointCursor {
        self.checkpoints.as_ref().map(|checkpoints| checkpoints.cursor).unwrap_or_default()
    }

    /// Plans a page of about `bytes_max`, with at least one entry. Lazy entries have a location only if the
    /// query names them, or `with_lazy` is set.
    pub fn plan_checkpoints(
        &self,
        query: &CheckpointsQuery,
        with_lazy: bool,
        bytes_max: u64,
    ) -> CheckpointsPage<Option<Location>> {
        let all = self.checkpoints.as_ref().map_or(&[][..], |checkpoints| &checkpoints.entries[..]);
        let cursor = self.checkpoint_cursor();
        let is_by_key = !query.keys.is_empty();
        let is_reset = all.is_empty() || query.cursor.epoch != cursor.epoch;
        let after = if is_reset || is_by_key { 0 } else { query.cursor.number };
        let later = &all[all.partition_point(|(number, _)| *number <= after)..];
        let mut page = CheckpointsPage { is_reset, entries: Vec::new(), cursor, has_more: false };
        let mut bytes = 0;
        for (number, entry) in later.iter().filter(|(_, entry)| !is_by_key || query.keys.contains(&entry.key))
        {
            let location = (with_lazy || is_by_key || !entry.is_lazy).then_some(entry.data);
            bytes += ENTRY_OVERHEAD_BYTES + location.map_or(0, |at| u64::from(at.len));
            if bytes > bytes_max && !page.entries.is_empty() {
                page.has_more = true;
                page.cursor.number = number - 1;
                break;
            }
            page.entries.push(entry.with_data(location));
        }
        if is_by_key {
            // A read by key skips other entries, so the cursor must not advance.
            page.cursor = query.cursor;
        }
        page
    }
}
