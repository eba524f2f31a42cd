//! Applies the [fallback](crate::formats::fallback) to a window, and finds the next step after a rejection.
//!
//! The steps are always found in the *full* window: the one that the read would get without them.

use std::mem;

use super::response::WindowResponse;
use super::{Asked, WindowParams, read, shown, write};
use crate::api::error::ApiError;
use crate::conversation::ConversationId;
use crate::formats::Format;
use crate::formats::fallback::{
    Fallback, Limit, ModelKey, Plain, Probing, Recipe, Recorded, Retry, Step, Steps, newest_user_message,
};
use crate::formats::json::get_field;
use crate::formats::reduce::converted::ConvertedTools;
use crate::formats::request::Shown;
use crate::shards::{Shards, Window, WindowMessage, WindowNote};

/// Added to the digest of a probe's instructions. Replies store that digest, so this must never change.
const PROBE_SALT: u64 = 0x7072_6f62_6500_0001;
/// A budget that is too small grows by a quarter, and by this much.
const GROWTH_TOKENS_MIN: u64 = 64;

/// The steps that the window's replies have recorded for the model that reads it.
pub(super) fn recorded(window: &Window, params: WindowParams, asked: &Asked) -> Recorded {
    let model = ModelKey::new(asked.model.as_deref(), params.target.map(|target| target.format));
    let messages = window.messages.iter().map(|m| Shown { seq: m.seq, to_seq: m.to_seq, body: &m.body });
    let mut recorded = Recorded::read(messages, model, window.reset_after.unwrap_or(0));
    recorded.grow_budget(|seq| {
        let later = window.messages.iter().filter(|message| message.seq >= seq);
        later.map(|message| u64::from(message.token_count)).sum()
    });
    recorded
}

/// One read of a window that has steps, or is a retry.
pub(super) struct Read<'a> {
    pub(super) shards: &'a Shards,
    pub(super) id: &'a ConversationId,
    pub(super) params: WindowParams,
    pub(super) asked: &'a Asked,
    /// The conversation's version, which the caller has just read.
    pub(super) version: u64,
}

/// A window without gaps, and the parameters that it was planned with.
#[derive(Clone)]
struct Planned {
    window: Window,
    params: WindowParams,
}

impl Read<'_> {
    /// The response under the steps in force, or else a probe.
    pub(super) async fn with_steps(
        &self,
        full: Window,
        recorded: &Recorded,
    ) -> Result<WindowResponse, ApiError> {
        let has_changed_messages = Fallback::in_force(recorded, Probing::Never).changes_messages();
        let mut fallback =
            Fallback::first(recorded, &shown(&full), self.params.probing, full.binds_reasoning);
        let is_salted = fallback.is_probe() && full.binds_reasoning && has_changed_messages;
        let mut planned = self.planned(&full, &mut fallback).await?;
        if is_salted {
            // Plan again with a changed preamble digest, to drop reasoning that is bound to rewritten
            // messages.
            let mut salted = planned.params;
            salted.query.preamble = Some(salted.query.preamble.unwrap_or(0) ^ PROBE_SALT);
            planned.window = self.again(&full, salted).await?.window;
        }
        self.respond(planned, &fallback)
    }

    /// The response for the first step of a `retry` that would send something new.
    pub(super) async fn retry(&self, retry: Retry) -> Result<WindowResponse, ApiError> {
        let full = read(self.shards, self.id, self.params, self.asked, Vec::new(), self.version).await?;
        let recorded = recorded(&full, self.params, self.asked);
        let fallback = Fallback::growing(&recorded, &shown(&full), self.params.probing);
        match retry {
            Retry::Exactly(recipe, limit) => {
                let mut fallback = fallback.trying(recipe, limit);
                self.respond(self.planned(&full, &mut fallback).await?, &fallback)
            }
            Retry::FirstOf(steps) => self.first_of(steps, &full, fallback.held()).await,
        }
    }

    async fn first_of(
        &self,
        steps: Steps,
        full: &Window,
        mut fallback: Fallback,
    ) -> Result<WindowResponse, ApiError> {
        let planned = self.planned(full, &mut fallback).await?;
        if let Some(response) = self.first_changed(steps.recipes(), steps.rejected(), &planned, &fallback) {
            return Ok(response);
        }
        if steps.contains(Step::Half)
            && let Some(response) = self.halved(steps, full, &planned, &fallback).await?
        {
            return Ok(response);
        }
        let last =
            steps.contains(Step::Uncached).then_some(Recipe::new(Step::Uncached, steps.has_overflowed));
        self.first_changed(last, [Recipe::default()], &planned, &fallback).ok_or(ApiError::NoFallback)
    }

    /// Returns the response for the step `half`. `None` if no useful window is smaller than the rejected one.
    async fn halved(
        &self,
        steps: Steps,
        full: &Window,
        planned: &Planned,
        fallback: &Fallback,
    ) -> Result<Option<WindowResponse>, ApiError> {
        let rejected_tokens = match steps.halved_tokens {
            0 => planned.window.used_tokens,
            tokens => tokens.into(),
        };
        let budget_tokens = u32::try_from(rejected_tokens / 2).unwrap_or(u32::MAX);
        if budget_tokens == 0 {
            return Ok(None);
        }
        let may_probe = self.params.probing != Probing::Never;
        // An overflow has one limit for the whole window, so it may have to shorten the newest message.
        let half = if may_probe {
            self.within(full, Some(budget_tokens)).await?
        } else {
            self.with_budget(full, budget_tokens.into()).await?
        };
        let Window { over_budget, messages, used_tokens, .. } = &half.window;
        if over_budget.is_some() || messages.is_empty() || *used_tokens >= rejected_tokens {
            return Ok(None);
        }
        let limit = if may_probe { Limit::Held(budget_tokens) } else { Limit::Once(budget_tokens) };
        self.respond(half, &fallback.clone().trying(Recipe::new(Step::Half, steps.has_overflowed), limit))
            .map(Some)
    }

    /// Returns the response for the first of `recipes` whose prompt differs from those of all `rejected`
    /// recipes.
    fn first_changed(
        &self,
        recipes: impl IntoIterator<Item = Recipe>,
        rejected: impl IntoIterator<Item = Recipe>,
        planned: &Planned,
        fallback: &Fallback,
    ) -> Option<WindowResponse> {
        let format = self.params.target.map(|target| target.format);
        // A step may leave nothing to send, for example of a reply that only has reasoning.
        let respond = |recipe: Recipe| {
            self.respond(planned.clone(), &fallback.clone().trying(recipe, Limit::None)).ok()
        };
        let rejected: Vec<_> =
            rejected.into_iter().filter_map(respond).map(|of| prompt(&of, format)).collect();
        let mut responses =
            recipes.into_iter().filter(|recipe| fallback.may_try(*recipe)).filter_map(respond);
        responses.find(|response| !rejected.contains(&prompt(response, format)))
    }

    /// Plans the window within the budget of the step `half`, or with the cut that remains after that limit
    /// was lifted.
    async fn planned(&self, full: &Window, fallback: &mut Fallback) -> Result<Planned, ApiError> {
        let Some(kept_cut) = fallback.kept_cut() else {
            return self.within(full, fallback.budget_tokens()).await;
        };
        let mut params = self.params;
        params.query.kept_cut = Some(kept_cut);
        let planned = self.again(full, params).await?;
        if planned.window.used_tokens == full.used_tokens {
            fallback.forget_cut();
        }
        Ok(planned)
    }

    /// Plans the window for a budget of the step `half`. That budget is only a guess, so it is increased
    /// until the newest user message fits unshortened.
    async fn within(&self, full: &Window, budget_tokens: Option<u32>) -> Result<Planned, ApiError> {
        if let Some(budget_tokens) = budget_tokens {
            let newest = newest_user_message(&shown(full)).map(|at| &full.messages[at]);
            let has_newest = |window: &Window| {
                newest.is_none_or(|newest| {
                    window.messages.iter().any(|m| m.seq == newest.seq && m.token_count >= newest.token_count)
                })
            };
            let mut budget = u64::from(budget_tokens.max(newest.map_or(0, |newest| newest.token_count)));
            while budget < full.used_tokens {
                let half = self.with_budget(full, budget).await?;
                if half.window.over_budget.is_none() && has_newest(&half.window) {
                    return Ok(half);
                }
                budget += budget / 4 + GROWTH_TOKENS_MIN;
            }
        }
        Ok(Planned { window: full.clone(), params: self.params })
    }

    async fn with_budget(&self, full: &Window, budget_tokens: u64) -> Result<Planned, ApiError> {
        let mut params = self.params;
        params.query.budget_tokens = Some(budget_tokens);
        if let Some(whole) = &mut params.whole {
            whole.budget_tokens = budget_tokens;
        }
        self.again(full, params).await
    }

    /// Plans the same conversation version as `full` with other parameters. Whether a summary is due is taken
    /// from `full`, because a summary would outlast the fallback step.
    async fn again(&self, full: &Window, params: WindowParams) -> Result<Planned, ApiError> {
        let mut same = params;
        same.query.at_version = Some(full.version);
        let version = self.version.max(full.version);
        let mut window = read(self.shards, self.id, same, self.asked, Vec::new(), version).await?;
        window.needs_compaction = full.needs_compaction;
        window.compaction_due = full.compaction_due;
        Ok(Planned { window, params })
    }

    fn respond(&self, planned: Planned, fallback: &Fallback) -> Result<WindowResponse, ApiError> {
        let response = write(planned.window, Vec::new(), planned.params, self.asked, fallback, false)?;
        response.ok_or_else(|| ApiError::Internal("a window without gaps was not written".into()))
    }
}

/// The fields of a response that decide what the provider gets.
fn prompt(response: &WindowResponse, format: Option<Format>) -> [Option<String>; 5] {
    let json = response.with_sections_as("");
    let json = String::from_utf8_lossy(&json);
    let field = |name: &str| get_field(&json, name).map(str::to_owned);
    // In any other format, the request already has its roles arranged.
    let is_arranged_by_client = matches!(format, None | Some(Format::AiSdk));
    [
        field("request"),
        field("instructions_breakpoint"),
        field("messages"),
        field("roles").filter(|_| is_arranged_by_client),
        // An adapter adds cache breakpoints itself.
        field("uncached").filter(|_| format.is_none()),
    ]
}

/// Applies the fallback steps to the messages of a window without gaps, and records the changes in its notes.
pub(super) fn apply(window: &mut Window, fallback: &Fallback, converted: &ConvertedTools) {
    if fallback.step().is_none() {
        return;
    }
    if let Some(last) = window.messages.last().filter(|_| fallback.budget_tokens().is_some()) {
        let text = "After a rejection, the window has a smaller budget.".into();
        window.notes.push(WindowNote { seq: last.seq, text });
    }
    let extents = fallback.extents(&shown(window));
    if extents.is_empty() {
        return;
    }
    for (recipe, end) in extents {
        let Some(last) = window.messages[..end].last() else { continue };
        let text =
            format!("After a rejection, the messages up to this one are sent {}.", recipe.description());
        window.notes.push(WindowNote { seq: last.seq, text });
    }
    let plain = fallback.apply(&shown(window), converted);
    super::manifest::note_rewrites(window, &plain);
    let mut stored = mem::take(&mut window.messages);
    let message = |Plain { at, body, .. }| {
        // If a message is split into several, the first gets its whole token count.
        let token_count = mem::take(&mut stored[at].token_count);
        let body = body.map_or_else(|| stored[at].body.clone(), Into::into);
        WindowMessage { body, token_count, ..stored[at].clone() }
    };
    window.messages = plain.into_iter().map(message).collect();
}
