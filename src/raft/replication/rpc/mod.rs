//! The encoding of Raft's calls between nodes. The version comes first, then the replica that the call is
//! for. Integers are fixed-width little endian, and kinds have fixed numbers.
//!
//! Every request names its group and its replica, so a node that lost its data cannot respond for the replica
//! it used to hold. Large commands are not copied, neither when a request is encoded nor when it is decoded.

pub(crate) mod bodies;

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::commits::Commit;
use crate::conversation::ConversationId;
use crate::raft::log::codec::{self, EntryKind, Reader, RecordError, VERSION};
use crate::raft::snapshots::snapshot::SnapshotMeta;
use crate::raft::types::{Entry, LogId, Proposal, ReplicaId, TypeConfig, Vote};
use crate::store::Resume;

/// The numbers of the methods. They are sent between nodes.
pub(crate) mod method {
    pub(crate) const APPEND: u16 = 1;
    pub(crate) const VOTE: u16 = 2;
    pub(crate) const PRE_VOTE: u16 = 3;
    pub(crate) const TRANSFER_LEADER: u16 = 4;
    pub(crate) const SNAPSHOT_BEGIN: u16 = 5;
    pub(crate) const SNAPSHOT_BLOCKS: u16 = 6;
    pub(crate) const SNAPSHOT_END: u16 = 7;
    pub(crate) const COMMITS: u16 = 8;
    pub(crate) const CONFIRM: u16 = 9;
    pub(crate) const CONFIRM_ALL: u16 = 10;
    pub(crate) const BODIES: u16 = 11;
    /// A compressed request of [`SNAPSHOT_BLOCKS`].
    pub(crate) const SNAPSHOT_COMPRESSED: u16 = 12;
    pub(crate) const BARRIER: u16 = 13;
    /// Asks a leader for read indexes. The request is encoded like that of [`CONFIRM_ALL`], but lists the
    /// caller's own replicas and their votes.
    pub(crate) const READ_INDEXES: u16 = 14;
}

/// Commands up to this size are copied into the buffer of their header. A separate part would cost more than
/// the copy.
const INLINE_BYTES: usize = 256;
/// The most entries or blocks in one request. Decoding rejects more.
const ITEMS_MAX: u32 = 1 << 20;

/// The fastest level of zstd, since compression must not slow a transfer down.
const COMPRESSION_LEVEL: i32 = 1;
/// The most bytes of a decompressed request: no segment is larger.
const DECOMPRESSED_BYTES_MAX: u32 = 1 << 30;

/// The replica that a request is for. These fields follow the version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) group: u16,
    pub(crate) replica: ReplicaId,
}

impl Address {
    fn begin(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        out.push(VERSION);
        self.put(&mut out);
        out
    }

    fn put(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.group.to_le_bytes());
        out.extend_from_slice(&self.replica.to_le_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        Ok(Self { group: reader.u16()?, replica: reader.u64()? })
    }

    /// Splits a request into the replica that it is for and the rest.
    pub(in crate::raft) fn split<'a>(
        what: &'static str,
        body: &'a [u8],
    ) -> Result<(Self, Reader<'a>), RecordError> {
        let mut reader = Reader::new(what, body);
        reader.version()?;
        Ok((Self::read(&mut reader)?, reader))
    }
}

pub(crate) fn encode_append(to: Address, rpc: &AppendEntriesRequest<TypeConfig>) -> Vec<Bytes> {
    let mut out = to.begin();
    codec::put_vote(&mut out, &rpc.vote);
    codec::put_option_log_id(&mut out, rpc.prev_log_id.as_ref());
    codec::put_option_log_id(&mut out, rpc.leader_commit.as_ref());
    out.extend_from_slice(&(rpc.entries.len() as u32).to_le_bytes());
    let mut parts = Vec::new();
    for entry in &rpc.entries {
        let (header, body) = codec::encode_entry(entry);
        out.extend_from_slice(&header);
        put_part(&mut parts, &mut out, body);
    }
    parts.push(out.into());
    parts
}

/// `body` is the whole request. The commands of the entries are slices of it.
pub(crate) fn decode_append(
    body: &Bytes,
    mut reader: Reader<'_>,
) -> Result<AppendEntriesRequest<TypeConfig>, RecordError> {
    let vote = reader.vote()?;
    let prev_log_id = reader.option_log_id()?;
    let leader_commit = reader.option_log_id()?;
    let mut entries = Vec::new();
    for _ in 0..count(&mut reader)? {
        let (log_id, kind) = reader.entry_header()?;
        let part = take_part(body, &mut reader)?;
        let payload = match kind {
            EntryKind::Blank => EntryPayload::Blank,
            EntryKind::Command => EntryPayload::Normal(Proposal { command: part, at: None }),
            EntryKind::Membership => EntryPayload::Membership(codec::decode_membership(&part)?),
        };
        entries.push(Entry::new(log_id, payload));
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

/// What a follower did with an append request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    Success,
    /// The follower lacks the entry that precedes the request's entries.
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    pub(crate) fn of(result: &AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(*vote),
        }
    }

    /// Converts the response to openraft's result for the request `rpc`. `None` for a conflict if `rpc` names
    /// no previous entry.
    pub(crate) fn result(self, rpc: &AppendEntriesRequest<TypeConfig>) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id)),
            Self::Conflict => Err(AppendError::Conflict { log_id: rpc.prev_log_id?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A follower's response to an append request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Appended {
    pub(crate) response: AppendResponse,
    /// Whether a client follows a conversation of the group on the follower's node.
    pub(crate) has_listeners: bool,
    /// The index after the last entry of the follower's log. Only sent with a conflict.
    pub(crate) next: Option<u64>,
}

pub(crate) fn encode_append_response(appended: &Appended) -> Bytes {
    let mut out = vec![VERSION];
    match &appended.response {
        AppendResponse::Success => out.push(0),
        AppendResponse::Conflict => out.push(2),
        AppendResponse::HigherVote(vote) => {
            out.push(3);
            codec::put_vote(&mut out, vote);
        }
    }
    out.push(u8::from(appended.has_listeners));
    if let Some(next) = appended.next {
        out.extend_from_slice(&next.to_le_bytes());
    }
    out.into()
}

pub(crate) fn decode_append_response(body: &[u8]) -> Result<Appended, RecordError> {
    let mut reader = Reader::new("append response", body);
    reader.version()?;
    let response = match reader.u8()? {
        0 => AppendResponse::Success,
        2 => AppendResponse::Conflict,
        3 => AppendResponse::HigherVote(reader.vote()?),
        _ => return Err(reader.error("unknown response")),
    };
    let has_listeners = reader.u8()? != 0;
    Ok(Appended { response, has_listeners, next: reader.u64().ok() })
}

/// Asks a replica whether it has voted for a later leader than this one.
pub(crate) fn encode_confirm(to: Address, leader: Vote) -> Bytes {
    let mut out = to.begin();
    codec::put_vote(&mut out, &leader);
    out.into()
}

pub(crate) fn decode_confirm(mut reader: Reader<'_>) -> Result<Vote, RecordError> {
    reader.vote()
}

pub(crate) fn encode_confirm_response(is_confirmed: bool) -> Bytes {
    vec![VERSION, u8::from(is_confirmed)].into()
}

pub(crate) fn decode_confirm_response(body: &[u8]) -> Result<bool, RecordError> {
    let mut reader = Reader::new("confirm response", body);
    reader.version()?;
    Ok(reader.u8()? != 0)
}

/// Encodes a vote for each of several replicas on one node: the request for their confirmations, or for
/// their read indexes.
pub(crate) fn encode_votes(requests: &[(Address, Vote)]) -> Bytes {
    let mut out = vec![VERSION];
    for (to, leader) in requests {
        to.put(&mut out);
        codec::put_vote(&mut out, leader);
    }
    out.into()
}

pub(crate) fn decode_votes(body: &[u8]) -> Result<Vec<(Address, Vote)>, RecordError> {
    let mut reader = Reader::new("confirm request", body);
    reader.version()?;
    let mut requests = Vec::new();
    while !reader.rest().is_empty() {
        requests.push((Address::read(&mut reader)?, reader.vote()?));
    }
    Ok(requests)
}

pub(crate) fn encode_confirm_all_response(are_confirmed: impl Iterator<Item = bool>) -> Bytes {
    [VERSION].into_iter().chain(are_confirmed.map(u8::from)).collect()
}

/// Returns the responses in the order of the requests.
pub(crate) fn decode_confirm_all_response(body: &[u8]) -> Result<Vec<bool>, RecordError> {
    let mut reader = Reader::new("confirm response", body);
    reader.version()?;
    Ok(reader.rest().iter().map(|confirmed| *confirmed != 0).collect())
}

pub(crate) fn encode_read_indexes(indexes: &[u64]) -> Bytes {
    [VERSION].into_iter().chain(indexes.iter().flat_map(|index| index.to_le_bytes())).collect()
}

/// Returns the indexes of the `count` groups of a request, in their order.
pub(crate) fn decode_read_indexes(body: &[u8], count: usize) -> Result<Vec<u64>, RecordError> {
    let mut reader = Reader::new("read indexes", body);
    reader.version()?;
    (0..count).map(|_| reader.u64()).collect()
}

/// Encodes the commits for all replicas of one node.
pub(crate) fn encode_commits(commits: &HashMap<Address, Commit>) -> Bytes {
    let mut out = vec![VERSION];
    for (to, Commit { vote, upto }) in commits {
        to.put(&mut out);
        codec::put_vote(&mut out, vote);
        codec::put_log_id(&mut out, upto);
    }
    out.into()
}

pub(crate) fn decode_commits(body: &[u8]) -> Result<Vec<(Address, Commit)>, RecordError> {
    let mut reader = Reader::new("commits", body);
    reader.version()?;
    let mut commits = Vec::new();
    while !reader.rest().is_empty() {
        let to = Address::read(&mut reader)?;
        commits.push((to, Commit { vote: reader.vote()?, upto: reader.log_id()? }));
    }
    Ok(commits)
}

/// Encodes votes and pre-votes.
pub(crate) fn encode_vote(to: Address, rpc: &VoteRequest<TypeConfig>) -> Bytes {
    let mut out = to.begin();
    codec::put_vote(&mut out, &rpc.vote);
    codec::put_option_log_id(&mut out, rpc.last_log_id.as_ref());
    out.push(u8::from(rpc.leadership_transfer_from.is_some()));
    rpc.leadership_transfer_from.iter().for_each(|leader| codec::put_vote(&mut out, leader));
    out.into()
}

pub(crate) fn decode_vote(mut reader: Reader<'_>) -> Result<VoteRequest<TypeConfig>, RecordError> {
    let mut request = VoteRequest::new(reader.vote()?, reader.option_log_id()?);
    if reader.u8()? != 0 {
        request.leadership_transfer_from = Some(reader.vote()?);
    }
    Ok(request)
}

pub(crate) fn encode_vote_response(response: &VoteResponse<TypeConfig>) -> Bytes {
    let mut out = vec![VERSION];
    codec::put_vote(&mut out, &response.vote);
    out.push(u8::from(response.vote_granted));
    codec::put_option_log_id(&mut out, response.last_log_id.as_ref());
    out.into()
}

pub(crate) fn decode_vote_response(body: &[u8]) -> Result<VoteResponse<TypeConfig>, RecordError> {
    let mut reader = Reader::new("vote response", body);
    reader.version()?;
    let vote = reader.vote()?;
    let granted = reader.u8()? != 0;
    Ok(VoteResponse::new(vote, reader.option_log_id()?, granted))
}

pub(crate) fn encode_transfer(to: Address, rpc: &TransferLeaderRequest<TypeConfig>) -> Bytes {
    let mut out = to.begin();
    codec::put_vote(&mut out, rpc.from_leader());
    out.extend_from_slice(&rpc.to_node_id().to_le_bytes());
    codec::put_option_log_id(&mut out, rpc.last_log_id());
    out.into()
}

pub(crate) fn decode_transfer(
    mut reader: Reader<'_>,
) -> Result<TransferLeaderRequest<TypeConfig>, RecordError> {
    let from = reader.vote()?;
    let to = reader.u64()?;
    Ok(TransferLeaderRequest::new(from, to, reader.option_log_id()?))
}

pub(crate) fn encode_transfer_response(response: &TransferLeaderResponse<TypeConfig>) -> Bytes {
    let mut out = vec![VERSION];
    match response {
        Ok(()) => out.push(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            out.push(1);
            codec::put_vote(&mut out, expected);
            codec::put_vote(&mut out, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            out.push(2);
            codec::put_option_log_id(&mut out, expected.as_ref());
            codec::put_option_log_id(&mut out, actual.as_ref());
        }
    }
    out.into()
}

pub(crate) fn decode_transfer_response(
    body: &[u8],
) -> Result<TransferLeaderResponse<TypeConfig>, RecordError> {
    let mut reader = Reader::new("transfer response", body);
    reader.version()?;
    Ok(match reader.u8()? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged { expected: reader.vote()?, actual: reader.vote()? }),
        2 => Err(TransferLeaderError::LogNotFlushed {
            expected: reader.option_log_id()?,
            actual: reader.option_log_id()?,
        }),
        _ => return Err(reader.error("unknown response")),
    })
}

/// Announces a snapshot and asks which part of it the receiver lacks.
pub(crate) fn encode_begin(to: Address, vote: &Vote, meta: &SnapshotMeta) -> Bytes {
    let mut out = to.begin();
    codec::put_vote(&mut out, vote);
    codec::put_option_log_id(&mut out, meta.last_log_id.as_ref());
    out.extend_from_slice(&codec::encode_stored_membership(&meta.last_membership));
    out.into()
}

pub(crate) fn decode_begin(mut reader: Reader<'_>) -> Result<(Vote, SnapshotMeta), RecordError> {
    let vote = reader.vote()?;
    let last_log_id = reader.option_log_id()?;
    let last_membership = codec::decode_stored_membership(reader.rest())?;
    Ok((vote, SnapshotMeta { last_log_id, last_membership }))
}

/// The receiver's response to the announcement of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// The receiver needs no snapshot. Contains the receiver's vote.
    Nothing(Option<Vote>),
    /// The receiver lacks the conversations that changed after `base`, except for those that an interrupted
    /// transfer has delivered.
    Changes { session: u64, base: Option<u64>, resume: Option<Resume> },
}

impl Wanted {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        match self {
            Self::Nothing(vote) => {
                out.push(0);
                out.push(u8::from(vote.is_some()));
                vote.iter().for_each(|vote| codec::put_vote(&mut out, vote));
            }
            Self::Changes { session, base, resume } => {
                out.push(1);
                out.extend_from_slice(&session.to_le_bytes());
                codec::put_option_u64(&mut out, *base);
                codec::put_option_u64(&mut out, resume.as_ref().map(|resume| resume.since));
                if let Some(upto) = resume.as_ref().and_then(|resume| resume.upto.as_ref()) {
                    out.extend_from_slice(upto.as_str().as_bytes());
                }
            }
        }
        out.into()
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, RecordError> {
        let mut reader = Reader::new("snapshot response", body);
        reader.version()?;
        match reader.u8()? {
            0 => Ok(Self::Nothing(if reader.u8()? == 0 { None } else { Some(reader.vote()?) })),
            1 => {
                let session = reader.u64()?;
                let base = reader.option_u64()?;
                let since = reader.option_u64()?;
                let upto = match reader.rest() {
                    [] => None,
                    id => Some(conversation_id(id).ok_or(reader.error("conversation id"))?),
                };
                Ok(Self::Changes { session, base, resume: since.map(|since| Resume { since, upto }) })
            }
            _ => Err(reader.error("unknown response")),
        }
    }
}

fn conversation_id(bytes: &[u8]) -> Option<ConversationId> {
    ConversationId::parse(std::str::from_utf8(bytes).ok()?).ok()
}

/// Encodes blocks of a snapshot. `number` counts the requests of the session, from 0.
pub(crate) fn encode_blocks(to: Address, session: u64, number: u64, blocks: Vec<Bytes>) -> Vec<Bytes> {
    let mut out = to.begin();
    out.extend_from_slice(&session.to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(&(blocks.len() as u32).to_le_bytes());
    let mut parts = Vec::new();
    blocks.into_iter().for_each(|block| put_part(&mut parts, &mut out, block));
    parts.push(out.into());
    parts
}

pub(crate) fn decode_blocks(
    body: &Bytes,
    mut reader: Reader<'_>,
) -> Result<(u64, u64, Vec<Bytes>), RecordError> {
    let session = reader.u64()?;
    let number = reader.u64()?;
    let mut blocks = Vec::new();
    for _ in 0..count(&mut reader)? {
        blocks.push(take_part(body, &mut reader)?);
    }
    Ok((session, number, blocks))
}

/// Compresses a whole request: the version, its length, and one zstd frame.
pub(crate) fn compress(request: &[Bytes]) -> io::Result<Bytes> {
    let request = request.concat();
    let mut out = vec![VERSION];
    out.extend_from_slice(&(request.len() as u32).to_le_bytes());
    out.append(&mut zstd::bulk::compress(&request, COMPRESSION_LEVEL)?);
    Ok(out.into())
}

pub(crate) fn decompress(body: &[u8]) -> Result<Bytes, RecordError> {
    let mut reader = Reader::new("compressed request", body);
    reader.version()?;
    let len = reader.u32()?.min(DECOMPRESSED_BYTES_MAX);
    let request = zstd::bulk::decompress(reader.rest(), len as usize);
    request.map(Bytes::from).map_err(|_| reader.error("no zstd frame of that length"))
}

/// Everything was sent: asks the receiver to install the snapshot.
pub(crate) fn encode_end(to: Address, session: u64, requests: u64) -> Bytes {
    let mut out = to.begin();
    out.extend_from_slice(&session.to_le_bytes());
    out.extend_from_slice(&requests.to_le_bytes());
    out.into()
}

pub(crate) fn decode_end(mut reader: Reader<'_>) -> Result<(u64, u64), RecordError> {
    Ok((reader.u64()?, reader.u64()?))
}

/// Decodes the response to the end of a snapshot: the receiver's vote.
pub(crate) fn decode_vote_only(body: &[u8]) -> Result<Vote, RecordError> {
    codec::decode_vote(body)
}

/// Adds a part with its length in front. Small parts are copied into `out`, large ones are added by
/// reference.
fn put_part(parts: &mut Vec<Bytes>, out: &mut Vec<u8>, part: Bytes) {
    out.extend_from_slice(&(part.len() as u32).to_le_bytes());
    if part.len() <= INLINE_BYTES {
        out.extend_from_slice(&part);
    } else {
        parts.push(std::mem::take(out).into());
        parts.push(part);
    }
}

fn take_part(whole: &Bytes, reader: &mut Reader<'_>) -> Result<Bytes, RecordError> {
    let length = reader.u32()? as usize;
    let from = whole.len() - reader.rest().len();
    reader.take(length)?;
    Ok(whole.slice(from..from + length))
}

fn count(reader: &mut Reader<'_>) -> Result<u32, RecordError> {
    let n = reader.u32()?;
    // Every item takes at least the four bytes of its length.
    if n > ITEMS_MAX || n as usize > reader.rest().len() / 4 {
        return Err(reader.error("too many items"));
    }
    Ok(n)
}

/// An entry that a leader has committed for a node that heals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Barrier {
    pub(crate) entry: LogId,
    /// The group's replica on the healing node, if that node is a member.
    pub(crate) replica: Option<ReplicaId>,
}

impl Barrier {
    /// The request names no replica, since the node may have forgotten the members. Any leader may respond.
    pub(crate) fn encode_request(group: u16, node: u128) -> Bytes {
        let mut out = Address { group, replica: 0 }.begin();
        out.extend_from_slice(&node.to_le_bytes());
        out.into()
    }

    /// Decodes a request into the group and the healing node's ID.
    pub(crate) fn decode_request(body: &[u8]) -> Result<(u16, u128), RecordError> {
        let (to, mut reader) = Address::split("barrier request", body)?;
        Ok((to.group, u128::from_le_bytes(reader.array()?)))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        codec::put_log_id(&mut out, &self.entry);
        codec::put_option_u64(&mut out, self.replica);
        out.into()
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, RecordError> {
        let mut reader = Reader::new("barrier", body);
        reader.version()?;
        Ok(Self { entry: reader.log_id()?, replica: reader.option_u64()? })
    }
}

#[cfg(test)]
mod tests;
