//! Reads the log: pages of events, and the versions after a given one, for streams and archives.

use serde::{Deserialize, Serialize};

use super::gaps::Gaps;
use super::history::{Events, Log};
use super::queue::QueueChange;
use super::relations::Relation;
use super::runs::{ChangeKind, History, HistoryError, Summary};
use crate::messages::message::{EventRef, MessageMeta};
use crate::{Conversation, ConversationId};

/// Asks for a page of events. Seqs outside the log are ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventRange {
    /// First seq, included.
    pub from_seq: u64,
    /// Last seq, included.
    pub to_seq: u64,
    /// Begin at `to_seq` and go backwards.
    pub newest_first: bool,
    /// Maximum number of events in the page.
    pub limit: usize,
    /// About the most bytes of bodies in the page. It has at least one event, however long.
    pub limit_bytes: u64,
}

/// The events of a page, in the order asked for.
pub fn plan_events(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    range: &EventRange,
) -> Result<Vec<EventRef>, HistoryError> {
    plan_events_without(&Gaps::NONE, conversation, id, history, range)
}

/// Like [`plan_events`], but omits the `skipped` events and does not read their records.
pub fn plan_events_without(
    skipped: &Gaps,
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    range: &EventRange,
) -> Result<Vec<EventRef>, HistoryError> {
    let mut events = Events::new(conversation, id, history);
    let first = range.from_seq.max(1);
    let last = range.to_seq.min(conversation.last_seq);
    let mut page = Page::new(range.limit, range.limit_bytes);
    let mut seq = if range.newest_first { skipped.at_or_before(last) } else { skipped.at_or_after(first) };
    while (first..=last).contains(&seq) {
        let event = events.get(seq)?.event(seq);
        if !page.admits(event.location.len.into()) {
            break;
        }
        page.items.push(event);
        seq = if range.newest_first { skipped.at_or_before(seq - 1) } else { skipped.at_or_after(seq + 1) };
    }
    Ok(page.items)
}

/// The [token counts](crate::Parts::token_counts) of the parts of these events.
pub fn part_tokens(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    of: &[EventRef],
) -> Result<Vec<Vec<(u32, u32)>>, HistoryError> {
    let mut events = Events::new(conversation, id, history);
    of.iter().map(|event| Ok(events.get(event.seq)?.parts.token_counts().unwrap_or_default())).collect()
}

/// One version of a conversation, as streams deliver it. `E` is the form of an event.
///
/// Nodes exchange these, so the names of variants and fields must not change. A new variant makes the whole
/// message invalid for older nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamedVersion<E> {
    Event {
        version: u64,
        event: E,
    },
    Compaction {
        version: u64,
        from_seq: u64,
        to_seq: u64,
        /// Whether the compaction has no summary, so that the events have left the transcript.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        removed: bool,
    },
    /// Settings or metadata changed. Streams send this as a `window` frame.
    Settings {
        version: u64,
    },
    Tombstoned {
        version: u64,
    },
    /// The events from `from_seq` to `to_seq` were rewound.
    Rewound {
        version: u64,
        from_seq: u64,
        to_seq: u64,
    },
    /// The message of this event was redacted.
    #[serde(rename = "EventErased")]
    Redacted {
        version: u64,
        seq: u64,
    },
    Related {
        version: u64,
        relation: Relation,
    },
    Queue {
        version: u64,
        change: QueueChange,
    },
    /// Keys were merged into the metadata of this event.
    Patched {
        version: u64,
        event: E,
    },
}

impl<E> StreamedVersion<E> {
    /// The streamed form of a change. `None` for the creation, which is never streamed, and for a patch,
    /// which needs its event.
    pub(crate) fn of(version: u64, change: &ChangeKind) -> Option<Self> {
        Some(match *change {
            ChangeKind::Created(_) | ChangeKind::Patched { .. } => return None,
            ChangeKind::Related(relation) => Self::Related { version, relation },
            ChangeKind::Settings(_)
            | ChangeKind::Metadata
            | ChangeKind::EndedSummary
            | ChangeKind::LiftedSummaries { .. }
            | ChangeKind::Overflow { .. }
            | ChangeKind::Queue(QueueChange::Answered | QueueChange::Stopped | QueueChange::Due) => {
                Self::Settings { version }
            }
            ChangeKind::Compaction(Summary { from_seq, to_seq, .. }) => {
                Self::Compaction { version, from_seq, to_seq, removed: change.gap().is_some() }
            }
            ChangeKind::Tombstoned => Self::Tombstoned { version },
            ChangeKind::Queue(change) => Self::Queue { version, change },
            ChangeKind::Rewound { from_seq, to_seq } => Self::Rewound { version, from_seq, to_seq },
            // A quote is reported as another redaction of its source, or followers would discard the whole
            // event.
            ChangeKind::Redacted { seq } | ChangeKind::RedactedQuote { of_seq: seq, .. } => {
                Self::Redacted { version, seq }
            }
        })
    }

    pub fn version(&self) -> u64 {
        match *self {
            Self::Event { version, .. }
            | Self::Compaction { version, .. }
            | Self::Settings { version }
            | Self::Tombstoned { version }
            | Self::Rewound { version, .. }
            | Self::Redacted { version, .. }
            | Self::Related { version, .. }
            | Self::Queue { version, .. }
            | Self::Patched { version, .. } => version,
        }
    }

    pub fn event(&self) -> Option<&E> {
        if let Self::Event { event, .. } | Self::Patched { event, .. } = self { Some(event) } else { None }
    }

    /// The same version with its event in another form.
    pub fn map<T>(self, convert: impl FnOnce(E) -> T) -> StreamedVersion<T> {
        use StreamedVersion as To;
        match self {
            Self::Event { version, event } => To::Event { version, event: convert(event) },
            Self::Compaction { version, from_seq, to_seq, removed } => {
                To::Compaction { version, from_seq, to_seq, removed }
            }
            Self::Settings { version } => To::Settings { version },
            Self::Tombstoned { version } => To::Tombstoned { version },
            Self::Rewound { version, from_seq, to_seq } => To::Rewound { version, from_seq, to_seq },
            Self::Redacted { version, seq } => To::Redacted { version, seq },
            Self::Related { version, relation } => To::Related { version, relation },
            Self::Queue { version, change } => To::Queue { version, change },
            Self::Patched { version, event } => To::Patched { version, event: convert(event) },
        }
    }
}

/// One version of a conversation in full, as archives need it.
#[derive(Clone, PartialEq, Debug)]
pub struct Version {
    pub version: u64,
    pub kind: VersionKind,
}

/// What a version changed, in full.
#[derive(Clone, PartialEq, Debug)]
pub enum VersionKind {
    Event { seq: u64, meta: MessageMeta },
    Change(ChangeKind),
}

/// The versions after `after_version`, without gaps. At most `limit` items and about `limit_bytes` of bodies,
/// but at least one item, if there is one.
pub fn changes_after(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    after_version: u64,
    limit: usize,
    limit_bytes: u64,
) -> Result<Vec<StreamedVersion<EventRef>>, HistoryError> {
    let mut page = Page::new(limit, limit_bytes);
    // Streams begin after the creation, so that is never sent.
    let first = conversation.inner(after_version).saturating_add(1);
    walk(Log::new(conversation, id, history), first, &mut |version, step| {
        let version = conversation.outer(version);
        match step {
            Step::Event(seq, meta) => page.take(meta.location.len.into(), || StreamedVersion::Event {
                version,
                event: meta.event(seq),
            }),
            Step::Patch(seq, meta) => page.take(meta.location.len.into(), || StreamedVersion::Patched {
                version,
                event: meta.event(seq),
            }),
            Step::Change(change) => {
                StreamedVersion::of(version, change).is_none_or(|item| page.take(0, || item))
            }
        }
    })?;
    Ok(page.items)
}

/// The versions from `first` on, also the creation. Bounded like [`changes_after`], but the bodies of
/// summaries count too.
pub fn versions_from(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    first: u64,
    limit: usize,
    limit_bytes: u64,
) -> Result<Vec<Version>, HistoryError> {
    let mut page = Page::new(limit, limit_bytes);
    walk(Log::new(conversation, id, history), conversation.inner(first), &mut |version, step| {
        let bytes = match step {
            Step::Event(_, meta) => meta.location.len.into(),
            Step::Change(ChangeKind::Compaction(summary)) => {
                summary.replacement.iter().map(|meta| u64::from(meta.location.len)).sum()
            }
            Step::Change(_) | Step::Patch(..) => 0,
        };
        page.take(bytes, || {
            let kind = match step {
                Step::Event(seq, meta) => VersionKind::Event { seq, meta: meta.clone() },
                Step::Patch(seq, _) => VersionKind::Change(ChangeKind::Patched { seq }),
                Step::Change(change) => VersionKind::Change(change.clone()),
            };
            Version { version: conversation.outer(version), kind }
        })
    })?;
    Ok(page.items)
}

/// The version after the one that appended event `seq`. The creation if `seq` is 0, and the next version if
/// the log is shorter.
pub fn version_after_event(
    conversation: &Conversation,
    id: &ConversationId,
    history: &dyn History,
    seq: u64,
) -> Result<u64, HistoryError> {
    let version = match seq {
        0 => 0,
        seq if seq > conversation.last_seq => conversation.version + 1,
        seq => version_of_event(Log::new(conversation, id, history), seq)? + 1,
    };
    Ok(conversation.outer(version))
}

/// The version that appended event `seq`, as the record counts it. The event must exist.
pub(crate) fn version_of_event(log: Log<'_>, seq: u64) -> Result<u64, HistoryError> {
    // Binary search for the version that appended the event. It cannot be lower than its seq.
    let mut low = seq;
    let mut high = log.conversation.version;
    while low < high {
        let middle = low + (high - low) / 2;
        if log.last_seq_at(middle)? < seq {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}

/// What [`walk`] finds at a version.
#[derive(Clone, Copy)]
enum Step<'a> {
    Event(u64, &'a MessageMeta),
    /// A change of this event's metadata.
    Patch(u64, &'a MessageMeta),
    Change(&'a ChangeKind),
}

/// Calls `visit` with every version from `first` on, in order, until it returns false. Versions are those of
/// the record.
fn walk(log: Log<'_>, first: u64, visit: &mut dyn FnMut(u64, Step<'_>) -> bool) -> Result<(), HistoryError> {
    let conversation = log.conversation;
    if first > conversation.version {
        return Ok(());
    }
    let mut events = log.events();
    let before = first.checked_sub(1);
    let mut number = before.map_or(Ok(0), |before| log.chunk_at(before))?;
    let mut chunk = log.chunk(number)?;
    // Number of changes up to the current version, creation included. It is the difference between a version
    // and the seq of its message.
    let mut counted = before.map_or(0, |before| chunk.count_up_to(before));
    for version in first..=conversation.version {
        let passed = chunk.changes().partition_point(|change| change.version < version);
        if passed == chunk.changes().len() && number < log.last_chunk() {
            number += 1;
            chunk = log.chunk(number)?;
        }
        let change = chunk.changes().iter().find(|change| change.version >= version);
        let goes_on = match change.filter(|change| change.version == version) {
            Some(change) => {
                counted += 1;
                match change.kind {
                    ChangeKind::Patched { seq } => visit(version, Step::Patch(seq, events.get(seq)?)),
                    _ => visit(version, Step::Change(&change.kind)),
                }
            }
            None => {
                let seq = version + 1 - counted;
                visit(version, Step::Event(seq, events.get(seq)?))
            }
        };
        if !goes_on {
            break;
        }
    }
    Ok(())
}

/// Collects items up to a number and a size in bytes. Always takes the first one, whatever its size.
struct Page<T> {
    items: Vec<T>,
    limit: usize,
    bytes_left: u64,
}

impl<T> Page<T> {
    fn new(limit: usize, limit_bytes: u64) -> Page<T> {
        Page { items: Vec::new(), limit, bytes_left: limit_bytes }
    }

    /// Whether one more item fits. Reserves its bytes.
    fn admits(&mut self, bytes: u64) -> bool {
        let fits = self.items.is_empty() || bytes <= self.bytes_left;
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        fits && self.items.len() < self.limit
    }

    /// Adds one more item if it fits. Returns whether it did.
    fn take(&mut self, bytes: u64, item: impl FnOnce() -> T) -> bool {
        let fits = self.admits(bytes);
        if fits {
            self.items.push(item());
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, append, put, text};
    use crate::{Action, Put};

    #[test]
    fn finds_the_version_after_an_event() {
        let mut real = Harness::new();
        real.apply(put());
        for n in 0..200 {
            let token_budget = Some(10_000 + n);
            real.apply(Action::Put(Put { token_budget, ..Put::default() }));
            real.apply(append((0..1 + n % 3).map(|_| text(1)).collect()));
        }
        let after = |seq| version_after_event(real.current(), &real.id, &real.store, seq).unwrap();
        let all = versions_from(real.current(), &real.id, &real.store, 0, usize::MAX, u64::MAX).unwrap();
        let mut last_seq = 0;
        for Version { version, kind } in all {
            if let VersionKind::Event { seq, .. } = kind {
                assert_eq!(after(seq), version + 1);
                last_seq = seq;
            }
        }
        assert_eq!(last_seq, real.current().last_seq());
        assert_eq!((after(0), after(last_seq + 1)), (0, real.current().version() + 1));
    }
}
