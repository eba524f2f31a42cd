//! Replaces a range of the window by a summary.

use axum::extract::State;
use axum::response::Response;
use http::{StatusCode, Uri};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::body_parser::Counter;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, BatchBody, Id, MessageBytes, Params};
use crate::api::openapi::{Operation, body, describe, schema};
use crate::api::precondition::{self, Preconditions};
use crate::api::returned::{self, Purpose};
use crate::api::scope::Scope;
use crate::api::transport::body::Received;
use crate::api::wire::query::ForCopy;
use crate::api::wire::request::{Compact, CompactOptions, Expected};
use crate::api::wire::{names, response};
use crate::conversation::{
    Action, CompactRange, ConversationId, Guard, Harm, NewMessage, Outcome, Rejection, Relation,
    RelationKind, RoleKind, SummaryDraft, Written,
};
use crate::formats::json::{get_field, string};
use crate::shards::{EventsQuery, ReadError, ReadOptions, StreamedVersion};

/// How much of the history one read of the changes since `read_version` returns.
const CHANGES_BYTES: u64 = 1 << 20;

#[derive(Serialize, ToSchema)]
struct Compacted {
    /// The conversation's version.
    version: u64,
}

pub(crate) async fn compact(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    conditions: Preconditions,
    MessageBytes(one_bytes_max): MessageBytes,
    (Params(ForCopy(is_for_copy)), uri): (Params<ForCopy>, Uri),
    BatchBody(body): BatchBody,
) -> Result<Response, ApiError> {
    let body = returned::with_files(&scope, &id, body, Purpose::Store).await?;
    let matched = conditions.expected_version(&scope, &id).await?;
    let mut compaction = parse(&scope, &body, one_bytes_max, conditions, matched).await?;
    names::reject_unknown(uri.query(), "The range is from_seq and to_seq, in the body")?;
    compaction.spare_unanswered(&scope, &id).await?;
    compaction.check_task(&scope, &id).await?;
    // A copy of a log repeats its compactions as they were recorded.
    let removal = if is_for_copy { None } else { compaction.remove_versions(&scope, &id).await? };
    let outcome = match removal {
        Some(outcome) => outcome,
        None => compaction.propose(&scope, &id).await?,
    };
    match outcome {
        Outcome::Compacted { version } | Outcome::Written(Written { version, .. }) => {
            scope.app.metrics.compaction_requests_total.inc();
            Ok(response::json(StatusCode::OK, &Compacted { version }))
        }
        other => Err(precondition::rejection(matched, other)),
    }
}

pub(crate) fn compact_doc() -> Operation {
    describe("compact_conversation", "Replace a range of the window by a summary")
        .id()
        .guarded()
        .takes_copies()
        .takes(body::<schema::Compact>(), true)
        .responds(200, "Compacted.", body::<Compacted>())
        .fails(&[400, 404, 408, 409, 413, 415])
}

/// A compaction as the client asked for it.
struct Compaction {
    range: CompactRange,
    replacement: Vec<NewMessage>,
    expected: Expected,
    options: CompactOptions,
}

async fn parse(
    scope: &Scope,
    body: &Received,
    one_bytes_max: usize,
    conditions: Preconditions,
    matched: Option<u64>,
) -> Result<Compaction, ApiError> {
    let read = move |bytes: &[u8], counter: &Counter<'_>| {
        let mut summary = String::new();
        let Compact { range, replacement, estimator, expected, options } =
            Compact::parse(bytes, one_bytes_max, &mut summary)?;
        let replacement = counter.count(replacement, estimator)?;
        let mut expected = conditions.expected(expected)?;
        expected.version = precondition::agreed(expected.version, matched)?;
        Ok(Compaction { range, replacement, expected, options })
    };
    scope.app.body_parser.parse(body, read).await
}

impl Compaction {
    /// Ends a summary that names no end before the unanswered user messages, which may have arrived while it
    /// was written. A request that names a version has seen them.
    async fn spare_unanswered(&mut self, scope: &Scope, id: &ConversationId) -> Result<(), ApiError> {
        let has_version = self.options.read_version.is_some() || self.expected != Expected::default();
        if self.range.to.is_none() && !has_version && !self.replacement.is_empty() {
            self.range.to = scope.shards().summary_end(id, self.range.from.unwrap_or(1)).await?;
        }
        Ok(())
    }

    /// Fails if the message before the range was redacted or removed since the summariser read it, because a
    /// summary input quotes it as the task. The range itself is checked when the compaction is applied.
    async fn check_task(&self, scope: &Scope, id: &ConversationId) -> Result<(), ApiError> {
        let (Some(from_seq @ 2..), Some(mut version)) = (self.range.from, self.options.read_version) else {
            return Ok(());
        };
        let current = scope.revision(id).await?.map_or(0, |revision| revision.version);
        while version < current {
            let page = scope.shards().changes(id, version, CHANGES_BYTES).await?;
            // An erasure makes the summary stale too, which the compaction itself reports.
            let Some(page) = page.filter(|page| page.first_version <= version) else { break };
            for change in &page.changes {
                if matches!(change, StreamedVersion::Redacted { seq, .. } | StreamedVersion::Compaction { to_seq: seq, removed: true, .. } if seq + 1 == from_seq)
                {
                    return Err(ApiError::StaleSummary);
                }
            }
            let Some(last) = page.changes.last() else { break };
            version = last.version();
        }
        Ok(())
    }

    /// Removes the range from its branches, if the request has no summary and all events in the range are
    /// rewound. A compaction would not affect such events. Returns `None` in any other case.
    async fn remove_versions(&self, scope: &Scope, id: &ConversationId) -> Result<Option<Outcome>, ApiError> {
        let (CompactRange { from: Some(from_seq), to: Some(to_seq) }, [], None) =
            (self.range, &self.replacement[..], self.options.read_version)
        else {
            return Ok(None);
        };
        // `Action::RemoveRounds` handles rewound events itself.
        if self.options.has_whole_rounds {
            return Ok(None);
        }
        let removal = Relation { kind: RelationKind::Removed, from_seq, to_seq, of_seq: from_seq };
        let query = EventsQuery { to_seq: Some(to_seq), skip_rewound: true, ..EventsQuery::only(from_seq) };
        let page = match scope.shards().events(id, query, ReadOptions::default()).await {
            // The range has an event of the transcript, whose body was trimmed.
            Err(ReadError::ArchiveUnavailable(_)) => None,
            page => page?,
        };
        if !removal.is_valid() || page.is_none_or(|page| !page.events.is_empty() || to_seq > page.last_seq) {
            return Ok(None);
        }
        Ok(Some(scope.shards().propose_if(id, self.expected.into(), Action::Relate(removal)).await?))
    }

    /// Proposes the compaction. If the range begins with the transcript's leading system message, that
    /// message is excluded, so that it stays in force. It is included if the request replaces it, or if the
    /// range contains nothing else.
    async fn propose(&self, scope: &Scope, id: &ConversationId) -> Result<Outcome, ApiError> {
        let CompactRange { from, to } = self.range;
        if let (true, Some(from_seq), Some(to_seq)) = (self.options.has_whole_rounds, from, to) {
            let removal = Action::RemoveRounds { from_seq, to_seq };
            return Ok(scope.shards().propose_if(id, self.expected.into(), removal).await?);
        }
        if !self.options.replaces_system
            && let Some(system) = leading_system(scope, id).await?
            && from.is_none_or(|from| (1..=system).contains(&from))
            && to.is_none_or(|to| to > system)
        {
            match self.propose_checked(scope, id, CompactRange { from: Some(system + 1), to }).await? {
                // An older summary covers the system message too. The new summary replaces that one.
                Outcome::Rejected(Rejection::InvalidRange { covering: Some((first, _)), .. })
                    if first <= system => {}
                outcome => return Ok(outcome),
            }
        }
        self.propose_checked(scope, id, self.range).await
    }

    /// Proposes the summary, unless `check` finds a [`Harm`] in it.
    async fn propose_checked(
        &self,
        scope: &Scope,
        id: &ConversationId,
        range: CompactRange,
    ) -> Result<Outcome, ApiError> {
        let is_guarded = self.expected.version.is_some() || self.options.read_version.is_some();
        if let Some(checked) = self.check(scope, id, range).await?
            && !is_guarded
        {
            // A rewind may come between the check and the write. Then the summary is checked again, but only
            // once: a busy conversation changes all the time.
            match self.write(scope, id, range, Some(checked)).await? {
                Outcome::Rejected(Rejection::Conflict { .. }) => _ = self.check(scope, id, range).await?,
                outcome => return Ok(outcome),
            }
        }
        self.write(scope, id, range, self.expected.version).await
    }

    /// Fails if the summary would cause a [`Harm`]. Otherwise returns the version at which it was checked, or
    /// `None` if it was not checked.
    async fn check(
        &self,
        scope: &Scope,
        id: &ConversationId,
        range: CompactRange,
    ) -> Result<Option<u64>, ApiError> {
        let CompactOptions { read_version, is_forced, .. } = self.options;
        if is_forced || self.replacement.is_empty() {
            return Ok(None);
        }
        let rejected = |harm: Harm| ApiError::InvalidRequest(harm.to_string());
        let draft = SummaryDraft::of(range, &self.replacement, read_version.is_some());
        if draft.is_blank && read_version.is_some() {
            return Err(rejected(Harm::Blank));
        }
        match scope.shards().check_summary(id, draft).await? {
            // A failed `if_version` takes precedence, so let the write report the conflict.
            Some((version, _)) if self.expected.version.is_some_and(|expected| expected != version) => {
                Ok(None)
            }
            Some((_, Some(harm))) => Err(rejected(harm)),
            checked => Ok(checked.map(|(version, _)| version)),
        }
    }

    async fn write(
        &self,
        scope: &Scope,
        id: &ConversationId,
        range: CompactRange,
        if_version: Option<u64>,
    ) -> Result<Outcome, ApiError> {
        let replacement = self.replacement.clone();
        let read_version = self.options.read_version;
        let guard = Guard { transcript: self.expected.transcript, ..Guard::default() };
        let summary = Action::summarise(range, replacement, if_version, read_version);
        Ok(scope.shards().propose_if(id, guard, summary).await?)
    }
}

/// The seq of the system message that begins the transcript, if more events follow it.
async fn leading_system(scope: &Scope, id: &ConversationId) -> Result<Option<u64>, ApiError> {
    let query = EventsQuery { to_seq: None, skip_rewound: true, ..EventsQuery::only(1) };
    let page = match scope.shards().events(id, query, ReadOptions::default()).await {
        // The first event was trimmed, so it is not a leading system message: those are never trimmed.
        Err(ReadError::ArchiveUnavailable(_)) => None,
        page => page?,
    };
    let Some(first) = page.filter(|page| page.has_more).and_then(|mut page| page.events.pop()) else {
        return Ok(None);
    };
    let role = str::from_utf8(&first.body).ok().and_then(|message| string(get_field(message, "role")?));
    Ok(role.is_some_and(|role| RoleKind::of(&role) == RoleKind::System).then_some(first.seq))
}
