//! Repeats the edits of an export in the new log, each after the same event as in the old one. That keeps
//! tool results paired with the same calls, and windows cut at the same positions.
//!
//! An existing conversation may not allow some edits. Each edit that is skipped is reported.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde_json::Value;

use super::copies::Copies;
use super::event::digest;
use super::log::Begun;
use super::report::Imported;
use crate::cli::conversations::edits::{Edit, Edits, Kind, Range};
use crate::client::responses::parse;
use crate::client::{Client, ClientError, path_of};
use crate::conversation::Gaps;

/// The conversation in which edits are repeated.
pub(super) struct Target<'a> {
    client: &'a Client,
    path: String,
    token_budget: u64,
    /// The last known version. Every request requires it, so that concurrent writes of others are not
    /// overwritten.
    pub(super) version: u64,
    /// The number of events that the conversation had before the import.
    had_events: u64,
    /// The last event that has a relation. The server accepts relations only in order.
    related_seq: u64,
    /// The patched metadata that events had before the import.
    patched: BTreeMap<u64, Option<Value>>,
    redacted: BTreeSet<u64>,
    /// The rewound events that were removed before the import.
    removed: Gaps,
    /// The summaries from before the import that are still in force.
    summaries: Vec<Edit>,
    /// The file's summaries that were skipped at their position, each with whether the conversation had it
    /// then.
    passed: Vec<(&'a Edit, bool)>,
    /// The file's summaries so far that the conversation has.
    shared: Vec<&'a Edit>,
    rewound: Gaps,
    /// What the edits of the file have rewound so far.
    rewound_in_file: Gaps,
    /// The copies that the conversation had before the import, in order.
    copies: Vec<Copies>,
    /// Whether the conversation has rewinds that the file does not. A summary from the file could bring back
    /// the rewound content.
    has_own_rewinds: bool,
    /// Whether an import was interrupted, perhaps between the conversation's last event and its edits.
    is_resumed: bool,
    /// Whether the interrupted import has not changed the settings after that event.
    lacks_settings: bool,
    /// Whether it was changed here after the export.
    is_newer: bool,
    /// The events that are redacted here, but not in the file. A summary from the file could bring back their
    /// text.
    own_redactions: BTreeSet<u64>,
    done: Imported,
}

impl<'a> Target<'a> {
    /// Reads which of the `wanted` edits an earlier import has already made.
    pub(super) async fn of(begun: &Begun<'a>, wanted: &Edits) -> Result<Target<'a>, ClientError> {
        let Begun { client, id, generation, last_seq, token_budget, .. } = begun;
        let is_new = *last_seq == 0 || wanted.edits.is_empty();
        let get = async |path: &str| client.patiently(Method::GET, path, Bytes::new()).await;
        let had = if is_new { Edits::default() } else { Edits::of(get, id, generation.version).await? };
        let rewound = had.rewound();
        let has_own_rewinds = had.rewinds_more_than(wanted);
        let lacks_settings = begun.is_resumed && *last_seq > 0 && !had.has_settings_after(*last_seq);
        let of_kind = |kind| had.edits.iter().filter(move |edit| edit.kind == kind);
        let range = |edit: &Edit| (edit.from_seq, edit.to_seq);
        let relations = had.edits.iter().filter(|edit| edit.of_seq > 0 && edit.kind != Kind::Removed);
        let copies_of =
            |&Edit { kind, from_seq, to_seq, of_seq, .. }: &Edit| Copies { kind, from_seq, to_seq, of_seq };
        let mut own_redactions = BTreeSet::from_iter(of_kind(Kind::Redaction).map(|edit| edit.from_seq));
        let redacted = own_redactions.clone();
        for redaction in wanted.edits.iter().filter(|edit| edit.kind == Kind::Redaction) {
            own_redactions.remove(&redaction.from_seq);
        }
        Ok(Target {
            client,
            path: path_of(id),
            token_budget: *token_budget,
            version: generation.version,
            had_events: *last_seq,
            related_seq: relations.map(|relation| relation.to_seq).max().unwrap_or(0),
            patched: of_kind(Kind::Metadata).map(|edit| (edit.from_seq, keys_of(edit))).collect(),
            redacted,
            removed: of_kind(Kind::Removed).map(range).collect(),
            copies: had.edits.iter().filter(|edit| edit.is_copy()).map(copies_of).collect(),
            summaries: had.edits.into_iter().filter(Edit::is_summary).collect(),
            passed: Vec::new(),
            shared: Vec::new(),
            rewound,
            rewound_in_file: Gaps::default(),
            has_own_rewinds,
            is_resumed: begun.is_resumed,
            lacks_settings,
            is_newer: begun.is_newer,
            own_redactions,
            done: Imported::default(),
        })
    }

    /// Replays an edit, unless the conversation already has it. `before_result` is true if the next event is
    /// a tool result.
    pub(super) async fn repeat(&mut self, edit: &'a Edit, before_result: bool) -> Result<(), ClientError> {
        let Edit { kind, after_seq, from_seq, to_seq, of_seq, .. } = *edit;
        let is_new = after_seq > self.had_events;
        let is_at_end = after_seq >= self.had_events;
        // The first event of the edit's range that is still in the transcript.
        let first = self.rewound.at_or_after(from_seq);
        match kind {
            Kind::Settings if is_new || is_at_end && self.lacks_settings => self.touch_settings().await?,
            Kind::Redaction if from_seq > self.had_events || self.awaits_redaction(from_seq).await? => {
                let path = format!("/events/{from_seq}?copy=true&if_version={}", self.version);
                self.send(Method::DELETE, &path, Bytes::new()).await?;
            }
            // An import never erases what was here before.
            Kind::Redaction if !self.redacted.contains(&from_seq) => {
                self.done.kept.push(format!("the text of event {from_seq}, which the export has redacted"));
            }
            Kind::Removed if self.removed.at_or_after(from_seq) <= to_seq => {
                match self.post(Method::POST, "/edits", &relation(kind, from_seq, to_seq, of_seq)).await {
                    // A fork that release 0.3.0 made at a removed version has that message in its transcript.
                    Err(ClientError::Rejected { status: 400, .. }) if !self.has_own_rewinds => {}
                    done => self.check_removal(edit, done)?,
                }
            }
            Kind::Copy | Kind::Moved | Kind::Edited | Kind::Alternative
                if is_at_end && to_seq > self.related_seq =>
            {
                self.post(Method::POST, "/edits", &relation(kind, from_seq, to_seq, of_seq)).await?;
                self.related_seq = to_seq;
            }
            Kind::Metadata if self.patched.get(&from_seq) == Some(&keys_of(edit)) => {}
            Kind::Metadata if self.is_newer && (!is_at_end || self.patched.contains_key(&from_seq)) => {
                let what = format!("the metadata of event {from_seq}, which differs from that of the export");
                self.done.kept.push(what);
            }
            Kind::Metadata => {
                let fields =
                    format!(r#""metadata":{}"#, edit.metadata.as_ref().map_or("{}", |keys| keys.get()));
                self.post(Method::PATCH, &format!("/events/{from_seq}/metadata"), &fields).await?;
            }
            Kind::Copy | Kind::Moved | Kind::Edited | Kind::Alternative | Kind::Removed => {}
            Kind::Settings | Kind::Redaction => {}
            Kind::Compaction if edit.is_summary() => {
                let is_there = self.has_summary(edit);
                if is_new || is_at_end && !self.has_own_rewinds && !is_there {
                    self.summarise(edit).await?;
                } else {
                    self.passed.push((edit, is_there));
                    self.shared.extend(is_there.then_some(edit));
                }
            }
            Kind::Compaction if is_new => self.remove(edit).await?,
            _ if first > to_seq => {}
            // An older file does not say how a range left the transcript. If a tool result follows, the range
            // was probably compacted together with that result's call, so it is removed instead of rewound.
            Kind::Rewind | Kind::RewoundRange
                if is_at_end && !(kind == Kind::RewoundRange && before_result) =>
            {
                self.post(Method::POST, "/rewind", &format!(r#""to_seq":{}"#, first.saturating_sub(1)))
                    .await?;
                self.summaries.retain(|summary| summary.to_seq < first);
            }
            _ => self.remove(edit).await?,
        }
        if kind == Kind::Compaction && !edit.is_summary() && self.has_own_rewinds {
            self.remove_own_copies(edit).await?;
        }
        if edit.rewinds() {
            self.rewound.insert((from_seq, to_seq));
            self.rewound_in_file.insert((from_seq, to_seq));
        }
        Ok(())
    }

    /// Whether an interrupted import has stored the placeholder of a redacted message, but not its redaction.
    async fn awaits_redaction(&self, seq: u64) -> Result<bool, ClientError> {
        if !self.is_resumed || self.redacted.contains(&seq) {
            return Ok(false);
        }
        let page: Value =
            self.client.read(&format!("{}/events?from_seq={seq}&to_seq={seq}", self.path)).await?;
        Ok(page["events"][0]["erased"] == true)
    }

    /// Has the server append copies. `false` if it rejects them.
    pub(super) async fn append_copies(&mut self, copies: &Copies) -> Result<bool, ClientError> {
        let Copies { kind, from_seq, to_seq, of_seq } = *copies;
        let fields = format!(r#"{},"append":true"#, relation(kind, from_seq, to_seq, of_seq));
        match self.post(Method::POST, "/edits", &fields).await {
            Err(ClientError::Rejected { status: 400, .. }) => return Ok(false),
            done => done?,
        }
        self.related_seq = to_seq;
        Ok(true)
    }

    /// Stores the skipped summaries that are in force again, because an edit of the file has ended a later
    /// summary that covered them. Returns the report of what could not be replayed.
    pub(super) async fn finish(&mut self) -> Result<Imported, ClientError> {
        for (summary, was_there) in std::mem::take(&mut self.passed) {
            match self.has_summary(summary) {
                true => {}
                false if was_there && !self.has_own_rewinds => self.summarise(summary).await?,
                false => self.keep_without(summary),
            }
        }
        Ok(std::mem::take(&mut self.done))
    }

    fn has_summary(&self, wanted: &Edit) -> bool {
        let first = self.rewound.at_or_after(wanted.from_seq);
        let last = self.rewound.at_or_before(wanted.to_seq);
        let texts = |summary: &Edit| Vec::from_iter(summary.replacement.iter().map(|it| digest(it.get())));
        self.summaries.iter().filter(|had| had.from_seq <= first && last <= had.to_seq).any(|had| {
            let has_more = self.rewound.at_or_after(had.from_seq) < first
                || last < self.rewound.at_or_before(had.to_seq);
            // The same messages may have been summarised again, on either side.
            has_more || self.is_newer || !self.own_redactions.is_empty() || texts(had) == texts(wanted)
        })
    }

    fn keep_without(&mut self, Edit { from_seq, to_seq, .. }: &Edit) {
        self.done.kept.push(format!(
            "its window, without the export's summary of events {from_seq} to {to_seq}, because the chat was \
             changed here too"
        ));
    }

    async fn summarise(&mut self, edit: &'a Edit) -> Result<(), ClientError> {
        // A summary may also quote the message before its range, as the task.
        if self.own_redactions.iter().any(|seq| (edit.from_seq..=edit.to_seq + 1).contains(&(seq + 1))) {
            self.keep_without(edit);
            return Ok(());
        }
        match self.compact(edit, "").await {
            // The file's summary would cut through a summary that was made in this conversation.
            Err(ClientError::Rejected { status: 400, .. }) if edit.from_seq <= self.had_events => {
                self.keep_without(edit);
                Ok(())
            }
            done => done.inspect(|()| self.shared.push(edit)),
        }
    }

    async fn remove(&mut self, edit: &Edit) -> Result<(), ClientError> {
        let Edit { from_seq, to_seq, .. } = *edit;
        let mut done = self.compact(edit, "").await;
        let is_summarised = |summary: &Edit| summary.from_seq <= to_seq && from_seq <= summary.to_seq;
        if matches!(done, Err(ClientError::Rejected { status: 400, .. }))
            && self.summaries.iter().any(is_summarised)
        {
            // Only a removal with `whole_rounds` ends a summary that covers its range.
            done = self.compact(edit, r#","whole_rounds":true"#).await;
        }
        if done.is_ok() {
            self.summaries.retain(|summary| !is_summarised(summary));
            self.restore_summary_after(to_seq).await?;
        }
        self.check_removal(edit, done)
    }

    /// Stores the file's summary that begins after a removed event again, if the removal has lifted it. A
    /// file has only summaries in force, and a removal by release 0.10.0 or earlier left that one in force.
    async fn restore_summary_after(&mut self, removed_seq: u64) -> Result<(), ClientError> {
        let Some(summary) = self.shared.iter().copied().rfind(|it| it.from_seq == removed_seq + 1) else {
            return Ok(());
        };
        let Edits { edits, .. } = self.client.read(&format!("{}/edits", self.path)).await?;
        let is_in_force = |it: &Edit| it.is_summary() && (it.from_seq..=it.to_seq).contains(&summary.to_seq);
        if edits.iter().any(is_in_force) { Ok(()) } else { self.summarise(summary).await }
    }

    /// Removes the same messages where an edit or a switch in this conversation has given them new seqs.
    async fn remove_own_copies(&mut self, removal: &Edit) -> Result<(), ClientError> {
        let named = (removal.from_seq..=removal.to_seq).filter(|seq| !self.rewound_in_file.contains(*seq));
        let mut forms = BTreeSet::from_iter(named);
        for &Copies { from_seq, to_seq, of_seq, .. } in &self.copies {
            let originals = forms.range(of_seq..=of_seq + (to_seq - from_seq));
            forms.extend(Vec::from_iter(originals.map(|original| from_seq + (original - of_seq))));
        }
        for seq in forms.split_off(&(removal.to_seq + 1)) {
            if !self.rewound.contains(seq) {
                self.remove(&Edit { kind: Kind::Compaction, ..Range { from_seq: seq, to_seq: seq }.into() })
                    .await?;
                self.rewound.insert((seq, seq));
            }
        }
        Ok(())
    }

    /// Records in the report that a removal of pre-existing events was rejected. Other errors are returned.
    fn check_removal(&mut self, edit: &Edit, done: Result<(), ClientError>) -> Result<(), ClientError> {
        let Edit { from_seq, to_seq, .. } = *edit;
        match done {
            Err(ClientError::Rejected { status: 400, said, .. }) if from_seq <= self.had_events => {
                self.done.kept.push(format!("events {from_seq} to {to_seq}, which the export lacks: {said}"));
                self.done.unfinished = Some("it still has messages that the export has removed");
                Ok(())
            }
            done => done,
        }
    }

    /// Sends an edit as a compaction. `option` is an extra JSON field with a leading comma, or empty.
    async fn compact(&mut self, edit: &Edit, option: &str) -> Result<(), ClientError> {
        // Rewound ranges that summaries once separated have merged here. So narrow the range to the
        // transcript, because the server would widen a summary that ends inside a rewound range, perhaps over
        // the next summary.
        let mut from_seq = edit.from_seq;
        let mut to_seq = edit.to_seq;
        if self.rewound.at_or_after(from_seq) <= to_seq {
            if self.rewound.contains(from_seq.saturating_sub(1)) {
                from_seq = self.rewound.at_or_after(from_seq);
            }
            if self.rewound.contains(to_seq.saturating_add(1)) {
                to_seq = self.rewound.at_or_before(to_seq);
            }
        }
        let replacement = edit.replacement.iter().map(|message| message.get()).collect::<Vec<_>>().join(",");
        let fields = format!(
            r#""from_seq":{from_seq},"to_seq":{to_seq},"replacement":[{replacement}],"system":"replace","force":true{option}"#
        );
        self.post(Method::POST, "/compact?copy=true", &fields).await
    }

    /// Replays a change of settings, by changing the budget and changing it back. This matters because a
    /// window's beginning depends on when the settings last changed.
    async fn touch_settings(&mut self) -> Result<(), ClientError> {
        for budget in [interim_budget(self.token_budget), self.token_budget] {
            self.post(Method::PUT, "", &format!(r#""token_budget":{budget}"#)).await?;
        }
        Ok(())
    }

    async fn post(&mut self, method: Method, path: &str, fields: &str) -> Result<(), ClientError> {
        self.send(method, path, format!(r#"{{{fields},"if_version":{}}}"#, self.version).into()).await
    }

    async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<(), ClientError> {
        let path = format!("{}{path}", self.path);
        let Changed { version } = parse(&self.client.patiently(method, &path, body).await?, &path)?;
        self.version = version;
        Ok(())
    }
}

#[derive(Deserialize)]
struct Changed {
    version: u64,
}

/// The budget that a conversation has for a moment while a change of its settings is replayed.
pub(super) fn interim_budget(token_budget: u64) -> u64 {
    if token_budget <= 1 { 2 } else { token_budget - 1 }
}

/// The fields of a request that repeats a relation.
fn relation(kind: Kind, from_seq: u64, to_seq: u64, of_seq: u64) -> String {
    format!(r#""type":{},"from_seq":{from_seq},"to_seq":{to_seq},"of_seq":{of_seq}"#, serde_json::json!(kind))
}

/// The keys that an edit merges into the metadata of a message.
pub(super) fn keys_of(edit: &Edit) -> Option<Value> {
    serde_json::from_str(edit.metadata.as_ref()?.get()).ok()
}
