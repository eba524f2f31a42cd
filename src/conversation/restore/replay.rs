//! Makes a restore pair tool results with the same calls as the original conversation did.
//!
//! Pairing the messages again is not enough. A fork has all its events first and the rewinds of its source
//! after them, so a result would find a call that the source had already rewound. And a redacted message does
//! not say which call it belonged to. Two mechanisms solve this:
//!
//! - Backups and archives keep the [`ToolLinks`] of each event, and a restore writes them back.
//! - A [`Lookahead`] finds the ranges that a fork inherited, so that their calls are forgotten in time. That
//!   is for results that are appended after the restore, and for backups and archives that have no links.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Restore, RestoredVersion};
use crate::codec::{Reader, Writer};
use crate::messages::message::{MessageMeta, NewMessage, Parts, ToolLink};
use crate::messages::pairing::{PAIR_REACH, RecentCalls};
use crate::record::runs::ChangeKind;
use crate::record::state::{Counted, MAX_SUMMARIES};

const FORMAT: u8 = 1;

/// The [`ToolLink`] of each part of an event, encoded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ToolLinks(pub Bytes);

impl ToolLinks {
    /// `None` for a message with a single text part.
    pub fn of(meta: &MessageMeta) -> Option<ToolLinks> {
        let parts = meta.parts.listed()?;
        let mut out = Writer::new(FORMAT, 1 + parts.len());
        parts.iter().for_each(|part| part.tool.write_to(&mut out));
        Some(ToolLinks(out.finish()))
    }

    /// Decodes the links. `None` unless they fit the message at `seq`. They must be validated, because no
    /// digest covers them in an archive.
    fn read(&self, seq: u64, message: &NewMessage) -> Option<Vec<ToolLink>> {
        let mut input = Reader::new(self.0.clone(), FORMAT).ok()?;
        let fits = |link: &ToolLink| match link {
            ToolLink::Result(Some(call)) => u64::from(call.back) <= PAIR_REACH.min(seq - 1),
            _ => true,
        };
        let links = message.parts.iter().map(|_| ToolLink::read_from(&mut input).ok().filter(fits)).collect();
        input.expect_end().ok().and(links)
    }
}

/// What a piece says about the tool calls in its events.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recorded {
    /// By seq. Events without an entry are paired as if they were new.
    pub links: BTreeMap<u64, ToolLinks>,
    /// The inherited rewound ranges, as a map from the last seq to the first.
    pub rewound: BTreeMap<u64, u64>,
    /// The limit that the piece's rewinds are checked against.
    pub counted: Counted,
}

impl Recorded {
    pub(crate) fn link(&self, calls: &mut RecentCalls, seq: u64, message: &NewMessage) -> Parts {
        let parts = match self.links.get(&seq).and_then(|links| links.read(seq, message)) {
            Some(links) => calls.relink(seq, message, &links),
            None => calls.link(seq, message),
        };
        if let Some(from_seq) = self.rewound.get(&seq) {
            calls.rewind_after(from_seq.saturating_sub(1));
        }
        parts
    }
}

/// Reads the beginning of a conversation to find the rewound ranges that it inherited as a fork.
///
/// A history does not say that it is a fork's, but its times do: only inherited events are older than their
/// conversation. The compactions that directly follow them are inherited, too.
#[derive(Debug, Default)]
pub struct Lookahead {
    stage: Stage,
    rewound: BTreeMap<u64, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Creation,
    Events,
    Compactions,
    Done,
}

impl Lookahead {
    /// Reads the next piece of a conversation that was created at this time.
    pub fn read(&mut self, created_at_ms: u64, piece: &Restore) {
        use RestoredVersion::{Change, Events};
        for version in &piece.versions {
            self.stage = match (self.stage, version) {
                (Stage::Creation, Change(ChangeKind::Created(_))) => Stage::Creation,
                (Stage::Creation, Events { inserted_at_ms, .. }) if *inserted_at_ms < created_at_ms => {
                    Stage::Events
                }
                (Stage::Events, Events { inserted_at_ms, .. }) if *inserted_at_ms <= created_at_ms => {
                    Stage::Events
                }
                (Stage::Events | Stage::Compactions, Change(ChangeKind::Compaction(summary))) => {
                    if summary.replacement.is_empty() {
                        self.rewound.insert(summary.to_seq, summary.from_seq);
                    }
                    Stage::Compactions
                }
                (Stage::Events | Stage::Compactions, Change(ChangeKind::EndedSummary)) => Stage::Compactions,
                _ => Stage::Done,
            };
        }
    }

    /// Whether later pieces can add nothing.
    pub fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// `None` if the default [`Replay`] does the same.
    pub fn finish(self) -> Option<Replay> {
        (!self.rewound.is_empty()).then_some(Replay { rewound: self.rewound, ..Replay::default() })
    }
}

/// Completes the stored pieces of one conversation, in order.
#[derive(Debug, Default)]
pub struct Replay {
    rewound: BTreeMap<u64, u64>,
    last_seq: u64,
    /// Number of rewinds and compactions so far.
    ranges: usize,
}

impl Replay {
    /// Sets [`Restore::recorded`] of the next piece. `links` are those that were stored with it.
    pub fn complete(&mut self, piece: &mut Restore, links: &[(u64, ToolLinks)]) {
        for version in &piece.versions {
            match version {
                RestoredVersion::Events { messages, .. } => self.last_seq += messages.len() as u64,
                RestoredVersion::Copy { .. } => self.last_seq += 1,
                RestoredVersion::Change(ChangeKind::Compaction(_) | ChangeKind::Rewound { .. }) => {
                    self.ranges += 1
                }
                _ => {}
            }
        }
        let later = self.rewound.split_off(&(self.last_seq + 1));
        let rewound = std::mem::replace(&mut self.rewound, later);
        // Use the old rule, which older nodes can apply, unless its limit could reject the piece.
        let counted = if self.ranges > MAX_SUMMARIES { Counted::Summaries } else { Counted::AlsoRewinds };
        piece.recorded = Some(Recorded { links: links.iter().cloned().collect(), rewound, counted });
    }
}
