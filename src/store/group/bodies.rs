//! Message bodies of a group: reading them, and caching new ones where they are read.

use std::iter;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::GroupStore;
use crate::conversation::{Action, Chunks, Command, Fill, FillPart, Location};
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

    /// Returns message bodies from the cache or the journal, verified. Does IO. `_reading` must be older than
    /// the lookup of the locations.
    pub(crate) fn bodies(
        &self,
        _reading: &Reading,
        locations: &[Location],
    ) -> Result<Vec<Bytes>, StoreError> {
        self.shared.bodies.read(locations)
    }

    /// Returns message bodies from the journal, verified, for callers that read everything once. Does IO.
    pub(in crate::store) fn bodies_uncached(&self, locations: &[Location]) -> Result<Vec<Bytes>, StoreError> {
        self.shared.bodies.read_uncached(locations)
    }

    /// Like [`Self::bodies_uncached`], for a reader that others may overtake. `_reading` must be older than
    /// the lookup of the locations.
    pub(crate) fn scanned_bodies(
        &self,
        _reading: &Reading,
        at: &[Location],
    ) -> Result<Vec<Bytes>, StoreError> {
        self.bodies_uncached(at)
    }

    /// Caches new chunks, if anything is read here.
    pub(super) fn cache_new_body(&self, at: Location, body: &[u8]) {
        if !body.is_empty() && self.is_read.load(Ordering::Relaxed) {
            self.shared.bodies.cache(at, body);
        }
    }

    /// Caches the bodies of new messages, if messages are read here: the newest are most likely read next.
    pub(super) fn cache_new_bodies(&self, command: &Command, locations: &[Location]) {
        if !self.is_read.load(Ordering::Relaxed) {
            return;
        }
        let of_reply;
        let bodies: &mut dyn Iterator<Item = &Bytes> = match &command.action {
            Action::Append { messages, .. }
            | Action::Compact { replacement: messages, .. }
            | Action::Summarise { replacement: messages, .. } => {
                &mut messages.iter().map(|message| &message.body)
            }
            Action::Write(write) => &mut write.messages.iter().map(|message| &message.body),
            Action::Edit(edit) => &mut iter::once(&edit.message.body),
            Action::Redact { stand_in, .. }
            | Action::Fill(Fill { part: FillPart::Erased { stand_in, .. }, .. }) => {
                &mut iter::once(&stand_in.body)
            }
            Action::Fork(fork) => &mut fork.bodies.iter(),
            Action::Fill(Fill { part: FillPart::Bodies { bodies, .. }, .. }) => &mut bodies.iter(),
            Action::BeginReply(begin) => {
                of_reply = begin.bodies();
                &mut of_reply.iter().map(Chunks::stored).filter(|stored| !stored.is_empty())
            }
            Action::ChangeReply(change) => &mut change
                .events()
                .into_iter()
                .flat_map(|write| &write.messages)
                .map(|message| &message.body),
            _ => return,
        };
        for (body, at) in bodies.zip(locations) {
            self.shared.bodies.cache(*at, body);
        }
    }
}
