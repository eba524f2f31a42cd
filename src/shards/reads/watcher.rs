//! Follows a conversation's version, wherever its group is hosted.
//!
//! A wake-up only means that reading again is worthwhile. If the group is hosted elsewhere, a host is asked
//! to delay its response until there is a newer version. If the link breaks, another host is asked.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, SelectAll, select_all};
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use crate::conversation::ConversationId;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::placement::group_of;
use crate::shards::routing::route::Route;
use crate::shards::routing::search::Search;
use crate::shards::{ReadError, Shards};
use crate::store::{ERASED, Topic};

/// How often to read again if this node already waits at too many other hosts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pauses after failures, doubling each time.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The result of waiting.
enum News {
    /// There is a newer version, or may be.
    Perhaps,
    /// No newer version yet.
    None,
    /// No host responded, or the host is behind.
    Failed,
}

/// Wakes when a conversation gets a new version. A watcher from [`Shards::watch_replies`] follows the change
/// counter of the replies instead of the version.
pub struct Watcher {
    shards: Shards,
    id: ConversationId,
    topic: Topic,
    /// Set while the group is hosted here.
    local: Option<LocalWatch>,
}

impl Shards {
    /// Follows a conversation's version.
    pub fn watch(&self, id: &ConversationId) -> Result<Watcher, ReadError> {
        self.watch_topic(id, Topic::Version)
    }

    pub(in crate::shards) fn watch_topic(
        &self,
        id: &ConversationId,
        topic: Topic,
    ) -> Result<Watcher, ReadError> {
        let local = self.attached()?.watch_here(id, topic);
        Ok(Watcher { shards: self.clone(), id: id.clone(), topic, local })
    }
}

impl Watcher {
    /// The conversation's newest version here, or [`ERASED`], which exceeds every version. `None` if the
    /// group is hosted elsewhere.
    pub fn version(&self) -> Option<u64> {
        self.local.as_ref().map(LocalWatch::version)
    }

    /// Whether the conversation was erased since this watcher last waited, as far as this node knows by
    /// itself. If the group is hosted elsewhere, only the next read tells.
    pub fn is_erased(&self) -> bool {
        self.version() == Some(ERASED)
    }

    /// Waits until there may be a version greater than `seen`. Always returns if there is one, and sometimes
    /// if there is none. Never returns if the node stops first.
    pub async fn beyond(&mut self, seen: u64) {
        let Ok(attached) = self.shards.attached() else { return std::future::pending().await };
        let group = group_of(&self.id);
        let mut search = Search::new(attached, group);
        let mut pause = PAUSE_MIN;
        if self.is_erased() {
            // The erasure was reported before. The caller may now wait for a new generation, which has
            // another channel.
            self.local = None;
        }
        loop {
            if self.local.is_none() {
                self.local = attached.watch_here(&self.id, self.topic);
            }
            let news = match &mut self.local {
                Some(local) => local.beyond(seen).await,
                None => attached.wait_beyond(&mut search, &self.id, self.topic, seen).await,
            };
            match news {
                News::Perhaps => return,
                // The group may have moved away meanwhile.
                News::None if attached.readable(group).is_some() => {}
                News::None => {
                    self.local = None;
                    // This host may be cut off from the leader. The next one may have a newer version.
                    search.failed();
                }
                News::Failed => {
                    self.local = None;
                    search.failed();
                    sleep(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        }
    }
}

/// Follows the version of this node's replica.
///
/// Hundreds of streams on all cores may wake for one message. Each lock that they share bounces between the
/// cores' caches, so this type takes few locks.
struct LocalWatch {
    versions: watch::Receiver<u64>,
    /// The version that was last marked as seen. Reading the channel takes its lock.
    known: u64,
    /// Yields when groups may have moved. `SelectAll` polls its stream only after that stream was woken, not
    /// on every wake-up of the task.
    moves: SelectAll<BoxStream<'static, ()>>,
}

impl LocalWatch {
    fn version(&self) -> u64 {
        if matches!(self.versions.has_changed(), Ok(false)) { self.known } else { *self.versions.borrow() }
    }

    async fn beyond(&mut self, seen: u64) -> News {
        // A caller that finds nothing new calls again immediately. It must not occupy its thread forever.
        consume_budget().await;
        // Compare the current version, not `known`: the version falls if an erased ID gets a new generation.
        while self.version() <= seen {
            tokio::select! {
                biased;
                changed = self.versions.changed() => match changed {
                    Ok(()) => self.known = *self.versions.borrow_and_update(),
                    Err(_) => return News::Failed,
                },
                Some(()) = self.moves.next() => return News::None,
            }
        }
        News::Perhaps
    }
}

impl Attached {
    fn watch_here(&self, id: &ConversationId, topic: Topic) -> Option<LocalWatch> {
        let moves = select_all([self.placement_changes().boxed()]);
        let mut versions = self.readable(group_of(id))?.store().watch_topic(id, topic).ok()?;
        let known = *versions.borrow_and_update();
        Some(LocalWatch { versions, known, moves })
    }

    /// Asks a host to respond once it has a version greater than `seen`, or after some time.
    async fn wait_beyond(
        &self,
        search: &mut Search<'_>,
        id: &ConversationId,
        topic: Topic,
        seen: u64,
    ) -> News {
        let Some(_permit) = self.call_limits.try_acquire_wait() else {
            sleep(POLL_INTERVAL).await;
            return News::Perhaps;
        };
        let Route::To(node) = search.host() else { return News::Failed };
        match self.links.wait_beyond(node, id, topic, seen).await {
            Ok(version) if version > seen => {
                search.found_at(node);
                News::Perhaps
            }
            // The host is behind, maybe for long.
            Ok(version) if version < seen => News::Failed,
            Ok(_) => News::None,
            Err(_) => News::Failed,
        }
    }
}
