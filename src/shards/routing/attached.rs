//! What routing works with once the node has recovered: its replicas, its links, and where groups are hosted.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::indexes::Indexes;
use super::lanes::ReplyLanes;
use super::limits::CallLimits;
use super::links::Links;
use super::local::{Local, LocalReplica};
use super::placement::{META_GROUP, Placement};
use super::rounds::Rounds;
use crate::metrics::Metrics;
use crate::shards::Unavailable;

/// Everything that routing needs.
pub(in crate::shards) struct Attached {
    pub call_limits: CallLimits,
    pub(super) reply_lanes: ReplyLanes,
    pub local: Arc<dyn Local>,
    pub links: Arc<dyn Links>,
    pub(super) indexes: Indexes,
    pub(super) rounds: Rounds,
    /// Notified when a list may have changed without waking its waiting listings. Each has a receiver.
    pub list_doubts: watch::Sender<()>,
    placement: watch::Receiver<Arc<Placement>>,
    /// For each group not hosted here: the node that last led it, or that last had a version others lacked.
    remembered: Mutex<HashMap<u16, u128>>,
    /// Replicas that may serve reads: they had state when the node started, or have caught up since.
    readable: ReplicaSet,
    /// Replicas that have caught up once: they had applied everything committed at that time.
    caught_up: ReplicaSet,
}

impl Attached {
    pub(in crate::shards) fn new(
        local: Arc<dyn Local>,
        links: Arc<dyn Links>,
        placement: watch::Receiver<Arc<Placement>>,
    ) -> Self {
        let readable = ReplicaSet::new();
        for replica in local.hosted() {
            if replica.store().applied().is_some() {
                readable.set(&*replica);
            }
        }
        Self {
            call_limits: CallLimits::new(),
            reply_lanes: ReplyLanes::new(local.metrics()),
            local,
            indexes: Indexes::new(links.clone()),
            rounds: Rounds::default(),
            list_doubts: watch::Sender::new(()),
            links,
            placement,
            remembered: Mutex::default(),
            readable,
            caught_up: ReplicaSet::new(),
        }
    }

    pub(in crate::shards) fn metrics(&self) -> &Metrics {
        self.local.metrics()
    }

    pub(in crate::shards) fn placement(&self) -> Arc<Placement> {
        self.placement.borrow().clone()
    }

    /// Yields an item whenever groups may have moved, from now on. Ends when the node stops.
    pub(in crate::shards) fn placement_changes(&self) -> impl Stream<Item = ()> + use<> {
        let mut placement = self.placement.clone();
        placement.mark_unchanged();
        stream::unfold(placement, async |mut placement| Some((placement.changed().await.ok()?, placement)))
    }

    /// The node to ask first if this one does not host the group. Never a demoted node.
    pub(super) fn remembered_node(&self, group: u16) -> Option<u128> {
        let node = self.remembered.lock().get(&group).copied();
        node.filter(|node| !self.placement.borrow().is_demoted(*node))
    }

    /// The node that leads a group, as far as this one knows. `None` if the group has no other host.
    pub(in crate::shards) fn likely_leader(&self, group: u16) -> Option<u128> {
        let preferred = match self.placement.borrow().hosts(group) {
            [preferred, _, ..] => *preferred,
            _ => return None,
        };
        match self.local.replica(group) {
            Some(replica) => replica.leader(),
            None => self.remembered_node(group).or(Some(preferred)),
        }
    }

    /// Sets the node to ask first for a group that is not hosted here. `None` forgets the node.
    pub(super) fn remember_node(&self, group: u16, node: Option<u128>) {
        let mut remembered = self.remembered.lock();
        match node {
            Some(node) => remembered.insert(group, node),
            None => remembered.remove(&group),
        };
    }

    pub(in crate::shards) fn leads(&self, replica: &Arc<dyn LocalReplica>) -> bool {
        replica.leader() == Some(self.local.node_id())
    }

    /// The replicas here of the conversation groups that this node leads.
    pub(in crate::shards) fn led_here(&self) -> Vec<Arc<dyn LocalReplica>> {
        let mut led = self.local.hosted();
        led.retain(|replica| replica.group() != META_GROUP && self.leads(replica));
        led
    }

    /// Whether this node reaches too few of a group's nodes for the group to commit anything.
    pub(super) fn lacks_majority(&self, replica: &dyn LocalReplica) -> bool {
        let is_leader = replica.leader() == Some(self.local.node_id());
        let knows_members = is_leader || self.was_filled(replica);
        knows_members && !replica.has_majority()
    }

    /// How many replicas of a group are known to be halted.
    pub(in crate::shards) fn halted_replicas(&self, group: u16) -> usize {
        self.placement().hosts(group).iter().filter(|node| self.local.is_halted_on(**node, group)).count()
    }

    /// Fails if so many replicas of a group are halted that the others are no majority. Retrying is then of
    /// no use. Only called after a failed attempt, so that ordinary requests do not pay for it.
    pub(in crate::shards) fn check_not_halted(&self, group: u16) -> Result<(), Unavailable> {
        let halted = self.halted_replicas(group);
        let is_halted = halted > 0 && halted * 2 >= self.placement().hosts(group).len();
        if is_halted { Err(Unavailable::Halted { group }) } else { Ok(()) }
    }

    /// Why no leader of a group is known, as far as this node can tell.
    pub(in crate::shards) fn why_no_leader(&self, group: u16) -> Unavailable {
        let replica = self.local.replica(group);
        let is_lost = replica.is_some_and(|replica| self.lacks_majority(&*replica));
        if is_lost { Unavailable::NoMajority } else { Unavailable::NoLeader }
    }

    /// Returns this node's replica of a group if it may serve reads. A replica that is still receiving its
    /// state may not, unless no other node can be asked.
    pub(in crate::shards) fn readable(&self, group: u16) -> Option<Arc<dyn LocalReplica>> {
        let replica = self.local.replica(group)?;
        let is_readable =
            self.readable.has(&*replica) || self.leads(&replica) || !self.is_hosted_elsewhere(group);
        (is_readable && !replica.store().is_installing()).then_some(replica)
    }

    /// Whether a replica here may stop getting entries at any moment. A group does not tell a replica that it
    /// has removed it, and the node drops the replica only later. So fresh reads should go elsewhere.
    pub(in crate::shards) fn is_leaving(&self, replica: &dyn LocalReplica) -> bool {
        let here = self.local.node_id();
        let is_moved = self.placement.borrow().is_leaving(replica.group(), here);
        is_moved && replica.leader() != Some(here)
    }

    /// Whether a replica has ever had its group's state. Before that it does not know the group's members.
    pub(super) fn was_filled(&self, replica: &dyn LocalReplica) -> bool {
        self.readable.has(replica)
    }

    pub(in crate::shards) fn is_caught_up(&self, replica: &dyn LocalReplica) -> bool {
        self.caught_up.has(replica)
    }

    /// Marks a replica as caught up: it has applied everything that was committed when it asked.
    pub(super) fn set_caught_up(&self, replica: &dyn LocalReplica) {
        self.readable.set(replica);
        self.caught_up.set(replica);
    }

    fn is_hosted_elsewhere(&self, group: u16) -> bool {
        let here = self.local.node_id();
        self.placement().hosts(group).iter().any(|node| *node != here && self.links.is_up(*node))
    }
}

/// At most one replica of each group, by replica ID. A new replica of the group has another ID, so it starts
/// outside the set.
struct ReplicaSet(Vec<AtomicU64>);

impl ReplicaSet {
    fn new() -> Self {
        Self((0..=META_GROUP).map(|_| AtomicU64::new(0)).collect())
    }

    fn has(&self, replica: &dyn LocalReplica) -> bool {
        self.0[usize::from(replica.group())].load(Ordering::Relaxed) == replica.id()
    }

    fn set(&self, replica: &dyn LocalReplica) {
        self.0[usize::from(replica.group())].store(replica.id(), Ordering::Relaxed);
    }
}
