//! Finds what came with peer protocol 13 in a command.

use super::command::Action;

impl Action {
    pub(crate) fn needs_protocol_13(&self) -> bool {
        match self {
            Action::WriteCheckpoints(_) => true,
            Action::Restore(restore) if restore.checkpoints.is_some() => true,
            Action::Write(write) if write.copies.declared.is_some() => true,
            // Forks copy only what their cluster has accepted before.
            _ => false,
        }
    }
}
