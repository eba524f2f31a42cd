//! The entries of a group's log that change conversations. The first byte tells which kind an entry is.

use bytes::Bytes;

use super::command::{Action, Command, OLDEST_PROTOCOL};
use crate::ConversationId;
use crate::codec::CodecError;
use crate::messages::codec::FrameLocation;
use crate::messages::message::Location;
use crate::replies::chunks::{self, ChunkWrite};
use crate::retention::absent_archive::{self, AbsentArchive};
use crate::retention::erasure::{self, ErasuresDone};
use crate::retention::overdue::{self, OverdueConversations};
use crate::retention::restored_erasures::{self, RestoredErasures};
use crate::retention::trims::{self, Trims};
use crate::retention::watermarks::{self, Watermarks};

/// One entry of a group's log, decoded.
#[allow(clippy::large_enum_variant, reason = "most are commands, and a box would cost an allocation")]
#[derive(Clone, PartialEq, Debug)]
pub enum GroupCommand {
    /// A command, and the location of every message body in order.
    Command(Command, Vec<Location>),
    Watermarks(Watermarks),
    Trims(Trims),
    Overdue(OverdueConversations),
    ErasuresDone(ErasuresDone),
    AbsentArchive(AbsentArchive),
    RestoredErasures(RestoredErasures),
    /// Writes to replies, each with the location of its chunks.
    Chunks(Vec<(ChunkWrite, Location)>),
}

impl GroupCommand {
    /// The oldest version of the peer protocol whose nodes can read and apply this entry. Older nodes would
    /// stop at it, so it is proposed only once the cluster requires that version.
    pub fn required_protocol(&self) -> u16 {
        match self {
            GroupCommand::Command(command, _) => command.required_protocol(),
            GroupCommand::AbsentArchive(_)
            | GroupCommand::RestoredErasures(_)
            | GroupCommand::Watermarks(_)
            | GroupCommand::Trims(_)
            | GroupCommand::Overdue(_)
            | GroupCommand::ErasuresDone(_)
            | GroupCommand::Chunks(_) => OLDEST_PROTOCOL,
        }
    }

    /// Whether this encoded entry is a step of an erasure, a redaction or an expiry.
    pub fn erases(encoded: &Bytes) -> bool {
        match GroupCommand::decode(encoded.clone(), FrameLocation::default()) {
            Ok(GroupCommand::Overdue(_) | GroupCommand::ErasuresDone(_) | GroupCommand::AbsentArchive(_)) => {
                true
            }
            Ok(GroupCommand::Command(command, _)) => command.action.contents().erases,
            _ => false,
        }
    }

    /// Reads an entry back. `base` is where its encoding begins in the journal.
    pub fn decode(bytes: Bytes, base: FrameLocation) -> Result<GroupCommand, CodecError> {
        match bytes.first() {
            Some(&watermarks::FORMAT) => Watermarks::decode(bytes).map(GroupCommand::Watermarks),
            Some(&(trims::FORMAT | trims::FORMAT_PLANNED | trims::FORMAT_WITH_SYSTEM)) => {
                Trims::decode(bytes).map(GroupCommand::Trims)
            }
            Some(&(overdue::FORMAT | overdue::FORMAT_ERASING | overdue::FORMAT_IDENTIFYING)) => {
                OverdueConversations::decode(bytes).map(GroupCommand::Overdue)
            }
            Some(&absent_archive::FORMAT) => AbsentArchive::decode(bytes).map(GroupCommand::AbsentArchive),
            Some(&(erasure::FORMAT_DONE | erasure::FORMAT_DONE_WITHOUT_ARCHIVE)) => {
                ErasuresDone::decode(bytes).map(GroupCommand::ErasuresDone)
            }
            Some(&(restored_erasures::FORMAT | restored_erasures::FORMAT_IDENTIFIED)) => {
                RestoredErasures::decode(bytes).map(GroupCommand::RestoredErasures)
            }
            Some(&chunks::FORMAT) => ChunkWrite::decode(bytes, base).map(GroupCommand::Chunks),
            _ => Command::decode(bytes, base)
                .map(|(command, locations)| GroupCommand::Command(command, locations)),
        }
    }
}

impl OverdueConversations {
    /// The command that ends one of the conversations.
    pub fn command(&self, id: &ConversationId) -> Command {
        let action = if self.erases() { Action::Erase } else { Action::Expire };
        let mut command = Command::new(id.clone(), self.now_ms(), action);
        if self.identifies_erased() {
            command.identify_erased();
        }
        command
    }
}
