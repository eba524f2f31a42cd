//! The changes that take something away: rewinds, removals and redactions.
//!
//! Each edit records a relation for every run that it copies, so these few changes can be lost among
//! hundreds of thousands. A conversation with relations therefore keeps them in memory once they were needed.

use std::borrow::Cow;

use super::history::Log;
use super::relations::RelationKind;
use super::runs::{Change, ChangeKind, HistoryError};

/// A rewind, removal or redaction, paired with the seq of the last event before it.
pub(crate) type Loss = (u64, Change);

impl ChangeKind {
    pub(crate) fn is_loss(&self) -> bool {
        match self {
            ChangeKind::Related(relation) => relation.kind == RelationKind::Removed,
            ChangeKind::Redacted { .. } => true,
            _ => self.gap().is_some(),
        }
    }
}

impl<'a> Log<'a> {
    /// All losses of the conversation, oldest first.
    pub(crate) fn losses(self) -> Result<Cow<'a, [Loss]>, HistoryError> {
        let find = || {
            let changes = self.changes(..)?;
            changes.filter(|read| read.as_ref().map_or(true, |(_, change)| change.kind.is_loss())).collect()
        };
        match self.conversation.annotations.as_ref().filter(|annotations| annotations.has_relations) {
            Some(annotations) => Ok(Cow::Borrowed(annotations.losses.get_or_find(find)?.as_slice())),
            None => find().map(Cow::Owned),
        }
    }
}
