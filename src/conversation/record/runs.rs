//! The *full runs* of messages and of changes, which have left the record. They never change again, except
//! that trimming drops the positions of messages, and that redactions replace messages and summaries.
//!
//! - A run of messages has exactly [`EVENT_RUN`] messages. Its key is the seq of the first one.
//! - A run of changes (creation, settings, compactions and all others) ends when it has enough changes or
//!   bytes. Runs are numbered from 0, and the number is the key.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::outline::Outline;
use super::queue::QueueChange;
use super::relations::Relation;
use crate::ConversationId;
use crate::codec::{CodecError, Reader, Writer};
use crate::messages::message::{Location, MessageMeta, metas_encoded_len, read_metas, write_metas};
use crate::policy::{Settings, read_settings, write_settings};

/// Number of messages in a full run.
pub const EVENT_RUN: u64 = 128;
/// Open changes become a full run once there are this many.
pub(crate) const MAX_CHANGES_PER_RUN: usize = 128;
/// Open changes also become a full run once they take about this many bytes.
pub(crate) const CHANGE_RUN_BYTES: usize = 2 * 1024;

const FORMAT: u8 = 1;

/// A full run could not be read. The request itself may be fine.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HistoryError {
    /// The error's text has an alias instead of the conversation's id, because logs outlive erasures.
    #[error("{what} {key} of conversation {} is missing", .id.alias())]
    Missing { what: &'static str, key: u64, id: ConversationId },
    #[error("{0}")]
    Storage(String),
    /// The conversation is a fork that does not have these records yet.
    #[error("the oldest records of the conversation are still being copied")]
    NotCopied,
}

/// Reads full runs from the store.
pub trait History {
    /// The run of [`EVENT_RUN`] messages that begins with `first_seq`.
    fn event_run(&self, id: &ConversationId, first_seq: u64) -> Result<Arc<EventRun>, HistoryError>;
    /// The run of changes with this number. Runs are numbered from 0.
    fn change_run(&self, id: &ConversationId, number: u64) -> Result<Arc<ChangeRun>, HistoryError>;
    /// The outline of `runs` full runs, the first of which begins with `first_seq`.
    ///
    /// A store that keeps outlines does not need to read the runs. Such a store distinguishes only between
    /// outlines of one run and of several. So `runs` must be 1, or the same number in all calls.
    fn outline(&self, id: &ConversationId, first_seq: u64, runs: u64) -> Result<Arc<Outline>, HistoryError> {
        Ok(Arc::new(Outline::of_runs(first_seq, runs, |first_seq| self.event_run(id, first_seq))?))
    }

    /// The tokens of reasoning that the model drops, if this history has subtracted them from the message's
    /// count. Stored counts always include reasoning, so the default is `None`.
    fn dropped_reasoning(&self, _seq: u64) -> Option<u32> {
        None
    }
}

/// Upper bound for seqs, versions and numbers of changes. No conversation comes near it. Decoders reject
/// larger numbers, so that arithmetic cannot overflow.
pub(crate) const MAX_COUNT: u64 = 1 << 56;

/// Seq of the first message in the run that contains `seq`.
pub fn run_of(seq: u64) -> u64 {
    debug_assert!(seq > 0, "seqs begin at 1");
    (seq - 1) / EVENT_RUN * EVENT_RUN + 1
}

/// A full run: [`EVENT_RUN`] consecutive messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventRun {
    first_seq: u64,
    metas: Box<[MessageMeta]>,
}

impl EventRun {
    pub(crate) fn new(first_seq: u64, metas: Vec<MessageMeta>) -> EventRun {
        assert_eq!(metas.len() as u64, EVENT_RUN, "a run leaves the record when it is full");
        assert_eq!(run_of(first_seq), first_seq, "runs begin at multiples of their length");
        EventRun { first_seq, metas: metas.into_boxed_slice() }
    }

    /// Seq of the first message. It is the key of the run.
    pub fn first_seq(&self) -> u64 {
        self.first_seq
    }

    /// The messages in order. The first one has seq [`Self::first_seq`].
    pub fn metas(&self) -> &[MessageMeta] {
        &self.metas
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new(FORMAT, 20 * self.metas.len() + 16);
        out.varint(self.first_seq);
        write_metas(&mut out, 0, &self.metas);
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<EventRun, CodecError> {
        let mut input = Reader::new(bytes, FORMAT)?;
        let first_seq = input.varint()?;
        let metas = read_metas(&mut input, 0)?;
        input.expect_end()?;
        if first_seq == 0
            || first_seq > MAX_COUNT
            || run_of(first_seq) != first_seq
            || metas.len() as u64 != EVENT_RUN
        {
            return Err(CodecError::Invalid("event run"));
        }
        Ok(EventRun { first_seq, metas: metas.into_boxed_slice() })
    }

    /// Calls `visit` with every location that has a position in the journal. `visit` may change it.
    pub fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        let locations = self.metas.iter_mut().map(|meta| &mut meta.location);
        locations.filter(|location| location.is_local()).for_each(visit);
    }

    /// The message at `seq`, if it is in this run.
    pub(crate) fn meta_mut(&mut self, seq: u64) -> Option<&mut MessageMeta> {
        self.metas.get_mut(seq.checked_sub(self.first_seq)? as usize)
    }

    /// The run without the positions of its messages in the journal. Everything that planning needs stays.
    /// Pinned messages and those at the `kept` seqs keep their positions.
    pub(crate) fn trimmed(mut self, kept: &[u64]) -> EventRun {
        for (seq, meta) in (self.first_seq..).zip(&mut self.metas) {
            if !meta.hints.is_pinned && !kept.contains(&seq) {
                meta.location.forget_position();
            }
        }
        self
    }

    /// The run with other token counts: `metas` are its own messages, recounted.
    pub fn recounted(&self, metas: Vec<MessageMeta>) -> EventRun {
        EventRun::new(self.first_seq, metas)
    }

    /// The run with `first` as its first message, instead of the one it has.
    pub(crate) fn beginning_with(mut self, first: &MessageMeta) -> EventRun {
        self.metas[0].clone_from(first);
        self
    }

    /// Digest of the run without the positions in the journal. Equal on all replicas that hold the same
    /// messages.
    pub fn logical_digest(&self) -> u64 {
        let mut without_positions = self.clone();
        without_positions.visit_locations(&mut Location::forget_position);
        xxh3_64(&without_positions.encode())
    }

    /// Estimated heap memory in bytes.
    pub fn heap_bytes(&self) -> usize {
        metas_heap_bytes(&self.metas)
    }
}

pub(crate) fn metas_heap_bytes(metas: &[MessageMeta]) -> usize {
    size_of_val(metas) + metas.iter().map(|meta| meta.parts.heap_bytes()).sum::<usize>()
}

/// One version of a conversation that is not a message. Creation is version 0 and always the first change.
#[derive(Clone, PartialEq, Debug)]
pub struct Change {
    pub version: u64,
    pub kind: ChangeKind,
}

/// What changed. `S` is the form of a summary: records have the locations of its messages, while archives and
/// restores have their bodies.
#[derive(Clone, PartialEq, Debug)]
pub enum ChangeKind<S = Summary> {
    Created(Arc<Settings>),
    /// The settings from this version on. Metadata may have changed in the same version.
    Settings(Arc<Settings>),
    /// The metadata or the expiry has changed.
    Metadata,
    Compaction(S),
    /// This version stored a summary, which a redaction has ended and removed from the history.
    EndedSummary,
    Tombstoned,
    /// The events from `from_seq` to `to_seq` were rewound. They have left the window.
    Rewound {
        from_seq: u64,
        to_seq: u64,
    },
    /// The message of this event was redacted: a placeholder has replaced it.
    Redacted {
        seq: u64,
    },
    /// The event `seq` has lost its quote of the redacted event `of_seq`.
    RedactedQuote {
        seq: u64,
        of_seq: u64,
    },
    /// The earlier summaries that begin at this event are no longer in force, because their task was removed.
    LiftedSummaries {
        from_seq: u64,
    },
    Related(Relation),
    Queue(QueueChange),
    /// Keys were merged into the metadata of this event.
    Patched {
        seq: u64,
    },
    /// A provider rejected the request that ends with the newest message as too long. That request may have
    /// this many tokens, with its instructions and tools.
    Overflow {
        max_tokens: u64,
    },
}

impl<S> ChangeKind<S> {
    /// The same change with its summary in another form.
    pub fn try_map<T, E>(self, convert: impl FnOnce(S) -> Result<T, E>) -> Result<ChangeKind<T>, E> {
        Ok(match self {
            ChangeKind::Created(settings) => ChangeKind::Created(settings),
            ChangeKind::Settings(settings) => ChangeKind::Settings(settings),
            ChangeKind::Metadata => ChangeKind::Metadata,
            ChangeKind::Compaction(summary) => ChangeKind::Compaction(convert(summary)?),
            ChangeKind::EndedSummary => ChangeKind::EndedSummary,
            ChangeKind::Tombstoned => ChangeKind::Tombstoned,
            ChangeKind::Rewound { from_seq, to_seq } => ChangeKind::Rewound { from_seq, to_seq },
            ChangeKind::Redacted { seq } => ChangeKind::Redacted { seq },
            ChangeKind::RedactedQuote { seq, of_seq } => ChangeKind::RedactedQuote { seq, of_seq },
            ChangeKind::LiftedSummaries { from_seq } => ChangeKind::LiftedSummaries { from_seq },
            ChangeKind::Related(relation) => ChangeKind::Related(relation),
            ChangeKind::Queue(change) => ChangeKind::Queue(change),
            ChangeKind::Patched { seq } => ChangeKind::Patched { seq },
            ChangeKind::Overflow { max_tokens } => ChangeKind::Overflow { max_tokens },
        })
    }
}

/// A range of the log, and the messages that replace it in windows. Without any it is a
/// [gap](super::transcript).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    pub from_seq: u64,
    pub to_seq: u64,
    /// Links between these messages count positions within the replacement.
    pub replacement: Arc<[MessageMeta]>,
}

/// The seqs to compact, both included. By default from the first message to the last one at the time of
/// apply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CompactRange {
    pub from: Option<u64>,
    pub to: Option<u64>,
}

/// A full run: consecutive changes that left the record.
#[derive(Clone, PartialEq, Debug)]
pub struct ChangeRun {
    number: u64,
    /// Number of changes in all earlier runs, creation included.
    before: u64,
    changes: Box<[Change]>,
}

impl ChangeRun {
    pub(crate) fn new(number: u64, before: u64, changes: Vec<Change>) -> ChangeRun {
        assert!(!changes.is_empty(), "a full run is not empty");
        ChangeRun { number, before, changes: changes.into_boxed_slice() }
    }

    /// The number of the run, which is its key. Runs are numbered from 0.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Number of changes in all earlier runs, creation included.
    pub fn before(&self) -> u64 {
        self.before
    }

    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new(FORMAT, CHANGE_RUN_BYTES);
        out.varint(self.number);
        out.varint(self.before);
        write_changes(&mut out, &self.changes);
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<ChangeRun, CodecError> {
        let mut input = Reader::new(bytes, FORMAT)?;
        let number = input.varint()?;
        let before = input.varint()?;
        let changes = read_changes(&mut input)?;
        input.expect_end()?;
        if changes.is_empty() || number > MAX_COUNT || before > MAX_COUNT {
            return Err(CodecError::Invalid("change run"));
        }
        Ok(ChangeRun { number, before, changes: changes.into_boxed_slice() })
    }

    /// Calls `visit` with every location. `visit` may change it.
    pub fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        for change in &mut self.changes {
            change.visit_locations(visit);
        }
    }

    /// Digest of the run without the positions in the journal. Equal on all replicas that hold the same
    /// changes.
    pub fn logical_digest(&self) -> u64 {
        let mut without_positions = self.clone();
        without_positions.visit_locations(&mut Location::forget_position);
        xxh3_64(&without_positions.encode())
    }

    /// Estimated heap memory in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.changes.iter().map(Change::heap_bytes).sum()
    }
}

impl Change {
    pub(crate) fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        if let ChangeKind::Compaction(summary) = &mut self.kind {
            summary.visit_locations(visit);
        }
    }

    /// Estimated memory in bytes. Settings that several changes share count once for each change, so the
    /// estimate is too high rather than too low.
    pub(crate) fn heap_bytes(&self) -> usize {
        let held = match &self.kind {
            ChangeKind::Created(settings) | ChangeKind::Settings(settings) => settings.heap_bytes(),
            ChangeKind::Compaction(summary) => metas_heap_bytes(&summary.replacement),
            _ => 0,
        };
        size_of::<Change>() + held
    }

    /// Estimated bytes of this change in an encoded run. This size decides when a run is full, so it is the
    /// same on every replica.
    pub(crate) fn encoded_len(&self) -> usize {
        match &self.kind {
            ChangeKind::Created(settings) | ChangeKind::Settings(settings) => {
                24 + settings.policy.json().len()
            }
            ChangeKind::Compaction(summary) => 16 + metas_encoded_len(&summary.replacement),
            ChangeKind::Metadata
            | ChangeKind::EndedSummary
            | ChangeKind::Tombstoned
            | ChangeKind::Queue(_) => 4,
            ChangeKind::Rewound { .. }
            | ChangeKind::Redacted { .. }
            | ChangeKind::RedactedQuote { .. }
            | ChangeKind::LiftedSummaries { .. }
            | ChangeKind::Patched { .. } => 8,
            ChangeKind::Related(_) | ChangeKind::Overflow { .. } => 12,
        }
    }
}

impl Summary {
    /// A range that was rewound or removed.
    pub(crate) fn gap(from_seq: u64, to_seq: u64) -> Summary {
        Summary { from_seq, to_seq, replacement: Arc::default() }
    }

    pub(crate) fn is_gap(&self) -> bool {
        self.replacement.is_empty()
    }

    pub(crate) fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        let mut metas = self.replacement.to_vec();
        metas.iter_mut().for_each(|meta| visit(&mut meta.location));
        self.replacement = metas.into();
    }

    pub(crate) fn write(&self, out: &mut Writer) {
        out.varint(self.from_seq);
        out.varint(self.to_seq);
        write_metas(out, 0, &self.replacement);
    }

    pub(crate) fn read(input: &mut Reader) -> Result<Summary, CodecError> {
        let (from_seq, to_seq) = read_range(input)?;
        Ok(Summary { from_seq, to_seq, replacement: read_metas(input, 0)?.into() })
    }
}

/// Reads the first and the last seq of a range of events.
fn read_range(input: &mut Reader) -> Result<(u64, u64), CodecError> {
    let from_seq = input.varint()?;
    let to_seq = input.varint()?;
    if from_seq == 0 || from_seq > to_seq || to_seq > MAX_COUNT {
        return Err(CodecError::Invalid("range of events"));
    }
    Ok((from_seq, to_seq))
}

const CREATED: u8 = 0;
const SETTINGS: u8 = 1;
const METADATA: u8 = 2;
const COMPACTION: u8 = 3;
const TOMBSTONED: u8 = 4;
const REWOUND: u8 = 5;
const REDACTED: u8 = 6;
const RELATED: u8 = 7;
const PATCHED: u8 = 8;
const OVERFLOW: u8 = 9;
const ENDED_SUMMARY: u8 = 10;
const REDACTED_QUOTE: u8 = 11;
const LIFTED_SUMMARIES: u8 = 12;
const QUEUE: u8 = 72;

pub(crate) fn write_changes(out: &mut Writer, changes: &[Change]) {
    out.count(changes.len());
    for change in changes {
        out.varint(change.version);
        match &change.kind {
            ChangeKind::Created(settings) => {
                out.u8(CREATED);
                write_settings(out, settings);
            }
            ChangeKind::Settings(settings) => {
                out.u8(SETTINGS);
                write_settings(out, settings);
            }
            ChangeKind::Metadata => out.u8(METADATA),
            ChangeKind::Compaction(summary) => {
                out.u8(COMPACTION);
                summary.write(out);
            }
            ChangeKind::EndedSummary => out.u8(ENDED_SUMMARY),
            ChangeKind::RedactedQuote { seq, of_seq } => {
                out.u8(REDACTED_QUOTE);
                out.varint(*seq);
                out.varint(*of_seq);
            }
            ChangeKind::LiftedSummaries { from_seq } => {
                out.u8(LIFTED_SUMMARIES);
                out.varint(*from_seq);
            }
            ChangeKind::Tombstoned => out.u8(TOMBSTONED),
            ChangeKind::Rewound { from_seq, to_seq } => {
                out.u8(REWOUND);
                out.varint(*from_seq);
                out.varint(*to_seq);
            }
            ChangeKind::Redacted { seq } => {
                out.u8(REDACTED);
                out.varint(*seq);
            }
            ChangeKind::Related(relation) => {
                out.u8(RELATED);
                relation.write_to(out);
            }
            ChangeKind::Queue(change) => {
                out.u8(QUEUE);
                out.varint(change.code());
            }
            ChangeKind::Patched { seq } => {
                out.u8(PATCHED);
                out.varint(*seq);
            }
            ChangeKind::Overflow { max_tokens } => {
                out.u8(OVERFLOW);
                out.varint(*max_tokens);
            }
        }
    }
}

/// Reads changes. Checks that their versions rise and that only version 0 is a creation.
pub(crate) fn read_changes(input: &mut Reader) -> Result<Vec<Change>, CodecError> {
    let count = input.count()?;
    // Reserve the exact capacity: most records have one change, and a growing `Vec` would allocate four. A
    // change takes at least two bytes.
    let mut changes: Vec<Change> = Vec::with_capacity(input.plausible(count, 2));
    for _ in 0..count {
        let version = input.varint()?;
        let kind = match input.u8()? {
            CREATED => ChangeKind::Created(read_settings(input)?),
            SETTINGS => ChangeKind::Settings(read_settings(input)?),
            METADATA => ChangeKind::Metadata,
            COMPACTION => ChangeKind::Compaction(Summary::read(input)?),
            ENDED_SUMMARY => ChangeKind::EndedSummary,
            REDACTED_QUOTE => ChangeKind::RedactedQuote { seq: input.varint()?, of_seq: input.varint()? },
            LIFTED_SUMMARIES => ChangeKind::LiftedSummaries { from_seq: input.varint()? },
            TOMBSTONED => ChangeKind::Tombstoned,
            REWOUND => {
                let (from_seq, to_seq) = read_range(input)?;
                ChangeKind::Rewound { from_seq, to_seq }
            }
            REDACTED => ChangeKind::Redacted { seq: input.varint()? },
            RELATED => ChangeKind::Related(Relation::read_from(input)?),
            QUEUE => ChangeKind::Queue(QueueChange::of_code(input.varint()?)),
            PATCHED => ChangeKind::Patched { seq: input.varint()? },
            OVERFLOW => ChangeKind::Overflow { max_tokens: input.varint()? },
            other => return Err(CodecError::UnknownOrdinal { what: "change", value: other.into() }),
        };
        let creates = matches!(kind, ChangeKind::Created(_));
        if version > MAX_COUNT
            || creates != (version == 0)
            || changes.last().is_some_and(|last| last.version >= version)
        {
            return Err(CodecError::Invalid("change version"));
        }
        changes.push(Change { version, kind });
    }
    Ok(changes)
}
