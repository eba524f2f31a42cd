//! Remembers which lists have changed recently, for other nodes on which listings wait.
//!
//! The log records only while another node reads it, so without waiting listings an append checks one flag.
//! Labels identify users. They stay in memory, and must never be logged or stored.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use uuid::Uuid;

use super::Label;

/// The most changes that are remembered, which take 512 KiB. A reader that is further behind gets a gap.
const CHANGES_MAX: usize = 32_768;
/// Recording stops after this many calls of [`ChangeLog::stop_if_unread`] without a read between them.
const UNREAD_CHECKS_MAX: u8 = 5;

#[derive(Default)]
pub(crate) struct ChangeLog {
    recording: Mutex<Option<Recording>>,
    /// Whether `recording` is set, so that appends take no lock while no node reads.
    is_recording: AtomicBool,
}

struct Recording {
    /// The number of the oldest change. Each recording begins at a random number, so that a position from an
    /// earlier recording, or from before a restart, is recognised as a gap.
    first: u64,
    /// Each changed list, with the group of the conversation that changed it.
    changes: VecDeque<(u16, Label)>,
    unread_checks: u8,
}

/// The lists that have changed since a position in the log.
pub(crate) struct ChangedLists {
    /// `None` if there is a gap, so that any list may have changed.
    pub labels: Option<BTreeSet<Label>>,
    /// The position for the next read.
    pub next: u64,
}

impl ChangeLog {
    pub(super) fn record(&self, group: u16, labels: impl Iterator<Item = Label>) {
        if !self.is_recording.load(Ordering::SeqCst) {
            return;
        }
        let Some(recording) = &mut *self.recording.lock() else { return };
        for label in labels {
            if recording.changes.len() == CHANGES_MAX {
                recording.changes.pop_front();
                recording.first += 1;
            }
            recording.changes.push_back((group, label));
        }
    }

    /// Returns the lists that conversations of these groups have changed since a position. Without a
    /// position, reports a gap. Starts to record, if necessary.
    pub(crate) fn since(&self, position: Option<u64>, groups: &BTreeSet<u16>) -> ChangedLists {
        let mut recording = self.recording.lock();
        let Recording { first, changes, unread_checks } = recording.get_or_insert_with(|| Recording {
            // The highest bit stays clear, so that counting cannot overflow.
            first: Uuid::new_v4().as_u64_pair().0 >> 1,
            changes: VecDeque::new(),
            unread_checks: 0,
        });
        self.is_recording.store(true, Ordering::SeqCst);
        *unread_checks = 0;
        let next = *first + changes.len() as u64;
        let labels = position.filter(|position| (*first..=next).contains(position)).map(|position| {
            let unread = changes.range((position - *first) as usize..);
            unread.filter(|(group, _)| groups.contains(group)).map(|(_, label)| *label).collect()
        });
        ChangedLists { labels, next }
    }

    /// Stops recording once the log is no longer read. Call it regularly.
    pub(crate) fn stop_if_unread(&self) {
        let mut recording = self.recording.lock();
        recording.take_if(|recording| {
            recording.unread_checks += 1;
            recording.unread_checks >= UNREAD_CHECKS_MAX
        });
        self.is_recording.store(recording.is_some(), Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{once, repeat_n};

    use super::*;

    #[test]
    fn a_reader_gets_the_changes_of_its_groups_or_a_gap() {
        let log = ChangeLog::default();
        let groups = BTreeSet::from([1]);
        let [ours, theirs] = ["1", "2"].map(|user| Label::of_value("user", user));
        log.record(1, once(ours));
        assert!(log.recording.lock().is_none(), "nothing is recorded without a reader");

        let start = log.since(None, &groups);
        assert_eq!(start.labels, None);
        log.record(1, repeat_n(ours, 2));
        log.record(2, once(theirs));
        let read = log.since(Some(start.next), &groups);
        assert_eq!(read.labels, Some(BTreeSet::from([ours])));
        assert_eq!(log.since(Some(read.next), &groups).labels, Some(BTreeSet::new()));

        log.record(2, repeat_n(theirs, CHANGES_MAX + 1));
        let overflowed = log.since(Some(read.next), &groups);
        assert_eq!(overflowed.labels, None);

        (0..UNREAD_CHECKS_MAX).for_each(|_| log.stop_if_unread());
        log.record(1, once(ours));
        assert_eq!(log.since(Some(overflowed.next), &groups).labels, None, "a change was not recorded");
    }
}
