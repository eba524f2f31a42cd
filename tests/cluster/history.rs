//! The requests of clients with their responses, and the times of both.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// Nanoseconds since the beginning of the history.
pub(crate) type Time = u64;

/// An operation of a client, including all its retries.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) client: usize,
    pub(crate) conversation: usize,
    /// The node that responded, or the last one that was asked.
    pub(crate) node: usize,
    pub(crate) called: Time,
    pub(crate) returned: Time,
    pub(crate) request: Request,
    pub(crate) outcome: Outcome,
    /// Number of attempts.
    pub(crate) attempts: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Request {
    Append {
        key: String,
        texts: Vec<String>,
    },
    Compact {
        if_version: u64,
    },
    /// Reports an overflow whose limit leaves the window as it is.
    Overflow {
        if_version: u64,
    },
    /// Rewinds the events after `to_seq`.
    Rewind {
        if_version: u64,
        to_seq: u64,
    },
    /// The same, and appends in the same step.
    Regenerate {
        if_version: u64,
        to_seq: u64,
        texts: Vec<String>,
    },
    /// Erases the conversation, which has this log, and creates it again.
    StartOver {
        if_version: u64,
        log: Vec<(u64, String)>,
    },
    /// Creates another conversation with the first events of this one.
    Fork {
        id: String,
        at_seq: u64,
    },
    /// Linearizable read of the version and the last seq.
    Read,
    /// Linearizable read of the newest events.
    ReadTail {
        limit: usize,
    },
    /// Linearizable read of the window.
    ReadWindow,
    /// Read from the node's own replica, which must have `min_version` if it is given.
    ReadLocal {
        min_version: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Outcome {
    /// The events begin at `first_seq`. The version is unknown if only the log shows that they were appended.
    Appended {
        first_seq: u64,
        version: Option<u64>,
    },
    /// The compaction or the rewind has made this version.
    Changed {
        version: u64,
    },
    /// The conversation had this other version.
    Conflict {
        version: u64,
    },
    Saw {
        version: u64,
        last_seq: u64,
    },
    /// The seqs and texts of the newest events, in order.
    SawTail(Vec<(u64, String)>),
    /// The seqs of the events in the window, without summaries.
    SawWindow {
        version: u64,
        seqs: Vec<u64>,
    },
    /// The erasure was acknowledged at this time. When the operation returned, the next generation had begun.
    StartedOver {
        erased_at: Time,
    },
    /// The fork has these events.
    Forked(Vec<(u64, String)>),
    /// The conversation did not exist.
    Missing,
    /// The operation was certainly not applied.
    NotApplied,
    /// The operation may have been applied, or may be applied later.
    Unknown,
}

impl Outcome {
    /// The version in the response.
    pub(crate) fn version(&self) -> Option<u64> {
        match self {
            Outcome::Appended { version, .. } => *version,
            Outcome::Changed { version }
            | Outcome::Conflict { version }
            | Outcome::Saw { version, .. }
            | Outcome::SawWindow { version, .. } => Some(*version),
            _ => None,
        }
    }
}

/// What a stream had shown of a conversation at this time.
#[derive(Clone, Debug)]
pub(crate) struct Shown {
    pub(crate) conversation: usize,
    pub(crate) at: Time,
    pub(crate) version: u64,
    pub(crate) last_seq: u64,
}

/// The operations of all clients, in the order in which they ended.
#[derive(Clone)]
pub(crate) struct History(Arc<Shared>);

struct Shared {
    began: Instant,
    operations: Mutex<Vec<Operation>>,
}

impl Default for History {
    fn default() -> History {
        History(Arc::new(Shared { began: Instant::now(), operations: Mutex::default() }))
    }
}

impl History {
    pub(crate) fn now(&self) -> Time {
        self.0.began.elapsed().as_nanos() as Time
    }

    pub(crate) fn push(&self, operation: Operation) {
        self.0.operations.lock().expect("nobody panics with the lock").push(operation);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.operations.lock().expect("nobody panics with the lock").len()
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.0.operations.lock().expect("nobody panics with the lock").clone()
    }

    /// The conversations whose groups have acknowledged an append that was sent after `since`. To say that a
    /// conversation is erased takes a majority, too.
    pub(crate) fn served_since(&self, since: Time) -> BTreeSet<usize> {
        let operations = self.0.operations.lock().expect("nobody panics with the lock");
        let acknowledged = operations.iter().filter(|operation| {
            operation.called >= since
                && matches!(operation.request, Request::Append { .. })
                && matches!(operation.outcome, Outcome::Appended { .. } | Outcome::Missing)
        });
        acknowledged.map(|operation| operation.conversation).collect()
    }
}

/// Writes the operations to a file, one per line in the order of their calls. Returns its path.
pub(crate) fn write_down(operations: &[Operation], dir: &Path, run: &str) -> PathBuf {
    let mut operations: Vec<&Operation> = operations.iter().collect();
    operations.sort_by_key(|operation| operation.called);
    let lines: String = operations.iter().map(|operation| format!("{}\n", line(operation))).collect();
    let path = dir.join(format!("history-{run}.jsonl"));
    std::fs::write(&path, lines).expect("a test writes to its own directory");
    path
}

fn line(operation: &Operation) -> Value {
    json!({
        "called": operation.called,
        "returned": operation.returned,
        "client": operation.client,
        "node": operation.node,
        "conversation": operation.conversation,
        "request": format!("{:?}", operation.request),
        "outcome": format!("{:?}", operation.outcome),
        "attempts": operation.attempts,
    })
}
