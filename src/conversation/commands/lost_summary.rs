//! Giving up a message of a summary that no replica can read any more.
//!
//! A placeholder replaces the message throughout the history, so that nothing refers to its file. This
//! creates no version: the summary keeps its range and its token counts.

use super::apply::{ChangeTo, Effects};
use super::outcome::Outcome;
use crate::messages::message::{MessageMeta, NewMessage};
use crate::record::rejection::Stopped;
use crate::record::runs::{Change, ChangeKind, History, HistoryError, Summary};
use crate::{Conversation, ConversationId};

impl Conversation {
    /// The messages of all summaries that the conversation has ever had.
    pub fn summary_messages(
        &self,
        id: &ConversationId,
        history: &dyn History,
    ) -> Result<Vec<MessageMeta>, HistoryError> {
        let of_summary = |summary: &Summary| summary.replacement.to_vec();
        let of_change = |change: &Change| match &change.kind {
            ChangeKind::Compaction(summary) => of_summary(summary),
            _ => Vec::new(),
        };
        let mut messages: Vec<_> = self.summaries.iter().flat_map(of_summary).collect();
        messages.extend(self.changes.iter().flat_map(of_change));
        for number in 0..self.full_change_runs {
            messages.extend(history.change_run(id, number)?.changes().iter().flat_map(of_change));
        }
        Ok(messages)
    }
}

impl ChangeTo<'_> {
    /// Replaces the messages with this length and checksum. A location cannot identify them, because
    /// locations differ between replicas.
    ///
    /// It counts as a change even if none is found.
    pub(crate) fn give_up_summary(
        &mut self,
        (len, crc): (u32, u32),
        placeholder: &NewMessage,
    ) -> Result<Effects, Stopped> {
        let entry = self.entry;
        let replaced = |meta: &MessageMeta| {
            let is_lost = (meta.location.len, meta.location.crc) == (len, crc);
            is_lost.then(|| meta.with_body_of(placeholder, entry.locations[0])).flatten()
        };
        let in_summary = |summary: &mut Summary| {
            let messages =
                summary.replacement.iter().map(|meta| replaced(meta).unwrap_or_else(|| meta.clone()));
            summary.replacement = messages.collect();
        };
        let in_change = |change: &mut Change| {
            if let ChangeKind::Compaction(summary) = &mut change.kind {
                in_summary(summary);
            }
        };
        let replaced_changes = self.rewritten_runs(in_change)?;
        self.conversation.summaries.iter_mut().for_each(in_summary);
        self.conversation.changes.iter_mut().for_each(in_change);
        self.conversation.changed_index = entry.index;
        let version = self.conversation.version();
        Ok(Effects { changed: true, replaced_changes, ..Effects::of(Outcome::Compacted { version }) })
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, CompactRange, NewMessage, Outcome};

    #[test]
    fn a_lost_message_is_replaced_in_the_record_and_in_full_runs() {
        let mut real = Harness::new();
        real.apply(put());
        real.apply(append(vec![text(1)]));
        let said = |body: &'static str| NewMessage { body: body.into(), ..text(7) };
        while real.current().full_change_runs() < 2 || real.current().changes.is_empty() {
            real.apply(Action::summarise(
                CompactRange::default(),
                vec![said("lost"), said("intact")],
                None,
                None,
            ));
        }
        let messages = |real: &Harness| real.current().summary_messages(&real.id, &real.store).unwrap();
        let (before, version) = (messages(&real), real.current().version());
        let lost = (before[0].location.len, before[0].location.crc);
        let outcome = real.apply(Action::GiveUpSummary { lost, placeholder: said("placeholder") });
        assert_eq!(outcome, Outcome::Compacted { version });
        let after = messages(&real);
        assert_eq!(after.len(), before.len());
        for (after, before) in after.chunks(2).zip(before.chunks(2)) {
            assert!(after[0].location.is_of(b"placeholder") && after[0].token_count == 7);
            assert_eq!(after[1], before[1]);
        }
    }
}
