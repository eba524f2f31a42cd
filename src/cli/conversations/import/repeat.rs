//! Repeats the edits of an export in the new log, each after the same event as in the old one. That keeps
//! tool results paired with the same calls, and windows cut at the same positions.

use std::collections::BTreeSet;

use bytes::Bytes;
use http::Method;
use serde::Deserialize;

use super::log::Begun;
use crate::cli::client::{Client, ClientError, path_of};
use crate::cli::conversations::edits::{Edit, Edits, Kind};
use crate::cli::responses::parse;
use crate::conversation::Gaps;

/// The conversation in which edits are repeated.
pub(super) struct Target<'a> {
    client: &'a Client,
    path: String,
    token_budget: u64,
    /// Every request requires it, so that nothing is done to what others have written meanwhile.
    pub(super) version: u64,
    /// Number of events that it had before the import.
    had_events: u64,
    had: Edits,
    /// The events whose metadata had been patched before the import.
    patched: BTreeSet<u64>,
    rewound: Gaps,
    /// Somebody has rewound it here. A summary from the file could bring back what they have removed.
    has_own_rewinds: bool,
}

impl<'a> Target<'a> {
    /// Reads which of the `wanted` edits an earlier import has already made.
    pub(super) async fn of(begun: &Begun<'a>, wanted: &Edits) -> Result<Target<'a>, ClientError> {
        let Begun { client, id, generation, last_seq, token_budget, .. } = begun;
        let is_new = *last_seq == 0 || wanted.edits.is_empty();
        let get = async |path: &str| client.patiently(Method::GET, path, Bytes::new()).await;
        let had = if is_new { Edits::default() } else { Edits::of(get, id, generation.version).await? };
        let rewound = had.rewound();
        let in_file = wanted.rewound();
        let has_own_rewinds = rewound.ranges().iter().any(|(from, to)| in_file.at_or_after(*from) <= *to);
        Ok(Target {
            client,
            path: path_of(id),
            token_budget: *token_budget,
            version: generation.version,
            had_events: *last_seq,
            patched: had
                .edits
                .iter()
                .filter(|edit| edit.kind == Kind::Metadata)
                .map(|edit| edit.from_seq)
                .collect(),
            had,
            rewound,
            has_own_rewinds,
        })
    }

    /// Makes an edit, unless it is there. `before_result`: the next event is a tool result.
    pub(super) async fn repeat(&mut self, edit: &Edit, before_result: bool) -> Result<(), ClientError> {
        let Edit { after_seq, from_seq, to_seq, .. } = *edit;
        let is_new = after_seq > self.had_events;
        let is_at_end = after_seq >= self.had_events;
        // The first of its events that is still in the transcript.
        let first = self.rewound.at_or_after(from_seq);
        match edit.kind {
            Kind::Settings if is_new => self.touch_settings().await?,
            // An import never erases what was here before.
            Kind::Redaction if from_seq > self.had_events => {
                let path = format!("/events/{from_seq}?if_version={}", self.version);
                self.send(Method::DELETE, &path, Bytes::new()).await?;
            }
            Kind::Removed if is_at_end => match self.post(Method::POST, "/edits", &relation(edit)).await {
                // A fork that release 0.3.0 made at a removed version has that message in its transcript.
                Err(ClientError::Rejected { status: 400, .. }) => {}
                done => done?,
            },
            // A repetition changes nothing.
            Kind::Copy | Kind::Moved | Kind::Edited | Kind::Alternative if is_at_end => {
                self.post(Method::POST, "/edits", &relation(edit)).await?;
            }
            // Keys that were patched here may be newer.
            Kind::Metadata if is_at_end && !self.patched.contains(&from_seq) => {
                let fields =
                    format!(r#""metadata":{}"#, edit.metadata.as_ref().map_or("{}", |keys| keys.get()));
                self.post(Method::PATCH, &format!("/events/{from_seq}/metadata"), &fields).await?;
            }
            Kind::Copy | Kind::Moved | Kind::Edited | Kind::Alternative | Kind::Removed => {}
            Kind::Settings | Kind::Redaction | Kind::Metadata => {}
            Kind::Compaction if edit.is_summary() => {
                let covers = |had: &Edit| {
                    had.is_summary()
                        && had.from_seq <= first
                        && self.rewound.at_or_before(to_seq) <= had.to_seq
                };
                if is_new || is_at_end && !self.has_own_rewinds && !self.had.edits.iter().any(covers) {
                    self.compact(edit).await?;
                }
            }
            Kind::Compaction if is_new => self.compact(edit).await?,
            _ if first > to_seq => {}
            // Of an older file's range, a result that follows suggests that it was compacted, with its call.
            Kind::Rewind | Kind::RewoundRange
                if is_at_end && !(edit.kind == Kind::RewoundRange && before_result) =>
            {
                self.post(Method::POST, "/rewind", &format!(r#""to_seq":{}"#, first.saturating_sub(1)))
                    .await?;
            }
            _ => self.compact(edit).await?,
        }
        if edit.rewinds() {
            self.rewound.insert((from_seq, to_seq));
        }
        Ok(())
    }

    /// Has the server append the copies that an edit is about. `false` if it rejects them.
    pub(super) async fn append_copies(&mut self, edit: &Edit) -> Result<bool, ClientError> {
        let body =
            Bytes::from(format!(r#"{{{},"append":true,"if_version":{}}}"#, relation(edit), self.version));
        let path = format!("{}/edits", self.path);
        match self.client.patiently(Method::POST, &path, body).await {
            Err(ClientError::Rejected { status: 400, .. }) => return Ok(false),
            response => self.version = parse::<Changed>(&response?, &path)?.version,
        }
        Ok(true)
    }

    async fn compact(&mut self, edit: &Edit) -> Result<(), ClientError> {
        // Without the summaries that once separated them, rewound ranges have joined. The server would widen
        // a summary that ends inside one, perhaps over the next summary.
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
            r#""from_seq":{from_seq},"to_seq":{to_seq},"replacement":[{replacement}],"system":"replace","force":true"#
        );
        match self.post(Method::POST, "/compact?copy=true", &fields).await {
            // It cuts through a summary that was made here.
            Err(ClientError::Rejected { status: 400, .. }) if edit.from_seq <= self.had_events => Ok(()),
            done => done,
        }
    }

    /// Changes the budget and changes it back. Where a window begins depends on when its settings last
    /// changed.
    async fn touch_settings(&mut self) -> Result<(), ClientError> {
        let other = if self.token_budget == 1 { 2 } else { self.token_budget - 1 };
        for budget in [other, self.token_budget] {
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

/// The fields of a request that repeats a relation.
fn relation(Edit { kind, from_seq, to_seq, of_seq, .. }: &Edit) -> String {
    format!(r#""type":{},"from_seq":{from_seq},"to_seq":{to_seq},"of_seq":{of_seq}"#, serde_json::json!(kind))
}
