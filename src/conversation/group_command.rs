//! The entries of a group's log that change conversations. The first byte tells which kind an entry is.

use bytes::Bytes;

use super::codec::CodecError;
use super::command::{Action, Command, FrameLocation};
use super::command_codec::FORMAT_GUARDED;
use super::erasure::{self, ErasuresDone};
use super::marks::{self, ArchiveMarks};
use super::message::Location;
use super::overdue::{self, OverdueConversations};
use super::trims::{self, Trims};

/// One entry of a group's log, decoded.
#[allow(clippy::large_enum_variant, reason = "most are commands, and a box would cost an allocation")]
#[derive(Clone, PartialEq, Debug)]
pub enum GroupCommand {
    /// A command, and the location of every message body in order.
    Command(Command, Vec<Location>),
    Marks(ArchiveMarks),
    Trims(Trims),
    Overdue(OverdueConversations),
    ErasuresDone(ErasuresDone),
}

impl GroupCommand {
    /// Whether nodes of the first release would stop at this encoded entry, because they cannot read it.
    pub fn stops_older_nodes(encoded: &[u8]) -> bool {
        let first = encoded.first();
        let newer = [FORMAT_GUARDED, overdue::FORMAT, overdue::FORMAT_ERASING, erasure::FORMAT_DONE];
        first.is_some_and(|first| newer.contains(first))
    }

    /// Whether this encoded entry is a step of an erasure, a redaction or an expiry.
    pub fn erases(encoded: &Bytes) -> bool {
        match GroupCommand::decode(encoded.clone(), FrameLocation::default()) {
            Ok(GroupCommand::Overdue(_) | GroupCommand::ErasuresDone(_)) => true,
            // An erased conversation is removed when its last fork unpins it.
            Ok(GroupCommand::Command(command, _)) => matches!(
                command.action,
                Action::Erase | Action::Expire | Action::EraseEvent { .. } | Action::Repay(_)
            ),
            _ => false,
        }
    }

    /// Whether nodes up to protocol 5 would stop at this entry, because they cannot read it.
    pub fn needs_protocol_6(&self) -> bool {
        matches!(self, GroupCommand::Command(command, _) if command.action.needs_protocol_6())
    }

    /// Reads an entry back. `base` is where its encoding begins in the journal.
    pub fn decode(bytes: Bytes, base: FrameLocation) -> Result<GroupCommand, CodecError> {
        match bytes.first() {
            Some(&marks::FORMAT) => ArchiveMarks::decode(bytes).map(GroupCommand::Marks),
            Some(&(trims::FORMAT | trims::FORMAT_PLANNED)) => Trims::decode(bytes).map(GroupCommand::Trims),
            Some(&(overdue::FORMAT | overdue::FORMAT_ERASING)) => {
                OverdueConversations::decode(bytes).map(GroupCommand::Overdue)
            }
            Some(&erasure::FORMAT_DONE) => ErasuresDone::decode(bytes).map(GroupCommand::ErasuresDone),
            _ => Command::decode(bytes, base)
                .map(|(command, locations)| GroupCommand::Command(command, locations)),
        }
    }
}
