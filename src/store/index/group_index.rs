//! One group's part of the index.

use std::sync::Arc;

use bytes::Bytes;

use super::head::Head;
use super::keys::{self, Kind};
use super::meta::Meta;
use super::records::{self, Tally, Writer};
use super::runs::{self, FullRun, RunKey};
use super::{Batch, Index, IndexError, Records, value};
use crate::conversation::{Conversation, ConversationId, HistoryError};
use crate::store::event_ids::id_runs::IdRun;
use crate::store::idempotency::key_runs::KeyRun;

/// About how many physical records to write or remove in one batch. Small in tests, to get many batches.
pub(in crate::store) const RECORDS_PER_BATCH: usize = if cfg!(test) { 20 } else { 2_000 };

/// What the index holds of one group. Takes no lock: its callers do.
pub(in crate::store) struct GroupIndex {
    group: u16,
    engine: Arc<dyn Index>,
}

impl GroupIndex {
    pub(in crate::store) fn new(group: u16, engine: Arc<dyn Index>) -> Self {
        Self { group, engine }
    }

    pub(in crate::store) fn group(&self) -> u16 {
        self.group
    }

    /// Reads the meta record. `None` if the index has nothing of this group.
    pub(in crate::store) fn meta(&self) -> Result<Option<Meta>, IndexError> {
        let Some(bytes) = self.record(&keys::meta(self.group))? else { return Ok(None) };
        let undecodable = || IndexError::Corrupt {
            key: format!("meta of group {}", self.group),
            reason: "undecodable, or of another version",
        };
        Meta::decode(&bytes).map(Some).ok_or_else(undecodable)
    }

    pub(in crate::store) fn has_conversation(&self, id: &ConversationId) -> Result<bool, IndexError> {
        Ok(self.engine.get(&value::chunk_key(&keys::head(self.group, id), 0))?.is_some())
    }

    pub(in crate::store) fn conversation(
        &self,
        id: &ConversationId,
    ) -> Result<Option<Conversation>, IndexError> {
        self.decoded(&keys::head(self.group, id), Conversation::decode)
    }

    /// Reads a full run, which must exist.
    pub(in crate::store) fn run<R: FullRun>(&self, at: &RunKey) -> Result<Arc<R>, HistoryError> {
        let key = runs::key::<R>(self.group, at);
        let bytes = self.history(&key)?.ok_or_else(|| {
            HistoryError::Storage(format!("index record {} is missing", value::printable(&key)))
        })?;
        Ok(Arc::new(R::decode(bytes).map_err(|_| undecodable(&key))?))
    }

    /// Reads a run of idempotency keys. It has no keys if the index does not have it.
    pub(in crate::store) fn key_run(&self, id: &ConversationId, number: u64) -> Result<KeyRun, HistoryError> {
        let key = keys::numbered(self.group, Kind::KeyRun, id, number);
        let bytes = self.history(&key)?.unwrap_or_default();
        KeyRun::decode(number, &bytes).ok_or_else(|| undecodable(&key))
    }

    /// Reads the ids of one run of messages. There are none if the index does not have it.
    pub(in crate::store) fn id_run(&self, id: &ConversationId, run: u64) -> Result<IdRun, HistoryError> {
        let key = keys::numbered(self.group, Kind::EventIds, id, run);
        let bytes = self.history(&key)?.unwrap_or_default();
        IdRun::decode(run, &bytes).ok_or_else(|| undecodable(&key))
    }

    fn history(&self, key: &[u8]) -> Result<Option<Bytes>, HistoryError> {
        self.record(key).map_err(|e| HistoryError::Storage(e.to_string()))
    }

    /// Reads a logical record. `None` if it does not exist.
    pub(in crate::store) fn record(&self, key: &[u8]) -> Result<Option<Bytes>, IndexError> {
        records::load(&*self.engine, key)
    }

    /// Reads a logical record and decodes it. `None` if it does not exist.
    pub(super) fn decoded<T, E>(
        &self,
        key: &[u8],
        decode: impl FnOnce(Bytes) -> Result<T, E>,
    ) -> Result<Option<T>, IndexError> {
        let Some(bytes) = self.record(key)? else { return Ok(None) };
        decode(bytes).map(Some).map_err(|_| IndexError::corrupt(key, "undecodable record"))
    }

    /// First chunks of the conversations' records whose id is `text` or greater, in id order.
    pub(in crate::store) fn heads_from(
        &self,
        text: &str,
    ) -> impl Iterator<Item = Result<Head, IndexError>> + '_ {
        let prefix = keys::kind_prefix(self.group, Kind::Head);
        let records = self.engine.scan(&prefix, &keys::head_from(self.group, text));
        records.filter_map(|record| match record {
            Ok((key, record)) => Head::of(key, record).map(Ok),
            Err(error) => Some(Err(error)),
        })
    }

    /// First chunks of the conversations' records whose id is greater than `after`, in id order.
    pub(in crate::store) fn heads_after<'a>(
        &'a self,
        after: Option<&'a ConversationId>,
    ) -> impl Iterator<Item = Result<Head, IndexError>> + 'a {
        let heads = self.heads_from(after.map_or("", ConversationId::as_str));
        heads
            .filter(move |head| head.as_ref().map_or(true, |head| after.is_none_or(|after| head.id > *after)))
    }

    /// Conversations with the times at which they are due, from `at_ms` on, the earliest first.
    pub(in crate::store) fn due_from(
        &self,
        at_ms: u64,
    ) -> impl Iterator<Item = Result<(u64, ConversationId), IndexError>> + '_ {
        let prefix = keys::kind_prefix(self.group, Kind::Due);
        self.engine.scan(&prefix, &keys::due_from(self.group, at_ms)).map(|record| {
            let (physical, record) = record?;
            value::decode(&physical, &record)?;
            let due = value::split_key(&physical).and_then(|(key, _)| keys::due_of(key));
            due.ok_or_else(|| IndexError::corrupt(&physical, "undecodable key"))
        })
    }

    /// All physical records, in key order.
    pub(in crate::store) fn physical_records(&self) -> Records<'_> {
        let prefix = keys::group_prefix(self.group);
        self.scan(&prefix, &prefix)
    }

    /// Physical records from `from` on whose keys start with `prefix`.
    pub(super) fn scan(&self, prefix: &[u8], from: &[u8]) -> Records<'_> {
        self.engine.scan(prefix, from)
    }

    /// Reads everything, verifies all checksums, and returns the number and the digest of the records.
    pub(in crate::store) fn count(&self) -> Result<Tally, IndexError> {
        let mut tally = Tally::default();
        for record in self.physical_records() {
            let (physical, record) = record?;
            value::decode(&physical, &record)?;
            if physical.get(2) != Some(&(Kind::Meta as u8)) {
                tally.add(&physical, &record);
            }
        }
        Ok(tally)
    }

    /// Begins a batch. `tally` is that of the records in the index.
    pub(in crate::store) fn writer(&self, tally: Tally) -> Writer<'_> {
        Writer::new(&*self.engine, tally)
    }

    /// Removes all records of a conversation. Records that the same batch writes afterwards are kept.
    pub(in crate::store) fn erase(
        &self,
        writer: &mut Writer<'_>,
        id: &ConversationId,
    ) -> Result<(), IndexError> {
        let prefixes = keys::OF_CONVERSATIONS.map(|kind| keys::of_conversation(self.group, kind, id));
        prefixes.iter().try_for_each(|prefix| writer.remove_all(prefix))
    }

    /// Writes a batch together with `meta`, and returns `meta` with the new tally.
    pub(in crate::store) fn commit(&self, writer: Writer<'_>, meta: Meta) -> Result<Meta, IndexError> {
        let encode = |tally| Meta { tally, ..meta.clone() }.encode();
        let tally = writer.commit(&keys::meta(self.group), encode)?;
        Ok(Meta { tally, ..meta })
    }

    /// Removes everything.
    pub(in crate::store) fn clear(&self) -> Result<(), IndexError> {
        loop {
            let mut batch = Batch::default();
            for record in self.physical_records().take(RECORDS_PER_BATCH) {
                batch.remove(record?.0);
            }
            if batch.ops.is_empty() {
                return Ok(());
            }
            self.engine.write(batch)?;
        }
    }
}

fn undecodable(key: &[u8]) -> HistoryError {
    HistoryError::Storage(format!("index record {} is undecodable", value::printable(key)))
}
