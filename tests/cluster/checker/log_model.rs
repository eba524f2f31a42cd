//! A conversation as clients see it, as a sequential object: an append-only log, whose appends return their
//! position, a window and a version.

use super::linear::{Interval, Model, Stuck, check};
use super::{Final, Finding};
use crate::history::{Operation, Outcome, Request};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) version: u64,
    pub(crate) last_seq: u64,
    /// The seqs of the events in the window, without summaries.
    pub(crate) window: Vec<u64>,
}

/// An operation with what is known about its outcome.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Append {
        count: u64,
        first_seq: Option<u64>,
        version: Option<u64>,
    },
    /// A compaction or a rewind. The events after `to_seq` leave the window: all of them if it is 0.
    /// `version` is the new version if this was acknowledged. If it is `None`, the state decides whether it
    /// was applied.
    Cut {
        if_version: u64,
        to_seq: u64,
        version: Option<u64>,
    },
    /// A rewind and an append of one event, which make two versions.
    Regenerate {
        if_version: u64,
        to_seq: u64,
        version: Option<u64>,
    },
    Conflict {
        if_version: u64,
        version: u64,
    },
    Read {
        version: u64,
        last_seq: u64,
    },
    ReadTail {
        last_seq: u64,
    },
    ReadWindow {
        version: u64,
        seqs: Vec<u64>,
    },
}

/// The model of a conversation that begins empty, at this version.
pub(crate) struct Log {
    pub(crate) first_version: u64,
}

impl Model for Log {
    type State = State;
    type Operation = Step;

    fn initial(&self) -> State {
        State { version: self.first_version, ..State::default() }
    }

    fn step(&self, state: &State, step: &Step) -> Option<State> {
        let is = |known: Option<u64>, actual: u64| known.is_none_or(|known| known == actual);
        let unchanged = |fits: bool| fits.then(|| state.clone());
        match *step {
            Step::Append { count, first_seq, version } => {
                let mut after = state.clone();
                after.version += count;
                after.last_seq += count;
                after.window.extend(state.last_seq + 1..=after.last_seq);
                (is(first_seq, state.last_seq + 1) && is(version, after.version)).then_some(after)
            }
            Step::Cut { if_version, version, .. } | Step::Regenerate { if_version, version, .. }
                if state.version != if_version =>
            {
                unchanged(version.is_none())
            }
            Step::Cut { to_seq, version, .. } => {
                let mut after = state.clone();
                after.version += 1;
                after.window.retain(|seq| *seq <= to_seq);
                is(version, after.version).then_some(after)
            }
            Step::Regenerate { if_version, to_seq, version } => {
                let rewound = self.step(state, &Step::Cut { if_version, to_seq, version: None })?;
                self.step(&rewound, &Step::Append { count: 1, first_seq: None, version })
            }
            Step::Conflict { if_version, version } => {
                unchanged(state.version == version && version != if_version)
            }
            Step::Read { version, last_seq } => {
                unchanged((version, last_seq) == (state.version, state.last_seq))
            }
            Step::ReadTail { last_seq } => unchanged(last_seq == state.last_seq),
            Step::ReadWindow { version, ref seqs } => {
                unchanged(version == state.version && *seqs == state.window)
            }
        }
    }
}

/// Checks that all operations on a conversation, including the final read, are linearizable.
///
/// The final log tells what happened to appends without a response: those in the log took effect after their
/// call, the others never did. The search would find the same, but this makes it faster.
pub(crate) fn linearizable(conversation: usize, operations: &[Operation], end: &Final) -> Option<Finding> {
    let (sources, mut intervals): (Vec<&Operation>, Vec<_>) =
        operations.iter().filter_map(|operation| Some((operation, interval(operation, end)?))).unzip();
    intervals.push(Interval {
        called: end.read_at,
        returned: Some(end.read_at + 1),
        operation: Step::Read { version: end.version, last_seq: end.last_seq },
    });
    let log = Log { first_version: end.first_version };
    let Err(Stuck { linearized, candidates }) = check(&log, &intervals) else { return None };
    let described = candidates.iter().map(|&index| match sources.get(index) {
        Some(operation) => format!("  {operation:?}"),
        None => format!("  the end: version {} with {} events", end.version, end.last_seq),
    });
    let described: Vec<String> = described.collect();
    Some(format!(
        "conversation {conversation} is not linearizable: after {linearized} of {} operations none of these can be next:\n{}",
        intervals.len(),
        described.join("\n")
    ))
}

/// Returns `None` for operations that say nothing about the order.
fn interval(operation: &Operation, end: &Final) -> Option<Interval<Step>> {
    let returned = (operation.outcome != Outcome::Unknown).then_some(operation.returned);
    let step = match (&operation.request, &operation.outcome) {
        (Request::Append { texts, .. }, Outcome::Appended { first_seq, version }) => {
            Step::Append { count: texts.len() as u64, first_seq: Some(*first_seq), version: *version }
        }
        (Request::Append { texts, .. }, Outcome::Unknown) => Step::Append {
            count: texts.len() as u64,
            first_seq: Some(end.position_of(&texts[0])?),
            version: None,
        },
        (Request::Compact { if_version }, Outcome::Changed { .. } | Outcome::Unknown) => {
            Step::Cut { if_version: *if_version, to_seq: 0, version: operation.outcome.version() }
        }
        (Request::Overflow { if_version }, Outcome::Changed { .. } | Outcome::Unknown) => {
            Step::Cut { if_version: *if_version, to_seq: u64::MAX, version: operation.outcome.version() }
        }
        (Request::Rewind { if_version, to_seq }, Outcome::Changed { .. } | Outcome::Unknown) => {
            Step::Cut { if_version: *if_version, to_seq: *to_seq, version: operation.outcome.version() }
        }
        (Request::Regenerate { if_version, to_seq, .. }, Outcome::Changed { .. } | Outcome::Unknown) => {
            Step::Regenerate {
                if_version: *if_version,
                to_seq: *to_seq,
                version: operation.outcome.version(),
            }
        }
        (
            Request::Compact { if_version }
            | Request::Overflow { if_version }
            | Request::Regenerate { if_version, .. }
            | Request::Rewind { if_version, .. }
            | Request::StartOver { if_version, .. },
            Outcome::Conflict { version },
        ) => Step::Conflict { if_version: *if_version, version: *version },
        (Request::Read, Outcome::Saw { version, last_seq }) => {
            Step::Read { version: *version, last_seq: *last_seq }
        }
        (Request::ReadTail { .. }, Outcome::SawTail(events)) => {
            Step::ReadTail { last_seq: events.last().map_or(0, |(seq, _)| *seq) }
        }
        (Request::ReadWindow, Outcome::SawWindow { version, seqs }) => {
            Step::ReadWindow { version: *version, seqs: seqs.clone() }
        }
        _ => return None,
    };
    Some(Interval { called: operation.called, returned, operation: step })
}
