//! Makes the cluster state require a version of the peer protocol, for commands and files that older nodes
//! cannot read.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;

use super::calls;
use super::change::StateChange;
use super::known_state::KnownState;
use super::leading::state_writer::StateWriter;
use crate::shards::{RequireProtocol, Unavailable};

/// Uses weak references to avoid a cycle: the shards hold this value, and its targets hold the shards.
pub(super) struct Requirement {
    known: Weak<KnownState>,
    writer: Weak<StateWriter>,
}

impl Requirement {
    pub(super) fn new(known: &Arc<KnownState>, writer: &Arc<StateWriter>) -> Requirement {
        Requirement { known: Arc::downgrade(known), writer: Arc::downgrade(writer) }
    }
}

impl RequireProtocol for Requirement {
    fn require(&self, protocol: u16) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async move {
            // Fail early: the leader of the meta group would reject the change while an older node is a
            // member.
            self.check(protocol)?;
            let writer = self.writer.upgrade().ok_or(Unavailable::Stopping)?;
            let required = writer.change(StateChange::Require { protocol }, calls::HOPS_MAX).await;
            required.map_err(|error| Unavailable::Reported(error.to_string()))
        })
    }

    fn check(&self, protocol: u16) -> Result<(), Unavailable> {
        let known = self.known.upgrade().ok_or(Unavailable::Stopping)?;
        match known.document().ok_or(Unavailable::Starting)?.state.older_than(protocol) {
            Some(older) => {
                Err(Unavailable::OlderNode { name: older.name.clone(), protocol: older.protocol.1 })
            }
            None => Ok(()),
        }
    }
}
