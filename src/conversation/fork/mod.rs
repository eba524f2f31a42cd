//! Forks: conversations that begin as a copy of another one's first events.
//!
//! A fork is available immediately, however long its source is. It begins with the records of the newest
//! events, and with the summaries. Then it gets the older records, and after them all bodies, the newest
//! first:
//!
//! ```text
//! 1 ............ records_before ........... bodies_before ........ at_seq ........
//!    nothing yet                records only               complete       its own
//! ```
//!
//! Until a body is there, it is read from the source, which keeps it as long as it has a
//! [pin](super::fork::pins). A read that needs a record which is not there yet fails with
//! [`NotCopied`](super::record::runs::HistoryError::NotCopied).
//!
//! If an event is redacted in the source during that time, it is redacted in the fork too. Its record
//! names a body that does not exist any more.
//!
//! - `plan` makes the command that creates a fork. `summaries` and `lineage` select what it inherits.
//! - `apply` creates it and fills it in.

mod apply;
mod codec;
mod lineage;
pub(crate) mod pins;
mod plan;
mod summaries;

use std::iter::StepBy;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

pub(super) use self::apply::begin;
pub use self::plan::ForkPlan;
use super::messages::message::{MessageMeta, NewMessage};
use super::messages::pairing::RecentCalls;
use super::policy::Settings;
use super::record::annotations::Patches;
use super::record::event_ids::EventId;
use super::record::runs::{Change, ChangeKind, EVENT_RUN, EventRun, Summary};
use super::record::times::Expiry;
use super::retention::erasure::IdDigest;
use super::{Conversation, ConversationId};

/// What a fork is a copy of.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct ForkSource {
    pub reference: SourceRef,
    /// The last event that is copied.
    pub at_seq: u64,
}

/// What a fork knows its source by.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum SourceRef {
    /// Its id. No longer proposed, but found in data that nodes of protocol 4 wrote. A planned fork has it
    /// until its pin is filled in.
    Id {
        id: ConversationId,
        /// The first version of the source's generation. An id that was erased since has another one.
        first_version: u64,
    },
    /// The group of the source, and numbers of pins that it has made.
    Pin {
        group: u16,
        /// The first pin of the source's generation. It stands for that generation.
        first_pin: u64,
        pin: u64,
    },
}

impl ForkSource {
    /// Whether both mean the same events of the same conversation. Each request for a fork has a pin of its
    /// own, also if a client repeats it.
    fn is_same(&self, other: &ForkSource) -> bool {
        let sources_are_same = match (&self.reference, &other.reference) {
            (
                SourceRef::Pin { group, first_pin, .. },
                SourceRef::Pin { group: other_group, first_pin: other_first, .. },
            ) => (group, first_pin) == (other_group, other_first),
            (reference, other) => reference == other,
        };
        sources_are_same && self.at_seq == other.at_seq
    }
}

/// Creates a fork.
#[derive(Clone, PartialEq, Debug)]
pub struct Fork {
    pub source: ForkSource,
    /// The version of the source from which all this was read.
    pub version: u64,
    pub settings: Arc<Settings>,
    /// A JSON object.
    pub metadata: Bytes,
    pub expiry: Option<Expiry>,
    /// The newest events up to `source.at_seq`, from the beginning of a run on.
    pub newest: Records,
    /// The first message of the log, if it is a system message.
    pub leading_system: Option<MessageMeta>,
    /// What had been rewound before one of the summaries covered it, by position. If that summary is
    /// lifted in the fork, it must not return.
    pub rewound: Vec<Summary>,
    /// The summaries that stand, by position.
    pub summaries: Vec<Summary>,
    /// Summaries that those have replaced, oldest first. A rewind in the fork may bring them back.
    pub superseded: Vec<Summary>,
    /// The bodies of the messages of `summaries` and then of `superseded`, in order.
    pub bodies: Vec<Bytes>,
    /// The calls that later results may resolve.
    pub(super) calls: RecentCalls,
    /// The rewinds, removals and relations of the source, with the versions that they get in the fork. If
    /// there are none, the fork has the rewound ranges as removals after its last event.
    pub(super) lineage: Vec<Change>,
    pub(super) patches: Patches,
    /// Whether the source has pinned messages. They may be among the records that come later.
    pub(super) has_pinned: bool,
}

impl Fork {
    /// Leaves out the superseded summaries. A rewind then shows the events in their place.
    pub fn drop_superseded(&mut self) {
        self.superseded.clear();
        self.bodies.truncate(self.summary_messages().count());
    }

    /// Whether it has anything that came with peer protocol 10 or later.
    pub fn has_lineage(&self) -> bool {
        !self.lineage.is_empty() || !self.patches.is_empty() || self.has_pinned
    }

    /// Whether a restore might reject its rewinds, because no summaries cover them yet at that point.
    pub fn has_too_many_rewinds(&self) -> bool {
        self.lineage.len() > crate::MAX_RANGES
    }

    /// Leaves out the rewinds, so that the fork has the same window but no versions. Does nothing if there
    /// are copies, since a redaction must find them.
    pub fn drop_versions(&mut self) {
        let is_copy = |change: &Change| matches!(change.kind, ChangeKind::Related(to) if to.is_copy());
        if !self.lineage.iter().any(is_copy) {
            self.lineage.clear();
        }
    }

    /// The messages that `bodies` belong to, each with the seq at which its summary begins.
    fn summary_messages(&self) -> impl Iterator<Item = (u64, &MessageMeta)> {
        let summaries = self.summaries.iter().chain(&self.superseded);
        summaries.flat_map(|summary| summary.replacement.iter().map(|meta| (summary.from_seq, meta)))
    }
}

/// Brings a part of what a fork lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fill {
    /// Nothing is done if the conversation is no fork of this.
    pub source: ForkSource,
    pub part: FillPart,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FillPart {
    /// Only asks what is missing.
    Nothing,
    /// The next older events, in whole runs.
    Records(Records),
    /// The bodies of events from `first_seq` on.
    Bodies { first_seq: u64, bodies: Vec<Bytes> },
    /// An event that this version of the source has redacted, and its placeholder.
    Erased { version: u64, seq: u64, stand_in: NewMessage },
}

/// What a conversation knows of consecutive events, without their bodies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Records {
    /// Begins a run.
    pub first_seq: u64,
    pub events: Vec<MessageMeta>,
    /// One for each event. Empty if none of them has an id of its own.
    pub event_ids: Vec<Option<EventId>>,
}

impl Records {
    /// The ids, each with the seq of its event.
    fn named(&self) -> Vec<(u64, EventId)> {
        let named = (self.first_seq..).zip(&self.event_ids);
        named.filter_map(|(seq, own)| own.map(|own| (seq, own))).collect()
    }

    /// The whole runs among these events.
    fn runs(&self) -> Vec<EventRun> {
        let runs = self.events.chunks_exact(EVENT_RUN as usize);
        let first_seqs = (self.first_seq..).step_by(EVENT_RUN as usize);
        first_seqs.zip(runs).map(|(first_seq, metas)| EventRun::new(first_seq, metas.to_vec())).collect()
    }
}

/// What a fork lacks of its source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Uncopied {
    /// The records of events before this seq, which begins a run.
    pub records_before: u64,
    /// The bodies of events before this seq.
    pub bodies_before: u64,
    /// Redactions after this version of the source are not copied yet.
    pub erased_after: u64,
}

impl Uncopied {
    pub const NOTHING: Uncopied = Uncopied { records_before: 1, bodies_before: 1, erased_after: 0 };
}

/// Where a conversation comes from, if it is a fork.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The source is kept while something is missing. If it is known by a pin, it is also kept after that.
    Known { source: ForkSource, uncopied: Uncopied },
    /// Nothing is missing. The source's id is not kept, since the source may be erased.
    Forgotten { source: IdDigest, at_seq: u64 },
}

impl Origin {
    fn new(source: &ForkSource, uncopied: Uncopied) -> Origin {
        let is_copied = (uncopied.records_before, uncopied.bodies_before) == (1, 1);
        match &source.reference {
            SourceRef::Id { id, .. } if is_copied => {
                Origin::Forgotten { source: id.digest(), at_seq: source.at_seq }
            }
            _ => {
                let uncopied = if is_copied { Uncopied::NOTHING } else { uncopied };
                Origin::Known { source: source.clone(), uncopied }
            }
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let id = match self {
            Origin::Known { source: ForkSource { reference: SourceRef::Id { id, .. }, .. }, .. } => {
                id.as_str().len()
            }
            _ => 0,
        };
        size_of::<Origin>() + id
    }
}

impl Conversation {
    /// The source of a fork that lacks something.
    pub fn copied_from(&self) -> Option<&ForkSource> {
        match self.generation.origin.as_deref() {
            Some(Origin::Known { source, uncopied }) if *uncopied != Uncopied::NOTHING => Some(source),
            _ => None,
        }
    }

    pub(super) fn uncopied(&self) -> Uncopied {
        match self.generation.origin.as_deref() {
            Some(Origin::Known { uncopied, .. }) => *uncopied,
            _ => Uncopied::NOTHING,
        }
    }

    /// If the conversation is a fork that knows its source by a pin: the source's group, and the pin.
    pub(super) fn source_pin(&self) -> Option<(u16, u64)> {
        match self.generation.origin.as_deref() {
            Some(Origin::Known {
                source: ForkSource { reference: SourceRef::Pin { group, pin, .. }, .. },
                ..
            }) => Some((*group, *pin)),
            _ => None,
        }
    }

    /// Whether it is a fork that does not have the records of all its events yet.
    pub fn lacks_records(&self) -> bool {
        self.uncopied().records_before > 1
    }

    pub(super) fn is_fork_of(&self, other: &ForkSource) -> bool {
        match (self.generation.origin.as_deref(), &other.reference) {
            (Some(Origin::Known { source, .. }), _) => source.is_same(other),
            (Some(Origin::Forgotten { .. }), SourceRef::Id { id, .. }) => {
                self.was_fork_of(id.digest(), other.at_seq)
            }
            _ => false,
        }
    }

    /// Whether it is a copy of the first `at_seq` events of a conversation with this id, and has forgotten
    /// that id since.
    pub fn was_fork_of(&self, source: IdDigest, at_seq: u64) -> bool {
        self.generation.origin.as_deref() == Some(&Origin::Forgotten { source, at_seq })
    }

    /// The seqs of the events whose records are there. A fork gets the oldest ones later.
    pub fn recorded_seqs(&self) -> Range<u64> {
        self.uncopied().records_before..self.last_seq + 1
    }

    /// The first seqs of the sealed runs of messages that are there.
    pub fn event_runs(&self) -> StepBy<Range<u64>> {
        let end = 1 + self.sealed_event_runs() * EVENT_RUN;
        (self.uncopied().records_before..end).step_by(EVENT_RUN as usize)
    }
}
