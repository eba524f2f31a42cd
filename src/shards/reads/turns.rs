//! Shares the threads that scan for searches fairly between users.
//!
//! The threads serve scans in the order of arrival. The node that got a request lets only a few scans of each
//! [searcher](crate::shards::Search::searcher) go ahead at a time, here or to other nodes. So a scan waits
//! for at most that many of every other searcher, however many requests they have sent.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of concurrent scans of one searcher. With more than one, waits for other nodes overlap.
pub(in crate::shards) const CONCURRENT: usize = 4;

pub(in crate::shards) struct ScanTurns {
    /// Searches get half of the cores.
    threads: Arc<Semaphore>,
    /// The concurrency limit of each searcher. There is at most one entry for each request in progress, plus
    /// the entries of ended requests, which are removed when the next entry is added.
    searchers: Mutex<HashMap<u64, Weak<Semaphore>>>,
}

impl ScanTurns {
    pub(in crate::shards) fn new(cores: usize) -> ScanTurns {
        ScanTurns { threads: Arc::new(Semaphore::new(cores.div_ceil(2))), searchers: Mutex::default() }
    }

    /// Waits until a searcher may begin another scan.
    pub(in crate::shards) async fn of_searcher(&self, searcher: u64) -> OwnedSemaphorePermit {
        self.limit_of(searcher).acquire_owned().await.expect("it is never closed")
    }

    /// Waits until a thread of this node may scan.
    pub(super) async fn of_thread(&self) -> OwnedSemaphorePermit {
        self.threads.clone().acquire_owned().await.expect("it is never closed")
    }

    fn limit_of(&self, searcher: u64) -> Arc<Semaphore> {
        let mut searchers = self.searchers.lock();
        searchers.get(&searcher).and_then(Weak::upgrade).unwrap_or_else(|| {
            let limit = Arc::new(Semaphore::new(CONCURRENT));
            searchers.retain(|_, limit| limit.strong_count() > 0);
            searchers.insert(searcher, Arc::downgrade(&limit));
            limit
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_scan_waits_for_only_a_few_of_a_busy_searcher() {
        let turns = ScanTurns::new(1);
        let order = Mutex::new(Vec::new());
        let scan = async |searcher| {
            let _turns = (turns.of_searcher(searcher).await, turns.of_thread().await);
            tokio::task::yield_now().await;
            order.lock().push(searcher);
        };
        join_all([1; 20].into_iter().chain([2]).map(scan)).await;
        assert_eq!(order.lock().iter().position(|searcher| *searcher == 2), Some(CONCURRENT));

        turns.of_searcher(3).await.forget();
        assert_eq!(turns.searchers.lock().len(), 1, "idle searchers are forgotten");
    }
}
