//! One turn at a time: nothing that begins or takes back a turn lands while a reply is open.
//!
//! Apply only refuses. To stop the replies, the proposer does so after the refusal and proposes again.

use crate::commands::apply::ChangeTo;
use crate::messages::kinds::{is_silent, is_whole_exchange};
use crate::{Action, Command, NewMessage, Refusal, Revisions, RoleKind, ToolRef};

/// What a beginning, a rewind or a message of the user does while a reply is open. The ordinals are
/// persisted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum IfReplying {
    #[default]
    Reject = 0,
    Stop = 1,
    /// Counts as `Reject` for rewinds.
    Proceed = 2,
}

impl ChangeTo<'_> {
    /// Refuses while a reply is open. For rewinds and for closing the conversation.
    pub(crate) fn check_no_reply(&self) -> Result<(), Refusal> {
        // The events of a reply end its turn, whatever they are.
        if self.conversation.replies.is_empty() || matches!(self.entry.command.action, Action::ChangeReply(_))
        {
            return Ok(());
        }
        let replies: Vec<_> =
            self.conversation.replies.unfinished().map(|open| open.info.id.clone()).collect();
        if replies.is_empty() { Ok(()) } else { Err(Refusal::Replying { replies }) }
    }

    /// Refuses a new turn while a reply is open, unless the command is to proceed.
    pub(super) fn check_turn(&self) -> Result<(), Refusal> {
        if self.entry.command.guard.if_replying == IfReplying::Proceed {
            Ok(())
        } else {
            self.check_no_reply()
        }
    }

    /// The same if one of these new messages begins a turn.
    pub(crate) fn check_turn_of<'m>(
        &self,
        messages: impl IntoIterator<Item = &'m NewMessage>,
    ) -> Result<(), Refusal> {
        let is_turn = !self.conversation.replies.is_empty() && messages.into_iter().any(begins_turn);
        if is_turn { self.check_turn() } else { Ok(()) }
    }
}

/// Whether the user says something. Some providers put tool results into messages with the user's role.
fn begins_turn(message: &NewMessage) -> bool {
    let (mut says, mut answers_call) = (false, false);
    for part in message.parts.iter().filter(|part| !is_silent(&part.kind)) {
        match part.tool {
            ToolRef::Result(id) if !is_whole_exchange(&part.kind) => answers_call |= id.is_some(),
            _ => says = true,
        }
    }
    message.role == RoleKind::User && says && !answers_call
}

impl Command {
    /// Whether the open replies are to be stopped if the command is refused because of them.
    pub fn stops_replies(&self) -> bool {
        match &self.action {
            Action::Tombstone => true,
            Action::Write(write) if write.close => true,
            _ => self.guard.if_replying == IfReplying::Stop,
        }
    }

    /// Prepares the command for another attempt. Its conditions held when it was refused, and then the
    /// stopped replies brought the conversation to `version`. So if it required a version, it now requires
    /// that one.
    pub fn follow_replies(&mut self, version: u64) {
        let named_revisions = self.guard.one_of.take_if(|one_of| *one_of != Revisions::Any);
        if self.guard.version.is_some() || named_revisions.is_some() {
            self.guard.version = Some(version);
        }
        if let Action::Append { if_version: Some(expected), .. } = &mut self.action {
            *expected = version;
        }
    }
}
