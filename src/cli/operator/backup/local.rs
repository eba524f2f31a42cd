//! `fastpaca backup --local`: saves what is left of a cluster that has lost the majority of its nodes.
//!
//! Each group is read from the best source that remains:
//! 1. its leader, as in any backup;
//! 2. its surviving replica, which may not have applied the last writes;
//! 3. an earlier backup, if the operator names one.
//!
//! The result is an ordinary backup whose header records the [`Gaps`]. It is not resumed after an
//! interruption, because the gaps may be different by then.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::earlier::Earlier;
use super::file::Header;
use super::summary;
use super::take::Backup;
use crate::cli::client::Client;
use crate::cli::missing::Missing;
use crate::cli::quorum::STATUS_PATH;
use crate::cli::rescue::Rescue;
use crate::cli::{Failed, show};
use crate::files;
use crate::shards::placement::GROUPS;

const NO_REPLICA: &str = "no replica is reachable";

/// The groups that a local backup could not read from a leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Gaps {
    /// Read from a replica without a leader.
    stale_groups: Vec<u16>,
    /// No replica could be read.
    lost_groups: Vec<u16>,
    /// When the earlier backup began from which the lost groups were taken.
    filled_from: Option<String>,
}

impl Gaps {
    /// The lost groups, unless they were filled.
    pub(super) fn missing(&self) -> Missing {
        let groups = self.lost_groups.iter().filter(|_| self.filled_from.is_none());
        Missing::of_groups(groups.map(|group| (*group, NO_REPLICA.to_owned())).collect())
    }
}

/// One line for each kind of gap.
impl fmt::Display for Gaps {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (stale, lost) = (self.stale_groups.len(), self.lost_groups.len());
        if stale > 0 {
            writeln!(
                f,
                "{stale} of {GROUPS} groups had no leader and were read from a surviving replica. Writes and erasures \
                 of the last seconds before the outage may be missing, or more if that node was down or lagging."
            )?;
        }
        match &self.filled_from {
            _ if lost == 0 => Ok(()),
            Some(time) => writeln!(
                f,
                "{lost} of {GROUPS} groups had no readable replica. Their conversations come from the backup begun \
                 at {time}, and lack all later writes and erasures."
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

/// Returns the id of the cluster, and finds out which of its groups can be read.
async fn survey(client: &Client) -> Result<(String, Rescue<'_>), String> {
    let status: Status = client.read(STATUS_PATH).await?;
    let cluster =
        status.cluster_id.ok_or("the node belongs to no cluster: ask one that still has its data")?;
    let unreachable = status
        .groups_without_replica
        .ok_or("the node is too old for --local: restart it with this version")?;
    let leaderless = (0..GROUPS).filter(|group| !status.leaders_by_group.contains_key(group));
    let rescue = Rescue::after_outage(client, leaderless.collect());
    rescue.lose(unreachable, NO_REPLICA)?;
    // A replica can be reachable and still serve nothing, as a halted one does.
    rescue.list("limit=1").await?;
    Ok((cluster, rescue))
}

pub(super) async fn run(
    client: &Client,
    path: &Path,
    fill_from: Option<&Path>,
    json: bool,
) -> Result<(), Failed> {
    let (cluster, rescue) = survey(client).await?;
    let lost: BTreeSet<u16> = rescue.lost(|_| true).into_keys().collect();
    let earlier = fill_from.map(|path| Earlier::open(path, &cluster, lost.clone())).transpose()?;
    let filled_from = earlier.as_ref().map(|earlier| earlier.begun_at().to_owned());
    let gaps = Gaps { stale_groups: rescue.groups().1, lost_groups: Vec::from_iter(lost), filled_from };

    // A name of its own, so that an ordinary backup never resumes this one.
    let partial = PathBuf::from(format!("{}.local.partial", path.display()));
    files::remove(&partial).map_err(|error| format!("{}: {error}", partial.display()))?;
    let header = Header { local: Some(gaps.clone()), ..Header::new(&cluster) };
    let (walk, bytes) = Backup::open(&rescue, partial, &header, earlier)?.write(path).await?;
    let text = if json {
        let unreadable = Vec::from_iter(&walk.missing().conversations);
        summary(path, &walk, bytes, json!({"local": gaps, "unreadable": unreadable}))
    } else {
        format!("{}: {}, {bytes} bytes\n{gaps}", path.display(), walk.saved())
    };
    show::put(text.as_bytes())?;
    walk.missing().check(path.display())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::EXIT_INCOMPLETE;
    use crate::cli::operator::backup::{Reader, Walk};
    use crate::cli::testing::node_with;

    const STATUS: &str = r#"{"cluster_id":"0a","leaders_by_group":{},"groups_without_replica":[]}"#;
    const PAGE: &str = r#"{"next_cursor":null,"conversations":[{"id":"fork","status":"active","version":0,
        "last_seq":0,"token_budget":1,"policy":{"strategy":"manual"},"created_at":"1","updated_at":"2"}]}"#;
    const BEING_COPIED: (u16, &str) = (503, r#"{"error":"unavailable","message":"still being copied"}"#);

    #[tokio::test]
    async fn a_fork_whose_source_is_unreadable_is_named_in_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rescue");
        let (status, page) = ((200, STATUS), (200, PAGE));
        let (client, _) = node_with(&[status, page, page, BEING_COPIED, BEING_COPIED, status]);
        let failed = run(&client, &path, None, false).await.err().unwrap();
        assert_eq!(failed.code, EXIT_INCOMPLETE, "{}", failed.why);
        let (mut reader, mut walk) = (Reader::open(&path).unwrap(), Walk::default());
        while reader.next(&mut walk).unwrap().is_some() {}
        assert_eq!(walk.missing().conversations["fork"], "still being copied");
    }
}
