//! Serves calls of other nodes. Never forwards a request: if a call does not belong here, the response says
//! so.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{timeout, timeout_at};

use super::codec;
use super::transport::Method;
use super::wire::{
    ErasureResponse, ErasuresResponse, ListCall, ListResponse, ReadCall, ReadFailed, ReadResult, WaitCall,
};
use crate::conversation::{ConversationId, GroupCommand};
use crate::guarded_bytes::hold;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::attempt::{Deadline, Missed};
use crate::shards::routing::freshness::await_version;
use crate::shards::routing::links::{INDEX_CALL_MAX, ReadIndex, WAIT_MAX, WriteOutcome};
use crate::shards::routing::placement::{GROUPS, META_GROUP, group_of};
use crate::shards::types::lists::{ListOrder, ListShare};
use crate::shards::types::reads::MIN_VERSION_WAIT;
use crate::shards::types::request::ReadRequest;
use crate::shards::writes::InFlight;
use crate::shards::{Consistency, ErasuresQuery, ReadError, Shards, Unavailable, message_pack};
use crate::store::Topic;
use crate::trace;

/// A response up to this size releases its read permit as soon as it is encoded, so that small responses on a
/// slow link do not hold up other reads.
const SMALL_RESPONSE_BYTES: usize = 64 << 10;

/// How long a listing for another node waits for groups that are without a leader. After that, the other node
/// may ask another host.
const LIST_RETRIES_MAX: Duration = Duration::from_secs(1);

/// Writes of other nodes count as ended if there was none for this long.
const QUIET: Duration = Duration::from_millis(100);
const QUIET_POLL: Duration = Duration::from_millis(5);

impl Shards {
    /// Waits until no forwarded write of another node is in progress. For a node that leads no group and is
    /// about to close its links: if a response is lost, the client does not learn the outcome.
    pub async fn peers_writes_ended(&self) {
        let mut quiet_since = Instant::now();
        while quiet_since.elapsed() < QUIET {
            if self.state.served.has_writes() {
                quiet_since = Instant::now();
            }
            tokio::time::sleep(QUIET_POLL).await;
        }
    }

    /// Serves a call of another node. An error means that nothing was done.
    pub(in crate::shards) async fn serve(&self, method: u16, body: Bytes) -> Result<Bytes, String> {
        let method = Method::from_number(method).ok_or_else(|| format!("unknown method {method}"))?;
        let attached = self.attached().map_err(|why| why.to_string())?;
        if self.state.failure.is_raised() {
            return Err(Unavailable::Failed.to_string());
        }
        attached.metrics().served_for_peers_total.inc();
        match method {
            Method::ForwardWrite => {
                let (group, command, caller) = codec::read_forward_write(body).map_err(|e| e.to_string())?;
                let span = trace::received("forwarded write", caller);
                let served = trace::within(span.as_ref(), self.serve_write(attached, group, command));
                Ok(served.await?.encode())
            }
            Method::ReadIndex => {
                let groups = codec::read_groups(body).map_err(|e| e.to_string())?;
                Ok(codec::indexes(&attached.serve_indexes(&groups).await))
            }
            Method::Read => {
                let call: ReadCall = message_pack::decode(&body).map_err(|e| e.to_string())?;
                let mut permit = None;
                let response = self.serve_read(attached, call, &mut permit).await;
                let response = response.unwrap_or_else(|error| ReadResult::None(error.into()));
                Ok(hold_permit(message_pack::encode(&response), permit))
            }
            Method::WaitBeyond => {
                let call: WaitCall = message_pack::decode(&body).map_err(|e| e.to_string())?;
                let _permit =
                    self.state.served.try_acquire_wait().ok_or_else(|| "too many waits".to_owned())?;
                Ok(message_pack::encode(&attached.serve_wait(&call).await.map_err(|e| e.to_string())?))
            }
            Method::List | Method::ListNewest | Method::ListCreated | Method::ListOldest => {
                let order = match method {
                    Method::ListNewest => ListOrder::Updated,
                    Method::ListCreated => ListOrder::Created,
                    Method::ListOldest => ListOrder::Oldest,
                    _ => ListOrder::Id,
                };
                let call: ListCall = message_pack::decode(&body).map_err(|e| e.to_string())?;
                let permit = self.acquire_read_permit().await.map_err(|e| e.to_string())?;
                let deadline = Deadline::with_retries(self.state.request_timeout, LIST_RETRIES_MAX);
                let listed = attached.serve_list(call, order, &deadline).await;
                Ok(hold_permit(message_pack::encode(&ListResponse::new(order, listed)), Some(permit)))
            }
            Method::ListNotice => {
                let query = message_pack::decode(&body).map_err(|e| e.to_string())?;
                // It takes no permit for waits, since each node makes only one such call at a time.
                Ok(message_pack::encode(&attached.serve_notice(query).await?))
            }
            Method::Erasure => {
                let number: u64 = message_pack::decode(&body).map_err(|e| e.to_string())?;
                let deadline = Deadline::after(self.state.request_timeout);
                let outcome = self.erasure_here(attached, number, &deadline).await;
                Ok(message_pack::encode(&ErasureResponse::from(outcome)))
            }
            Method::Erasures => {
                let query: ErasuresQuery = message_pack::decode(&body).map_err(|e| e.to_string())?;
                let deadline = Deadline::after(self.state.request_timeout);
                let page = attached.erasures_here(query, &deadline).await;
                Ok(message_pack::encode(&ErasuresResponse::new(page)))
            }
        }
    }

    async fn serve_write(
        &self,
        attached: &Attached,
        group: u16,
        command: Bytes,
    ) -> Result<WriteOutcome, String> {
        let entry = self.admit(&command).map_err(|error| error.to_string())?;
        // The forwarding node may have waited for the cluster's protocol, and then for a leader, so allow two
        // timeouts.
        let stamp = attached.check_stamp(&entry, 2 * self.state.request_timeout);
        check(group, entry)?;
        if let Err(why) = stamp {
            return Ok(WriteOutcome::NotApplied(why));
        }
        let deadline = Deadline::after(self.state.request_timeout);
        let _permit = match self.state.served.acquire_write(command.len(), self.state.request_timeout).await {
            Ok(permit) => permit,
            Err(why) => return Ok(WriteOutcome::NotApplied(why)),
        };
        let _inflight = InFlight::new(attached.metrics(), command.len());
        Ok(attached.write_here(group, command, &deadline).await)
    }

    /// Puts the permit of the read into `permit`, since it is held until the response is sent.
    async fn serve_read(
        &self,
        attached: &Attached,
        call: ReadCall,
        permit: &mut Option<OwnedSemaphorePermit>,
    ) -> Result<ReadResult, ReadError> {
        let id = &call.id;
        let options = call.options();
        let replica = attached.readable(group_of(id)).ok_or(Unavailable::PeerNotHost)?;
        if options.consistency == Consistency::Linearizable {
            let deadline = Deadline::after(self.state.request_timeout);
            match attached.confirm_leader(&*replica, &deadline).await {
                Ok(()) => {}
                Err(Missed { why: Unavailable::PeerNotLeader, leader }) => {
                    return Ok(ReadResult::None(ReadFailed::NotLeader { leader: leader.map(Into::into) }));
                }
                Err(Missed { why, .. }) => return Err(why.into()),
            }
        }
        let store = replica.store();
        let wait = call.wait().unwrap_or(MIN_VERSION_WAIT).min(MIN_VERSION_WAIT);
        match attached.hasten_while(&replica, await_version(store, id, options, wait)).await {
            Err(ReadError::Unavailable(why)) => {
                return Ok(ReadResult::None(ReadFailed::Behind(why.to_string())));
            }
            reached => reached?,
        }
        *permit = Some(self.acquire_permit_for(&call.request).await?);
        let response = self.serve_since(store, id, call.since, &call.request).await?;
        Ok(response.map_or(ReadResult::None(ReadFailed::Absent), ReadResult::Some))
    }

    /// Waits for a permit to serve this read of another node. Reads for a fork have a separate limit.
    async fn acquire_permit_for(&self, request: &ReadRequest) -> Result<OwnedSemaphorePermit, Unavailable> {
        if request.is_for_a_fork() {
            return self.state.served.acquire_source_read(self.state.request_timeout).await;
        }
        self.acquire_read_permit().await
    }

    /// Waits for a permit to serve a read of another node, up to the request timeout.
    async fn acquire_read_permit(&self) -> Result<OwnedSemaphorePermit, Unavailable> {
        self.state.served.acquire_read(self.state.request_timeout).await
    }
}

impl Attached {
    async fn serve_indexes(&self, groups: &[u16]) -> Vec<ReadIndex> {
        let respond_by = tokio::time::Instant::now() + INDEX_CALL_MAX;
        // Never more than there are groups, whatever was asked for.
        let groups = &groups[..groups.len().min(usize::from(GROUPS) + 1)];
        // Concurrent reads of one group share quorum rounds. A listing has one round for many groups.
        let together = match groups {
            [_] => vec![None],
            many => self.local.read_indexes(many).await,
        };
        let mut indexes = vec![ReadIndex::NotLeader(None); groups.len()];
        let mut separately = Vec::new();
        for ((group, confirmed), index) in groups.iter().zip(together).zip(&mut indexes) {
            let Some(replica) = self.local.replica(*group) else { continue };
            if let Some(confirmed) = confirmed {
                *index = ReadIndex::At(confirmed);
                replica.hasten();
                continue;
            }
            separately.push(async move {
                let confirmed = timeout_at(respond_by, self.index_here(&*replica)).await;
                *index = confirmed.unwrap_or(ReadIndex::Failed(Unavailable::Unconfirmed));
                replica.hasten();
            });
        }
        join_all(separately).await;
        indexes
    }

    async fn serve_wait(&self, call: &WaitCall) -> Result<u64, ReadError> {
        let replica = self.readable(group_of(&call.id)).ok_or(Unavailable::PeerNotHost)?;
        let topic = if call.replies { Topic::Replies } else { Topic::Version };
        let mut version = replica.store().watch_topic(&call.id, topic)?;
        // Do not keep the replica's state in memory just for this wait.
        drop(replica);
        let wait = Duration::from_millis(call.wait_ms).min(WAIT_MAX);
        let news = timeout(wait, version.wait_for(|version| *version > call.seen)).await;
        let closed = news.is_ok_and(|version| version.is_err());
        if closed {
            return Err(Unavailable::Moving.into());
        }
        Ok(*version.borrow())
    }

    async fn serve_list(
        &self,
        call: ListCall,
        order: ListOrder,
        deadline: &Deadline,
    ) -> Result<ListShare, ReadError> {
        let groups: BTreeSet<u16> = call.groups.iter().copied().filter(|group| *group < GROUPS).collect();
        let groups: Vec<u16> = groups.into_iter().collect();
        self.list_here(&groups, &call.query(order)?, deadline).await
    }
}

/// Ties the permit of a read to its response until all of it is sent. So only a limited number of responses
/// are in memory, however slow the links are.
fn hold_permit(response: Bytes, permit: Option<OwnedSemaphorePermit>) -> Bytes {
    if response.len() <= SMALL_RESPONSE_BYTES { response } else { hold(response, permit) }
}

/// Checks a command before it gets into the log. If replicas could not apply it, it would stop them all.
fn check(group: u16, entry: GroupCommand) -> Result<(), String> {
    let belongs = |id: &ConversationId| group == META_GROUP || group == group_of(id);
    let all_belong = match &entry {
        GroupCommand::Command(command, _) => belongs(&command.id),
        GroupCommand::Watermarks(watermarks) => {
            watermarks.as_slice().iter().all(|watermark| belongs(&watermark.id))
        }
        GroupCommand::Trims(trims) => trims.as_slice().iter().all(|trim| belongs(&trim.id)),
        GroupCommand::Overdue(overdue) => {
            overdue.as_slice().iter().all(|conversation| belongs(&conversation.id))
        }
        GroupCommand::ErasuresDone(_) | GroupCommand::AbsentArchive(_) => true,
        GroupCommand::RestoredErasures(restored) => group == u16::from(restored.group),
        // A forwarded entry has exactly one write, since only the leader joins writes.
        GroupCommand::Chunks(writes) => matches!(&writes[..], [(write, _)] if belongs(&write.id)),
    };
    if all_belong { Ok(()) } else { Err("the conversation belongs to another group".to_owned()) }
}
