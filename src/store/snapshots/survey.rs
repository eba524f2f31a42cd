//! Surveys how much of each file the index still refers to, and how large a local snapshot of the index would
//! be. This decides whether reclaiming is worthwhile. It is an estimate, since the state changes meanwhile.
//!
//! The estimate for a sealed file is never too high, because each body counts once. A wipe relies on that: a
//! file whose text is all in use has nothing that was erased before the last checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::conversation::{ChangeRun, CodecError, Conversation, EventRun, Location};
use crate::journal::FIRST_SEALED;
use crate::journal::sealed::text_bytes;
use crate::store::group::distinct;
use crate::store::index::keys::Kind;
use crate::store::index::runs::FullRun;
use crate::store::index::value;
use crate::store::{CONVERSATION_GROUPS, GroupStore, StoreError};

/// What the survey has found so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    /// What has not changed since this time is idle, and [can be sealed](super::seal). `None` if nothing can.
    pub(crate) idle_before_ms: Option<u64>,
    /// Bytes of message bodies by segment. A segment without any may be missing.
    pub(crate) live: BTreeMap<u32, u64>,
    /// The part of `live` that is idle.
    pub(crate) idle: BTreeMap<u32, u64>,
    /// The groups that have idle bodies in segments.
    pub(crate) idle_groups: BTreeSet<u16>,
    /// The sealed files that are in use, by number.
    pub(crate) sealed: BTreeMap<u32, SealedUse>,
    /// Bytes of the index records, which is about the size of a local snapshot.
    pub(crate) record_bytes: u64,
    /// Whether only some groups were read.
    pub(crate) is_estimate: bool,
}

/// Which group uses a sealed file, and how much of its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SealedUse {
    /// `None` if several groups use the file. Release 0.3.0 could give the number of a lost file to a new
    /// one.
    pub(crate) group: Option<u16>,
    pub(crate) text_bytes: u64,
}

impl GroupStore {
    /// Adds what the index holds of this group. `read` is called with the number of bytes read each time, and
    /// can end the survey with an error.
    pub(crate) fn survey(
        &self,
        survey: &mut Survey,
        read: &mut dyn FnMut(usize) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let group = self.group();
        let mut whole = Vec::new();
        let mut sealed = Vec::new();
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
                sealed.extend(survey.add(group, key, std::mem::take(&mut whole)));
            }
        }
        // The documents of a conversation may share bodies.
        for body in distinct(sealed) {
            let used = survey.sealed.entry(body.segment);
            let used = used.or_insert(SealedUse { group: Some(group), text_bytes: 0 });
            used.group.take_if(|first| *first != group);
            used.text_bytes += text_bytes(body.len);
        }
        Ok(())
    }
}

impl Survey {
    /// Scales a survey of `sampled` groups up to an estimate for `groups` groups. The sealed files stay those
    /// of the sample.
    pub(crate) fn extrapolated(mut self, sampled: u64, groups: u64) -> Self {
        for bytes in self.live.values_mut().chain(self.idle.values_mut()).chain([&mut self.record_bytes]) {
            *bytes = *bytes * groups / sampled;
        }
        Self { is_estimate: true, ..self }
    }

    /// Adds a record of the index, and returns its sealed bodies.
    fn add(&mut self, group: u16, key: &[u8], document: Vec<u8>) -> Vec<Location> {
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
        let newest_ms = if is(Kind::Head) {
            Conversation::decode(document).map(|mut state| {
                state.visit_locations(&mut collect);
                state.updated_at_ms()
            })
        } else if is(Kind::EventRun) {
            visit_run::<EventRun>(document, &mut collect)
        } else if is(Kind::ChangeRun) {
            visit_run::<ChangeRun>(document, &mut collect)
        } else {
            return Vec::new();
        };
        // A decoding error means that the chunks are from before and after a checkpoint. Skip the record:
        // writing a local snapshot verifies all records anyway.
        let Ok(newest_ms) = newest_ms else { return Vec::new() };
        let is_idle = group < CONVERSATION_GROUPS && self.idle_before_ms.is_some_and(|ms| newest_ms <= ms);
        let (sealed, in_segments) = found.into_iter().partition(|body| body.segment >= FIRST_SEALED);
        for body in distinct(in_segments) {
            *self.live.entry(body.segment).or_default() += u64::from(body.len);
            if is_idle {
                *self.idle.entry(body.segment).or_default() += u64::from(body.len);
                self.idle_groups.insert(group);
            }
        }
        sealed
    }
}

/// Visits the locations of an encoded run, and returns the time of its newest message.
fn visit_run<R: FullRun>(run: Bytes, visit: &mut dyn FnMut(&mut Location)) -> Result<u64, CodecError> {
    let mut run = R::decode(run)?;
    run.visit_locations(visit);
    Ok(run.newest_ms())
}
