//! Finds the conversations of a group that need attention without a request: those that have expired (see
//! [`super::overdue`]), and those that forks copy from. The same index keys also map a fork pin to its source
//! and its fork.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use super::GroupStore;
use crate::conversation::{ConversationId, Due};
use crate::store::StoreError;
use crate::store::state::GroupState;

impl GroupStore {
    /// Returns up to `limit` conversations that are due within a range of times, the earliest first, each
    /// with its time. A conversation that is due at several of these times appears once for each. Reads the
    /// index without verifying it first, since verifying would read all of it.
    pub(super) fn due(
        &self,
        times: RangeInclusive<Due>,
        limit: usize,
    ) -> Result<Vec<(Due, ConversationId)>, StoreError> {
        let state = self.lock_readable()?;
        self.due_in(&state, &times, limit)
    }

    fn due_in(
        &self,
        state: &GroupState,
        times: &RangeInclusive<Due>,
        limit: usize,
    ) -> Result<Vec<(Due, ConversationId)>, StoreError> {
        let mut due = state.due.within(times);
        let mut saved = 0;
        for entry in self.index.due_from(times.start().key()) {
            let (key, id) = entry?;
            let key = Due::of_key(key);
            if saved == limit || !times.contains(&key) {
                break;
            }
            if !state.due.has_changed(&id) {
                due.insert((key, id));
                saved += 1;
            }
        }
        Ok(due.into_iter().take(limit).collect())
    }

    /// Whether a conversation of the group may be pinned by forks, or hidden. Costs nothing, so it can be
    /// asked often.
    pub(crate) fn may_be_pinned(&self) -> bool {
        self.may_be_pinned.load(Ordering::Relaxed)
    }

    /// Returns up to `limit` conversations that are pinned by forks, or hidden. Reads the index.
    pub(crate) fn pinned(&self, limit: usize) -> Result<Vec<ConversationId>, StoreError> {
        let state = self.lock_readable()?;
        let pinned = self.due_in(&state, &(Due::Pinned..=Due::Pinned), limit)?;
        // Pins are applied under the same lock, so the flag is never false while a pin exists.
        self.may_be_pinned.store(!pinned.is_empty(), Ordering::Relaxed);
        Ok(pinned.into_iter().map(|(_, id)| id).collect())
    }

    /// Returns the conversation that a fork pin's key identifies: the source or the fork.
    pub(crate) fn by_lookup_key(&self, lookup_key: Due) -> Result<Option<ConversationId>, StoreError> {
        let mut found = self.due(lookup_key..=lookup_key, 1)?;
        if found.is_empty() {
            // If a fork is not found, its source releases the events that the fork may need. So "not found"
            // must never come from an index that lost records.
            self.ensure_verified()?;
            found = self.due(lookup_key..=lookup_key, 1)?;
        }
        Ok(found.pop().map(|(_, id)| id))
    }

    /// Updates the group's hints and wakes the upkeep tasks, after a conversation has become due at these
    /// times.
    pub(super) fn note_due(&self, times: &BTreeSet<Due>) {
        for due in times {
            match *due {
                Due::Pinned => {
                    self.may_be_pinned.store(true, Ordering::Relaxed);
                    self.shared.new_pins.send_replace(());
                }
                Due::Replies { at_ms } => _ = self.next_reply_ms.fetch_min(at_ms, Ordering::Relaxed),
                Due::Expires { at_ms } => {
                    let known = self.next_end_ms.fetch_min(at_ms, Ordering::Relaxed);
                    // `next_end_ms` is 0 until the first scan. That may come long after the start, since only
                    // hosted groups are scanned.
                    if known == 0 || at_ms < known {
                        self.shared.earlier_ends.send_replace(());
                    }
                }
                Due::Source { .. } | Due::Fork { .. } => {}
            }
        }
    }

    /// Resets the group's hints and wakes the upkeep tasks, because any conversation may have become due.
    pub(crate) fn look_for_due(&self) {
        self.may_be_pinned.store(true, Ordering::Relaxed);
        self.next_end_ms.store(0, Ordering::Relaxed);
        self.next_reply_ms.store(0, Ordering::Relaxed);
        self.shared.new_pins.send_replace(());
        self.shared.earlier_ends.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use proptest::prelude::*;

    use super::*;
    use crate::conversation::{Action, ForkPin, ForkRef, NewExpiry, Put};
    use crate::store::testing::{Fixture, id};

    const NAMES: usize = 6;

    impl Fixture {
        fn pins_of(&self, name: usize) -> Vec<ForkPin> {
            let pins = self.store.read_also_hidden(&id(&format!("c{name}")), |c, _| c.pins().to_vec());
            pins.unwrap().unwrap_or_default()
        }

        /// What is due, by looking at every conversation.
        fn scan_due(&self) -> Vec<(Due, ConversationId)> {
            let mut due = BTreeSet::new();
            for id in (0..NAMES).map(|name| id(&format!("c{name}"))) {
                let times = self.store.read_also_hidden(&id, |c, _| c.due()).unwrap();
                due.extend(times.into_iter().flatten().map(|at_ms| (at_ms, id.clone())));
            }
            due.into_iter().collect()
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

        #[test]
        fn what_is_due_equals_a_scan(steps in proptest::collection::vec((0..12_u8, 0..NAMES), 1..80)) {
            let mut fixture = Fixture::new(0);
            (0..NAMES).for_each(|name| fixture.put(name));
            for (step, name) in steps {
                let action = match step {
                    0 => Some(Action::Pin { fork: ForkRef::Id(id("fork")), at_seq: 0 }),
                    1..4 => Some(Action::Pin { fork: ForkRef::In(7), at_seq: 0 }),
                    4..7 => fixture.pins_of(name).pop().map(Action::Unpin),
                    7 | 8 => {
                        let expiry = Some(NewExpiry::At { due_ms: 10 + u64::from(step) });
                        Some(Action::Put(Put { expiry, ..Put::default() }))
                    }
                    9 => Some(Action::Erase),
                    10 => {
                        fixture.store.checkpoint().unwrap();
                        None
                    }
                    _ => {
                        while fixture.store.checkpoint().unwrap() {}
                        fixture.restart();
                        None
                    }
                };
                if let Some(action) = action {
                    fixture.command(&format!("c{name}"), action);
                }
                let scanned = fixture.scan_due();
                let due = |limit| fixture.store.due(Due::Pinned..=Due::Replies { at_ms: u64::MAX }, limit).unwrap();
                prop_assert_eq!(&due(usize::MAX), &scanned);
                prop_assert_eq!(due(2), &scanned[..scanned.len().min(2)]);
                for (lookup_key, id) in scanned.iter().filter(|(due, _)| matches!(due, Due::Source { .. })) {
                    let found = fixture.store.by_lookup_key(*lookup_key).unwrap();
                    prop_assert_eq!(found.as_ref(), Some(id));
                }
                let pinned = scanned.iter().filter(|(due, _)| *due == Due::Pinned);
                let pinned: Vec<ConversationId> = pinned.map(|(_, id)| id.clone()).collect();
                prop_assert!(fixture.store.may_be_pinned() || pinned.is_empty());
                prop_assert_eq!(fixture.store.pinned(NAMES).unwrap(), pinned);
            }
        }
    }

    /// Pins and ends are looked for only when the store tells of them.
    #[test]
    fn new_pins_and_earlier_ends_are_told() {
        let mut fixture = Fixture::new(0);
        let shared = fixture.store.shared.clone();
        let mut pins = shared.new_pins.subscribe();
        let mut ends = shared.earlier_ends.subscribe();
        let mut told = |fixture: &mut Fixture, action| {
            fixture.command("c0", action);
            let news = (pins.has_changed().unwrap(), ends.has_changed().unwrap());
            pins.mark_unchanged();
            ends.mark_unchanged();
            news
        };
        let ends_at = |due_ms| Action::Put(Put { expiry: Some(NewExpiry::At { due_ms }), ..Put::default() });
        assert_eq!(told(&mut fixture, Action::Put(Put::default())), (false, false));
        assert_eq!(told(&mut fixture, ends_at(50)), (false, true), "before the first look");
        assert!(fixture.store.overdue(1, 9, &(0..0)).unwrap().is_empty());
        assert_eq!(fixture.store.next_end_ms(), 50);
        assert_eq!(told(&mut fixture, ends_at(60)), (false, false), "it ends later");
        assert_eq!(told(&mut fixture, ends_at(40)), (false, true));
        let pin = Action::Pin { fork: ForkRef::In(7), at_seq: 0 };
        assert_eq!(told(&mut fixture, pin), (true, false));
        assert!(fixture.store.may_be_pinned());
    }

    /// While a group is not hosted, its ends are left out of what the node waits for.
    #[test]
    fn ends_are_told_again_after_the_replica_was_removed() {
        let mut fixture = Fixture::new(0);
        let ending = || Action::Put(Put { expiry: Some(NewExpiry::At { due_ms: 50 }), ..Put::default() });
        fixture.command("c0", ending());
        assert!(fixture.store.overdue(1, 9, &(0..0)).unwrap().is_empty());
        fixture.store.retire().unwrap();
        fixture.store.begin();
        let ends = fixture.store.shared.earlier_ends.subscribe();
        fixture.command("c0", ending());
        assert!(ends.has_changed().unwrap());
    }

    /// Otherwise the archive deletes what forks still have to read.
    #[test]
    fn a_hidden_conversation_is_never_overlooked() {
        let mut fixture = Fixture::new(0);
        fixture.put(0);
        fixture.command("c0", Action::Pin { fork: ForkRef::In(7), at_seq: 0 });
        fixture.command("c0", Action::Erase);
        let store = &fixture.store;
        let hidden_by = fixture.index;
        thread::scope(|threads| {
            let looking = threads.spawn(|| {
                for _ in 0..5_000 {
                    assert_eq!(store.pinned(9).unwrap(), [id("c0")]);
                }
            });
            while !looking.is_finished() {
                assert_eq!(store.settled_erasures().unwrap(), Some(hidden_by - 1));
            }
        });
    }
}
