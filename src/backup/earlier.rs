//! `fastpaca backup --local --fill-from`: takes groups from an earlier backup, if it is their best source.
//! It also supplies the messages that a surviving replica has lost.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::chain::Chain;
use super::erased::{Applied, Erasure};
use super::file::Reader;
use crate::backup::BackupError;
use crate::client::missing::Missing;
use crate::client::rescue::group;
use crate::shards::Excerpt;

/// The conversations of some groups in an earlier backup, in the order of their ids.
pub(crate) struct Earlier {
    chain: Chain,
    /// The groups to take from the backup. Set before the first excerpt is read.
    pub(crate) groups: BTreeSet<u16>,
    /// How far the groups were applied when the backup ended.
    pub(crate) applied: Applied,
    /// The erasures at the end of the backup. A restore must still leave their data out.
    pub(crate) erasures: Vec<Erasure>,
    waiting: Option<Excerpt>,
}

impl Earlier {
    pub(crate) fn open(paths: &[PathBuf], cluster: &str) -> Result<Earlier, BackupError> {
        let chain = Chain::open(paths)?;
        Reader::open(chain.path())?.check_cluster(cluster)?;
        let mut erasures = Vec::new();
        let take = |more| {
            erasures.extend(more);
            Ok(())
        };
        let applied = chain.erasures(take)?.applied;
        Ok(Earlier { chain, groups: BTreeSet::new(), applied, erasures, waiting: None })
    }

    pub(crate) fn begun_at(&self) -> &str {
        &self.chain.header().begun_at
    }

    fn has(&self, id: &str) -> bool {
        group(id).is_some_and(|group| self.groups.contains(&group))
    }

    /// What the earlier backup itself lacks of these groups. Only complete once it is read to its end.
    pub(crate) fn missing(&self) -> Missing {
        let mut missing = self.chain.walk().missing().clone();
        missing.conversations.retain(|id, _| self.has(id));
        missing.groups.retain(|group, _| self.groups.contains(group));
        missing
    }

    /// The next excerpt of its groups, unless it belongs to `before` or a later id.
    pub(crate) fn next_before(&mut self, before: Option<&str>) -> Result<Option<Excerpt>, BackupError> {
        while let Some(excerpt) = self.next_if(|id| before.is_none_or(|before| id < before))? {
            if self.has(&excerpt.id) {
                return Ok(Some(excerpt));
            }
        }
        Ok(None)
    }

    /// The next excerpt of any group, if its id is `wanted`.
    pub(crate) fn next_if(&mut self, wanted: impl Fn(&str) -> bool) -> Result<Option<Excerpt>, BackupError> {
        if self.waiting.is_none() {
            self.waiting = self.chain.next()?;
        }
        Ok(self.waiting.take_if(|next| wanted(&next.id)))
    }
}
