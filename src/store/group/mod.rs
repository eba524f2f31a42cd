//! One group's conversations on this node.
//!
//! Apply and reads work on memory (see [`super::state`]). What is missing there is loaded from the index.
//! Records that changed since the last checkpoint stay in memory until [`GroupStore::checkpoint`] has written
//! them. Others are a cache. Message bodies are not kept here: records hold their locations in the journal.
//!
//! # Locks
//!
//! A group has two, and only the files in this folder take them:
//! - `index_lock` is held while the group's part of the index is written, or while it must not change.
//! - `state` is held while memory is read or changed. The lists, which all groups share, are told of a change
//!   before it is released.
//!
//! Code that needs both takes `index_lock` first. A checkpoint releases `state` while it writes, so that
//! entries are applied meanwhile.

mod apply;
mod bodies;
mod checkpoint;
mod contents;
mod digest;
mod due;
mod erase;
mod exports;
mod halt;
mod lists;
mod overdue;
mod read;
mod relocate;
mod replace;
mod replies;
mod salvage;
mod trimmable;
mod unarchived;
mod unlocked_read;
mod watch;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

pub(super) use self::contents::{Contents, Overview};
pub(crate) use self::digest::{ConversationDigest, ErasureDigests};
pub(crate) use self::erase::{KnownErasure, OpenErasures};
use self::exports::Exports;
pub(super) use self::salvage::distinct;
pub(crate) use self::salvage::{Found, OwnCopy, Replicas};
pub use self::trimmable::Trimmable;
pub(crate) use self::unlocked_read::UnlockedRead;
use super::index::group_index::GroupIndex;
use super::state::GroupState;
use super::state::erasures::ErasureLog;
use super::state::unsaved::Unsaved;
use super::state::view::GroupView;
use super::{Applied, Records, SharedStore, StoreError};
use crate::conversation::ConversationId;

/// One group's conversations on this node.
pub struct GroupStore {
    index: GroupIndex,
    pub(crate) shared: Arc<SharedStore>,
    state: Mutex<GroupState>,
    index_lock: Mutex<()>,
    /// False if certainly no one follows a conversation. See [`Self::has_listeners`].
    may_have_listeners: AtomicBool,
    /// Whether messages were read here since the last checkpoint, or are about to be. Only then are new ones
    /// cached.
    is_read: AtomicBool,
    /// See [`Self::set_proposed_here`].
    is_proposed_here: AtomicBool,
    /// False if certainly no conversation here is pinned by forks, or hidden.
    may_be_pinned: AtomicBool,
    /// No conversation ends before this time.
    next_end_ms: AtomicU64,
    /// No reply needs attention before this time.
    next_reply_ms: AtomicU64,
    /// False if no erasure is remembered, so that nothing needs to be looked up.
    may_have_erased: AtomicBool,
    /// See [`halt`].
    is_halted: AtomicBool,
    pub(super) exports: Exports,
    /// The other replicas, which are asked for bodies that are damaged here.
    replicas: Mutex<Option<Weak<dyn Replicas>>>,
}

impl GroupStore {
    /// Opens the group with what the index has of it.
    pub(crate) fn open(group: u16, shared: Arc<SharedStore>) -> Result<Self, StoreError> {
        let index = GroupIndex::new(group, shared.index.clone());
        let meta = index.meta()?;
        shared.lists.group_saved(group, meta.as_ref().and_then(|meta| meta.applied));
        let store = Self {
            index,
            shared,
            state: Mutex::new(GroupState::new(meta)),
            index_lock: Mutex::new(()),
            may_have_listeners: AtomicBool::new(false),
            is_read: AtomicBool::new(true),
            is_proposed_here: AtomicBool::new(false),
            may_be_pinned: AtomicBool::new(true),
            next_end_ms: AtomicU64::new(0),
            next_reply_ms: AtomicU64::new(0),
            may_have_erased: AtomicBool::new(false),
            is_halted: AtomicBool::new(false),
            exports: Exports::default(),
            replicas: Mutex::default(),
        };
        store.state.lock().erasures = store.load_erasures()?;
        Ok(store)
    }

    pub fn group(&self) -> u16 {
        self.index.group()
    }

    /// The last applied position.
    pub(crate) fn applied(&self) -> Option<Applied> {
        self.state.lock().progress.applied()
    }

    /// The last applied position, and the encoded membership at it.
    pub(crate) fn applied_state(&self) -> (Option<Applied>, Bytes) {
        let state = self.state.lock();
        (state.progress.applied(), state.progress.membership().clone())
    }

    /// The applied position in the index.
    pub(crate) fn persisted(&self) -> Option<Applied> {
        self.state.lock().progress.saved().applied
    }

    /// The applied position in the index, and the membership at it.
    pub(crate) fn persisted_state(&self) -> (Option<Applied>, Bytes) {
        let state = self.state.lock();
        let saved = state.progress.saved();
        (saved.applied, saved.membership.clone())
    }

    /// Whether a snapshot is replacing the whole state, so that nothing can be read.
    pub(crate) fn is_installing(&self) -> bool {
        self.state.lock().condition.is_installing()
    }

    /// All physical records of the group in the index, in key order.
    pub(super) fn physical_records(&self) -> Records<'_> {
        self.index.physical_records()
    }

    /// Verifies the group's part of the index, unless that was done since the start. Reads all of it.
    pub(crate) fn ensure_verified(&self) -> Result<(), StoreError> {
        let is_verified = || self.state.lock().progress.is_verified();
        if is_verified() {
            return Ok(());
        }
        let _index = self.index_lock.lock();
        // Another thread may have verified the index while this one waited for the lock.
        if is_verified() { Ok(()) } else { self.verify_locked() }
    }

    /// Verifies that the group's part of the index is complete: every checksum, the number of records and
    /// their digest. Does so even if it was done before.
    ///
    /// A checksum in each record cannot show that a record is missing or stale. The engine may lose records
    /// without an error when the machine loses power or the process is killed.
    pub(super) fn verify(&self) -> Result<(), StoreError> {
        let _index = self.index_lock.lock();
        self.verify_locked()
    }

    /// Like [`Self::verify`], for callers that hold `index_lock`.
    fn verify_locked(&self) -> Result<(), StoreError> {
        let expected = self.state.lock().progress.saved().tally;
        let found = self.index.count()?;
        if found != expected {
            return Err(StoreError::Disagrees {
                group: self.group(),
                expected: expected.records,
                found: found.records,
            });
        }
        self.state.lock().progress.set_verified();
        Ok(())
    }

    /// Locks the state. If one of `ids` is found neither in memory nor in the index, and the index is not
    /// verified yet, verifies it first. So "not found" never comes from an index that lost records.
    fn lock_verified_for<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a ConversationId>,
    ) -> Result<MutexGuard<'_, GroupState>, StoreError> {
        let state = self.lock_readable()?;
        let mut known = state.progress.is_verified();
        if !known {
            known = true;
            for id in ids {
                known &= state.records.contains(id) || self.index.has_conversation(id)?;
            }
        }
        if known {
            return Ok(state);
        }
        drop(state);
        self.ensure_verified()?;
        self.lock_readable()
    }

    /// Locks the state, or fails if it is broken, being replaced or retired.
    fn lock_readable(&self) -> Result<MutexGuard<'_, GroupState>, StoreError> {
        let state = self.state.lock();
        state.condition.check(self.group())?;
        Ok(state)
    }

    /// Loads a conversation into memory, if it exists and is not there.
    fn load(&self, state: &mut GroupState, id: &ConversationId) -> Result<(), StoreError> {
        if state.unsaved.is_erased(id) {
            // The index still has the erased record. If the ID has begun a new generation, its record is in
            // memory.
            return Ok(());
        }
        Ok(state.records.load(id, &self.index, &self.shared.record_memory)?)
    }

    /// The group's full runs, idempotency keys and ids of events, and what was erased. `unsaved` and
    /// `erasures` are those in its state.
    fn view<'a>(&'a self, unsaved: &'a Unsaved, erasures: &'a ErasureLog) -> GroupView<'a> {
        GroupView::new(unsaved, erasures, &self.shared.runs, &self.index)
    }
}

#[cfg(test)]
mod tests;
