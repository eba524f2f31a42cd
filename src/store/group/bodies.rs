//! Message bodies of a group: reading them, and caching new ones where they are read.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{Found, GroupStore};
use crate::conversation::{Command, ConversationId, Location};
use crate::store::bodies::Blocks;
use crate::store::{Reading, StoreError};

impl GroupStore {
    /// Caches new messages from now on, until the next checkpoint. Where no one reads, as on most followers,
    /// new messages would only push others out of the cache.
    pub(crate) fn expect_reads(&self) {
        if !self.is_read.load(Ordering::Relaxed) {
            self.is_read.store(true, Ordering::Relaxed);
        }
    }

    /// Returns message bodies from the cache only, or `None` if one is not cached.
    pub(crate) fn cached_bodies(
        &self,
        locations: impl Iterator<Item = Location> + Clone,
    ) -> Option<Vec<Bytes>> {
        self.expect_reads();
        self.shared.bodies.cached(locations)
    }

    /// Guard. While it is held, bodies can be read at all locations that were looked up since it was taken:
    /// their segments are not removed. Drop it after reading the bodies.
    pub(crate) fn reading(&self) -> Reading {
        self.shared.readers.enter()
    }

    /// Returns bodies of a conversation, verified: from the cache or the journal, or from another replica if
    /// they are damaged here. Blocks. `_reading` must be older than the lookup of the locations.
    pub(crate) fn bodies(
        &self,
        _reading: &Reading,
        id: &ConversationId,
        locations: &[Location],
    ) -> Result<Vec<Bytes>, StoreError> {
        self.salvage(id, locations, self.shared.bodies.read(locations)?).all(locations)
    }

    /// Returns bodies without using the body cache, and without failing on lost ones. For callers that read
    /// everything once.
    pub(crate) fn scanned_bodies(
        &self,
        _reading: &Reading,
        id: &ConversationId,
        locations: &[Location],
    ) -> Result<Found, StoreError> {
        self.bodies_uncached(id, locations)
    }

    /// Returns bodies without using the body cache, and without failing on lost ones. Takes no [`Reading`],
    /// so the caller must keep the files from being removed.
    pub(in crate::store) fn bodies_uncached(
        &self,
        id: &ConversationId,
        locations: &[Location],
    ) -> Result<Found, StoreError> {
        Ok(self.salvage(id, locations, self.shared.bodies.read_uncached(locations, Blocks::Cached)?))
    }

    /// Caches a new message or new chunks, if anything is read here.
    pub(super) fn cache_new_body(&self, at: Location, body: &[u8]) {
        if !body.is_empty() && self.is_read.load(Ordering::Relaxed) {
            self.shared.bodies.cache(at, body);
        }
    }

    /// Caches the bodies of new messages, if messages are read here: the newest are most likely read next.
    pub(super) fn cache_new_bodies(&self, command: &Command, locations: &[Location]) {
        if !self.is_read.load(Ordering::Relaxed) || command.action.contents().skips_cache {
            return;
        }
        let mut locations = locations.iter();
        command.action.visit_bodies(|body| {
            if let Some(at) = locations.next() {
                self.cache_new_body(*at, body);
            }
        });
    }
}
