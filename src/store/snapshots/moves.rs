//! Copies the bodies of a conversation out of files that will be removed, each body once.
//!
//! A body that no replica can read stays where it is, and its file is kept.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use parking_lot::Mutex;

use super::block::{VisitLocations, by_block};
use crate::conversation::{ConversationId, Location};
use crate::journal::{FIRST_SEGMENT, Position};
use crate::store::{GroupStore, StoreError};

/// Bytes of bodies to copy at a time. A larger body is copied alone.
const PORTION_BYTES: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };

/// Stores bodies elsewhere, and returns where each one is.
pub(super) type Store<'a> = &'a mut dyn FnMut(Vec<Bytes>) -> Result<Vec<Position>, StoreError>;

/// The files that will be removed.
#[derive(Debug, Default)]
pub(crate) struct Vacated {
    /// The first segment to keep.
    pub(crate) floor: u32,
    sealed: BTreeSet<u32>,
    /// The positions of the bodies that could not be moved.
    stuck: Mutex<HashSet<(u32, u32)>>,
}

impl Vacated {
    /// The segments before `floor`, and these sealed files.
    pub(crate) fn new(floor: u32, sealed: BTreeSet<u32>) -> Self {
        Self { floor, sealed, stuck: Mutex::default() }
    }

    /// The files that must stay after all, for the bodies that could not be moved so far.
    pub(crate) fn kept(&self) -> BTreeSet<u32> {
        self.stuck.lock().iter().map(|(file, _)| *file).collect()
    }

    /// Whether a body must still leave one of the files. A trimmed one is in none: its segment is 0.
    pub(super) fn has(&self, body: &Location) -> bool {
        let is_in_file =
            (FIRST_SEGMENT..self.floor).contains(&body.segment) || self.sealed.contains(&body.segment);
        is_in_file && !self.stuck.lock().contains(&key(body))
    }

    fn leave(&self, body: &Location) {
        self.stuck.lock().insert(key(body));
    }

    /// The bodies of a document that are in one of the files.
    pub(super) fn bodies(&self, visit: VisitLocations<'_>) -> Vec<Location> {
        let mut bodies = Vec::new();
        visit(&mut |location| {
            if self.has(location) {
                bodies.push(*location);
            }
        });
        bodies
    }
}

/// Where the bodies of one conversation were copied.
pub(super) struct Moves {
    id: ConversationId,
    /// From the old segment and offset to the new location.
    moved: HashMap<(u32, u32), Location>,
    /// The first old location of each length and checksum, if the conversation has copies.
    by_content: Option<HashMap<(u32, u32), Location>>,
}

impl Moves {
    pub(super) fn new(id: &ConversationId) -> Self {
        Self { id: id.clone(), moved: HashMap::new(), by_content: None }
    }

    /// Notes that the conversation has copies of messages, which share the bodies of their originals.
    pub(super) fn expect_copies(&mut self) {
        self.by_content.get_or_insert_default();
    }

    /// Call this after each run of messages. It bounds the memory, unless later runs may have copies.
    pub(super) fn end_run(&mut self) {
        if self.by_content.is_none() {
            self.moved.clear();
        }
    }

    /// Returns a copy that contains only the moves of these `bodies`.
    pub(super) fn of(&self, bodies: &[Location]) -> Self {
        let moved = bodies.iter().filter_map(|old| Some((key(old), *self.moved.get(&key(old))?)));
        Self { moved: moved.collect(), ..Self::new(&self.id) }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.moved.is_empty()
    }

    /// Gives a body its new location, if it has one.
    pub(super) fn relocate(&self, location: &mut Location) {
        if let Some(new) = self.moved.get(&key(location)) {
            *location = *new;
        }
    }

    /// Reads and verifies the bodies that were not copied yet, and gives them to `store`.
    pub(super) fn copy(
        &mut self,
        group: &GroupStore,
        vacated: &Vacated,
        mut bodies: Vec<Location>,
        store: Store<'_>,
    ) -> Result<(), StoreError> {
        bodies.retain(|old| !self.moved.contains_key(&key(old)));
        bodies.sort_unstable_by_key(key);
        bodies.dedup();
        let duplicates = self.take_duplicates(group, &mut bodies)?;
        for portion in by_block(&bodies, PORTION_BYTES) {
            let mut readable = Vec::new();
            let mut copies = Vec::new();
            for (old, body) in portion.iter().zip(group.bodies_uncached(&self.id, portion)?.bodies) {
                match body {
                    Some(body) => {
                        readable.push(*old);
                        copies.push(body);
                    }
                    None => vacated.leave(old),
                }
            }
            if copies.is_empty() {
                continue;
            }
            for (old, Position { segment, offset }) in readable.into_iter().zip(store(copies)?) {
                self.moved.insert(key(&old), Location { segment, offset, ..old });
            }
        }
        for (duplicate, first) in duplicates {
            match self.moved.get(&key(&first)).copied() {
                Some(new) => _ = self.moved.insert(key(&duplicate), new),
                None => vacated.leave(&duplicate),
            }
        }
        Ok(())
    }

    /// Removes from `bodies` each body that equals an earlier one, and returns it paired with the earlier
    /// one. Such duplicates exist because a restore writes a body for each copy, as did the forks and wipes
    /// of earlier releases.
    fn take_duplicates(
        &mut self,
        group: &GroupStore,
        bodies: &mut Vec<Location>,
    ) -> Result<Vec<(Location, Location)>, StoreError> {
        let Some(by_content) = &mut self.by_content else { return Ok(Vec::new()) };
        let mut duplicates = Vec::new();
        for body in std::mem::take(bodies) {
            match by_content.entry((body.len, body.crc)) {
                Entry::Vacant(entry) => _ = entry.insert(body),
                Entry::Occupied(first) => {
                    let pair = group.bodies_uncached(&self.id, &[*first.get(), body])?.bodies;
                    if pair[0].is_some() && pair[0] == pair[1] {
                        duplicates.push((body, *first.get()));
                        continue;
                    }
                }
            }
            bodies.push(body);
        }
        Ok(duplicates)
    }
}

fn key(location: &Location) -> (u32, u32) {
    (location.segment, location.offset)
}
