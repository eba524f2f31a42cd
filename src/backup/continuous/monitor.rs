//! The metrics and health endpoints of a runner. They need no key, so they report only numbers: the reason
//! for a failure, which may name a conversation, is in the log.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use http::{Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::catalog::Catalog;
use super::name::Name;
use crate::backup::BackupError;
use crate::listener;
use crate::metrics::BackupMetrics;

const CONNECTIONS_MAX: usize = 64;
/// A connection serves one request, within this time.
const CONNECTION_MAX: Duration = Duration::from_secs(5);
/// The pause after a failure to accept a connection, such as for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// The log target of earlier releases. It must not change, since log filters may name it.
const LOG_TARGET: &str = "fastpaca::cli::operator::backup::continuous::monitor";

const JSON: &str = "application/json";
const HEALTHY: &str = r#"{"status":"ok"}"#;
const FAILING: &str =
    r#"{"status":"failing","reason":"the last round failed: see backup_failed in the log"}"#;

#[derive(Clone)]
pub(crate) struct Monitor {
    pub(crate) metrics: BackupMetrics,
    /// When the first of the consecutive failed rounds ended.
    failing_since: Arc<Mutex<Option<Instant>>>,
}

impl Monitor {
    pub(crate) fn new() -> Monitor {
        Monitor { metrics: BackupMetrics::new(), failing_since: Arc::default() }
    }

    /// Reports what the destination holds, whichever runner has stored it. The newest backups count only if
    /// they are of the runner's `cluster`. While that is unknown, their metrics stay as they are.
    pub(crate) fn observe(&self, catalog: &Catalog, cluster: Option<u128>) {
        let seconds = |backup: Option<Name>| backup.map_or(0.0, |backup| backup.time.as_second() as f64);
        if let Some(cluster) = cluster {
            let is_own = |backup: &Name| backup.cluster == cluster;
            self.metrics.newest.set(seconds(catalog.newest_restorable().filter(is_own)));
            self.metrics.newest_full.set(seconds(catalog.newest_full().filter(is_own)));
        }
        self.metrics.oldest.set(seconds(catalog.backups().min_by_key(|name| name.time)));
        self.metrics.stored_bytes.set(catalog.files().map(|name| catalog.size(&name)).sum::<u64>() as f64);
    }

    /// Records the result of a round. The metric of the failing time grows only with a further failure, so it
    /// stays 0 if one failure is followed by a long round that succeeds.
    pub(crate) fn end_round(&self, has_failed: bool) {
        let now = Instant::now();
        let mut since = self.failing_since.lock();
        *since = has_failed.then(|| since.unwrap_or(now));
        self.metrics.failing.set(since.map_or(0.0, |since| (now - since).as_secs_f64()));
        self.metrics.failures.inc_by(has_failed.into());
    }

    /// The time since the first of the consecutive failed rounds, or zero.
    pub(crate) fn failing_for(&self) -> Duration {
        self.failing_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Serves the endpoints until the process ends. Returns the bound address.
    pub(crate) async fn serve(&self, address: SocketAddr) -> Result<SocketAddr, BackupError> {
        self.clone()
            .spawn(address)
            .await
            .map_err(|error| BackupError::Other(format!("cannot listen on {address}: {error}")))
    }

    /// Serves on a thread of its own, because a round blocks its thread while it waits for a disk.
    async fn spawn(self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = listener::bind(address).await?.into_std()?;
        let bound = listener.local_addr()?;
        std::thread::Builder::new().name("monitor".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let Err(error) = runtime.and_then(|runtime| runtime.block_on(self.accept(listener))) {
                tracing::error!(target: LOG_TARGET, event = "backup_monitor_failed", %error, "the metrics are not served");
            }
        })?;
        Ok(bound)
    }

    async fn accept(&self, listener: std::net::TcpListener) -> io::Result<()> {
        let listener = TcpListener::from_std(listener)?;
        let connections = stream::poll_fn(|context| listener.poll_accept(context).map(Some));
        let serving = connections.for_each_concurrent(CONNECTIONS_MAX, |accepted| async move {
            match accepted {
                Ok((connection, _)) => self.serve_connection(connection).await,
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        });
        serving.await;
        Ok(())
    }

    async fn serve_connection(&self, connection: TcpStream) {
        let service = service_fn(|request: Request<Incoming>| {
            std::future::ready(Ok::<_, Infallible>(self.respond(request.uri().path())))
        });
        let serving =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(connection), service);
        // A client that fails or stalls affects nobody else.
        let _ = timeout(CONNECTION_MAX, serving).await;
    }

    fn respond(&self, path: &str) -> Response<String> {
        let (status, media_type, body) = match path {
            "/metrics" => (StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", self.metrics.render()),
            "/health/ready" if self.failing_since.lock().is_some() => {
                (StatusCode::SERVICE_UNAVAILABLE, JSON, FAILING.to_owned())
            }
            "/health/ready" | "/health/live" => (StatusCode::OK, JSON, HEALTHY.to_owned()),
            _ => (StatusCode::NOT_FOUND, JSON, r#"{"error":"not_found"}"#.to_owned()),
        };
        let response = Response::builder().status(status).header(header::CONTENT_TYPE, media_type).body(body);
        response.expect("the header is a constant")
    }
}
