//! Plans reads of replies, and determines the maintenance that the leader must do for each reply.

use bytes::Bytes;

use super::queue::QueueState;
use crate::codec::{Reader, Writer, read_list, write_list};
use crate::replies::chunks::Chunks;
use crate::replies::codec::{read_reply_id, write_reply_id};
use crate::replies::state::Reply;
use crate::replies::{ReplyId, ReplyInfo, ReplyStatus};
use crate::{CodecError, Conversation, Location};

/// Maximum number of bytes of chunks in one page, unless its first piece has more.
pub const CHUNK_PAGE_BYTES: usize = 256 << 10;
/// A reply is abandoned this long after its beginning.
const LONGEST_MS: u64 = 60 * 60 * 1_000;
/// A reply's chunks are packed once it has this many unpacked pieces. Most replies end before that.
pub(crate) const PACK_FROM: usize = 512;

/// What to read of a conversation's replies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepliesQuery {
    All,
    One(ReplyId),
    /// One reply, and a page of its chunks from this number on.
    Chunks(ReplyId, u64),
    /// One reply, and instead of chunks its [`ReplyOptions`], or its report once it has ended.
    Options(ReplyId),
    /// The last reply and its report, if the reply ended without events and the conversation has not
    /// continued since.
    Last,
}

/// The replies that a query has found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepliesPage {
    /// The version of the conversation.
    pub version: u64,
    /// Rises with every change of the conversation or its replies.
    pub changed_index: u64,
    /// In the order in which they began.
    pub replies: Vec<ReplyInfo>,
    pub chunks: Vec<Bytes>,
    pub queue: Option<QueueState>,
    /// With the options of a reply that began with `attempts`: how many attempts would follow its loss.
    pub attempts_left: Option<u32>,
}

/// A page whose chunks are still to be read from the journal.
#[derive(Debug)]
pub struct RepliesPlan {
    page: RepliesPage,
    pub locations: Vec<Location>,
    /// How many chunks at the start of the first location precede the requested ones.
    skipped: u64,
    /// The encoded `continues` option, which is not stored with the others. Set only if the chunks are
    /// [`ReplyOptions`].
    continues: Option<Bytes>,
}

impl RepliesPlan {
    /// Completes the page with the bytes at `locations`.
    pub fn fill(self, pieces: Vec<Bytes>) -> Result<RepliesPage, CodecError> {
        let pieces = pieces.into_iter().map(Chunks::decode).collect::<Result<Vec<_>, _>>()?;
        let mut chunks: Vec<_> = pieces.iter().flat_map(Chunks::iter).skip(self.skipped as usize).collect();
        if let Some(continues) = self.continues {
            chunks.insert(STORED_OPTIONS.min(chunks.len()), continues);
        }
        Ok(RepliesPage { chunks, ..self.page })
    }
}

/// The options needed to assemble a reply's chunks into messages. Each field is sent as one chunk, which is
/// empty if the field is not set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplyOptions {
    pub estimator: Option<String>,
    pub metadata: Option<Bytes>,
    pub continues: Option<u64>,
    /// See [`EndReply::note`](crate::EndReply::note).
    pub note: Option<Bytes>,
}

/// How many of the first options are stored together when a reply begins.
const STORED_OPTIONS: usize = 2;

impl ReplyOptions {
    pub fn from_chunks(chunks: impl IntoIterator<Item = Bytes>) -> ReplyOptions {
        let mut chunks = chunks.into_iter();
        let mut next = || chunks.next().filter(|chunk| !chunk.is_empty());
        ReplyOptions {
            estimator: next().map(|name| String::from_utf8_lossy(&name).into()),
            metadata: next(),
            continues: next().and_then(|seq| Some(u64::from_le_bytes(seq[..].try_into().ok()?))),
            note: next(),
        }
    }
}

/// What a leader has to do for a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyNeed {
    /// The reply is open: abandon it if `heard` stays the same for too long. If `pack_from` is set, pack a
    /// page of its chunks from that number on.
    Watch {
        heard: u64,
        pack_from: Option<u64>,
    },
    /// The reply has been open for too long, and must be abandoned.
    Abandon,
    Finish,
    Forget,
}

impl Conversation {
    /// Number of replies whose events are still to be appended.
    pub fn open_replies(&self) -> usize {
        self.replies.unfinished().count()
    }

    pub fn plan_replies(&self, query: &RepliesQuery) -> RepliesPlan {
        let page = RepliesPage {
            version: self.version(),
            changed_index: self.changed_index,
            replies: Vec::new(),
            chunks: Vec::new(),
            queue: self.queue_state(),
            attempts_left: None,
        };
        let mut plan = RepliesPlan { page, locations: Vec::new(), skipped: 0, continues: None };
        let found = match query {
            RepliesQuery::All => &self.replies.list[..],
            RepliesQuery::One(id) | RepliesQuery::Chunks(id, _) | RepliesQuery::Options(id) => {
                self.replies.position(id).map_or(&[][..], |at| &self.replies.list[at..=at])
            }
            RepliesQuery::Last => {
                (plan.page.replies, plan.locations) =
                    self.replies.last.as_deref().cloned().into_iter().unzip();
                return plan;
            }
        };
        plan.page.replies = found.iter().map(|reply| reply.info.clone()).collect();
        match (query, found) {
            (RepliesQuery::Chunks(_, from), [reply]) => {
                (plan.locations, plan.skipped) = reply.page_from(*from)
            }
            (RepliesQuery::Options(_), [reply]) => {
                let note = reply.details.as_ref().and_then(|details| details.note);
                plan.locations = reply.options.into_iter().chain(note).collect();
                plan.page.attempts_left = self.attempts_after(reply.info.begun);
                let continues = reply.continues.into_iter().flat_map(u64::to_le_bytes);
                plan.continues = reply.is_unfinished().then(|| continues.collect());
            }
            _ => {}
        }
        plan
    }

    /// The replies that need something from the leader at this time.
    pub fn reply_needs(&self, now_ms: u64) -> Vec<(ReplyInfo, ReplyNeed)> {
        let due = self.replies.list.iter().filter(|reply| reply.due_ms() <= now_ms);
        due.map(|reply| (reply.info.clone(), reply.need(now_ms))).collect()
    }

    /// Whether a reply with this id is open or remembered.
    pub fn has_reply(&self, id: &ReplyId) -> bool {
        self.replies.position(id).is_some()
    }
}

impl Reply {
    /// The pieces of the page that begins with chunk `from`, and how many chunks come before that one.
    fn page_from(&self, from: u64) -> (Vec<Location>, u64) {
        let first = self.pieces.partition_point(|piece| piece.from <= from).checked_sub(1);
        let Some(first) = first else { return (Vec::new(), 0) };
        if from >= self.info.next {
            return (Vec::new(), 0);
        }
        let mut locations = Vec::new();
        let mut bytes = 0;
        for piece in &self.pieces[first..] {
            bytes += piece.location.len as usize;
            if bytes > CHUNK_PAGE_BYTES && !locations.is_empty() {
                break;
            }
            locations.push(piece.location);
        }
        (locations, from - self.pieces[first].from)
    }

    fn need(&self, now_ms: u64) -> ReplyNeed {
        let loose = &self.pieces[self.packed..];
        match self.info.status {
            ReplyStatus::Open if self.since_ms.saturating_add(LONGEST_MS) <= now_ms => ReplyNeed::Abandon,
            ReplyStatus::Open => {
                let pack_from = (loose.len() >= PACK_FROM).then(|| loose[0].from);
                ReplyNeed::Watch { heard: self.heard, pack_from }
            }
            _ if self.is_unfinished() => ReplyNeed::Finish,
            _ => ReplyNeed::Forget,
        }
    }
}

/// First byte of a query and of a page.
const FORMAT: u8 = 1;

const ALL: u8 = 0;
const ONE: u8 = 1;
const CHUNKS: u8 = 2;
const OPTIONS: u8 = 3;
const LAST: u8 = 4;

impl RepliesQuery {
    pub fn encode(&self) -> Bytes {
        let (kind, id, from) = match self {
            RepliesQuery::All => (ALL, None, None),
            RepliesQuery::One(id) => (ONE, Some(id), None),
            RepliesQuery::Chunks(id, from) => (CHUNKS, Some(id), Some(*from)),
            RepliesQuery::Options(id) => (OPTIONS, Some(id), None),
            RepliesQuery::Last => (LAST, None, None),
        };
        let mut out = Writer::new(FORMAT, 64);
        out.u8(kind);
        id.into_iter().for_each(|id| write_reply_id(&mut out, id));
        from.into_iter().for_each(|from| out.varint(from));
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<RepliesQuery, CodecError> {
        let input = &mut Reader::new(bytes, FORMAT)?;
        let query = match input.u8()? {
            ALL => RepliesQuery::All,
            ONE => RepliesQuery::One(read_reply_id(input)?),
            CHUNKS => RepliesQuery::Chunks(read_reply_id(input)?, input.varint()?),
            OPTIONS => RepliesQuery::Options(read_reply_id(input)?),
            LAST => RepliesQuery::Last,
            other => {
                return Err(CodecError::UnknownOrdinal { what: "query of replies", value: other.into() });
            }
        };
        input.expect_end().map(|()| query)
    }
}

impl RepliesPage {
    pub fn encode(&self) -> Bytes {
        let mut out =
            Writer::new(FORMAT, 128 + self.chunks.iter().map(|chunk| chunk.len() + 2).sum::<usize>());
        out.varint(self.version);
        out.varint(self.changed_index);
        write_list(&mut out, &self.replies, |out, reply| reply.write_to(out));
        write_list(&mut out, &self.chunks, |out, chunk| out.bytes(chunk));
        // Nodes up to peer protocol 12 expect the end here.
        if self.queue.is_some() || self.attempts_left.is_some() {
            QueueState::write_to(self.queue, &mut out);
        }
        // Those up to protocol 21 expect it here.
        self.attempts_left.iter().for_each(|left| out.varint((*left).into()));
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<RepliesPage, CodecError> {
        let input = &mut Reader::new(bytes, FORMAT)?;
        let page = RepliesPage {
            version: input.varint()?,
            changed_index: input.varint()?,
            replies: read_list(input, ReplyInfo::read_from)?,
            chunks: read_list(input, Reader::bytes)?,
            queue: if input.expect_end().is_ok() { None } else { QueueState::read_from(input)? },
            attempts_left: if input.expect_end().is_ok() { None } else { Some(input.varint_u32()?) },
        };
        input.expect_end().map(|()| page)
    }
}
