//! Sorts the intact frames of a damaged journal into the steps that rebuild each group.
//!
//! A lost entry usually appears as a jump in the indexes of its group's log. The loss of a group's newest
//! entry is revealed only by a later checkpoint or commit position. So after a gap, a group's end is in doubt
//! until one of its entries or a checkpoint follows, or the witness covers the gap.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::journal::{FIRST_SEGMENT, Frame, FrameKind, Position, Remains, segment_file};
use crate::raft::log::codec::{self, Checkpoint, ImportBegin, RecordError};
use crate::raft::recovery::local_snapshot::{self, LOCAL_SNAPSHOT};
use crate::raft::recovery::witness::Witness;
use crate::raft::snapshots::snapshot;
use crate::raft::types::LogId;
use crate::store::Applied;

const AFTER_ALL: Position = Position { segment: u32::MAX, offset: 0 };

/// Where a frame's payload begins, and its length.
pub(super) type Place = (Position, u32);

pub(super) enum Step {
    Entry { index: u64, place: Place },
    Snapshot(Box<Snapshot>),
}

pub(super) struct Snapshot {
    pub(super) kind: SnapshotKind,
    pub(super) applied: Applied,
    pub(super) membership: Bytes,
    /// The snapshot's blocks, with `None` where blocks may be missing. An incomplete snapshot is used only if
    /// it is local.
    pub(super) blocks: Vec<Option<Place>>,
}

#[derive(Clone, Copy)]
pub(super) enum SnapshotKind {
    /// A local snapshot, which refers to no segment before `floor`.
    Local { floor: u32 },
    /// A received snapshot. With `base`, it has only the changes after that log index.
    Received { base: Option<u64> },
}

impl SnapshotKind {
    pub(super) fn base(self) -> Option<u64> {
        match self {
            SnapshotKind::Local { .. } => None,
            SnapshotKind::Received { base } => base,
        }
    }
}

/// A snapshot whose commit has not been read yet.
type Begun = Option<(SnapshotKind, Vec<Option<Place>>)>;

/// How to rebuild one group.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    /// The highest log index that is known to have existed.
    pub(super) last: Option<u64>,
    /// The end of the newest damage that may have destroyed entries after `last`.
    pub(super) doubt_until: Option<Position>,
    /// The node no longer hosts the group, so what is left of it may have been erased since.
    pub(super) is_removed: bool,
    /// The last log index that the index has.
    indexed: Option<u64>,
    /// The last log index that the index or a snapshot among the steps covers.
    covered: Option<u64>,
    local: Begun,
    received: Begun,
}

/// The plans of all groups.
pub(super) struct Plans {
    groups: Vec<Plan>,
    oldest_segment: u32,
    damage: BTreeMap<String, u32>,
}

impl Plans {
    /// `indexed` has the last log index that the index has of each group.
    pub(super) fn new(indexed: impl Iterator<Item = Option<u64>>, oldest_segment: u32) -> Self {
        let groups = indexed.map(|indexed| Plan { indexed, covered: indexed, ..Plan::default() }).collect();
        Plans { groups, oldest_segment, damage: BTreeMap::new() }
    }

    pub(super) fn take(&mut self, remains: Remains) {
        match remains {
            Remains::Intact(frame) => {
                if self.frame(&frame).is_err() {
                    self.take(Remains::Damaged { at: frame.position, kind: frame.kind, group: frame.group });
                }
            }
            Remains::Damaged { at, kind, group } => {
                self.note_damage(at);
                let Some(plan) = self.groups.get_mut(usize::from(group & !LOCAL_SNAPSHOT)) else { return };
                match kind {
                    FrameKind::Import => lose_blocks(plan.begun(group)),
                    FrameKind::ImportBegin => *plan.begun(group) = None,
                    FrameKind::Entry | FrameKind::ImportCommit if group & LOCAL_SNAPSHOT == 0 => {
                        plan.doubt_until = Some(Position { offset: at.offset + 1, ..at });
                    }
                    _ => {}
                }
            }
            Remains::Gap { from, to } => {
                self.note_damage(from);
                for plan in &mut self.groups {
                    plan.doubt_until = Some(to.unwrap_or(AFTER_ALL));
                    lose_blocks(&mut plan.local);
                    lose_blocks(&mut plan.received);
                }
            }
        }
    }

    fn note_damage(&mut self, at: Position) {
        self.damage.entry(segment_file(at.segment)).or_insert(at.offset);
    }

    fn frame(&mut self, frame: &Frame) -> Result<(), RecordError> {
        if frame.kind != FrameKind::Checkpoint {
            let plan = self.groups.get_mut(usize::from(frame.group & !LOCAL_SNAPSHOT));
            return plan.map_or(Ok(()), |plan| plan.frame(frame, self.oldest_segment));
        }
        for said in Checkpoint::decode(&frame.payload)?.groups {
            if let Some(plan) = self.groups.get_mut(usize::from(said.group)) {
                plan.existed(said.last);
                plan.doubt_until = None;
                plan.is_removed = said.replica == 0;
            }
        }
        Ok(())
    }

    /// Returns the plans, and the damaged files with the offsets of their first damage. `end` is where the
    /// last frame ends.
    pub(super) fn finish(
        mut self,
        end: Position,
        witness: Option<Witness>,
    ) -> (Vec<Plan>, BTreeMap<String, u32>) {
        // The journal is synced before the index and the witness are written. If either is ahead, the
        // journal's end is lost.
        let is_index_ahead = self.groups.iter().any(|plan| plan.indexed > plan.last && !plan.is_removed);
        if is_index_ahead || witness.as_ref().is_some_and(|witness| witness.end > end) {
            self.take(Remains::Gap { from: end, to: None });
        }
        if let Some(Witness { is_final, end: synced, covers, logs, .. }) = witness {
            let covers = if is_final && end <= synced { AFTER_ALL } else { covers };
            for said in logs.groups {
                let Some(plan) = self.groups.get_mut(usize::from(said.group)) else { continue };
                plan.existed(said.last);
                plan.doubt_until.take_if(|until| *until <= covers);
            }
        }
        (self.groups, self.damage)
    }
}

fn lose_blocks(begun: &mut Begun) {
    if let Some((_, blocks)) = begun
        && blocks.last() != Some(&None)
    {
        blocks.push(None);
    }
}

impl Plan {
    /// Whether the steps begin with a whole state.
    pub(super) fn replaces_index(&self) -> bool {
        matches!(self.steps.first(), Some(Step::Snapshot(first)) if first.kind.base().is_none())
    }

    fn begun(&mut self, group: u16) -> &mut Begun {
        if group & LOCAL_SNAPSHOT == 0 { &mut self.received } else { &mut self.local }
    }

    fn existed(&mut self, id: Option<LogId>) {
        self.last = self.last.max(id.map(|id| id.index));
    }

    fn truncate_from(&mut self, from: u64) {
        while self.steps.pop_if(|step| matches!(step, Step::Entry { index, .. } if *index >= from)).is_some()
        {
        }
        self.last = self.last.min(from.checked_sub(1));
    }

    fn frame(&mut self, frame: &Frame, oldest_segment: u32) -> Result<(), RecordError> {
        let place = (frame.position, frame.payload.len() as u32);
        let is_local = frame.group & LOCAL_SNAPSHOT != 0;
        match frame.kind {
            FrameKind::Entry => {
                let (id, ..) = codec::decode_entry(&frame.payload)?;
                self.truncate_from(id.index);
                self.existed(Some(id));
                self.doubt_until = None;
                self.is_removed = false;
                if Some(id.index) > self.covered {
                    self.steps.push(Step::Entry { index: id.index, place });
                }
            }
            FrameKind::TruncateAfter => {
                self.truncate_from(codec::decode_log_id(&frame.payload)?.map_or(0, |id| id.index + 1));
            }
            FrameKind::PurgeTo | FrameKind::Committed => self.existed(codec::decode_log_id(&frame.payload)?),
            FrameKind::Replica => {
                let is_removed = codec::decode_replica(&frame.payload)? == 0;
                *self = Plan { is_removed, indexed: self.indexed, covered: self.indexed, ..Plan::default() };
            }
            FrameKind::ImportBegin if is_local => {
                let floor = local_snapshot::decode_begin(&frame.payload)?;
                self.local = Some((SnapshotKind::Local { floor }, Vec::new()));
            }
            FrameKind::ImportBegin => {
                let ImportBegin { base, kept } = ImportBegin::decode(&frame.payload)?;
                let mut blocks = self.received.take().map_or(Vec::new(), |(_, blocks)| blocks);
                blocks.resize(kept as usize, None);
                self.received = Some((SnapshotKind::Received { base }, blocks));
            }
            FrameKind::Import => {
                if is_local {
                    // If no local snapshot has begun, its `ImportBegin` frame was lost.
                    self.local.get_or_insert_with(|| (SnapshotKind::Local { floor: 0 }, vec![None]));
                }
                if let Some((_, blocks)) = self.begun(frame.group) {
                    blocks.push(Some(place));
                }
            }
            FrameKind::ImportCommit => {
                let (applied, membership) = snapshot::decode_commit(&frame.payload)?;
                self.last = self.last.max(Some(applied.index));
                self.is_removed = false;
                if let Some((kind, blocks)) = self.begun(frame.group).take() {
                    // Copied, so that it does not keep its segment in memory.
                    let membership = Bytes::copy_from_slice(&membership);
                    self.offer(Snapshot { kind, applied, membership, blocks }, oldest_segment);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Makes a snapshot a step, unless the steps so far lead to a better state.
    fn offer(&mut self, snapshot: Snapshot, oldest_segment: u32) {
        let upto = snapshot.applied.index;
        let is_whole = !snapshot.blocks.contains(&None);
        let has_index = self.indexed.is_some();
        let is_better = match snapshot.kind {
            SnapshotKind::Received { .. } => is_whole && Some(upto) > self.covered,
            // An index of the same age may be a copy from before the snapshot moved the bodies.
            SnapshotKind::Local { floor } if is_whole => {
                Some(upto) >= self.covered && (!has_index || floor >= oldest_segment)
            }
            // An incomplete local snapshot is better only if the segments that it replaces are gone.
            SnapshotKind::Local { floor } => {
                !has_index && floor <= oldest_segment && oldest_segment > FIRST_SEGMENT
            }
        };
        if !is_better {
            return;
        }
        let base = snapshot.kind.base();
        let is_later = |step: &Step| matches!(step, Step::Entry { index, .. } if *index > upto);
        let (later, mut steps): (Vec<_>, Vec<_>) = self.steps.drain(..).partition(is_later);
        steps.retain(|step| match step {
            Step::Entry { index, .. } => Some(*index) <= base,
            Step::Snapshot(_) => base.is_some(),
        });
        steps.push(Step::Snapshot(Box::new(snapshot)));
        steps.extend(later);
        self.steps = steps;
        self.covered = Some(upto);
    }
}
