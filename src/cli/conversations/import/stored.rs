//! Reads which messages a conversation has already, so that a repeated import can [merge](super::merge) a
//! tree into it. Only their IDs, positions and digests are kept.

use std::collections::{BTreeMap, HashMap};

use jiff::Timestamp;
use serde::Deserialize;

use super::event::{id_of, text_digest_of};
use crate::cli::conversations::edits::{Edit, Edits, Kind};
use crate::cli::conversations::events::{NDJSON, RANGE_PATIENCE};
use crate::client::{Client, ClientError, encoded};
use crate::conversation::Gaps;
use crate::formats::json::get_field;
use crate::formats::stored::date::date;

#[derive(Default)]
pub(super) struct Stored {
    /// The messages in the order of their first events, so that each follows its parent.
    pub(super) messages: Vec<StoredMessage>,
    by_id: HashMap<String, usize>,
    /// The position of each event's message, from seq 1 on.
    of_events: Vec<usize>,
    /// The last event that a summary covers, or 0.
    pub(super) summarised_seq: u64,
}

/// A message with all its copies and edits.
#[derive(Default)]
pub(super) struct StoredMessage {
    pub(super) id: Option<String>,
    /// The message that its first event followed.
    pub(super) parent: Option<usize>,
    /// Its event in the transcript, or else its newest one.
    pub(super) current: Revision,
    /// Its events that are no copies, oldest first.
    pub(super) revisions: Vec<Revision>,
    pub(super) is_in_transcript: bool,
    pub(super) is_redacted: bool,
    has_removed_event: bool,
    pub(super) inserted_at: Option<Timestamp>,
    pub(super) created_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Revision {
    pub(super) seq: u64,
    /// See [`text_digest`](super::event::text_digest).
    pub(super) text: u64,
}

impl StoredMessage {
    pub(super) fn is_removed(&self) -> bool {
        self.has_removed_event && !self.is_in_transcript
    }
}

impl Stored {
    /// Reads the conversation at `path`. The caller's next write must require `version`, because the events
    /// may be of a later one.
    pub(super) async fn read(client: &Client, path: &str, version: u64) -> Result<Stored, ClientError> {
        let Edits { edits, .. } =
            client.read(&format!("{path}/edits?copy=true&at_version={version}")).await?;
        let shape = Shape::of(&edits);
        let summarised_seq = edits.iter().filter(|edit| edit.is_summary()).map(|edit| edit.to_seq).max();
        let mut stored = Stored { summarised_seq: summarised_seq.unwrap_or(0), ..Stored::default() };
        let mut log = client.lines(&format!("{path}/events?copy=true&from_seq=1"), NDJSON).await?;
        while let Some(line) = log.next(RANGE_PATIENCE).await? {
            stored.add(&String::from_utf8_lossy(&line), &shape);
        }
        Ok(stored)
    }

    fn add(&mut self, event: &str, shape: &Shape) {
        let seq = self.of_events.len() as u64 + 1;
        let id = id_of(event);
        let original = shape.original_of(seq).and_then(|original| self.at_seq(original));
        let at = original.or_else(|| self.find(id.as_deref()?)).unwrap_or(self.messages.len());
        if at == self.messages.len() {
            let date_in = |field| get_field(event, field).and_then(date);
            self.by_id.extend(id.clone().map(|id| (id, at)));
            self.messages.push(StoredMessage {
                id,
                parent: self.at_seq(shape.parent_of(seq)),
                inserted_at: date_in("inserted_at"),
                created_at: date_in("created_at"),
                ..StoredMessage::default()
            });
        }
        self.of_events.push(at);
        let message = &mut self.messages[at];
        let revision = Revision { seq, text: text_digest_of(event) };
        if original.is_none() {
            message.revisions.push(revision);
        }
        let is_in_transcript = !shape.gaps.contains(seq);
        if is_in_transcript || !message.is_in_transcript {
            message.current = revision;
        }
        message.is_in_transcript |= is_in_transcript;
        message.is_redacted |= get_field(event, "erased") == Some("true");
        message.has_removed_event |= shape.removed.contains(seq);
    }

    /// The position of the message with this ID.
    pub(super) fn find(&self, id: &str) -> Option<usize> {
        self.by_id.get(id).copied()
    }

    /// The position of an event's message.
    pub(super) fn at_seq(&self, seq: u64) -> Option<usize> {
        self.of_events.get(usize::try_from(seq).ok()?.checked_sub(1)?).copied()
    }

    /// The positions of the messages in the transcript, in no particular order.
    pub(super) fn transcript(&self) -> impl Iterator<Item = usize> {
        (0..self.messages.len()).filter(|at| self.messages[*at].is_in_transcript)
    }

    pub(super) fn seq(&self, at: usize) -> u64 {
        self.messages[at].current.seq
    }

    /// The last event of the transcript, or 0.
    pub(super) fn end_seq(&self) -> u64 {
        self.transcript().map(|at| self.seq(at)).max().unwrap_or(0)
    }

    /// Looks up these IDs on the server if a redacted message has no ID. The placeholder of a redacted OpenAI
    /// Responses item omits the ID, but the server can still find the event by it.
    pub(super) async fn find_redacted(
        &mut self,
        client: &Client,
        path: &str,
        ids: impl Iterator<Item = &str>,
    ) -> Result<(), ClientError> {
        #[derive(Deserialize)]
        struct Page {
            events: Vec<Found>,
        }
        #[derive(Deserialize)]
        struct Found {
            seq: u64,
        }
        if !self.messages.iter().any(|message| message.is_redacted && message.id.is_none()) {
            return Ok(());
        }
        for id in Vec::from_iter(ids.filter(|id| self.find(id).is_none())) {
            let page: Page = client.read(&format!("{path}/events?id={}", encoded(id))).await?;
            let found = page.events.first().and_then(|event| self.at_seq(event.seq));
            self.by_id.extend(found.map(|at| (id.to_owned(), at)));
        }
        Ok(())
    }
}

/// What the edits of a log say about its events.
#[derive(Default)]
struct Shape {
    /// The events that are not in the transcript.
    gaps: Gaps,
    removed: Gaps,
    /// The parents of the events that directly follow a rewind or a removal.
    parents: BTreeMap<u64, u64>,
    /// By the first seq of some copies: their last seq, and the event that the first one is a copy of.
    copies: BTreeMap<u64, (u64, u64)>,
}

impl Shape {
    fn of(edits: &[Edit]) -> Shape {
        let mut shape = Shape::default();
        for edit in edits {
            let Edit { after_seq, from_seq, to_seq, of_seq, .. } = *edit;
            match edit.kind {
                Kind::Copy | Kind::Moved => _ = shape.copies.insert(from_seq, (to_seq, of_seq)),
                Kind::Removed => shape.removed.insert((from_seq, to_seq)),
                Kind::Compaction if !edit.is_summary() => {
                    for seq in (from_seq..=to_seq).filter(|seq| !shape.gaps.contains(*seq)) {
                        shape.removed.insert((seq, seq));
                    }
                }
                _ => {}
            }
            if edit.rewinds() {
                shape.gaps.insert((from_seq, to_seq));
                shape.parents.insert(after_seq + 1, shape.gaps.at_or_before(after_seq));
            }
        }
        shape
    }

    fn parent_of(&self, seq: u64) -> u64 {
        self.parents.get(&seq).copied().unwrap_or(seq - 1)
    }

    fn original_of(&self, seq: u64) -> Option<u64> {
        let (from_seq, (to_seq, of_seq)) = self.copies.range(..=seq).next_back()?;
        (seq <= *to_seq).then(|| of_seq + (seq - from_seq))
    }
}
