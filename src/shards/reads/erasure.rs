//! Reports the progress of an erasure. Only the leader of its group is asked, because the leader has applied
//! everything that is known about the erasure.

use crate::clock::now_ms;
use crate::conversation::ErasureRecord;
use crate::shards::blocking::run_blocking;
use crate::shards::routing::attached::Attached;
use crate::shards::routing::attempt::{Deadline, Missed};
use crate::shards::routing::links::ErasureOutcome;
use crate::shards::routing::local::LocalReplica;
use crate::shards::routing::placement::META_GROUP;
use crate::shards::routing::route::Route;
use crate::shards::routing::search::Search;
use crate::shards::types::erasures::{Obstacle, origin_of};
use crate::shards::{ErasureStatus, ReadError, Shards, Unavailable};
use crate::store::KnownErasure;

/// Maximum number of unfinished erasures to examine when reporting what an erasure waits for.
const OPEN_MAX: usize = 1_000;

const NO_AGREED_TIME: &str = "cannot date the end of the erasure until the clocks of a majority of the members \
                              agree (see clock_wrong in docs/operations.md)";

impl Shards {
    /// Returns the progress of an erasure. `None` if it is unknown, or was done so long ago that it is
    /// forgotten.
    pub async fn erasure(&self, number: u64) -> Result<Option<ErasureStatus>, ReadError> {
        let attached = self.attached()?;
        let (group, _) = origin_of(number);
        if group >= META_GROUP {
            return Ok(None);
        }
        let deadline = Deadline::after(self.state.request_timeout);
        let mut search = Search::new(attached, group);
        loop {
            let outcome = match search.leader() {
                Route::Here => self.erasure_here(attached, number, &deadline).await,
                Route::To(node) => {
                    let outcome = attached.links.erasure(node, number, deadline.left()).await;
                    outcome.unwrap_or_else(|why| ErasureOutcome::Missed(why.into()))
                }
                Route::Nowhere => ErasureOutcome::Missed(attached.why_no_leader(group).into()),
            };
            let Missed { why, leader } = match outcome {
                ErasureOutcome::Known(status) => return Ok(status),
                ErasureOutcome::Failed(why) => return Err(ReadError::Internal(why)),
                ErasureOutcome::Missed(missed) => missed,
            };
            attached.check_not_halted(group)?;
            if !search.wait_to_retry(leader, &deadline).await {
                return Err(why.into());
            }
        }
    }

    /// Reports an erasure's progress on the node that is expected to lead its group.
    pub(in crate::shards) async fn erasure_here(
        &self,
        attached: &Attached,
        number: u64,
        deadline: &Deadline,
    ) -> ErasureOutcome {
        let (group, index) = origin_of(number);
        let Some(replica) = attached.local.replica(group) else {
            return ErasureOutcome::Missed(Unavailable::PeerNotHost.into());
        };
        if let Err(missed) = attached.confirm_leader(&*replica, deadline).await {
            return ErasureOutcome::Missed(missed);
        }
        let reader = replica.clone();
        match run_blocking(move || reader.store().known_erasure(index)).await {
            Ok(None) => ErasureOutcome::Known(None),
            Ok(Some(known)) => ErasureOutcome::Known(Some(self.status_of(&*replica, known).await)),
            Err(error) => ErasureOutcome::Failed(error.to_string()),
        }
    }

    async fn status_of(&self, replica: &dyn LocalReplica, known: KnownErasure) -> ErasureStatus {
        let KnownErasure { record, named_at, done, assumes_no_archive } = known;
        let group = replica.group();
        let erasing = &self.state.erasing;
        let mut status = ErasureStatus {
            seq: record.seq,
            erased_at_ms: record.erasure.at_ms,
            due_at_ms: record.named_ms + erasing.within().as_millis() as u64,
            done_at_ms: None,
            waits_for: Vec::new(),
            left_with: Vec::new(),
            assumes_no_archive,
        };
        if let Some(done) = done {
            return ErasureStatus { done_at_ms: Some(done.at_ms), left_with: done.left_with, ..status };
        }
        if let Ok(members) = erasing.members().await {
            status.left_with = members.left_since(record.named_ms);
            status.waits_for = members.not_wiped(group, named_at, now_ms());
            if self.attached().is_ok_and(|attached| !attached.local.is_time_agreed()) {
                status
                    .waits_for
                    .push(Obstacle::Node { name: members.own_name, why: NO_AGREED_TIME.to_owned() });
            }
        }
        if replica.store().settled_erasures().ok().flatten().is_some_and(|settled| settled < named_at) {
            status.waits_for.push(Obstacle::Forks);
        }
        // Erasures are done in the order of their entries, so this one also waits for earlier ones.
        let upto_this = open_upto(replica, named_at);
        let left = erasing.oldest_with_rows(replica, &upto_this);
        status.waits_for.extend(left.map(|(_, why)| Obstacle::Archive { why }));
        status
    }
}

/// The oldest erasures of a group that are not done, up to this log index.
fn open_upto(replica: &dyn LocalReplica, index: u64) -> Vec<(u64, ErasureRecord)> {
    let Some(open) = replica.store().open_erasures() else { return Vec::new() };
    let records = replica.store().erasures_from(open.from, OPEN_MAX).unwrap_or_default();
    records.into_iter().take_while(|(at, _)| *at <= index).collect()
}
