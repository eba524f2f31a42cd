//! Raft for the conversation groups of this node: adapters between openraft and the node's journal and store.
//! Only this module imports openraft.
//!
//! There is no domain logic here: commands are bytes, and the store makes the replies.
//!
//! The modules from top to bottom. Each may use only those below it:
//!
//! - `node` starts and stops the groups of this node. `service` serves other nodes. `reclaim` frees disk
//!   space, and repairs damaged files. `salvage` reads a directory that cannot start.
//! - `leaders` decides when to elect. `recovery` restores the groups from the journal and writes checkpoints.
//! - `group` is one running replica, in one of the node's `slots`. `liveness` knows which other nodes are
//!   alive.
//! - `replication` sends entries, commits, votes and snapshots to other replicas.
//! - `state_machine` applies committed entries. `snapshots` is the whole state of a group: sent by
//!   `replication/send_snapshot.rs`, received by `service/receive_snapshot.rs`, written to the journal by
//!   `snapshots/import.rs`.
//! - `log` is the log of a group. `pace` limits how fast snapshots are sent and disk space is freed. `types`
//!   and `runtime` are what openraft is configured with.

mod group;
mod leaders;
mod liveness;
mod log;
mod node;
mod pace;
mod reclaim;
mod recovery;
mod replication;
mod runtime;
mod salvage;
mod service;
mod slots;
mod snapshots;
mod state_machine;
#[cfg(test)]
pub(crate) mod testing;
mod types;

pub use self::group::{Group, Members, MembershipError, ReadFailure, WriteFailure};
pub use self::node::{DiskStatus, HostError, Node, NodeSettings, NodeStartError};
pub(crate) use self::pace::Pace;
pub use self::reclaim::ReclaimSettings;
pub(crate) use self::recovery::request_rebuild;
pub use self::recovery::{RecoveryError, RecoverySettings};
pub use self::replication::network::{NoPeers, RaftTransport};
pub use self::salvage::{Loss, Salvage, SalvageError, SalvagedGroup, salvage};
pub use self::service::RaftService;
