//! Ends fallback steps within a turn. An agent may call its model a hundred times before the user writes
//! again.
//!
//! - **The limit of `half` is lifted** on the next call. The window keeps its cut and grows from there, so
//!   the prompt cache and bound reasoning stay valid. If a call fails twice, the limit is held once more,
//!   and lifted after 8 and after 64 calls under it. An outage proves less than a rejection, so after one
//!   it is lifted after 2, 4, 8 and so on.
//! - **The other steps are probed** on the calls 1, 2, 4, 8 and so on after their reply. The first rounds of
//!   a turn do not count, so a chat with a few tools pays for no such probe.

use super::in_force::Origin;
use super::plain::{is_reply, is_written_by_user};
use super::{Limit, Recorded};
use crate::reduce::has_reasoning;
use crate::request::Shown;

/// A turn with this many tool rounds is an agent's.
const AGENT_ROUNDS_MIN: usize = 4;
/// A limit is lifted whenever the number of calls made under it is a power of this base. If the provider's
/// limit is permanent, each lift costs two rejections.
const LIFT_BASE: u32 = 8;
const LIFT_BASE_AFTER_OUTAGE: u32 = 2;

/// A turn whose next call follows a tool round.
pub(super) struct OpenTurn<'m, 'a> {
    messages: &'m [Shown<'a>],
    /// The seq of the turn's user message, or 0 if the window does not contain it.
    pub(super) began_at: u64,
    rounds: usize,
    /// The first seq of each reply in the window that follows at least [`AGENT_ROUNDS_MIN`] rounds of its
    /// turn.
    late_replies: Vec<u64>,
}

impl<'m, 'a> OpenTurn<'m, 'a> {
    pub(super) fn of(messages: &'m [Shown<'a>]) -> Option<OpenTurn<'m, 'a>> {
        let mut turn = OpenTurn { messages, began_at: 0, rounds: 0, late_replies: Vec::new() };
        let mut follows_reply = false;
        for shown in messages {
            let is_reply = is_reply(shown);
            if is_reply && !follows_reply {
                turn.late_replies.extend((turn.rounds >= AGENT_ROUNDS_MIN).then_some(shown.seq));
                turn.rounds += 1;
            } else if !is_reply && is_written_by_user(shown) {
                (turn.began_at, turn.rounds) = (shown.seq, 0);
            }
            follows_reply = is_reply;
        }
        (turn.rounds > 0 && !follows_reply).then_some(turn)
    }

    /// The limit for the next call.
    pub(super) fn limit(&self, recorded: &Recorded) -> Limit {
        let base = if recorded.is_held_after_outage { LIFT_BASE_AFTER_OUTAGE } else { LIFT_BASE };
        let is_due = |calls: u32| calls.checked_ilog(base).is_some_and(|power| base.pow(power) == calls);
        match recorded.in_force.passed_on.limit {
            Limit::Held(budget) if recorded.held_calls.is_some_and(is_due) => Limit::Lifted(budget),
            limit => limit,
        }
    }

    /// Whether the next call omits all steps but `half`.
    pub(super) fn is_probe_due(&self, recorded: &Recorded) -> bool {
        let Some(Origin::Recorded(origin)) = recorded.in_force.origin_besides_limit else { return false };
        let calls = 1 + self.late_replies.iter().filter(|seq| **seq > origin).count();
        // If the last call needed a further fallback step, the cause of the rejections persists.
        let newest = recorded.before_newest.as_ref().map(|(seq, _)| seq).filter(|seq| **seq > origin);
        let has_recurred = newest.is_some() && newest == self.late_replies.last();
        self.rounds >= AGENT_ROUNDS_MIN && calls.is_power_of_two() && !has_recurred
    }

    pub(super) fn has_reasoning(&self) -> bool {
        self.messages
            .iter()
            .rev()
            .take_while(|shown| shown.seq > self.began_at)
            .any(|it| has_reasoning(it.body))
    }
}
