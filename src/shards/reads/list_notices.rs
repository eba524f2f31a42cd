//! Tells a node with waiting listings which lists have changed in the groups that it does not host.
//!
//! For each such group, the node picks one host as its *source*, and keeps a call open at each source. The
//! source responds with a *notice*: the labels of the lists that have changed. A notice only wakes waiting
//! listings, which then read as usual. So it carries no data and needs no order.
//!
//! Whenever a change may have been missed, the node raises a *doubt*, and each waiting listing reads once.
//! That happens after a gap in a source's numbering, after a notice that would be too large, and when a group
//! gets another source. It happens every second while a source is out of reach, rejects the call, or
//! has a replica that is cut off, and likewise for a replica here. Waiting listings then poll.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::list::Parts;
use crate::peer::Beats;
use crate::shards::handle::ShardsState;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::links::{NOTICE_WAIT_MAX, Notice, NoticeQuery};
use crate::shards::routing::placement::GROUPS;
use crate::shards::{ListOrder, Shards};
use crate::store::ChangedLists;

/// How often a node with waiting listings checks its own replicas and its sources.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a source looks for changes. All changes of one interval share a notice.
const NOTICE_INTERVAL: Duration = Duration::from_millis(250);
/// The most lists in one notice, which then takes 36 KiB.
const NOTICE_LABELS_MAX: usize = 4_096;

/// Another node that reports the changes of some groups.
struct Source {
    groups: Vec<u16>,
    /// Ends when a call fails.
    listener: AbortOnDropHandle<()>,
}

/// Keeps a source for each group that is not hosted here, while listings wait. Ends when the shards are
/// dropped.
pub(in crate::shards) async fn follow_changes(shards: Weak<ShardsState>, beats: Beats) {
    let groups: Vec<u16> = (0..GROUPS).collect();
    let mut sources: BTreeMap<u128, Source> = BTreeMap::new();
    loop {
        beats.wait(CHECK_INTERVAL).await;
        let Some(node) = shards.upgrade().map(Shards::of) else { return };
        let Ok(attached) = node.attached() else { continue };
        attached.local.lists().change_log().stop_if_unread();
        if attached.list_doubts.receiver_count() == 0 {
            sources.clear();
            continue;
        }
        let Parts { here, elsewhere, nowhere } = attached.parts(&groups, 0, ListOrder::Id);
        let followed = sources.len();
        sources.retain(|host, source| {
            elsewhere.get(host) == Some(&source.groups) && !source.listener.is_finished()
        });
        let is_unchanged = sources.len() == followed && sources.len() == elsewhere.len();
        if !is_unchanged || !nowhere.is_empty() || !attached.applies_changes_of(here) {
            attached.list_doubts.send_replace(());
        }
        for (host, groups) in elsewhere {
            sources.entry(host).or_insert_with(|| {
                let keys = attached.local.lists().keys().to_vec();
                let query = NoticeQuery { groups: groups.clone(), keys, position: None };
                let listener = AbortOnDropHandle::new(tokio::spawn(listen(node.clone(), host, query)));
                Source { groups, listener }
            });
        }
    }
}

/// Receives the notices of one source, until a call fails or no listing waits any more.
async fn listen(node: Shards, source: u128, mut query: NoticeQuery) {
    let Ok(attached) = node.attached() else { return };
    while attached.list_doubts.receiver_count() > 0
        && let Ok(Notice { labels, next }) = attached.links.list_notice(source, &query).await
    {
        match labels {
            Some(labels) => attached.local.lists().wake(labels),
            None => attached.list_doubts.send_replace(()),
        }
        query.position = Some(next);
    }
}

impl Attached {
    /// Responds to another node once lists have changed, or after [`NOTICE_WAIT_MAX`]. Fails if this node
    /// could miss a change that the query asks for.
    pub(in crate::shards) async fn serve_notice(&self, query: NoticeQuery) -> Result<Notice, String> {
        let lists = self.local.lists();
        if !query.keys.iter().all(|key| lists.keys().contains(key)) {
            return Err("this node indexes other metadata keys".to_owned());
        }
        let groups: BTreeSet<u16> = query.groups.into_iter().collect();
        let respond_by = Instant::now() + NOTICE_WAIT_MAX;
        let mut position = query.position;
        loop {
            self.local.beats().wait(NOTICE_INTERVAL).await;
            let ChangedLists { labels, next } = lists.change_log().since(position, &groups);
            if labels.as_ref().is_some_and(BTreeSet::is_empty) && Instant::now() < respond_by {
                position = Some(next);
                continue;
            }
            if !self.applies_changes_of(groups) {
                return Err("a replica here is missing or cut off".to_owned());
            }
            return Ok(Notice { labels: labels.filter(|labels| labels.len() <= NOTICE_LABELS_MAX), next });
        }
    }

    /// Whether this node has a replica of each of these groups that stays, and that can reach its leader and
    /// a majority.
    fn applies_changes_of(&self, groups: impl IntoIterator<Item = u16>) -> bool {
        groups.into_iter().all(|group| {
            group < GROUPS
                && self.readable(group).is_some_and(|replica| {
                    replica.leader().is_some() && replica.has_majority() && !self.is_leaving(&*replica)
                })
        })
    }
}
