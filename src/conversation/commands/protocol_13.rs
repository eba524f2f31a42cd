//! Finds what came with peer protocol 13 in a command.

use super::command::Action;
use crate::record::relations::RelationKind;
use crate::record::runs::ChangeKind;
use crate::restore::RestoredVersion;

impl Action {
    pub(crate) fn needs_protocol_13(&self) -> bool {
        match self {
            Action::WriteCheckpoints(_) => true,
            Action::Restore(restore) if restore.checkpoints.is_some() => true,
            Action::Write(write) if write.copies.declared.is_some() => true,
            Action::Edit(_) | Action::RemoveRounds { .. } => true,
            Action::Relate(relation) => relation.kind == RelationKind::Edited,
            Action::Restore(restore) if restore.versions.iter().any(is_edit) => true,
            Action::TakeQueued(_) | Action::Withdraw { .. } => true,
            Action::Write(write) if write.queue.is_some() => true,
            Action::Restore(restore) if restore.has_queue() => true,
            // Forks copy only what their cluster has accepted before.
            _ => false,
        }
    }
}

fn is_edit(version: &RestoredVersion) -> bool {
    matches!(version, RestoredVersion::Change(ChangeKind::Related(to)) if to.kind == RelationKind::Edited)
}
