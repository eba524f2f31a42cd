//! Redacts a message wherever its conversation has it.
//!
//! | What | Is reached by |
//! | --- | --- |
//! | The event and its copies, and the summaries that may repeat it | the first command |
//! | The other texts that the message has had. By ID, every event with that ID | a command for each |
//! | By ID, a queued message | a withdrawal |
//! | Results of the recall tool that quote any of these | a command for each |
//!
//! After a failure, repeating the request does the rest. Summaries and results are reached only once the
//! upgrade to protocol 21 is final, since a redaction must not make it final.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use utoipa::ToSchema;

use super::one_event::{at_least, check_generation, named, read_named};
use super::queue;
use crate::api::error::ApiError;
use crate::api::error::body::Range;
use crate::api::extract::{AcceptsJson, EventName, Id, Params, VersionInBody};
use crate::api::log_detail::Detail;
use crate::api::openapi::{Kind, Operation, body, describe};
use crate::api::precondition::Preconditions;
use crate::api::scope::Scope;
use crate::api::wire::query::ForCopy;
use crate::api::wire::response;
use crate::conversation::{Action, ConversationId, Outcome, PROTOCOL_21, QueueRejection};
use crate::formats::recall::quotes::{Quotes, Quoting};
use crate::formats::stored::redacted::{is_redacted, placeholder};
use crate::shards::{EventsQuery, ReadError, ReadOptions, StoredEvent, erasure_number};

/// How much of the log one read of the search for quotes returns.
const PAGE_EVENTS: usize = 1_000;
const PAGE_BYTES: u64 = 4 << 20;

/// The redaction of one message. Its erasure from the files has begun.
#[derive(Serialize, ToSchema)]
#[schema(as = ErasedWords)]
struct Redaction {
    /// The number of the erasure. `GET /v1/erasures/{erasure}` reports its progress.
    erasure: u64,
    /// The conversation's version.
    version: u64,
    /// The ranges of the summaries that were ended, because they may have repeated the message.
    ended_summaries: Vec<Range>,
    /// The seqs of the recall tool's results that quoted the message, and were redacted too.
    redacted_results: Vec<u64>,
    /// The seqs of events that still quote the message in such a result. They stay, because they have other
    /// parts too.
    quoted_by: Vec<u64>,
    /// The ranges of summaries that cover the message and stay, as before an upgrade is final.
    summaries: Vec<Range>,
}

/// A request in progress.
struct Redacting<'a> {
    scope: &'a Scope,
    id: &'a ConversationId,
    is_upgrade_final: bool,
    /// The log index of the last command. Erasures of a conversation finish in order, so it stands for all.
    index: u64,
    version: u64,
    ended_summaries: BTreeSet<(u64, u64)>,
    kept_summaries: BTreeSet<(u64, u64)>,
}

pub(crate) async fn redact(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    _: AcceptsJson,
    Params(ForCopy(is_for_copy)): Params<ForCopy>,
    conditions: Preconditions,
    VersionInBody(expected): VersionInBody,
) -> Result<Response, ApiError> {
    let first = Target::read(&scope, &id, name.clone()).await?;
    let mut redacting = Redacting {
        scope: &scope,
        id: &id,
        is_upgrade_final: scope.shards().requires_protocol(PROTOCOL_21),
        index: 0,
        version: first.version,
        ended_summaries: BTreeSet::new(),
        kept_summaries: BTreeSet::new(),
    };
    let outcome = conditions.propose(&scope, &id, expected, redacting.action(&first)?).await?;
    redacting.note(&first, outcome)?;
    // Withdraw before searching the log, so that no queued message joins the log unnoticed.
    let is_still_queued = match &name {
        EventName::Id(event_id) => {
            queue::withdraw_by_id(&scope, &id, event_id, &mut redacting.version).await?
        }
        EventName::Seq(_) => false,
    };
    // From now on no write adds a copy, so this finds all of them.
    let (forms, searched) = redacting.forms_of(&name, first.event.seq).await?;
    for seq in forms.iter().filter(|seq| **seq != first.event.seq) {
        redacting.unless_redacted(*seq).await?;
    }
    searched?;
    // An import and a restore repeat each redaction of the original by a request of its own.
    let (redacted_results, quoted_by) = match forms.first() {
        Some(oldest) if redacting.is_upgrade_final && !is_for_copy => redacting.quotes_from(*oldest).await?,
        _ => Default::default(),
    };
    if is_still_queued {
        return Err(ApiError::Queue(QueueRejection::IdTaken));
    }
    let accepted = Redaction {
        erasure: erasure_number(&id, redacting.index),
        version: redacting.version,
        ended_summaries: redacting.ended_summaries.into_iter().map(Range::from).collect(),
        redacted_results,
        quoted_by,
        summaries: redacting.kept_summaries.into_iter().map(Range::from).collect(),
    };
    Ok(Detail::Erasure(accepted.erasure).on(response::json(StatusCode::ACCEPTED, &accepted)))
}

pub(crate) fn redact_doc() -> Operation {
    describe("erase_event", "Redact one event; it keeps its seq")
        .id()
        .seq()
        .if_version()
        .guarded()
        .query(
            "copy",
            Kind::Flag,
            "Repeats a redaction in a copy of a log, and redacts no results that quote it.",
        )
        .responds(202, "The message's content can no longer be read.", body::<Redaction>())
        .may_be_trimmed()
        .fails(&[400, 404, 409])
}

/// An event that is to be redacted.
struct Target {
    event: StoredEvent,
    /// The version at which it was read.
    version: u64,
    /// Whether the message is lost. `event` then has a placeholder as its body, but must still be redacted,
    /// or a repair would restore the content.
    is_lost: bool,
}

impl Target {
    async fn read(scope: &Scope, id: &ConversationId, name: EventName) -> Result<Target, ApiError> {
        let options = ReadOptions::default();
        let read = named(scope, id, name.clone(), options, false).await;
        let is_lost = matches!(read, Err(ApiError::Lost(_)));
        let as_placeholder = |seq| EventsQuery { as_placeholders: true, ..EventsQuery::only(seq) };
        let (event, version) =
            if is_lost { read_named(scope, id, name, options, as_placeholder).await? } else { read? };
        Ok(Target { event, version, is_lost })
    }

    fn is_redacted(&self) -> bool {
        !self.is_lost && is_redacted(&self.event.body)
    }
}

impl Redacting<'_> {
    /// A summary of a message that is redacted already was either written without it, or has been kept.
    fn ends_summaries(&self, target: &Target) -> bool {
        self.is_upgrade_final && !target.is_redacted()
    }

    /// The placeholder is created here, so that replicas need not read the original message.
    fn action(&self, target: &Target) -> Result<Action, ApiError> {
        let StoredEvent { seq, ref body, .. } = target.event;
        let placeholder = str::from_utf8(body).ok().and_then(placeholder);
        let placeholder =
            placeholder.ok_or_else(|| ApiError::Internal(format!("event {seq} cannot be read")))?;
        let ends_summaries = self.ends_summaries(target);
        Ok(Action::Redact { seq, placeholder, at_version: Some(self.version), ends_summaries })
    }

    fn note(&mut self, target: &Target, outcome: Outcome) -> Result<(), ApiError> {
        let Outcome::Redacted { index, version, summaries } = outcome else {
            return Err(ApiError::unexpected(outcome));
        };
        (self.index, self.version) = (index, version);
        if self.ends_summaries(target) {
            self.ended_summaries.extend(summaries);
        } else {
            self.kept_summaries.extend(summaries);
        }
        Ok(())
    }

    async fn unless_redacted(&mut self, seq: u64) -> Result<(), ApiError> {
        let target = Target::read(self.scope, self.id, EventName::Seq(seq)).await?;
        if target.is_redacted() {
            return Ok(());
        }
        let outcome = self.scope.shards().propose(self.id, self.action(&target)?).await?;
        self.note(&target, outcome)
    }

    /// Finds the events that must be redacted along with `seq`, and its original. Also returns whether the
    /// whole log could be searched: if the archive is down, the events that were found must still be
    /// redacted.
    async fn forms_of(
        &self,
        name: &EventName,
        seq: u64,
    ) -> Result<(BTreeSet<u64>, Result<(), ReadError>), ApiError> {
        let query = EventsQuery {
            with_other_texts: true,
            with_versions: true,
            only_originals: true,
            as_placeholders: true,
            ..EventsQuery::only(seq)
        };
        let options = at_least(self.version);
        let mut forms = BTreeSet::from([seq]);
        for event in self.scope.events(self.id, query, options).await?.events {
            forms.extend(event.other_texts.into_iter().chain(event.copy_of));
        }
        let mut searched = Ok(());
        if let EventName::Id(event_id) = name {
            let shards = self.scope.shards();
            searched = shards.find_all_events(self.id, event_id).await.map(|all| forms.extend(all));
            if searched.is_err()
                && let Some(found) = shards.find_event(self.id, event_id, options).await?
            {
                forms.extend(found.earlier.into_iter().chain(found.seq));
            }
        }
        Ok((forms, searched))
    }

    /// Reads the log from `seq` on, and redacts the results that quote a redacted message. Returns their
    /// seqs, and those of the events that have other parts too.
    async fn quotes_from(&mut self, mut seq: u64) -> Result<(Vec<u64>, Vec<u64>), ApiError> {
        let mut quotes = Quotes::default();
        let (mut redacted, mut kept) = (Vec::new(), Vec::new());
        let mut limit = PAGE_EVENTS;
        loop {
            let query =
                EventsQuery { to_seq: None, limit, limit_bytes: PAGE_BYTES, ..EventsQuery::only(seq) };
            let page = match self.scope.events(self.id, query, at_least(self.version)).await {
                // A lost message fails its whole page. Narrow the page down to it, and skip it.
                Err(ApiError::Lost(_)) => {
                    (seq, limit) = if limit == 1 { (seq + 1, PAGE_EVENTS) } else { (seq, limit / 2) };
                    continue;
                }
                page => page?,
            };
            check_generation(&page, Some(self.version))?;
            for event in &page.events {
                match quotes.read(event.seq, &event.body) {
                    Some(Quoting::Whole) => {
                        self.unless_redacted(event.seq).await?;
                        redacted.push(event.seq);
                    }
                    Some(Quoting::InPart) => kept.push(event.seq),
                    None => {}
                }
                seq = event.seq + 1;
            }
            if !page.has_more {
                return Ok((redacted, kept));
            }
        }
    }
}
