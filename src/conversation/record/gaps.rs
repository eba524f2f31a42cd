//! Sets of events, kept as ranges of seqs.

/// The events that a transcript lacks, because they were rewound or removed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Gaps {
    /// First and last seq, by position. At least one other event lies between two ranges.
    ranges: Vec<(u64, u64)>,
}

impl Gaps {
    pub const NONE: Gaps = Gaps { ranges: Vec::new() };

    /// The first and the last seq of each range, by position.
    pub fn ranges(&self) -> &[(u64, u64)] {
        &self.ranges
    }

    pub fn contains(&self, seq: u64) -> bool {
        self.around(seq).is_some()
    }

    /// The oldest event from `seq` on that is not in the set. It may lie beyond the end of the log.
    pub fn at_or_after(&self, seq: u64) -> u64 {
        self.around(seq).map_or(seq, |(_, to_seq)| to_seq + 1)
    }

    /// The newest event up to `seq` that is not in the set. 0 if there is none.
    pub fn at_or_before(&self, seq: u64) -> u64 {
        self.around(seq).map_or(seq, |(from_seq, _)| from_seq.saturating_sub(1))
    }

    /// Counts back `count` events that are not in the set from `last_seq`, and returns the seq before them. 0
    /// if there are fewer such events.
    pub fn before_newest(&self, count: u64, last_seq: u64) -> u64 {
        let mut seq = last_seq;
        let mut left = count;
        let begun = self.ranges.partition_point(|(from_seq, _)| *from_seq <= last_seq);
        for (from_seq, to_seq) in self.ranges[..begun].iter().rev() {
            let in_transcript = seq.saturating_sub(*to_seq);
            if in_transcript >= left {
                break;
            }
            seq = from_seq.saturating_sub(1);
            left -= in_transcript;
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

    /// The parts of a range that are not in the set.
    pub(crate) fn outside(&self, (from_seq, to_seq): (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
        let part_from = move |seq: u64| {
            let first = Some(self.at_or_after(seq)).filter(|first| *first <= to_seq)?;
            Some((first, self.since(first).first().map_or(to_seq, |(next, _)| to_seq.min(next - 1))))
        };
        std::iter::successors(part_from(from_seq), move |(_, last)| part_from(last + 1))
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

impl Extend<u64> for Gaps {
    fn extend<I: IntoIterator<Item = u64>>(&mut self, seqs: I) {
        seqs.into_iter().for_each(|seq| self.insert((seq, seq)));
    }
}

impl FromIterator<(u64, u64)> for Gaps {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(ranges: I) -> Gaps {
        let mut all = Gaps::default();
        ranges.into_iter().for_each(|range| all.insert(range));
        all
    }
}
