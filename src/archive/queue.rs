//! The column `queue` of a conversation: the messages that waited when its row was written. Pure.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::conversation::{EventId, PartKind, Queued};
use crate::shards::{StoredMessage, new_message};

/// One queued message. Like events, it is archived without its idempotency key.
#[derive(Serialize, Deserialize)]
struct Entry {
    queued: u64,
    queued_at_ms: u64,
    message: Box<RawValue>,
    token_count: u32,
    /// `None` for a single text part.
    part_tokens: Option<Vec<(u32, u32)>>,
    /// The digests of its ID and its content.
    event_id: Option<(u64, u64)>,
}

/// Encodes a queue for its column. `None` for an empty queue.
pub(super) fn to_json(queue: &[Queued]) -> serde_json::Result<Option<String>> {
    let entry = |Queued { number, queued_at_ms, event_id, message, .. }: &Queued| {
        let is_text = matches!(&message.parts[..], [only] if only.kind == PartKind::TEXT);
        let part_tokens = message.parts.iter().map(|part| (part.tokens, part.marker_tokens));
        Ok(Entry {
            queued: *number,
            queued_at_ms: *queued_at_ms,
            message: serde_json::from_slice(&[b"{", &message.body[..], b"}"].concat())?,
            token_count: message.token_count,
            part_tokens: (!is_text).then(|| part_tokens.collect()),
            event_id: event_id.map(|own| (own.id, own.content)),
        })
    };
    let entries = queue.iter().map(entry).collect::<serde_json::Result<Vec<Entry>>>()?;
    (!entries.is_empty()).then(|| serde_json::to_string(&entries)).transpose()
}

pub(super) fn from_json(json: &str) -> Result<Vec<Queued>, String> {
    let queued = |Entry { queued, queued_at_ms, message, token_count, part_tokens, event_id }| {
        let body = message.get().strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        let body = body.ok_or("a message is no object")?.to_owned().into();
        Ok(Queued {
            number: queued,
            queued_at_ms,
            request: None,
            event_id: event_id.map(|(id, content)| EventId { id, content }),
            message: new_message(StoredMessage {
                body,
                token_count,
                inserted_at_ms: queued_at_ms,
                part_tokens,
            })?,
        })
    };
    let entries: Vec<Entry> = serde_json::from_str(json).map_err(|error| error.to_string())?;
    entries.into_iter().map(queued).collect()
}
