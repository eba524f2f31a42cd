//! Applies the steps of one group, including the steps after a lost entry.
//!
//! It is unknown which conversation a lost entry belonged to. Stopping there would lose the later writes of
//! all other conversations, so the replay continues, and all of the group's conversations are in doubt. In
//! the conversation that lacks a write, a later erasure may be rejected, and a later redaction may hit the
//! wrong event. So a conversation is left out unless its erasures and redactions had the same effect as
//! originally.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::plan::{Place, Plan, Snapshot, SnapshotKind, Step};
use crate::conversation::{
    Action, Command, ConversationId, ErasureRecord, FrameLocation, GroupCommand, Outcome, Rejection,
};
use crate::journal::{Journal, Position};
use crate::raft::log::codec::{self, ENTRY_HEADER_BYTES, EntryKind};
use crate::raft::types;
use crate::store::{Extent, GroupStore, StoreError, completes};

/// A group's changes are written to its index after this many bytes of entries, which bounds their memory.
const CHECKPOINT_BYTES: u64 = 1 << 20;

const MAY_BE_ERASED: &str = "it may have been erased, but the erasure depends on a lost log entry";
const MAY_BE_REDACTED: &str = "a message was redacted, and a lost log entry leaves open which";
const NOT_CREATED: &str = "a write names it, but its creation is lost";
const CUT: &str = "its record is damaged";

/// What a group may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    None,
    /// Damage at the journal's end may have taken its newest entries.
    Possible,
    /// Entries or a part of its state are lost.
    Certain,
}

/// What is left of a group.
pub struct SalvagedGroup {
    pub store: Arc<GroupStore>,
    pub loss: Loss,
    /// Whether other nodes have replicas, which may be newer.
    pub is_replicated: bool,
    /// The conversations that must not be saved or are gone, each with the reason.
    pub left_out: BTreeMap<ConversationId, &'static str>,
    /// Erasures that the store may lack, from an index that could not be used.
    pub erasures: Vec<ErasureRecord>,
}

/// Rebuilds one group. `None` if the directory has no replica of the group. `indexed` are the group's states
/// in all indexes.
pub(super) fn run(
    store: Arc<GroupStore>,
    plan: Plan,
    indexed: &[Arc<GroupStore>],
    journal: &Journal,
) -> Result<Option<SalvagedGroup>, StoreError> {
    let (left_out, named) = Default::default();
    let mut replay = Replay { store: &store, journal, lost_from: None, left_out, named };
    let mut unsaved_bytes = 0;
    for step in plan.steps {
        match step {
            Step::Snapshot(snapshot) => replay.install(*snapshot)?,
            Step::Entry { place, .. } => {
                replay.entry(place)?;
                unsaved_bytes += u64::from(place.1);
            }
        }
        if unsaved_bytes >= CHECKPOINT_BYTES {
            store.checkpoint()?;
            unsaved_bytes = 0;
        }
    }
    let next = replay.next();
    if plan.is_removed || next == 0 {
        return Ok(None);
    }
    replay.expect(plan.last.map_or(0, |last| last + 1));
    let Replay { lost_from, mut left_out, named, .. } = replay;
    for id in named {
        if version_of(&store, &id)?.is_none() && !store.was_erased_beyond(&id, 0)? {
            left_out.entry(id).or_insert(NOT_CREATED);
        }
    }
    let from = lost_from.unwrap_or(next);
    let others = indexed.iter().filter(|other| !Arc::ptr_eq(other, &store));
    let erasures = others.flat_map(|other| other.erasures_from(from, usize::MAX).unwrap_or_default());
    let erasures = erasures.map(|(_, record)| record).collect();
    let loss = match (lost_from, plan.doubt_until) {
        (Some(_), _) => Loss::Certain,
        (None, Some(_)) => Loss::Possible,
        (None, None) => Loss::None,
    };
    let is_replicated = codec::membership_of(&store.applied_state().1)?.membership().nodes().count() > 1;
    Ok(Some(SalvagedGroup { store, loss, is_replicated, left_out, erasures }))
}

fn version_of(store: &GroupStore, id: &ConversationId) -> Result<Option<u64>, StoreError> {
    store.read(id, |conversation, _| conversation.version())
}

struct Replay<'a> {
    store: &'a GroupStore,
    journal: &'a Journal,
    /// The first log index whose effect may be missing.
    lost_from: Option<u64>,
    left_out: BTreeMap<ConversationId, &'static str>,
    /// The conversations that a write referred to after a loss, but that did not exist.
    named: BTreeSet<ConversationId>,
}

impl Replay<'_> {
    fn next(&self) -> u64 {
        self.store.applied().map_or(0, |at| at.index + 1)
    }

    /// Notes a loss unless all entries before this index are applied.
    fn expect(&mut self, index: u64) {
        let next = self.next();
        if index > next {
            self.lost_from.get_or_insert(next);
        }
    }

    fn read(&self, (at, len): Place) -> Result<Bytes, StoreError> {
        Ok(self.journal.read_payload(at, len)?)
    }

    fn install(&mut self, snapshot: Snapshot) -> Result<(), StoreError> {
        let Snapshot { kind, applied, membership, blocks } = snapshot;
        if kind.base().is_some_and(|base| base >= self.next()) {
            // Skip a snapshot whose base is missing. The jump to the entries after it records the loss.
            return Ok(());
        }
        let places = self.whole_conversations(blocks)?;
        let mut blocks =
            places.into_iter().map(|place| Ok((FrameLocation::from(place.0), self.read(place)?)));
        match kind {
            SnapshotKind::Local { .. } => self.store.install_local_snapshot(applied, membership, &mut blocks),
            SnapshotKind::Received { base } => {
                self.store.install(Extent::after(base), applied, membership, &mut blocks)
            }
        }
    }

    /// Returns the blocks, except for those of conversations that may have lost a block.
    fn whole_conversations(&mut self, blocks: Vec<Option<Place>>) -> Result<Vec<Place>, StoreError> {
        if !blocks.contains(&None) {
            return Ok(blocks.into_iter().flatten().collect());
        }
        self.lost_from = Some(0);
        let mut kept = Vec::new();
        let mut current = Vec::new();
        for block in blocks {
            current.push(block);
            let Some(id) = block.map(|place| self.read(place)).transpose()?.as_ref().and_then(completes)
            else {
                continue;
            };
            match current.drain(..).collect::<Option<Vec<_>>>() {
                Some(whole) => kept.extend(whole),
                None => _ = self.left_out.insert(id, CUT),
            }
        }
        kept.extend(current.into_iter().collect::<Option<Vec<_>>>().unwrap_or_default());
        Ok(kept)
    }

    fn entry(&mut self, place: Place) -> Result<(), StoreError> {
        let (log_id, kind, body) = codec::decode_entry(&self.read(place)?).map_err(std::io::Error::other)?;
        self.expect(log_id.index);
        let at = types::applied(&log_id);
        if kind != EntryKind::Command {
            let membership = (kind == EntryKind::Membership).then(|| codec::decode_membership(&body));
            let membership = membership.transpose().map_err(std::io::Error::other)?;
            let stored = membership.map(|membership| types::StoredMembership::new(Some(log_id), membership));
            self.store.note(at, stored.map(|stored| codec::encode_stored_membership(&stored).into()));
            return Ok(());
        }
        let store = self.store;
        let frame = Position { offset: place.0.offset + ENTRY_HEADER_BYTES as u32, ..place.0 };
        let apply = || store.apply_or_halt(at, body.clone(), frame.into());
        let decoded =
            self.lost_from.and_then(|_| GroupCommand::decode(body.clone(), FrameLocation::default()).ok());
        match decoded {
            Some(GroupCommand::Command(command, _)) => {
                let version = version_of(store, &command.id)?;
                if let Some(outcome) = apply()? {
                    self.judge(command, version, &outcome)?;
                }
            }
            Some(GroupCommand::Overdue(overdue)) => {
                apply()?;
                overdue.as_slice().iter().try_for_each(|overdue| self.expect_erased(&overdue.id))?;
            }
            _ => drop(apply()?),
        }
        Ok(())
    }

    /// Judges a command that was applied after a loss. The conversation had this `version` before.
    fn judge(&mut self, command: Command, version: Option<u64>, outcome: &Outcome) -> Result<(), StoreError> {
        match (&command.action, outcome) {
            (Action::Erase | Action::Expire, _) => self.expect_erased(&command.id)?,
            // The redaction hit the right event if the versions match. After a lost write, the conversation
            // would have a lower version than `at_version`.
            (Action::Redact { at_version, .. }, Outcome::Redacted { .. }) if *at_version == version => {}
            // The checksum of the replaced body shows that it hit the right event.
            (Action::RedactQuote(_), Outcome::Redacted { .. }) => {}
            (Action::Redact { .. } | Action::RedactQuote(_), _) if version.is_some() => {
                self.left_out.insert(command.id, MAY_BE_REDACTED);
            }
            (_, Outcome::Rejected(Rejection::NotFound)) => _ = self.named.insert(command.id),
            _ => {}
        }
        Ok(())
    }

    fn expect_erased(&mut self, id: &ConversationId) -> Result<(), StoreError> {
        self.named.remove(id);
        match version_of(self.store, id)? {
            Some(_) => self.left_out.insert(id.clone(), MAY_BE_ERASED),
            None => self.left_out.remove(id),
        };
        Ok(())
    }
}
