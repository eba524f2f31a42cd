//! The window of a conversation, also as a request to a provider's model.

use std::sync::LazyLock;
use std::time::Instant;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use http::StatusCode;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::api::error::ApiError;
use crate::api::extract::{AcceptsJson, BatchBody, Id, Params};
use crate::api::openapi::{Kind, Operation, OperationDraft, body, describe, schema};
use crate::api::scope::Scope;
use crate::api::transport::body::Received;
use crate::api::windows::{self, Delta, WholeRequest, WindowParams, WindowResponse};
use crate::api::wire::etag::ConditionalGet;
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::response;
use crate::api::wire::shape::must_be;
use crate::conversation::{ConversationId, Description, Policy, Revision, WindowQuery};
use crate::formats::Format;
use crate::formats::fallback::{Probing, Retry};
use crate::formats::family::{Model, NAME_BYTES_MAX, OldReasoning};
use crate::formats::receipt::unread::Truncation;
use crate::formats::reduce::converted::ConvertedTools;
use crate::formats::request::{CacheTtl, Instructions, InvalidInstructions, Target};
use crate::logging::Retried;
use crate::shards::ReadOptions;

pub(crate) async fn read(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(request): Params<WindowRequest>,
    cached: ConditionalGet,
) -> Result<Response, ApiError> {
    respond(&scope, &id, request, cached, None).await
}

/// Reads the window that fits into a model's context alongside the rest of the call in the body.
pub(crate) async fn fit(
    State(scope): State<Scope>,
    Id(id): Id,
    _: AcceptsJson,
    Params(request): Params<WindowRequest>,
    BatchBody(call): BatchBody,
) -> Result<Response, ApiError> {
    respond(&scope, &id, request, ConditionalGet::never(), Some(&call)).await
}

async fn respond(
    scope: &Scope,
    id: &ConversationId,
    mut request: WindowRequest,
    cached: ConditionalGet,
    call: Option<&Received>,
) -> Result<Response, ApiError> {
    // `if_version` and `If-None-Match` refer to the current version, even if the window is of an older one.
    let described = request.describe(scope, id).await?;
    let revision = Revision::from(&described);
    if cached.has(revision) {
        return Ok(cached.not_modified(revision));
    }
    if let Some(call) = call {
        request.fit_beside(scope, call, described.token_budget).await?;
    }
    let rendered = request.render(scope, id, &described).await?;
    let is_as_described = request.window.query.at_version.is_some() || rendered.version == described.version;
    let response = response::respond(StatusCode::OK, request.body(rendered)?);
    Ok(if is_as_described { cached.with_etag(response, revision) } else { response })
}

/// Logs rarely, because one model server may truncate every request of every conversation.
fn log_truncation(
    id: &ConversationId,
    Truncation { sent_tokens, billed_tokens, context_tokens }: Truncation,
) {
    static TRUNCATIONS: LazyLock<Retried> = LazyLock::new(Retried::default);
    if TRUNCATIONS.failed() {
        let conversation_id = id.as_str();
        tracing::warn!(
            event = "model_truncates",
            conversation_id,
            sent_tokens,
            billed_tokens,
            context_tokens
        );
    }
}

pub(crate) fn read_doc() -> Operation {
    let read = describe("read_window_to_send", "Read what to send to a model");
    window_doc(read).conditional().fails(&[400, 404, 408, 409, 413])
}

pub(crate) fn fit_doc() -> Operation {
    let summary = "Read what fits into a model's context alongside its instructions, tools and output";
    window_doc(describe("fit_window_to_send", summary))
        .query(
            "with_instructions",
            Kind::Flag,
            "With `format`: puts the posted instructions into the request. False by default.",
        )
        .takes(body::<schema::ModelCall>(), false)
        .fails(&[400, 404, 408, 409, 413, 415])
}

fn window_doc(operation: OperationDraft) -> OperationDraft {
    operation
        .id()
        .query(
            "budget_tokens",
            Kind::Number,
            "The window's maximum size in tokens. The default is the conversation's budget.",
        )
        .query(
            "messages_only",
            Kind::Flag,
            "For a caller that does not know the model's context: reported usage takes none of the budget, \
             and the newest user message is not shortened. False by default.",
        )
        .query(
            "reserved_tokens",
            Kind::Number,
            "The tokens of your instructions and tools. They count against the limit after an overflow.",
        )
        .query(
            "at_version",
            Kind::Number,
            "Returns the window as it was at this version. The default is the current version.",
        )
        .if_version()
        .query(
            "explain",
            Kind::Flag,
            "Adds `left_out` and `notes`, which say what was left out and why. False by default.",
        )
        .query(
            "delta",
            Kind::Text,
            "Avoids resending messages. Pass `start`, and then the last `next_delta`. Messages that the \
             previous response contained then appear as `[from, count]`. Off by default.",
        )
        .query("model", Kind::Text, "Count the messages for this model, and apply the rules of its family.")
        .query("family", Kind::Text, "The family of a `model` whose name does not show it.")
        .query(
            "old_reasoning",
            Kind::OneOf(&["read", "dropped"]),
            "Whether the model reads the unsigned reasoning of earlier turns. By default, `model` decides.",
        )
        .query(
            "preamble_id",
            Kind::Text,
            "Identifies instructions and tools that you do not post, so that the receipt records when they \
             change. Pass any string that changes with them.",
        )
        .query(
            "recall",
            Kind::Flag,
            "Makes the placeholders of omitted content point the model to the recall tool. By default, \
             they do so only if you post that tool.",
        )
        .query(
            "keep_interrupted",
            Kind::Flag,
            "Without `format`: keep the tool calls that a user message has interrupted. Off by default.",
        )
        .query("format", Kind::FORMAT, "Respond with the next request to this provider's model.")
        .query(
            "strict",
            Kind::Flag,
            "With `openai-chat`: makes roles alternate, for strict chat templates. By default, `model` \
             decides.",
        )
        .query(
            "names",
            Kind::Flag,
            "With `format`: puts each speaker's `name` before the text. False by default.",
        )
        .query(
            "cache_ttl",
            Kind::OneOf(&["5m", "1h"]),
            "With `format`: add cache breakpoints that last this long.",
        )
        .query("retry", Kind::Text, "After a rejection: the `retry` that `recovery` has returned.")
        .query(
            "probe",
            Kind::Flag,
            "Lets the server leave out the active fallback steps, to test whether they are still needed. \
             Set it only if you retry a rejected model call. False by default.",
        )
        .query(
            "probe_in_turn",
            Kind::Flag,
            "With `probe`: also allows probes between the model calls of one turn. Set it only if you \
             report a `5xx` or a lost connection to `recovery` too. False by default.",
        )
        .converted()
        .freshness()
        .responds(200, "The messages, or the request made of them.", body::<schema::Window>())
        .may_be_trimmed()
}

/// The parameters of a request for a window.
pub(crate) struct WindowRequest {
    window: WindowParams,
    model: Option<String>,
    family: Option<Model>,
    old_reasoning: Option<OldReasoning>,
    converted: ConvertedTools,
    delta: Option<Delta>,
    /// A version check: the response is `409` unless this is the current version. A client that wants to skip
    /// an unchanged window sends `If-None-Match` instead.
    if_version: Option<u64>,
    with_instructions: bool,
    /// The posted instructions, if the request is to have them.
    instructions: Option<Instructions>,
}

impl FromQuery for WindowRequest {
    fn from_query(params: &Query<'_>) -> Result<WindowRequest, ApiError> {
        let with_instructions = params.flag("with_instructions", false)?;
        WindowRequest::parse(params, params.format()?, with_instructions)
    }
}

impl WindowRequest {
    fn parse(
        params: &Query<'_>,
        format: Option<Format>,
        with_instructions: bool,
    ) -> Result<WindowRequest, ApiError> {
        if with_instructions && format.is_none() {
            return Err(ApiError::InvalidRequest("with_instructions=true requires a format".into()));
        }
        let strict = params.flag("strict", false)?;
        let names = params.flag("names", false)?;
        if strict && format != Some(Format::OpenaiChat) {
            return Err(ApiError::InvalidRequest("strict=true requires format=openai-chat".into()));
        }
        if names && format.is_none() {
            return Err(ApiError::InvalidRequest("names=true requires a format".into()));
        }
        let cache_ttl =
            params.choice("cache_ttl", &[("5m", CacheTtl::FiveMinutes), ("1h", CacheTtl::Hour)])?;
        if cache_ttl.is_some() && format.is_none() {
            return Err(ApiError::InvalidRequest("cache_ttl requires a format".into()));
        }
        let target = format.map(|format| Target { strict, names, cache_ttl, ..format.into() });
        let query = WindowQuery {
            budget_tokens: params.number("budget_tokens", 0..=u64::MAX)?,
            at_version: params.number("at_version", 0..=u64::MAX)?,
            explain: params.flag("explain", false)?,
            for_request: format.is_some(),
            keep_interrupted: params.flag("keep_interrupted", false)?,
            for_responses: format == Some(Format::OpenaiResponses),
            reserved_tokens: params.number("reserved_tokens", 0..=u64::from(u32::MAX))?,
            // Speakers' names change the text of every message.
            preamble: params
                .text("preamble_id")?
                .map(|id| xxh3_64(id.as_bytes()) ^ u64::from(names))
                .or(names.then_some(1)),
            reasoning: None,
            kept_cut: None,
            messages_only: params.flag("messages_only", false)?,
            names_recall: params.flag("recall", false)?,
        };
        let if_version = params.number("if_version", 0..=u64::MAX)?;
        let retry = |token: &str| {
            Retry::parse(token).ok_or_else(|| must_be("retry", "one that `recovery` has returned"))
        };
        let retry = params.text("retry")?.map(retry).transpose()?;
        Ok(WindowRequest {
            window: WindowParams {
                query,
                options: ReadOptions::from_query(params)?,
                target,
                whole: None,
                model: Model::default(),
                retry,
                probing: match (params.flag("probe", false)?, params.flag("probe_in_turn", false)?) {
                    (false, _) => Probing::Never,
                    (true, false) => Probing::BetweenTurns,
                    (true, true) => Probing::WithinTurns,
                },
            },
            converted: params.converted()?,
            model: params.text("model")?.map(str::to_owned),
            family: params
                .text("family")?
                .map(Model::of_family)
                .transpose()
                .map_err(ApiError::InvalidRequest)?,
            old_reasoning: params.choice("old_reasoning", &OldReasoning::CHOICES)?,
            delta: params.text("delta")?.map(Delta::parse).transpose()?,
            if_version,
            with_instructions,
            instructions: None,
        })
    }

    /// Reads the parameters in the `call` of a begin, for a reply in this format. Also returns the rest of
    /// `call`, which is the body of a `POST`.
    pub(crate) fn in_call(call: &str, of_reply: Option<Format>) -> Result<(WindowRequest, String), ApiError> {
        let of_body = ["model", "family", "old_reasoning", "instructions"];
        Query::in_object(call, &of_body, |params| {
            let required = || must_be("call.format", "a provider's format, if that of the reply is none");
            let format = params.format()?.or(of_reply).ok_or_else(required)?;
            WindowRequest::parse(params, Some(format), true)
        })
    }

    /// The newest version that the conversation must have for this window, with the parameter that names it.
    pub(crate) fn required_version(&self) -> Option<(u64, &'static str)> {
        let at_version = self.window.query.at_version.map(|version| (version, "at_version"));
        at_version.max(self.window.options.min_version.map(|version| (version, "min_version")))
    }

    /// Describes the conversation as freshly as the request asks.
    pub(crate) async fn describe(&self, scope: &Scope, id: &ConversationId) -> Result<Description, ApiError> {
        let described = scope.shards().describe(id, self.window.options).await?.ok_or(ApiError::NotFound)?;
        self.check_version(described.version)?;
        Ok(described)
    }

    /// Makes the window fit beside the rest of a model call. `token_budget` is the conversation's. Returns
    /// the size of the model's context, if the call states it.
    pub(crate) async fn fit_beside(
        &mut self,
        scope: &Scope,
        call: &Received,
        token_budget: u64,
    ) -> Result<Option<u64>, ApiError> {
        let window = &mut self.window;
        let format = window.target.map(|target| target.format);
        let WindowQuery { budget_tokens: asked, messages_only, .. } = window.query;
        let parser = &scope.app.body_parser;
        let (whole, model) =
            WholeRequest::read(parser, call, format, token_budget, asked, messages_only).await?;
        window.query.budget_tokens = Some(whole.budget_tokens);
        window.query.reserved_tokens = Some(whole.reserved_tokens);
        if let Some(posted) = whole.preamble {
            window.query.preamble =
                Some(xxh3_64_with_seed(&posted.to_le_bytes(), window.query.preamble.unwrap_or(0)));
        }
        window.query.names_recall |= whole.has_recall_tool;
        window.target = window.target.map(|target| Target { has_tools: whole.has_tools, ..target });
        window.whole = Some(whole);
        self.model = model.or(self.model.take());
        if let Some(format) = format.filter(|_| self.with_instructions) {
            self.instructions = Instructions::of(&call.bytes, format).map_err(|InvalidInstructions| {
                must_be("instructions", "a string, or a list of the provider's blocks")
            })?;
        }
        Ok(whole.context_tokens)
    }

    /// Renders the window of a conversation that was just described.
    pub(crate) async fn render(
        &self,
        scope: &Scope,
        id: &ConversationId,
        described: &Description,
    ) -> Result<WindowResponse, ApiError> {
        let started = Instant::now();
        let mut window = self.window;
        let model = self.model.clone().filter(|model| model.len() <= NAME_BYTES_MAX);
        let family = window.whole.and_then(|whole| whole.family).or(self.family);
        let old_reasoning = window.whole.and_then(|whole| whole.old_reasoning).or(self.old_reasoning);
        window.model = Model::of(model.as_deref(), family).with_stated(old_reasoning);
        window.query.reasoning = window.model.binding;
        let is_current = window.query.at_version.is_none();
        let converted = self.converted.clone();
        let cache = &scope.app.windows;
        let rendered =
            windows::render(scope.shards(), cache, id, window, model, converted, described.version).await?;
        if is_current {
            // The conversation may have changed since `if_version` was checked.
            self.check_version(rendered.version)?;
        }
        let metrics = &scope.app.metrics;
        metrics.window_latency_ms.observe(started.elapsed().as_secs_f64() * 1_000.0);
        metrics.snapshot_token_count.observe(rendered.used_tokens as f64);
        if let Some(truncation) = rendered.truncation.filter(|_| is_current) {
            metrics.truncated_windows.inc();
            log_truncation(id, truncation);
        }
        let Some(instructions) = &self.instructions else { return Ok(rendered) };
        let is_auto = Policy::parse(described.policy.clone()).is_ok_and(|policy| policy.auto().is_some());
        Ok(rendered.edited(|window| instructions.edit(window, is_auto)))
    }

    /// The body of the response, without what `delta` says that the client has.
    pub(crate) fn body(&self, rendered: WindowResponse) -> Result<Body, ApiError> {
        Ok(match &self.delta {
            Some(delta) => Body::from(delta.apply(&rendered)?),
            None => rendered.into_body(),
        })
    }

    fn check_version(&self, current: u64) -> Result<(), ApiError> {
        match self.if_version {
            Some(expected) if expected != current => Err(ApiError::Conflict { expected, current }),
            _ => Ok(()),
        }
    }
}
