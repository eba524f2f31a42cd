//! Commands that older nodes cannot read.
//!
//! Before the first of them, the cluster is made to require a version of the peer protocol. That fails while
//! any member speaks less, and no such node can join afterwards. So no node ever gets a command that it
//! cannot read.

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::handle::Shards;
use super::types::errors::{ReadError, Unavailable, WriteError};
use crate::conversation::{Action, Rules};
use crate::peer::{KNOWS_AUTO, KNOWS_COPIES, KNOWS_RECEIPTS, KNOWS_REPORTS, KNOWS_TREES, PROTOCOLS};

/// Longest wait until the cluster requires a version.
const ASK_MAX: Duration = Duration::from_secs(5);

/// Makes the cluster require a version of the peer protocol.
pub trait RequireProtocol: Send + Sync + 'static {
    /// Returns once no node that speaks less is a member, or can become one.
    fn require(&self, protocol: u16) -> BoxFuture<'_, Result<(), Unavailable>>;

    /// Fails if a member speaks less now. Such a node may still join afterwards.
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
        let _ = self.0.protocol.cluster.set(cluster);
    }

    /// Notes which version the cluster state requires.
    pub fn protocol_is_required(&self, protocol: u16) {
        self.0.protocol.known.fetch_max(protocol, Ordering::Relaxed);
    }

    /// The newest rules that every node can apply. So writes go on during a rolling upgrade.
    pub(super) async fn rules(&self) -> Result<Rules, Unavailable> {
        // Boxed, since it is needed only until the cluster requires the version.
        let has_older_nodes = !self.requires_protocol(KNOWS_REPORTS)
            && is_older(Box::pin(self.require_protocol(KNOWS_REPORTS)).await)?;
        Ok(if has_older_nodes { Rules::Protocol7 } else { Rules::Current })
    }

    /// Fails while some node would pass the signals of a reply on to its readers.
    pub async fn require_signals(&self) -> Result<(), WriteError> {
        Ok(self.require_protocol(KNOWS_REPORTS).await?)
    }

    /// Fails, with the name of an older node, unless all nodes can serve versions, search, shared versions
    /// and files.
    pub fn check_knows_trees(&self) -> Result<(), ReadError> {
        self.check_known(KNOWS_TREES)
    }

    /// Fails, with the name of an older node, unless all nodes know the budget of a whole request.
    pub fn check_knows_auto(&self) -> Result<(), ReadError> {
        self.check_known(KNOWS_AUTO)
    }

    /// Whether all nodes can apply a write with copies.
    pub fn knows_copies(&self) -> Result<bool, ReadError> {
        Ok(self.requires_protocol(KNOWS_COPIES) || !is_older(self.check_protocol(KNOWS_COPIES))?)
    }

    /// Whether all members speak a version now. For a read or a call that has a fallback for older nodes.
    /// It does not make an upgrade final, so the result must not decide what is stored.
    pub fn all_speak(&self, protocol: u16) -> bool {
        self.check_known(protocol).is_ok()
    }

    /// Fails, with the name of an older node, unless all members speak a version now. For a read that has no
    /// fallback. It does not make an upgrade final.
    pub fn check_known(&self, protocol: u16) -> Result<(), ReadError> {
        if self.requires_protocol(protocol) { Ok(()) } else { Ok(self.check_protocol(protocol)?) }
    }

    /// Whether every node understands receipts. If so, the cluster requires that from now on.
    pub async fn takes_receipts(&self) -> bool {
        self.requires_protocol(KNOWS_RECEIPTS)
            || Box::pin(self.require_protocol(KNOWS_RECEIPTS)).await.is_ok()
    }

    /// Drops the hints of an action's messages that some node could not read. A message can do without its
    /// receipt. Its billed input is dropped until something else makes the cluster require a version that
    /// knows billed inputs: most replies have one, and they must not make an upgrade final.
    pub(super) async fn fit_hints(&self, action: &mut Action) {
        if self.requires_protocol(KNOWS_AUTO) {
            action.mark_missing_receipts();
        }
        if action.has_receipts() && !self.takes_receipts().await {
            action.drop_receipts();
        }
        if !self.requires_protocol(KNOWS_AUTO) && !action.asks_for_protocol_11() {
            action.drop_hints();
        }
    }

    /// Whether the cluster already requires a version. For what is stored although no request asked for it,
    /// which must not make an upgrade final.
    pub fn requires_protocol(&self, protocol: u16) -> bool {
        self.0.protocol.known.load(Ordering::Relaxed).max(PROTOCOLS.0) >= protocol
    }

    /// Fails if a member speaks less than `protocol`. For reads, which must not make an upgrade final.
    pub(super) fn check_protocol(&self, protocol: u16) -> Result<(), Unavailable> {
        self.0.protocol.cluster.get().ok_or(Unavailable::Starting)?.check(protocol)
    }

    /// Makes the cluster require a version, and so makes an upgrade final. Fails while a member speaks less.
    pub async fn require_protocol(&self, protocol: u16) -> Result<(), Unavailable> {
        let required = &self.0.protocol;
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

/// Whether a check of the protocol has found an older node. Any other failure of it stays one.
pub(super) fn is_older(checked: Result<(), Unavailable>) -> Result<bool, Unavailable> {
    match checked {
        Err(Unavailable::OlderNode { .. }) => Ok(true),
        checked => checked.map(|()| false),
    }
}
