//! Finds out when erasures are done: no file of any member has anything of them, and neither has the archive.
//!
//! The leader of a group asks all members of the cluster, also those that do not host the group: they may
//! have hosted it. Then it writes into the group's log that the erasures are done. Only that entry counts. So
//! the members are not asked again, and replicas forget erasures together.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::time::sleep;

use crate::clock::now_ms;
use crate::conversation::{ErasureRecord, ErasuresDone};
use crate::shards::handle::ShardsState;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::local::LocalReplica;
use crate::shards::types::erasures::{AskArchive, AskMembers, MemberReports};
use crate::shards::{Shards, Unavailable};
use crate::store::OpenErasures;

/// The members are asked this many times within the erasure deadline, but within the bounds below.
const ROUNDS: u32 = 100;
const ROUND_MIN: Duration = Duration::from_millis(250);
const ROUND_MAX: Duration = Duration::from_secs(30);
/// Erasures of one group that one round finishes at most. The next round goes on.
const RECORDS_MAX: usize = 10_000;

/// Finishes erasures of the groups that are led here. Ends when the shards are dropped.
pub(in crate::shards) async fn finish_erasures(shards: Weak<ShardsState>) {
    loop {
        let Some(inner) = shards.upgrade().map(Shards::of) else { return };
        if let Ok(attached) = inner.attached() {
            inner.finish_once(attached).await;
        }
        let pause = (inner.state.erasing.within() / ROUNDS).clamp(ROUND_MIN, ROUND_MAX);
        drop(inner);
        sleep(pause).await;
    }
}

/// What a node needs to finish erasures. Each part is set once.
#[derive(Default)]
pub(in crate::shards) struct ErasureUpkeep {
    /// The time within which an erasure must be done.
    within: OnceLock<Duration>,
    members: OnceLock<Arc<dyn AskMembers>>,
    archive: OnceLock<Arc<dyn AskArchive>>,
}

impl ErasureUpkeep {
    pub(in crate::shards) fn within(&self) -> Duration {
        self.within.get().copied().unwrap_or_default()
    }

    pub(in crate::shards) async fn members(&self) -> Result<MemberReports, Unavailable> {
        match self.members.get() {
            Some(members) => members.wiped().await,
            None => Err(Unavailable::Starting),
        }
    }

    /// The oldest of these erasures that the archive still has rows of, as [`AskArchive::oldest_with_rows`]
    /// returns it.
    pub(in crate::shards) fn oldest_with_rows(
        &self,
        replica: &dyn LocalReplica,
        erased: &[(u64, ErasureRecord)],
    ) -> Option<(u64, String)> {
        if let Some(archive) = self.archive.get() {
            return archive.oldest_with_rows(replica.group(), erased);
        }
        // If the store cannot be read, no declaration counts.
        let done = replica.store().done_erasures().unwrap_or_default();
        let (at, _) =
            erased.iter().find(|(at, record)| record.is_archived && !done.is_archive_absent_for(*at))?;
        let why = "the node that leads the conversation's group has no FASTPACA_POSTGRES_URL. If no \
                   archive exists, run `fastpaca archive declare-absent`";
        Some((*at, why.to_owned()))
    }
}

impl Shards {
    /// Sets the time within which erased data must be gone. Only the first call counts.
    pub fn promise_erasure(&self, within: Duration) {
        let _ = self.state.erasing.within.set(within);
    }

    /// Sets how the members' wipe reports are fetched. Only the first call counts.
    pub fn ask_members_by(&self, cluster: Arc<dyn AskMembers>) {
        let _ = self.state.erasing.members.set(cluster);
    }

    /// Sets how the archive's progress is checked. Without this, erasures of conversations that were archived
    /// stay open. Only the first call counts.
    pub fn ask_archive_by(&self, archive: Arc<dyn AskArchive>) {
        let _ = self.state.erasing.archive.set(archive);
    }

    /// Whether this node is configured with an archive.
    pub fn has_archive(&self) -> bool {
        self.state.erasing.archive.get().is_some()
    }

    async fn finish_once(&self, attached: &Attached) {
        let led = attached.led_here().into_iter();
        let led: Vec<_> = led.map(|replica| (replica.store().open_erasures(), replica)).collect();
        let open = led.iter().filter_map(|(open, _)| *open);
        let oldest = open.clone().map(|open| open.since_ms).min();
        let age = oldest.map_or(0, |since| now_ms().saturating_sub(since) / 1_000);
        let metrics = attached.metrics();
        metrics.erasures_open.set(open.map(|open| open.count as i64).sum());
        metrics.erasure_oldest_seconds.set(age as i64);
        let promised = self.state.erasing.within().as_secs();
        metrics.erasure_late_seconds.set(age.saturating_sub(promised) as i64);
        // The entry's time decides which erasures are forgotten, so propose nothing unless the clocks agree.
        if !attached.local.is_time_agreed() {
            return;
        }
        let members = if oldest.is_some() { self.state.erasing.members().await.ok() } else { None };
        for (open, replica) in led {
            let done = match (open, &members) {
                (Some(open), Some(members)) => self.done(&*replica, open, members),
                _ => None,
            };
            if let Some(done) = done.or_else(|| forgetting(&*replica)) {
                // If this fails, the next round tries again.
                let _ = self.note_done(replica.group(), &done).await;
            }
        }
    }

    /// The oldest open erasures of a group that are done by now. `None` if the oldest one is not.
    fn done(
        &self,
        replica: &dyn LocalReplica,
        open: OpenErasures,
        members: &MemberReports,
    ) -> Option<ErasuresDone> {
        let group = replica.group();
        let wiped = members.reports.iter();
        let wiped = wiped.map(|(_, report)| report.as_ref().map_or(0, |report| report.wiped_upto(group)));
        let wiped = wiped.min().filter(|upto| *upto >= open.from)?;
        let settled = replica.store().settled_erasures().ok()??;
        let mut records = replica.store().erasures_from(open.from, RECORDS_MAX).ok()?;
        records.retain(|(at, _)| *at <= wiped.min(settled));
        let has_archive = self.has_archive();
        let left = self.state.erasing.oldest_with_rows(replica, &records);
        let upto = left.map_or(u64::MAX, |(at, _)| at - 1);
        // An entry has one list of removed nodes for all its erasures, so it only covers erasures with the
        // same list.
        let (_, oldest) = records.first()?;
        let left_with = members.left_since(oldest.named_ms);
        let same = records
            .iter()
            .take_while(|(at, record)| *at <= upto && members.left_since(record.named_ms) == left_with);
        let assumes_no_archive = !has_archive && same.clone().any(|(_, record)| record.is_archived);
        let upto_index = same.last()?.0;
        Some(ErasuresDone { upto_index, at_ms: now_ms(), left_with, assumes_no_archive })
    }
}

/// The entry that makes a group forget old erasures, if it has any.
fn forgetting(replica: &dyn LocalReplica) -> Option<ErasuresDone> {
    let store = replica.store();
    let at_ms = now_ms();
    if !store.may_have_erased() {
        return None;
    }
    let done = store.done_erasures().ok().filter(|done| done.can_forget(at_ms))?;
    Some(ErasuresDone::new(done.upto(), at_ms))
}
