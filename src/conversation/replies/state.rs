//! What a conversation's record has of its replies, and for how long.

use super::chunks::Chunks;
use super::{ReplyEnd, ReplyId, ReplyInfo, ReplyStatus};
use crate::Location;

/// How long the chunks of a reply are kept after its end. `OUTCOME_KEPT_MS` is the same for its outcome.
pub(crate) const CHUNKS_KEPT_MS: u64 = 2 * 60 * 1_000;
pub(crate) const OUTCOME_KEPT_MS: u64 = 10 * 60 * 1_000;

// The record is written as a whole, so its size needs bounds.

/// Maximum number of pieces of one reply. The leader packs them long before this limit.
pub(crate) const MAX_PIECES: usize = 4_096;
/// Maximum number of ended replies that a conversation remembers. The oldest are forgotten early.
pub(crate) const MAX_ENDED: usize = 256;
/// Maximum number of pieces of all ended replies together, and of seqs. Beyond that, the oldest are forgotten
/// early.
const MAX_ENDED_ITEMS: usize = 8_192;

/// The replies of one conversation.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Replies {
    /// Open and ended, in the order in which they began.
    pub(crate) list: Vec<Reply>,
    /// The last reply and its report, if it ended without events. It is kept until the conversation
    /// continues, because a client that loads the chat later has no other way to learn what happened.
    pub(crate) last: Option<Box<(ReplyInfo, Location)>>,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Reply {
    pub(crate) info: ReplyInfo,
    /// The location of the [`crate::ReplyOptions`]. After the reply has ended, the location of its report
    /// instead.
    pub(crate) options: Option<Location>,
    pub(crate) continues: Option<u64>,
    /// The Raft index of the last entry that came from the writer.
    pub(crate) heard: u64,
    /// When the reply began, or when it ended once it has.
    pub(crate) since_ms: u64,
    /// The chunks, in order and without a gap.
    pub(crate) pieces: Vec<Piece>,
    /// How many of the first pieces are the result of packing.
    pub(crate) packed: usize,
    /// An event with the reply's text that was redacted.
    pub(crate) redacted: Option<u64>,
    /// `None` if the reply began under [`Rules::Protocol7`](crate::Rules), which then apply until its end.
    pub(crate) details: Option<Details>,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Details {
    /// The version of the record when the reply began.
    pub(crate) began_at: u64,
    /// How many versions the end of the reply has created.
    pub(crate) versions_made: u64,
    /// The note of the writer's end, until the reply is finished.
    pub(crate) note: Option<Location>,
}

/// Chunks that lie together in the journal, see [`Chunks`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    /// The number of its first chunk.
    pub(crate) from: u64,
    pub(crate) location: Location,
}

impl Reply {
    /// Whether the events are still to be appended.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.info.end.is_none()
    }

    /// Adds the chunks after the first `skipped`.
    pub(crate) fn add(&mut self, chunks: &Chunks, skipped: u64, location: Location) {
        if skipped < chunks.count() {
            let location = chunks.location_after(skipped, location);
            self.pieces.push(Piece { from: self.info.next, location });
            self.info.next += chunks.count() - skipped;
            self.info.bytes += u64::from(location.len);
        }
    }

    pub(crate) fn finish(&mut self, status: ReplyStatus, end: ReplyEnd, at_ms: u64) {
        self.info.status = status;
        self.info.end = Some(end);
        self.options = None;
        self.since_ms = at_ms;
        self.details.iter_mut().for_each(|details| details.note = None);
    }

    pub(crate) fn drop_chunks(&mut self) {
        self.pieces = Vec::new();
        self.packed = 0;
        self.info.has_chunks = false;
    }

    /// When an ended reply next loses its chunks, or its outcome. 0 for an unfinished reply, which the leader
    /// always watches.
    pub(crate) fn due_ms(&self) -> u64 {
        let kept_ms = if self.info.has_chunks { CHUNKS_KEPT_MS } else { OUTCOME_KEPT_MS };
        if self.is_unfinished() { 0 } else { self.since_ms.saturating_add(kept_ms) }
    }

    fn seqs(&self) -> &[u64] {
        self.info.end.as_ref().map_or(&[], |end| &end.seqs)
    }
}

impl Replies {
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty() && self.last.is_none()
    }

    pub(crate) fn forget_last(&mut self) {
        self.last = None;
    }

    /// Finds a reply by its id. Searches from the end, where the open replies are.
    pub(crate) fn position(&self, id: &ReplyId) -> Option<usize> {
        self.list.iter().rposition(|reply| reply.info.id == *id)
    }

    pub(crate) fn unfinished(&self) -> impl Iterator<Item = &Reply> {
        self.list.iter().filter(|reply| reply.is_unfinished())
    }

    /// The version of the record at which the oldest unfinished reply began.
    pub(crate) fn oldest_open_version(&self) -> Option<u64> {
        self.unfinished().find_map(|reply| Some(reply.details.as_ref()?.began_at))
    }

    /// When a leader has to look at the replies next.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.list.iter().map(Reply::due_ms).min()
    }

    /// Forgets early what does not fit the bounds for ended replies.
    pub(crate) fn make_room(&mut self) {
        let mut ended = 0;
        let mut pieces = 0;
        let mut seqs = 0;
        for at in (0..self.list.len()).rev() {
            let reply = &mut self.list[at];
            if reply.is_unfinished() {
                continue;
            }
            ended += 1;
            pieces += reply.pieces.len();
            seqs += reply.seqs().len();
            if ended > MAX_ENDED || seqs > MAX_ENDED_ITEMS {
                self.list.remove(at);
            } else if pieces > MAX_ENDED_ITEMS {
                reply.drop_chunks();
            }
        }
    }

    /// Drops the chunks that have a redacted event's content. An unfinished reply that continues the event
    /// would bring its text back, so it ends without events.
    pub(crate) fn redact(&mut self, seq: u64, version: u64, at_ms: u64) {
        // Drop the reports of replies without events. A provider's error in a report may quote any message,
        // and there is no event by which it could be redacted.
        self.last = None;
        for reply in &mut self.list {
            if !reply.is_unfinished() && reply.seqs().is_empty() && reply.options.take().is_some() {
                reply.drop_chunks();
            }
            if reply.continues == Some(seq) || reply.seqs().contains(&seq) {
                if reply.is_unfinished() {
                    reply.finish(ReplyStatus::Stopped, ReplyEnd { seqs: Vec::new(), version }, at_ms);
                }
                reply.drop_chunks();
                reply.options = None;
                reply.redacted = Some(seq);
            }
        }
    }

    pub(crate) fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        for reply in &mut self.list {
            let pieces = reply.pieces.iter_mut().map(|piece| &mut piece.location);
            let note = reply.details.iter_mut().filter_map(|details| details.note.as_mut());
            reply.options.iter_mut().chain(pieces).chain(note).for_each(&mut *visit);
        }
        self.last.iter_mut().for_each(|last| visit(&mut last.1));
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let of_one = |reply: &Reply| {
            let names = reply.info.id.as_str().len() + reply.info.format.len();
            names + reply.pieces.capacity() * size_of::<Piece>() + size_of_val(reply.seqs())
        };
        let last = self.last.as_ref().map_or(0, |last| size_of_val(&**last) + last.0.id.as_str().len());
        last + self.list.capacity() * size_of::<Reply>() + self.list.iter().map(of_one).sum::<usize>()
    }
}
