//! Finds the conversations of a group that have expired.
//!
//! The caller may *hold* a range of due times. Conversations in it are passed over if they expire at least a
//! day after their last write. A fixed date or a short life was meant to end, whatever has happened since.

use std::ops::Range;
use std::sync::atomic::Ordering;

use super::GroupStore;
use crate::conversation::{ConversationId, Due, OverdueConversation};
use crate::store::StoreError;

/// The shortest time after its last write for which a conversation is held.
const HELD_AFTER_MS_MIN: u64 = 86_400_000;

impl GroupStore {
    /// No conversation ends before this time. Costs nothing, so it can be asked often.
    pub(crate) fn next_end_ms(&self) -> u64 {
        self.next_end_ms.load(Ordering::Relaxed)
    }

    /// Whether a conversation may have expired by `now_ms`.
    pub(crate) fn may_be_overdue(&self, now_ms: u64) -> bool {
        self.next_end_ms() <= now_ms
    }

    /// Returns up to `limit` expired conversations, the earliest expiry first. Reads the index if there may
    /// be any. Held conversations are not looked at again, so call [`Self::look_for_due`] when `held`
    /// changes.
    pub(crate) fn overdue(
        &self,
        now_ms: u64,
        limit: usize,
        held: &Range<u64>,
    ) -> Result<Vec<OverdueConversation>, StoreError> {
        if !self.may_be_overdue(now_ms) {
            return Ok(Vec::new());
        }
        // Reset the hint before reading. A change that is applied from here on lowers it again.
        let from_ms = self.next_end_ms.swap(u64::MAX, Ordering::Relaxed);
        let ends = self.first_ends(from_ms, limit, held);
        let next = ends.as_ref().map_or(0, |ends| ends.first().map_or(u64::MAX, |end| end.due_ms));
        self.next_end_ms.fetch_min(next, Ordering::Relaxed);
        Ok(ends?.into_iter().take_while(|end| end.due_ms <= now_ms).collect())
    }

    pub(crate) fn count_held(&self, held: &Range<u64>) -> Result<usize, StoreError> {
        self.due_within(held.clone())?.iter().map(|(_, id)| self.can_be_held(id).map(usize::from)).sum()
    }

    /// The first `limit` expiries from `from_ms` on that are not held.
    fn first_ends(
        &self,
        from_ms: u64,
        limit: usize,
        held: &Range<u64>,
    ) -> Result<Vec<OverdueConversation>, StoreError> {
        let passed_max = self.due_within(held.start.max(from_ms)..held.end)?.len();
        let later = Due::Expires { at_ms: from_ms }..=Due::Expires { at_ms: u64::MAX };
        let mut ends = Vec::new();
        for (due, id) in self.due(later, passed_max + limit)? {
            if ends.len() < limit && !(held.contains(&due.at_ms()) && self.can_be_held(&id)?) {
                ends.push(OverdueConversation { id, due_ms: due.at_ms() });
            }
        }
        Ok(ends)
    }

    fn due_within(&self, times: Range<u64>) -> Result<Vec<(Due, ConversationId)>, StoreError> {
        if times.is_empty() {
            return Ok(Vec::new());
        }
        self.due(Due::Expires { at_ms: times.start }..=Due::Expires { at_ms: times.end - 1 }, usize::MAX)
    }

    fn can_be_held(&self, id: &ConversationId) -> Result<bool, StoreError> {
        let after_ms = self.peek(id, |conversation, _| conversation.expires_after_ms())?.flatten();
        Ok(after_ms >= Some(HELD_AFTER_MS_MIN))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::conversation::{
        Action, ForkPin, ForkRef, NewExpiry, Outcome, OverdueConversations, Put, Write, Written,
    };
    use crate::store::testing::{Fixture, id};

    impl Fixture {
        fn set_expiry(&mut self, name: usize, expiry: NewExpiry) {
            let put = Put { expiry: Some(expiry), ..Put::default() };
            self.command(&format!("c{name}"), Action::Put(put));
        }

        /// Applies an entry as the leader proposes it. Returns how many conversations have ended.
        fn end(&mut self, now_ms: u64, ends: Vec<OverdueConversation>) -> usize {
            let outcome = self.apply(OverdueConversations::new(now_ms, ends).encode());
            let Outcome::Ended { conversations } = outcome else { panic!("{outcome:?}") };
            conversations as usize
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

        #[test]
        fn conversations_end_when_their_time_is_over(
            steps in proptest::collection::vec((0..13_u8, 0..6_usize, 0..9_u64), 1..80),
        ) {
            let mut fixture = Fixture::new(0);
            // For each conversation: when it ends, and how long after a write.
            let mut model: BTreeMap<usize, (Option<u64>, Option<u64>)> = BTreeMap::new();
            for (step, name, time) in steps {
                let now_ms = fixture.now_ms;
                match step {
                    0..4 => {
                        let (expiry, expected) = match time {
                            0 => (NewExpiry::Never, (None, None)),
                            1..5 => (NewExpiry::At { due_ms: now_ms + time }, (Some(now_ms + time), None)),
                            _ => (NewExpiry::After { after_ms: time }, (Some(now_ms + time), Some(time))),
                        };
                        fixture.set_expiry(name, expiry);
                        model.insert(name, expected);
                    }
                    4..7 => {
                        if let Some((due, after)) = model.get_mut(&name) {
                            fixture.try_append(name, fixture.index).unwrap();
                            *due = after.map(|after| now_ms + after).or(*due);
                        }
                    }
                    7 | 8 => fixture.now_ms += time,
                    9 => drop(fixture.store.checkpoint().unwrap()),
                    10 => {
                        while fixture.store.checkpoint().unwrap() {}
                        fixture.restart();
                    }
                    _ => {
                        let is_over = |(due, _): &(Option<u64>, _)| due.is_some_and(|due| due <= now_ms);
                        let ends = fixture.store.overdue(now_ms, 2, &(0..0)).unwrap();
                        let over = model.values().filter(|end| is_over(end)).count();
                        prop_assert_eq!(ends.len(), over.min(2));
                        for OverdueConversation { id: ended, .. } in &ends {
                            model.retain(|name, end| id(&format!("c{name}")) != *ended || !is_over(end));
                        }
                        prop_assert_eq!(fixture.end(now_ms, ends), over.min(2));
                    }
                }
                let ids: Vec<_> = model.keys().map(|name| id(&format!("c{name}"))).collect();
                prop_assert_eq!(fixture.store.ids_after("", None, 100).unwrap(), ids);
            }
        }
    }

    #[test]
    fn what_was_written_to_in_the_last_moment_stays() {
        let mut fixture = Fixture::new(0);
        fixture.set_expiry(0, NewExpiry::After { after_ms: 10 });
        fixture.now_ms += 10;
        let now_ms = fixture.now_ms;
        let due = fixture.store.overdue(now_ms, 9, &(0..0)).unwrap();
        assert_eq!(due, [OverdueConversation { id: id("c0"), due_ms: now_ms }]);
        fixture.append(0, 1);
        assert_eq!(fixture.end(now_ms, due.clone()), 0);
        assert_eq!(fixture.store.overdue(now_ms, 9, &(0..0)).unwrap(), []);
        assert_eq!(fixture.end(now_ms + 9, due.clone()), 0, "by the time in the entry");
        assert_eq!(fixture.end(now_ms + 10, due), 1);
    }

    #[test]
    fn held_conversations_delay_no_others_and_end_after_the_hold() {
        let mut fixture = Fixture::new(0);
        let due_ms = fixture.now_ms + HELD_AFTER_MS_MIN;
        (0..5).for_each(|name| fixture.set_expiry(name, NewExpiry::After { after_ms: HELD_AFTER_MS_MIN }));
        fixture.set_expiry(5, NewExpiry::After { after_ms: HELD_AFTER_MS_MIN - 1 });
        fixture.set_expiry(6, NewExpiry::At { due_ms: due_ms + 1 });
        fixture.set_expiry(7, NewExpiry::After { after_ms: HELD_AFTER_MS_MIN + 5 });
        let (now_ms, held) = (due_ms + 9, 0..due_ms + 3);
        assert_eq!(fixture.store.count_held(&held).unwrap(), 5);
        for name in ["c5", "c6", "c7"] {
            let ends = fixture.store.overdue(now_ms, 1, &held).unwrap();
            assert_eq!(ends[0].id, id(name));
            assert_eq!(fixture.end(now_ms, ends), 1);
        }
        assert_eq!(fixture.store.overdue(now_ms, 1, &held).unwrap(), []);
        assert!(!fixture.store.may_be_overdue(now_ms), "the held ones are not read again");

        fixture.set_expiry(0, NewExpiry::At { due_ms: 5 });
        assert_eq!(fixture.store.overdue(now_ms, 9, &held).unwrap().len(), 1);
        fixture.store.look_for_due();
        assert_eq!(fixture.store.overdue(now_ms, 9, &(0..0)).unwrap().len(), 5);
    }

    #[test]
    fn a_conversation_whose_time_is_over_stays_for_its_forks() {
        let mut fixture = Fixture::new(0);
        fixture.set_expiry(0, NewExpiry::At { due_ms: 5 });
        let pinned = fixture.command("c0", Action::Pin { fork: ForkRef::In(7), at_seq: 0 });
        let Outcome::Pinned { number, .. } = pinned else { panic!("{pinned:?}") };
        let over = fixture.store.overdue(5, 9, &(0..0)).unwrap();
        assert_eq!(fixture.end(5, over.clone()), 1);
        let hidden_by = fixture.index;
        assert_eq!(fixture.end(5, over), 0, "it has ended");
        assert!(fixture.store.overdue(u64::MAX, 9, &(0..0)).unwrap().is_empty());
        assert_eq!(fixture.store.pinned(9).unwrap(), [id("c0")]);
        assert_eq!(fixture.store.settled_erasures().unwrap(), Some(hidden_by - 1));
        fixture.command("c0", Action::Unpin(ForkPin { fork: ForkRef::In(7), at_seq: 0, number }));
        assert!(fixture.store.pinned(9).unwrap().is_empty());
        assert_eq!(fixture.store.settled_erasures().unwrap(), Some(fixture.index));
        // No client has asked for the erasure, so no append is a late one.
        let creating = Write { create: Some(Put::default()), ..Write::default() };
        let begun = fixture.command("c0", Action::Write(Box::new(creating)));
        assert!(matches!(begun, Outcome::Written(Written { created: true, .. })), "{begun:?}");
    }
}
