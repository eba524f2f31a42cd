//! Finding messages of a group that can be trimmed.

use super::GroupStore;
use crate::conversation::{ConversationId, HistoryError, Trim};
use crate::store::StoreError;

/// A conversation that can be trimmed, and by how many messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trimmable {
    pub trim: Trim,
    pub events: u64,
}

impl GroupStore {
    /// Looks for conversations to trim among up to `limit` records of the index, from the first id after
    /// `after`. Also returns the last id it looked at, or `None` after the last record. Changes since the
    /// last checkpoint are found after the next one.
    pub(crate) fn look_for_trimmable(
        &self,
        after: Option<&ConversationId>,
        limit: usize,
        keep: u64,
    ) -> Result<(Vec<Trimmable>, Option<ConversationId>), StoreError> {
        let mut found = Vec::new();
        let mut last = None;
        for (looked, head) in self.index.heads_after(after).enumerate() {
            let head = head?;
            if looked == limit {
                return Ok((found, last));
            }
            if head.progress()?.may_be_trimmed(keep) {
                let trimmable = self.read(&head.id, |c, history| {
                    let trim = c.trimmable(&head.id, history, keep)?;
                    Ok::<_, HistoryError>(trim.map(|trim| (trim.upto_seq - c.trimmed_seq(), trim)))
                })?;
                if let Some((events, trim)) = trimmable.transpose()?.flatten() {
                    found.push(Trimmable { trim, events });
                }
            }
            last = Some(head.id);
        }
        Ok((found, None))
    }
}
