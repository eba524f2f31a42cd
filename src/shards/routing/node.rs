//! Lets routing use a Raft node and its groups.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::links::INDEX_CALL_MAX;
use super::local::{Local, LocalReplica};
use crate::conversation::Outcome;
use crate::metrics::Metrics;
use crate::peer::{Beats, CallError};
use crate::raft::{Group, Node, ReadFailure, WriteFailure};
use crate::store::{GroupStore, Lists};

impl Local for Node {
    fn node_id(&self) -> u128 {
        Node::node_id(self)
    }

    fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    fn lists(&self) -> &Lists {
        &self.shared.lists
    }

    fn beats(&self) -> Beats {
        Node::beats(self)
    }

    fn new_pins(&self) -> watch::Receiver<()> {
        self.shared.new_pins.subscribe()
    }

    fn earlier_ends(&self) -> watch::Receiver<()> {
        self.shared.earlier_ends.subscribe()
    }

    fn has_space(&self) -> bool {
        Node::has_space(self)
    }

    fn can_spare_reserve(&self) -> bool {
        Node::can_spare_reserve(self)
    }

    fn others_take_appends(&self) -> bool {
        Node::others_take_appends(self)
    }

    fn show_ready(&self, ready: bool) {
        Node::show_ready(self, ready);
    }

    fn missing_to_reclaim(&self) -> u64 {
        Node::missing_to_reclaim(self)
    }

    fn disk_hangs(&self) -> bool {
        Node::disk_hangs(self)
    }

    fn knows_time_for(&self, group: u16) -> bool {
        Node::knows_time_for(self, group)
    }

    fn is_time_agreed(&self) -> bool {
        Node::is_time_agreed(self)
    }

    fn replica(&self, group: u16) -> Option<Arc<dyn LocalReplica>> {
        Some(self.group(group)?)
    }

    fn hosted(&self) -> Vec<Arc<dyn LocalReplica>> {
        Node::hosted(self).into_iter().map(|group| group as Arc<dyn LocalReplica>).collect()
    }

    fn halted(&self) -> Vec<u16> {
        Node::halted(self)
    }

    fn is_halted_on(&self, node: u128, group: u16) -> bool {
        Node::is_halted_on(self, node, group)
    }

    fn is_alone_in(&self, groups: &[u16]) -> bool {
        Node::is_alone_in(self, groups)
    }

    fn read_indexes<'a>(&'a self, groups: &'a [u16]) -> BoxFuture<'a, Vec<Option<u64>>> {
        Box::pin(Node::read_indexes(self, groups))
    }

    fn read_indexes_from<'a>(
        &'a self,
        leader: u128,
        groups: &'a [u16],
    ) -> BoxFuture<'a, Result<Option<Vec<u64>>, CallError>> {
        Box::pin(Node::read_indexes_from(self, leader, groups, INDEX_CALL_MAX))
    }
}

impl LocalReplica for Group {
    fn group(&self) -> u16 {
        self.number()
    }

    fn id(&self) -> u64 {
        self.replica()
    }

    fn leader(&self) -> Option<u128> {
        Group::leader(self)
    }

    fn has_majority(&self) -> bool {
        self.has_quorum_in_reach()
    }

    fn leader_changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(Group::leader_changed(self))
    }

    fn write(&self, command: Bytes) -> BoxFuture<'_, Result<Outcome, WriteFailure>> {
        Box::pin(Group::write(self, command))
    }

    fn is_current(&self) -> bool {
        Group::is_current(self)
    }

    fn has_lost_entries(&self) -> bool {
        Group::has_lost_entries(self)
    }

    fn read_index(&self) -> BoxFuture<'_, Result<u64, ReadFailure>> {
        Box::pin(Group::read_index(self))
    }

    fn hasten(&self) {
        Group::hasten(self);
    }

    fn wait_applied(&self, index: u64) -> BoxFuture<'_, Result<(), ReadFailure>> {
        Box::pin(Group::wait_applied(self, index))
    }

    fn store(&self) -> &Arc<GroupStore> {
        &self.store
    }
}
