//! What replicas send each other: entries, commits, votes and snapshots.

pub(super) mod commits;
mod log_ends;
pub(super) mod losses;
pub(super) mod network;
pub(super) mod rpc;
pub(super) mod send_snapshot;
mod snapshot_pace;
