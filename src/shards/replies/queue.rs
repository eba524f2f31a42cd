//! Reads the messages that wait for a turn to end, and lets a reply's writer take them early.

use super::ReplyError;
use crate::conversation::{ConversationId, QueuePage, QueueRejection, Rejection, ReplyId};
use crate::formats::json::get_field;
use crate::shards::bodies::BodyReader;
use crate::shards::reads::read::none;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{Consistency, EventsQuery, ReadError, ReadOptions, Shards};

/// How far to look back for an interrupted reply. Only notes and tool results can follow its calls.
const NEWEST_EVENTS: usize = 16;
const NEWEST_BYTES: u64 = 256 << 10;

impl Shards {
    pub async fn queue(
        &self,
        id: &ConversationId,
        options: ReadOptions,
    ) -> Result<Option<QueuePage>, ReadError> {
        match self.ask(id, options, ReadRequest::Queue).await? {
            Some(ReadResponse::Queue(page)) => Ok(Some(page)),
            other => none(other),
        }
    }

    /// The seq of the newest interrupted reply at the end of the transcript, or 0. Only a message's body
    /// marks it as interrupted, and applying a command cannot read bodies. Any replica will do, since the
    /// record itself remembers the replies of the last minutes.
    pub async fn interrupted_seq(&self, id: &ConversationId) -> Result<u64, ReadError> {
        let query = EventsQuery {
            descending: true,
            skip_rewound: true,
            limit: NEWEST_EVENTS,
            limit_bytes: NEWEST_BYTES,
            ..EventsQuery::default()
        };
        let options = ReadOptions { consistency: Consistency::Local, min_version: None };
        let events = self.events(id, query, options).await?.map(|page| page.events).unwrap_or_default();
        let is_interrupted = |body: &[u8]| {
            let metadata = str::from_utf8(body).ok().and_then(|body| get_field(body, "metadata"));
            metadata.and_then(|metadata| get_field(metadata, "interrupted")).is_some()
        };
        Ok(events.iter().find(|event| is_interrupted(&event.body)).map_or(0, |event| event.seq))
    }

    /// Rejects taking queued messages while the reply has unsaved output. The reply's end would append that
    /// output after the taken messages.
    pub async fn check_between_rounds(&self, id: &ConversationId, reply: &ReplyId) -> Result<(), ReplyError> {
        let mut page =
            self.reply(id, reply, None, ReadOptions::default()).await?.ok_or(Rejection::NotFound)?;
        let reply = page.replies.pop().ok_or(Rejection::NoSuchReply)?;
        match self.assemble(id, &reply).await?.1 {
            Some(so_far) if !so_far.events.messages.is_empty() => {
                Err(Rejection::Queue(QueueRejection::UnsavedOutput).into())
            }
            _ => Ok(()),
        }
    }
}

pub(in crate::shards) async fn serve_queue(bodies: BodyReader<'_>) -> Result<Option<QueuePage>, ReadError> {
    let planned = bodies.store.read(bodies.id, |c, _| {
        (c.version(), c.queue_state(), c.has_obligation().then_some(c.losses()), c.queued().to_vec())
    })?;
    let Some((version, state, losses, queued)) = planned else { return Ok(None) };
    Ok(Some(QueuePage { version, state, losses, messages: bodies.read_queued(queued).await? }))
}
