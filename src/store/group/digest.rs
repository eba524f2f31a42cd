//! A digest of everything a group holds. Replicas that applied the same entries have the same digest,
//! wherever their journals keep the messages. Message bodies count by the checksums in their records.

use xxhash_rust::xxh3::Xxh3;

use super::GroupStore;
use super::read::Contents;
use crate::conversation::{ChangeRun, ConversationId, EventRun};
use crate::store::StoreError;
use crate::store::index::group_index::GroupIndex;
use crate::store::state::erasures::ErasureLog;

/// How many times to try to read the state without a change in between.
const ATTEMPTS_MAX: usize = 4;

impl GroupStore {
    /// Returns the applied log index and the digest of the state at it. `None` if the state kept changing, is
    /// being replaced, or is partly newer than the applied index, as just after a snapshot. Reads the whole
    /// state, so it does IO.
    pub(crate) fn logical_digest(&self) -> Result<Option<(u64, u128)>, StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let before = self.applied();
            let digested = match self.digest_all() {
                // A snapshot is replacing the state, or the replica was removed.
                Err(error) if error.is_unreadable() => return Ok(None),
                // What was looked for may have been replaced or removed meanwhile.
                Err(_) if self.applied() != before => continue,
                digested => digested?,
            };
            let index = before.map_or(0, |at| at.index);
            if self.applied() == before && !self.is_installing() {
                return Ok((digested.newest <= index).then_some((index, digested.digest)));
            }
        }
        Ok(None)
    }

    fn digest_all(&self) -> Result<Digested, StoreError> {
        let mut hasher = Xxh3::new();
        let mut newest =
            self.with_erasures(|erasures, index| digest_erasures(erasures, index, &mut hasher))?;
        for id in self.all_ids(None) {
            newest = newest.max(self.digest_one(&id?, &mut hasher)?);
        }
        Ok(Digested { digest: hasher.digest128(), newest })
    }

    /// Adds a conversation to the digest. Returns the log index of its last change, or 0 if it does not
    /// exist.
    fn digest_one(&self, id: &ConversationId, hasher: &mut Xxh3) -> Result<u64, StoreError> {
        let Some(Contents { state, keys, event_ids }) = self.contents(id)? else { return Ok(0) };
        hasher.update(id.as_str().as_bytes());
        hasher.update(&[0]);
        hasher.update(&state.logical_digest().to_le_bytes());
        // If the conversation is erased meanwhile, the applied index has changed, and this is done again.
        let generation = state.first_version();
        for first_seq in state.event_runs() {
            let run = self.run_in_generation::<EventRun>(id, generation, first_seq)?;
            hasher.update(&run.map_or(0, |run| run.logical_digest()).to_le_bytes());
        }
        for number in 0..state.full_change_runs() {
            let run = self.run_in_generation::<ChangeRun>(id, generation, number)?;
            hasher.update(&run.map_or(0, |run| run.logical_digest()).to_le_bytes());
        }
        for (number, key, record) in keys {
            hasher.update(&number.to_le_bytes());
            hasher.update(&key);
            hasher.update(&record);
        }
        for (seq, own) in event_ids.iter().flat_map(|(_, run)| run.iter()) {
            hasher.update(&seq.to_le_bytes());
            hasher.update(&own.to_bytes());
        }
        Ok(state.changed_index())
    }
}

struct Digested {
    digest: u128,
    /// The log index of the newest change in the digest.
    newest: u64,
}

/// Adds what is remembered of erasures to a digest. Returns the log index of the last change to it.
fn digest_erasures(erasures: &ErasureLog, index: &GroupIndex, hasher: &mut Xxh3) -> Result<u64, StoreError> {
    if erasures.is_unused() {
        // So that it equals the digest of a node whose version does not know erasures.
        return Ok(0);
    }
    hasher.update(&erasures.done().encode());
    for (at, record) in erasures.records_from(0, usize::MAX, index)? {
        hasher.update(&at.to_le_bytes());
        hasher.update(&record.encode());
    }
    Ok(erasures.newest().max(erasures.done().changed_index()))
}
