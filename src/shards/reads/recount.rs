//! Plans with the token counts of the model that a read names, wherever these exceed the stored ones. A
//! lower count is used in three cases:
//!
//! - The node's own estimator has counted a file that costs this model less.
//! - If the model drops its old reasoning, the replies before the newest user message are counted without it.
//! - For OpenAI Responses, a large CSV file is counted by its first rows.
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
use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::window::look;
use crate::conversation::{
    Batch, ChangeRun, Conversation, ConversationId, EventRun, History, HistoryError, Location, MessageMeta,
    Outline, RoleKind, ToolLink, WindowQuery, newest_user_message,
};
use crate::formats::family::{Model, OldReasoning, Template, ThinkTags};
use crate::shards::ReadError;
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::{BodyReader, next_batch};
use crate::tokens::{Estimator, LARGE_CSV_TOKENS, LARGE_TEXT_BYTES, Measured};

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
#[derive(Clone, Copy)]
pub(super) struct Counting<'a> {
    model: &'a str,
    pub(super) template: Template,
    /// Whether the model reads only the first rows of a large CSV in an `input_file`.
    reads_first_rows: bool,
}

impl<'a> Counting<'a> {
    /// `reply_model` is the model that an alias stands for.
    pub(super) fn new(model: Option<&'a str>, template: Template, reply_model: Option<&str>) -> Self {
        let template = match reply_model {
            Some(name) if template == Template::default() => Model::named(name).template(),
            _ => template,
        };
        Counting { model: model.unwrap_or_default(), template, reads_first_rows: false }
    }

    /// Adapts the counting to the format of a window. Other providers offer the Responses API too, but may
    /// read whole files.
    pub(super) fn for_window(self, query: &WindowQuery) -> Self {
        let reads_first_rows = query.for_responses && Model::named(self.model).family() == Some("gpt");
        Counting { reads_first_rows, ..self }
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
        MessageCounts {
            corrected: self.whole.and_then(corrected),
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
}

#[derive(Clone)]
struct Weight;

impl Weighter<(Scope, Batch), Arc<Counts>> for Weight {
    fn weight(&self, _: &(Scope, Batch), counts: &Arc<Counts>) -> u64 {
        let entries = counts.corrected.iter().chain(&counts.without_reasoning).chain(&counts.first_rows);
        let bytes = entries.map(|entry| size_of_val(entry) + size_of_val(&*entry.2.parts));
        ENTRY_BYTES + bytes.sum::<usize>() as u64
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
}

/// The history of a conversation with the cached counts.
struct Recounted<'a> {
    history: &'a dyn History,
    cache: &'a CountCache,
    scope: Scope,
    /// Whether bodies outside the journal come from the source of a fork, and not from the archive.
    is_being_copied: bool,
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
        let messages: Vec<_> = uncounted.map(|(at, meta)| (at, meta.location, meta.token_count)).collect();
        let mut recounted = Cow::Borrowed(metas);
        if !messages.is_empty() {
            for (at, _, tokens) in &messages {
                if self.skips_uncounted_csv && *tokens >= LARGE_CSV_TOKENS {
                    recounted.to_mut()[*at].set_counts(0, &[]);
                } else if self.uncounted_divisor > 1 && may_shrink(&metas[*at]) {
                    recounted.to_mut()[*at].set_counts(tokens / self.uncounted_divisor, &[]);
                }
            }
            let counts = Counts { counted: metas.len(), ..Counts::clone(&counts) };
            self.missing.borrow_mut().push(Missing { key, counts, messages });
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
        if let Cow::Owned(metas) = recounted { Some(metas) } else { None }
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

/// Calls `plan` through [`look`], with the token counts of a model for the window at a version.
pub(super) async fn look_recounted<Q, T>(
    bodies: &BodyReader<'_>,
    cache: &Arc<CountCache>,
    Counting { model, template, reads_first_rows }: Counting<'_>,
    at_version: Option<u64>,
    query: &Q,
    plan: impl Fn(&Conversation, &ConversationId, &dyn History, &Q) -> T + Copy + Send + 'static,
) -> Result<Option<T>, ReadError>
where
    Q: Clone + Send + 'static,
    T: Send + 'static,
{
    let Template { old_reasoning, think_tags, .. } = template;
    let drops = !old_reasoning.is_read();
    let whole = if model.is_empty() { None } else { Estimator::parse(model).ok() };
    if whole.is_none() && !drops {
        return look(bodies.store, bodies.id, query, plan).await;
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
        let attempt = move |c: &Conversation, id: &ConversationId, history: &dyn History, query: &Q| {
            let generation = [c.created_at_ms(), c.first_version()].map(u64::to_le_bytes);
            let recounted = Recounted {
                history,
                cache: &shared,
                scope: xxh3_64_with_seed(generation.as_flattened(), seed),
                is_being_copied: c.copied_from().is_some(),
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
            planned.ok_or_else(|| recounted.missing.take())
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
    for Missing { key, mut counts, messages } in missing {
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
            }
        }
        cache.counts.insert(key, Arc::new(counts));
    }
    Ok(())
}
