//! Erasures: the numbers that clients get for them, and their progress.

use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::errors::Unavailable;
use crate::conversation::{ConversationId, Erasure, ErasureRecord, IdDigest, Identity, MAX_LEFT_WITH};
use crate::shards::routing::placement::group_of;
use crate::store::WipeReport;

/// An erasure's number holds the group in its lowest bits, so that any node knows which group to ask. There
/// are fewer groups than this.
const GROUPS_MAX: u64 = 512;

/// The number of an erasure that an entry at this log index has made. Unique in the cluster, and below 2^53
/// for more entries than a group will ever have.
pub fn erasure_number(id: &ConversationId, index: u64) -> u64 {
    index * GROUPS_MAX + u64::from(group_of(id))
}

/// The group and the log index of an erasure.
pub(in crate::shards) fn origin_of(number: u64) -> (u16, u64) {
    ((number % GROUPS_MAX) as u16, number / GROUPS_MAX)
}

/// The progress of an erasure. Times are Unix times in milliseconds. Nodes exchange this type, so new fields
/// need `#[serde(default)]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureStatus {
    /// The event that was redacted, or 0 if the whole conversation was erased.
    pub seq: u64,
    pub erased_at_ms: u64,
    /// The deadline by which the erasure must be done.
    pub due_at_ms: u64,
    /// When the erasure was done: no file of any member and no row of the archive contained the data any
    /// more.
    pub done_at_ms: Option<u64>,
    /// What still holds the erased data. Empty once the erasure is done.
    pub waits_for: Vec<Obstacle>,
    /// Nodes that were removed from the cluster before they had wiped their files.
    pub left_with: Vec<String>,
    /// Whether the erasure counts as done because an operator declared that no archive exists.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assumes_no_archive: bool,
}

/// A place that still holds erased data, and so keeps an erasure from being done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    Node {
        name: String,
        why: String,
    },
    Archive {
        why: String,
    },
    /// The conversation is a fork that is being copied, or has such forks.
    Forks,
}

/// Whether a conversation has an ID. Nodes send it to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IdUse {
    Taken,
    /// None has it, and the group remembers that one was erased or has expired.
    Erased,
    Free,
}

/// Asks for erasures of a group. Nodes send it to each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasuresQuery {
    pub group: u16,
    /// Only the erasures after this index of the group's log.
    pub after: u64,
    /// No leader is needed: a replica responds with what it has applied.
    #[serde(default)]
    pub is_local: bool,
}

/// A part of what a group remembers of its erasures, oldest first. Nodes send it to each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasurePage {
    pub erased: Vec<Erased>,
    /// The log index after which the next page begins. `None` after the last.
    pub next: Option<u64>,
    /// All that was erased after this time is remembered.
    pub forgotten_ms: u64,
    /// How many entries of the group's log the replica had applied.
    #[serde(default)]
    pub applied_entries: Option<u64>,
    /// Whether the replica knows that it may lack entries that it had acknowledged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_entries: bool,
    /// The node whose replica was chosen, for a query that needs no leader.
    #[serde(skip)]
    pub source: Option<u128>,
}

/// An erased conversation or a redacted event. It contains no conversation ID, since backups keep these
/// records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erased {
    /// Stands for the id of the conversation.
    pub id: IdDigest,
    /// The event that was redacted, or 0 if the whole conversation was erased.
    pub seq: u64,
    /// For an erased conversation: a bound above all its versions. A later conversation with the same ID has
    /// no version below it. For a redacted event: the version of the redaction.
    pub below_version: u64,
    pub at_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
}

impl From<&ErasureRecord> for Erased {
    fn from(ErasureRecord { id, seq, erasure, .. }: &ErasureRecord) -> Self {
        let Erasure { next_version, at_ms, identity, .. } = *erasure;
        Self { id: *id, seq: *seq, below_version: next_version, at_ms, identity }
    }
}

/// Tells how far the members of the cluster have wiped their files.
pub trait AskMembers: Send + Sync + 'static {
    /// Asks all members for their reports. Takes some seconds at most, even if nodes are out of reach.
    fn wiped(&self) -> BoxFuture<'_, Result<MemberReports, Unavailable>>;
}

/// The members of the cluster, and those that it has lost.
#[derive(Debug, Clone, Default)]
pub struct MemberReports {
    /// The name of each member, and its report or why there is none.
    pub reports: Vec<(String, Result<WipeReport, String>)>,
    /// The name of the member that has asked.
    pub own_name: String,
    /// The names of removed nodes, and when they were removed.
    pub removed: Vec<(String, u64)>,
}

impl MemberReports {
    /// The nodes that were removed from the cluster at `at_ms` or later.
    pub(in crate::shards) fn left_since(&self, at_ms: u64) -> Vec<String> {
        let left = self.removed.iter().filter(|(_, removed_ms)| *removed_ms >= at_ms);
        let mut names: Vec<String> = left.map(|(name, _)| name.clone()).collect();
        names.sort_unstable();
        names.dedup();
        names.truncate(MAX_LEFT_WITH);
        names
    }

    /// The members whose files may still have what an entry of a group's log has erased.
    pub(in crate::shards) fn not_wiped(&self, group: u16, index: u64, now_ms: u64) -> Vec<Obstacle> {
        let obstacle = |(name, report): &(String, Result<WipeReport, String>)| {
            let why = match report {
                Ok(report) if report.has_wiped(group, index) => return None,
                Ok(WipeReport { held, .. }) if held.contains_key(&group) => {
                    format!(
                        "keeps {} for a damaged message that no replica has: run `fastpaca scrub`",
                        held[&group]
                    )
                }
                Ok(WipeReport { waits_for: Some(why), .. }) => why.clone(),
                Ok(WipeReport { due_at: Some(at), .. }) if *at > now_ms => {
                    format!("begins to wipe its files in {}", rounded(Duration::from_millis(at - now_ms)))
                }
                Ok(_) => "is wiping its files".to_owned(),
                Err(why) => why.clone(),
            };
            Some(Obstacle::Node { name: name.clone(), why })
        };
        self.reports.iter().filter_map(obstacle).collect()
    }
}

/// Formats a duration for people, rounded down to seconds, minutes, hours or days.
pub fn rounded(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Tells whether the archive still has rows of what was erased.
pub trait AskArchive: Send + Sync + 'static {
    /// Finds the oldest of these erasures that still has rows in the archive. Returns its log index, and why
    /// the rows remain. `erased` contains each erasure with its log index, oldest first.
    fn oldest_with_rows(&self, group: u16, erased: &[(u64, ErasureRecord)]) -> Option<(u64, String)>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_name_the_group_and_the_entry() {
        let id = ConversationId::parse("chat-1").unwrap();
        assert_eq!(erasure_number(&id, 7), 7 * 512 + 13);
        assert_eq!(origin_of(erasure_number(&id, 7)), (13, 7));
    }

    #[test]
    fn members_tell_what_an_erasure_waits_for() {
        let report = |wiped, due_at, waits_for: Option<&str>| WipeReport {
            wiped: [(13, wiped)].into(),
            due_at,
            waits_for: waits_for.map(str::to_owned),
            ..WipeReport::default()
        };
        let reports = [
            ("a", Ok(report(7, None, None))),
            ("b", Ok(report(6, Some(3_600_000 * 3 + 5_000), None))),
            ("c", Ok(report(6, Some(1), Some("group 13 is receiving a snapshot")))),
            ("d", Ok(report(6, Some(1), None))),
            ("e", Err("out of reach for 3 h".to_owned())),
            ("f", Ok(WipeReport::default())),
        ];
        let members = MemberReports {
            reports: reports.into_iter().map(|(name, report)| (name.to_owned(), report)).collect(),
            own_name: "a".to_owned(),
            removed: vec![("y".to_owned(), 50), ("x".to_owned(), 40), ("w".to_owned(), 39)],
        };
        let expected = [
            ("b", "begins to wipe its files in 3 h"),
            ("c", "group 13 is receiving a snapshot"),
            ("d", "is wiping its files"),
            ("e", "out of reach for 3 h"),
        ];
        let expected = expected.map(|(name, why)| Obstacle::Node { name: name.into(), why: why.into() });
        assert_eq!(members.not_wiped(13, 7, 5_000), expected);
        assert_eq!(members.left_since(40), ["x", "y"]);
    }

    #[test]
    fn durations_are_rounded_for_people() {
        let texts = [5, 119, 120, 7_200, 172_799, 172_800].map(|s| rounded(Duration::from_secs(s)));
        assert_eq!(texts, ["5 s", "119 s", "2 min", "2 h", "47 h", "2 days"]);
    }
}
