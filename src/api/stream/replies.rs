//! The frames about replies on a conversation's stream: `replies`, `chunks` and `reply_ended`.
//!
//! Replies are not versions, so they have no position in the order of changes. They are fitted in: a reply is
//! announced once the changes before its beginning are sent, and its end comes just before its events. For
//! that, the replies are read again after each page of changes, before that page is sent.

use crate::api::frames::Frame;
use crate::api::replies::Lens;
use crate::api::scope::Scope;
use crate::api::transport::response_budget::StreamMemory;
use crate::conversation::{ConversationId, RepliesPage, ReplyInfo};
use crate::formats::reply::Attempts;
use crate::shards::{Consistency, ReadError, ReadOptions, Shards, Watcher};

/// The replies that one stream follows.
pub(super) struct Replies {
    shards: Shards,
    id: ConversationId,
    lens: Lens,
    watcher: Watcher,
    chunks_total: prometheus::IntCounter,
    /// `None` until the replies were read once.
    seen: Option<Seen>,
    /// If set, the replies must be read again, from a replica that has this version.
    stale: Option<u64>,
    /// The followed replies, oldest first.
    followed: Vec<Followed>,
    /// Whether `followed` has changed since the last `replies` frame.
    is_list_pending: bool,
}

/// The position that the last read of the replies reached.
#[derive(Clone, Copy)]
struct Seen {
    version: u64,
    changed_index: u64,
    /// The `begun` value of the newest reply that was seen.
    begun: u64,
}

struct Followed {
    reply: ReplyInfo,
    /// The number of the next chunk to send. `None` until the reply is announced.
    next: Option<u64>,
    attempts: Attempts,
    /// The stream has reached the reply's first event.
    is_reached: bool,
}

impl Followed {
    /// Whether the reply's events come next, for a stream at `position`.
    fn ends_at(&self, position: u64) -> bool {
        let Some(end) = &self.reply.end else { return false };
        // A reply that ran concurrently with another one ends with an additional change: its relation.
        position + end.seqs.len() as u64 + u64::from(self.is_reached) >= end.version
    }
}

impl Replies {
    pub(super) fn new(scope: &Scope, id: ConversationId, lens: Lens) -> Result<Replies, ReadError> {
        let shards = scope.app.shards.clone();
        Ok(Replies {
            watcher: shards.watch_replies(&id)?,
            shards,
            id,
            lens,
            chunks_total: scope.app.metrics.reply_chunks_sent_total.clone(),
            seen: None,
            stale: None,
            followed: Vec::new(),
            is_list_pending: true,
        })
    }

    /// Waits until there may be frames. The first call, when the stream has caught up, returns immediately.
    pub(super) async fn changed(&mut self) {
        if let Some(seen) = self.seen {
            self.watcher.beyond(seen.changed_index).await;
        }
        self.stale.get_or_insert(0);
    }

    /// Called when changes up to `version` were read, which may include the events of a reply.
    pub(super) fn before_changes(&mut self, version: u64) {
        if self.seen.is_some_and(|seen| seen.version < version) {
            self.stale = Some(version);
        }
    }

    /// Whether a reply's frames must be sent before the change after `position`. `seq` is the event that the
    /// change appends, if any.
    pub(super) fn come_first(&mut self, position: u64, seq: Option<u64>) -> bool {
        for followed in &mut self.followed {
            let first = followed.reply.end.as_ref().and_then(|end| end.seqs.first().copied());
            followed.is_reached |= seq.is_some() && seq == first;
        }
        self.followed.iter().any(|followed| followed.ends_at(position))
    }

    /// The next frame that is due at `position`. Also `None` if the stream must wait for `memory` first.
    /// Dropping the future loses no frame.
    pub(super) async fn next(
        &mut self,
        position: u64,
        memory: &mut StreamMemory,
    ) -> Result<Option<Frame>, ReadError> {
        if let Some(version) = self.stale {
            // Only the first read must have every reply that began before the client connected.
            let consistency =
                if self.seen.is_some() { Consistency::Local } else { Consistency::Linearizable };
            let options = ReadOptions { consistency, min_version: Some(version) };
            let page = self.shards.replies(&self.id, options).await?;
            self.stale = None;
            self.update(page, position);
        }
        let Some(seen) = self.seen else { return Ok(None) };
        let unannounced_ends = self.followed.iter().any(|one| one.next.is_none() && one.ends_at(position));
        if self.is_list_pending && (position >= seen.version || unannounced_ends) {
            return Ok(Some(self.list(position)));
        }
        for at in 0..self.followed.len() {
            let frame = self.chunks(at, position, seen.version, memory).await?;
            if frame.is_some() || memory.is_waiting() {
                return Ok(frame);
            }
        }
        let ended = self.followed.iter().position(|followed| followed.ends_at(position));
        Ok(ended.map(|at| Frame::reply_ended(position, &self.followed.remove(at).reply)))
    }

    fn update(&mut self, page: Option<RepliesPage>, position: u64) {
        // The conversation was erased, which the stream learns from its own reads.
        let Some(page) = page else { return self.followed.clear() };
        if self.seen.is_some_and(|seen| page.changed_index < seen.changed_index) {
            return;
        }
        let mut before = std::mem::take(&mut self.followed);
        let mut begun = self.seen.map_or(0, |seen| seen.begun);
        for reply in page.replies {
            if let Some(at) = before.iter().position(|known| known.reply.begun == reply.begun) {
                self.followed.push(Followed { reply, ..before.swap_remove(at) });
            } else if reply.begun > begun {
                begun = reply.begun;
                // A reply that begins while the client is connected is announced, however soon it ends.
                if self.seen.is_some() || reply.end.as_ref().is_none_or(|end| end.version > position) {
                    let attempts = self.lens.on(&reply).attempts();
                    self.followed.push(Followed { reply, next: None, attempts, is_reached: false });
                    self.is_list_pending = true;
                }
            }
        }
        self.is_list_pending |= !before.is_empty();
        self.seen = Some(Seen { version: page.version, changed_index: page.changed_index, begun });
    }

    fn list(&mut self, position: u64) -> Frame {
        self.is_list_pending = false;
        for followed in &mut self.followed {
            followed.next.get_or_insert(0);
        }
        let open =
            self.followed.iter().map(|Followed { reply, .. }| (&reply.id, self.lens.on(reply).format()));
        Frame::replies(position, open)
    }

    /// The next chunks of one reply, if the last read showed some that were not sent.
    async fn chunks(
        &mut self,
        at: usize,
        position: u64,
        version: u64,
        memory: &mut StreamMemory,
    ) -> Result<Option<Frame>, ReadError> {
        let Followed { reply, next, attempts, .. } = &mut self.followed[at];
        let Some(from) = next.filter(|next| reply.has_chunks && *next < reply.next) else { return Ok(None) };
        // If the local replica lags behind the one that reported these chunks, read them from the leader.
        for consistency in [Consistency::Local, Consistency::Linearizable] {
            let options = ReadOptions { consistency, min_version: Some(version) };
            let page = self.shards.reply(&self.id, &reply.id, Some(from), options).await?;
            let is_same = |page: &RepliesPage| page.replies.iter().any(|same| same.begun == reply.begun);
            let Some(page) = page.filter(|page| is_same(page) && !page.chunks.is_empty()) else { continue };
            let focus = self.lens.on(reply);
            let chunks = page.chunks.iter().map(|chunk| focus.chunk(chunk));
            let mut advanced = attempts.clone();
            let replaced = page
                .chunks
                .iter()
                .zip(from..)
                .filter_map(|(chunk, number)| advanced.see(number, str::from_utf8(chunk).ok()?));
            let frame = Frame::chunks(position, &reply.id, from, chunks, replaced.collect()).held(memory);
            if frame.is_some() {
                *next = Some(from + page.chunks.len() as u64);
                *attempts = advanced;
                self.chunks_total.inc_by(page.chunks.len() as u64);
            }
            return Ok(frame);
        }
        reply.has_chunks = false;
        Ok(None)
    }
}
