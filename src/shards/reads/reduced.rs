//! Reduces the messages of a planned window: shortens oversized parts, and replaces the oldest media
//! with placeholders until the window fits its size limit. Old results [for code](super::for_code) are
//! cleared in the same way, since they too take many bytes and few tokens.
//!
//! Bodies are read one at a time and only their reduced form is kept. So memory is bounded by what the window
//! sends, plus one message.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::for_code::CodeResults;
use super::window::{WINDOW_ENTRY_BYTES, WINDOW_FRAME_BYTES};
use crate::conversation::{ChangedBy, ConversationId, PlannedMessage, Shortened, WindowPlan};
use crate::formats::family::ThinkTags;
use crate::formats::reduce::{with_shortened, without_media, without_think_block};
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::BodyReader;
use crate::shards::{ReadError, WindowNote};

/// Smaller messages are not searched for media. Reading them one by one would cost more than it frees.
const MEDIA_BYTES_MIN: u32 = 4 << 10;
/// Size of the [`PlaceholderCache`].
const CACHE_BYTES: u64 = 4 << 20;
/// What an entry of that cache takes besides its id and body.
const CACHE_ENTRY_BYTES: u64 = 160;

/// Identifies a body within its conversation, also after it has moved in the journal.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct BodyKey {
    seq: u64,
    inserted_at_ms: u64,
    len: u32,
    crc: u32,
}

impl BodyKey {
    fn of(message: &PlannedMessage) -> BodyKey {
        let PlannedMessage { seq, inserted_at_ms, location, .. } = *message;
        BodyKey { seq, inserted_at_ms, len: location.len, crc: location.crc }
    }
}

/// Caches messages without their media, each with its number of files. Otherwise every window would read all
/// the media that it leaves out.
pub(in crate::shards) struct PlaceholderCache(Cache<(ConversationId, BodyKey), (Bytes, usize), Weight>);

impl PlaceholderCache {
    pub(in crate::shards) fn new() -> PlaceholderCache {
        let entries = CACHE_BYTES / (2 * CACHE_ENTRY_BYTES);
        PlaceholderCache(Cache::with_weighter(entries as usize, CACHE_BYTES, Weight))
    }

    pub(in crate::shards) fn clear(&self) {
        self.0.clear();
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<(ConversationId, BodyKey), (Bytes, usize)> for Weight {
    fn weight(&self, (id, _): &(ConversationId, BodyKey), (body, _): &(Bytes, usize)) -> u64 {
        CACHE_ENTRY_BYTES + (id.as_str().len() + body.len()) as u64
    }
}

/// The size limits of a window, in bytes.
#[derive(Clone, Copy)]
pub(super) struct SizeLimits {
    /// Above this, media is replaced.
    pub(super) with_media: u64,
    /// Above this, the window is rejected.
    pub(super) max: u64,
}

/// The bodies that a window shows instead of the stored ones.
#[derive(Default)]
pub(super) struct Reduced {
    bodies: HashMap<BodyKey, Bytes>,
    pub(super) notes: Vec<WindowNote>,
    /// The seqs of the log's messages that have lost their media, in order.
    pub(super) without_media: Vec<u64>,
    /// The seqs of the messages whose results for code are cleared.
    pub(super) cleared: BTreeSet<u64>,
    for_code: CodeResults,
    /// What last displaced media, or results for code.
    pub(super) displaced_by: ChangedBy,
    names_recall: bool,
    pub(super) think_tags: ThinkTags,
}

impl Reduced {
    pub(super) fn new(names_recall: bool, think_tags: ThinkTags, for_code: CodeResults) -> Reduced {
        Reduced { names_recall, think_tags, for_code, ..Reduced::default() }
    }

    /// Whether anything is shortened even if the window is within its size limit.
    pub(super) fn shortens(&self, plan: &WindowPlan) -> bool {
        let oldest = self.for_code.clearable.first();
        !plan.shortened.is_empty() || oldest.is_some_and(|result| result.seq < plan.cleared_before)
    }

    /// Reduces the messages of a plan.
    pub(super) async fn add(
        &mut self,
        plan: &WindowPlan,
        reader: &BodyReader<'_>,
        cache: &PlaceholderCache,
        limits: SizeLimits,
    ) -> Result<(), ReadError> {
        for message in &plan.messages {
            if message.seq < plan.cleared_before {
                self.clear(plan, reader, message).await?;
            }
            let results = Shortened::of_message(&plan.shortened, message);
            if results.is_empty() {
                continue;
            }
            self.keep(plan, message, read(reader, message).await?).await?;
            for part @ Shortened { whole, tokens, .. } in results {
                let text = if plan.replaced_files.contains(part) {
                    "a file of the task is replaced with a placeholder to make room for a later file"
                        .to_owned()
                } else {
                    format!("a part of {whole} tokens is shortened to {tokens} to fit the budget")
                };
                self.notes.push(WindowNote { seq: message.seq, text });
            }
        }
        self.replace_media(plan, reader, cache, limits).await?;
        self.notes.sort_by_key(|note| note.seq);
        Ok(())
    }

    #[inline]
    pub(super) fn body(&self, message: &PlannedMessage) -> Option<&Bytes> {
        if self.bodies.is_empty() { None } else { self.bodies.get(&BodyKey::of(message)) }
    }

    /// Size of the body that is shown for a message, before its parts are edited.
    pub(super) fn bytes(&self, message: &PlannedMessage) -> u64 {
        self.body(message).map_or(message.location.len.into(), |body| body.len() as u64)
    }

    /// Replays how the window grew. Whenever a message takes it over the limit, the oldest media is replaced:
    /// as much as necessary, or with `cut_to` down to that share of the limit. So a longer window repeats the
    /// decisions of a shorter one with the same beginning, and nothing has to be stored.
    async fn replace_media(
        &mut self,
        plan: &WindowPlan,
        reader: &BodyReader<'_>,
        cache: &PlaceholderCache,
        limits: SizeLimits,
    ) -> Result<(), ReadError> {
        let after_cut = limits.with_media / 100 * (plan.cut_to.unwrap_or(1.0) * 100.0).round() as u64;
        let mut bytes = WINDOW_FRAME_BYTES;
        let mut oldest = 0;
        for (index, newest) in plan.messages.iter().enumerate() {
            bytes += WINDOW_ENTRY_BYTES + self.bytes(newest);
            if bytes <= limits.with_media {
                continue;
            }
            // The message that has just arrived keeps its media unless nothing else helps.
            while oldest < index && bytes > after_cut || oldest == index && bytes > limits.with_media {
                let message = &plan.messages[oldest];
                oldest += 1;
                let before = self.bytes(message);
                if self.clear(plan, reader, message).await? {
                    bytes = bytes - before + self.bytes(message);
                    self.displaced_by = ChangedBy::Message(newest.seq);
                }
                let is_awaited = message.to_seq.is_none() && self.for_code.awaited.contains(&message.seq);
                if is_awaited || !Shortened::of_message(&plan.replaced_files, message).is_empty() {
                    continue;
                }
                let Some((body, files)) = read_without_media(reader, cache, message).await? else { continue };
                bytes -= self.bytes(message);
                self.keep(plan, message, body).await?;
                bytes += self.bytes(message);
                self.without_media.extend(message.to_seq.is_none().then_some(message.seq));
                self.displaced_by = ChangedBy::Message(newest.seq);
                let what = if files == 1 { "a file is".to_owned() } else { format!("{files} files are") };
                let text =
                    format!("{what} replaced with a placeholder to keep the window within its size limit");
                self.notes.push(WindowNote { seq: message.seq, text });
            }
            if bytes > limits.max {
                return Err(ReadError::WindowTooLarge { bytes_max: limits.max });
            }
        }
        Ok(())
    }

    /// Clears the results of a message whose code has ended. Returns whether that has changed the message.
    async fn clear(
        &mut self,
        plan: &WindowPlan,
        reader: &BodyReader<'_>,
        message: &PlannedMessage,
    ) -> Result<bool, ReadError> {
        let has_results = !Shortened::of_message(&self.for_code.clearable, message).is_empty();
        if !has_results || !self.cleared.insert(message.seq) {
            return Ok(false);
        }
        self.keep(plan, message, read(reader, message).await?).await?;
        let text = "a result for the provider's code is cleared, since that code has ended".to_owned();
        self.notes.push(WindowNote { seq: message.seq, text });
        Ok(true)
    }

    /// Shows `body` for a message, shortened as the plan says.
    async fn keep(
        &mut self,
        plan: &WindowPlan,
        message: &PlannedMessage,
        body: Bytes,
    ) -> Result<(), ReadError> {
        let mut results = Shortened::of_message(&plan.shortened, message).to_vec();
        if self.cleared.contains(&message.seq) {
            results.extend(Shortened::of_message(&self.for_code.clearable, message));
        }
        let body = if results.is_empty() {
            body
        } else {
            let names_recall = self.names_recall;
            let loses_block = self.think_tags == ThinkTags::Reasoning
                && plan.without_reasoning.binary_search(&message.seq).is_ok();
            let shorten = move || {
                let body = String::from_utf8_lossy(&body);
                // The plan has counted the text without its think block, so shorten that text.
                let answer = if loses_block { without_think_block(&body) } else { None };
                with_shortened(answer.as_deref().unwrap_or(&body), &results, names_recall)
            };
            compute(shorten).await?.into()
        };
        self.bodies.insert(BodyKey::of(message), body);
        Ok(())
    }
}

/// Runs `work` on the blocking pool, because scanning megabytes would delay other requests.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, ReadError> {
    run_blocking(move || Ok::<_, ReadError>(work())).await
}

async fn read(reader: &BodyReader<'_>, message: &PlannedMessage) -> Result<Bytes, ReadError> {
    let mut bodies = reader.clone().read(std::iter::once((message.seq, message.location))).await?;
    bodies.pop().ok_or_else(|| ReadError::Internal(format!("message {} has no body", message.seq)))
}

/// A message without its media, and the number of files that it had. `None` if it has none.
async fn read_without_media(
    reader: &BodyReader<'_>,
    cache: &PlaceholderCache,
    message: &PlannedMessage,
) -> Result<Option<(Bytes, usize)>, ReadError> {
    if message.location.len < MEDIA_BYTES_MIN {
        return Ok(None);
    }
    let key = (reader.id.clone(), BodyKey::of(message));
    if let Some(cached) = cache.0.get(&key) {
        return Ok(Some(cached));
    }
    let body = read(reader, message).await?;
    let reduced = compute(move || std::str::from_utf8(&body).ok().and_then(without_media)).await?;
    let reduced = reduced.map(|(body, files)| (Bytes::from(body), files));
    if let Some(reduced) = &reduced {
        cache.0.insert(key, reduced.clone());
    }
    Ok(reduced)
}
