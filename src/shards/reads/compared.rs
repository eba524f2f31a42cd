//! Reads the events that a sync compares a caller's history with.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::read::none;
use crate::conversation::{BaseStart, Compared, ConversationId, EventRef, HistoryError};
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::BodyReader;
use crate::shards::types::backup::is_zero;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{ReadError, ReadOptions, Shards};

/// Maximum number of events of one comparison.
pub const COMPARED_MAX: usize = 100_000;
/// About what an event takes in a response between nodes, besides its body.
const EVENT_BYTES: u64 = 64;
/// Maximum number of events and bytes of other branches that are compared. Older messages of those branches
/// count as new.
const BRANCH_EVENTS: usize = 10_000;
const BRANCH_BYTES: u64 = 4 << 20;

/// See [`Conversation::compared_events`](crate::conversation::Conversation::compared_events). Nodes exchange
/// this and [`ComparedLog`], so new fields need `#[serde(default)]`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ComparedQuery {
    /// By default, the current version.
    pub base_version: Option<u64>,
    /// The caller has sent only what follows the base.
    pub is_partial: bool,
    /// The digest of the ID of the caller's first message. Events before that message are not needed.
    pub first_id: Option<u64>,
    /// Also read other branches, which come first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_branches: bool,
    /// List an edit in the place of the message that the base had.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub maps_edits: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ComparedLog {
    pub version: u64,
    /// False if the base version is from an erased conversation.
    pub has_base: bool,
    /// Whether messages are queued while no reply is open. A new user message would then be appended after
    /// the queued ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_queued: bool,
    /// See [`ClosedCalls::upto_seq`](crate::conversation::ClosedCalls::upto_seq).
    #[serde(default, skip_serializing_if = "is_zero")]
    pub closed_upto: u64,
    /// Each message is a JSON object without its braces.
    pub events: Vec<Compared<Bytes>>,
}

impl Shards {
    /// Fails with [`ReadError::WindowTooLarge`] if there is too much to compare.
    pub async fn compared(
        &self,
        id: &ConversationId,
        query: ComparedQuery,
    ) -> Result<Option<ComparedLog>, ReadError> {
        match self.ask(id, ReadOptions::default(), ReadRequest::Compared(query)).await? {
            Some(ReadResponse::Compared(log)) => Ok(Some(log)),
            other => none(other),
        }
    }
}

pub(super) async fn compared(
    bodies: BodyReader<'_>,
    query: ComparedQuery,
    bytes_max: u64,
) -> Result<Option<ComparedLog>, ReadError> {
    let found = match query.first_id.filter(|_| !query.is_partial) {
        Some(event_id) => {
            let store = bodies.store.clone();
            let id = bodies.id.clone();
            run_blocking(move || store.find_event(&id, event_id)).await?
        }
        None => None,
    };
    let planned = bodies.store.read(bodies.id, |c, history| {
        // The conversation may have been erased and created again since the lookup.
        let found = found.as_ref().filter(|(_, version)| c.has_version(*version));
        let first = BaseStart::OneOf(found.map_or(&[], |(seqs, _)| seqs));
        let start = if query.is_partial { BaseStart::End } else { first };
        let base = query.base_version.unwrap_or(c.version());
        let events = c.compared_events(bodies.id, history, base, start, query.maps_edits, COMPARED_MAX)?;
        let bytes = |events: &[Compared<EventRef>]| -> u64 {
            events.iter().map(|event| u64::from(event.message.location.len) + EVENT_BYTES).sum()
        };
        let mut events = events.filter(|events| bytes(events) <= bytes_max);
        if let Some(events) = events.as_mut()
            && query.with_branches
        {
            let limit = (BRANCH_EVENTS, BRANCH_BYTES.min((bytes_max - bytes(events)) / 2));
            let others = c.other_branches(bodies.id, history, base, events, limit)?;
            events.splice(0..0, others);
        }
        let closed_upto = c.closed_calls(bodies.id, history, c.version())?.upto_seq;
        let log = ComparedLog {
            version: c.version(),
            has_base: c.has_version(base),
            has_queued: !c.queued().is_empty() && c.open_replies() == 0,
            closed_upto,
            events: Vec::new(),
        };
        Ok::<_, HistoryError>((events, log))
    })?;
    let Some((events, log)) = planned.transpose()? else { return Ok(None) };
    let events = events.ok_or(ReadError::WindowTooLarge { bytes_max })?;
    let wanted: Vec<_> = events.iter().map(|event| (event.seq, event.message.location)).collect();
    let messages = bodies.read(wanted.into_iter()).await?;
    let events = events.iter().zip(messages).map(|(event, message)| event.with(message)).collect();
    Ok(Some(ComparedLog { events, ..log }))
}
