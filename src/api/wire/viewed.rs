//! What a token sees of events and conversations. The views of messages themselves are in `formats::view`.
//!
//! Each view names the fields that pass, so a new field stays hidden until it is added here.

use std::borrow::Cow;

use super::file_links::FileLinks;
use super::json_writer::Json;
use crate::conversation::{ConversationId, Description, patched};
use crate::formats::json::{fields_of, get_field};
use crate::formats::search::Snippet;
use crate::formats::view::View;
use crate::shards::StoredEvent;

/// How one caller sees the events of a conversation.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Viewer {
    pub view: View,
    /// For the view `text`: the patched metadata keys that the caller may see.
    keys: Vec<String>,
    links: Option<FileLinks>,
}

/// An event as a caller sees it. Responses and frames are written from this, never from the stored event.
pub(crate) struct Viewed<'a> {
    pub seq: u64,
    /// The stored message as the caller sees it, without patched metadata.
    pub body: Cow<'a, [u8]>,
    /// The patched keys of its metadata, as a JSON object.
    pub patch: Option<Cow<'a, [u8]>>,
    /// `None` if it would tell the size of hidden parts.
    pub token_count: Option<u32>,
    pub inserted_at_ms: u64,
    pub rewound: bool,
    pub copy_of: Option<u64>,
    pub versions: &'a [u64],
    pub next_versions: &'a [u64],
    /// The search hit. The search has already applied the caller's view to it.
    pub hit: Option<&'a Snippet>,
}

impl Viewer {
    pub(crate) const ALL: Viewer = Viewer { view: View::All, keys: Vec::new(), links: None };

    /// `keys` are the metadata keys that the caller's token names.
    pub(crate) fn new(view: View, keys: Option<&[String]>, links: Option<FileLinks>) -> Viewer {
        Viewer { view, keys: keys.filter(|_| view == View::Text).unwrap_or_default().to_vec(), links }
    }

    pub(crate) fn sees_patches(&self) -> bool {
        self.view != View::Text || !self.keys.is_empty()
    }

    /// `None` if the event is hidden.
    pub(crate) fn event<'a>(&self, event: &'a StoredEvent) -> Option<Viewed<'a>> {
        if hides(self.view, event) {
            return None;
        }
        let body = if self.view == View::All && self.links.is_none() {
            Cow::Borrowed(&event.body[..])
        } else {
            let stored = std::str::from_utf8(&event.body).ok()?;
            // Links come first, so that the view need not copy the files.
            match self.links.as_ref().map_or(Cow::Borrowed(stored), |links| links.put_into(event.seq, stored))
            {
                Cow::Borrowed(body) => match self.view.message(body)? {
                    Cow::Borrowed(body) => Cow::Borrowed(body.as_bytes()),
                    Cow::Owned(body) => Cow::Owned(body.into_bytes()),
                },
                Cow::Owned(body) => Cow::Owned(self.view.message(&body)?.into_owned().into_bytes()),
            }
        };
        let patch = event.patch.as_deref().filter(|_| self.sees_patches()).map(|patch| match self.view {
            View::Text => Cow::Owned(with_only(patch, &self.keys).into_bytes()),
            View::Messages | View::All => Cow::Borrowed(patch),
        });
        let token_count = (self.view != View::Text).then_some(event.token_count);
        let StoredEvent { seq, inserted_at_ms, rewound, copy_of, ref versions, ref hit, .. } = *event;
        Some(Viewed {
            seq,
            body,
            patch,
            token_count,
            inserted_at_ms,
            rewound,
            copy_of,
            versions,
            next_versions: &event.next_versions,
            hit: hit.as_ref(),
        })
    }
}

impl Viewed<'_> {
    /// The metadata with the patched keys.
    pub(crate) fn metadata(&self) -> Vec<u8> {
        let appended = std::str::from_utf8(&self.body).ok().and_then(|body| get_field(body, "metadata"));
        patched(appended.unwrap_or("{}").as_bytes(), self.patch.as_deref().unwrap_or(b"{}"))
    }

    /// The stored form with the patched keys.
    pub(crate) fn patched_body(&self) -> Cow<'_, [u8]> {
        let Some(body) = self.patch.as_ref().and_then(|_| std::str::from_utf8(&self.body).ok()) else {
            return Cow::Borrowed(&self.body);
        };
        let fields = fields_of(body).map(|field| match &*field.name {
            "metadata" => Cow::Owned([br#""metadata":"#, &self.metadata()[..]].concat()),
            _ => Cow::Borrowed(field.text.as_bytes()),
        });
        Cow::Owned(fields.collect::<Vec<_>>().join(&b","[..]))
    }
}

/// Whether a view hides an event whatever its content. A moderator or a guard may have removed it.
pub(crate) fn hides(view: View, event: &StoredEvent) -> bool {
    event.is_removed && view != View::All
}

/// An object with only these of its fields.
fn with_only(object: &[u8], keys: &[String]) -> String {
    let fields = fields_of(std::str::from_utf8(object).unwrap_or_default());
    let visible = fields.filter(|field| keys.iter().any(|key| *key == field.name)).map(|field| field.text);
    format!("{{{}}}", visible.collect::<Vec<_>>().join(","))
}

impl Json {
    /// A conversation without its settings, and with only these keys of its metadata. The object stays open.
    pub(super) fn viewed_conversation(&mut self, id: &ConversationId, of: &Description, keys: &[String]) {
        self.raw(r#"{"id":"#).string(id.as_str());
        self.raw(r#","metadata":"#).raw(with_only(&of.metadata, keys));
        self.raw(r#","status":""#).raw(of.status.as_str());
        self.raw(r#"","version":"#).number(of.version);
        self.raw(r#","last_seq":"#).number(of.last_seq);
        self.raw(r#","created_at":"#).time(of.created_at_ms);
        self.raw(r#","updated_at":"#).time(of.updated_at_ms);
    }
}
