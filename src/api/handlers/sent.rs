//! Says which messages a reply's model was sent, from the manifest in the reply's receipt.

use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::log_pages::{PAGE_BYTES_MAX, PAGE_MAX};
use super::one_event::named;
use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, EventName, Id, Params};
use crate::api::openapi::{Kind, Operation, body, describe, schema};
use crate::api::scope::Scope;
use crate::api::wire::json_writer::Json;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::api::wire::viewed::Viewer;
use crate::conversation::{ConversationId, Fate, Gaps, Reductions};
use crate::formats::others::has_reference;
use crate::formats::receipt::RequestReceipt;
use crate::formats::receipt::manifest::{Recorded, StoredCall};
use crate::formats::receipt::steps::last_call;
use crate::shards::{EventsQuery, ReadOptions, SentPage, SentQuery, SentSummary, WindowMessage, at_least};

/// A model's reply may span several messages, of which only one has the usage. This many messages on each
/// side are searched for it.
const NEIGHBOURS_MAX: u64 = 16;

const REDUCTIONS: [(&str, Reductions); 5] = [
    ("shortened", Reductions::SHORTENED),
    ("results_cleared", Reductions::RESULTS_CLEARED),
    ("parts_skipped", Reductions::PARTS_SKIPPED),
    ("files_replaced", Reductions::FILES_REPLACED),
    ("rewritten", Reductions::REWRITTEN),
];

/// What a reply's model was sent. A figure is null if it is not known.
#[derive(Default, Serialize, ToSchema)]
struct Sent {
    /// The seq of the reply.
    seq: u64,
    /// How much is known about the request: `recorded`, `first_step_only`, `incomplete`, `changed` or
    /// `unknown`.
    status: &'static str,
    /// Unless the status is `recorded`: what is not known, and why.
    message: Option<&'static str>,
    model: Option<String>,
    /// The provider format of the request.
    format: Option<&'static str>,
    /// The step of the fallback that has changed the request.
    fallback: Option<&'static str>,
    /// The tokens that were available for messages.
    budget_tokens: Option<u64>,
    /// The tokens of the messages that were sent.
    used_tokens: Option<u64>,
    /// The tokens of the instructions, tools and output schema.
    reserved_tokens: Option<u64>,
    /// The tokens that were kept free for the output.
    output_tokens: Option<u64>,
    /// The estimate of the whole input.
    input_tokens: Option<u64>,
    /// The input that the provider billed, including `cached_tokens`.
    billed_tokens: Option<u64>,
    cached_tokens: Option<u64>,
    /// A digest of the instructions and tools, which shows whether they differed between two requests.
    preamble_digest: Option<String>,
    /// What became of each event of the log up to the request, in order.
    #[schema(inline)]
    ranges: Vec<SentRange>,
    #[schema(inline)]
    summaries: Vec<SummarySent>,
    /// The events that were sent, as the log has them now.
    #[schema(value_type = Vec<schema::Message>)]
    events: Vec<Box<RawValue>>,
    /// The seqs of those `events` that were removed since.
    removed: Vec<u64>,
    /// The seqs of those `events` whose tool results stand for excerpts of other chats. For the last step,
    /// that may include the reply itself.
    excerpts: Vec<u64>,
    /// The `cursor` for more `events`.
    next_cursor: Option<u64>,
}

#[derive(Serialize, ToSchema)]
struct SentRange {
    /// The first seq of the range.
    from_seq: u64,
    /// The last seq of the range, inclusive.
    to_seq: u64,
    /// How the messages were sent: `whole`, `reduced`, `summarised`, `left_out` or `unknown`.
    state: &'static str,
    /// Why the messages were `reduced` or `left_out`.
    reasons: Vec<&'static str>,
    /// True if the reasons apply only to some of its messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    approximate: Option<bool>,
}

#[derive(Serialize, ToSchema)]
struct SummarySent {
    /// The first seq of the range.
    from_seq: u64,
    /// The last seq of the range, inclusive.
    to_seq: u64,
    /// True if the summary covers a redacted message. It might repeat the redacted text, so `messages` is
    /// empty.
    redacted: bool,
    /// The summary's messages. Only the first page contains them.
    #[schema(value_type = Vec<schema::WindowMessage>)]
    messages: Vec<Box<RawValue>>,
}

pub(crate) struct SentRequest {
    cursor: u64,
    limit: usize,
    links: bool,
    wants_last_step: bool,
    options: ReadOptions,
}

impl FromQuery for SentRequest {
    fn from_query(params: &Query<'_>) -> Result<SentRequest, ApiError> {
        Ok(SentRequest {
            cursor: params.number("cursor", 0..=u64::MAX)?.unwrap_or(0),
            limit: params.number("limit", 0..=PAGE_MAX)?.unwrap_or(PAGE_MAX),
            links: params.wants_links()?,
            wants_last_step: params.choice("step", &[("first", false), ("last", true)])?.unwrap_or(false),
            options: ReadOptions::from_query(params)?,
        })
    }
}

pub(crate) async fn read(
    State(scope): State<Scope>,
    name: EventName,
    Id(id): Id,
    _: AcceptsJson,
    Params(SentRequest { cursor, limit, links, wants_last_step, options }): Params<SentRequest>,
) -> Result<Response, ApiError> {
    let (reply, version) = named(&scope, &id, name, options, false).await?;
    let last = last_call(&reply.body);
    let has_last = last.is_some();
    let call = match last.filter(|_| wants_last_step) {
        Some(last) => last,
        None => call_of(&scope, &id, reply.seq, &reply.body, version).await?,
    };
    let StoredCall { billed_tokens, cached_tokens, .. } = call;
    let mut sent = Sent { seq: reply.seq, billed_tokens, cached_tokens, ..Sent::default() };
    let receipt = call.receipt.as_deref().unwrap_or_default();
    if let Some(RequestReceipt { window, reserved }) = RequestReceipt::parse(receipt) {
        sent.used_tokens = Some(window.tokens.into());
        (sent.reserved_tokens, sent.output_tokens) = reserved.map(|it| (it.preamble, it.output)).unzip();
    }
    let mut is_complete = true;
    let recorded = Recorded::in_receipt(receipt);
    let has_manifest = recorded.is_some();
    if let Some(Recorded { manifest, input_tokens, preamble, format, step, model }) = recorded {
        sent.model = model;
        sent.format = format.map(|format| format.name());
        sent.fallback = step.map(|step| step.name());
        sent.budget_tokens = Some(manifest.budget_tokens);
        sent.input_tokens = Some(input_tokens);
        sent.preamble_digest = preamble.map(|digest| format!("{digest:04x}"));
        if manifest.last_seq() < reply.seq {
            let query = SentQuery { manifest, cursor, limit, limit_bytes: PAGE_BYTES_MAX };
            let page = scope.shards().sent(&id, query, at_least(version)).await?.ok_or(ApiError::NotFound)?;
            is_complete = knows_all(&page);
            sent.fill(page, &scope.viewer(&id, links))
                .map_err(|error| ApiError::Internal(format!("a message cannot be read: {error}")))?;
        }
    }
    if has_last && wants_last_step {
        // The receipt covers only the window. The adapter has added the reply's earlier steps to it.
        (sent.input_tokens, sent.output_tokens) = (None, None);
        sent.excerpts.extend(has_reference(&reply.body).then_some(reply.seq));
    }
    let (status, message) = if receipt.starts_with("changed") {
        (
            "changed",
            "The application changed the request, or could not tell which request this reply answers.",
        )
    } else if receipt.is_empty() {
        ("unknown", "This message has no receipt. It is no reply, was redacted, or was stored without one.")
    } else if !has_manifest {
        ("unknown", "The receipt is of an earlier release, a guest's copy, or a read that named no model.")
    } else if sent.ranges.is_empty() {
        ("unknown", "The receipt describes another log. The reply was probably copied into this one.")
    } else if !is_complete {
        (
            "incomplete",
            "The receipt had no room for all ranges, or the log no longer has one of its summaries.",
        )
    } else if call.has_later_steps && has_last {
        ("first_step_only", "This is the first request of the reply. `step=last` reads its last one.")
    } else if call.has_later_steps {
        ("first_step_only", "This is the first request of the reply. Its later steps are not recorded.")
    } else {
        ("recorded", "")
    };
    sent.status = status;
    sent.message = Some(message).filter(|message| !message.is_empty());
    Ok(response::json(StatusCode::OK, &sent))
}

pub(crate) fn read_doc() -> Operation {
    describe("read_what_was_sent", "Read which messages a reply's model was sent")
        .id()
        .seq()
        .query("cursor", Kind::Number, "The `next_cursor` of the previous page.")
        .query(
            "limit",
            Kind::Within(0, PAGE_MAX as u32),
            "The maximum number of `events` on a page, 1,000 by default.",
        )
        .query(
            "step",
            Kind::OneOf(&["first", "last"]),
            "Which model call of an AI SDK reply to describe. The default is `first`.",
        )
        .media()
        .freshness()
        .responds(200, "What was sent, and what was left out.", body::<Sent>())
        .may_be_trimmed()
        .fails(&[400, 404])
}

/// Returns the model call that a reply records. Missing usage is taken from a nearby message with the same
/// receipt.
async fn call_of(
    scope: &Scope,
    id: &ConversationId,
    seq: u64,
    body: &[u8],
    version: u64,
) -> Result<StoredCall, ApiError> {
    let call = StoredCall::of(body);
    // Markers such as `changed` are not real receipts, and do not identify one model call.
    if call.billed_tokens.is_some() || call.receipt.as_deref().and_then(RequestReceipt::parse).is_none() {
        return Ok(call);
    }
    for descending in [true, false] {
        for distance in 1..=NEIGHBOURS_MAX {
            let query =
                EventsQuery::only(if descending { seq.saturating_sub(distance) } else { seq + distance });
            let page = scope.events(id, query, at_least(version)).await?;
            let other = page.events.first().map(|event| StoredCall::of(&event.body));
            match other.filter(|other| other.receipt == call.receipt) {
                Some(other) if other.billed_tokens.is_some() => {
                    return Ok(StoredCall { has_later_steps: call.has_later_steps, ..other });
                }
                Some(_) => {}
                None => break,
            }
        }
    }
    Ok(call)
}

fn knows_all(page: &SentPage) -> bool {
    let covered = Gaps::from_iter(page.summaries.iter().map(|summary| (summary.from_seq, summary.to_seq)));
    page.ranges.iter().all(|&(from_seq, to_seq, fate)| match fate {
        Fate::Summarised => covered.at_or_after(from_seq) > to_seq,
        fate => fate != Fate::Unknown,
    })
}

impl Sent {
    fn fill(&mut self, page: SentPage, viewer: &Viewer) -> serde_json::Result<()> {
        let raw = |write: &dyn Fn(&mut Json)| {
            let mut json = Json::with_capacity(256);
            write(&mut json);
            serde_json::from_slice::<Box<RawValue>>(&json.finish())
        };
        for event in page.events.iter().filter_map(|event| viewer.event(event)) {
            self.events.push(raw(&|json| _ = json.event_on_one_line(&event))?);
        }
        for SentSummary { from_seq, to_seq, is_redacted, messages } in page.summaries {
            let messages = messages.into_iter().map(|(body, token_count, inserted_at_ms)| {
                let message =
                    WindowMessage { seq: from_seq, to_seq: Some(to_seq), body, token_count, inserted_at_ms };
                raw(&|json| _ = json.message(&message))
            });
            let messages = messages.collect::<Result<_, _>>()?;
            self.summaries.push(SummarySent { from_seq, to_seq, redacted: is_redacted, messages });
        }
        self.next_cursor = page.events.last().filter(|_| page.has_more).map(|event| event.seq);
        self.ranges = page.ranges.into_iter().map(SentRange::from).collect();
        self.removed = page.removed;
        self.excerpts = page.events.iter().filter(|it| has_reference(&it.body)).map(|it| it.seq).collect();
        Ok(())
    }
}

impl From<(u64, u64, Fate)> for SentRange {
    fn from((from_seq, to_seq, fate): (u64, u64, Fate)) -> SentRange {
        let (state, reasons) = match fate {
            Fate::Sent(Reductions::NONE) => ("whole", Vec::new()),
            Fate::Sent(applied) => {
                let reasons = REDUCTIONS.iter().filter(|(_, one)| applied.has(*one));
                ("reduced", reasons.map(|(name, _)| *name).collect())
            }
            Fate::Summarised => ("summarised", Vec::new()),
            Fate::LeftOut(reason) => ("left_out", vec![reason.as_str()]),
            Fate::Overflow => ("left_out", vec!["overflow"]),
            Fate::Halved => ("left_out", vec!["half"]),
            Fate::Emptied => ("left_out", vec!["emptied"]),
            Fate::Unknown => ("unknown", Vec::new()),
        };
        let is_approximate = matches!(fate, Fate::Sent(applied) if applied.has(Reductions::APPROXIMATE));
        SentRange { from_seq, to_seq, state, reasons, approximate: is_approximate.then_some(true) }
    }
}
