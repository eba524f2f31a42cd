//! Sends a snapshot: asks what the receiver lacks, and streams that within the node's limit.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::SnapshotResponse;
use tracing::{info, warn};

use super::network::{Client, undecodable};
use super::rpc::{self, Address, Wanted, method};
use crate::raft::snapshots::snapshot::{Export, GroupSnapshot, Snapshot};
use crate::raft::types::{TypeConfig, Vote};
use crate::store::{Receiver, StoreError};

/// Longest wait until the receiver has written a request's blocks.
const BLOCKS_LIMIT: Duration = Duration::from_secs(30);
/// Longest wait until a snapshot is installed. If it takes longer, the next attempt finds it installed.
const INSTALL_LIMIT: Duration = Duration::from_secs(120);

type Failed = RPCError<TypeConfig>;

/// Brings the replica that `client` calls to the state of the snapshot. When this returns, the snapshot is
/// installed there.
pub(in crate::raft) async fn snapshot(
    client: &Client,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, Failed> {
    let GroupSnapshot::Local(store) = snapshot.snapshot else {
        return Err(Unreachable::from_string("only what is here can be sent").into());
    };
    let begin = rpc::encode_begin(client.to, &vote, &snapshot.meta);
    let response = client.call_for_snapshot(method::SNAPSHOT_BEGIN, vec![begin], BLOCKS_LIMIT).await?;
    let (session, base, resume) = match Wanted::decode(&response).map_err(undecodable)? {
        Wanted::Nothing(theirs) => return Ok(SnapshotResponse::new(theirs.unwrap_or(vote))),
        Wanted::Changes { session, base, resume } => (session, base, resume),
    };
    let resumed = resume.is_some();
    let is_compressed = store.shared.compresses_snapshots.load(Ordering::Relaxed);
    let mut export = Export::start(store, Receiver { node: client.node, base, resume });
    let mut requests = 0;
    let mut bytes = 0;
    let mut sent_bytes = 0;
    // One request is in flight at a time.
    while let Some(blocks) = export.next().await.map_err(|error| unreadable(client.to.group, error))? {
        let size = blocks.iter().map(Bytes::len).sum();
        client.pace().take(size).await;
        let body = rpc::encode_blocks(client.to, session, requests, blocks);
        let (method, body) = if is_compressed {
            (method::SNAPSHOT_COMPRESSED, vec![compressed(body).await?])
        } else {
            (method::SNAPSHOT_BLOCKS, body)
        };
        sent_bytes += body.iter().map(Bytes::len).sum::<usize>();
        client.call_for_snapshot(method, body, BLOCKS_LIMIT).await?;
        requests += 1;
        bytes += size;
    }
    let end = rpc::encode_end(client.to, session, requests);
    let response = client.call_for_snapshot(method::SNAPSHOT_END, vec![end], INSTALL_LIMIT).await?;
    let Address { group, replica } = client.to;
    info!(event = "snapshot_sent", group, replica, base, resumed, requests, bytes, sent_bytes);
    let theirs = rpc::decode_vote_only(&response).map_err(undecodable)?;
    Ok(SnapshotResponse::new(theirs))
}

async fn compressed(request: Vec<Bytes>) -> Result<Bytes, Failed> {
    let compressed = tokio::task::spawn_blocking(move || rpc::compress(&request)).await;
    Ok(compressed.map_err(Unreachable::from_string)?.map_err(Unreachable::from_string)?)
}

/// Logs that this node cannot read the group's state, and returns an error that openraft retries with
/// backoff. After damage that no other replica could repair, the node hands the group to another leader.
fn unreadable(group: u16, error: StoreError) -> Failed {
    warn!(event = "snapshot_unreadable", group, %error);
    Unreachable::from_string(error).into()
}
