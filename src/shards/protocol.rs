//! Version checks for commands, reads and calls that the nodes of the last release do not know.
//!
//! A read or a call only checks which version of the peer protocol the members support now. Before the first
//! new command, the cluster is made to require the new version. That fails while any member is older, and no
//! older node can join afterwards. So no node ever receives a command that it cannot read.

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::handle::Shards;
use super::types::errors::{ReadError, Unavailable};
use crate::peer::PROTOCOLS;

/// Longest wait until the cluster requires a version.
const ASK_MAX: Duration = Duration::from_secs(5);

/// Makes the cluster require a version of the peer protocol.
pub trait RequireProtocol: Send + Sync + 'static {
    /// Returns once no node with an older protocol is a member, or can become one.
    fn require(&self, protocol: u16) -> BoxFuture<'_, Result<(), Unavailable>>;

    /// Fails if a current member has an older protocol. An older node may still join afterwards.
    fn check(&self, protocol: u16) -> Result<(), Unavailable>;
}

/// What this node knows of the cluster's requirement.
#[derive(Default)]
pub(super) struct RequiredProtocol {
    /// 0 until the cluster is known to require a version.
    known: AtomicU16,
    /// Held while the cluster is asked. So of many writes at the same time, only one asks.
    asking: Mutex<()>,
    cluster: OnceLock<Arc<dyn RequireProtocol>>,
}

impl Shards {
    /// Sets who makes the cluster require a version. Only the first call counts.
    pub fn require_protocol_by(&self, cluster: Arc<dyn RequireProtocol>) {
        let _ = self.state.protocol.cluster.set(cluster);
    }

    /// Notes which version the cluster state requires.
    pub fn protocol_is_required(&self, protocol: u16) {
        self.state.protocol.known.fetch_max(protocol, Ordering::Relaxed);
    }

    /// Whether all members speak a version now. For a read or a call that has a fallback for older nodes.
    /// It does not make an upgrade final, so the result must not decide what is stored.
    pub fn all_speak(&self, protocol: u16) -> bool {
        self.check_known(protocol).is_ok()
    }

    /// Fails, with the name of an older node, unless all members speak a version now. For a read that has no
    /// fallback. It does not make an upgrade final.
    pub fn check_known(&self, protocol: u16) -> Result<(), ReadError> {
        if self.requires_protocol(protocol) {
            return Ok(());
        }
        Ok(self.state.protocol.cluster.get().ok_or(Unavailable::Starting)?.check(protocol)?)
    }

    /// Whether the cluster already requires a version. For what is stored although no request asked for it,
    /// which must not make an upgrade final.
    pub fn requires_protocol(&self, protocol: u16) -> bool {
        self.state.protocol.known.load(Ordering::Relaxed).max(PROTOCOLS.0) >= protocol
    }

    /// Makes the cluster require a version, and so makes an upgrade final. Fails while a member has an older
    /// protocol.
    pub async fn require_protocol(&self, protocol: u16) -> Result<(), Unavailable> {
        let required = &self.state.protocol;
        let is_known = || self.requires_protocol(protocol);
        if is_known() {
            return Ok(());
        }
        let cluster = required.cluster.get().ok_or(Unavailable::Starting)?;
        let asking = async {
            let _turn = required.asking.lock().await;
            if !is_known() {
                cluster.require(protocol).await?;
                self.protocol_is_required(protocol);
            }
            Ok::<(), Unavailable>(())
        };
        timeout(ASK_MAX, asking).await.unwrap_or(Err(Unavailable::ProtocolUnsettled))
    }
}
