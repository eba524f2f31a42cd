//! Lets a request reuse the JSON of an earlier one, so that a turn writes only what is new.
//!
//! A *seam* is where the assistant begins a round. Almost nothing in a request reaches across one, so the
//! messages between two seams, a *section*, are written in the same way wherever they stand. A later request
//! leaves a *gap* for a section, and its caller puts the earlier JSON there. [`Ties`] records the exceptions.

use std::ops::{Range, RangeInclusive};

use xxhash_rust::xxh3::xxh3_64;

use super::Request;
use super::arrange::Turn;
use super::read::Speaker;

/// A place at which a section may begin or end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seam {
    /// Position of the message after it.
    pub before: usize,
    /// Where that message begins in the JSON, at the comma.
    pub offset: usize,
}

/// What a request must know about messages that it does not read.
#[derive(Debug)]
pub struct Section {
    /// The number of their notes.
    pub notes: usize,
    pub(super) seqs: RangeInclusive<u64>,
    /// Digests of their ids, sorted.
    ids: Box<[u64]>,
    /// See [`Ties::whole_before`].
    is_whole: bool,
    pub(super) has_signed: bool,
}

impl Section {
    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.ids)
    }
}

/// A section that is missing from the messages of a request.
#[derive(Clone, Copy, Debug)]
pub struct Gap<'a> {
    /// Position of the message after it.
    pub before: usize,
    pub section: &'a Section,
}

/// How the messages of a request depend on others across seams. Messages are named by seq.
#[derive(Debug)]
pub(crate) struct Ties {
    /// Messages with something of which a request may have only so many: media and cache breakpoints.
    counted: Vec<u64>,
    /// Messages with signed reasoning, which depends on `rebound`.
    signed: Vec<u64>,
    /// Digests of ids that must be unique in the request, each after its message.
    ids: Vec<(u64, u64)>,
    /// In OpenAI Responses, items keep their ids up to the first message before which something is missing.
    pub(crate) whole_before: u64,
    /// Whether anything else may reach across a seam, such as a late result or a repeated id. Such a request
    /// has no sections.
    pub(crate) is_entangled: bool,
}

impl Default for Ties {
    fn default() -> Ties {
        let (counted, signed, ids) = Default::default();
        Ties { counted, signed, ids, whole_before: u64::MAX, is_entangled: false }
    }
}

impl Ties {
    pub(crate) fn counted(&mut self, seq: u64) {
        self.counted.push(seq);
    }

    pub(crate) fn signed(&mut self, seq: u64) {
        self.signed.push(seq);
    }

    pub(crate) fn id(&mut self, seq: u64, id: &str) {
        self.ids.push((seq, xxh3_64(id.as_bytes())));
    }

    pub(super) fn sort(&mut self) {
        self.counted.sort_unstable();
        self.signed.sort_unstable();
        self.ids.sort_unstable();
    }
}

/// The items of a list, sorted by `seq`, that belong to these messages.
fn within<'l, T>(list: &'l [T], seqs: &RangeInclusive<u64>, seq: impl Fn(&T) -> u64) -> &'l [T] {
    let rest = &list[list.partition_point(|item| seq(item) < *seqs.start())..];
    &rest[..rest.partition_point(|item| seq(item) <= *seqs.end())]
}

impl Request<'_> {
    /// The seams among the places where the messages of the request begin, which `json` has.
    pub(super) fn seams(&self, mut starts: Vec<Seam>, json: &[u8]) -> Vec<Seam> {
        // Repairs may have removed what was on either side of the place where a round began.
        let is_seam = |[before, turn]: &&[Turn<'_>; 2]| {
            before.speaker != Speaker::Assistant
                && turn.speaker == Speaker::Assistant
                && self.arranged.rounds.binary_search(&turn.at).is_ok()
                && before.at < turn.at
        };
        let pairs = self.arranged.turns.windows(2).filter_map(<[_]>::first_chunk);
        let mut seams = pairs.filter(is_seam).map(|[_, turn]| turn.at).peekable();
        starts.retain(|start| {
            seams.next_if_eq(&start.before).is_some() && json.get(start.offset) == Some(&b',')
        });
        starts
    }

    /// The section of the messages between two seams. `None` if their JSON depends on other messages.
    pub fn section(&self, messages: Range<usize>) -> Option<Section> {
        let (ties, next) = (&self.ties, &self.messages[messages.end]);
        let seqs = self.messages[messages.start].seq..=self.messages[messages.end - 1].seq;
        let has_signed = !within(&ties.signed, &seqs, |seq| *seq).is_empty();
        let is_whole = *seqs.start() < ties.whole_before;
        let is_tied = ties.is_entangled
            || !within(&ties.counted, &seqs, |seq| *seq).is_empty()
            || has_signed && *seqs.start() <= self.rebound
            || next.seq != seqs.end() + 1
            || is_whole != (next.seq < ties.whole_before)
            || self.messages[messages].iter().any(|message| message.summary);
        if is_tied {
            return None;
        }
        let mut ids: Box<[u64]> =
            within(&ties.ids, &seqs, |(seq, _)| *seq).iter().map(|(_, id)| *id).collect();
        ids.sort_unstable();
        let notes = within(&self.notes, &seqs, |note| note.seq).len();
        Some(Section { notes, seqs, ids, is_whole, has_signed })
    }

    /// Whether a section would be written in this gap as it was before.
    pub(super) fn has_room_for(&self, Gap { before, section }: &Gap<'_>) -> bool {
        let ties = &self.ties;
        !ties.is_entangled
            && (!section.has_signed || *section.seqs.start() > self.rebound)
            && self
                .messages
                .get(*before)
                .is_some_and(|next| section.is_whole == (next.seq < ties.whole_before))
            && !ties.ids.iter().any(|(_, id)| section.ids.binary_search(id).is_ok())
    }
}
