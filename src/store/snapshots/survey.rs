//! Surveys how much of each segment the index still refers to, and how large a local snapshot of the index
//! would be. This decides whether reclaiming is worthwhile. It is an estimate, since the state changes
//! meanwhile.

use std::collections::BTreeMap;

use crate::conversation::{ChangeRun, Conversation, EventRun, Location};
use crate::store::index::keys::Kind;
use crate::store::index::value;
use crate::store::{GroupStore, StoreError};

/// What the survey has found so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    /// Bytes of message bodies by segment. A segment without any may be missing.
    pub(crate) live: BTreeMap<u32, u64>,
    /// Bytes of the index records, which is about the size of a local snapshot.
    pub(crate) record_bytes: u64,
    /// Whether only some groups were read.
    pub(crate) is_estimate: bool,
}

impl GroupStore {
    /// Adds what the index holds of this group. `read` is called with the number of bytes read each time, and
    /// can end the survey with an error.
    pub(crate) fn survey(
        &self,
        survey: &mut Survey,
        read: &mut dyn FnMut(usize) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut whole = Vec::new();
        for record in self.physical_records() {
            let (physical, record) = record?;
            read(physical.len() + record.len())?;
            let (chunks, payload) = value::decode(&physical, &record)?;
            let Some((key, chunk)) = value::split_key(&physical) else { continue };
            if chunk == 0 {
                whole.clear();
            }
            whole.extend_from_slice(payload);
            if chunk + 1 == chunks {
                survey.add(key, std::mem::take(&mut whole));
            }
        }
        Ok(())
    }
}

impl Survey {
    /// What `groups` hold, if this is what `sampled` of them do.
    pub(crate) fn extrapolated(mut self, sampled: u64, groups: u64) -> Self {
        for bytes in self.live.values_mut().chain([&mut self.record_bytes]) {
            *bytes = *bytes * groups / sampled;
        }
        Self { is_estimate: true, ..self }
    }

    fn add(&mut self, key: &[u8], document: Vec<u8>) {
        let is = |kind: Kind| key.get(2) == Some(&(kind as u8));
        if !is(Kind::Meta) {
            self.record_bytes += (key.len() + document.len()) as u64;
        }
        let mut found = Vec::new();
        let mut collect = |location: &mut Location| {
            if location.is_local() {
                found.push(*location);
            }
        };
        let document = document.into();
        let seen = if is(Kind::Head) {
            Conversation::decode(document).map(|mut state| state.visit_locations(&mut collect))
        } else if is(Kind::EventRun) {
            EventRun::decode(document).map(|mut run| run.visit_locations(&mut collect))
        } else if is(Kind::ChangeRun) {
            ChangeRun::decode(document).map(|mut run| run.visit_locations(&mut collect))
        } else {
            Ok(())
        };
        if seen.is_err() {
            // The chunks are from before and after a checkpoint. Skip the record: writing a local snapshot
            // verifies all records anyway.
            return;
        }
        // A record may hold the same location several times.
        found.sort_unstable_by_key(|location| (location.segment, location.offset));
        found.dedup();
        for location in found {
            *self.live.entry(location.segment).or_default() += u64::from(location.len);
        }
    }
}
