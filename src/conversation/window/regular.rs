//! Recognises rounds and turns that need no repair: they have no reasoning, and each call is directly
//! followed by its results. An agent's window has thousands of them, and this takes a fraction of the time of
//! editing them.

use super::turns::Line;
use crate::messages::side::Side;
use crate::messages::tool_use::ToolUse;

/// Matches results with their calls, from the newest line to the oldest.
#[derive(Default)]
pub(super) struct Regular {
    /// The message with the calls that the results so far belong to.
    call_seq: u64,
    /// One bit for each call of that message that has a result. Reset to 0 when the message is reached.
    resolved: u8,
}

impl Regular {
    /// Takes the next older line, and returns whether the lines so far are still regular.
    #[inline]
    pub(super) fn accepts(&mut self, line: &Line) -> bool {
        match (line.tool_use, line.side) {
            (ToolUse::None, _) => self.resolved == 0,
            (ToolUse::Calls(calls), Side::Assistant) => {
                (line.seq, calls) == (self.call_seq, std::mem::take(&mut self.resolved))
            }
            (ToolUse::Results { back, calls }, Side::Results) => {
                let call_seq = line.seq.saturating_sub(back.into());
                let is_same_round = self.resolved == 0 || call_seq == self.call_seq;
                *self = Regular { call_seq, resolved: self.resolved | calls };
                is_same_round
            }
            _ => false,
        }
    }
}

pub(super) fn is_regular(round: &[Line]) -> bool {
    let mut regular = Regular::default();
    round.iter().all(|line| regular.accepts(line)) && regular.resolved == 0
}
