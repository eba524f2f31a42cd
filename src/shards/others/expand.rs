//! Expands references to other chats: looks up the current text of each hit.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::host::SaidQuery;
use super::{Listed, Others};
use crate::conversation::ConversationId;
use crate::formats::others::{ChatKey, Hit, Quote, Source};
use crate::shards::{ListOrder, ListPosition, ReadError, Shards, Unavailable};

/// How long an expansion waits for a group. This is longer than an election takes.
const WAIT: Duration = Duration::from_secs(3);
/// The shorter wait for a group that timed out within [`RECENTLY`]. An agent may call its model a hundred
/// times in one turn, and each call would wait.
const SHORT_WAIT: Duration = Duration::from_millis(200);
const RECENTLY: Duration = Duration::from_secs(30);

/// The result of looking up a hit.
#[derive(Clone)]
pub struct Expanded {
    pub source: Source,
    /// If it was found: its chat, and the seq that its message has now.
    pub place: Option<(ConversationId, u64)>,
}

impl Expanded {
    pub const GONE: Expanded = Expanded { source: Source::Gone, place: None };
    pub const UNREACHABLE: Expanded = Expanded { source: Source::Unreachable, place: None };

    fn found(id: &ConversationId, (seq, quote): (u64, Quote)) -> Expanded {
        Expanded { source: Source::Found(quote), place: Some((id.clone(), seq)) }
    }
}

impl Shards {
    /// Looks for each of these hits among the `others`. All groups are read at the same time, so one that is
    /// down delays no other.
    pub async fn expand(&self, others: &Others, hits: Vec<Hit>) -> HashMap<Hit, Expanded> {
        let mut by_group: HashMap<u16, HashMap<ChatKey, Vec<Hit>>> = HashMap::new();
        for hit in hits {
            by_group.entry(hit.chat.group()).or_default().entry(hit.chat).or_default().push(hit);
        }
        let groups = by_group.into_iter().map(|(group, chats)| self.expand_group(others, group, chats));
        join_all(groups).await.into_iter().flatten().collect()
    }

    async fn expand_group(
        &self,
        others: &Others,
        group: u16,
        chats: HashMap<ChatKey, Vec<Hit>>,
    ) -> Vec<(Hit, Expanded)> {
        let missed_groups = &self.state.others.missed_groups;
        let was_missed = missed_groups.lock().get(&group).is_some_and(|at| at.elapsed() < RECENTLY);
        let deadline = Instant::now() + if was_missed { SHORT_WAIT } else { WAIT };
        let mut all = Vec::new();
        for (key, hits) in chats {
            let expanded = timeout_at(deadline, self.expand_chat(others, key, &hits)).await;
            if expanded.is_ok() {
                missed_groups.lock().remove(&group);
            } else if !was_missed {
                // A short wait proves nothing, since the group may only be busy.
                missed_groups.lock().insert(group, Instant::now());
            }
            let expanded = expanded.ok().and_then(Result::ok);
            let expanded = expanded.unwrap_or_else(|| vec![Expanded::UNREACHABLE; hits.len()]);
            all.extend(hits.into_iter().zip(expanded));
        }
        all
    }

    /// Looks for the hits in every chat with this key. Several chats may share a key, above all imported
    /// ones, and a hit's check identifies the right chat.
    async fn expand_chat(
        &self,
        others: &Others,
        key: ChatKey,
        hits: &[Hit],
    ) -> Result<Vec<Expanded>, ReadError> {
        let mut expanded = vec![Expanded::GONE; hits.len()];
        let mut last = None;
        while expanded.iter().any(|it| it.place.is_none())
            && let Some(listed) = self.next_with_key(others, key, last).await?
        {
            let page = self.said(&listed, SaidQuery::Quotes(hits.to_vec())).await?;
            for (expanded, quote) in expanded.iter_mut().zip(page.quotes) {
                if let (None, Some(quote)) = (&expanded.place, quote) {
                    *expanded = Expanded::found(&listed.0, quote);
                }
            }
            last = Some(listed.0);
        }
        Ok(expanded)
    }

    /// Returns the first of the `others` with this key, or the next one that follows the chat `after`. The
    /// read is linearizable.
    pub(super) async fn next_with_key(
        &self,
        others: &Others,
        key: ChatKey,
        after: Option<ConversationId>,
    ) -> Result<Option<Listed>, ReadError> {
        let created_at_ms = key.created_at_ms();
        let mut query = others.listing(ListOrder::Created, 1);
        query.cursor = Some(match after {
            Some(id) => ListPosition::new(created_at_ms, id),
            // The list is newest first, so begin one millisecond after the key's time. Any ID will do: it
            // only positions the cursor among the chats of that millisecond.
            None => ListPosition::new(created_at_ms + 1, others.calling.clone()),
        });
        while query.cursor.as_ref().is_some_and(|at| at.time_ms() >= created_at_ms) {
            let (mut page, missed) = self.list_within(2 * WAIT, vec![key.group()], &query).await?;
            if !missed.is_empty() {
                return Err(Unavailable::NoHost.into());
            }
            let listed = page.conversations.pop().filter(|(_, it)| it.created_at_ms == created_at_ms);
            if listed.as_ref().is_some_and(|listed| others.include(listed)) {
                return Ok(listed);
            }
            query.cursor = page.next_cursor;
        }
        Ok(None)
    }
}
