//! The accept loop: HTTP/1.1 and HTTP/2 on one port, with upgrades. HTTP/2 is negotiated by ALPN over TLS;
//! without TLS the client must know that it is supported.
//!
//! `axum::serve` sets no timer and no limit, so hyper is driven here directly. Every wait for a peer is
//! bounded ([`super::transport::watchdog`]), the number of connections is limited, and a shutdown finishes
//! the requests in flight within a time limit.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use http::header::CONNECTION;
use http::{HeaderValue, Request, StatusCode, Version};
use http_body::Body as _;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::app::App;
use super::transport::activity::Activity;
use super::transport::chunks::{ResponseExecutor, in_chunks};
use super::transport::connection_caps::ConnectionPermit;
use super::transport::gathered::Gathered;
use super::transport::repoll::repoll;
use super::transport::watchdog::Watched;
use crate::config::PEER_PATH;
use crate::logging::Retried;
use crate::platform;

/// Read and write buffer of an HTTP/1 connection. A request head must fit into it.
const HTTP1_BUFFER_BYTES: usize = 32 << 10;
/// Largest list of headers over HTTP/2.
const HTTP2_HEADERS_BYTES: u32 = 32 << 10;
/// Concurrent requests on one HTTP/2 connection.
const HTTP2_STREAMS_MAX: u32 = 128;
/// Bytes that an HTTP/2 client may send before they are read, per stream and per connection.
const HTTP2_STREAM_WINDOW_BYTES: u32 = 256 << 10;
const HTTP2_CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// Bytes of a response that are queued per HTTP/2 stream.
const HTTP2_SEND_BUFFER_BYTES: usize = 64 << 10;
/// A silent HTTP/2 peer is sent a ping this often. If it does not respond within the timeout, the connection
/// is closed.
const HTTP2_PING_EVERY: Duration = Duration::from_secs(30);
const HTTP2_PING_TIMEOUT: Duration = Duration::from_secs(20);
/// A peer that acknowledges none of the bytes sent to it for this long is gone. Without this limit, a stream
/// would go on writing into the system's send buffer, and the system retransmits for a quarter of an hour.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(60);
/// Pause after a failed accept. The most likely cause is a lack of file descriptors, which does not end
/// immediately.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// How long a connection with a reserved slot may take to show that it comes from another node or from
/// monitoring.
const SHOWS_MAX: Duration = Duration::from_secs(5);
/// How long a shutdown waits for one more request on each connection. The request may be on its way, and its
/// response tells the client that the connection ends.
const LAST_REQUEST_MAX: Duration = Duration::from_secs(1);

/// Serves connections until `shutdown`. Then closes the listener and the streams, and finishes, within a time
/// limit, requests that are in flight or still arrive on open connections. Connections that do not end in
/// time are dropped.
pub async fn serve(mut listener: TcpListener, app: App, shutdown: CancellationToken) {
    let builder = Arc::new(builder());
    let tasks = TaskTracker::new();
    let abort = CancellationToken::new();
    let spawn = |stream: TcpStream, peer: SocketAddr| {
        let Some(permit) = app.admit_connection(peer.ip()) else { return };
        let is_reserved = app.is_reserved(&permit);
        let activity = Arc::new(Activity::new(app.shortage()));
        let connection = Connection { app: app.clone(), permit, peer, activity };
        // Each connection checks for the shutdown on every poll. A child token avoids a lock that all
        // connections share.
        let builder = builder.clone();
        let shutdown = shutdown.child_token();
        let abort = abort.clone();
        if is_reserved {
            tasks.spawn(connection.run_reserved(stream, builder, shutdown, abort));
        } else {
            tasks.spawn(connection.run(stream, builder, shutdown, abort));
        }
    };
    let accepting = Retried::default();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = app.widening() => {
                listener = match crate::listener::widened(listener).await {
                    Ok(listener) => listener,
                    Err(error) => return tracing::error!(event = "listener_lost", %error),
                };
                continue;
            }
            () = shutdown.cancelled() => break,
        };
        match accepted {
            Ok((stream, peer)) => {
                accepting.succeeded();
                spawn(stream, peer);
            }
            Err(error) if is_peers_fault(&error) => {}
            Err(error) => {
                if accepting.failed() {
                    tracing::warn!(event = "accept_failed", %error);
                }
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
    for (stream, peer) in close(listener) {
        spawn(stream, peer);
    }
    app.close();
    tasks.close();
    let finished = async { tokio::join!(tasks.wait(), app.streams_ended()) };
    if timeout(app.limits().finish, finished).await.is_err() {
        tracing::warn!(event = "connections_dropped", connections = tasks.len());
        abort.cancel();
        tasks.wait().await;
    }
    // This comes last, since requests in flight may still need other nodes.
    app.close_peer_connections().await;
}

/// Closes a listener. Returns the connections that were waiting to be accepted, because closing would cut
/// them off.
fn close(listener: TcpListener) -> Vec<(TcpStream, SocketAddr)> {
    // Accepting through the runtime would miss connections that it has not been notified of yet.
    let Ok(listener) = listener.into_std() else { return Vec::new() };
    let accepted = std::iter::from_fn(|| listener.accept().ok());
    let made_ready = accepted.filter_map(|(stream, peer)| {
        stream.set_nonblocking(true).ok()?;
        Some((TcpStream::from_std(stream).ok()?, peer))
    });
    made_ready.collect()
}

fn builder() -> auto::Builder<ResponseExecutor> {
    let mut builder = auto::Builder::new(ResponseExecutor);
    builder.http1().max_buf_size(HTTP1_BUFFER_BYTES).half_close(false);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(HTTP2_PING_EVERY)
        .keep_alive_timeout(HTTP2_PING_TIMEOUT)
        .max_header_list_size(HTTP2_HEADERS_BYTES)
        .max_concurrent_streams(HTTP2_STREAMS_MAX)
        .initial_stream_window_size(HTTP2_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_CONNECTION_WINDOW_BYTES)
        .max_send_buf_size(HTTP2_SEND_BUFFER_BYTES);
    builder
}

/// Errors of `accept` that concern only the connection that was about to be accepted.
fn is_peers_fault(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

struct Connection {
    app: App,
    permit: ConnectionPermit,
    peer: SocketAddr,
    activity: Arc<Activity>,
}

/// Why a connection with a reserved slot ends without a response.
#[derive(Debug, thiserror::Error)]
#[error("this slot is reserved for other nodes and for monitoring")]
struct ReservedForOthers;

impl Connection {
    /// Runs a connection with a reserved slot. It is closed unless it soon shows that it comes from another
    /// node or from monitoring.
    async fn run_reserved(
        self,
        stream: TcpStream,
        builder: Arc<auto::Builder<ResponseExecutor>>,
        shutdown: CancellationToken,
        abort: CancellationToken,
    ) {
        let activity = self.activity.clone();
        let rejected = self.app.metrics().connections_refused_total.clone();
        // After an upgrade, the connection goes on in another task.
        let _ = timeout(SHOWS_MAX, self.run(stream, builder, shutdown, abort)).await;
        if !activity.was_entitled() {
            rejected.inc();
        }
    }

    async fn run(
        self,
        stream: TcpStream,
        builder: Arc<auto::Builder<ResponseExecutor>>,
        shutdown: CancellationToken,
        abort: CancellationToken,
    ) {
        set_options(&stream);
        let Some(acceptor) = self.app.tls().cloned() else {
            return self.serve_http(stream, builder, shutdown, abort).await;
        };
        let handshake = timeout(self.app.limits().timeouts.head, acceptor.accept(stream));
        let result = tokio::select! {
            result = handshake => result,
            () = last_request_over(&shutdown) => return,
        };
        match result {
            Ok(Ok(stream)) => Box::pin(self.serve_http(stream, builder, shutdown, abort)).await,
            Ok(Err(error)) => tracing::debug!(event = "tls_handshake_failed", peer = %self.peer, %error),
            Err(_) => tracing::debug!(event = "tls_handshake_timed_out", peer = %self.peer),
        }
    }

    /// Serves HTTP on a stream, after the TLS handshake if there is one.
    async fn serve_http<IO>(
        self,
        stream: IO,
        builder: Arc<auto::Builder<ResponseExecutor>>,
        shutdown: CancellationToken,
        abort: CancellationToken,
    ) where
        IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Connection { app, permit, peer, activity } = self;
        let permit = Arc::new(permit);
        let timeouts = app.limits().timeouts;
        let metrics = app.metrics().clone();
        let service = service_fn({
            let activity = activity.clone();
            let permit = permit.clone();
            move |request: Request<Incoming>| {
                handle_request(app.clone(), request, peer, activity.clone(), permit.clone())
            }
        });
        let io = TokioIo::new(Watched::new(stream, activity, timeouts, metrics));
        let connection = builder.serve_connection_with_upgrades(io, service);
        tokio::pin!(connection);
        tokio::select! {
            // The result is ignored: a peer may end its connection in any way.
            _ = repoll(connection.as_mut()) => return,
            () = shutdown.cancelled() => {}
        }
        let finish = async {
            if timeout(LAST_REQUEST_MAX, connection.as_mut()).await.is_err() {
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
            }
        };
        tokio::select! {
            () = finish => {}
            () = abort.cancelled() => {}
        }
    }
}

/// Errors are ignored. They mean that the connection has ended, which the next read shows.
fn set_options(stream: &TcpStream) {
    // Responses are written whole, so waiting for more data would only delay them.
    let _ = stream.set_nodelay(true);
    let _ = platform::set_unacknowledged_max(stream, UNACKNOWLEDGED_MAX);
}

/// Returns when a shutdown no longer waits for one more request.
async fn last_request_over(shutdown: &CancellationToken) {
    shutdown.cancelled().await;
    tokio::time::sleep(LAST_REQUEST_MAX).await;
}

async fn handle_request(
    app: App,
    request: Request<Incoming>,
    peer: SocketAddr,
    activity: Arc<Activity>,
    permit: Arc<ConnectionPermit>,
) -> Result<Response<Gathered>, ReservedForOthers> {
    let running = activity.begin();
    if request.uri().path() == PEER_PATH {
        // The upgraded connection outlives this connection's task. It counts as a client's until the other
        // side has proven to be a node.
        let response = app.accept_peer(request, peer, permit);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            activity.set_upgraded();
            activity.set_entitled();
        }
        return Ok(response.map(Gathered::for_http1));
    }
    let is_reserved = app.is_reserved(&permit);
    if is_reserved && !app.is_probe(&request) {
        return Err(ReservedForOthers);
    }
    let mut request = request.map(Body::new);
    let upgradable = request.headers().contains_key(http::header::UPGRADE);
    if upgradable {
        // The upgraded connection outlives this connection's task, and must still be counted.
        request.extensions_mut().insert(permit);
    }
    let is_http1 = request.version() <= Version::HTTP_11;
    let mut response = app.call(request, Some(peer)).await;
    if is_reserved {
        activity.set_entitled();
    }
    if is_http1 && (is_reserved || app.is_leaving()) {
        // The client then closes the connection itself, and sends no request on a closed one. HTTP/2 does the
        // same by GOAWAY.
        response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
    }
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        activity.set_upgraded();
    }
    let number = running.number;
    if response.body().size_hint().exact().is_none() {
        // The response is streamed, so the request stays in flight until the body ends.
        let hold = move |frame| {
            let _running = &running;
            frame
        };
        response = response.map(|body| Body::new(body.map_frame(hold)));
    }
    Ok(if is_http1 {
        response.map(Gathered::for_http1)
    } else {
        response.map(|body| Gathered::piece_by_piece(in_chunks(body, activity, number)))
    })
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_does_not_wait_long_for_a_peer_that_is_gone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let stream = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        set_options(&stream);
        let timeout_ms = rustix::net::sockopt::tcp_user_timeout(&stream).expect("an option");
        assert_eq!((timeout_ms, stream.nodelay().expect("an option")), (60_000, true));
    }
}
