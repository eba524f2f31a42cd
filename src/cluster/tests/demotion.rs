//! Which node is demoted, when, and for how long. The nodes' detectors exchange opinions round by round.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::change::{Rejection, StateChange};
use super::super::demotion::detector::Sample::{Late, OnTime, Silent};
use super::super::demotion::detector::{Detector, Opinion, Phase, ROUND, Sample, Verdict};
use super::super::demotion::{Evidence, Symptom, WAIT_MAX};
use super::super::known_state::hosts_in_order;
use super::super::plan::Observed;
use super::super::state::{ClusterState, META_GROUP, NodeId};
use super::initial_state;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);
const D: NodeId = NodeId(4);

/// One probe: its sender, its receiver, and the time since the fault began.
#[derive(Clone, Copy)]
struct Probe {
    from: NodeId,
    to: NodeId,
    ms: u64,
}

impl Probe {
    /// `sample` if the probe involves one of these nodes, as for a bad link.
    fn at(self, nodes: &[NodeId], sample: Sample) -> Sample {
        if nodes.contains(&self.from) || nodes.contains(&self.to) { sample } else { OnTime }
    }

    /// Late with this probability, and otherwise on time.
    fn late_by_chance(self, percent: u64) -> Sample {
        let seed = u128::from(self.ms) << 16 | self.from.0 << 8 | self.to.0;
        if xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()) % 100 < percent { Late } else { OnTime }
    }
}

struct Sim {
    state: ClusterState,
    detectors: BTreeMap<NodeId, Detector>,
    /// The nodes that are starting or stopping.
    unsteady: BTreeMap<NodeId, Phase>,
    /// The leader of the meta group, whose verdicts count.
    judge: NodeId,
    now: Duration,
}

impl Sim {
    /// A cluster that has been healthy for a while.
    fn of(nodes: u128) -> Sim {
        let state = initial_state(nodes);
        let detectors = state.active().map(|node| (node, Detector::new(node, true))).collect();
        let mut sim = Sim { state, detectors, unsteady: BTreeMap::new(), judge: A, now: Duration::ZERO };
        sim.stays(10, |_| OnTime);
        sim
    }

    /// Runs until the state changes, and returns after how many seconds it did. `None` if it did not.
    fn changes_within(&mut self, seconds: u64, link: impl Fn(Probe) -> Sample) -> Option<u64> {
        let began = self.now;
        while self.now - began < Duration::from_secs(seconds) {
            self.now += ROUND;
            self.round((self.now - began).as_millis() as u64, &link);
            if self.judge() {
                return Some((self.now - began).as_secs());
            }
        }
        None
    }

    #[track_caller]
    fn stays(&mut self, seconds: u64, link: impl Fn(Probe) -> Sample) {
        assert_eq!(self.changes_within(seconds, link), None, "{:?}", self.state.demotions);
    }

    fn round(&mut self, ms: u64, link: &impl Fn(Probe) -> Sample) {
        let Sim { state, detectors, unsteady, now, .. } = self;
        for from in state.active() {
            let phase = unsteady.get(&from).copied().unwrap_or(Phase::Steady);
            let opinion = detectors.get_mut(&from).unwrap().opine(state, phase, *now);
            let others = state.active().filter(|to| *to != from);
            let samples: BTreeMap<_, _> = others.map(|to| (to, link(Probe { from, to, ms }))).collect();
            for (to, _) in samples.iter().filter(|(_, sample)| **sample != Silent) {
                detectors.get_mut(to).unwrap().heard(from, opinion, *now);
            }
            detectors.get_mut(&from).unwrap().record(&samples, *now);
        }
    }

    fn judge(&mut self) -> bool {
        let now_ms = self.now.as_millis() as u64;
        let name = |node| self.state.nodes[&node].name.clone();
        let change = match self.detectors[&self.judge].verdict(&self.state, self.now) {
            None => return false,
            Some(Verdict::Reinstate(node)) => StateChange::Reinstate { name: name(node), at_ms: now_ms },
            Some(Verdict::Release(node)) => StateChange::Undemote { name: name(node) },
            Some(Verdict::Demote(node, evidence)) => {
                StateChange::Demote { name: name(node), evidence: Some(evidence), at_ms: now_ms }
            }
        };
        self.state.apply(&change, &Observed::default()).unwrap()
    }

    /// The node is silent for 5 s. Returns whether the state changed.
    fn outage(&mut self, node: NodeId) -> bool {
        self.changes_within(5, |probe| probe.at(&[node], Silent)).is_some()
    }

    fn demoted(&self) -> Vec<(NodeId, &'static str)> {
        self.state.demotions.nodes.iter().map(|(node, demotion)| (*node, demotion.reason())).collect()
    }
}

#[test]
fn a_healthy_cluster_demotes_no_node() {
    let mut sim = Sim::of(3);
    sim.stays(600, |probe| probe.late_by_chance(3));
    // One stall of nearly three seconds in each quarter of a minute.
    sim.stays(600, |probe| probe.at(&[C], if probe.ms % 15_000 < 2_900 { Late } else { OnTime }));
}

#[test]
fn nodes_that_are_overloaded_alike_are_not_demoted() {
    for nodes in [3, 4, 6] {
        for percent in [10, 20, 30, 50, 100] {
            Sim::of(nodes).stays(300, |probe| probe.late_by_chance(percent));
            // All peers of a node see the same stalls of it.
            Sim::of(nodes).stays(300, |probe| Probe { from: probe.to, ..probe }.late_by_chance(percent));
        }
    }
}

#[test]
fn one_slow_node_is_demoted_within_ten_seconds() {
    let slow_link = |probe: Probe| probe.at(&[C], Late);
    // It runs for 50 ms in each half second.
    let starved = |probe: Probe| if probe.to == C && probe.ms % 500 < 350 { Late } else { OnTime };
    for nodes in [3, 4, 6] {
        for fault in [slow_link as fn(Probe) -> Sample, starved] {
            let mut sim = Sim::of(nodes);
            let took = sim.changes_within(10, fault);
            assert!(took >= Some(6), "{took:?}");
            assert_eq!(sim.demoted(), [(C, "slow")]);
            sim.stays(120, fault);
        }
    }
}

#[test]
fn a_slow_leader_of_the_meta_group_comes_to_the_same_verdict() {
    let mut sim = Sim { judge: C, ..Sim::of(3) };
    assert!(sim.changes_within(10, |probe| probe.at(&[C], Late)).is_some());
    assert_eq!(
        sim.state.demotions.nodes[&C].detail(),
        "85% of its responses took over 100 ms (seen by a, b). It leads again once it has been healthy for 1 min."
    );
}

#[test]
fn nothing_is_demoted_unless_one_node_is_to_blame() {
    Sim::of(2).stays(60, |probe| probe.at(&[B], Late));
    Sim::of(3).stays(60, |probe| if probe.from != A && probe.to != A { Late } else { OnTime });
    Sim::of(6).stays(60, |probe| probe.at(&[C, D], Late));
    Sim::of(6).stays(60, |probe| if probe.from <= B && probe.to == C { Late } else { OnTime });
}

#[test]
fn nothing_is_demoted_while_a_node_is_down_starting_or_demoted() {
    let slow = |probe: Probe| probe.at(&[C], Late);
    Sim::of(4).stays(60, |probe| if probe.at(&[D], Silent) == Silent { Silent } else { slow(probe) });
    for starting in [C, D] {
        let mut sim = Sim { unsteady: [(starting, Phase::Starting)].into(), ..Sim::of(4) };
        sim.stays(60, slow);
        sim.unsteady.clear();
        assert!(sim.changes_within(10, slow) >= Some(7), "what was measured before does not count");
    }
    let mut sim = Sim::of(4);
    sim.state.demote("d", None, 0).unwrap();
    sim.stays(60, slow);
    sim.stays(120, |_| OnTime);
}

#[test]
fn a_flapping_node_is_demoted_at_its_second_outage_until_it_is_steady() {
    let mut sim = Sim::of(3);
    assert!(!sim.outage(C));
    sim.stays(15, |_| OnTime);
    assert!(sim.outage(C));
    assert_eq!(sim.demoted(), [(C, "flapping")]);
    for _ in 0..10 {
        assert!(!sim.outage(C));
        sim.stays(15, |_| OnTime);
    }
    assert_eq!(sim.changes_within(60, |_| OnTime), Some(45));
    assert_eq!(sim.demoted(), []);
    sim.stays(30, |_| OnTime);
    assert!(sim.outage(C), "its earlier outages are remembered");
}

#[test]
fn an_outage_counts_right_after_a_start_and_after_late_responses_of_others() {
    let mut sim = Sim { unsteady: [(C, Phase::Starting)].into(), ..Sim::of(3) };
    sim.stays(1, |probe| probe.at(&[B], Late));
    assert!(!sim.outage(C));
    sim.unsteady.clear();
    sim.stays(15, |_| OnTime);
    assert!(sim.outage(C));
    assert_eq!(sim.demoted(), [(C, "flapping")]);
}

#[test]
fn outages_that_are_rare_shared_or_intended_do_not_count() {
    let mut sim = Sim::of(3);
    for _ in 0..3 {
        // Each node sees both others fail when it is cut off itself.
        for node in [A, B, C] {
            assert!(!sim.outage(node));
            sim.stays(15, |_| OnTime);
        }
        sim.stays(300, |_| OnTime);
    }
    for _ in 0..3 {
        sim.stays(5, |_| Silent);
        sim.stays(15, |_| OnTime);
        sim.unsteady.insert(C, Phase::Stopping);
        sim.stays(1, |_| OnTime);
        assert!(!sim.outage(C), "it has said that it stops");
        sim.unsteady.clear();
        sim.stays(15, |_| OnTime);
    }
}

#[test]
fn the_last_node_to_recover_from_shared_outages_is_not_blamed() {
    let mut sim = Sim::of(3);
    for node in [A, B, C, A, B, C] {
        assert!(!sim.outage(node));
        sim.stays(1, |_| OnTime);
    }
    sim.stays(90, |_| OnTime);
    assert!(sim.outage(C), "it is now the only one");
}

#[test]
fn a_node_that_stood_still_counts_no_outage_of_a_peer() {
    let state = initial_state(3);
    let suspects_after = |pause: Duration| {
        let mut detector = Detector::new(A, true);
        let mut now = Duration::ZERO;
        for round in 1..=60 {
            let (passed, sample) = if round % 30 == 0 { (pause, Silent) } else { (ROUND, OnTime) };
            now += passed;
            for peer in [B, C] {
                detector.heard(peer, Opinion { phase: Phase::Steady, ..Opinion::default() }, now);
            }
            detector.record(&[(B, OnTime), (C, sample)].into(), now);
        }
        detector.opine(&state, Phase::Steady, now).suspect.is_some()
    };
    assert!(suspects_after(ROUND) && !suspects_after(Duration::from_secs(5)));
}

#[test]
fn each_relapse_doubles_the_wait_up_to_an_hour() {
    let mut sim = Sim::of(3);
    let minutes_demoted = |sim: &mut Sim| {
        sim.changes_within(10, |probe| probe.at(&[C], Late)).expect("it is demoted");
        sim.changes_within(4_000, |_| OnTime).expect("it returns") / 60
    };
    assert_eq!([(); 8].map(|()| minutes_demoted(&mut sim)), [1, 2, 4, 8, 16, 32, 60, 60]);
    sim.stays(WAIT_MAX.as_secs(), |_| OnTime);
    assert_eq!(minutes_demoted(&mut sim), 1);
}

#[test]
fn the_setting_prevents_and_ends_automatic_demotions() {
    let slow = |probe: Probe| probe.at(&[C], Late);
    let mut sim = Sim::of(3);
    sim.changes_within(10, slow).unwrap();
    sim.detectors = sim.state.active().map(|node| (node, Detector::new(node, false))).collect();
    assert_eq!(sim.changes_within(1, slow), Some(0));
    sim.stays(60, slow);
    assert_eq!(sim.demoted(), []);
}

fn evidence() -> Option<Evidence> {
    Some(Evidence { symptom: Symptom::Flapping { outages: 2 }, witnesses: vec!["a".into(), "b".into()] })
}

#[test]
fn an_operator_has_the_last_word() {
    let mut state = initial_state(3);
    assert_eq!(state.demote("c", evidence(), 1), Ok(true));
    assert_eq!(state.demote("b", evidence(), 2), Ok(false), "only one is demoted automatically");
    assert_eq!([3, 4].map(|ms| state.demote("c", None, ms)), [Ok(true), Ok(false)]);
    assert_eq!(state.reinstate("c", 5), Ok(false));
    assert_eq!(state.demote("b", None, 6), Ok(true));
    assert_eq!(state.demote("a", None, 7), Err(Rejection::LastLeader("a".into())));
    assert_eq!(state.demote("z", None, 8), Err(Rejection::Unknown("z".into())));
    assert_eq!(["b", "c", "c"].map(|name| state.undemote(name)), [Ok(true), Ok(true), Ok(false)]);
    assert_eq!(state, initial_state(3));
}

#[test]
fn a_demotion_ends_once_its_node_is_drained() {
    for evidence in [evidence(), None] {
        let mut state = initial_state(4);
        state.demote("c", evidence, 0).unwrap();
        state.drain("c").unwrap();
        let verdict = |state: &ClusterState| Detector::new(A, true).verdict(state, Duration::ZERO);
        assert_eq!(verdict(&state), None, "it must not lead the groups that it still hosts");
        state.groups.iter_mut().for_each(|group| group.replicas.retain(|replica| replica.node != C));
        assert_eq!(verdict(&state), Some(Verdict::Release(C)));
    }
}

#[test]
fn a_demotion_survives_a_restart() {
    let mut state = initial_state(3);
    state.demote("c", None, 0).unwrap();
    let record = state.nodes[&C].clone();
    state.apply(&StateChange::Admit { node: C, record, replace: false }, &Observed::default()).unwrap();
    assert!(state.is_demoted(C));
}

#[test]
fn the_others_share_the_groups_of_a_demoted_node_and_are_asked_first() {
    for nodes in [3, 4, 6] {
        let healthy = initial_state(nodes);
        let mut state = healthy.clone();
        state.demote("c", None, 0).unwrap();
        let mut taken: BTreeMap<NodeId, usize> = BTreeMap::new();
        for group in 0..META_GROUP {
            let [before, leader] = [&healthy, &state].map(|state| state.leader_for(group).unwrap().node);
            assert!(leader != C && (leader == before || before == C), "group {group}");
            *taken.entry(leader).or_default() += usize::from(before == C);
            let hosts = hosts_in_order(&state, group);
            assert!(hosts[0] == leader.0 && !hosts[..2].contains(&C.0), "group {group}: {hosts:?}");
        }
        let all: usize = taken.values().sum();
        assert!(taken.values().all(|groups| 3 * groups <= 2 * all), "{taken:?}");
    }
}

/// The format stays, so that the release before demotions still reads the state.
#[test]
fn golden_bytes() {
    let mut state = initial_state(3);
    let before = state.encode();
    state.demote("c", evidence(), 1).unwrap();
    state.reinstate("c", 2).unwrap();
    state.demote("c", evidence(), 3).unwrap();
    state.demote("b", None, 4).unwrap();
    let demotions = concat!(
        r#","demotions":{"nodes":{"00000000000000000000000000000002":{"since_ms":4,"relapses":0},"#,
        r#""00000000000000000000000000000003":{"since_ms":3,"#,
        r#""evidence":{"symptom":{"kind":"flapping","outages":2},"witnesses":["a","b"]},"relapses":1}},"#,
        r#""last_return":{"node":"00000000000000000000000000000003","at_ms":2,"relapses":0}}}"#,
    );
    let text = format!("{}{demotions}", before.strip_suffix('}').unwrap());
    assert_eq!(state.encode(), text);
    assert_eq!(ClusterState::decode(&text).unwrap(), state);

    let opinion = Opinion {
        phase: Phase::Steady,
        suspect: Some((C, Symptom::Slow { late_percent: 70 })),
        recovered: None,
    };
    let text = concat!(
        r#"{"phase":"steady","suspect":["00000000000000000000000000000003","#,
        r#"{"kind":"slow","late_percent":70}],"recovered":null}"#,
    );
    assert_eq!(serde_json::to_string(&opinion).unwrap(), text);
    assert_eq!(serde_json::from_str::<Opinion>(text).unwrap(), opinion);
}
