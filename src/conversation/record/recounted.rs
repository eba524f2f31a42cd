//! Gives the messages in a record other token counts, to plan a window for another model.

use std::borrow::Cow;

use super::runs::{ChangeKind, Summary};
use crate::Conversation;
use crate::messages::message::MessageMeta;

/// A list of messages that are recounted together. The list is append-only.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Batch {
    /// The run that begins with this seq, full or not.
    Run(u64),
    /// The messages of a summary, or the system message alone: their seq, and a sum of their checksums.
    Kept(u64, u32),
}

impl Batch {
    fn kept(seq: u64, metas: &[MessageMeta]) -> Batch {
        Batch::Kept(seq, metas.iter().fold(0, |sum, meta| sum.rotate_left(1) ^ meta.location.crc))
    }

    /// The seq of the message at this position.
    pub fn seq(self, position: usize) -> u64 {
        match self {
            Batch::Run(first_seq) => first_seq + position as u64,
            Batch::Kept(seq, _) => seq,
        }
    }
}

impl Conversation {
    /// A copy to plan windows from. `recount` returns the messages of a batch with their new counts, or
    /// `None` if these stay the same.
    pub fn recounted(
        &self,
        recount: impl Fn(Batch, &[MessageMeta]) -> Option<Vec<MessageMeta>>,
    ) -> Cow<'_, Conversation> {
        let mut copy = Cow::Borrowed(self);
        if let Some(open) = recount(Batch::Run(self.open_first_seq()), &self.open) {
            copy.to_mut().open = open;
        }
        let system = self.leading_system.as_deref().map(std::slice::from_ref);
        if let Some(mut system) = system.and_then(|system| recount(Batch::kept(1, system), system)) {
            copy.to_mut().leading_system = system.pop().map(Box::new);
        }
        for (position, summary) in self.summaries.iter().enumerate() {
            let metas = &summary.replacement;
            let Some(metas) = recount(Batch::kept(summary.from_seq, metas), metas) else { continue };
            let copy = copy.to_mut();
            let recounted = Summary { replacement: metas.into(), ..summary.clone() };
            // Windows of earlier versions find their summaries here.
            for change in &mut copy.changes {
                if matches!(&change.kind, ChangeKind::Compaction(stored) if stored == summary) {
                    change.kind = ChangeKind::Compaction(recounted.clone());
                }
            }
            copy.summaries[position] = recounted;
        }
        copy
    }
}
