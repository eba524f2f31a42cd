//! One quorum round confirms all reads of a group that arrived before it began.

use std::mem;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Why a read could not be confirmed. Reads have no effect, so they can always be retried.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadFailure {
    #[error("this node does not lead the group")]
    NotLeader,
    #[error("{0}")]
    Unavailable(String),
}

/// The reads of one group that wait for their log index.
#[derive(Default)]
pub(super) struct ReadBarrier(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    /// Whether a round is in progress. That round cannot confirm reads that arrived after it began.
    running: bool,
    reads: Vec<oneshot::Sender<Result<u64, ReadFailure>>>,
}

impl ReadBarrier {
    /// Returns the result of a `round` for `of` that began after this call. All reads that wait at that
    /// moment share the round.
    pub(super) async fn confirm<T, R>(
        self: &Arc<Self>,
        of: &Weak<T>,
        round: impl Fn(Arc<T>) -> R + Send + 'static,
    ) -> Result<u64, ReadFailure>
    where
        T: Send + Sync + 'static,
        R: Future<Output = Result<u64, ReadFailure>> + Send + 'static,
    {
        let (tx, rx) = oneshot::channel();
        let start = {
            let mut waiting = self.0.lock();
            waiting.reads.push(tx);
            !mem::replace(&mut waiting.running, true)
        };
        if start {
            // The rounds run in a task of their own, because the reader that starts them may give up before
            // the others are served.
            tokio::spawn(self.clone().rounds(of.clone(), round));
        }
        rx.await.unwrap_or_else(|_| Err(ReadFailure::Unavailable("the node is stopping".into())))
    }

    async fn rounds<T, R>(self: Arc<Self>, of: Weak<T>, round: impl Fn(Arc<T>) -> R)
    where
        R: Future<Output = Result<u64, ReadFailure>>,
    {
        loop {
            let reads = {
                let mut waiting = self.0.lock();
                if waiting.reads.is_empty() {
                    waiting.running = false;
                    return;
                }
                mem::take(&mut waiting.reads)
            };
            let unavailable = |why: &str| Err(ReadFailure::Unavailable(why.into()));
            let confirmed = match of.upgrade() {
                // After a panic, later reads must still be served.
                Some(of) => AssertUnwindSafe(round(of))
                    .catch_unwind()
                    .await
                    .unwrap_or_else(|_| unavailable("the node failed while it confirmed the read")),
                None => unavailable("the node is stopping"),
            };
            for read in reads {
                // Fails if the reader has given up.
                let _ = read.send(confirmed.clone());
            }
        }
    }
}
