//! Heartbeats: several times a second each node tells every other node that it is alive, which groups it
//! leads, which of its replicas are halted, and what time it is there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::clocks::{Clocks, Comparison, Reading, Time};
use crate::clock;
use crate::journal::Journal;
use crate::metrics::Metrics;
use crate::peer::{Beats, Lane, Peers, Rejected, Remote, ResponseFuture, Service};
use crate::raft::liveness::{Claims, Condition, ELECTION_TIMEOUT, HALTED, HEARTBEAT, Liveness, SILENT};
use crate::raft::slots::Slots;

/// The number of the method that carries heartbeats.
pub(crate) const METHOD: u16 = 15;

/// First and longest pause before the replicas on a node are contacted again if they have not responded to
/// their leader.
const CONTACT_PAUSE: (Duration, Duration) = (HEARTBEAT, Duration::from_secs(5));

/// If Raft's runtime has run nothing for this long, other nodes should lead.
const STUCK_AFTER: Duration = Duration::from_secs(3);

const VERSION: u8 = 1;
/// Flag: the sender should lead no group, because it is about to stop or cannot take appends.
const LEAVING: u8 = 1;
/// Flag: load balancers keep clients away from the sender, whether its disk has space or not.
const UNREADY: u8 = 2;
/// Flags: the sender's clock is [confirmed](super::clocks). Released nodes require both bits.
const CLOCK_CONFIRMED: u8 = 128 | 64;
const HEADER_BYTES: usize = 2;
const CLAIM_BYTES: usize = 10;
/// A pseudo group number, whose term field carries the sender's time in milliseconds since 1970. Releases
/// that do not know this number ignore it.
const CLOCK: u16 = u16::MAX;

/// Sends and receives heartbeats.
pub(crate) struct Heartbeats {
    slots: Arc<Slots>,
    liveness: Arc<Liveness>,
    journal: Journal,
    metrics: Metrics,
    clocks: Mutex<Clocks>,
    /// Whether the time is not [`Time::Unknown`].
    knows_time: AtomicBool,
    /// Whether a majority of the members has confirmed the time just now.
    is_time_agreed: AtomicBool,
    leaving: AtomicBool,
    /// Whether load balancers would send clients here if the disk had space.
    ready: AtomicBool,
    /// When Raft's runtime, which also serves requests, last ran a task. Heartbeats run on a different
    /// runtime.
    ran: Mutex<Instant>,
}

impl Heartbeats {
    pub(crate) fn new(
        slots: Arc<Slots>,
        liveness: Arc<Liveness>,
        journal: Journal,
        metrics: Metrics,
    ) -> Self {
        let leaving = AtomicBool::new(false);
        let ready = AtomicBool::new(false);
        let clocks = Mutex::default();
        let ran = Mutex::new(Instant::now());
        let (knows_time, is_time_agreed) = Default::default();
        Self { slots, liveness, journal, metrics, clocks, knows_time, is_time_agreed, leaving, ready, ran }
    }

    /// From the next heartbeat on, other nodes know whether load balancers send clients to this node, or
    /// would if its disk had space.
    pub(crate) fn show_ready(&self, ready: bool) {
        self.ready.store(ready, Ordering::Relaxed);
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
    }

    /// Sets the members of the cluster besides this node. Only their clocks count.
    pub(crate) fn set_other_members(&self, members: BTreeSet<u128>) {
        self.clocks.lock().set_other_members(members);
        self.compare_clocks();
    }

    pub(crate) fn is_time_agreed(&self) -> bool {
        self.is_time_agreed.load(Ordering::Acquire)
    }

    pub(crate) fn knows_time(&self) -> bool {
        self.knows_time.load(Ordering::Acquire)
    }

    /// Compares the nodes' clocks, and makes this process follow the cluster's time.
    fn compare_clocks(&self) -> Comparison {
        let mut clocks = self.clocks.lock();
        let comparison = clocks.compare(clock::machine_ms(), Instant::now());
        match comparison.time {
            Time::Agreed(time_ms) | Time::Carried(time_ms) => clock::follow(Some(time_ms), None),
            Time::Unconfirmed { latest_ms } => clock::follow(None, Some(latest_ms)),
            Time::Alone | Time::Unknown => clock::follow(None, None),
        }
        self.knows_time.store(comparison.time != Time::Unknown, Ordering::Release);
        self.is_time_agreed
            .store(matches!(comparison.time, Time::Alone | Time::Agreed(_)), Ordering::Release);
        comparison
    }

    /// From the next heartbeat on, other nodes know that this node is about to stop.
    pub(crate) fn leave(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    /// Shows that Raft's runtime is alive. The returned future must run on that runtime.
    pub(crate) fn show_pulse(
        self: Arc<Self>,
        beats: Beats,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> {
        // Starting the replicas may have taken long, and nothing has updated the time meanwhile.
        *self.ran.lock() = Instant::now();
        async move {
            while stop.run_until_cancelled(beats.wait(HEARTBEAT)).await.is_some() {
                *self.ran.lock() = Instant::now();
            }
        }
    }

    fn is_stuck(&self) -> bool {
        self.ran.lock().elapsed() > STUCK_AFTER
    }

    pub(crate) async fn serve(self: Arc<Self>, peers: Peers, stop: CancellationToken) {
        let mut links = peers.links();
        let mut linked = BTreeSet::new();
        let mut hung = false;
        let mut stuck = false;
        let mut wrong = false;
        let mut carried = false;
        loop {
            let up: BTreeSet<(u128, u64)> = {
                let links = links.borrow_and_update();
                let remotes =
                    links.iter().filter(|link| link.is_up()).filter_map(|link| link.remote.as_ref());
                remotes.map(|remote| (remote.node_id, remote.incarnation)).collect()
            };
            for (node, _) in linked.difference(&up) {
                self.liveness.set_linked(*node, false);
            }
            // A node that has just come into reach is told immediately which groups this node leads.
            for (node, _) in up.difference(&linked) {
                self.liveness.set_linked(*node, true);
                self.send(&peers, *node, self.encode(), &stop);
            }
            linked = up;
            tokio::select! {
                () = stop.cancelled() => return,
                changed = links.changed() => if changed.is_err() { return },
                () = peers.beats().wait(HEARTBEAT) => {
                    self.log_change_of_disk(&mut hung);
                    self.log_change_of_pulse(&mut stuck);
                    self.log_change_of_clock(&mut wrong, &mut carried);
                    if !linked.is_empty() {
                        let body = self.encode();
                        linked.iter().for_each(|(node, _)| self.send(&peers, *node, body.clone(), &stop));
                    }
                }
            }
        }
    }

    fn send(self: &Arc<Self>, peers: &Peers, node: u128, body: Bytes, stop: &CancellationToken) {
        self.metrics.heartbeats_total.inc();
        let this = self.clone();
        let peers = peers.clone();
        let stop = stop.clone();
        tokio::spawn(async move {
            let sent = Instant::now();
            let response = peers.call(node, Lane::Control, METHOD, &[body], ELECTION_TIMEOUT).await;
            if response.is_err() {
                return;
            }
            this.clocks.lock().responded(node, sent);
            if this.liveness.responded(node, sent) {
                stop.run_until_cancelled(this.contact(node)).await;
            }
        });
    }

    /// Contacts a node's replicas of the groups that are led here, until each has responded. This delivers
    /// what was lost while the link was down, such as the last commit. A replica also cannot take over the
    /// lead until it has heard from its leader. The responses matter too: in a group without writes, nothing
    /// else would show that a replica lost data while it was away.
    async fn contact(&self, node: u128) {
        let begun = Instant::now();
        let led = self.slots.running().filter(|group| group.is_leader());
        let mut left: Vec<u16> = led.map(|group| group.number()).collect();
        let (mut pause, longest) = CONTACT_PAUSE;
        while !left.is_empty() && self.liveness.is_linked(node) {
            for group in left.iter().filter_map(|number| self.slots.get(*number)?.group()) {
                group.contact(node).await;
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(longest);
            let group = |number: u16| self.slots.get(number)?.group();
            left.retain(|number| group(*number).is_some_and(|group| !group.has_response_from(node, begun)));
        }
    }

    fn log_change_of_disk(&self, hung: &mut bool) {
        match (std::mem::replace(hung, self.journal.hangs()), *hung) {
            (false, true) => warn!(event = "disk_hangs", "a write has not come back: others are to lead"),
            (true, false) => info!(event = "disk_answers", "the write has come back"),
            _ => {}
        }
    }

    fn log_change_of_pulse(&self, stuck: &mut bool) {
        match (std::mem::replace(stuck, self.is_stuck()), *stuck) {
            (false, true) => {
                warn!(event = "threads_stuck", "no thread of requests is free: others are to lead");
            }
            (true, false) => info!(event = "threads_free", "threads of requests are free again"),
            _ => {}
        }
    }

    fn log_change_of_clock(&self, wrong: &mut bool, carried: &mut bool) {
        let Comparison { is_wrong, has_lost_majority, .. } = self.compare_clocks();
        if !std::mem::replace(carried, has_lost_majority) && *carried {
            warn!(event = "time_unconfirmed", "nothing expires until the clocks of most members agree again");
        }
        match (std::mem::replace(wrong, is_wrong), *wrong) {
            (false, true) => warn!(event = "clock_wrong", "the clock differs from those of most nodes"),
            (true, false) => info!(event = "clock_right", "the clock agrees with those of most nodes again"),
            _ => {}
        }
        self.metrics.clock_wrong.set((*wrong).into());
    }

    pub(in crate::raft) fn encode(&self) -> Bytes {
        let leaving = self.leaving.load(Ordering::Relaxed);
        let is_stuck = self.is_stuck();
        let is_healing = self.slots.healing().next().is_some();
        let wants_none =
            leaving || is_stuck || is_healing || !self.journal.has_space() || self.journal.hangs();
        let unready = !self.is_ready();
        let flags = (u8::from(wants_none) * LEAVING) | (u8::from(unready) * UNREADY);
        let own = self.compare_clocks().own;
        let mut out = vec![VERSION, flags | (u8::from(own.is_confirmed) * CLOCK_CONFIRMED)];
        let led = self.slots.running().filter(|group| !is_stuck && group.claims_lead());
        let led = led.map(|group| (group.number(), group.term()));
        let halted = self.slots.halted().map(|group| (group | HALTED, 0));
        let silent = self.slots.silent().map(|group| (group | SILENT, 0));
        for (group, term) in [(CLOCK, own.time_ms)].into_iter().chain(led).chain(halted).chain(silent) {
            out.extend_from_slice(&group.to_le_bytes());
            out.extend_from_slice(&term.to_le_bytes());
        }
        out.into()
    }
}

impl Service for Heartbeats {
    fn call<'a>(&'a self, from: &'a Remote, _method: u16, body: Bytes) -> ResponseFuture<'a> {
        let response = match decode(&body) {
            Some((condition, mut claims)) => {
                let now = Instant::now();
                if let Some(time_ms) = claims.remove(&CLOCK) {
                    let is_confirmed = body[1] & CLOCK_CONFIRMED == CLOCK_CONFIRMED;
                    self.clocks.lock().heard(from.node_id, Reading { is_confirmed, time_ms }, now);
                    self.compare_clocks();
                }
                self.liveness.heard(from.node_id, from.incarnation, condition, claims, now);
                Ok(Bytes::new())
            }
            None => Err(Rejected("undecodable heartbeat".into())),
        };
        Box::pin(std::future::ready(response))
    }
}

fn decode(body: &[u8]) -> Option<(Condition, Claims)> {
    let (header, claims) = body.split_at_checked(HEADER_BYTES)?;
    if header[0] != VERSION || !claims.len().is_multiple_of(CLAIM_BYTES) {
        return None;
    }
    let claims = claims.chunks_exact(CLAIM_BYTES).map(|claim| {
        let (group, term) = claim.split_at(2);
        let term = term.try_into().map(u64::from_le_bytes);
        Some((u16::from_le_bytes(group.try_into().ok()?), term.ok()?))
    });
    let has = |flag: u8| header[1] & flag != 0;
    let condition = Condition { leaving: has(LEAVING), unready: has(UNREADY) };
    Some((condition, claims.collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden_bytes() {
        let mut body = vec![1, 1];
        body.extend_from_slice(&[3, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
        let leaving = Condition { leaving: true, unready: false };
        assert_eq!(decode(&body), Some((leaving, Claims::from([(3, 9)]))));
        assert_eq!(decode(&[1, 0]), Some((Condition::default(), Claims::new())));
        let unready = Condition { leaving: false, unready: true };
        assert_eq!(decode(&[1, 2]), Some((unready, Claims::new())));
        assert_eq!(decode(&[2, 0]), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(body in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode(&body);
        }
    }
}
