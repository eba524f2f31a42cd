//! How a group updates the lists of conversations, and how it checks a position in them.

use super::GroupStore;
use crate::conversation::{Conversation, ConversationId, Description};
use crate::store::StoreError;
use crate::store::index::IndexError;
use crate::store::lists::{Label, ListPosition, Lists};
use crate::store::state::GroupState;

/// How many records are read before the group's lock is released for a moment.
const RECORDS_AT_A_TIME: usize = 256;

impl GroupStore {
    /// The lists, which all groups of the node share.
    pub(crate) fn lists(&self) -> &Lists {
        &self.shared.lists
    }

    /// Describes a conversation of this group if it has this position in a list. Otherwise it has changed or
    /// was erased since the list was read, and the list forgets the position.
    pub(crate) fn describe_at(
        &self,
        label: Label,
        position: &ListPosition,
    ) -> Result<Option<Description>, StoreError> {
        let state = self.lock_verified_for([position.id()])?;
        let conversation = self.record_uncached(&state, position.id())?;
        let there = conversation.filter(|conversation| {
            label.time_of(conversation) == Some(position.time_ms()) && !conversation.is_hidden()
        });
        let description = there.map(|conversation| conversation.describe_in_list());
        if description.is_none() {
            self.shared.lists.forget(label, position);
        }
        Ok(description)
    }

    /// Removes a position from a list unless a conversation of this group has it. Keeps no record in memory,
    /// so checking all positions does not evict the records that clients use.
    pub(crate) fn forget_if_stale(&self, label: Label, position: &ListPosition) -> Result<(), StoreError> {
        let state = self.state.lock();
        match state.condition.check(self.group()) {
            Ok(()) | Err(StoreError::Retired { .. }) => {}
            Err(error) => return Err(error),
        }
        let conversation = self.record_uncached(&state, position.id())?;
        if conversation.is_none_or(|conversation| label.time_of(&conversation) != Some(position.time_ms())) {
            self.shared.lists.forget(label, position);
        }
        Ok(())
    }

    /// Adds all conversations to the lists.
    pub(crate) fn list_all(&self) -> Result<(), StoreError> {
        // Nothing else may write records to the index meanwhile.
        let _index = self.index_lock.lock();
        let add = |id: &ConversationId, conversation: &Conversation| {
            let lists = &self.shared.lists;
            let listed = lists.listed(conversation);
            // The lists may contain the conversation already, even in a saved run, so remove it before adding
            // it.
            lists.moved(self.group(), id, Some(&listed), None);
            lists.moved(self.group(), id, None, Some(&listed));
        };
        // The index may lack the records in memory. A conversation created from now on is listed by the
        // command that creates it.
        self.state.lock().records.iter().for_each(|(id, conversation)| add(id, conversation));
        let mut last: Option<ConversationId> = None;
        loop {
            let state = self.state.lock();
            let heads = self.index.heads_after(last.as_ref()).take(RECORDS_AT_A_TIME);
            let ids = heads.map(|head| Ok(head?.id)).collect::<Result<Vec<_>, IndexError>>()?;
            for id in &ids {
                self.record_uncached(&state, id)?.iter().for_each(|conversation| add(id, conversation));
            }
            drop(state);
            self.shared.lists.save_if_large()?;
            last = ids.into_iter().next_back();
            if last.is_none() {
                return Ok(());
            }
        }
    }

    /// Removes all conversations from the lists, because the group's state will be deleted. Skips records
    /// that cannot be read: the lists drop their positions when a listing meets them.
    pub(super) fn unlist_all(&self, state: &GroupState) {
        let remove = |id: &ConversationId, conversation: &Conversation| {
            let lists = &self.shared.lists;
            lists.moved(self.group(), id, Some(&lists.listed(conversation)), None);
        };
        state.records.iter().for_each(|(id, conversation)| remove(id, conversation));
        let saved = self.index.heads_from("").map_while(Result::ok);
        for head in saved {
            // What was erased is not listed any more.
            if state.records.contains(&head.id) || state.unsaved.is_erased(&head.id) {
                continue;
            }
            if let Ok(Some(conversation)) = self.index.conversation(&head.id) {
                remove(&head.id, &conversation);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use proptest::prelude::*;

    use super::*;
    use crate::conversation::{Action, Put, field_texts};
    use crate::store::ListSettings;
    use crate::store::testing::{Fixture, id};

    impl Fixture {
        /// Opens the store again, and its lists. Returns whether they were complete.
        fn reopen(&mut self, indexed: &str) -> bool {
            self.restart();
            let lists = self.open_lists(indexed);
            let was_complete = lists.check().unwrap();
            if !was_complete {
                assert!(matches!(lists.positions(Label::ALL, None, 1), Err(StoreError::IncompleteLists)));
                self.store.list_all().unwrap();
                lists.completed().unwrap();
            }
            was_complete
        }

        fn open_lists(&self, indexed: &str) -> &Lists {
            let settings = ListSettings { metadata_keys: vec![indexed.into()], groups: 1 };
            self.store.lists().open(settings).unwrap();
            self.store.lists()
        }

        fn save(&self) {
            GroupStore::checkpoint_all([&self.store].into_iter()).unwrap();
        }

        fn set_user(&mut self, name: usize, user: Option<u8>) {
            let metadata = user.map_or("{}".into(), |user| format!(r#"{{"user":"{user}"}}"#));
            let action = Action::Put(Put { metadata: Some(metadata.into()), ..Put::default() });
            self.command(&format!("c{name}"), action);
        }

        /// The positions of all conversations that exist, or of those with this user, from the records.
        fn scanned(&self, user: Option<&str>) -> Vec<ListPosition> {
            self.scanned_by(user, Conversation::updated_at_ms)
        }

        fn scanned_by(&self, user: Option<&str>, time: fn(&Conversation) -> u64) -> Vec<ListPosition> {
            let mut positions = Vec::new();
            for id in self.store.ids_after("", None, 1_000).unwrap() {
                let look = |c: &Conversation| (time(c), c.metadata().clone());
                let (at, metadata) = self.store.read(&id, |c, _| look(c)).unwrap().unwrap();
                if user.is_none() || field_texts(&metadata, ["user"])[0].first().map(|text| &**text) == user {
                    positions.push(ListPosition::new(at, id));
                }
            }
            positions.sort();
            positions
        }

        /// Reads a list page by page.
        fn listed(&self, label: Label, limit: usize) -> Vec<ListPosition> {
            let mut positions: Vec<ListPosition> = Vec::new();
            loop {
                let page = self.store.lists().positions(label, positions.last(), limit).unwrap();
                positions.extend_from_slice(&page);
                if page.len() < limit {
                    return positions;
                }
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

        #[test]
        fn the_lists_equal_a_sorted_scan(
            steps in proptest::collection::vec((0..14_u8, 0..30_usize, 0..3_u8), 1..80),
        ) {
            let mut fixture = Fixture::new(0);
            fixture.reopen("user");
            for (step, name, user) in steps {
                match step {
                    0..3 => fixture.set_user(name, (user > 0).then_some(user)),
                    3..7 => drop(fixture.try_append(name, fixture.index).unwrap()),
                    7 => fixture.now_ms += u64::from(user),
                    8 | 9 => fixture.save(),
                    10 if name == 0 => fixture.store.reset().unwrap(),
                    12 => drop(fixture.command(&format!("c{name}"), Action::Erase)),
                    13 => {
                        fixture.save();
                        fixture.store.lists().renew().unwrap();
                    }
                    _ => {
                        // Maybe as after a crash between the checkpoint of a group and that of the lists.
                        if step == 10 {
                            fixture.store.checkpoint().unwrap();
                        }
                        fixture.reopen("user");
                    }
                }
                prop_assert_eq!(fixture.listed(Label::ALL, 1 + name), fixture.scanned(None));
                let by_creation = fixture.scanned_by(None, Conversation::created_at_ms);
                prop_assert_eq!(fixture.listed(Label::ALL.by_creation(), 1 + name), by_creation);
            }
            for user in ["1", "2"] {
                let label = fixture.store.lists().label("user", user).unwrap();
                prop_assert_eq!(fixture.listed(label, 3), fixture.scanned(Some(user)));
                let by_creation = fixture.scanned_by(Some(user), Conversation::created_at_ms);
                prop_assert_eq!(fixture.listed(label.by_creation(), 3), by_creation);
            }
        }
    }

    #[test]
    fn lists_are_made_again_only_if_they_must() {
        let mut fixture = Fixture::new(0);
        assert!(fixture.reopen("user"), "nothing is there yet");
        (0..100).for_each(|name| fixture.set_user(name, Some(1)));
        fixture.save();
        assert!(fixture.reopen("user"));
        assert!(!fixture.reopen("tenant"), "another key is indexed");
        assert!(fixture.reopen("tenant"));
        fixture.put(100);
        fixture.store.checkpoint().unwrap();
        assert!(!fixture.reopen("tenant"), "as after a version without lists");
        assert_eq!(fixture.listed(Label::ALL, 1_000), fixture.scanned(None));
        assert_eq!(fixture.store.lists().label("user", "1"), None);
    }

    /// The engine may lose records without an error.
    #[test]
    fn a_lost_block_is_noticed() {
        let mut fixture = Fixture::new(0);
        fixture.reopen("user");
        (0..100).for_each(|name| fixture.set_user(name, Some(1)));
        fixture.save();
        let engine = fixture.store.shared.index.clone();
        let block = engine.scan(&[0xFF, 0xFF, 1], &[0xFF, 0xFF, 1]).next().unwrap().unwrap().0;
        let mut batch = crate::store::Batch::default();
        batch.remove(block);
        engine.write(batch).unwrap();
        assert!(!fixture.reopen("user"));
        assert_eq!(fixture.listed(Label::ALL, 1_000), fixture.scanned(None));
    }

    /// The index would keep the ids of conversations that are erased.
    #[test]
    fn no_stale_position_remains() {
        let mut fixture = Fixture::new(0);
        fixture.reopen("user");
        fixture.put(0);
        let first_ms = fixture.now_ms;
        fixture.save();
        fixture.store.list_all().unwrap();
        fixture.now_ms += 1;
        fixture.append(0, 1);
        assert_eq!(fixture.listed(Label::ALL, 10), fixture.scanned(None), "it was there twice");

        let put = Put { updated_at_ms: Some(first_ms), ..Put::default() };
        fixture.command("c0", Action::Put(put));
        assert_eq!(fixture.listed(Label::ALL, 10), [ListPosition::new(first_ms, id("c0"))]);
        fixture.command("c0", Action::Erase);
        assert_eq!(fixture.listed(Label::ALL, 10), [], "it had come back to its first position");
    }

    /// A wipe checks the lists, whatever else is going on.
    #[test]
    fn complete_lists_stay_complete_while_they_are_checked() {
        let mut fixture = Fixture::new(0);
        fixture.reopen("user");
        (0..30).for_each(|name| fixture.set_user(name, Some(1)));
        fixture.save();
        for round in 0..20 {
            fixture.restart();
            // With another key each time, they have to be made again.
            let lists = fixture.open_lists(&format!("key-{round}"));
            let is_done = AtomicBool::new(false);
            thread::scope(|threads| {
                threads.spawn(|| {
                    while !is_done.load(Ordering::Relaxed) {
                        lists.check().unwrap();
                    }
                });
                fixture.store.list_all().unwrap();
                lists.completed().unwrap();
                is_done.store(true, Ordering::Relaxed);
            });
            assert_eq!(lists.positions(Label::ALL, None, 100).unwrap().len(), 30);
        }
    }

    #[test]
    fn a_position_counts_only_while_the_conversation_has_it() {
        let mut fixture = Fixture::new(0);
        fixture.put(0);
        let position = fixture.listed(Label::ALL, 1).remove(0);
        let describe = |fixture: &Fixture, position: &ListPosition| {
            fixture.store.describe_at(Label::ALL, position).unwrap()
        };
        assert_eq!(describe(&fixture, &position).map(|found| found.version), Some(0));
        fixture.now_ms += 1;
        fixture.append(0, 1);
        assert!(describe(&fixture, &position).is_none());
        assert_eq!(fixture.listed(Label::ALL, 10), fixture.scanned(None));

        // The lists have a conversation that does not exist, until it is looked for.
        let lists = fixture.store.lists();
        let listed = fixture.store.read(&id("c0"), |c, _| lists.listed(c)).unwrap();
        lists.moved(0, &id("erased"), None, listed.as_ref());
        let positions = fixture.listed(Label::ALL, 10);
        assert_eq!(positions.len(), 2);
        assert!(describe(&fixture, &positions[0]).is_some() && describe(&fixture, &positions[1]).is_none());
        assert_eq!(fixture.listed(Label::ALL, 10), fixture.scanned(None));
    }

    /// They would keep the id on the disk after the conversation is erased.
    #[test]
    fn the_positions_that_a_crash_leaves_are_found_in_all_lists() {
        let mut fixture = Fixture::new(0);
        fixture.open_lists("user");
        (2..9).for_each(|name| fixture.set_user(name, Some(1)));
        fixture.save();
        // These are applied between the checkpoint of the group and the save of the lists.
        (0..2).for_each(|name| fixture.set_user(name, Some(1)));
        fixture.store.lists().save().unwrap();
        assert!(fixture.reopen("user"));
        // One comes back and moves on. The other never does, as if a snapshot had replaced the replay.
        fixture.set_user(0, Some(1));
        fixture.now_ms += 1;
        fixture.append(0, 1);
        assert_eq!(fixture.listed(Label::ALL, 10).len(), fixture.scanned(None).len() + 2);

        let lists = fixture.store.lists();
        lists.for_each_saved(|label, position| fixture.store.forget_if_stale(label, position)).unwrap();
        assert_eq!(fixture.listed(Label::ALL, 10), fixture.scanned(None));
        assert_eq!(fixture.listed(lists.label("user", "1").unwrap(), 10), fixture.scanned(Some("1")));
    }
}
