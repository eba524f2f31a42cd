//! Replaces one message of the transcript, and keeps the later ones.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::one_event::named;
use crate::api::body_parser::Counter;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, EventName, Id, JsonBody};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::returned::{self, Purpose};
use crate::api::scope::Scope;
use crate::api::wire::request::{Edit, Message};
use crate::api::wire::response;
use crate::conversation::{Action, EditEvent, FromBodies, Outcome, Rejection, Written};
use crate::formats::intake::edit::{completed, lost};
use crate::formats::stored::Stored;
use crate::formats::stored::redacted::is_redacted;
use crate::shards::{ReadOptions, StoredEvent};

/// The state after an edit.
#[derive(Serialize, ToSchema)]
struct Edited {
    /// The conversation's version.
    version: u64,
    /// The seq of the new message. The later messages have the seqs after it.
    seq: u64,
    /// False if the message had this content already, or the request is a retry.
    changed: bool,
}

pub(crate) async fn edit(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    JsonBody(body): JsonBody,
) -> Result<Response, ApiError> {
    let body = returned::with_files(&scope, &id, body, Purpose::Store).await?;
    let body = returned::without_patches(&scope, &id, body).await?;
    let (old, at_version) = named(&scope, &id, name.clone(), ReadOptions::default(), false).await?;
    let name = match name {
        EventName::Seq(seq) => seq.to_string(),
        EventName::Id(id) => id,
    };
    let (seq, was_rewound, was_redacted) = (old.seq, old.rewound, is_redacted(&old.body));
    let read = move |bytes: &[u8], counter: &Counter<'_>| {
        counter.may_read(old.body.len())?;
        let request = Edit::parse(bytes, &name)?;
        let json = replacing(&old, &request)?;
        let message = request.read(&json)?;
        let content = message.event_id.map_or(1, |own| own.content);
        let message = counter.count(vec![message], request.estimator)?.remove(0);
        let idempotency = request.idempotency;
        let from_bodies = FromBodies::default();
        let edit = EditEvent { seq, at_version, message, content, idempotency, from_bodies };
        Ok((edit, request.expected, request.if_replying))
    };
    let (mut edit, expected, if_replying) = scope.app.body_parser.parse(&body, read).await?;
    let mut conditions = conditions.with_if_replying(if_replying)?;
    // The state machine knows only the redactions made in this conversation, not those inherited through a
    // fork or an import. So add a precondition that always fails, which only an idempotent retry bypasses.
    if was_redacted {
        conditions = conditions.if_absent();
        // The new text may be the redacted text, so it is written to the journal only if it is needed to
        // recognise a retry.
        if edit.idempotency.is_some() || !was_rewound {
            edit.message.body.clear();
        }
    }
    scope.app.uploads.admit(std::slice::from_ref(&edit.message)).await?;
    edit.from_bodies = scope.shards().trimmed_after(&id, seq).await?;
    match conditions.propose(&scope, &id, expected, Action::Edit(Box::new(edit))).await? {
        Outcome::Written(Written { seqs, version, deduped, .. }) => {
            let seq = seqs.first().copied().unwrap_or_default();
            Ok(response::json(StatusCode::OK, &Edited { version, seq, changed: !deduped }))
        }
        Outcome::Rejected(Rejection::PreconditionFailed { .. }) if was_redacted => {
            Err(EditEvent::of_redacted(seq).into())
        }
        other => Err(ApiError::unexpected(other)),
    }
}

/// Returns the JSON of the message that replaces `old`. Fails if the new message omits something that an edit
/// must keep.
fn replacing(old: &StoredEvent, request: &Edit<'_>) -> Result<String, ApiError> {
    let unreadable = || ApiError::Internal(format!("event {} cannot be read", old.seq));
    let old_json = format!("{{{}}}", String::from_utf8_lossy(&old.body));
    let stored = Stored::read(&old_json).ok_or_else(unreadable)?;
    let json = completed(request.message, request.format, &stored).into_owned();
    // The edit of a redacted message is rejected later, unless it is a retry.
    if !stored.is_redacted {
        let old = Message::read_stored(&old_json).map_err(|_| unreadable())?;
        if let Some(lost) = lost(&old, &request.read(&json)?) {
            return Err(ApiError::InvalidRequest(format!("an edit must keep the message's {lost}")));
        }
    }
    Ok(json)
}

pub(crate) fn edit_doc() -> Operation {
    describe("edit_event", "Replace one event, and keep the later ones")
        .id()
        .seq()
        .guarded()
        .takes(body::<schema::EditEvent>(), true)
        .responds(200, "The transcript has the new content.", body::<Edited>())
        .may_be_trimmed()
        .fails(&[400, 404, 408, 409, 413, 415])
}
