//! Makes sure that a replica here is as up to date as a read must be.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::attached::Attached;
use super::attempt::{Deadline, Missed};
use super::links::ReadIndex;
use super::local::LocalReplica;
use super::rounds::Failures;
use super::route::Route;
use super::search::{PAUSE_MAX, PAUSE_MIN, Search};
use crate::conversation::ConversationId;
use crate::shards::types::reads::MIN_VERSION_WAIT;
use crate::shards::{Consistency, ReadError, ReadOptions, Unavailable};
use crate::store::GroupStore;

/// How long a read waits for a replica that is [leaving](Attached::is_leaving), before it tries another host.
const LEAVING_WAIT_MAX: Duration = Duration::from_millis(200);

impl Attached {
    /// Brings one replica up to date. Makes one attempt.
    pub(in crate::shards) async fn refresh(
        &self,
        replica: &Arc<dyn LocalReplica>,
        search: &mut Search<'_>,
        deadline: &Deadline,
    ) -> Result<(), Missed> {
        if replica.is_current() {
            self.set_caught_up(&**replica);
            return Ok(());
        }
        let attempt = async {
            let index = match search.leader() {
                Route::Here => self.index_here(&**replica).await,
                Route::To(node) => self.indexes.one(node, replica.group()).await,
                Route::Nowhere => ReadIndex::Failed(self.why_no_leader(replica.group())),
            };
            self.reach(&**replica, index).await
        };
        timeout_at(deadline.respond_by, attempt).await.map_err(|_| Unavailable::Unconfirmed)?
    }

    /// Runs `waiting`, which waits for newer state in a replica here. If that takes time, asks the leader for
    /// a read index meanwhile. So the leader learns that the replica is being read, and sends it new entries
    /// without delay.
    pub(in crate::shards) async fn hasten_while<T>(
        &self,
        replica: &Arc<dyn LocalReplica>,
        waiting: impl Future<Output = T>,
    ) -> T {
        let asking = async {
            let mut search = Search::new(self, replica.group());
            // `waiting` has a limit of its own and goes on if this fails.
            let _ = self.refresh(replica, &mut search, &Deadline::after(MIN_VERSION_WAIT)).await;
            pending().await
        };
        tokio::select! {
            biased;
            done = waiting => done,
            never = asking => never,
        }
    }

    /// Brings many replicas up to date, with one call to each node that leads some of them.
    pub(in crate::shards) async fn refresh_all(
        &self,
        replicas: &[Arc<dyn LocalReplica>],
        deadline: &Deadline,
    ) -> Result<(), Missed> {
        let attempts = self.refresh_some(replicas.iter().collect());
        let mut missed =
            timeout_at(deadline.respond_by, attempts).await.map_err(|_| Unavailable::Unconfirmed)?;
        missed.pop().map_or(Ok(()), |(_, why)| Err(why))
    }

    /// Brings many replicas up to date, and retries the failed ones as long as the deadline permits. Replicas
    /// that have succeeded are not refreshed again: on a busy machine, hundreds of groups hardly ever all
    /// have a leader at the same moment.
    pub(in crate::shards) async fn refresh_each(
        &self,
        replicas: &[Arc<dyn LocalReplica>],
        deadline: &Deadline,
    ) -> Result<(), Missed> {
        let attempts = async {
            let mut left: Vec<&Arc<dyn LocalReplica>> = replicas.iter().collect();
            let mut pause = PAUSE_MIN;
            loop {
                let mut missed = self.refresh_some(left).await;
                left = missed.iter().map(|(replica, _)| *replica).collect();
                let Some((_, why)) = missed.pop() else { return Ok(()) };
                let is_late = Instant::now() + pause > deadline.retry_until;
                if is_late || left.iter().any(|replica| self.is_lost(replica)) {
                    return Err(why);
                }
                self.metrics().routing_retries_total.inc();
                sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        };
        timeout_at(deadline.respond_by, attempts).await.map_err(|_| Unavailable::Unconfirmed)?
    }

    /// Whether it is of no use to retry this replica, because it is leaving or serves no reads any more.
    fn is_lost(&self, replica: &Arc<dyn LocalReplica>) -> bool {
        self.is_leaving(&**replica)
            || self.readable(replica.group()).is_none_or(|readable| readable.id() != replica.id())
    }

    /// Brings replicas up to date. Repeats those that fail as long as others succeed, and returns the rest:
    /// with hundreds of quorum rounds, some fail on the first attempt.
    async fn refresh_some<'a>(
        &self,
        mut left: Vec<&'a Arc<dyn LocalReplica>>,
    ) -> Vec<(&'a Arc<dyn LocalReplica>, Missed)> {
        loop {
            let missed = self.refresh_once(&left).await;
            if missed.is_empty() || missed.len() == left.len() {
                return missed;
            }
            left = missed.into_iter().map(|(replica, _)| replica).collect();
        }
    }

    /// Makes one attempt, together with concurrent reads. Returns the replicas that failed, and why.
    async fn refresh_once<'a>(
        &self,
        replicas: &[&'a Arc<dyn LocalReplica>],
    ) -> Vec<(&'a Arc<dyn LocalReplica>, Missed)> {
        let ids = replicas.iter().map(|replica| (replica.group(), replica.id())).collect();
        let failures = self.rounds.share(ids, self.run_round(replicas)).await;
        failures.into_iter().map(|(at, missed)| (replicas[at], missed)).collect()
    }

    /// Asks each leading node once for its read indexes, and waits until the replicas have applied them.
    async fn run_round(&self, replicas: &[&Arc<dyn LocalReplica>]) -> Failures {
        let mut by_leader: BTreeMap<Option<u128>, Vec<usize>> = BTreeMap::new();
        for (at, replica) in replicas.iter().enumerate() {
            by_leader.entry(replica.leader()).or_default().push(at);
        }
        let calls = by_leader.into_iter().map(async |(leader, positions)| {
            let groups: Vec<u16> = positions.iter().map(|at| replicas[*at].group()).collect();
            let indexes = self.indexes_from(leader, &groups).await;
            // Most groups are unchanged, so only the others get a future.
            let mut waits = Vec::new();
            for (at, index) in positions.into_iter().zip(indexes) {
                let replica = &**replicas[at];
                match index {
                    Some(ReadIndex::At(index)) if has_applied(replica, index) => self.set_caught_up(replica),
                    index => waits.push(async move {
                        let index = match index {
                            Some(index) => index,
                            None => self.index_here(replica).await,
                        };
                        self.reach(replica, index).await.err().map(|missed| (at, missed))
                    }),
                }
            }
            join_all(waits).await
        });
        join_all(calls).await.into_iter().flatten().flatten().collect()
    }

    /// Returns the read indexes of groups with the same leader, in the same order. `None` stands for a group
    /// that is led here and has to be confirmed separately.
    async fn indexes_from(&self, leader: Option<u128>, groups: &[u16]) -> Vec<Option<ReadIndex>> {
        match leader {
            None => groups.iter().map(|group| Some(ReadIndex::Failed(self.why_no_leader(*group)))).collect(),
            Some(leader) if leader == self.local.node_id() => {
                let indexes = self.local.read_indexes(groups).await;
                indexes.into_iter().map(|index| index.map(ReadIndex::At)).collect()
            }
            Some(leader) => self.remote_indexes(leader, groups).await.into_iter().map(Some).collect(),
        }
    }

    /// Returns the read indexes of groups that another node leads. The votes of the replicas here usually
    /// confirm them all. Otherwise the leader has to ask its voters.
    async fn remote_indexes(&self, leader: u128, groups: &[u16]) -> Vec<ReadIndex> {
        match self.local.read_indexes_from(leader, groups).await {
            Ok(Some(indexes)) => indexes.into_iter().map(ReadIndex::At).collect(),
            Ok(None) => self.indexes.many(leader, groups).await,
            Err(error) => vec![ReadIndex::Failed(error.into()); groups.len()],
        }
    }

    /// The read index of a group that this node is expected to lead.
    pub(in crate::shards) async fn index_here(&self, replica: &dyn LocalReplica) -> ReadIndex {
        let leader = replica.leader();
        if leader != Some(self.local.node_id()) {
            return ReadIndex::NotLeader(leader);
        }
        match replica.read_index().await {
            Ok(index) => ReadIndex::At(index),
            Err(_) if self.lacks_majority(replica) => ReadIndex::Failed(Unavailable::NoMajority),
            Err(why) => ReadIndex::Failed(why.into()),
        }
    }

    /// Makes sure that a replica here leads its group, and has applied every write acknowledged before the
    /// call.
    pub(in crate::shards) async fn confirm_leader(
        &self,
        replica: &dyn LocalReplica,
        deadline: &Deadline,
    ) -> Result<(), Missed> {
        let confirmed = async { self.reach(replica, self.index_here(replica).await).await };
        timeout_at(deadline.respond_by, confirmed).await.map_err(|_| Unavailable::Unconfirmed)?
    }

    /// Waits until a replica here has applied the read index that the leader returned.
    async fn reach(&self, replica: &dyn LocalReplica, index: ReadIndex) -> Result<(), Missed> {
        match index {
            ReadIndex::At(index) => tokio::select! {
                biased;
                applied = replica.wait_applied(index) => applied.map_err(Unavailable::from)?,
                () = self.given_up(replica) => return Err(Unavailable::NotHosted.into()),
            },
            ReadIndex::NotLeader(leader) => return Err(Missed { why: Unavailable::PeerNotLeader, leader }),
            ReadIndex::Failed(why) => return Err(why.into()),
        }
        self.set_caught_up(replica);
        Ok(())
    }

    /// Returns once a read has waited long enough for a replica that is leaving.
    async fn given_up(&self, replica: &dyn LocalReplica) {
        let mut changes = pin!(self.placement_changes());
        while !self.is_leaving(replica) && changes.next().await.is_some() {}
        sleep(LEAVING_WAIT_MAX).await;
    }
}

fn has_applied(replica: &dyn LocalReplica, index: u64) -> bool {
    replica.store().applied().is_some_and(|applied| applied.index >= index)
}

/// Waits, for a limited time, until the state here has reached `min_version`. A missing conversation has not
/// even reached version 0, unless it was erased beyond that version. A linearizable read knows of every
/// creation, so it does not wait for a missing conversation.
pub(in crate::shards) async fn await_version(
    store: &GroupStore,
    id: &ConversationId,
    options: ReadOptions,
    wait: Duration,
) -> Result<(), ReadError> {
    let Some(wanted) = options.min_version else { return Ok(()) };
    let current = || store.read(id, |conversation, _| conversation.version());
    let is_reached = || match current()? {
        Some(version) => Ok::<_, ReadError>(version >= wanted),
        None => Ok(store.was_erased_beyond(id, wanted)?),
    };
    if is_reached()? || options.consistency == Consistency::Linearizable && current()?.is_none() {
        return Ok(());
    }
    let mut version = store.watch(id)?;
    let reached = async {
        // The watched value tells nothing about a conversation that does not exist, so check the state
        // itself.
        while !is_reached()? {
            if version.changed().await.is_err() {
                return Ok(false);
            }
        }
        Ok::<_, ReadError>(true)
    };
    if timeout(wait, reached).await.unwrap_or(Ok(false))? {
        Ok(())
    } else {
        Err(Unavailable::Behind { version: wanted, waited: wait }.into())
    }
}
