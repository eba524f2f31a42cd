//! Bodies that are damaged here: finding them, getting them elsewhere, and helping other replicas with
//! theirs.
//!
//! Locations differ between replicas, so a body is asked for by its conversation, length and checksum. These
//! come from this replica's own record. So nothing is accepted but the bytes that were appended, and nothing
//! is asked for that was erased or redacted.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Weak;

use bytes::Bytes;

use super::GroupStore;
use crate::conversation::{ChangeRun, ConversationId, EventRun, HistoryError, Location, MessageMeta};
use crate::journal::sealed::block_of;
use crate::journal::{FIRST_SEALED, Position};
use crate::store::bodies::Blocks;
use crate::store::index::runs::FullRun;
use crate::store::{StoreError, by_block};

/// About how many bytes are read at a time.
const PORTION_BYTES: usize = 1 << 20;
/// The number of bytes that reading a record is charged for pacing.
const RECORD_BYTES: usize = 512;
/// How many events are looked at under the group's lock at a time.
const EVENTS_AT_A_TIME: usize = 4_096;

/// Called with the number of bytes that were read. It may wait, or end the work with an error.
type Pace<'a> = &'a mut dyn FnMut(usize) -> Result<(), StoreError>;
/// Called with the locations of a record or a run.
type Visit<'a> = &'a mut dyn FnMut(Vec<Location>) -> Result<(), StoreError>;

/// The other replicas of a group.
pub(crate) trait Replicas: Send + Sync {
    /// Fills in the bodies that `found` lacks, as far as a replica has them. Blocks for some seconds at most.
    fn fill(&self, id: &ConversationId, locations: &[Location], found: &mut Found);
}

/// The result of looking for bodies on all replicas.
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// In the order of their locations. `None` for one that was found nowhere.
    pub(crate) bodies: Vec<Option<Bytes>>,
    /// The nodes that could not be asked.
    pub(crate) unreachable: Vec<u128>,
    /// Whether a replica that may be in reach has not said if it has a body. A retry may succeed.
    pub(crate) is_transient: bool,
}

/// What a replica has of a body that another one asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OwnCopy {
    Whole(Bytes),
    Damaged,
    /// The conversation has no such body on this replica: not yet, or not any more.
    Unknown,
}

impl Found {
    /// The error for the first body that was found nowhere.
    pub(crate) fn lack(&self, locations: &[Location]) -> Option<StoreError> {
        let at = &locations[self.bodies.iter().position(Option::is_none)?];
        Some(StoreError::Damaged {
            segment: at.segment,
            offset: file_offset(at),
            is_transient: self.is_transient,
        })
    }

    pub(super) fn all(self, locations: &[Location]) -> Result<Vec<Bytes>, StoreError> {
        match self.lack(locations) {
            Some(error) => Err(error),
            None => Ok(self.bodies.into_iter().map(Option::unwrap_or_default).collect()),
        }
    }
}

impl GroupStore {
    /// Sets the other replicas, which are asked for bodies that are damaged here.
    pub(crate) fn set_replicas(&self, replicas: Weak<dyn Replicas>) {
        *self.replicas.lock() = Some(replicas);
    }

    /// Completes the bodies that were read `here`: from the caches, from what a backup has offered, or from
    /// other replicas.
    pub(super) fn salvage(
        &self,
        id: &ConversationId,
        locations: &[Location],
        here: Vec<Option<Bytes>>,
    ) -> Found {
        let mut found = Found { bodies: here, ..Found::default() };
        if !self.note_damage(locations, &found.bodies) {
            return found;
        }
        for (at, body) in locations.iter().zip(&mut found.bodies).filter(|(_, body)| body.is_none()) {
            *body = if at.len == 0 { Some(Bytes::new()) } else { self.spare_copy(id, at) };
        }
        let lacking = |found: &Found| found.bodies.iter().filter(|body| body.is_none()).count() as u64;
        let before = lacking(&found);
        let replicas = self.replicas.lock().as_ref().and_then(Weak::upgrade);
        match replicas {
            Some(replicas) => replicas.fill(id, locations, &mut found),
            // The replica has not started yet, or has stopped.
            None => found.is_transient = true,
        }
        self.shared.metrics.salvaged_messages_total.inc_by(before - lacking(&found));
        found
    }

    /// A copy of a damaged body that this node has in memory.
    fn spare_copy(&self, id: &ConversationId, at: &Location) -> Option<Bytes> {
        self.shared.bodies.in_memory(at).or_else(|| self.shared.damage.offered(id, at))
    }

    /// Notes the files of the bodies that could not be read. Returns whether there are any.
    fn note_damage(&self, locations: &[Location], bodies: &[Option<Bytes>]) -> bool {
        let mut is_damaged = false;
        for (at, _) in locations.iter().zip(bodies).filter(|(_, body)| body.is_none()) {
            self.shared.damage.note(at.segment, Some(file_offset(at)));
            is_damaged = true;
        }
        is_damaged
    }

    /// Reads from this node's files alone, and notes damage.
    fn read_own(&self, locations: &[Location], blocks: Blocks) -> Result<Vec<Option<Bytes>>, StoreError> {
        let bodies = self.shared.bodies.read_uncached(locations, blocks)?;
        self.note_damage(locations, &bodies);
        Ok(bodies)
    }

    /// Serves another replica the bodies of a conversation that have these lengths and checksums. Does IO.
    pub(crate) fn own_copies(
        &self,
        id: &ConversationId,
        wanted: &[(u32, u32)],
    ) -> Result<Vec<OwnCopy>, StoreError> {
        let mut copies: HashMap<_, _> = wanted.iter().map(|key| (*key, OwnCopy::Unknown)).collect();
        // Of two different bodies with the same length and checksum, either could be the wrong one.
        let mut ambiguous = Vec::new();
        self.for_each_document(id, &mut |mut locations| {
            locations.retain(|at| copies.contains_key(&(at.len, at.crc)));
            for portion in by_block(&locations, PORTION_BYTES) {
                for (at, body) in portion.iter().zip(self.read_own(portion, Blocks::FromFile)?) {
                    let key = (at.len, at.crc);
                    match (&copies[&key], body.or_else(|| self.spare_copy(id, at))) {
                        (OwnCopy::Whole(first), Some(body)) if *first != body => ambiguous.push(key),
                        (OwnCopy::Whole(_), _) => {}
                        (_, body) => _ = copies.insert(key, body.map_or(OwnCopy::Damaged, OwnCopy::Whole)),
                    }
                }
            }
            Ok(())
        })?;
        copies.extend(ambiguous.into_iter().map(|key| (key, OwnCopy::Damaged)));
        Ok(wanted.iter().map(|key| copies[key].clone()).collect())
    }

    /// Reads every body of the group from the disk, and notes damage. Does IO.
    pub(crate) fn scrub(&self, pace: Pace<'_>) -> Result<(), StoreError> {
        for id in self.all_ids() {
            self.for_each_document(&id?, &mut |locations| {
                pace(RECORD_BYTES)?;
                by_block(&locations, PORTION_BYTES).try_for_each(|portion| {
                    self.read_own(portion, Blocks::FromDisk)?;
                    pace(portion.iter().map(|at| at.len as usize).sum())
                })
            })?;
        }
        Ok(())
    }

    /// Finds out what a repair could do for a conversation's bodies in these files. Blocks.
    pub(crate) fn assess(
        &self,
        id: &ConversationId,
        files: &BTreeSet<u32>,
        pace: Pace<'_>,
    ) -> Result<Assessment, StoreError> {
        let mut assessment = Assessment::default();
        self.for_each_document(id, &mut |mut locations| {
            pace(RECORD_BYTES)?;
            locations.retain(|at| files.contains(&at.segment));
            for portion in by_block(&locations, PORTION_BYTES) {
                let here = portion.iter().zip(self.read_own(portion, Blocks::FromFile)?);
                let damaged: Vec<Location> =
                    here.filter_map(|(at, body)| body.is_none().then_some(*at)).collect();
                let found = self.salvage(id, &damaged, vec![None; damaged.len()]);
                assessment.is_uncertain |= found.is_transient || !found.unreachable.is_empty();
                for (at, body) in damaged.into_iter().zip(found.bodies) {
                    match body {
                        Some(_) => _ = assessment.repairable.insert(at.segment),
                        None => assessment.lost.push(at),
                    }
                }
                pace(portion.iter().map(|at| at.len as usize).sum())?;
            }
            Ok(())
        })?;
        Ok(assessment)
    }

    /// Finds out what a repair could do for a conversation's bodies in all files that are known to be
    /// damaged.
    pub(crate) fn assess_now(&self, id: &ConversationId) -> Result<Assessment, StoreError> {
        self.assess(id, &self.shared.damage.files(), &mut |_| Ok(()))
    }

    /// Keeps for the next repair those `bodies` that match a lost body of the conversation. Returns how many
    /// match. Blocks.
    pub(crate) fn offer(&self, id: &ConversationId, bodies: &[Bytes]) -> Result<usize, StoreError> {
        let offered: HashMap<_, _> =
            bodies.iter().map(|body| ((body.len() as u32, crc32c::crc32c(body)), body)).collect();
        let mut taken = 0;
        for at in self.assess_now(id)?.lost {
            if let Some(body) = offered.get(&(at.len, at.crc)) {
                self.shared.damage.offer(id, &at, body)?;
                taken += 1;
            }
        }
        Ok(taken)
    }

    /// The events of a conversation that have one of these `bodies`. Returns only one event for a message and
    /// its copies, since redacting one redacts them all. Does IO.
    pub(crate) fn events_with(
        &self,
        id: &ConversationId,
        bodies: &[Location],
    ) -> Result<Vec<(u64, MessageMeta)>, StoreError> {
        let bodies: HashSet<_> = bodies.iter().map(|at| (at.segment, at.offset)).collect();
        let Some(seqs) = self.read(id, |c, _| c.recorded_seqs())? else { return Ok(Vec::new()) };
        let mut by_original = BTreeMap::new();
        for first in seqs.clone().step_by(EVENTS_AT_A_TIME) {
            let some = first..seqs.end.min(first + EVENTS_AT_A_TIME as u64);
            let read = self.read(id, |c, history| -> Result<(), HistoryError> {
                let some = some.start..some.end.min(c.last_seq() + 1);
                let relations = c.relations(id, history)?;
                for (seq, meta) in some.clone().zip(c.messages(id, history, some)?) {
                    if bodies.contains(&(meta.location.segment, meta.location.offset)) {
                        by_original.entry(relations.original(seq)).or_insert((seq, meta));
                    }
                }
                Ok(())
            });
            read?.transpose()?;
        }
        Ok(by_original.into_values().collect())
    }

    /// Calls `visit` with the locations in a conversation's record, and then with those in each of its runs.
    /// Their files are not removed until `visit` returns. Evicts no record that is in use.
    fn for_each_document(&self, id: &ConversationId, visit: Visit<'_>) -> Result<(), StoreError> {
        let reading = self.reading();
        let mut record = {
            let state = self.lock_verified_for([id])?;
            let Some(record) = self.record_uncached(&state, id)? else { return Ok(()) };
            record.into_owned()
        };
        let mut locations = Vec::new();
        record.visit_locations(&mut |at| locations.push(*at));
        visit(distinct(locations))?;
        drop(reading);
        let generation = record.first_version();
        for first_seq in record.event_runs() {
            self.visit_run::<EventRun>(id, generation, first_seq, visit)?;
        }
        (0..record.full_change_runs())
            .try_for_each(|number| self.visit_run::<ChangeRun>(id, generation, number, visit))
    }

    fn visit_run<R: FullRun>(
        &self,
        id: &ConversationId,
        generation: u64,
        number: u64,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let _reading = self.reading();
        let Some(run) = self.run_in_generation::<R>(id, generation, number)? else { return Ok(()) };
        let mut locations = Vec::new();
        R::clone(&run).visit_locations(&mut |at| locations.push(*at));
        visit(distinct(locations))
    }
}

/// What a repair could do for the damaged bodies of a conversation.
#[derive(Debug, Default)]
pub(crate) struct Assessment {
    /// The files with a damaged body that was found elsewhere.
    pub(crate) repairable: BTreeSet<u32>,
    /// The bodies that were found nowhere.
    pub(crate) lost: Vec<Location>,
    /// Whether a replica that did not respond may have one of the lost bodies.
    pub(crate) is_uncertain: bool,
}

/// The bodies that are on this node, each once, in the order of the disk.
pub(in crate::store) fn distinct(mut bodies: Vec<Location>) -> Vec<Location> {
    bodies.retain(Location::is_local);
    bodies.sort_unstable_by_key(|body| (body.segment, body.offset));
    bodies.dedup();
    bodies
}

/// Where in its file a body is: in a sealed file, that is where its block begins.
fn file_offset(at: &Location) -> u32 {
    let position = Position { segment: at.segment, offset: at.offset };
    if at.segment >= FIRST_SEALED { block_of(position).0.offset } else { at.offset }
}
