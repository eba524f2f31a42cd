//! The changes to a log other than appends, for clients that copy it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::read::none;
use crate::conversation::{ConversationId, HistoryError, LogEdit};
use crate::shards::bodies::BodyReader;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{ReadError, ReadOptions, Shards};

/// A conversation's edits: see [`Conversation::edits`](crate::conversation::Conversation::edits). Nodes
/// exchange this type, so new fields need `#[serde(default)]`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Edits {
    pub version: u64,
    /// Whether any message was appended or queued with an id of its own.
    pub has_ids: bool,
    pub edits: Vec<LogEdit>,
    /// The messages of the summaries in force, in order.
    pub messages: Vec<SummaryMessage>,
    /// The current [patches](crate::conversation::Patches) of the events up to `last_seq`, which is the last
    /// event at `version`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub patches: Vec<(u64, Bytes)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_seq: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SummaryMessage {
    /// The version that made its summary.
    pub version: u64,
    /// A JSON object without its braces.
    pub body: Bytes,
    pub token_count: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub part_tokens: Vec<(u32, u32)>,
}

impl Shards {
    /// Returns the edits up to a version, or all of them.
    pub async fn edits(
        &self,
        id: &ConversationId,
        at_version: Option<u64>,
        options: ReadOptions,
    ) -> Result<Option<Edits>, ReadError> {
        match self.ask(id, options, ReadRequest::Edits { at_version }).await? {
            Some(ReadResponse::Edits(edits)) => Ok(Some(edits)),
            other => none(other),
        }
    }
}

pub(super) async fn edits(
    bodies: BodyReader<'_>,
    at_version: Option<u64>,
) -> Result<Option<Edits>, ReadError> {
    let planned = bodies.store.read(bodies.id, |c, history| {
        let version = at_version.unwrap_or(c.version());
        let is_patched = !c.patches().is_empty();
        let transcript = is_patched.then(|| c.transcript_at(bodies.id, history, version)).transpose()?;
        let last_seq = transcript.map(|transcript| transcript.last_seq);
        Ok::<_, HistoryError>((
            (last_seq, c.patches().upto(last_seq.unwrap_or(0)).collect()),
            c.edits(bodies.id, history, version)?,
            version,
            c.version(),
            c.events_with_id() > 0 || c.queued().iter().any(|(queued, _)| queued.event_id.is_some()),
        ))
    })?;
    let Some(((last_seq, patches), (edits, summaries), version, current, has_ids)) = planned.transpose()?
    else {
        return Ok(None);
    };
    if version > current {
        return Err(ReadError::VersionInFuture { requested: version, current });
    }
    let metas = || {
        summaries.iter().flat_map(|(version, summary)| {
            summary.replacement.iter().map(move |meta| (*version, summary.from_seq, meta))
        })
    };
    let wanted: Vec<_> = metas().map(|(_, seq, meta)| (seq, meta.location)).collect();
    let bodies = bodies.read(wanted.into_iter()).await?;
    let messages = metas().zip(bodies).map(|((version, _, meta), body)| SummaryMessage {
        version,
        body,
        token_count: meta.token_count,
        part_tokens: meta.parts.token_counts().unwrap_or_default(),
    });
    Ok(Some(Edits { version, has_ids, edits, messages: messages.collect(), patches, last_seq }))
}
