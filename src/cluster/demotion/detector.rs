//! Decides which node to demote, and when it may lead again. Pure.
//!
//! Each node probes every other active node once per [`ROUND`], and forms an [`Opinion`] from the results.
//! Its probes carry that opinion, so every node can count the opinions of all.
//!
//! - A peer is *slow* if a third of its responses were late in each quarter of the last [`WINDOW`] rounds.
//!   So one stall is not enough.
//! - A peer has an *outage* if it falls silent, without having announced a stop, in a round in which all
//!   other peers respond on time. It is *flapping* just after its second outage within [`OUTAGES_WITHIN`],
//!   unless another peer has had one within [`SHARED_WITHIN`].
//! - A node suspects a peer only while all its other peers have been on time for a whole window. So a node
//!   that is slow or cut off itself suspects no one, and nothing happens while several nodes are in trouble.
//! - A node that is starting or stopping is never slow, and keeps the others from being suspected.
//! - A demotion needs the suspicion of most other nodes, and of at least two. The demotion ends when half of
//!   the other nodes have found the node healthy for long enough. These two conditions cannot hold together.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Evidence, Symptom};
use crate::cluster::state::{ClusterState, NodeId, NodeState};

/// The time between two probes of a peer. It does not divide half a second, so that the probes do not meet a
/// periodic stall always in the same phase.
pub(in crate::cluster) const ROUND: Duration = Duration::from_millis(400);
/// A response that takes longer is late. Nodes of one region respond within a few milliseconds.
pub(in crate::cluster) const LATE_AFTER: Duration = Duration::from_millis(100);
/// How many rounds are judged together.
const WINDOW: usize = 20;
/// The most late responses in the window of a demoted node that counts as healthy.
const HEALTHY_MAX: usize = 4;
/// How long outages are remembered.
pub(in crate::cluster) const OUTAGES_WITHIN: Duration = Duration::from_secs(300);
/// How long a peer is flapping after its latest outage. This is less than the shortest demotion, so that the
/// same outages never demote it twice.
const FLAPPING_FOR: Duration = Duration::from_secs(30);
/// How long one peer's outage keeps the others from counting as flapping. After an outage of all nodes, the
/// last node to recover would otherwise be blamed. So this time is longer than [`FLAPPING_FOR`].
const SHARED_WITHIN: Duration = Duration::from_secs(60);
/// How long a peer's opinion counts, and the longest pause between two rounds after which this node still
/// trusts what it has measured.
const FRESH_FOR: Duration = Duration::from_millis(1_500);

/// A moment, as the time since this node started.
type Uptime = Duration;

/// The result of one probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Sample {
    OnTime,
    Late,
    /// No response came in time, and the peer's heartbeats have stopped too. Over a link with a very long
    /// round trip heartbeats still arrive, so such a peer is `Late`. It loses its leaderships anyway, but
    /// only a demotion keeps reads away from it.
    Silent,
}

/// Where a node is between its start and its stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::cluster) enum Phase {
    /// The node is not ready yet, and may be busy catching up.
    #[default]
    Starting,
    Steady,
    Stopping,
}

/// What a node tells its peers with each probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::cluster) struct Opinion {
    pub phase: Phase,
    /// The peer that should be demoted.
    pub suspect: Option<(NodeId, Symptom)>,
    /// The peer whose automatic demotion should end.
    pub recovered: Option<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Verdict {
    Demote(NodeId, Evidence),
    Reinstate(NodeId),
    /// The demoted node has been drained. Nobody probes it, so it would stay demoted and block others.
    Release(NodeId),
}

/// What one node knows of the health of its peers.
pub(in crate::cluster) struct Detector {
    me: NodeId,
    /// If false, this node suspects no peer, and finds every demoted one recovered.
    is_enabled: bool,
    peers: BTreeMap<NodeId, History>,
    /// The latest opinion of each node, this one included, and when it arrived.
    opinions: BTreeMap<NodeId, (Opinion, Uptime)>,
    last_round: Option<Uptime>,
}

/// The recent results of one peer.
#[derive(Default)]
struct History {
    /// Whether each response was late, the oldest first. It is emptied when the peer is silent or not steady.
    window: VecDeque<bool>,
    /// Whether the peer was on time or late, rather than silent, in the previous round.
    was_heard: bool,
    /// When its recent outages began.
    outages: Vec<Uptime>,
    healthy_since: Option<Uptime>,
}

impl Detector {
    pub(in crate::cluster) fn new(me: NodeId, is_enabled: bool) -> Detector {
        Detector { me, is_enabled, peers: BTreeMap::new(), opinions: BTreeMap::new(), last_round: None }
    }

    /// A peer's opinion has arrived.
    pub(in crate::cluster) fn heard(&mut self, from: NodeId, opinion: Opinion, now: Uptime) {
        self.opinions.insert(from, (opinion, now));
    }

    /// Records a round, which has a sample of every other active node.
    pub(in crate::cluster) fn record(&mut self, samples: &BTreeMap<NodeId, Sample>, now: Uptime) {
        // If this node was paused itself, healthy peers look silent for a moment. So discard the samples.
        if self.last_round.replace(now).is_some_and(|last| now.saturating_sub(last) > FRESH_FOR) {
            for history in self.peers.values_mut() {
                history.window.clear();
                history.was_heard = false;
            }
        }
        self.peers.retain(|node, _| samples.contains_key(node));
        self.opinions.retain(|node, _| *node == self.me || samples.contains_key(node));
        let is_one_missing = samples.values().filter(|sample| **sample != Sample::OnTime).count() == 1;
        for (node, sample) in samples {
            let phase = self.opinions.get(node).map_or(Phase::Starting, |(opinion, _)| opinion.phase);
            let history = self.peers.entry(*node).or_default();
            let is_heard = *sample != Sample::Silent;
            if history.was_heard && !is_heard && is_one_missing && phase != Phase::Stopping {
                history.outages.push(now);
            }
            history.was_heard = is_heard;
            history.add(if phase == Phase::Steady { *sample } else { Sample::Silent }, now);
        }
    }

    /// Forms this node's opinion, which also counts for its own [`Detector::verdict`].
    pub(in crate::cluster) fn opine(&mut self, state: &ClusterState, phase: Phase, now: Uptime) -> Opinion {
        let in_trouble = self.only_one_in_trouble().filter(|_| self.is_enabled);
        let is_recent = |outage: &Uptime| now.saturating_sub(*outage) < SHARED_WITHIN;
        let with_outages = self.peers.values().filter(|history| history.outages.iter().any(is_recent));
        let are_shared = with_outages.count() > 1;
        let suspect = in_trouble.and_then(|(node, history)| Some((node, history.symptom(are_shared, now)?)));
        let recovered = state.demotions.automatic().filter(|(node, wait)| {
            let healthy_since = self.peers.get(node).and_then(|history| history.healthy_since);
            !self.is_enabled || healthy_since.is_some_and(|since| now.saturating_sub(since) >= *wait)
        });
        let opinion = Opinion { phase, suspect, recovered: recovered.map(|(node, _)| node) };
        self.heard(self.me, opinion, now);
        opinion
    }

    /// The change that the opinions of the active nodes call for.
    pub(in crate::cluster) fn verdict(&self, state: &ClusterState, now: Uptime) -> Option<Verdict> {
        let others = |node: NodeId| state.active().filter(move |other| *other != node);
        let opinion_of = |node: &NodeId| {
            let (opinion, at) = self.opinions.get(node)?;
            (now.saturating_sub(*at) <= FRESH_FOR).then_some(opinion)
        };
        let is_drained = |node: &&NodeId| !state.is(**node, NodeState::Active) && state.is_empty(**node);
        if let Some(node) = state.demotions.nodes.keys().find(is_drained) {
            return Some(Verdict::Release(*node));
        }
        if let Some((node, _)) = state.demotions.automatic() {
            let agrees = |other: &NodeId| opinion_of(other).is_some_and(|it| it.recovered == Some(node));
            let has_recovered = 2 * others(node).filter(agrees).count() >= others(node).count();
            return has_recovered.then_some(Verdict::Reinstate(node));
        }
        if !state.demotions.nodes.is_empty() {
            return None;
        }
        let mut suspicions = state.active().filter_map(|node| opinion_of(&node)?.suspect);
        suspicions.find_map(|(node, symptom)| {
            let agrees = |other: &NodeId| {
                opinion_of(other).and_then(|it| it.suspect).is_some_and(|(suspect, _)| suspect == node)
            };
            let witnesses = others(node).filter(agrees).map(|witness| state.nodes[&witness].name.clone());
            let mut witnesses = Vec::from_iter(witnesses);
            witnesses.sort();
            let are_enough = witnesses.len() >= 2 && 2 * witnesses.len() > others(node).count();
            are_enough.then_some(Verdict::Demote(node, Evidence { symptom, witnesses }))
        })
    }

    /// The peer that is not on time, if there is exactly one.
    fn only_one_in_trouble(&self) -> Option<(NodeId, &History)> {
        let mut in_trouble = self.peers.iter().filter(|(_, history)| !history.is_on_time());
        let (node, history) = in_trouble.next()?;
        in_trouble.next().is_none().then_some((*node, history))
    }
}

impl History {
    fn add(&mut self, sample: Sample, now: Uptime) {
        if sample == Sample::Silent {
            self.window.clear();
        } else {
            if self.window.len() == WINDOW {
                self.window.pop_front();
            }
            self.window.push_back(sample == Sample::Late);
        }
        self.outages.retain(|began| now.saturating_sub(*began) < OUTAGES_WITHIN);
        let is_healthy = !self.window.is_empty() && self.late() <= HEALTHY_MAX;
        self.healthy_since = is_healthy.then(|| self.healthy_since.unwrap_or(now));
    }

    fn late(&self) -> usize {
        self.window.iter().filter(|is_late| **is_late).count()
    }

    /// Whether the window is full and has no late response at all. With any tolerance, chance would soon make
    /// one of several equally overloaded nodes look slow and the others on time.
    fn is_on_time(&self) -> bool {
        self.window.len() == WINDOW && self.late() == 0
    }

    fn is_slow(&self) -> bool {
        let quarter = WINDOW / 4;
        let late_from = |start| self.window.range(start..start + quarter).filter(|is_late| **is_late).count();
        self.window.len() == WINDOW
            && (0..WINDOW).step_by(quarter).all(|start| 3 * late_from(start) >= quarter)
    }

    fn symptom(&self, are_outages_shared: bool, now: Uptime) -> Option<Symptom> {
        match self.outages.as_slice() {
            [_, .., latest] if !are_outages_shared && now.saturating_sub(*latest) < FLAPPING_FOR => {
                Some(Symptom::Flapping { outages: self.outages.len() })
            }
            _ => self.is_slow().then(|| Symptom::Slow { late_percent: 100 * self.late() / WINDOW }),
        }
    }
}
