//! Prepares the command that makes another branch the transcript.

use super::{EventsQuery, ReadError, ReadOptions, Selection, Shards};
use crate::conversation::{ConversationId, Switch, ToolRef, inspect_part};
use crate::formats::stored::Stored;

/// How much of the branch's end is read for the IDs of its tool calls. A result still finds an older call
/// that is open, as one without an ID.
const NEWEST_EVENTS: usize = 128;
const NEWEST_BYTES: u64 = 2 << 20;

impl Shards {
    /// `None` if the conversation does not exist.
    pub async fn plan_switch(&self, id: &ConversationId, to_seq: u64) -> Result<Option<Switch>, ReadError> {
        let query = EventsQuery {
            selection: Some(Selection::Branch(to_seq)),
            with_versions: true,
            descending: true,
            limit: NEWEST_EVENTS,
            limit_bytes: NEWEST_BYTES,
            ..EventsQuery::default()
        };
        let Some(page) = self.events(id, query, ReadOptions::default()).await? else { return Ok(None) };
        let mut switch = Switch { to_seq, ..Switch::default() };
        for event in &page.events {
            let stored = std::str::from_utf8(&event.body).ok().and_then(Stored::read);
            for (part, json) in (0..).zip(stored.into_iter().flat_map(|stored| stored.parts)) {
                let tool = inspect_part(json).map_or(ToolRef::None, |facts| facts.tool);
                if let ToolRef::Call(Some(digest)) | ToolRef::Exchange(Some(digest)) = tool {
                    switch.call_ids.insert((event.copy_of.unwrap_or(event.seq), part), digest);
                }
            }
        }
        Ok(Some(switch))
    }
}
