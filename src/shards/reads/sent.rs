//! Finds the events and summaries that a reply's manifest names.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::events::without_body;
use super::read::none;
use super::window::look;
use crate::conversation::{
    Conversation, ConversationId, EventRange, Fate, Gaps, History, HistoryError, Manifest,
    plan_events_without,
};
use crate::shards::bodies::BodyReader;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{ReadError, ReadOptions, Shards, StoredEvent};

/// Asks for a page of the events that a manifest names. Nodes exchange the types of this file, so new fields
/// need `#[serde(default)]`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SentQuery {
    pub manifest: Manifest,
    /// The page begins after this seq. Only the first page has the messages of summaries.
    pub cursor: u64,
    /// Maximum number of events on the page. With 0, no body is read.
    pub limit: usize,
    pub limit_bytes: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SentPage {
    /// See [`Resolved`](crate::conversation::Resolved). Empty if the manifest describes another log.
    pub ranges: Vec<(u64, u64, Fate)>,
    pub summaries: Vec<SentSummary>,
    /// The events that were sent, as they are now.
    pub events: Vec<StoredEvent>,
    /// The seqs of the `events` that have been removed since they were sent.
    pub removed: Vec<u64>,
    pub has_more: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SentSummary {
    pub from_seq: u64,
    pub to_seq: u64,
    /// Whether it covers a redacted message. Its text is then withheld.
    pub is_redacted: bool,
    /// The body, token count and time of each message.
    pub messages: Vec<(Bytes, u32, u64)>,
}

impl Shards {
    pub async fn sent(
        &self,
        id: &ConversationId,
        query: SentQuery,
        options: ReadOptions,
    ) -> Result<Option<SentPage>, ReadError> {
        match self.ask(id, options, ReadRequest::Sent(query)).await? {
            Some(ReadResponse::Sent(page)) => Ok(Some(page)),
            other => none(other),
        }
    }
}

pub(super) async fn sent(bodies: BodyReader<'_>, query: &SentQuery) -> Result<Option<SentPage>, ReadError> {
    let resolve = |c: &Conversation, id: &ConversationId, history: &dyn History, query: &SentQuery| {
        let Some(resolved) = query.manifest.resolve(c, id, history)? else { return Ok(None) };
        let redactions = resolved.find_redactions(c, id, history)?;
        Ok::<_, HistoryError>(Some((resolved, redactions)))
    };
    let Some(found) = look(bodies.store, bodies.id, query, resolve).await? else { return Ok(None) };
    let Some((resolved, redactions)) = found? else { return Ok(Some(SentPage::default())) };
    let mut page = SentPage { ranges: resolved.ranges, ..SentPage::default() };
    for (summary, is_redacted) in resolved.summaries.iter().zip(redactions) {
        let is_read = !is_redacted && query.cursor == 0 && query.limit > 0;
        let metas = if is_read { &summary.replacement[..] } else { &[] };
        let wanted = Vec::from_iter(metas.iter().map(|meta| (summary.from_seq, meta.location)));
        let read = bodies.clone().read(wanted.into_iter()).await?.into_iter().zip(metas);
        let messages = read.map(|(body, meta)| (body, meta.token_count, meta.inserted_at_ms)).collect();
        let (from_seq, to_seq) = (summary.from_seq, summary.to_seq);
        page.summaries.push(SentSummary { from_seq, to_seq, is_redacted, messages });
    }
    if query.limit == 0 {
        return Ok(Some(page));
    }

    let unsent: Gaps = page
        .ranges
        .iter()
        .filter(|(.., fate)| !matches!(fate, Fate::Sent(_)))
        .map(|(from_seq, to_seq, _)| (*from_seq, *to_seq))
        .collect();
    let SentQuery { cursor, limit, limit_bytes, .. } = *query;
    let to_seq = query.manifest.last_seq();
    let range =
        EventRange { from_seq: cursor.saturating_add(1), to_seq, newest_first: false, limit, limit_bytes };
    let planned = bodies.store.read(bodies.id, |c, context| {
        let metas = plan_events_without(&unsent, c, bodies.id, context, &range)?;
        let relations = c.relations(bodies.id, context)?;
        let tree = c.tree(bodies.id, context)?;
        page.events.extend(metas.iter().map(|meta| without_body(c, relations, meta)));
        page.removed.extend(metas.iter().map(|meta| meta.seq).filter(|seq| tree.is_removed(*seq)));
        Ok::<_, HistoryError>(Vec::from_iter(metas.iter().map(|meta| (meta.seq, meta.location))))
    })?;
    let Some(wanted) = planned.transpose()? else { return Ok(None) };
    page.has_more = wanted.last().is_some_and(|(seq, _)| unsent.at_or_after(seq + 1) <= to_seq);
    let read = bodies.read(wanted.into_iter()).await?;
    page.events.iter_mut().zip(read).for_each(|(event, body)| event.body = body);
    Ok(Some(page))
}
