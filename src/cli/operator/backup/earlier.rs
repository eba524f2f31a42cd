//! `fastpaca backup --local --fill-from`: takes groups from an earlier backup, if it is their best source.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;

use super::erased::{Applied, Erasure};
use super::file::Reader;
use super::walk::Walk;
use crate::cli::missing::Missing;
use crate::cli::rescue::group;
use crate::shards::Excerpt;

/// The conversations of some groups in an earlier backup, in the order of their ids.
pub(super) struct Earlier {
    reader: Reader,
    walk: Walk,
    /// The groups to take from it. Set before the first excerpt is read.
    pub(super) groups: BTreeSet<u16>,
    /// How far the groups were applied when it ended.
    pub(super) applied: Applied,
    /// What was erased while that backup was taken. A restore must still leave it out.
    pub(super) erasures: Vec<Erasure>,
    waiting: VecDeque<Excerpt>,
    has_ended: bool,
}

impl Earlier {
    pub(super) fn open(path: &Path, cluster: &str) -> Result<Earlier, String> {
        let reader = Reader::open(path)?;
        let other = &reader.header().cluster_id;
        if other != cluster {
            return Err(format!("{}: a backup of cluster {other}, not of {cluster}", path.display()));
        }
        let (mut trailer, mut erasures) = (Reader::open(path)?, Vec::new());
        let failed = |why| format!("{}: {why}", path.display());
        while let Some(more) = trailer.next_erased().map_err(failed)? {
            erasures.extend(more);
        }
        Ok(Earlier {
            erasures,
            reader,
            walk: Walk::default(),
            groups: BTreeSet::new(),
            applied: trailer.end().map_err(failed)?.applied,
            waiting: VecDeque::new(),
            has_ended: false,
        })
    }

    pub(super) fn begun_at(&self) -> &str {
        &self.reader.header().begun_at
    }

    fn has(&self, id: &str) -> bool {
        group(id).is_some_and(|group| self.groups.contains(&group))
    }

    /// What that backup lacked itself, once it is read to its end.
    pub(super) fn missing(&self) -> Missing {
        let mut missing = self.walk.missing().clone();
        missing.conversations.retain(|id, _| self.has(id));
        missing.groups.retain(|group, _| self.groups.contains(group));
        missing
    }

    /// The next excerpt, unless it belongs to `before` or a later id.
    pub(super) fn next_before(&mut self, before: Option<&str>) -> Result<Option<Excerpt>, String> {
        while self.waiting.is_empty() && !self.has_ended {
            let block = self.reader.next(&mut self.walk)?;
            self.has_ended = block.is_none();
            for excerpt in block.unwrap_or_default() {
                if self.has(&excerpt.id) {
                    self.waiting.push_back(excerpt);
                }
            }
        }
        let is_due = self.waiting.front().is_some_and(|next| before.is_none_or(|id| next.id.as_str() < id));
        Ok(if is_due { self.waiting.pop_front() } else { None })
    }
}
