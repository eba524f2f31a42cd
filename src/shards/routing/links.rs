//! The requests that routing sends to other nodes, and their responses. `remote` turns them into calls.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::attempt::Missed;
use crate::conversation::{ConversationId, Outcome};
use crate::peer::CallError;
use crate::shards::types::lists::ListShare;
use crate::shards::types::request::{ReadRequest, ReadResponse};
use crate::shards::{
    ErasurePage, ErasureStatus, ErasuresQuery, ListQuery, ReadError, ReadOptions, Unavailable, UnknownOutcome,
};
use crate::store::{Label, Topic};
use crate::trace::Context;

/// How long a leader may take to confirm that it still leads.
pub(in crate::shards) const INDEX_CALL_MAX: Duration = Duration::from_secs(1);
/// How long a host delays its response to [`Links::wait_beyond`] if there is no newer version.
pub(in crate::shards) const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a host delays its response to [`Links::list_notice`] if no list changes. It then also checks that
/// its replicas are not cut off.
pub(in crate::shards) const NOTICE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Calls to the other nodes, which never forward a request that they receive.
pub(in crate::shards) trait Links: Send + Sync + 'static {
    fn is_up(&self, node: u128) -> bool;
    /// The most bytes that every node in reach accepts in one call.
    fn body_bytes_max(&self) -> usize;
    /// Sends a command to the leader of its group.
    fn write<'a>(
        &'a self,
        to: u128,
        write: ForwardedWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<WriteOutcome, CallError>>;
    /// Asks a leader for the read indexes of groups. The response has them in the same order.
    fn read_indexes<'a>(
        &'a self,
        to: u128,
        groups: &'a [u16],
    ) -> BoxFuture<'a, Result<Vec<ReadIndex>, Unavailable>>;
    /// Asks a host of a conversation's group for a read.
    fn read<'a>(
        &'a self,
        to: u128,
        read: ForwardedRead<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<ReadOutcome, Unavailable>>;
    /// Returns a conversation's number for a topic once it is greater than `seen`, or after [`WAIT_MAX`].
    fn wait_beyond<'a>(
        &'a self,
        to: u128,
        id: &'a ConversationId,
        topic: Topic,
        seen: u64,
    ) -> BoxFuture<'a, Result<u64, Unavailable>>;
    /// Asks for a page of the listing of some groups. The outer error means that there is no response.
    fn list<'a>(
        &'a self,
        to: u128,
        groups: &'a [u16],
        query: &'a ListQuery,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Result<ListShare, ReadError>, Unavailable>>;
    /// Waits until conversations of some groups change their lists, or for [`NOTICE_WAIT_MAX`].
    fn list_notice<'a>(
        &'a self,
        to: u128,
        query: &'a NoticeQuery,
    ) -> BoxFuture<'a, Result<Notice, Unavailable>>;
    /// Asks the leader of an erasure's group for the erasure's progress.
    fn erasure(
        &self,
        to: u128,
        number: u64,
        limit: Duration,
    ) -> BoxFuture<'_, Result<ErasureOutcome, Unavailable>>;
    /// Asks the leader of a group for a part of its erasures.
    fn erasures(
        &self,
        to: u128,
        query: ErasuresQuery,
        limit: Duration,
    ) -> BoxFuture<'_, Result<ErasurePage, Missed>>;
}

/// A command for the leader of a group.
#[derive(Debug, Clone, Copy)]
pub(in crate::shards) struct ForwardedWrite<'a> {
    pub group: u16,
    pub command: &'a Bytes,
    /// The span of the request, if it is traced.
    pub caller: Option<Context>,
}

/// The result of a write.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::shards) enum WriteOutcome {
    Outcome(Outcome),
    /// Not applied: this node does not lead the group. Contains the leader, if known.
    NotLeader(Option<u128>),
    /// Not applied, but may succeed later.
    NotApplied(Unavailable),
    /// May have been applied.
    Unknown(UnknownOutcome),
    /// Not applied: the leader has no disk space left.
    Full,
}

/// A node's response to a request for the read index of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::shards) enum ReadIndex {
    At(u64),
    NotLeader(Option<u128>),
    Failed(Unavailable),
}

/// A read for a node that hosts the conversation's group.
#[derive(Debug, Clone, Copy)]
pub(in crate::shards) struct ForwardedRead<'a> {
    pub id: &'a ConversationId,
    pub options: ReadOptions,
    /// How long the host waits for `min_version`. `None` for the default.
    pub wait: Option<Duration>,
    /// The version of a fenced read.
    pub since: Option<u64>,
    pub request: &'a ReadRequest,
}

/// A node's response to a forwarded read.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "it is only returned, and a box would cost an allocation")]
pub(in crate::shards) enum ReadOutcome {
    /// `None` if the conversation does not exist.
    Responded(Result<Option<ReadResponse>, ReadError>),
    /// The read needs the leader. Contains the leader, if known.
    NotLeader(Option<u128>),
    /// The node did not reach `min_version` in time.
    Behind(Unavailable),
}

/// A node's response to a request for the status of an erasure.
#[derive(Debug)]
pub(in crate::shards) enum ErasureOutcome {
    /// `None` if there is no such erasure.
    Known(Option<ErasureStatus>),
    /// Another node has to be asked, or the same one later.
    Missed(Missed),
    /// Data is damaged or unreadable.
    Failed(String),
}

/// Asks a host of some groups which lists their conversations have changed.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::shards) struct NoticeQuery {
    pub groups: Vec<u16>,
    /// The metadata keys that the caller indexes. A host that lacks one cannot report its lists.
    pub keys: Vec<String>,
    /// The `next` of the previous notice.
    pub position: Option<u64>,
}

/// A host's response to a [`NoticeQuery`].
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::shards) struct Notice {
    /// The lists that have changed. `None` if any list may have.
    pub labels: Option<BTreeSet<Label>>,
    pub next: u64,
}
