//! Selects the summaries and rewound ranges that a fork inherits.
//!
//! A rewind lifts the summaries that reach beyond it and uncovers what they had replaced. So a fork needs
//! more than the summaries in force to give the same window as its source after the same rewind.

use std::collections::BTreeSet;

use crate::messages::message::{StoredPart, ToolLink, metas_encoded_len};
use crate::messages::part::REDACTED_PART;
use crate::record::history::Log;
use crate::record::in_force::InForce;
use crate::record::runs::{Change, ChangeKind, HistoryError, Summary};
use crate::record::transcript::ChangedRange;

/// Maximum number of bytes of superseded summaries that a fork inherits. A long chat has any number of them,
/// and creating a fork must stay cheap.
const SUPERSEDED_BYTES_MAX: usize = 1 << 20;

/// The fields of the same names in [`Fork`](super::Fork).
#[derive(Default)]
pub(super) struct Inherited {
    pub(super) rewound: Vec<Summary>,
    pub(super) superseded: Vec<Summary>,
    pub(super) summaries: Vec<Summary>,
}

impl Inherited {
    /// What a fork with the first `at_seq` events of a log inherits. If the last of them was rewound at a
    /// version, only the changes before it count. The fork lacks the `removed` ranges in any case.
    pub(super) fn of(
        log: Log<'_>,
        at_seq: u64,
        rewound_at: Option<u64>,
        removed: &[(u64, u64)],
    ) -> Result<Inherited, HistoryError> {
        let source = log.conversation;
        let is_plain = |summary: &Summary| summary.is_gap() || summary.from_seq > at_seq;
        if rewound_at.is_none() && removed.is_empty() && source.summaries.iter().all(is_plain) {
            let summaries = cut_off(source.summaries.clone(), at_seq);
            return Ok(Inherited { summaries, ..Inherited::default() });
        }
        let mut in_force = InForce::upto(at_seq);
        let mut rewound = InForce::upto(0);
        for (from_seq, to_seq) in removed {
            let removal = ChangeKind::Compaction(Summary::gap(*from_seq, *to_seq));
            in_force.read(&removal);
            rewound.read(&removal);
        }
        let mut superseded = Vec::new();
        let mut bytes = 0;
        let mut redacted = inherited_placeholders(log, at_seq)?;
        for change in log.changes(..)?.rev() {
            let (_, Change { version, kind }) = change?;
            if let ChangeKind::Redacted { seq } = kind {
                redacted.insert(seq);
            }
            // A removal counts whenever it was made, and so do the summaries that it has lifted.
            let is_lift = matches!(kind, ChangeKind::LiftedSummaries { .. });
            if !is_lift && rewound_at.is_some_and(|rewound_at| version >= rewound_at) {
                continue;
            }
            if let Some(ChangedRange::Summarised(summary)) = kind.range() {
                // The rewind in the source had lifted this summary, so the response to the redaction did not
                // list it.
                if rewound_at.is_some() && is_redacted(&redacted, summary) {
                    continue;
                }
                // A summary never returns if any of its events was rewound or removed since.
                if in_force.has_replaced(summary) && !rewound.covers(summary) {
                    bytes += bytes_of(summary);
                    if bytes <= SUPERSEDED_BYTES_MAX {
                        superseded.push(summary.clone());
                    }
                }
            }
            in_force.read(&kind);
            rewound.read(&kind);
        }
        // A superseded summary may repeat a redacted message, and no response would warn about it in the
        // fork.
        superseded.retain(|summary| !is_redacted(&redacted, summary));
        superseded.reverse();
        let summaries = cut_off(in_force.finish(), at_seq);
        let rewound = covered_parts(&rewound.finish(), &summaries, &superseded);
        Ok(Inherited { rewound, superseded, summaries })
    }
}

/// The events up to `upto_seq` that may have been redacted before this log was itself forked. Its changes do
/// not list those redactions. The record of a redacted tool result looks like that of any other result, so
/// all results count.
fn inherited_placeholders(log: Log<'_>, upto_seq: u64) -> Result<BTreeSet<u64>, HistoryError> {
    let inherited = log.conversation.forked_at().unwrap_or(0);
    let may_be_placeholder =
        |part: &StoredPart| part.kind.as_str() == REDACTED_PART || matches!(part.tool, ToolLink::Result(_));
    let mut seqs = BTreeSet::new();
    log.events().walk(
        1..=inherited.min(upto_seq),
        |_| false,
        |seq, meta| {
            if meta.parts.listed().unwrap_or_default().iter().any(may_be_placeholder) {
                seqs.insert(seq);
            }
        },
    )?;
    Ok(seqs)
}

/// Whether a summary covers one of the `redacted` events.
fn is_redacted(redacted: &BTreeSet<u64>, summary: &Summary) -> bool {
    redacted.range(summary.from_seq..=summary.to_seq).next().is_some()
}

fn bytes_of(summary: &Summary) -> usize {
    let bodies: usize = summary.replacement.iter().map(|meta| meta.location.len as usize).sum();
    bodies + metas_encoded_len(&summary.replacement)
}

/// Removes what lies after `at_seq`. Only a rewound range may reach across it.
fn cut_off(mut summaries: Vec<Summary>, at_seq: u64) -> Vec<Summary> {
    summaries.retain(|summary| summary.from_seq <= at_seq);
    if let Some(last) = summaries.last_mut() {
        last.to_seq = last.to_seq.min(at_seq);
    }
    summaries
}

/// The parts of the `rewound` ranges that one of `summaries` covers. Adjacent ranges have been joined, so
/// they are split again wherever a summary begins or ends: no summary may cover only a part of a range.
fn covered_parts(rewound: &[Summary], summaries: &[Summary], superseded: &[Summary]) -> Vec<Summary> {
    let edges = summaries.iter().chain(superseded).flat_map(|summary| [summary.from_seq, summary.to_seq + 1]);
    let edges: BTreeSet<u64> = edges.collect();
    let is_covered = |seq: u64| {
        let next = summaries.get(summaries.partition_point(|summary| summary.to_seq < seq));
        next.is_some_and(|summary| summary.from_seq <= seq && !summary.is_gap())
    };
    let mut parts = Vec::new();
    for range in rewound {
        let mut from_seq = range.from_seq;
        let end = range.to_seq + 1;
        for next in edges.range(from_seq + 1..end).copied().chain([end]) {
            if is_covered(from_seq) {
                parts.push(Summary::gap(from_seq, next - 1));
            }
            from_seq = next;
        }
    }
    parts
}
