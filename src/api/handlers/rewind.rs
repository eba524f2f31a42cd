//! Rewinds the newest events, and returns them.

use axum::extract::State;
use axum::response::Response;

use super::log_pages::{PAGE_BYTES_MAX, PAGE_MAX};
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, Id, JsonBody};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::transport::admission::hold_until_sent;
use crate::api::wire::request::Rewind;
use crate::api::wire::response;
use crate::conversation::{Action, ConversationId, IfReplying, Outcome};
use crate::shards::{Consistency, EventPage, EventsQuery, ReadOptions};

pub(crate) async fn rewind(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let Rewind { to_seq, format, expected, idempotency, if_replying } = Rewind::parse(&body.bytes)?;
    let conditions = conditions.with_if_replying(if_replying)?;
    if conditions.if_replying() == IfReplying::Proceed {
        return Err(ApiError::InvalidRequest("if_replying of a rewind must be reject or stop".into()));
    }
    let outcome = conditions.propose(&scope, &id, expected, Action::rewind(to_seq, idempotency)).await?;
    let Outcome::Rewound { version, from_seq, to_seq, earlier } = outcome else {
        return Err(ApiError::unexpected(outcome));
    };
    let rewound = read(&scope, &id, version, (from_seq, to_seq), &earlier).await;
    let respond =
        |rewound: Option<&EventPage>| response::rewound(format, version, from_seq..=to_seq, rewound);
    let response = respond(rewound.as_ref());
    // The client must learn that the rewind succeeded. If there is no memory for the rewound events, the
    // response omits them, and the client reads them later.
    Ok(match scope.app.unsent.reserve(&response) {
        Ok(Some(memory)) => hold_until_sent(response, memory),
        Ok(None) => response,
        Err(_) => respond(None),
    })
}

pub(crate) fn rewind_doc() -> Operation {
    describe("rewind_conversation", "Rewind the newest messages; the log keeps them")
        .id()
        .guarded()
        .takes(body::<schema::Rewind>(), true)
        .responds(200, "The messages that were rewound.", body::<schema::RewoundEvents>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

/// Reads the events that were just rewound, without the `earlier` ranges, which had been rewound before.
/// `None` if there are none or the read fails. A failed read is no error, because the rewind has succeeded.
async fn read(
    scope: &Scope,
    id: &ConversationId,
    version: u64,
    (from_seq, to_seq): (u64, u64),
    earlier: &[(u64, u64)],
) -> Option<EventPage> {
    if to_seq < from_seq {
        return None;
    }
    // Skip a leading range that was rewound earlier, so that it does not fill the page.
    let begins = earlier.first().filter(|(from, _)| *from == from_seq).map_or(from_seq, |(_, to)| to + 1);
    let query = EventsQuery {
        from_seq: Some(i64::try_from(begins).ok()?),
        to_seq: Some(to_seq),
        limit: PAGE_MAX,
        limit_bytes: PAGE_BYTES_MAX,
        ..EventsQuery::default()
    };
    let options = ReadOptions { consistency: Consistency::Local, min_version: Some(version) };
    let mut page = scope.shards().events(id, query, options).await.ok()??;
    let is_earlier = |seq| earlier.iter().any(|(from, to)| (*from..=*to).contains(&seq));
    page.events.retain(|event| !is_earlier(event.seq));
    Some(page)
}
