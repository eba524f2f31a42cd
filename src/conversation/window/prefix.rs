//! Describes what a window shows, from its oldest message on: where messages are missing, and a digest of
//! everything up to each message.
//!
//! The digest is made of the checksums of bodies, and of how they are edited. It has no seqs or versions, so
//! it is the same after a switch, in a fork and in a restored backup. Like Claude's own check, it ignores
//! signed reasoning.

use super::assemble::WindowParts;
use super::selection::Choice;
use super::turns::Line;
use super::{Edit, PartEdit, PlannedMessage, Shortened};
use crate::messages::message::Location;
use crate::messages::side::Side;
use crate::record::runs::HistoryError;

/// Maximum number of markers in a window. Later gaps have none.
const MARKERS_MAX: usize = 8;
/// A gap that ends with this many notes is assumed to have a message for the model before them.
const NOTES_MAX: usize = 16;

/// The tokens that a marker counts, by whether it names the recall tool. They cover every estimator.
pub const fn marker_tokens(names_recall: bool) -> u32 {
    if names_recall { 40 } else { 16 }
}

/// Maximum number of markers that a cut can cause in a window with this many pinned messages and summaries:
/// one before each of them, one before the user message of a divided turn, and one before its rounds.
pub(super) fn markers_max(kept_apart: usize) -> usize {
    (kept_apart + 2).min(MARKERS_MAX)
}

/// A digest of a sequence.
#[derive(Clone, Copy, Default)]
pub(super) struct Digest(u64);

impl Digest {
    pub(super) fn new(seed: u64) -> Digest {
        Digest(seed)
    }

    /// Replies store digests, so this must never change. The words are checksums already, and a window has
    /// thousands of them, so one multiplication is enough.
    #[inline]
    pub(super) fn add(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
    }

    #[inline]
    pub(super) fn add_body(&mut self, location: Location) {
        self.add(u64::from(location.len) << 32 | u64::from(location.crc));
    }

    fn add_edits(&mut self, parts: &[PartEdit]) {
        parts.iter().for_each(|edit| self.add(*edit as u64));
    }

    /// The digest in the form that a [`Receipt`](crate::Receipt) stores: 32 bits, and never 0.
    pub(super) fn finish(self) -> u32 {
        ((self.0 >> 32) as u32).max(1)
    }
}

/// Something that a window shows, other than a selected line.
struct Extra {
    from_seq: u64,
    to_seq: u64,
    digest: Digest,
}

/// What a window shows before one of its lines.
pub(super) struct Before {
    pub(super) position: usize,
    pub(super) digest: Digest,
    /// The digest without the assistant's messages directly before the line. A response may be several.
    pub(super) response: Digest,
    /// The first part of the line that is not shown as it was stored.
    pub(super) first_changed: Option<u32>,
}

impl WindowParts<'_> {
    /// Adds a marker for each gap, as far as there is room.
    pub(super) fn mark_gaps(&mut self, markers_max: usize) -> Result<(), HistoryError> {
        let token_count = marker_tokens(self.names_recall);
        let room = self.selection.caps.tokens().saturating_sub(self.selection.taken.tokens);
        let most = markers_max.min((room / u64::from(token_count)) as usize);
        let mut extras = self.extras().into_iter().peekable();
        // The last seq shown so far, and whether that message belongs to a round.
        let mut shown_upto = 0;
        let mut follows_round = false;
        for position in (0..self.turns.lines.len()).rev() {
            if !self.selection.has(position) {
                continue;
            }
            let Line { seq, side, .. } = self.turns.lines[position];
            while let Some(extra) = extras.next_if(|extra| extra.from_seq < seq) {
                self.mark_gap(shown_upto, extra.from_seq, most)?;
                shown_upto = shown_upto.max(extra.to_seq);
                follows_round = false;
            }
            // Add no marker between two rounds. A marker is user text, which Claude would treat as a new
            // turn.
            if shown_upto + 1 < seq && (side == Side::User || !follows_round) {
                self.mark_gap(shown_upto, seq, most)?;
            }
            shown_upto = seq;
            follows_round = side != Side::User;
        }
        self.selection.taken.tokens += self.marked_tokens();
        Ok(())
    }

    pub(super) fn marked_tokens(&self) -> u64 {
        self.markers.iter().map(|marker| u64::from(marker.token_count)).sum()
    }

    /// Adds a marker if anything for the model lies between these two seqs.
    fn mark_gap(&mut self, after: u64, before: u64, most: usize) -> Result<(), HistoryError> {
        let mut seq = before - 1;
        let mut notes = 0;
        while seq > after && self.markers.len() < most {
            let inserted_at_ms = match self.view.covering(seq) {
                Some(range) if range.is_gap() => {
                    seq = range.from_seq - 1;
                    continue;
                }
                Some(summary) => summary.replacement[0].inserted_at_ms,
                None => match self.turns.events.get(seq)? {
                    meta if meta.side().is_some() || notes == NOTES_MAX => meta.inserted_at_ms,
                    _ => {
                        seq -= 1;
                        notes += 1;
                        continue;
                    }
                },
            };
            self.markers.push(PlannedMessage {
                seq: after + 1,
                to_seq: Some(before - 1),
                location: Location::default(),
                token_count: marker_tokens(self.names_recall),
                inserted_at_ms,
                edit: Edit::Marker,
            });
            break;
        }
        Ok(())
    }

    /// The digest of the whole window, beginning with that of the instructions and tools. `visit` gets each
    /// line that has a receipt or signed reasoning, oldest first.
    pub(super) fn digest(
        &mut self,
        mut digest: Digest,
        mut visit: impl FnMut(Before),
    ) -> Result<Digest, HistoryError> {
        let mut extras = self.extras().into_iter().peekable();
        let WindowParts { turns, editor, selection, shortened, names_recall, .. } = self;
        let mut signed = editor.signed.iter().rev().peekable();
        let mut shortened = shortened.iter().peekable();
        let mut response = digest;
        for (position, line) in turns.lines.iter().enumerate().rev() {
            if !selection.has(position) || editor.is_emptied(line) {
                continue;
            }
            while let Some(extra) = extras.next_if(|extra| extra.from_seq < line.seq) {
                digest.add(extra.digest.0);
                response = digest;
            }
            let mut before = Before { position, digest, response, first_changed: None };
            let is_signed = signed.next_if_eq(&&position).is_some();
            if !(is_signed && editor.is_only_signed(turns.events.get(line.seq)?)) {
                digest.add_body(line.location);
            }
            let mut change =
                |part: u32| before.first_changed = Some(before.first_changed.unwrap_or(part).min(part));
            if let Some(edited) = editor.edits.get(line.edit as usize) {
                digest.add_edits(&edited.parts);
                edited
                    .parts
                    .iter()
                    .position(|edit| *edit != PartEdit::Keep)
                    .into_iter()
                    .for_each(|at| change(at as u32));
            }
            let mut shorten = |part: &Shortened| {
                add_shortened(&mut digest, part, *names_recall);
                change(part.part);
            };
            while let Some(part) = shortened.next_if(|part| part.seq <= line.seq) {
                if part.seq == line.seq {
                    shorten(part);
                }
            }
            if line.is_listed && line.seq < turns.discounts.cleared_before {
                turns
                    .discounts
                    .cleared(line.seq, turns.events.get(line.seq)?)
                    .for_each(|part| shorten(&part));
            }
            if line.side != Side::Assistant {
                response = digest;
            }
            if is_signed || line.has_receipt {
                visit(before);
            }
        }
        extras.for_each(|extra| digest.add(extra.digest.0));
        Ok(digest)
    }

    /// The system message, the summaries, the markers, and the pinned messages that are shown alone, in
    /// order.
    fn extras(&self) -> Vec<Extra> {
        let of = |messages: &[PlannedMessage]| {
            let mut digest = Digest::default();
            for message in messages {
                digest.add_body(message.location);
                match &message.edit {
                    Edit::Whole => {}
                    Edit::Parts { parts, .. } => digest.add_edits(parts),
                    Edit::Marker => digest.add(self.names_recall.into()),
                }
                let shortened = Shortened::of_message(&self.shortened, message);
                shortened.iter().for_each(|part| add_shortened(&mut digest, part, self.names_recall));
            }
            digest
        };
        let one = |message: &PlannedMessage| Extra {
            from_seq: message.seq,
            to_seq: message.to_seq.unwrap_or(message.seq),
            digest: of(std::slice::from_ref(message)),
        };
        let is_alone = |pinned: &&PlannedMessage| {
            let position = self.turns.lines.binary_search_by(|line| pinned.seq.cmp(&line.seq));
            !position.is_ok_and(|at| self.selection.has(at) && !self.editor.is_emptied(&self.turns.lines[at]))
        };
        let mut extras = Vec::from_iter(self.system().map(one));
        for (summary, _) in
            self.summaries.iter().zip(&self.selection.summaries).filter(|(_, of)| **of == Choice::In)
        {
            extras.push(Extra {
                from_seq: summary.from_seq,
                to_seq: summary.to_seq,
                digest: of(&summary.messages),
            });
        }
        extras.extend(
            self.turns.discounts.pinned.messages.iter().filter(is_alone).chain(&self.markers).map(one),
        );
        extras.sort_by_key(|extra| extra.from_seq);
        extras
    }
}

/// Adds a shortened part to a digest. The remaining text depends on both token counts. With the recall tool,
/// the placeholder also contains the seq.
fn add_shortened(digest: &mut Digest, part: &Shortened, names_recall: bool) {
    let seq = if names_recall { part.seq } else { 0 };
    [part.part.into(), part.tokens.into(), part.whole.into(), seq]
        .into_iter()
        .for_each(|word| digest.add(word));
}
