//! Finding the conversations of a group that need attention without a request: those whose time is over (see
//! [`super::overdue`]), and those that forks copy from. The same list finds the conversations of a loan.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use super::GroupStore;
use crate::conversation::{AT_ONCE, ConversationId, REPLIES_DUE, TIMES_END};
use crate::store::StoreError;
use crate::store::state::GroupState;

impl GroupStore {
    /// Returns up to `limit` conversations that are due within a range of times, the earliest first, each
    /// with its time. One that is due at several of these times is there for each. Reads the index, which
    /// need not be verified yet: that would read all of it.
    pub(super) fn due(
        &self,
        times: RangeInclusive<u64>,
        limit: usize,
    ) -> Result<Vec<(u64, ConversationId)>, StoreError> {
        let state = self.lock_readable()?;
        self.due_in(&state, &times, limit)
    }

    fn due_in(
        &self,
        state: &GroupState,
        times: &RangeInclusive<u64>,
        limit: usize,
    ) -> Result<Vec<(u64, ConversationId)>, StoreError> {
        let mut due = state.due.within(times);
        let mut saved = 0;
        for entry in self.index.due_from(*times.start()) {
            let (at_ms, id) = entry?;
            if saved == limit || !times.contains(&at_ms) {
                break;
            }
            if !state.due.has_changed(&id) {
                due.insert((at_ms, id));
                saved += 1;
            }
        }
        Ok(due.into_iter().take(limit).collect())
    }

    /// Whether a conversation of the group may be lent to forks, or hidden. Costs nothing, so it can be
    /// asked often.
    pub(crate) fn may_lend(&self) -> bool {
        self.may_lend.load(Ordering::Relaxed)
    }

    /// Returns up to `limit` conversations that are lent to forks, or hidden. Reads the index.
    pub(crate) fn lent(&self, limit: usize) -> Result<Vec<ConversationId>, StoreError> {
        let state = self.lock_readable()?;
        let lent = self.due_in(&state, &(AT_ONCE..=AT_ONCE), limit)?;
        // Loans are applied under the same lock. So this is never false while there is one.
        self.may_lend.store(!lent.is_empty(), Ordering::Relaxed);
        Ok(lent.into_iter().map(|(_, id)| id).collect())
    }

    /// The conversation that a loan knows by a place, see [`place_of_source`] and [`place_of_fork`].
    ///
    /// [`place_of_source`]: crate::conversation::place_of_source
    /// [`place_of_fork`]: crate::conversation::place_of_fork
    pub(crate) fn at_place(&self, place: u64) -> Result<Option<ConversationId>, StoreError> {
        let mut found = self.due(place..=place, 1)?;
        if found.is_empty() {
            // A source whose fork is not found gives up what that may need. So "not found" must never be the
            // answer of an index that lost records.
            self.ensure_verified()?;
            found = self.due(place..=place, 1)?;
        }
        Ok(found.pop().map(|(_, id)| id))
    }

    /// A conversation has changed, and is due at these times.
    pub(super) fn note_due(&self, times: &BTreeSet<u64>) {
        if times.contains(&AT_ONCE) {
            self.may_lend.store(true, Ordering::Relaxed);
            self.shared.new_loans.send_replace(());
        }
        if let Some(place) = times.range(REPLIES_DUE..).next() {
            self.next_reply_ms.fetch_min(place - REPLIES_DUE, Ordering::Relaxed);
        }
        if let Some(end_ms) = times.range(AT_ONCE + 1..TIMES_END).next() {
            let known = self.next_end_ms.fetch_min(*end_ms, Ordering::Relaxed);
            // It is 0 until the first look. That may come long after the start, since only hosted groups are
            // looked at.
            if known == 0 || *end_ms < known {
                self.shared.earlier_ends.send_replace(());
            }
        }
    }

    /// Any number of conversations have changed.
    pub(super) fn look_for_due(&self) {
        self.may_lend.store(true, Ordering::Relaxed);
        self.next_end_ms.store(0, Ordering::Relaxed);
        self.next_reply_ms.store(0, Ordering::Relaxed);
        self.shared.new_loans.send_replace(());
        self.shared.earlier_ends.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use proptest::prelude::*;

    use super::*;
    use crate::conversation::{Action, Borrower, Loan, NewExpiry, Put};
    use crate::store::testing::{Fixture, id};

    const NAMES: usize = 6;

    impl Fixture {
        fn loans_of(&self, name: usize) -> Vec<Loan> {
            let loans = self.store.read_also_hidden(&id(&format!("c{name}")), |c, _| c.loans().to_vec());
            loans.unwrap().unwrap_or_default()
        }

        /// What is due, by looking at every conversation.
        fn scan_due(&self) -> Vec<(u64, ConversationId)> {
            let mut due = BTreeSet::new();
            for id in (0..NAMES).map(|name| id(&format!("c{name}"))) {
                let times = self.store.read_also_hidden(&id, |c, _| c.due_times()).unwrap();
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
                    0 => Some(Action::Lend { fork: Borrower::Id(id("fork")), at_seq: 0 }),
                    1..4 => Some(Action::Lend { fork: Borrower::In(7), at_seq: 0 }),
                    4..7 => fixture.loans_of(name).pop().map(Action::Repay),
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
                let due = |limit| fixture.store.due(0..=u64::MAX, limit).unwrap();
                prop_assert_eq!(&due(usize::MAX), &scanned);
                prop_assert_eq!(due(2), &scanned[..scanned.len().min(2)]);
                for (place, id) in scanned.iter().filter(|(at_ms, _)| *at_ms >= TIMES_END) {
                    let found = fixture.store.at_place(*place).unwrap();
                    prop_assert_eq!(found.as_ref(), Some(id));
                }
                let lent = scanned.iter().filter(|(at_ms, _)| *at_ms == AT_ONCE);
                let lent: Vec<ConversationId> = lent.map(|(_, id)| id.clone()).collect();
                prop_assert!(fixture.store.may_lend() || lent.is_empty());
                prop_assert_eq!(fixture.store.lent(NAMES).unwrap(), lent);
            }
        }
    }

    /// Loans and ends are looked for only when the store tells of them.
    #[test]
    fn new_loans_and_earlier_ends_are_told() {
        let mut fixture = Fixture::new(0);
        let shared = fixture.store.shared.clone();
        let (mut loans, mut ends) = (shared.new_loans.subscribe(), shared.earlier_ends.subscribe());
        let mut told = |fixture: &mut Fixture, action| {
            fixture.command("c0", action);
            let news = (loans.has_changed().unwrap(), ends.has_changed().unwrap());
            loans.mark_unchanged();
            ends.mark_unchanged();
            news
        };
        let ends_at = |due_ms| Action::Put(Put { expiry: Some(NewExpiry::At { due_ms }), ..Put::default() });
        assert_eq!(told(&mut fixture, Action::Put(Put::default())), (false, false));
        assert_eq!(told(&mut fixture, ends_at(50)), (false, true), "before the first look");
        assert!(fixture.store.overdue(1, 9).unwrap().is_empty());
        assert_eq!(fixture.store.next_end_ms(), 50);
        assert_eq!(told(&mut fixture, ends_at(60)), (false, false), "it ends later");
        assert_eq!(told(&mut fixture, ends_at(40)), (false, true));
        let lend = Action::Lend { fork: Borrower::In(7), at_seq: 0 };
        assert_eq!(told(&mut fixture, lend), (true, false));
        assert!(fixture.store.may_lend());
    }

    /// While a group is not hosted, its ends are left out of what the node waits for.
    #[test]
    fn ends_are_told_again_after_the_replica_was_removed() {
        let mut fixture = Fixture::new(0);
        let ending = || Action::Put(Put { expiry: Some(NewExpiry::At { due_ms: 50 }), ..Put::default() });
        fixture.command("c0", ending());
        assert!(fixture.store.overdue(1, 9).unwrap().is_empty());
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
        fixture.command("c0", Action::Lend { fork: Borrower::In(7), at_seq: 0 });
        fixture.command("c0", Action::Erase);
        let (store, hidden_by) = (&fixture.store, fixture.index);
        thread::scope(|threads| {
            let looking = threads.spawn(|| {
                for _ in 0..5_000 {
                    assert_eq!(store.lent(9).unwrap(), [id("c0")]);
                }
            });
            while !looking.is_finished() {
                assert_eq!(store.settled_erasures().unwrap(), Some(hidden_by - 1));
            }
        });
    }
}
