//! Finishes a closed reply: reads its chunks, has them assembled, and proposes the events.
//!
//! The node that has closed the reply does this immediately. If it dies, the leader does. Several nodes may
//! try at the same time, since only the first finish has an effect.

use std::sync::Arc;

use bytes::Bytes;
use tokio::task::spawn_blocking;
use tracing::error;

use super::{ASSEMBLED_BYTES_MAX, ReplyError};
use crate::conversation::{
    ConversationId, Rejection, RepliesQuery, ReplyId, ReplyInfo, ReplyOptions, ReplyStatus, ReplyStep, Write,
};
use crate::shards::{EventsQuery, ReadError, ReadOptions, Shards, Unavailable, WriteError};

/// Turns chunks into messages. That needs the formats and the token counts of the layers above.
pub trait Assembler: Send + Sync + 'static {
    /// May block.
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
}

impl Shards {
    /// Sets what assembles replies. Only the first call counts.
    pub fn set_assembler(&self, assembler: Arc<dyn Assembler>) {
        let _ = self.0.assembly.assembler.set(assembler);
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

    /// Returns the reply's current state and, unless the reply has ended, the result of assembling its
    /// chunks.
    pub(super) async fn assemble(
        &self,
        id: &ConversationId,
        reply: &ReplyInfo,
    ) -> Result<(ReplyInfo, Option<Finished>), ReplyError> {
        let assembly = &self.0.assembly;
        let assembler = assembly.assembler.get().ok_or(ReadError::from(Unavailable::Starting))?.clone();
        let weight = reply.bytes.min(ASSEMBLED_BYTES_MAX.into()) as u32;
        let memory = assembly.bytes.clone().acquire_many_owned(weight).await;

        let (mut current, options) =
            self.read_closed(id, reply, RepliesQuery::Options(reply.id.clone())).await?;
        let mut chunks = Vec::new();
        while current.end.is_none() && (chunks.len() as u64) < current.next {
            let query = RepliesQuery::Chunks(reply.id.clone(), chunks.len() as u64);
            let page;
            (current, page) = self.read_closed(id, reply, query).await?;
            chunks.extend(page);
        }
        if current.end.is_some() {
            return Ok((current, None));
        }
        let ReplyOptions { estimator, metadata, continues, note } = ReplyOptions::from_chunks(options);
        chunks.extend(note);
        let continued = match continues {
            Some(seq) => self.continued_body(id, seq).await?,
            None => None,
        };
        let ReplyInfo { id: name, format, status, .. } = current.clone();
        let closed = ClosedReply { id: name, format, estimator, metadata, continued, status, chunks };
        let assembled = spawn_blocking(move || {
            let _memory = memory;
            assembler.assemble(&closed)
        });
        // A reply that cannot end would block its conversation. So if the assembler panics, the reply ends
        // without events.
        let assembled = match assembled.await {
            Ok(assembled) => assembled,
            Err(error) if error.is_panic() => {
                error!(event = "reply_not_assembled", conversation = id.alias());
                Finished::empty(ReplyStatus::Failed)
            }
            Err(_) => return Err(ReadError::from(Unavailable::Stopping).into()),
        };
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

    /// Reads a closed reply linearizably, so that the state includes the closing.
    async fn read_closed(
        &self,
        id: &ConversationId,
        reply: &ReplyInfo,
        query: RepliesQuery,
    ) -> Result<(ReplyInfo, Vec<Bytes>), ReplyError> {
        let mut page =
            self.ask_replies(id, query, ReadOptions::default()).await?.ok_or(Rejection::NotFound)?;
        let current = page.replies.pop().filter(|current| current.begun == reply.begun);
        Ok((current.ok_or(Rejection::NoSuchReply)?, page.chunks))
    }
}
