//! Digests of a group and of its conversations. Replicas that applied the same entries have the same digests,
//! wherever their journals keep the messages. Message bodies count by the checksums in their records.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::{Contents, GroupStore, Overview};
use crate::conversation::ConversationId;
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
    /// How many records and runs were read for it.
    pub(crate) records: usize,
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

    /// Also returns the log index of the newest change in the digest.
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
