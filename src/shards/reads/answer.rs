//! Answers questions about conversations of the groups that are hosted here, whichever node asked them.

use std::sync::Arc;

use super::compaction::{compaction, harm};
use super::edits::edits;
use super::events::{changes, events, find};
use super::fork::{fork, lent_bodies};
use super::window::{usage, window};
use crate::conversation::ConversationId;
use crate::shards::bodies::BodyReader;
use crate::shards::history::{backup, page};
use crate::shards::routing::copy_wait::CopyWait;
use crate::shards::types::question::{Answer, Question};
use crate::shards::{ReadError, Shards, replies};
use crate::store::GroupStore;

impl Shards {
    /// Answers from the state of the conversation's group. `None` if the conversation does not exist. If a
    /// fork lacks something that is on its way, waits for it.
    pub(in crate::shards) async fn answer(
        &self,
        store: &Arc<GroupStore>,
        id: &ConversationId,
        question: &Question,
    ) -> Result<Option<Answer>, ReadError> {
        let mut wait = CopyWait::begin();
        loop {
            match self.answer_at_once(store, id, question).await {
                Err(error) if wait.may_help(&error) => wait.pause().await,
                answer => return answer,
            }
        }
    }

    async fn answer_at_once(
        &self,
        store: &Arc<GroupStore>,
        id: &ConversationId,
        question: &Question,
    ) -> Result<Option<Answer>, ReadError> {
        let (archive, memory) = (&self.0.archive, &self.0.answer_memory);
        let bodies = || BodyReader::new(store, id, archive, self);
        Ok(match *question {
            Question::Describe => store.read(id, |c, _| c.describe())?.map(Answer::Description),
            Question::Version => store.read(id, |c, _| c.version())?.map(Answer::Version),
            Question::Window(ref read) => {
                let (placeholders, bytes_max) = (&self.0.placeholders, self.window_bytes_max());
                window(bodies().within(memory), placeholders, read, bytes_max).await?.map(Answer::Window)
            }
            Question::Usage { at_version } => usage(store, id, at_version).await?.map(Answer::Usage),
            Question::Compaction(ref asked) => compaction(bodies().within(memory), asked).await?,
            Question::Harm(ref draft) => harm(bodies(), draft).await?,
            Question::Events(ref query) => events(bodies().within(memory), query).await?.map(Answer::Events),
            Question::Changes { after_version, limit_bytes } => {
                changes(bodies().within(memory), after_version, limit_bytes).await?.map(Answer::Changes)
            }
            Question::Digests { first, limit } => {
                page::digests(bodies(), first, limit).await?.map(Answer::Digests)
            }
            Question::Excerpt(from) => backup::read_excerpt(bodies(), from).await?.map(Answer::Excerpt),
            Question::FindEvent { event_id } => find(store, id, event_id).await?.map(Answer::FoundEvent),
            Question::Edits { at_version } => {
                edits(bodies().within(memory), at_version).await?.map(Answer::Edits)
            }
            Question::Fork { at_seq } => {
                let mut fork = fork(bodies().within(memory), at_seq, self.fork_bytes_max()).await?;
                if let Some(fork) = &mut fork {
                    self.fit_to_cluster(fork).await?;
                }
                fork.map(Answer::Fork)
            }
            Question::Bodies(ref seqs) => {
                lent_bodies(bodies().within(memory), seqs).await?.map(Answer::Bodies)
            }
            Question::Replies(ref query) => {
                replies::answer(bodies().within(memory), query).await?.map(Answer::Replies)
            }
            Question::AtPlace(place) => store.at_place(place)?.map(Answer::AtPlace),
            Question::ForkOf { source, at_seq } => {
                let described = store.read(id, |c, _| c.was_fork_of(source, at_seq).then(|| c.describe()))?;
                described.flatten().map(Answer::ForkOf)
            }
        })
    }
}
