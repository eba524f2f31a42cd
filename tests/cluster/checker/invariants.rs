//! Conditions that the history of a conversation must fulfil in addition to being linearizable. Each check
//! takes time linear in the length of the history.

use super::{Final, Finding};
use crate::history::{Operation, Outcome, Request, Shown, Time};
use std::collections::{HashMap, HashSet};

/// The log has no gap, no text twice, and no text that was not sent.
pub(super) fn log_is_whole(conversation: usize, operations: &[Operation], end: &Final) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut texts = HashSet::new();
    let sent: HashSet<&str> = operations.iter().flat_map(texts_of).map(String::as_str).collect();
    for (index, (seq, text)) in end.events.iter().enumerate() {
        if *seq != index as u64 + 1 {
            findings.push(format!("conversation {conversation} has {seq} where {} belongs", index + 1));
        }
        if !texts.insert(text) {
            findings.push(format!("conversation {conversation} has {text:?} twice"));
        }
        if !sent.contains(text.as_str()) {
            findings.push(format!("conversation {conversation} holds {text:?}, which nobody sent"));
        }
    }
    if end.last_seq != end.events.len() as u64 {
        findings.push(format!(
            "conversation {conversation} says that it ends with {}, and its log has {} events",
            end.last_seq,
            end.events.len()
        ));
    }
    findings
}

/// Acknowledged events are at the position in their response, rejected ones are absent, and unknown ones are
/// complete or absent.
pub(super) fn appends_match_their_responses(operations: &[Operation], end: &Final) -> Vec<Finding> {
    let mut findings = Vec::new();
    for operation in operations {
        let positions: Vec<Option<u64>> = texts_of(operation).map(|text| end.position_of(text)).collect();
        let Some(first) = positions.first() else { continue };
        let from = |seq: u64| positions.iter().copied().eq((seq..).take(positions.len()).map(Some));
        let absent = positions.iter().all(Option::is_none);
        let kept = match operation.outcome {
            Outcome::Appended { first_seq, .. } => from(first_seq),
            Outcome::Changed { .. } => first.is_some_and(from),
            Outcome::NotApplied | Outcome::Conflict { .. } => absent,
            _ => absent || first.is_some_and(from),
        };
        if !kept {
            findings.push(format!("{operation:?} is at {positions:?}"));
        }
    }
    findings
}

/// No client sees a version that is older than one it saw before, older than `min_version`, or newer than the
/// last one.
pub(super) fn versions_rise(operations: &[Operation], end: &Final) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut newest: HashMap<usize, u64> = HashMap::new();
    for operation in operations {
        let Some(version) = version_of(operation) else { continue };
        let newest = newest.entry(operation.client).or_default();
        let floor = match operation.request {
            Request::ReadLocal { min_version } => min_version.unwrap_or(0),
            _ => *newest,
        };
        if version < floor || version > end.version {
            findings.push(format!("{operation:?} is not between {floor} and {}", end.version));
        }
        *newest = version.max(*newest);
    }
    findings
}

/// Everybody who sees a version sees the same number of events.
pub(super) fn versions_agree(operations: &[Operation], end: &Final) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut known = HashMap::from([(end.version, end.last_seq)]);
    for operation in operations {
        let Outcome::Saw { version, last_seq } = operation.outcome else { continue };
        let first = *known.entry(version).or_insert(last_seq);
        if first != last_seq {
            findings.push(format!("{operation:?} saw {last_seq} events where others saw {first}"));
        }
    }
    findings
}

/// Every event that was read is at the same position in the final log.
pub(super) fn pages_agree(operations: &[Operation], end: &Final) -> Vec<Finding> {
    let mut findings = Vec::new();
    for operation in operations {
        let (Request::ReadTail { limit }, Outcome::SawTail(events)) =
            (&operation.request, &operation.outcome)
        else {
            continue;
        };
        if let Some((seq, text)) = events.iter().find(|(seq, text)| end.position_of(text) != Some(*seq)) {
            findings.push(format!("client {} read {text:?} at {seq}, where it is not", operation.client));
        }
        if events.len() != events.last().map_or(0, |(seq, _)| (*limit).min(*seq as usize)) {
            findings.push(format!("{operation:?} read a tail of another length"));
        }
        if events.windows(2).any(|pair| pair[1].0 != pair[0].0 + 1) {
            findings.push(format!("{operation:?} read a page with a hole"));
        }
    }
    findings
}

/// Every fork has exactly the events that it was to have of this log.
pub(super) fn forks_are_whole(operations: &[Operation], end: &Final) -> Vec<Finding> {
    let mut findings = Vec::new();
    for operation in operations {
        let (Request::Fork { at_seq, .. }, Outcome::Forked(events)) =
            (&operation.request, &operation.outcome)
        else {
            continue;
        };
        if end.events.get(..*at_seq as usize) != Some(events.as_slice()) {
            findings.push(format!("{operation:?} is another beginning than that of the source"));
        }
    }
    findings
}

/// A linearizable read is at least as new as everything that any client had seen before it began: in a read,
/// also a local one, in a stream, or in the response to a write, from any node.
pub(super) fn reads_never_go_back(operations: &[Operation], shown: &[Shown]) -> Vec<Finding> {
    let streamed = shown.iter().map(|shown| (shown.at, Some(shown.version), Some(shown.last_seq)));
    let responded = operations.iter().map(|operation| {
        let (version, last_seq) = seen_by(operation);
        (operation.returned, version, last_seq)
    });
    let mut before: Vec<(Time, Option<u64>, Option<u64>)> = streamed.chain(responded).collect();
    before.sort_unstable();
    let mut before = before.into_iter().peekable();
    let mut newest = None;
    let mut longest = None;
    let mut findings = Vec::new();
    let is_linearizable = |read: &&Operation| {
        matches!(read.request, Request::Read | Request::ReadTail { .. } | Request::ReadWindow)
    };
    // The operations are in the order of their calls.
    for read in operations.iter().filter(is_linearizable) {
        while let Some((_, version, last_seq)) = before.next_if(|(at, ..)| *at < read.called) {
            newest = newest.max(version);
            longest = longest.max(last_seq);
        }
        let (version, last_seq) = seen_by(read);
        if version.is_some_and(|_| version < newest) || last_seq.is_some_and(|_| last_seq < longest) {
            findings.push(format!("{read:?} came after version {newest:?} with {longest:?} events was seen"));
        }
    }
    findings
}

/// The version and the number of events that a response shows, if it shows them.
fn seen_by(operation: &Operation) -> (Option<u64>, Option<u64>) {
    match &operation.outcome {
        Outcome::Saw { version, last_seq } => (Some(*version), Some(*last_seq)),
        Outcome::SawTail(events) => (None, Some(events.last().map_or(0, |(seq, _)| *seq))),
        _ => (version_of(operation), None),
    }
}

fn texts_of(operation: &Operation) -> impl Iterator<Item = &String> {
    match &operation.request {
        Request::Append { texts, .. } | Request::Regenerate { texts, .. } => texts.iter(),
        _ => [].iter(),
    }
}

/// The version in a response. An append that was repeated may get the version of its first attempt, which can
/// be old, so it does not count.
fn version_of(operation: &Operation) -> Option<u64> {
    match operation.outcome {
        Outcome::Appended { .. } if operation.attempts > 1 => None,
        _ => operation.outcome.version(),
    }
}
