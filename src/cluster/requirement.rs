//! Has the cluster state require a version of the peer protocol, for commands and files that older nodes
//! cannot read.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tracing::info;

use super::calls;
use super::change::StateChange;
use super::known_state::KnownState;
use super::leading::state_writer::StateWriter;
use super::own::file::DurableFile;
use crate::clock::now_ms;
use crate::shards::{RequireProtocol, Unavailable};

/// From this version on, a node reads sealed files.
pub(super) const SEALING_PROTOCOL: u16 = 14;
/// How often it is checked whether an upgrade can become final.
const POLL: Duration = Duration::from_secs(1);

/// The shards hold this, and what it refers to holds the shards. So it keeps nothing alive.
pub(super) struct Requirement {
    known: Weak<KnownState>,
    writer: Weak<StateWriter>,
}

impl Requirement {
    pub(super) fn new(known: &Arc<KnownState>, writer: &Arc<StateWriter>) -> Requirement {
        Requirement { known: Arc::downgrade(known), writer: Arc::downgrade(writer) }
    }

    /// For a cluster that began before release 0.3.0. Requires the version that knows sealing, once all
    /// members have spoken it for the time `after`. No request would do that. `file` keeps the time across
    /// restarts.
    pub(super) async fn finalise_upgrade(self: Arc<Self>, file: Arc<DurableFile>, after: Duration) {
        loop {
            tokio::time::sleep(POLL).await;
            let Some(document) = self.known.upgrade().and_then(|known| known.document()) else { continue };
            if document.state.needs >= SEALING_PROTOCOL {
                return;
            }
            let saved = file.upgraded_ms();
            let now = now_ms();
            let is_upgraded = document.state.older_than(SEALING_PROTOCOL).is_none();
            if is_upgraded && document.state.needs < SEALING_PROTOCOL - 1 {
                // This node proposes commands that releases before 0.3.0 cannot read. If one of them is put
                // back, it must reject the cluster state, instead of halting at such a command.
                let _ = self.require(SEALING_PROTOCOL - 1).await;
            }
            let upgraded_ms = is_upgraded.then(|| saved.unwrap_or(now));
            if upgraded_ms != saved {
                // After a failure the time is not saved, and the next round tries again.
                let file = file.clone();
                let _ = tokio::task::spawn_blocking(move || file.set_upgraded_ms(upgraded_ms)).await;
            }
            let is_due = upgraded_ms.is_some_and(|ms| Duration::from_millis(now.saturating_sub(ms)) >= after);
            if is_due && self.require(SEALING_PROTOCOL).await.is_ok() {
                info!(event = "upgrade_final", "older versions can no longer join, and sealing begins");
                return;
            }
        }
    }
}

impl RequireProtocol for Requirement {
    fn require(&self, protocol: u16) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async move {
            // The leader of the meta group would reject it for the same reason.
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
