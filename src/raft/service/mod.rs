//! Serves Raft's calls from other nodes: finds the replica that a call is for, passes the request to it, and
//! encodes the response.
//!
//! Append requests reach a group in the order in which the futures of [`RaftService::handle`] are first
//! polled, because nothing waits before that point. A request that still arrives out of order is a conflict
//! for Raft. This costs time but does no harm.

pub(super) mod receive_snapshot;

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::task::coop::unconstrained;
use tokio_util::sync::CancellationToken;

use self::receive_snapshot::{IMPORT_SILENCE_MAX, Imports, rejected};
use super::group::Group;
use super::leaders::elections::Elections;
use super::log::codec::{Reader, RecordError};
use super::log::group_log::GroupLog;
use super::replication::commits;
use super::replication::rpc::bodies::BodiesRequest;
use super::replication::rpc::{self, Address, AppendResponse, Appended, Barrier, method};
use super::slots::Slots;
use super::types::{TypeConfig, Vote};
use crate::peer::{Rejected, Remote, ResponseFuture, Service};

/// What the service needs from the node.
pub(crate) trait Hosted: Send + Sync + 'static {
    /// The replica of a group that runs here.
    fn group(&self, group: u16) -> Option<Arc<Group>>;

    /// Whether the group may get another leader. False while its leader shows signs of life.
    fn may_grant_pre_vote(&self, group: u16) -> bool;
}

/// Serves Raft's calls.
pub struct RaftService {
    hosted: Arc<dyn Hosted>,
    imports: Imports,
}

impl Service for RaftService {
    fn call<'a>(&'a self, _from: &'a Remote, method: u16, body: Bytes) -> ResponseFuture<'a> {
        self.handle(method, body)
    }
}

/// The replicas of a node.
pub(crate) struct Running {
    pub(crate) slots: Arc<Slots>,
    pub(crate) elections: Arc<Elections>,
}

impl Hosted for Running {
    fn group(&self, group: u16) -> Option<Arc<Group>> {
        self.slots.get(group)?.group()
    }

    fn may_grant_pre_vote(&self, group: u16) -> bool {
        self.elections.may_grant_pre_vote(group)
    }
}

impl From<RecordError> for Rejected {
    fn from(error: RecordError) -> Self {
        Self(error.to_string())
    }
}

impl RaftService {
    /// The methods that this service serves.
    pub const METHODS: RangeInclusive<u16> = 1..=14;

    pub(crate) fn new(hosted: Arc<dyn Hosted>) -> Self {
        Self { hosted, imports: Imports::default() }
    }

    /// Serves one call. The future must be polled to its end.
    pub(crate) fn handle(&self, method: u16, body: Bytes) -> ResponseFuture<'_> {
        match method {
            // Most calls are `APPEND` or `COMMITS`. They are boxed separately, because the other methods need
            // larger futures.
            method::APPEND => Box::pin(self.append(body)),
            method::COMMITS => Box::pin(async move { self.commits(&body) }),
            method::CONFIRM_ALL => Box::pin(async move { self.confirm_all(&body) }),
            method::READ_INDEXES => Box::pin(async move { self.read_indexes(&body) }),
            method::SNAPSHOT_COMPRESSED => Box::pin(self.compressed_blocks(body)),
            method::BODIES => Box::pin(self.bodies(body)),
            method::BARRIER => Box::pin(self.barrier(body)),
            _ => Box::pin(self.serve(method, body)),
        }
    }

    async fn append(&self, body: Bytes) -> Result<Bytes, Rejected> {
        let (_, group, reader) = self.addressed(&body)?;
        let request = rpc::decode_append(&body, reader)?;
        let response = AppendResponse::of(&group.raft.append_entries(request).await.map_err(rejected)?);
        if response == AppendResponse::Success {
            group.leader_made_contact();
            group.log.synced().await.map_err(rejected)?;
        }
        let next = || group.log.with(|log| log.last().map_or(0, |last| last.index + 1));
        let next = (response == AppendResponse::Conflict).then(next);
        Ok(rpc::encode_append_response(&Appended { response, has_listeners: group.has_listeners(), next }))
    }

    async fn compressed_blocks(&self, body: Bytes) -> Result<Bytes, Rejected> {
        let request =
            tokio::task::spawn_blocking(move || rpc::decompress(&body)).await.map_err(rejected)??;
        self.serve(method::SNAPSHOT_BLOCKS, request).await
    }

    /// Serves a request for bodies, even on a silent replica: the response is no Raft promise, and the bodies
    /// may be the last good copies.
    async fn bodies(&self, body: Bytes) -> Result<Bytes, Rejected> {
        let (to, reader) = Address::split("raft request", &body)?;
        let group = self.running(to).ok_or_else(|| not_here(to))?;
        group.serve_bodies(BodiesRequest::decode(reader)?).await
    }

    async fn barrier(&self, body: Bytes) -> Result<Bytes, Rejected> {
        let (group, node) = Barrier::decode_request(&body)?;
        let group = self.hosted.group(group).ok_or_else(|| rejected("the group does not run here"))?;
        Ok(group.commit_barrier(node).await?.encode())
    }

    async fn serve(&self, method: u16, body: Bytes) -> Result<Bytes, Rejected> {
        let (to, group, reader) = self.addressed(&body)?;
        match method {
            method::VOTE => {
                let request = rpc::decode_vote(reader)?;
                let response = if supports(&group, &request).await {
                    group.raft.vote(request).await.map_err(rejected)?
                } else {
                    denied(&group)?
                };
                Ok(rpc::encode_vote_response(&response))
            }
            method::PRE_VOTE => self.pre_vote(&group, reader).await,
            method::TRANSFER_LEADER => {
                let request = rpc::decode_transfer(reader)?;
                if group.missing_upto().is_some() {
                    return Err(rejected("this replica lacks what it acknowledged"));
                }
                let response = group.raft.handle_transfer_leader(request).await.map_err(rejected)?;
                Ok(rpc::encode_transfer_response(&response))
            }
            method::CONFIRM => {
                let leader = rpc::decode_confirm(reader)?;
                Ok(rpc::encode_confirm_response(confirms(&group, to, leader)))
            }
            method::SNAPSHOT_BEGIN => self.imports.begin(to, &group, rpc::decode_begin(reader)?).await,
            method::SNAPSHOT_BLOCKS => {
                self.imports.blocks(to, &group, rpc::decode_blocks(&body, reader)?).await
            }
            method::SNAPSHOT_END => self.imports.end(to, &group, rpc::decode_end(reader)?).await,
            _ => Err(Rejected(format!("Raft has no method {method}"))),
        }
    }

    /// The address of a call, the replica that it is for, and the rest of the request.
    fn addressed<'a>(&self, body: &'a [u8]) -> Result<(Address, Arc<Group>, Reader<'a>), Rejected> {
        let (to, reader) = Address::split("raft request", body)?;
        Ok((to, self.hosted(to).ok_or_else(|| not_here(to))?, reader))
    }

    /// The replica with this address, if it runs here and is not [silent](super::group::healing).
    fn hosted(&self, to: Address) -> Option<Arc<Group>> {
        self.running(to).filter(|group| !group.log.is_silent())
    }

    fn running(&self, to: Address) -> Option<Arc<Group>> {
        self.hosted.group(to.group).filter(|group| group.replica() == to.replica)
    }

    /// Tells the replicas that run here what is committed.
    fn commits(&self, body: &[u8]) -> Result<Bytes, Rejected> {
        for (to, commit) in rpc::decode_commits(body)? {
            let Some(group) = self.hosted(to) else { continue };
            group.had_acknowledged(commit.upto);
            let telling = group.raft.append_entries(commits::as_request(commit));
            // The first poll puts the request into the group's queue. If the queue is full, the replica
            // learns of the commit with the next entry. The result does not matter: a replica that has
            // stopped or follows another leader does not need the commit.
            let _ = unconstrained(telling).now_or_never();
        }
        Ok(Bytes::new())
    }

    /// Serves [`method::CONFIRM`] for several replicas in one call. A replica that does not run here confirms
    /// nothing.
    fn confirm_all(&self, body: &[u8]) -> Result<Bytes, Rejected> {
        let requests = rpc::decode_votes(body)?.into_iter();
        Ok(rpc::encode_confirm_all_response(
            requests.map(|(to, leader)| self.hosted(to).is_some_and(|group| confirms(&group, to, leader))),
        ))
    }

    fn read_indexes(&self, body: &[u8]) -> Result<Bytes, Rejected> {
        let index_for = |(follower, vote): (Address, Vote)| {
            let group = self.hosted.group(follower.group)?;
            let index = group.read_index_for(follower.replica, vote)?;
            group.hasten();
            Some(index)
        };
        let indexes: Option<Vec<u64>> = rpc::decode_votes(body)?.into_iter().map(index_for).collect();
        let indexes = indexes.ok_or_else(|| rejected("the votes do not confirm every group"))?;
        Ok(rpc::encode_read_indexes(&indexes))
    }

    async fn pre_vote(&self, group: &Group, reader: Reader<'_>) -> Result<Bytes, Rejected> {
        let request = rpc::decode_vote(reader)?;
        let response = if self.hosted.may_grant_pre_vote(group.number()) && supports(group, &request).await {
            group.raft.pre_vote(request).await.map_err(rejected)?
        } else {
            if group.is_leader() {
                // Send a heartbeat, because the candidate may have lost an election in a later term. An idle
                // leader sends it nothing, so it would never learn of a leader again. An error means that the
                // group has stopped.
                let _ = group.raft.trigger().heartbeat().await;
            }
            denied(group)?
        };
        Ok(rpc::encode_vote_response(&response))
    }

    /// Regularly drops interrupted snapshots that no leader will continue.
    pub(crate) async fn prune(self: Arc<Self>, stop: CancellationToken) {
        while stop.run_until_cancelled(tokio::time::sleep(IMPORT_SILENCE_MAX)).await.is_some() {
            self.imports.prune(|to| self.hosted(to));
        }
    }
}

fn not_here(to: Address) -> Rejected {
    Rejected(format!("replica {} of group {} does not run here", to.replica, to.group))
}

/// Whether a replica has voted for no later leader than this one. It writes its vote to disk before it grants
/// it, so the result is durable.
fn confirms(group: &Group, to: Address, leader: Vote) -> bool {
    group.log.with(|log| log.replica == to.replica && log.vote <= Some(leader))
}

/// Whether this replica may vote for a candidate, given the entries that the replica has lost or may have
/// lost.
async fn supports(group: &Group, candidate: &VoteRequest<TypeConfig>) -> bool {
    if group.is_emptied() {
        return false;
    }
    let last = candidate.last_log_id;
    // If the candidate's log is shorter than the one here, Raft itself rejects the vote.
    let is_short = last < group.log.with(GroupLog::last);
    group.missing_upto() <= last
        && (is_short || !group.knows_longer_log(candidate.vote.leader_id.node_id, last).await)
}

/// A response that grants no vote, whatever Raft would have decided.
fn denied(group: &Group) -> Result<VoteResponse<TypeConfig>, Rejected> {
    let (vote, last) = group.log.with(|log| (log.vote, log.last()));
    let vote = vote.ok_or_else(|| rejected("this replica gives no vote now"))?;
    Ok(VoteResponse::new(vote, last, false))
}
