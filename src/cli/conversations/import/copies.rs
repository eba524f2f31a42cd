//! Finds the lines of an export that a switch, a sync or an edit has copied from earlier ones.
//!
//! The server appends these as copies. If their bodies were sent again, they would be stored again, and
//! results would be paired with their calls anew.
//!
//! An edit records one relation for each run of originals that it moves, and every edit splits one run. But
//! the newest copies of those messages are mostly consecutive, so a few requests can append them all.

use super::event::digest;
use super::lines::EventLines;
use crate::cli::conversations::edits::{Edit, Kind};

pub(super) struct CopiedLines<'a> {
    /// The export's relations, in the order of their events.
    relations: Vec<&'a Edit>,
    /// How many of the relations have been replayed.
    done: usize,
    /// The events so far, from seq 1 on.
    events: Vec<Event>,
}

struct Event {
    digest: Option<[u8; 16]>,
    original: u64,
    /// For an original, the seq of its newest instance.
    newest: u64,
}

/// Copies that one request appends.
pub(super) struct Copies {
    pub(super) kind: Kind,
    pub(super) from_seq: u64,
    pub(super) to_seq: u64,
    /// The event that the first one is made from.
    pub(super) of_seq: u64,
}

impl<'a> CopiedLines<'a> {
    pub(super) fn of(edits: &'a [Edit]) -> CopiedLines<'a> {
        let is_relation = |edit: &&Edit| edit.of_seq > 0 && edit.kind != Kind::Removed;
        CopiedLines { relations: edits.iter().filter(is_relation).collect(), done: 0, events: Vec::new() }
    }

    /// Notes the next event.
    pub(super) fn pass(&mut self, event: &str) {
        if self.done < self.relations.len() {
            self.add(digest(event));
        }
    }

    /// Notes that the server has appended these copies.
    pub(super) fn pass_copies(&mut self, copies: &Copies) {
        for seq in copies.sources() {
            self.add(self.event(seq).and_then(|source| source.digest));
        }
    }

    fn add(&mut self, digest: Option<[u8; 16]>) {
        let seq = self.next_seq();
        let relation = self.relations.get(self.position_of(seq)).filter(|relation| relation.is_copy());
        let source = relation.and_then(|it| it.of_seq.checked_add(seq.checked_sub(it.from_seq)?));
        let original = source.and_then(|source| self.event(source)).map_or(seq, |source| source.original);
        self.events.push(Event { digest, original, newest: seq });
        self.events[original as usize - 1].newest = seq;
    }

    /// Returns the copies that begin with the next event, and the relations that must be replayed before
    /// them. The export lists all relations of a write after its last event, but the server accepts them only
    /// in order.
    pub(super) fn upcoming(&mut self) -> Option<(Copies, Vec<&'a Edit>)> {
        let seq = self.next_seq();
        self.done += self.relations[self.done..].iter().take_while(|it| it.after_seq < seq).count();
        let at = self.position_of(seq).max(self.done);
        let first = *self.relations.get(at).filter(|it| it.is_copy() && it.from_seq == seq)?;
        let earlier = self.relations[self.done..at].to_vec();
        self.done = at;
        let Edit { kind, from_seq, to_seq, of_seq, .. } = *first;
        let Some(newest) = self.newest_instances(first) else {
            return Some((Copies { kind, from_seq, to_seq, of_seq }, earlier));
        };
        let mut copies = Copies { kind, from_seq, to_seq, of_seq: newest };
        for next in self.relations[at + 1..].iter().take_while(|next| next.after_seq == first.after_seq) {
            if next.from_seq != copies.to_seq + 1 || self.newest_instances(next) != Some(copies.sources().end)
            {
                break;
            }
            copies.to_seq = next.to_seq;
        }
        Some((copies, earlier))
    }

    /// The first of the newest instances of the messages that a relation moves, if these follow each other.
    fn newest_instances(&self, moved: &Edit) -> Option<u64> {
        let first = self.event(moved.of_seq).filter(|_| moved.kind == Kind::Moved)?.newest;
        let follows =
            |offset| self.event(moved.of_seq + offset).is_some_and(|it| it.newest == first + offset);
        (0..=moved.to_seq.checked_sub(moved.from_seq)?).all(follows).then_some(first)
    }

    /// Reads the lines of the copies, and returns whether they equal their originals. They may have been
    /// edited in the file.
    pub(super) fn match_originals(
        &self,
        copies: &Copies,
        lines: &mut EventLines<'_>,
    ) -> Result<bool, String> {
        for seq in copies.sources() {
            let Some(source) = self.event(seq) else { return Ok(false) };
            if lines.next()?.is_none_or(|copy| digest(&copy.text) != source.digest) {
                return Ok(false);
            }
        }
        Ok(!copies.sources().is_empty())
    }

    fn next_seq(&self) -> u64 {
        self.events.len() as u64 + 1
    }

    fn event(&self, seq: u64) -> Option<&Event> {
        self.events.get(usize::try_from(seq).ok()?.checked_sub(1)?)
    }

    /// The position of the first relation that ends at this event or later.
    fn position_of(&self, seq: u64) -> usize {
        self.relations.partition_point(|relation| relation.to_seq < seq)
    }
}

impl Copies {
    /// The seqs of the events that are copied.
    fn sources(&self) -> std::ops::Range<u64> {
        let count = self.to_seq.saturating_add(1).saturating_sub(self.from_seq);
        self.of_seq..self.of_seq.saturating_add(count)
    }
}
