//! Selects the changes that give a fork the same [tree](crate::record::tree) as its source.
//!
//! A fork at a rewound event gets that event's branch: it inherits the source as it was before that rewind.
//! But it inherits every removal, even a later one, or one that referred to a later copy.

use crate::record::gaps::Gaps;
use crate::record::history::Log;
use crate::record::relations::{Relation, RelationKind, Relations};
use crate::record::removals::Removals;
use crate::record::runs::{Change, ChangeKind, HistoryError, Summary};
use crate::record::transcript::ChangedRange;

#[derive(Default)]
pub(super) struct Lineage {
    /// The version of the source that rewound the fork's last event, if one did.
    pub(super) rewound_at: Option<u64>,
    /// The ranges of the fork's transcript whose messages the source has removed in another place or later.
    pub(super) removed: Vec<(u64, u64)>,
    /// See [`Fork::lineage`](super::Fork::lineage).
    pub(super) changes: Vec<Change>,
}

impl Lineage {
    pub(super) fn of(source: Log<'_>, at_seq: u64) -> Result<Lineage, HistoryError> {
        let mut lineage = Lineage::default();
        let relations = source.relations()?;
        let mut of_source = Removals::new(relations);
        let mut of_fork = Removals::new(relations);
        for change in source.changes(..)? {
            let (after_seq, change) = change?;
            of_source.read(after_seq, &change.kind);
            let after_seq = after_seq.min(at_seq);
            let kind = match (&change.kind, change.kind.range()) {
                // The fork may have these events in its transcript.
                (ChangeKind::Related(Relation { kind: RelationKind::Removed, .. }), _)
                    if lineage.rewound_at.is_some() =>
                {
                    continue;
                }
                (ChangeKind::Related(relation), _) if relation.from_seq <= at_seq => {
                    ChangeKind::Related(Relation { to_seq: relation.to_seq.min(at_seq), ..*relation })
                }
                _ if lineage.rewound_at.is_some() => continue,
                (_, Some(ChangedRange::Removed((from_seq, to_seq)))) if from_seq <= at_seq => {
                    ChangeKind::Compaction(Summary::gap(from_seq, to_seq.min(at_seq)))
                }
                (_, Some(ChangedRange::Rewound((from_seq, _)))) if from_seq <= at_seq => {
                    // The fork's lineage lacks the summaries that once separated rewound ranges, so these
                    // ranges merge. Narrow the rewind accordingly, because a restore checks each rewind
                    // against the merged ranges.
                    let from_seq = of_fork.gaps.at_or_after(from_seq);
                    let to_seq = of_fork.gaps.at_or_before(after_seq);
                    if to_seq == at_seq {
                        lineage.rewound_at = Some(change.version);
                    }
                    if to_seq == at_seq || from_seq > to_seq {
                        continue;
                    }
                    ChangeKind::Rewound { from_seq, to_seq }
                }
                _ => continue,
            };
            of_fork.read(after_seq, &kind);
            lineage.push(after_seq, kind);
        }
        lineage.remove(&of_source.nodes(), of_fork, relations, at_seq);
        // Removals alone create no branches, and the fork's summaries already contain them as gaps.
        if lineage.changes.iter().all(|change| matches!(change.kind, ChangeKind::Compaction(_))) {
            lineage.changes.clear();
        }
        Ok(lineage)
    }

    /// Adds removals for the source's `removed` nodes that the lineage has not removed yet. `of_fork` has
    /// read the lineage so far.
    fn remove(&mut self, removed: &Gaps, mut of_fork: Removals<'_>, relations: &Relations, at_seq: u64) {
        let inherited = |(from_seq, to_seq): (u64, u64)| (from_seq, to_seq.min(at_seq));
        for events in relations.events_of(removed) {
            self.removed.extend(of_fork.gaps.outside(inherited(events)));
        }
        for (from_seq, to_seq) in self.removed.clone() {
            let removal = ChangeKind::Compaction(Summary::gap(from_seq, to_seq));
            of_fork.read(at_seq, &removal);
            self.push(at_seq, removal);
        }
        let known = of_fork.nodes();
        for (from_seq, to_seq) in removed.ranges().iter().flat_map(|nodes| known.outside(inherited(*nodes))) {
            let removal = Relation { kind: RelationKind::Removed, from_seq, to_seq, of_seq: from_seq };
            self.push(at_seq, ChangeKind::Related(removal));
        }
    }

    fn push(&mut self, after_seq: u64, kind: ChangeKind) {
        self.changes.push(Change { version: after_seq + self.changes.len() as u64 + 1, kind });
    }
}

/// Whether these changes can be the lineage of a fork with `at_seq` events: each is of a kind that forks
/// inherit, and is only about the events before it.
pub(super) fn is_lineage(changes: &[Change], at_seq: u64) -> bool {
    (1..).zip(changes).all(|(count, change)| {
        let last_named = match change.kind {
            ChangeKind::Related(relation) => Some(relation.to_seq),
            _ => change.kind.gap().map(|(_, to_seq)| to_seq),
        };
        let after_seq = change.version.checked_sub(count);
        last_named.zip(after_seq).is_some_and(|(named, after_seq)| named <= after_seq && after_seq <= at_seq)
    })
}
