//! When a conversation needs attention without a request, and how a group finds it by a pin.
//!
//! The store keeps a list of these times, so that the leader of a group finds what is due without looking at
//! every conversation. The record tells what has to be done then.
//!
//! The same list also finds the source and the fork of a pin that has no ids (see `pins`). Each has a lookup
//! key in the list: a number larger than any time.

use std::collections::BTreeSet;

use crate::Conversation;
use crate::fork::pins::ForkRef;

/// The due time of work that must be done immediately. It comes before all others.
pub const IMMEDIATELY: u64 = 0;
/// All times are below this number. The lookup keys of pins begin here.
pub const TIMES_END: u64 = 1 << 63;
/// A conversation with replies is listed under this key plus the time at which they need attention, or under
/// exactly this key while one is open. It is above the lookup keys of pins.
pub const REPLIES_DUE: u64 = TIMES_END | 1 << 62;
/// The lowest bits of a lookup key are the number of the pin. The bits above are for the source's group.
const PIN_BITS: u32 = 52;

/// Where a group finds the source of one of its pins.
pub fn source_lookup_key(pin: u64) -> u64 {
    TIMES_END | pin
}

/// Where a group finds the fork of a pin. `group` is that of the source.
pub fn fork_lookup_key(group: u16, pin: u64) -> u64 {
    TIMES_END | (u64::from(group) + 1) << PIN_BITS | pin
}

impl Conversation {
    /// The times in ms since 1970 at which the conversation needs attention: [`IMMEDIATELY`] while forks copy
    /// from it or it is hidden, and when it expires. The lookup keys of its pins and its replies follow. Most
    /// conversations have none of all this.
    pub fn due_times(&self) -> BTreeSet<u64> {
        let pins = (self.is_hidden() || !self.generation.pins.is_empty()).then_some(IMMEDIATELY);
        // A hidden conversation has ended already.
        let ends = self.due_ms().filter(|_| !self.is_hidden()).map(|due_ms| due_ms.max(IMMEDIATELY + 1));
        let unnamed = self.generation.pins.iter().filter(|pin| matches!(pin.fork, ForkRef::In(_)));
        let as_source = unnamed.map(|pin| source_lookup_key(pin.number));
        let as_fork = self.source_pin().map(|(group, pin)| fork_lookup_key(group, pin));
        let replies = self.replies.due_ms().map(|due_ms| REPLIES_DUE.saturating_add(due_ms));
        pins.into_iter().chain(ends).chain(as_source).chain(as_fork).chain(replies).collect()
    }
}
