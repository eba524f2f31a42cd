//! Distinguishes what an erasure has destroyed from what later reused its ID or seq.
//!
//! Version numbers cannot do that: they begin at 0 again once an erasure is forgotten, and they recur after a
//! restore. So an erasure records times that the server has set, and that backups and archives keep. The
//! times are only compared for equality, so the clock need not be right. Nothing is derived from the erased
//! text.

use serde::{Deserialize, Serialize};

use crate::codec::{CodecError, Reader, Writer};
use crate::record::history::Events;
use crate::record::runs::{History, HistoryError};
use crate::restore::{Restore, RestoredVersion};
use crate::{Conversation, ConversationId};

/// Identifies a conversation, or one of its events. Lists of erasures and calls between nodes have this form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Identity {
    /// When the conversation was created. A request can move this time back.
    pub created_ms: u64,
    /// When its first event was stored, or 0 if it has none. No request can change this time.
    pub first_event_ms: u64,
    /// When the redacted event was stored, or 0 for a whole conversation.
    pub event_ms: u64,
}

/// Whether two identities are those of one conversation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Likeness {
    Same,
    /// Only one of the two times matches. It may be the same conversation, if its creation was backdated or
    /// two clusters continued it differently. It may also be another fork of the same source, or another
    /// conversation with the same date.
    Doubt,
    Other,
}

impl Identity {
    /// Compares this identity with that of a conversation which was saved earlier, or in another cluster.
    pub fn likeness(&self, saved: &Identity) -> Likeness {
        let is_same_creation = self.created_ms == saved.created_ms;
        // The conversation may have been saved before its first event.
        let may_be_same_event = saved.first_event_ms == 0 || saved.first_event_ms == self.first_event_ms;
        match (is_same_creation, may_be_same_event) {
            (true, true) => Likeness::Same,
            (false, false) => Likeness::Other,
            _ => Likeness::Doubt,
        }
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.created_ms);
        out.varint(self.first_event_ms);
        out.varint(self.event_ms);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Identity, CodecError> {
        let created_ms = input.varint()?;
        Ok(Identity { created_ms, first_event_ms: input.varint()?, event_ms: input.varint()? })
    }
}

impl Conversation {
    /// The conversation's identity. A fork that has not copied its first event yet counts as empty, because
    /// its erasure must not wait.
    pub fn identity(&self, id: &ConversationId, history: &dyn History) -> Result<Identity, HistoryError> {
        let has_first_event = self.last_seq > 0 && self.uncopied().records_before <= 1;
        let first_event_ms =
            if has_first_event { Events::new(self, id, history).get(1)?.inserted_at_ms } else { 0 };
        Ok(Identity { created_ms: self.created_at_ms, first_event_ms, event_ms: 0 })
    }
}

/// A conversation in a backup or an archive, as far as erasures are compared with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Saved {
    /// The version of its creation.
    pub first_version: u64,
    pub identity: Identity,
}

impl Saved {
    /// Reads the next piece of a conversation that was created at this time.
    pub fn read(&mut self, created_ms: u64, piece: &Restore) {
        if piece.after.is_none() {
            self.first_version = piece.first_version;
            self.identity.created_ms = created_ms;
        }
        for version in &piece.versions {
            if let (0, RestoredVersion::Events { inserted_at_ms, .. }) =
                (self.identity.first_event_ms, version)
            {
                self.identity.first_event_ms = *inserted_at_ms;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, EVENT_RUN, Put};

    fn identity(chat: &Harness) -> Identity {
        chat.current().identity(&chat.id, &chat.store).unwrap()
    }

    fn dated_back(created_at_ms: u64) -> Action {
        Action::Put(Put { created_at_ms: Some(created_at_ms), ..Put::default() })
    }

    #[test]
    fn no_request_makes_a_conversation_pass_for_another_one() {
        let mut chat = Harness { now_ms: 1_000, ..Harness::new() };
        chat.apply(put());
        let empty = identity(&chat);
        chat.now_ms += 5;
        chat.apply(append(vec![text(1)]));
        let saved = identity(&chat);
        chat.now_ms += 5;
        chat.apply(Action::Redact { seq: 1, placeholder: text(1), at_version: None, ends_summaries: false });
        chat.apply(Action::rewind(0, None));
        chat.apply(append(vec![text(1); EVENT_RUN as usize]));
        assert_eq!([empty, saved].map(|saved| identity(&chat).likeness(&saved)), [Likeness::Same; 2]);
        chat.apply(dated_back(7));
        assert_eq!([empty, saved].map(|saved| identity(&chat).likeness(&saved)), [Likeness::Doubt; 2]);

        let mut later = Harness { now_ms: 9_000, ..Harness::new() };
        later.apply(dated_back(8));
        later.apply(append(vec![text(1)]));
        assert_eq!(identity(&chat).likeness(&identity(&later)), Likeness::Other);
        later.apply(dated_back(7));
        assert_eq!(identity(&chat).likeness(&identity(&later)), Likeness::Doubt);
    }
}
