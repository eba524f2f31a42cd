//! Erases conversations that have expired.
//!
//! The leader of their group proposes the erasure. Each replica then decides by the conversation's record and
//! by the time in the entry, so a conversation that was written to in the last moment stays.
//!
//! Unless the clocks of a majority of the members agree, a leader proposes nothing: it might end
//! conversations too early.
//!
//! It also waits with the expiries that a [long stop](super::long_stops) of any node has made overdue.
//!
//! The store knows when the next conversation of each group expires. The node waits for the first of these
//! times, or until the store reports an earlier one.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use super::long_stops::LongStops;
use crate::clock::now_ms;
use crate::conversation::{MAX_OVERDUE, OverdueConversation, OverdueConversations};
use crate::peer::Beats;
use crate::shards::ReadError;
use crate::shards::blocking::run_blocking;
use crate::shards::handle::{Shards, ShardsState};
use crate::shards::routing::local::LocalReplica;
use crate::store::StoreError;

/// The shortest time between two scans for expired conversations, so that one entry ends many of them.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// How often to compare the next end with the clock, which may be set forward.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after an error of the store.
const ERROR_PAUSE: Duration = Duration::from_secs(5);

/// Ends conversations in the groups that are led here, until the shards are dropped.
pub(in crate::shards) async fn end_conversations(
    shards: Weak<ShardsState>,
    mut earlier_ends: watch::Receiver<()>,
    beats: Beats,
) {
    let hold = shards.upgrade().and_then(|inner| inner.hold.get().cloned());
    let mut held = 0..0;
    loop {
        let stops = match &hold {
            Some(hold) => hold.stops().await,
            None => Some(LongStops::default()),
        };
        let Some(inner) = shards.upgrade().map(Shards::of) else { return };
        let Some(stops) = stops else {
            drop(inner);
            sleep(LOOK_INTERVAL).await;
            continue;
        };
        let now_ms = now_ms();
        let release_ms = stops.next_release_ms(now_ms);
        if held != stops.held(now_ms) {
            held = stops.held(now_ms);
            inner.change_hold(held.clone(), release_ms);
        }
        let ended = inner.end_overdue(held.clone()).await;
        drop(inner);
        match ended {
            Ok(()) => sleep(LOOK_INTERVAL).await,
            Err(error) => {
                warn!(event = "expiry_failed", %error);
                sleep(ERROR_PAUSE).await;
            }
        }
        earlier_ends.mark_unchanged();
        let Some(end_ms) = shards.upgrade().map(|inner| Shards::of(inner).next_end_ms()) else {
            return;
        };
        if until(end_ms.min(release_ms), &mut earlier_ends, beats).await.is_err() {
            return;
        }
    }
}

/// Waits until the clock shows `end_ms`, or a conversation may end earlier. Fails once the store is gone.
async fn until(
    end_ms: u64,
    earlier_ends: &mut watch::Receiver<()>,
    beats: Beats,
) -> Result<(), watch::error::RecvError> {
    loop {
        let left = Duration::from_millis(end_ms.saturating_sub(now_ms()));
        if left.is_zero() {
            return Ok(());
        }
        let passing = async {
            if left < CLOCK_INTERVAL { sleep(left).await } else { beats.wait(CLOCK_INTERVAL).await }
        };
        tokio::select! {
            changed = earlier_ends.changed() => return changed,
            () = passing, if end_ms < u64::MAX => {}
        }
    }
}

impl Shards {
    /// No conversation here ends before this time. `u64::MAX` if none ends.
    fn next_end_ms(&self) -> u64 {
        let hosted = self.attached().map(|attached| attached.local.hosted()).unwrap_or_default();
        hosted.iter().map(|replica| replica.store().next_end_ms()).min().unwrap_or(u64::MAX)
    }

    /// Makes the stores look at the conversations that they have passed over, and logs how many are held now.
    fn change_hold(&self, held: Range<u64>, release_ms: u64) {
        let hosted = self.attached().map(|attached| attached.local.hosted()).unwrap_or_default();
        let stores = Vec::from_iter(hosted.iter().map(|replica| replica.store().clone()));
        stores.iter().for_each(|store| store.look_for_due());
        // Counting reads the record of each, so other expiries do not wait for it.
        tokio::task::spawn_blocking(move || {
            let conversations: usize = stores.iter().filter_map(|store| store.count_held(&held).ok()).sum();
            if conversations > 0 {
                let until = Timestamp::from_millisecond(release_ms as i64).unwrap_or(Timestamp::MAX);
                let reason = "they were overdue when a node started after a long stop. A write renews them";
                warn!(event = "expiries_held", conversations, %until, reason);
            }
        });
    }

    /// Ends up to [`MAX_OVERDUE`] conversations of each group.
    async fn end_overdue(&self, held: Range<u64>) -> Result<(), ReadError> {
        let Ok(attached) = self.attached() else { return Ok(()) };
        if self.rejects_writes() || !attached.local.is_time_agreed() {
            return Ok(());
        }
        let here = attached.local.node_id();
        let now_ms = now_ms();
        let mut replicas = attached.local.hosted();
        replicas.retain(|replica| replica.store().may_be_overdue(now_ms));
        if replicas.is_empty() {
            return Ok(());
        }
        let overdue = run_blocking(move || overdue(&replicas, here, now_ms, &held)).await?;
        let ended = overdue
            .into_iter()
            .map(|(group, overdue)| self.end(group, OverdueConversations::new(now_ms, overdue)));
        // The next scan finds the conversations of a failed entry again.
        let ended = join_all(ended).await.into_iter().flatten();
        attached.metrics().expired_conversations_total.inc_by(ended.map(u64::from).sum());
        Ok(())
    }
}

/// The expired conversations of each group that the node `here` leads with a majority in reach.
fn overdue(
    replicas: &[Arc<dyn LocalReplica>],
    here: u128,
    now_ms: u64,
    held: &Range<u64>,
) -> Result<Vec<(u16, Vec<OverdueConversation>)>, StoreError> {
    let mut found = Vec::new();
    for replica in replicas {
        let can_end = replica.leader() == Some(here) && replica.has_majority();
        // Groups that cannot end conversations here are asked for one too, since that updates their next
        // expiry time.
        match replica.store().overdue(now_ms, if can_end { MAX_OVERDUE } else { 1 }, held) {
            Ok(overdue) if overdue.is_empty() || !can_end => {}
            Ok(overdue) => found.push((replica.group(), overdue)),
            // The replica was just removed, or a snapshot is replacing its state.
            Err(error) if error.is_unreadable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}
