//! Gaps: stretches of the lists where everything was removed.
//!
//! A removed entry stays in the runs until they are merged. After the newest 10,000 conversations were
//! erased, each first page would step over all of them. So a read remembers where it stepped over several,
//! and later ones leap over these.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Bound::{Excluded, Unbounded};

use super::entry::ListEntry;

/// Removed entries in a row that make a gap. To leap over a gap, a read must find its position in every run
/// again, and reads a block of each. So a gap has at least about as many entries as a block.
pub(super) const STEPS_MIN: usize = if cfg!(test) { 1 } else { 64 };

/// A stretch without listed entries, from `after` (exclusive) to `upto` (inclusive).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Gap {
    pub(super) after: ListEntry,
    pub(super) upto: ListEntry,
}

/// The known gaps. They do not overlap.
#[derive(Default)]
pub(super) struct Gaps {
    /// Where each gap ends, by where it begins.
    ends: BTreeMap<ListEntry, ListEntry>,
}

impl Gaps {
    /// The first gap that ends after this entry.
    pub(super) fn next(&self, entry: &ListEntry) -> Option<Gap> {
        let around = self.ends.range::<ListEntry, _>(..=entry).next_back().filter(|(_, upto)| *upto > entry);
        let later = || self.ends.range::<ListEntry, _>((Excluded(entry), Unbounded)).next();
        let (after, upto) = around.or_else(later)?;
        Some(Gap { after: after.clone(), upto: upto.clone() })
    }

    /// Adds a gap, unless a part of it is known. Neighbours become one.
    pub(super) fn add(&mut self, Gap { mut after, mut upto }: Gap) {
        if self.next(&after).is_some_and(|known| known.after < upto) {
            return;
        }
        if let Some(end) = self.ends.remove(&upto) {
            upto = end;
        }
        let before = self.ends.range::<ListEntry, _>(..&after).next_back();
        if let Some((begin, _)) = before.filter(|(_, end)| **end == after) {
            after = begin.clone();
        }
        self.ends.insert(after, upto);
    }

    /// Call it when an entry is added to the lists. If the entry falls into a gap, only the part of the gap
    /// after it is kept: new entries come first in their list, so the part before it is short.
    pub(super) fn fill(&mut self, entry: &ListEntry) {
        let before = self.ends.range::<ListEntry, _>(..entry).next_back();
        let Some((after, _)) = before.filter(|(_, upto)| *upto >= entry) else { return };
        let after = after.clone();
        if let Some(upto) = self.ends.remove(&after).filter(|upto| upto > entry) {
            self.ends.insert(entry.clone(), upto);
        }
    }
}

/// Finds the gaps among the entries that a read meets.
pub(super) struct Steps {
    gaps: Vec<Gap>,
    /// The last entry that is listed, or where the read began.
    after: ListEntry,
    /// The last removed entry since `after`, and the number of removed entries since then.
    upto: ListEntry,
    removed: usize,
}

impl Steps {
    pub(super) fn after(from: ListEntry) -> Self {
        Self { gaps: Vec::new(), after: from, upto: ListEntry::default(), removed: 0 }
    }

    pub(super) fn removed(&mut self, entry: ListEntry) {
        self.upto = entry;
        self.removed += 1;
    }

    pub(super) fn listed(&mut self, entry: ListEntry) {
        let gap = Gap { after: mem::replace(&mut self.after, entry), upto: mem::take(&mut self.upto) };
        if mem::take(&mut self.removed) >= STEPS_MIN {
            self.gaps.push(gap);
        }
    }

    pub(super) fn finish(mut self) -> Vec<Gap> {
        self.listed(ListEntry::default());
        self.gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::Action;
    use crate::store::lists::entry::Label;
    use crate::store::testing::{Fixture, id};

    fn entry(text: &str) -> ListEntry {
        text.as_bytes().into()
    }

    fn gap(after: &str, upto: &str) -> Gap {
        Gap { after: entry(after), upto: entry(upto) }
    }

    fn gaps(of: &[(&str, &str)]) -> Gaps {
        let mut gaps = Gaps::default();
        of.iter().for_each(|(after, upto)| gaps.add(gap(after, upto)));
        gaps
    }

    #[test]
    fn what_was_erased_is_stepped_over_once() {
        let mut fixture = Fixture::new(0);
        for name in 0..30 {
            fixture.now_ms = 100 + name as u64;
            fixture.put(name);
        }
        fixture.store.checkpoint_synced().unwrap();
        (10..30).for_each(|name| drop(fixture.command(&format!("c{name}"), Action::Erase)));
        let lists = fixture.store.lists();
        let beginning = Label::ALL.beginning();
        let erased = Gap { after: beginning.clone(), upto: Label::ALL.entry(110, &id("c10")) };
        for state in ["in memory", "saved"] {
            let newest = lists.positions(Label::ALL, None, 1).unwrap();
            assert_eq!(newest[0].id(), &id("c9"), "{state}");
            assert_eq!(lists.state.lock().gaps.next(&beginning).as_ref(), Some(&erased), "{state}");
            fixture.store.checkpoint_synced().unwrap();
        }
    }

    #[test]
    fn neighbours_become_one() {
        let gaps = gaps(&[("b", "c"), ("e", "f"), ("c", "e")]);
        assert_eq!(gaps.ends.len(), 1);
        for inside in ["a", "b", "d", "e"] {
            assert_eq!(gaps.next(&entry(inside)), Some(gap("b", "f")), "{inside}");
        }
        assert_eq!(gaps.next(&entry("f")), None);
    }

    #[test]
    fn what_overlaps_is_not_added() {
        let gaps = gaps(&[("b", "d"), ("a", "c"), ("c", "e"), ("a", "e"), ("c", "c2")]);
        assert_eq!(gaps.ends, BTreeMap::from([(entry("b"), entry("d"))]));
    }

    #[test]
    fn no_gap_hides_what_is_added() {
        let mut gaps = gaps(&[("b", "e")]);
        gaps.fill(&entry("b"));
        gaps.fill(&entry("f"));
        assert_eq!(gaps.next(&entry("a")), Some(gap("b", "e")));
        gaps.fill(&entry("c"));
        assert_eq!(gaps.next(&entry("a")), Some(gap("c", "e")));
        gaps.fill(&entry("e"));
        assert_eq!(gaps.next(&entry("a")), None);
    }
}
