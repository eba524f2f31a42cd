//! Reads the whole history of a conversation: the open messages and changes in its record, and the full
//! runs in the store.

use std::collections::BTreeSet;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;

use super::outline::{Outline, STRETCH_RUNS};
use super::runs::{Change, ChangeKind, ChangeRun, EVENT_RUN, EventRun, History, HistoryError, run_of};
use crate::messages::message::MessageMeta;
use crate::{Conversation, ConversationId};

/// Reads messages by seq. Keeps the last two full runs in memory. So reading in order needs one lookup per
/// run, even if each message also refers to an older one.
#[derive(Clone)]
pub(crate) struct Events<'a> {
    conversation: &'a Conversation,
    id: &'a ConversationId,
    history: &'a dyn History,
    open_first_seq: u64,
    /// A fork does not have the records before this seq yet.
    records_before: u64,
    recent: [Option<Arc<EventRun>>; 2],
}

impl<'a> Events<'a> {
    pub(crate) fn new(
        conversation: &'a Conversation,
        id: &'a ConversationId,
        history: &'a dyn History,
    ) -> Events<'a> {
        let open_first_seq = conversation.open_first_seq();
        let records_before = conversation.uncopied().records_before;
        Events { conversation, id, history, open_first_seq, records_before, recent: [None, None] }
    }

    /// The message at `seq`. It must exist.
    pub(crate) fn get(&mut self, seq: u64) -> Result<&MessageMeta, HistoryError> {
        self.run_up_to(seq).map(|metas| metas.last().expect("never empty"))
    }

    /// Seq of the newest message in a full run. 0 if no run is full.
    pub(crate) fn full_seq(&self) -> u64 {
        self.open_first_seq - 1
    }

    /// The outline of `runs` full runs, the first of which begins with `first_seq`.
    pub(crate) fn outline(&self, first_seq: u64, runs: u64) -> Result<Arc<Outline>, HistoryError> {
        self.check_copied(first_seq)?;
        self.history.outline(self.id, first_seq, runs)
    }

    /// Walks forwards over the messages with these seqs. A whole run is skipped if `skips` returns true for
    /// its outline. `visit` receives all other messages.
    pub(crate) fn walk(
        &mut self,
        seqs: RangeInclusive<u64>,
        mut skips: impl FnMut(&Outline) -> bool,
        mut visit: impl FnMut(u64, &MessageMeta),
    ) -> Result<(), HistoryError> {
        let (mut seq, to) = seqs.into_inner();
        'next: while seq <= to {
            for runs in [STRETCH_RUNS, 1] {
                let last = seq + runs * EVENT_RUN - 1;
                let is_whole = (seq - 1).is_multiple_of(runs * EVENT_RUN) && last <= to.min(self.full_seq());
                if is_whole && skips(&*self.outline(seq, runs)?) {
                    seq = last + 1;
                    continue 'next;
                }
            }
            let first = run_of(seq);
            let last = (run_of(seq) + EVENT_RUN - 1).min(to);
            let metas = &self.run_up_to(last)?[(seq - first) as usize..];
            (seq..).zip(metas).for_each(|(seq, meta)| visit(seq, meta));
            seq = last + 1;
        }
        Ok(())
    }

    fn check_copied(&self, seq: u64) -> Result<(), HistoryError> {
        if seq < self.records_before { Err(HistoryError::NotCopied) } else { Ok(()) }
    }

    /// The messages of the run that contains `seq`, from its beginning up to `seq`. Never empty.
    pub(crate) fn run_up_to(&mut self, seq: u64) -> Result<&[MessageMeta], HistoryError> {
        if let Some(position) = seq.checked_sub(self.open_first_seq) {
            let missing = || HistoryError::Missing { what: "event", key: seq, id: self.id.clone() };
            return self.conversation.open.get(..=position as usize).ok_or_else(missing);
        }
        self.check_copied(seq)?;
        let first = run_of(seq);
        let holds = |run: &Option<Arc<EventRun>>| run.as_ref().is_some_and(|run| run.first_seq() == first);
        if !holds(&self.recent[0]) {
            self.recent.swap(0, 1);
        }
        if !holds(&self.recent[0]) {
            let run = self.history.event_run(self.id, first)?;
            if run.first_seq() != first {
                return Err(HistoryError::Missing { what: "event run", key: first, id: self.id.clone() });
            }
            self.recent[0] = Some(run);
        }
        let run = self.recent[0].as_ref().expect("filled above");
        Ok(&run.metas()[..=(seq - first) as usize])
    }
}

/// A conversation with its full runs.
#[derive(Clone, Copy)]
pub(crate) struct Log<'a> {
    pub(crate) conversation: &'a Conversation,
    pub(crate) id: &'a ConversationId,
    pub(crate) history: &'a dyn History,
}

/// One run of changes: a full one, or the open changes in the record.
pub(super) enum Chunk<'a> {
    Full(Arc<ChangeRun>),
    Open { before: u64, changes: &'a [Change] },
}

impl Chunk<'_> {
    pub(super) fn changes(&self) -> &[Change] {
        match self {
            Chunk::Full(run) => run.changes(),
            Chunk::Open { changes, .. } => changes,
        }
    }

    /// Number of changes in earlier chunks, creation included.
    fn before(&self) -> u64 {
        match self {
            Chunk::Full(run) => run.before(),
            Chunk::Open { before, .. } => *before,
        }
    }

    /// Number of changes up to `version`, creation included. `version` must not be older than this chunk.
    pub(super) fn count_up_to(&self, version: u64) -> u64 {
        self.before() + self.changes().partition_point(|change| change.version <= version) as u64
    }
}

impl<'a> Log<'a> {
    pub(crate) fn new(
        conversation: &'a Conversation,
        id: &'a ConversationId,
        history: &'a dyn History,
    ) -> Log<'a> {
        Log { conversation, id, history }
    }

    pub(crate) fn events(self) -> Events<'a> {
        Events::new(self.conversation, self.id, self.history)
    }

    /// The changes within these internal versions, each paired with the seq of the last event before it. A
    /// full run is read when the iterator reaches it.
    pub(crate) fn changes(
        self,
        versions: impl RangeBounds<u64> + Clone,
    ) -> Result<impl DoubleEndedIterator<Item = Result<(u64, Change), HistoryError>>, HistoryError> {
        let chunk_at = |bound: Bound<&u64>, unbounded| match bound {
            Bound::Included(version) | Bound::Excluded(version) => self.chunk_at(*version),
            Bound::Unbounded => Ok(unbounded),
        };
        let numbers =
            chunk_at(versions.start_bound(), 0)?..=chunk_at(versions.end_bound(), self.last_chunk())?;
        let changes = numbers.flat_map(move |number| {
            let chunk = self.chunk(number);
            // A run that cannot be read yields its error once.
            (0..chunk.as_ref().map_or(1, |chunk| chunk.changes().len())).map(move |at| {
                let chunk = chunk.as_ref().map_err(HistoryError::clone)?;
                let change = chunk.changes()[at].clone();
                Ok((change.version.saturating_sub(chunk.before() + at as u64), change))
            })
        });
        Ok(changes
            .filter(move |read| read.as_ref().map_or(true, |(_, change)| versions.contains(&change.version))))
    }

    /// The events that these versions have redacted.
    pub(crate) fn redacted(
        self,
        versions: impl RangeBounds<u64> + Clone,
    ) -> Result<BTreeSet<u64>, HistoryError> {
        let mut seqs = BTreeSet::new();
        for change in self.changes(versions)? {
            if let ChangeKind::Redacted { seq } = change?.1.kind {
                seqs.insert(seq);
            }
        }
        Ok(seqs)
    }

    /// Number of the last chunk, which is the open one. Chunks are numbered from 0.
    pub(super) fn last_chunk(&self) -> u64 {
        self.conversation.full_change_runs
    }

    pub(super) fn chunk(&self, number: u64) -> Result<Chunk<'a>, HistoryError> {
        if number >= self.last_chunk() {
            let before = self.conversation.full_changes;
            return Ok(Chunk::Open { before, changes: &self.conversation.changes });
        }
        let run = self.history.change_run(self.id, number)?;
        if run.number() != number {
            return Err(HistoryError::Missing { what: "change run", key: number, id: self.id.clone() });
        }
        Ok(Chunk::Full(run))
    }

    /// Seq of the newest message as of `version`. The conversation must have reached that version.
    pub(crate) fn last_seq_at(&self, version: u64) -> Result<u64, HistoryError> {
        // Of the versions 0 to `version`, all that are not changes are messages. Creation is a change.
        Ok((version + 1).saturating_sub(self.chunk(self.chunk_at(version)?)?.count_up_to(version)))
    }

    /// Number of the chunk that contains the newest change up to `version`.
    pub(super) fn chunk_at(&self, version: u64) -> Result<u64, HistoryError> {
        let begins_by = |chunk: &[Change]| chunk.first().is_some_and(|first| first.version <= version);
        if begins_by(&self.conversation.changes) {
            return Ok(self.last_chunk());
        }
        // Binary search. The first full run begins with creation, which is version 0, so it always matches.
        let mut low = 0;
        let mut high = self.last_chunk();
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if begins_by(self.chunk(middle)?.changes()) {
                low = middle;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }
}
