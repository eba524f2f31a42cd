//! Conversation records in memory: those changed since the last checkpoint, and a cache of others.

use std::collections::{BTreeSet, HashMap};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;

use super::view::GroupView;
use crate::conversation::{
    self, ChunkWrite, ChunksWritten, Command, Conversation, ConversationId, EVENT_RUN, Effects, EventIds,
    EventRun, HistoryError, Location, Settings, Trim,
};
use crate::store::event_ids::known_ids::KnownIds;
use crate::store::idempotency::known_keys::KnownKeys;
use crate::store::index::IndexError;
use crate::store::index::group_index::GroupIndex;
use crate::store::lists::{KnownLabels, Listed, Lists};
use crate::store::record_memory::RecordMemory;

/// A conversation's record in memory.
///
/// Two flags tell where its newest state is:
/// - `is_dirty`: only in memory. The next checkpoint writes it.
/// - `is_writing`: a running checkpoint is writing it. The index may still have the old one.
/// - Neither: the index has it, too. Only such a record may be evicted.
pub(in crate::store) struct LiveRecord {
    /// Shared with readers that have released the group's lock, so change it through [`Arc::make_mut`].
    conversation: Arc<Conversation>,
    is_dirty: bool,
    is_writing: bool,
    keys: KnownKeys,
    event_ids: KnownIds,
    labels: KnownLabels,
    /// Used since the last sweep.
    is_touched: bool,
    /// Bytes it takes in memory, as last counted.
    bytes: usize,
    /// How many of these bytes count as unsaved: all or none.
    unsaved_bytes: usize,
    /// How many of these bytes are the conversation's.
    conversation_bytes: usize,
    /// The seq of the last message when the conversation's bytes were last counted.
    counted_seq: u64,
}

impl LiveRecord {
    fn new(conversation: Conversation, keys: KnownKeys, event_ids: KnownIds) -> Self {
        Self {
            conversation: Arc::new(conversation),
            is_dirty: false,
            is_writing: false,
            keys,
            event_ids,
            labels: KnownLabels::default(),
            is_touched: true,
            bytes: 0,
            unsaved_bytes: 0,
            conversation_bytes: 0,
            counted_seq: 0,
        }
    }

    /// Applies a command to a conversation that does not exist. Returns the new record if the command creates
    /// one.
    pub(in crate::store) fn create(
        index: u64,
        command: &Command,
        locations: &[Location],
        view: GroupView<'_>,
    ) -> Result<(Option<Box<Self>>, Effects), HistoryError> {
        let mut keys = KnownKeys::none();
        let mut event_ids = KnownIds::none();
        let view = view.with_keys(&keys).with_event_ids(&event_ids);
        let mut effects = conversation::apply(None, index, command, locations, &view)?;
        let Some(created) = effects.created.take() else { return Ok((None, effects)) };
        keys.follow(&effects);
        event_ids.follow(&effects);
        let live = Self { is_dirty: true, ..Self::new(*created, keys, event_ids) };
        Ok((Some(Box::new(live)), effects))
    }

    pub(in crate::store) fn apply(
        &mut self,
        index: u64,
        command: &Command,
        locations: &[Location],
        view: GroupView<'_>,
    ) -> Result<Effects, HistoryError> {
        let contents = command.action.contents();
        if contents.has_key {
            self.keys.learn(|| view.numbers_of_keys(&command.id, self.conversation.key_numbers()))?;
        }
        if contents.has_message_ids {
            self.event_ids.learn(|| view.ids_of_events(&command.id, &self.conversation))?;
        }
        let view = view.with_keys(&self.keys).with_event_ids(&self.event_ids);
        let effects = conversation::apply(
            Some(Arc::make_mut(&mut self.conversation)),
            index,
            command,
            locations,
            &view,
        )?;
        self.keys.follow(&effects);
        self.event_ids.follow(&effects);
        self.is_dirty |= effects.changed;
        self.is_touched = true;
        Ok(effects)
    }

    /// Returns the seqs of the events with this id, oldest first.
    pub(in crate::store) fn find_event(
        &mut self,
        id: &ConversationId,
        event_id: u64,
        view: GroupView<'_>,
    ) -> Result<Vec<u64>, HistoryError> {
        self.event_ids.learn(|| view.ids_of_events(id, &self.conversation))?;
        self.is_touched = true;
        let found = view.with_event_ids(&self.event_ids).events_with(id, event_id)?;
        if found.is_empty() && self.conversation.lacks_records() {
            return Err(HistoryError::NotCopied);
        }
        Ok(found.into_iter().map(|(seq, _)| seq).collect())
    }

    pub(in crate::store) fn conversation(&self) -> &Conversation {
        &self.conversation
    }

    /// Where the lists have the conversation, or should have it.
    pub(in crate::store) fn listed(&mut self, lists: &Lists) -> Listed {
        self.labels.listed(lists, &self.conversation)
    }

    /// Applies an archive watermark. Returns false if the archive was that far already.
    pub(in crate::store) fn mark_archived(
        &mut self,
        memory: &RecordMemory,
        index: u64,
        version: u64,
    ) -> bool {
        let is_further = Arc::make_mut(&mut self.conversation).mark_archived(index, version);
        self.set_dirty(memory, self.is_dirty || is_further);
        is_further
    }

    pub(in crate::store) fn write_chunks(
        &mut self,
        memory: &RecordMemory,
        index: u64,
        write: &ChunkWrite,
        location: Location,
    ) -> ChunksWritten {
        let written = Arc::make_mut(&mut self.conversation).write_chunks(index, write, location);
        self.is_dirty |= written.changed;
        self.is_touched = true;
        self.count_bytes(memory, &write.id);
        written
    }

    /// Applies a trim. Returns the runs that replace those with trimmed messages.
    pub(in crate::store) fn trim(
        &mut self,
        memory: &RecordMemory,
        index: u64,
        view: &GroupView<'_>,
        keep: u64,
        trim: &Trim,
    ) -> Result<Vec<EventRun>, HistoryError> {
        let runs = Arc::make_mut(&mut self.conversation).trim(index, view, keep, trim)?;
        self.set_dirty(memory, self.is_dirty || !runs.is_empty());
        Ok(runs)
    }

    /// Calls `relocate` with the location of each message, which it may change.
    pub(in crate::store) fn relocate(
        &mut self,
        memory: &RecordMemory,
        relocate: &mut dyn FnMut(&mut Location),
    ) {
        Arc::make_mut(&mut self.conversation).visit_locations(relocate);
        self.set_dirty(memory, true);
    }

    /// Also updates the node's count of unsaved bytes, which triggers early checkpoints.
    fn set_dirty(&mut self, memory: &RecordMemory, is_dirty: bool) {
        self.is_dirty = is_dirty;
        self.set_bytes(memory, self.bytes);
    }

    /// Counts again how many bytes the record takes in memory, including its share of the map.
    pub(in crate::store) fn count_bytes(&mut self, memory: &RecordMemory, id: &ConversationId) {
        self.conversation_bytes = self.conversation.heap_bytes();
        self.counted_seq = self.conversation.last_seq();
        self.add_up_bytes(memory, id);
    }

    /// Counts the bytes again after a command. Counting the conversation visits all messages of its open run,
    /// which may be many. So after appends, the conversation is only counted once an eighth of those messages
    /// are new. Keys and IDs are counted immediately, since the first command that looks one up reads them
    /// all.
    pub(in crate::store) fn count_changed_bytes(&mut self, memory: &RecordMemory, command: &Command) {
        let last_seq = self.conversation.last_seq();
        let added = last_seq.saturating_sub(self.counted_seq);
        let open = last_seq % EVENT_RUN;
        if added * 8 >= open || !command.action.contents().only_appends {
            self.count_bytes(memory, &command.id);
        } else {
            self.add_up_bytes(memory, &command.id);
        }
    }

    fn add_up_bytes(&mut self, memory: &RecordMemory, id: &ConversationId) {
        const MAP_ENTRY_BYTES: usize = 64;
        let heap = self.conversation_bytes + self.keys.heap_bytes() + self.event_ids.heap_bytes();
        let fixed = size_of::<Self>() + size_of::<Conversation>() + size_of::<Settings>() + MAP_ENTRY_BYTES;
        self.set_bytes(memory, heap + fixed + id.as_str().len());
    }

    fn set_bytes(&mut self, memory: &RecordMemory, bytes: usize) {
        if bytes != self.bytes {
            memory.resized(std::mem::replace(&mut self.bytes, bytes), bytes);
        }
        let unsaved = if self.is_dirty { bytes } else { 0 };
        if unsaved != self.unsaved_bytes {
            memory.resized_unsaved(std::mem::replace(&mut self.unsaved_bytes, unsaved), unsaved);
        }
    }
}

/// The conversations of a group that are in memory.
#[derive(Default)]
pub(in crate::store) struct LiveRecords {
    by_id: HashMap<ConversationId, Box<LiveRecord>>,
    /// The conversations that the index does not have yet. Listings read them in order, without a walk over
    /// the whole cache.
    created: BTreeSet<ConversationId>,
    loads_since_sweep: usize,
}

impl LiveRecords {
    /// Loads a conversation, if it exists and is not there. It must stay in the map while it is changed: if
    /// it were taken out, an error or a panic would lose the changes that the index does not have.
    pub(in crate::store) fn load(
        &mut self,
        id: &ConversationId,
        index: &GroupIndex,
        memory: &RecordMemory,
    ) -> Result<(), IndexError> {
        let is_in_memory = self.contains(id);
        memory.looked_up(is_in_memory);
        if is_in_memory {
            return Ok(());
        }
        let Some(conversation) = index.conversation(id)? else { return Ok(()) };
        let keys =
            if conversation.key_numbers().is_empty() { KnownKeys::none() } else { KnownKeys::default() };
        let event_ids =
            if conversation.events_with_id() == 0 { KnownIds::none() } else { KnownIds::default() };
        let mut live = LiveRecord::new(conversation, keys, event_ids);
        live.count_bytes(memory, id);
        self.by_id.insert(id.clone(), Box::new(live));
        self.loads_since_sweep += 1;
        Ok(())
    }

    pub(in crate::store) fn contains(&self, id: &ConversationId) -> bool {
        self.by_id.contains_key(id)
    }

    pub(in crate::store) fn get(&self, id: &ConversationId) -> Option<&Conversation> {
        self.by_id.get(id).map(|live| live.conversation())
    }

    pub(in crate::store) fn get_mut(&mut self, id: &ConversationId) -> Option<&mut LiveRecord> {
        self.by_id.get_mut(id).map(|live| &mut **live)
    }

    /// Returns a conversation for a reader.
    pub(in crate::store) fn touch(&mut self, id: &ConversationId) -> Option<&Arc<Conversation>> {
        let live = self.by_id.get_mut(id)?;
        live.is_touched = true;
        Some(&live.conversation)
    }

    /// Adds a record that was created.
    pub(in crate::store) fn insert(
        &mut self,
        id: ConversationId,
        created: Box<LiveRecord>,
    ) -> &mut LiveRecord {
        self.created.insert(id.clone());
        self.by_id.entry(id).or_insert(created)
    }

    /// Takes out a conversation that is erased.
    pub(in crate::store) fn erase(
        &mut self,
        id: &ConversationId,
        memory: &RecordMemory,
    ) -> Option<Box<LiveRecord>> {
        let mut erased = self.by_id.remove(id)?;
        self.created.remove(id);
        erased.set_bytes(memory, 0);
        Some(erased)
    }

    /// All conversations in memory, in any order.
    pub(in crate::store) fn iter(&self) -> impl Iterator<Item = (&ConversationId, &Conversation)> {
        self.by_id.iter().map(|(id, live)| (id, live.conversation()))
    }

    /// The IDs that the index may not have, in order, from `text` on.
    pub(in crate::store) fn created_from(&self, text: &str) -> impl Iterator<Item = &ConversationId> {
        self.created.range::<str, _>((Included(text), Unbounded))
    }

    /// Returns all records that changed since the last checkpoint, encoded. They stay in memory until
    /// [`Self::end_checkpoint`].
    pub(in crate::store) fn begin_checkpoint(
        &mut self,
        memory: &RecordMemory,
    ) -> Vec<(ConversationId, Bytes)> {
        let mut changed = Vec::new();
        for (id, live) in self.by_id.iter_mut().filter(|(_, live)| live.is_dirty) {
            live.set_dirty(memory, false);
            live.is_writing = true;
            changed.push((id.clone(), live.conversation.encode()));
        }
        changed
    }

    /// `written` are the records that the index has now.
    pub(in crate::store) fn end_checkpoint(&mut self, written: &[(ConversationId, Bytes)]) {
        for (id, _) in written {
            // A record that is not being written was created again meanwhile.
            if let Some(live) = self.by_id.get_mut(id).filter(|live| live.is_writing) {
                live.is_writing = false;
                self.created.remove(id);
            }
        }
    }

    /// Calls [`Self::sweep`] once the loads since the last sweep reach a quarter of the records in memory. A
    /// sweep visits every record of the group, so it must not follow each load.
    pub(in crate::store) fn sweep_after_loads(&mut self, memory: &RecordMemory) {
        if self.loads_since_sweep * 4 >= self.by_id.len() {
            self.sweep(memory);
        }
    }

    /// Evicts records that the index has and that were not used since the last sweep, if the node's records
    /// are over their limit.
    pub(in crate::store) fn sweep(&mut self, memory: &RecordMemory) {
        if !memory.is_over_limit() {
            return;
        }
        self.loads_since_sweep = 0;
        self.by_id.retain(|_, live| {
            let keep = live.is_dirty || live.is_writing || std::mem::take(&mut live.is_touched);
            if !keep {
                live.set_bytes(memory, 0);
            }
            keep
        });
        self.by_id.shrink_to(2 * self.by_id.len());
    }

    pub(super) fn clear(&mut self, memory: &RecordMemory) {
        self.created.clear();
        self.by_id.drain().for_each(|(_, mut live)| live.set_bytes(memory, 0));
    }
}
