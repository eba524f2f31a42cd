//! Tells the changes of an interrupted import of a log from those of a user.
//!
//! An import leaves a conversation alone that has had changes other than appends since the export. But the
//! import makes such changes itself, such as rewinds. So until it has set the dates, the metadata has the key
//! [`IMPORTING`]. With that key, a conversation counts as changed only if it has something that the file
//! lacks. An import that only appends needs no key, which saves a request.

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::destination::Existing;
use super::event::digest;
use super::expiry::Expiry;
use super::marker::IMPORTING;
use super::repeat::keys_of;
use crate::cli::conversations::edits::{Edit, Edits, Kind};
use crate::client::{Client, ClientError, path_of};
use crate::conversation::MAX_METADATA_BYTES;
use crate::formats::json::{fields_of, get_field};

/// The value of [`IMPORTING`]. It describes the conversation after the import's first write.
#[derive(Serialize, Deserialize)]
pub(super) struct Unfinished {
    /// `None` if the import has created the conversation.
    pub(super) version: Option<u64>,
    pub(super) has_expiry: bool,
}

impl Unfinished {
    pub(super) fn of(existing: &Existing) -> Option<Unfinished> {
        serde_json::from_str(get_field(existing.metadata(), IMPORTING)?).ok()
    }

    /// Returns the metadata with the key. `None` if it has no room, or has that key for another reason.
    pub(super) fn added_to(&self, metadata: &str) -> Option<String> {
        if !metadata.starts_with('{') || get_field(metadata, IMPORTING).is_some() {
            return None;
        }
        let key = format!(r#""{IMPORTING}":{}"#, json!(self));
        let fields = Vec::from_iter(fields_of(metadata).map(|field| field.text).chain([key.as_str()]));
        Some(format!("{{{}}}", fields.join(","))).filter(|marked| marked.len() <= MAX_METADATA_BYTES)
    }

    /// Removes the key, and keeps the dates.
    pub(super) async fn end(client: &Client, id: &str) -> Result<(), ClientError> {
        let path = format!("{}/metadata?touch=false", path_of(id));
        let patch = json!({"metadata": {IMPORTING: null}}).to_string();
        match client.patiently(Method::PATCH, &path, patch.into()).await {
            // The conversation has already expired, or was deleted.
            Ok(_) | Err(ClientError::Rejected { status: 404 | 409, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Whether a user has set, changed or cancelled the expiry.
    pub(super) fn has_own_expiry(&self, existing: &Existing, in_file: Option<Expiry>) -> bool {
        match (existing.expiry(), in_file) {
            (Some(here), Some(in_file)) => here != in_file,
            (here, _) => here.is_some() != self.has_expiry,
        }
    }

    /// Whether the conversation has an edit that is neither in the file nor from before the import.
    pub(super) async fn has_own_edits(
        &self,
        client: &Client,
        id: &str,
        existing: &Existing,
        in_file: &Edits,
    ) -> Result<bool, ClientError> {
        let get = async |path: &str| client.patiently(Method::GET, path, Bytes::new()).await;
        let here = Edits::of(&get, id, existing.version).await?;
        let mut earlier = match self.version {
            Some(version) => Edits::of(&get, id, version.min(existing.version)).await?.edits,
            None => Vec::new(),
        };
        // A patch is listed as it is now, whatever the version.
        earlier.retain(|edit| edit.kind != Kind::Metadata);
        let is_known = |edit: &Edit| in_file.edits.iter().chain(&earlier).any(|known| is_like(edit, known));
        // The other edits come with a rewind or with an event.
        let stands_alone = |edit: &&Edit| {
            edit.is_summary() || matches!(edit.kind, Kind::Settings | Kind::Redaction | Kind::Metadata)
        };
        Ok(here.rewinds_more_than(in_file) || !here.edits.iter().filter(stands_alone).all(is_known))
    }
}

/// Whether an edit of the conversation can be the repetition of a known one.
fn is_like(edit: &Edit, known: &Edit) -> bool {
    let texts = |summary: &Edit| Vec::from_iter(summary.replacement.iter().map(|it| digest(it.get())));
    edit.kind == known.kind
        && match edit.kind {
            // The range of a repeated summary may be narrower.
            Kind::Compaction => texts(edit) == texts(known),
            Kind::Settings => edit.after_seq == known.after_seq,
            _ => edit.from_seq == known.from_seq && keys_of(edit) == keys_of(known),
        }
}
