//! The lines of copies in a compact export: `{"seq":9,"copy_of":3}`.

use std::collections::VecDeque;

use super::edits::Edit;
use super::import::event::digest;

/// Finds the copies among the events of one conversation.
pub(super) struct References<'a> {
    /// The relations whose copies have not all been seen, in order.
    relations: VecDeque<&'a Edit>,
    /// For each event so far, its digest and the seq of the line that has its message.
    seen: Vec<(Option<[u8; 16]>, u64)>,
}

impl<'a> References<'a> {
    pub(super) fn of(edits: &'a [Edit]) -> References<'a> {
        let relations = edits.iter().filter(|edit| edit.is_copy()).collect();
        References { relations, seen: Vec::new() }
    }

    /// Takes the next event, and returns the line that replaces it if it is a copy.
    pub(super) fn next(&mut self, event: &[u8]) -> Option<String> {
        let seq = self.seen.len() as u64 + 1;
        while self.relations.pop_front_if(|relation| relation.to_seq < seq).is_some() {}
        let relation = self.relations.front()?;
        let digest = str::from_utf8(event).ok().and_then(digest);
        let copied = seq
            .checked_sub(relation.from_seq)
            .and_then(|offset| self.seen.get((relation.of_seq + offset - 1) as usize));
        // A client may have declared the relation wrongly.
        let original = copied.filter(|(other, _)| digest.is_some() && *other == digest).map(|(_, seq)| *seq);
        self.seen.push((digest, original.unwrap_or(seq)));
        original.map(|original| format!(r#"{{"seq":{seq},"copy_of":{original}}}"#))
    }
}
