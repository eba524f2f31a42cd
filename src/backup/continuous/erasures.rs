//! The lists of erasures in a destination. Every restore applies all of them.
//!
//! A round stores a list if it has any of these:
//!
//! - Erasures that the cluster remembers, and that would be in no list after the round has pruned.
//! - [Lost](lost) erasures whose lists are all older than the new backup's chain. That chain contains the
//!   erased data, and will outlive those lists. A [withdrawn](crate::backup::erased::withdrawn) erasure does
//!   not count as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use jiff::Timestamp;

use super::super::erased::list::List;
use super::super::erased::lost::{self, Finding, Presence};
use super::super::erased::withdrawn::Withdrawals;
use super::super::erased::{Erased, Erasure, ErasureSet};
use super::super::inventory::{Entry, Inventory};
use super::catalog::Catalog;
use super::destination::Destination;
use super::name::{Kind, Name, random_id};
use crate::backup::{BackupError, Invalid};
use crate::client::rescue::Rescue;
use crate::conversation::RestoredErasure;

/// Number of lists that are downloaded concurrently.
const CONCURRENCY: usize = 8;

/// Adds all erasures of a destination.
pub(crate) async fn add_erasures(destination: &Destination, erased: &mut Erased) -> Result<(), BackupError> {
    let catalog = destination.list_used().await?;
    let mut lists = pin!(download(destination, &catalog, catalog.of_kind(Kind::Erasures).collect()));
    while let Some((name, bytes)) = lists.try_next().await? {
        let added = List::parse(bytes).and_then(|list| erased.add_list(name.to_string(), list));
        added.map_err(|why| damaged(&name, why))?;
    }
    Ok(())
}

/// Stores a list that withdraws some erasures, and lets others apply again.
pub(crate) async fn store_decision(
    destination: &Destination,
    withdrawn: &ErasureSet,
    reinstated: &ErasureSet,
) -> Result<(), BackupError> {
    let catalog = destination.list_used().await?;
    let number = catalog.next_number();
    let cluster = catalog.owner().unwrap_or_default();
    let name =
        Name { number, time: Timestamp::now(), cluster, kind: Kind::Erasures, id: random_id(), parent: None };
    let text = List::deciding(number, withdrawn, reinstated).text();
    destination.upload(&name, &mut text.as_bytes(), text.len() as u64).await
}

fn download(
    destination: &Destination,
    catalog: &Catalog,
    lists: Vec<Name>,
) -> impl Stream<Item = Result<(Name, Vec<u8>), BackupError>> {
    let read = move |name| async move { Ok((name, destination.read(&name, catalog.size(&name)).await?)) };
    stream::iter(lists).map(read).buffered(CONCURRENCY)
}

fn damaged(list: &Name, why: Invalid) -> BackupError {
    BackupError::DamagedList { list: list.to_string(), why }
}

/// What a runner knows of the stored lists. It is only a cache, so that a round need not read them all.
#[derive(Default)]
pub(super) struct Ledger {
    lists: BTreeSet<Name>,
    erasures: BTreeMap<RestoredErasure, Listed>,
    withdrawals: Withdrawals,
    /// Erasures that were checked and are not lost, each with the inventory entry of the conversation that
    /// had its ID then.
    cleared: BTreeSet<(RestoredErasure, Entry)>,
}

struct Listed {
    group: Option<u16>,
    /// The number of the newest list that has the erasure.
    number: u64,
}

/// The erasures that a cluster has lost.
pub(super) struct Lost {
    /// The erasures that may be lost, including those that could not be checked.
    pub(super) possible: ErasureSet,
    /// Number of erasures whose data was found.
    pub(super) found: usize,
}

impl Ledger {
    /// Reads the lists that are new. Returns an error for each damaged one, which must not stop the backups.
    pub(super) async fn refresh(
        &mut self,
        destination: &Destination,
        catalog: &Catalog,
    ) -> Result<Vec<BackupError>, BackupError> {
        if !self.lists.iter().all(|list| catalog.contains(list)) {
            *self = Ledger::default();
        }
        let unread = catalog.of_kind(Kind::Erasures).filter(|list| !self.lists.contains(list)).collect();
        let mut lists = pin!(download(destination, catalog, unread));
        let mut problems = Vec::new();
        while let Some((name, bytes)) = lists.try_next().await? {
            if let Err(why) = self.add(name, bytes) {
                problems.push(damaged(&name, why));
            }
        }
        Ok(problems)
    }

    fn add(&mut self, name: Name, bytes: Vec<u8>) -> Result<(), Invalid> {
        let list = List::parse(bytes)?;
        self.withdrawals.add(&list)?;
        for (erasure, group) in set_of(&list.erasures)? {
            let listed = self.erasures.entry(erasure).or_insert(Listed { group, number: 0 });
            listed.number = listed.number.max(name.number);
        }
        self.lists.insert(name);
        Ok(())
    }

    /// Returns those of the erasures that are in no list with this number or a higher one.
    pub(super) fn unlisted(&self, erasures: &ErasureSet, from_number: u64) -> impl Iterator<Item = Erasure> {
        let unlisted = erasures.iter().filter(move |(erasure, _)| {
            self.erasures.get(erasure).is_none_or(|listed| listed.number < from_number)
        });
        unlisted.map(|(erasure, group)| Erasure::new(*group, erasure))
    }

    /// Finds lost erasures. Checks each listed erasure that a new backup does not remember, although the
    /// backup has a conversation with the erased ID.
    pub(super) async fn find_lost(
        &mut self,
        rescue: &Rescue<'_>,
        remembered: &ErasureSet,
        inventory: &Inventory,
    ) -> Result<Lost, BackupError> {
        self.cleared.retain(|(_, entry)| inventory.has(entry));
        let mut possible = ErasureSet::new();
        for (erasure, listed) in &self.erasures {
            if !remembered.contains_key(erasure)
                && !self.withdrawals.contains(erasure)
                && let Some(entry) = inventory.get(&erasure.id)
                && !self.cleared.contains(&(*erasure, *entry))
            {
                possible.insert(*erasure, listed.group);
            }
        }
        let mut found = 0;
        for Finding { erasure, entry, presence, .. } in lost::find(rescue, &possible).await? {
            match presence {
                Presence::Present | Presence::Doubt => found += 1,
                Presence::Unknown => {}
                Presence::Absent => {
                    possible.remove(&erasure);
                    self.cleared.insert((erasure, entry));
                }
            }
        }
        Ok(Lost { possible, found })
    }
}

pub(super) fn set_of(erasures: &[Erasure]) -> Result<ErasureSet, Invalid> {
    erasures.iter().map(|erasure| Ok((erasure.restored()?, erasure.group))).collect()
}
