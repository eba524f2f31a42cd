//! Which conversations of a group the archive is behind on, and by how much in total.
//!
//! The records are authoritative: a conversation's version and its archive watermark. Tracking only saves
//! scanning all records again and again, so it may be lost. It remembers conversations that changed since the
//! archiver last took them. When more than [`CHANGED_MAX`] changed, the records are scanned again. They are
//! also scanned, in steps, when tracking begins: at each start and at each change of leader.

use std::collections::{BTreeMap, HashSet};

use crate::conversation::ConversationId;

/// Maximum number of changed conversations to remember for one group. For 256 groups this takes about 20 MB.
pub(in crate::store) const CHANGED_MAX: usize = 1_024;

/// How far a scan has come, in ID order. Further progress compares as greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) enum ScanProgress {
    Nothing,
    Upto(ConversationId),
    End,
}

impl ScanProgress {
    pub(in crate::store) fn includes(&self, id: &ConversationId) -> bool {
        match self {
            Self::Nothing => false,
            Self::Upto(last) => id <= last,
            Self::End => true,
        }
    }
}

/// What the archive lacks of a group, while that is tracked.
#[derive(Default)]
pub(in crate::store) struct Unarchived {
    tracking: Option<Box<Tracking>>,
    /// How many times tracking has begun.
    starts: u64,
}

/// What is tracked in addition to the records.
///
/// - `lag` is the sum over all conversations in `counted`. Those beyond it are added when a scan
///   first reaches them.
/// - `scan` goes back to the start after an overflow; `counted` does not.
struct Tracking {
    /// How far the records are scanned.
    scan: ScanProgress,
    /// Conversations whose lag is part of `lag`.
    counted: ScanProgress,
    lag: u64,
    changed: HashSet<ConversationId>,
    has_overflowed: bool,
}

impl Unarchived {
    /// Starts tracking. Starting twice changes nothing.
    pub(in crate::store) fn start(&mut self) {
        if self.tracking.is_none() {
            self.starts += 1;
            self.tracking = Some(Box::new(Tracking {
                scan: ScanProgress::Nothing,
                counted: ScanProgress::Nothing,
                lag: 0,
                changed: HashSet::new(),
                has_overflowed: false,
            }));
        }
    }

    pub(in crate::store) fn stop(&mut self) {
        self.tracking = None;
    }

    /// Identifies the current period of tracking, or `None` while nothing is tracked. Each start gets a new
    /// number.
    pub(in crate::store) fn number(&self) -> Option<u64> {
        self.tracking.is_some().then_some(self.starts)
    }

    /// How many versions the archive lacks in total, of the conversations counted so far.
    pub(in crate::store) fn lag(&self) -> u64 {
        self.tracking.as_ref().map_or(0, |tracking| tracking.lag)
    }

    /// Notes a change to a conversation: the archive lacked `before` versions of it, and lacks `after` since.
    pub(in crate::store) fn lag_changed(&mut self, id: &ConversationId, before: u64, after: u64) {
        if let Some(tracking) = &mut self.tracking {
            tracking.lag_changed(id, before, after);
        }
    }

    /// Forgets an erased conversation, of which the archive lacked `lacked` versions.
    pub(in crate::store) fn erased(&mut self, id: &ConversationId, lacked: u64) {
        if let Some(tracking) = &mut self.tracking {
            tracking.lag_changed(id, lacked, 0);
            tracking.changed.remove(id);
        }
    }

    /// Whether a conversation has changed, or records are left to scan.
    pub(in crate::store) fn may_find(&self) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| {
            !tracking.changed.is_empty() || tracking.has_overflowed || tracking.scan != ScanProgress::End
        })
    }

    /// Takes up to `limit` conversations that changed since they were last taken.
    pub(in crate::store) fn take_changed(&mut self, limit: usize) -> Vec<ConversationId> {
        let Some(tracking) = &mut self.tracking else { return Vec::new() };
        if std::mem::take(&mut tracking.has_overflowed) {
            tracking.scan = ScanProgress::Nothing;
        }
        let taken: Vec<ConversationId> = tracking.changed.iter().take(limit).cloned().collect();
        for id in &taken {
            tracking.changed.remove(id);
        }
        taken
    }

    /// How far the records are scanned. `None` if nothing is tracked.
    pub(in crate::store) fn scan(&self) -> Option<&ScanProgress> {
        self.tracking.as_ref().map(|tracking| &tracking.scan)
    }

    /// Notes that the records were scanned further. `behind` are the conversations found there that the
    /// archive is behind on, and by how many versions.
    pub(in crate::store) fn scanned(&mut self, upto: ScanProgress, behind: &BTreeMap<ConversationId, u64>) {
        if let Some(tracking) = &mut self.tracking {
            tracking.scanned(upto, behind);
        }
    }
}

impl Tracking {
    fn lag_changed(&mut self, id: &ConversationId, before: u64, after: u64) {
        if self.counted.includes(id) {
            self.lag = (self.lag + after).saturating_sub(before);
        }
        if after <= before {
            return;
        }
        if self.changed.len() < CHANGED_MAX {
            self.changed.insert(id.clone());
        } else if !self.changed.contains(id) {
            self.has_overflowed = true;
        }
    }

    fn scanned(&mut self, upto: ScanProgress, behind: &BTreeMap<ConversationId, u64>) {
        // After an overflow, a scan finds conversations again that are counted already.
        let new = behind.iter().filter(|(id, _)| !self.counted.includes(id));
        self.lag += new.map(|(_, lacks)| lacks).sum::<u64>();
        if upto > self.counted {
            self.counted = upto.clone();
        }
        self.scan = upto;
    }
}
