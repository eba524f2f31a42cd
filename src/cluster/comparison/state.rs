//! What a node knows of its comparisons: which are due, what they have found, and which have a gap. Pure.
//!
//! A known difference is cleared only by a comparison without a gap. A restart does not clear it. Nor does
//! the replacement of one of the two replicas, since the new replica may be a copy of the wrong one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::pair::{Difference, Extent, Findings};
use crate::cluster::own::file::Pair;
use crate::conversation::ConversationId;

/// Why a comparison says nothing about some conversations. The next round tries again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Gap {
    Failed(String),
    /// These conversations changed during every attempt.
    Changing(Vec<ConversationId>),
}

#[derive(Default)]
pub(super) struct State {
    due: BTreeMap<Pair, Extent>,
    /// Whether an operator waits for the pairs that are due.
    pub(super) is_asked_for: bool,
    pub(super) differing: BTreeMap<Pair, BTreeSet<Difference>>,
    pub(super) gaps: BTreeMap<Pair, Gap>,
    /// The pairs that existed when the round began.
    current: BTreeSet<Pair>,
}

impl State {
    /// The state after a restart, before which these pairs differed.
    pub(super) fn remembering(differing: &BTreeSet<Pair>) -> State {
        let differing = differing.iter().map(|pair| (*pair, [Difference::BeforeRestart].into()));
        State { differing: differing.collect(), ..State::default() }
    }

    pub(super) fn make_due(&mut self, pairs: impl IntoIterator<Item = Pair>) {
        self.due.extend(pairs.into_iter().map(|pair| (pair, Extent::All)));
    }

    /// Forgets the work on pairs that no longer exist, and makes due what earlier rounds have left open.
    pub(super) fn begin_round(&mut self, current: BTreeSet<Pair>) {
        self.due.retain(|pair, _| current.contains(pair));
        self.gaps.retain(|pair, _| current.contains(pair));
        for (pair, gap) in &self.gaps {
            let extent = match gap {
                Gap::Failed(_) => Extent::All,
                Gap::Changing(ids) => Extent::Only(ids.clone()),
            };
            self.due.entry(*pair).or_insert(extent);
        }
        let replaced = self.differing.keys().filter(|pair| !current.contains(pair));
        let groups: BTreeSet<u16> = replaced.map(|pair| pair.group).collect();
        self.make_due(current.iter().copied().filter(|pair| groups.contains(&pair.group)));
        self.current = current;
    }

    /// Takes the next pair to compare. Returns `None`, and ends the round, if no pair is due.
    pub(super) fn next_pair(&mut self) -> Option<(Pair, Extent)> {
        let next = self.due.pop_first();
        if next.is_none() {
            self.is_asked_for = false;
            // Drop the findings of a replaced pair once its group's new pairs have been compared without a
            // gap.
            let has_gap = |group| self.gaps.keys().any(|pair| pair.group == group);
            self.differing.retain(|pair, _| self.current.contains(pair) || has_gap(pair.group));
        }
        next
    }

    pub(super) fn note(
        &mut self,
        pair: Pair,
        extent: &Extent,
        Findings { mut differing, changing }: Findings,
        compared: Result<(), String>,
    ) {
        let known = self.differing.remove(&pair).into_iter().flatten();
        differing.extend(known.filter(|difference| match (difference, extent) {
            _ if compared.is_err() => true,
            (Difference::BeforeRestart, _) => !changing.is_empty(),
            (Difference::Conversation(id), _) if changing.contains(id) => true,
            (Difference::Conversation(id), Extent::Only(ids)) => !ids.contains(id),
            (Difference::Erasures, Extent::Only(_)) => true,
            (_, Extent::All) => false,
        }));
        if !differing.is_empty() {
            self.differing.insert(pair, differing);
        }
        // The pair may have been created during the round.
        self.current.insert(pair);
        match compared {
            Err(why) => self.gaps.insert(pair, Gap::Failed(why)),
            Ok(()) if changing.is_empty() => self.gaps.remove(&pair),
            Ok(()) => self.gaps.insert(pair, Gap::Changing(changing)),
        };
    }

    /// The groups that a restart must compare.
    pub(super) fn open_groups(&self) -> BTreeSet<u16> {
        let pairs = self.due.keys().chain(self.differing.keys()).chain(self.gaps.keys());
        pairs.map(|pair| pair.group).collect()
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Gap::Failed(why) => f.write_str(why),
            Gap::Changing(ids) => write!(f, "{} conversations changed during every attempt", ids.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::state::NodeId;

    const PAIR: Pair = Pair { group: 7, other: NodeId(2), replicas: (1, 2) };
    const REPLACEMENT: Pair = Pair { group: 7, other: NodeId(4), replicas: (1, 4) };

    fn id(name: &str) -> ConversationId {
        ConversationId::parse(name).unwrap()
    }

    /// Runs a round in which `pair` is the only one. Returns what was compared.
    fn round(state: &mut State, pair: Pair, findings: Findings, compared: Result<(), String>) -> Extent {
        state.begin_round([pair].into());
        let (next, extent) = state.next_pair().expect("it is due");
        state.note(next, &extent, findings, compared);
        assert_eq!((next, state.next_pair()), (pair, None));
        extent
    }

    #[test]
    fn neither_a_restart_nor_a_replacement_ends_a_difference() {
        for pair in [PAIR, REPLACEMENT] {
            let state = &mut State::remembering(&[PAIR].into());
            state.make_due([PAIR]);
            round(state, pair, Findings::default(), Err("out of reach".into()));
            assert_eq!(state.differing[&PAIR], [Difference::BeforeRestart].into());
            round(state, pair, Findings::default(), Ok(()));
            assert!(state.differing.is_empty() && state.open_groups().is_empty());
        }
    }

    #[test]
    fn the_next_round_compares_only_the_busy_conversations() {
        let state = &mut State::default();
        state.make_due([PAIR]);
        let differing = BTreeSet::from([Difference::Conversation(id("odd")), Difference::Erasures]);
        round(state, PAIR, Findings { differing: differing.clone(), changing: vec![id("busy")] }, Ok(()));
        assert_eq!(round(state, PAIR, Findings::default(), Ok(())), Extent::Only(vec![id("busy")]));
        assert!(state.gaps.is_empty());
        assert_eq!(state.differing[&PAIR], differing);
    }
}
