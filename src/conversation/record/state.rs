//! The state of one conversation: its *record*. Apply reads and changes it. It is small enough that a
//! checkpoint writes it as a whole.
//!
//! Message bodies are not in the record but in the journal. Full runs of messages and changes leave the
//! record, and the store keeps them. For example, after creation, 130 messages and one compaction:
//!
//! ```text
//! version     0          1 to 130     131
//!             creation   messages     compaction
//!
//! last_seq    130
//! full runs   messages 1 to 128
//! open        messages 129 and 130
//! changes     creation, compaction
//! ```
//!
//! Invariants, checked whenever a record is decoded:
//!
//! - Each message and each change is one version: `version` = messages + changes, without creation.
//! - Fewer than [`EVENT_RUN`] messages are open. They end at `last_seq`. All older ones are in full runs.
//! - The first change is creation, at version 0. Versions of changes rise and never exceed `version`.
//! - Summaries are sorted by position, do not overlap, and end at `last_seq` or before.
//! - `archived_version` does not exceed `version`.
//! - Only full runs are trimmed, and only whole ones.
//!
//! Versions in a record always count from 0. Outside of it they may not: see `generation`.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::annotations::Annotations;
use super::cached::Cached;
use super::checkpoints::Checkpoints;
use super::description::Status;
use super::gaps::Gaps;
use super::generation::Generation;
use super::idempotency::KeyWindow;
use super::progress::ArchiveProgress;
use super::queue::Queue;
use super::runs::{
    Change, ChangeKind, EVENT_RUN, MAX_COUNT, Summary, metas_heap_bytes, read_changes, write_changes,
};
use crate::codec::{CodecError, Reader, Writer};
use crate::messages::message::{Location, MessageMeta, RoleKind, read_metas, write_metas};
use crate::messages::pairing::RecentCalls;
use crate::policy::{Settings, read_settings, write_settings};
use crate::replies::state::Replies;

/// Maximum number of summaries that a conversation has at one time. Compacting over some of them makes room.
pub const MAX_SUMMARIES: usize = 1_000;
/// Maximum number of separate rewound ranges outside summaries. The record lists them, and must fit into the
/// smallest journal segment.
pub const MAX_RANGES: usize = 100_000;
/// Maximum number of messages in all current summaries of a conversation together.
pub const MAX_SUMMARY_MESSAGES: usize = 10_000;
/// Maximum number of parts in all current summaries together. The record holds them all, and goes into a
/// snapshot as a whole.
pub const MAX_SUMMARY_PARTS: usize = 64 * 1024;
/// Longest metadata of a conversation in bytes of JSON.
pub const MAX_METADATA_BYTES: usize = 64 * 1024;
/// [`Conversation::peek`] needs no more than this many bytes of a record.
pub const PROGRESS_BYTES: usize = 80;

/// What counts against [`MAX_SUMMARIES`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Counted {
    Summaries,
    /// Rewound ranges count too. This rule applies to commands up to protocol 6, including when they are
    /// replayed.
    #[default]
    AlsoRewinds,
}

/// Format 2 added the archived version. Records of format 1 have none.
const FORMAT: u8 = 2;
/// Format 3 added the frontier of trimming. Records without one are written in format 2, for nodes that do
/// not know trimming.
const FORMAT_TRIMMED: u8 = 3;
/// Format 4 added what belongs to one generation of the id. Records without any of that are written in an
/// older format.
const FORMAT_OF_GENERATION: u8 = 4;
/// Format 5 added the first pin. Only records that have one are written in it.
const FORMAT_WITH_PIN: u8 = 5;
/// Flag in the status byte, in any format. Set if replies follow the record's fixed fields.
const HAS_REPLIES: u8 = 0x80;
/// Flag in the status byte. Set if the replies are followed by their details, which peer protocol 8 added.
const HAS_REPLY_DETAILS: u8 = 0x40;
/// Flag in the status byte. Set if the queue follows, after any replies.
const HAS_QUEUE: u8 = 0x10;
/// Flag in the status byte. Set if annotations follow, after any queue.
const HAS_ANNOTATIONS: u8 = 0x20;
/// Flag in the status byte. Set if graph checkpoints follow everything else.
const HAS_CHECKPOINTS: u8 = 0x08;

/// One conversation as of the last applied command.
#[derive(Clone, PartialEq, Debug)]
pub struct Conversation {
    pub(crate) settings: Arc<Settings>,
    pub(crate) metadata: Bytes,
    pub(crate) status: Status,
    pub(crate) version: u64,
    pub(crate) last_seq: u64,
    pub(crate) created_at_ms: u64,
    pub(crate) updated_at_ms: u64,
    pub(crate) changed_index: u64,
    /// The archive holds everything up to this version. `None`: it holds nothing yet.
    pub(crate) archived_version: Option<u64>,
    /// Bodies of messages up to this seq are only in the archive. A multiple of [`EVENT_RUN`].
    pub(crate) trimmed_seq: u64,
    /// Current summaries by position.
    pub(crate) summaries: Vec<Summary>,
    pub(crate) rewound: Cached<Gaps>,
    /// The first message, if it is a system message. It stays in the window.
    pub(crate) leading_system: Option<Box<MessageMeta>>,
    /// The newest messages: those that fill no run yet.
    pub(crate) open: Vec<MessageMeta>,
    /// The newest changes: those that are in no full run yet.
    pub(crate) changes: Vec<Change>,
    pub(crate) full_change_runs: u64,
    /// Number of changes in full runs, creation included.
    pub(crate) full_changes: u64,
    pub(crate) keys: KeyWindow,
    pub(crate) calls: RecentCalls,
    pub(crate) generation: Generation,
    /// Graph checkpoints. They are in an `Arc`, so that a reader's copy of the record does not copy them.
    pub(crate) checkpoints: Option<Arc<Checkpoints>>,
    pub(crate) replies: Replies,
    pub(crate) queue: Option<Box<Queue>>,
    pub(crate) annotations: Option<Box<Annotations>>,
}

impl Conversation {
    /// `first_version` is the version of the creation.
    pub(crate) fn new(
        first_version: u64,
        index: u64,
        at_ms: u64,
        settings: Arc<Settings>,
        metadata: Bytes,
    ) -> Conversation {
        Conversation {
            settings: settings.clone(),
            metadata,
            status: Status::Active,
            version: 0,
            last_seq: 0,
            created_at_ms: at_ms,
            updated_at_ms: at_ms,
            changed_index: index,
            archived_version: None,
            trimmed_seq: 0,
            summaries: Vec::new(),
            rewound: Cached::default(),
            leading_system: None,
            open: Vec::new(),
            changes: vec![Change { version: 0, kind: ChangeKind::Created(settings) }],
            full_change_runs: 0,
            full_changes: 0,
            keys: KeyWindow::default(),
            calls: RecentCalls::default(),
            checkpoints: None,
            generation: Generation { first_version, ..Generation::default() },
            replies: Replies::default(),
            queue: None,
            annotations: None,
        }
    }

    pub fn status(&self) -> Status {
        self.status
    }

    pub fn version(&self) -> u64 {
        self.outer(self.version)
    }

    pub fn last_seq(&self) -> u64 {
        self.last_seq
    }

    pub fn created_at_ms(&self) -> u64 {
        self.created_at_ms
    }

    pub fn updated_at_ms(&self) -> u64 {
        self.updated_at_ms
    }

    /// The Raft index of the last command that changed this conversation.
    pub fn changed_index(&self) -> u64 {
        self.changed_index
    }

    /// The archive holds everything up to this version. `None`: it holds nothing yet.
    pub fn archived_version(&self) -> Option<u64> {
        self.archived_version.map(|version| self.outer(version))
    }

    /// Bodies of messages up to this seq are read from the archive. 0 if nothing was trimmed.
    pub fn trimmed_seq(&self) -> u64 {
        self.trimmed_seq
    }

    /// Number of versions that the archive lacks.
    pub fn unarchived(&self) -> u64 {
        unarchived(self.version, self.archived_version)
    }

    /// A JSON object.
    pub fn metadata(&self) -> &Bytes {
        &self.metadata
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Current summaries by position.
    pub fn summaries(&self) -> &[Summary] {
        &self.summaries
    }

    /// Number of full runs of messages. They begin at seq 1, 1 + [`EVENT_RUN`], ...
    pub fn full_event_runs(&self) -> u64 {
        (self.last_seq - self.open.len() as u64) / EVENT_RUN
    }

    /// Number of full runs of changes. They are numbered from 0.
    pub fn full_change_runs(&self) -> u64 {
        self.full_change_runs
    }

    /// The numbers of the remembered idempotency keys, oldest first.
    pub fn key_numbers(&self) -> std::ops::Range<u64> {
        self.keys.numbers()
    }

    /// Seq of the first open message. If none is open, the seq of the next message.
    pub(crate) fn open_first_seq(&self) -> u64 {
        self.last_seq + 1 - self.open.len() as u64
    }

    /// Calls `visit` with every location in the record that has a position in the journal. `visit` may change
    /// it. A message that the record holds several times is visited each time.
    pub fn visit_locations(&mut self, visit: &mut dyn FnMut(&mut Location)) {
        let open = self.open.iter_mut().map(|meta| &mut meta.location);
        let leading = self.leading_system.iter_mut().map(|meta| &mut meta.location);
        open.chain(leading).filter(|location| location.is_local()).for_each(&mut *visit);
        self.summaries.iter_mut().for_each(|summary| summary.visit_locations(visit));
        self.changes.iter_mut().for_each(|change| change.visit_locations(visit));
        self.checkpoints.iter_mut().for_each(|all| Arc::make_mut(all).visit_locations(visit));
        self.queue.iter_mut().flat_map(|queue| &mut queue.waiting).for_each(|(_, location)| visit(location));
        self.replies.visit_locations(visit);
    }

    /// Digest of the state without the positions in the journal. Equal on all replicas in the same state.
    pub fn logical_digest(&self) -> u64 {
        let mut without_positions = self.clone();
        without_positions.visit_locations(&mut Location::forget_position);
        xxh3_64(&without_positions.encode())
    }

    /// Estimated heap memory in bytes, for caches that are bounded in bytes.
    pub fn heap_bytes(&self) -> usize {
        let summaries = self
            .summaries
            .iter()
            .map(|summary| size_of::<Summary>() + metas_heap_bytes(&summary.replacement));
        let leading =
            self.leading_system.iter().map(|meta| size_of::<MessageMeta>() + meta.parts.heap_bytes());
        self.metadata.len()
            + summaries.sum::<usize>()
            + self.rewound.get().map_or(0, |known| size_of::<Gaps>() + size_of_val(known.ranges()))
            + self.annotations.as_deref().map_or(0, Annotations::heap_bytes)
            + leading.sum::<usize>()
            + metas_heap_bytes(&self.open)
            + (self.open.capacity() - self.open.len()) * size_of::<MessageMeta>()
            + self.changes.iter().map(Change::heap_bytes).sum::<usize>()
            + (self.changes.capacity() - self.changes.len()) * size_of::<Change>()
            + self.calls.heap_bytes()
            + self.checkpoints.as_deref().map_or(0, Checkpoints::heap_bytes)
            + self.queue.as_deref().map_or(0, Queue::heap_bytes)
            + self.generation.heap_bytes()
            + self.replies.heap_bytes()
    }

    pub fn encode(&self) -> Bytes {
        let format = if self.generation.first_pin > 0 {
            FORMAT_WITH_PIN
        } else if self.generation != Generation::default() {
            FORMAT_OF_GENERATION
        } else if self.trimmed_seq > 0 {
            FORMAT_TRIMMED
        } else {
            FORMAT
        };
        let mut out = Writer::new(format, 256 + self.metadata.len() + 20 * self.open.len());
        let status = match self.status {
            Status::Active => 0,
            Status::Tombstoned => 1,
        };
        let status = if self.annotations.is_some() { status | HAS_ANNOTATIONS } else { status };
        let status = if self.checkpoints.is_some() { status | HAS_CHECKPOINTS } else { status };
        let status = if self.queue.is_some() { status | HAS_QUEUE } else { status };
        let details = if self.replies.has_details() { HAS_REPLY_DETAILS } else { 0 };
        out.u8(if self.replies.is_empty() { status } else { status | HAS_REPLIES | details });
        out.varint(self.version);
        out.varint(self.last_seq);
        out.varint(self.created_at_ms);
        out.varint(self.updated_at_ms);
        out.varint(self.changed_index);
        out.optional(self.archived_version);
        if format >= FORMAT_TRIMMED {
            out.varint(self.trimmed_seq);
        }
        if format >= FORMAT_OF_GENERATION {
            self.generation.write_to(&mut out);
        }
        if format >= FORMAT_WITH_PIN {
            out.varint(self.generation.first_pin);
        }
        out.bytes(&self.metadata);
        out.varint(self.full_change_runs);
        out.varint(self.full_changes);
        write_changes(&mut out, &self.changes);
        self.write_current_settings(&mut out);
        out.count(self.summaries.len());
        self.summaries.iter().for_each(|summary| summary.write(&mut out));
        write_metas(&mut out, self.created_at_ms, &self.open);
        self.write_leading_system(&mut out);
        self.keys.write(&mut out);
        self.calls.write(&mut out);
        if !self.replies.is_empty() {
            self.replies.write_to(&mut out);
        }
        self.queue.iter().for_each(|queue| queue.write_to(&mut out));
        self.annotations.iter().for_each(|annotations| annotations.write_to(&mut out));
        self.checkpoints.iter().for_each(|checkpoints| checkpoints.write_to(&mut out));
        out.finish()
    }

    pub fn decode(bytes: Bytes) -> Result<Conversation, CodecError> {
        let (mut input, format) = Reader::up_to(bytes, FORMAT_WITH_PIN)?;
        let input = &mut input;
        let flags = input.u8()?;
        let status = match flags
            & !(HAS_REPLIES | HAS_REPLY_DETAILS | HAS_QUEUE | HAS_ANNOTATIONS | HAS_CHECKPOINTS)
        {
            0 => Status::Active,
            1 => Status::Tombstoned,
            other => return Err(CodecError::UnknownOrdinal { what: "status", value: other.into() }),
        };
        let version = input.varint()?;
        let last_seq = input.varint()?;
        let created_at_ms = input.varint()?;
        let updated_at_ms = input.varint()?;
        let changed_index = input.varint()?;
        let archived_version = if format >= 2 { input.optional()? } else { None };
        let trimmed_seq = if format >= FORMAT_TRIMMED { input.varint()? } else { 0 };
        if format == FORMAT_TRIMMED && trimmed_seq == 0 {
            return Err(CodecError::Invalid("trim frontier"));
        }
        let mut generation = if format >= FORMAT_OF_GENERATION {
            Generation::read_from(input)?
        } else {
            Generation::default()
        };
        if format >= FORMAT_WITH_PIN {
            generation.first_pin = input.varint()?;
        }
        // Copied, because a slice would keep the whole encoded record in memory.
        let metadata = Bytes::copy_from_slice(&input.bytes()?);
        let full_change_runs = input.varint()?;
        let full_changes = input.varint()?;
        let changes = read_changes(input)?;
        let settings = read_current_settings(input, &changes)?;
        let summaries = read_summaries(input)?;
        let open = read_metas(input, created_at_ms)?;
        let leading_system = read_leading_system(input, created_at_ms, last_seq, &open)?;
        let keys = KeyWindow::read(input)?;
        let calls = RecentCalls::read(input, last_seq)?;
        let mut replies =
            if flags & HAS_REPLIES == 0 { Replies::default() } else { Replies::read_from(input)? };
        if flags & HAS_REPLY_DETAILS != 0 {
            replies.read_details(input)?;
        }
        let queue = (flags & HAS_QUEUE != 0).then(|| Queue::read_from(input)).transpose()?;
        let annotations =
            (flags & HAS_ANNOTATIONS != 0).then(|| Annotations::read_from(input)).transpose()?;
        let checkpoints =
            (flags & HAS_CHECKPOINTS != 0).then(|| Checkpoints::read_from(input)).transpose()?;
        input.expect_end()?;
        let conversation = Conversation {
            settings,
            metadata,
            status,
            version,
            last_seq,
            created_at_ms,
            updated_at_ms,
            changed_index,
            archived_version,
            trimmed_seq,
            summaries,
            rewound: Cached::default(),
            leading_system,
            open,
            changes,
            full_change_runs,
            full_changes,
            keys,
            calls,
            checkpoints,
            generation,
            replies,
            queue: queue.map(Box::new),
            annotations: annotations.map(Box::new),
        };
        conversation.check()?;
        Ok(conversation)
    }

    /// Reads how far an encoded record is written, archived and trimmed. The first [`PROGRESS_BYTES`] of it
    /// are enough.
    pub fn peek(beginning: Bytes) -> Result<ArchiveProgress, CodecError> {
        let (mut input, format) = Reader::up_to(beginning, FORMAT_WITH_PIN)?;
        input.u8()?;
        let version = input.varint()?;
        let last_seq = input.varint()?;
        let _created_at_ms = input.varint()?;
        let _updated_at_ms = input.varint()?;
        let _changed_index = input.varint()?;
        let archived_version = if format >= 2 { input.optional()? } else { None };
        let trimmed_seq = if format >= FORMAT_TRIMMED { input.varint()? } else { 0 };
        let first_version =
            if format >= FORMAT_OF_GENERATION { Generation::read_first_version(&mut input)? } else { 0 };
        Ok(ArchiveProgress { first_version, version, last_seq, archived_version, trimmed_seq })
    }

    /// Checks the invariants that the module's documentation lists.
    fn check(&self) -> Result<(), CodecError> {
        let bounded = [self.version, self.last_seq, self.full_changes, self.full_change_runs];
        if bounded.iter().any(|count| *count > MAX_COUNT) {
            return Err(CodecError::Invalid("counts"));
        }
        let open = self.open.len() as u64;
        let in_runs = self.last_seq.checked_sub(open).ok_or(CodecError::Invalid("open messages"))?;
        if open >= EVENT_RUN || in_runs % EVENT_RUN != 0 {
            return Err(CodecError::Invalid("open messages"));
        }
        let changes = self.full_changes.checked_add(self.changes.len() as u64);
        let versions = changes.and_then(|changes| changes.checked_sub(1)?.checked_add(self.last_seq));
        let newest = self.changes.last().map_or(0, |change| change.version);
        let begins = self.changes.first().map(|change| change.version);
        let begun = if self.full_changes == 0 { begins == Some(0) } else { begins != Some(0) };
        if versions != Some(self.version) || newest > self.version || !begun {
            return Err(CodecError::Invalid("versions"));
        }
        if self.archived_version > Some(self.version) {
            return Err(CodecError::Invalid("archived version"));
        }
        if self.trimmed_seq > in_runs || !self.trimmed_seq.is_multiple_of(EVENT_RUN) {
            return Err(CodecError::Invalid("trim frontier"));
        }
        if (self.full_changes == 0) != (self.full_change_runs == 0) {
            return Err(CodecError::Invalid("change runs"));
        }
        if self.generation.events_with_id > self.last_seq {
            return Err(CodecError::Invalid("number of event ids"));
        }
        let ordered = self.summaries.windows(2).all(|pair| pair[0].to_seq < pair[1].from_seq);
        if !ordered || self.summaries.last().is_some_and(|last| last.to_seq > self.last_seq) {
            return Err(CodecError::Invalid("summaries"));
        }
        Ok(())
    }

    /// If an open change contains the current settings, they are not written again.
    fn write_current_settings(&self, out: &mut Writer) {
        let listed = latest_settings(&self.changes).is_some();
        out.flag(listed);
        if !listed {
            write_settings(out, &self.settings);
        }
    }

    /// Until the first run is full, the first message is among the open ones and is not written again.
    fn write_leading_system(&self, out: &mut Writer) {
        if self.last_seq >= EVENT_RUN {
            write_metas(
                out,
                self.created_at_ms,
                self.leading_system.as_deref().map_or(&[], std::slice::from_ref),
            );
        }
    }
}

/// Number of versions that an archive lacks if it holds everything up to `archived`. Creation counts as a
/// version.
pub fn unarchived(version: u64, archived: Option<u64>) -> u64 {
    version + 1 - archived.map_or(0, |archived| archived + 1)
}

/// The settings after the newest change of settings among `changes`.
pub(crate) fn latest_settings(changes: &[Change]) -> Option<&Arc<Settings>> {
    changes.iter().rev().find_map(|change| match &change.kind {
        ChangeKind::Created(settings) | ChangeKind::Settings(settings) => Some(settings),
        _ => None,
    })
}

fn read_current_settings(input: &mut Reader, changes: &[Change]) -> Result<Arc<Settings>, CodecError> {
    if input.flag()? {
        latest_settings(changes).cloned().ok_or(CodecError::Invalid("current settings"))
    } else {
        read_settings(input)
    }
}

pub(crate) fn read_summaries(input: &mut Reader) -> Result<Vec<Summary>, CodecError> {
    let count = input.count()?;
    let mut summaries = Vec::new();
    for _ in 0..count {
        summaries.push(Summary::read(input)?);
    }
    Ok(summaries)
}

fn read_leading_system(
    input: &mut Reader,
    created_at_ms: u64,
    last_seq: u64,
    open: &[MessageMeta],
) -> Result<Option<Box<MessageMeta>>, CodecError> {
    if last_seq < EVENT_RUN {
        return Ok(open.first().filter(|meta| meta.role == RoleKind::System).cloned().map(Box::new));
    }
    let mut leading = read_metas(input, created_at_ms)?;
    if leading.len() > 1 {
        return Err(CodecError::Invalid("leading system message"));
    }
    Ok(leading.pop().map(Box::new))
}
