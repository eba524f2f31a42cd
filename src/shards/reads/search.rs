//! Searches a list of conversations: lists them, and has each [scanned](super::scan) where it is hosted.
//!
//! A conversation matches if each term occurs in its transcript or its metadata. A page ends when it is full,
//! or has used up its bytes or its time. That may be inside a conversation.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::{Instant, timeout, timeout_at};

use super::turns::CONCURRENT;
use crate::conversation::{ConversationId, Description};
use crate::formats::search::{Snippet, TermSet, Terms};
use crate::shards::{
    Consistency, EventPage, EventsQuery, ListPage, ListPosition, ListQuery, ReadError, ReadOptions, Search,
    Selection, Shards, Unavailable,
};

/// About how many bytes one page scans. Each conversation is charged an additional `CONVERSATION_BYTES`, and
/// each listing `LISTING_BYTES`.
const PAGE_BYTES: u64 = 128 << 20;
const CONVERSATION_BYTES: u64 = 16 << 10;
const LISTING_BYTES: u64 = 1 << 20;
/// Longest time for one page, unless half of the request timeout is shorter.
const PAGE_TIME_MAX: Duration = Duration::from_secs(5);
/// Maximum number of scans of one conversation for one page.
const SCANS_MAX: usize = 4;
/// How many conversations are listed at a time. The first listing is small, since a common word matches
/// nearly every conversation.
const FIRST_LISTED_MIN: usize = 32;
const LISTED: usize = 1_000;

/// Asks for the conversations of a listing that match.
#[derive(Debug, Clone)]
pub struct SearchQuery {
    pub list: ListQuery,
    pub search: Search,
    /// What to search instead of each transcript.
    pub selection: Option<Selection>,
    /// The keys of the metadata to search. `None` for all.
    pub metadata_keys: Option<Vec<String>>,
    pub resume: Option<Resume>,
}

/// Where the previous page stopped inside a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resume {
    /// Identifies the conversation, since another one may have taken its position.
    pub conversation: u64,
    /// The events from this one on were scanned.
    pub seq: u64,
    pub found: TermSet,
}

#[derive(Debug, Default)]
pub struct SearchPage {
    pub hits: Vec<(ConversationId, Description, Hit)>,
    /// Where the next page begins: after this position, or at the beginning. `None` if there is no more.
    pub next: Option<(Option<ListPosition>, Option<Resume>)>,
    pub has_skipped_trimmed: bool,
    pub has_skipped_damaged: bool,
}

/// The best match of a conversation.
#[derive(Debug)]
pub enum Hit {
    Event {
        seq: u64,
        is_gap: bool,
        snippet: Snippet,
    },
    /// A match in the metadata value of this key.
    Metadata(String, Snippet),
}

#[derive(Default)]
struct Searched {
    hit: Option<Hit>,
    /// Where to continue, if the scan stopped before it could decide whether the conversation matches.
    resume: Option<Resume>,
    bytes: u64,
    has_skipped_trimmed: bool,
    has_skipped_damaged: bool,
}

impl Shards {
    pub async fn search(&self, query: &SearchQuery) -> Result<SearchPage, ReadError> {
        let deadline = Instant::now() + PAGE_TIME_MAX.min(self.state.request_timeout / 2);
        let page = timeout(self.state.request_timeout, self.search_until(query, deadline)).await;
        page.map_err(|_| Unavailable::SearchLate)?
    }

    /// The first listing and the first scan ignore the deadline, so that every page makes progress.
    async fn search_until(&self, query: &SearchQuery, deadline: Instant) -> Result<SearchPage, ReadError> {
        let terms = Terms::parse(&query.search.text);
        let terms = terms.ok_or_else(|| ReadError::Internal("a search has no terms".into()))?;
        let mut list = ListQuery { limit: query.list.limit.max(FIRST_LISTED_MIN), ..query.list.clone() };
        let mut page = SearchPage::default();
        let mut bytes = 0;
        while bytes < PAGE_BYTES {
            let is_first = bytes == 0;
            let Some(listed) = until(deadline, is_first, self.list(list.clone())).await else { break };
            let ListPage { conversations, next_cursor, order } = listed?;
            list.limit = LISTED;
            bytes += LISTING_BYTES;
            let mut left = conversations.len();
            let search = |(at, (id, description))| {
                self.search_one(query, &terms, deadline, is_first && at == 0, id, description)
            };
            let mut results = stream::iter(conversations).enumerate().map(search).buffered(CONCURRENT);
            while let Some(result) = results.next().await {
                let (id, description, searched) = result?;
                page.has_skipped_trimmed |= searched.has_skipped_trimmed;
                page.has_skipped_damaged |= searched.has_skipped_damaged;
                if searched.resume.is_some() {
                    return Ok(SearchPage { next: Some((list.cursor, searched.resume)), ..page });
                }
                list.cursor = Some(order.position_of(&id, &description));
                page.hits.extend(searched.hit.map(|hit| (id, description, hit)));
                left -= 1;
                bytes += searched.bytes + CONVERSATION_BYTES;
                if page.hits.len() == query.list.limit || bytes >= PAGE_BYTES {
                    let next = (left > 0 || next_cursor.is_some()).then_some((list.cursor, None));
                    return Ok(SearchPage { next, ..page });
                }
            }
            let Some(cursor) = next_cursor else { return Ok(page) };
            list.cursor = Some(cursor);
        }
        Ok(SearchPage { next: Some((list.cursor, None)), ..page })
    }

    async fn search_one(
        &self,
        query: &SearchQuery,
        terms: &Terms,
        deadline: Instant,
        is_first: bool,
        id: ConversationId,
        description: Description,
    ) -> Result<(ConversationId, Description, Searched), ReadError> {
        let conversation =
            xxhash_rust::xxh3::xxh3_64_with_seed(id.as_str().as_bytes(), description.updated_at_ms);
        let resume = query.resume.filter(|resume| resume.conversation == conversation);
        let mut at = resume.unwrap_or(Resume { conversation, seq: u64::MAX, found: 0 });
        let mut searched = Searched::default();
        for scans in 0.. {
            if scans == SCANS_MAX {
                return Ok((id, description, Searched { resume: Some(at), ..searched }));
            }
            let search = Some(Box::new(Search { found: Some(at.found), ..query.search.clone() }));
            let events = EventsQuery {
                cursor: Some(at.seq),
                descending: true,
                selection: query.selection,
                search,
                ..EventsQuery::default()
            };
            let scan = |options| self.events(&id, events.clone(), options);
            let scanning = read_as_listed(&description, scan, |page| page.first_version..=page.version);
            let Some(page) = until(deadline, is_first && scans == 0, scanning).await else {
                return Ok((id, description, Searched { resume: Some(at), ..searched }));
            };
            let Some(EventPage { mut events, has_more, scan: Some(scan), .. }) = page? else {
                return Ok((id, description, Searched::default()));
            };
            searched.bytes += scan.bytes;
            searched.has_skipped_trimmed |= scan.has_skipped_trimmed;
            searched.has_skipped_damaged |= scan.has_skipped_damaged;
            searched.hit = events
                .pop()
                .and_then(|event| {
                    Some(Hit::Event { seq: event.seq, is_gap: event.rewound, snippet: event.hit? })
                })
                .or(searched.hit);
            at = Resume { seq: scan.last_seq.unwrap_or(0), found: scan.found, ..at };
            if !has_more || at.found == terms.all() {
                break;
            }
        }
        let metadata = std::str::from_utf8(&description.metadata).unwrap_or_default();
        searched.bytes += metadata.len() as u64;
        // Skip the values that the listing filters by, such as the user's ID, since every listed conversation
        // has them.
        let is_searched = |key: &str, value: &str| {
            query.metadata_keys.as_ref().is_none_or(|keys| keys.iter().any(|it| it == key))
                && !query.list.metadata.iter().any(|filter| filter.0 == key && filter.1 == value)
        };
        if let Some((key, found)) = terms.in_metadata(metadata, is_searched) {
            at.found |= found.terms;
            searched.hit.get_or_insert(Hit::Metadata(key, found.snippet));
        }
        searched.hit.take_if(|_| at.found != terms.all());
        Ok((id, description, searched))
    }
}

/// Reads a state that is at least as new as the listing. Tries without `min_version` first: that state is
/// nearly always new enough, and waiting for a version would cache the record. `None` if the conversation is
/// gone, even if its ID is in use again.
pub(in crate::shards) async fn read_as_listed<
    Page,
    Read: Future<Output = Result<Option<Page>, ReadError>>,
>(
    listed: &Description,
    read: impl Fn(ReadOptions) -> Read,
    versions: fn(&Page) -> RangeInclusive<u64>,
) -> Result<Option<Page>, ReadError> {
    let local = |min_version| ReadOptions { consistency: Consistency::Local, min_version };
    let mut page = read(local(None)).await?;
    if page.as_ref().is_none_or(|page| *versions(page).end() < listed.version) {
        page = read(local(Some(listed.version))).await?;
    }
    Ok(page.filter(|page| *versions(page).start() == listed.first_version))
}

/// `None` if the deadline comes first, unless the work `is_required`.
async fn until<T>(deadline: Instant, is_required: bool, work: impl Future<Output = T>) -> Option<T> {
    if is_required { Some(work.await) } else { timeout_at(deadline, work).await.ok() }
}
