//! Finishes a closed reply: reads its chunks, has them assembled, and proposes the events.
//!
//! The node that has closed the reply does this at once. If it dies, the leader does. Several nodes may try
//! at the same time, since only the first finish has an effect.

use std::sync::Arc;

use bytes::Bytes;
use tokio::task::spawn_blocking;
use tracing::error;

use super::{ASSEMBLED_BYTES_MAX, ReplyError};
use crate::conversation::{
    ConversationId, Refusal, RepliesQuery, ReplyId, ReplyInfo, ReplyOptions, ReplyStatus, ReplyStep, Write,
};
use crate::shards::{ReadError, ReadOptions, Shards, Unavailable, WriteError};

/// Turns chunks into messages. That needs the formats and the token counts of the layers above.
pub trait Assembler: Send + Sync + 'static {
    /// Returns the final status, and the messages with their ids. May block.
    fn assemble(&self, reply: &ClosedReply) -> (ReplyStatus, Write);
}

/// A reply that takes no more chunks.
#[derive(Debug)]
pub struct ClosedReply {
    pub id: ReplyId,
    pub format: String,
    pub estimator: Option<String>,
    pub metadata: Option<Bytes>,
    pub status: ReplyStatus,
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
        let assembly = &self.0.assembly;
        let assembler = assembly.assembler.get().ok_or(ReadError::from(Unavailable::Starting))?.clone();
        let weight = reply.bytes.min(ASSEMBLED_BYTES_MAX.into()) as u32;
        let memory = assembly.bytes.clone().acquire_many_owned(weight).await;

        let (mut current, options) =
            self.read_closed(id, &reply, RepliesQuery::Options(reply.id.clone())).await?;
        let mut chunks = Vec::new();
        while current.end.is_none() && (chunks.len() as u64) < current.next {
            let query = RepliesQuery::Chunks(reply.id.clone(), chunks.len() as u64);
            let page;
            (current, page) = self.read_closed(id, &reply, query).await?;
            chunks.extend(page);
        }
        if current.end.is_some() {
            return Ok(current);
        }
        let ReplyOptions { estimator, metadata } = ReplyOptions::from_chunks(options);
        let ReplyInfo { format, status, .. } = current;
        let closed = ClosedReply { id: current.id, format, estimator, metadata, status, chunks };
        let assembled = spawn_blocking(move || {
            let _memory = memory;
            assembler.assemble(&closed)
        });
        // A reply that cannot end would block its conversation. So it ends without events if it must.
        let (status, events) = match assembled.await {
            Ok(assembled) => assembled,
            Err(error) if error.is_panic() => {
                error!(event = "reply_not_assembled", conversation = id.alias());
                (ReplyStatus::Failed, Write::default())
            }
            Err(_) => return Err(ReadError::from(Unavailable::Stopping).into()),
        };
        let finished = match self.step_reply(id, &reply, ReplyStep::Finish { status, events }).await {
            Err(ReplyError::Write(WriteError::TooLarge { .. })) => {
                let empty = ReplyStep::Finish { status: ReplyStatus::TooLarge, events: Write::default() };
                self.step_reply(id, &reply, empty).await
            }
            finished => finished,
        };
        Ok(finished?.0)
    }

    /// Reads from a state that has the closing of this reply.
    async fn read_closed(
        &self,
        id: &ConversationId,
        reply: &ReplyInfo,
        query: RepliesQuery,
    ) -> Result<(ReplyInfo, Vec<Bytes>), ReplyError> {
        let mut page = self.ask_replies(id, query, ReadOptions::default()).await?.ok_or(Refusal::NotFound)?;
        let current = page.replies.pop().filter(|current| current.begun == reply.begun);
        Ok((current.ok_or(Refusal::NoSuchReply)?, page.chunks))
    }
}
