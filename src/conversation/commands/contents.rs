//! What an action carries.

use super::command::{Action, OLDEST_PROTOCOL};
use super::replies::{EndReply, ReplyStep};
use crate::messages::hints::Receipt;
use crate::messages::kinds::is_reasoning;

impl Action {
    /// The oldest version of the peer protocol whose nodes read it and apply it alike.
    pub(crate) fn required_protocol(&self) -> u16 {
        OLDEST_PROTOCOL
    }

    /// Records that its replies with reasoning but no receipt were written from a window of this release.
    pub fn mark_missing_receipts(&mut self) {
        let messages = match self {
            Action::Append { messages, .. } => messages.as_mut_slice(),
            Action::Compact { replacement, .. } | Action::Summarise { replacement, .. } => replacement,
            Action::Write(write) => &mut write.messages,
            Action::Edit(edit) => std::slice::from_mut(&mut edit.message),
            Action::ChangeReply(change) => match &mut change.step {
                ReplyStep::End(EndReply { events: Some(events), .. }) | ReplyStep::Finish { events, .. } => {
                    &mut events.messages
                }
                _ => return,
            },
            _ => return,
        };
        for message in messages {
            if message.parts.iter().any(|part| is_reasoning(&part.kind)) {
                message.hints.receipt.get_or_insert(Receipt::UNKNOWN);
            }
        }
    }
}
