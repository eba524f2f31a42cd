//! Reads all that a cluster can still serve, for the commands that save it.
//!
//! A group or a conversation that cannot be read is given up, so that it does not block the others. A cause
//! of failure is waited for only once: otherwise an archive that is down would cost half a minute for every
//! trimmed conversation. If the node is unreachable or no group is left, the command fails as any other.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Method;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::listing;
use super::quorum::{self, Availability};
use super::responses::{Page, parse};
use super::{ATTEMPTS_APART, ATTEMPTS_MAX, Client, ClientError, QUIET_MAX, UNAVAILABLE};
use crate::api::{LOST_MESSAGE, SAFE_TO_RETRY};
use crate::conversation::ConversationId;
use crate::shards::placement::{GROUPS, group_of};

/// How long an outage may last before what it affects is given up.
const PATIENCE: Duration = ATTEMPTS_APART.saturating_mul(ATTEMPTS_MAX as u32);
/// Number of groups that are listed concurrently, to find those that fail.
const CONCURRENT_PROBES: usize = 64;

pub(crate) struct Rescue<'a> {
    pub(crate) client: &'a Client,
    /// The groups that have no leader.
    stale: BTreeSet<u16>,
    /// The nodes that stale groups are read from. Any replica serves a stale group that has none.
    pub(crate) sources: BTreeMap<u16, String>,
    /// The groups that were given up, each with the reason.
    lost: Mutex<BTreeMap<u16, String>>,
    patience: Duration,
    /// The causes of failure that have lasted longer than `patience`, and are not waited for again.
    lasting: Mutex<HashSet<String>>,
    work: Mutex<Work>,
}

/// The time in which the cluster was serving reads.
#[derive(Default)]
struct Work {
    total: Duration,
    last_response: Option<Instant>,
}

impl Work {
    /// Adds the time since the previous response. A gap as long as the pause before a retry was spent
    /// waiting, and does not count.
    fn add_response(&mut self, now: Instant) {
        let gap = self.last_response.replace(now).map(|last| now - last);
        self.total += gap.filter(|gap| *gap < ATTEMPTS_APART).unwrap_or_default();
    }
}

impl<'a> Rescue<'a> {
    /// Reads groups through their leaders. Those without a quorum are given up.
    pub(crate) async fn begin(client: &'a Client) -> Result<Rescue<'a>, ClientError> {
        let rescue = Rescue { patience: PATIENCE, ..Rescue::after_outage(client, BTreeSet::new()) };
        if let Some(status) = quorum::lasting_loss(client).await {
            rescue.lose_without_quorum(&status)?;
        }
        Ok(rescue)
    }

    /// Reads groups through their leaders, and the `stale` groups from replicas. Hardly waits for nodes to
    /// return, since the operator knows of the outage.
    pub(crate) fn after_outage(client: &'a Client, stale: BTreeSet<u16>) -> Rescue<'a> {
        let (sources, lost, lasting, work) = Default::default();
        Rescue { client, stale, sources, lost, patience: ATTEMPTS_APART, lasting, work }
    }

    /// How long the cluster has served these reads, without the time in which they waited for it.
    pub(crate) fn work(&self) -> Duration {
        self.work.lock().total
    }

    /// The groups that were given up and are `wanted`, each with the reason.
    pub(crate) fn lost(&self, wanted: impl Fn(u16) -> bool) -> BTreeMap<u16, String> {
        let lost = self.lost.lock();
        lost.iter().filter(|(group, _)| wanted(**group)).map(|(group, why)| (*group, why.clone())).collect()
    }

    /// The parameters that make a read of this conversation go to the source of its group, if that is stale.
    pub(crate) fn source_query(&self, id: &str) -> String {
        let Some(group) = group(id).filter(|group| self.stale.contains(group)) else { return String::new() };
        let source = self.sources.get(&group).map(|node| format!("&source={node}"));
        format!("&consistency=local{}", source.unwrap_or_default())
    }

    /// The groups that are left: those with a leader, and the stale ones.
    pub(crate) fn groups(&self) -> (Vec<u16>, Vec<u16>) {
        let lost = self.lost.lock();
        (0..GROUPS).filter(|group| !lost.contains_key(group)).partition(|group| !self.stale.contains(group))
    }

    /// Gives up groups. Fails if none is left.
    pub(crate) fn lose(&self, groups: impl IntoIterator<Item = u16>, why: &str) -> Result<(), ClientError> {
        let mut lost = self.lost.lock();
        for group in groups {
            lost.entry(group).or_insert_with(|| why.to_owned());
        }
        if lost.len() == usize::from(GROUPS) { Err(ClientError::Outage(why.to_owned())) } else { Ok(()) }
    }

    /// Gives up a group that has another source. Unlike [`Self::lose`], this does not fail if no group is
    /// left.
    pub(crate) fn pass_over(&self, group: u16, why: String) {
        self.lost.lock().insert(group, why);
    }

    fn lose_without_quorum(&self, status: &Availability) -> Result<(), ClientError> {
        let groups = status.groups_without_quorum.iter().copied();
        self.lose(groups.filter(|group| !self.stale.contains(group)), &status.problem().unwrap_or_default())
    }

    /// Fails like a read of this conversation would, if its group was given up.
    pub(crate) fn check_group_of(&self, id: &str) -> Result<(), ClientError> {
        let Some(group) = group(id).filter(|group| self.lost.lock().contains_key(group)) else {
            return Ok(());
        };
        let said = format!("its group {group} cannot be read");
        Err(ClientError::Rejected { status: 503, code: GROUP_LOST.to_owned(), current_version: None, said })
    }

    /// Turns an error about unreadable data into the reason for leaving that data out. Other errors, which
    /// would hit the next request too, are returned as errors.
    pub(crate) async fn reason(&self, error: ClientError) -> Result<String, ClientError> {
        if !is_about_data(&error) {
            return Err(error);
        }
        // Each further request to a group without a quorum would take seconds to fail.
        if matches!(&error, ClientError::Rejected { code, .. } if code == UNAVAILABLE)
            && let Some(status) = quorum::status(self.client).await
        {
            self.lose_without_quorum(&status)?;
        }
        // Of the internal errors, only that of a lost message tells the operator what to do.
        if matches!(&error, ClientError::Rejected { status: 500, said, .. } if !said.contains(LOST_MESSAGE)) {
            return Ok("the node cannot read it: see its log, and try another node".to_owned());
        }
        Ok(cause_of(&error))
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Bytes, ClientError> {
        let mut retries = self.retries();
        loop {
            match self.client.exchange(Method::GET, path, Bytes::new()).await {
                Err(error) => retries.wait_after(error).await?,
                Ok(response) => {
                    self.work.lock().add_response(Instant::now());
                    return Ok(response);
                }
            }
        }
    }

    pub(crate) fn retries(&self) -> Retries<'_> {
        Retries { rescue: self, since: Instant::now(), attempts: 0 }
    }

    /// A page of the listing of the groups that are left. Groups that make it fail are given up.
    pub(crate) async fn list(&self, query: &str) -> Result<Page, ClientError> {
        loop {
            let (current, stale) = self.groups();
            let path = self.list_path(&current, &stale, query);
            let error = match self.get(&path).await {
                Ok(page) => return parse(&page, &path),
                Err(error) if is_about_data(&error) => error,
                Err(ClientError::Rejected { status: 403, .. }) if !self.lost.lock().is_empty() => {
                    let why = self.lost(|_| true).into_values().next().unwrap_or_default();
                    return Err(ClientError::Outage(format!("{why}. {NEEDS_RIGHT}")));
                }
                Err(error) => return Err(error),
            };
            let why = error.to_string();
            let lost_before = self.lost.lock().len();
            let has_lost_more = || self.lost.lock().len() > lost_before;
            self.reason(error).await?;
            if !has_lost_more() {
                self.probe(query).await.map_err(|error| match error {
                    ClientError::Rejected { status: 403, .. } => {
                        ClientError::Outage(format!("{why}. {NEEDS_RIGHT}"))
                    }
                    error => error,
                })?;
            }
            if !has_lost_more() {
                return Err(ClientError::Outage(why));
            }
        }
    }

    /// Lists each group alone, and gives up those for which that fails.
    async fn probe(&self, query: &str) -> Result<(), ClientError> {
        let (current, stale) = self.groups();
        let current = current.into_iter().map(|group| (group, self.list_path(&[group], &[], query)));
        let stale = stale.into_iter().map(|group| (group, self.list_path(&[], &[group], query)));
        let probes =
            stream::iter(current.chain(stale)).map(async |(group, path)| (group, self.get(&path).await));
        let mut probes = probes.buffer_unordered(CONCURRENT_PROBES);
        while let Some((group, response)) = probes.next().await {
            match response {
                Ok(_) => {}
                Err(error) if is_about_data(&error) => self.lose([group], &cause_of(&error))?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The path that lists these groups. Uses the public listing if all groups are current, since that needs
    /// fewer rights.
    fn list_path(&self, current: &[u16], stale: &[u16], query: &str) -> String {
        if current.len() == usize::from(GROUPS) {
            return format!("{}?{query}", listing::PATH);
        }
        let list = |groups: &[u16]| groups.iter().map(u16::to_string).collect::<Vec<_>>().join(",");
        let mut path =
            format!("/internal/conversations?{query}&current={}&stale={}", list(current), list(stale));
        let mut by_source = BTreeMap::<&str, Vec<u16>>::new();
        for (group, node) in self.sources.iter().filter(|(group, _)| stale.contains(group)) {
            by_source.entry(node).or_default().push(*group);
        }
        if !by_source.is_empty() {
            path += "&sources=";
            path.extend(by_source.iter().map(|(node, groups)| format!("{node}:{};", list(groups))));
        }
        path
    }
}

const NEEDS_RIGHT: &str = "Saving the other groups needs a key with the right `backup`";
/// The code of the error for a conversation that was not asked for, because its group was given up.
const GROUP_LOST: &str = "group_lost";

/// The attempts of one request.
pub(crate) struct Retries<'a> {
    rescue: &'a Rescue<'a>,
    since: Instant,
    attempts: usize,
}

impl Retries<'_> {
    /// Waits until the next attempt, or returns the error if there should be none.
    pub(crate) async fn wait_after(&mut self, error: ClientError) -> Result<(), ClientError> {
        let Rescue { client, patience, lasting, .. } = self.rescue;
        self.attempts += usize::from(!client.is_waiting_its_turn(&error));
        if !client.is_transient(&error) {
            return Err(error);
        }
        let is_over = self.attempts == ATTEMPTS_MAX;
        if is_about_data(&error) {
            // Remove the numbers of groups and events from the cause, since they differ from one request to
            // the next.
            let cause = error.to_string().replace(char::is_numeric, "");
            let mut lasting = lasting.lock();
            if is_over || lasting.contains(&cause) || self.attempts > 1 && self.since.elapsed() >= *patience {
                lasting.insert(cause);
                return Err(error);
            }
        } else if is_over {
            return Err(error);
        }
        if self.since.elapsed() >= QUIET_MAX {
            client.report_retry(&error);
        }
        sleep(ATTEMPTS_APART).await;
        Ok(())
    }
}

/// Whether the node works, but cannot read what was asked for.
fn is_about_data(error: &ClientError) -> bool {
    let codes = [UNAVAILABLE, "archive_unavailable", "internal", GROUP_LOST];
    matches!(error, ClientError::Rejected { code, .. } if codes.contains(&code.as_str()))
}

/// The server's message, without the advice to retry.
fn cause_of(error: &ClientError) -> String {
    error.to_string().trim_start_matches(SAFE_TO_RETRY).to_owned()
}

pub(crate) fn group(id: &str) -> Option<u16> {
    ConversationId::parse(id).ok().map(|id| group_of(&id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::testing::node_with;

    const NO_ROW: (u16, &str) = (503, r#"{"error":"archive_unavailable","message":"no seq 1"}"#);
    const NO_OTHER_ROW: (u16, &str) = (503, r#"{"error":"archive_unavailable","message":"no seq 20"}"#);
    const NO_LEADER: (u16, &str) = (503, r#"{"error":"unavailable","message":"no leader"}"#);

    #[test]
    fn waiting_is_not_work() {
        let (mut work, begun) = (Work::default(), Instant::now());
        for at_ms in [0, 100, 300, 20_300, 20_350] {
            work.add_response(begun + Duration::from_millis(at_ms));
        }
        assert_eq!(work.total, Duration::from_millis(350));
    }

    #[tokio::test]
    async fn each_cause_of_failure_is_waited_for_once() {
        let (client, asked) = node_with(&[NO_ROW, NO_ROW, NO_OTHER_ROW, NO_LEADER, (200, "page")]);
        let rescue = Rescue::after_outage(&client, BTreeSet::new());
        for why in ["no seq 1", "no seq 20"] {
            assert_eq!(rescue.reason(rescue.get("/").await.unwrap_err()).await.unwrap(), why);
        }
        assert_eq!(asked.lock().len(), 3);
        assert_eq!(rescue.get("/").await.unwrap(), "page");
    }

    #[tokio::test]
    async fn groups_that_lose_their_quorum_are_no_longer_listed() {
        let status = r#"{"groups_without_quorum":[0,1],"nodes":[{"name":"b","link":"down"}]}"#;
        let page = r#"{"conversations":[],"next_cursor":null}"#;
        let (client, asked) = node_with(&[NO_LEADER, NO_LEADER, (200, status), (200, page)]);
        let rescue = Rescue::after_outage(&client, BTreeSet::from([1]));
        rescue.list("limit=1").await.unwrap();
        assert_eq!(
            rescue.lost(|_| true).into_keys().collect::<Vec<_>>(),
            [0],
            "a stale group needs no quorum"
        );
        let last = asked.lock().pop().unwrap();
        assert!(last.contains("&current=2,3,") && last.contains("&stale=1 "), "{last}");
    }
}
