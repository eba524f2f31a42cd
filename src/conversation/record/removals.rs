//! Finds the nodes of the [tree](super::tree) that were removed.
//!
//! A removal applies to every node that its messages have at that time. A later node is not removed: it comes
//! from a sync that has brought the message back.

use super::gaps::Gaps;
use super::relations::{RelationKind, Relations, copied_ranges};
use super::runs::ChangeKind;
use super::transcript::ChangedRange;

/// Reads the changes of a log in order.
pub(crate) struct Removals<'a> {
    relations: &'a Relations,
    /// What the transcript lacks after the changes so far.
    pub(crate) gaps: Gaps,
    /// Ranges of removed originals, each paired with the log's last seq at the time of the removal.
    originals: Vec<(u64, (u64, u64))>,
}

impl<'a> Removals<'a> {
    pub(crate) fn new(relations: &'a Relations) -> Removals<'a> {
        Removals { relations, gaps: Gaps::default(), originals: Vec::new() }
    }

    /// Reads the next change, which followed the event `after_seq`.
    pub(crate) fn read(&mut self, after_seq: u64, change: &ChangeKind) {
        let runs = match (change.range(), change) {
            (Some(ChangedRange::Removed((from_seq, to_seq))), _) => {
                self.relations.runs(from_seq, to_seq, &self.gaps)
            }
            (_, ChangeKind::Related(removal)) if removal.kind == RelationKind::Removed => {
                self.relations.runs(removal.from_seq, removal.to_seq, &Gaps::NONE)
            }
            _ => Vec::new(),
        };
        self.originals.extend(runs.iter().map(|run| (after_seq, (run.original, run.original + run.len - 1))));
        if let Some(range) = change.gap() {
            self.gaps.insert(range);
        }
    }

    /// The removed nodes.
    pub(crate) fn nodes(mut self) -> Gaps {
        let mut nodes: Vec<(u64, u64)> = self.originals.iter().map(|(_, range)| *range).collect();
        if nodes.is_empty() {
            return Gaps::default();
        }
        // Going backwards, these are the originals that were removed after a relation.
        let mut removed_later = Gaps::default();
        for moved in self.relations.0.iter().rev().filter(|relation| relation.kind == RelationKind::Moved) {
            while let Some((_, range)) = self.originals.pop_if(|(after_seq, _)| *after_seq >= moved.from_seq)
            {
                removed_later.insert(range);
            }
            nodes.extend(copied_ranges(moved, &removed_later));
        }
        nodes.sort_unstable();
        nodes.into_iter().collect()
    }
}
