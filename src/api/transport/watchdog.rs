//! A stream, plain or TLS, that fails if its peer does not keep up.
//!
//! hyper and tungstenite wait forever: for the rest of a request head, for the next request, for a peer to
//! read what was written. This wrapper makes the stream fail instead, so that a slow peer costs bounded time,
//! whatever protocol runs on the connection. Each connection has one timer, which is moved only when
//! necessary: a connection in use costs hardly any timer work.
//!
//! Slow request bodies are handled in [`super::body`], because only the handler knows whether it wants a
//! body.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

use super::activity::Activity;
use super::limits::Timeouts;
use super::response_budget::STALL_MAX;
use crate::metrics::Metrics;

/// A stream with its timers.
pub(crate) struct Watched<S = TcpStream> {
    stream: S,
    activity: Arc<Activity>,
    timeouts: Timeouts,
    metrics: Metrics,
    timer: Pin<Box<Sleep>>,
    /// The number of complete request heads at the last check.
    started_seen: u64,
    /// When the first byte of a head arrived that is still incomplete. For the first head, when the
    /// connection was made.
    head_since: Option<Instant>,
    idle_since: Option<Instant>,
    stalled_since: Option<Instant>,
    /// When to look next for HTTP/2 responses that the peer does not take.
    unsent_due: Instant,
    is_http2: bool,
    is_fresh: bool,
}

impl<S> Watched<S> {
    pub(crate) fn new(
        stream: S,
        activity: Arc<Activity>,
        timeouts: Timeouts,
        metrics: Metrics,
    ) -> Watched<S> {
        let now = Instant::now();
        Watched {
            stream,
            activity,
            timeouts,
            metrics,
            timer: Box::pin(tokio::time::sleep_until(now + timeouts.head)),
            started_seen: 0,
            head_since: Some(now),
            idle_since: None,
            stalled_since: None,
            unsent_due: now + timeouts.write,
            is_http2: false,
            is_fresh: true,
        }
    }

    /// Called when bytes have arrived.
    fn on_bytes(&mut self, bytes: &[u8]) {
        if self.is_fresh {
            self.is_fresh = false;
            self.is_http2 = bytes.starts_with(b"PRI");
            if self.is_http2 {
                self.unsent_due = Instant::now();
            }
        }
        self.idle_since = None;
        self.settle_head();
        if self.head_since.is_none() && !self.activity.is_busy() {
            self.head_since = Some(Instant::now());
        }
    }

    /// Stops waiting for the head if the service has received it.
    fn settle_head(&mut self) {
        let started = self.activity.started();
        if started != self.started_seen {
            self.started_seen = started;
            self.head_since = None;
        }
    }

    /// When the peer has kept the server waiting too long for more bytes. `None` while the server does not
    /// wait for it.
    fn read_due(&mut self) -> Option<Instant> {
        self.settle_head();
        if self.activity.is_busy() || self.activity.is_upgraded() {
            self.idle_since = None;
            return None;
        }
        match self.head_since {
            // HTTP/2 connections also carry frames that belong to no request, so only the first head has a
            // deadline.
            Some(since) if !self.is_http2 || self.started_seen == 0 => Some(since + self.timeouts.head),
            _ => Some(*self.idle_since.get_or_insert_with(Instant::now) + self.timeouts.idle),
        }
    }

    /// Ready once `due` has passed. The timer is only moved to fire earlier, or after it has fired.
    fn poll_due(&mut self, cx: &mut Context<'_>, due: Instant) -> Poll<()> {
        if self.timer.deadline() > due {
            self.timer.as_mut().reset(due);
        }
        while self.timer.as_mut().poll(cx).is_ready() {
            if Instant::now() >= due {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(due);
        }
        Poll::Pending
    }

    /// How long the peer may accept no bytes. A shortage can lower this timeout at any time, so callers check
    /// it again every [`STALL_MAX`].
    fn write_timeout(&self) -> Duration {
        if self.activity.must_make_room() { STALL_MAX } else { self.timeouts.write }
    }

    /// Aborts responses that the peer does not take. Ready if the whole connection must be closed for that.
    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.poll_due(cx, self.unsent_due).is_ready() {
            let checked = self.activity.unsent.end_stalled(self.write_timeout());
            self.metrics.slow_streams_closed_total.inc_by(checked.stalled);
            if checked.is_stuck {
                return Poll::Ready(());
            }
            self.unsent_due = Instant::now() + if self.is_http2 { STALL_MAX } else { self.timeouts.write };
        }
        Poll::Pending
    }

    fn on_write<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled_since = None;
            self.idle_since = None;
            return written;
        }
        let since = *self.stalled_since.get_or_insert_with(Instant::now);
        while let Some(left) =
            self.write_timeout().checked_sub(since.elapsed()).filter(|left| !left.is_zero())
        {
            ready!(self.poll_due(cx, Instant::now() + left.min(STALL_MAX)));
        }
        self.metrics.slow_streams_closed_total.inc();
        Poll::Ready(Err(timed_out("the peer does not read")))
    }
}

fn timed_out(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, why)
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        match Pin::new(&mut this.stream).poll_read(cx, buf) {
            Poll::Ready(Ok(())) => {
                this.on_bytes(&buf.filled()[before..]);
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            // This needs no check for HTTP/2: over HTTP/1 no responses are recorded.
            Poll::Pending if this.poll_unsent(cx).is_ready() => {
                Poll::Ready(Err(timed_out("the peer does not read its response")))
            }
            Poll::Pending => match this.read_due() {
                Some(due) => this.poll_due(cx, due).map(|()| Err(timed_out("no request in time"))),
                None => Poll::Pending,
            },
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(cx, buf);
        this.on_write(cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(cx, bufs);
        this.on_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        match Pin::new(&mut this.stream).poll_flush(cx) {
            // A TLS stream may still hold bytes that the peer does not take. A plain stream is always
            // flushed.
            Poll::Pending => this.on_write(cx, Poll::Pending),
            done => done,
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::super::response_budget::Shortage;
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    const SHORT: Duration = Duration::from_millis(100);
    const LONG: Duration = Duration::from_secs(20);

    /// Both ends of a connection. The server's end is watched.
    async fn connected(timeouts: Timeouts) -> (Watched, TcpStream, Arc<Activity>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let (client, server) = tokio::join!(TcpStream::connect(address), listener.accept());
        let activity = Arc::new(Activity::default());
        let stream = server.expect("accepted").0;
        let watched = Watched::new(stream, activity.clone(), timeouts, Metrics::new());
        (watched, client.expect("connected"), activity)
    }

    /// Reads once: the number of bytes, or the error if the stream gave up.
    async fn read(watched: &mut Watched) -> Result<usize, io::ErrorKind> {
        let mut buffer = [0; 64];
        let read = timeout(LONG, watched.read(&mut buffer)).await.expect("ends in time");
        read.map_err(|error| error.kind())
    }

    fn timeouts(head: Duration, idle: Duration) -> Timeouts {
        Timeouts { head, idle, write: LONG }
    }

    #[tokio::test]
    async fn a_peer_that_is_silent_before_or_within_a_head_is_cut_off() {
        let (mut watched, mut client, _) = connected(timeouts(SHORT, LONG)).await;
        assert_eq!(read(&mut watched).await, Err(io::ErrorKind::TimedOut));
        let (mut watched, mut dripping, _) = connected(timeouts(2 * SHORT, LONG)).await;
        let drip = async {
            while dripping.write_all(b"G").await.is_ok() {
                tokio::time::sleep(SHORT / 4).await;
            }
        };
        let reading = async { while read(&mut watched).await.is_ok() {} };
        tokio::select! {
            () = drip => panic!("the client is not cut off yet"),
            () = reading => {}
        }
        let _ = client.shutdown().await;
    }

    #[tokio::test]
    async fn a_connection_at_work_has_no_deadline_and_an_idle_one_has_its_own() {
        let (mut watched, mut client, activity) = connected(timeouts(SHORT, 3 * SHORT)).await;
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("sent");
        read(&mut watched).await.expect("the head");
        let running = activity.begin();
        assert!(
            timeout(5 * SHORT, watched.read(&mut [0; 8])).await.is_err(),
            "waits while a request is at work"
        );
        drop(running);
        let idle = Instant::now();
        assert!(timeout(2 * SHORT, watched.read(&mut [0; 8])).await.is_err(), "longer than a head may take");
        assert_eq!(read(&mut watched).await, Err(io::ErrorKind::TimedOut));
        assert!(idle.elapsed() >= 3 * SHORT);
    }

    #[tokio::test]
    async fn an_upgraded_connection_may_be_silent() {
        let (mut watched, mut client, activity) = connected(timeouts(SHORT, SHORT)).await;
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("sent");
        read(&mut watched).await.expect("the head");
        drop(activity.begin());
        activity.set_upgraded();
        assert!(timeout(4 * SHORT, watched.read(&mut [0; 8])).await.is_err());
    }

    #[tokio::test]
    async fn a_peer_that_takes_nothing_is_cut_off_and_a_slow_one_is_not() {
        let stalling = Timeouts { write: 3 * SHORT, ..timeouts(LONG, LONG) };
        let (mut watched, _client, _) = connected(stalling).await;
        let written = timeout(LONG, watched.write_all(&vec![0; 64 << 20])).await.expect("ends in time");
        assert_eq!(written.map_err(|error| error.kind()), Err(io::ErrorKind::TimedOut));
        assert_eq!(watched.metrics.slow_streams_closed_total.get(), 1);

        let (mut watched, mut slow, _) = connected(stalling).await;
        let whole = 16 << 20;
        let slowly = async {
            let mut buffer = vec![0; 1 << 20];
            let mut taken = 0;
            while taken < whole {
                taken += slow.read(&mut buffer).await.expect("connected");
                tokio::time::sleep(SHORT / 5).await;
            }
        };
        let content = vec![0; whole];
        let (written, ()) = tokio::join!(watched.write_all(&content), slowly);
        assert!(written.is_ok(), "progress counts, not speed");
    }

    #[tokio::test(start_paused = true)]
    async fn a_shortage_cuts_off_stalled_clients_early_but_no_node() {
        for (is_node, after) in [(false, 3 * STALL_MAX), (true, LONG)] {
            let shortage = Shortage::default();
            let (stream, _client) = tokio::io::duplex(1);
            let activity = Arc::new(Activity::new(shortage.clone()));
            if is_node {
                activity.set_entitled();
            }
            let mut watched = Watched::new(stream, activity, timeouts(LONG, LONG), Metrics::new());
            let begun = Instant::now();
            tokio::spawn(async move {
                tokio::time::sleep(2 * STALL_MAX + SHORT).await;
                shortage.report();
            });
            assert!(watched.write_all(b"unread").await.is_err());
            assert_eq!(begun.elapsed().as_secs(), after.as_secs());
        }
    }
}
