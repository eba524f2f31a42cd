//! What one group has in memory, in parts that own their fields.
//!
//! Each part changes only through its own methods. A function that needs one part takes that part, not the
//! whole state. So its signature tells what it may touch.

mod condition;
pub(super) mod due;
pub(super) mod erasures;
mod progress;
pub(super) mod records;
pub(super) mod unarchived;
pub(super) mod unsaved;
pub(super) mod view;
pub(super) mod watchers;

use self::condition::Condition;
use self::due::DueTimes;
use self::erasures::ErasureLog;
use self::progress::Progress;
use self::records::LiveRecords;
use self::unarchived::Unarchived;
use self::unsaved::Unsaved;
use self::watchers::Watchers;
use super::index::meta::Meta;
use super::record_memory::RecordMemory;
use crate::conversation::{Conversation, ConversationId};

/// What one group has in memory.
pub(super) struct GroupState {
    /// Whether the other fields can be read.
    pub(super) condition: Condition,
    /// How far the group's log is applied, and how far that is in the index.
    pub(super) progress: Progress,
    /// Conversations.
    pub(super) records: LiveRecords,
    /// Full runs, idempotency keys and ids of events that the index does not have yet.
    pub(super) unsaved: Unsaved,
    /// What was erased.
    pub(super) erasures: ErasureLog,
    /// Who waits for new versions.
    pub(super) watchers: Watchers,
    /// What the archive lacks.
    pub(super) unarchived: Unarchived,
    /// When conversations need attention.
    pub(super) due: DueTimes,
}

impl GroupState {
    /// The state at the start. `meta` is the meta record that the index has, if any.
    pub(super) fn new(meta: Option<Meta>) -> Self {
        Self {
            condition: Condition::default(),
            progress: Progress::new(meta),
            records: LiveRecords::default(),
            unsaved: Unsaved::default(),
            erasures: ErasureLog::default(),
            watchers: Watchers::default(),
            unarchived: Unarchived::default(),
            due: DueTimes::default(),
        }
    }

    /// Whether a conversation is certainly still in the generation that began with this version. Under a new
    /// generation of its id, other runs have the same numbers.
    pub(super) fn is_in_generation(&self, id: &ConversationId, first_version: u64) -> bool {
        let is_in_generation = |conversation: &Conversation| conversation.first_version() == first_version;
        self.erasures.is_unused() || self.records.get(id).is_some_and(is_in_generation)
    }

    /// Forgets the group's contents. The index must be emptied, too. What stays is whether the replica was
    /// removed, and how often tracking for the archive has begun: the next tracking needs a new number.
    pub(super) fn reset(&mut self, memory: &RecordMemory) {
        self.records.clear(memory);
        self.unarchived.stop();
        let unarchived = std::mem::take(&mut self.unarchived);
        *self = Self { condition: self.condition.after_reset(), unarchived, ..Self::new(None) };
    }

    /// Empties the memory, so that the state can be replaced in the index. Returns the meta record that the
    /// index has. Nothing can be read until [`Self::end_install`].
    pub(super) fn begin_install(&mut self, memory: &RecordMemory) -> Meta {
        self.condition.begin_install();
        self.records.clear(memory);
        self.unsaved = Unsaved::default();
        self.erasures = ErasureLog::default();
        self.due = DueTimes::default();
        self.unarchived.stop();
        self.progress.saved().clone()
    }

    /// Makes the state readable again after an install. `saved` and `erasures` are the meta record and the
    /// erasures that the index has now. `is_whole` if all records were replaced.
    pub(super) fn end_install(&mut self, saved: Meta, erasures: ErasureLog, is_whole: bool) {
        self.condition.end_install();
        self.erasures = erasures;
        self.progress.installed(saved, is_whole);
        // Versions may have changed without notice. Closing the channels makes watchers start again.
        self.watchers.close();
    }
}
