//! The replies of a group: applying entries with chunks, and finding the replies that need their leader.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use super::GroupStore;
use crate::conversation::{
    ChunkWrite, ConversationId, Due, Lease, Location, Outcome, Rejection, ReplyInfo, ReplyNeed,
};
use crate::store::state::GroupState;
use crate::store::{Applied, StoreError, Topic};

/// Maximum number of conversations that one scan for overdue replies returns. Conversations in which a reply
/// is still being written come first.
const DUE_MAX: usize = 1_024;

/// What needs something from the leader.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct DueReplies {
    pub(crate) replies: Vec<(ConversationId, ReplyInfo, ReplyNeed)>,
    pub(crate) leases: Vec<(ConversationId, Lease)>,
}

impl GroupStore {
    /// Applies the writes of one entry under one lock. They change no version, list or due time.
    pub(super) fn apply_chunks(
        &self,
        at: Applied,
        writes: &[(ChunkWrite, Location)],
    ) -> Result<Outcome, StoreError> {
        let mut state = self.begin_entry(writes.iter().map(|(write, _)| &write.id))?;
        // A snapshot may have brought a conversation with the effect of this entry. That is looked up first,
        // since several writes may be for one conversation.
        let mut lacks_entry = Vec::with_capacity(writes.len());
        for (write, _) in writes {
            self.load(&mut state, &write.id)?;
            lacks_entry.push(state.records.get(&write.id).is_some_and(|c| c.changed_index() < at.index));
        }
        let GroupState { records, erasures, watchers, .. } = &mut *state;
        let mut results = Vec::with_capacity(writes.len());
        for ((write, location), lacks_entry) in writes.iter().zip(lacks_entry) {
            let Some(live) = records.get_mut(&write.id).filter(|_| lacks_entry) else {
                if !records.contains(&write.id) {
                    self.note_late_name(erasures, &write.id, at.index, false)?;
                }
                results.push(Err(Rejection::NotFound));
                continue;
            };
            let written = live.write_chunks(&self.shared.record_memory, at.index, write, *location);
            if written.changed {
                self.cache_new_body(*location, write.chunks.stored());
                watchers.tell(Topic::Replies, &write.id, at.index);
            }
            if let Some(record) = written.redacted_event {
                self.note_erasure(erasures, at.index, record);
            }
            results.push(written.next.map(|next| (next, live.conversation().queued().len() as u32)));
        }
        self.end_entry(&mut state, at);
        Ok(Outcome::Chunks(results))
    }

    /// Whether a reply or a lease may be open, or a reply may have to be forgotten by now. Costs nothing.
    pub(crate) fn may_have_due_replies(&self, now_ms: u64) -> bool {
        self.next_reply_ms.load(Ordering::Relaxed) <= now_ms
    }

    /// Returns the replies and the leases that need something from the leader at this time. Reads the index.
    pub(crate) fn due_replies(&self, now_ms: u64) -> Result<DueReplies, StoreError> {
        // Reset the hint before reading. A change that is applied from here on lowers it again.
        self.next_reply_ms.store(u64::MAX, Ordering::Relaxed);
        let found = self.due(replies_due_by(now_ms), DUE_MAX).and_then(|due| {
            let next =
                if due.is_empty() { self.due(replies_due_by(u64::MAX), 1)? } else { due[..1].to_vec() };
            Ok((due, next.first().map_or(u64::MAX, |(due, _)| due.at_ms())))
        });
        self.next_reply_ms.fetch_min(found.as_ref().map_or(0, |(_, next_ms)| *next_ms), Ordering::Relaxed);
        let mut due = DueReplies::default();
        for (_, id) in found?.0 {
            let (needs, lease) =
                self.read(&id, |c, _| (c.reply_needs(now_ms), c.lease()))?.unwrap_or_default();
            due.replies.extend(needs.into_iter().map(|(reply, need)| (id.clone(), reply, need)));
            due.leases.extend(lease.map(|lease| (id, lease)));
        }
        Ok(due)
    }

    /// Counts the open replies of all conversations. Reads the index if there may be any.
    pub(crate) fn open_replies(&self) -> Result<usize, StoreError> {
        if !self.may_have_due_replies(0) {
            return Ok(0);
        }
        let replying = self.due(replies_due_by(0), DUE_MAX)?;
        replying.iter().map(|(_, id)| Ok(self.read(id, |c, _| c.open_replies())?.unwrap_or(0))).sum()
    }
}

fn replies_due_by(at_ms: u64) -> RangeInclusive<Due> {
    Due::Replies { at_ms: 0 }..=Due::Replies { at_ms }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::{Action, BeginReply, Chunks, FrameLocation, RepliesQuery, ReplyId};
    use crate::store::testing::{Fixture, id};

    /// After a snapshot, a replica applies entries whose effect some conversations have already.
    #[test]
    fn an_entry_applies_all_its_writes_once_and_a_restart_finds_the_reply() {
        let mut fixture = Fixture::new(0);
        let reply = ReplyId::parse("r").unwrap();
        fixture.put(0);
        let begin = BeginReply {
            reply: reply.clone(),
            format: "text".into(),
            estimator: None,
            metadata: None,
            idle_seconds: 30,
            continues: None,
            chunks: Vec::new(),
            take_over: false,
            write: None,
            rescue: None,
        };
        fixture.command("c0", Action::BeginReply(Box::new(begin)));
        let write = |name, from| {
            ChunkWrite { id: id(name), reply: reply.clone(), writer: 2, from, chunks: Chunks::new(&["x"]) }
                .encode()
        };
        // The first write comes too early, but would fit if the entry were applied again.
        let entry = ChunkWrite::join([write("c0", 2), write("c0", 0), write("c1", 0), write("c0", 1)].iter());
        let results =
            vec![Err(Rejection::ChunkGap { next: 0 }), Ok((1, 0)), Err(Rejection::NotFound), Ok((2, 0))];
        assert_eq!(fixture.apply(entry.clone()), Outcome::Chunks(results));
        let at = fixture.store.applied().unwrap();
        fixture.store.apply(at, entry, FrameLocation::default()).unwrap();

        assert!(fixture.store.checkpoint().unwrap());
        fixture.restart();
        let plan =
            fixture.store.read(&id("c0"), |c, _| c.plan_replies(&RepliesQuery::Chunks(reply.clone(), 0)));
        assert_eq!(plan.unwrap().unwrap().locations.len(), 2);
        assert_eq!(
            (fixture.store.due_replies(1).unwrap().replies.len(), fixture.store.open_replies().unwrap()),
            (1, 1)
        );

        let mut erase = crate::conversation::Command::new(id("c0"), 0, Action::Erase);
        erase.identify_erased();
        fixture.apply(erase.encode());
        assert_eq!(fixture.store.due_replies(1).unwrap(), DueReplies::default());
        assert!(!fixture.store.may_have_due_replies(u64::MAX - 1));
        let late = fixture.store.outcome_if_erased(&write("c0", 2)).unwrap();
        assert_eq!(late, Some(Outcome::Rejected(Rejection::NotFound)), "it does not get into the log");
        // One that was proposed before the erasure does. It must not make the erasure wait for an archive.
        fixture.apply(write("c0", 2));
        let records = fixture.store.erasures_from(0, 9).unwrap();
        assert_eq!(Vec::from_iter(records.iter().map(|(_, record)| record.is_archived)), [false; 2]);
    }
}
