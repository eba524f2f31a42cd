//! Decides on the first write of a [log](super::log)'s import, which creates the conversation or applies the
//! file's settings to it.

use super::beginning::{ConversationFields, written};
use super::destination::{Destination, Existing, Options};
use super::repeat::interim_budget;
use super::unfinished::Unfinished;
use crate::cli::conversations::edits::Edits;
use crate::client::ClientError;
use crate::formats::json::{get_field, integer};

#[derive(Default)]
pub(super) struct Opening {
    /// The body of the `PUT`.
    pub(super) body: String,
    /// Whether the conversation was changed here after the export.
    pub(super) is_newer: bool,
    /// Whether an earlier import has left it [unfinished](super::unfinished).
    pub(super) is_resumed: bool,
    /// Whether it is marked as unfinished after this write.
    pub(super) is_marked: bool,
    /// See [`Imported::kept`](super::report::Imported::kept).
    pub(super) kept: Vec<String>,
}

impl Opening {
    /// An `existing` conversation has the first `known` events of the file.
    pub(super) async fn of(
        destination: &Destination<'_>,
        id: &str,
        file: &ConversationFields<'_>,
        edits: &Edits,
        existing: Option<&Existing>,
        known: u64,
    ) -> Result<Opening, ClientError> {
        let options = destination.options;
        let metadata = file.metadata(options, None);
        let only_appends = edits.edits.is_empty() && file.queued.is_none() && file.times(options).len() <= 1;
        let Some(existing) = existing else {
            // After an erasure, the first version is above 0, as if the conversation had been changed.
            let marks = !only_appends || options.include_erased;
            return Ok(Opening::applying(file, options, metadata, None, marks));
        };
        let metadata = metadata.map(|metadata| existing.keep_user(metadata));
        let has_own_metadata = metadata.as_ref().is_some_and(|metadata| !existing.has_metadata(metadata));
        let body = file.body(options, metadata.clone(), None, false);
        let mut opening = Opening::default();
        let mut settings = options.given_settings();
        if let Some(unfinished) = Unfinished::of(existing) {
            opening.is_resumed = true;
            opening.is_marked = true;
            opening.is_newer = has_own_metadata
                || unfinished.has_own_expiry(existing, file.expiry(options))
                || unfinished.has_own_edits(destination.client, id, existing, edits).await?;
            settings.extend(budget_to_restore(&body, edits, existing).filter(|it| !settings.contains(it)));
        } else if file.is_outdated_by(existing) {
            opening.is_newer = true;
        } else {
            let has_file_date = written(file.updated_at) == written(Some(&existing.updated_at));
            let would_seem_changed = !only_appends || existing.version > existing.last_seq;
            let changes = !existing.has_settings(&body) || !has_file_date && would_seem_changed;
            let marks = changes && known == existing.last_seq && existing.status == "active";
            return Ok(Opening::applying(file, options, metadata, Some(existing), marks));
        }
        // Do not report an exported tombstone that is deleted here too: its last change was an earlier
        // import's deletion.
        if opening.is_newer && (!file.is_deleted() || existing.status != "tombstoned") {
            let own = [("metadata", has_own_metadata), ("expiry", file.expiry(options).is_some())];
            let own = own.into_iter().filter(|(_, differs)| *differs);
            opening.kept.extend(
                own.map(|(what, _)| format!("its own {what}, because it was changed after the export")),
            );
        }
        Ok(Opening { body: format!("{{{}}}", settings.join(",")), ..opening })
    }

    /// Applies the file's settings. With `marks`, also marks the conversation as unfinished.
    fn applying(
        file: &ConversationFields<'_>,
        options: &Options,
        metadata: Option<String>,
        existing: Option<&Existing>,
        marks: bool,
    ) -> Opening {
        // Without a date in the file, no conversation counts as changed after the export.
        let marks = marks && file.updated().is_some();
        let expiry = file.early_expiry(options).filter(|_| marks || existing.is_none());
        let unfinished = Unfinished {
            version: existing.map(|existing| existing.version + 1),
            has_expiry: expiry.is_some() || existing.and_then(Existing::expiry).is_some(),
        };
        let unmarked = metadata.as_deref().or(existing.map(Existing::metadata)).unwrap_or("{}");
        let marked = marks.then(|| unfinished.added_to(unmarked)).flatten();
        let is_marked = marked.is_some();
        let body = file.body(options, marked.or(metadata), expiry, existing.is_none());
        Opening { body, is_marked, ..Opening::default() }
    }
}

/// The budget in `body` as a field, if the import was interrupted while it replayed a change of settings.
fn budget_to_restore(body: &str, edits: &Edits, existing: &Existing) -> Option<String> {
    let budget = get_field(body, "token_budget").and_then(integer)?;
    let is_interim =
        edits.has_settings_after(existing.last_seq) && existing.token_budget == interim_budget(budget);
    is_interim.then(|| format!(r#""token_budget":{budget}"#))
}
