//! Makes the transcript end with a history that the caller holds.
//!
//! A sync reads the log, compares it with the history ([`formats::sync`](crate::formats::sync)), and proposes
//! an ordinary write on the condition that the log is still at the version that it read.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::body_parser::{Counter, NotParsed};
use crate::api::error::body::Range;
use crate::api::error::{ApiError, MovedOn};
use crate::api::extract::{AcceptsJson, BatchBody, Id};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::Preconditions;
use crate::api::returned::{self, Purpose};
use crate::api::scope::Scope;
use crate::api::transport::body::Received;
use crate::api::wire::request::{self, Batch, Expected, SyncRequest};
use crate::api::wire::response;
use crate::conversation::{
    Action, ConversationId, IfReplying, Outcome, Rejection, ReplyId, TakeQueued, Write, Written,
};
use crate::formats::sync;
use crate::shards::{COMPARED_MAX, ComparedLog, ComparedQuery, ReadError, ReplyError, at_least};

/// How often to compare again because another write came first.
const ATTEMPTS_MAX: usize = 8;

/// What a sync has changed.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Synced {
    /// The version after the sync. Pass it as `if_transcript` when you begin the reply, and as the next
    /// `base_version`.
    version: u64,
    /// Identifies the history at `version`, if the request asked for it. Pass it as the next
    /// `base_fingerprint`.
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
    /// The seqs of the messages that were appended, copies included.
    appended: Vec<u64>,
    /// The range of messages that the sync has rewound, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    rewound: Option<Range>,
    /// The seq of the list's last message. Absent if that is not in the transcript.
    #[serde(skip_serializing_if = "Option::is_none")]
    seq: Option<u64>,
    /// The positions in the list of messages that were not stored again, because they had been rewound,
    /// redacted or erased.
    #[schema(value_type = Vec<u64>)]
    skipped: Vec<usize>,
    /// How many messages others have appended since `base_version` that the list lacks.
    #[schema(value_type = u64)]
    unseen: usize,
    /// Present (`true`) if the request created the conversation.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<bool>,
    /// Present (`true`) if an earlier request with this idempotency key was applied. `version` and `appended`
    /// then describe that request.
    #[serde(skip_serializing_if = "Option::is_none")]
    deduped: Option<bool>,
}

/// The result of one comparison.
struct Planned {
    /// A single write, unless there are more new messages than one append accepts.
    writes: Vec<Write>,
    /// The index, among the new messages, of the list's last message.
    last: Option<usize>,
    response: Synced,
}

struct Syncing<'a> {
    scope: &'a Scope,
    id: &'a ConversationId,
    body: &'a Received,
    request: Arc<SyncRequest>,
    query: ComparedQuery,
    conditions: Preconditions,
    if_version: Option<u64>,
    /// The seqs that earlier attempts of this request have appended.
    appended: Vec<u64>,
}

pub(crate) async fn sync(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    BatchBody(body): BatchBody,
) -> Result<Response, ApiError> {
    let body = returned::with_files(&scope, &id, body, Purpose::Sync).await?;
    let request = scope.app.body_parser.parse(&body, |bytes, _| Ok(SyncRequest::parse(bytes)?)).await?;
    let mut conditions = conditions.with_if_replying(request.if_replying)?;
    let if_version = conditions.take_version(request.expected)?;
    let query = request.query;
    let request = Arc::new(request);
    let mut syncing = Syncing {
        scope: &scope,
        id: &id,
        body: &body,
        request,
        query,
        conditions,
        if_version,
        appended: Vec::new(),
    };
    for _ in 0..ATTEMPTS_MAX {
        if let Some(mut synced) = syncing.attempt().await? {
            synced.appended.splice(..0, syncing.appended.drain(..));
            if syncing.request.wants_fingerprint {
                // The sync is applied, so a failure here must not become its response.
                let read = scope.shards().fingerprint(&id, synced.version, at_least(synced.version)).await;
                synced.fingerprint = read.ok().flatten().map(|fingerprint| fingerprint.to_string());
            }
            let has_changed =
                synced.created.is_some() || synced.rewound.is_some() || !synced.appended.is_empty();
            let status =
                if has_changed && synced.deduped.is_none() { StatusCode::CREATED } else { StatusCode::OK };
            return Ok(response::json(status, &synced));
        }
    }
    Err(ApiError::Unavailable("other writes keep changing the log".into()))
}

pub(crate) fn sync_doc() -> Operation {
    describe("sync_conversation", "Make the transcript end with a list of messages")
        .id()
        .guarded()
        .takes(body::<schema::SyncMessages>(), true)
        .responds(201, "Appended or rewound.", body::<Synced>())
        .responds(
            200,
            "The transcript already matches the list, or an earlier request with this key was applied.",
            body::<Synced>(),
        )
        .may_be_trimmed()
        .fails(&[400, 404, 408, 409, 413, 415])
}

impl Syncing<'_> {
    /// Compares and writes once. Returns `None` if the log has changed and must be compared again.
    async fn attempt(&mut self) -> Result<Option<Synced>, ApiError> {
        let log = self.read().await?;
        let version = log.as_ref().map(|log| log.version);
        let has_queued = log.as_ref().is_some_and(|log| log.has_queued);
        let planned = match self.plan(log).await {
            Err(error @ (ApiError::MovedOn { .. } | ApiError::Conflict { .. })) => {
                return self.first_response(version).await?.map(Some).ok_or(error);
            }
            planned => planned?,
        };
        let turn = planned.writes.first().filter(|_| has_queued).and_then(Write::first_turn_without_id);
        // Look for an earlier response now. Only the last write carries the idempotency key, so a retry would
        // otherwise repeat the first write.
        if (planned.writes.len() > 1 || turn.is_some())
            && let Some(first) = self.first_response(version).await?
        {
            return Ok(Some(first));
        }
        if let Some(turn) = turn {
            return self.join_before(&planned.writes[0], turn, version).await.map(|()| None);
        }
        // The list may contain its own copy of an open reply. So the reply is stopped first, and the next
        // attempt includes it in the comparison.
        let stops_first =
            self.conditions.if_replying() == IfReplying::Stop && planned.response.rewound.is_none();
        match self.write(planned, version, stops_first).await {
            Err(ApiError::Replying(replies)) if stops_first => {
                self.stop(&replies).await?;
                self.go_on_from(version);
                Ok(None)
            }
            Err(ApiError::Conflict { .. }) => Ok(None),
            Err(ApiError::PreconditionFailed { current: Some(_) }) if version.is_none() => Ok(None),
            written => written.map(Some),
        }
    }

    /// Lets the queued messages join the transcript, so that the next attempt compares them too: the user
    /// message at position `turn` of `write` may be one of them. If messages precede `turn`, appends those
    /// instead, because tool results must follow their calls, and may release the queue themselves.
    async fn join_before(
        &mut self,
        write: &Write,
        turn: usize,
        version: Option<u64>,
    ) -> Result<(), ApiError> {
        let action = if turn == 0 {
            Action::TakeQueued(TakeQueued { by: None, interrupts: true })
        } else {
            let messages = write.messages[..turn].to_vec();
            self.scope.app.uploads.admit(&messages).await?;
            let event_ids = write.event_ids.iter().copied().take(turn).collect();
            Action::Write(Box::new(Write {
                messages,
                event_ids,
                keep_ids: write.keep_ids,
                ..Write::default()
            }))
        };
        match self
            .conditions
            .clone()
            .without_stop()
            .propose(self.scope, self.id, Expected::version(version), action)
            .await?
        {
            Outcome::Written(written) => {
                self.appended.extend(written.seqs.into_iter().filter(|_| turn > 0));
                self.go_on_from(version);
                Ok(())
            }
            Outcome::Rejected(Rejection::Conflict { .. } | Rejection::Replying { .. }) => Ok(()),
            other => Err(ApiError::unexpected(other)),
        }
    }

    /// Prepares the next attempt, after a step of this request has changed the log at `version`.
    fn go_on_from(&mut self, version: Option<u64>) {
        self.query.base_version = self.query.base_version.or(version);
        self.if_version = None;
        self.conditions.forget_revisions();
    }

    async fn read(&self) -> Result<Option<ComparedLog>, ApiError> {
        match self.scope.shards().compared(self.id, self.query).await {
            Ok(None) if self.request.create.is_none() => Err(ApiError::NotFound),
            Err(ReadError::WindowTooLarge { bytes_max }) => {
                Err(ApiError::TooMuchToCompare { limit: COMPARED_MAX, limit_bytes: bytes_max })
            }
            log => Ok(log?),
        }
    }

    /// Fails if the base version is ahead of the log, or if its fingerprint shows that it now belongs to
    /// other messages.
    async fn check_base(&self, log: Option<&ComparedLog>) -> Result<(), ApiError> {
        let (Some(base), Some(log)) = (self.query.base_version, log) else { return Ok(()) };
        let is_known = match self.request.base_fingerprint {
            sent @ Some(_) if log.has_base => {
                self.scope.shards().fingerprint(self.id, base, at_least(log.version)).await? == sent
            }
            _ => base <= log.version,
        };
        let version = Some(log.version);
        if is_known { Ok(()) } else { Err(ApiError::MovedOn { why: MovedOn::UnknownBase, version }) }
    }

    async fn plan(&self, log: Option<ComparedLog>) -> Result<Planned, ApiError> {
        self.check_base(log.as_ref()).await?;
        let request = self.request.clone();
        let bytes_max = self.scope.app.limits.body_bytes;
        let version = log.as_ref().map(|log| log.version);
        let is_base_erased =
            self.query.base_version.is_some() && log.as_ref().is_none_or(|log| !log.has_base);
        if is_base_erased && !self.query.is_partial && request.base_count.is_none() {
            return Err(ApiError::MovedOn { why: MovedOn::Erased, version });
        }
        let plan = move |bytes: &[u8], counter: &Counter<'_>| {
            plan(&request, bytes, log.as_ref(), counter, bytes_max)
        };
        let planned = self.scope.app.body_parser.parse(self.body, plan).await?;
        let changes = planned.writes.iter().any(Write::changes_transcript);
        match (self.if_version, version) {
            (Some(_), None) => Err(ApiError::NotFound),
            (Some(expected), Some(current)) if changes && expected != current => {
                Err(ApiError::Conflict { expected, current })
            }
            _ => Ok(planned),
        }
    }

    /// Applies a plan that was made at `version`, which is `None` if the conversation did not exist.
    async fn write(
        &self,
        planned: Planned,
        mut version: Option<u64>,
        stops_first: bool,
    ) -> Result<Synced, ApiError> {
        let Planned { writes, last, mut response } = planned;
        let mut conditions = self.conditions.clone();
        if stops_first {
            conditions = conditions.without_stop();
        }
        for write in writes {
            if let Some(version) = version
                && write == Write::default()
            {
                return Ok(Synced { version, ..response });
            }
            self.scope.app.uploads.admit(&write.messages).await?;
            let changes = write.changes_transcript();
            let action = Action::Write(Box::new(write));
            let guarded = if version.is_some() { conditions.clone() } else { conditions.clone().if_absent() };
            let written = match guarded
                .propose_or_create(self.scope, self.id, Expected::version(version), action)
                .await?
            {
                Outcome::Written(written) => written,
                other => return Err(ApiError::unexpected(other)),
            };
            if written.deduped && (changes || is_earlier(&written, version)) {
                return Ok(Synced::repeating(written));
            }
            // A write that changes nothing is not checked, so the log may have moved on since the comparison.
            response.version =
                if written.deduped { version.unwrap_or(written.version) } else { written.version };
            response.created = response.created.or(written.created.then_some(true));
            response.appended.extend(written.seqs);
            version = Some(response.version);
            conditions.forget_revisions();
        }
        let seq = last.and_then(|at| response.appended.get(at).copied()).or(response.seq);
        Ok(Synced { seq, ..response })
    }

    /// Returns the response to an earlier request with the same idempotency key. An empty write looks the key
    /// up.
    async fn first_response(&self, version: Option<u64>) -> Result<Option<Synced>, ApiError> {
        let idempotency @ Some(_) = self.request.idempotency.filter(|_| version.is_some()) else {
            return Ok(None);
        };
        let lookup = Action::Write(Box::new(Write { idempotency, ..Write::default() }));
        match self.scope.shards().propose(self.id, lookup).await? {
            Outcome::Written(written) => {
                Ok(is_earlier(&written, version).then(|| Synced::repeating(written)))
            }
            other => Err(ApiError::unexpected(other)),
        }
    }

    async fn stop(&self, replies: &[ReplyId]) -> Result<(), ApiError> {
        for reply in replies {
            match self.scope.shards().stop_reply(self.id, reply).await {
                // If the stop is rejected, the next attempt finds out what has happened to the conversation.
                Ok(_) | Err(ReplyError::Rejected(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Whether an empty write returned the outcome of an earlier write with the same idempotency key.
fn is_earlier(written: &Written, version: Option<u64>) -> bool {
    !written.seqs.is_empty() || Some(written.version) < version
}

impl Synced {
    fn repeating(Written { seqs, version, created, .. }: Written) -> Synced {
        let seq = seqs.last().copied();
        let created = created.then_some(true);
        Synced { version, seq, appended: seqs, created, deduped: Some(true), ..Synced::default() }
    }
}

fn plan(
    request: &SyncRequest,
    bytes: &[u8],
    log: Option<&ComparedLog>,
    counter: &Counter<'_>,
    one_bytes_max: usize,
) -> Result<Planned, NotParsed> {
    let version = log.map(|log| log.version);
    let events = log.map_or(&[][..], |log| &log.events);
    counter.may_read(events.iter().map(|event| event.message.len()).sum())?;
    let events = events.iter().map(|event| match str::from_utf8(&event.message) {
        Ok(message) => Ok(event.with(message)),
        Err(error) => Err(ApiError::Internal(format!("stored message {}: {error}", event.seq))),
    });
    let events = events.collect::<Result<Vec<_>, _>>()?;
    let messages = request.messages(bytes);
    let history = request.history(&messages);
    let closed_upto = log.map_or(0, |log| log.closed_upto);
    let plan = sync::plan(history, &events, closed_upto).or_else(|why| {
        // An invalid message differs from every event, so report it as invalid instead of as a conflict.
        request::check_history(history)?;
        Err(ApiError::MovedOn { why: MovedOn::History(why), version })
    })?;
    // With `if_version: 0`, a caller only asks how its list compares.
    if let Some(why) = plan.lost_turn
        && request.expected.version != Some(0)
    {
        return Err(ApiError::MovedOn { why: MovedOn::History(why), version }.into());
    }

    let mut writes = Vec::new();
    for Batch { messages: batch, copies } in request::batches(&plan.new, version, one_bytes_max)? {
        let mut event_ids: Vec<_> = batch.iter().map(|message| message.event_id).collect();
        if event_ids.iter().all(Option::is_none) {
            event_ids.clear();
        }
        let keep_ids = !event_ids.is_empty();
        let messages = counter.count(batch, request.estimator)?;
        // The comparison has decided what is new, so the write deduplicates nothing.
        writes.push(Write { messages, event_ids, keep_ids, copies, ..Write::default() });
    }
    if let Some(first) = writes.first_mut() {
        first.rewind_to = plan.rewound.map(|(from_seq, _)| from_seq.cast_signed() - 1);
        first.create = if log.is_none() { request.create.clone() } else { None };
        first.metadata.clone_from(&request.metadata);
    }
    if let Some(last) = writes.last_mut() {
        last.idempotency = request.idempotency;
    }
    let last = plan.new.iter().position(|new| new.position.is_some_and(|at| at + 1 == messages.len()));
    let sync::Plan { rewound, skipped, unseen, last_seq, .. } = plan;
    let response =
        Synced { rewound: rewound.map(Range::from), seq: last_seq, skipped, unseen, ..Synced::default() };
    Ok(Planned { writes, last, response })
}
