//! Decides when the original request is tried again. A step is a guess, and its cause may have passed.
//!
//! Probes are due on the first call of the turns 1, 2, 4, 8 and so on after the reply that has recorded the
//! oldest step in force. So a transient error costs a turn or two, and a lasting cause few rejections. The
//! turns are counted in the window, and no counter is stored.
//!
//! Those probes cannot end a step that a transient error has added to a lasting one. So the turn after a
//! further step tries the earlier ones alone.

use super::plain::{is_reply, is_written_by_user};
use crate::request::Shown;

/// Replies pass some steps on. Once the reply that has recorded them has left the window, a probe is due
/// after every this many events.
const EVENTS_BETWEEN_PROBES: u64 = 128;

/// A reply that has a step in force.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) seq: u64,
    /// Whether it has only passed the step on.
    pub(super) is_inherited: bool,
}

impl Lease {
    pub(super) fn is_probe_due(self, messages: &[Shown<'_>]) -> bool {
        let turns = self.turns_up_to_a_new_one(messages);
        let period = |seq: u64| seq / EVENTS_BETWEEN_PROBES;
        match turns[..] {
            _ if !self.is_inherited => turns.len().is_power_of_two(),
            [.., previous, newest] => period(previous) < period(newest),
            _ => turns.iter().any(|newest| period(self.seq - 1) < period(*newest)),
        }
    }

    pub(super) fn begins_first_turn(self, messages: &[Shown<'_>]) -> bool {
        self.turns_up_to_a_new_one(messages).len() == 1
    }

    /// Where each turn after the reply begins. Empty if the newest has a reply already. Within a turn, a
    /// model may need the reasoning that it has written under the step, so only the first call is a probe.
    fn turns_up_to_a_new_one(self, messages: &[Shown<'_>]) -> Vec<u64> {
        let mut turns = Vec::new();
        let mut awaits_reply = false;
        for shown in messages.iter().filter(|shown| shown.seq > self.seq) {
            if is_reply(shown) {
                awaits_reply = false;
            } else if !awaits_reply && is_written_by_user(shown) {
                turns.push(shown.seq);
                awaits_reply = true;
            }
        }
        if awaits_reply { turns } else { Vec::new() }
    }
}
