//! Merges keys into the metadata of a message. The keys are kept [alongside its
//! body](crate::record::annotations), which never changes.

use bytes::Bytes;

use super::apply::{ChangeTo, Effects};
use crate::codec::{CodecError, Reader, Writer};
use crate::record::annotations::{MAX_PATCHES_BYTES, Patches};
use crate::record::metadata::merge;
use crate::record::rejection::{Rejection, Stopped};
use crate::record::runs::ChangeKind;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PatchEvent {
    pub seq: u64,
    /// The version at which the event was read. Rejected if the id has begun a new generation since.
    pub at_version: u64,
    /// A JSON object.
    pub patch: Bytes,
    /// Whether a `null` is stored, to hide a key that the body has. Otherwise it removes the patched key.
    pub keeps_nulls: bool,
}

impl ChangeTo<'_> {
    /// Patches a message's metadata. The outcome has the seq of the message's newest instance.
    pub(crate) fn patch_event(&mut self, change: &PatchEvent) -> Result<Effects, Stopped> {
        if change.at_version < self.conversation.first_version() {
            return Err(Rejection::NotFound.into());
        }
        self.may_write(None)?;
        self.has_event(change.seq)?;
        let relations = self.log().relations()?;
        let original = relations.original(change.seq);
        let seq = relations.instances(change.seq).pop().unwrap_or(change.seq);
        let patches = self.conversation.patches();
        let before = patches.get(original).map_or(&b"{}"[..], |patch| patch);
        let Some(patch) = merge(before, &change.patch, change.keeps_nulls)?.map(Bytes::from) else {
            return Ok(self.wrote(seq, false));
        };
        let others = patches.0.iter().filter(|(seq, _)| **seq != original).map(|(_, other)| other);
        if Patches::bytes(others.chain([&patch])) > MAX_PATCHES_BYTES {
            return Err(Patches::too_large().into());
        }

        let Patches(patches) = &mut self.conversation.annotations.get_or_insert_default().patches;
        if patch == "{}" {
            patches.remove(&original);
        } else {
            patches.insert(original, patch);
        }
        let times = (self.conversation.updated_at_ms, self.conversation.generation.expiry);
        let full_changes = self.record(ChangeKind::Patched { seq });
        (self.conversation.updated_at_ms, self.conversation.generation.expiry) = times;
        Ok(Effects { full_changes, ..self.wrote(seq, true) })
    }
}

impl PatchEvent {
    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.varint(self.seq);
        out.varint(self.at_version);
        out.bytes(&self.patch);
        out.flag(self.keeps_nulls);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<PatchEvent, CodecError> {
        let seq = input.varint()?;
        let at_version = input.varint()?;
        Ok(PatchEvent { seq, at_version, patch: input.bytes()?, keeps_nulls: input.flag()? })
    }
}
