//! Writes that rewind before they append: to a seq (`rewind_to`), or to the event that a message replaces.
//!
//! A retry must never rewind what was appended after its first attempt. An idempotency key ensures that, and
//! so do the ids of the messages: a message that equals any earlier save of its id replaces nothing.

use super::apply::{Applying, ChangeTo, Stopped};
use super::compaction::Counted;
use super::outcome::Refusal;
use super::rewind::Rewound;
use super::write::Write;
use crate::Conversation;
use crate::record::event_ids::EventId;

impl ChangeTo<'_> {
    /// The rewind that a write begins with. `None` if it takes nothing back.
    pub(crate) fn rewind_of(&self, write: &Write) -> Result<Option<Rewound>, Stopped> {
        if !write.may_rewind() {
            return Ok(None);
        }
        let (conversation, Applying { command, outside, .. }) = (&*self.conversation, self.entry);
        let mut upto_seq = match write.rewind_to {
            Some(to_seq) if !self.is_retry(write, to_seq)? => Some(self.last_seq_kept(to_seq)?),
            _ => None,
        };
        if write.replace {
            let taken_back = conversation.taken_back(&command.id, *outside)?;
            for own in write.event_ids.iter().flatten() {
                let saves = conversation.saves_of(*own, self.entry)?;
                if let Some((seq, _)) = saves.last().filter(|(seq, _)| !taken_back.contains(*seq))
                    && !saves.iter().any(|(_, save)| save.has_same_content(*own))
                {
                    upto_seq = Some(upto_seq.map_or(seq - 1, |upto_seq| upto_seq.min(seq - 1)));
                }
            }
        }
        let plan =
            |upto_seq| Rewound::plan(upto_seq, Counted::Summaries, conversation, &command.id, *outside);
        Ok(upto_seq.map(plan).transpose()?.filter(Rewound::changes))
    }

    /// Whether a write without a key has been applied before: all its messages are there, and one of them
    /// directly follows a rewind that it could have made.
    fn is_retry(&self, write: &Write, to_seq: i64) -> Result<bool, Stopped> {
        if write.idempotency.is_some() {
            return Ok(false);
        }
        let conversation = &*self.conversation;
        let taken_back = conversation.taken_back(&self.entry.command.id, self.entry.outside)?;
        let mut follows_rewind = false;
        for own in &write.event_ids {
            let Some(own) = own else { return Ok(false) };
            let known = conversation.kept_under(*own, write, u64::MAX, self.entry)?;
            let Some((seq, _)) = known.filter(|(_, known)| known.has_same_content(*own)) else {
                return Ok(false);
            };
            follows_rewind |= i128::from(seq - 1) > to_seq.into() && taken_back.contains(seq - 1);
        }
        Ok(follows_rewind)
    }
}

impl Conversation {
    /// The event that a message of a write stands for, once the events after `upto_seq` are rewound. `None`
    /// if the message is to be appended.
    pub(crate) fn kept_under(
        &self,
        own: EventId,
        write: &Write,
        upto_seq: u64,
        entry: &Applying<'_>,
    ) -> Result<Option<(u64, EventId)>, Stopped> {
        let saves = self.saves_of(own, entry)?;
        let Some(&(seq, newest)) = saves.last() else { return Ok(None) };
        let stands = !self.taken_back(&entry.command.id, entry.outside)?.contains(seq);
        if !write.replace {
            return Ok((stands && seq <= upto_seq).then_some((seq, newest)));
        }
        let has = |content| saves.iter().any(|(_, save)| save.content == content);
        // What this write rewinds, it may also append again.
        let is_duplicate = has(EventId::ERASED) || has(own.content) && !(stands && seq > upto_seq);
        Ok(is_duplicate.then_some((seq, own)))
    }

    /// Every event with the id of a message, oldest first. A fork knows them only once it has all records.
    fn saves_of(&self, own: EventId, entry: &Applying<'_>) -> Result<Vec<(u64, EventId)>, Stopped> {
        if self.lacks_records() {
            return Err(Refusal::BeingCopied.into());
        }
        Ok(entry.outside.events_with(&entry.command.id, own.id)?)
    }
}
