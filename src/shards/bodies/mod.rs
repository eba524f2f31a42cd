//! Reads the bodies of messages: from the cache, the journal, the archive if they were trimmed, or the source
//! of a fork that does not have them yet.

pub(super) mod archive;
pub(super) mod memory;
pub(super) mod source;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use self::archive::Archive;
use self::memory::{ResponseMemory, ResponsePermit};
use self::source::Sources;
use super::blocking::run_blocking;
use super::{ReadError, Unavailable};
use crate::conversation::{ConversationId, HistoryError, Location, Queued};
use crate::store::{GroupStore, Reading};

/// Bodies that are only looked through are read in batches of about this size, since media make them large.
const BATCH_BYTES: u64 = 8 << 20;

/// Splits off the first messages, up to about [`BATCH_BYTES`] of bodies. Takes at least one message.
pub(in crate::shards) fn next_batch<'m, M>(messages: &mut &'m [M], location: fn(&M) -> Location) -> &'m [M] {
    let mut bytes = 0;
    let has_room = |message: &&M| {
        let before = bytes;
        bytes += u64::from(location(message).len);
        before < BATCH_BYTES
    };
    let (batch, rest) = messages.split_at(messages.iter().take_while(has_room).count());
    *messages = rest;
    batch
}

/// Reads bodies of one conversation, once they are located.
///
/// Create the reader before looking up the locations: the journal keeps the bodies' segments until the reader
/// has read them.
#[derive(Clone)]
pub(in crate::shards) struct BodyReader<'a> {
    pub store: &'a Arc<GroupStore>,
    pub id: &'a ConversationId,
    reading: Reading,
    archive: &'a Archive,
    sources: &'a dyn Sources,
    /// Where memory for the bodies is reserved. `None` if none has to be.
    memory: Option<&'a ResponseMemory>,
    /// Counts the damaged bodies that were skipped. See [`Self::skipping_lost`].
    lost: Option<&'a AtomicU64>,
}

impl<'a> BodyReader<'a> {
    pub(in crate::shards) fn new(
        store: &'a Arc<GroupStore>,
        id: &'a ConversationId,
        archive: &'a Archive,
        sources: &'a dyn Sources,
    ) -> Self {
        Self { store, id, reading: store.reading(), archive, sources, memory: None, lost: None }
    }

    /// Reserves memory before bodies are read from the disk.
    pub(in crate::shards) fn within(self, memory: &'a ResponseMemory) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// Makes [`Self::try_read`] return `None` for damaged bodies too, and count them in `lost`.
    pub(in crate::shards) fn skipping_lost(self, lost: &'a AtomicU64) -> Self {
        Self { lost: Some(lost), ..self }
    }

    /// Returns the bodies of messages, given their seqs and locations. Bodies that are not in the journal are
    /// fetched first, from the archive or the source of a fork. Only then is memory reserved, for the bodies
    /// in the journal.
    pub(in crate::shards) async fn read(
        self,
        wanted: impl Iterator<Item = (u64, Location)> + Clone,
    ) -> Result<Vec<Bytes>, ReadError> {
        let mut elsewhere: Vec<_> = wanted.clone().filter(|(_, at)| !at.is_local()).collect();
        let in_journal = wanted.clone().map(|(_, at)| at).filter(Location::is_local);
        if elsewhere.is_empty() {
            return self.read_local(in_journal).await;
        }
        let mut others = match self.read_source(&mut elsewhere).await? {
            Some(bodies) => bodies,
            None => self.archive.read(self.store, self.id, &elsewhere).await?,
        }
        .into_iter();
        let mut local = self.read_local(in_journal).await?.into_iter();
        let next = |(_, at): (u64, Location)| if at.is_local() { local.next() } else { others.next() };
        Ok(wanted.map_while(next).collect())
    }

    /// Returns the bodies of messages, with `None` for a trimmed body that is missing from the archive or
    /// differs from what was appended.
    ///
    /// For archives and backups. They reserve no memory, and do not count as readers for whom the store
    /// caches new messages.
    pub(in crate::shards) async fn try_read(
        self,
        wanted: &[(u64, Location)],
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        let (in_journal, mut elsewhere): (Vec<_>, Vec<_>) =
            wanted.iter().copied().partition(|(_, at)| at.is_local());
        let others = if elsewhere.is_empty() {
            Vec::new()
        } else if let Some(bodies) = self.read_source(&mut elsewhere).await? {
            bodies.into_iter().map(Some).collect()
        } else {
            self.archive.try_read(self.id, &elsewhere).await?
        };
        let in_journal: Vec<_> = in_journal.into_iter().map(|(_, at)| at).collect();
        let local = match self.lost {
            None => self
                .read_journal(ResponsePermit::default(), in_journal)
                .await?
                .into_iter()
                .map(Some)
                .collect(),
            // Only a salvage skips lost bodies. It serves no requests, so this read may block.
            Some(lost) => {
                let found = self.store.scanned_bodies(&self.reading, self.id, &in_journal)?.bodies;
                lost.fetch_add(found.iter().filter(|body| body.is_none()).count() as u64, Ordering::Relaxed);
                found
            }
        };
        let mut others = others.into_iter();
        let mut local = local.into_iter();
        let next = |(_, at): &(u64, Location)| if at.is_local() { local.next() } else { others.next() };
        Ok(wanted.iter().map_while(next).collect())
    }

    /// If the conversation is a fork that is being copied, reads the `wanted` bodies from its source.
    /// Otherwise returns `None`, and changes the seqs in `wanted` to the seqs under which the archive stores
    /// the bodies.
    async fn read_source(&self, wanted: &mut [(u64, Location)]) -> Result<Option<Vec<Bytes>>, ReadError> {
        let copied = self.store.read_also_hidden(self.id, |c, history| {
            if c.copied_from().is_none() {
                // The copy of a trimmed message has no body here, and may have no row yet.
                let relations = c.relations(self.id, history)?;
                let copies = wanted.iter_mut().filter(|(seq, _)| *seq > c.trimmed_seq());
                copies.for_each(|(seq, _)| *seq = relations.original(*seq));
            }
            Ok::<_, HistoryError>((c.copied_from().cloned(), c.trimmed_seq()))
        })?;
        let (source, trimmed_seq) = copied.ok_or(Unavailable::BeingCopied)??;
        let Some(source) = source else {
            // A body that was not trimmed has been copied into the journal since its location was looked up.
            let is_trimmed = wanted.iter().all(|(seq, _)| *seq <= trimmed_seq);
            return if is_trimmed { Ok(None) } else { Err(Unavailable::BeingCopied.into()) };
        };
        let seqs = wanted.iter().map(|(seq, _)| *seq).collect();
        let bodies = self.sources.bodies(&source, seqs).await?;
        // If the source's message was redacted meanwhile, the fork is about to redact its own copy.
        let are_same = bodies.iter().zip(&*wanted).all(|(body, (_, at))| at.is_of(body));
        if bodies.len() == wanted.len() && are_same {
            Ok(Some(bodies))
        } else {
            Err(Unavailable::BeingCopied.into())
        }
    }

    /// Completes queued messages with their bodies.
    pub(in crate::shards) async fn read_queued(
        self,
        queued: Vec<(Queued, Location)>,
    ) -> Result<Vec<Queued>, ReadError> {
        if queued.is_empty() {
            return Ok(Vec::new());
        }
        let locations: Vec<_> = queued.iter().map(|(_, at)| *at).collect();
        Ok(Queued::with_bodies(queued, self.read_local(locations.into_iter()).await?))
    }

    /// Returns bodies from the cache if all are there. Otherwise reads them from the journal.
    pub(in crate::shards) async fn read_local(
        self,
        locations: impl Iterator<Item = Location> + Clone,
    ) -> Result<Vec<Bytes>, ReadError> {
        if let Some(bodies) = self.store.cached_bodies(locations.clone()) {
            return Ok(bodies);
        }
        let permit = match self.memory {
            Some(memory) => memory.take(locations.clone().map(|at| u64::from(at.len)).sum()).await?,
            None => ResponsePermit::default(),
        };
        self.read_journal(permit, locations.collect()).await
    }

    /// Reads bodies on the blocking pool, since that may do IO.
    async fn read_journal(
        self,
        permit: ResponsePermit,
        locations: Vec<Location>,
    ) -> Result<Vec<Bytes>, ReadError> {
        let store = self.store.clone();
        let id = self.id.clone();
        let reading = self.reading;
        // The read goes on if the request is cancelled, and keeps its memory reserved until it ends.
        let read = move || store.bodies(&reading, &id, &locations).map(|bodies| permit.hold_with(bodies));
        run_blocking(read).await
    }
}
