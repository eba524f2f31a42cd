//! Data about a record's events other than their messages: patched metadata, relations and a few flags. Most
//! records have no annotations.
//!
//! Patched metadata is kept here and not in the changes, which are never rewritten. So, as with the metadata
//! of a conversation, only the newest values exist, and a redaction can remove them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::RawValue;

use super::cached::Cached;
use super::losses::Loss;
use super::rejection::Rejection;
use super::relations::Relations;
use super::runs::{Change, ChangeKind};
use crate::Conversation;
use crate::codec::{CodecError, Reader, Writer};

/// Maximum number of bytes of patched metadata in one conversation. The record holds all of it.
pub const MAX_PATCHES_BYTES: usize = 128 * 1024;
/// The bytes that each patch counts towards the limit in addition to its JSON.
const PATCH_OVERHEAD_BYTES: usize = 8;

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Annotations {
    pub(crate) patches: Patches,
    /// Whether a reply has ever begun while another was open. If so, the end of a reply may record a
    /// relation.
    pub(crate) has_replies_side_by_side: bool,
    /// Whether any change is a relation.
    pub(crate) has_relations: bool,
    /// Whether any message was ever pinned. If not, windows need not look for such messages.
    pub(crate) has_pinned: bool,
    pub(crate) relations: Cached<Relations>,
    pub(crate) losses: Cached<Vec<Loss>>,
}

/// The keys that were merged into the metadata of messages: a JSON object for each, by the seq of its
/// original. `null` hides a key that the message was appended with.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Patches(pub(crate) BTreeMap<u64, Bytes>);

impl Patches {
    pub fn get(&self, original: u64) -> Option<&Bytes> {
        self.0.get(&original)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The patches of the events up to `last_seq`.
    pub fn upto(&self, last_seq: u64) -> impl Iterator<Item = (u64, Bytes)> {
        self.0.range(..=last_seq).map(|(seq, patch)| (*seq, patch.clone()))
    }

    /// What counts against [`MAX_PATCHES_BYTES`].
    pub(crate) fn bytes<'p>(patches: impl Iterator<Item = &'p Bytes>) -> usize {
        patches.map(|patch| patch.len() + PATCH_OVERHEAD_BYTES).sum()
    }

    pub(crate) fn too_large() -> Rejection {
        let message = format!(
            "the patched metadata of a conversation's messages must not exceed {MAX_PATCHES_BYTES} bytes"
        );
        Rejection::InvalidMetadata { message }
    }

    /// One JSON object with the seqs as keys. `None` if there are no patches.
    pub fn to_json(&self) -> Option<String> {
        let fields =
            self.0.iter().map(|(seq, patch)| format!(r#""{seq}":{}"#, String::from_utf8_lossy(patch)));
        (!self.is_empty()).then(|| format!("{{{}}}", fields.collect::<Vec<_>>().join(",")))
    }

    pub fn from_json(json: &str) -> serde_json::Result<Patches> {
        let fields: BTreeMap<u64, &RawValue> = serde_json::from_str(json)?;
        Ok(fields.into_iter().map(|(seq, patch)| (seq, patch.get().to_owned().into())).collect())
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        out.count(self.0.len());
        for (seq, patch) in &self.0 {
            out.varint(*seq);
            out.bytes(patch);
        }
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Patches, CodecError> {
        // Copied, because a slice would keep the whole input in memory.
        (0..input.count()?).map(|_| Ok((input.varint()?, Bytes::copy_from_slice(&input.bytes()?)))).collect()
    }
}

impl FromIterator<(u64, Bytes)> for Patches {
    fn from_iter<I: IntoIterator<Item = (u64, Bytes)>>(patches: I) -> Patches {
        Patches(patches.into_iter().collect())
    }
}

impl Annotations {
    /// Updates the flags and caches for a new change, which follows the event `after_seq`.
    pub(crate) fn follow(&mut self, after_seq: u64, change: &Change) {
        if let ChangeKind::Related(relation) = change.kind {
            self.has_relations = true;
            self.relations.get_mut().into_iter().for_each(|known| known.add(relation));
        }
        if let Some(known) = self.losses.get_mut().filter(|_| change.kind.is_loss()) {
            known.push((after_seq, change.clone()));
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let relations = self.relations.get().map_or(0, |known| size_of_val(&known.0[..]));
        let losses = self.losses.get().map_or(0, |known| size_of_val(&known[..]));
        let entries = self.patches.0.len() * size_of::<(u64, Bytes)>();
        size_of::<Annotations>() + relations + losses + entries + Patches::bytes(self.patches.0.values())
    }

    pub(crate) fn write_to(&self, out: &mut Writer) {
        self.patches.write_to(out);
        out.flag(self.has_replies_side_by_side);
        out.u8(u8::from(self.has_relations) | u8::from(self.has_pinned) << 1);
    }

    pub(crate) fn read_from(input: &mut Reader) -> Result<Annotations, CodecError> {
        let patches = Patches::read_from(input)?;
        let has_replies_side_by_side = input.flag()?;
        let flags @ ..4 = input.u8()? else { return Err(CodecError::Invalid("flag")) };
        Ok(Annotations {
            patches,
            has_replies_side_by_side,
            has_relations: flags & 1 != 0,
            has_pinned: flags & 2 != 0,
            relations: Cached::default(),
            losses: Cached::default(),
        })
    }
}

impl Conversation {
    pub fn patches(&self) -> &Patches {
        static NONE: Patches = Patches(BTreeMap::new());
        self.annotations.as_ref().map_or(&NONE, |annotations| &annotations.patches)
    }

    /// Whether any change is a relation. If not, no event is a copy.
    pub fn has_relations(&self) -> bool {
        self.annotations.as_ref().is_some_and(|annotations| annotations.has_relations)
    }

    pub(crate) fn has_pinned(&self) -> bool {
        self.annotations.as_ref().is_some_and(|annotations| annotations.has_pinned)
    }

    /// Copies the patches of a fork's source or of a backup, for the events that this conversation has.
    pub(crate) fn inherit_patches(&mut self, patches: &Patches) {
        if !patches.is_empty() {
            self.annotations.get_or_insert_default().patches = patches.upto(self.last_seq).collect();
        }
    }
}
