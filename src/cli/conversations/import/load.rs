//! Stores a [tree](super::tree) of messages as a conversation: each branch after a rewind, and then a switch
//! to the one that its owner saw last.
//!
//! Messages are recognised by their IDs, so a repeated import adds only the new ones, on whichever branch.
//! Until all is done, the metadata has the key `importing`. It lets the next run finish an interrupted one,
//! without undoing what a user has switched or written since a complete one.

use std::collections::HashMap;

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::Naming;
use super::beginning::{ConversationFields, written};
use super::event::id_of;
use super::tree::{Placed, Tree};
use crate::cli::client::{Client, ClientError, encoded, path_of};
use crate::cli::conversations::batches::{Appended, BYTES_MAX, EVENTS_MAX};
use crate::cli::conversations::edits::{Edits, Kind};
use crate::cli::conversations::events::{NDJSON, RANGE_PATIENCE};
use crate::cli::responses::parse;
use crate::formats::Format;
use crate::formats::json::{get_field, integer, string};

/// Its value is the seq at which the transcript is to end, or 0 for the leaf of the file.
const IMPORTING: &str = "importing";

/// Why a conversation was not stored to its end.
pub(super) enum Stopped {
    /// The others may still be stored.
    Unfit(String),
    Failed(String),
}

impl From<ClientError> for Stopped {
    fn from(error: ClientError) -> Stopped {
        match error {
            ClientError::Rejected { status: 400 | 404 | 409 | 413, said, .. } => Stopped::Unfit(said),
            error => Stopped::Failed(error.to_string()),
        }
    }
}

#[derive(Deserialize)]
struct Existing {
    version: u64,
    last_seq: u64,
    metadata: Box<RawValue>,
    updated_at: Box<RawValue>,
}

#[derive(Deserialize)]
struct Changed {
    version: u64,
    /// Of a switch.
    #[serde(default)]
    seq: u64,
    /// Of an append.
    #[serde(default)]
    first_seq: u64,
}

/// One conversation that is being stored.
pub(super) struct Load<'a, M> {
    client: &'a Client,
    path: String,
    tree: &'a Tree<M>,
    /// The format of its events, if they are known to have one.
    format: Option<Format>,
    /// Every change requires it, so that nothing is done to what others have written meanwhile.
    version: u64,
    /// The seq of each message of the tree that is in the log.
    seqs: Vec<Option<u64>>,
}

impl<'a, M> Load<'a, M> {
    pub(super) fn new(
        client: &'a Client,
        id: &str,
        tree: &'a Tree<M>,
        format: Option<Format>,
    ) -> Load<'a, M> {
        Load { client, path: path_of(id), tree, format, version: 0, seqs: vec![None; tree.messages.len()] }
    }

    /// `event` gives the JSON of a message. It is called only for those that the log lacks.
    pub(super) async fn run(
        mut self,
        fields: &ConversationFields<'_>,
        naming: &Naming,
        event: impl FnMut(&Placed<M>) -> String,
    ) -> Result<Appended, Stopped> {
        let metadata = |end: u64| fields.metadata(naming, Some((IMPORTING, end.to_string())));
        let mut done = Appended { events: self.seqs.len() as u64, known: 0 };
        let mut end = 0;
        match self.client.read::<Existing>(&self.path).await {
            Err(ClientError::Rejected { status: 404, .. }) => {
                self.version = self.ask::<Changed>(Method::PUT, "", fields.body(metadata(0))).await?.version;
            }
            existing => {
                let existing = existing?;
                let last = self.compare(&existing, naming).await?;
                let interrupted = get_field(existing.metadata.get(), IMPORTING).and_then(integer);
                let in_file = written(fields.updated_at);
                let here = written(Some(&existing.updated_at));
                let is_changed_here = interrupted.is_none() && in_file.is_some() && in_file < here;
                let (shown, new_on_leaf) = self.known_end_of_leaf();
                // The chat has gone on here, so it stays where it is.
                let own_end = last.filter(|_| !self.seqs.contains(&last) || is_changed_here && shown != last);
                let is_newer = own_end.is_none() && in_file > here;
                done.known = self.seqs.iter().flatten().count() as u64;
                if done.known == done.events && interrupted.is_none() && !is_newer {
                    return Ok(done);
                }
                let only_extends = shown == last && done.known + new_on_leaf == done.events;
                if !only_extends && self.is_cleared_or_compacted(&existing, last).await? {
                    let why =
                        "it was cleared, summarised or shortened here, and adding branches would undo that";
                    return Err(Stopped::Unfit(format!("{why}: give another --prefix")));
                }
                end = own_end.or(interrupted).unwrap_or(0);
                self.version = existing.version;
                let patch = format!(r#""metadata":{}"#, metadata(end).unwrap_or_default());
                self.change(Method::PATCH, "/metadata", &patch).await?;
            }
        }
        let last = self.append_missing(event).await?;
        let leaf = if end == 0 { self.tree.leaf.and_then(|leaf| self.seqs[leaf]) } else { Some(end) };
        if let Some(seq) = leaf.filter(|seq| Some(*seq) != last) {
            // A switch continues with the newest descendants.
            let seq = self.switch(seq).await?;
            self.change(Method::POST, "/rewind", &format!(r#""to_seq":{seq}"#)).await?;
        }
        let updated_at = written(fields.updated_at).map(|at| format!(r#""updated_at":{at}"#));
        let times = Vec::from_iter(updated_at.into_iter().chain(fields.expiry()));
        if end == 0 && !times.is_empty() {
            self.change(Method::PUT, "", &times.join(",")).await?;
        }
        let finished = format!(r#""metadata":{{"{IMPORTING}":null}}"#);
        match self.change(Method::PATCH, "/metadata?touch=false", &finished).await {
            // With 404, its time was over already.
            Ok(_) | Err(ClientError::Rejected { status: 404, .. }) => Ok(done),
            Err(error) => Err(error.into()),
        }
    }

    /// The seq of the last message of the file's open branch that the log has, and how many new ones follow.
    fn known_end_of_leaf(&self) -> (Option<u64>, u64) {
        let branch = std::iter::successors(self.tree.leaf, |at| self.tree.messages[*at].parent);
        let seqs = branch.map(|at| self.seqs[at]);
        (seqs.clone().flatten().next(), seqs.take_while(Option::is_none).count() as u64)
    }

    /// Whether a switch could not return to the transcript as it is, which ends at `last`.
    async fn is_cleared_or_compacted(
        &self,
        existing: &Existing,
        last: Option<u64>,
    ) -> Result<bool, ClientError> {
        let Edits { edits, .. } = self.client.read(&format!("{}/edits?copy=true", self.path)).await?;
        let is_compacted = edits.iter().any(|edit| matches!(edit.kind, Kind::Compaction | Kind::Removed));
        Ok(is_compacted || last.is_none() && existing.last_seq > 0)
    }

    /// Finds the messages that the log has. Returns the last seq of its transcript.
    async fn compare(&mut self, existing: &Existing, naming: &Naming) -> Result<Option<u64>, Stopped> {
        let taken = |by| Err(Stopped::Unfit(format!("{by} has this id: give another --prefix")));
        let user = get_field(existing.metadata.get(), "user").map(|user| string(user).unwrap_or(user.into()));
        if user.zip(naming.user.as_deref()).is_some_and(|(has, wanted)| has != wanted) {
            return taken("a conversation of another user");
        }
        if existing.last_seq == 0 {
            return Ok(None);
        }
        let messages = &self.tree.messages;
        let positions: HashMap<&str, usize> =
            messages.iter().enumerate().map(|(at, it)| (&*it.id, at)).collect();
        let range = format!("{}/events?copy=true&from_seq=1&to_seq={}", self.path, existing.last_seq);
        let mut log = self.client.lines(&range, NDJSON).await?;
        let mut seq = 0;
        let mut transcript_end = None;
        let mut has_lost_ids = false;
        while let Some(line) = log.next(RANGE_PATIENCE).await? {
            seq += 1;
            let line = String::from_utf8_lossy(&line);
            let id = id_of(&line);
            let is_rewound = get_field(&line, "taken_back") == Some("true");
            has_lost_ids |= id.is_none() && get_field(&line, "erased") == Some("true");
            if let Some(at) = id.and_then(|id| positions.get(&*id))
                && (!is_rewound || self.seqs[*at].is_none())
            {
                self.seqs[*at] = Some(seq);
            }
            if !is_rewound {
                transcript_end = Some(seq);
            }
        }
        if has_lost_ids {
            self.find_redacted().await?;
        }
        if self.seqs.iter().all(Option::is_none) {
            return taken("a conversation with other messages");
        }
        Ok(transcript_end)
    }

    /// The placeholder of a redacted item of OpenAI Responses lacks its ID, but the server still knows it.
    async fn find_redacted(&mut self) -> Result<(), ClientError> {
        #[derive(Deserialize)]
        struct Page {
            events: Vec<Found>,
        }
        #[derive(Deserialize)]
        struct Found {
            seq: u64,
        }
        for (message, seq) in self.tree.messages.iter().zip(&mut self.seqs).filter(|(_, seq)| seq.is_none()) {
            let page: Page =
                self.client.read(&format!("{}/events?id={}", self.path, encoded(&message.id))).await?;
            *seq = page.events.first().map(|event| event.seq);
        }
        Ok(())
    }

    /// Returns the last seq that was appended.
    async fn append_missing(
        &mut self,
        mut event: impl FnMut(&Placed<M>) -> String,
    ) -> Result<Option<u64>, ClientError> {
        let messages = &self.tree.messages;
        let format = self.format;
        let format = format.map(|format| format!(r#","format":"{}""#, format.name())).unwrap_or_default();
        let missing = Vec::from_iter((0..messages.len()).filter(|at| self.seqs[*at].is_none()));
        let mut missing = missing.into_iter().map(|at| (at, event(&messages[at]))).peekable();
        // A parent is certain to be in the transcript only if it was appended since the last switch.
        let mut since_switch = u64::MAX;
        let mut last_seq = None;
        while let Some((first, mut events)) = missing.next() {
            let mut batch = vec![first];
            while let Some((at, next)) = missing.next_if(|(at, next)| {
                let has_room = batch.len() < EVENTS_MAX && events.len() + next.len() <= BYTES_MAX;
                has_room && messages[*at].parent == batch.last().copied()
            }) {
                batch.push(at);
                events.push(',');
                events.push_str(&next);
            }
            let mut parent = messages[first].parent.and_then(|parent| self.seqs[parent]).unwrap_or(0);
            if (1..since_switch).contains(&parent) {
                parent = self.switch(parent).await?;
                since_switch = u64::MAX;
            }
            let key = Uuid::new_v4();
            let fields = format!(
                r#""events":[{events}],"rewind_to":{parent},"keep_ids":true,"idempotency_key":"{key}"{format}"#
            );
            let first_seq = self.change(Method::POST, "/events?copy=true", &fields).await?.first_seq;
            since_switch = since_switch.min(first_seq);
            for (at, seq) in batch.into_iter().zip(first_seq..) {
                self.seqs[at] = Some(seq);
                last_seq = Some(seq);
            }
        }
        Ok(last_seq)
    }

    /// Returns the seq that the message has in the transcript afterwards.
    async fn switch(&mut self, seq: u64) -> Result<u64, ClientError> {
        Ok(self.change(Method::POST, "/switch", &format!(r#""to_seq":{seq}"#)).await?.seq)
    }

    async fn change(&mut self, method: Method, path: &str, fields: &str) -> Result<Changed, ClientError> {
        let body = format!(r#"{{{fields},"if_version":{}}}"#, self.version);
        let changed: Changed = self.ask(method, path, body).await?;
        self.version = changed.version;
        Ok(changed)
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<T, ClientError> {
        let path = format!("{}{path}", self.path);
        parse(&self.client.patiently(method, &path, Bytes::from(body)).await?, &path)
    }
}
