//! Stores a [tree](super::tree) of messages as a conversation: each branch after a rewind, and then a switch
//! to the one that its owner saw last. If the conversation exists, a [merge](super::merge) says what changes.
//!
//! Until all is done, the metadata has the key [`IMPORTING`]. It lets the next run finish an interrupted one,
//! without undoing what a user has switched or written since a complete one.

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use serde_json::json;
use uuid::Uuid;

use super::beginning::ConversationFields;
use super::destination::{Destination, Existing, Options};
use super::marker::{IMPORTED, IMPORTING, Marker, checksums, merge_metadata};
use super::merge::{Merge, Sides};
use super::report::{Imported, Stopped};
use super::stored::Stored;
use super::tree::{Placed, Tree};
use crate::cli::conversations::batches::{Appended, BYTES_MAX, EVENTS_MAX};
use crate::client::responses::parse;
use crate::client::{Client, ClientError, path_of};
use crate::formats::Format;
use crate::formats::json::{get_field, integer, string};
use crate::formats::stored::date::date;

#[derive(Deserialize)]
struct Changed {
    version: u64,
    /// The resulting seq of a switch or an edit.
    #[serde(default)]
    seq: u64,
    /// The first seq of an append.
    #[serde(default)]
    first_seq: u64,
}

/// One conversation that is being stored.
pub(super) struct Load<'a, M> {
    client: &'a Client,
    options: &'a Options,
    path: String,
    tree: &'a Tree<M>,
    /// The JSON field `format` for its requests, with a leading comma. Empty if the events may have any
    /// format.
    format: String,
    /// The digest of a message's text.
    text: fn(&M) -> u64,
    /// The last known version. Every write requires it, so that concurrent writes of others are not
    /// overwritten.
    version: u64,
    /// The newest event that is no copy.
    last_seq: u64,
    done: Imported,
}

impl<'a, M> Load<'a, M> {
    pub(super) fn new(
        destination: &Destination<'a>,
        id: &str,
        tree: &'a Tree<M>,
        format: Option<Format>,
        text: fn(&M) -> u64,
    ) -> Load<'a, M> {
        Load {
            client: destination.client,
            options: destination.options,
            path: path_of(id),
            tree,
            format: format.map(|format| format!(r#","format":"{}""#, format.name())).unwrap_or_default(),
            text,
            version: 0,
            last_seq: 0,
            done: Imported::default(),
        }
    }

    /// `event` gives the JSON of a message. It is called only for those that are sent.
    pub(super) async fn run(
        mut self,
        existing: Option<Existing>,
        fields: &ConversationFields<'_>,
        event: impl FnMut(&Placed<M>) -> String,
    ) -> Result<Imported, Stopped> {
        let mut metadata = fields.metadata(self.options, None).unwrap_or_else(|| "{}".to_owned());
        if let Some(existing) = &existing {
            metadata = existing.keep_user(metadata);
        }
        let earlier = existing.as_ref().and_then(|existing| Marker::in_metadata(existing.metadata()));
        let mut merge = match &existing {
            Some(existing) => {
                self.version = existing.version;
                self.last_seq = existing.last_seq;
                self.compare(existing, fields, earlier.as_ref()).await?
            }
            None => Merge::of_all(self.tree),
        };
        // The merge depends on the current transcript. So return to the branch that the interrupted import
        // began on, and compare again.
        if let Some(existing) =
            existing.as_ref().filter(|it| merge.has_left_its_branch && it.status == "active")
        {
            self.end_at(&merge, 0).await?;
            merge = self.compare(existing, fields, earlier.as_ref()).await?;
        }
        let known = merge.seqs.iter().flatten().count() as u64;
        self.done.appended = Appended { events: known + merge.added.len() as u64, known };
        self.done.kept = std::mem::take(&mut merge.kept);
        self.done.unfinished = merge.unfinished;
        let mut marker = earlier.clone().unwrap_or_default();
        if !merge.is_older {
            marker.keys = checksums(&metadata);
        }
        match &existing {
            None => {
                let metadata = fields.metadata(self.options, Some((IMPORTING, "0".to_owned())));
                let body = fields.body(self.options, metadata, fields.early_expiry(self.options), true);
                self.send(Method::PUT, "", body).await?;
            }
            Some(existing) if self.resume(existing, &metadata, earlier.as_ref(), &merge).await? => {}
            Some(_) => return Ok(self.done),
        }
        let end_seq = self.change_messages(&mut merge, event).await?;

        if !merge.has_own {
            marker.last_seq = self.last_seq;
        }
        // An interrupted first import has set the file's expiry, so another one is a user's.
        let has_own_expiry = existing.as_ref().is_some_and(|existing| {
            let is_first = earlier.is_none() && get_field(existing.metadata(), IMPORTING).is_some();
            let in_file = fields.expiry(self.options).filter(|expiry| expiry.is_set_early());
            is_first && in_file.is_some() && in_file != existing.expiry()
        });
        if merge.stays_at.is_none() && has_own_expiry {
            marker.end_seq = end_seq;
            self.done.kept.push("its own expiry, because it was changed after the export".to_owned());
        } else if merge.stays_at.is_none() {
            marker.end_seq = end_seq;
            for times in fields.times(self.options) {
                self.change(Method::PUT, "", &times).await?;
            }
            self.done.warnings.extend(fields.expiry_warning(self.options));
        } else if marker.end_seq == merge.end_seq || earlier.is_none() && !merge.is_newer && !merge.has_own {
            // The transcript is still the one that an import has left.
            marker.end_seq = end_seq;
        }
        marker.updated_at_ms = marker.updated_at_ms.max(fields.updated().map(|at| at.as_millisecond()));
        let finished = format!(r#""metadata":{}"#, json!({IMPORTING: null, IMPORTED: marker}));
        match self.change(Method::PATCH, "/metadata?touch=false", &finished).await {
            // `404` means that the conversation has already expired.
            Ok(_) | Err(ClientError::Rejected { status: 404, .. }) => Ok(self.done),
            Err(error) => Err(error.into()),
        }
    }

    async fn compare(
        &self,
        existing: &Existing,
        fields: &ConversationFields<'_>,
        marker: Option<&Marker>,
    ) -> Result<Merge, Stopped> {
        let taken = |by| Stopped::Unfit(format!("{by} has this id: give another --prefix"));
        let user = get_field(existing.metadata(), "user").map(|user| string(user).unwrap_or(user.into()));
        if user.zip(self.options.user.as_deref()).is_some_and(|(has, wanted)| has != wanted) {
            return Err(taken("a conversation of another user"));
        }
        if existing.last_seq == 0 {
            return Ok(Merge::of_all(self.tree));
        }
        let mut stored = Stored::read(self.client, &self.path, self.version).await?;
        stored.find_redacted(self.client, &self.path, self.tree.messages.iter().map(|it| &*it.id)).await?;
        let sides = Sides {
            tree: self.tree,
            text: self.text,
            in_file: fields.updated(),
            stored: &stored,
            here: date(existing.updated_at.get()),
            created_at: date(existing.created_at.get()),
            marker,
            interrupted: get_field(existing.metadata(), IMPORTING).and_then(integer),
        };
        sides.merge().ok_or_else(|| taken("a conversation with other messages"))
    }

    /// Applies the options and the file's metadata to an existing conversation, and marks it as being
    /// imported. Returns `false` if there is nothing more to do.
    async fn resume(
        &mut self,
        existing: &Existing,
        metadata: &str,
        marker: Option<&Marker>,
        merge: &Merge,
    ) -> Result<bool, ClientError> {
        if existing.status == "tombstoned" {
            self.done.unfinished = None;
            self.done.kept = Vec::from_iter(
                merge.changes_messages().then(|| "its messages, because it was deleted here".to_owned()),
            );
            return Ok(false);
        }
        let settings = self.options.given_settings();
        if !settings.is_empty() {
            self.put(settings).await?;
            // The conversation keeps its place in listings. A request that changes settings ignores this
            // date.
            self.put(vec![format!(r#""updated_at":{}"#, existing.updated_at)]).await?;
        }
        if merge.is_older {
            return Ok(false);
        }
        let mut merged = merge_metadata(metadata, existing.metadata(), marker);
        self.done.kept.extend(
            merged
                .conflicts
                .iter()
                .map(|key| format!("its own `{key}`, which differs from that of the export")),
        );
        let is_interrupted = get_field(existing.metadata(), IMPORTING).is_some();
        if !(merge.is_newer || merge.changes_messages() || is_interrupted) && merged.patch.is_empty() {
            return Ok(false);
        }
        self.done.is_updated = !merged.patch.is_empty();
        merged.patch.push(format!(r#""{IMPORTING}":{}"#, merge.stays_at.unwrap_or(0)));
        let patch = format!(r#""metadata":{{{}}}"#, merged.patch.join(","));
        self.change(Method::PATCH, "/metadata?touch=false", &patch).await?;
        Ok(true)
    }

    /// Carries out a merge. Returns the last event of the transcript.
    async fn change_messages(
        &mut self,
        merge: &mut Merge,
        mut event: impl FnMut(&Placed<M>) -> String,
    ) -> Result<u64, ClientError> {
        let tree = self.tree;
        for seqs in &merge.removed {
            self.remove(seqs).await?;
        }
        let mut end_seq = self.append(merge, &mut event).await?.unwrap_or(merge.end_seq);
        // Only a message in the transcript can be edited, and an edit renumbers the later messages. So edit
        // the other branches first, each from its end.
        for &(at, seq) in merge.edited_elsewhere.iter().rev() {
            let seq = self.switch(seq).await?;
            self.edit(seq, event(&tree.messages[at])).await?;
            end_seq = 0;
        }
        end_seq = self.end_at(merge, end_seq).await?;
        if merge.edited.is_empty() {
            return Ok(end_seq);
        }
        let stored = Stored::read(self.client, &self.path, self.version).await?;
        for placed in merge.edited.iter().map(|at| &tree.messages[*at]) {
            let current = stored.find(&placed.id).map(|at| stored.messages[at].current);
            if let Some(outdated) = current.filter(|current| current.text != (self.text)(&placed.message)) {
                self.edit(outdated.seq, event(placed)).await?;
            }
        }
        Ok(Stored::read(self.client, &self.path, self.version).await?.end_seq())
    }

    /// Makes the chosen message the end of the transcript, which now ends at `end_seq`. Returns its seq.
    async fn end_at(&mut self, merge: &Merge, end_seq: u64) -> Result<u64, ClientError> {
        let leaf = self.tree.leaf.and_then(|leaf| merge.seqs[leaf]);
        let Some(seq) = merge.stays_at.or(leaf).filter(|seq| ![0, end_seq].contains(seq)) else {
            return Ok(end_seq);
        };
        // A switch also selects the message's newest descendants, so rewind them.
        let seq = self.switch(seq).await?;
        self.change(Method::POST, "/rewind", &format!(r#""to_seq":{seq}"#)).await?;
        Ok(seq)
    }

    /// Removes the events of one message.
    async fn remove(&mut self, seqs: &[u64]) -> Result<(), ClientError> {
        for seq in seqs {
            let fields = format!(r#""from_seq":{seq},"to_seq":{seq},"replacement":[]"#);
            if let Err(error) = self.change(Method::POST, "/compact", &fields).await {
                return self.keep(error, &format!("event {seq}, which was deleted in the product"));
            }
        }
        self.done.removed += 1;
        Ok(())
    }

    /// Gives a message of the transcript the content of `event`.
    async fn edit(&mut self, seq: u64, event: String) -> Result<(), ClientError> {
        let fields = format!(r#""event":{event}{}"#, self.format);
        match self.change(Method::PUT, &format!("/events/{seq}"), &fields).await {
            Ok(edited) => self.last_seq = self.last_seq.max(edited.seq),
            Err(error) => return self.keep(error, &format!("event {seq}, which was edited in the product")),
        }
        self.done.edited += 1;
        Ok(())
    }

    /// Records in the report that the server has rejected a change of one message. Other errors are returned.
    fn keep(&mut self, error: ClientError, what: &str) -> Result<(), ClientError> {
        let ClientError::Rejected { status: 400 | 413, said, .. } = error else { return Err(error) };
        self.done.kept.push(format!("{what}: {said}"));
        Ok(())
    }

    /// Appends the new messages. Returns the last seq that was appended.
    async fn append(
        &mut self,
        merge: &mut Merge,
        mut event: impl FnMut(&Placed<M>) -> String,
    ) -> Result<Option<u64>, ClientError> {
        let messages = &self.tree.messages;
        let Merge { added, seqs, .. } = merge;
        let mut added = added.iter().map(|&(at, parent)| (at, parent, event(&messages[at]))).peekable();
        // A parent is certain to be in the transcript only if it was appended since the last switch.
        let mut since_switch = u64::MAX;
        let mut last_seq = None;
        while let Some((first, parent, mut events)) = added.next() {
            let mut batch = vec![first];
            while let Some((at, _, next)) = added.next_if(|(_, parent, next)| {
                let has_room = batch.len() < EVENTS_MAX && events.len() + next.len() <= BYTES_MAX;
                has_room && *parent == batch.last().copied()
            }) {
                batch.push(at);
                events.push(',');
                events.push_str(&next);
            }
            let mut parent = parent.and_then(|parent| seqs[parent]).unwrap_or(0);
            if (1..since_switch).contains(&parent) {
                parent = self.switch(parent).await?;
                since_switch = u64::MAX;
            }
            let key = Uuid::new_v4();
            let format = &self.format;
            let fields = format!(
                r#""events":[{events}],"rewind_to":{parent},"keep_ids":true,"idempotency_key":"{key}"{format}"#
            );
            let first_seq = self.change(Method::POST, "/events?copy=true", &fields).await?.first_seq;
            since_switch = since_switch.min(first_seq);
            for (at, seq) in batch.into_iter().zip(first_seq..) {
                seqs[at] = Some(seq);
                last_seq = Some(seq);
                self.last_seq = seq;
            }
        }
        Ok(last_seq)
    }

    /// Returns the seq that the message has in the transcript afterwards.
    async fn switch(&mut self, seq: u64) -> Result<u64, ClientError> {
        Ok(self.change(Method::POST, "/switch", &format!(r#""to_seq":{seq}"#)).await?.seq)
    }

    async fn put(&mut self, fields: Vec<String>) -> Result<(), ClientError> {
        if !fields.is_empty() {
            self.change(Method::PUT, "", &fields.join(",")).await?;
        }
        Ok(())
    }

    async fn change(&mut self, method: Method, path: &str, fields: &str) -> Result<Changed, ClientError> {
        self.send(method, path, format!(r#"{{{fields},"if_version":{}}}"#, self.version)).await
    }

    async fn send(&mut self, method: Method, path: &str, body: String) -> Result<Changed, ClientError> {
        let path = format!("{}{path}", self.path);
        let changed: Changed = parse(&self.client.patiently(method, &path, Bytes::from(body)).await?, &path)?;
        self.version = changed.version;
        Ok(changed)
    }
}
