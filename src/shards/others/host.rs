//! Extracts the text of one chat's messages on a node that hosts the chat, so that files and tool results are
//! never sent between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Listed;
use crate::conversation::{
    ApplyContext, Conversation, ConversationId, EventRange, EventRef, Gaps, HistoryError, Transcript,
    plan_events_without,
};
use crate::formats::others::{Hit, Quote, Said};
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::{BodyReader, next_batch};
use crate::shards::reads::read::none;
use crate::shards::reads::scan::Bodies;
use crate::shards::reads::search::read_as_listed;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{ReadError, Shards, Unavailable};
use crate::store::GroupStore;

/// Maximum number of events of one scan, and about the most bytes of their bodies and of their text.
const EVENTS_MAX: usize = 16_384;
const BODY_BYTES_MAX: u64 = 32 << 20;
const TEXT_BYTES_MAX: usize = 8 << 20;
/// Maximum number of bytes of text in a scan that reads forward from a seq. Such a scan only has to fill one
/// page.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// What to read of a chat. Nodes exchange the types of this file, so new fields need `#[serde(default)]`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::shards) enum SaidQuery {
    /// The messages of the transcript: the newest ones, or those from a seq on.
    Messages {
        from_seq: Option<u64>,
        to_seq: u64,
    },
    Quotes(Vec<Hit>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::shards) struct SaidPage {
    version: u64,
    first_version: u64,
    /// The oldest first.
    pub(super) messages: Vec<Said>,
    /// The first event that was not read because a limit was reached.
    pub(super) unread_seq: Option<u64>,
    /// Whether messages were skipped because they are trimmed or damaged.
    pub(super) has_skipped: bool,
    /// For each hit that is still in the transcript, the seq that its message has now, and its text.
    pub(super) quotes: Vec<Option<(u64, Quote)>>,
}

impl SaidPage {
    fn of(c: &Conversation) -> SaidPage {
        SaidPage { version: c.version(), first_version: c.first_version(), ..SaidPage::default() }
    }
}

impl Shards {
    /// Reads the text of a listed chat on a node that hosts it. The page is empty if the chat is gone.
    pub(super) async fn said(&self, (id, listed): &Listed, query: SaidQuery) -> Result<SaidPage, ReadError> {
        let ask = |options| {
            let request = ReadRequest::Said(query.clone());
            async move {
                match self.ask(id, options, request).await? {
                    Some(ReadResponse::Said(page)) => Ok(Some(page)),
                    other => none(other),
                }
            }
        };
        let versions = |page: &SaidPage| page.first_version..=page.version;
        Ok(read_as_listed(listed, ask, versions).await?.unwrap_or_default())
    }

    pub(in crate::shards) async fn serve_said(
        &self,
        bodies: BodyReader<'_>,
        query: &SaidQuery,
    ) -> Result<Option<SaidPage>, ReadError> {
        match *query {
            SaidQuery::Quotes(ref hits) => quotes(bodies, hits).await,
            SaidQuery::Messages { from_seq, to_seq } => {
                let (store, id) = (bodies.store.clone(), bodies.id.clone());
                self.in_scanning_thread(move || scan(&store, &id, from_seq, to_seq)).await
            }
        }
    }
}

/// Reads the text of a range of messages. Like every [scan](crate::shards::reads::scan), this puts nothing
/// into the caches.
fn scan(
    store: &Arc<GroupStore>,
    id: &ConversationId,
    from_seq: Option<u64>,
    to_seq: u64,
) -> Result<Option<SaidPage>, ReadError> {
    let newest_first = from_seq.is_none();
    let from_seq = from_seq.unwrap_or(1);
    let range = EventRange { from_seq, to_seq, newest_first, limit: EVENTS_MAX, limit_bytes: BODY_BYTES_MAX };
    let reading = store.reading();
    let planned = store.peek(id, |c, context| {
        if c.copied_from().is_some() {
            return Err(ReadError::from(Unavailable::BeingCopied));
        }
        let skipped = c.transcript_at(id, context, c.version())?.skipped.into_owned();
        let events = plan_events_without(&skipped, c, id, context, &range)?;
        Ok((SaidPage::of(c), skipped, events))
    })?;
    let Some((mut page, skipped, events)) = planned.transpose()? else { return Ok(None) };
    let locations = Vec::from_iter(events.iter().map(|event| event.location));
    let mut bodies = Bodies::of_all(store, &reading, id, &locations);
    let mut room = if newest_first { TEXT_BYTES_MAX } else { PAGE_BYTES_MAX };
    for EventRef { seq, inserted_at_ms, .. } in events {
        let body = bodies.next()?.flatten().unwrap_or_default();
        page.has_skipped |= body.is_empty();
        let said = read(seq, &body, inserted_at_ms);
        room = room.saturating_sub(said.as_ref().map_or(0, |said| said.text.len()));
        page.messages.extend(said);
        let next = if newest_first { skipped.at_or_before(seq - 1) } else { skipped.at_or_after(seq + 1) };
        page.unread_seq = Some(next).filter(|next| (from_seq..=to_seq).contains(next));
        if room == 0 {
            break;
        }
    }
    if newest_first {
        page.messages.reverse();
    }
    Ok(Some(page))
}

/// Reads the current text of each hit. Every model call reads these bodies again, so they are cached like
/// those of a window.
async fn quotes(bodies: BodyReader<'_>, hits: &[Hit]) -> Result<Option<SaidPage>, ReadError> {
    let planned = bodies.store.read(bodies.id, |c, context| {
        let transcript = c.transcript_at(bodies.id, context, c.version())?;
        let found = hits.iter().map(|hit| Ok((hit.seq, find(c, bodies.id, context, &transcript, hit.seq)?)));
        Ok::<_, HistoryError>((SaidPage::of(c), found.collect::<Result<BTreeMap<_, _>, HistoryError>>()?))
    })?;
    let Some((mut page, found)) = planned.transpose()? else { return Ok(None) };
    let found = Vec::from_iter(found.into_iter().filter_map(|(seq, event)| Some((seq, event?))));
    page.quotes = vec![None; hits.len()];
    let mut unread = &found[..];
    while !unread.is_empty() {
        let batch = next_batch(&mut unread, |(_, event)| event.location).to_vec();
        let wanted = Vec::from_iter(batch.iter().map(|(_, event)| (event.seq, event.location)));
        let read_bodies = bodies.clone().read(wanted.into_iter()).await?;
        let extract = move || {
            let said = batch.into_iter().zip(read_bodies).filter_map(|((seq, event), body)| {
                Some((seq, read(event.seq, &body, event.inserted_at_ms)?))
            });
            Ok::<_, ReadError>(BTreeMap::from_iter(said))
        };
        let said = run_blocking(extract).await?;
        for (quote, hit) in page.quotes.iter_mut().zip(hits) {
            if let Some(said) = said.get(&hit.seq) {
                *quote = said.quote(hit).map(|quote| (said.seq, quote));
            }
        }
    }
    Ok(Some(page))
}

/// Finds the event `seq` or its copy in the transcript, and returns it with the time of `seq` itself. An edit
/// of an earlier message copies the message to a new seq, which must not change its excerpts.
fn find(
    c: &Conversation,
    id: &ConversationId,
    context: &dyn ApplyContext,
    transcript: &Transcript<'_>,
    seq: u64,
) -> Result<Option<EventRef>, HistoryError> {
    let event = |seq| {
        let only = EventRange { from_seq: seq, to_seq: seq, newest_first: false, limit: 1, limit_bytes: 0 };
        Ok::<_, HistoryError>(plan_events_without(&Gaps::NONE, c, id, context, &only)?.pop())
    };
    let Some(found) = event(seq)? else { return Ok(None) };
    if transcript.contains(seq) {
        return Ok(Some(found));
    }
    let Some(copy) = c.relations(id, context)?.instance_in(seq, transcript) else { return Ok(None) };
    Ok(event(copy)?.map(|copy| EventRef { inserted_at_ms: found.inserted_at_ms, ..copy }))
}

fn read(seq: u64, body: &[u8], inserted_at_ms: u64) -> Option<Said> {
    Said::read(seq, simdutf8::basic::from_utf8(body).ok()?, inserted_at_ms)
}
