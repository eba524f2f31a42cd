//! Windows of conversations that are hosted here. The window is planned on the records first; then only the
//! chosen message bodies are fetched.

use std::sync::Arc;

use super::for_code::CodeResults;
use super::recount::{CountCache, Counting, look_recounted};
use super::reduced::{PlaceholderCache, Reduced, SizeLimits};
use super::sections::{fingerprint, leave_gaps};
use super::unplanned;
use crate::conversation::{
    self, ChangedBy, Conversation, ConversationId, Edit, Fate, History, Learned, Manifest, ManifestBase,
    PlanError, PlannedMessage, ReasoningRule, Reductions, Shortened, Stall, SummaryStatus, WindowPlan,
    WindowQuery, newest_replies, newest_user_message, plan_served_window, plan_usage,
};
use crate::formats::family::{Model, Roles, Template, is_from_signing_provider, named_by};
use crate::formats::recall::marker;
use crate::formats::receipt::unread;
use crate::formats::reduce::{Removals, Unplanned, with_shortened, without_reasoning};
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::BodyReader;
use crate::shards::{Forecast, ReadError, SectionKey, Usage, Window, WindowMessage, WindowRead};
use crate::store::{GroupStore, UnlockedRead};

/// Upper bound of what one entry of a window takes besides its body, both between nodes and in JSON. An entry
/// is a message, a segment, a note or a range that was left out.
pub(super) const WINDOW_ENTRY_BYTES: u64 = 128;
/// Upper bound of what a window takes besides its entries.
pub(super) const WINDOW_FRAME_BYTES: u64 = 256;
/// The smallest limit that providers set for a whole request.
const REQUEST_BYTES_MAX: u64 = 20_000_000;
/// The most full runs to read on the thread of a request. This many take well under a millisecond.
const RUNS_READ_MAX: usize = 8;
/// Maximum number of messages that a [`Forecast`] has counted again. An older billed input is only used for
/// its surplus.
const RECOUNTED_MESSAGES: usize = 32;
/// Maximum number of messages that are read to find a model's name. One reply may be stored as several
/// messages, and a stopped reply may lack the name.
const REPLIES_READ_MAX: usize = 4;
/// Maximum number of plans for one window. It is planned again if it has lost [code](super::for_code), and
/// the new cut may lose other code.
const PLANS_MAX: usize = 4;
/// Larger messages are not read to confirm a [`Stall`]. They are mostly files.
const STALL_BODY_BYTES_MAX: u32 = 64 << 10;

/// Returns the window, unless it takes more than `bytes_max` in a response between nodes even without media.
pub(super) async fn window(
    bodies: BodyReader<'_>,
    placeholders: &PlaceholderCache,
    counts: &Arc<CountCache>,
    WindowRead { query, sections, model, is_alias, template, format }: &WindowRead,
    bytes_max: u64,
) -> Result<Option<Window>, ReadError> {
    let (reply_model, reasoning) =
        if *is_alias { Box::pin(resolve_alias(&bodies, query)).await? } else { (None, query.reasoning) };
    let counting = Counting::new(model.as_deref(), *template, reply_model.as_deref());
    let mut counting = counting.in_format(format.as_deref()).for_window(query);
    let names_a_call = model.is_some() || query.reserved_tokens.is_some();
    let mut base = manifest_base(&bodies, query.at_version, names_a_call).await?;
    let is_explained = query.explain;
    let query = &WindowQuery { reasoning, explain: is_explained || base.is_some(), ..*query };
    let first = planned(&bodies, counts, &mut counting, query, bytes_max, ChangedBy::Nothing).await?;
    let Some((mut plan, mut summaries, for_code)) = first else { return Ok(None) };
    // Reserve a fixed share for segments, notes and `left_out`, so that the messages do not depend on
    // `explain`.
    let with_media = bytes_max - bytes_max / 32;
    let with_media = if query.for_request { with_media.min(REQUEST_BYTES_MAX) } else { with_media };
    let stored = plan.messages.iter().map(|message| WINDOW_ENTRY_BYTES + u64::from(message.location.len));
    let mut reduced = Reduced::new(query.names_recall, counting.template.think_tags, for_code);
    if WINDOW_FRAME_BYTES + stored.sum::<u64>() > with_media || reduced.shortens(&plan) {
        // Boxed, so that the future of this function stays small for the many windows that need no reduction.
        let limits = SizeLimits { with_media, max: bytes_max };
        Box::pin(reduced.add(&plan, &bodies, placeholders, limits)).await?;
    }
    // Displaced media change the beginning of a request, so plan the same version again to update its `cut`.
    if reduced.displaced_by != ChangedBy::Nothing && plan.cut.is_some() {
        let same = WindowQuery { at_version: Some(plan.version), ..*query };
        let Some(again) =
            Box::pin(planned(&bodies, counts, &mut counting, &same, bytes_max, reduced.displaced_by)).await?
        else {
            return Ok(None);
        };
        plan = again.0;
    }
    if base.as_ref().is_some_and(|base| base.version != plan.version) {
        base = manifest_base(&bodies, Some(plan.version), true).await?;
    }
    let manifest = base.filter(|_| plan.receipt.is_some()).map(|base| {
        let mut manifest = Manifest::of(&plan, &base, query.budget_tokens);
        let replaced = Fate::Sent(Reductions::FILES_REPLACED);
        manifest.amend(reduced.without_media.iter().map(|seq| (*seq, *seq, replaced)));
        let cleared = Fate::Sent(Reductions::RESULTS_CLEARED);
        manifest.amend(reduced.cleared.iter().map(|seq| (*seq, *seq, cleared)));
        manifest
    });
    if !is_explained {
        plan.left_out.clear();
        summaries.left_out.clear();
    }
    let forecast = query.reserved_tokens.map(|_| forecast(&plan));
    let is_recounted = |section: &SectionKey| forecast.is_some_and(|of| section.last_seq >= of.recount_from);
    let sections = &sections[..sections.partition_point(|section| !is_recounted(section))];
    let closed_upto = if query.for_request { closed_upto(&bodies, plan.version).await? } else { 0 };
    let stalled = match &plan.stall {
        Some(stall) => Box::pin(stalled_calls(&bodies, stall)).await?,
        None => Vec::new(),
    };
    let truncation = unread::truncation(&stalled, plan.used_tokens + query.reserved_tokens.unwrap_or(0));
    let is_guessed = counting.template == Template::default();
    Ok(Some(Window {
        forecast,
        truncation,
        unread_reasoning: unread::unread_reasoning(&stalled).filter(|_| is_guessed),
        manifest,
        reply_model,
        closed_upto,
        ..fetch(bodies, plan, summaries, reduced, sections, query, bytes_max).await?
    }))
}

/// The model that one of the newest replies names, and the rule for its reasoning.
pub(super) async fn resolve_alias(
    bodies: &BodyReader<'_>,
    &WindowQuery { at_version, for_request, .. }: &WindowQuery,
) -> Result<(Option<String>, Option<ReasoningRule>), ReadError> {
    let find = |c: &Conversation, id: &_, history: &dyn History, at: &Option<u64>| {
        newest_replies(c, id, history, *at)
    };
    let replies = look(bodies.store, bodies.id, &at_version, find).await?.transpose()?.unwrap_or_default();
    for reply in replies.into_iter().take(REPLIES_READ_MAX) {
        let read = bodies.clone().read(std::iter::once(reply)).await?;
        let Some(body) = read.iter().find_map(|body| str::from_utf8(body).ok()) else { continue };
        let name = named_by(body);
        let rule = match name.as_deref().map(Model::named) {
            Some(model) if !model.is_unknown() => model.binding,
            // The model may be any Claude, and a framework's parts do not show their signatures. No Claude
            // model needs outdated reasoning of earlier turns, and the newer ones reject it.
            _ if !for_request && is_from_signing_provider(body) => Some(ReasoningRule::NeededInOpenTurn),
            _ => None,
        };
        if name.is_some() || rule.is_some() {
            return Ok((name, rule));
        }
    }
    Ok((None, None))
}

/// Reads the messages of a stall, and returns the model calls that they describe.
async fn stalled_calls(bodies: &BodyReader<'_>, stall: &Stall) -> Result<Vec<unread::Call>, ReadError> {
    let mut calls = Vec::new();
    for call in stall.calls.iter().take_while(|call| call.reply.1.len <= STALL_BODY_BYTES_MAX) {
        let added =
            Vec::from_iter(call.followed_by.iter().filter(|it| it.location.len <= STALL_BODY_BYTES_MAX));
        let wanted = Vec::from_iter(added.iter().map(|it| (it.seq, it.location)).chain([call.reply]));
        let read = bodies.clone().read(wanted.into_iter()).await?;
        let followed_by = read.iter().zip(added).map(|(body, message)| (&body[..], message.token_count));
        match read.last().and_then(|reply| unread::Call::read(reply, followed_by, call.has_dropped_reasoning))
        {
            Some(call) => calls.push(call),
            None => break,
        }
    }
    Ok(calls)
}

async fn manifest_base(
    bodies: &BodyReader<'_>,
    at_version: Option<u64>,
    names_a_call: bool,
) -> Result<Option<ManifestBase>, ReadError> {
    let read = move |c: &Conversation, id: &_, history: &dyn History, at: &Option<u64>| {
        ManifestBase::at(c, id, history, *at, names_a_call)
    };
    Ok(look(bodies.store, bodies.id, &at_version, read).await?.transpose()?.flatten())
}

async fn closed_upto(bodies: &BodyReader<'_>, version: u64) -> Result<u64, ReadError> {
    let read = |c: &Conversation, id: &_, history: &dyn History, at: &u64| c.closed_calls(id, history, *at);
    Ok(look(bodies.store, bodies.id, &version, read).await?.transpose()?.map_or(0, |closed| closed.upto_seq))
}

fn forecast(plan: &WindowPlan) -> Forecast {
    let newest = plan.messages.len().saturating_sub(RECOUNTED_MESSAGES);
    let recount_from = plan.messages.get(newest).map_or(0, |message| message.seq);
    let billed_seq = plan.learned.billed_seq.filter(|seq| *seq >= recount_from);
    Forecast {
        learned: Learned { billed_seq, ..plan.learned },
        recount_from: billed_seq.unwrap_or(recount_from),
    }
}

/// Plans the window from records alone. See [`plan_served_window`] for `changed_by`.
async fn planned(
    bodies: &BodyReader<'_>,
    counts: &Arc<CountCache>,
    counting: &mut Counting<'_>,
    query: &WindowQuery,
    bytes_max: u64,
    changed_by: ChangedBy,
) -> Result<Option<(WindowPlan, SummaryStatus, CodeResults)>, ReadError> {
    let plan = move |c: &Conversation, id: &_, history: &dyn History, query: &_| {
        plan_served_window(c, id, history, query, bytes_max / WINDOW_ENTRY_BYTES, changed_by)
    };
    let mut plans = 0;
    loop {
        plans += 1;
        let planned = look_recounted(bodies, counts, counting, query.at_version, query, plan).await?;
        let Some((planned, code_runs)) = planned else { return Ok(None) };
        let (plan, summaries) = match planned {
            Err(PlanError::TooManyMessages { .. }) => return Err(ReadError::WindowTooLarge { bytes_max }),
            planned => planned?,
        };
        if code_runs.is_empty() {
            return Ok(Some((plan, summaries, CodeResults::default())));
        }
        let find = |c: &Conversation, id: &_, history: &dyn History, at: &u64| {
            newest_user_message(c, id, history, Some(*at))
        };
        let user_message = look(bodies.store, bodies.id, &plan.version, find).await?.transpose()?;
        let mut for_code = code_runs.in_plan(&plan, user_message.unwrap_or(0));
        if for_code.lost.is_empty() || plans == PLANS_MAX {
            return Ok(Some((plan, summaries, for_code)));
        }
        counting.lost_code.append(&mut for_code.lost);
    }
}

/// Reads the bodies of the planned messages and applies the policy's edits. Does not read messages that are
/// in one of the caller's `sections`, or already in `reduced`.
async fn fetch(
    bodies: BodyReader<'_>,
    mut plan: WindowPlan,
    summaries: SummaryStatus,
    reduced: Reduced,
    sections: &[SectionKey],
    query: &WindowQuery,
    bytes_max: u64,
) -> Result<Window, ReadError> {
    let entries = (plan.messages.len()
        + plan.segments.len()
        + plan.left_out.len()
        + summaries.left_out.len()
        + reduced.notes.len()) as u64;
    let check = |bodies_bytes: u64| {
        let bytes = WINDOW_FRAME_BYTES + entries * WINDOW_ENTRY_BYTES + bodies_bytes;
        if bytes > bytes_max { Err(ReadError::WindowTooLarge { bytes_max }) } else { Ok(()) }
    };
    check(plan.messages.iter().map(|message| reduced.bytes(message)).sum())?;
    let loses_reasoning = |message: &PlannedMessage| {
        message.to_seq.is_none() && plan.without_reasoning.binary_search(&message.seq).is_ok()
    };
    let WindowPlan { spare_tokens, removes_calls, removes_files, .. } = plan;
    let of_policy = u64::from(removes_calls) + 2 * u64::from(removes_files);
    let fingerprint = |message: &_| {
        let of_whole =
            fingerprint(message).filter(|_| reduced.body(message).is_none())?.wrapping_add(of_policy);
        Some(if loses_reasoning(message) { !of_whole } else { of_whole })
    };
    let reused = leave_gaps(&mut plan.messages, sections, fingerprint);
    let fingerprints = plan.messages.iter().map(fingerprint).collect();
    let made = |message: &PlannedMessage| match message.edit {
        Edit::Marker => Some(marker(query.names_recall).into()),
        _ => reduced.body(message).cloned(),
    };
    let stored = plan.messages.iter().filter(|m| made(m).is_none()).map(|m| (m.seq, m.location));
    let calls = plan.messages.iter().flat_map(|m| m.edit.calls()).map(|call| (call.seq, call.location));
    let stored_count = stored.clone().count();
    let mut stored = bodies.read(stored.chain(calls)).await?;
    let mut calls = stored.split_off(stored_count).into_iter();
    let mut stored = stored.into_iter();
    let mut messages = Vec::with_capacity(plan.messages.len());
    for message in plan.messages {
        let Some(body) = made(&message).or_else(|| stored.next()) else { break };
        let body = match Shortened::of_message(&plan.cleared, &message) {
            [] => body,
            cleared => with_shortened(&String::from_utf8_lossy(&body), cleared, query.names_recall).into(),
        };
        let loses_reasoning = loses_reasoning(&message);
        let mut body = match message.edit {
            Edit::Whole | Edit::Marker => body,
            Edit::Parts { parts, calls: of } => {
                let calls: Vec<_> = of.iter().map_while(|call| Some((calls.next()?, call.part))).collect();
                conversation::render_edited(&body, &parts, &calls)
                    .map_err(|e| ReadError::Internal(format!("stored message {}: {e}", message.seq)))?
            }
        };
        if loses_reasoning
            && let Some(shown) = without_reasoning(&String::from_utf8_lossy(&body), reduced.think_tags)
        {
            body = shown.into();
        }
        messages.push(WindowMessage {
            seq: message.seq,
            to_seq: message.to_seq,
            body,
            token_count: message.token_count,
            inserted_at_ms: message.inserted_at_ms,
        });
    }
    // A marker may be longer than the call that it replaces, so check again.
    let reused_bytes: u64 = reused.iter().map(|reused| sections[reused.section].body_bytes).sum();
    check(reused_bytes + messages.iter().map(|message| message.body.len() as u64).sum::<u64>())?;
    let mut window = Window {
        version: plan.version,
        used_tokens: plan.used_tokens,
        needs_compaction: plan.needs_compaction,
        compaction_due: summaries.is_due,
        over_budget: plan.over_budget,
        cut: plan.cut,
        cut_to: plan.cut_to,
        adds_breakpoints: plan.adds_breakpoints,
        forecast: None,
        truncation: None,
        unread_reasoning: None,
        receipt: plan.receipt,
        manifest: None,
        is_cut_by_overflow: plan.is_cut_by_overflow,
        binds_reasoning: query.reasoning == Some(ReasoningRule::Bound),
        reply_model: None,
        roles: Roles::Any,
        model: Model::default(),
        changed: plan.changed,
        closed_upto: 0,
        reset_after: Some(plan.reset_after).filter(|seq| *seq > 0),
        segments: plan.segments,
        messages,
        left_out: plan.left_out,
        summaries_left_out: summaries.left_out,
        notes: reduced.notes,
        reused,
        fingerprints,
    };
    if query.for_request && window.messages.iter().any(|it| Unplanned::is_possible(&it.body, it.token_count))
    {
        let removals = Removals { calls: removes_calls, files: removes_files };
        Box::pin(unplanned::fit(&mut window, spare_tokens, removals, query.for_responses)).await?;
    }
    Ok(window)
}

pub(super) async fn usage(
    store: &Arc<GroupStore>,
    id: &ConversationId,
    at_version: u64,
) -> Result<Option<Usage>, ReadError> {
    let plan = |c: &Conversation, id: &_, history: &dyn History, at: &u64| plan_usage(c, id, history, *at);
    let Some(usage) = look(store, id, &at_version, plan).await? else { return Ok(None) };
    let (used_tokens, needs_compaction) = usage?;
    Ok(Some(Usage { used_tokens, needs_compaction }))
}

/// Calls `plan` with a conversation. Moves to the blocking pool if much of its history has to be read.
pub(super) async fn look<Q, T>(
    store: &Arc<GroupStore>,
    id: &ConversationId,
    query: &Q,
    plan: impl Fn(&Conversation, &ConversationId, &dyn History, &Q) -> T + Send + 'static,
) -> Result<Option<T>, ReadError>
where
    Q: Clone + Send + 'static,
    T: Send + 'static,
{
    if let UnlockedRead::Done(planned) =
        store.read_unlocked(id, RUNS_READ_MAX, |c, history| plan(c, id, history, query))?
    {
        return Ok(planned);
    }
    let store = store.clone();
    let id = id.clone();
    let query = query.clone();
    let look = move || store.read_unlocked(&id, usize::MAX, |c, history| plan(c, &id, history, &query));
    match run_blocking(look).await? {
        UnlockedRead::Done(planned) => Ok(planned),
        UnlockedRead::TooManyRuns => unreachable!("no history has so many runs"),
    }
}
