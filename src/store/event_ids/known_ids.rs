//! Which ids the events of a conversation in memory have. They are read when one is first looked up.
//!
//! Most messages that arrive are new. Knowing all ids, apply can tell without reading the index, where it
//! would have to wait for a running checkpoint.

use std::collections::{BTreeMap, HashMap};

use crate::conversation::{Effects, EventId};

/// The ids of one conversation's events. `None` until they are read.
#[derive(Default)]
pub(in crate::store) struct KnownIds(Option<Ids>);

#[derive(Default)]
struct Ids {
    /// For the digest of each id: the seq of the newest event that has it, and the digest of its content.
    newest: HashMap<u64, (u64, u64)>,
    /// The digests of the contents of all other events, by id and seq. Most ids have none.
    earlier: BTreeMap<(u64, u64), u64>,
}

impl KnownIds {
    /// For a conversation none of whose events has an id.
    pub(in crate::store) fn none() -> Self {
        Self(Some(Ids::default()))
    }

    /// Calls `read` for all ids in the order of their events, unless they are known already.
    pub(in crate::store) fn learn<E>(
        &mut self,
        read: impl FnOnce() -> Result<Vec<(u64, EventId)>, E>,
    ) -> Result<(), E> {
        if self.0.is_none() {
            let ids = read()?;
            *self = Self::none();
            self.add(&ids);
        }
        Ok(())
    }

    /// The events with this id and their seqs, oldest first. `None` until the ids are read.
    pub(in crate::store) fn events_with(&self, id: u64) -> Option<Vec<(u64, EventId)>> {
        let Ids { newest, earlier } = self.0.as_ref()?;
        let earlier = earlier.range((id, 0)..=(id, u64::MAX)).map(|((_, seq), content)| (*seq, *content));
        let all = earlier.chain(newest.get(&id).copied());
        Some(all.map(|(seq, content)| (seq, EventId { id, content })).collect())
    }

    /// Applies the additions of a command.
    pub(in crate::store) fn follow(&mut self, effects: &Effects) {
        self.add(&effects.event_ids);
    }

    fn add(&mut self, ids: &[(u64, EventId)]) {
        let Some(Ids { newest, earlier }) = &mut self.0 else { return };
        for (seq, own) in ids {
            let mut other = (*seq, own.content);
            let known = newest.entry(own.id).or_insert(other);
            if *seq >= known.0 {
                std::mem::swap(known, &mut other);
            }
            // A redaction records the ID of the same event again, which must not count as an earlier event.
            if other.0 != known.0 {
                earlier.insert((own.id, other.0), other.1);
            }
        }
    }

    pub(in crate::store) fn heap_bytes(&self) -> usize {
        const ENTRY_BYTES: usize = size_of::<(u64, (u64, u64))>() + 1;
        self.0.as_ref().map_or(0, |ids| (ids.newest.capacity() + 2 * ids.earlier.len()) * ENTRY_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;
    use crate::store::testing::{Fixture, id};

    #[test]
    fn ids_are_read_once_and_find_every_event() {
        let mut ids = KnownIds::default();
        assert_eq!(ids.learn(|| Err(())), Err(()));
        assert!(ids.events_with(1).is_none());
        let own = |id, content| EventId { id, content };
        ids.learn(|| Ok::<_, ()>(vec![(3, own(1, 8)), (5, own(2, 8)), (7, own(1, 9))])).unwrap();
        ids.learn(|| Err(())).unwrap();
        ids.add(&[(3, own(1, EventId::ERASED)), (5, own(2, EventId::ERASED)), (1, own(1, 6))]);
        assert_eq!(
            ids.events_with(1),
            Some(vec![(1, own(1, 6)), (3, own(1, EventId::ERASED)), (7, own(1, 9))])
        );
        assert_eq!(ids.events_with(2), Some(vec![(5, own(2, EventId::ERASED))]));
        KnownIds::none().learn(|| Err(())).unwrap();
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn an_id_is_known_in_memory_and_in_the_index(
            steps in proptest::collection::vec((0..2_usize, 0..200_u64, 0..12_u8), 1..400),
            records in prop_oneof![Just(0), Just(1 << 20)],
        ) {
            let mut fixture = Fixture::new(records);
            let mut expected: HashMap<(usize, u64), u64> = HashMap::new();
            (0..2).for_each(|name| fixture.put(name));
            for (name, event_id, other) in steps {
                if other == 0 {
                    fixture.store.checkpoint().unwrap();
                }
                if other == 1 {
                    fixture.append(name, event_id);
                }
                let first = expected.get(&(name, event_id)).copied();
                let found = fixture.store.find_event(&id(&format!("c{name}")), event_id).unwrap().unwrap();
                prop_assert_eq!(found.0, Vec::from_iter(first));
                let (was_there, seq) = fixture.append_with_id(name, event_id);
                prop_assert_eq!(was_there, first.is_some());
                prop_assert_eq!(seq, *expected.entry((name, event_id)).or_insert(seq));
            }
        }
    }
}
