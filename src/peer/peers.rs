//! [`Peers`], through which the rest of the node uses the links.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::beats::Beats;
use super::connection::{run, websocket_config};
use super::dial::{Network, Tcp};
use super::greet::{DISMISSED, GreetError, accepted};
use super::hello::Reason;
use super::links::{LinkInfo, Links};
use super::outbox::Outbox;
use super::roster::Roster;
use super::serve::{Requests, Services};
use super::{CallError, Lane, PeerSettings, Remote, RestoreMarker, Service, dial};
use crate::metrics::{Counted, Metrics};

/// Maximum number of addresses that are dialled. Further ones are ignored.
const TARGETS_MAX: usize = 256;
/// Maximum number of nodes whose inbound address is remembered.
const INBOUND_MAX: usize = 1_024;
/// A rejection is logged at most once in this time for each address and reason.
const REJECTIONS_LOGGED_EVERY: Duration = Duration::from_secs(30);
/// Maximum number of pairs of address and reason that are remembered to limit the logging of rejections.
const REJECTIONS_REMEMBERED_MAX: usize = 256;

/// The links of this node. Clones share them. [`Peers::close`] ends them.
#[derive(Clone)]
pub struct Peers(pub(super) Arc<PeersState>);

pub(crate) struct PeersState {
    pub(crate) settings: PeerSettings,
    pub(crate) instance: u64,
    pub(crate) network: Arc<dyn Network>,
    /// Runs the control and bulk connections, and the tasks that keep links.
    pub(crate) runtime: Handle,
    /// Runs the connections of the log lane, alongside the tasks that wait for them.
    pub(crate) work: Handle,
    /// When the heartbeats of all connections are due.
    pub(crate) beats: Beats,
    pub(crate) metrics: Metrics,
    pub(crate) roster: Mutex<Roster>,
    pub(crate) markers: Mutex<Vec<u64>>,
    pub(crate) links: Links,
    /// Woken when a link goes down.
    pub(crate) link_freed: Notify,
    services: Arc<Services>,
    inbound: watch::Sender<Arc<BTreeMap<u128, Remote>>>,
    rejections_logged: Mutex<BTreeMap<(IpAddr, &'static str), Instant>>,
    stop: CancellationToken,
}

impl Peers {
    /// Starts the links, but dials no node before [`Peers::set_targets`]. Connections of the log lane run on
    /// `work`, where their calls are made and served, so that a call passes between tasks of one thread.
    /// Everything else runs on `runtime`, so that heartbeats are sent even while the node is busy.
    pub fn start(settings: PeerSettings, runtime: Handle, work: Handle, metrics: Metrics) -> Peers {
        Peers::start_over(Arc::new(Tcp), settings, runtime, work, metrics)
    }

    /// Like [`Peers::start`], but dials over the given network.
    pub(crate) fn start_over(
        network: Arc<dyn Network>,
        settings: PeerSettings,
        runtime: Handle,
        work: Handle,
        metrics: Metrics,
    ) -> Peers {
        let instance = getrandom::u64().expect("the system has random numbers");
        let roster = Roster::new(settings.node_id, settings.name.clone(), instance, settings.cluster);
        Peers(Arc::new(PeersState {
            markers: Mutex::new(settings.markers.clone()),
            settings,
            instance,
            network,
            runtime,
            work,
            beats: Beats::start(),
            metrics,
            roster: Mutex::new(roster),
            links: Links::new(),
            link_freed: Notify::new(),
            services: Arc::default(),
            inbound: watch::Sender::new(Arc::default()),
            rejections_logged: Mutex::default(),
            stop: CancellationToken::new(),
        }))
    }

    /// Lets `service` serve these methods, on existing connections too. Calls of methods without a service
    /// are rejected.
    pub fn serve(&self, methods: RangeInclusive<u16>, service: Arc<dyn Service>) {
        self.0.services.add(methods, service);
    }

    /// The schedule of the connections' heartbeats, which other periodic work can share.
    pub(crate) fn beats(&self) -> Beats {
        self.0.beats
    }

    /// Calls a method of a node and waits up to `limit` for its response. The parts of the body are sent as
    /// one body.
    ///
    /// Dropping the future cancels the call. A call that has not been sent by then is never sent.
    pub async fn call(
        &self,
        to: u128,
        lane: Lane,
        method: u16,
        body: &[Bytes],
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let link = self.0.links.to(to).ok_or_else(|| CallError::NotSent("no link to the node".to_owned()))?;
        let began = tokio::time::Instant::now();
        // Disable tokio's cooperative budget. It could make a task with many calls yield in the middle of a
        // call, and the calls would then resume in any order.
        let result = tokio::task::unconstrained(link.call(lane, method, body, began + limit)).await;
        if result.is_ok() {
            let seconds = began.elapsed().as_secs_f64();
            self.0.metrics.peer_call_seconds.of(lane as usize).observe(seconds);
        }
        result
    }

    /// Runs an upgraded connection to its end. Dropping the future ends it too. `unproven` is dropped once
    /// the other side has proven who it is, or when the connection ends.
    pub async fn accept<IO>(&self, io: IO, from: SocketAddr, unproven: impl Send + 'static)
    where
        IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let shared = self.0.clone();
        let running = self.0.runtime.spawn(async move {
            tokio::select! {
                biased;
                () = shared.stop.cancelled() => {}
                () = shared.run_accepted(io, from, unproven) => {}
            }
        });
        let _ = AbortOnDropHandle::new(running).await;
    }

    /// Keeps links to the nodes at these addresses, and drops links over other addresses. The handshake finds
    /// out whether an address leads to this node itself, or is a second one of the same node.
    pub fn set_targets(&self, addresses: Vec<SocketAddr>) {
        let mut addresses = addresses;
        addresses.truncate(TARGETS_MAX);
        if self.0.stop.is_cancelled() {
            return;
        }
        for (address, stop) in self.0.links.set_targets(&addresses, &self.0.stop) {
            self.0.runtime.spawn(dial::keep(self.0.clone(), address, stop));
        }
    }

    /// From now on, admits only nodes of this cluster and nodes without a cluster. Connections with other
    /// nodes end.
    pub fn set_cluster(&self, cluster: u128) {
        self.0.roster.lock().set_cluster(cluster);
    }

    /// The lowest and the highest protocol version that this node speaks.
    pub fn protocols(&self) -> (u16, u16) {
        self.0.settings.protocols
    }

    /// A random number that identifies this process.
    pub fn instance(&self) -> u64 {
        self.0.instance
    }

    /// Sets the markers with which this node proves from now on that its data is not outdated. They must be
    /// on disk already.
    pub fn set_own_markers(&self, markers: Vec<u64>) {
        *self.0.markers.lock() = markers;
    }

    /// From now on, rejects a node whose data is older than its restore marker in `markers`. Connections with
    /// such nodes end.
    pub fn set_markers(&self, markers: BTreeMap<u128, RestoreMarker>) {
        self.0.roster.lock().set_markers(markers);
    }

    /// The dialled addresses and their states. Updated whenever a state changes.
    pub fn links(&self) -> watch::Receiver<Arc<Vec<LinkInfo>>> {
        self.0.links.watch()
    }

    /// The nodes whose link is up.
    pub fn reached(&self) -> Vec<Remote> {
        let links = self.0.links.watch().borrow().clone();
        links.iter().filter(|link| link.is_up()).filter_map(|link| link.remote.clone()).collect()
    }

    /// Whether the link to a node is up.
    pub fn is_up(&self, node: u128) -> bool {
        self.0.links.to(node).is_some()
    }

    /// The largest body of a call that every node with a link accepts. Without links there is no limit.
    pub fn body_bytes_max(&self) -> usize {
        self.0.links.body_bytes_max().map_or(usize::MAX, |bytes| bytes as usize)
    }

    /// The nodes that dialled this one and were admitted, as last seen, with the address to dial them back.
    pub fn seen_inbound(&self) -> watch::Receiver<Arc<BTreeMap<u128, Remote>>> {
        self.0.inbound.subscribe()
    }

    /// Ends all connections and serves nothing more. Calls that are waiting end as if their links had broken.
    pub fn close(&self) {
        self.0.stop.cancel();
        self.0.links.set_targets(&[], &self.0.stop);
        self.0.services.clear();
    }
}

impl PeersState {
    async fn run_accepted<IO>(self: &Arc<Self>, io: IO, from: SocketAddr, unproven: impl Send)
    where
        IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(websocket_config())).await;
        let greeted = match accepted(self, &mut socket).await {
            Ok(greeted) => greeted,
            Err(error) => return self.log_rejection(&error, from),
        };
        drop(unproven);
        let hello = &greeted.proven.hello;
        let lane = hello.lane;
        let response_bytes_max = hello.body_bytes_max as usize;
        let remote = greeted.remote(SocketAddr::new(from.ip().to_canonical(), hello.port)).await;
        self.note_inbound(&remote);
        let outbox = Arc::new(Outbox::new(lane.queue_bytes_max()));
        let bounds = (self.settings.body_bytes_max as usize, response_bytes_max);
        let node = remote.name.clone();
        let runtime = self.runtime_of(lane).clone();
        let mut requests =
            Requests::new(self.services.clone(), remote, outbox.clone(), lane, bounds, runtime.clone());
        let shared = self.clone();
        let serving = runtime.spawn(async move {
            let _open = Counted::one(&shared.metrics.peer_connections);
            tokio::select! {
                biased;
                why = run(socket, &outbox, lane, shared.beats, &shared.metrics, &mut requests) => why,
                () = greeted.stop.cancelled() => DISMISSED.to_owned(),
            }
        });
        let why = AbortOnDropHandle::new(serving).await.unwrap_or_else(|error| error.to_string());
        tracing::debug!(event = "peer_connection_ended", node, lane = lane.label(), peer = %from, reason = why);
    }

    /// The runtime on which connections of a lane run.
    pub(crate) fn runtime_of(&self, lane: Lane) -> &Handle {
        if lane == Lane::Log { &self.work } else { &self.runtime }
    }

    fn note_inbound(&self, remote: &Remote) {
        self.inbound.send_if_modified(|seen| {
            if seen.get(&remote.node_id) == Some(remote) {
                return false;
            }
            let mut changed = BTreeMap::clone(seen);
            if changed.len() >= INBOUND_MAX && !changed.contains_key(&remote.node_id) {
                return false;
            }
            changed.insert(remote.node_id, remote.clone());
            *seen = Arc::new(changed);
            true
        });
    }

    pub(crate) fn count_rejection(&self, error: &GreetError) {
        if let Some(rejection) = error.rejection() {
            self.metrics.peer_refusals.of(rejection.reason as usize).inc();
        }
    }

    /// Logs why a connection was rejected, unless the same reason was logged recently for the same address.
    fn log_rejection(&self, error: &GreetError, from: SocketAddr) {
        self.count_rejection(error);
        let reason = match error.rejection() {
            // A node may be among its own seeds.
            Some(rejection) if rejection.reason == Reason::Yourself => return,
            Some(rejection) => rejection.reason.label(),
            None => "broken_off",
        };
        let mut logged = self.rejections_logged.lock();
        let now = Instant::now();
        let key = (from.ip(), reason);
        if logged.get(&key).is_some_and(|at| now.duration_since(*at) < REJECTIONS_LOGGED_EVERY) {
            return;
        }
        if logged.len() >= REJECTIONS_REMEMBERED_MAX {
            logged.clear();
        }
        logged.insert(key, now);
        drop(logged);
        tracing::warn!(event = "peer_refused", peer = %from, reason, detail = %error);
    }
}
