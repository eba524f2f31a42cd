//! Starts a node whose journal is damaged, or says why it cannot. Decision 031 has the reasons.
//!
//! 1. If the damage is *covered*, nothing that Raft needs is lost: the witness or a checkpoint has the
//!    effect of all frames up to the end of the damage, and the index and the later frames have every entry.
//!    The logs then begin after what the index has applied.
//! 2. Otherwise the node may have lost entries or votes. In a cluster it keeps what the index has, and all
//!    its replicas [heal](crate::raft::group::healing).
//! 3. A single node with uncovered damage does not start. Nothing was changed, so the next start finds the
//!    same damage.
//!
//! In the first two cases the damaged segments are noted, and a repair removes them once it has written local
//! snapshots. Until then, each start goes through these steps again, so a crash may interrupt them anywhere.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tracing::{error, warn};

use super::replay::{Replay, ReplayError};
use super::witness::Witness;
use super::{AttemptError, Files, OpenIndex, Recovered, RecoveryError, corrupt};
use crate::files;
use crate::journal::{Inspection, Journal, Payloads, Position, segment_file};
use crate::raft::log::codec::{self, Checkpoint};
use crate::raft::log::group_log::GroupLog;
use crate::raft::types;
use crate::store::{GroupStore, SharedStore, SledIndex, StoreError};

type Groups = Vec<(Arc<GroupStore>, GroupLog)>;

/// The newest description of the groups' logs.
struct Described {
    logs: Checkpoint,
    /// `logs` has the effect of every frame before this position.
    covers: Position,
    scan_from: Position,
    /// Whether the node stopped cleanly, and wrote no frame after this description.
    is_final: bool,
}

impl Described {
    fn newest(witness: Option<&Witness>, inspection: &Inspection) -> Option<Self> {
        let of_checkpoint = inspection.checkpoint().and_then(|(scan_from, frame)| {
            let logs = Checkpoint::decode(&frame.payload).ok()?;
            Some(Self { logs, covers: scan_from, scan_from, is_final: false })
        });
        let of_witness = witness.map(|witness| Self {
            logs: witness.logs.clone(),
            covers: witness.covers,
            scan_from: witness.scan_from,
            // Check the journal's end too, because an older release does not clear the flag when it starts.
            is_final: witness.is_final && inspection.end <= witness.end,
        });
        of_checkpoint.into_iter().chain(of_witness).max_by_key(|described| described.covers)
    }
}

/// Recovers a node whose journal is damaged. `found` describes how the damage was detected.
pub(super) fn recover(
    files: &Files<'_>,
    mut inspection: Inspection,
    found: &str,
) -> Result<Recovered, RecoveryError> {
    let found = match &inspection.gap {
        Some(gap) => corrupt(&segment_file(gap.at.segment), gap.at.offset.into(), &gap.reason),
        None => found.to_owned(),
    };
    let Some((oldest, last)) = inspection.segment_range().filter(|_| !inspection.is_empty()) else {
        return Err(RecoveryError::Lost { found, missing: "Nothing is left of the journal".into() });
    };
    let described = Described::newest(files.witness, &inspection);
    let (shared, groups) = match replay_covered(files, &inspection, described.as_ref()) {
        Ok(covered) => {
            warn!(event = "journal_damaged", reason = found, "the index covers the damage");
            if inspection.damaged.is_empty() {
                // The oldest segments are missing, so the index cannot be rebuilt. Mark a segment as damaged,
                // so that a repair writes local snapshots.
                inspection.damaged.insert(oldest);
            }
            covered
        }
        Err(AttemptError::Fatal(error)) => return Err(error),
        Err(AttemptError::Rebuild(why)) => {
            let missing = format!("The index cannot make up for it ({why})");
            inspection.damaged.insert(last);
            begin_healing(files, described, found, missing)?
        }
        Err(AttemptError::Damaged(missing)) => {
            inspection.damaged.insert(last);
            begin_healing(files, described, found, missing)?
        }
    };
    files.attach_damage(&shared);
    // Save the damage before the journal resumes: once a checkpoint lies after the damage, a start no longer
    // detects it.
    inspection.damaged.iter().for_each(|segment| shared.damage.note(*segment, None));
    shared.damage.save().map_err(StoreError::from)?;
    let journal = Journal::resume(files.options.clone(), files.disk.clone(), inspection)?;
    shared.attach(journal.clone());
    Ok(Recovered { journal, shared, groups, rebuilt: None, was_damaged: true })
}

/// Restores the groups from the index and the frames after the damage. Fails if any entry or vote may be
/// lost.
fn replay_covered(
    files: &Files<'_>,
    inspection: &Inspection,
    described: Option<&Described>,
) -> Result<(Arc<SharedStore>, Groups), AttemptError> {
    files.take_clean_stop()?;
    let lost = || AttemptError::Damaged(what_is_missing(inspection, described));
    let described = described.ok_or_else(lost)?;
    let intact_from = inspection.intact_from().or(described.is_final.then_some(described.covers));
    let intact_from = intact_from.filter(|from| *from <= described.covers).ok_or_else(lost)?;
    let index = files.open_index()?;
    let payloads = Payloads::of(files.disk.clone());
    let mut replay = Replay::after_damage(files.settings, payloads, index.stores, described.logs.clone())?;
    let from = intact_from.max(described.scan_from);
    inspection.replay(&**files.disk, from, &mut |frame| Ok(replay.frame(frame)?))?;
    let groups = replay.finish(None).map_err(|error| match error {
        ReplayError::Lost(why) => {
            AttemptError::Damaged(format!("The journal has lost acknowledged writes ({why})"))
        }
        other => other.into(),
    })?;
    groups.iter().try_for_each(|(store, _)| store.ensure_verified())?;
    if !index.has_noted_wipes {
        super::schedule_absent(&index.shared, &groups)?;
    }
    Ok((index.shared, groups))
}

fn what_is_missing(inspection: &Inspection, described: Option<&Described>) -> String {
    let what = match inspection.intact_from() {
        Some(_) => "The damaged part may have held acknowledged writes and erasures",
        None => "The journal's end is lost, and with it any acknowledged writes and erasures there",
    };
    match described {
        Some(described) => format!("{what}. The index covers the journal only up to {}", described.covers),
        None => format!("{what}. No index checkpoint is known to cover it"),
    }
}

/// Discards the logs, and keeps only the parts of the index that are known to belong to this journal. Fails
/// on a single node.
fn begin_healing(
    files: &Files<'_>,
    described: Option<Described>,
    found: String,
    missing: String,
) -> Result<(Arc<SharedStore>, Groups), RecoveryError> {
    let verified = files.open_index().and_then(|index| {
        index.stores.iter().try_for_each(|store| store.ensure_verified())?;
        Ok(index)
    });
    let verified = match verified {
        Err(AttemptError::Fatal(error)) => return Err(error),
        verified => verified.ok(),
    };
    let has_peers = verified.as_ref().and_then(|index| has_other_voters(&index.stores));
    let index_dir = &files.settings.index_dir;
    if !has_peers.unwrap_or(files.settings.expects_peers) && !is_healing(index_dir) {
        return Err(RecoveryError::Lost { found, missing });
    }
    error!(event = "journal_damaged", reason = found, missing, "this node heals from the other replicas");
    files::note(&healing_marker(index_dir), found.as_bytes()).map_err(|error| files.dir_error(error))?;
    let OpenIndex { shared, stores, .. } = match verified {
        Some(index) => index,
        None => {
            SledIndex::set_aside(index_dir).map_err(|error| files.dir_error(error))?;
            files.open_index().map_err(AttemptError::into_fatal)?
        }
    };
    // Schedule a wipe for all groups: the lost frames may belong to any group, and to replicas that this node
    // no longer knows of.
    shared.wipes.schedule_removed(0..files.settings.groups).map_err(StoreError::from)?;
    let said = described.map_or(Vec::new(), |described| described.logs.groups);
    let mut groups = Vec::new();
    for store in stores {
        let said = said.iter().find(|said| said.group == store.group());
        let mut log = GroupLog::of(said.map_or(0, |said| said.replica));
        log.vote = said.and_then(|said| said.vote);
        // Keep a group's state only if it matches the description. A newer state may refer to lost segments
        // whose numbers will be used again.
        let applied = store.applied().map(types::log_id);
        match applied.filter(|_| log.replica != 0 && said.is_some_and(|said| said.applied == applied)) {
            Some(applied) => log.begin_after(applied),
            None => store.reset()?,
        }
        groups.push((store, log));
    }
    shared.index.sync().map_err(StoreError::from)?;
    Ok((shared, groups))
}

/// Whether every group in the index has several voters. `None` if the index has no group.
fn has_other_voters(stores: &[Arc<GroupStore>]) -> Option<bool> {
    let memberships = stores.iter().filter_map(|store| codec::membership_of(&store.applied_state().1).ok());
    let voters = memberships.map(|membership| membership.voter_ids().count());
    voters.filter(|voters| *voters > 0).min().map(|fewest| fewest > 1)
}

/// Whether the replicas of this node have to heal. This outlasts restarts until [`end_healing`].
pub(crate) fn is_healing(index_dir: &Path) -> bool {
    // If the marker cannot be checked, assume that the replicas have to heal.
    healing_marker(index_dir).try_exists().unwrap_or(true)
}

/// Removes the marker that makes the replicas heal. Durable on return.
pub(crate) fn end_healing(index_dir: &Path) -> io::Result<()> {
    files::remove(&healing_marker(index_dir))
}

fn healing_marker(index_dir: &Path) -> PathBuf {
    index_dir.with_file_name("healing")
}

#[cfg(test)]
mod tests;
