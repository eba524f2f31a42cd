//! Splits what happened to a conversation into its generations. An erasure ends one, and the next begins
//! empty, with versions above the old ones. So each is checked like a conversation of its own.
//!
//! Only what concerns several generations is checked here: that what was erased stays away, and that nothing
//! else is ever missing.

use super::{Final, Finding};
use crate::history::{Operation, Outcome, Request, Shown, Time};

pub(super) struct Generation {
    /// When the erasure of the generation before was acknowledged.
    since: Time,
    /// When its own erasure was acknowledged. `None`: it is the last generation.
    erased_at: Option<Time>,
    pub(super) end: Final,
}

/// The generations of a conversation in order, given all operations on it. `end` is that of the last
/// generation.
pub(super) fn of(operations: &[Operation], end: &Final) -> Vec<Generation> {
    let mut generations = Vec::new();
    let mut since = 0;
    let mut first_version = 0;
    for operation in operations {
        if let (Request::StartOver { if_version, log }, Outcome::StartedOver { erased_at }) =
            (&operation.request, &operation.outcome)
        {
            // Nothing has changed since the log was read, or the erasure would have been rejected.
            let end = Final::new(operation.called, *if_version, log.len() as u64, log.clone());
            generations.push(Generation {
                since,
                erased_at: Some(*erased_at),
                end: Final { first_version, ..end },
            });
            since = *erased_at;
            first_version = if_version + 1;
        }
    }
    generations.push(Generation { since, erased_at: None, end: Final { first_version, ..end.clone() } });
    generations
}

impl Generation {
    /// The operations that this generation has served, and those that may have changed it without a response.
    pub(super) fn operations(&self, operations: &[Operation]) -> Vec<Operation> {
        let mut own = Vec::new();
        for operation in operations {
            if self.has_served(operation) {
                own.push(operation.clone());
            } else if operation.attempts > 1 && matches!(operation.request, Request::Append { .. }) {
                // Another generation has served the last attempt, but an earlier one may have been applied
                // here.
                own.push(Operation { outcome: Outcome::Unknown, ..operation.clone() });
            }
        }
        own
    }

    /// Also true if there was no response.
    fn has_served(&self, operation: &Operation) -> bool {
        match &operation.outcome {
            Outcome::Missing | Outcome::StartedOver { .. } => false,
            // These responses have no version. One that came during an erasure may be of either generation.
            Outcome::SawTail(_) | Outcome::Forked(_) => {
                self.since <= operation.called && operation.returned <= self.end.read_at
            }
            outcome => outcome.version().is_none_or(|version| self.has(version)),
        }
    }

    fn has(&self, version: u64) -> bool {
        self.end.first_version <= version && (self.erased_at.is_none() || version <= self.end.version)
    }

    /// What streams have shown of this generation.
    pub(super) fn shown(&self, shown: &[Shown]) -> Vec<Shown> {
        shown.iter().filter(|shown| self.has(shown.version)).cloned().collect()
    }

    /// Once its erasure is acknowledged, no response comes from this generation. Only a node that is asked
    /// for what it has itself may be behind.
    pub(super) fn stays_erased(&self, operations: &[Operation]) -> Vec<Finding> {
        let is_late = |operation: &&Operation| {
            self.erased_at.is_some_and(|erased_at| erased_at < operation.called)
                && operation.outcome.version().is_some()
                && !matches!(operation.request, Request::ReadLocal { .. })
        };
        let late = operations.iter().filter(is_late);
        late.map(|operation| format!("{operation:?} shows what was erased before")).collect()
    }
}

/// A conversation is missing only while it is erased and created again.
pub(super) fn missing_only_while_erased(operations: &[Operation]) -> Vec<Finding> {
    let is_erasure = |operation: &&Operation| matches!(operation.outcome, Outcome::StartedOver { .. });
    let erasures: Vec<&Operation> = operations.iter().filter(is_erasure).collect();
    let is_explained = |missing: &Operation| {
        erasures.iter().any(|erasure| erasure.called < missing.returned && missing.called < erasure.returned)
    };
    let missing = operations.iter().filter(|operation| operation.outcome == Outcome::Missing);
    let unexplained = missing.filter(|missing| !is_explained(missing));
    unexplained.map(|missing| format!("{missing:?}, though it was not being erased")).collect()
}
