//! One round of a runner: writes a backup to scratch space, verifies it, stores the new erasures, stores the
//! backup, and prunes. Each step runs only if all earlier ones have succeeded.
//!
//! If the cluster is [behind](super::position) the newest backup, the round stores nothing but a backup that
//! only its number selects, and prunes nothing. A copy of the cluster therefore displaces nothing, and a
//! cluster that was rolled back is still saved.
//!
//! A full backup can take hours, so a runner may leave the daily one to a *second* runner, and continue the
//! previous chain meanwhile. The two share nothing but their metrics.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde::Deserialize;

use super::super::erased::list;
use super::super::file::Header;
use super::super::inventory::Inventory;
use super::super::take::{self, Taken};
use super::catalog::{Catalog, HOUR, Increment};
use super::destination::Destination;
use super::ledger::{Candidate, Comparison, Ledger, NewList};
use super::monitor::Monitor;
use super::name::{Kind, Name, backup_id, random_id};
use super::position::Position;
use super::prune;
use super::scratch::Scratch;
use super::verify::rejected_in;
use crate::backup::BackupError;
use crate::client::missing::Missing;
use crate::client::rescue::Rescue;
use crate::client::{Client, quorum};
use crate::peer::PROTOCOLS;
use crate::text;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Backs up the destination's owner, and prunes.
    Regular { keep: Duration },
    /// Backs up the destination's owner and prunes, but leaves the daily full backup to a second runner.
    Incremental { keep: Duration },
    /// Takes a full backup of any cluster, which thereby becomes the owner. Deletes nothing.
    Adopt,
}

/// What a runner should do next.
pub(crate) enum Plan {
    Incremental,
    /// The daily full backup is due, and no other round can run beside it.
    Full,
    /// The daily full backup is due, and this second runner has the space for it.
    FullBeside(Box<Runner>),
}

pub(crate) struct Runner {
    destination: Destination,
    scratch: Scratch,
    ledger: Ledger,
    pub(crate) monitor: Monitor,
    /// The parent of the next backup. A copy of it stays in scratch space.
    cached: Option<Name>,
    /// The complete backup that this runner has stored last, so that the next round need not download it.
    last: Option<(Name, Position)>,
    /// When a full backup began that was not stored. For an hour, incremental backups continue instead.
    full_failed_at: Option<Instant>,
    /// Whether a second runner has filled the scratch space, so that the next full backup needs all of it.
    lacks_space: bool,
    /// The number that is left to a second runner's full backup, so that `--at NUMBER` can select it.
    reserved: u64,
    /// A warning that a stored backup is damaged, until the caller takes it.
    pub(crate) damage: Option<String>,
}

/// A verified backup in scratch space.
struct Draft {
    name: Name,
    path: PathBuf,
    bytes: u64,
    missing: Missing,
    position: Position,
    work: Duration,
}

/// The result of a round that has stored a backup.
pub(crate) struct Stored {
    pub(crate) name: Name,
    pub(crate) bytes: u64,
    /// How long the cluster has served the backup's reads.
    pub(crate) work: Duration,
    /// Whether the destination has a chain that the next round can extend.
    pub(crate) has_chain: bool,
    /// The errors that occurred although the backup was stored.
    pub(crate) problems: Vec<BackupError>,
    /// A warning, if the cluster has lost erasures.
    pub(crate) lost_erasures: Option<String>,
}

impl Runner {
    pub(crate) fn new(destination: Destination, scratch: Scratch) -> Runner {
        Runner {
            destination,
            scratch,
            ledger: Ledger::default(),
            monitor: Monitor::new(),
            cached: None,
            last: None,
            full_failed_at: None,
            lacks_space: false,
            reserved: 0,
            damage: None,
        }
    }

    pub(crate) async fn plan(&mut self) -> Result<Plan, BackupError> {
        let catalog = self.destination.list().await?;
        let now = Timestamp::now();
        if !self.is_full_due(&catalog, now) {
            return Ok(Plan::Incremental);
        }
        let Some(second) = self.second(&catalog, now) else { return Ok(Plan::Full) };
        self.reserved = catalog.next_number();
        Ok(Plan::FullBeside(Box::new(second)))
    }

    fn is_full_due(&self, catalog: &Catalog, now: Timestamp) -> bool {
        self.full_failed_at.is_none_or(|at| at.elapsed() >= HOUR) && catalog.is_full_due(now)
    }

    /// Returns a second runner, if this one has a chain to extend, and the scratch space has room for both.
    fn second(&self, catalog: &Catalog, now: Timestamp) -> Option<Runner> {
        let Increment { parent, .. } = catalog.next_increment(now).filter(|_| !self.lacks_space)?;
        let download = if self.cached == Some(parent) { 0 } else { catalog.size(&parent) };
        // Require 1.5 times the last full backup: the extra half is for its growth and for the incremental
        // backups.
        let scratch = self.scratch.sibling(catalog.size(&catalog.newest_full()?) * 3 / 2 + download)?;
        let destination = Destination::open(&self.destination.to_string()).ok()?;
        Some(Runner { monitor: self.monitor.clone(), ..Runner::new(destination, scratch) })
    }

    /// Continues where a second runner has ended.
    pub(crate) async fn take_over(&mut self, second: Runner, outcome: &Result<Stored, BackupError>) {
        self.lacks_space = matches!(outcome, Err(BackupError::ScratchFull(_)));
        self.full_failed_at = second.full_failed_at.filter(|_| !self.lacks_space);
        // Keep the second runner's copy of the full backup, which the next round would otherwise download.
        if second.cached.is_some() {
            self.cached = second.cached;
            self.scratch = second.scratch;
        }
        // Refresh the metrics, since the second runner's listing is from before its upload. If this listing
        // fails, the next round reports the error.
        if let Ok(stored) = outcome
            && let Ok(catalog) = self.destination.list().await
        {
            self.monitor.observe(&catalog, Some(stored.name.cluster));
        }
    }

    pub(crate) async fn round(&mut self, client: &Client, mode: Mode) -> Result<Stored, BackupError> {
        let stored = self.run_steps(client, mode).await.map_err(|error| self.scratch.explain(error));
        // If this fails, the next round clears the scratch space again, and reports the error.
        let _ = self.scratch.clear_except(self.cached);
        stored
    }

    async fn run_steps(&mut self, client: &Client, mode: Mode) -> Result<Stored, BackupError> {
        let catalog = self.destination.list().await?;
        let cluster = identify(client).await;
        self.monitor.observe(&catalog, cluster.as_ref().ok().copied());
        let cluster = cluster?;
        self.check_owner(&catalog, cluster, mode)?;
        let rescue = Rescue::begin(client).await?;
        let newest = if mode == Mode::Adopt { None } else { self.newest(&catalog).await? };
        let mut draft = self.take(&rescue, &catalog, cluster, mode).await?;
        let ahead = match newest {
            Some((name, newest)) if draft.position.is_behind(&draft.path, &newest)? => Some(name),
            _ => None,
        };
        if ahead.is_some() {
            // The daily full backup stays due and nothing is pruned, so it would fill the destination.
            if let (None, Mode::Regular { keep }) = (draft.name.parent, mode)
                && catalog.next_increment(draft.name.time).is_some()
            {
                draft = self.take(&rescue, &catalog, cluster, Mode::Incremental { keep }).await?;
            }
            draft.name.kind = Kind::Behind;
        }
        // Requests are retried, so an empty cluster at the same address may have served the later ones.
        if identify(client).await? != cluster {
            return Err(BackupError::other("the cluster was replaced during the backup, which is discarded"));
        }
        let mut stored = self.store(&rescue, &draft, mode).await?;
        stored.problems.extend(ahead.map(|newest| BackupError::Behind {
            destination: text::argument(&self.destination.to_string()),
            newest: newest.number,
            number: draft.name.number,
        }));
        self.last = draft.name.is_complete_backup().then_some((draft.name, draft.position));
        Ok(stored)
    }

    /// Returns the backup that a restore would select, with its position. `None` if it is damaged, since that
    /// must not stop the backups.
    async fn newest(&mut self, catalog: &Catalog) -> Result<Option<(Name, Position)>, BackupError> {
        let Some(newest) = catalog.newest_restorable() else { return Ok(None) };
        if let Some(last) = self.last.take().filter(|(name, _)| *name == newest) {
            return Ok(Some(last));
        }
        self.scratch.clear_except(self.cached)?;
        let path = self.copy_of(&newest, catalog).await?;
        Ok(Position::of(&path).ok().map(|position| (newest, position)))
    }

    /// Returns the path of a stored backup's copy in scratch space. Downloads it if necessary.
    async fn copy_of(&self, name: &Name, catalog: &Catalog) -> Result<PathBuf, BackupError> {
        let (path, size) = (self.scratch.path_of(name), catalog.size(name));
        if !fs::metadata(&path).is_ok_and(|copy| copy.len() == size) {
            self.destination.download(name, size, &path).await?;
        }
        Ok(path)
    }

    fn check_owner(&self, catalog: &Catalog, cluster: u128, mode: Mode) -> Result<(), BackupError> {
        match catalog.owner() {
            Some(owner) if owner != cluster && mode != Mode::Adopt => Err(BackupError::OtherOwner {
                destination: text::argument(&self.destination.to_string()),
                owner,
                cluster,
            }),
            _ => Ok(()),
        }
    }

    /// Writes the backup that is due, and verifies it.
    async fn take(
        &mut self,
        rescue: &Rescue<'_>,
        catalog: &Catalog,
        cluster: u128,
        mode: Mode,
    ) -> Result<Draft, BackupError> {
        let mut header = Header::new(&format!("{cluster:032x}"));
        let time: Timestamp = header.begun_at.parse().map_err(BackupError::other)?;
        let wants_full = match mode {
            Mode::Regular { .. } => self.is_full_due(catalog, time),
            Mode::Incremental { .. } => false,
            Mode::Adopt => true,
        };
        let increment = if wants_full { None } else { catalog.next_increment(time) };
        self.cached = increment.map(|increment| increment.parent);
        self.scratch.clear_except(self.cached)?;

        let number = catalog.next_number().max(self.reserved + 1);
        let id = backup_id(time, Timestamp::now());
        let mut name = Name { number, time, cluster, kind: Kind::Full, id, parent: None };
        let mut previous = None;
        if let Some(Increment { kind, parent }) = increment
            && let Some(inventory) = self.follow(&parent, catalog, &mut header).await?
        {
            name = Name { kind, parent: Some(parent.id), ..name };
            previous = Some(inventory);
        } else {
            self.full_failed_at = Some(Instant::now());
            self.lacks_space = false;
        }

        let path = self.scratch.path_of(&name);
        let Taken { walk, bytes, .. } = take::take(rescue, header, previous, &path).await?;
        let work = rescue.work();
        let mut missing = Missing { conversations: rejected_in(&path).await?, ..Missing::default() };
        missing.extend(walk.missing().clone());
        if !missing.is_empty() {
            name.kind = Kind::Incomplete;
        }
        Ok(Draft { name, position: Position::of(&path)?, path, bytes, missing, work })
    }

    /// Makes `header` follow a stored backup, and returns that backup's inventory. `None` if it is damaged.
    async fn follow(
        &mut self,
        parent: &Name,
        catalog: &Catalog,
        header: &mut Header,
    ) -> Result<Option<Inventory>, BackupError> {
        let path = self.copy_of(parent, catalog).await?;
        let mut following = header.clone();
        match take::follow(&path, &mut following) {
            Ok(inventory) => {
                *header = following;
                Ok(Some(inventory))
            }
            Err(why) => {
                self.damage =
                    Some(format!("taking a full backup, because backup {} is damaged: {why}", parent.number));
                Ok(None)
            }
        }
    }

    /// Uploads the backup's erasures and then the backup, and prunes.
    async fn store(&mut self, rescue: &Rescue<'_>, draft: &Draft, mode: Mode) -> Result<Stored, BackupError> {
        let Draft { name, mut bytes, work, .. } = *draft;
        // Another runner may have written meanwhile.
        let mut catalog = self.destination.list().await?;
        self.check_owner(&catalog, name.cluster, mode)?;
        let mut problems = self.ledger.refresh(&self.destination, &catalog, &self.scratch).await?;
        let number = catalog.next_number().max(name.number);
        let list = Name { number, kind: Kind::Erasures, id: random_id(), parent: None, ..name };
        catalog.insert(name, bytes);
        let mut obsolete = match mode {
            Mode::Regular { keep } | Mode::Incremental { keep } => prune::obsolete(&catalog, &name, keep),
            Mode::Adopt => Vec::new(),
        };
        if !problems.is_empty() {
            // A damaged list may be the only record of a lost erasure.
            obsolete.retain(|name| name.kind != Kind::Erasures);
        }

        let comparison = self.store_erasures(rescue, draft, list, &mut catalog, &obsolete).await?;
        if let Some(thinner) = comparison.thin_out(&draft.path, &draft.position.end, &self.scratch)? {
            // The file has changed since it was verified.
            rejected_in(&draft.path).await?;
            bytes = thinner;
            catalog.insert(name, bytes);
        }
        let lost = comparison.lost;
        self.monitor.metrics.lost_erasures.set(lost as f64);
        let mut file = File::open(&draft.path).map_err(|error| BackupError::file(&draft.path, error))?;
        self.destination.upload(&name, &mut file, bytes).await?;
        if name.parent.is_none() && name.kind != Kind::Behind {
            self.full_failed_at = None;
        }
        if matches!(name.kind, Kind::Full | Kind::Hourly) {
            self.cached = Some(name);
        }

        problems.extend(draft.incompleteness());
        problems.extend(self.delete(&obsolete, &mut catalog).await.err());
        self.monitor.observe(&catalog, Some(name.cluster));
        let lost_erasures = (lost > 0).then(|| {
            format!(
                "the cluster has lost {lost} erasures, so erased data is readable again, unless a copy of the \
                 cluster has made them: list them with `fastpaca backups reapply-erasures {} --dry-run`, and see \
                 erasures_lost in docs/operations.md",
                text::argument(&self.destination.to_string())
            )
        });
        let has_chain = catalog.next_increment(name.time).is_some();
        Ok(Stored { name, bytes, work, has_chain, problems, lost_erasures })
    }

    /// Compares the backup with the stored lists. Uploads a list with this name, unless it would be empty or
    /// the cluster is behind.
    async fn store_erasures(
        &mut self,
        rescue: &Rescue<'_>,
        draft: &Draft,
        name: Name,
        catalog: &mut Catalog,
        obsolete: &[Name],
    ) -> Result<Comparison, BackupError> {
        let chain = catalog
            .chain(&draft.name)
            .ok_or_else(|| BackupError::other("a file of the chain was deleted during the backup"))?;
        let Position { header, inventory, end } = &draft.position;
        let last_deleted = obsolete.iter().filter(|name| name.kind == Kind::Erasures).max();
        let parent = chain.iter().rev().nth(1).filter(|_| draft.name.is_complete_backup());
        let backup = Candidate {
            path: &draft.path,
            inventory,
            parent: parent.map(|parent| parent.number),
            chain_begin: chain[0].number,
            first_kept_list: last_deleted.map_or(0, |list| list.number + 1),
        };
        let mut list = NewList::create(self.scratch.path_of(&name))?;
        let comparison = self.ledger.compare(rescue, &backup, &mut list, &self.scratch).await?;
        if list.erasures > 0 && draft.name.kind != Kind::Behind {
            let forgotten_ms = end.forgotten_ms.unwrap_or(name.time.as_millisecond().unsigned_abs());
            let last_line = list::end_for_backup(list.erasures, header, &draft.missing, forgotten_ms);
            let (mut file, bytes) = list.finish(&last_line)?;
            self.destination.upload(&name, &mut file, bytes).await?;
            catalog.insert(name, bytes);
        }
        Ok(comparison)
    }

    /// Deletes files in order. Stops at the first failure, because the file that stays may need the following
    /// ones.
    async fn delete(&self, obsolete: &[Name], catalog: &mut Catalog) -> Result<(), BackupError> {
        for name in obsolete {
            self.destination.delete(name).await?;
            catalog.remove(name);
        }
        Ok(())
    }
}

impl Draft {
    /// Says how much the backup lacks, with the first reason.
    fn incompleteness(&self) -> Option<BackupError> {
        let Draft { name, missing, .. } = self;
        let groups = missing.groups.iter().map(|(group, why)| format!("group {group}: {why}"));
        let conversations = missing.conversations.iter().map(|(id, why)| format!("{id}: {why}"));
        let first = groups.chain(conversations).next()?;
        Some(BackupError::Incomplete {
            number: name.number,
            lack: text::on_one_line(&format!("{missing}, such as {first}")),
        })
    }
}

/// Returns the ID of the cluster. Fails if a node is newer than this program, which would silently drop the
/// fields that it does not know.
async fn identify(client: &Client) -> Result<u128, BackupError> {
    #[derive(Deserialize)]
    struct Status {
        cluster_id: Option<String>,
        nodes: Vec<Node>,
    }
    #[derive(Deserialize)]
    struct Node {
        name: String,
        protocol: (u16, u16),
    }

    let status: Status = client.read(quorum::STATUS_PATH).await?;
    if let Some(node) = status.nodes.iter().find(|node| node.protocol.1 > PROTOCOLS.1) {
        return Err(BackupError::NewerRelease { node: node.name.clone() });
    }
    let cluster = status.cluster_id.ok_or_else(quorum::no_cluster)?;
    Ok(uuid::Uuid::parse_str(&cluster).map_err(BackupError::other)?.as_u128())
}
