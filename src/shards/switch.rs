//! Prepares the commands that append copies: a switch, an edit, and the write that repeats those of another
//! log.

use super::{EventPage, EventsQuery, ReadError, ReadOptions, Selection, Shards};
use crate::conversation::{
    ConversationId, CopiedRange, Copies, FromBodies, Relation, Switch, ToolRef, inspect_part,
};
use crate::formats::stored::Stored;

/// How much of the branch's end is read for the IDs of its tool calls. A result still finds an older call
/// that is open, as one without an ID.
const NEWEST_EVENTS: usize = 128;
/// How much is read if the branch was trimmed. Older copies stay in the archive, as other old messages do.
const TRIMMED_EVENTS: usize = 1_000;

impl Shards {
    /// `None` if the conversation does not exist.
    pub async fn plan_switch(&self, id: &ConversationId, to_seq: u64) -> Result<Option<Switch>, ReadError> {
        let branch = EventsQuery { selection: Some(Selection::Branch(to_seq)), ..EventsQuery::default() };
        let Some(page) = self.newest_copied(id, branch).await? else { return Ok(None) };
        Ok(Some(Switch { to_seq, from_bodies: from_bodies(page), knows_revisions: true }))
    }

    /// Plans the copies that a relation declares. Also returns the log's current last seq and version, which
    /// the copies follow. `None` if the conversation does not exist.
    pub async fn plan_copies(
        &self,
        id: &ConversationId,
        relation: Relation,
    ) -> Result<Option<(Copies, u64, u64)>, ReadError> {
        let from_seq = relation.of_seq;
        let to_seq = relation.last_named();
        let range = EventsQuery {
            from_seq: Some(from_seq.cast_signed()),
            to_seq: Some(to_seq),
            ..EventsQuery::default()
        };
        let Some(page) = self.newest_copied(id, range).await? else { return Ok(None) };
        let last_seq = page.last_seq;
        let version = page.version;
        let ranges = vec![CopiedRange { after_messages: 0, from_seq, to_seq }];
        let copies = Copies { ranges, from_bodies: from_bodies(page), declared: Some(relation.kind) };
        Ok(Some((copies, last_seq, version)))
    }

    /// The trimmed bodies of the newest messages after an edited one. The edit ends the summaries that have
    /// kept them out of the window.
    pub async fn trimmed_after(&self, id: &ConversationId, seq: u64) -> Result<FromBodies, ReadError> {
        let from_seq = Some(seq.cast_signed() + 1);
        let later = EventsQuery { from_seq, skip_rewound: true, ..EventsQuery::default() };
        let mut from_bodies = FromBodies::default();
        if let Some(page) = self.newest_copied(id, later).await? {
            for event in page.events.into_iter().filter(|event| event.is_trimmed) {
                from_bodies.add_trimmed(event.copy_of.unwrap_or(event.seq), event.body, page.version);
            }
        }
        Ok(from_bodies)
    }

    /// Reads the newest of the events that are to be copied.
    async fn newest_copied(
        &self,
        id: &ConversationId,
        copied: EventsQuery,
    ) -> Result<Option<EventPage>, ReadError> {
        let newest = |limit| {
            let query = EventsQuery {
                with_versions: true,
                only_originals: true,
                descending: true,
                limit,
                limit_bytes: FromBodies::BYTES_MAX.min(self.command_bytes_max() / 4) as u64,
                ..copied.clone()
            };
            self.events(id, query, ReadOptions::default())
        };
        let Some(mut page) = newest(NEWEST_EVENTS).await? else { return Ok(None) };
        if page.has_more
            && page.events.iter().any(|event| event.is_trimmed && (event.rewound || copied.skip_rewound))
        {
            page = newest(TRIMMED_EVENTS).await?.unwrap_or(page);
        }
        Ok(Some(page))
    }
}

fn from_bodies(page: EventPage) -> FromBodies {
    let mut from_bodies = FromBodies::default();
    for event in page.events {
        let original = event.copy_of.unwrap_or(event.seq);
        let stored = std::str::from_utf8(&event.body).ok().and_then(Stored::read);
        let parts = stored.into_iter().flat_map(|stored| stored.parts);
        from_bodies.add_calls(
            original,
            parts.map(|part| inspect_part(part).map_or(ToolRef::None, |facts| facts.tool)),
        );
        if event.is_trimmed && event.rewound {
            from_bodies.add_trimmed(original, event.body, page.version);
        }
    }
    from_bodies
}
