//! Adds and removes the entries of [checkpoints](crate::record::checkpoints).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::apply::{Applying, Effects};
use super::command::Put;
use super::outcome::Outcome;
use super::{times, write};
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer, read_list, read_some, write_list, write_some};
use crate::messages::codec::{FrameLocation, read_body, write_body};
use crate::messages::message::Location;
use crate::record::checkpoints::{CheckpointCursor, CheckpointEntry, MAX_CHECKPOINT_ENTRIES};
use crate::record::description::Status;
use crate::record::event_ids::EventId;
use crate::record::rejection::{Rejection, Stopped};
use crate::restore::RestoredCheckpoints;

/// Removes entries and adds others, in one step.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct WriteCheckpoints {
    /// The writer's cursor. Its epoch must be the current one, because new entries may refer to any entry
    /// that the writer has seen. A removal also requires the cursor to be up to date, because unseen entries
    /// may refer to the removed ones.
    pub cursor: CheckpointCursor,
    pub remove: BTreeSet<u64>,
    pub add: Vec<CheckpointEntry>,
    /// Creates the conversation with these settings, unless it exists.
    pub create: Option<Put>,
}

pub(super) fn apply(
    conversation: Option<&mut Conversation>,
    change: &WriteCheckpoints,
    entry: &Applying<'_>,
) -> Result<Effects, Stopped> {
    if let Some(conversation) = conversation {
        return Ok(conversation.write_checkpoints(change, entry)?);
    }
    let mut created = write::create_unless_erased(change.create.as_ref(), entry)?;
    let effects = created.write_checkpoints(change, entry)?;
    Ok(Effects { created: Some(Box::new(created)), changed: true, ..effects })
}

impl Conversation {
    fn write_checkpoints(
        &mut self,
        change: &WriteCheckpoints,
        entry: &Applying<'_>,
    ) -> Result<Effects, Rejection> {
        let WriteCheckpoints { cursor, remove, add, .. } = change;
        // Pruning replaces entries too, and must work on a deleted conversation.
        let is_pruning = !remove.is_empty();
        if self.status == Status::Tombstoned && !is_pruning {
            return Err(Rejection::Tombstoned);
        }
        let current = self.checkpoint_cursor();
        if cursor.epoch != current.epoch || is_pruning && *cursor != current {
            return Err(Rejection::StaleCheckpoints);
        }
        self.put_checkpoints(remove, add, entry.locations, entry)?;
        let changed = self.checkpoint_cursor() != current;
        if changed {
            self.changed_index = entry.index;
        }
        if changed && !is_pruning {
            self.renew_expiry(entry.command.expiry_base_ms(entry.command.now_ms));
        }
        Ok(Effects { changed, ..Effects::of(Outcome::Checkpointed(self.checkpoint_cursor())) })
    }

    pub(super) fn restore_checkpoints(
        &mut self,
        restored: &RestoredCheckpoints,
        locations: &[Location],
        entry: &Applying<'_>,
    ) -> Result<(), Rejection> {
        self.checkpoints.take_if(|_| restored.is_reset);
        self.changed_index = entry.index;
        self.put_checkpoints(&BTreeSet::new(), &restored.entries, locations, entry)
    }

    fn put_checkpoints(
        &mut self,
        remove: &BTreeSet<u64>,
        add: &[CheckpointEntry],
        locations: &[Location],
        entry: &Applying<'_>,
    ) -> Result<(), Rejection> {
        // Of new entries with the same key, the last one counts.
        let added: BTreeMap<u64, usize> = add.iter().enumerate().map(|(at, new)| (new.key, at)).collect();
        let stays = |key: u64| !added.contains_key(&key) && !remove.contains(&key);
        let old = self.checkpoints.iter().flat_map(|checkpoints| &checkpoints.entries);
        if old.filter(|(_, old)| stays(old.key)).count() + added.len() > MAX_CHECKPOINT_ENTRIES {
            return Err(Rejection::TooManyCheckpoints);
        }
        let checkpoints = Arc::make_mut(self.checkpoints.get_or_insert_default());
        if checkpoints.entries.is_empty() || !remove.is_empty() {
            checkpoints.begin_epoch(entry.index, entry.command.now_ms);
        }
        checkpoints.entries.retain(|(_, old)| stays(old.key));
        for (at, (new, location)) in add.iter().zip(locations).enumerate() {
            checkpoints.cursor.number += 1;
            if added.get(&new.key) == Some(&at) {
                checkpoints.entries.push((checkpoints.cursor.number, new.with_data(*location)));
            }
        }
        self.checkpoints.take_if(|checkpoints| checkpoints.entries.is_empty());
        Ok(())
    }

    /// Removes the entries that are copies of redacted messages. A new epoch begins even if no entry is
    /// removed, because clients cache the messages that their entries refer to.
    pub(super) fn redact_checkpoints(&mut self, redacted: &[(u64, EventId)], entry: &Applying<'_>) {
        let Some(checkpoints) = self.checkpoints.as_mut().map(Arc::make_mut) else { return };
        let ids: BTreeSet<u64> = redacted.iter().map(|(_, own)| own.id).collect();
        checkpoints.entries.retain(|(_, old)| old.copy_of.is_none_or(|id| !ids.contains(&id)));
        checkpoints.begin_epoch(entry.index, entry.command.now_ms);
        self.checkpoints.take_if(|checkpoints| checkpoints.entries.is_empty());
    }
}

impl WriteCheckpoints {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.fixed_u64(self.cursor.epoch);
        out.varint(self.cursor.number);
        out.count(self.remove.len());
        self.remove.iter().for_each(|key| out.fixed_u64(*key));
        write_entries(out, &self.add);
        write_some(out, &self.create, |out, put| {
            put.write_settings_to(out);
            times::write_to(put, out);
        });
    }

    pub(crate) fn read_from(
        input: &mut Reader,
        base: FrameLocation,
        locations: &mut Vec<Location>,
    ) -> Result<WriteCheckpoints, CodecError> {
        Ok(WriteCheckpoints {
            cursor: CheckpointCursor { epoch: input.fixed_u64()?, number: input.varint()? },
            remove: read_list(input, Reader::fixed_u64)?.into_iter().collect(),
            add: read_entries(input, base, locations)?,
            create: read_some(input, times::read_from)?,
        })
    }
}

pub(crate) fn write_entries(out: &mut Writer, entries: &[CheckpointEntry]) {
    write_list(out, entries, |out, entry| {
        entry.write_head(out);
        write_body(out, &entry.data);
    });
}

/// Adds the location of each entry's data to `locations`.
pub(crate) fn read_entries(
    input: &mut Reader,
    base: FrameLocation,
    locations: &mut Vec<Location>,
) -> Result<Vec<CheckpointEntry>, CodecError> {
    let mut entries = Vec::new();
    for _ in 0..input.count()? {
        let head = CheckpointEntry::read_head(input)?;
        let (data, location) = read_body(input, base)?;
        // In a snapshot, an empty body stands for one that was sent before.
        if data.is_empty() {
            return Err(CodecError::Invalid("empty entry of a checkpoint"));
        }
        locations.push(location);
        entries.push(head.with_data(data));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::testing::{Harness, put};
    use crate::{Action, CheckpointsQuery};

    fn write(cursor: CheckpointCursor, remove: &[u64], add: impl IntoIterator<Item = u64>) -> Action {
        let entry =
            |key| CheckpointEntry { key, is_lazy: false, copy_of: None, data: Bytes::from_static(b"x") };
        let remove = remove.iter().copied().collect();
        let add = add.into_iter().map(entry).collect();
        Action::WriteCheckpoints(Box::new(WriteCheckpoints { cursor, remove, add, create: None }))
    }

    /// Two clients write, prune and follow in pages of two entries. The model is a list of keys.
    #[test]
    fn mirrors_that_follow_their_cursors_equal_the_model() {
        let mut real = Harness::new();
        real.apply(put());
        let mut model = Vec::<u64>::new();
        let mut rejected = 0;
        let mut clients = [(); 2].map(|()| (CheckpointCursor::default(), Vec::<u64>::new()));
        for step in 0..2_000_u64 {
            let random = xxhash_rust::xxh3::xxh3_64(&step.to_le_bytes()).to_le_bytes().map(u64::from);
            let (cursor, mirror) = &mut clients[random[0] as usize % 2];
            let mut has_more = random[1].is_multiple_of(2);
            while has_more {
                let query = CheckpointsQuery { cursor: *cursor, keys: BTreeSet::new() };
                let page = real.current().plan_checkpoints(&query, false, 100);
                mirror.retain(|key| !page.is_reset && page.entries.iter().all(|new| new.key != *key));
                mirror.extend(page.entries.iter().map(|new| new.key));
                *cursor = page.cursor;
                has_more = page.has_more;
                assert!(has_more || *mirror == model, "step {step}");
            }
            let remove =
                if random[2].is_multiple_of(4) { mirror[..mirror.len().min(9)].to_vec() } else { Vec::new() };
            let add: Vec<u64> = random[4..4 + random[3] as usize % 4].iter().map(|key| key % 12).collect();
            if let Outcome::Rejected(rejection) = real.apply(write(*cursor, &remove, add.clone())) {
                assert_eq!(rejection, Rejection::StaleCheckpoints);
                rejected += 1;
                continue;
            }
            // The writer's entries may refer to all that it has seen, and a pruner must have seen all.
            assert!(mirror.iter().all(|key| model.contains(key)) && (remove.is_empty() || *mirror == model));
            model.retain(|key| !remove.contains(key));
            for key in add {
                model.retain(|old| *old != key);
                model.push(key);
            }
        }
        assert!((100..1_000).contains(&rejected), "{rejected}");
        assert_eq!(real.current().version(), 0);
    }

    #[test]
    fn a_full_conversation_can_still_replace_and_prune() {
        let mut real = Harness::new();
        real.apply(put());
        let mut apply = |remove: &[u64], add| {
            let outcome = real.apply(write(real.current().checkpoint_cursor(), remove, add));
            outcome != Outcome::Rejected(Rejection::TooManyCheckpoints)
        };
        let full = MAX_CHECKPOINT_ENTRIES as u64;
        assert!(apply(&[], 0..full));
        assert!(!apply(&[], full - 1..full + 1));
        assert!(apply(&[7], full - 1..full + 1));
    }
}
