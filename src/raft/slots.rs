//! One slot for each group of the cluster: the group's files on this node, and its running replica, if any.

use std::sync::Arc;

use parking_lot::RwLock;

use super::group::Group;
use super::log::log_store::{Healing, LogStore};
use crate::store::GroupStore;

/// The slots of a node, by group number.
pub(crate) struct Slots(Vec<Slot>);

/// What this node has of one group.
pub(crate) struct Slot {
    pub(crate) store: Arc<GroupStore>,
    pub(crate) log: LogStore,
    running: RwLock<Option<Arc<Group>>>,
    /// Held while a replica is started or removed, or while a local snapshot of the group is written.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Slots {
    pub(crate) fn new(files: impl Iterator<Item = (Arc<GroupStore>, LogStore)>) -> Self {
        let slot = |(store, log)| Slot { store, log, running: RwLock::default(), turn: Default::default() };
        Self(files.map(slot).collect())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Slot> {
        self.0.iter()
    }

    pub(crate) fn get(&self, group: u16) -> Option<&Slot> {
        self.0.get(usize::from(group))
    }

    /// Tells the journal how far each log is committed.
    pub(super) fn note_commits(&self) {
        self.0.iter().for_each(|slot| slot.log.note_commit());
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = Arc<Group>> {
        self.0.iter().filter_map(Slot::group)
    }

    /// The slots that have not healed yet from a damaged journal.
    pub(crate) fn healing(&self) -> impl Iterator<Item = &Slot> {
        self.0.iter().filter(|slot| slot.log.healing() != Healing::Whole)
    }

    /// The groups in which this node takes no part until it has healed further.
    pub(crate) fn silent(&self) -> impl Iterator<Item = u16> {
        self.0.iter().filter(|slot| slot.log.is_silent()).map(|slot| slot.store.group())
    }

    /// The groups whose replica here failed to apply a committed entry.
    pub(crate) fn halted(&self) -> impl Iterator<Item = u16> {
        self.0.iter().filter(|slot| slot.store.is_halted()).map(|slot| slot.store.group())
    }
}

impl Slot {
    /// The replica, if one is running. A halted one is not.
    pub(crate) fn group(&self) -> Option<Arc<Group>> {
        self.running.read().clone().filter(|_| !self.store.is_halted())
    }

    /// Whether a replica is running and can be read without asking another replica.
    pub(super) fn is_current(&self) -> bool {
        !self.store.is_halted() && self.running.read().as_ref().is_some_and(|group| group.is_current())
    }

    pub(super) fn set(&self, group: Arc<Group>) {
        *self.running.write() = Some(group);
    }

    /// Removes and returns the replica, even if it is halted.
    pub(super) fn take(&self) -> Option<Arc<Group>> {
        self.running.write().take()
    }
}
