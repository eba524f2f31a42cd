//! Gets read indexes from leaders on other nodes. Concurrent reads of a group share calls: while one call is
//! in progress, new reads wait for the next one.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::links::{Links, ReadIndex};
use crate::shards::Unavailable;

/// The leader to ask, and the group.
type Key = (u128, u16);
type Waiters = Vec<oneshot::Sender<ReadIndex>>;

/// The calls in progress.
///
/// A key is in `waiting` exactly as long as its [`Indexes::serve`] task runs. So [`Indexes::one`] never has
/// more than one call to a leader for a group in progress, and no read waits without a task that will serve
/// it.
#[derive(Clone)]
pub(super) struct Indexes {
    links: Arc<dyn Links>,
    /// For each call in progress, the reads that wait for the next one. The index of the current call would
    /// be too old for them, since it was asked for before they began.
    waiting: Arc<Mutex<HashMap<Key, Waiters>>>,
}

impl Indexes {
    pub(super) fn new(links: Arc<dyn Links>) -> Self {
        Self { links, waiting: Arc::default() }
    }

    /// Returns a group's read index that was asked for after this method was called.
    pub(super) async fn one(&self, leader: u128, group: u16) -> ReadIndex {
        let (sender, receiver) = oneshot::channel();
        match self.waiting.lock().entry((leader, group)) {
            Entry::Occupied(mut next) => next.get_mut().push(sender),
            Entry::Vacant(none) => {
                none.insert(Vec::new());
                // In its own task, since the read that started the call may be cancelled while others wait.
                tokio::spawn(self.clone().serve((leader, group), vec![sender]));
            }
        }
        receiver.await.unwrap_or(ReadIndex::Failed(Unavailable::Stopping))
    }

    /// Returns the read indexes of several groups, in the same order, with one call.
    pub(super) async fn many(&self, leader: u128, groups: &[u16]) -> Vec<ReadIndex> {
        let failed = |why| vec![ReadIndex::Failed(why); groups.len()];
        match self.links.read_indexes(leader, groups).await {
            Ok(indexes) if indexes.len() == groups.len() => indexes,
            Ok(_) => failed(Unavailable::OtherGroups),
            Err(why) => failed(why),
        }
    }

    async fn serve(self, key: Key, mut waiters: Waiters) {
        loop {
            let mut indexes = self.many(key.0, &[key.1]).await;
            let index = indexes.pop().expect("one group, one index");
            for waiter in waiters {
                // Sending fails only if the read was cancelled.
                let _ = waiter.send(index.clone());
            }
            let mut waiting = self.waiting.lock();
            waiters = waiting.get_mut(&key).map(std::mem::take).unwrap_or_default();
            if waiters.is_empty() {
                waiting.remove(&key);
                return;
            }
        }
    }
}
