//! Asks a cluster to admit this node.

use std::sync::Arc;

use parking_lot::Mutex;
use tracing::{error, warn};

use crate::cluster::calls::{self, ChangeFailure, ChangeRequest, ChangeResponse, FailureKind};
use crate::cluster::change::StateChange;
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
    /// Why the last attempt was rejected. Each reason is logged once.
    rejected: Mutex<String>,
}

impl Joining {
    pub(super) fn new(me: NodeId, replace: bool, parts: &NodeParts, own: &Arc<OwnRecord>) -> Joining {
        Joining { me, replace, peers: parts.peers.clone(), own: own.clone(), rejected: Mutex::default() }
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
        let mut last = self.rejected.lock();
        if *last != why {
            if is_transient {
                warn!(event = "join_refused", reason = why, "it is tried again");
            } else {
                error!(event = "join_refused", reason = why);
            }
            *last = why;
        }
        false
    }
}
