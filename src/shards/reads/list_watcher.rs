//! Tells a waiting listing when to read again. The watcher carries no data: each read is an ordinary listing.
//!
//! A node that replicates every group applies every change, so it reads again only after a change in the
//! list. Any other node also polls: one of a larger cluster, or one that is cut off from a leader.
//!
//! A follower may apply a change up to a second late. Waiting listings do not count as listeners of a group,
//! since a single one would end the batching of all groups.

use std::sync::Weak;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::peer::Beats;
use crate::shards::handle::ShardsState;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::placement::GROUPS;
use crate::shards::{ListQuery, ReadError, Shards};
use crate::store::{Label, ListSubscription};

/// The shortest time between two reads of one waiting listing.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// How often a waiting listing is read on a node that does not apply every change.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often a node with waiting listings checks whether it applies every change.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The most lists that one watcher subscribes to. One is enough, and further ones only save reads.
const LISTS_MAX: usize = 4;

/// Waits until the result of a listing may have changed.
pub struct ListWatcher {
    /// Each of these lists contains every conversation that matches the query.
    lists: Vec<ListSubscription>,
    misses_changes: watch::Receiver<bool>,
    last_read: Instant,
    /// Each watcher polls at its own times, so that they do not all read together when a leader is lost.
    polls: Beats,
}

impl Shards {
    /// Starts to watch a listing. Call it before the first read, so that no change is missed. Returns `None`
    /// if the query filters neither by an indexed metadata key nor by the queue.
    pub fn watch_list(&self, query: &ListQuery) -> Result<Option<ListWatcher>, ReadError> {
        let attached = self.attached()?;
        let lists = attached.local.lists();
        let indexed = query.metadata.iter().filter_map(|(key, text)| lists.label(key, text));
        let labels = indexed.chain(query.queue.map(|_| Label::QUEUES));
        let lists: Vec<_> = labels.take(LISTS_MAX).map(|label| lists.subscribe(label)).collect();
        if lists.is_empty() {
            return Ok(None);
        }
        let misses_changes = attached.misses_changes.subscribe();
        Ok(Some(ListWatcher { lists, misses_changes, last_read: Instant::now(), polls: Beats::start() }))
    }
}

impl ListWatcher {
    /// Waits until the listing should be read again.
    pub async fn next_read(&mut self) {
        // A change of a matching conversation wakes all of the lists. So a query for one user of a tenant
        // sleeps through the changes of the tenant's other users.
        let changed = async {
            for list in &mut self.lists {
                list.changed().await;
            }
        };
        let poll_is_due = async {
            // An error means that the node is stopping, which the next read reports.
            let _ = self.misses_changes.wait_for(|misses| *misses).await;
            self.polls.wait(POLL_INTERVAL).await;
        };
        tokio::select! {
            () = changed => {}
            () = poll_is_due => {}
        }
        sleep_until(self.last_read + READ_INTERVAL_MIN).await;
        self.lists.iter_mut().for_each(ListSubscription::mark_seen);
        self.last_read = Instant::now();
    }
}

impl Attached {
    /// Whether this node has a replica of every group, and each can reach its leader and a majority.
    fn applies_every_change(&self) -> bool {
        (0..GROUPS).all(|group| {
            self.readable(group).is_some_and(|replica| replica.leader().is_some() && replica.has_majority())
        })
    }
}

/// Tells the waiting listings whether they must poll. Ends when the shards are dropped.
pub(in crate::shards) async fn report_missed_changes(shards: Weak<ShardsState>, beats: Beats) {
    loop {
        beats.wait(CHECK_INTERVAL).await;
        let Some(shards) = shards.upgrade().map(Shards) else { return };
        if let Ok(attached) = shards.attached()
            && attached.misses_changes.receiver_count() > 0
        {
            let misses = !attached.applies_every_change();
            attached.misses_changes.send_if_modified(|known| std::mem::replace(known, misses) != misses);
        }
    }
}
