//! `fastpaca backup --local`: saves what is left of a cluster that has lost the majority of its nodes.
//!
//! Each group is read from the best source that remains:
//! 1. its leader, as in any backup;
//! 2. its surviving replica, which may not have applied the last writes;
//! 3. an earlier backup, if the operator names one.
//!
//! The result is an ordinary backup whose header records the [`Gaps`]. It is not resumed after an
//! interruption, because the gaps may be different by then.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::{fmt, fs, io};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::erased::{self, Erasure};
use super::file::{Header, Reader, Writer};
use super::summary;
use super::take::{AT_ONCE, excerpt_in, excerpt_path, finish, keep, whole};
use super::walk::Walk;
use crate::cli::client::{Client, ClientError, UNAVAILABLE};
use crate::cli::listing::Listing;
use crate::cli::progress;
use crate::cli::quorum::STATUS_PATH;
use crate::cli::show::on_one_line;
use crate::conversation::ConversationId;
use crate::shards::placement::{GROUPS, group_of};
use crate::shards::{Consistency, Cursor, Excerpt};

/// The groups that a local backup could not read from a leader.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Gaps {
    /// Read from a replica without a leader.
    stale_groups: Vec<u16>,
    /// No replica was reachable.
    lost_groups: Vec<u16>,
    /// When the earlier backup began from which the lost groups were taken.
    filled_from: Option<String>,
}

impl Gaps {
    fn is_current(&self, group: u16) -> bool {
        !self.stale_groups.contains(&group) && !self.lost_groups.contains(&group)
    }

    fn current_groups(&self) -> Vec<u16> {
        (0..GROUPS).filter(|group| self.is_current(*group)).collect()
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
                "{lost} of {GROUPS} groups had no replica left. Their conversations come from the backup begun at \
                 {time}, and lack all later writes and erasures."
            ),
            None => writeln!(
                f,
                "{lost} of {GROUPS} groups had no replica left. Their conversations are MISSING: --fill-from takes \
                 them from an earlier backup."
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

/// Returns the id of the cluster and its gaps.
async fn survey(client: &Client) -> Result<(String, Gaps), String> {
    let status: Status = client.read(STATUS_PATH).await?;
    let cluster =
        status.cluster_id.ok_or("the node belongs to no cluster: ask one that still has its data")?;
    let lost_groups = status
        .groups_without_replica
        .ok_or("the node is too old for --local: restart it with this version")?;
    let is_stale = |group: &u16| !status.leaders_by_group.contains_key(group) && !lost_groups.contains(group);
    let stale_groups = (0..GROUPS).filter(is_stale).collect();
    Ok((cluster, Gaps { stale_groups, lost_groups, filled_from: None }))
}

/// Returns the text to print.
pub(super) async fn run(
    client: &Client,
    path: &Path,
    fill_from: Option<&Path>,
    json: bool,
) -> Result<String, String> {
    if path.exists() {
        return Err(format!("{}: exists already, and is left as it is", path.display()));
    }
    let (cluster, gaps) = survey(client).await?;
    let earlier = fill_from.map(|path| Earlier::open(path, &cluster, &gaps)).transpose()?;
    let filled_from = earlier.as_ref().map(|earlier| earlier.reader.header().begun_at.clone());
    let recorded = Gaps { filled_from, ..gaps.clone() };

    // A name of its own, so that an ordinary backup never resumes this one.
    let partial = PathBuf::from(format!("{}.local.partial", path.display()));
    match fs::remove_file(&partial) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(format!("{}: {error}", partial.display()));
        }
        _ => {}
    }
    let header = Header { local: Some(recorded.clone()), ..Header::new(&cluster) };
    let mut walk = Walk::default();
    let writer = Writer::open(&partial, &header, &mut walk)?;
    let mut backup = Backup { walk, writer, earlier, unreadable: Vec::new() };
    backup.fetch(client, &gaps).await?;

    let Backup { walk, writer, earlier, unreadable } = backup;
    // Only groups with a leader can have erased anything meanwhile.
    let begun_at = header.begun_at.parse().map_err(|error: jiff::Error| error.to_string())?;
    let mut erasures = erased::since_in(client, gaps.current_groups(), begun_at).await?;
    erasures.extend(earlier.into_iter().flat_map(|earlier| earlier.erasures));
    let (sum, bytes) = finish(walk, writer, &erasures, &partial, path)?;
    if json {
        return Ok(summary(path, sum, bytes, json!({"local": recorded, "unreadable": unreadable})));
    }
    let left_out = |(id, why): &(String, String)| format!("left out {}: {why}\n", on_one_line(id));
    let left_out: String = unreadable.iter().map(left_out).collect();
    Ok(format!("{}: {sum}, {bytes} bytes\n{recorded}{left_out}", path.display()))
}

/// A backup that is being written.
struct Backup {
    walk: Walk,
    writer: Writer,
    earlier: Option<Earlier>,
    /// The conversations that were left out, each with the reason.
    unreadable: Vec<(String, String)>,
}

impl Backup {
    async fn fetch(&mut self, client: &Client, gaps: &Gaps) -> Result<(), String> {
        let bar = progress::counting("backing up", None);
        let mut listing = Listing::of_groups(client, &gaps.current_groups(), &gaps.stale_groups);
        while let Some(page) = listing.next().await? {
            let probes = stream::iter(page).map(async |described| {
                let id = described.conversation.id;
                let is_current = gaps.is_current(group(&id)?);
                let consistency = if is_current { Consistency::Linearizable } else { Consistency::Local };
                let probed = probe(client, &id, consistency).await;
                Ok::<_, String>((id, consistency, probed))
            });
            let mut probes = pin!(probes.buffered(AT_ONCE));
            while let Some((id, consistency, probed)) = probes.try_next().await? {
                self.fill(Some(&id))?;
                match probed {
                    Ok(Some(first)) => {
                        let next = keep(&first, &mut self.walk, &mut self.writer)?;
                        whole(client, &id, consistency, next, &mut self.walk, &mut self.writer).await?;
                    }
                    // It was erased since it was listed.
                    Ok(None) => {}
                    Err(ClientError::Refused { code, said, .. }) if code == UNAVAILABLE => {
                        if survey(client).await?.1 != *gaps {
                            return Err("nodes came or went during the backup: run it again".to_owned());
                        }
                        self.unreadable.push((id, said));
                    }
                    Err(error) => return Err(error.about(&id).into()),
                }
                bar.set_position(self.walk.sum().versions);
            }
        }
        bar.finish_and_clear();
        self.fill(None)
    }

    /// Copies the conversations of the earlier backup that sort before this id, or all that remain.
    fn fill(&mut self, before: Option<&str>) -> Result<(), String> {
        let Some(earlier) = &mut self.earlier else { return Ok(()) };
        while let Some(excerpt) = earlier.next_before(before)? {
            keep(&excerpt, &mut self.walk, &mut self.writer)?;
        }
        Ok(())
    }
}

/// Returns the first excerpt of a conversation, after checking that all others can be read too. Those of a
/// fork cannot if its source lost its quorum while the fork was still being copied. A backup cannot hold a
/// part of a conversation, so this must be known before anything of it is written.
async fn probe(client: &Client, id: &str, consistency: Consistency) -> Result<Option<Excerpt>, ClientError> {
    let read = async |from| {
        let path = excerpt_path(id, consistency, from);
        let response = match client.exchange(Method::GET, &path, Bytes::new()).await {
            // The node has already retried for seconds, so one more attempt is enough.
            Err(ClientError::Refused { code, .. }) if code == UNAVAILABLE => {
                client.exchange(Method::GET, &path, Bytes::new()).await
            }
            Err(error) if client.may_pass(&error) => client.patiently(Method::GET, &path, Bytes::new()).await,
            response => response,
        };
        excerpt_in(response, &path)
    };
    let Some(first) = read(Cursor::default()).await? else { return Ok(None) };
    let mut next = first.next;
    while let Some(from) = next {
        next = read(from).await?.and_then(|excerpt| excerpt.next);
    }
    Ok(Some(first))
}

/// The conversations of the lost groups in an earlier backup, in the order of their ids.
struct Earlier {
    reader: Reader,
    walk: Walk,
    lost_groups: BTreeSet<u16>,
    /// What was erased while that backup was taken. A restore must still leave it out.
    erasures: Vec<Erasure>,
    waiting: VecDeque<Excerpt>,
    has_ended: bool,
}

impl Earlier {
    fn open(path: &Path, cluster: &str, gaps: &Gaps) -> Result<Earlier, String> {
        let reader = Reader::open(path)?;
        let other = &reader.header().cluster_id;
        if other != cluster {
            return Err(format!("{}: a backup of cluster {other}, not of {cluster}", path.display()));
        }
        let (mut trailer, mut erasures) = (Reader::open(path)?, Vec::new());
        while let Some(more) = trailer.next_erased().map_err(|why| format!("{}: {why}", path.display()))? {
            erasures.extend(more);
        }
        Ok(Earlier {
            erasures,
            reader,
            walk: Walk::default(),
            lost_groups: gaps.lost_groups.iter().copied().collect(),
            waiting: VecDeque::new(),
            has_ended: false,
        })
    }

    /// The next excerpt, unless it belongs to `before` or a later id.
    fn next_before(&mut self, before: Option<&str>) -> Result<Option<Excerpt>, String> {
        while self.waiting.is_empty() && !self.has_ended {
            let block = self.reader.next(&mut self.walk)?;
            self.has_ended = block.is_none();
            for excerpt in block.unwrap_or_default() {
                if self.lost_groups.contains(&group(&excerpt.id)?) {
                    self.waiting.push_back(excerpt);
                }
            }
        }
        let is_due = self.waiting.front().is_some_and(|next| before.is_none_or(|id| next.id.as_str() < id));
        Ok(if is_due { self.waiting.pop_front() } else { None })
    }
}

fn group(id: &str) -> Result<u16, String> {
    ConversationId::parse(id).map(|id| group_of(&id)).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::testing::node_with;

    const STATUS: &str = r#"{"cluster_id":"0a","leaders_by_group":{},"groups_without_replica":[]}"#;
    const PAGE: &str = r#"{"next_cursor":null,"conversations":[{"id":"fork","status":"active","version":0,
        "last_seq":0,"token_budget":1,"policy":{"strategy":"manual"},"created_at":"1","updated_at":"2"}]}"#;
    const BEING_COPIED: (u16, &str) = (503, r#"{"error":"unavailable","message":"still being copied"}"#);

    #[tokio::test]
    async fn an_unreadable_conversation_is_named_unless_more_nodes_were_lost() {
        let dir = tempfile::tempdir().unwrap();
        let back_up = async |name: &str, later_status: &str| {
            let (client, _) =
                node_with(&[(200, STATUS), (200, PAGE), BEING_COPIED, BEING_COPIED, (200, later_status)]);
            run(&client, &dir.path().join(name), None, false).await
        };
        let said = back_up("a", STATUS).await.unwrap();
        assert!(
            said.contains(": 0 conversations") && said.ends_with("left out fork: still being copied\n"),
            "{said}"
        );
        let said = back_up("b", &STATUS.replace("[]", "[7]")).await.unwrap_err();
        assert!(said.contains("run it again") && !dir.path().join("b").exists(), "{said}");
    }
}
