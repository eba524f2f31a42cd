//! How nodes up to peer protocol 7 planned writes and the events of replies. Their log entries must apply as
//! they did, so nothing here may change, although some results are wrong: a write can rewind and then drop
//! its message as a duplicate, and so can a reply. `plan` has the current rules.

use std::collections::BTreeMap;

use super::apply::{Applying, ChangeTo, Effects};
use super::plan::Plan;
use super::rewind::RewindPlan;
use super::write::Write;
use crate::record::event_ids::EventId;
use crate::record::history::Log;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::state::Counted;
use crate::{Conversation, HistoryError, Summary};

impl ChangeTo<'_> {
    pub(super) fn plan_as_protocol_7(&self, write: &Write, created: bool) -> Result<Plan, Stopped> {
        let conversation = &*self.conversation;
        let entry = self.entry;
        let mut plan = Plan::new(conversation);
        plan.rewound = self.rewind_of(write).or_else(|e| self.check_writable(created).and(Err(e)))?;
        let upto_seq = plan.rewound.as_ref().map_or(u64::MAX, |rewound| rewound.upto_seq);
        let mut added: BTreeMap<u64, (u64, EventId)> = BTreeMap::new();
        for own in (0..write.messages.len()).map(|position| write.event_id(position)) {
            let known = match own.filter(|_| !write.keep_ids) {
                None => None,
                Some(own) => match added.get(&own.id) {
                    Some(known) => Some(*known),
                    None if write.may_rewind() => conversation.kept_under(own, write, upto_seq, entry)?,
                    None => conversation.event_under(own.id, entry)?,
                },
            };
            match (own, known) {
                (Some(own), Some((seq, known))) if own.has_same_content(known) => plan.reuse(seq),
                (_, Some((seq, _))) => return Err(Rejection::EventIdTaken { seq }.into()),
                (Some(_), None) if conversation.lacks_records() => return Err(Rejection::BeingCopied.into()),
                (_, None) => {
                    let seq = plan.append(own);
                    added.extend(own.map(|own| (own.id, (seq, own))));
                }
            }
        }
        Ok(plan)
    }

    /// Appends the events of a reply. A rejected write is retried with fewer features: without replacing the
    /// continued event, and then without ids.
    pub(crate) fn append_reply_as_protocol_7(
        &mut self,
        events: &Write,
        continues: Option<u64>,
    ) -> Result<Effects, Stopped> {
        let nameless = Write { messages: events.messages.clone(), ..Write::default() };
        let named = Write { event_ids: events.event_ids.clone(), ..nameless.clone() };
        let mut attempts = Vec::new();
        if let Some(seq) = continues
            && !events.messages.is_empty()
        {
            let first_id = events.event_ids.first().copied().flatten();
            let replace = self.own_id(seq)?.is_some_and(|own| first_id.is_some_and(|id| id.id == own.id));
            let rewind_to = (!replace).then_some(seq as i64 - 1);
            attempts.push(Write { replace, rewind_to, ..named.clone() });
        }
        attempts.extend([named, nameless]);
        let mut rejected = Rejection::Tombstoned;
        for write in &attempts {
            match self.write(write, false) {
                // A fork that is being copied will accept the write in a moment.
                Err(Stopped::Rejected(rejection)) if rejection != Rejection::BeingCopied => {
                    rejected = rejection
                }
                result => return result,
            }
        }
        Stopped::Rejected(rejected).effects().map_err(Stopped::from)
    }

    /// The rewind that a write begins with. `None` if it rewinds nothing.
    fn rewind_of(&self, write: &Write) -> Result<Option<RewindPlan>, Stopped> {
        if !write.may_rewind() {
            return Ok(None);
        }
        let conversation = &*self.conversation;
        let mut upto_seq = match write.rewind_to {
            Some(to_seq) if !self.is_retry(write, to_seq)? => Some(self.last_seq_kept(to_seq, None)?),
            _ => None,
        };
        if write.replace {
            let rewound = self.log().transcript()?.skipped;
            for own in write.event_ids.iter().flatten() {
                let revisions = conversation.revisions_of(*own, self.entry)?;
                if let Some((seq, _)) = revisions.last().filter(|(seq, _)| !rewound.contains(*seq))
                    && !revisions.iter().any(|(_, revision)| revision.has_same_content(*own))
                {
                    upto_seq = Some(upto_seq.map_or(seq - 1, |upto_seq| upto_seq.min(seq - 1)));
                }
            }
        }
        let plan = |upto_seq| RewindPlan::plan(upto_seq, Counted::Summaries, self.log());
        Ok(upto_seq.map(plan).transpose()?.filter(RewindPlan::changes))
    }

    /// Whether a write without a key has been applied before: all its messages are there, and one of them
    /// directly follows a rewind that it could have made.
    fn is_retry(&self, write: &Write, to_seq: i64) -> Result<bool, Stopped> {
        if write.idempotency.is_some() {
            return Ok(false);
        }
        let conversation = &*self.conversation;
        let rewound = self.log().transcript()?.skipped;
        let mut follows_rewind = false;
        for own in &write.event_ids {
            let Some(own) = own else { return Ok(false) };
            let known = conversation.kept_under(*own, write, u64::MAX, self.entry)?;
            let Some((seq, _)) = known.filter(|(_, known)| known.has_same_content(*own)) else {
                return Ok(false);
            };
            follows_rewind |= i128::from(seq - 1) > to_seq.into() && rewound.contains(seq - 1);
        }
        Ok(follows_rewind)
    }
}

impl Conversation {
    /// Whether a plain write may use the id of this event again: it was rewound, and no summary covers it.
    fn frees_its_id(&self, seq: u64) -> bool {
        let at = self.summaries.partition_point(|summary| summary.to_seq < seq);
        let covering = self.summaries.get(at).filter(|summary| summary.from_seq <= seq);
        covering.is_some_and(Summary::is_gap)
    }

    /// The event that has this id now.
    pub(crate) fn event_under(
        &self,
        event_id: u64,
        entry: &Applying<'_>,
    ) -> Result<Option<(u64, EventId)>, HistoryError> {
        let newest = entry.outside.events_with(&entry.command.id, event_id)?.pop();
        Ok(newest.filter(|(seq, _)| !self.frees_its_id(*seq)))
    }

    /// The event that a message of a write stands for, once the events after `upto_seq` are rewound. `None`
    /// if the message is to be appended.
    fn kept_under(
        &self,
        own: EventId,
        write: &Write,
        upto_seq: u64,
        entry: &Applying<'_>,
    ) -> Result<Option<(u64, EventId)>, Stopped> {
        let revisions = self.revisions_of(own, entry)?;
        let Some(&(seq, newest)) = revisions.last() else { return Ok(None) };
        let is_in_transcript = Log::new(self, &entry.command.id, entry.outside).transcript()?.contains(seq);
        if !write.replace {
            return Ok((is_in_transcript && seq <= upto_seq).then_some((seq, newest)));
        }
        let has = |content| revisions.iter().any(|(_, revision)| revision.content == content);
        // What this write rewinds, it may also append again.
        let is_duplicate = has(EventId::ERASED) || has(own.content) && !(is_in_transcript && seq > upto_seq);
        Ok(is_duplicate.then_some((seq, own)))
    }

    /// Every event with the id of a message, oldest first. A fork knows them only once it has all records.
    fn revisions_of(&self, own: EventId, entry: &Applying<'_>) -> Result<Vec<(u64, EventId)>, Stopped> {
        if self.lacks_records() {
            return Err(Rejection::BeingCopied.into());
        }
        Ok(entry.outside.events_with(&entry.command.id, own.id)?)
    }
}

impl EventId {
    fn has_same_content(self, other: EventId) -> bool {
        self.content == other.content || [self.content, other.content].contains(&EventId::ERASED)
    }
}
