//! Which events were rewound, including those that a summary has covered since.
//!
//! The record lists only the ranges that no summary covers. The others are found in the changes, once, and
//! then kept in memory. So nothing is stored for this, and it works for the records of every release.

use super::history::Changes;
use super::runs::{ChangeKind, History, HistoryError, Summary};
use crate::{Conversation, ConversationId};

/// A set of rewound events. An event that is not in it *stands*.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RewoundSet {
    /// First and last seq, by position. At least one standing event lies between two ranges.
    ranges: Vec<(u64, u64)>,
}

impl RewoundSet {
    pub const NONE: RewoundSet = RewoundSet { ranges: Vec::new() };

    /// What had been rewound at `version`, as the record counts it. Reads every change up to there.
    pub(crate) fn as_of(version: u64, changes: &Changes<'_>) -> Result<RewoundSet, HistoryError> {
        let mut ranges = Vec::new();
        for number in 0..=changes.chunk_at(version)? {
            let chunk = changes.chunk(number)?;
            let until_then = chunk.changes().iter().filter(|change| change.version <= version);
            ranges.extend(until_then.filter_map(|change| change.kind.rewound()));
        }
        ranges.sort_unstable();
        Ok(ranges.into_iter().collect())
    }

    /// The first and the last seq of each range, by position.
    pub fn ranges(&self) -> &[(u64, u64)] {
        &self.ranges
    }

    pub fn contains(&self, seq: u64) -> bool {
        self.around(seq).is_some()
    }

    /// The oldest standing event from `seq` on. It may lie beyond the end of the log.
    pub fn at_or_after(&self, seq: u64) -> u64 {
        self.around(seq).map_or(seq, |(_, to_seq)| to_seq + 1)
    }

    /// The newest standing event up to `seq`. 0 if there is none.
    pub fn at_or_before(&self, seq: u64) -> u64 {
        self.around(seq).map_or(seq, |(from_seq, _)| from_seq.saturating_sub(1))
    }

    /// The last seq that remains without the newest `count` standing events up to `last_seq`. 0 if there are
    /// not as many.
    pub fn before_newest(&self, count: u64, last_seq: u64) -> u64 {
        let (mut seq, mut left) = (last_seq, count);
        let begun = self.ranges.partition_point(|(from_seq, _)| *from_seq <= last_seq);
        for (from_seq, to_seq) in self.ranges[..begun].iter().rev() {
            let standing = seq.saturating_sub(*to_seq);
            if standing >= left {
                break;
            }
            (seq, left) = (from_seq.saturating_sub(1), left - standing);
        }
        seq.saturating_sub(left)
    }

    /// The range that contains `seq`.
    pub fn around(&self, seq: u64) -> Option<(u64, u64)> {
        self.since(seq).first().copied().filter(|(from_seq, _)| *from_seq <= seq)
    }

    /// The ranges that end at `seq` or later.
    pub(crate) fn since(&self, seq: u64) -> &[(u64, u64)] {
        &self.ranges[self.ranges.partition_point(|(_, to_seq)| *to_seq < seq)..]
    }

    /// Adds a range, and joins it with those that it touches.
    pub fn insert(&mut self, (from_seq, to_seq): (u64, u64)) {
        let start = self.ranges.partition_point(|(_, to)| to.saturating_add(1) < from_seq);
        let end = self.ranges.partition_point(|(from, _)| *from <= to_seq.saturating_add(1)).max(start);
        let touched = self.ranges[start..end].iter();
        let joined =
            touched.fold((from_seq, to_seq), |(from, to), range| (from.min(range.0), to.max(range.1)));
        self.ranges.splice(start..end, [joined]);
    }
}

impl FromIterator<(u64, u64)> for RewoundSet {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(ranges: I) -> RewoundSet {
        let mut all = RewoundSet::default();
        ranges.into_iter().for_each(|range| all.insert(range));
        all
    }
}

impl ChangeKind {
    /// The events that this change rewinds. A compaction without messages does that, too.
    pub(crate) fn rewound(&self) -> Option<(u64, u64)> {
        match self {
            ChangeKind::Rewound { from_seq, to_seq } => Some((*from_seq, *to_seq)),
            ChangeKind::Compaction(summary) if summary.is_rewound() => {
                Some((summary.from_seq, summary.to_seq))
            }
            _ => None,
        }
    }
}

impl Conversation {
    /// All rewound events.
    pub fn rewound(&self, id: &ConversationId, history: &dyn History) -> Result<&RewoundSet, HistoryError> {
        if self.summaries.is_empty() {
            return Ok(const { &RewoundSet::NONE });
        }
        self.rewound.get_or_find(|| {
            if self.summaries.iter().all(Summary::is_rewound) {
                return Ok(self.summaries.iter().map(|range| (range.from_seq, range.to_seq)).collect());
            }
            RewoundSet::as_of(self.version, &Changes::new(self, id, history))
        })
    }
}
