//! Asks a cluster to admit this node.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{error, info, warn};

use crate::cluster::calls::{self, ChangeFailure, ChangeRequest, ChangeResponse, FailureKind};
use crate::cluster::change::StateChange;
use crate::cluster::last_seen::DEAD_AFTER;
use crate::cluster::own::record::OwnRecord;
use crate::cluster::settings::NodeParts;
use crate::cluster::state::NodeId;
use crate::peer::{CallError, Peers};

pub(super) struct Joining {
    me: NodeId,
    /// Whether to take over the name of a node whose data is lost.
    replace: bool,
    peers: Peers,
    own: Arc<OwnRecord>,
    /// Why the last attempt was rejected, and whether that was expected. Each is logged once.
    rejected: Mutex<(String, bool)>,
    first_rejected: OnceLock<Instant>,
}

impl Joining {
    pub(super) fn new(me: NodeId, replace: bool, parts: &NodeParts, own: &Arc<OwnRecord>) -> Joining {
        Joining {
            me,
            replace,
            peers: parts.peers.clone(),
            own: own.clone(),
            rejected: Mutex::default(),
            first_rejected: OnceLock::new(),
        }
    }

    /// Asks a node to admit this one to its cluster. Returns whether the cluster did.
    pub(super) async fn ask(&self, through: NodeId) -> bool {
        self.own.learn_address(through).await;
        let change = StateChange::Admit { node: self.me, record: self.own.current(), replace: self.replace };
        let request = ChangeRequest { change, hops_left: calls::HOPS_MAX };
        let (why, is_transient) = match calls::call(&self.peers, through, calls::CHANGE, &request).await {
            Ok(ChangeResponse { failure: None }) => return true,
            Ok(ChangeResponse { failure: Some(ChangeFailure { kind, why }) }) => {
                (why, kind == FailureKind::Unavailable)
            }
            Err(CallError::Rejected(why)) => (why, false),
            Err(error) => {
                warn!(event = "join_failed", %error);
                return false;
            }
        };
        // A replacement has to wait until the old node counts as dead.
        let is_expected =
            is_transient && self.first_rejected.get_or_init(Instant::now).elapsed() < 3 * DEAD_AFTER;
        let mut last = self.rejected.lock();
        if last.0 != why || last.1 != is_expected {
            if is_expected {
                info!(event = "join_refused", reason = why, "it is tried again");
            } else if is_transient {
                warn!(event = "join_refused", reason = why, "it is tried again");
            } else {
                error!(event = "join_refused", reason = why);
            }
            *last = (why, is_expected);
        }
        false
    }
}
