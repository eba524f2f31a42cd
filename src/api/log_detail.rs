//! What a handler tells the access log about a successful response.

use axum::response::Response;

use crate::conversation::ConversationId;

#[derive(Clone)]
pub(super) enum Detail {
    /// The request has begun the erasure or the redaction with this number.
    Erasure(u64),
    /// The conversation was copied from this one.
    ForkOf(ConversationId),
    /// The request succeeds without the conversation too, so it may have been erased.
    Unchecked,
}

impl Detail {
    pub(super) fn on(self, mut response: Response) -> Response {
        response.extensions_mut().insert(self);
        response
    }

    /// Whether logs and traces, which outlive an erasure, must leave out the conversation's ID.
    pub(super) fn hides_id(&self) -> bool {
        !matches!(self, Detail::ForkOf(_))
    }
}
