//! Begins, writes, ends and stops replies.

use bytes::Bytes;

use super::ReplyError;
use crate::conversation::{
    Action, BeginReply, CHUNK_PAGE_BYTES, ChangeReply, ChunkWrite, Chunks, ConversationId, EndReply, Guard,
    IfReplying, Outcome, ReplyId, ReplyInfo, ReplyStep, Written,
};
use crate::shards::routing::placement::group_of;
use crate::shards::{ReadError, Shards, WriteError};

/// The result of beginning a reply.
#[derive(Debug)]
pub enum Begun {
    /// Also has the outcome of the begin's write, if it had one.
    New(ReplyInfo, Option<Written>),
    TakenOver(ReplyInfo),
    /// The reply had already begun, so nothing has changed. The caller is not its writer.
    Repeated(ReplyInfo),
}

impl Shards {
    /// Begins a reply, or takes it over.
    pub async fn begin_reply(
        &self,
        id: &ConversationId,
        mut guard: Guard,
        begin: BeginReply,
    ) -> Result<Begun, ReplyError> {
        if guard.if_replying == IfReplying::Proceed {
            guard.if_replying = IfReplying::Beside;
        }
        Ok(match self.propose_if(id, guard, Action::BeginReply(Box::new(begin))).await? {
            Outcome::Begun { reply, written } => Begun::New(*reply, Some(written)),
            outcome => match replied(outcome)? {
                (reply, false) => Begun::Repeated(reply),
                (reply, true) if reply.writer == reply.begun => Begun::New(reply, None),
                (reply, true) => Begun::TakenOver(reply),
            },
        })
    }

    /// Adds chunks, of which the first has the number `from`. Once they are committed, returns the number of
    /// chunks that the reply has, and of queued messages. Without chunks, this is a heartbeat.
    pub async fn write_chunks(
        &self,
        id: &ConversationId,
        reply: &ReplyId,
        writer: u64,
        mut from: u64,
        mut chunks: &[Bytes],
    ) -> Result<(u64, u32), ReplyError> {
        self.check_takes_writes()?;
        // A writer's number belongs to one generation, so the write itself needs no fence.
        self.check_fence_nearby(id).await?;
        loop {
            let page;
            (page, chunks) = chunks.split_at(page_len(chunks));
            let write =
                ChunkWrite { id: id.clone(), reply: reply.clone(), writer, from, chunks: Chunks::new(page) };
            let next = match self.replicate(group_of(id), write.encode()).await? {
                Outcome::Chunks(mut results) if results.len() == 1 => results.remove(0),
                other => return Err(unexpected(other)),
            };
            if next.is_err() {
                self.check_fence(id).await?;
            }
            let next = next?;
            if chunks.is_empty() {
                return Ok(next);
            }
            from += page.len() as u64;
        }
    }

    /// Ends a reply for its writer, unless it has ended before. Returns once its events are appended.
    pub async fn end_reply(
        &self,
        id: &ConversationId,
        reply: &ReplyId,
        guard: Guard,
        end: EndReply,
    ) -> Result<ReplyInfo, ReplyError> {
        self.check_takes_writes()?;
        let close = |end| {
            let close = ChangeReply { reply: reply.clone(), begun: None, step: ReplyStep::End(end) };
            self.close_reply(id, guard.clone(), close)
        };
        if let Some(with_events) = self.with_events(id, reply, &end).await? {
            match close(with_events).await {
                Err(ReplyError::Write(WriteError::TooLarge { .. })) => {}
                ended => return ended,
            }
        }
        close(end).await
    }

    /// Stops a reply, unless it has ended before. Returns once its events are appended.
    pub async fn stop_reply(&self, id: &ConversationId, reply: &ReplyId) -> Result<ReplyInfo, ReplyError> {
        self.check_takes_writes()?;
        let close = ChangeReply { reply: reply.clone(), begun: None, step: ReplyStep::Stop };
        self.close_reply(id, Guard::default(), close).await
    }

    async fn close_reply(
        &self,
        id: &ConversationId,
        guard: Guard,
        close: ChangeReply,
    ) -> Result<ReplyInfo, ReplyError> {
        let (closed, _) = self.change_reply(id, guard, close).await?;
        self.finish_reply(id, closed).await
    }

    /// Proposes a step for this reply, and not for a later reply with the same ID. Returns the reply's new
    /// state, and whether the step had an effect.
    pub(in crate::shards) async fn step_reply(
        &self,
        id: &ConversationId,
        reply: &ReplyInfo,
        step: ReplyStep,
    ) -> Result<(ReplyInfo, bool), ReplyError> {
        let change = ChangeReply { reply: reply.id.clone(), begun: Some(reply.begun), step };
        self.change_reply(id, Guard::default(), change).await
    }

    async fn change_reply(
        &self,
        id: &ConversationId,
        guard: Guard,
        change: ChangeReply,
    ) -> Result<(ReplyInfo, bool), ReplyError> {
        // Boxed, because a command that stops replies gets here in turn.
        replied(Box::pin(self.propose_fenced(id, guard, Action::ChangeReply(Box::new(change)))).await?)
    }

    fn check_takes_writes(&self) -> Result<(), WriteError> {
        if self.rejects_writes() { Err(WriteError::Draining) } else { Ok(()) }
    }
}

/// How many of the first chunks go into one write. Readers get them in one page.
fn page_len(chunks: &[Bytes]) -> usize {
    let mut bytes = 0;
    let fitting = chunks.iter().take_while(|chunk| {
        bytes += Chunks::stored_len(chunk);
        bytes <= CHUNK_PAGE_BYTES
    });
    fitting.count().max(1).min(chunks.len())
}

fn replied(outcome: Outcome) -> Result<(ReplyInfo, bool), ReplyError> {
    match outcome {
        Outcome::Replied { reply, changed } => Ok((*reply, changed)),
        other => Err(unexpected(other)),
    }
}

fn unexpected(outcome: Outcome) -> ReplyError {
    match outcome {
        Outcome::Rejected(rejection) => rejection.into(),
        _ => ReadError::Internal("the leader's response does not match the command".into()).into(),
    }
}
