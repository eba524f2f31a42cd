//! Takes the replicas of a node through the steps of [healing](crate::raft::group::healing).
//!
//! Healing includes the groups without a replica here, because the node may have forgotten that it had a
//! replica.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::Node;
use crate::raft::group::NodeContext;
use crate::raft::log::log_store::Healing;
use crate::raft::recovery::end_healing;
use crate::raft::slots::{Slot, Slots};

/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// How many groups take a step concurrently.
const STEPS_MAX: usize = 64;
/// How often the log says what the node waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(20);

impl Node {
    /// What this node waits for while it heals from a damaged journal. `None` if it is whole.
    pub fn healing(&self) -> Option<String> {
        waits_for(&self.slots)
    }
}

fn waits_for(slots: &Slots) -> Option<String> {
    let (healing, silent) = (slots.healing().count(), slots.silent().count());
    (healing > 0).then(|| {
        format!(
            "the journal was damaged, and {healing} groups still heal: {silent} of them wait for a leader \
             with a majority of the other replicas"
        )
    })
}

/// Returns once all replicas are whole.
pub(super) async fn heal(slots: Arc<Slots>, node: Arc<NodeContext>, index_dir: PathBuf) {
    let mut logged = Instant::now();
    while let Some(reason) = waits_for(&slots) {
        if logged.elapsed() >= LOG_INTERVAL {
            logged = Instant::now();
            warn!(event = "healing_waits", reason);
        }
        sleep(PAUSE).await;
        let steps: Vec<_> = slots.healing().map(|slot| step(slot, &node)).collect();
        stream::iter(steps).buffer_unordered(STEPS_MAX).collect::<()>().await;
    }
    match tokio::task::spawn_blocking(move || end_healing(&index_dir)).await {
        Ok(Ok(())) => info!(event = "healing_finished"),
        failed => warn!(event = "healing_not_noted", ?failed, "the next start heals again"),
    }
}

async fn step(slot: &Slot, node: &NodeContext) {
    match slot.log.healing() {
        Healing::Silent if !slot.store.is_halted() => {
            let number = slot.store.group();
            let Some(leader) = node.liveness.claimant(number) else { return };
            let Some(barrier) = node.network.barrier(leader, number, node.node_id).await else { return };
            if barrier.replica.is_none() {
                // This node is not a member, so its earlier votes and acknowledgements no longer matter.
                slot.log.set_healing(Healing::Whole);
            } else if let Some(group) = slot.group() {
                group.catch_up_to(barrier).await;
            }
        }
        Healing::CatchingUp { replica, barrier } => {
            // Healing also ends if the replica was removed, because a removed replica never returns.
            let is_done = slot.log.with(|log| log.replica != replica || log.last() >= Some(barrier));
            if is_done && slot.log.synced().await.is_ok() {
                slot.log.set_healing(Healing::Whole);
            }
        }
        Healing::Silent | Healing::Whole => {}
    }
}
