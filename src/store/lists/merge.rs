//! Merges changes from several sources, such as runs, into one series.

use super::entry::ListEntry;
use super::run::ListChange;
use crate::store::index::IndexError;

/// Changes with rising entries.
type Source<'a> = Box<dyn Iterator<Item = Result<ListChange, IndexError>> + 'a>;

/// Changes in the order of their entries. If several sources have an entry, the newest of them counts.
pub(super) struct Merge<'a> {
    /// Newest first.
    sources: Vec<(Head, Source<'a>)>,
}

/// What is known of a source's next change.
enum Head {
    /// The change is not read yet. Its entry is greater than this one.
    Unread(ListEntry),
    Read(ListChange),
    /// The source has no more changes.
    End,
}

impl Head {
    fn entry(&self) -> Option<&ListEntry> {
        match self {
            Self::Unread(entry) | Self::Read((entry, _)) => Some(entry),
            Self::End => None,
        }
    }
}

impl<'a> Merge<'a> {
    pub(super) fn new() -> Self {
        Self { sources: Vec::new() }
    }

    /// Adds a source that is older than those before. All its entries are greater than `above`: it is not
    /// read until the others have come that far.
    pub(super) fn add(
        &mut self,
        above: ListEntry,
        source: impl Iterator<Item = Result<ListChange, IndexError>> + 'a,
    ) {
        self.sources.push((Head::Unread(above), Box::new(source)));
    }

    /// The source with the smallest next entry. In a tie, the newest source.
    fn first(&self) -> Option<usize> {
        let heads = self.sources.iter().enumerate();
        heads.filter_map(|(at, (head, _))| Some((head.entry()?, at))).min().map(|(_, at)| at)
    }

    /// Reads the next change of a source, and returns the one before.
    fn advance(&mut self, at: usize) -> Result<Head, IndexError> {
        let (head, source) = &mut self.sources[at];
        let next = source.next().transpose()?.map_or(Head::End, Head::Read);
        Ok(std::mem::replace(head, next))
    }

    fn step(&mut self) -> Result<Option<ListChange>, IndexError> {
        while let Some(first) = self.first() {
            let Head::Read(change) = self.advance(first)? else { continue };
            for older in first + 1..self.sources.len() {
                if self.sources[older].0.entry() == Some(&change.0) {
                    self.advance(older)?;
                }
            }
            return Ok(Some(change));
        }
        Ok(None)
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<ListChange, IndexError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn changes(of: &[(&str, bool)]) -> Vec<ListChange> {
        of.iter().map(|(entry, is_added)| (entry.as_bytes().into(), *is_added)).collect()
    }

    fn merged(sources: &[&[(&str, bool)]]) -> Vec<ListChange> {
        let mut merge = Merge::new();
        for source in sources {
            merge.add(ListEntry::default(), changes(source).into_iter().map(Ok));
        }
        merge.map(Result::unwrap).collect()
    }

    #[test]
    fn of_equal_entries_the_newest_counts() {
        let newest = [("b", false), ("d", true)];
        let older = [("a", true), ("b", true), ("c", true)];
        let oldest = [("b", false), ("c", false), ("e", true)];
        let expected = [("a", true), ("b", false), ("c", true), ("d", true), ("e", true)];
        assert_eq!(merged(&[&newest, &older, &oldest]), changes(&expected));
        assert_eq!(merged(&[]), []);
    }

    #[test]
    fn a_source_is_not_read_before_its_time() {
        let reads = Cell::new(0);
        let mut merge = Merge::new();
        merge.add(ListEntry::default(), changes(&[("a", true), ("c", true)]).into_iter().map(Ok));
        let late = changes(&[("b2", true)]).into_iter().inspect(|_| reads.set(reads.get() + 1));
        merge.add(b"b".as_slice().into(), late.map(Ok));
        let mut next = || merge.next().map(|change| change.unwrap().0);
        assert_eq!(next().as_deref(), Some(b"a".as_slice()));
        assert_eq!(reads.get(), 0);
        assert_eq!(next().as_deref(), Some(b"b2".as_slice()));
        assert_eq!(next().as_deref(), Some(b"c".as_slice()));
        assert!(next().is_none());
    }
}
