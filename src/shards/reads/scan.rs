//! Searches the messages of one conversation, on a node that hosts it.
//!
//! A scan puts nothing into the caches, which belong to the chats that are in use. Only some of the cores
//! scan at a time, and each call reads a limited amount, so searches [take turns](super::turns) and appends
//! go on.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::timeout;

use super::events::{PlannedPage, fill, plan};
use crate::conversation::{ConversationId, Location};
use crate::formats::search::{TermSet, Terms};
use crate::shards::blocking::run_blocking;
use crate::shards::{
    EventPage, EventsQuery, ReadError, Scan, Search, Selection, Shards, StoredEvent, Unavailable,
};
use crate::store::{GroupStore, Reading};

/// Maximum number of events and about the most bytes that one call reads.
const EVENTS_MAX: usize = 4_096;
const BYTES_MAX: u64 = 8 << 20;
/// How many bytes are read at a time. The first read is small, since a common word is found immediately.
/// Later reads grow up to the maximum.
const FIRST_READ_BYTES: u32 = 4 << 10;
const READ_BYTES_MAX: u32 = 1 << 20;

impl Shards {
    /// A page with the events that match.
    pub(super) async fn scan(
        &self,
        store: &Arc<GroupStore>,
        id: &ConversationId,
        query: &EventsQuery,
        search: &Search,
    ) -> Result<Option<EventPage>, ReadError> {
        let store = store.clone();
        let id = id.clone();
        let limit = query.limit;
        let search = search.clone();
        let query =
            EventsQuery { skip_rewound: true, limit: EVENTS_MAX, limit_bytes: BYTES_MAX, ..query.clone() };
        self.in_scanning_thread(move || {
            let reading = store.reading();
            let planned = store.peek(&id, |c, context| match c.copied_from() {
                Some(_) => Err(ReadError::from(Unavailable::BeingCopied)),
                None => Ok(plan(c, &id, context, &query)?),
            })?;
            let planned = planned.transpose()?.flatten();
            planned
                .map(|planned| keep_matches(&store, &reading, &id, planned, &search, query.selection, limit))
                .transpose()
        })
        .await
    }

    /// Runs `work` once one of the threads for searches is free.
    pub(in crate::shards) async fn in_scanning_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let thread = timeout(self.state.request_timeout, self.state.scan_turns.of_thread()).await;
        let thread = thread.map_err(|_| Unavailable::SearchLate)?;
        run_blocking(move || {
            let _thread = thread;
            work()
        })
        .await
    }
}

fn keep_matches(
    store: &GroupStore,
    reading: &Reading,
    id: &ConversationId,
    (mut page, locations): PlannedPage,
    search: &Search,
    selection: Option<Selection>,
    limit: usize,
) -> Result<EventPage, ReadError> {
    let terms = Terms::parse(&search.text);
    if terms.is_none() && !search.keeps_all {
        return Err(ReadError::Internal("a search has no terms".into()));
    }
    let mut scan = Scan { found: search.found.unwrap_or_default(), ..Scan::default() };
    let mut bodies = Bodies { bytes: FIRST_READ_BYTES, ..Bodies::of_all(store, reading, id, &locations) };
    let mut events = std::mem::take(&mut page.events).into_iter();
    let mut most_terms = 0;
    while let (Some(event), Some(body)) = (events.next(), bodies.next()?) {
        scan.last_seq = Some(event.seq);
        let Some(body) = body else {
            scan.has_skipped_damaged = true;
            continue;
        };
        scan.bytes += body.len() as u64;
        scan.has_skipped_trimmed |= body.is_empty();
        let Some(terms) = terms.as_ref().filter(|_| !search.keeps_all) else {
            page.events.push(StoredEvent { body, ..event });
            continue;
        };
        let is_wanted = |has: TermSet| match search.found {
            Some(_) => has & !scan.found != 0 || has.count_ones() > most_terms,
            None => has == terms.all(),
        };
        // For text that is not ASCII, the standard library's UTF-8 validation would take as long as the
        // search.
        let text = simdutf8::basic::from_utf8(&body).unwrap_or_default();
        let Some(found) = terms.in_message(text, search.view, search.in_all, is_wanted) else { continue };
        scan.found |= found.terms;
        let mut event = StoredEvent { hit: Some(found.snippet), ..event };
        if search.found.is_none() {
            // Copy the body, since a slice would keep the whole read buffer alive.
            fill(&mut event, Bytes::copy_from_slice(&body), selection);
            page.events.push(event);
        } else if found.terms.count_ones() > most_terms {
            page.events = vec![event];
            most_terms = found.terms.count_ones();
        }
        if search.found.map_or(page.events.len() == limit, |_| scan.found == terms.all()) {
            break;
        }
    }
    Ok(EventPage { has_more: page.has_more || events.len() > 0, scan: Some(scan), ..page })
}

/// Reads the bodies of a page in turn, in batches that grow.
pub(in crate::shards) struct Bodies<'a> {
    store: &'a GroupStore,
    reading: &'a Reading,
    id: &'a ConversationId,
    /// The locations of the bodies that are not read yet.
    locations: &'a [Location],
    /// The bodies that were read and not yet returned, in reverse order.
    read: Vec<Option<Bytes>>,
    bytes: u32,
}

impl<'a> Bodies<'a> {
    /// Starts with the largest batch size, for a caller that needs all the bodies.
    pub(in crate::shards) fn of_all(
        store: &'a GroupStore,
        reading: &'a Reading,
        id: &'a ConversationId,
        locations: &'a [Location],
    ) -> Bodies<'a> {
        Bodies { store, reading, id, locations, read: Vec::new(), bytes: READ_BYTES_MAX }
    }

    /// Returns the next body, or `None` at the end. The body of a trimmed message is empty, and that of a
    /// message that no replica can read is `Some(None)`.
    pub(in crate::shards) fn next(&mut self) -> Result<Option<Option<Bytes>>, ReadError> {
        if let (true, Some(first)) = (self.read.is_empty(), self.locations.first()) {
            let mut bytes = 0;
            let fits = |at: &&Location| {
                bytes += u64::from(at.len);
                at.is_local() == first.is_local() && bytes <= self.bytes.into()
            };
            let batch;
            (batch, self.locations) =
                self.locations.split_at(self.locations.iter().take_while(fits).count().max(1));
            self.bytes = READ_BYTES_MAX.min(self.bytes * 8);
            // A scan from the newest message goes backwards. Reversing the batch lets adjacent bodies be read
            // with one call.
            let batch: Vec<Location> = batch.iter().rev().copied().collect();
            self.read = match first.is_local() {
                true => {
                    let found = self.store.scanned_bodies(self.reading, self.id, &batch)?;
                    if let Some(error) = found.lack(&batch).filter(|_| found.is_transient) {
                        return Err(error.into());
                    }
                    found.bodies
                }
                false => vec![Some(Bytes::new()); batch.len()],
            };
        }
        Ok(self.read.pop())
    }
}
