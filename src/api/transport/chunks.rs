//! Sends responses over HTTP/2 in chunks, so that a response that the peer does not take is noticed and
//! ended.
//!
//! An HTTP/2 peer may stop reading one stream while the others on its connection go on. No timeout of the
//! socket notices that, and hyper waits forever, with all the memory that the response holds. So hyper gets a
//! response chunk by chunk, and drops each chunk once it has sent it. If no chunk of a response is sent for
//! too long, the response's task is aborted. This resets its stream and leaves the other streams alone. The
//! task ends when hyper has the last chunk. If the peer does not take what hyper has then, the whole
//! connection is closed.

use std::future::Future;
use std::sync::Arc;

use axum::body::Body;
use futures_util::FutureExt;
use futures_util::future::{AbortHandle, Abortable};
use http_body::Body as _;
use hyper::rt::Executor;

use super::activity::Activity;
use super::guarded_body::guarded;

/// The default size of an HTTP/2 frame. A peer may ask for larger ones.
const CHUNK_BYTES: usize = 16 << 10;

tokio::task_local! {
    /// Aborts the current task, and with it the response that the task makes and sends.
    static END: AbortHandle;
}

/// Runs the tasks of HTTP/2 connections, one for each response, so that each can be aborted.
#[derive(Clone, Copy)]
pub(crate) struct ResponseExecutor;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for ResponseExecutor {
    fn execute(&self, task: F) {
        let (end, ended) = AbortHandle::new_pair();
        tokio::spawn(END.scope(end, Abortable::new(task, ended).map(drop)));
    }
}

/// Splits the body of a response into chunks. `number` is the number of the response on its connection. Must
/// be called in the task that sends the response.
pub(crate) fn in_chunks(body: Body, activity: Arc<Activity>, number: u64) -> Body {
    if body.is_end_stream() {
        return body;
    }
    let chunked = ChunkedResponse { activity, number, end: END.try_with(AbortHandle::clone).ok() };
    guarded(body, CHUNK_BYTES, move || chunked.hand_out())
}

/// A response that hyper gets chunk by chunk.
struct ChunkedResponse {
    activity: Arc<Activity>,
    number: u64,
    end: Option<AbortHandle>,
}

impl ChunkedResponse {
    /// Counts a chunk as unsent until the returned value is dropped.
    fn hand_out(&self) -> Unsent {
        self.activity.unsent.add(self.number, self.end.as_ref());
        Unsent { activity: self.activity.clone(), number: self.number }
    }
}

impl Drop for ChunkedResponse {
    fn drop(&mut self) {
        self.activity.unsent.set_complete(self.number);
    }
}

/// Counts a chunk as unsent until hyper drops the chunk, and with it this guard.
struct Unsent {
    activity: Arc<Activity>,
    number: u64,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.activity.unsent.remove(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use http_body_util::BodyExt;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);
    const STEP: Duration = Duration::from_secs(20);

    /// A response of this many chunks, as hyper gets it, and the handle that aborts its task.
    fn response_body(activity: &Arc<Activity>, number: u64, chunks: usize) -> (Body, AbortHandle) {
        let (end, _) = AbortHandle::new_pair();
        let body = Body::from(vec![7; chunks * CHUNK_BYTES]);
        let making = END.sync_scope(end.clone(), || in_chunks(body, activity.clone(), number));
        (making, end)
    }

    async fn next(body: &mut Body) -> Bytes {
        body.frame().await.expect("one more").expect("whole").into_data().expect("data")
    }

    #[tokio::test]
    async fn a_response_is_the_same_in_chunks() {
        let activity = Arc::new(Activity::default());
        let whole: Vec<u8> = (0..3 * CHUNK_BYTES + 5).map(|n| (n % 251) as u8).collect();
        let mut body = in_chunks(Body::from(whole.clone()), activity.clone(), 0);
        assert_eq!(body.size_hint().exact(), Some(whole.len() as u64));
        let mut lengths = Vec::new();
        let mut joined = Vec::new();
        while !body.is_end_stream() {
            let chunk = next(&mut body).await;
            lengths.push(chunk.len());
            joined.extend_from_slice(&chunk);
        }
        assert_eq!((lengths, joined), (vec![CHUNK_BYTES, CHUNK_BYTES, CHUNK_BYTES, 5], whole));
        assert!(activity.unsent.is_empty(), "all were sent");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_response_that_the_peer_does_not_read_is_ended() {
        let activity = Arc::new(Activity::default());
        let (mut slow, slow_end) = response_body(&activity, 0, 9);
        let (mut stalled, stalled_end) = response_body(&activity, 1, 9);
        let (_never_polled, quiet_end) = response_body(&activity, 2, 9);
        let mut queued = std::collections::VecDeque::from([next(&mut slow).await, next(&mut slow).await]);
        let unsent = next(&mut stalled).await;
        tokio::time::advance(STEP).await;
        queued.pop_front();
        let checked = activity.unsent.end_stalled(TIMEOUT);
        assert_eq!((checked.stalled, checked.is_stuck), (0, false));
        queued.push_back(next(&mut slow).await);
        tokio::time::advance(STEP).await;
        let checked = activity.unsent.end_stalled(TIMEOUT);
        assert_eq!((checked.stalled, checked.is_stuck), (1, false));
        let ended = [&slow_end, &stalled_end, &quiet_end].map(AbortHandle::is_aborted);
        assert_eq!(ended, [false, true, false]);
        drop((stalled, unsent, queued));
        assert!(activity.unsent.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_unsent_response_whose_task_has_ended_closes_the_connection() {
        let activity = Arc::new(Activity::default());
        let (mut body, end) = response_body(&activity, 0, 1);
        let _unsent = next(&mut body).await;
        drop(body);
        tokio::time::advance(STEP).await;
        assert!(!activity.unsent.end_stalled(TIMEOUT).is_stuck);
        tokio::time::advance(STEP).await;
        assert!(activity.unsent.end_stalled(TIMEOUT).is_stuck && !end.is_aborted());
    }
}
