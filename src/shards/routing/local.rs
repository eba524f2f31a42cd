//! What routing needs from the groups hosted here. Traits, so that tests need no Raft.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::conversation::Outcome;
use crate::metrics::Metrics;
use crate::peer::{Beats, CallError};
use crate::raft::{ReadFailure, WriteFailure};
use crate::store::{GroupStore, Lists};

/// The replicas on this node.
pub(in crate::shards) trait Local: Send + Sync + 'static {
    fn node_id(&self) -> u128;
    fn metrics(&self) -> &Metrics;
    /// The lists of conversations, which all replicas here share.
    fn lists(&self) -> &Lists;
    /// The times of this node's regular work.
    fn beats(&self) -> Beats;
    /// Notified when a conversation here may have been pinned by a fork.
    fn new_pins(&self) -> watch::Receiver<()>;
    /// Notified when a conversation here may end before all that were known to end.
    fn earlier_ends(&self) -> watch::Receiver<()>;
    /// Whether there is disk space for appends.
    fn has_space(&self) -> bool;
    /// Whether erasures may use the disk's reserve.
    fn can_spare_reserve(&self) -> bool;
    /// Whether another node is in reach that takes the appends of clients.
    fn others_take_appends(&self) -> bool;
    /// Tells other nodes whether this one is ready, or would be if its disk had space.
    fn show_ready(&self, ready: bool);
    /// How many more bytes must be free on the disk before the journal can shrink. 0 if disk space is not the
    /// obstacle.
    fn missing_to_reclaim(&self) -> u64;
    /// Whether a write to the disk has been stuck for so long that other nodes should lead.
    fn disk_hangs(&self) -> bool;
    /// Whether this node has compared its clock with another one, or needs no other node to write to the
    /// group.
    fn knows_time_for(&self, group: u16) -> bool;
    /// Whether the clocks of a majority of the members agree. Only then may anything end because of its date.
    fn is_time_agreed(&self) -> bool;
    /// This node's replica of a group, if it has one and it is running.
    fn replica(&self, group: u16) -> Option<Arc<dyn LocalReplica>>;
    fn hosted(&self) -> Vec<Arc<dyn LocalReplica>>;
    /// The groups whose replica here failed to apply a committed entry. These replicas do not run.
    fn halted(&self) -> Vec<u16>;
    /// Whether the replica of a group on this node or another one is known to be halted.
    fn is_halted_on(&self, node: u128, group: u16) -> bool;
    /// Whether this node has the newest state of all these groups and needs to ask no other one for that.
    fn is_alone_in(&self, groups: &[u16]) -> bool;
    /// On the leader of these groups: returns the [`LocalReplica::read_index`] of each, confirmed for all
    /// groups together. `None` for a group that has to be confirmed separately.
    fn read_indexes<'a>(&'a self, groups: &'a [u16]) -> BoxFuture<'a, Vec<Option<u64>>>;
    /// On a follower of these groups: their read indexes, if its votes and the leader's confirm them all.
    fn read_indexes_from<'a>(
        &'a self,
        leader: u128,
        groups: &'a [u16],
    ) -> BoxFuture<'a, Result<Option<Vec<u64>>, CallError>>;
}

/// One group's replica on this node.
pub(in crate::shards) trait LocalReplica: Send + Sync + 'static {
    fn group(&self) -> u16;
    /// Never reused within a group: a replica that comes back empty gets another id.
    fn id(&self) -> u64;
    /// The node that leads the group, if this one knows and can reach it. May be this node.
    fn leader(&self) -> Option<u128>;
    /// Whether enough replicas are in reach for a leader here to commit entries.
    fn has_majority(&self) -> bool;
    /// Waits until [`LocalReplica::leader`] may have changed.
    fn leader_changed(&self) -> BoxFuture<'_, ()>;
    fn write(&self, command: Bytes) -> BoxFuture<'_, Result<Outcome, WriteFailure>>;
    /// Whether this replica is known to have applied every acknowledged write, without asking another node.
    fn is_current(&self) -> bool;
    /// Whether this replica knows that it may lack entries that it had acknowledged.
    fn has_lost_entries(&self) -> bool;
    /// On the leader: returns a log index. State applied up to it includes every write acknowledged before
    /// the call.
    fn read_index(&self) -> BoxFuture<'_, Result<u64, ReadFailure>>;
    /// On the leader: sends new entries to the other replicas without delay, since one of them is being read.
    fn hasten(&self);
    fn wait_applied(&self, index: u64) -> BoxFuture<'_, Result<(), ReadFailure>>;
    fn store(&self) -> &Arc<GroupStore>;
}
