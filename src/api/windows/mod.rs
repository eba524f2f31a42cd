//! Renders windows. A turn adds a few messages to a window and drops a few, so most of the JSON is reused
//! from the last response.
//!
//! The JSON of a response can be cut at a [`Boundary`] between two messages. A [`Section`] is the JSON
//! between two boundaries, and the cached [`WindowResponse`] keeps its sections. The next read leaves a
//! [`Gap`] for each section that is still in the window, and neither reads nor writes those messages.
//!
//! # Example
//!
//! A client reads messages 1 to 9 as a request to a model. The assistant wrote the even ones, and a request
//! has a boundary (`|`) before each round of the assistant. Message 5 has an image. The messages are long
//! enough that two fill a section, whose size `response.rs` chooses. Then the client appends 10 and 11, and
//! the budget drops 1 and 2.
//!
//! ```text
//! first response    {"version":9,…  1 | 2 3 | 4 5 | 6 7 | 8 9 ]}}
//! its sections                           A           B
//!
//! read and written  {"version":11,…       3 | 4 5 | gap | 8 9 | 10 11 ]}}
//! its sections                                       B     C
//! ```
//!
//! The second response shares the bytes of B with the first. Everything else is written again:
//!
//! - The bytes before the first boundary and after the last one are never in a section. They hold the version
//!   and the system prompt, and providers have rules for how a request begins and ends.
//! - Section A has lost message 2. A section is reused whole or not at all, so a redaction of 3 would also
//!   discard it.
//! - 4 and 5 are in no section, because newer images can displace the one in 5. `formats/request/section.rs`
//!   lists all such dependencies.
//! - 8 and 9 were after the last boundary. Now they lie between two, and become section C.
//!
//! If B cannot be reused after all, for example because 10 repeats the id of a tool call in 6, the whole
//! window is read again without gaps. A window without a `format` is simpler: it has a boundary between any
//! two messages, and no message depends on another.
//!
//! # Steps
//!
//! 1. [`render`] passes the sections of the cached response to the read.
//! 2. `shards/reads/sections.rs` finds them among the messages that the new window selects, and leaves gaps
//!    for them. That may happen on another node, which gets only what the sections are recognised by.
//! 3. [`write()`] writes the JSON of the other messages.
//! 4. [`WindowResponse::assemble`] fills the gaps, and cuts new sections.
//!
//! [`Section`]: request::Section
//! [`Gap`]: request::Gap

mod cache;
mod delta;
mod fallback;
mod manifest;
mod response;
mod whole_request;

use std::mem;

use self::cache::Budget;
pub(crate) use self::cache::WindowCache;
pub(crate) use self::delta::Delta;
pub(crate) use self::response::WindowResponse;
pub(crate) use self::whole_request::WholeRequest;
use super::error::ApiError;
use super::wire::{self, response::RequestSizes};
use crate::conversation::{ConversationId, OverBudget, WindowQuery};
use crate::formats::fallback::{Fallback, Probing, Retry};
use crate::formats::family::{Model, Roles};
use crate::formats::reduce::converted::ConvertedTools;
use crate::formats::request::{self, Boundary, Caching, Gap, Request, RequestInput, Shown, Target};
use crate::shards::{Consistency, ReadOptions, SectionKey, Shards, Window, WindowRead};

/// Which window is asked for, and in which form.
#[derive(Clone, Copy)]
pub(crate) struct WindowParams {
    pub query: WindowQuery,
    pub options: ReadOptions,
    /// If set, the response is a request to this provider's model instead of the window.
    pub target: Option<Target>,
    /// The budget of a posted model call. If set, `query` already contains its `budget_tokens`.
    pub whole: Option<WholeRequest>,
    pub model: Model,
    /// If set, a provider has rejected the last request.
    pub retry: Option<Retry>,
    pub probing: Probing,
}

/// The inputs of a response besides its cache key. Responses that differ only in these share a cache entry,
/// and so reuse its sections.
#[derive(Clone, Default, PartialEq)]
struct Asked {
    query: WindowQuery,
    whole: Option<WholeRequest>,
    model: Option<String>,
    family: Model,
    converted: ConvertedTools,
    probing: Probing,
}

impl Asked {
    /// Whether both requests shorten a message to the same text. Sections do not record how they were
    /// shortened.
    fn shortens_as(&self, other: &Asked) -> bool {
        self.model == other.model
            && self.family.template() == other.family.template()
            && self.query.names_recall == other.query.names_recall
    }
}

/// Returns the response with a conversation's window, as counted for `model`. `version` is the conversation's
/// version, which the caller has just read.
pub(crate) async fn render(
    shards: &Shards,
    cache: &WindowCache,
    id: &ConversationId,
    params: WindowParams,
    model: Option<String>,
    converted: ConvertedTools,
    version: u64,
) -> Result<WindowResponse, ApiError> {
    let WindowParams { query, target, whole, retry, probing, .. } = params;
    let is_cached = query.at_version.is_none() && !query.explain;
    let budget = if whole.is_some() { Budget::OfWholeRequest } else { Budget::OfWindow(query.budget_tokens) };
    let key = is_cached.then(|| (id.clone(), budget, target));
    let asked = Asked { query, whole, model, family: params.model, converted, probing };
    let with_fallback = fallback::Read { shards, id, params, asked: &asked, version };
    if let Some(retry) = retry {
        return Box::pin(with_fallback.retry(retry)).await;
    }
    let mut sections = match key.as_ref().and_then(|key| cache.get(key)) {
        Some(cached) if cached.version == version && cached.asked == asked => return Ok(cached),
        Some(cached) if cached.asked.shortens_as(&asked) => cached.sections,
        _ => Default::default(),
    };
    // At most two attempts: the second has no sections to reuse, so it leaves no gaps.
    let mut response = loop {
        let sections = mem::take(&mut sections);
        let keys = sections.iter().map(|section| (&**section).into()).collect();
        let mut window = read(shards, id, params, &asked, keys, version).await?;
        let unknown = || ApiError::Internal("the window reuses an unknown section".into());
        let gaps = window.gaps(&sections).ok_or_else(unknown)?;
        let recorded = fallback::recorded(&window, params, &asked);
        if !recorded.has_steps() {
            let fallback = Fallback::in_force(&recorded, probing);
            // Keep messages that record fallback steps out of sections, because a rewind can reactivate an
            // ended step.
            window.keep_out_of_sections(recorded.marks());
            if let Some(response) = write(window, gaps, params, &asked, &fallback, is_cached)? {
                break response;
            }
        } else if gaps.is_empty() {
            // A fallback step may rewrite any message, including those in sections, so this response uses no
            // sections.
            break Box::pin(with_fallback.with_steps(window, &recorded)).await?;
        }
    };
    if let Some(key) = key {
        response.asked = asked;
        cache.put(key, response.clone());
    }
    Ok(response)
}

/// Reads the window, without the messages of the `sections` that are still in it.
async fn read(
    shards: &Shards,
    id: &ConversationId,
    params: WindowParams,
    asked: &Asked,
    sections: Vec<SectionKey>,
    version: u64,
) -> Result<Window, ApiError> {
    let read = WindowRead {
        query: params.query,
        sections,
        model: asked.model.clone(),
        is_alias: params.model.is_unknown(),
        template: params.model.template(),
        format: params.target.map(|target| target.format.name().to_owned()),
    };
    let window = match params.options.consistency {
        // The leader has just confirmed `version`. A state with that version has every write that was
        // acknowledged before this request, whichever replica it is on, so one confirmation is enough.
        Consistency::Linearizable => shards.window_since(id, read, version).await?,
        Consistency::Local => shards.window(id, read, params.options).await?,
    };
    window.ok_or(ApiError::NotFound)
}

/// Writes the response. Returns `None` if one of the window's gaps cannot be filled with its section.
fn write(
    mut window: Window,
    gaps: Vec<Gap>,
    params: WindowParams,
    asked: &Asked,
    fallback: &Fallback,
    has_sections: bool,
) -> Result<Option<WindowResponse>, ApiError> {
    let explain = params.query.explain;
    let model = window.reply_model.as_deref().map_or(params.model, Model::named);
    let is_fallback = fallback.is_strict();
    let roles = if is_fallback { Roles::Alternating } else { model.roles() };
    window.roles = roles;
    window.model = model;
    let format = params.target.map(|target| target.format);
    let sizes = params.whole.map(|whole| RequestSizes {
        budget_tokens: whole.budget_tokens,
        reserved_tokens: whole.reserved_tokens,
        output_tokens: whole.output_tokens,
        input_tokens: whole.input_tokens(&window, format),
    });
    fallback::apply(&mut window, fallback, &asked.converted);
    let mut manifest = window.manifest.take();
    let input_tokens = sizes.map_or(window.used_tokens, |sizes| sizes.input_tokens);
    let text_of = |manifest| manifest::text(manifest, input_tokens, params, asked, fallback);
    let assemble = |request: Option<&Request<'_>>, (json, boundaries): (Vec<u8>, Vec<Boundary>), gaps| {
        let boundaries = if has_sections { &boundaries[..] } else { &[] };
        WindowResponse::assemble(&window, request, json, boundaries, gaps)
    };
    let may_cache = !fallback.is_uncached();
    let cache_ttl = params.target.and_then(|target| target.cache_ttl).filter(|_| may_cache);
    let Some(target) = params.target.map(|target| Target { model, roles, is_fallback, cache_ttl, ..target })
    else {
        let written = wire::response::window(&window, sizes, fallback, &text_of(manifest), explain);
        return Ok(assemble(None, written, gaps));
    };
    if let Some(OverBudget { seq, token_count, budget_tokens }) = window.over_budget {
        return Err(ApiError::OverBudget { seq, token_count, budget_tokens });
    }
    let messages = shown(&window);
    let rebound = window.cut.map_or(u64::MAX, |cut| cut.rebound);
    let input = RequestInput {
        messages: &messages,
        rebound,
        cut_to: window.cut_to,
        changed: &window.changed,
        closed_upto: window.closed_upto,
    };
    let mut request = if gaps.is_empty() {
        request::request(input, target).map_err(unready)?
    } else {
        let Some(request) = request::request_with_gaps(input, &gaps, target) else { return Ok(None) };
        request
    };
    request.caching = Caching {
        is_policy: window.adds_breakpoints && may_cache,
        posted: params.whole.map(|whole| whole.posted),
    };
    if let Some(manifest) = &mut manifest {
        manifest::note_losses(manifest, &request, &gaps);
    }
    let manifest = text_of(manifest);
    let written = wire::response::request(&window, sizes, fallback, &manifest, &mut request, &gaps, explain);
    Ok(assemble(Some(&request), written, gaps))
}

fn shown(window: &Window) -> Vec<Shown<'_>> {
    window.messages.iter().map(|m| Shown { seq: m.seq, to_seq: m.to_seq, body: &m.body }).collect()
}

fn unready(unready: request::Unready) -> ApiError {
    match unready {
        request::Unready::AwaitingResults { ids } => ApiError::AwaitingResults { ids, version: None },
        damaged @ request::Unready::Damaged { .. } => ApiError::Internal(damaged.to_string()),
        other => ApiError::NothingToAnswer(other.to_string()),
    }
}
