//! Looks for a group's leader until a request's deadline. Follows hints, and otherwise waits until the leader
//! changes or a pause ends.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::attached::Attached;
use super::attempt::Deadline;
use super::local::LocalReplica;
use super::placement::Placement;
use super::route::{Route, RouteFacts, to_any_host, to_leader};

/// Pauses between attempts, doubling each time. A new leader ends a pause early, but never before
/// `PAUSE_MIN`.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(5);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The attempts of one request to reach the leader, or a host, of a group.
pub(in crate::shards) struct Search<'a> {
    attached: &'a Attached,
    group: u16,
    hint: Option<u128>,
    /// The node that was remembered for this group when the search began.
    remembered: Option<u128>,
    /// Whether the last attempt followed a hint. If so, the next one pauses first, so that two nodes cannot
    /// keep sending a request to each other.
    followed_hint: bool,
    attempt: usize,
    pause: Duration,
    /// The leader that the replica here knew when the last attempt was decided.
    known: Option<u128>,
}

impl<'a> Search<'a> {
    pub(in crate::shards) fn new(attached: &'a Attached, group: u16) -> Self {
        let remembered = attached.remembered_node(group);
        Self {
            attached,
            group,
            hint: None,
            remembered,
            followed_hint: false,
            attempt: 0,
            pause: PAUSE_MIN,
            known: None,
        }
    }

    /// Decides how to reach the leader.
    pub(in crate::shards) fn leader(&mut self) -> Route {
        let is_hosted_here = self.replica().is_some();
        let remembered = || if is_hosted_here { None } else { self.attached.remembered_node(self.group) };
        let hint = self.hint.take().or_else(remembered);
        self.decide(hint, |known, is_up| to_leader(known, is_up))
    }

    /// Decides which other host to ask.
    pub(in crate::shards) fn host(&mut self) -> Route {
        self.decide(self.remembered, |known, is_up| to_any_host(known, is_up))
    }

    /// The replica here, unless it is still receiving its state and knows nothing of its group.
    fn replica(&self) -> Option<Arc<dyn LocalReplica>> {
        let replica = self.attached.local.replica(self.group)?;
        (replica.leader().is_some() || self.attached.was_filled(&*replica)).then_some(replica)
    }

    fn decide(
        &mut self,
        hint: Option<u128>,
        choose: impl Fn(&RouteFacts<'_>, &dyn Fn(u128) -> bool) -> Route,
    ) -> Route {
        let replica = self.replica().map(|replica| replica.leader());
        self.known = replica.flatten();
        let placement: Arc<Placement> = self.attached.placement();
        let known = RouteFacts {
            here: self.attached.local.node_id(),
            replica,
            hint,
            hosts: placement.hosts(self.group),
            attempt: self.attempt,
        };
        choose(&known, &|node| self.attached.links.is_up(node))
    }

    /// Counts a failed attempt. For callers that decide themselves when to try again.
    pub(in crate::shards) fn failed(&mut self) {
        self.attempt += 1;
    }

    /// Remembers the node that has responded as the leader. The next search begins there.
    pub(in crate::shards) fn found_leader(&self, node: u128) {
        self.attached.remember_node(self.group, Some(node));
    }

    /// Remembers a host that had a version which an earlier attempt did not find. The next search begins
    /// there.
    pub(in crate::shards) fn found_at(&self, node: u128) {
        if self.attempt > 0 {
            self.attached.remember_node(self.group, Some(node));
        }
    }

    /// Waits until another attempt is worthwhile. Returns false if it is too late for one. `hint` is the
    /// group's leader according to the node that was asked last.
    pub(in crate::shards) async fn wait_to_retry(&mut self, hint: Option<u128>, deadline: &Deadline) -> bool {
        let hint = hint.filter(|node| *node != self.attached.local.node_id());
        self.attempt += 1;
        self.attached.remember_node(self.group, hint);
        let left = deadline.retry_until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return false;
        }
        self.attached.metrics().routing_retries_total.inc();
        self.hint = hint;
        if hint.is_some() && !self.followed_hint {
            self.followed_hint = true;
            return true;
        }
        self.followed_hint = false;
        let replica = self.attached.local.replica(self.group);
        // Wait for news and the shortest pause together, so that a leader elected during the attempt is not
        // missed.
        let news = timeout(self.pause.min(left), leader_other_than(self.known, replica.as_deref()));
        tokio::join!(sleep(PAUSE_MIN.min(left)), news).1.ok();
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Instant::now() < deadline.retry_until
    }
}

/// Waits until the replica knows another leader than `known`.
async fn leader_other_than(known: Option<u128>, replica: Option<&dyn LocalReplica>) {
    let Some(replica) = replica else { return pending().await };
    if replica.leader() == known {
        replica.leader_changed().await;
    }
}
