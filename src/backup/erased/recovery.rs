//! Lets an export recover a conversation although it was erased. Its redactions still apply.

use std::collections::BTreeSet;
use std::ops::Range;

use super::reach::{Erased, NOBODY, Reach};
use crate::conversation::{ConversationId, IdDigest, RestoredErasure, Saved};

impl Erased {
    /// Returns the erasures for which a restore leaves this conversation out, in the order of their versions.
    pub(crate) fn erasures_of(&self, id: &ConversationId, saved: &Saved) -> Vec<RestoredErasure> {
        let reaching = self
            .after(id, saved.first_version)
            .filter(|(erasure, entry)| erasure.seq == 0 && self.reach(erasure, entry, saved) >= Reach::Doubt);
        reaching.map(|(erasure, _)| *erasure).collect()
    }

    /// Whether a conversation that was saved up to `version` had further changes before this erasure.
    /// Redactions do not count, because they are repeated.
    pub(crate) fn has_changes_between(
        &self,
        id: &ConversationId,
        version: u64,
        erasure: &RestoredErasure,
    ) -> bool {
        let redactions =
            self.after(id, version).filter(|(it, _)| it.seq > 0 && it.below_version < erasure.below_version);
        version + 1 + (redactions.count() as u64) < erasure.below_version
    }

    /// Discards the erasures of this conversation, so that [`Erased::judge`] finds its redactions.
    ///
    /// The conversation may have been recovered before. Its import then had the same creation date and the
    /// same seqs, but later versions and new times of storage. A redaction in that import loses its identity
    /// here, so that it reaches the same seq in the saved conversation.
    pub(crate) fn overrule(&mut self, id: &ConversationId, saved: &Saved) {
        let erasures = self.erasures_of(id, saved);
        let Some(first) = erasures.first() else { return };
        let in_import = self.after(id, first.below_version).map(|(erasure, _)| *erasure).filter(|erasure| {
            erasure.seq > 0 && erasure.identity.is_some_and(|it| it.created_ms == saved.identity.created_ms)
        });
        for redaction in Vec::from_iter(in_import) {
            if let Some(entry) = self.entries.remove(&redaction) {
                self.entries.insert(RestoredErasure { identity: None, ..redaction }, entry);
            }
        }
        for erasure in &erasures {
            self.entries.remove(erasure);
        }
    }

    /// Returns the IDs of the conversations that were erased in this period.
    pub(crate) fn ids_erased_within(&self, period_ms: &Range<u64>) -> BTreeSet<IdDigest> {
        let whole = self.entries.keys().filter(|it| it.seq == 0 && it.identity != Some(NOBODY));
        whole.filter(|erasure| period_ms.contains(&erasure.at_ms)).map(|erasure| erasure.id).collect()
    }
}
