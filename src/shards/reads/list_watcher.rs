//! Tells a waiting listing when to read again. The watcher carries no data: each read is an ordinary listing.
//!
//! It reads again after a change in its list, which a replica here applies or another node
//! [reports](super::list_notices). It also reads again when its node doubts that it knows of every change.
//!
//! Idle workers all wait on an empty list, and the first to wake claims what has entered it. The others find
//! that list empty again, and need no read, which in a cluster would confirm the leaders of all groups.
//!
//! A follower may apply a change up to a second late. Waiting listings do not count as listeners of a group,
//! since a single one would end the batching of all groups.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::peer::Beats;
use crate::shards::blocking::run_blocking;
use crate::shards::routing::placement::GROUPS;
use crate::shards::{ListOrder, ListQuery, ReadError, Shards};
use crate::store::{Label, ListSubscription};

/// The shortest time between two reads of one waiting listing.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// How often a waiting listing is read while its node is in doubt.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The most lists that one watcher subscribes to. One is enough, and further ones only save reads.
const LISTS_MAX: usize = 4;

/// Waits until the result of a listing may have changed.
pub struct ListWatcher {
    shards: Shards,
    /// One of the lists, if the client has the empty page. No read is needed while that list is empty.
    idle_on: Option<Label>,
    /// Each of these lists contains every conversation that matches the query.
    lists: Vec<ListSubscription>,
    doubts: watch::Receiver<()>,
    last_read: Instant,
    /// Each watcher polls at its own times, so that they do not all read together when a leader is lost.
    polls: Beats,
}

#[derive(PartialEq)]
enum Wake {
    Change,
    Doubt,
}

impl Shards {
    /// Starts to watch a listing. Call it before the first read, so that no change is missed. Returns `None`
    /// if the query filters neither by an indexed metadata key nor by the queue.
    pub fn watch_list(
        &self,
        query: &ListQuery,
        has_empty_page: bool,
    ) -> Result<Option<ListWatcher>, ReadError> {
        let attached = self.attached()?;
        let lists = attached.local.lists();
        let indexed = query.metadata.iter().filter_map(|(key, text)| lists.label(key, text));
        let labels = Vec::from_iter(indexed.chain(query.queue.map(Label::of_queue)).take(LISTS_MAX));
        let Some(last) = labels.last().copied() else { return Ok(None) };
        Ok(Some(ListWatcher {
            shards: self.clone(),
            idle_on: has_empty_page.then_some(last),
            lists: labels.into_iter().map(|label| lists.subscribe(label)).collect(),
            doubts: attached.list_doubts.subscribe(),
            last_read: Instant::now(),
            polls: Beats::start(),
        }))
    }

    /// Whether this node has all groups, and their list with this label is empty.
    async fn is_list_empty(&self, label: Label) -> Result<bool, ReadError> {
        let attached = self.attached()?;
        let groups = Vec::from_iter(0..GROUPS);
        if attached.parts(&groups, 0, ListOrder::Updated).here != groups {
            return Ok(false);
        }
        let local = attached.local.clone();
        Ok(run_blocking(move || local.lists().positions(label, None, 1)).await?.is_empty())
    }
}

impl ListWatcher {
    /// Waits until the listing should be read again.
    pub async fn next_read(&mut self) {
        while self.next_wake().await == Wake::Change
            && let Some(label) = self.idle_on
            && matches!(self.shards.is_list_empty(label).await, Ok(true))
        {}
    }

    async fn next_wake(&mut self) -> Wake {
        // A change of a matching conversation wakes all of the lists. So a query for one user of a tenant
        // sleeps through the changes of the tenant's other users.
        let changed = async {
            for list in &mut self.lists {
                list.changed().await;
            }
        };
        let poll_is_due = async {
            // An error means that the node is stopping, which the next read reports.
            let _ = self.doubts.changed().await;
            self.polls.wait(POLL_INTERVAL).await;
        };
        let wake = tokio::select! {
            () = changed => Wake::Change,
            () = poll_is_due => Wake::Doubt,
        };
        sleep_until(self.last_read + READ_INTERVAL_MIN).await;
        self.lists.iter_mut().for_each(ListSubscription::mark_seen);
        self.doubts.mark_unchanged();
        self.last_read = Instant::now();
        wake
    }
}
