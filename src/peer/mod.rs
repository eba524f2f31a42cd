//! Links between nodes: authenticated, versioned connections that carry calls. This module does not know what
//! the calls mean.
//!
//! Every node dials every other one, with three websocket connections ("lanes"). Requests go out on the
//! dialled connection and their responses come back on it, so the two sides need not agree on one connection.
//! Reading order: [`Peers`], `dial` and `serve` for the two sides, `handshake` and `roster` for which nodes
//! are admitted, `frame` and `outbox` for what is on a connection.
//!
//! Guarantees:
//! - Calls of one task on one lane arrive in order, if each is polled once before the next is made. The
//!   receiving service is called in the order of arrival and runs undisturbed until its first wait, so it may
//!   fix an order there. Responses come in any order. Lanes do not wait for each other.
//! - [`CallError`] distinguishes calls that certainly never reached the service from those that may have.
//! - Every queue is limited, in bytes and in number. A node that does not read or respond loses the
//!   connection.
//!
//! There are no retries of calls, no relaying through third nodes and no compression. The addresses to dial
//! must already be resolved.

mod beats;
mod caller;
mod connection;
mod dial;
mod frame;
mod greet;
mod handshake;
mod hello;
mod links;
mod outbox;
mod peers;
mod roster;
mod secrets;
mod serve;

use std::future::Future;
use std::net::SocketAddr;
use std::panic::resume_unwind;
use std::pin::Pin;

use bytes::Bytes;
use tokio::task::JoinHandle;

use crate::config::Config;
use crate::metrics::LANES;
use crate::tls::{Dialler, TlsError};

pub(crate) use beats::Beats;
pub use hello::{PROTOCOLS, Reason, Rejection};
pub use links::{LinkInfo, LinkState};
pub use peers::Peers;
pub use secrets::Secrets;

/// How much larger a body may be than the largest batch of messages: room for the log entry around it.
const BODY_SLACK_BYTES: u64 = 8 << 20;

/// One of the three connections to a node. The numbers go over the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Small and urgent: heartbeats, votes, read indexes, membership.
    Control = 0,
    /// Log entries, forwarded reads and writes.
    Log = 1,
    /// Snapshots, and writes and log entries that are large.
    Bulk = 2,
}

impl Lane {
    pub const ALL: [Lane; 3] = [Lane::Control, Lane::Log, Lane::Bulk];

    /// The lane for a write or log entry of this size. Requests of a lane are sent one after the other, so a
    /// photo on the log lane would hold up the appends of all groups.
    pub(crate) fn for_command(bytes: usize) -> Lane {
        if bytes > 1 << 20 { Lane::Bulk } else { Lane::Log }
    }

    /// The name in logs and metrics.
    pub(crate) fn label(self) -> &'static str {
        LANES[self as usize]
    }

    /// Maximum number of bytes that wait to be sent on one connection, in each direction.
    pub(crate) fn queue_bytes_max(self) -> u32 {
        match self {
            Lane::Control => 4 << 20,
            Lane::Log => 64 << 20,
            Lane::Bulk => 16 << 20,
        }
    }

    /// Maximum number of calls of one connection that are served concurrently. Then the connection is not
    /// read until one has ended.
    pub(crate) fn served_max(self) -> usize {
        match self {
            Lane::Control => 1_024,
            Lane::Log => 2_048,
            Lane::Bulk => 16,
        }
    }
}

/// The node at the other end, as the handshake showed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    pub node_id: u128,
    pub name: String,
    /// Rises with every start of the node.
    pub incarnation: u64,
    /// The node's cluster when the connection was made.
    pub cluster: Option<u128>,
    /// Where to dial the node: its advertised address, or its observed IP address with the port on which it
    /// listens.
    pub address: SocketAddr,
    /// The lowest and the highest protocol version that it speaks.
    pub protocols: (u16, u16),
    /// The protocol version in use.
    pub protocol: u16,
}

/// Shows whether a node has its latest data. A node writes a marker to its disk, and then reports the marker
/// to its cluster. A node that later connects under the same ID, with neither this marker nor a later one,
/// runs on older data. Such a node has forgotten votes that it granted and entries that it acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreMarker {
    /// The marker's sequence number in the high bits, followed by [`RestoreMarker::RANDOM_BITS`] random bits.
    pub value: u64,
    /// The process that reported the marker to the cluster; see [`Peers::instance`].
    pub instance: u64,
}

impl RestoreMarker {
    /// How many of the lowest bits of a value are random.
    pub const RANDOM_BITS: u32 = 40;

    /// The value of the marker after `last`.
    pub fn value_after(last: Option<u64>, random: u64) -> u64 {
        let number = last.map_or(0, |last| last >> Self::RANDOM_BITS) + 1;
        number << Self::RANDOM_BITS | random >> (u64::BITS - Self::RANDOM_BITS)
    }

    /// Whether a process reported this marker itself, or has this marker or a later one on its disk.
    fn is_known_to(&self, instance: u64, markers: &[u64]) -> bool {
        let is_later = |marker: &u64| marker >> Self::RANDOM_BITS > self.value >> Self::RANDOM_BITS;
        self.instance == instance || markers.contains(&self.value) || markers.iter().any(is_later)
    }
}

/// The future result of a call.
pub type ResponseFuture<'a> = Pin<Box<dyn Future<Output = Result<Bytes, Rejected>> + Send + 'a>>;

/// Serves the calls of a range of methods.
///
/// Calls enter `call` in the order of arrival, and each future is polled once before the connection's next
/// call is handled. So a future's work up to its first wait is ordered, and must be short. A future must not
/// wait for a later call of the same connection. It runs to completion even if the connection breaks. If it
/// panics, the caller immediately gets a lost call, since a rejection would claim that nothing was done.
pub trait Service: Send + Sync + 'static {
    fn call<'a>(&'a self, from: &'a Remote, method: u16, body: Bytes) -> ResponseFuture<'a>;
}

/// A service's rejection. At most 1 KiB of the text reaches the caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Rejected(pub String);

/// Awaits a call that runs in its own task, for services that must not run on the threads of the links. A
/// panic of the task is propagated. If the task was cancelled, this never returns, because the runtime and
/// the links are shutting down.
pub async fn served_by(task: JoinHandle<Result<Bytes, Rejected>>) -> Result<Bytes, Rejected> {
    match task.await {
        Ok(outcome) => outcome,
        Err(ended) => match ended.try_into_panic() {
            Ok(panic) => resume_unwind(panic),
            Err(_) => std::future::pending().await,
        },
    }
}

/// Why a call has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call certainly never reached the other side's service.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The link broke, time ran out or the service failed after the call was sent: it may have been served.
    #[error("lost: {0}")]
    Lost(String),
    /// The service rejected the call, or no service handles the method. The caller and the service define
    /// what a rejection means.
    #[error("rejected: {0}")]
    Rejected(String),
}

/// How this node presents itself to other nodes.
#[derive(Clone)]
pub struct PeerSettings {
    pub node_id: u128,
    pub name: String,
    pub incarnation: u64,
    /// The lowest and the highest protocol version to speak.
    pub protocols: (u16, u16),
    /// The markers on disk. The cluster has one of them, or none yet; see [`RestoreMarker`] and
    /// [`Peers::set_own_markers`].
    pub markers: Vec<u64>,
    /// `None` until the node belongs to a cluster; see [`Peers::set_cluster`].
    pub cluster: Option<u128>,
    /// The port that its listener is bound to.
    pub listen_port: u16,
    /// `host:port` for others to dial, if it is not the address under which they see this node.
    pub advertise: Option<String>,
    pub secrets: Secrets,
    /// Largest body of a call or a response, in bytes. Larger calls are not sent.
    pub body_bytes_max: u32,
    /// Set if the nodes' listeners speak TLS.
    pub tls: Option<Dialler>,
}

/// Largest body of a call or a response between nodes with these settings, in bytes.
pub fn body_bytes_max(config: &Config) -> u32 {
    let bytes = config.batch_body_max_bytes.saturating_mul(2).saturating_add(BODY_SLACK_BYTES);
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl PeerSettings {
    /// The settings for the first start of a node that belongs to no cluster and shares no secret with
    /// others.
    pub fn new(node_id: u128, name: &str) -> PeerSettings {
        PeerSettings {
            node_id,
            name: name.to_owned(),
            incarnation: 1,
            protocols: PROTOCOLS,
            markers: Vec::new(),
            cluster: None,
            listen_port: 0,
            advertise: None,
            secrets: Secrets::new(&[], &[]),
            body_bytes_max: BODY_SLACK_BYTES as u32,
            tls: None,
        }
    }

    /// The settings from the configuration, for a node that belongs to no cluster yet.
    pub fn of(
        config: &Config,
        node_id: u128,
        (incarnation, markers): (u64, Vec<u64>),
        listen_port: u16,
    ) -> Result<PeerSettings, TlsError> {
        Ok(PeerSettings {
            incarnation,
            protocols: config.peer_protocols.unwrap_or(PROTOCOLS),
            markers,
            listen_port,
            advertise: config.advertise_addr.clone(),
            secrets: Secrets::new(&config.cluster_secrets, &config.api_keys),
            body_bytes_max: body_bytes_max(config),
            tls: config.tls_dialler()?,
            ..PeerSettings::new(node_id, &config.node_name)
        })
    }
}

#[cfg(test)]
mod tests;
