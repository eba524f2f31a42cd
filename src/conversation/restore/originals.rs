//! Finds the copies whose bodies a backup or an archive need not store again.

use std::collections::BTreeMap;

use crate::record::history::Log;
use crate::record::runs::{History, HistoryError};
use crate::{Conversation, ConversationId};

impl Conversation {
    /// For each of these events that is a copy, the seq of its original. A client can declare a relation
    /// wrongly, so a copy counts only if it has the length and checksum of that original.
    pub fn originals(
        &self,
        id: &ConversationId,
        history: &dyn History,
        seqs: impl Iterator<Item = u64>,
    ) -> Result<BTreeMap<u64, u64>, HistoryError> {
        let relations = self.relations(id, history)?;
        let mut events = Log::new(self, id, history).events();
        let mut body_of = |seq| events.get(seq).map(|meta| (meta.location.len, meta.location.crc));
        let mut originals = BTreeMap::new();
        for seq in seqs {
            let original = relations.original(seq);
            if original != seq && body_of(original)? == body_of(seq)? {
                originals.insert(seq, original);
            }
        }
        Ok(originals)
    }
}
