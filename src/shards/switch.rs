//! Prepares the command that makes another branch the transcript.

use super::{EventsQuery, ReadError, ReadOptions, Selection, Shards};
use crate::conversation::{ConversationId, FromBodies, Switch, ToolRef, inspect_part};
use crate::formats::stored::Stored;

/// How much of the branch's end is read for the IDs of its tool calls. A result still finds an older call
/// that is open, as one without an ID.
const NEWEST_EVENTS: usize = 128;
/// How much is read if the branch was trimmed. Older copies stay in the archive, as other old messages do.
const TRIMMED_EVENTS: usize = 1_000;

impl Shards {
    /// `None` if the conversation does not exist.
    pub async fn plan_switch(&self, id: &ConversationId, to_seq: u64) -> Result<Option<Switch>, ReadError> {
        let newest = |limit| {
            let query = EventsQuery {
                selection: Some(Selection::Branch(to_seq)),
                with_versions: true,
                descending: true,
                limit,
                limit_bytes: FromBodies::BYTES_MAX.min(self.command_bytes_max() / 4) as u64,
                ..EventsQuery::default()
            };
            self.events(id, query, ReadOptions::default())
        };
        let Some(mut page) = newest(NEWEST_EVENTS).await? else { return Ok(None) };
        if page.has_more && page.events.iter().any(|event| event.is_trimmed && event.rewound) {
            page = newest(TRIMMED_EVENTS).await?.unwrap_or(page);
        }
        let (knows_saves, mut from_bodies) = (self.knows_copies()?, FromBodies::default());
        for event in page.events {
            let original = event.copy_of.unwrap_or(event.seq);
            let stored = std::str::from_utf8(&event.body).ok().and_then(Stored::read);
            let parts = stored.into_iter().flat_map(|stored| stored.parts);
            from_bodies.add_calls(
                original,
                parts.map(|part| inspect_part(part).map_or(ToolRef::None, |facts| facts.tool)),
            );
            if knows_saves && event.is_trimmed && event.rewound {
                from_bodies.add_trimmed(original, event.body, page.version);
            }
        }
        Ok(Some(Switch { to_seq, from_bodies, knows_saves }))
    }
}
