//! When a conversation needs attention without a request, and how a group finds it by a pin.
//!
//! The store keeps an ordered list of these keys, so that the leader of a group finds what is due without
//! looking at every conversation. The record tells what has to be done then.

use std::collections::BTreeSet;

use crate::Conversation;
use crate::record::pins::ForkRef;

/// Why a conversation is listed. Times are in ms since 1970.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Due {
    /// Forks copy from the conversation, or it is hidden.
    Pinned,
    Expires {
        at_ms: u64,
    },
    /// The conversation is the source of a [pin](crate::record::pins) that has no IDs.
    Source {
        pin: u64,
    },
    /// The conversation is the fork of a pin that has no IDs. `group` is the source's group.
    Fork {
        group: u16,
        pin: u64,
    },
    /// The conversation's replies need attention at this time. 0 while a reply is open.
    Replies {
        at_ms: u64,
    },
}

const PINS: u64 = 1 << 63;
const REPLIES: u64 = PINS | 1 << 62;
/// The lowest bits of a pin's key are its number. The bits above are for the source's group.
const PIN_BITS: u32 = 52;

impl Due {
    /// The key that the index stores and nodes exchange. Keys sort in the same order as the values.
    pub fn key(self) -> u64 {
        match self {
            Due::Pinned => 0,
            Due::Expires { at_ms } => at_ms.max(1),
            Due::Source { pin } => PINS | pin,
            Due::Fork { group, pin } => PINS | (u64::from(group) + 1) << PIN_BITS | pin,
            Due::Replies { at_ms } => REPLIES.saturating_add(at_ms),
        }
    }

    /// The time at which this is due, or 0 if it has no time.
    pub fn at_ms(self) -> u64 {
        if let Due::Expires { at_ms } | Due::Replies { at_ms } = self { at_ms } else { 0 }
    }

    pub fn of_key(key: u64) -> Due {
        let pin = key & ((1 << PIN_BITS) - 1);
        match key {
            0 => Due::Pinned,
            1..PINS => Due::Expires { at_ms: key },
            PINS..REPLIES => match ((key - PINS) >> PIN_BITS) as u16 {
                0 => Due::Source { pin },
                group => Due::Fork { group: group - 1, pin },
            },
            REPLIES.. => Due::Replies { at_ms: key - REPLIES },
        }
    }
}

impl Conversation {
    /// All reasons for which the conversation is listed. Most conversations have none.
    pub fn due(&self) -> BTreeSet<Due> {
        let pinned = (self.is_hidden() || !self.generation.pins.is_empty()).then_some(Due::Pinned);
        // A hidden conversation has ended already.
        let expires =
            self.due_ms().filter(|_| !self.is_hidden()).map(|at_ms| Due::Expires { at_ms: at_ms.max(1) });
        let unnamed = self.generation.pins.iter().filter(|pin| matches!(pin.fork, ForkRef::In(_)));
        let as_source = unnamed.map(|pin| Due::Source { pin: pin.number });
        let as_fork = self.source_pin().map(|(group, pin)| Due::Fork { group, pin });
        // The leader always watches a lease, as it does an open reply.
        let replies = self.lease().map(|_| 0).or(self.replies.due_ms()).map(|at_ms| Due::Replies { at_ms });
        pinned.into_iter().chain(expires).chain(as_source).chain(as_fork).chain(replies).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_keys() {
        let keys = [
            (Due::Pinned, 0),
            (Due::Expires { at_ms: 9 }, 9),
            (Due::Source { pin: 9 }, 0x8000_0000_0000_0009),
            (Due::Fork { group: 0, pin: 9 }, 0x8010_0000_0000_0009),
            (Due::Fork { group: 255, pin: 9 }, 0x9000_0000_0000_0009),
            (Due::Replies { at_ms: 0 }, 0xc000_0000_0000_0000),
        ];
        assert!(keys.is_sorted_by_key(|(due, _)| due));
        for (due, key) in keys {
            assert_eq!((due.key(), Due::of_key(key)), (key, due));
        }
    }
}
