//! Selects the changes that give a fork the same [tree](crate::record::tree) as its source.
//!
//! A fork at a rewound event gets that event's branch: it inherits the source as it was before that rewind.

use crate::record::history::Changes;
use crate::record::relations::Relation;
use crate::record::rewound::RewoundSet;
use crate::record::runs::{Change, ChangeKind, HistoryError, Summary};

#[derive(Default)]
pub(super) struct Lineage {
    /// The version of the source that rewound the fork's last event, if one did.
    pub(super) rewound_at: Option<u64>,
    /// See [`Fork::lineage`](super::Fork::lineage).
    pub(super) changes: Vec<Change>,
}

impl Lineage {
    pub(super) fn of(source: &Changes<'_>, at_seq: u64) -> Result<Lineage, HistoryError> {
        let (mut lineage, mut rewound) = (Lineage::default(), RewoundSet::default());
        source.each(|after_seq, change| {
            let after_seq = after_seq.min(at_seq);
            let kind = match (&change.kind, change.kind.rewound()) {
                (ChangeKind::Related(relation), _) if relation.from_seq <= at_seq => {
                    ChangeKind::Related(Relation { to_seq: relation.to_seq.min(at_seq), ..*relation })
                }
                (_, Some((from_seq, to_seq))) if from_seq <= at_seq && lineage.rewound_at.is_none() => {
                    // Without the summaries that once separated them, rewound ranges are joined. A restore
                    // checks each rewind against those.
                    let (first, last) = (rewound.at_or_after(from_seq), rewound.at_or_before(after_seq));
                    match change.kind {
                        ChangeKind::Compaction(_) => {
                            ChangeKind::Compaction(Summary::rewound(from_seq, to_seq.min(at_seq)))
                        }
                        _ if last == at_seq => return lineage.rewound_at = Some(change.version),
                        _ if first > last => return,
                        _ => ChangeKind::Rewound { from_seq: first, to_seq: last },
                    }
                }
                _ => return,
            };
            kind.rewound().into_iter().for_each(|range| rewound.insert(range));
            lineage.changes.push(Change { version: after_seq + lineage.changes.len() as u64 + 1, kind });
        })?;
        // Removals alone make no tree, and the summaries of the fork have them.
        if lineage.changes.iter().all(|change| matches!(change.kind, ChangeKind::Compaction(_))) {
            lineage.changes.clear();
        }
        Ok(lineage)
    }
}

/// Whether these changes can be the lineage of a fork with `at_seq` events: each is of a kind that forks
/// inherit, and is only about the events before it.
pub(super) fn is_lineage(changes: &[Change], at_seq: u64) -> bool {
    (1..).zip(changes).all(|(count, change)| {
        let last_named = match change.kind {
            ChangeKind::Related(relation) => Some(relation.to_seq),
            _ => change.kind.rewound().map(|(_, to_seq)| to_seq),
        };
        let after_seq = change.version.checked_sub(count);
        last_named.zip(after_seq).is_some_and(|(named, after_seq)| named <= after_seq && after_seq <= at_seq)
    })
}
