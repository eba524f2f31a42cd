//! Reads from the state here if the group is hosted here. Otherwise asks a node that hosts it.
//!
//! Reads have no effects, so every failed attempt can be repeated until the request's deadline.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::conversation::{ConversationId, Description, Due, EventId, Fingerprint};
use crate::shards::WindowRead;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::attempt::{Deadline, Missed};
use crate::shards::routing::freshness::await_version;
use crate::shards::routing::links::{ForwardedRead, ReadOutcome};
use crate::shards::routing::local::LocalReplica;
use crate::shards::routing::placement::{any_id_in, group_of};
use crate::shards::routing::route::Route;
use crate::shards::routing::search::Search;
use crate::shards::types::reads::MIN_VERSION_WAIT;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{
    ChangePage, Consistency, Cursor, DigestPage, EventPage, EventsQuery, Excerpt, FoundEvent, ReadError,
    ReadOptions, Shards, Unavailable, Usage, Window,
};
use crate::store::GroupStore;

/// How long one remote host waits for `min_version`. Then another host is asked, which may have the version
/// already.
const HOST_WAIT: Duration = Duration::from_secs(1);

/// Options that read whatever state a host has applied, without asking the leader.
const LOCAL: ReadOptions = ReadOptions { consistency: Consistency::Local, min_version: None };

/// Where a read is served.
#[allow(clippy::large_enum_variant, reason = "it is only returned, and a box would cost an allocation")]
enum ReadSource {
    /// From this local store, which is as fresh as the read requires.
    Here(Arc<GroupStore>),
    /// Another node has served it.
    There(Option<ReadResponse>),
}

impl Shards {
    /// Returns a conversation's settings and counters.
    pub async fn describe(
        &self,
        id: &ConversationId,
        options: ReadOptions,
    ) -> Result<Option<Description>, ReadError> {
        match self.ask(id, options, ReadRequest::Describe).await? {
            Some(ReadResponse::Description(description)) => Ok(Some(description)),
            other => none(other),
        }
    }

    /// Returns a conversation's version.
    pub async fn version(&self, id: &ConversationId, options: ReadOptions) -> Result<Option<u64>, ReadError> {
        match self.ask(id, options, ReadRequest::Version).await? {
            Some(ReadResponse::Version(version)) => Ok(Some(version)),
            other => none(other),
        }
    }

    /// Returns the fingerprint of a version. `None` also if the conversation has not had that version.
    pub async fn fingerprint(
        &self,
        id: &ConversationId,
        at_version: u64,
        options: ReadOptions,
    ) -> Result<Option<Fingerprint>, ReadError> {
        match self.ask(id, options, ReadRequest::Fingerprint { at_version }).await? {
            Some(ReadResponse::Fingerprint(fingerprint)) => Ok(Some(fingerprint)),
            other => none(other),
        }
    }

    /// Returns the window that the conversation's policy selects.
    pub async fn window(
        &self,
        id: &ConversationId,
        read: impl Into<WindowRead>,
        options: ReadOptions,
    ) -> Result<Option<Window>, ReadError> {
        match self.ask(id, options, ReadRequest::Window(read.into())).await? {
            Some(ReadResponse::Window(window)) => Ok(Some(window)),
            other => none(other),
        }
    }

    /// Returns the window as a linearizable read does, but without asking the leader. `confirmed` is a
    /// version that a linearizable read has returned during the same request, so any state that has it is new
    /// enough.
    pub async fn window_since(
        &self,
        id: &ConversationId,
        read: impl Into<WindowRead>,
        confirmed: u64,
    ) -> Result<Option<Window>, ReadError> {
        let options = ReadOptions { min_version: Some(confirmed), ..LOCAL };
        // If the leader was lost since then, the other replicas may apply this version only once there is a
        // new one. A linearizable read would wait for that too.
        let version_wait = self.state.request_timeout;
        match self.ask_within(version_wait, id, options, ReadRequest::Window(read.into())).await? {
            Some(ReadResponse::Window(window)) => Ok(Some(window)),
            other => none(other),
        }
    }

    /// Returns how full the window is at a version. Reads no message bodies.
    pub async fn usage(&self, id: &ConversationId, at_version: u64) -> Result<Option<Usage>, ReadError> {
        // The version came from another read, which a node that is further ahead may have served.
        let options = ReadOptions { min_version: Some(at_version), ..LOCAL };
        match self.ask(id, options, ReadRequest::Usage { at_version }).await? {
            Some(ReadResponse::Usage(usage)) => Ok(Some(usage)),
            other => none(other),
        }
    }

    /// Returns a page of the log.
    pub async fn events(
        &self,
        id: &ConversationId,
        query: EventsQuery,
        options: ReadOptions,
    ) -> Result<Option<EventPage>, ReadError> {
        let searcher = query.search.as_ref().map(|search| search.searcher);
        let request = ReadRequest::Events(query);
        let response = match searcher {
            None => self.ask(id, options, request).await,
            // Boxed, so that other reads take no memory for it.
            Some(searcher) => Box::pin(self.ask_in_turn(searcher, id, options, request)).await,
        };
        match response? {
            Some(ReadResponse::Events(page)) => Ok(Some(page)),
            other => none(other),
        }
    }

    /// Finds the newest event with an id that a client gave.
    pub async fn find_event(
        &self,
        id: &ConversationId,
        event_id: &str,
        options: ReadOptions,
    ) -> Result<Option<FoundEvent>, ReadError> {
        let request = ReadRequest::FindEvent { event_id: EventId::digest(event_id), is_exhaustive: false };
        match self.ask(id, options, request).await? {
            Some(ReadResponse::FoundEvent(found)) => Ok(Some(found)),
            other => none(other),
        }
    }

    /// Finds every event with an id that a client gave, however it was appended. That may read the whole log.
    pub async fn find_all_events(&self, id: &ConversationId, event_id: &str) -> Result<Vec<u64>, ReadError> {
        let request = ReadRequest::FindEvent { event_id: EventId::digest(event_id), is_exhaustive: true };
        match self.ask(id, ReadOptions::default(), request).await? {
            Some(ReadResponse::FoundEvent(found)) => Ok(found.earlier.into_iter().chain(found.seq).collect()),
            other => none(other).map(Option::unwrap_or_default),
        }
    }

    /// Returns the changes after an existing version, in order, up to `limit_bytes` but at least one.
    pub async fn changes(
        &self,
        id: &ConversationId,
        after_version: u64,
        limit_bytes: u64,
    ) -> Result<Option<ChangePage>, ReadError> {
        self.changes_or_rewrite(id, after_version, limit_bytes, false).await
    }

    /// Returns the changes after an existing version. If `with_rewrites` is set, a write that appends copies
    /// is returned as one rewrite instead of as its separate versions.
    pub async fn changes_or_rewrite(
        &self,
        id: &ConversationId,
        after_version: u64,
        limit_bytes: u64,
        with_rewrites: bool,
    ) -> Result<Option<ChangePage>, ReadError> {
        // A host that does not have this version yet cannot tell what follows it.
        let options = ReadOptions { min_version: Some(after_version), ..LOCAL };
        match self
            .ask(id, options, ReadRequest::Changes { after_version, limit_bytes, with_rewrites })
            .await?
        {
            Some(ReadResponse::Changes(page)) => Ok(Some(page)),
            other => none(other),
        }
    }

    /// Returns the digests of a conversation's versions from `first` on, about `limit` at most.
    pub async fn version_digests(
        &self,
        id: &ConversationId,
        first: u64,
        limit: u64,
    ) -> Result<Option<DigestPage>, ReadError> {
        match self.ask(id, ReadOptions::default(), ReadRequest::Digests { first, limit }).await? {
            Some(ReadResponse::Digests(page)) => Ok(Some(page)),
            other => none(other),
        }
    }

    /// Returns a part of a conversation's history, from a cursor on, as commands that restore it. With a
    /// `source`, only the replica on that node is read.
    pub async fn excerpt(
        &self,
        id: &ConversationId,
        from: Cursor,
        options: ReadOptions,
        source: Option<u128>,
    ) -> Result<Option<Excerpt>, ReadError> {
        let request = ReadRequest::Excerpt(from);
        let response = match source {
            Some(node) => self.ask_node(node, id, request).await?,
            None => self.ask(id, options, request).await?,
        };
        match response {
            Some(ReadResponse::Excerpt(excerpt)) => Ok(Some(excerpt)),
            other => none(other),
        }
    }

    /// Returns the conversation that a pin refers to by its group and lookup key.
    pub(in crate::shards) async fn by_lookup_key(
        &self,
        group: u16,
        lookup_key: Due,
    ) -> Result<Option<ConversationId>, ReadError> {
        let Some(any) = any_id_in(group) else { return Ok(None) };
        match self.ask(&any, ReadOptions::default(), ReadRequest::ByLookupKey(lookup_key.key())).await? {
            Some(ReadResponse::ByLookupKey(id)) => Ok(Some(id)),
            other => none(other),
        }
    }

    /// Serves a request here, or forwards it to another node.
    pub(in crate::shards) async fn ask(
        &self,
        id: &ConversationId,
        options: ReadOptions,
        request: ReadRequest,
    ) -> Result<Option<ReadResponse>, ReadError> {
        self.ask_within(MIN_VERSION_WAIT, id, options, request).await
    }

    /// Serves a request from whatever the replica on `node` has applied. Makes one attempt.
    async fn ask_node(
        &self,
        node: u128,
        id: &ConversationId,
        request: ReadRequest,
    ) -> Result<Option<ReadResponse>, ReadError> {
        let attached = self.attached()?;
        if node == attached.local.node_id() {
            let replica = attached.readable(group_of(id)).ok_or(Unavailable::NotHosted)?;
            return self.serve_here(replica.store(), id, &request).await;
        }
        let deadline = Deadline::after(self.state.request_timeout);
        let _permit = attached.call_limits.acquire_read(&deadline).await?;
        let read = ForwardedRead { id, options: LOCAL, wait: None, since: None, request: &request };
        match attached.links.read(node, read, deadline.left()).await? {
            ReadOutcome::Responded(response) => response,
            ReadOutcome::NotLeader(_) | ReadOutcome::Behind(_) => Err(Unavailable::PeerNotHost.into()),
        }
    }

    /// Waits for the searcher's turn to scan, then serves the request here or forwards it.
    async fn ask_in_turn(
        &self,
        searcher: u64,
        id: &ConversationId,
        options: ReadOptions,
        request: ReadRequest,
    ) -> Result<Option<ReadResponse>, ReadError> {
        let asking = async {
            let _turn = self.state.scan_turns.of_searcher(searcher).await;
            self.ask(id, options, request).await
        };
        timeout(self.state.request_timeout, asking).await.map_err(|_| Unavailable::SearchLate)?
    }

    /// Serves a request here or forwards it, and waits up to `version_wait` for `min_version`.
    async fn ask_within(
        &self,
        version_wait: Duration,
        id: &ConversationId,
        options: ReadOptions,
        request: ReadRequest,
    ) -> Result<Option<ReadResponse>, ReadError> {
        let since = self.fences.of(id);
        let response = match self.reach(version_wait, id, options, &request).await? {
            ReadSource::Here(store) => self.serve_since(&store, id, since, &request).await?,
            ReadSource::There(response) => response,
        };
        // A replica that lacks the conversation may just be behind, so only the leader can fail the read.
        if since.is_some() && response.is_none() {
            self.check_fence(id).await?;
        }
        Ok(response)
    }

    /// Makes attempts, here or on other nodes, until one succeeds or the deadline has passed. Gives up
    /// earlier if `min_version` is not reached within `version_wait`.
    async fn reach(
        &self,
        version_wait: Duration,
        id: &ConversationId,
        options: ReadOptions,
        request: &ReadRequest,
    ) -> Result<ReadSource, ReadError> {
        let attached = self.attached()?;
        let group = group_of(id);
        let deadline = Deadline::after(self.state.request_timeout);
        let mut search = Search::new(attached, group);
        let linearizable = options.consistency == Consistency::Linearizable;
        let needs_news = linearizable || options.min_version.is_some();
        let patience_ends = Instant::now() + version_wait;
        loop {
            let serves = |replica: &Arc<dyn LocalReplica>| !(needs_news && attached.is_leaving(&**replica));
            let missed = match attached.readable(group).filter(serves) {
                Some(replica) => {
                    let fresh = if linearizable {
                        attached.refresh(&replica, &mut search, &deadline).await
                    } else {
                        Ok(())
                    };
                    match fresh {
                        Ok(()) => {
                            let store = replica.store();
                            let reached = await_version(store, id, options, version_wait);
                            attached.hasten_while(&replica, reached).await?;
                            return Ok(ReadSource::Here(store.clone()));
                        }
                        Err(missed) => missed,
                    }
                }
                None => {
                    // A host gets a part of the time, so that others can be asked. The leader gets all of it:
                    // no replica can be ahead of it.
                    let others_may_be_ahead = options.min_version.is_some() && !linearizable;
                    let patience = patience_ends.saturating_duration_since(Instant::now());
                    let wait = others_may_be_ahead.then_some(patience.min(HOST_WAIT));
                    let read = ForwardedRead { id, options, wait, since: self.fences.of(id), request };
                    match attached.read_elsewhere(read, &mut search, &deadline).await {
                        Ok(ReadOutcome::Responded(Err(ReadError::Unavailable(why)))) => Missed::from(why),
                        Ok(ReadOutcome::Responded(response)) => return response.map(ReadSource::There),
                        Ok(ReadOutcome::NotLeader(leader)) => {
                            Missed { why: Unavailable::PeerNotLeader, leader }
                        }
                        Ok(ReadOutcome::Behind(why)) if !linearizable && Instant::now() < patience_ends => {
                            Missed::from(why)
                        }
                        Ok(ReadOutcome::Behind(why)) => return Err(why.into()),
                        Err(why) => Missed::from(why),
                    }
                }
            };
            attached.check_not_halted(group)?;
            if !search.wait_to_retry(missed.leader, &deadline).await {
                return Err(missed.why.into());
            }
        }
    }
}

impl Attached {
    /// Asks another node for a read. Makes one attempt.
    async fn read_elsewhere(
        &self,
        read: ForwardedRead<'_>,
        search: &mut Search<'_>,
        deadline: &Deadline,
    ) -> Result<ReadOutcome, Unavailable> {
        let linearizable = read.options.consistency == Consistency::Linearizable;
        let has_min_version = read.options.min_version.is_some();
        let route = if linearizable { search.leader() } else { search.host() };
        let Route::To(node) = route else {
            let group = group_of(read.id);
            return Err(if linearizable { self.why_no_leader(group) } else { Unavailable::NoHost });
        };
        let _permit = if read.request.is_for_a_fork() {
            self.call_limits.acquire_source_read(deadline).await?
        } else {
            self.call_limits.acquire_read(deadline).await?
        };
        let metrics = self.metrics();
        metrics.forwarded_requests_total.inc();
        let limit = deadline.left() + if has_min_version { MIN_VERSION_WAIT } else { Duration::ZERO };
        let outcome = self.links.read(node, read, limit).await;
        match &outcome {
            Err(_) => metrics.forward_failures_total.inc(),
            Ok(ReadOutcome::Responded(Err(ReadError::Unavailable(_)))) => {}
            Ok(ReadOutcome::Responded(_)) if linearizable => search.found_leader(node),
            Ok(ReadOutcome::Responded(_)) if has_min_version => search.found_at(node),
            Ok(_) => {}
        }
        outcome
    }
}

/// Handles a response of another variant than expected: `None` passes through, anything else is an error.
pub(in crate::shards) fn none<T>(response: Option<ReadResponse>) -> Result<Option<T>, ReadError> {
    match response {
        None => Ok(None),
        Some(_) => Err(ReadError::Internal("another node's response does not match the request".into())),
    }
}
