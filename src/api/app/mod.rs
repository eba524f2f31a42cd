//! The node's HTTP application: its state, and the methods that the server calls on it.
//!
//! `middleware` has what happens around every handler.

mod access_log;
mod admission_control;
mod leader_hint;
mod middleware;
mod reply_status;
mod request_ids;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use axum::response::{IntoResponse, Response};
use http::header;
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tower_http::cors::CorsLayer;

use self::access_log::AccessLog;
use self::admission_control::AdmissionControl;
use self::request_ids::RequestIds;
use super::error::{ApiError, render};
use super::neighbours::KnownNodes;
use super::origin::Origins;
use super::replies::MessageAssembler;
use super::routes::{Class, Routes};
use super::scope::AppState;
use super::transport::connection_caps::{
    ConnectionCaps, ConnectionPermit, RESERVED, RESERVED_PER_ADDRESS_MAX,
};
use super::transport::limits::Limits;
use super::transport::peer_upgrades::{PeerAcceptor, PeerUpgrades};
use super::transport::response_budget::Shortage;
use crate::config::{Config, ConfigError, KeysFile};
use crate::metrics::Metrics;
use crate::shards::{ClusterControl, Shards};
use crate::tokens::Estimator;

/// Serves the HTTP requests of one node. Cheap to clone.
#[derive(Clone)]
pub struct App(Arc<AppInner>);

struct AppInner {
    state: Arc<AppState>,
    routes: Routes,
    admission: AdmissionControl,
    access_log: Option<AccessLog>,
    /// Responds to preflight requests. Set if pages of other origins may use the node.
    cors: Option<CorsLayer>,
    compresses_nearby: bool,
    connections: Arc<ConnectionCaps>,
    /// Connection slots for other nodes and monitoring.
    reserved: Arc<ConnectionCaps>,
    ids: RequestIds,
    peer_upgrades: PeerUpgrades,
    tls: OnceLock<TlsAcceptor>,
    widening: Notify,
}

impl App {
    pub fn new(shards: Shards, estimator: Estimator, config: Arc<Config>, metrics: Metrics) -> App {
        let state = Arc::new(AppState::new(shards, estimator, config.clone(), metrics.clone()));
        let limits = state.limits;
        metrics.connection_limit.set(limits.connections as i64);
        metrics.stream_limit.set(limits.streams as i64);
        metrics.reply_connection_limit.set(limits.reply_connections as i64);
        let assembler = MessageAssembler { parser: state.body_parser.clone(), bytes_max: limits.body_bytes };
        state.shards.set_assembler(Arc::new(assembler));
        let connections = Some(metrics.connections.clone());
        let origins = Origins::new(&config.cors_origins);
        App(Arc::new(AppInner {
            routes: Routes::new(&config),
            access_log: AccessLog::of(&config),
            cors: origins.cors(),
            compresses_nearby: config.compress_nearby,
            admission: AdmissionControl::new(state.clone(), origins),
            connections: ConnectionCaps::new(limits.connections, limits.connections_per_address, connections),
            reserved: ConnectionCaps::new(RESERVED, RESERVED_PER_ADDRESS_MAX, None),
            ids: RequestIds::new(),
            peer_upgrades: PeerUpgrades::new(),
            tls: OnceLock::new(),
            widening: Notify::new(),
            state,
        }))
    }

    /// Makes the listener speak TLS only. Must be called before it serves.
    pub fn set_tls(&self, acceptor: TlsAcceptor) {
        let _ = self.0.tls.set(acceptor);
    }

    /// Loads the named keys, and reloads them until `stop`. Must be called before the node serves.
    pub fn watch_keys(&self, stop: &CancellationToken) -> Result<(), ConfigError> {
        let AppState { config, access, .. } = &*self.0.state;
        if let Some((mut file, keys)) = KeysFile::of(config)?.zip(access.named_keys()) {
            keys.load(&mut file)?;
            tokio::spawn(stop.clone().run_until_cancelled_owned(keys.reload(file, config.keys_reload)));
        }
        Ok(())
    }

    pub(crate) fn tls(&self) -> Option<&TlsAcceptor> {
        self.0.tls.get()
    }

    /// Sets the backend for operators' requests about the cluster. They are rejected until it is set.
    pub fn set_cluster(&self, control: Arc<dyn ClusterControl>) {
        let _ = self.0.state.control.set(control);
    }

    /// Clears the caches of windows and of reduced messages, which may still contain erased content.
    pub fn forget_windows(&self) {
        self.0.state.windows.clear();
        self.0.state.shards.forget_placeholders();
    }

    /// Sets the acceptor for connections from other nodes. They are rejected until it is set.
    pub fn set_peer_acceptor(&self, acceptor: Arc<dyn PeerAcceptor>) {
        self.0.peer_upgrades.set_acceptor(acceptor);
    }

    /// Sets how to find the addresses of other nodes, which a node without a key serves too.
    pub(crate) fn set_known_nodes(&self, known: KnownNodes) {
        self.0.admission.neighbours.set_known_nodes(known);
    }

    /// Moves the listener from the loopback interface to all interfaces.
    pub(crate) fn widen_listener(&self) {
        self.0.widening.notify_one();
    }

    /// Resolves after [`App::widen_listener`].
    pub(crate) async fn widening(&self) {
        self.0.widening.notified().await;
    }

    /// Responds to another node's request to upgrade the connection. The request needs no API key and does
    /// not count as in flight. `connection` is held until the peer has proven to be a node.
    pub(crate) fn accept_peer<B: Send + 'static>(
        &self,
        request: http::Request<B>,
        peer: SocketAddr,
        connection: Arc<ConnectionPermit>,
    ) -> Response {
        let request_id = self.0.ids.of(request.headers());
        // Only web pages send `Origin`, nodes do not.
        let admitted = match request.headers().get(header::ORIGIN) {
            Some(origin) => Err(ApiError::ForeignOrigin(String::from_utf8_lossy(origin.as_bytes()).into())),
            None => self.0.admission.neighbours.admit_node(peer.ip(), request.headers()),
        };
        let accepted = admitted.and_then(|()| self.0.peer_upgrades.respond(request, peer, connection));
        let mut response = accepted.unwrap_or_else(IntoResponse::into_response);
        render(&mut response, &request_id);
        self.metrics().requests(response.status().as_u16());
        response
    }

    /// Ends the connections from other nodes.
    pub(crate) async fn close_peer_connections(&self) {
        self.0.peer_upgrades.close().await;
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.0.state.limits
    }

    pub(crate) fn shortage(&self) -> Shortage {
        self.0.state.unsent.shortage.clone()
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.state.metrics
    }

    /// Takes a slot for a connection: one for all clients, or else one of those reserved for other nodes and
    /// monitoring. `None` if both are full.
    pub(crate) fn admit_connection(&self, address: IpAddr) -> Option<ConnectionPermit> {
        let permit = self.0.connections.admit(address).or_else(|| self.0.reserved.admit(address));
        if permit.is_none() {
            self.metrics().connections_refused_total.inc();
        }
        permit
    }

    /// Whether a connection has a reserved slot, which only other nodes and monitoring may use.
    pub(crate) fn is_reserved(&self, permit: &ConnectionPermit) -> bool {
        permit.is_of(&self.0.reserved)
    }

    /// Whether a request comes from monitoring, which may use a reserved slot.
    pub(crate) fn is_probe<B>(&self, request: &http::Request<B>) -> bool {
        let found = self.0.routes.find(request.method(), request.uri().path());
        matches!(found.class(), Class::Health | Class::Monitoring)
    }

    /// Whether the node is about to stop, so that clients should send their next requests to other nodes.
    pub(crate) fn is_leaving(&self) -> bool {
        self.0.state.shards.is_leaving()
    }

    /// Ends streams and long polls, and makes the node report that it is not ready.
    pub(crate) fn close(&self) {
        self.0.state.close();
    }

    /// Resolves once every stream has ended, after [`App::close`].
    pub(crate) async fn streams_ended(&self) {
        self.0.state.streams_ended().await;
    }
}
