//! Plans with the token counts of the model that a read names, wherever these exceed the stored ones. A
//! lower count is used in these cases:
//!
//! - The node's own estimator has counted a file that costs this model less.
//! - If the model drops its old reasoning, the replies before the newest user message are counted without it.
//! - For OpenAI Responses, a large CSV file is counted by its first rows.
//! - A result of Google Search is counted without its widget.
//! - A result [for the provider's code](super::for_code) counts nothing.
//!
//! The last two also apply if the read names only a format.
//!
//! A message may have been counted for another model. Its count for this one depends only on its body, so
//! every replica finds the same, and a cut stays where it is. The counts are cached by [`Batch`]: a turn
//! counts only its new messages, and usually finds that their stored counts are right.
//!
//! The planner reads no bodies. So it runs with what the cache has, and notes the batches that were missing.
//! Those are counted, and it runs again. Trimmed messages keep their stored counts, because the planner reads
//! further back than the window, which must not need the archive.

use std::borrow::Cow;
use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::for_code::{CodeRuns, Recipient};
use super::window::look;
use crate::conversation::{
    Batch, ChangeRun, Conversation, ConversationId, EventRun, History, HistoryError, Location, MessageMeta,
    Outline, RoleKind, ToolLink, WindowQuery, newest_user_message, run_of,
};
use crate::formats::Format;
use crate::formats::family::{Model, OldReasoning, Template, ThinkTags};
use crate::formats::stored::callers::CodeUse;
use crate::shards::ReadError;
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::{BodyReader, next_batch};
use crate::tokens::{Estimator, LARGE_CSV_TOKENS, LARGE_TEXT_BYTES, Measured, may_have_search_widget};

/// The size of the [`CountCache`], and the overhead of an entry besides its counts.
const CACHE_BYTES: u64 = 8 << 20;
const ENTRY_BYTES: u64 = 128;
/// Maximum number of attempts to plan. A read with a cold cache takes three, and concurrent appends can cause
/// more. The last attempt plans with the counts that are cached by then.
const ATTEMPTS_MAX: usize = 6;
/// The estimator that counts the reasoning of a model without an estimator of its own.
const DEFAULT_ESTIMATOR: &str = "gpt-4o";

/// A hash of the conversation's generation and of the model. So the cache has no IDs for an erasure to
/// remove.
type Scope = u64;

/// How tokens are counted for the model that a read names.
#[derive(Clone)]
pub(super) struct Counting<'a> {
    model: &'a str,
    pub(super) template: Template,
    /// Whether the model reads only the first rows of a large CSV in an `input_file`.
    reads_first_rows: bool,
    recipient: Recipient,
    /// The code whose results count as ordinary ones.
    pub(super) lost_code: BTreeSet<u64>,
}

impl<'a> Counting<'a> {
    /// `reply_model` is the model that an alias stands for.
    pub(super) fn new(model: Option<&'a str>, template: Template, reply_model: Option<&str>) -> Self {
        let template = match reply_model {
            Some(name) if template == Template::default() => Model::named(name).template(),
            _ => template,
        };
        let model = model.unwrap_or_default();
        let recipient =
            Recipient { format: None, family: Model::named(reply_model.unwrap_or(model)).family() };
        Counting { model, template, reads_first_rows: false, recipient, lost_code: BTreeSet::new() }
    }

    /// Adds the name of the format that the read is for.
    pub(super) fn in_format(mut self, name: Option<&str>) -> Self {
        self.recipient.format = name.and_then(Format::parse);
        self
    }

    /// Adapts the counting to the format of a window. Other providers offer the Responses API too, but may
    /// read whole files.
    pub(super) fn for_window(self, query: &WindowQuery) -> Self {
        let reads_first_rows = query.for_responses && Model::named(self.model).family() == Some("gpt");
        // A node of peer protocol 21 does not say which format its request has.
        let is_unknown = query.for_request && self.recipient.format.is_none();
        let recipient = if is_unknown { Recipient::default() } else { self.recipient };
        Counting { reads_first_rows, recipient, ..self }
    }
}

/// The estimators of a read: for all messages, and for replies without their reasoning.
#[derive(Clone, Copy)]
struct Estimators {
    /// Counts the messages whose appends name no estimator.
    of_node: Estimator,
    whole: Option<Estimator>,
    without_reasoning: Option<Estimator>,
    think_tags: ThinkTags,
}

/// What one message adds to the lists of [`Counts`].
#[derive(Default)]
struct MessageCounts {
    corrected: Option<Measured>,
    without_reasoning: Option<Measured>,
    first_rows: Option<Measured>,
    code: Option<CodeUse>,
}

impl Estimators {
    fn measure(self, body: &[u8], stored: u32) -> MessageCounts {
        let Ok(body) = str::from_utf8(body) else { return MessageCounts::default() };
        let without_reasoning = |it: Estimator| it.measure_without_reasoning(body, stored, self.think_tags);
        let corrected = |model: Estimator| {
            model.measure_stored(body).filter(|count| match count.total.cmp(&stored) {
                Ordering::Less => self.of_node.has_overpriced_file(body, stored, &model),
                Ordering::Equal => false,
                Ordering::Greater => true,
            })
        };
        let without_widget = self.whole.unwrap_or(self.of_node).measure_without_search_widget(body);
        MessageCounts {
            corrected: without_widget.or_else(|| self.whole.and_then(corrected)),
            code: CodeUse::of(body),
            without_reasoning: self.without_reasoning.and_then(without_reasoning),
            first_rows: self.whole.and_then(|it| it.measure_first_rows(body, stored)),
        }
    }
}

pub(in crate::shards) struct CountCache {
    counts: Cache<(Scope, Batch), Arc<Counts>, Weight>,
    /// The node's estimator.
    estimator: Estimator,
}

/// The cached counts of the first `counted` messages of a batch.
#[derive(Clone, Default)]
struct Counts {
    counted: usize,
    /// The messages whose stored count is replaced: the position, body checksum and new count of each.
    corrected: Vec<(usize, u32, Measured)>,
    /// The replies with reasoning that the model drops: the position, body checksum and count without
    /// reasoning.
    without_reasoning: Vec<(usize, u32, Measured)>,
    /// The messages with a large CSV: the position, body checksum and count with only the CSV's first rows.
    first_rows: Vec<(usize, u32, Measured)>,
    /// The messages that show something about code, by their seq and body checksum. These include the earlier
    /// messages whose calls have their results in the batch.
    code: BTreeMap<u64, (u32, CodeUse)>,
}

#[derive(Clone)]
struct Weight;

impl Weighter<(Scope, Batch), Arc<Counts>> for Weight {
    fn weight(&self, _: &(Scope, Batch), counts: &Arc<Counts>) -> u64 {
        let entries = counts.corrected.iter().chain(&counts.without_reasoning).chain(&counts.first_rows);
        let bytes = entries.map(|entry| size_of_val(entry) + size_of_val(&*entry.2.parts));
        let of_code = counts.code.values().map(|(_, used)| {
            size_of_val(used)
                + size_of_val(&*used.begun)
                + size_of_val(&*used.ended)
                + size_of_val(&*used.calls)
        });
        ENTRY_BYTES + bytes.chain(of_code).sum::<usize>() as u64
    }
}

impl CountCache {
    pub(in crate::shards) fn new(estimator: Estimator) -> CountCache {
        let counts = Cache::with_weighter((CACHE_BYTES / ENTRY_BYTES / 4) as usize, CACHE_BYTES, Weight);
        CountCache { counts, estimator }
    }
}

/// A batch with messages that are not counted yet.
struct Missing {
    key: (Scope, Batch),
    /// The batch's counts so far. `counted` already includes `messages`, but their counts are still missing.
    counts: Counts,
    /// The position, location and stored count of each uncounted message.
    messages: Vec<(usize, Location, u32)>,
    /// The seq and location of each message before the batch whose calls have their results in `messages`.
    earlier_calls: Vec<(u64, Location)>,
}

/// The history of a conversation with the cached counts.
struct Recounted<'a> {
    id: &'a ConversationId,
    history: &'a dyn History,
    cache: &'a CountCache,
    scope: Scope,
    /// Whether bodies outside the journal come from the source of a fork, and not from the archive.
    is_being_copied: bool,
    /// Whether the read has an estimator. If not, only the messages that may call tools or have a search
    /// widget are read.
    counts_all: bool,
    recipient: Recipient,
    lost_code: &'a BTreeSet<u64>,
    code_runs: RefCell<CodeRuns>,
    reads_first_rows: bool,
    old_reasoning: OldReasoning,
    /// The seq of the newest user message, if the model drops the reasoning before it. Otherwise 0.
    drops_before: u64,
    /// The seq of each message whose reasoning is dropped, with the tokens of that reasoning. Sorted by seq.
    dropped: RefCell<Vec<(u64, u32)>>,
    /// Messages that are not counted yet may be mostly reasoning or cheaper files, and the window then
    /// reaches much further back. So their counts are divided by this, which lets one attempt find many
    /// missing batches.
    uncounted_divisor: u32,
    /// Whether an uncounted message that may be a large CSV counts as empty. The window may reach much
    /// further back once the message is counted, so this lets one attempt find many missing batches.
    skips_uncounted_csv: bool,
    /// Caches the recounted runs, because the planner reads a run several times.
    runs: RefCell<Vec<Arc<EventRun>>>,
    missing: RefCell<Vec<Missing>>,
}

impl Recounted<'_> {
    /// The messages with their new counts. `None` if these are the stored ones.
    fn recount(&self, batch: Batch, metas: &[MessageMeta]) -> Option<Vec<MessageMeta>> {
        let is_countable = |meta: &MessageMeta| meta.location.is_local() || self.is_being_copied;
        let may_shrink = |meta: &MessageMeta| meta.role == RoleKind::Other || meta.parts.listed().is_some();
        let key = (self.scope, batch);
        let counts = self.cache.counts.get(&key).unwrap_or_default();
        let uncounted = metas.iter().enumerate().skip(counts.counted).filter(|(_, meta)| is_countable(meta));
        let needed = uncounted.clone().filter(|(_, meta)| self.counts_all || has_tool(meta));
        let messages: Vec<_> = needed.map(|(at, meta)| (at, meta.location, meta.token_count)).collect();
        let earlier_calls = self.earlier_calls(batch, uncounted);
        let mut recounted = Cow::Borrowed(metas);
        if !messages.is_empty() || !earlier_calls.is_empty() {
            for (at, _, tokens) in &messages {
                if self.skips_uncounted_csv && *tokens >= LARGE_CSV_TOKENS {
                    recounted.to_mut()[*at].set_counts(0, &[]);
                } else if self.uncounted_divisor > 1 && may_shrink(&metas[*at]) {
                    recounted.to_mut()[*at].set_counts(tokens / self.uncounted_divisor, &[]);
                }
            }
            let counts = Counts { counted: metas.len(), ..Counts::clone(&counts) };
            self.missing.borrow_mut().push(Missing { key, counts, messages, earlier_calls });
        }
        // A message may have been redacted or trimmed since.
        let is_current = |(position, crc, _): &&(usize, u32, Measured)| {
            metas.get(*position).is_some_and(|meta| meta.location.crc == *crc && is_countable(meta))
        };
        let first_rows = counts.first_rows.iter().filter(|_| self.reads_first_rows);
        for (position, _, measured) in counts.corrected.iter().chain(first_rows).filter(is_current) {
            recounted.to_mut()[*position].set_counts(measured.total, &measured.parts);
        }
        let mut dropped = Vec::new();
        for (position, _, measured) in counts.without_reasoning.iter().filter(is_current) {
            if self.drops(batch, *position, &metas[*position]) {
                let meta = &mut recounted.to_mut()[*position];
                dropped.push((batch.seq(*position), meta.token_count.saturating_sub(measured.total)));
                meta.set_counts(measured.total, &measured.parts);
            }
        }
        if let Some(&(first_seq, _)) = dropped.first() {
            let mut all = self.dropped.borrow_mut();
            let at = all.partition_point(|(seq, _)| *seq < first_seq);
            all.splice(at..at, dropped);
        }
        if let Batch::Run(first_seq) = batch {
            self.discount_results_for_code(first_seq, &mut recounted, &counts);
        }
        if let Cow::Owned(metas) = recounted { Some(metas) } else { None }
    }

    /// Removes the tokens of the results for code from the run that begins with `first_seq`.
    fn discount_results_for_code(&self, first_seq: u64, metas: &mut Cow<'_, [MessageMeta]>, counts: &Counts) {
        if counts.code.is_empty() || !self.recipient.may_run_code() {
            return;
        }
        let mut runs = self.code_runs.borrow_mut();
        for (position, seq) in (0..metas.len()).zip(first_seq..) {
            let use_of = |seq: u64| {
                let (crc, used) = counts.code.get(&seq)?;
                // The message may have been redacted since.
                let in_run = seq.checked_sub(first_seq).and_then(|position| metas.get(position as usize));
                in_run.is_none_or(|meta| meta.location.crc == *crc).then_some(used)
            };
            if let Some(meta) = runs.add(seq, &metas[position], use_of, self.recipient, self.lost_code) {
                metas.to_mut()[position] = meta;
            }
        }
    }

    /// The messages before a batch whose calls have their results in these messages of the batch.
    fn earlier_calls<'m>(
        &self,
        batch: Batch,
        messages: impl Iterator<Item = (usize, &'m MessageMeta)>,
    ) -> Vec<(u64, Location)> {
        let Batch::Run(first_seq) = batch else { return Vec::new() };
        let mut seqs = BTreeSet::new();
        for (position, meta) in messages {
            let calls = meta.parts.listed().unwrap_or_default().iter().filter_map(|part| match part.tool {
                ToolLink::Result(Some(call)) => batch.seq(position).checked_sub(call.back.into()),
                _ => None,
            });
            seqs.extend(calls.filter(|seq| (1..first_seq).contains(seq)));
        }
        // A result stays an ordinary one if its call cannot be read.
        let located = |seq: u64| {
            let run = self.history.event_run(self.id, run_of(seq)).ok()?;
            let location = run.metas().get((seq - run.first_seq()) as usize)?.location;
            (location.is_local() || self.is_being_copied).then_some((seq, location))
        };
        seqs.into_iter().filter_map(located).collect()
    }

    /// Whether the model drops the reasoning of this message.
    fn drops(&self, batch: Batch, position: usize, meta: &MessageMeta) -> bool {
        let has_call =
            || meta.parts.listed().unwrap_or_default().iter().any(|part| part.tool == ToolLink::Call);
        matches!(batch, Batch::Run(_))
            && batch.seq(position) < self.drops_before
            && !(self.old_reasoning == OldReasoning::KeptWithCalls && has_call())
    }
}

/// Whether a message may be a call, code, the output of code, or a result with a search widget.
fn has_tool(meta: &MessageMeta) -> bool {
    meta.role == RoleKind::Other
        && meta.parts.listed().unwrap_or_default().iter().any(|part| {
            let kind = part.kind.as_str();
            // These are the results of the client's tools, which may be large.
            let is_clients = matches!(kind, "tool_result" | "function_call_output" | "function_result");
            part.tool != ToolLink::None && !is_clients || kind == "program" || may_have_search_widget(kind)
        })
}

impl History for Recounted<'_> {
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError> {
        if let Some(run) = self.runs.borrow().iter().rfind(|run| run.first_seq() == first_seq) {
            return Ok(run.clone());
        }
        let mut run = self.history.event_run(id, first_seq)?;
        if let Some(metas) = self.recount(Batch::Run(first_seq), run.metas()) {
            run = Arc::new(run.recounted(metas));
        }
        self.runs.borrow_mut().push(run.clone());
        Ok(run)
    }

    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError> {
        self.history.change_run(id, number)
    }

    fn outline(&self, id: &ConversationId, first_seq: u64, runs: u64) -> Result<Arc<Outline>, HistoryError> {
        self.history.outline(id, first_seq, runs)
    }

    fn dropped_reasoning(&self, seq: u64) -> Option<u32> {
        let dropped = self.dropped.borrow();
        dropped.binary_search_by_key(&seq, |(seq, _)| *seq).ok().map(|at| dropped[at].1)
    }
}

/// Calls `plan` through [`look`], with the token counts of a model for the window at a version. Also
/// returns what the planned messages show about code.
pub(super) async fn look_recounted<Q, T>(
    bodies: &BodyReader<'_>,
    cache: &Arc<CountCache>,
    counting: &Counting<'_>,
    at_version: Option<u64>,
    query: &Q,
    plan: impl Fn(&Conversation, &ConversationId, &dyn History, &Q) -> T + Copy + Send + 'static,
) -> Result<Option<(T, CodeRuns)>, ReadError>
where
    Q: Clone + Send + 'static,
    T: Send + 'static,
{
    let Counting { model, template, reads_first_rows, recipient, .. } = *counting;
    let Template { old_reasoning, think_tags, .. } = template;
    let drops = !old_reasoning.is_read();
    let whole = if model.is_empty() { None } else { Estimator::parse(model).ok() };
    let counts_all = whole.is_some() || drops;
    let may_have_widgets = matches!(recipient.format, Some(Format::Gemini | Format::GeminiInteractions));
    if !counts_all && !may_have_widgets && !recipient.may_run_code() {
        let planned = look(bodies.store, bodies.id, query, plan).await?;
        return Ok(planned.map(|planned| (planned, CodeRuns::default())));
    }
    let without_reasoning =
        if drops { whole.or_else(|| Estimator::parse(DEFAULT_ESTIMATOR).ok()) } else { None };
    let estimators = Estimators { of_node: cache.estimator, whole, without_reasoning, think_tags };
    let of_model = xxh3_64_with_seed(model.as_bytes(), u64::from(drops) | (think_tags as u64) << 1);
    let seed = xxh3_64_with_seed(bodies.id.as_str().as_bytes(), of_model);
    let mut attempts = 0_usize;
    loop {
        attempts += 1;
        let is_last = attempts == ATTEMPTS_MAX;
        // Unless reasoning is dropped, counts seldom fall, and two attempts find all missing batches.
        let undivided_attempts = if drops { 1 } else { 2 };
        let uncounted_divisor =
            if is_last { 1 } else { 4_u32.pow(attempts.saturating_sub(undivided_attempts) as u32) };
        let shared = cache.clone();
        let lost_code = counting.lost_code.clone();
        let attempt = move |c: &Conversation, id: &ConversationId, history: &dyn History, query: &Q| {
            let generation = [c.created_at_ms(), c.first_version()].map(u64::to_le_bytes);
            let recounted = Recounted {
                id,
                history,
                cache: &shared,
                scope: xxh3_64_with_seed(generation.as_flattened(), seed),
                is_being_copied: c.copied_from().is_some(),
                counts_all,
                recipient,
                lost_code: &lost_code,
                code_runs: RefCell::default(),
                reads_first_rows,
                old_reasoning,
                // The error can be ignored here, because planning then fails too.
                drops_before: if drops {
                    newest_user_message(c, id, history, at_version).unwrap_or(0)
                } else {
                    0
                },
                dropped: RefCell::default(),
                uncounted_divisor,
                skips_uncounted_csv: reads_first_rows && !is_last,
                runs: RefCell::default(),
                missing: RefCell::default(),
            };
            let c = c.recounted(|batch, metas| recounted.recount(batch, metas));
            let is_complete = || is_last || recounted.missing.borrow().is_empty();
            let planned = is_complete().then(|| plan(&c, id, &recounted, query)).filter(|_| is_complete());
            planned
                .map(|planned| (planned, recounted.code_runs.take()))
                .ok_or_else(|| recounted.missing.take())
        };
        match look(bodies.store, bodies.id, query, attempt).await? {
            Some(Err(missing)) => Box::pin(count(bodies, cache, estimators, missing)).await?,
            planned => return Ok(planned.and_then(Result::ok)),
        }
    }
}

async fn count(
    bodies: &BodyReader<'_>,
    cache: &CountCache,
    estimators: Estimators,
    missing: Vec<Missing>,
) -> Result<(), ReadError> {
    for Missing { key, mut counts, messages, earlier_calls } in missing {
        for call @ (seq, location) in earlier_calls {
            let read = bodies.clone().read(std::iter::once(call)).await?;
            let used = read.iter().find_map(|body| CodeUse::of(str::from_utf8(body).ok()?));
            counts.code.extend(used.map(|used| (seq, (location.crc, used))));
        }
        let mut rest = &messages[..];
        while !rest.is_empty() {
            let messages = next_batch(&mut rest, |(_, location, _)| *location);
            let wanted = messages.iter().map(|(position, location, _)| (key.1.seq(*position), *location));
            let read = bodies.clone().read(wanted).await?;
            let is_small = read.iter().map(|body| body.len()).sum::<usize>() <= LARGE_TEXT_BYTES;
            let stored: Vec<u32> = messages.iter().map(|(_, _, stored)| *stored).collect();
            let measure = move || {
                let measured = read.iter().zip(stored).map(|(body, stored)| estimators.measure(body, stored));
                Ok::<Vec<_>, ReadError>(measured.collect())
            };
            let measured = if is_small { measure()? } else { run_blocking(measure).await? };
            for ((position, location, _), found) in messages.iter().zip(measured) {
                let entry = |measured| (*position, location.crc, measured);
                counts.corrected.extend(found.corrected.map(entry));
                counts.without_reasoning.extend(found.without_reasoning.map(entry));
                counts.first_rows.extend(found.first_rows.map(entry));
                counts.code.extend(found.code.map(|used| (key.1.seq(*position), (location.crc, used))));
            }
        }
        cache.counts.insert(key, Arc::new(counts));
    }
    Ok(())
}
