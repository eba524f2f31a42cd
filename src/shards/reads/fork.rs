//! Serves a fork from its source: the fork's initial state, and the bodies that it has not received yet.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::conversation::{Due, Fork, ForkSource, HistoryError, SourceRef};
use crate::shards::bodies::BodyReader;
use crate::shards::bodies::source::Sources;
use crate::shards::history::restore_pieces::new_message;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{ReadError, ReadOptions, Shards, StoredMessage, Unavailable};

/// Returns the initial state of a fork with the first `at_seq` events. Fails if that state exceeds
/// `bytes_max`.
pub(super) async fn fork(
    bodies: BodyReader<'_>,
    at_seq: u64,
    bytes_max: u64,
) -> Result<Option<Box<Fork>>, ReadError> {
    let id = bodies.id;
    let planned = bodies.store.read(id, |c, history| c.plan_fork(id, history, at_seq))?;
    let Some(planned) = planned else { return Ok(None) };
    let plan = planned?;
    let summaries = plan.summaries();
    if plan.required_bytes() > bytes_max {
        return Err(ReadError::WindowTooLarge { bytes_max });
    }
    let of_calls = plan.calls().iter().map(|(seq, meta)| (*seq, meta.location));
    let wanted: Vec<_> = summaries.iter().copied().chain(of_calls).collect();
    let mut bodies = bodies.read(wanted.iter().copied()).await?;
    let of_calls = bodies.split_off(summaries.len());
    let calls = plan.calls().iter().zip(of_calls);
    let calls = calls.map(|((_, meta), body)| new_message(StoredMessage::new(meta, body)));
    let calls = calls.collect::<Result<Vec<_>, _>>().map_err(ReadError::Internal)?;
    let mut fork = Box::new(plan.finish(bodies, &calls));
    // Records of messages with very many parts are large, too.
    let is_too_large = |fork: &Fork| fork.has_too_many_rewinds() || fork.encode().len() as u64 > bytes_max;
    if !fork.superseded.is_empty() && is_too_large(&fork) {
        fork.drop_superseded();
    }
    if fork.has_lineage() && is_too_large(&fork) {
        fork.drop_versions();
    }
    if is_too_large(&fork) { Err(ReadError::WindowTooLarge { bytes_max }) } else { Ok(Some(fork)) }
}

/// Returns the bodies of events, for a fork that lacks them. There are none if this replica does not have all
/// of these events yet.
pub(in crate::shards) async fn bodies_from_source(
    bodies: BodyReader<'_>,
    seqs: &[u64],
) -> Result<Option<Vec<Bytes>>, ReadError> {
    let id = bodies.id;
    let planned = bodies.store.read_also_hidden(id, |c, history| {
        let are_there = seqs.iter().all(|seq| (1..=c.last_seq()).contains(seq));
        let seqs = if are_there { seqs } else { &[] };
        let metas = c.messages(id, history, seqs.iter().copied())?;
        Ok::<_, HistoryError>(metas.into_iter().map(|meta| meta.location).collect::<Vec<_>>())
    })?;
    let Some(locations) = planned.transpose()? else { return Ok(None) };
    bodies.read(seqs.iter().copied().zip(locations)).await.map(Some)
}

impl Sources for Shards {
    fn bodies<'a>(
        &'a self,
        source: &'a ForkSource,
        seqs: Vec<u64>,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, ReadError>> {
        Box::pin(async move {
            let id = match source.reference {
                SourceRef::Id { ref id, .. } => Some(id.clone()),
                SourceRef::Pin { group, pin, .. } => self.by_lookup_key(group, Due::Source { pin }).await?,
            };
            // If the pin is gone, the fork has been copied completely, and this replica is about to apply
            // that.
            let id = id.ok_or(Unavailable::BeingCopied)?;
            match self.ask(&id, ReadOptions::default(), ReadRequest::Bodies(seqs)).await? {
                Some(ReadResponse::Bodies(bodies)) => Ok(bodies),
                _ => Err(Unavailable::BeingCopied.into()),
            }
        })
    }
}
