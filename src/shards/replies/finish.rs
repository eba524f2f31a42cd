//! Finishes a closed reply: reads its chunks, has them assembled, and proposes the events.
//!
//! The node that has closed the reply does this immediately. If it dies, the leader does. Several nodes may
//! try at the same time, since only the first finish has an effect.
//!
//! A writer that ends its reply says how many chunks it has sent. So these are assembled first, and one entry
//! both closes and finishes the reply.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::spawn_blocking;
use tracing::error;

use super::{ASSEMBLED_BYTES_MAX, ReplyError};
use crate::conversation::{
    ConversationId, EndReply, Rejection, RepliesPage, RepliesQuery, ReplyId, ReplyInfo, ReplyOptions,
    ReplyStatus, ReplyStep, Write,
};
use crate::shards::{EventsQuery, ReadError, ReadOptions, Shards, Unavailable, WriteError};

/// A smaller reply is assembled on the thread of the request, which takes less time than waking another one.
const INLINE_BYTES_MAX: u64 = 64 << 10;

/// Turns chunks into messages. That needs the formats and the token counts of the layers above.
pub trait Assembler: Send + Sync + 'static {
    /// Takes time in proportion to the reply's size.
    fn assemble(&self, reply: &ClosedReply) -> Finished;
}

/// The result of assembling a reply's chunks.
#[derive(Debug)]
pub struct Finished {
    pub status: ReplyStatus,
    /// The messages with their ids.
    pub events: Write,
    /// Says how the reply ended. It is kept with the outcome.
    pub report: Option<Bytes>,
}

impl Finished {
    fn empty(status: ReplyStatus) -> Finished {
        Finished { status, events: Write::default(), report: None }
    }
}

/// A reply that takes no more chunks.
#[derive(Debug)]
pub struct ClosedReply {
    pub id: ReplyId,
    pub format: String,
    pub estimator: Option<String>,
    pub metadata: Option<Bytes>,
    /// The body of the message that it continues.
    pub continued: Option<Bytes>,
    pub status: ReplyStatus,
    /// The reply's chunks. If the writer ended the reply with a note, the note comes last.
    pub chunks: Vec<Bytes>,
    /// If the reply began with `attempts`: how many attempts would follow its loss.
    pub attempts_left: Option<u32>,
}

impl Shards {
    /// Sets what assembles replies. Only the first call counts.
    pub fn set_assembler(&self, assembler: Arc<dyn Assembler>) {
        let _ = self.state.assembly.assembler.set(assembler);
    }

    /// Appends the events of a closed reply, unless that is done. Returns the reply with its end.
    pub(in crate::shards) async fn finish_reply(
        &self,
        id: &ConversationId,
        reply: ReplyInfo,
    ) -> Result<ReplyInfo, ReplyError> {
        if reply.end.is_some() {
            return Ok(reply);
        }
        let (current, assembled) = self.assemble(id, &reply).await?;
        let Some(assembled) = assembled else { return Ok(current) };
        let finish = |Finished { status, events, report }| {
            self.step_reply(id, &reply, ReplyStep::Finish { status, events, report })
        };
        let finished = match finish(assembled).await {
            Err(ReplyError::Write(WriteError::TooLarge { .. })) => {
                finish(Finished::empty(ReplyStatus::TooLarge)).await
            }
            finished => finished,
        };
        Ok(finished?.0)
    }

    /// Returns a writer's end with the events that the reply's chunks add up to. `None` if the end has to be
    /// proposed as it is, and the reply finished afterwards.
    pub(super) async fn with_events(
        &self,
        id: &ConversationId,
        reply: &ReplyId,
        end: &EndReply,
    ) -> Result<Option<EndReply>, ReplyError> {
        let (None, Some(sent)) = (&end.events, end.next) else { return Ok(None) };
        let query = RepliesQuery::Options(reply.clone());
        let Some(mut page) = self.ask_replies(id, query, ReadOptions::default()).await? else {
            return Ok(None);
        };
        let is_whole =
            |it: &ReplyInfo| it.status == ReplyStatus::Open && it.writer == end.writer && it.next == sent;
        let Some(open) = page.replies.pop().filter(is_whole) else { return Ok(None) };
        let Some(Finished { status, events, report }) =
            self.assemble_from(id, open, page, Some(end)).await?.1
        else {
            return Ok(None);
        };
        // An end cannot state any other status.
        let failed = match status {
            ReplyStatus::Completed => false,
            ReplyStatus::Failed => true,
            _ => return Ok(None),
        };
        Ok(Some(EndReply { writer: end.writer, next: end.next, failed, events: Some(events), note: report }))
    }

    /// Returns the reply's current state and, unless the reply has ended, the result of assembling its
    /// chunks.
    pub(super) async fn assemble(
        &self,
        id: &ConversationId,
        reply: &ReplyInfo,
    ) -> Result<(ReplyInfo, Option<Finished>), ReplyError> {
        let (current, options) =
            self.read_current(id, reply, RepliesQuery::Options(reply.id.clone())).await?;
        self.assemble_from(id, current, options, None).await
    }

    /// Like [`Self::assemble`], given the page with the reply's options. With `end`, the reply is assembled
    /// as if that had closed it.
    async fn assemble_from(
        &self,
        id: &ConversationId,
        mut current: ReplyInfo,
        RepliesPage { chunks: options, attempts_left, .. }: RepliesPage,
        end: Option<&EndReply>,
    ) -> Result<(ReplyInfo, Option<Finished>), ReplyError> {
        let assembly = &self.state.assembly;
        let assembler = assembly.assembler.get().ok_or(ReadError::from(Unavailable::Starting))?.clone();
        let weight = current.bytes.min(ASSEMBLED_BYTES_MAX.into()) as u32;
        let memory = assembly.bytes.clone().acquire_many_owned(weight).await;

        let mut chunks = Vec::new();
        while current.end.is_none() && (chunks.len() as u64) < current.next {
            let query = RepliesQuery::Chunks(current.id.clone(), chunks.len() as u64);
            let page;
            (current, page) = self.read_current(id, &current, query).await?;
            chunks.extend(page.chunks);
        }
        if current.end.is_some() {
            return Ok((current, None));
        }
        let ReplyOptions { estimator, metadata, continues, note } = ReplyOptions::from_chunks(options);
        let continued = match continues {
            Some(seq) => self.continued_body(id, seq).await?,
            None => None,
        };
        let is_small = current.bytes <= INLINE_BYTES_MAX && continued.is_none();
        let ReplyInfo { id: name, format, status, .. } = current.clone();
        let (status, note) = end.map_or((status, note), |end| (end.status(), end.note.clone()));
        chunks.extend(note);
        let closed =
            ClosedReply { id: name, format, estimator, metadata, continued, status, chunks, attempts_left };
        let assemble = move || {
            let _memory = memory;
            catch_unwind(AssertUnwindSafe(|| assembler.assemble(&closed))).ok()
        };
        let assembled = if is_small {
            assemble()
        } else {
            spawn_blocking(assemble).await.map_err(|_| ReadError::from(Unavailable::Stopping))?
        };
        // A reply that cannot end would block its conversation. So if the assembler panics, the reply ends
        // without events.
        let assembled = assembled.unwrap_or_else(|| {
            error!(event = "reply_not_assembled", conversation = id.alias());
            Finished::empty(ReplyStatus::Failed)
        });
        Ok((current, Some(assembled)))
    }

    /// Reads the body of the message that a reply continues. `None` if the body is unreadable: the reply's
    /// first chunks contain that message's parts, so the reply can still end.
    async fn continued_body(&self, id: &ConversationId, seq: u64) -> Result<Option<Bytes>, ReadError> {
        match self.events(id, EventsQuery::only(seq), ReadOptions::default()).await {
            Err(error @ ReadError::Unavailable(_)) => Err(error),
            page => Ok(page.ok().flatten().and_then(|mut page| page.events.pop()).map(|event| event.body)),
        }
    }

    /// Reads a reply linearizably, so that the state includes its closing and all acknowledged chunks.
    async fn read_current(
        &self,
        id: &ConversationId,
        reply: &ReplyInfo,
        query: RepliesQuery,
    ) -> Result<(ReplyInfo, RepliesPage), ReplyError> {
        let mut page =
            self.ask_replies(id, query, ReadOptions::default()).await?.ok_or(Rejection::NotFound)?;
        let current = page.replies.pop().filter(|current| current.begun == reply.begun);
        Ok((current.ok_or(Rejection::NoSuchReply)?, page))
    }
}
