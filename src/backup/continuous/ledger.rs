//! What a runner knows of the stored [lists](super::erasures), and what a round therefore has to store.
//!
//! A round stores a list if it has any of these:
//!
//! - Erasures that the cluster remembers, and that would be in no list after the round has pruned.
//! - [Lost](lost) erasures whose lists are all older than the new backup's chain. That chain contains the
//!   erased data, and will outlive those lists. A [withdrawn](crate::backup::erased::withdrawn) erasure does
//!   not count as lost.
//!
//! An incremental backup [leaves out](crate::backup::chain) the erasures that were listed by the time of its
//! parent, since the parent's chain has them.
//!
//! Erasures are compared one group at a time, so the runner's memory does not grow with their number.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;

use futures_util::TryStreamExt;
use tokio::task::yield_now;

use super::catalog::Catalog;
use super::destination::Destination;
use super::erasures::{damaged, download};
use super::name::{Kind, Name};
use super::scratch::Scratch;
use super::spool::Spool;
use crate::backup::BackupError;
use crate::backup::erased::list::{self, List};
use crate::backup::erased::lost::{self, Finding, Presence};
use crate::backup::erased::withdrawn::Withdrawals;
use crate::backup::erased::{self, Erasure, ErasureSet};
use crate::backup::file::{ERASURES_PER_BLOCK, End, Reader, Writer};
use crate::backup::inventory::{Entry, Inventory};
use crate::backup::walk::Sum;
use crate::client::rescue::Rescue;
use crate::conversation::RestoredErasure;
use crate::files;
use crate::shards::placement::GROUPS;

/// A larger list is read from a copy in scratch space, line by line.
const SMALL_LIST_BYTES_MAX: u64 = 1 << 20;

/// It is only a cache, so that a round need not download all lists.
#[derive(Default)]
pub(super) struct Ledger {
    lists: BTreeSet<Name>,
    /// The erasures of each list, with the list's number.
    erasures: Spool,
    withdrawals: Withdrawals,
    /// Erasures that were checked and are not lost, each with the inventory entry of the conversation that
    /// had its ID then.
    cleared: BTreeSet<(RestoredErasure, Entry)>,
}

#[derive(Clone, Copy)]
struct Listed {
    group: Option<u16>,
    /// The numbers of the oldest and the newest list that have the erasure.
    first: u64,
    last: u64,
}

type ListedErasures = BTreeMap<RestoredErasure, Listed>;

/// A backup in scratch space that has all erasures, and its place in the destination.
pub(super) struct Candidate<'a> {
    pub(super) path: &'a Path,
    pub(super) inventory: &'a Inventory,
    /// The number of its parent, if it is to leave erasures to the parent's chain.
    pub(super) parent: Option<u64>,
    /// The number of the full backup of its chain.
    pub(super) chain_begin: u64,
    /// The lists with a lower number are about to be deleted.
    pub(super) first_kept_list: u64,
}

/// The result of comparing a backup with the ledger.
pub(super) struct Comparison {
    /// Number of lost erasures whose data was found.
    pub(super) lost: usize,
    /// The erasures that must stay in the backup, if it can do without others.
    needed: Option<Spool>,
}

/// A list that is being written to scratch space.
pub(super) struct NewList {
    file: BufWriter<File>,
    path: PathBuf,
    pub(super) erasures: usize,
}

impl Ledger {
    /// Reads the lists that are new. Returns an error for each damaged one, which must not stop the backups.
    pub(super) async fn refresh(
        &mut self,
        destination: &Destination,
        catalog: &Catalog,
        scratch: &Scratch,
    ) -> Result<Vec<BackupError>, BackupError> {
        if !self.lists.iter().all(|list| catalog.contains(list)) {
            *self = Ledger::default();
        }
        let unread = catalog.of_kind(Kind::Erasures).filter(|list| !self.lists.contains(list));
        let (mut small, large): (Vec<_>, Vec<_>) =
            unread.partition(|list| catalog.size(list) <= SMALL_LIST_BYTES_MAX);
        for name in large {
            let path = scratch.path_of(&name);
            destination.download(&name, catalog.size(&name), &path).await?;
            // Check the whole list first, because no erasure of a damaged one may count as stored.
            if list::for_each_in(&path, |_, _| Ok(()))? {
                list::for_each_in(&path, |erasure, group| {
                    self.erasures.add(scratch, group, &erasure, name.number)
                })?;
                self.lists.insert(name);
            } else {
                // It is damaged, or has a decision.
                small.push(name);
            }
            fs::remove_file(&path).map_err(|error| BackupError::file(&path, error))?;
        }
        let mut lists = pin!(download(destination, catalog, small));
        let mut problems = Vec::new();
        while let Some((name, bytes)) = lists.try_next().await? {
            let parsed = List::parse(bytes).and_then(|list| {
                self.withdrawals.add(&list)?;
                list.erasures.iter().map(|erasure| Ok((erasure.restored()?, erasure.group))).collect()
            });
            match parsed {
                Ok(erasures) => self.add(name, &erasures, scratch)?,
                Err(why) => problems.push(damaged(&name, why)),
            }
        }
        Ok(problems)
    }

    fn add(&mut self, list: Name, erasures: &ErasureSet, scratch: &Scratch) -> Result<(), BackupError> {
        for (erasure, group) in erasures {
            self.erasures.add(scratch, *group, erasure, list.number)?;
        }
        self.lists.insert(list);
        Ok(())
    }

    fn of_group(&self, group: Option<u16>, scratch: &Scratch) -> Result<ListedErasures, BackupError> {
        let mut erasures = ListedErasures::new();
        for (erasure, number) in self.erasures.read(scratch, group)? {
            let listed = erasures.entry(erasure).or_insert(Listed { group, first: number, last: number });
            listed.first = listed.first.min(number);
            listed.last = listed.last.max(number);
        }
        Ok(erasures)
    }

    /// Compares a backup with the stored lists, and adds the erasures that need another list to `list`.
    pub(super) async fn compare(
        &mut self,
        rescue: &Rescue<'_>,
        backup: &Candidate<'_>,
        list: &mut NewList,
        scratch: &Scratch,
    ) -> Result<Comparison, BackupError> {
        let is_in_use = |erasure: &RestoredErasure| backup.inventory.get(&erasure.id).is_some();
        // The listed erasures that the cluster does not remember, although their IDs are in use.
        let mut suspects = self.of_group(None, scratch)?;
        suspects.retain(|erasure, _| is_in_use(erasure));
        let mut needed = Spool::default();
        let mut can_omit = false;
        let mut remembered = ByGroup::of(backup.path)?;
        for group in (0..GROUPS).map(Some) {
            let listed = self.of_group(group, scratch)?;
            suspects.extend(listed.iter().filter(|(erasure, _)| is_in_use(erasure)));
            while let Some(line) = remembered.next_of(group)? {
                let erasure = line.restored()?;
                suspects.remove(&erasure);
                let listed = listed.get(&erasure);
                if listed.is_none_or(|listed| listed.last < backup.first_kept_list) {
                    list.add(line)?;
                }
                let Some(parent) = backup.parent else { continue };
                if is_in_use(&erasure) || listed.is_none_or(|listed| listed.first > parent) {
                    needed.add(scratch, group, &erasure, 0)?;
                } else {
                    can_omit = true;
                }
            }
            // Lets the caller notice a signal.
            yield_now().await;
        }
        remembered.check_end()?;
        let lost = self.find_lost(rescue, &mut suspects, backup.inventory).await?;
        for (erasure, listed) in suspects.iter().filter(|(_, listed)| listed.last < backup.chain_begin) {
            list.add(Erasure::new(listed.group, erasure))?;
        }
        Ok(Comparison { lost, needed: can_omit.then_some(needed) })
    }

    /// Keeps the suspects that may be lost, including those that cannot be checked. Returns the number of
    /// those whose data was found.
    async fn find_lost(
        &mut self,
        rescue: &Rescue<'_>,
        suspects: &mut ListedErasures,
        inventory: &Inventory,
    ) -> Result<usize, BackupError> {
        self.cleared.retain(|(_, entry)| inventory.has(entry));
        suspects.retain(|erasure, _| {
            let is_cleared =
                inventory.get(&erasure.id).is_some_and(|entry| self.cleared.contains(&(*erasure, *entry)));
            !is_cleared && !self.withdrawals.contains(erasure)
        });
        let possible = suspects.iter().map(|(erasure, listed)| (*erasure, listed.group)).collect();
        let mut found = 0;
        for Finding { erasure, entry, presence, .. } in lost::find(rescue, &possible).await? {
            match presence {
                Presence::Present | Presence::Doubt => found += 1,
                Presence::Unknown => {}
                Presence::Absent => {
                    suspects.remove(&erasure);
                    self.cleared.insert((erasure, entry));
                }
            }
        }
        Ok(found)
    }
}

impl Comparison {
    /// Removes the erasures that it does not need from the backup that ends with `end`. Returns its new size,
    /// if it has changed.
    pub(super) fn thin_out(
        &self,
        backup: &Path,
        end: &End,
        scratch: &Scratch,
    ) -> Result<Option<u64>, BackupError> {
        let Some(needed) = self.needed.as_ref().filter(|_| end.forgotten_ms.is_some()) else {
            return Ok(None);
        };
        let mut writer = Writer::without_erasures(backup)?;
        let mut sum = Sum { erasures: 0, ..end.sum };
        let mut block = Vec::new();
        for group in (0..GROUPS).map(Some) {
            let erasures = needed.read(scratch, group)?;
            sum.erasures += erasures.len() as u64;
            block.extend(erasures.iter().map(|(erasure, _)| Erasure::new(group, erasure)));
            if block.len() >= ERASURES_PER_BLOCK {
                writer.add_erased(&std::mem::take(&mut block))?;
            }
        }
        writer.add_erased(&block)?;
        writer
            .finish(End { sum, forgotten_ms: None, chain_forgotten_ms: end.forgotten_ms, ..end.clone() })
            .map(Some)
    }
}

impl NewList {
    pub(super) fn create(path: PathBuf) -> Result<NewList, BackupError> {
        let file =
            files::private().truncate(true).open(&path).map_err(|error| BackupError::file(&path, error))?;
        Ok(NewList { file: BufWriter::new(file), path, erasures: 0 })
    }

    fn add(&mut self, erasure: Erasure) -> Result<(), BackupError> {
        self.erasures += 1;
        let written = self.file.write_all(erased::lines(&[erasure]).as_bytes());
        written.map_err(|error| BackupError::file(&self.path, error))
    }

    /// Adds the last line. Returns the list, opened for reading, and its size.
    pub(super) fn finish(mut self, end: &str) -> Result<(File, u64), BackupError> {
        let mut finish = || {
            self.file.write_all(end.as_bytes())?;
            self.file.flush()?;
            Ok((File::open(&self.path)?, fs::metadata(&self.path)?.len()))
        };
        finish().map_err(|error| BackupError::file(&self.path, error))
    }
}

/// The erasures of a backup that this runner has written, which are in the order of their groups.
struct ByGroup {
    reader: Reader,
    block: std::iter::Peekable<std::vec::IntoIter<Erasure>>,
}

impl ByGroup {
    fn of(backup: &Path) -> Result<ByGroup, BackupError> {
        Ok(ByGroup { reader: Reader::open(backup)?, block: Vec::new().into_iter().peekable() })
    }

    /// Returns the next erasure, if it belongs to this group.
    fn next_of(&mut self, group: Option<u16>) -> Result<Option<Erasure>, BackupError> {
        if self.block.peek().is_none() {
            self.block = self.reader.next_erased()?.unwrap_or_default().into_iter().peekable();
        }
        Ok(self.block.next_if(|erasure| erasure.group == group))
    }

    fn check_end(mut self) -> Result<(), BackupError> {
        match self.block.peek() {
            None => Ok(()),
            Some(_) => {
                Err(BackupError::other("the erasures of the backup are not in the order of their groups"))
            }
        }
    }
}
