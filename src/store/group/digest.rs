//! Digests of a group and of its conversations. Replicas that applied the same entries have the same digests,
//! wherever their journals keep the messages. Message bodies count by the checksums in their records.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

use super::{Contents, GroupStore, Overview};
use crate::conversation::{ConversationId, ErasureRecord};
use crate::store::StoreError;

/// How many times to try to read the state without a change in between.
const ATTEMPTS_MAX: usize = 4;

/// The state of a conversation's ID on one replica. If two readings are equal, nothing has changed between
/// them. Nodes exchange it as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConversationDigest {
    /// The log index of the last change or erasure. 0 if neither is known.
    pub(crate) changed_index: u64,
    /// `None` if the conversation does not exist.
    pub(crate) digest: Option<u64>,
    /// How many records and runs were read to compute the digest.
    pub(crate) records: usize,
}

/// A page of the erasures that one replica remembers. Nodes exchange it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ErasureDigests {
    /// The log index and the digest of each, in order.
    pub(crate) entries: Vec<(u64, u64)>,
    /// The page may lack erasures up to this log index.
    pub(crate) forgotten: u64,
    /// Above `forgotten`, the page is complete up to this log index.
    pub(crate) upto: u64,
    pub(crate) is_last: bool,
}

impl GroupStore {
    /// Returns the applied log index and the digest of the state at it. `None` if the state kept changing, is
    /// being replaced, or is partly newer than the applied index, as just after a snapshot. Reads the whole
    /// state, so it does IO.
    pub(crate) fn logical_digest(&self) -> Result<Option<(u64, u128)>, StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let before = self.applied();
            let (digest, newest_change) = match self.digest_all() {
                // A snapshot is replacing the state, or the replica was removed.
                Err(error) if error.is_unreadable() => return Ok(None),
                digested => digested?,
            };
            let index = before.map_or(0, |at| at.index);
            if self.applied() == before && !self.is_installing() {
                return Ok((newest_change <= index).then_some((index, digest)));
            }
        }
        Ok(None)
    }

    /// Digests the group's whole state. Also returns the log index of the newest change in the digest.
    fn digest_all(&self) -> Result<(u128, u64), StoreError> {
        let Overview { ids, done, erasures, .. } = self.overview(0)?;
        let mut hasher = Xxh3::new();
        let mut newest = 0;
        if let Some(done) = done {
            hasher.update(&done.encode());
            newest = done.changed_index();
        }
        for (at, record) in erasures {
            hasher.update(&at.to_le_bytes());
            hasher.update(&record.encode());
            newest = newest.max(at);
        }
        for id in ids {
            if let (_, Some(contents)) = self.contents(&id)? {
                hasher.update(id.as_str().as_bytes());
                hasher.update(&[0]);
                contents.hash(&mut hasher);
                newest = newest.max(contents.state.changed_index());
            }
        }
        Ok((hasher.digest128(), newest))
    }

    /// Reads all records and runs of the conversation, so it does IO.
    pub(crate) fn conversation_digest(&self, id: &ConversationId) -> Result<ConversationDigest, StoreError> {
        let (_, Some(contents)) = self.contents(id)? else {
            let erased = self.lock_readable()?.erasures.newest_of(id, &self.index)?;
            let changed_index = erased.map_or(0, |(at, _)| at);
            return Ok(ConversationDigest { changed_index, digest: None, records: 1 });
        };
        let mut hasher = Xxh3::new();
        contents.hash(&mut hasher);
        Ok(ConversationDigest {
            changed_index: contents.state.changed_index(),
            digest: Some(hasher.digest()),
            records: 1 + contents.event_runs.len() + contents.change_runs.len(),
        })
    }

    /// Reads about `limit` records of erasures after a log index, so it does IO.
    pub(crate) fn erasure_digests(&self, after: u64, limit: usize) -> Result<ErasureDigests, StoreError> {
        self.ensure_verified()?;
        // Read `applied` before the records and `forgotten` after them, so that both bounds hold although
        // entries are applied meanwhile.
        let applied = self.applied().map_or(0, |at| at.index);
        let records = self.erasures_from(after.saturating_add(1), limit)?;
        let forgotten = self.done_erasures()?.forgotten();
        let is_last = records.len() < limit;
        let upto = records.last().filter(|_| !is_last).map_or(applied, |(at, _)| *at);
        let entries = records.iter().filter_map(|(at, record)| Some((*at, erasure_digest(*at, record)?)));
        Ok(ErasureDigests { entries: entries.collect(), forgotten, upto, is_last })
    }
}

/// The digest of what the entry at log index `at` has destroyed. `None` for a record that only asks for one
/// more wipe: replicas that earlier releases have filled may differ in those.
fn erasure_digest(at: u64, record: &ErasureRecord) -> Option<u64> {
    let is_named_again = record.was_erased_here() && record.erasure.index != at;
    let numbers = [record.seq, record.erasure.next_version].map(u64::to_le_bytes);
    let digest = xxh3_64_with_seed(numbers.as_flattened(), xxh3_64(&record.id));
    (!is_named_again && !record.is_repeated_event()).then_some(digest)
}

impl Contents {
    fn hash(&self, hasher: &mut Xxh3) {
        hasher.update(&self.state.logical_digest().to_le_bytes());
        self.event_runs.iter().for_each(|run| hasher.update(&run.logical_digest().to_le_bytes()));
        self.change_runs.iter().for_each(|run| hasher.update(&run.logical_digest().to_le_bytes()));
        for (number, key, record) in &self.keys {
            hasher.update(&number.to_le_bytes());
            hasher.update(key);
            hasher.update(record);
        }
        for (seq, own) in self.event_ids.iter().flat_map(|(_, run)| run.iter()) {
            hasher.update(&seq.to_le_bytes());
            hasher.update(&own.to_bytes());
        }
    }
}
