//! Measures the turns that wait for a worker, and those that have failed, in the groups that are led here.
//!
//! The counts come from the lists alone, so they cost no read of a record. After a crash they may include a
//! few stale positions, until a listing meets those.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tracing::debug;

use crate::clock::now_ms;
use crate::peer::Beats;
use crate::shards::blocking::run_blocking;
use crate::shards::handle::{Shards, ShardsState};
use crate::shards::routing::local::LocalReplica;
use crate::shards::routing::placement::{GROUPS, group_of};
use crate::shards::{ListPosition, ReadError};
use crate::store::{Label, Lists, StoreError};

const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of positions that are read of each list. Failed turns stay until somebody handles them.
const COUNTED_MAX: usize = 100_000;

/// The replicas that lead their group, by the group's number.
type Led = Vec<Option<Arc<dyn LocalReplica>>>;

#[derive(Default)]
struct Backlog {
    due: usize,
    failed: usize,
    oldest_due_ms: Option<u64>,
}

/// Runs until the shards are dropped.
pub(in crate::shards) async fn measure_turns(shards: Weak<ShardsState>, beats: Beats) {
    loop {
        beats.wait(MEASURE_INTERVAL).await;
        let Some(shards) = shards.upgrade().map(Shards::of) else { return };
        // The lists cannot be read while they are rebuilt. The metrics then keep their values.
        if let Err(error) = shards.measure_turns().await {
            debug!(event = "turns_not_measured", %error);
        }
    }
}

impl Shards {
    async fn measure_turns(&self) -> Result<(), ReadError> {
        let attached = self.attached()?;
        let local = attached.local.clone();
        let leader_of = |group| local.replica(group).filter(|replica| attached.leads(replica));
        let led: Led = (0..GROUPS).map(leader_of).collect();
        let backlog = run_blocking(move || backlog(local.lists(), &led)).await?;
        let waited_ms = backlog.oldest_due_ms.map_or(0, |due_ms| now_ms().saturating_sub(due_ms));
        let metrics = attached.metrics();
        metrics.due_conversations.set(backlog.due as i64);
        metrics.failed_conversations.set(backlog.failed as i64);
        metrics.oldest_due_seconds.set((waited_ms / 1_000) as i64);
        Ok(())
    }
}

fn backlog(lists: &Lists, led: &Led) -> Result<Backlog, StoreError> {
    let leader_of = |position: &ListPosition| led[usize::from(group_of(position.id()))].as_ref();
    let mut backlog = Backlog::default();
    for position in lists.positions(Label::DUE, None, COUNTED_MAX)? {
        let Some(replica) = leader_of(&position) else { continue };
        // The oldest one may raise an alert, so it is checked against its record.
        if backlog.oldest_due_ms.is_none() {
            if replica.store().describe_at(Label::DUE, &position)?.is_none() {
                continue;
            }
            backlog.oldest_due_ms = Some(ListPosition::oldest_first(position.time_ms()));
        }
        backlog.due += 1;
    }
    backlog.failed = lists.positions(Label::FAILED, None, COUNTED_MAX)?.iter().filter_map(leader_of).count();
    Ok(backlog)
}
