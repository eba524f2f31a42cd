//! What an import has done, and what it has left out or left as it was.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::json;

use crate::cli::conversations::batches::Appended;
use crate::cli::show::{self, on_one_line};
use crate::cli::{EXIT_INCOMPLETE, Failed, remark};
use crate::client::ClientError;

/// What the import of one conversation has done.
#[derive(Default)]
pub(super) struct Imported {
    pub(super) appended: Appended,
    pub(super) edited: u64,
    pub(super) removed: u64,
    /// Whether existing metadata was changed.
    pub(super) is_updated: bool,
    /// Describes each thing that the conversation keeps although the file differs.
    pub(super) kept: Vec<String>,
    /// Why some of its messages were not stored.
    pub(super) unfinished: Option<&'static str>,
    /// Reasons why the stored conversation may disappear again, such as a past expiry.
    pub(super) warnings: Vec<&'static str>,
}

/// Why a conversation was not stored to its end.
pub(super) enum Stopped {
    /// It was erased here, so it is left out.
    Erased,
    /// This conversation cannot be stored, but the import continues with the others.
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

/// Converts an error in reading the input, which ends the import.
impl From<String> for Stopped {
    fn from(why: String) -> Stopped {
        Stopped::Failed(why)
    }
}

/// A number with its noun, such as `1 message` or `2 messages`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// How many things of each kind were left out.
#[derive(Default)]
pub(super) struct LeftOut(BTreeMap<&'static str, u64>);

impl LeftOut {
    pub(super) fn add(&mut self, kind: &'static str) {
        *self.0.entry(kind).or_default() += 1;
    }
}

#[derive(Default)]
pub(super) struct Report {
    conversations: u64,
    appended: Appended,
    edited: u64,
    removed: u64,
    /// How many existing conversations got other metadata.
    updated: u64,
    /// How many conversations keep something in which they differ from the file.
    kept: u64,
    /// How many could not be read or stored.
    failed: u64,
    pub(super) left_out: LeftOut,
    /// How many had graph checkpoints, which the file lacks.
    pub(super) without_checkpoints: u64,
}

impl Report {
    /// Counts the result for one chat, and reports any difference from the file. Fails if the import cannot
    /// continue.
    pub(super) fn add(&mut self, chat: &str, result: Result<Imported, Stopped>) -> Result<(), String> {
        let tell = |text: &str| remark(&on_one_line(&format!("{chat} {text}")));
        match result {
            Ok(Imported { appended, edited, removed, is_updated, kept, unfinished, warnings }) => {
                self.edited += edited;
                self.removed += removed;
                self.updated += u64::from(is_updated);
                self.kept += u64::from(!kept.is_empty());
                kept.iter().for_each(|what| tell(&format!("keeps {what}")));
                warnings.into_iter().for_each(tell);
                if let Some(why) = unfinished {
                    self.failed += 1;
                    tell(&format!("is not imported in full: {why}"));
                } else {
                    self.conversations += 1;
                    self.appended.events += appended.events;
                    self.appended.known += appended.known;
                }
            }
            Err(Stopped::Erased) => {
                self.left_out.add("chats that were erased here");
                tell("is left out, because it was erased here: --include-erased imports it again");
            }
            Err(Stopped::Unfit(why)) => {
                self.failed += 1;
                tell(&format!("is not imported: {why}"));
            }
            Err(Stopped::Failed(why)) => return Err(self.so_far(why)),
        }
        Ok(())
    }

    pub(super) fn so_far(&self, error: String) -> String {
        match self.conversations {
            0 => error,
            1 => format!("{error}. The conversation before it is imported"),
            count => format!("{error}. The {count} conversations before it are imported"),
        }
    }

    /// Returns the text to print. If chats have failed, prints it and fails.
    pub(super) fn finish(self, is_json: bool) -> Result<String, Failed> {
        for (kind, count) in &self.left_out.0 {
            remark(&format!("left out {kind}: {count}"));
        }
        if self.without_checkpoints > 0 {
            let chats = counted(self.without_checkpoints, "chat");
            remark(&format!("warning: the file lacks the graph checkpoints of {chats}"));
        }
        let text = if is_json { self.json() } else { self.text() };
        if self.failed == 0 {
            return Ok(text);
        }
        show::put(text.as_bytes())?;
        let chats = counted(self.failed, "chat");
        let verb = if self.failed == 1 { "is" } else { "are" };
        let why = format!("the import is incomplete: {chats} {verb} missing or unfinished");
        Err(Failed { why, code: EXIT_INCOMPLETE })
    }

    /// The counts that only a repeated import has, each with its field and its description.
    fn changes(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        let changes = [
            ("edited", "messages edited", self.edited),
            ("removed", "messages removed", self.removed),
            ("updated", "conversations with changed metadata", self.updated),
            ("kept", "conversations that keep their own changes", self.kept),
        ];
        changes.into_iter().filter(|(.., count)| *count > 0)
    }

    fn json(&self) -> String {
        let Appended { events, known } = self.appended;
        let mut counts = json!({"conversations": self.conversations, "events": events, "deduped": known});
        for (field, _, count) in self.changes() {
            counts[field] = json!(count);
        }
        if self.failed > 0 || !self.left_out.0.is_empty() {
            counts["failed"] = json!(self.failed);
            counts["left_out"] = json!(self.left_out.0);
        }
        format!("{counts}\n")
    }

    fn text(&self) -> String {
        let conversations = counted(self.conversations, "conversation");
        let events = counted(self.appended.events, "event");
        let known = self.appended.known;
        let verb = if known == 1 { "was" } else { "were" };
        let mut text =
            format!("imported {conversations} with {events}, of which {known} {verb} there already");
        for (_, description, count) in self.changes() {
            let _ = write!(text, "; {description}: {count}");
        }
        text + "\n"
    }
}
