//! Reads the entries of a graph's checkpoints.

use super::read::none;
use crate::conversation::{CheckpointsPage, CheckpointsQuery, ConversationId};
use crate::shards::bodies::BodyReader;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{ReadError, ReadOptions, Shards};

/// About how many bytes a page has, unless its first entry has more.
const PAGE_BYTES: u64 = 4 << 20;

impl Shards {
    /// Returns a page of the entries. The read is linearizable: a graph must resume from its last step.
    pub async fn checkpoints(
        &self,
        id: &ConversationId,
        query: CheckpointsQuery,
    ) -> Result<Option<CheckpointsPage>, ReadError> {
        match self.ask(id, ReadOptions::default(), ReadRequest::Checkpoints(query)).await? {
            Some(ReadResponse::Checkpoints(page)) => Ok(Some(page)),
            other => none(other),
        }
    }
}

pub(super) async fn checkpoints(
    bodies: BodyReader<'_>,
    query: &CheckpointsQuery,
) -> Result<Option<CheckpointsPage>, ReadError> {
    let planned = bodies.store.read(bodies.id, |c, _| c.plan_checkpoints(query, false, PAGE_BYTES))?;
    let Some(CheckpointsPage { is_reset, entries, cursor, has_more }) = planned else { return Ok(None) };
    let locations: Vec<_> = entries.iter().filter_map(|entry| entry.data).collect();
    let mut data = bodies.read_local(locations.into_iter()).await?.into_iter();
    let entries = entries.iter().map(|entry| entry.with_data(entry.data.and_then(|_| data.next())));
    Ok(Some(CheckpointsPage { is_reset, entries: entries.collect(), cursor, has_more }))
}
