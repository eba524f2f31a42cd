//! Renders windows. A turn adds a few messages to a window and drops a few, so most of its JSON is taken from
//! the last response, and only the messages at both ends are read and written.

mod cache;
mod rendered;

pub(crate) use self::cache::WindowCache;
use self::rendered::{Draft, Rendered};
use super::error::ApiError;
use super::scope::Scope;
use super::wire::answer;
use crate::conversation::{ConversationId, OverBudget, WindowQuery};
use crate::formats::request::{self, Gap, Target};
use crate::shards::{Consistency, ReadOptions, Window, WindowRead};

/// Which window is asked for, and in which form.
#[derive(Clone, Copy)]
pub(crate) struct Asked {
    pub query: WindowQuery,
    pub options: ReadOptions,
    /// If set, the response is a request to this provider's model instead of the window.
    pub target: Option<Target>,
}

/// The window of a conversation that had `version` a moment ago.
pub(crate) async fn render(
    scope: &Scope,
    id: &ConversationId,
    asked: Asked,
    version: u64,
) -> Result<Rendered, ApiError> {
    let Asked { query, options, target } = asked;
    let is_cached = query.at_version.is_none() && !query.explain;
    let key = is_cached.then(|| (id.clone(), query.budget_tokens, target));
    let cached = key.as_ref().and_then(|key| scope.app.windows.get(key));
    match cached {
        Some(_) => scope.app.metrics.window_cache_hits.inc(),
        None if is_cached => scope.app.metrics.window_cache_misses.inc(),
        None => {}
    }
    let mut last = cached.unwrap_or_default();
    if last.is_of(version) {
        return Ok(last);
    }
    // Without anything to reuse, the first attempt succeeds.
    let rendered = loop {
        let (shards, read) = (&scope.app.shards, WindowRead { query, known: last.stretches() });
        let window = match options.consistency {
            // The leader has just confirmed `version`. A state with that version has every write that was
            // acknowledged before this request, whichever replica it is on, so one confirmation is enough.
            Consistency::Linearizable => shards.window_since(id, read, version).await?,
            Consistency::Local => shards.window(id, read, options).await?,
        };
        let window = window.ok_or(ApiError::NotFound)?;
        match write(&window, asked, &last, is_cached)? {
            Some(rendered) => break rendered,
            None => last = Rendered::default(),
        }
    };
    if let Some(key) = key {
        scope.app.windows.put(key, rendered.clone());
    }
    Ok(rendered)
}

/// `None` if the sections of `last` that the window has skipped do not fit into it.
fn write(
    window: &Window,
    asked: Asked,
    last: &Rendered,
    is_cached: bool,
) -> Result<Option<Rendered>, ApiError> {
    let explain = asked.query.explain;
    let Some(target) = asked.target else {
        let (json, seams) = answer::window(window, explain);
        return Ok(Draft { window, request: None, json, seams }.complete(last, is_cached));
    };
    if let Some(OverBudget { seq, token_count, budget_tokens }) = window.over_budget {
        return Err(ApiError::OverBudget { seq, token_count, budget_tokens });
    }
    let shown = window.messages.iter().map(|message| {
        let (seq, to_seq) = (message.seq, message.to_seq);
        request::Shown { seq, to_seq, body: &message.body }
    });
    let messages: Vec<_> = shown.collect();
    let rebound = window.cut.map_or(u64::MAX, |cut| cut.rebound);
    let shown = request::Window { messages: &messages, rebound, cut_to: window.cut_to };
    let gaps: Vec<Gap<'_>> = window.skipped.iter().filter_map(|skipped| last.gap(skipped)).collect();
    let request = if gaps.is_empty() {
        request::request(shown, target).map_err(unready)?
    } else {
        let Some(request) = request::request_around(shown, &gaps, target) else { return Ok(None) };
        request
    };
    let (json, seams) = answer::request(window, &request, &gaps, explain);
    Ok(Draft { window, request: Some(&request), json, seams }.complete(last, is_cached))
}

fn unready(unready: request::Unready) -> ApiError {
    match unready {
        request::Unready::AwaitingResults { ids } => ApiError::AwaitingResults(ids),
        damaged @ request::Unready::Damaged { .. } => ApiError::Internal(damaged.to_string()),
        other => ApiError::NothingToAnswer(other.to_string()),
    }
}
