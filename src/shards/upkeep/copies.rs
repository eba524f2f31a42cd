//! Copies forks. The leader of a source's group sends each fork what the fork lacks: first the older records,
//! then the bodies, newest first. Redactions made in the source meanwhile are sent before further bodies.
//! Finally the leader releases the pin.
//!
//! The pins are in the source's record, and the fork itself reports what it lacks. So a new leader continues
//! where the old one stopped, and it does no harm if two leaders copy at the same time.
//!
//! A node that dies between pinning the source and creating the fork leaves a pin without a fork. That pin is
//! released once all members confirm that they are not creating the fork, or else after a long timeout.
//!
//! While any group on this node has pins, the node looks for them every 100 ms. That includes groups that
//! another node leads, since this one may become their leader. Without pins it waits until the store reports
//! a new one.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::clock::now_ms;
use crate::conversation::{
    Action, Conversation, ConversationId, Due, EVENT_RUN, EventRange, EventRef, Fill, FillPart, ForkPin,
    ForkRef, ForkSource, HistoryError, Outcome, OverdueConversations, Records, Rejection, Uncopied,
    plan_events,
};
use crate::formats::stored::redacted::placeholder;
use crate::logging::Retried;
use crate::raft::Pace;
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::BodyReader;
use crate::shards::forks::ForkError;
use crate::shards::handle::ShardsState;
use crate::shards::routing::local::LocalReplica;
use crate::shards::routing::placement::group_of;
use crate::shards::{ReadError, Shards, Unavailable};
use crate::store::GroupStore;

/// How often to look for pins while there are some.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the first scan after a new pin waits for the fork, which is created right after its pin.
const CREATION: Duration = Duration::from_millis(20);
/// Pause before a copy that failed is tried again, and the longest one if the fork does not exist yet.
const PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of forks that this node copies at the same time.
const COPIES_MAX: usize = 32;
/// Maximum number of conversations of a group whose pins are looked at together.
const SOURCES_MAX: usize = 1_000;
/// Maximum number of runs of records in one entry. They are read under the group's lock.
const RUNS_MAX: u64 = 32;
/// About how many bytes of records one entry has. One run may take more.
const RECORDS_BYTES: usize = 256 << 10;
/// Maximum number of bodies in one entry, and about how many bytes of them.
const BODIES_MAX: usize = 1_000;
const BODIES_BYTES: u64 = 256 << 10;
/// What this node copies in a second, so that clients get their share of the disk.
const BYTES_PER_SECOND: u64 = 32 << 20;
/// Once a pin is this many request timeouts old, the command that creates its fork can no longer be in
/// flight.
const CREATION_TIMEOUTS: u32 = 6;
/// The members are asked about a pin without a fork once it is this old.
const ASK_AFTER: Duration = Duration::from_secs(2);
/// Time for a command to reach the log of a running leader, after its sender has died or given up.
const IN_TRANSIT: Duration = Duration::from_secs(5);

/// A fork that is to be copied.
#[derive(Clone, PartialEq, Eq, Hash)]
struct PendingCopy {
    /// The id of the source.
    id: ConversationId,
    /// How the fork refers to the source.
    source: ForkSource,
    pin: ForkPin,
}

/// What all copies of a node share.
struct Copier {
    pace: Pace,
    copies: Retried,
}

/// Copies the forks of all groups that this node leads. Ends when the shards are dropped.
pub(in crate::shards) async fn copy_forks(shards: Weak<ShardsState>, mut new_pins: watch::Receiver<()>) {
    let copier = Arc::new(Copier { pace: Pace::new(BYTES_PER_SECOND), copies: Retried::default() });
    let mut under_way: HashMap<PendingCopy, JoinHandle<()>> = HashMap::new();
    // When this node has first seen each pin. Clocks of other nodes do not count.
    let mut seen: HashMap<PendingCopy, Instant> = HashMap::new();
    for look in 0_usize.. {
        let Some(inner) = shards.upgrade().map(Shards::of) else { return };
        let found = inner.pending_copies().await;
        let may_rest = found.is_none();
        let mut pending = found.unwrap_or_default();
        let now = Instant::now();
        seen = pending
            .iter()
            .map(|pending| (pending.clone(), seen.get(pending).copied().unwrap_or(now)))
            .collect();
        under_way.retain(|_, copying| !copying.is_finished());
        // If there are more than can be copied concurrently, each still gets its turn.
        let first = look % pending.len().max(1);
        pending.rotate_left(first);
        for pending in pending {
            if under_way.len() < COPIES_MAX && !under_way.contains_key(&pending) {
                let since = seen.get(&pending).copied().unwrap_or(now);
                let copying = copier.clone().attempt(inner.clone(), pending.clone(), since);
                under_way.insert(pending, tokio::spawn(copying));
            }
        }
        drop(inner);
        if !may_rest {
            sleep(LOOK_INTERVAL).await;
        } else if new_pins.changed().await.is_ok() {
            sleep(CREATION).await;
        } else {
            // The store is gone, and the shards with it.
            return;
        }
    }
}

impl Copier {
    async fn attempt(self: Arc<Self>, shards: Shards, pending: PendingCopy, since: Instant) {
        match shards.copy(&pending, since, &self.pace).await {
            Ok(true) => {
                self.copies.succeeded();
            }
            // The fork is about to be created, or the source is itself a fork that is still being copied.
            // Neither usually takes long.
            Ok(false) | Err(ForkError::Read(ReadError::Unavailable(Unavailable::BeingCopied))) => {
                sleep(since.elapsed().min(PAUSE)).await;
            }
            Err(error) => {
                if self.copies.failed() {
                    warn!(event = "fork_copy_failed", %error);
                }
                sleep(PAUSE).await;
            }
        }
    }
}

impl Shards {
    /// The pins of all groups that this node leads. `None` if no group on this node has pins, led here or
    /// elsewhere. Then there is nothing to look for before the next pin.
    async fn pending_copies(&self) -> Option<Vec<PendingCopy>> {
        let attached = self.attached().ok()?;
        let mut with_pins = attached.local.hosted();
        with_pins.retain(|replica| replica.store().may_be_pinned());
        if with_pins.is_empty() {
            return None;
        }
        let here = attached.local.node_id();
        let pending = move |replica: &Arc<dyn LocalReplica>| {
            if replica.leader() == Some(here) {
                return pending_copies_in(replica.store());
            }
            // Only the leader copies. This call finds out whether the group still has pins. If not, the next
            // scan leaves it out.
            let _ = replica.store().pinned(1);
            Vec::new()
        };
        let look = move || with_pins.iter().flat_map(pending).collect::<Vec<_>>();
        Some(spawn_blocking(look).await.unwrap_or_default())
    }

    /// Copies until the fork has everything, and releases the pin. Returns false if the fork may still be
    /// created. `since` is when the pin was first seen.
    async fn copy(&self, pending: &PendingCopy, since: Instant, pace: &Pace) -> Result<bool, ForkError> {
        let is_done = self.fill_if_created(pending, pace).await?;
        if !is_done && since.elapsed() < self.state.request_timeout * CREATION_TIMEOUTS {
            if !self.settle_creation(pending, since.elapsed()).await? {
                return Ok(false);
            }
            self.fill_if_created(pending, pace).await?;
        }
        self.apply_to(&pending.id, Action::Unpin(pending.pin.clone())).await?;
        Ok(true)
    }

    /// Returns true if the fork either exists by now or never will. `age` is a lower bound of its pin's age.
    async fn settle_creation(&self, pending: &PendingCopy, age: Duration) -> Result<bool, ForkError> {
        let ForkRef::In(group) = pending.pin.fork else { return Ok(false) };
        if age < ASK_AFTER {
            return Ok(false);
        }
        let Ok(members) = self.state.erasing.members().await else { return Ok(false) };
        // The request for the fork began before its pin. Half of the age allows for clocks that drift.
        let is_younger = |ms| Duration::from_millis(ms) < age / 2;
        let mut reports = members.reports.iter().map(|(_, report)| report.as_ref().ok()?.forking_ms);
        if !reports.all(|forking_ms| forking_ms.is_some_and(is_younger)) {
            return Ok(false);
        }
        sleep(IN_TRANSIT).await;
        // Commit an entry without effect in the fork's group. Once it is applied, every earlier entry is
        // applied too, or lost for good.
        self.end(group, OverdueConversations::new(now_ms(), Vec::new())).await?;
        Ok(true)
    }

    /// Asks for the id of a fork. `None` if there is no fork yet, or never will be.
    async fn find_fork(&self, pending: &PendingCopy) -> Result<Option<ConversationId>, ReadError> {
        match &pending.pin.fork {
            ForkRef::Id(id) => Ok(Some(id.clone())),
            ForkRef::In(group) => {
                self.by_lookup_key(
                    *group,
                    Due::Fork { group: group_of(&pending.id), pin: pending.pin.number },
                )
                .await
            }
        }
    }

    /// Copies until the fork has everything. Returns false if there is no such fork.
    async fn fill_if_created(&self, pending: &PendingCopy, pace: &Pace) -> Result<bool, ForkError> {
        let Some(fork) = self.find_fork(pending).await? else { return Ok(false) };
        let mut part = FillPart::Nothing;
        loop {
            let fill = Fill { source: pending.source.clone(), part };
            let uncopied = match self.apply_to(&fork, Action::Fill(fill)).await? {
                Outcome::Filled(Uncopied::NOTHING) => return Ok(true),
                Outcome::Filled(uncopied) => uncopied,
                // The ID may belong to another conversation, even an erased one that only remains for its own
                // forks.
                Outcome::Rejected(Rejection::NotFound | Rejection::ConversationExists) => return Ok(false),
                outcome => return Err(unexpected(&outcome)),
            };
            part = self.next_part(pending, uncopied).await?;
            pace.take(bytes_of(&part)).await;
        }
    }

    /// Proposes a step of a copy, even while the node rejects clients' writes: the copied data was accepted
    /// before.
    async fn apply_to(&self, id: &ConversationId, action: Action) -> Result<Outcome, ForkError> {
        Ok(self.propose_to(group_of(id), id, action).await?)
    }

    /// Reads from the source the next part that a fork lacks.
    async fn next_part(&self, pending: &PendingCopy, uncopied: Uncopied) -> Result<FillPart, ReadError> {
        let Uncopied { records_before, bodies_before, erased_after } = uncopied;
        let PendingCopy { id, source, .. } = pending;
        let store = self.store_of(id)?;
        if records_before > 1 {
            return Ok(FillPart::Records(older_records(&store, id, records_before).await?));
        }
        let next_bodies = EventRange {
            from_seq: 1,
            to_seq: bodies_before - 1,
            newest_first: true,
            limit: BODIES_MAX,
            limit_bytes: BODIES_BYTES,
        };
        let bodies = BodyReader::new(&store, id, &self.state.archive, self);
        // Redactions and locations are looked up under one lock, so each body is the one that the fork
        // expects.
        let planned = store.read_also_hidden(id, |c, history| {
            let erased = c.next_erased(id, history, erased_after, source.at_seq)?;
            let range = match erased {
                Some((_, seq)) => EventRange { from_seq: seq, to_seq: seq, ..next_bodies },
                None => next_bodies,
            };
            let events = plan_events(c, id, history, &range)?;
            let may_be_shared = if erased.is_none() { &events[..] } else { &[] };
            let shared = c.with_newer_copy(id, history, may_be_shared, source.at_seq)?;
            Ok::<_, HistoryError>((erased, events, shared))
        })?;
        let (erased, mut events, shared) = planned.ok_or(Unavailable::NotHosted)??;
        events.reverse();
        let first_seq = events.first().map_or(bodies_before, |event| event.seq);
        let own: Vec<_> = events
            .iter()
            .filter(|event| !shared.contains(&event.seq))
            .map(|event| (event.seq, event.location))
            .collect();
        let mut read = bodies.read(own.into_iter()).await?.into_iter();
        let body =
            |event: &EventRef| if shared.contains(&event.seq) { Some(Bytes::new()) } else { read.next() };
        let bodies: Vec<Bytes> = events.iter().map_while(body).collect();
        let Some((version, seq)) = erased else { return Ok(FillPart::Bodies { first_seq, bodies }) };
        let body = bodies.first().and_then(|body| std::str::from_utf8(body).ok());
        let placeholder = body.and_then(placeholder);
        let placeholder =
            placeholder.ok_or_else(|| ReadError::Internal(format!("event {seq} cannot be read")))?;
        Ok(FillPart::Redacted { version, seq, placeholder, ends_summaries: true })
    }

    fn store_of(&self, id: &ConversationId) -> Result<Arc<GroupStore>, Unavailable> {
        let replica = self.attached()?.local.replica(group_of(id)).ok_or(Unavailable::NotHosted)?;
        Ok(replica.store().clone())
    }
}

/// The records of the newest events before a seq, as many as one entry should have.
async fn older_records(store: &Arc<GroupStore>, id: &ConversationId, seq: u64) -> Result<Records, ReadError> {
    let mut runs = RUNS_MAX;
    loop {
        let first_seq = seq.saturating_sub(runs * EVENT_RUN).max(1);
        let records = records_of(store.clone(), id.clone(), first_seq..seq).await?;
        if runs == 1 || records.encoded_len() <= RECORDS_BYTES {
            return Ok(records);
        }
        runs /= 2;
    }
}

/// Reads what a fork needs to know of events, on the blocking pool.
async fn records_of(
    store: Arc<GroupStore>,
    id: ConversationId,
    seqs: Range<u64>,
) -> Result<Records, ReadError> {
    let read = move || store.read_also_hidden(&id, |c, outside| c.records(&id, outside, seqs));
    Ok(run_blocking(read).await?.ok_or(Unavailable::NotHosted)??)
}

/// The pins of a group's conversations. Empty while the group's state cannot be read: the next scan retries.
fn pending_copies_in(store: &GroupStore) -> Vec<PendingCopy> {
    let mut pending = Vec::new();
    for id in store.pinned(SOURCES_MAX).unwrap_or_default() {
        let of_pin = |c: &Conversation, pin: &ForkPin| PendingCopy {
            id: id.clone(),
            source: c.source_of(pin, &id, store.group()),
            pin: pin.clone(),
        };
        let found =
            store.read_also_hidden(&id, |c, _| c.pins().iter().map(|pin| of_pin(c, pin)).collect::<Vec<_>>());
        pending.extend(found.ok().flatten().into_iter().flatten());
    }
    pending
}

fn bytes_of(part: &FillPart) -> usize {
    match part {
        FillPart::Nothing => 0,
        FillPart::Records(records) => records.encoded_len(),
        FillPart::Bodies { bodies, .. } => bodies.iter().map(Bytes::len).sum(),
        FillPart::Redacted { placeholder, .. } => placeholder.body.len(),
    }
}

fn unexpected(outcome: &Outcome) -> ForkError {
    ReadError::Internal(format!("a copy had the unexpected outcome {outcome:?}")).into()
}
