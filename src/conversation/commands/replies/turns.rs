//! Enforces one turn at a time: a command that begins or rewinds a turn is not applied while a reply is open.
//!
//! Applying a command never stops a reply, but only rejects the command. For `if_replying: "stop"`, that
//! rejection comes after all other checks have passed, and includes the version. The proposer stops the
//! replies and proposes the command again with that version in
//! [`Guard::stopped_at`](crate::Guard::stopped_at). The second attempt is checked against the log at that
//! version, so the events of the stopped replies do not change what the command means.

use std::ops::Range;

use crate::commands::apply::ChangeTo;
use crate::messages::kinds::{is_silent, is_whole_exchange};
use crate::record::rejection::Stopped;
use crate::record::transcript::Transcript;
use crate::{Action, Command, Conversation, NewMessage, Rejection, Revisions, RoleKind, ToolRef, Write};

/// What a new reply, a rewind or a user message does while a reply is open. The ordinals are persisted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum IfReplying {
    #[default]
    Reject = 0,
    Stop = 1,
    /// Applies the command despite open replies. Rewinds are still rejected. An edit proceeds only if a
    /// single reply is open, so that its writer can correct its own turn.
    Proceed = 2,
    /// Begins a reply despite open replies, and makes it a message version of theirs. Proposers use this
    /// instead of `Proceed` for every new reply.
    Beside = 3,
}

impl IfReplying {
    pub fn proceeds(self) -> bool {
        matches!(self, IfReplying::Proceed | IfReplying::Beside)
    }
}

impl ChangeTo<'_> {
    /// Rejects a rewind, or the closing of the conversation, while a reply is open. `keeps` is the last event
    /// that the command relies on, if it names one.
    pub(crate) fn check_no_reply(&self, keeps: Option<u64>) -> Result<(), Rejection> {
        let command = self.entry.command;
        let open = || self.conversation.replies.unfinished();
        // A reply may always append its own events, whatever they are, because they end its turn.
        if open().next().is_none() || matches!(command.action, Action::ChangeReply(_)) {
            return Ok(());
        }
        // The edit gives later messages new seqs. A reply that continues one of them would lose it, and
        // replies side by side would lose their common parent.
        if command.edits_during_reply() && open().count() == 1 && open().all(|it| it.continues.is_none()) {
            return Ok(());
        }
        let replies = open().map(|reply| reply.info.id.clone()).collect();
        // A stop replaces the message that a reply continues, so the command could not keep it.
        let keeps_continued = open().any(|reply| reply.continues.is_some() && reply.continues <= keeps);
        if self.rules().judges_stop_by_version() && command.stops_replies() && !keeps_continued {
            return Err(Rejection::StopFirst { replies, version: self.conversation.version() });
        }
        Err(Rejection::Replying { replies })
    }

    /// Rejects a new turn while a reply is open, unless the command is to proceed.
    pub(crate) fn check_turn(&self, keeps: Option<u64>) -> Result<(), Rejection> {
        if self.entry.command.guard.if_replying.proceeds() { Ok(()) } else { self.check_no_reply(keeps) }
    }

    /// Like [`Self::check_turn`], if one of these new messages begins a turn.
    pub(crate) fn check_turn_of<'m>(
        &self,
        messages: impl IntoIterator<Item = &'m NewMessage>,
        keeps: Option<u64>,
    ) -> Result<(), Rejection> {
        let is_turn = !self.conversation.replies.is_empty() && messages.into_iter().any(begins_turn);
        if is_turn { self.check_turn(keeps) } else { Ok(()) }
    }

    /// The log by which the IDs of a command's messages are judged. It lacks the events of the replies that
    /// the command has stopped, unless others have written too: one of them may be a retry of this command.
    pub(crate) fn transcript(&self) -> Result<Transcript<'_>, Stopped> {
        let stopped_at = self.entry.command.guard.stopped_at;
        self.transcript_at(stopped_at.filter(|version| self.conversation.only_replies_ended_since(*version)))
    }

    /// The log at a version of this generation. Otherwise the current log.
    pub(crate) fn transcript_at(&self, version: Option<u64>) -> Result<Transcript<'_>, Stopped> {
        let version = version.filter(|version| self.conversation.has_version(*version));
        Ok(Transcript::at(self.log(), version.map_or(u64::MAX, |version| self.conversation.inner(version)))?)
    }
}

impl Conversation {
    /// Whether every version after this one was made by the end of a reply, or by the join that followed.
    pub(crate) fn only_replies_ended_since(&self, version: u64) -> bool {
        let made: u64 = self.ends_of_replies_since(version).map(|made| made.end - made.start).sum();
        version >= self.first_version() && version.checked_add(made) == Some(self.version())
    }

    /// The versions after this one that were made by the end of a reply, or by the join that followed.
    pub(crate) fn ends_of_replies_since(&self, version: u64) -> impl Iterator<Item = Range<u64>> {
        let ends = self.replies.list.iter().filter_map(move |reply| {
            let end = reply.info.end.as_ref().filter(|end| end.version > version)?;
            let made = reply.details.as_ref().map_or(end.seqs.len() as u64, |details| details.versions_made);
            let after = end.version + 1;
            Some(after.saturating_sub(made)..after.max(made))
        });
        let join = self.joined().map(|joined| {
            let first = self.outer(joined.last_at) + 1;
            first..first + self.joined_since(self.inner(version))
        });
        ends.chain(join)
    }
}

/// Whether a message begins a turn. The role is not enough, because some providers put tool results into
/// messages with the user's role.
pub(crate) fn begins_turn(message: &NewMessage) -> bool {
    let mut says = false;
    let mut has_result = false;
    for part in message.parts.iter().filter(|part| !is_silent(&part.kind)) {
        match part.tool {
            ToolRef::Result(id) if !is_whole_exchange(&part.kind) => has_result |= id.is_some(),
            _ => says = true,
        }
    }
    message.role == RoleKind::User && says && !has_result
}

impl Write {
    /// Whether it has a user message.
    pub fn begins_turn(&self) -> bool {
        self.messages.iter().any(begins_turn)
    }

    /// Whether it speaks for the assistant, without a user message, a tool call or a result. Such a write
    /// passes an open reply, whose writer may append its own output.
    pub fn only_answers(&self) -> bool {
        let speaks = |message: &NewMessage| {
            message.role == RoleKind::Other && message.parts.iter().any(|part| !is_silent(&part.kind))
        };
        self.messages.iter().any(speaks) && !self.begins_turn() && !self.uses_tools()
    }

    pub(crate) fn uses_tools(&self) -> bool {
        self.messages.iter().flat_map(|message| &message.parts).any(|part| part.tool != ToolRef::None)
    }
}

impl Command {
    /// Whether the open replies are to be stopped if the command is rejected because of them.
    pub fn stops_replies(&self) -> bool {
        self.action.contents().closes || self.guard.if_replying == IfReplying::Stop
    }

    /// Whether it is an edit that leaves an open reply open.
    fn edits_during_reply(&self) -> bool {
        matches!(self.action, Action::Edit(_)) && self.guard.if_replying.proceeds()
    }

    /// Prepares a command for another attempt. Its conditions held when it was rejected, and then its
    /// proposer brought the conversation to `version`: by letting the queue join, or by stopping replies
    /// under [`Rules::Protocol7`](crate::Rules). So if it required a version, it now requires that one.
    pub fn follow_replies(&mut self, version: u64) {
        let named_revisions = self.guard.one_of.take_if(|one_of| *one_of != Revisions::Any);
        if self.guard.version.is_some() || named_revisions.is_some() {
            self.guard.version = Some(version);
        }
        self.guard.transcript = self.guard.transcript.and(Some(version));
        if let Action::Append { if_version: Some(expected), .. } = &mut self.action {
            *expected = version;
        }
    }
}
