//! The table of thresholds, from which `advise check`, `advise alerts` and the documentation are derived.
//!
//! A threshold watches one value of a node or of the cluster. It has two levels: plan a change *soon*, or
//! make it *now*. Each value is defined twice: as PromQL (`expr`), and as a [`Signal`] for checks that have
//! only two samples of `/metrics`.

mod table;

pub use table::THRESHOLDS;

use super::rule::Rule;

/// A value that a threshold watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    NodeDown,
    Memory,
    HostMemory,
    HostCpu,
    CpuThrottled,
    Cpu,
    AppendLatencyP95,
    WindowLatencyP95,
    FsyncP99,
    DiskUsed,
    DiskDays,
    DiskFull,
    Streams,
    Connections,
    ArchiveBacklog,
    ArchiveStopped,
    TrimsRejected,
    EntriesLost,
    DiskDamage,
    LostMessages,
    ReplicasDiffer,
    ReplicasNotCompared,
    ErasureLate,
    TurnsWaiting,
    GroupsHalted,
    ClockWrong,
    NodeDemoted,
    LeaderImbalance,
    GroupsWithoutLeader,
    LinksMissing,
    RoundTrip,
    Errors,
    Overload,
    LogLinesDropped,
    CertificateDays,
    ZoneRisk,
    BackupsFailing,
    BackupLate,
    FullBackupLate,
    ErasuresLost,
}

/// What a value describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Node,
    Cluster,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Share,
    Milliseconds,
    Messages,
    Ratio,
    Count,
    PerSecond,
    Minutes,
    Hours,
    Days,
}

/// Which way a value gets worse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Worse {
    Higher,
    Lower,
}

impl Worse {
    /// The word for exceeding a limit in this direction.
    pub fn beyond(self) -> &'static str {
        if self == Worse::Higher { "above" } else { "below" }
    }

    /// The operator for exceeding a limit in this direction.
    pub fn operator(self) -> &'static str {
        if self == Worse::Higher { ">" } else { "<" }
    }
}

/// One row of the table. A value is wrong when it is beyond a level: above it, or below where less is worse.
#[derive(Debug, Clone, Copy)]
pub struct Threshold {
    pub signal: Signal,
    /// The ID, in snake case. The alert's name is derived from it.
    pub id: &'static str,
    pub title: &'static str,
    pub scope: Scope,
    pub worse: Worse,
    pub unit: Unit,
    /// PromQL that yields one value for each instance, or one for the cluster. `None` if only a check can
    /// evaluate it. The scrape labels `cluster` and `namespace` distinguish the clusters of one job.
    pub expr: Option<&'static str>,
    /// The limit for the level `soon`. `None` if the problem always needs immediate action.
    pub soon: Option<f64>,
    pub now: Option<f64>,
    /// How long the value must last. With 0, it counts immediately.
    pub minutes: u64,
    /// Whether a check needs this value to report that all is well.
    pub essential: bool,
    /// Only some systems have this value, such as those with TLS. A check does not mention its absence.
    pub optional: bool,
    /// The advice. It suggests a larger machine before more machines.
    pub action: &'static str,
    pub source: &'static str,
}

/// Histogram quantiles and rates look this far back.
pub const WINDOW: &str = "5m";

/// The threshold of a signal.
pub fn of(signal: Signal) -> &'static Threshold {
    THRESHOLDS.iter().find(|threshold| threshold.signal == signal).expect("a test finds all of them")
}

pub const THRESHOLD: Rule = Rule {
    id: "check.thresholds",
    title: "when to act, and how soon",
    words: Some("a value beyond `soon` or `now` for as long as the table says"),
    inputs: "/metrics, /v1/cluster, Prometheus",
    source: "the table of thresholds in docs/advise-reference.md, each with its reason",
    departs: "",
};

impl Threshold {
    /// The level that `value` reaches.
    pub fn level(&self, value: f64) -> Level {
        match value {
            _ if self.now.is_some_and(|limit| self.is_worse(value, limit)) => Level::Now,
            _ if self.soon.is_some_and(|limit| self.is_worse(value, limit)) => Level::Soon,
            _ => Level::Fine,
        }
    }

    /// Whether one value is worse than another.
    pub fn is_worse(&self, value: f64, than: f64) -> bool {
        if self.worse == Worse::Higher { value > than } else { value < than }
    }

    /// The limit that a worsening value reaches first.
    pub fn first_limit(&self) -> f64 {
        self.soon.or(self.now).expect("a test sees that every row has one")
    }

    /// Says that the signal has this value.
    pub fn stating(&self, value: f64) -> String {
        let number_of = if matches!(self.unit, Unit::Messages | Unit::Count) { "the number of " } else { "" };
        format!("{number_of}{} is {}", self.title, self.show(value))
    }

    pub fn show(&self, value: f64) -> String {
        use super::units;
        match self.unit {
            Unit::Share => units::percent(value),
            Unit::Milliseconds => format!("{} ms", units::number(value)),
            Unit::Messages | Unit::Count => units::number(value),
            Unit::Ratio => format!("{} ×", units::number(value)),
            Unit::PerSecond => units::rate(value),
            Unit::Minutes => format!("{} min", units::number(value)),
            Unit::Hours => format!("{} h", units::number(value)),
            Unit::Days if value >= super::check::DAYS_MAX => "more than 10 years".to_owned(),
            Unit::Days => format!("{} days", units::number(value)),
        }
    }
}

/// How urgent something is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Fine,
    Soon,
    Now,
}

/// The table of thresholds for the documentation. It omits the expressions, which are in the alert rules, and
/// the actions, which are in the runbooks.
pub fn markdown_table() -> String {
    let mut text =
        String::from("| ID | Measures | Soon | Now | For | Why |\n| --- | --- | --- | --- | --- | --- |\n");
    for row in THRESHOLDS {
        let limit = |limit: Option<f64>| {
            limit.map_or("-".to_owned(), |limit| format!("{} {}", row.worse.operator(), row.show(limit)))
        };
        let lasting = if row.minutes == 0 { "-".to_owned() } else { format!("{} min", row.minutes) };
        let soon = limit(row.soon);
        let now = limit(row.now);
        text.push_str(&format!(
            "| `{}` | {} | {soon} | {now} | {lasting} | {} |\n",
            row.id, row.title, row.source
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_can_be_crossed_and_differs_from_the_others() {
        for row in THRESHOLDS {
            let limit = row.first_limit();
            assert_eq!(row.level(limit), Level::Fine, "{}", row.id);
            let step = if row.worse == Worse::Higher { 1.0 } else { -1.0 };
            assert_ne!(row.level(limit + step), Level::Fine, "{}", row.id);
            assert!(row.soon.zip(row.now).is_none_or(|(soon, now)| row.is_worse(now, soon)), "{}", row.id);
            assert_eq!(of(row.signal).id, row.id);
            assert_eq!(THRESHOLDS.iter().filter(|other| other.id == row.id).count(), 1);
        }
    }
}
