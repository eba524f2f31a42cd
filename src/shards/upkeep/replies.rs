//! Maintains the replies of the groups that are led here: abandons replies whose writer is silent, finishes
//! those that were closed but not finished, packs long ones, and forgets old ones. Also expires the leases of
//! workers that run tools.
//!
//! Silence is measured on this node's own clock, from when it first saw the writer's last entry. So a new
//! leader waits a whole idle period, and so does a leader that could not accept chunks for a while. A lease
//! is timed in the same way, so an election only lengthens it.
//!
//! On a full disk no reply can continue or end. An overdue conversation then expires without waiting for its
//! replies.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::clock::now_ms;
use crate::conversation::{
    Action, Chunks, ConversationId, Guard, Lease, Outcome, ReplyInfo, ReplyNeed, ReplyStep,
};
use crate::peer::Beats;
use crate::shards::blocking::run_blocking;
use crate::shards::handle::{Shards, ShardsState};
use crate::shards::routing::local::LocalReplica;
use crate::shards::{ReadError, ReadOptions, ReplyError};
use crate::store::StoreError;

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of replies that are processed concurrently.
const CONCURRENT_MAX: usize = 64;

/// A reply that needs an action by the leader.
struct Due {
    group: u16,
    id: ConversationId,
    reply: ReplyInfo,
    need: ReplyNeed,
}

/// A lease that the leader times.
struct Leased {
    group: u16,
    id: ConversationId,
    lease: Lease,
}

/// When each lease was first seen, by its group and its `begun`.
type SeenLeases = HashMap<(u16, u64), Instant>;

/// The state of each watched reply at the last scan, and since when it is unchanged. The key is the reply's
/// group and its `begun`. The state is [`ReplyNeed::Watch::heard`], or `None` once the reply is closed.
type Seen = HashMap<(u16, u64), (Option<u64>, Instant)>;

enum Job {
    Abandon { heard: u64 },
    Pack { from: u64 },
    Finish,
    Forget,
}

/// Runs until the shards are dropped.
pub(in crate::shards) async fn tend_replies(shards: Weak<ShardsState>, beats: Beats) {
    let mut seen = Seen::new();
    let mut seen_leases = SeenLeases::new();
    let mut full_since = None;
    loop {
        beats.wait(LOOK_INTERVAL).await;
        let Some(shards) = shards.upgrade().map(Shards::of) else { return };
        let (mut due, mut leases) = shards.due_replies().await.unwrap_or_else(|error| {
            warn!(event = "reply_upkeep_failed", %error);
            Default::default()
        });
        let is_full = shards.attached().is_ok_and(|attached| !attached.local.has_space());
        full_since = is_full.then(|| full_since.unwrap_or_else(Instant::now));
        if let Some(since) = full_since {
            leases.clear();
            shards.expire_stalled(std::mem::take(&mut due), since.elapsed()).await;
        }
        let jobs = plan(due, &mut seen, Instant::now());
        let expired = expired(leases, &mut seen_leases, Instant::now());
        let shards = &shards;
        let work = stream::iter(jobs).for_each_concurrent(CONCURRENT_MAX, |(due, job)| async move {
            // The next scan finds a failed job again.
            match shards.tend(&due.id, due.reply, job).await {
                Err(ReplyError::Read(error @ (ReadError::Lost(_) | ReadError::Internal(_)))) => {
                    warn!(event = "reply_upkeep_failed", %error)
                }
                Err(error) => debug!(event = "reply_upkeep_deferred", %error),
                Ok(()) => {}
            }
        });
        work.await;
        let expiries = stream::iter(expired).for_each_concurrent(CONCURRENT_MAX, |leased| async move {
            if let Err(error) = shards.expire_lease(leased).await {
                debug!(event = "reply_upkeep_deferred", %error);
            }
        });
        expiries.await;
    }
}

/// The leases whose time is over. Those that are not in `leases` leave `seen`.
fn expired(mut leases: Vec<Leased>, seen: &mut SeenLeases, now: Instant) -> Vec<Leased> {
    let before = std::mem::take(seen);
    leases.retain(|Leased { group, lease, .. }| {
        let key = (*group, lease.begun);
        let since = before.get(&key).copied().unwrap_or(now);
        seen.insert(key, since);
        now - since >= Duration::from_secs(lease.seconds.into())
    });
    leases
}

/// Decides what to do now. Replies that are not in `due` leave `seen`.
fn plan(due: Vec<Due>, seen: &mut Seen, now: Instant) -> Vec<(Due, Job)> {
    let before = std::mem::take(seen);
    let mut job = |due: &Due| {
        let mut unchanged_for = |state| {
            let key = (due.group, due.reply.begun);
            let since = before.get(&key).filter(|(was, _)| *was == state).map_or(now, |(_, since)| *since);
            seen.insert(key, (state, since));
            now - since
        };
        match due.need {
            ReplyNeed::Watch { heard, pack_from } => {
                let is_silent =
                    unchanged_for(Some(heard)) >= Duration::from_secs(due.reply.idle_seconds.into());
                if is_silent {
                    Some(Job::Abandon { heard })
                } else {
                    pack_from.map(|from| Job::Pack { from })
                }
            }
            ReplyNeed::Abandon => Some(Job::Abandon { heard: u64::MAX }),
            // Give the node that closed the reply until the next scan to finish it.
            ReplyNeed::Finish => (!unchanged_for(None).is_zero()).then_some(Job::Finish),
            ReplyNeed::Forget => Some(Job::Forget),
        }
    };
    due.into_iter().filter_map(|due| job(&due).map(|job| (due, job))).collect()
}

impl Shards {
    /// The replies that need an action, and the leases, in the groups that are led here and can commit.
    async fn due_replies(&self) -> Result<(Vec<Due>, Vec<Leased>), ReadError> {
        let Ok(attached) = self.attached() else { return Ok(Default::default()) };
        // Without an agreed time, use 0, which selects only the actions that do not depend on the date.
        let now_ms = if attached.local.is_time_agreed() { now_ms() } else { 0 };
        let mut replicas = attached.local.hosted();
        replicas.retain(|replica| {
            replica.store().may_have_due_replies(now_ms) && attached.leads(replica) && replica.has_majority()
        });
        let (due, leases) = if replicas.is_empty() {
            Default::default()
        } else {
            run_blocking(move || due_in(&replicas, now_ms)).await?
        };
        let open = due.iter().filter(|due| due.reply.end.is_none()).count();
        attached.metrics().replies_open.set(open as i64);
        Ok(if self.rejects_writes() { Default::default() } else { (due, leases) })
    }

    async fn expire_lease(&self, Leased { id, lease, .. }: Leased) -> Result<(), ReplyError> {
        let outcome = self.propose(&id, Action::ExpireLease { begun: lease.begun }).await?;
        if matches!(outcome, Outcome::Written(written) if !written.deduped) {
            self.attached().map_err(ReadError::from)?.metrics().leases_expired_total.inc();
        }
        Ok(())
    }

    /// Expires the overdue conversations whose replies have all been stalled for their idle time. Appending
    /// their text first would use up the reserve that erasures need.
    async fn expire_stalled(&self, due: Vec<Due>, stalled_for: Duration) {
        let mut idle_seconds = HashMap::new();
        for Due { group, id, reply, .. } in due.into_iter().filter(|due| due.reply.end.is_none()) {
            let longest = idle_seconds.entry((group, id)).or_insert(reply.idle_seconds);
            *longest = reply.idle_seconds.max(*longest);
        }
        idle_seconds.retain(|_, seconds| stalled_for.as_secs() >= u64::from(*seconds));
        let expire = |(group, id)| async move {
            // After a failure, the next scan tries again.
            if let Err(error) = self.expire_if_overdue(group, id).await {
                debug!(event = "reply_upkeep_deferred", %error);
            }
        };
        stream::iter(idle_seconds.into_keys()).for_each_concurrent(CONCURRENT_MAX, expire).await;
    }

    async fn expire_if_overdue(&self, group: u16, id: ConversationId) -> Result<(), ReplyError> {
        let attached = self.attached().map_err(ReadError::from)?;
        let replica = attached.local.replica(group).filter(|_| attached.local.is_time_agreed());
        let (Some(replica), read_id) = (replica, id.clone()) else { return Ok(()) };
        let read = move || replica.store().read(&read_id, |c, _| Some((c.expiry()?.due_ms, c.version())));
        let expiry = run_blocking(read).await?.flatten();
        let Some((_, version)) = expiry.filter(|(due_ms, _)| *due_ms <= now_ms()) else { return Ok(()) };
        // Every change of the expiry makes a new version, so this precondition fails if the expiry has moved.
        let guard = Guard { version: Some(version), ..Guard::default() };
        if let Outcome::Erased { .. } = self.propose_if(&id, guard, Action::Expire).await? {
            attached.metrics().expired_conversations_total.inc();
        }
        Ok(())
    }

    async fn tend(&self, id: &ConversationId, reply: ReplyInfo, job: Job) -> Result<(), ReplyError> {
        match job {
            Job::Abandon { heard } => {
                let (closed, is_abandoned) =
                    self.step_reply(id, &reply, ReplyStep::Abandon { heard }).await?;
                if is_abandoned {
                    self.attached().map_err(ReadError::from)?.metrics().replies_abandoned_total.inc();
                    self.finish_reply(id, closed).await?;
                }
            }
            Job::Pack { from } => {
                let page = self.reply(id, &reply.id, Some(from), ReadOptions::default()).await?;
                if let Some(page) = page.filter(|page| !page.chunks.is_empty()) {
                    self.step_reply(id, &reply, ReplyStep::Pack { from, chunks: Chunks::new(&page.chunks) })
                        .await?;
                }
            }
            Job::Finish => drop(self.finish_reply(id, reply).await?),
            Job::Forget => drop(self.step_reply(id, &reply, ReplyStep::Forget).await?),
        }
        Ok(())
    }
}

fn due_in(replicas: &[Arc<dyn LocalReplica>], now_ms: u64) -> Result<(Vec<Due>, Vec<Leased>), StoreError> {
    let mut due = Vec::new();
    let mut leases = Vec::new();
    for replica in replicas {
        let group = replica.group();
        match replica.store().due_replies(now_ms) {
            Ok(found) => {
                due.extend(found.replies.into_iter().map(|(id, reply, need)| Due { group, id, reply, need }));
                leases.extend(found.leases.into_iter().map(|(id, lease)| Leased { group, id, lease }));
            }
            // The replica was just removed, or a snapshot is replacing its state.
            Err(error) if error.is_unreadable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok((due, leases))
}
