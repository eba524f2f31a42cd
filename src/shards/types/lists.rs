//! Lists of conversations.

use super::reads::Consistency;
use crate::conversation::{ConversationId, Description, Status};
use crate::store::Place;

/// The order of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ListOrder {
    #[default]
    Id,
    /// The newest change first, then by id. A conversation that changes while pages are read moves to the
    /// top.
    Updated,
}

impl ListOrder {
    /// Where a conversation stands. In the order of ids all have the same time, so that only the id counts.
    pub fn place(self, id: &ConversationId, of: &Description) -> Place {
        let time = match self {
            Self::Id => 0,
            Self::Updated => of.updated_at_ms,
        };
        Place::new(time, id.clone())
    }

    /// A place as text, for other nodes: `ID` or `TIME.ID`.
    pub fn cursor(self, place: &Place) -> String {
        match self {
            Self::Id => place.id().to_string(),
            Self::Updated => format!("{}.{}", place.updated_at_ms(), place.id()),
        }
    }

    /// The opposite of [`ListOrder::cursor`]. `None` if the text is no place in this order.
    pub fn place_at(self, cursor: &str) -> Option<Place> {
        let (time, id) = match self {
            Self::Id => ("0", cursor),
            Self::Updated => cursor.split_once('.')?,
        };
        Some(Place::new(time.parse().ok()?, ConversationId::parse(id).ok()?))
    }
}

/// Which conversations to list.
#[derive(Debug, Clone, Default)]
pub struct ListQuery {
    pub order: ListOrder,
    pub prefix: Option<String>,
    pub status: Option<Status>,
    /// Top-level metadata keys that must have these values. Strings are compared as text, others as JSON
    /// text.
    pub metadata: Vec<(String, String)>,
    pub limit: usize,
    /// Continue after this place.
    pub cursor: Option<Place>,
    /// How fresh each group's part must be. The groups are not read at one moment.
    pub consistency: Consistency,
}

/// A page of a listing.
#[derive(Debug, Clone, Default)]
pub struct ListPage {
    pub order: ListOrder,
    pub conversations: Vec<(ConversationId, Description)>,
    /// Set if there may be more, even if this page is empty.
    pub next_cursor: Option<Place>,
}

/// The part of a page that comes from some groups.
#[derive(Debug, Default)]
pub(in crate::shards) struct ListShare {
    /// In the order that was asked for.
    pub conversations: Vec<(ConversationId, Description)>,
    /// No place up to this one is missing. `None` if none is missing at all.
    pub upto: Option<Place>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_read_back() {
        let place = |time| Place::new(time, ConversationId::parse("user.1:a").unwrap());
        for (order, place, text) in
            [(ListOrder::Id, place(0), "user.1:a"), (ListOrder::Updated, place(17), "17.user.1:a")]
        {
            assert_eq!(order.cursor(&place), text);
            assert_eq!(order.place_at(text), Some(place));
        }
        for text in ["", "a", "17", "17.", ".a", "x.a", "-1.a"] {
            assert_eq!(ListOrder::Updated.place_at(text), None, "{text}");
        }
        assert_eq!(ListOrder::Id.place_at("a\nb"), None);
    }
}
