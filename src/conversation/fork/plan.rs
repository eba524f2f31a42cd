//! Plans a fork, on a node that has the source: the command that creates the fork, and the data that it
//! copies later.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::lineage::Lineage;
use super::summaries::Inherited;
use super::{Fork, Records};
use crate::messages::message::{EventRef, Location, MessageMeta, NewMessage};
use crate::messages::pairing::RecentCalls;
use crate::record::event_ids::EventIds;
use crate::record::gaps::Gaps;
use crate::record::history::{Events, Log};
use crate::record::origin::{ForkSource, SourceRef};
use crate::record::runs::{Change, ChangeKind, History, HistoryError, run_of};
use crate::{Conversation, ConversationId};

/// A fork begins with the records of this many events, if its source has as many. The default window needs
/// fewer. If the fork ends within its source's log, results can only belong to calls in these events.
const INITIAL_EVENTS: u64 = 512;

/// A fork that still needs the bodies of some messages.
pub struct ForkPlan {
    fork: Fork,
    /// Messages with calls that later results may resolve, and their seqs. The ids of these calls are only in
    /// the bodies.
    calls: Vec<(u64, MessageMeta)>,
}

impl ForkPlan {
    /// The messages of all summaries, each with the seq at which its summary begins.
    pub fn summaries(&self) -> Vec<(u64, Location)> {
        self.fork.summary_messages().map(|(from_seq, meta)| (from_seq, meta.location)).collect()
    }

    /// The size of the bodies of the summaries in force. The fork cannot do without them.
    pub fn required_bytes(&self) -> u64 {
        let messages = self.fork.summaries.iter().flat_map(|summary| summary.replacement.iter());
        messages.map(|meta| u64::from(meta.location.len)).sum()
    }

    /// The messages with calls, and their seqs.
    pub fn calls(&self) -> &[(u64, MessageMeta)] {
        &self.calls
    }

    /// Completes the fork. `bodies` are those of the summaries. `calls` are the messages with calls, as they
    /// were appended.
    pub fn finish(self, bodies: Vec<Bytes>, calls: &[NewMessage]) -> Fork {
        let mut fork = self.fork;
        for ((seq, _), message) in self.calls.iter().zip(calls) {
            fork.calls.name(*seq, message);
        }
        fork.calls.forget(fork.source.at_seq);
        for summary in fork.summaries.iter_mut().chain(&mut fork.superseded) {
            summary.visit_locations(&mut Location::forget_position);
        }
        Fork { bodies, ..fork }
    }
}

impl Conversation {
    /// Plans a fork with the first `at_seq` events, which must exist.
    pub fn plan_fork(
        &self,
        id: &ConversationId,
        outside: &dyn EventIds,
        at_seq: u64,
    ) -> Result<ForkPlan, HistoryError> {
        let first_seq = run_of(at_seq.saturating_sub(INITIAL_EVENTS - 1).max(1));
        let log = Log::new(self, id, outside);
        let is_straight = self.summaries.is_empty() && self.annotations.is_none();
        let Lineage { rewound_at, removed, changes: lineage } =
            if is_straight { Lineage::default() } else { Lineage::of(log, at_seq)? };
        let Inherited { rewound, superseded, summaries } = Inherited::of(log, at_seq, rewound_at, &removed)?;
        let mut calls = Vec::new();
        let recent = if at_seq == self.last_seq && rewound_at.is_none() {
            self.calls.clone()
        } else {
            let events = self.messages(id, outside, first_seq..=at_seq)?;
            // A compaction leaves calls open. But in a fork, inherited rewinds may look like compactions.
            let is_fork = self.generation.origin.is_some();
            let inherited = rewound.iter().chain(&summaries).filter(|summary| is_fork && summary.is_gap());
            let rewinds = lineage.iter().filter(|change| matches!(change.kind, ChangeKind::Rewound { .. }));
            let ranges = rewinds.filter_map(|change| change.kind.gap());
            let ranges = ranges.chain(inherited.map(|summary| (summary.from_seq, summary.to_seq)));
            let ranges: Gaps = ranges.collect();
            let recent = RecentCalls::of_links(first_seq, &events, |seq| ranges.contains(seq));
            let message = |seq: u64| (seq, events[(seq - first_seq) as usize].clone());
            calls.extend(recent.messages().into_iter().map(message));
            recent
        };
        let mut leading_system = if at_seq > 0 { self.leading_system.as_deref().cloned() } else { None };
        leading_system.iter_mut().for_each(|meta| meta.location.forget_position());
        let fork = Fork {
            source: ForkSource {
                reference: SourceRef::Id { id: id.clone(), first_version: self.first_version() },
                at_seq,
            },
            version: self.version(),
            settings: self.settings.clone(),
            metadata: self.metadata.clone(),
            expiry: self.expiry(),
            newest: self.records(id, outside, first_seq..at_seq + 1)?,
            leading_system,
            rewound,
            summaries,
            superseded,
            bodies: Vec::new(),
            calls: recent,
            lineage,
            patches: self.patches().upto(at_seq).collect(),
            has_pinned: self.has_pinned(),
        };
        Ok(ForkPlan { fork, calls })
    }

    /// What a fork needs to know of these events, which must exist and begin a run.
    pub fn records(
        &self,
        id: &ConversationId,
        outside: &dyn EventIds,
        seqs: Range<u64>,
    ) -> Result<Records, HistoryError> {
        let mut events = self.messages(id, outside, seqs.clone())?;
        events.iter_mut().for_each(|meta| meta.location.forget_position());
        let named = if self.events_with_id() > 0 { outside.event_ids(id, seqs.clone())? } else { Vec::new() };
        let mut event_ids = if named.is_empty() { Vec::new() } else { vec![None; events.len()] };
        for (seq, own) in named {
            event_ids[(seq - seqs.start) as usize] = Some(own);
        }
        Ok(Records { first_seq: seqs.start, events, event_ids })
    }

    /// The records of these events, which must exist.
    pub fn messages(
        &self,
        id: &ConversationId,
        history: &dyn History,
        seqs: impl IntoIterator<Item = u64>,
    ) -> Result<Vec<MessageMeta>, HistoryError> {
        let mut events = Events::new(self, id, history);
        seqs.into_iter().map(|seq| events.get(seq).cloned()).collect()
    }

    /// The seqs of the `events` whose bodies need not be copied, because a newer instance of the message
    /// within the first `at_seq` events has the same body.
    pub fn with_newer_copy(
        &self,
        id: &ConversationId,
        history: &dyn History,
        events: &[EventRef],
        at_seq: u64,
    ) -> Result<BTreeSet<u64>, HistoryError> {
        let seqs = Vec::from_iter(events.iter().map(|event| event.seq));
        let newest = self.relations(id, history)?.newest_instances(&seqs, at_seq);
        let mut stored = Events::new(self, id, history);
        let mut shared = BTreeSet::new();
        for (event, newest) in events.iter().zip(newest).filter(|(event, newest)| event.seq < *newest) {
            // A client that copies a log may have declared any event a copy.
            let Location { len, crc, .. } = stored.get(newest)?.location;
            if (len, crc) == (event.location.len, event.location.crc) {
                shared.insert(event.seq);
            }
        }
        Ok(shared)
    }

    /// The first event up to `upto_seq` that was redacted after a version. Also returns the version of the
    /// redaction.
    pub fn next_erased(
        &self,
        id: &ConversationId,
        history: &dyn History,
        after_version: u64,
        upto_seq: u64,
    ) -> Result<Option<(u64, u64)>, HistoryError> {
        for change in Log::new(self, id, history).changes(self.inner(after_version).saturating_add(1)..)? {
            if let (_, Change { version, kind: ChangeKind::Redacted { seq } }) = change?
                && seq <= upto_seq
            {
                return Ok(Some((self.outer(version), seq)));
            }
        }
        Ok(None)
    }
}
