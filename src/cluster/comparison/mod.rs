//! Compares the replicas of this node with those of the other nodes, so that no difference goes unnoticed.
//!
//! A group is due when a scrub reaches it, when a snapshot has filled its replica here, and after an upgrade.
//! Its replica is then compared with every other voter's; [`pair`] has the method. What could not be
//! compared is repeated in the next round. `cluster.json` lists the groups that are due and the pairs that
//! differ, so a restart forgets neither.
//!
//! Nothing is repaired: the replica that differs may have the only copy of an acknowledged write.

mod pair;
mod state;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{error, info, warn};

use self::pair::{Difference, Extent, Findings, Side};
use self::state::State;
use super::calls;
use super::known_state::KnownState;
use super::own::file::{DurableFile, Pair};
use super::settings::NodeParts;
use super::state::{ClusterState, META_GROUP, NodeId, NodeState, Role};
use crate::peer::{CallError, Lane, PROTOCOLS, Rejected};
use crate::shards::{DigestQuery, Digests, TaskReport};

/// How long another node may take for a page.
const PAGE_MAX: Duration = Duration::from_secs(30);
/// After each read, a comparison rests for this many times as long as the read has worked.
const REST_FACTOR: u32 = 9;
/// The longest rest while an operator waits. Only very long conversations would need more.
const HURRIED_REST_MAX: Duration = Duration::from_secs(1);
/// How many bytes one record counts as in the rate limit of scrubs.
const RECORD_BYTES: usize = 512;

/// The body of [`calls::DIGESTS`].
#[derive(Serialize, Deserialize)]
struct Request {
    /// The caller's newest protocol. Digests depend on the encoding of records, which a release may change.
    protocol: u16,
    group: u16,
    query: DigestQuery,
}

/// This node's comparisons.
pub(super) struct Comparisons {
    me: NodeId,
    parts: NodeParts,
    known: Arc<KnownState>,
    file: Arc<DurableFile>,
    state: Mutex<State>,
    asked: Notify,
}

impl Comparisons {
    pub(super) fn new(
        me: NodeId,
        parts: &NodeParts,
        known: &Arc<KnownState>,
        file: &Arc<DurableFile>,
    ) -> Self {
        let state = Mutex::new(State::remembering(&file.open_checks().differing));
        let asked = Notify::new();
        let comparisons =
            Self { me, parts: parts.clone(), known: known.clone(), file: file.clone(), state, asked };
        comparisons.set_metrics();
        comparisons
    }

    /// Starts a comparison of all groups now, without waiting for its result.
    pub(super) fn hurry(&self) {
        let pairs = self.pairs(0..=META_GROUP);
        let mut state = self.state.lock();
        state.make_due(pairs);
        state.is_asked_for = true;
        self.asked.notify_one();
    }

    /// Whether the comparisons that [`Self::hurry`] has asked for are still running.
    pub(super) fn is_hurrying(&self) -> bool {
        self.state.lock().is_asked_for
    }

    /// Adds what the last comparisons have found to a report.
    pub(super) fn report(&self, report: &mut TaskReport) {
        let current = self.pairs(0..=META_GROUP);
        let state = self.state.lock();
        for (pair, differences) in &state.differing {
            let names = differences.iter().map(|difference| match difference {
                Difference::Conversation(id) => id.as_str().to_owned(),
                Difference::Erasures => format!("(erasures of group {})", pair.group),
                Difference::BeforeRestart => format!("(group {}, before a restart)", pair.group),
            });
            report.differing.entry(self.name(pair.other)).or_default().extend(names);
        }
        for (pair, gap) in state.gaps.iter().filter(|(pair, _)| current.contains(pair)) {
            let why = format!("{}: {gap}", self.name(pair.other));
            report.uncompared.entry(why).or_default().push(pair.group);
        }
    }

    /// Begins a round `interval` after the last one, or when an operator asks.
    pub(super) async fn run(self: Arc<Self>, interval: Duration) {
        let mut marks = self.parts.node.shared.to_compare.subscribe();
        if self.known.subscribe().wait_for(Option::is_some).await.is_err() {
            return;
        }
        let saved = self.pairs(self.file.open_checks().groups);
        self.state.lock().make_due(saved);
        let mut next_round = Instant::now() + interval;
        loop {
            self.take_marks().await;
            tokio::select! {
                _ = marks.changed() => continue,
                () = self.asked.notified() => {}
                () = sleep_until(next_round) => {}
            }
            self.round().await;
            next_round = Instant::now() + interval;
        }
    }

    async fn round(&self) {
        let current = self.pairs(0..=META_GROUP);
        let gaps_before = self.state.lock().gaps.clone();
        self.state.lock().begin_round(current);
        loop {
            self.take_marks().await;
            let Some((pair, extent)) = self.state.lock().next_pair() else { break };
            self.compare(pair, &extent).await;
            self.set_metrics();
        }
        self.set_metrics();
        let gaps = self.state.lock().gaps.clone();
        let mut new = gaps.iter().filter(|(pair, _)| !gaps_before.contains_key(pair));
        if let Some((pair, gap)) = new.next() {
            let node = self.name(pair.other);
            info!(event = "replicas_not_compared", group = pair.group, node, reason = %gap, more = new.count());
        }
        let open = self.state.lock().open_groups();
        self.save(open).await;
    }

    async fn compare(&self, pair: Pair, extent: &Extent) {
        let mut findings = Findings::default();
        let side = |node| Replica { comparisons: self, group: pair.group, node };
        let compared = findings.compare(extent, &side(self.me), &side(pair.other)).await;
        let differs = !findings.differing.is_empty();
        if differs {
            let (node, conversations) = (self.name(pair.other), findings.differing.len());
            error!(
                event = "replicas_differ",
                group = pair.group,
                node,
                conversations,
                "run `fastpaca scrub --list`"
            );
        }
        self.state.lock().note(pair, extent, findings, compared);
        if differs {
            self.keep_open([pair.group]).await;
        }
    }

    /// Schedules a comparison of the groups that a scrub or a snapshot has marked, and saves them for a
    /// restart.
    async fn take_marks(&self) {
        let mut marked = BTreeSet::new();
        self.parts.node.shared.to_compare.send_if_modified(|groups| {
            marked.append(groups);
            false
        });
        if marked.is_empty() {
            return;
        }
        let pairs = self.pairs(marked);
        self.state.lock().make_due(pairs.iter().copied());
        self.keep_open(BTreeSet::from_iter(pairs.iter().map(|pair| pair.group))).await;
    }

    /// Adds groups to those that a restart must compare.
    async fn keep_open(&self, groups: impl IntoIterator<Item = u16>) {
        let mut saved = self.file.open_checks().groups;
        saved.extend(groups);
        self.save(saved).await;
    }

    async fn save(&self, groups: BTreeSet<u16>) {
        let file = self.file.clone();
        let differing = self.state.lock().differing.keys().copied().collect();
        let saving = tokio::task::spawn_blocking(move || {
            file.change_open_checks(|checks| (checks.groups, checks.differing) = (groups, differing))
        });
        if let Ok(Err(error)) = saving.await {
            warn!(event = "comparisons_not_saved", %error);
        }
    }

    fn set_metrics(&self) {
        let state = self.state.lock();
        let metrics = &self.parts.node.shared.metrics;
        let differences =
            state.differing.iter().flat_map(|(pair, all)| all.iter().map(|one| (pair.group, one)));
        metrics.differing_conversations.set(BTreeSet::from_iter(differences).len() as i64);
        metrics
            .uncompared_groups
            .set(BTreeSet::from_iter(state.gaps.keys().map(|pair| pair.group)).len() as i64);
    }

    /// The pairs that this node has in these groups now.
    fn pairs(&self, groups: impl IntoIterator<Item = u16>) -> BTreeSet<Pair> {
        let Some(document) = self.known.document() else { return BTreeSet::new() };
        groups.into_iter().flat_map(|group| pairs_in(&document.state, group, self.me)).collect()
    }

    fn name(&self, node: NodeId) -> String {
        let document = self.known.document();
        document.and_then(|it| Some(it.state.nodes.get(&node)?.name.clone())).unwrap_or_default()
    }

    /// Serves [`calls::DIGESTS`].
    pub(super) async fn serve(&self, body: &[u8]) -> Result<Bytes, Rejected> {
        let Request { protocol, group, query } = calls::decode(body)?;
        if protocol != PROTOCOLS.1 || group > META_GROUP {
            return Err(Rejected("the caller runs another release".to_owned()));
        }
        let digests = self.parts.shards.conversation_digests(group, query).await;
        calls::encode(&digests.map_err(|error| error.to_string()))
    }

    async fn ask(&self, node: NodeId, group: u16, query: DigestQuery) -> Result<Digests, String> {
        if node == self.me {
            let digests = self.parts.shards.conversation_digests(group, query).await;
            return digests.map_err(|error| format!("on this node, {error}"));
        }
        let body =
            calls::encode(&Request { protocol: PROTOCOLS.1, group, query }).map_err(|error| error.0)?;
        match self.parts.peers.call(node.0, Lane::Bulk, calls::DIGESTS, &[body], PAGE_MAX).await {
            Ok(response) => calls::decode(&response).map_err(|error| error.0)?,
            Err(CallError::NotSent(_)) => Err("out of reach".to_owned()),
            Err(CallError::Rejected(_)) => Err("it is starting, or runs another release".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Pairs this node's replica of a group with each replica to compare it with. Learners are left out, because
/// a learner starts its own comparison once a snapshot has filled it. Replicas of removed nodes, which stay
/// in the placement until they have moved, are left out too.
fn pairs_in(state: &ClusterState, group: u16, me: NodeId) -> Vec<Pair> {
    let replicas = state.groups.get(usize::from(group)).map_or(&[][..], |placement| &placement.replicas);
    let Some(own) = replicas.iter().find(|replica| replica.node == me) else { return Vec::new() };
    let others = replicas.iter().filter(|replica| replica.node != me && replica.role != Role::Learner);
    let others = others.filter(|replica| !state.is(replica.node, NodeState::Removed));
    others.map(|other| Pair { group, other: other.node, replicas: (own.id, other.id) }).collect()
}

/// A group's replica on some node, read at the pace of a scrub.
struct Replica<'a> {
    comparisons: &'a Comparisons,
    group: u16,
    node: NodeId,
}

impl Side for Replica<'_> {
    async fn digests(&self, query: DigestQuery) -> Result<Digests, String> {
        self.comparisons.ask(self.node, self.group, query).await
    }

    async fn rest(&self, read: &Digests) {
        let records: usize = read.conversations.values().map(|digest| digest.records).sum();
        let records = records + read.erasures.as_ref().map_or(0, |erasures| erasures.entries.len());
        self.comparisons.parts.node.keep_scrub_pace(records * RECORD_BYTES).await;
        if records > 0 {
            let longest = if self.comparisons.is_hurrying() { HURRIED_REST_MAX } else { Duration::MAX };
            sleep(longest.min(read.work * REST_FACTOR)).await;
        }
    }
}
