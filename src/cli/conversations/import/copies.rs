//! Finds the lines of an export that a switch, a sync or an edit has copied from earlier ones.
//!
//! The server appends these as copies. If their bodies were sent again, they would be stored again, and
//! results would be paired with their calls anew.

use std::collections::VecDeque;

use super::event::digest;
use super::lines::EventLines;
use crate::cli::conversations::edits::{Edit, Kind};

pub(super) struct CopiedLines<'a> {
    /// The relations that are still to be repeated, in order.
    relations: VecDeque<&'a Edit>,
    /// The digest of each event so far.
    digests: Vec<Option<[u8; 16]>>,
}

impl<'a> CopiedLines<'a> {
    pub(super) fn of(edits: &'a [Edit]) -> CopiedLines<'a> {
        let is_relation = |edit: &&Edit| edit.of_seq > 0 && edit.kind != Kind::Removed;
        CopiedLines { relations: edits.iter().filter(is_relation).collect(), digests: Vec::new() }
    }

    /// Notes the next event.
    pub(super) fn pass(&mut self, event: &str) {
        if !self.relations.is_empty() {
            self.digests.push(digest(event));
        }
    }

    /// The relation whose copies begin with the next event, and those that must be repeated before it. The
    /// export lists them all after the last event of their write, but the server takes them only in order.
    pub(super) fn upcoming(&mut self) -> Option<(&'a Edit, Vec<&'a Edit>)> {
        let seq = self.digests.len() as u64 + 1;
        while self.relations.pop_front_if(|relation| relation.after_seq < seq).is_some() {}
        let at = self.relations.iter().position(|relation| relation.to_seq >= seq)?;
        let next = self.relations[at];
        let is_copy = matches!(next.kind, Kind::Copy | Kind::Moved);
        (is_copy && next.from_seq == seq).then(|| (next, self.relations.drain(..at).collect()))
    }

    /// Reads the lines of the copies. `false` if somebody has changed them in the file, or their originals.
    pub(super) fn match_originals(
        &self,
        relation: &Edit,
        lines: &mut EventLines<'_>,
    ) -> Result<bool, String> {
        let Some(originals) = self.originals(relation) else { return Ok(false) };
        for original in originals {
            if lines.next()?.is_none_or(|copy| digest(&copy.text) != *original) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Notes that the server has appended the copies of the upcoming relation.
    pub(super) fn pass_copies(&mut self) {
        let copies = self.relations.pop_front().and_then(|relation| self.originals(relation));
        self.digests.extend(copies.unwrap_or_default().to_vec());
    }

    fn originals(&self, relation: &Edit) -> Option<&[Option<[u8; 16]>]> {
        let first = usize::try_from(relation.of_seq).ok()?.checked_sub(1)?;
        self.digests.get(first..)?.get(..=usize::try_from(relation.to_seq - relation.from_seq).ok()?)
    }
}
