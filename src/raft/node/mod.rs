//! The Raft groups of this node: starts them from recovered files, runs the services that they share, and
//! shuts everything down in order.

mod disk;
mod healer;

use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::info;

pub use self::disk::DiskStatus;
use super::group::{self, Group, Members, NodeContext, NotStarted};
use super::leaders::elections::Elections;
use super::leaders::heartbeat::{self, Heartbeats};
use super::log::log_store::{Healing, LogStore};
#[cfg(test)]
use super::reclaim::{ReclaimError, Reclaimed};
use super::reclaim::{ReclaimSettings, Reclaimer, Scrubber};
use super::recovery::checkpoint::Checkpointer;
use super::recovery::{self, Recovered, RecoveryError, RecoverySettings, clean_stop};
use super::replication::network::{Network, RaftTransport};
use super::service::{RaftService, Running};
use super::slots::{Slot, Slots};
use super::types::ReplicaId;
use crate::journal::{Disk, Journal, Options};
use crate::metrics::Metrics;
use crate::peer::{Beats, CallError, Peers};
use crate::store::{Failure, SharedStore, StoreError, WipeReport};

/// How often the gauges are updated.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the logs' commit positions are written to the journal. This is shorter than the journal's idle
/// delay, so that these frames need no sync of their own.
const NOTE_COMMITS_EVERY: Duration = Duration::from_millis(100);
/// How often the commit positions are written while the journal is idle.
const NOTE_LAST_COMMITS_EVERY: Duration = Duration::from_secs(1);

/// The file with the scrub's progress, stored alongside the index. See [`Scrubber`].
const SCRUBBED_FILE: &str = "scrubbed.json";

/// The settings of a node.
pub struct NodeSettings {
    pub node_id: u128,
    pub recovery: RecoverySettings,
    pub journal: Options,
    /// A checkpoint is due when the journal has grown by this many bytes.
    pub checkpoint_bytes: u64,
    /// A checkpoint is due after this time if anything has changed.
    pub checkpoint_interval: Duration,
    /// The total rate at which this node sends snapshots to other nodes. `None`: the rate adapts.
    pub snapshot_bytes_per_second: Option<u64>,
    pub reclaim: ReclaimSettings,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeStartError {
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error("recovery stopped: {0}")]
    RecoveryTask(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Group(#[from] NotStarted),
}

/// Why a replica was not started or removed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("there is no group {0}")]
    NoSuchGroup(u16),
    #[error("group {group}: replica {held} is here, {wanted} was asked for")]
    Occupied { group: u16, held: ReplicaId, wanted: ReplicaId },
    #[error("group {0} is halted")]
    Halted(u16),
    #[error(transparent)]
    Start(#[from] NodeStartError),
    #[error("group {group}: {source}")]
    Journal { group: u16, source: std::io::Error },
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The Raft groups of a node, and the services that they share.
pub struct Node {
    pub(crate) journal: Journal,
    pub(crate) shared: Arc<SharedStore>,
    slots: Arc<Slots>,
    context: Arc<NodeContext>,
    elections: Arc<Elections>,
    heartbeats: Arc<Heartbeats>,
    checkpointer: Arc<Checkpointer>,
    pub(super) reclaimer: Arc<Reclaimer>,
    scrubber: Arc<Scrubber>,
    index_dir: PathBuf,
    erase_within: Duration,
    beats: Beats,
    stop: CancellationToken,
    services: TaskTracker,
}

impl Node {
    /// Lets this node send compressed snapshots, and seal received snapshots as they arrive. Call it once no
    /// node can be rolled back to a release without these features.
    pub fn compress_snapshots(&self) {
        self.shared.compresses_snapshots.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Lets this node seal idle conversations. Call it once the node can no longer be rolled back to a
    /// release without sealing.
    pub fn allow_sealing(&self) {
        self.reclaimer.allow_sealing();
    }

    /// Recovers the node's files and starts the replicas that they contain. Returns once this node leads
    /// every group in which it has the only voter.
    pub async fn start(
        settings: NodeSettings,
        disk: Arc<dyn Disk>,
        transport: impl RaftTransport,
        metrics: Metrics,
        failure: Failure,
    ) -> Result<Self, NodeStartError> {
        let settings = Arc::new(settings);
        let recovering = {
            let settings = settings.clone();
            move || recovery::recover(&settings.recovery, &settings.journal, &disk, &metrics)
        };
        let recovered = tokio::task::spawn_blocking(recovering).await??;
        let (is_rebuilt, was_damaged) = (recovered.rebuilt.is_some(), recovered.was_damaged);
        let metrics = recovered.shared.metrics.clone();
        let context = Arc::new(NodeContext {
            node_id: settings.node_id,
            config: group::config(),
            network: Network::new(Arc::new(transport), settings.snapshot_bytes_per_second, metrics),
            liveness: Arc::default(),
            failure,
        });
        let node = Self::new(&settings, recovered, context);
        if recovery::is_healing(&node.index_dir) {
            node.slots.iter().for_each(|slot| slot.log.set_healing(Healing::Silent));
        }
        if was_damaged {
            // Write a checkpoint before the logs grow, so that no later start joins their new entries to the
            // entries that were discarded.
            node.checkpointer.demand();
            node.checkpoint().await;
        }
        node.run_held().await?;
        if is_rebuilt {
            node.shared.metrics.index_rebuilds.inc();
            node.checkpoint().await;
        }
        node.start_services(&settings);
        Ok(node)
    }

    /// Creates the node on its recovered files. Nothing runs yet.
    fn new(settings: &NodeSettings, recovered: Recovered, context: Arc<NodeContext>) -> Self {
        let Recovered { journal, shared, groups, .. } = recovered;
        let files = groups.into_iter().map(|(store, log)| {
            let log = LogStore::new(store.group(), journal.clone(), log);
            (store, log)
        });
        let slots = Arc::new(Slots::new(files));
        let stop = CancellationToken::new();
        let checkpointer = Arc::new(Checkpointer::new(
            journal.clone(),
            shared.clone(),
            slots.clone(),
            &settings.recovery,
            &settings.journal,
        ));
        let reclaimer = Reclaimer::new(
            shared.clone(),
            journal.clone(),
            slots.clone(),
            checkpointer.clone(),
            settings.reclaim,
            context.failure.clone(),
            stop.clone(),
        );
        let reclaimer = Arc::new(reclaimer);
        let scrubbed_file = settings.recovery.index_dir.with_file_name(SCRUBBED_FILE);
        let scrubber = Arc::new(Scrubber::new(reclaimer.clone(), scrubbed_file));
        let liveness = &context.liveness;
        let metrics = shared.metrics.clone();
        let heartbeats = Heartbeats::new(slots.clone(), liveness.clone(), journal.clone(), metrics);
        let elections = Elections::new(slots.clone(), liveness.clone(), context.failure.clone());
        Self {
            journal,
            shared,
            slots,
            context,
            elections: Arc::new(elections),
            heartbeats: Arc::new(heartbeats),
            checkpointer,
            reclaimer,
            scrubber,
            index_dir: settings.recovery.index_dir.clone(),
            erase_within: settings.reclaim.erase_within,
            beats: Beats::start(),
            stop,
            services: TaskTracker::new(),
        }
    }

    /// Starts every replica that this node holds, unless recovery has halted it. Returns once those that are
    /// the only voter of their group lead it, or have halted.
    async fn run_held(&self) -> Result<(), NodeStartError> {
        for slot in self.slots.iter() {
            if slot.log.with(|log| log.replica) != 0 && !slot.store.is_halted() {
                self.run(slot).await?;
            }
        }
        for group in self.slots.running().filter(|group| group.is_sole_voter() && !group.is_healing()) {
            if let Err(error) = group.led().await
                && !group.store.is_halted()
            {
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// The node's permanent id.
    pub fn node_id(&self) -> u128 {
        self.context.node_id
    }

    /// The schedule of periodic work on Raft's runtime, which other periodic work can share.
    pub(crate) fn beats(&self) -> Beats {
        self.beats
    }

    /// Serves Raft's calls and exchanges heartbeats with other nodes. `runtime` is the runtime of the links.
    /// The heartbeats run on it, so that they are sent even while this node is busy.
    pub fn meet_peers(&self, peers: &Peers, runtime: &Handle) {
        let running = Running { slots: self.slots.clone(), elections: self.elections.clone() };
        let service = Arc::new(RaftService::new(Arc::new(running)));
        peers.serve(RaftService::METHODS, service.clone());
        self.services.spawn_on(service.prune(self.stop.clone()), runtime);
        peers.serve(heartbeat::METHOD..=heartbeat::METHOD, self.heartbeats.clone());
        let heartbeats = self.heartbeats.clone().serve(peers.clone(), self.stop.clone());
        self.services.spawn_on(heartbeats, runtime);
    }

    /// Tells other nodes that this node is about to stop and should lead no group.
    pub fn leave(&self) {
        self.heartbeats.leave();
    }

    /// The replica of this group that runs here.
    pub fn group(&self, group: u16) -> Option<Arc<Group>> {
        self.slots.get(group)?.group()
    }

    /// All replicas that run here, in the order of their groups.
    pub fn hosted(&self) -> Vec<Arc<Group>> {
        self.slots.running().collect()
    }

    /// The groups whose replica here failed to apply a committed entry. These replicas do not run.
    pub fn halted(&self) -> Vec<u16> {
        self.slots.halted().collect()
    }

    /// Whether the replica of a group on this node or another one is known to be halted.
    pub fn is_halted_on(&self, node: u128, group: u16) -> bool {
        if node == self.node_id() {
            self.slots.get(group).is_some_and(|slot| slot.store.is_halted())
        } else {
            self.context.liveness.is_halted(node, group)
        }
    }

    /// Whether this node is the only voter of all these groups, and has their newest state. Then no other
    /// node needs to be asked before they are read.
    pub fn is_alone_in(&self, groups: &[u16]) -> bool {
        groups.iter().all(|group| self.slots.get(*group).is_some_and(Slot::is_current))
    }

    /// The read indexes of groups that are led here, see [`Group::read_index`]. Takes one call to each other
    /// node for all of them. `None` for a group that has to be asked separately.
    pub async fn read_indexes(&self, groups: &[u16]) -> Vec<Option<u64>> {
        let groups: Vec<Option<Arc<Group>>> = groups.iter().map(|group| self.group(*group)).collect();
        group::read_indexes(&groups).await
    }

    /// The read indexes of groups that another node leads. `None` unless the votes of the leader and of the
    /// local replicas confirm all of these groups.
    pub async fn read_indexes_from(
        &self,
        leader: u128,
        groups: &[u16],
        limit: Duration,
    ) -> Result<Option<Vec<u64>>, CallError> {
        let groups: Vec<Option<Arc<Group>>> = groups.iter().map(|group| self.group(*group)).collect();
        group::read_indexes_from(leader, &groups, limit).await
    }

    /// The group and the replica id of everything that this node holds.
    pub fn held(&self) -> Vec<(u16, ReplicaId)> {
        let held = self.slots.iter().map(|slot| (slot.store.group(), slot.log.with(|log| log.replica)));
        held.filter(|(_, replica)| *replica != 0).collect()
    }

    /// Starts an empty replica of an existing group. Does nothing if this replica is already running.
    pub async fn host(&self, group: u16, replica: ReplicaId) -> Result<Arc<Group>, HostError> {
        self.start_replica(group, replica, None).await
    }

    /// Starts a replica of a new group. All of its replicas must be given the same voters. May be repeated.
    pub async fn bootstrap(
        &self,
        group: u16,
        replica: ReplicaId,
        voters: &Members,
    ) -> Result<Arc<Group>, HostError> {
        self.start_replica(group, replica, Some(voters)).await
    }

    async fn start_replica(
        &self,
        group: u16,
        replica: ReplicaId,
        first_voters: Option<&Members>,
    ) -> Result<Arc<Group>, HostError> {
        let slot = self.slots.get(group).ok_or(HostError::NoSuchGroup(group))?;
        let _turn = slot.turn.lock().await;
        match slot.log.with(|log| log.replica) {
            0 => slot.log.adopt(replica).await.map_err(|source| HostError::Journal { group, source })?,
            held if held == replica => {}
            held => return Err(HostError::Occupied { group, held, wanted: replica }),
        }
        if let Some(voters) = first_voters
            && slot.log.with(|log| log.last().is_none())
        {
            // The replica may already be running with an empty log, if the node crashed at this point before.
            if let Some(running) = slot.take() {
                running.shutdown().await;
            }
            let begun = slot.log.begin_with(group::first_entry(voters)).await;
            begun.map_err(|source| HostError::Journal { group, source })?;
        }
        slot.store.begin();
        match slot.group() {
            Some(running) => Ok(running),
            None if slot.store.is_halted() => Err(HostError::Halted(group)),
            None => Ok(self.run(slot).await?),
        }
    }

    /// Stops the replica of a group and deletes its data. Only for a replica that is no longer a member.
    pub async fn unhost(&self, group: u16) -> Result<(), HostError> {
        let slot = self.slots.get(group).ok_or(HostError::NoSuchGroup(group))?;
        let _turn = slot.turn.lock().await;
        // Schedule the wipe first, because no later erasure reaches the data that the replica leaves in the
        // journal.
        let shared = self.shared.clone();
        let noted = tokio::task::spawn_blocking(move || shared.wipes.schedule_removed([group])).await;
        noted
            .unwrap_or_else(|e| Err(std::io::Error::other(e)))
            .map_err(|source| HostError::Journal { group, source })?;
        if let Some(running) = slot.take() {
            running.shutdown().await;
        }
        // Empty the index before the `Replica` frame is written. Any state that remained would be attributed
        // to the next replica.
        let store = slot.store.clone();
        let forget = move || store.retire().and_then(|()| store.sync());
        tokio::task::spawn_blocking(forget)
            .await
            .map_err(|e| HostError::Journal { group, source: std::io::Error::other(e) })??;
        slot.log.adopt(0).await.map_err(|source| HostError::Journal { group, source })
    }

    /// Whether there is disk space for appends.
    pub fn has_space(&self) -> bool {
        self.journal.has_space()
    }

    /// Whether erasures may use the disk's reserve.
    pub fn can_spare_reserve(&self) -> bool {
        self.journal.can_spare_reserve()
    }

    /// How many more bytes must be free on the disk before the journal can shrink. 0 if reclaiming does not
    /// lack room.
    pub fn missing_to_reclaim(&self) -> u64 {
        self.reclaimer.missing_bytes()
    }

    /// Whether another node takes the appends of clients: it is in reach, has disk space, and load balancers
    /// send clients there.
    pub fn others_take_appends(&self) -> bool {
        self.context.liveness.others_take_appends()
    }

    /// Tells other nodes whether load balancers send clients to this one, or would if its disk had space.
    pub fn show_ready(&self, ready: bool) {
        self.heartbeats.show_ready(ready);
    }

    /// The value that was last passed to [`Node::show_ready`].
    pub fn is_ready(&self) -> bool {
        self.heartbeats.is_ready()
    }

    /// Whether another node's heartbeats keep arriving, however long each one takes.
    pub fn is_heard(&self, node: u128) -> bool {
        self.context.liveness.is_heard(node)
    }

    /// Sets the demoted nodes. Their replicas are the last choice as leader, and the first to be left out of
    /// a majority.
    pub fn set_demoted(&self, nodes: Vec<u128>) {
        self.context.liveness.set_demoted(nodes);
    }

    /// Sets the members that vote in any group, whose majority confirms the time.
    pub fn set_members(&self, members: impl Iterator<Item = u128>) {
        self.heartbeats.set_other_members(members.filter(|node| *node != self.node_id()).collect());
    }

    /// Whether this node has compared its clock with another one, or needs no other node to write to the
    /// group.
    pub fn knows_time_for(&self, group: u16) -> bool {
        self.heartbeats.knows_time() || self.group(group).is_some_and(|group| group.is_sole_voter())
    }

    /// Whether the clocks of a majority of the members agree on the time.
    pub fn is_time_agreed(&self) -> bool {
        self.heartbeats.is_time_agreed()
    }

    /// Whether the disk has been busy with one write for so long that other nodes should lead.
    pub fn disk_hangs(&self) -> bool {
        self.journal.hangs()
    }

    /// Writes a checkpoint now, unless the node has failed. If writing it fails, the node stops.
    pub async fn checkpoint(&self) {
        if !self.context.failure.is_raised() {
            self.checkpointer.checkpoint(&self.context.failure).await;
        }
    }

    /// Reports to other nodes how far this node has wiped erased data from its files.
    pub fn wipe_report(&self) -> WipeReport {
        let hosted = self.held().into_iter().map(|(group, _)| group);
        self.shared.wipes.report(hosted, self.erase_within)
    }

    /// A receiver that is notified each time that all erased data was wiped from this node's files.
    pub fn wiped(&self) -> watch::Receiver<u64> {
        self.shared.wipes.finished()
    }

    /// Wipes erased data from this node's files now.
    #[cfg(test)]
    pub(crate) async fn wipe(&self) -> Result<(), ReclaimError> {
        self.reclaimer.wipe(&mut None).await
    }

    /// Runs one pass of the reclaimer now.
    #[cfg(test)]
    pub(crate) async fn reclaim(&self) -> Result<Option<Reclaimed>, ReclaimError> {
        self.reclaimer.pass().await
    }

    /// Ends the node as a crash would leave the index: the journal is flushed, but no checkpoint is written.
    #[cfg(test)]
    pub(crate) async fn stop_without_checkpoint(&self) {
        self.context.failure.raise("test".into(), false);
        self.shutdown().await;
    }

    /// Stops the services, writes a last checkpoint, then stops the groups and the journal. Unless the node
    /// has failed, notes that it stopped cleanly.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.services.close();
        self.services.wait().await;
        self.checkpoint().await;
        for group in self.slots.running() {
            group.shutdown().await;
        }
        self.slots.note_commits();
        let journal = self.journal.clone();
        let _ = tokio::task::spawn_blocking(move || journal.shutdown()).await;
        if !self.context.failure.is_raised() {
            let index = self.shared.index.clone();
            let dir = self.index_dir.clone();
            let end = self.journal.end();
            let checkpointer = self.checkpointer.clone();
            let noting = tokio::task::spawn_blocking(move || {
                clean_stop::note(&*index, &dir, end);
                checkpointer.write_witness(true);
            });
            let _ = noting.await;
        }
    }

    async fn run(&self, slot: &Slot) -> Result<Arc<Group>, NodeStartError> {
        let group = Group::start(slot.store.clone(), slot.log.clone(), &self.context).await?;
        slot.set(group.clone());
        Ok(group)
    }

    fn start_services(&self, settings: &NodeSettings) {
        let slots = &self.slots;
        let failure = &self.context.failure;
        let stop = &self.stop;
        let checkpointer = self.checkpointer.clone();
        let beats = self.beats;
        self.services.spawn(checkpointer.serve(
            settings.checkpoint_bytes,
            settings.checkpoint_interval,
            beats,
            failure.clone(),
            stop.clone(),
        ));
        self.services.spawn(note_commits(slots.clone(), self.journal.clone(), beats, stop.clone()));
        if self.healing().is_some() {
            let healing = healer::heal(slots.clone(), self.context.clone(), self.index_dir.clone());
            self.services.spawn(stop.clone().run_until_cancelled_owned(healing));
        }
        self.services.spawn(self.reclaimer.clone().serve());
        self.services.spawn(self.reclaimer.clone().serve_wipes());
        self.services.spawn(self.reclaimer.clone().serve_repairs());
        self.services.spawn(self.scrubber.clone().serve());
        self.services.spawn(self.elections.clone().serve(beats, stop.clone()));
        self.services.spawn(self.heartbeats.clone().show_pulse(beats, stop.clone()));
        let journal = self.journal.clone();
        let shared = self.shared.clone();
        let reclaimer = self.reclaimer.clone();
        self.services.spawn(sample(slots.clone(), journal, shared, reclaimer, beats, stop.clone()));
        let slots = slots.clone();
        let failure = failure.clone();
        let stop = stop.clone();
        let shared = self.shared.clone();
        self.services.spawn_blocking(move || {
            let checked = complete_lists(&slots, &shared, &stop).and_then(|()| verify_all(&slots, &stop));
            checked.unwrap_or_else(|error| failure.raise_store_error(&error));
        });
    }
}

/// Verifies the index of every group in the background. A lookup that finds nothing verifies its group
/// immediately.
fn verify_all(slots: &Slots, stop: &CancellationToken) -> Result<(), StoreError> {
    for slot in slots.iter() {
        if stop.is_cancelled() {
            return Ok(());
        }
        slot.store.ensure_verified()?;
    }
    info!(event = "index_verified");
    Ok(())
}

/// Reads all records for the lists of conversations, if the index has no complete lists. Until that is done,
/// the newest conversations cannot be listed.
fn complete_lists(slots: &Slots, shared: &SharedStore, stop: &CancellationToken) -> Result<(), StoreError> {
    if shared.lists.check()? {
        return Ok(());
    }
    info!(event = "lists_started", "the newest conversations can be listed once all records were read");
    for slot in slots.iter() {
        if stop.is_cancelled() {
            return Ok(());
        }
        slot.store.list_all()?;
    }
    shared.lists.completed()?;
    shared.index.sync()?;
    info!(event = "lists_completed");
    Ok(())
}

/// Periodically writes the logs' commit positions to the journal. One frame per commit would make up half of
/// all frames.
async fn note_commits(slots: Arc<Slots>, journal: Journal, beats: Beats, stop: CancellationToken) {
    let mut end = journal.end();
    let mut pause = NOTE_COMMITS_EVERY;
    while stop.run_until_cancelled(beats.wait(pause)).await.is_some() {
        slots.note_commits();
        let before = mem::replace(&mut end, journal.end());
        pause = if end == before { NOTE_LAST_COMMITS_EVERY } else { NOTE_COMMITS_EVERY };
    }
}

/// Updates the gauges that are not set anywhere else.
async fn sample(
    slots: Arc<Slots>,
    journal: Journal,
    shared: Arc<SharedStore>,
    reclaimer: Arc<Reclaimer>,
    beats: Beats,
    stop: CancellationToken,
) {
    let metrics = &shared.metrics;
    loop {
        let stats = journal.stats();
        metrics.groups_hosted.set(slots.running().count() as i64);
        metrics.groups_halted.set(slots.halted().count() as i64);
        metrics.group_leaders.set(slots.running().filter(|group| group.leads_majority()).count() as i64);
        let lags = slots.running().filter_map(|group| group.largest_lag());
        metrics.replica_lag_entries.set(lags.max().unwrap_or(0) as i64);
        metrics.journal_segments.set(i64::from(stats.active_segment - stats.oldest_segment) + 1);
        metrics.journal_queue_bytes.set(stats.queued_bytes as i64);
        metrics.disk_free_bytes.set(stats.free_bytes as i64);
        metrics.disk_full.set(i64::from(!journal.has_space()));
        metrics.reclaim_missing_bytes.set(reclaimer.missing_bytes() as i64);
        metrics.index_disk_bytes.set(shared.index.disk_bytes() as i64);
        metrics.record_bytes.set(shared.record_bytes() as i64);
        metrics.wipe_oldest_seconds.set(shared.wipes.oldest_age().as_secs() as i64);
        if stop.run_until_cancelled(beats.wait(SAMPLE_INTERVAL)).await.is_none() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
