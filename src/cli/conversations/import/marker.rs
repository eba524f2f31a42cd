//! What an import of a tree notes in the conversation's metadata. With it, the next import can tell what has
//! changed in the product from what has changed here.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::formats::json::{fields_of, get_field};

/// The key of the [`Marker`]. Imports of release 0.3.0 wrote none.
pub(super) const IMPORTED: &str = "imported";
/// The key that is set until an import is complete. For a tree, its value is the seq at which the
/// transcript is to end, or 0 for the leaf of the file. For a log, see [`super::unfinished`].
pub(super) const IMPORTING: &str = "importing";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Marker {
    /// When the chat had last changed in the product.
    pub(super) updated_at_ms: Option<i64>,
    /// Up to this event, only imports have written messages.
    pub(super) last_seq: u64,
    /// The last event of the transcript, if that was the file's open branch. Otherwise 0.
    pub(super) end_seq: u64,
    /// A checksum of each value in the file's metadata. The values are not stored, because a title that the
    /// user has replaced must not survive in the marker.
    pub(super) keys: BTreeMap<String, u32>,
}

impl Marker {
    pub(super) fn in_metadata(metadata: &str) -> Option<Marker> {
        serde_json::from_str(get_field(metadata, IMPORTED)?).ok()
    }
}

/// The checksums of the values in a metadata object.
pub(super) fn checksums(metadata: &str) -> BTreeMap<String, u32> {
    let fields = fields_of(metadata).filter(|field| field.value != "null");
    let fields = fields.filter(|field| ![IMPORTED, IMPORTING].contains(&&*field.name));
    let checksum = |json: &str| {
        // The same value may be written with other spaces and escapes.
        let value = serde_json::from_str::<Value>(json).map_or_else(|_| json.to_owned(), |it| it.to_string());
        crc32c::crc32c(value.as_bytes())
    };
    fields.map(|field| (field.name.to_string(), checksum(field.value))).collect()
}

/// The result of merging the metadata of a file into that of its conversation.
#[derive(Default)]
pub(super) struct MergedMetadata {
    /// The fields of a patch.
    pub(super) patch: Vec<String>,
    /// The keys that both sides have changed. They keep their values.
    pub(super) conflicts: Vec<String>,
}

/// Takes over the keys that only the product has changed since the import that left `marker`. Without a
/// marker, those are the keys that the conversation lacks.
pub(super) fn merge_metadata(in_file: &str, here: &str, marker: Option<&Marker>) -> MergedMetadata {
    let theirs = checksums(in_file);
    let ours = checksums(here);
    let before = marker.map(|marker| marker.keys.clone()).unwrap_or_default();
    let mut merged = MergedMetadata::default();
    for key in BTreeSet::from_iter(theirs.keys().chain(before.keys())) {
        if theirs.get(key) == ours.get(key) || theirs.get(key) == before.get(key) {
            continue;
        }
        if ours.get(key) == before.get(key) {
            let value = get_field(in_file, key).unwrap_or("null");
            merged.patch.push(format!("{}:{value}", Value::from(key.as_str())));
        } else {
            merged.conflicts.push(key.clone());
        }
    }
    merged
}
