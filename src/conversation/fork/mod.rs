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
//! [pin](super::record::pins). A read that needs a record which is not there yet fails with
//! [`NotCopied`](super::record::runs::HistoryError::NotCopied).
//!
//! If an event is redacted in the source during that time, it is redacted in the fork too, because the fork's
//! record of the event refers to a body that no longer exists.
//!
//! `plan` makes the command that creates a fork. `summaries` and `lineage` select what it inherits.
//! `commands::fork` creates it and fills it in.

mod codec;
mod lineage;
mod plan;
mod summaries;

use std::sync::Arc;

use bytes::Bytes;

pub use self::plan::ForkPlan;
use super::messages::message::{MessageMeta, NewMessage};
use super::messages::pairing::RecentCalls;
use super::policy::Settings;
use super::record::annotations::Patches;
use super::record::event_ids::EventId;
use super::record::runs::{Change, ChangeKind, EVENT_RUN, EventRun, Summary};
use super::record::times::Expiry;
use crate::record::origin::ForkSource;

/// Creates a fork.
#[derive(Clone, PartialEq, Debug)]
pub struct Fork {
    pub source: ForkSource,
    /// The version of the source at which the fork was planned.
    pub version: u64,
    pub settings: Arc<Settings>,
    /// A JSON object.
    pub metadata: Bytes,
    pub expiry: Option<Expiry>,
    /// The newest events up to `source.at_seq`, from the beginning of a run on.
    pub newest: Records,
    /// The first message of the log, if it is a system message.
    pub leading_system: Option<MessageMeta>,
    /// The ranges that were rewound before one of the summaries covered them, sorted by seq. If that summary
    /// is lifted in the fork, these events must not return.
    pub rewound: Vec<Summary>,
    /// The active summaries, by position.
    pub summaries: Vec<Summary>,
    /// Summaries that the active ones have replaced, oldest first. A rewind in the fork may bring them back.
    pub superseded: Vec<Summary>,
    /// The bodies of the messages of `summaries` and then of `superseded`, in order.
    pub bodies: Vec<Bytes>,
    /// The calls that later results may resolve.
    pub(crate) calls: RecentCalls,
    /// The rewinds, removals and relations of the source, with the versions that they get in the fork. If
    /// there are none, the fork has the rewound ranges as removals after its last event.
    pub(crate) lineage: Vec<Change>,
    pub(crate) patches: Patches,
    /// Whether the source has pinned messages. They may be among the records that come later.
    pub(crate) has_pinned: bool,
}

impl Fork {
    /// Leaves out the superseded summaries. A rewind then shows the events in their place.
    pub fn drop_superseded(&mut self) {
        self.superseded.clear();
        self.bodies.truncate(self.summary_messages().count());
    }

    /// Whether the fork needs an encoding with a lineage, which was added in peer protocol 10.
    pub fn has_lineage(&self) -> bool {
        !self.lineage.is_empty() || !self.patches.is_empty() || self.has_pinned
    }

    /// Whether a restore might reject its rewinds, because no summaries cover them yet at that point.
    pub fn has_too_many_rewinds(&self) -> bool {
        self.lineage.iter().filter(|change| change.kind.gap().is_some()).count() > crate::MAX_RANGES
    }

    /// Leaves out the lineage, so that the fork has the same window but no message versions. Does nothing if
    /// there are copies, since a redaction must find them.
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

/// Supplies a part of what a fork has not copied yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fill {
    /// The command is rejected unless the conversation is a fork of this source.
    pub source: ForkSource,
    pub part: FillPart,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FillPart {
    /// Supplies nothing. The outcome reports what is still missing.
    Nothing,
    /// The next older events, in whole runs.
    Records(Records),
    /// The bodies of events from `first_seq` on. A body is empty if a newer instance of its message has it.
    Bodies { first_seq: u64, bodies: Vec<Bytes> },
    /// An event that this version of the source has redacted, and its placeholder.
    Redacted { version: u64, seq: u64, placeholder: NewMessage, ends_summaries: bool },
}

/// What a conversation knows of consecutive events, without their bodies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Records {
    /// The seq of the first event, which must begin a run.
    pub first_seq: u64,
    pub events: Vec<MessageMeta>,
    /// One for each event. Empty if none of them has an id of its own.
    pub event_ids: Vec<Option<EventId>>,
}

impl Records {
    /// The ids, each with the seq of its event.
    pub(crate) fn named(&self) -> Vec<(u64, EventId)> {
        let named = (self.first_seq..).zip(&self.event_ids);
        named.filter_map(|(seq, own)| own.map(|own| (seq, own))).collect()
    }

    /// The whole runs among these events.
    pub(crate) fn runs(&self) -> Vec<EventRun> {
        let runs = self.events.chunks_exact(EVENT_RUN as usize);
        let first_seqs = (self.first_seq..).step_by(EVENT_RUN as usize);
        first_seqs.zip(runs).map(|(first_seq, metas)| EventRun::new(first_seq, metas.to_vec())).collect()
    }
}
