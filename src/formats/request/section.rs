//! Decides which JSON of one request the next request can reuse. The server's `api/windows/mod.rs` has a
//! worked example.
//!
//! In a request, a [`Boundary`] lies before each message with which the assistant begins a round. Tool calls
//! stay on the same side as their results, so the messages between two boundaries are usually written the
//! same way in any window. [`Dependencies`] records the exceptions, and two functions check them:
//!
//! - [`Request::check_section`], before JSON is kept as a [`Section`].
//! - [`Request::can_reuse`], before a later request leaves a [`Gap`] for that section.

use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::arrange::Turn;
use super::read::Speaker;
use super::{Loss, Request};
use crate::family::Model;

/// A point between two messages at which the JSON of a response may be cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Boundary {
    /// The position of the message after the boundary.
    pub before: usize,
    /// The offset in the JSON of the comma before that message.
    pub offset: usize,
}

/// The JSON of the messages between two boundaries, and what a later read needs to reuse it without reading
/// those messages.
#[derive(Default, Debug)]
pub struct Section {
    /// The JSON of the messages, beginning with a comma.
    pub json: Bytes,
    pub first_seq: u64,
    pub last_seq: u64,
    pub message_count: usize,
    /// The size of the message bodies, which counts towards the size limit of a window.
    pub body_bytes: u64,
    /// A digest of what the window's plan says about the messages. It changes if any of them does.
    pub fingerprint: u64,
    /// The place and the digest of each entry in the JSON, once a client has asked only for what is new.
    pub entries: OnceLock<Vec<(Range<usize>, u64)>>,

    // `Request::check_section` sets the remaining fields. A window without a format does not use them.
    /// How many notes the request had about the messages.
    pub note_count: usize,
    pub losses: Box<[Loss]>,
    /// Digests of the call ids and item ids in the JSON, sorted.
    pub ids: Box<[u64]>,
    /// Whether the section lay before [`Dependencies::item_ids_end`].
    pub keeps_item_ids: bool,
    pub has_signed_reasoning: bool,
    /// The model that the section was written for. An alias resolves to the model that its newest reply
    /// names, so the model can change between reads.
    pub model: Model,
}

/// A section that a window contains, but whose messages were not read.
#[derive(Clone, Debug)]
pub struct Gap {
    /// The position of the message after the gap, among the messages that were read.
    pub before: usize,
    pub section: Arc<Section>,
}

/// What makes the JSON of a message depend on messages beyond the nearest boundaries. The reader, the
/// arranger and the repairs record it while they make a request.
#[derive(Debug)]
pub(crate) struct Dependencies {
    /// Seqs of messages with media or cache breakpoints. Providers limit how many of these a request has, so
    /// a newer message can displace them.
    limited: Vec<u64>,
    /// Seqs of messages with signed reasoning, which is left out up to `rebound`.
    signed_reasoning: Vec<u64>,
    /// The ids that must be unique in the request: the seq of the message, and a digest of the id.
    ids: Vec<(u64, u64)>,
    /// In OpenAI Responses, the seq of the first message before which something is missing. From there on,
    /// items may lose their ids.
    pub(crate) item_ids_end: u64,
    /// Set for dependencies that are too rare to track by message, such as a late result or a repeated id.
    /// The request then neither keeps nor reuses any section.
    pub(crate) forbids_reuse: bool,
}

impl Default for Dependencies {
    fn default() -> Dependencies {
        let (limited, signed_reasoning, ids, forbids_reuse) = Default::default();
        Dependencies { limited, signed_reasoning, ids, item_ids_end: u64::MAX, forbids_reuse }
    }
}

impl Dependencies {
    pub(crate) fn add_limited(&mut self, seq: u64) {
        self.limited.push(seq);
    }

    pub(crate) fn add_signed_reasoning(&mut self, seq: u64) {
        self.signed_reasoning.push(seq);
    }

    pub(crate) fn add_id(&mut self, seq: u64, id: &str) {
        self.ids.push((seq, xxh3_64(id.as_bytes())));
    }

    pub(super) fn sort(&mut self) {
        self.limited.sort_unstable();
        self.signed_reasoning.sort_unstable();
        self.ids.sort_unstable();
    }

    fn keeps_item_ids(&self, seq: u64) -> bool {
        seq < self.item_ids_end
    }
}

impl Request<'_> {
    /// Selects the boundaries among `starts`, the points at which an entry of the list of messages begins in
    /// `json`.
    pub(super) fn boundaries(&self, mut starts: Vec<Boundary>, json: &[u8]) -> Vec<Boundary> {
        // Repairs may have removed turns on either side of a round's beginning, so check the turns that
        // remain.
        let begins_round = |[previous, turn]: &&[Turn<'_>; 2]| {
            previous.speaker != Speaker::Assistant
                && turn.speaker == Speaker::Assistant
                && self.arranged.rounds.binary_search(&turn.at).is_ok()
                && previous.at < turn.at
        };
        let pairs = self.arranged.turns.windows(2).filter_map(<[_]>::first_chunk);
        let mut rounds = pairs.filter(begins_round).map(|[_, turn]| turn.at).peekable();
        starts.retain(|start| {
            rounds.next_if_eq(&start.before).is_some() && json.get(start.offset) == Some(&b',')
        });
        starts
    }

    /// Checks that the messages of `section`, which are at these `positions` between two boundaries, can be
    /// reused. Returns the section with what [`Request::can_reuse`] needs, or `None` if its JSON depends on
    /// other messages.
    pub fn check_section(&self, section: Section, positions: Range<usize>) -> Option<Section> {
        let dependencies = &self.dependencies;
        let seqs = section.first_seq..=section.last_seq;
        let has_any = |list: &[u64]| !within(list, &seqs, |seq| *seq).is_empty();
        if dependencies.forbids_reuse || has_any(&dependencies.limited) {
            return None;
        }
        let has_signed_reasoning = has_any(&dependencies.signed_reasoning);
        if has_signed_reasoning && self.is_rebound(&section) {
            return None;
        }
        // A later request does not read the section, so it would not notice what is missing in it or directly
        // after it.
        let next_seq = self.messages[positions.end].seq;
        let keeps_item_ids = dependencies.keeps_item_ids(section.first_seq);
        if next_seq != section.last_seq + 1 || keeps_item_ids != dependencies.keeps_item_ids(next_seq) {
            return None;
        }
        // The messages of a summary share one seq, and may move into the system prompt.
        if self.messages[positions].iter().any(|message| message.summary) {
            return None;
        }
        let mut ids: Box<[u64]> =
            within(&dependencies.ids, &seqs, |(seq, _)| *seq).iter().map(|(_, id)| *id).collect();
        ids.sort_unstable();
        let note_count = within(&self.notes, &seqs, |note| note.seq).len();
        let losses = within(&self.losses, &seqs, |(seq, _)| *seq).into();
        let model = self.target.model;
        Some(Section { note_count, losses, ids, keeps_item_ids, has_signed_reasoning, model, ..section })
    }

    /// Whether this request would write the messages of the gap exactly as its section has them.
    pub(super) fn can_reuse(&self, Gap { before, section }: &Gap) -> bool {
        let dependencies = &self.dependencies;
        let Some(next) = self.messages.get(*before) else { return false };
        let loses_reasoning = section.has_signed_reasoning && self.is_rebound(section);
        let changes_item_ids = section.keeps_item_ids != dependencies.keeps_item_ids(next.seq);
        let repeats_id = || dependencies.ids.iter().any(|(_, id)| section.ids.binary_search(id).is_ok());
        section.model == self.target.model
            && !(dependencies.forbids_reuse || loses_reasoning || changes_item_ids || repeats_id())
    }

    /// Whether this request may leave out signed reasoning in the section.
    fn is_rebound(&self, section: &Section) -> bool {
        section.first_seq <= self.rebound
    }
}

/// The items of `list` whose `seq` is in `seqs`. The list must be sorted by `seq`.
fn within<'l, T>(list: &'l [T], seqs: &RangeInclusive<u64>, seq: impl Fn(&T) -> u64) -> &'l [T] {
    let rest = &list[list.partition_point(|item| seq(item) < *seqs.start())..];
    &rest[..rest.partition_point(|item| seq(item) <= *seqs.end())]
}
