//! Message bodies: read from segments and sealed files, verified and cached.
//!
//! A body that is damaged here is returned as `None`. `group/salvage.rs` looks for it elsewhere.

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::StoreError;
use crate::conversation::Location;
use crate::journal::disk::unless_damaged;
use crate::journal::sealed::block_of;
use crate::journal::{FIRST_SEALED, Journal, Position};
use crate::metrics::Metrics;

/// The message bodies that this node's journal holds, of all groups.
pub(super) struct Bodies {
    /// Set once the journal is open. Recovery applies entries before that.
    journal: OnceLock<Journal>,
    /// By segment and offset.
    cache: Cache<(u32, u32), Bytes, BodyWeight>,
    /// The sealed blocks that were read last. Searches, pages and copies read a block in several portions.
    blocks: Cache<Position, Arc<[Bytes]>, BodyWeight>,
    metrics: Metrics,
}

/// Where sealed blocks are read from.
#[derive(Clone, Copy)]
pub(super) enum Blocks {
    Cached,
    /// From the file, as a repair reads it: the page cache may have a good copy.
    FromFile,
    /// From the disk itself, since any cache would hide damage from a scrub.
    FromDisk,
}

impl Bodies {
    /// Creates a cache for about `cache_bytes`.
    pub(super) fn new(cache_bytes: usize, metrics: Metrics) -> Self {
        let cache = Cache::with_weighter(cache_bytes / 1024 + 16, cache_bytes as u64, BodyWeight);
        let blocks = Cache::with_weighter(BLOCK_CACHE_BLOCKS, BLOCK_CACHE_BYTES, BodyWeight);
        Self { journal: OnceLock::new(), cache, blocks, metrics }
    }

    /// Sets the journal, after which bodies can be read.
    pub(super) fn attach(&self, journal: Journal) {
        let _ = self.journal.set(journal);
    }

    /// `None` until the journal is open.
    pub(super) fn journal(&self) -> Option<&Journal> {
        self.journal.get()
    }

    /// Returns the bodies of messages in the given order, from the cache or else from the journal.
    pub(super) fn read(&self, locations: &[Location]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let mut bodies: Vec<_> =
            locations.iter().map(|at| self.cache.get(&(at.segment, at.offset))).collect();
        let missing: Vec<_> =
            locations.iter().zip(&bodies).filter_map(|(at, body)| body.is_none().then_some(*at)).collect();
        self.metrics.body_cache_hits.inc_by((locations.len() - missing.len()) as u64);
        self.metrics.body_cache_misses.inc_by(missing.len() as u64);
        // In a full cache, the bodies of large windows would evict each other before they are read again.
        let is_kept = missing.len() <= DISPLACING_MAX || self.cache.weight() < self.cache.capacity() / 8 * 7;
        let mut gaps = bodies.iter_mut().filter(|body| body.is_none());
        self.read_each(&missing, Blocks::Cached, |at, body, is_alone| {
            // A slice would keep the bytes between the bodies in memory, which no limit counts.
            let body = if is_alone { body } else { body.as_deref().map(Bytes::copy_from_slice) };
            if let (true, Some(body)) = (is_kept, &body) {
                self.cache.insert((at.segment, at.offset), body.clone());
            }
            if let Some(gap) = gaps.next() {
                *gap = body;
            }
        })?;
        Ok(bodies)
    }

    /// Returns the bodies of messages in the given order. Does not use the cache of bodies.
    pub(super) fn read_uncached(
        &self,
        locations: &[Location],
        blocks: Blocks,
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        let mut bodies = Vec::with_capacity(locations.len());
        self.read_each(locations, blocks, |_, body, _| bodies.push(body))?;
        Ok(bodies)
    }

    /// Reads bodies from the journal, those that lie close together in one call, and verifies each against
    /// its location. `take` also learns whether the body has its buffer to itself.
    fn read_each(
        &self,
        mut rest: &[Location],
        blocks: Blocks,
        mut take: impl FnMut(Location, Option<Bytes>, bool),
    ) -> Result<(), StoreError> {
        while let Some(Location { segment, offset, .. }) = rest.first().copied() {
            let journal = self.open_journal()?;
            if segment >= FIRST_SEALED {
                rest = &rest[self.read_sealed(journal, rest, blocks, &mut take)?..];
                continue;
            }
            let (near, len) = neighbours(rest, journal.synced());
            let together = if near > 1 { unless_damaged(journal.read(segment, offset, len))? } else { None };
            for at in &rest[..near] {
                let begin = (at.offset - offset) as usize;
                let body = match &together {
                    Some(bytes) => Some(bytes.slice(begin..begin + at.len as usize)),
                    // Also read alone if the combined read has hit an unreadable sector, which may belong to
                    // another body.
                    None => unless_damaged(journal.read(segment, at.offset, at.len))?,
                };
                take(*at, body.filter(|body| at.is_of(body)), together.is_none());
            }
            rest = &rest[near..];
        }
        Ok(())
    }

    /// Reads the leading `locations` that lie in one sealed block. Returns how many were read.
    fn read_sealed(
        &self,
        journal: &Journal,
        locations: &[Location],
        blocks: Blocks,
        take: &mut impl FnMut(Location, Option<Bytes>, bool),
    ) -> Result<usize, StoreError> {
        let locate = |at: &Location| block_of(Position { segment: at.segment, offset: at.offset });
        let (block, _) = locate(&locations[0]);
        // The error is `None` for a damaged block, which is not cached.
        let shared =
            |read: io::Result<Option<Vec<Bytes>>>| read.map_err(Some)?.map(Arc::<[Bytes]>::from).ok_or(None);
        let read = || shared(journal.sealed().read_block(block));
        let bodies: Result<_, Option<io::Error>> = match blocks {
            Blocks::Cached => self.blocks.get_or_insert_with(&block, read),
            Blocks::FromFile => read(),
            Blocks::FromDisk => shared(journal.sealed().read_block_uncached(block)),
        };
        let bodies = match bodies {
            Err(Some(error)) => return Err(error.into()),
            bodies => bodies.unwrap_or_default(),
        };
        let count = locations.iter().take_while(|at| locate(at).0 == block).count();
        for at in &locations[..count] {
            let body = bodies.get(locate(at).1).filter(|body| at.is_of(body));
            // A slice would keep the whole block in memory, which no limit counts.
            take(*at, body.map(|body| Bytes::copy_from_slice(body)), true);
        }
        Ok(count)
    }

    /// Returns bodies from the cache only, or `None` if one is not cached.
    pub(super) fn cached(&self, locations: impl Iterator<Item = Location> + Clone) -> Option<Vec<Bytes>> {
        let mut bodies = Vec::with_capacity(locations.clone().count());
        for at in locations {
            bodies.push(self.cache.get(&(at.segment, at.offset))?);
        }
        self.metrics.body_cache_hits.inc_by(bodies.len() as u64);
        Some(bodies)
    }

    /// A body that either cache holds. If it is damaged on the disk, this may be its last copy.
    pub(super) fn in_memory(&self, at: &Location) -> Option<Bytes> {
        let mut body = self.cache.get(&(at.segment, at.offset));
        if body.is_none() && at.segment >= FIRST_SEALED {
            let (block, index) = block_of(Position { segment: at.segment, offset: at.offset });
            body = self.blocks.get(&block)?.get(index).cloned();
        }
        body.filter(|body| at.is_of(body))
    }

    /// Caches a copy of a new body. A slice would keep the whole command that it came in.
    pub(super) fn cache(&self, at: Location, body: &[u8]) {
        self.cache.insert((at.segment, at.offset), Bytes::copy_from_slice(body));
    }

    /// Drops the bodies that were cached from sealed files, and from segments before this one.
    pub(super) fn forget_before(&self, segment: u32) {
        self.cache.retain(|(from, _), _| (segment..FIRST_SEALED).contains(from));
        self.blocks.clear();
    }

    /// Returns how many bodies the cache held.
    #[cfg(test)]
    pub(super) fn empty_cache(&self) -> usize {
        let held = self.cache.len();
        self.cache.clear();
        held
    }

    fn open_journal(&self) -> Result<&Journal, StoreError> {
        Ok(self.journal().ok_or_else(|| io::Error::other("the journal is not open yet"))?)
    }
}

/// Returns how many of the first messages to read in one call, and how many bytes that takes. A message that
/// is not on disk yet is read alone, since the journal's queue can only be read within one frame.
fn neighbours(locations: &[Location], synced: Position) -> (usize, u32) {
    let first = locations[0];
    let mut near = 1;
    let mut end = first.offset.saturating_add(first.len);
    for at in &locations[1..] {
        let at_end = at.offset.saturating_add(at.len);
        let follows =
            at.segment == first.segment && (end..=end.saturating_add(GAP_BYTES_MAX)).contains(&at.offset);
        let is_on_disk = Position { segment: at.segment, offset: at_end } <= synced;
        if !follows || !is_on_disk || at_end - first.offset > READ_BYTES_MAX {
            break;
        }
        near += 1;
        end = at_end;
    }
    (near, end - first.offset)
}

/// A read of more bodies than this from the journal does not evict others from the cache.
const DISPLACING_MAX: usize = 256;
/// Largest gap between two messages that are read in one call. Reading the gap costs less than another call.
const GAP_BYTES_MAX: u32 = 1 << 10;
/// Maximum number of bytes to read in one call, unless a single message has more.
const READ_BYTES_MAX: u32 = 256 << 10;

/// The size of the cache of blocks, and about how many it holds.
const BLOCK_CACHE_BYTES: u64 = 2 << 20;
const BLOCK_CACHE_BLOCKS: usize = 32;

/// What the cache needs for each body in addition to its bytes: key, handle, bookkeeping and allocator
/// overhead.
const BODY_OVERHEAD_BYTES: u64 = 160;

#[derive(Clone)]
struct BodyWeight;

impl Weighter<(u32, u32), Bytes> for BodyWeight {
    fn weight(&self, _: &(u32, u32), body: &Bytes) -> u64 {
        body.len() as u64 + BODY_OVERHEAD_BYTES
    }
}

impl Weighter<Position, Arc<[Bytes]>> for BodyWeight {
    fn weight(&self, _: &Position, bodies: &Arc<[Bytes]>) -> u64 {
        bodies.iter().map(|body| (body.len() + size_of::<Bytes>()) as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::sim::SimDisk;
    use crate::journal::{FrameKind, NewFrame, Options, ScanFrom};

    #[test]
    fn a_large_read_takes_what_is_cached_and_evicts_nothing_from_a_full_cache() {
        let options = Options { segment_bytes: 1 << 20, reserve_bytes: 0, ..Options::new(7) };
        let opened = Journal::open(options, Arc::new(SimDisk::new()), ScanFrom::Beginning, &mut |_| Ok(()));
        let (journal, _) = opened.unwrap();
        let texts: Vec<String> = (0..5_000).map(|number| format!("{number:04}")).collect();
        let payload = texts.concat();
        let frame = NewFrame { kind: FrameKind::Entry, group: 0, payload: &[payload.as_bytes()] };
        let Position { segment, offset } = journal.try_append(&[frame], Some(Box::new(drop))).unwrap()[0];
        journal.block_until_synced(journal.end()).unwrap();
        let locate = |(text, offset): (&String, u32)| Location {
            segment,
            offset,
            len: 4,
            crc: crc32c::crc32c(text.as_bytes()),
        };
        let locations: Vec<_> = texts.iter().zip((offset..).step_by(4)).map(locate).collect();

        let bodies = Bodies::new(64 << 10, Metrics::new());
        bodies.attach(journal);
        for small in locations[1_000..4_000].chunks(DISPLACING_MAX) {
            bodies.read(small).unwrap();
        }
        let cached = || locations.iter().filter(|at| bodies.cache.contains_key(&(at.segment, at.offset)));
        let before: Vec<_> = cached().collect();
        assert!(!before.is_empty());
        assert_eq!(Vec::from_iter(bodies.read(&locations).unwrap().into_iter().flatten()), texts);
        assert_eq!(bodies.metrics.body_cache_hits.get(), before.len() as u64);
        assert_eq!(cached().collect::<Vec<_>>(), before);
    }
}
