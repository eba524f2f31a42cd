//! Decides which files to delete once a backup is stored. It is a pure function of their names and sizes.
//!
//! - A recent or an incomplete backup replaces older ones of the same kind and cluster. The largest
//!   incomplete one stays until a complete backup follows it, since a later one may lack far more.
//! - Only a complete full backup deletes chains: those that would exceed the retention before the next full
//!   backup. It deletes at most two, oldest first, and never the newest two. That limits what a wrong clock
//!   can destroy.
//! - A backup that is dated in the future stays, with its chain. This machine's clock may be the wrong one.
//! - A list of erasures stays while a backup with its number or a lower one exists. If a later backup
//!   contains the erased data too, `erasures` has copied the erasure into a later list.
//!
//! A full destination can store no backup, so an operator may prune it without one. That deletes any number
//! of chains, but never the newest two, and never a list: only a round can copy its erasures first.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;

use super::catalog::{Catalog, DAY};
use super::name::{Kind, Name};

/// How many recent backups are kept. At the default interval, they cover an hour.
const RECENT_KEPT: usize = 12;
const CHAINS_KEPT_MIN: usize = 2;
/// Maximum number of chains that one round deletes. More than one, so that pruning catches up after a pause.
const CHAINS_DELETED_MAX: usize = 2;

/// Returns the files that the backup `new`, which is in the catalog, makes obsolete. They are in the order of
/// deletion: wherever that stops, each remaining backup has its chain and its lists.
pub(super) fn obsolete(catalog: &Catalog, new: &Name, keep: Duration) -> Vec<Name> {
    match new.kind {
        Kind::Full => expired(catalog, new, keep),
        Kind::Recent => replaced(catalog, new, RECENT_KEPT),
        Kind::Incomplete => replaced_incomplete(catalog, new),
        Kind::Hourly | Kind::Behind | Kind::Erasures => Vec::new(),
    }
}

/// The backups of the same kind and cluster as `new`, except for the newest `kept`. An incremental backup
/// never replaces a full one.
fn replaced(catalog: &Catalog, new: &Name, kept: usize) -> Vec<Name> {
    let is_alike = |name: &Name| name.cluster == new.cluster && name.parent.is_some() == new.parent.is_some();
    let older = catalog.of_kind(new.kind).filter(is_alike).rev().skip(kept);
    older.filter(|name| name.time <= new.time).collect()
}

/// The incomplete backups that `new` replaces, except for the largest since the last complete backup.
///
/// While one conversation is damaged, every backup is incomplete. An outage of many groups must not then
/// delete the only copy of their conversations.
fn replaced_incomplete(catalog: &Catalog, new: &Name) -> Vec<Name> {
    let mut older = replaced(catalog, new, 1);
    let last_complete = catalog.newest_restorable().map_or(0, |name| name.number);
    let rivals = older.iter().copied().filter(|name| name.number > last_complete);
    // If sizes are equal, `max_by_key` returns the last backup, which is `new` if it is among them.
    let largest = rivals.chain([*new]).max_by_key(|name| catalog.size(name));
    older.retain(|name| Some(*name) != largest);
    older
}

fn expired(catalog: &Catalog, new: &Name, keep: Duration) -> Vec<Name> {
    let fulls = deletable_fulls(catalog, new.time).into_iter().take(CHAINS_DELETED_MAX);
    let fulls = Vec::from_iter(fulls.take_while(|full| full.age(new.time) + DAY > keep));
    let mut obsolete = chains_of(catalog, &fulls, new.time);
    if !obsolete.is_empty() {
        let deleted = BTreeSet::from_iter(obsolete.iter().copied());
        let first_kept = catalog.backups().find(|name| !deleted.contains(name)).map_or(0, |name| name.number);
        obsolete.extend(catalog.of_kind(Kind::Erasures).filter(|list| list.number < first_kept));
    }
    obsolete
}

/// Returns the backups of all chains that are older than `keep`, in the order of deletion.
pub(crate) fn older_than(catalog: &Catalog, now: Timestamp, keep: Duration) -> Vec<Name> {
    // While full backups overlap, the newest backup may extend an older chain.
    let newest_chain =
        catalog.newest_restorable().and_then(|newest| catalog.chain(&newest)).unwrap_or_default();
    let fulls = deletable_fulls(catalog, now).into_iter();
    let fulls =
        Vec::from_iter(fulls.take_while(|full| full.age(now) >= keep && !newest_chain.contains(full)));
    chains_of(catalog, &fulls, now)
}

/// The full backups that may be deleted once they are old enough, oldest first.
fn deletable_fulls(catalog: &Catalog, now: Timestamp) -> Vec<Name> {
    let future = future_chains(catalog, now);
    let older = catalog.of_kind(Kind::Full).count().saturating_sub(CHAINS_KEPT_MIN);
    catalog.of_kind(Kind::Full).take(older).filter(|full| !future.contains(full)).collect()
}

/// The backups that are dated after `now`, and the files of their chains.
fn future_chains(catalog: &Catalog, now: Timestamp) -> BTreeSet<Name> {
    let future = catalog.backups().filter(|name| name.time > now);
    future.flat_map(|name| catalog.chain(&name).unwrap_or(vec![name])).collect()
}

/// Returns the newest two chains, which no pruning deletes: each up to its newest complete backup.
pub(crate) fn kept_chains(catalog: &Catalog) -> Vec<Vec<Name>> {
    let chain_of = |full: Name| {
        let complete = catalog.backups().rev().filter(Name::is_complete_backup);
        complete.filter_map(|name| catalog.chain(&name)).find(|chain| chain[0] == full)
    };
    catalog.of_kind(Kind::Full).rev().take(CHAINS_KEPT_MIN).filter_map(chain_of).collect()
}

/// The backups in the chains of these full backups, and all others before the next one, newest first.
fn chains_of(catalog: &Catalog, expired: &[Name], now: Timestamp) -> Vec<Name> {
    let next = expired.last().and_then(|last| catalog.of_kind(Kind::Full).find(|full| full > last));
    let Some(next) = next else { return Vec::new() };
    let future = future_chains(catalog, now);
    let is_expired = |name: &Name| {
        name.number < next.number || catalog.chain(name).is_some_and(|chain| expired.contains(&chain[0]))
    };
    catalog.backups().rev().filter(|name| is_expired(name) && !future.contains(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::catalog::CHAIN_MAX;
    use super::*;
    use crate::testing::{Rng, for_seeds};

    const DAY_SECONDS: i64 = 86_400;

    /// A destination with the runners that write to it.
    struct World {
        rng: Rng,
        catalog: Catalog,
        keep: Duration,
        now: i64,
        cluster: u128,
    }

    impl World {
        fn begin_backup(&mut self) -> Name {
            self.begin_beside(None)
        }

        /// Begins a backup, which is incremental if another runner is taking a `full` one.
        fn begin_beside(&mut self, full: Option<Name>) -> Name {
            let World { catalog, cluster, .. } = self;
            let time = Timestamp::from_second(self.now).unwrap();
            let is_full = (full.is_none() && catalog.is_full_due(time)) || catalog.owner() != Some(*cluster);
            let increment = catalog.next_increment(time).filter(|_| !is_full);
            let kind = increment.map_or(Kind::Full, |increment| increment.kind);
            let parent = increment.map(|increment| increment.parent.id);
            Name {
                number: catalog.next_number(),
                time,
                cluster: *cluster,
                kind,
                id: self.rng.next_u64(),
                parent,
            }
        }

        /// Stores a backup, and deletes up to this many files. Checks each deletion.
        fn store(&mut self, new: Name, deletions: usize) {
            let Some(chain) = self.catalog.chain(&new) else { return };
            assert!(chain.len() <= CHAIN_MAX);
            if self.rng.one_in(3) {
                let (number, id) = (self.catalog.next_number(), self.rng.next_u64());
                self.catalog.insert(Name { number, id, kind: Kind::Erasures, parent: None, ..new }, 1);
            }
            self.catalog.insert(new, 1);
            let fulls: Vec<Name> = self.catalog.of_kind(Kind::Full).collect();
            let future = future_chains(&self.catalog, new.time);
            for name in obsolete(&self.catalog, &new, self.keep).into_iter().take(deletions) {
                assert!(name.kind == Kind::Erasures || name.time <= new.time, "{name}");
                let was_whole = self.catalog.chain(&name).is_some();
                self.catalog.remove(&name);
                assert!(new.kind == Kind::Full || (name.kind, name.cluster) == (new.kind, new.cluster));
                assert!(
                    !was_whole || self.catalog.files().all(|other| other.parent != Some(name.id)),
                    "{name}"
                );
                if name.kind == Kind::Erasures {
                    assert!(self.catalog.backups().all(|backup| backup.number > name.number), "{name}");
                }
                if name.kind == Kind::Full {
                    let position = fulls.binary_search(&name).unwrap();
                    let older = fulls[..position].iter().filter(|full| !future.contains(full)).count();
                    assert!(older < 2 && position + 2 < fulls.len(), "{name}");
                    assert!(name.age(new.time) > self.keep - DAY, "{name}");
                }
            }
        }
    }

    #[test]
    fn the_largest_incomplete_backup_stays_until_a_complete_one_follows() {
        let mut catalog = Catalog::default();
        let mut store = |kind: Kind, size: u64| -> Vec<u64> {
            let number = catalog.next_number();
            let new =
                Name { number, time: Timestamp::UNIX_EPOCH, cluster: 1, kind, id: number, parent: None };
            catalog.insert(new, size);
            for name in obsolete(&catalog, &new, 7 * DAY) {
                catalog.remove(&name);
            }
            catalog.backups().map(|name| name.number).collect()
        };
        assert_eq!(store(Kind::Incomplete, 100), [1]);
        assert_eq!(store(Kind::Incomplete, 60), [1, 2]);
        assert_eq!(store(Kind::Incomplete, 10), [1, 3]);
        assert_eq!(store(Kind::Incomplete, 100), [4]);
        assert_eq!(store(Kind::Full, 101), [4, 5]);
        assert_eq!(store(Kind::Incomplete, 10), [5, 6]);
    }

    #[test]
    fn rounds_beside_a_full_backup_and_an_operator_lose_nothing() {
        for_seeds(30, |seed| {
            let mut rng = Rng::new(seed);
            let keep = DAY * rng.pick(&[2, 3, 7]);
            let mut world = World {
                rng: Rng::new(!seed),
                catalog: Catalog::default(),
                keep,
                now: 2_000_000_000,
                cluster: 1,
            };
            let mut full = None;
            let (mut overlaps, mut pruned) = (0, 0);
            for _ in 0..300 {
                world.now += rng.pick(&[300, 3_600, 30_000]);
                let new = world.begin_beside(full);
                if new.kind == Kind::Full && full.is_none() && world.catalog.newest_full().is_some() {
                    full = Some(new);
                    continue;
                }
                overlaps += usize::from(full.is_some());
                world.store(new, usize::MAX);
                if let Some(full) = full.take_if(|_| rng.one_in(5)) {
                    // It may be killed before its upload, or while it prunes.
                    if !rng.one_in(10) {
                        world.store(full, rng.pick(&[usize::MAX, usize::MAX, 3, 0]));
                        let next = world.catalog.next_increment(full.time).unwrap();
                        assert_eq!(next.parent, full, "the next round extends the new chain");
                    }
                }
                if rng.one_in(20) {
                    let kept = kept_chains(&world.catalog);
                    for name in older_than(&world.catalog, new.time, 2 * DAY) {
                        assert!(name.kind != Kind::Erasures && !kept.concat().contains(&name), "{name}");
                        world.catalog.remove(&name);
                        pruned += 1;
                    }
                }
                assert_eq!(world.catalog.newest_restorable(), Some(new));
                assert!(world.catalog.backups().all(|name| world.catalog.chain(&name).is_some()));
            }
            assert!(overlaps > 0 && pruned > 0, "{overlaps} {pruned}");
            format!("{:#?}", world.catalog)
        });
    }

    #[test]
    fn no_sequence_of_faults_deletes_what_a_restore_needs() {
        for_seeds(100, |seed| {
            let mut rng = Rng::new(seed);
            let keep = DAY * rng.pick(&[2, 3, 7]);
            let incomplete_percent = rng.pick(&[0, 20, 95]);
            let mut world = World {
                rng: Rng::new(!seed),
                catalog: Catalog::default(),
                keep,
                now: 2_000_000_000,
                cluster: 1,
            };
            let mut second_runner = None;
            for _ in 0..300 {
                world.now += rng.pick(&[300, 300, 3_600, 3_600, 30_000]);
                match rng.below(100) {
                    0 => world.now += DAY_SECONDS * rng.pick(&[-365, 30, 365]),
                    1 => world.cluster += 1,
                    2 => {
                        let deleted_by_hand = world.catalog.files().nth(rng.index(30));
                        deleted_by_hand.iter().for_each(|name| world.catalog.remove(name));
                    }
                    3..30 => match second_runner.take() {
                        Some(begun) => world.store(begun, usize::MAX),
                        None => second_runner = Some(world.begin_backup()),
                    },
                    _ => {}
                }
                let mut new = world.begin_backup();
                if rng.chance(if new.kind == Kind::Full { incomplete_percent } else { 5 }) {
                    new.kind = Kind::Incomplete;
                }
                let expected =
                    if new.is_complete_backup() { Some(new) } else { world.catalog.newest_restorable() };
                let is_killed = rng.one_in(10);
                world.store(new, if is_killed { rng.index(10) } else { usize::MAX });
                assert_eq!(world.catalog.newest_restorable(), expected);
            }

            // Without further faults, pruning catches up, and leaves nothing behind once its date has come.
            world.now = world.catalog.files().map(|name| name.time.as_second()).fold(world.now, i64::max);
            for _ in 0..60 {
                world.now += DAY_SECONDS;
                let new = world.begin_backup();
                world.store(new, usize::MAX);
            }
            let now = Timestamp::from_second(world.now).unwrap();
            assert!(world.catalog.files().all(|name| name.age(now) < keep));
            assert_eq!(DAY * world.catalog.backups().count() as u32, keep);
            format!("{:#?}", world.catalog)
        });
    }
}
