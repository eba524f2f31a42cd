//! `fastpaca backup --local`: saves what is left of a cluster that has lost the majority of its nodes.
//!
//! Each group is read from the best source that remains:
//! 1. its leader, as in any backup;
//! 2. the reachable replica that has applied most of the log, unless the earlier backup has more;
//! 3. an earlier backup, if the operator names one.
//!
//! A replica may be of any age. Its node may have been down for days. It may also have an entry in its log
//! and never apply it: a crash loses the last commit positions, and only a leader can confirm them again.
//!
//! The result is an ordinary backup whose header records the [`Gaps`]. It is not resumed after an
//! interruption, because the gaps may be different by then.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use super::earlier::Earlier;
use super::erased::Applied;
use super::file::Header;
use super::inventory::Inventory;
use super::take::Backup;
use super::walk::Walk;
use crate::backup::BackupError;
use crate::client::missing::Missing;
use crate::client::quorum::STATUS_PATH;
use crate::client::rescue::Rescue;
use crate::client::{Client, ClientError, responses};
use crate::files;
use crate::shards::placement::GROUPS;

const NO_REPLICA: &str = "no replica is reachable";
const OLDER_REPLICA: &str = "its replica is older than the earlier backup";
/// Number of replicas that are asked concurrently how far they have applied.
const CONCURRENCY: usize = 64;

/// The groups that a local backup could not read from a leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Gaps {
    /// Groups that were read from a replica, because they had no leader.
    stale_groups: Vec<u16>,
    /// Stale groups whose best replica is known to have lost entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    damaged_groups: Vec<u16>,
    /// Stale groups that may be older than the earlier backup.
    #[serde(default)]
    uncompared_groups: Vec<u16>,
    /// Groups of which no replica could be read, or only one that is older than the earlier backup.
    lost_groups: Vec<u16>,
    /// When the earlier backup began from which the lost groups were taken.
    filled_from: Option<String>,
}

impl Gaps {
    /// The lost groups, unless they were filled.
    pub(crate) fn missing(&self) -> Missing {
        let groups = self.lost_groups.iter().filter(|_| self.filled_from.is_none());
        Missing::of_groups(groups.map(|group| (*group, NO_REPLICA.to_owned())).collect())
    }

    /// Whether writes from before the backup began may be missing.
    pub(crate) fn may_lack_writes(&self) -> bool {
        !self.stale_groups.is_empty() || !self.lost_groups.is_empty()
    }

    /// Number of groups whose source was known to have lost entries.
    pub(crate) fn damaged_groups(&self) -> usize {
        self.damaged_groups.len()
    }
}

/// One line for each kind of gap.
impl fmt::Display for Gaps {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let stale = self.stale_groups.len();
        let lost = self.lost_groups.len();
        if stale > 0 {
            writeln!(
                f,
                "{stale} of {GROUPS} groups had no leader and were read from a surviving replica. Writes and erasures \
                 of the last seconds before the outage may be missing, or more if that node was down or lagging."
            )?;
        }
        if let damaged @ 1.. = self.damaged_groups.len() {
            writeln!(
                f,
                "{damaged} of these replicas are on a node that has LOST entries, and no better replica is reachable. \
                 They may lack acknowledged writes, and contain erased conversations."
            )?;
        }
        if let uncompared @ 1.. = self.uncompared_groups.len() {
            writeln!(
                f,
                "{uncompared} of these replicas may be OLDER than the earlier backup. That is unknown, because an \
                 older version is involved, or the backup did not read their groups from a leader."
            )?;
        }
        match &self.filled_from {
            _ if lost == 0 => Ok(()),
            Some(time) => writeln!(
                f,
                "{lost} of {GROUPS} groups had no readable replica, or an older one than the backup begun at \
                 {time}. Their conversations come from that backup, and lack all later writes and erasures."
            ),
            None => writeln!(
                f,
                "{lost} of {GROUPS} groups had no readable replica. Their conversations are MISSING: --fill-from \
                 takes them from an earlier backup."
            ),
        }
    }
}

/// The fields of the cluster status that decide where each group is read.
#[derive(Deserialize)]
struct Status {
    cluster_id: Option<String>,
    leaders_by_group: BTreeMap<u16, String>,
    groups_without_replica: Option<Vec<u16>>,
}

/// The best replica of a stale group.
#[derive(Deserialize)]
struct Replica {
    source: Option<String>,
    applied_entries: Option<u64>,
    #[serde(default)]
    has_lost_entries: bool,
}

type Replicas = BTreeMap<u16, Replica>;

/// Returns the id of the cluster, and finds out which of its groups can be read, and where.
async fn survey(client: &Client) -> Result<(String, Rescue<'_>, Replicas), BackupError> {
    let status: Status = client.read(STATUS_PATH).await?;
    let cluster = status.cluster_id.ok_or_else(|| {
        BackupError::other("the node belongs to no cluster: ask one that still has its data")
    })?;
    let unreachable = status
        .groups_without_replica
        .ok_or_else(|| BackupError::other("the node is too old for --local: restart it with this version"))?;
    let leaderless = (0..GROUPS).filter(|group| !status.leaders_by_group.contains_key(group));
    let mut rescue = Rescue::after_outage(client, leaderless.collect());
    rescue.lose(unreachable, NO_REPLICA)?;
    let replicas = best_replicas(&rescue).await?;
    let sources = replicas.iter().filter_map(|(group, replica)| Some((*group, replica.source.clone()?)));
    rescue.sources = sources.collect();
    // A replica can be reachable and still serve nothing, as a halted one does.
    rescue.list("limit=1").await?;
    Ok((cluster, rescue, replicas))
}

/// Finds the best replica of each stale group, and gives up the groups of which no replica responds.
async fn best_replicas(rescue: &Rescue<'_>) -> Result<Replicas, ClientError> {
    let asked = stream::iter(rescue.groups().1).map(async |group| {
        let path = format!("/internal/erasures?group={group}&after={}&consistency=local", u64::MAX);
        (group, rescue.get(&path).await.and_then(|response| responses::parse(&response, &path)))
    });
    let mut asked = asked.buffered(CONCURRENCY);
    let mut replicas = Replicas::new();
    while let Some((group, replica)) = asked.next().await {
        match replica {
            Ok(replica) => _ = replicas.insert(group, replica),
            Err(error) => rescue.lose([group], &rescue.reason(error).await?)?,
        }
    }
    Ok(replicas)
}

/// Gives up the stale groups whose replica has applied less than the earlier backup. Returns those that
/// cannot be compared.
fn pass_over_older(rescue: &Rescue<'_>, replicas: &Replicas, earlier: &Applied) -> Vec<u16> {
    let mut uncompared = Vec::new();
    for group in rescue.groups().1 {
        match replicas.get(&group).and_then(|replica| replica.applied_entries).zip(earlier.get(&group)) {
            Some((applied, saved)) if applied >= *saved => {}
            Some(_) => rescue.pass_over(group, OLDER_REPLICA.to_owned()),
            None => uncompared.push(group),
        }
    }
    uncompared
}

/// Writes the backup to `path`. Returns what it holds, its size in bytes, and what it may lack.
pub(crate) async fn take(
    client: &Client,
    path: &Path,
    fill_from: &[PathBuf],
) -> Result<(Walk, u64, Gaps), BackupError> {
    let (cluster, rescue, replicas) = survey(client).await?;
    let mut earlier = if fill_from.is_empty() { None } else { Some(Earlier::open(fill_from, &cluster)?) };
    let mut uncompared_groups = Vec::new();
    if let Some(earlier) = &mut earlier {
        uncompared_groups = pass_over_older(&rescue, &replicas, &earlier.applied);
        earlier.groups = rescue.lost(|_| true).into_keys().collect();
    }
    let lost_groups = rescue.lost(|_| true).into_keys().collect();
    let filled_from = earlier.as_ref().map(|earlier| earlier.begun_at().to_owned());
    let stale_groups = rescue.groups().1;
    let is_damaged = |group: &u16| replicas.get(group).is_some_and(|replica| replica.has_lost_entries);
    let damaged_groups = stale_groups.iter().copied().filter(is_damaged).collect();
    let gaps = Gaps { stale_groups, damaged_groups, uncompared_groups, lost_groups, filled_from };

    // Use a separate file name, so that an ordinary backup never resumes this one.
    let partial = PathBuf::from(format!("{}.local.partial", path.display()));
    files::remove(&partial).map_err(|error| BackupError::file(&partial, error))?;
    let header = Header { local: Some(gaps.clone()), ..Header::new(&cluster) };
    let (walk, bytes) =
        Backup::open(&rescue, partial, &header, Inventory::default(), earlier)?.write(path, None).await?;
    Ok((walk, bytes, gaps))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::file::Reader;
    use crate::client::testing::node_with;

    const STATUS: &str = r#"{"cluster_id":"0a","leaders_by_group":{},"groups_without_replica":[]}"#;
    const PAGE: &str = r#"{"next_cursor":null,"conversations":[{"id":"fork","status":"active","version":0,
        "last_seq":0,"token_budget":1,"policy":{"strategy":"manual"},"created_at":"1","updated_at":"2"}]}"#;
    const BEING_COPIED: (u16, &str) = (503, r#"{"error":"unavailable","message":"still being copied"}"#);

    #[tokio::test]
    async fn only_a_replica_that_has_applied_as_much_wins_over_the_earlier_backup() {
        for (applied, lost, uncompared) in
            [("8", vec![0], vec![1]), ("9", vec![], vec![1]), ("null", vec![], vec![0, 1])]
        {
            let page =
                format!(r#"{{"erasures":[],"next":null,"forgotten_ms":0,"applied_entries":{applied}}}"#);
            let (client, _) = node_with(&[(200, &page), (200, &page)]);
            let rescue = Rescue::after_outage(&client, [0, 1].into());
            let replicas = best_replicas(&rescue).await.unwrap();
            assert_eq!(pass_over_older(&rescue, &replicas, &[(0, 9), (2, 9)].into()), uncompared);
            assert_eq!(Vec::from_iter(rescue.lost(|_| true).into_keys()), lost, "{applied}");
        }
    }

    #[tokio::test]
    async fn a_fork_whose_source_is_unreadable_is_named_in_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rescue");
        let status = (200, STATUS);
        let page = (200, PAGE);
        let replicas = [(200, r#"{"source":"a"}"#); GROUPS as usize];
        let responses =
            [&[status][..], &replicas, &[page, page, BEING_COPIED, BEING_COPIED, status]].concat();
        let (client, _) = node_with(&responses);
        let (written, ..) = take(&client, &path, &[]).await.unwrap();
        assert!(!written.missing().is_empty());
        let mut reader = Reader::open(&path).unwrap();
        let mut walk = Walk::default();
        while reader.next(&mut walk).unwrap().is_some() {}
        assert_eq!(walk.missing().conversations["fork"], "still being copied");
    }
}
