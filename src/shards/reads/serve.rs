//! Serves read requests for the groups that are hosted here, whichever node sent them.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::checkpoints::checkpoints;
use super::compaction::{self, compaction, harm};
use super::compared::compared;
use super::edits::edits;
use super::erasures::id_use;
use super::events::{changes, events, find};
use super::fork::{bodies_from_source, fork};
use super::sent::sent;
use super::window::{usage, window};
use crate::conversation::{ConversationId, Due, PROTOCOL_22};
use crate::shards::bodies::BodyReader;
use crate::shards::history::{backup, inventory, page};
use crate::shards::routing::copy_wait::CopyWait;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{EventsQuery, ReadError, Shards, fence, replies};
use crate::store::GroupStore;

impl Shards {
    /// Serves a request from the state of the conversation's group. `None` if the conversation does not
    /// exist. If a fork lacks data that is still being copied, waits for it.
    ///
    /// The future is boxed, or each codegen unit that awaits a read would compile the code of all reads.
    #[inline(never)]
    pub(in crate::shards) fn serve_here<'a>(
        &'a self,
        store: &'a Arc<GroupStore>,
        id: &'a ConversationId,
        request: &'a ReadRequest,
    ) -> BoxFuture<'a, Result<Option<ReadResponse>, ReadError>> {
        Box::pin(async move {
            let mut wait = CopyWait::begin();
            loop {
                match self.try_serve_here(store, id, request).await {
                    Err(error) if wait.may_help(&error) => wait.pause().await,
                    result => return result,
                }
            }
        })
    }

    /// Like [`Self::serve_here`], but a conversation that was created after `since` counts as absent.
    pub(in crate::shards) async fn serve_since(
        &self,
        store: &Arc<GroupStore>,
        id: &ConversationId,
        since: Option<u64>,
        request: &ReadRequest,
    ) -> Result<Option<ReadResponse>, ReadError> {
        let served = self.serve_here(store, id, request).await;
        if fence::holds(store, id, since)? { served } else { Ok(None) }
    }

    async fn try_serve_here(
        &self,
        store: &Arc<GroupStore>,
        id: &ConversationId,
        request: &ReadRequest,
    ) -> Result<Option<ReadResponse>, ReadError> {
        let archive = &self.state.archive;
        let memory = &self.state.response_memory;
        let bodies = || BodyReader::new(store, id, archive, self);
        Ok(match *request {
            ReadRequest::Describe => store.read(id, |c, _| c.describe())?.map(ReadResponse::Description),
            ReadRequest::Version => store.read(id, |c, _| c.version())?.map(ReadResponse::Version),
            ReadRequest::Window(ref read) => {
                let placeholders = &self.state.placeholders;
                let bytes_max = self.window_bytes_max();
                window(bodies().within(memory), placeholders, &self.state.counts, read, bytes_max)
                    .await?
                    .map(ReadResponse::Window)
            }
            ReadRequest::Usage { at_version } => usage(store, id, at_version).await?.map(ReadResponse::Usage),
            ReadRequest::Compaction(ref asked) => {
                compaction(bodies().within(memory), &self.state.counts, asked).await?
            }
            ReadRequest::Checkpoints(ref query) => {
                checkpoints(bodies().within(memory), query).await?.map(ReadResponse::Checkpoints)
            }
            ReadRequest::Harm(ref draft) => harm(bodies(), draft).await?,
            ReadRequest::SummaryEnd { from_seq } => compaction::end(bodies(), from_seq).await?,
            ReadRequest::Events(ref query @ EventsQuery { search: Some(ref search), .. }) => {
                self.scan(store, id, query, search).await?.map(ReadResponse::Events)
            }
            ReadRequest::Events(ref query) => {
                events(bodies().within(memory), query).await?.map(ReadResponse::Events)
            }
            ReadRequest::Changes { after_version, limit_bytes, with_rewrites } => {
                changes(bodies().within(memory), after_version, limit_bytes, with_rewrites)
                    .await?
                    .map(ReadResponse::Changes)
            }
            ReadRequest::Digests { first, limit } => {
                page::digests(bodies(), first, limit).await?.map(ReadResponse::Digests)
            }
            ReadRequest::Excerpt(from) => {
                let is_final = self.requires_protocol(PROTOCOL_22);
                backup::read_excerpt(bodies(), from, is_final).await?.map(ReadResponse::Excerpt)
            }
            ReadRequest::Inventory { ref after } => {
                Some(ReadResponse::Inventory(inventory::read(store.clone(), after.clone()).await?))
            }
            ReadRequest::FindEvent { event_id, is_exhaustive } => {
                find(bodies(), event_id, is_exhaustive).await?.map(ReadResponse::FoundEvent)
            }
            ReadRequest::Edits { at_version } => {
                edits(bodies().within(memory), at_version).await?.map(ReadResponse::Edits)
            }
            ReadRequest::Compared(query) => compared(bodies().within(memory), query, self.window_bytes_max())
                .await?
                .map(ReadResponse::Compared),
            ReadRequest::Fingerprint { at_version } => {
                let found = store.read(id, |c, history| c.fingerprint(id, history, at_version))?;
                found.transpose()?.flatten().map(ReadResponse::Fingerprint)
            }
            ReadRequest::Fork { at_seq } => {
                fork(bodies().within(memory), at_seq, self.fork_bytes_max()).await?.map(ReadResponse::Fork)
            }
            ReadRequest::Bodies(ref seqs) => {
                bodies_from_source(bodies().within(memory), seqs).await?.map(ReadResponse::Bodies)
            }
            ReadRequest::Replies(ref query) => {
                replies::serve_replies(bodies().within(memory), query).await?.map(ReadResponse::Replies)
            }
            ReadRequest::Sent(ref query) => {
                sent(bodies().within(memory), query).await?.map(ReadResponse::Sent)
            }
            ReadRequest::Said(ref query) => {
                self.serve_said(bodies().within(memory), query).await?.map(ReadResponse::Said)
            }
            ReadRequest::IdUse => Some(ReadResponse::IdUse(id_use(store, id)?)),
            ReadRequest::Queue => {
                replies::serve_queue(bodies().within(memory)).await?.map(ReadResponse::Queue)
            }
            ReadRequest::ByLookupKey(lookup_key) => {
                store.by_lookup_key(Due::of_key(lookup_key))?.map(ReadResponse::ByLookupKey)
            }
            ReadRequest::ForkOf { source, at_seq } => {
                let described = store.read(id, |c, _| c.was_fork_of(source, at_seq).then(|| c.describe()))?;
                described.flatten().map(ReadResponse::ForkOf)
            }
        })
    }
}
