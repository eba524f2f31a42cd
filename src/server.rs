//! The composition root: opens the node's files, connects the parts, serves, and shuts down in order.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use uuid::Uuid;

use crate::api::{self, App, PeerAcceptor, PeerIo, Unproven};
use crate::archive::{Archive, ArchiveSettings, ClusterView};
use crate::cluster::{self, Cluster, ClusterSettings, DurableFile};
use crate::config::Config;
use crate::files;
use crate::journal::{self, OnBatch, OpenError, Options, RealDisk};
use crate::listener;
use crate::metrics::Metrics;
use crate::peer::{self, PeerSettings, Peers};
use crate::platform;
use crate::platform::signals::EndingSignals;
use crate::raft::{
    Node, NodeSettings, NodeStartError, ReclaimSettings, RecoveryError, RecoverySettings, request_rebuild,
};
use crate::shards::placement::{GROUPS, META_GROUP, group_of};
use crate::shards::{Hold, Placement, Shards};
use crate::store::{CacheSizes, Failure, ListSettings};
use crate::tls;
use crate::tokens::Estimator;
use crate::version::{COMMIT, VERSION};
use crate::workers;

/// After a failure, the process waits this long before it ends, so that responses to the failed requests can
/// still be sent.
const FAILURE_GRACE: Duration = Duration::from_millis(500);

/// Logged when a node needs no secret to join the cluster.
const OPEN_CLUSTER: &str = "neither FASTPACA_CLUSTER_SECRET nor FASTPACA_API_KEY is set: any node on a nearby network can join this cluster";

/// At most one in this many open files is a segment that is kept open for reading.
const FILES_PER_SEGMENT: u64 = 8;

/// With less memory, a few large uploads at once can get the node killed (`docs/limits.md`).
const MEMORY_MIB_MIN: u64 = 512;

/// Threads for the links between nodes.
const PEER_THREADS: usize = 2;

/// On shutdown, the longest wait for writes that other nodes sent here and that are still running.
const PEERS_WRITES_MAX: Duration = Duration::from_secs(2);

/// Exit code when a second signal interrupts the shutdown.
const SECOND_SIGNAL: u8 = 130;

/// Why the server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("listening on {address}: {source}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error("installing signal handlers: {0}")]
    Signals(io::Error),
    #[error("data directory {dir}: {source}")]
    DataDir { dir: String, source: io::Error },
    #[error(
        "data directory {dir} has been used before, but there is no journal in {dir}/journal: is it mounted? If the journal is \
         lost, move the data directory aside and keep it. In a cluster, start this node with FASTPACA_REPLACE=true. \
         A single node is restored with `fastpaca restore`"
    )]
    JournalGone { dir: String },
    #[error(
        "FASTPACA_REPLACE is set, but FASTPACA_CLUSTER_SEED is not, so this empty node cannot find its cluster: set it to the \
         addresses of the other nodes. To bootstrap a new cluster instead, unset FASTPACA_REPLACE"
    )]
    ReplaceWithoutSeeds,
    #[error(transparent)]
    Journal(#[from] OpenError),
    #[error(transparent)]
    Node(#[from] NodeStartError),
    #[error(transparent)]
    Keys(#[from] crate::config::ConfigError),
    #[error("TLS: {0}")]
    Tls(#[from] tls::TlsError),
    #[error("starting the threads of links to other nodes: {0}")]
    Threads(io::Error),
    #[error("{0}")]
    ClusterState(String),
    #[error(transparent)]
    Archive(#[from] crate::archive::InvalidUrl),
    #[error("token estimator: {0}")]
    Estimator(String),
}

impl StartError {
    /// Whether damaged files can cause this error.
    fn may_be_damage(&self) -> bool {
        match self {
            Self::DataDir { source, .. } => {
                source.kind() == io::ErrorKind::InvalidData || Errno::from_io_error(source) == Some(Errno::IO)
            }
            Self::Node(NodeStartError::Recovery(RecoveryError::Journal(OpenError::NewerFormat {
                ..
            }))) => false,
            Self::JournalGone { .. } | Self::Node(_) | Self::ClusterState(_) => true,
            _ => false,
        }
    }
}

/// Runs a server until a signal or a failure ends it. The exit code is 0 after an orderly shutdown that
/// somebody has asked for.
pub fn run(mut config: Config, stop_on_stdin_close: bool) -> ExitCode {
    raise_file_limit();
    fit_connections(&mut config);
    warn_of_low_memory();
    config.is_embedded = stop_on_stdin_close;
    let runtime = match workers::runtime("worker", config.worker_threads, config.pin_workers) {
        Ok(runtime) => runtime,
        Err(error) => {
            error!(event = "start_failed", %error);
            return ExitCode::FAILURE;
        }
    };
    let stdin_closed = CancellationToken::new();
    if stop_on_stdin_close {
        let closed = stdin_closed.clone().drop_guard();
        std::thread::spawn(move || {
            // A read error also means that the other end of the pipe is closed.
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            drop(closed);
        });
    }
    let salvage = format!(
        ". If files are damaged, `fastpaca salvage {} FILE` writes a backup of all that is intact. \
         Give it the new path once you have moved the directory (see start_failed in docs/operations.md)",
        config.data_dir.display()
    );
    let code = runtime.block_on(serve(config, stdin_closed)).unwrap_or_else(|error| {
        let remedy = if error.may_be_damage() { salvage.as_str() } else { "" };
        error!(event = "start_failed", error = %format!("{error}{remedy}"));
        ExitCode::FAILURE
    });
    // Do not wait for remaining tasks: they are a recovery whose result is not needed, or work that a second
    // signal interrupted.
    runtime.shutdown_background();
    code
}

/// The usual soft limits of 1,024 open files, or 256 on macOS, are too low for connections and segments.
pub(crate) fn raise_file_limit() {
    if let Err(error) = platform::raise_file_limit() {
        warn!(event = "file_limit_kept", %error);
    }
}

/// Lowers the limits on client connections if the open-file limit is too low for them, and logs how to raise
/// that limit. This leaves file descriptors for health checks, other nodes and the journal.
fn fit_connections(config: &mut Config) {
    let needed = config.open_files_needed();
    let Some(open_files) = getrlimit(Resource::Nofile).current.filter(|limit| *limit < needed) else {
        return;
    };
    config.fit_into(open_files);
    let connections = config.max_connections;
    let reason = format!(
        "clients get fewer connections than FASTPACA_MAX_CONNECTIONS. For all of them, run `ulimit -n {needed}` \
         as root before the start, or set LimitNOFILE={needed} in systemd or --ulimit nofile={needed} in Docker"
    );
    warn!(event = "file_limit_low", open_files, needed, connections, reason);
}

/// Warns if memory is low, because the kernel gives no reason when it kills a process. The node still starts,
/// since small messages need less memory.
fn warn_of_low_memory() {
    let memory_mib = platform::usable_memory_bytes().map(|bytes| bytes as u64 >> 20);
    if let Some(memory_mib) = memory_mib.filter(|mib| *mib < MEMORY_MIB_MIN) {
        let reason = format!(
            "a few large messages at once, such as photos, can exhaust this memory, and the kernel then kills \
             the node. Raise the memory limit of its container or unit to at least {MEMORY_MIB_MIN} MiB"
        );
        warn!(event = "memory_low", memory_mib, reason);
    }
}

async fn serve(config: Config, stdin_closed: CancellationToken) -> Result<ExitCode, StartError> {
    let mut signals = EndingSignals::install().map_err(StartError::Signals)?;
    let bound = config.shutdown_timeout;
    let server = tokio::select! {
        started = Server::start(config) => started?,
        code = until_ended(&mut signals, &stdin_closed) => return Ok(code),
    };
    let code = tokio::select! {
        code = until_ended(&mut signals, &stdin_closed) => code,
        reason = server.failure.raised() => {
            tokio::time::sleep(FAILURE_GRACE).await;
            error!(event = "stopped_by_failure", reason = %reason.text);
            return Ok(ExitCode::FAILURE);
        }
    };
    tokio::select! {
        done = tokio::time::timeout(bound, server.shutdown()) => match done {
            Ok(()) => {
                info!(event = "shutdown_finished");
                Ok(code)
            }
            Err(_) => {
                error!(event = "shutdown_timed_out", bound_ms = bound.as_millis() as u64);
                Ok(ExitCode::FAILURE)
            }
        },
        signal = second_stop(&mut signals) => {
            warn!(event = "shutdown_interrupted", reason = signal);
            Ok(ExitCode::from(SECOND_SIGNAL))
        }
    }
}

/// Waits for a reason to shut down, logs it, and returns the exit code. A signal such as `SIGHUP` counts as a
/// failure, so that a supervisor starts the node again.
async fn until_ended(signals: &mut EndingSignals, stdin_closed: &CancellationToken) -> ExitCode {
    let (reason, is_stop) = tokio::select! {
        signal = signals.receive() => (signal.name, signal.is_stop),
        () = stdin_closed.cancelled() => ("standard input was closed", true),
    };
    if is_stop {
        info!(event = "shutdown_started", reason);
        ExitCode::SUCCESS
    } else {
        warn!(event = "shutdown_started", reason);
        ExitCode::FAILURE
    }
}

/// Waits for a request to stop, and returns its signal's name. Other signals do not cut a shutdown short: a
/// terminal that closes may send `SIGHUP` twice.
async fn second_stop(signals: &mut EndingSignals) -> &'static str {
    loop {
        let signal = signals.receive().await;
        if signal.is_stop {
            return signal.name;
        }
    }
}

/// A running server.
pub struct Server {
    address: SocketAddr,
    shards: Shards,
    node: Arc<Node>,
    cluster: Cluster,
    archive: Option<Archive>,
    peers: Peers,
    links: PeerRuntime,
    failure: Failure,
    stop: CancellationToken,
    edge: JoinHandle<()>,
}

impl Server {
    /// Binds the port and serves health checks immediately. Then recovers the node's data and serves
    /// everything.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let metrics = Metrics::new();
        metrics.register_machine(&config.data_dir);
        let failure = Failure::default();
        let estimator =
            Estimator::new(&config.token_estimator).map_err(|e| StartError::Estimator(e.to_string()))?;
        let shards = Shards::new(failure.clone(), config.request_timeout, estimator);
        // The limit is the same on every node, whether it hosts the conversation or asks a node that does.
        shards.bound_windows(peer::body_bytes_max(&config).into());
        // A segment of the journal has room for two batches, on every node.
        shards.bound_forks(config.batch_body_max_bytes);
        shards.bound_commands(config.segment_bytes as usize);
        let stop = CancellationToken::new();
        let listener = listener::bind(config.listen)
            .await
            .map_err(|source| StartError::Listen { address: config.listen, source })?;
        let address =
            listener.local_addr().map_err(|source| StartError::Listen { address: config.listen, source })?;
        let config = Arc::new(config);
        let app = App::new(shards.clone(), estimator, config.clone(), metrics.clone());
        if let Some(acceptor) = config.tls_acceptor()? {
            app.set_tls(acceptor);
        }
        if let Some(valid) = config.tls_cert.as_deref().and_then(tls::validity) {
            metrics.certificate_expiry.set(valid.end as f64);
            metrics.certificate_lifetime.set(valid.end.saturating_sub(valid.start) as f64);
        }
        app.watch_keys(&stop)?;
        let edge = tokio::spawn(api::serve(listener, app.clone(), stop.clone()));
        info!(
            event = "listening", address = %address, node = %config.node_name, version = VERSION, commit = COMMIT
        );

        let in_data_dir = |source| StartError::DataDir { dir: config.data_dir.display().to_string(), source };
        // Lock the journal first, so that a second process overwrites no file of a running node.
        let journal = RealDisk::open(&config.data_dir.join("journal"))?;
        let node_id = node_id(&config.data_dir).map_err(in_data_dir)?;
        let (file, membership) = DurableFile::open(&config.data_dir).map_err(in_data_dir)?;
        if config.replace && config.cluster_seeds.is_empty() && membership.cluster().is_none() {
            return Err(StartError::ReplaceWithoutSeeds);
        }
        if membership.cluster().is_some() && journal::oldest_segment(&journal).map_err(in_data_dir)?.is_none()
        {
            return Err(StartError::JournalGone { dir: config.data_dir.display().to_string() });
        }
        let links = PeerRuntime::start(config.pin_workers).map_err(StartError::Threads)?;
        let start = (file.incarnation(), file.markers());
        let settings = PeerSettings::of(&config, node_id, start, address.port())?;
        if settings.secrets.is_open() && !config.cluster_seeds.is_empty() {
            warn!(event = "cluster_is_open", reason = OPEN_CLUSTER);
        }
        let peers = Peers::start(settings, links.handle(), Handle::current(), metrics.clone());
        app.set_peer_acceptor(Arc::new(AcceptPeers(peers.clone())));
        let links_now = peers.links();
        app.set_known_nodes(Box::new(move || {
            links_now.borrow().iter().map(|link| link.address.ip().to_canonical()).collect()
        }));
        if config.may_widen_listen {
            tokio::spawn(
                stop.clone().run_until_cancelled_owned(listen_for_members(app.clone(), peers.clone())),
            );
        }
        let node = Arc::new(start_node(&config, node_id, journal, peers.clone(), &metrics, &failure).await?);
        if node.is_halted_on(node_id, META_GROUP) {
            return Err(StartError::ClusterState(cluster::STATE_HALTED.into()));
        }
        cluster::remember_markers(&node, &peers).await.map_err(StartError::ClusterState)?;
        // Long stops are normal for an embedded server, and its application expects expiries on time.
        if !config.is_embedded {
            let has_data = membership.cluster().is_some();
            let hold = Hold::start(config.data_dir.clone(), has_data, peers.clone()).await;
            shards.hold_expiries(hold.clone());
            tokio::spawn(stop.clone().run_until_cancelled_owned(hold.keep_saved()));
        }
        node.meet_peers(&peers, &links.handle());
        tokio::spawn(forget_windows(app.clone(), node.wiped(), stop.clone()));
        shards.promise_erasure(config.erase_within);
        let placement = watch::Sender::new(Arc::new(Placement::new([])));
        shards.attach(node.clone(), peers.clone(), placement.subscribe());
        let parts = cluster::NodeParts {
            node: node.clone(),
            peers: peers.clone(),
            shards: shards.clone(),
            failure: failure.clone(),
        };
        let settings = cluster_settings(&config, node_id, address);
        let cluster = Cluster::start(settings, parts, file, membership, placement);
        app.set_cluster(cluster.control());
        let archive = start_archive(&config, &shards, &metrics, &cluster)?;
        info!(event = "recovered", groups = node.hosted().len());
        Ok(Self { address, shards, node, cluster, archive, peers, links, failure, stop, edge })
    }

    /// The address actually bound.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Shuts down in order: reports unready, hands over leadership, finishes requests and closes streams,
    /// stops the archive, closes the links to other nodes, writes a checkpoint, and closes the files.
    pub async fn shutdown(self) {
        self.shards.leave();
        self.cluster.hand_over().await;
        let ended = tokio::time::timeout(PEERS_WRITES_MAX, self.shards.peers_writes_ended()).await;
        if ended.is_err() {
            warn!(event = "peers_writes_cut_short");
        }
        self.stop.cancel();
        if let Err(error) = self.edge.await {
            warn!(event = "edge_failed", %error);
        }
        if let Some(archive) = self.archive {
            archive.stop().await;
        }
        self.cluster.stop().await;
        self.peers.close();
        self.node.shutdown().await;
        drop(self.links);
    }
}

async fn start_node(
    config: &Config,
    node_id: u128,
    disk: RealDisk,
    peers: Peers,
    metrics: &Metrics,
    failure: &Failure,
) -> Result<Node, StartError> {
    let dir = &config.data_dir;
    let mut journal = Options::new(node_id);
    journal.segment_bytes = config.segment_bytes as u32;
    journal.reserve_bytes = config.disk_reserve_bytes;
    if let Some(open_files) = getrlimit(Resource::Nofile).current {
        let segments = usize::try_from(open_files / FILES_PER_SEGMENT).unwrap_or(usize::MAX);
        journal.open_segments_max = journal.open_segments_max.min(segments);
    }
    journal.on_batch = report_batches(metrics.clone());
    let poisoned = failure.clone();
    journal.on_poison = Arc::new(move |reason| poisoned.raise(format!("journal: {reason}"), false));
    let index_dir = dir.join("index");
    let settings = NodeSettings {
        node_id,
        recovery: RecoverySettings {
            index_dir: index_dir.clone(),
            index_cache_bytes: config.index_cache_bytes,
            caches: CacheSizes {
                records: config.record_cache_bytes as usize,
                messages: config.read_caches().message_bytes as usize,
            },
            lists: ListSettings { metadata_keys: config.indexed_metadata.clone(), groups: GROUPS },
            groups: GROUPS + 1,
            boot_id: boot_id(),
            expects_peers: !config.cluster_seeds.is_empty() && config.cluster_size > 1,
        },
        journal,
        checkpoint_bytes: config.checkpoint_bytes,
        checkpoint_interval: config.checkpoint_interval,
        snapshot_bytes_per_second: config.snapshot_bytes_per_second,
        reclaim: ReclaimSettings {
            bytes_per_second: config.reclaim_bytes_per_second,
            dead_percent: config.reclaim_dead_percent as u64,
            interval: config.reclaim_interval,
            seal_after: config.seal_after,
            erase_within: config.erase_within,
            scrub_interval: config.scrub_interval,
            group_of,
        },
    };
    note_failures(failure.clone(), index_dir);
    Ok(Node::start(settings, Arc::new(disk), peers, metrics.clone(), failure.clone()).await?)
}

fn start_archive(
    config: &Config,
    shards: &Shards,
    metrics: &Metrics,
    cluster: &Cluster,
) -> Result<Option<Archive>, StartError> {
    let Some(url) = config.postgres_url.clone() else { return Ok(None) };
    let settings = ArchiveSettings {
        url,
        flush_interval: config.flush_interval,
        batch_rows: config.flush_batch_size,
        connections: config.postgres_pool_size,
        migrate: config.migrate,
        tail_keep: config.tail_keep,
        is_compact: config.archive_compact,
        erase_within: config.erase_within,
    };
    let cluster = Arc::new(ArchivedCluster(cluster.clone()));
    Ok(Some(Archive::start(settings, shards.clone(), metrics.clone(), cluster)?))
}

/// The cluster as the archive sees it.
struct ArchivedCluster(Cluster);

impl ClusterView for ArchivedCluster {
    fn id(&self) -> Option<u128> {
        self.0.id()
    }
}

fn cluster_settings(config: &Config, node_id: u128, address: SocketAddr) -> ClusterSettings {
    ClusterSettings {
        node_id,
        name: config.node_name.clone(),
        zone: config.zone.clone(),
        seeds: config.cluster_seeds.clone(),
        cluster_size: config.cluster_size,
        replace: config.replace,
        auto_demote: config.auto_demote,
        advertise: config.advertise_addr.clone(),
        listen: address.to_string(),
        comparison_interval: config.reclaim_interval,
    }
}

/// Hands connections from other nodes to [`Peers`].
struct AcceptPeers(Peers);

impl PeerAcceptor for AcceptPeers {
    fn accept(
        &self,
        io: PeerIo,
        from: SocketAddr,
        unproven: Unproven,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let peers = self.0.clone();
        Box::pin(async move { peers.accept(io, from, unproven).await })
    }
}

/// The runtime for links between nodes. It has its own threads, so that client load cannot starve heartbeats.
struct PeerRuntime(Option<Runtime>);

impl PeerRuntime {
    fn start(pin: bool) -> io::Result<Self> {
        Ok(Self(Some(workers::runtime("peers", PEER_THREADS, pin)?)))
    }

    fn handle(&self) -> Handle {
        self.0.as_ref().expect("it is there until it is dropped").handle().clone()
    }
}

impl Drop for PeerRuntime {
    /// Dropping a runtime inside another one panics, so shut it down in the background.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// If a failure means that the index cannot be trusted, leaves a marker so that the next start rebuilds it.
fn note_failures(failure: Failure, index_dir: std::path::PathBuf) {
    tokio::spawn(async move {
        let reason = failure.raised().await;
        if reason.rebuild_index {
            request_rebuild(&index_dir, &reason.text);
        }
    });
}

/// The node's permanent id, created on the first start. The node's name may change, this id does not.
fn node_id(data_dir: &Path) -> io::Result<u128> {
    let path = data_dir.join("node-id");
    match std::fs::read_to_string(&path) {
        Ok(text) => Uuid::parse_str(text.trim())
            .map(|id| id.as_u128())
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {e}", path.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let id = Uuid::new_v4();
            files::replace(&path, format!("{id}\n").as_bytes())?;
            Ok(id.as_u128())
        }
        Err(error) => Err(error),
    }
}

/// An id that changes with every boot of the machine. If it cannot be read, every start of the server counts
/// as a boot.
fn boot_id() -> String {
    platform::boot_id().unwrap_or_else(|| Uuid::new_v4().to_string())
}

/// Listens on all interfaces once the cluster state names a member on another machine. That happens to the
/// first node of a cluster that grew, if it never got seeds.
async fn listen_for_members(app: App, peers: Peers) {
    let mut links = peers.links();
    if links.wait_for(|links| links.iter().any(|link| !link.address.ip().is_loopback())).await.is_ok() {
        info!(
            event = "listening_for_members",
            "listening on all interfaces, because the cluster has other nodes"
        );
        app.widen_listener();
    }
}

/// Empties the cache of windows each time that erased data was removed from the files.
async fn forget_windows(app: App, mut wiped: watch::Receiver<u64>, stop: CancellationToken) {
    while let Some(Ok(())) = stop.run_until_cancelled(wiped.changed()).await {
        app.forget_windows();
    }
}

/// Passes the journal's reports to the metrics.
fn report_batches(metrics: Metrics) -> OnBatch {
    Arc::new(move |report| {
        metrics.journal_fsync_seconds.observe(report.sync.as_secs_f64());
        metrics.journal_batch_bytes.observe(report.bytes as f64);
        metrics.journal_batch_frames.observe(f64::from(report.frames));
        metrics.journal_bytes_total.inc_by(report.bytes as u64);
    })
}
