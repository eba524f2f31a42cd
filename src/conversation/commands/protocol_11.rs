//! Finds what came with peer protocol 11 in a command: the policy `auto`, and the [`Hints`] of messages.
//! Protocol 12 has added receipts to these, and overflows.

use super::command::{Action, Put};
use super::replies::{EndReply, ReplyStep};
use crate::messages::hints::{Hints, Receipt};
use crate::messages::kinds::is_reasoning;
use crate::messages::message::NewMessage;
use crate::record::runs::ChangeKind;
use crate::restore::RestoredVersion;

impl Action {
    pub(crate) fn needs_protocol_11(&self) -> bool {
        self.sets_auto() || self.has_hints(|hints| hints != Hints::NONE)
    }

    /// Whether it would do less than its client asked for without protocol 11. Billed input only refines
    /// estimates.
    pub fn asks_for_protocol_11(&self) -> bool {
        self.sets_auto() || self.has_hints(|hints| hints.is_pinned)
    }

    pub fn has_receipts(&self) -> bool {
        self.has_hints(|hints| hints.receipt.is_some())
    }

    pub(crate) fn has_overflows(&self) -> bool {
        let is_overflow =
            |version: &_| matches!(version, RestoredVersion::Change(ChangeKind::Overflow { .. }));
        match self {
            Action::Restore(restore) => restore.versions.iter().any(is_overflow),
            _ => matches!(self, Action::Overflow { .. }),
        }
    }

    /// Removes the hints from the messages that it appends.
    pub fn drop_hints(&mut self) {
        self.change_hints(|message| message.hints = Hints::NONE);
    }

    pub fn drop_receipts(&mut self) {
        self.change_hints(|message| message.hints.receipt = None);
    }

    /// Records that its replies with reasoning but no receipt were written from a window of this release.
    pub fn mark_missing_receipts(&mut self) {
        self.change_hints(|message| {
            if message.parts.iter().any(|part| is_reasoning(&part.kind)) {
                message.hints.receipt.get_or_insert(Receipt::UNKNOWN);
            }
        });
    }

    fn change_hints(&mut self, change: fn(&mut NewMessage)) {
        let messages = match self {
            Action::Append { messages, .. } => messages,
            Action::Compact { replacement, .. } | Action::Summarise { replacement, .. } => replacement,
            Action::Write(write) => &mut write.messages,
            Action::Edit(edit) => return change(&mut edit.message),
            Action::ChangeReply(change) => match &mut change.step {
                ReplyStep::End(EndReply { events: Some(events), .. }) | ReplyStep::Finish { events, .. } => {
                    &mut events.messages
                }
                _ => return,
            },
            _ => return,
        };
        messages.iter_mut().for_each(change);
    }

    fn has_hints(&self, is_meant: impl Fn(Hints) -> bool) -> bool {
        let has_them = |message: &NewMessage| is_meant(message.hints);
        match self {
            Action::Append { messages, .. }
            | Action::Compact { replacement: messages, .. }
            | Action::Summarise { replacement: messages, .. } => messages.iter().any(has_them),
            Action::Write(write) => write.messages.iter().any(has_them),
            Action::Edit(edit) => has_them(&edit.message),
            Action::ChangeReply(change) => change.events().is_some_and(|of| of.messages.iter().any(has_them)),
            Action::Restore(restore) => restore.messages().any(has_them),
            // Forks copy only what their cluster has accepted before.
            _ => false,
        }
    }

    fn sets_auto(&self) -> bool {
        let is_auto = |put: &Put| put.policy.as_ref().is_some_and(|policy| policy.auto().is_some());
        match self {
            Action::Put(put) => is_auto(put),
            Action::Write(write) => write.create.as_ref().is_some_and(is_auto),
            Action::Restore(restore) => restore.versions.iter().any(|version| match version {
                RestoredVersion::Change(ChangeKind::Created(then) | ChangeKind::Settings(then)) => {
                    then.policy.auto().is_some()
                }
                _ => false,
            }),
            _ => false,
        }
    }
}
