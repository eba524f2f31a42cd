//! Finds what came with peer protocol 12 in a command.

use bytes::Bytes;

use super::command::Action;
use crate::fork::{Fill, FillPart};
use crate::record::runs::ChangeKind;
use crate::restore::RestoredVersion;

impl Action {
    pub(crate) fn needs_protocol_12(&self) -> bool {
        match self {
            action if action.has_overflows() || action.has_receipts() => true,
            Action::Write(write) => !write.copies.is_empty(),
            Action::Switch(switch) => switch.knows_revisions,
            Action::Relate(relation) => relation.kind.needs_protocol_12(),
            Action::Fill(Fill { part: FillPart::Bodies { bodies, .. }, .. }) => bodies.iter().any(Bytes::is_empty),
            Action::Restore(restore) => restore.versions.iter().any(|version| {
                matches!(version, RestoredVersion::Change(ChangeKind::Related(to)) if to.kind.needs_protocol_12())
            }),
            // Forks copy only what their cluster has accepted before.
            _ => false,
        }
    }
}
