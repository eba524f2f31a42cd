//! Applies the [fallback](crate::formats::fallback) to a window, and finds the next step after a rejection.

use std::mem;

use super::response::WindowResponse;
use super::{Asked, WindowParams, read, shown, write};
use crate::api::error::ApiError;
use crate::conversation::ConversationId;
use crate::formats::Format;
use crate::formats::converted::ConvertedTools;
use crate::formats::fallback::{Attempt, Fallback, ModelKey, Plain, Retry, Step};
use crate::formats::json::get_field;
use crate::shards::{Shards, Window, WindowMessage, WindowNote};

/// The steps that the window's replies have recorded for the model that reads it.
pub(super) fn recorded(window: &Window, params: WindowParams, asked: &Asked) -> Fallback {
    Fallback::recorded(window.messages.iter().map(|message| &*message.body), model_key(params, asked))
}

fn model_key(params: WindowParams, asked: &Asked) -> ModelKey {
    ModelKey::new(asked.model.as_deref(), params.target.map(|target| target.format))
}

/// The response for the first step of a `retry` that would send something new.
pub(super) async fn retry(
    shards: &Shards,
    id: &ConversationId,
    params: WindowParams,
    asked: &Asked,
    version: u64,
    retry: Retry,
) -> Result<WindowResponse, ApiError> {
    let respond = |window: &Window, params: WindowParams, step: Step, budget_tokens: u32| {
        let first = Attempt::first(model_key(params, asked));
        let attempt = Attempt { step, budget_tokens, has_overflowed: retry.has_overflowed, ..first };
        let fallback = recorded(window, params, asked).trying(attempt, window.messages.len());
        let response = write(window.clone(), Vec::new(), params, asked, &fallback, false)?;
        response.ok_or_else(|| ApiError::Internal("a window without gaps was not written".into()))
    };
    let window = read(shards, id, params, asked, Vec::new(), version).await?;
    if retry.is_chosen {
        return respond(&window, params, retry.from, 0);
    }
    let format = params.target.map(|target| target.format);
    let rejected = respond(&window, params, retry.from.previous(), 0).ok();
    let rejected = rejected.map(|response| prompt(&response, format));
    for step in retry.steps().filter(|step| *step != Step::Half) {
        // A step may leave nothing to send, for example of a reply that only has reasoning.
        if let Ok(response) = respond(&window, params, step, 0)
            && Some(prompt(&response, format)) != rejected
        {
            return Ok(response);
        }
    }
    let budget_tokens = u32::try_from(window.used_tokens / 2).unwrap_or(u32::MAX);
    if retry.to != Step::Half || budget_tokens == 0 {
        return Err(ApiError::NoFallback);
    }
    let mut halved = params;
    halved.query.budget_tokens = Some(budget_tokens.into());
    if let Some(whole) = &mut halved.whole {
        whole.budget_tokens = budget_tokens.into();
    }
    let half = read(shards, id, halved, asked, Vec::new(), version).await?;
    if half.over_budget.is_some() || half.messages.is_empty() {
        return Err(ApiError::NoFallback);
    }
    respond(&half, halved, Step::Half, budget_tokens)
}

/// The fields of a response that decide what the provider gets.
fn prompt(response: &WindowResponse, format: Option<Format>) -> [Option<String>; 3] {
    let json = response.with_sections_as("");
    let json = String::from_utf8_lossy(&json);
    let field = |name: &str| get_field(&json, name).map(str::to_owned);
    // In any other format, the request already has its roles arranged.
    let is_arranged_by_client = matches!(format, None | Some(Format::AiSdk));
    [field("request"), field("messages"), field("roles").filter(|_| is_arranged_by_client)]
}

/// Rewrites the messages of a window without gaps, and notes that.
pub(super) fn apply(window: &mut Window, fallback: &Fallback, converted: &ConvertedTools) {
    if fallback.extents().is_empty() {
        return;
    }
    for &(step, end) in fallback.extents() {
        let Some(last) = window.messages[..end].last() else { continue };
        let text = format!("After a rejection, the messages up to this one are sent {}.", step.description());
        window.notes.push(WindowNote { seq: last.seq, text });
    }
    let plain = fallback.apply(&shown(window), converted);
    super::manifest::note_rewrites(window, &plain);
    let mut stored = mem::take(&mut window.messages);
    let message = |Plain { at, body }| {
        // If a message becomes several, the first has its count.
        let token_count = mem::take(&mut stored[at].token_count);
        let body = body.map_or_else(|| stored[at].body.clone(), Into::into);
        WindowMessage { body, token_count, ..stored[at].clone() }
    };
    window.messages = plain.into_iter().map(message).collect();
}
