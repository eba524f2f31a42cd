//! Plans with the token counts of the model that a read names, wherever these exceed the stored ones.
//!
//! A message may have been counted for another model. Its count for this one depends only on its body, so
//! every replica finds the same, and a cut stays where it is. The counts are cached by [`Batch`]: a turn
//! counts only its new messages, and usually finds that their stored counts are right.
//!
//! The planner reads no bodies. So it runs with what the cache has, and notes the batches that were missing.
//! Those are counted, and it runs again. Trimmed messages keep their stored counts, because the planner reads
//! further back than the window, which must not need the archive.

use std::cell::RefCell;
use std::sync::Arc;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::window::look;
use crate::conversation::{
    Batch, ChangeRun, Conversation, ConversationId, EventRun, History, HistoryError, Location, MessageMeta,
    Outline,
};
use crate::shards::ReadError;
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::{BodyReader, next_batch};
use crate::tokens::{Estimator, LARGE_TEXT_BYTES, Measured};

/// Size of the [`CountCache`], and what an entry takes besides its counts.
const CACHE_BYTES: u64 = 8 << 20;
const ENTRY_BYTES: u64 = 128;
/// A cold read takes three attempts. Appends can cause more, so the last one plans with what it has.
const ATTEMPTS_MAX: usize = 6;

/// A hash of the conversation's generation and of the model. So the cache has no IDs for an erasure to
/// remove.
type Scope = u64;

pub(in crate::shards) struct CountCache(Cache<(Scope, Batch), Arc<Counts>, Weight>);

/// What is known of the first messages of a batch.
#[derive(Clone, Default)]
struct Counts {
    counted: usize,
    /// Those whose stored count is too low: their position, the checksum of their body, and their count.
    larger: Vec<(usize, u32, Measured)>,
}

#[derive(Clone)]
struct Weight;

impl Weighter<(Scope, Batch), Arc<Counts>> for Weight {
    fn weight(&self, _: &(Scope, Batch), counts: &Arc<Counts>) -> u64 {
        let bytes = counts.larger.iter().map(|entry| size_of_val(entry) + size_of_val(&*entry.2.parts));
        ENTRY_BYTES + bytes.sum::<usize>() as u64
    }
}

impl CountCache {
    pub(in crate::shards) fn new() -> CountCache {
        CountCache(Cache::with_weighter((CACHE_BYTES / ENTRY_BYTES / 4) as usize, CACHE_BYTES, Weight))
    }
}

/// A batch with messages that are not counted yet.
struct Missing {
    key: (Scope, Batch),
    /// Without those messages, although it already says that they are `counted`.
    counts: Counts,
    /// The position, location and stored count of each.
    messages: Vec<(usize, Location, u32)>,
}

/// The history of a conversation with the cached counts.
struct Recounted<'a> {
    history: &'a dyn History,
    cache: &'a CountCache,
    scope: Scope,
    /// Whether bodies outside the journal come from the source of a fork, and not from the archive.
    is_being_copied: bool,
    /// The planner reads a run several times.
    runs: RefCell<Vec<Arc<EventRun>>>,
    missing: RefCell<Vec<Missing>>,
}

impl Recounted<'_> {
    /// The messages with their new counts. `None` if these are the stored ones.
    fn recount(&self, batch: Batch, metas: &[MessageMeta]) -> Option<Vec<MessageMeta>> {
        let is_countable = |meta: &MessageMeta| meta.location.is_local() || self.is_being_copied;
        let key = (self.scope, batch);
        let counts = self.cache.0.get(&key).unwrap_or_default();
        let uncounted = metas.iter().enumerate().skip(counts.counted).filter(|(_, meta)| is_countable(meta));
        let messages: Vec<_> = uncounted.map(|(at, meta)| (at, meta.location, meta.token_count)).collect();
        if !messages.is_empty() {
            let counts = Counts { counted: metas.len(), larger: counts.larger.clone() };
            self.missing.borrow_mut().push(Missing { key, counts, messages });
        }
        let mut recounted = None;
        for (position, crc, measured) in &counts.larger {
            // A message may have been redacted or trimmed since.
            if metas.get(*position).is_some_and(|meta| meta.location.crc == *crc && is_countable(meta)) {
                let metas: &mut Vec<_> = recounted.get_or_insert_with(|| metas.to_vec());
                metas[*position].set_counts(measured.total, &measured.parts);
            }
        }
        recounted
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
}

/// As [`look`], with the counts of `model` if it has an estimator.
pub(super) async fn look_recounted<Q, T>(
    bodies: &BodyReader<'_>,
    cache: &Arc<CountCache>,
    model: Option<&str>,
    query: &Q,
    plan: impl Fn(&Conversation, &ConversationId, &dyn History, &Q) -> T + Copy + Send + 'static,
) -> Result<Option<T>, ReadError>
where
    Q: Clone + Send + 'static,
    T: Send + 'static,
{
    let Some((model, estimator)) = model.and_then(|model| Some((model, Estimator::parse(model).ok()?)))
    else {
        return look(bodies.store, bodies.id, query, plan).await;
    };
    let seed = xxh3_64_with_seed(bodies.id.as_str().as_bytes(), xxh3_64_with_seed(model.as_bytes(), 0));
    let mut attempts = 0;
    loop {
        attempts += 1;
        let is_last = attempts == ATTEMPTS_MAX;
        let shared = cache.clone();
        let attempt = move |c: &Conversation, id: &ConversationId, history: &dyn History, query: &Q| {
            let generation = [c.created_at_ms(), c.first_version()].map(u64::to_le_bytes);
            let recounted = Recounted {
                history,
                cache: &shared,
                scope: xxh3_64_with_seed(generation.as_flattened(), seed),
                is_being_copied: c.copied_from().is_some(),
                runs: RefCell::default(),
                missing: RefCell::default(),
            };
            let c = c.recounted(|batch, metas| recounted.recount(batch, metas));
            let is_complete = || is_last || recounted.missing.borrow().is_empty();
            let planned = is_complete().then(|| plan(&c, id, &recounted, query)).filter(|_| is_complete());
            planned.ok_or_else(|| recounted.missing.take())
        };
        match look(bodies.store, bodies.id, query, attempt).await? {
            Some(Err(missing)) => Box::pin(count(bodies, cache, estimator, missing)).await?,
            planned => return Ok(planned.and_then(Result::ok)),
        }
    }
}

async fn count(
    bodies: &BodyReader<'_>,
    cache: &CountCache,
    estimator: Estimator,
    missing: Vec<Missing>,
) -> Result<(), ReadError> {
    for Missing { key, mut counts, messages } in missing {
        let mut rest = &messages[..];
        while !rest.is_empty() {
            let messages = next_batch(&mut rest, |(_, location, _)| *location);
            let wanted = messages.iter().map(|(position, location, _)| (key.1.seq(*position), *location));
            let read = bodies.clone().read(wanted).await?;
            let is_small = read.iter().map(|body| body.len()).sum::<usize>() <= LARGE_TEXT_BYTES;
            let measure = move || {
                let measured = read.iter().map(|body| estimator.measure_stored(str::from_utf8(body).ok()?));
                Ok::<Vec<_>, ReadError>(measured.collect())
            };
            let measured = if is_small { measure()? } else { run_blocking(measure).await? };
            for ((position, location, stored), measured) in messages.iter().zip(measured) {
                let larger = measured.filter(|measured| measured.total > *stored);
                counts.larger.extend(larger.map(|measured| (*position, location.crc, measured)));
            }
        }
        cache.0.insert(key, Arc::new(counts));
    }
    Ok(())
}
