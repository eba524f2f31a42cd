//! What the archiver asks of a group: which conversations the archive is behind on, and which have an archive
//! watermark. [`crate::store::state::unarchived`] says how that is tracked.

use std::collections::BTreeMap;

use super::GroupStore;
use crate::conversation::{ArchiveProgress, Conversation, ConversationId};
use crate::store::StoreError;
use crate::store::index::group_index::GroupIndex;
use crate::store::state::GroupState;
use crate::store::state::unarchived::ScanProgress;

/// A conversation, and how many of its versions the archive lacks.
pub(crate) type Behind = (ConversationId, u64);

/// A conversation and its archive watermark.
pub(crate) type ArchivedUpto = (ConversationId, u64);

impl GroupStore {
    /// Starts or stops tracking. Starting twice changes nothing.
    pub(crate) fn track_unarchived(&self, track: bool) {
        let mut state = self.state.lock();
        if track {
            state.unarchived.start();
        } else {
            state.unarchived.stop();
        }
    }

    /// Identifies the current period of tracking, or `None` while nothing is tracked. Each start gets a new
    /// number.
    pub(crate) fn tracking_unarchived(&self) -> Option<u64> {
        self.state.lock().unarchived.number()
    }

    /// How many versions the archive lacks in total, of the conversations counted so far.
    pub(crate) fn unarchived_versions(&self) -> u64 {
        self.state.lock().unarchived.lag()
    }

    /// Whether [`Self::take_unarchived`] or [`Self::scan_unarchived`] could find a conversation. Reads no
    /// file.
    pub(crate) fn may_find_unarchived(&self) -> bool {
        self.state.lock().unarchived.may_find()
    }

    /// Takes up to `limit` conversations that changed since they were last taken.
    pub(crate) fn take_unarchived(&self, limit: usize) -> Vec<Behind> {
        let mut state = self.state.lock();
        let changed = state.unarchived.take_changed(limit);
        let mut behind = Vec::with_capacity(changed.len());
        for id in changed {
            // If the record was evicted, report 1. The exact lag is read later.
            let lacks = state.records.get(&id).map_or(1, Conversation::unarchived);
            if lacks > 0 {
                behind.push((id, lacks));
            }
        }
        behind
    }

    /// Scans about `limit` more records for conversations that the archive is behind on. `None` when all are
    /// scanned, or if nothing is tracked.
    pub(crate) fn scan_unarchived(&self, limit: usize) -> Result<Option<Vec<Behind>>, StoreError> {
        self.ensure_verified()?;
        let mut state = self.state.lock();
        let after = match state.unarchived.scan() {
            None | Some(ScanProgress::End) => return Ok(None),
            Some(ScanProgress::Nothing) => None,
            Some(ScanProgress::Upto(last)) => Some(last.clone()),
        };
        let lacks = |progress: &ArchiveProgress| Some(progress.unarchived()).filter(|lacks| *lacks > 0);
        let (found, upto) = look(&self.index, &state, after.as_ref(), limit, lacks)?;
        state.unarchived.scanned(upto, &found);
        Ok(Some(found.into_iter().collect()))
    }

    /// Looks for archive watermarks in about `limit` records, from the first id after `after`. Also returns
    /// the last id it looked at, or `None` after the last record.
    pub(crate) fn look_for_archived(
        &self,
        after: Option<&ConversationId>,
        limit: usize,
    ) -> Result<(Vec<ArchivedUpto>, Option<ConversationId>), StoreError> {
        self.ensure_verified()?;
        let state = self.state.lock();
        let watermark = ArchiveProgress::archived_version;
        let (found, upto) = look(&self.index, &state, after, limit, watermark)?;
        let last = if let ScanProgress::Upto(last) = upto { Some(last) } else { None };
        Ok((found.into_iter().collect(), last))
    }
}

/// Calls `select` with the progress of each conversation after `after`, and returns what it selects and how
/// far the scan came. Reads up to `limit` records of the index. A record in memory is newer than the one in
/// the index, which may not even have it.
fn look(
    index: &GroupIndex,
    state: &GroupState,
    after: Option<&ConversationId>,
    limit: usize,
    select: fn(&ArchiveProgress) -> Option<u64>,
) -> Result<(BTreeMap<ConversationId, u64>, ScanProgress), StoreError> {
    let mut found = BTreeMap::new();
    let mut upto = ScanProgress::End;
    let mut looked = 0;
    for head in index.heads_after(after) {
        let head = head?;
        if looked == limit {
            break;
        }
        looked += 1;
        if !state.records.contains(&head.id)
            && !state.unsaved.is_erased(&head.id)
            && let Some(what) = select(&head.progress()?)
        {
            found.insert(head.id.clone(), what);
        }
        upto = ScanProgress::Upto(head.id);
    }
    if looked < limit {
        upto = ScanProgress::End;
    }
    let here = |id: &ConversationId| upto.includes(id) && after.is_none_or(|after| id > after);
    for (id, conversation) in state.records.iter().filter(|(id, _)| here(id)) {
        if let Some(what) = select(&conversation.archive_progress()) {
            found.insert(id.clone(), what);
        }
    }
    Ok((found, upto))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::{Action, Put, Watermark, Watermarks};
    use crate::store::state::unarchived::CHANGED_MAX;
    use crate::store::testing::{Fixture, id};

    impl Fixture {
        /// Changes a conversation, which raises its version.
        fn change(&mut self, name: &str) {
            let metadata = Some(format!(r#"{{"n":{}}}"#, self.index).into());
            let action = Action::Put(Put { metadata, ..Put::default() });
            self.command(name, action);
        }

        fn watermark(&mut self, name: &str, archived_version: u64) {
            self.apply(Watermarks::new(vec![Watermark { id: id(name), archived_version }]).encode());
        }

        fn checkpoint(&self) {
            self.store.checkpoint().unwrap();
        }

        fn scan_all(&self, limit: usize) -> Vec<(String, u64)> {
            let mut all = Vec::new();
            while let Some(page) = self.store.scan_unarchived(limit).unwrap() {
                assert!(page.len() <= limit + self.store.state.lock().records.iter().count());
                all.extend(page.into_iter().map(|(id, lacks)| (id.as_str().to_owned(), lacks)));
            }
            all
        }

        fn changed(&self) -> BTreeMap<String, u64> {
            let changed = self.store.take_unarchived(usize::MAX);
            changed.into_iter().map(|(id, lacks)| (id.as_str().to_owned(), lacks)).collect()
        }
    }

    #[test]
    fn unarchived_changes_are_found_in_the_index_and_in_memory() {
        let mut fixture = Fixture::new(0);
        for name in ["a", "b", "c", "d"] {
            fixture.change(name);
            fixture.change(name);
        }
        fixture.watermark("b", 1);
        fixture.checkpoint();
        fixture.change("d");
        fixture.change("e");
        fixture.watermark("c", 0);
        assert_eq!(fixture.scan_all(1), [], "nothing is tracked yet");
        for limit in [1, 2, 100] {
            fixture.store.track_unarchived(false);
            fixture.store.track_unarchived(true);
            let expected = [("a", 2), ("c", 1), ("d", 3), ("e", 1)].map(|(id, n)| (id.to_owned(), n));
            assert_eq!(fixture.scan_all(limit), expected, "{limit} at a time");
            assert_eq!(fixture.store.unarchived_versions(), 7);
        }
    }

    #[test]
    fn nothing_is_to_find_once_all_is_scanned_and_taken() {
        let mut fixture = Fixture::new(0);
        fixture.store.track_unarchived(true);
        assert!(fixture.store.may_find_unarchived(), "the records are not scanned");
        fixture.scan_all(100);
        assert!(!fixture.store.may_find_unarchived());
        for changes in [1, CHANGED_MAX + 1] {
            (0..changes).for_each(|n| fixture.change(&format!("c{n}")));
            assert!(fixture.store.may_find_unarchived());
            fixture.changed();
            assert_eq!(
                fixture.store.may_find_unarchived(),
                changes > CHANGED_MAX,
                "an overflow needs a scan"
            );
            fixture.scan_all(100);
            assert!(!fixture.store.may_find_unarchived());
        }
    }

    #[test]
    fn tracking_that_starts_again_gets_a_new_number() {
        let fixture = Fixture::new(0);
        let number = || fixture.store.tracking_unarchived();
        assert_eq!(number(), None);
        fixture.store.track_unarchived(true);
        let first = number().unwrap();
        fixture.store.track_unarchived(true);
        assert_eq!(number(), Some(first));
        fixture.store.track_unarchived(false);
        assert_eq!(number(), None);
        fixture.store.track_unarchived(true);
        assert_ne!(number(), Some(first));
    }

    /// The archiver takes a group as checked if it knows the number of its tracking.
    #[test]
    fn a_replica_that_comes_back_is_tracked_under_a_new_number() {
        let fixture = Fixture::new(0);
        fixture.store.track_unarchived(true);
        let first = fixture.store.tracking_unarchived().unwrap();
        fixture.store.retire().unwrap();
        assert_eq!(fixture.store.tracking_unarchived(), None);
        fixture.store.begin();
        fixture.store.track_unarchived(true);
        assert_ne!(fixture.store.tracking_unarchived(), Some(first));
    }

    #[test]
    fn archive_watermarks_are_found_in_the_index_and_in_memory() {
        let mut fixture = Fixture::new(0);
        for name in ["a", "b", "c"] {
            fixture.change(name);
            fixture.change(name);
        }
        fixture.watermark("a", 0);
        fixture.watermark("b", 0);
        fixture.checkpoint();
        fixture.change("d");
        fixture.watermark("b", 1);
        fixture.watermark("d", 0);
        for limit in [1, 2, 100] {
            let mut watermarks = Vec::new();
            let mut after = None;
            loop {
                let (found, last) = fixture.store.look_for_archived(after.as_ref(), limit).unwrap();
                watermarks.extend(found);
                after = last;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(watermarks, [("a", 0), ("b", 1), ("d", 0)].map(|(name, upto)| (id(name), upto)));
        }
    }

    #[test]
    fn the_lag_counts_what_changes_during_the_scan() {
        let mut fixture = Fixture::new(0);
        for name in ["a", "c", "e"] {
            fixture.change(name);
        }
        fixture.checkpoint();
        fixture.store.track_unarchived(true);
        assert_eq!(fixture.store.scan_unarchived(1).unwrap().unwrap().len(), 1);
        fixture.change("a");
        fixture.change("b");
        fixture.change("e");
        assert_eq!(fixture.store.unarchived_versions(), 2, "what lies beyond is counted when it is reached");
        fixture.scan_all(1);
        assert_eq!(fixture.store.unarchived_versions(), 6);
        fixture.watermark("e", 1);
        fixture.watermark("a", 0);
        assert_eq!(fixture.store.unarchived_versions(), 3);
        let expected: BTreeMap<_, _> = [("a".to_owned(), 1), ("b".to_owned(), 1)].into();
        assert_eq!(fixture.changed(), expected, "an advanced watermark leaves nothing to archive");
    }

    #[test]
    fn the_lag_is_whole_after_an_overflow_during_the_first_scan() {
        let mut fixture = Fixture::new(0);
        let names: Vec<String> = (0..=CHANGED_MAX).map(|n| format!("c{n:05}")).collect();
        names.iter().for_each(|name| fixture.change(name));
        fixture.checkpoint();
        fixture.store.track_unarchived(true);
        assert_eq!(fixture.store.scan_unarchived(100).unwrap().unwrap().len(), 100);
        names.iter().for_each(|name| fixture.change(name));
        assert_eq!(fixture.changed().len(), CHANGED_MAX, "one was too many");
        // Steps of another length, so that the scan does not stop where the first one did.
        assert_eq!(fixture.scan_all(64).len(), names.len());
        assert_eq!(fixture.store.unarchived_versions(), 2 * names.len() as u64);
    }

    #[test]
    fn too_many_changes_to_remember_are_found_by_another_scan() {
        let mut fixture = Fixture::new(0);
        fixture.store.track_unarchived(true);
        fixture.scan_all(100);
        let names: Vec<String> = (0..CHANGED_MAX + 50).map(|n| format!("c{n:05}")).collect();
        for name in &names {
            fixture.change(name);
        }
        assert_eq!(fixture.store.unarchived_versions(), names.len() as u64);
        assert_eq!(fixture.changed().len(), CHANGED_MAX);
        let found: Vec<String> = fixture.scan_all(100).into_iter().map(|(id, _)| id).collect();
        assert_eq!(found, names);
        assert_eq!(fixture.store.unarchived_versions(), names.len() as u64, "nothing is counted twice");
    }
}
