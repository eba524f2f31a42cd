//! Creates a conversation from what a share token shows of another one.
//!
//! Unlike a fork, it shares nothing with its source: the messages are read through the token's view, and
//! appended in one write. So whatever the view hides is in no file of the copy.

use bytes::Bytes;

use crate::api::body_parser::Counter;
use crate::api::error::{ApiError, BATCH_SETTING};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::json_writer::Json;
use crate::api::wire::request::{self, Expected, Message, SharedVersion};
use crate::api::wire::viewed::hides;
use crate::conversation::{Action, ConversationId, Outcome, Put, Rejection, Write, Written};
use crate::formats::json::{get_field, items};
use crate::formats::receipt::without_request;
use crate::formats::stored::approvals::{without_approvals, without_parts};
use crate::shards::{EventsQuery, ReadOptions, Selection, at_least};

/// Creates the copy, and returns the same outcomes as a `Put`.
pub(super) async fn create(
    scope: &Scope,
    id: &ConversationId,
    conditions: Preconditions,
    expected: Expected,
    shared: &SharedVersion,
    settings: Put,
) -> Result<Outcome, ApiError> {
    let list = scope.app.bodies.keep(shown(scope, shared).await?)?;
    let read = |bytes: &[u8], counter: &Counter<'_>| {
        let read = |json| {
            let unreadable = |why| ApiError::Internal(format!("a shared message{why}"));
            let mut message = Message::read_stored(json).map_err(unreadable)?;
            message.find_id();
            Ok(message)
        };
        let messages = items(str::from_utf8(bytes).unwrap_or_default()).map(read);
        let messages = messages.collect::<Result<Vec<_>, ApiError>>()?;
        Ok((request::event_ids(&messages, "events", true)?, counter.count(messages, None)?))
    };
    let (event_ids, messages) = scope.app.body_parser.parse(&list, read).await?;
    scope.app.uploads.admit(&messages).await?;
    // A write without messages stores no idempotency key, so a retry cannot be distinguished from a clash
    // with another conversation.
    let is_empty = messages.is_empty();
    let idempotency = Some(shared.idempotency());
    let create = Some(settings);
    let write = Write { messages, event_ids, idempotency, create, keep_ids: true, ..Write::default() };
    match conditions
        .if_absent()
        .propose_or_create(scope, id, expected, Action::Write(Box::new(write)))
        .await?
    {
        Outcome::Written(Written { version, deduped, .. }) if !(deduped && is_empty) => {
            let description = scope.shards().describe(id, at_least(version)).await?;
            let description = description.ok_or(ApiError::NotFound)?;
            Ok(Outcome::Settled { created: !deduped, changed: !deduped, description })
        }
        Outcome::Written(_)
        | Outcome::Rejected(
            Rejection::PreconditionFailed { current: Some(_) }
            | Rejection::IdempotencyConflict
            | Rejection::Tombstoned,
        ) => Err(ApiError::Exists),
        other => Ok(other),
    }
}

/// The messages that the token shows, as a JSON array.
async fn shown(scope: &Scope, shared: &SharedVersion) -> Result<Bytes, ApiError> {
    let shards = scope.shards();
    let options = ReadOptions::default();
    let limit_bytes = scope.app.limits.batch_bytes;
    if shared.fingerprint.is_some()
        && shards.fingerprint(&shared.id, shared.at_version, options).await? != shared.fingerprint
    {
        return Err(ApiError::NotFound);
    }
    let mut query = EventsQuery {
        selection: Some(Selection::SharedVersion(shared.at_version)),
        with_closed_calls: true,
        limit: request::BATCH_MAX,
        limit_bytes: 1 << 20,
        ..EventsQuery::default()
    };
    let mut messages = Vec::new();
    let mut bytes = 0;
    loop {
        let page = shards.events(&shared.id, query.clone(), options).await?.ok_or(ApiError::NotFound)?;
        for event in page.events.iter().filter(|event| !hides(shared.view, event)) {
            // Omit closed tool calls, because the copy lacks the history that keeps them from running again.
            let is_closed = |part| page.closed_calls.contains(&(event.seq, part));
            let Some(body) = str::from_utf8(&event.body).ok().and_then(|body| without_parts(body, is_closed))
            else {
                continue;
            };
            let Some(body) = shared.view.message(&body) else { continue };
            let Some(body) = without_approvals(&body) else { continue };
            let mut json = Json::with_capacity(body.len() + 96);
            // The `seq` field marks the message as being in the stored form.
            json.raw(r#"{"seq":0,"#);
            if get_field(&body, "created_at").is_none() {
                json.raw(r#""created_at":"#).time(event.inserted_at_ms).raw(",");
            }
            json.raw(without_request(&body).as_bytes()).raw("}");
            messages.push(json.finish());
            bytes += body.len();
        }
        if bytes > limit_bytes {
            return Err(ApiError::TooLarge {
                what: "The shared chat".into(),
                limit_bytes,
                setting: Some(BATCH_SETTING),
            });
        }
        if !page.has_more {
            return Ok([b"[", &messages.join(&b',')[..], b"]"].concat().into());
        }
        query.cursor = page.last_read();
    }
}
