//! Repairs damaged files by reclaiming them.
//!
//! A round moves every live body out of the files that it removes, and a body that is damaged here is read
//! from another replica. So a repair writes nothing in place, and is as safe against crashes as any round:
//!
//! 1. Assess the damaged files: which bodies can be had elsewhere, and which are lost for now.
//! 2. If any file can be repaired, reclaim the journal up to and including its last damaged segment, or just
//!    its oldest segment if no segment is damaged. The same round vacates the damaged sealed files.
//!
//! Damaged entries and votes are repaired too. Their segment is removed only once the entries are applied,
//! and a checkpoint has saved the votes from memory.
//!
//! The search for lost bodies is repeated, because a replica may return and a read error may be transient.
//! The search writes nothing until a lost body is found, erased or redacted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::{error, warn};

use super::wipe::retry_pause;
use super::{PAUSE_FACTOR, ReclaimError, Reclaimer};
use crate::conversation::ConversationId;
use crate::journal::FIRST_SEALED;
use crate::store::{Findings, GroupStore, StoreError};

/// How long a repair waits for more damage to be found, so that one round covers all of it.
const GATHER: Duration = Duration::from_millis(200);
/// For at most this long after a start, a repair waits until the other replicas are in reach.
const START_MAX: Duration = Duration::from_secs(10);
/// The pause between two attempts doubles up to this many times: to about five minutes.
const DOUBLINGS_MAX: u32 = 6;

impl Reclaimer {
    /// Repairs whenever damage is found, and tries again while some is left.
    pub(crate) async fn serve_repairs(self: Arc<Self>) {
        let damage = &self.shared.damage;
        let mut pause = Duration::MAX;
        let mut attempts = 0;
        let started = Instant::now();
        while let Ok(asked) = self.unless_stopped(timeout(pause, damage.wanted())).await {
            attempts = if asked.is_ok() { 0 } else { DOUBLINGS_MAX.min(attempts + 1) };
            sleep(GATHER).await;
            while self.is_healing() || (started.elapsed() < START_MAX && self.is_catching_up()) {
                let Ok(()) = self.unless_stopped(sleep(GATHER)).await else { return };
            }
            let begun = Instant::now();
            match self.repair().await {
                Ok(()) => {}
                Err(ReclaimError::Stopped) => return,
                Err(error) => {
                    warn!(event = "repair_failed", %error, "it is tried again");
                    self.stop_if_index_is_damaged(&error);
                }
            }
            pause = if damage.files().is_empty() {
                Duration::MAX
            } else {
                retry_pause(attempts, self.settings.erase_within).max(begun.elapsed() * (PAUSE_FACTOR - 1))
            };
        }
    }

    /// Repairs what can be repaired now.
    pub(in crate::raft) async fn repair(self: &Arc<Self>) -> Result<(), ReclaimError> {
        let _one_at_a_time = self.repairing.lock().await;
        let damage = &self.shared.damage;
        let offered = damage.begin_repair();
        let repaired = self.assess_and_vacate().await;
        self.save_damage().await;
        damage.end_repair(&offered, repaired.as_ref().err().map(ToString::to_string));
        repaired
    }

    async fn assess_and_vacate(self: &Arc<Self>) -> Result<(), ReclaimError> {
        self.save_damage().await;
        let this = self.clone();
        let findings = self.blocking(move || this.assess()).await?;
        if findings.lost.len() > self.shared.damage.findings().lost.len() {
            // Do not log the conversations' IDs, because logs outlive erased data.
            error!(
                event = "messages_lost",
                conversations = findings.lost.len(),
                "`fastpaca scrub` lists them"
            );
        }
        let is_useless = findings.repairable.is_empty();
        let last_segment = findings.repairable.range(..FIRST_SEALED).next_back().copied();
        self.shared.damage.set_findings(findings);
        if is_useless {
            return Ok(());
        }
        let journal = self.journal.stats();
        let mut floor = journal.oldest_segment.max(last_segment.unwrap_or(0)) + 1;
        if floor > journal.active_segment {
            floor = floor.min(self.roll().await?);
        }
        self.purge_logs(floor).await?;
        let _one_at_a_time = self.passing.lock().await;
        self.remove_before(floor).await
    }

    /// Saves the list of damaged files. A failure is only logged, so that a node with a full disk can still
    /// repair.
    async fn save_damage(&self) {
        let shared = self.shared.clone();
        if let Err(error) = self.blocking(move || Ok(shared.damage.save()?)).await {
            warn!(event = "damage_not_saved", %error);
        }
    }

    /// Looks for the damaged bodies on the other replicas. Without new damage, reads only the conversations
    /// that are known to have lost bodies.
    fn assess(&self) -> Result<Findings, StoreError> {
        let files = self.shared.damage.files();
        let known = self.shared.damage.findings();
        let mut pace = self.paced(&self.pace);
        let mut findings = Findings::default();
        let mut assess = |store: &GroupStore, id: ConversationId| -> Result<(), StoreError> {
            let mut assessment = store.assess(&id, &files, &mut pace)?;
            findings.repairable.append(&mut assessment.repairable);
            if !assessment.lost.is_empty() {
                findings.lost.insert(id, assessment.lost.iter().map(|body| body.segment).collect());
            }
            Ok(())
        };
        for slot in self.slots.iter().filter(|slot| slot.store.applied().is_some()) {
            let store = &*slot.store;
            if files.is_subset(&known.hopeless) {
                let mut lost = known.lost.keys().filter(|id| (self.settings.group_of)(id) == store.group());
                lost.try_for_each(|id| assess(store, id.clone()))?;
            } else {
                store.all_ids().try_for_each(|id| assess(store, id?))?;
            }
        }
        // A damaged segment leaves the journal in any case, since no index could be rebuilt from it.
        let segments = self.journal.stats().oldest_segment..FIRST_SEALED;
        let with_lost: BTreeSet<u32> = findings.lost.values().flatten().copied().collect();
        let is_hopeless = |file: &u32| {
            with_lost.contains(file) && !findings.repairable.contains(file) && !segments.contains(file)
        };
        let (hopeless, repairable) = files.into_iter().partition(is_hopeless);
        Ok(Findings { hopeless, repairable, ..findings })
    }
}
