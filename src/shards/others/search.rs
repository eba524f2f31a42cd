//! Collects the text of the chats of a scope, most recently changed first, until a limit is reached.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::host::SaidQuery;
use super::{Listed, Others};
use crate::conversation::ConversationId;
use crate::formats::others::{Chat, ChatKey, Coverage, Place, Said};
use crate::shards::reads::turns::CONCURRENT;
use crate::shards::routing::placement::{GROUPS, group_of};
use crate::shards::{Consistency, ListOrder, ListPosition, ReadError, Shards, Unavailable};

/// The limits of one search.
const CHATS_MAX: usize = 2_000;
const TEXT_BYTES_MAX: usize = 32 << 20;
const TIME_MAX: Duration = Duration::from_secs(5);
/// How long a listing waits for leaders, and then for any replica of the groups that have none.
const LEADER_WAIT: Duration = Duration::from_secs(2);
const REPLICA_WAIT: Duration = Duration::from_secs(1);
/// How long a search waits for one chat.
const CHAT_WAIT: Duration = Duration::from_secs(2);
/// How many chats are listed at a time.
const LISTED: usize = 1_000;

/// Which messages a search reads. All times are milliseconds since 1970.
#[derive(Clone, Copy, Default)]
pub struct Period {
    /// Only messages that were written at this time or later.
    pub after: Option<i64>,
    pub before: Option<i64>,
    /// Only chats that last changed at this time or earlier.
    pub older: Option<u64>,
}

impl Period {
    fn contains(self, said: &Said) -> bool {
        self.after.is_none_or(|after| said.written_at_ms >= after)
            && self.before.is_none_or(|before| said.written_at_ms < before)
    }

    /// Whether the period begins after `updated_at_ms`. A chat that last changed then has no message in the
    /// period.
    fn follows(self, updated_at_ms: u64) -> bool {
        self.after.is_some_and(|after| (updated_at_ms as i64) < after)
    }
}

/// What a search has read.
#[derive(Default)]
pub struct Scanned {
    pub chats: Vec<Chat>,
    /// One for each of `chats`.
    pub ids: Vec<ConversationId>,
    pub coverage: Coverage,
    /// After [`Shards::read_other`]: the event that follows the chat's messages.
    pub unread_seq: Option<u64>,
}

impl Scanned {
    fn add(&mut self, (id, description): Listed, messages: Vec<Said>) {
        self.chats.push(Chat { key: ChatKey::new(description.created_at_ms, group_of(&id)), messages });
        self.ids.push(id);
    }
}

impl Shards {
    /// Reads the chats of a scope, and calls `write` in a scanning thread to turn them into a result.
    pub async fn search_others<T: Send + 'static>(
        &self,
        others: &Others,
        period: Period,
        write: impl FnOnce(Scanned) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let _turns = self.turn_to_search(others).await?;
        let mut scanned = self.scan_others(others, period).await?;
        if let Some(older) = period.older.filter(|older| scanned.coverage.older_ms >= Some(*older)) {
            // More chats last changed in this millisecond than one search can read, as after an import. Skip
            // the rest, so that the next search makes progress.
            scanned.coverage = Coverage { older_ms: older.checked_sub(1), is_partial: true };
        }
        self.in_scanning_thread(move || Ok(write(scanned))).await
    }

    /// Reads one of the `others` from the place `at` on, and calls `write` in a scanning thread to turn it
    /// into a result.
    pub async fn read_other<T: Send + 'static>(
        &self,
        others: &Others,
        at: Place,
        write: impl FnOnce(Scanned) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let _turns = self.turn_to_search(others).await?;
        let mut scanned = Scanned::default();
        let reading = async {
            let mut last = None;
            while let Some(listed) = self.next_with_key(others, at.chat, last).await? {
                let query = SaidQuery::Messages { from_seq: Some(at.seq), to_seq: listed.1.last_seq };
                let page = self.said(&listed, query).await?;
                let has_place = page.messages.first().is_some_and(|said| at.is_in(said));
                last = Some(listed.0.clone());
                // If an edit has moved the message, the first chat with the key is the best guess.
                if has_place || scanned.chats.is_empty() {
                    let coverage = Coverage { is_partial: page.has_skipped, older_ms: None };
                    scanned = Scanned { coverage, unread_seq: page.unread_seq, ..Scanned::default() };
                    scanned.add(listed, page.messages);
                }
                if has_place {
                    break;
                }
            }
            Ok::<(), ReadError>(())
        };
        let is_read = matches!(timeout(CHAT_WAIT, reading).await, Ok(Ok(())));
        scanned.coverage.is_partial |= !is_read;
        self.in_scanning_thread(move || Ok(write(scanned))).await
    }

    /// Waits for permission to search. One scope gets only some of the node's concurrent searches, however
    /// many it requests.
    async fn turn_to_search(
        &self,
        others: &Others,
    ) -> Result<(OwnedSemaphorePermit, SemaphorePermit<'_>), ReadError> {
        let turns = async {
            let own = self.state.scan_turns.of_searcher(others.searcher).await;
            (own, self.state.others.searches.acquire().await.expect("it is never closed"))
        };
        Ok(timeout(TIME_MAX, turns).await.map_err(|_| Unavailable::SearchLate)?)
    }

    async fn scan_others(&self, others: &Others, period: Period) -> Result<Scanned, ReadError> {
        let mut scanned = Scanned::default();
        let deadline = Instant::now() + TIME_MAX;
        let mut query = others.listing(ListOrder::Updated, LISTED);
        // The list is newest first, so begin one millisecond after `older`. Any ID will do: it only positions
        // the cursor among the chats of that millisecond.
        query.cursor = period.older.map(|ms| ListPosition::new(ms.saturating_add(1), others.calling.clone()));
        let mut groups = Vec::from_iter(0..GROUPS);
        let mut bytes = 0;
        loop {
            let (mut page, mut missed) = self.list_within(LEADER_WAIT, groups.clone(), &query).await?;
            scanned.coverage.is_partial |= !missed.is_empty();
            // The first page has made the hosts catch up as far as they can, so later pages need no leader.
            query.consistency = Consistency::Local;
            if !missed.is_empty() {
                (page, missed) = self.list_within(REPLICA_WAIT, groups.clone(), &query).await?;
                groups.retain(|group| !missed.contains(group));
            }
            let chats = page.conversations.into_iter().filter(|listed| others.include(listed));
            let chats = Vec::from_iter(chats.filter(|(_, it)| !period.follows(it.updated_at_ms)));
            let read = async |listed: Listed| {
                let query = SaidQuery::Messages { from_seq: None, to_seq: listed.1.last_seq };
                let page = timeout(CHAT_WAIT, self.said(&listed, query)).await;
                (listed, page)
            };
            let mut results = stream::iter(chats).map(read).buffered(CONCURRENT);
            while let Some((listed, page)) = results.next().await {
                if scanned.chats.len() == CHATS_MAX || bytes >= TEXT_BYTES_MAX || Instant::now() >= deadline {
                    scanned.coverage.older_ms = Some(listed.1.updated_at_ms);
                    return Ok(scanned);
                }
                let Ok(Ok(mut page)) = page else {
                    scanned.coverage.is_partial = true;
                    continue;
                };
                scanned.coverage.is_partial |= page.has_skipped || page.unread_seq.is_some();
                page.messages.retain(|said| period.contains(said));
                bytes += page.messages.iter().map(|said| said.text.len()).sum::<usize>();
                scanned.add(listed, page.messages);
            }
            query.cursor = page.next_cursor.filter(|next| !period.follows(next.time_ms()));
            if query.cursor.is_none() || Instant::now() >= deadline {
                scanned.coverage.older_ms = query.cursor.map(|next| next.time_ms());
                return Ok(scanned);
            }
        }
    }
}
