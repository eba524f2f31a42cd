//! Reconciles this node with the cluster state: its replicas, the memberships of the groups that it leads,
//! and its leaderships.
//!
//! Everything is derived from the state and the actual memberships. So a step may fail or be interrupted, and
//! the next round continues from there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tracing::{info, warn};

use super::bootstrap::Bootstrap;
use super::document::Document;
use super::known_state::KnownState;
use super::membership::{Membership, MembershipStep, next_change};
use super::settings::NodeParts;
use super::state::{ClusterState, GroupPlacement, META_GROUP, NodeId, NodeState, ReplicaId};
use crate::raft::{Group, Members, Node};
use crate::store::Failure;

/// Maximum number of leaderships to transfer concurrently. Each transfer is an election, and the groups have
/// to wait meanwhile.
const TRANSFERS_MAX: usize = 4;
/// The most leaderships that a demoted node transfers concurrently. The limit is higher because the node's
/// groups are slow already, and the node may manage only a few rounds.
const DEMOTED_TRANSFERS_MAX: usize = 32;
/// Time between two rounds when there is nothing to do.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two rounds while something changes.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a group that has the right members is not checked again. The time is limited because a membership
/// change may take effect after its caller has given up.
const SETTLED_FOR: Duration = Duration::from_secs(60);
/// How long a node leaves leaderships where they are after its start.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How often a node that shuts down checks whether it can hand over more leaderships.
const HAND_OVER_POLL: Duration = Duration::from_millis(10);
/// How long a node that shuts down waits for others to take its leaderships.
const HAND_OVER_MAX: Duration = Duration::from_secs(10);

/// The reason with which a node stops if the meta group halts. Without the meta group, the node could not
/// tell where any group is hosted.
pub(crate) const STATE_HALTED: &str =
    "a log entry of the cluster state could not be applied: see group_halted in the log";

pub(super) struct Keeper {
    me: NodeId,
    node: Arc<Node>,
    failure: Failure,
    bootstrap: Arc<Bootstrap>,
    known: Arc<KnownState>,
    started: Instant,
    /// Set once the node shuts down and hands over all leaderships.
    leaving: AtomicBool,
    /// The groups that had the right members when they were last checked. Only a group's leader changes its
    /// members, so this holds while neither the term nor the cluster state changes.
    settled: Mutex<BTreeMap<u16, Settled>>,
}

/// When a group was found to have the right members.
struct Settled {
    /// The version of the cluster state.
    version: u64,
    /// The group's term.
    term: u64,
    at: Instant,
}

impl Keeper {
    pub(super) fn new(
        me: NodeId,
        parts: &NodeParts,
        bootstrap: &Arc<Bootstrap>,
        known: &Arc<KnownState>,
    ) -> Keeper {
        let node = parts.node.clone();
        let failure = parts.failure.clone();
        Keeper {
            me,
            node,
            failure,
            bootstrap: bootstrap.clone(),
            known: known.clone(),
            started: Instant::now(),
            leaving: AtomicBool::new(false),
            settled: Mutex::default(),
        }
    }

    /// Runs a reconciliation round whenever the cluster state changes, and periodically.
    pub(super) async fn keep(self: Arc<Self>) {
        let mut documents = self.known.subscribe();
        loop {
            if self.node.is_halted_on(self.me.0, META_GROUP) {
                return self.failure.raise(STATE_HALTED.to_owned(), false);
            }
            let document = documents.borrow_and_update().clone();
            // A replica may be dropped only once this node is durably a member.
            let busy = match document {
                Some(document) if self.bootstrap.is_member().await => self.round(&document).await,
                _ => true,
            };
            let pause = async {
                if busy {
                    tokio::time::sleep(BUSY_INTERVAL).await;
                } else {
                    self.node.beats().wait(IDLE_INTERVAL).await;
                }
            };
            tokio::select! {
                () = pause => {}
                changed = documents.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Hands all leaderships to other nodes, since this one shuts down. Gives up after [`HAND_OVER_MAX`].
    pub(super) async fn leave(&self) {
        self.leaving.store(true, Ordering::Relaxed);
        self.node.leave();
        let deadline = Instant::now() + HAND_OVER_MAX;
        while !self.hand_over().await && Instant::now() < deadline {
            tokio::time::sleep(HAND_OVER_POLL).await;
        }
    }

    /// Makes one round. Returns true while something is still changing.
    async fn round(&self, document: &Document) -> bool {
        let has_space = self.node.has_space();
        let may_lead = has_space && !self.leaving.load(Ordering::Relaxed);
        let busy = self.carry_out(document, may_lead && self.started.elapsed() > SETTLE_TIME).await;
        // Without disk space this node rejects appends. Others may accept them, so hand over all leaderships.
        busy | (!has_space && !self.hand_over().await)
    }

    /// Applies the cluster state to this node. With `to_preferred`, also moves leaderships to the preferred
    /// leaders. Returns true while something is still changing.
    async fn carry_out(&self, document: &Document, to_preferred: bool) -> bool {
        let state = &document.state;
        if state.is(self.me, NodeState::Removed) {
            let text =
                "this node was removed from the cluster: it can join again with an empty data directory";
            self.failure.raise(text.to_owned(), false);
            return false;
        }
        let busy = self.host_and_drop(document).await;
        let led: Vec<Arc<Group>> = self.node.hosted().into_iter().filter(|group| group.is_leader()).collect();
        let unsettled = self.unsettled(&led, document);
        let busy = busy || !unsettled.is_empty();
        join_all(unsettled.into_iter().map(|(group, change)| async move {
            self.step(&group, &state.groups[usize::from(group.number())], change).await;
        }))
        .await;
        // If a damaged message keeps this replica from sending a snapshot, let another replica lead and send
        // it.
        let damaged = led.iter().filter(|group| group.store.take_export_damage());
        join_all(damaged.filter_map(|group| Some(group.transfer(group.heir()?)))).await;
        if !to_preferred {
            return busy;
        }
        self.transfer_to_preferred(&led, state).await;
        // A demoted leader keeps polling quickly. With a round trip of over a second, other nodes count as
        // responsive only for moments, and one check per second could miss all of those moments.
        busy || (state.is_demoted(self.me) && !led.is_empty())
    }

    /// Returns the groups that do not have the right members yet, each with its next step. The step is `None`
    /// while the members are changing.
    fn unsettled(
        &self,
        led: &[Arc<Group>],
        document: &Document,
    ) -> Vec<(Arc<Group>, Option<MembershipStep>)> {
        let mut settled = self.settled.lock();
        let mut unsettled = Vec::new();
        for group in led {
            let number = group.number();
            let version = document.version;
            let term = group.term();
            let is_settled = settled.get(&number).is_some_and(|settled| {
                (settled.version, settled.term) == (version, term) && settled.at.elapsed() < SETTLED_FOR
            });
            if is_settled || !group.claims_lead() {
                continue;
            }
            let placement = &document.state.groups[usize::from(number)];
            match Self::membership(group).map(|actual| next_change(placement, &actual)) {
                Some(MembershipStep::Settled) => {
                    settled.insert(number, Settled { version, term, at: Instant::now() });
                }
                // This node no longer leads the group.
                None if !group.is_leader() => {}
                change => unsettled.push((group.clone(), change)),
            }
        }
        unsettled
    }

    /// The membership of a group that is led here. `None` while it is changing.
    pub(super) fn membership(group: &Group) -> Option<Membership> {
        if !group.is_leader() || !group.is_settled() {
            return None;
        }
        let voters = named(group.voters());
        let learners = named(group.learners());
        let all = voters.keys().chain(learners.keys()).copied();
        let caught_up = all.filter(|replica| group.has_caught_up(*replica)).collect();
        Some(Membership { voters, learners, caught_up })
    }

    /// Hands over leaderships, a few at a time, and tries again if a transfer failed. Returns true once there
    /// is none left that another node can take.
    async fn hand_over(&self) -> bool {
        let led: Vec<Arc<Group>> = self.node.hosted().into_iter().filter(|group| group.is_leader()).collect();
        let (under_way, waiting): (Vec<_>, Vec<_>) = led.iter().partition(|group| group.is_handing_over());
        let heirs: Vec<_> =
            waiting.into_iter().filter_map(|group| group.heir().map(|heir| (group, heir))).collect();
        let next = heirs.iter().take(TRANSFERS_MAX.saturating_sub(under_way.len()));
        join_all(next.map(|(group, heir)| group.transfer(*heir))).await;
        under_way.is_empty() && heirs.is_empty()
    }

    /// Starts the replicas that the state lists for this node, and drops those that it does not list.
    async fn host_and_drop(&self, document: &Document) -> bool {
        let wanted: BTreeMap<u16, u64> =
            document.state.hosted_by(self.me).map(|(group, replica)| (group, replica.id)).collect();
        let mut busy = false;
        for (number, replica) in self.node.held() {
            // If the state has not allocated this replica ID yet, the state is older than the replica. Keep
            // the replica in that case.
            let known = document.state.groups[usize::from(number)].next_replica > replica;
            if known && wanted.get(&number) != Some(&replica) {
                busy = true;
                match self.node.unhost(number).await {
                    Ok(()) => info!(event = "replica_dropped", group = number, replica),
                    Err(error) => warn!(event = "replica_drop_failed", group = number, %error),
                }
            }
        }
        let is_here = |group| self.node.group(group).is_some() || self.node.is_halted_on(self.me.0, group);
        let missing = wanted.iter().filter(|(group, _)| !is_here(**group));
        let hosting = join_all(missing.map(|(group, replica)| async move {
            match self.node.host(*group, *replica).await {
                Ok(_) => info!(event = "replica_hosted", group, replica),
                Err(error) => warn!(event = "replica_host_failed", group, %error),
            }
        }));
        busy | !hosting.await.is_empty()
    }

    /// Makes one step in a group that is led here. `None` means that its membership is changing.
    async fn step(&self, group: &Group, placement: &GroupPlacement, change: Option<MembershipStep>) {
        let stepped = match change {
            // This node started no change, so an earlier leader left it unfinished.
            None => group.finish_change().await,
            Some(MembershipStep::Settled | MembershipStep::Wait) => return,
            Some(MembershipStep::Learn(learners)) => group.add_learners(&plain(learners)).await,
            Some(MembershipStep::Replace) => {
                group.replace_members(&plain(placement.voters()), &plain(placement.learners())).await
            }
        };
        if let Err(error) = stepped {
            warn!(event = "membership_step_failed", group = group.number(), %error);
        }
    }

    /// Transfers some leaderships to better-suited nodes. A snapshot that is being sent is finished first,
    /// since the next leader may be unable to send it.
    async fn transfer_to_preferred(&self, led: &[Arc<Group>], state: &ClusterState) {
        let transfers = led.iter().filter_map(|group| {
            let heir = self.better_leader(group, state)?;
            (group.claims_lead() && !group.store.is_exporting()).then(|| group.transfer(heir))
        });
        let most = if state.is_demoted(self.me) { DEMOTED_TRANSFERS_MAX } else { TRANSFERS_MAX };
        join_all(transfers.take(most)).await;
    }

    /// The replica that should take over a group that is led here, and can do so now. This is the leader that
    /// the state names or, if this node is demoted, any replica that is not demoted. The state names no
    /// leader for the meta group.
    fn better_leader(&self, group: &Group, state: &ClusterState) -> Option<ReplicaId> {
        let named = state.leader_for(group.number()).filter(|_| group.number() != META_GROUP);
        let named = named.map(|leader| leader.id).filter(|leader| group.could_lead(*leader));
        if named.is_some() || !state.is_demoted(self.me) {
            return named;
        }
        group.heir().filter(|heir| !group.is_demoted(*heir))
    }
}

fn named(members: Members) -> BTreeMap<u64, NodeId> {
    members.into_iter().map(|(replica, node)| (replica, NodeId(node))).collect()
}

fn plain(members: BTreeMap<u64, NodeId>) -> Members {
    members.into_iter().map(|(replica, node)| (replica, node.0)).collect()
}
