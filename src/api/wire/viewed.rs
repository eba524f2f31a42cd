//! What a token sees of events and conversations. The views of messages themselves are in `formats::view`.
//!
//! Each view names the fields that pass, so a new field stays hidden until it is added here.

use std::borrow::Cow;

use super::json_writer::Json;
use crate::conversation::{ConversationId, Description};
use crate::formats::json::fields_of;
use crate::formats::view::View;
use crate::shards::StoredEvent;

/// An event as a caller sees it. Responses and frames are written from this, never from the stored event.
pub(crate) struct Viewed<'a> {
    pub seq: u64,
    pub body: Cow<'a, [u8]>,
    /// `None` if it would tell the size of hidden parts.
    pub token_count: Option<u32>,
    pub inserted_at_ms: u64,
    pub rewound: bool,
}

impl Viewed<'_> {
    /// `None` if the event is hidden.
    pub(crate) fn of(view: View, event: &StoredEvent) -> Option<Viewed<'_>> {
        let body = match view {
            View::All => Cow::Borrowed(&event.body[..]),
            _ => match view.message(std::str::from_utf8(&event.body).ok()?)? {
                Cow::Borrowed(body) => Cow::Borrowed(body.as_bytes()),
                Cow::Owned(body) => Cow::Owned(body.into_bytes()),
            },
        };
        let token_count = (view != View::Text).then_some(event.token_count);
        let StoredEvent { seq, inserted_at_ms, rewound, .. } = *event;
        Some(Viewed { seq, body, token_count, inserted_at_ms, rewound })
    }
}

impl Json {
    /// A conversation without its settings, and with only these keys of its metadata.
    pub(super) fn viewed_conversation(&mut self, id: &ConversationId, of: &Description, keys: &[String]) {
        self.raw(r#"{"id":"#).string(id.as_str()).raw(r#","metadata":{"#);
        let metadata = fields_of(std::str::from_utf8(&of.metadata).unwrap_or_default());
        let visible = metadata.filter(|field| keys.iter().any(|key| *key == field.name));
        for (index, field) in visible.enumerate() {
            self.raw(if index > 0 { "," } else { "" }).raw(field.text);
        }
        self.raw(r#"},"status":""#).raw(of.status.as_str());
        self.raw(r#"","version":"#).number(of.version);
        self.raw(r#","last_seq":"#).number(of.last_seq);
        self.raw(r#","created_at":"#).time(of.created_at_ms);
        self.raw(r#","updated_at":"#).time(of.updated_at_ms).raw("}");
    }
}
