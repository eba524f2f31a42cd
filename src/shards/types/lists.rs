//! Lists of conversations.

use super::reads::Consistency;
use crate::conversation::{ConversationId, Description, QueueState, Status};
use crate::store::ListPosition;

/// The order of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ListOrder {
    #[default]
    Id,
    /// The newest change first, then by id. A conversation that changes while pages are read moves to the
    /// top.
    Updated,
    /// The most recently created first, then by id.
    Created,
    /// Only for the conversations in which a reply is due: the one that has waited longest first, then by id.
    Oldest,
}

impl ListOrder {
    /// A conversation's position in the listing. In the order of ids all have the same time, so that only the
    /// id counts.
    pub fn position_of(self, id: &ConversationId, of: &Description) -> ListPosition {
        let time = match self {
            Self::Id => 0,
            Self::Updated => of.updated_at_ms,
            Self::Created => of.created_at_ms,
            Self::Oldest => ListPosition::oldest_first(of.due_since_ms.unwrap_or(of.updated_at_ms)),
        };
        ListPosition::new(time, id.clone())
    }

    /// A position as text, for other nodes: `ID` or `TIME.ID`.
    pub fn cursor(self, position: &ListPosition) -> String {
        match self {
            Self::Id => position.id().to_string(),
            Self::Updated | Self::Created | Self::Oldest => {
                format!("{}.{}", position.time_ms(), position.id())
            }
        }
    }

    /// Parses a [`ListOrder::cursor`]. `None` if the text is not a position in this order.
    pub fn position_at(self, cursor: &str) -> Option<ListPosition> {
        let (time, id) = match self {
            Self::Id => ("0", cursor),
            Self::Updated | Self::Created | Self::Oldest => cursor.split_once('.')?,
        };
        Some(ListPosition::new(time.parse().ok()?, ConversationId::parse(id).ok()?))
    }
}

/// Which conversations to list.
#[derive(Debug, Clone, Default)]
pub struct ListQuery {
    pub order: ListOrder,
    pub prefix: Option<String>,
    pub status: Option<Status>,
    pub queue: Option<QueueState>,
    /// Top-level metadata keys that must have these values, or arrays with them. Strings are compared as
    /// text, others as JSON text.
    pub metadata: Vec<(String, String)>,
    /// Top-level metadata keys that must not have these values.
    pub not_metadata: Vec<(String, String)>,
    pub limit: usize,
    /// Continue after this position.
    pub cursor: Option<ListPosition>,
    /// How fresh each group's part must be. The groups are not read at one moment.
    pub consistency: Consistency,
}

/// A page of a listing.
#[derive(Debug, Clone, Default)]
pub struct ListPage {
    pub order: ListOrder,
    pub conversations: Vec<(ConversationId, Description)>,
    /// Set if there may be more, even if this page is empty.
    pub next_cursor: Option<ListPosition>,
}

/// The part of a page that comes from some groups.
#[derive(Debug, Default)]
pub(in crate::shards) struct ListShare {
    /// In the order that was asked for.
    pub conversations: Vec<(ConversationId, Description)>,
    /// The share is complete up to this position. `None` if it is complete to the end.
    pub upto: Option<ListPosition>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_read_back() {
        let position = |time| ListPosition::new(time, ConversationId::parse("user.1:a").unwrap());
        for (order, position, text) in
            [(ListOrder::Id, position(0), "user.1:a"), (ListOrder::Updated, position(17), "17.user.1:a")]
        {
            assert_eq!(order.cursor(&position), text);
            assert_eq!(order.position_at(text), Some(position));
        }
        for text in ["", "a", "17", "17.", ".a", "x.a", "-1.a"] {
            assert_eq!(ListOrder::Updated.position_at(text), None, "{text}");
        }
        assert_eq!(ListOrder::Id.position_at("a\nb"), None);
    }
}
