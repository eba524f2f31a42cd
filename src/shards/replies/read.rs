//! Reads and follows replies, wherever their group is hosted.
//!
//! Readers keep a number and read what follows it. Nothing is queued for them, so a slow one holds up nobody.

use bytes::Bytes;

use crate::conversation::{ConversationId, RepliesPage, RepliesQuery, ReplyId, ReplyInfo};
use crate::shards::bodies::BodyReader;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{Consistency, ReadError, ReadOptions, Shards, Watcher};
use crate::store::Topic;

impl Shards {
    /// Returns the open replies of a conversation, and the ended ones that it remembers.
    pub async fn replies(
        &self,
        id: &ConversationId,
        options: ReadOptions,
    ) -> Result<Option<RepliesPage>, ReadError> {
        self.ask_replies(id, RepliesQuery::All, options).await
    }

    /// Returns one reply, if it exists. With `from`, also a page of its chunks from that number on.
    pub async fn reply(
        &self,
        id: &ConversationId,
        reply: &ReplyId,
        from: Option<u64>,
        options: ReadOptions,
    ) -> Result<Option<RepliesPage>, ReadError> {
        let query = match from {
            Some(from) => RepliesQuery::Chunks(reply.clone(), from),
            None => RepliesQuery::One(reply.clone()),
        };
        self.ask_replies(id, query, options).await
    }

    /// Reads an ended reply. The page's only chunk is the reply's report, if it has one.
    pub async fn reply_report(
        &self,
        id: &ConversationId,
        reply: &ReplyInfo,
    ) -> Result<Option<RepliesPage>, ReadError> {
        // Usually this replica has just applied the end. Only if it has not, the leader must be asked.
        for consistency in [Consistency::Local, Consistency::Linearizable] {
            let query = RepliesQuery::Options(reply.id.clone());
            let options = ReadOptions { consistency, min_version: None };
            let has_end = |page: &RepliesPage| {
                page.replies.iter().any(|same| same.begun == reply.begun && same.end.is_some())
            };
            if let Some(page) = self.ask_replies(id, query, options).await?.filter(has_end) {
                return Ok(Some(page));
            }
        }
        Ok(None)
    }

    /// The last reply with its report, if it ended without events and the conversation has not continued
    /// since.
    pub async fn last_empty_reply(
        &self,
        id: &ConversationId,
        options: ReadOptions,
    ) -> Result<Option<(ReplyInfo, Bytes)>, ReadError> {
        let page = self.ask_replies(id, RepliesQuery::Last, options).await?;
        Ok(page.and_then(|mut page| page.replies.pop().zip(page.chunks.pop())))
    }

    /// Follows [`RepliesPage::changed_index`].
    pub fn watch_replies(&self, id: &ConversationId) -> Result<Watcher, ReadError> {
        self.watch_topic(id, Topic::Replies)
    }

    /// Follows a reply from the chunk `from` on. Without `from`, only waits for its end.
    pub fn follow_reply(
        &self,
        id: &ConversationId,
        reply: &ReplyInfo,
        from: Option<u64>,
    ) -> Result<ReplyReader, ReadError> {
        Ok(ReplyReader {
            shards: self.clone(),
            id: id.clone(),
            reply: reply.id.clone(),
            begun: reply.begun,
            from,
            watcher: self.watch_replies(id)?,
            caught_up: None,
        })
    }

    pub(super) async fn ask_replies(
        &self,
        id: &ConversationId,
        query: RepliesQuery,
        options: ReadOptions,
    ) -> Result<Option<RepliesPage>, ReadError> {
        match self.ask(id, options, ReadRequest::Replies(query.encode())).await? {
            Some(ReadResponse::Replies(page)) => Ok(Some(page)),
            other => crate::shards::reads::read::none(other),
        }
    }
}

/// Serves an encoded [`RepliesQuery`] from the state of this node.
pub(in crate::shards) async fn serve_replies(
    bodies: BodyReader<'_>,
    query: &Bytes,
) -> Result<Option<RepliesPage>, ReadError> {
    let undecodable = |error| ReadError::Internal(format!("reading replies: {error}"));
    let query = RepliesQuery::decode(query.clone()).map_err(undecodable)?;
    let Some(plan) = bodies.store.read(bodies.id, |c, _| c.plan_replies(&query))? else { return Ok(None) };
    let pieces = bodies.read_local(plan.locations.iter().copied()).await?;
    plan.fill(pieces).map(Some).map_err(undecodable)
}

/// What a reader of a reply learns next.
#[derive(Debug)]
pub enum ReplyNews {
    /// `from` is the number of the first one.
    Chunks { from: u64, chunks: Vec<Bytes> },
    /// The events are appended, and no chunk is left to read.
    Ended(ReplyInfo),
    /// The reply or its chunks were erased, redacted or forgotten.
    Gone,
}

/// Yields the committed chunks of one reply, each once and in order, and then its end.
pub struct ReplyReader {
    shards: Shards,
    id: ConversationId,
    reply: ReplyId,
    begun: u64,
    from: Option<u64>,
    watcher: Watcher,
    /// The change counter ([`RepliesPage::changed_index`]) at the last read, if that read returned
    /// everything.
    caught_up: Option<u64>,
}

impl ReplyReader {
    /// Waits for news. Nothing is lost if it is cancelled or fails.
    pub async fn next(&mut self) -> Result<ReplyNews, ReadError> {
        loop {
            if let Some(changed_index) = self.caught_up {
                self.watcher.beyond(changed_index).await;
                self.caught_up = None;
            }
            // A replica that lacks the reply may just be behind. Only the leader can tell.
            let found = match self.read(Consistency::Local).await? {
                None => self.read(Consistency::Linearizable).await?,
                found => found,
            };
            let Some((reply, RepliesPage { changed_index, chunks, .. })) = found else {
                return Ok(ReplyNews::Gone);
            };
            let next = self.from.map(|from| from + chunks.len() as u64);
            let is_behind = next.is_some_and(|next| next < reply.next);
            self.caught_up = (!is_behind && reply.end.is_none()).then_some(changed_index);
            match std::mem::replace(&mut self.from, next) {
                Some(from) if !chunks.is_empty() => return Ok(ReplyNews::Chunks { from, chunks }),
                _ if is_behind => return Ok(ReplyNews::Gone),
                _ if reply.end.is_some() => return Ok(ReplyNews::Ended(reply)),
                _ => {}
            }
        }
    }

    async fn read(
        &mut self,
        consistency: Consistency,
    ) -> Result<Option<(ReplyInfo, RepliesPage)>, ReadError> {
        let options = ReadOptions { consistency, min_version: None };
        let page = self.shards.reply(&self.id, &self.reply, self.from, options).await?;
        Ok(page
            .and_then(|mut page| Some((page.replies.pop().filter(|reply| reply.begun == self.begun)?, page))))
    }
}
