//! Checks a history against the guarantees of the API. It uses no server, only a history.

mod generations;
mod invariants;
pub(crate) mod linear;
pub(crate) mod log_model;
#[cfg(test)]
mod tests;

use crate::history::{Operation, Shown, Time};
use std::collections::HashMap;

/// Describes a broken guarantee.
pub(crate) type Finding = String;

/// The final state of a conversation, or of a generation that was erased, from a linearizable read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Final {
    pub(crate) read_at: Time,
    /// The version with which it began. It is 0 unless an earlier generation was erased.
    first_version: u64,
    pub(crate) version: u64,
    pub(crate) last_seq: u64,
    /// The seq and the text of every event.
    pub(crate) events: Vec<(u64, String)>,
    positions: HashMap<String, u64>,
}

impl Final {
    pub(crate) fn new(read_at: Time, version: u64, last_seq: u64, events: Vec<(u64, String)>) -> Final {
        let positions = events.iter().map(|(seq, text)| (text.clone(), *seq)).collect();
        Final { read_at, first_version: 0, version, last_seq, events, positions }
    }

    pub(crate) fn position_of(&self, text: &str) -> Option<u64> {
        self.positions.get(text).copied()
    }
}

/// Returns everything that is wrong with a history, including what streams showed, given the final
/// conversations.
pub(crate) fn check(operations: &[Operation], shown: &[Shown], ends: &[Final]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (conversation, end) in ends.iter().enumerate() {
        let of_it = operations.iter().filter(|operation| operation.conversation == conversation);
        let mut operations: Vec<Operation> = of_it.cloned().collect();
        operations.sort_by_key(|operation| (operation.called, operation.client));
        let of_it = shown.iter().filter(|shown| shown.conversation == conversation);
        let shown: Vec<Shown> = of_it.cloned().collect();
        findings.extend(generations::missing_only_while_erased(&operations));
        for generation in generations::of(&operations, end) {
            let operations = &generation.operations(&operations);
            let shown = &generation.shown(&shown);
            let end = &generation.end;
            findings.extend(generation.stays_erased(operations));
            findings.extend(invariants::log_is_whole(conversation, operations, end));
            findings.extend(invariants::appends_match_their_responses(operations, end));
            findings.extend(invariants::versions_rise(operations, end));
            findings.extend(invariants::versions_agree(operations, end));
            findings.extend(invariants::pages_agree(operations, end));
            findings.extend(invariants::forks_are_whole(operations, end));
            findings.extend(invariants::reads_never_go_back(operations, shown));
            findings.extend(log_model::linearizable(conversation, operations, end));
        }
    }
    findings
}
