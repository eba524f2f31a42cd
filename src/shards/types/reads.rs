//! Reads of one conversation: how fresh they must be, what they ask for, and what they return.
//!
//! Nodes exchange the types that derive `Serialize`. [`super::request`] says how they may change.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::backup::is_zero;
use crate::conversation::{
    CompactionQuery, Cut, Learned, LeftOut, Manifest, OverBudget, Receipt, Rewrite, Segment, Status,
    WindowQuery,
};
use crate::formats::family::{Model, Roles, Template};
use crate::formats::receipt::unread::Truncation;
use crate::formats::reduce::converted::ConvertedTools;
use crate::formats::request::Section;
use crate::formats::search::{Snippet, TermSet};
use crate::formats::view::View;

/// How long a read waits for `min_version`.
pub(in crate::shards) const MIN_VERSION_WAIT: Duration = Duration::from_secs(5);

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// Includes every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// Whatever this node has applied, without waiting.
    Local,
}

/// How fresh one read must be.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadOptions {
    pub consistency: Consistency,
    /// Wait, for a limited time, until this node has applied at least this version.
    pub min_version: Option<u64>,
}

/// Asks for a window.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct WindowRead {
    #[serde(flatten)]
    pub query: WindowQuery,
    /// The sections of the caller's last response, in order. Those that are still in the window are
    /// [reused](Window::reused).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sections: Vec<SectionKey>,
    /// The model whose token counts apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Whether `model` is an alias. If so, the model that the newest reply names decides how reasoning is
    /// treated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_alias: bool,
    #[serde(flatten)]
    pub template: Template,
    /// The name of the format of the window's request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
}

/// What a [`Section`] is recognised by.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SectionKey {
    pub first_seq: u64,
    pub last_seq: u64,
    pub message_count: usize,
    pub body_bytes: u64,
    pub fingerprint: u64,
}

impl From<&Section> for SectionKey {
    fn from(&Section { first_seq, last_seq, message_count, body_bytes, fingerprint, .. }: &Section) -> Self {
        SectionKey { first_seq, last_seq, message_count, body_bytes, fingerprint }
    }
}

/// A section that a window contains, and whose messages were not read.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Reused {
    /// The position of the message after it, among the messages that were read.
    pub before: usize,
    /// Its position in [`WindowRead::sections`].
    pub section: usize,
}

impl From<WindowQuery> for WindowRead {
    fn from(query: WindowQuery) -> WindowRead {
        WindowRead { query, ..WindowRead::default() }
    }
}

/// A window that is ready to be sent.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Window {
    pub version: u64,
    pub used_tokens: u64,
    pub needs_compaction: bool,
    #[serde(default)]
    pub compaction_due: bool,
    /// A message that had to be included but does not fit into the budget.
    pub over_budget: Option<OverBudget>,
    /// Only for windows that are rendered as provider requests.
    pub cut: Option<Cut>,
    /// The policy's `cut_to` at this version.
    pub cut_to: Option<f64>,
    /// Whether the policy asks for cache breakpoints.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub adds_breakpoints: bool,
    /// Only for the budget of a whole request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forecast: Option<Forecast>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<Receipt>,
    /// What the receipt will record about each event, as far as planning decides that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<Manifest>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cut_by_overflow: bool,
    /// Whether the named model rejects reasoning whose prefix has changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub binds_reasoning: bool,
    /// Set while the model's server seems to cut the requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub truncation: Option<Truncation>,
    /// The tokens of recent reasoning that the model seems not to read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unread_reasoning: Option<u64>,
    /// For [an alias](WindowRead::is_alias): the model that the newest reply names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply_model: Option<String>,
    /// The order of roles that the model needs. The API layer sets it.
    #[serde(skip)]
    pub roles: Roles,
    /// The model that the read names, or that its alias stands for. The API layer sets it.
    #[serde(skip)]
    pub model: Model,
    /// For a request: the seqs of the messages that were edited in place or lack parts, sorted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<u64>,
    /// For a request, see [`ClosedCalls::upto_seq`](crate::conversation::ClosedCalls::upto_seq).
    #[serde(default, skip_serializing_if = "is_zero")]
    pub closed_upto: u64,
    /// A fallback step that was recorded by a reply up to this seq no longer applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset_after: Option<u64>,
    pub segments: Vec<Segment>,
    pub messages: Vec<WindowMessage>,
    /// Only if the query asked for an explanation.
    pub left_out: Vec<LeftOut>,
    /// The ranges of the summaries within `left_out`.
    #[serde(default)]
    pub summaries_left_out: Vec<(u64, u64)>,
    #[serde(default)]
    pub notes: Vec<WindowNote>,
    /// The [sections](WindowRead::sections) that belong to the window, in order. `messages` lacks their
    /// messages.
    #[serde(default)]
    pub reused: Vec<Reused>,
    /// One for each of `messages`, to make new sections from.
    #[serde(default)]
    pub(in crate::shards) fingerprints: Vec<Option<u64>>,
}

/// What the billed input of a window's request is estimated from.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Forecast {
    pub learned: Learned,
    /// The messages from this seq on are counted again, so none of them is left in a reused section. If there
    /// is a billed input, the first of them is the reply that reported it.
    pub recount_from: u64,
}

/// Says how a message was reduced to fit the window.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WindowNote {
    pub seq: u64,
    pub text: String,
}

/// Asks for the next summary to write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactionRead {
    pub query: CompactionQuery,
    /// The name of the estimator that counts the summary input.
    pub estimator: String,
    /// The model whose token counts apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_alias: bool,
    #[serde(flatten)]
    pub template: Template,
    /// The name of the format that the windows are read in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    #[serde(default, skip_serializing_if = "ConvertedTools::is_empty")]
    pub converted: ConvertedTools,
}

/// The next summary to write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompactionStep {
    pub from_seq: u64,
    pub to_seq: u64,
    pub read_version: u64,
    pub max_tokens: u64,
    #[serde(rename = "transcript")]
    pub summary_input: String,
}

/// How full a window is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub used_tokens: u64,
    pub needs_compaction: bool,
}

/// One message of a window. `body` is a JSON object without its braces.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WindowMessage {
    pub seq: u64,
    /// For the messages of a summary: the last seq that the summary covers.
    pub to_seq: Option<u64>,
    pub body: Bytes,
    pub token_count: u32,
    pub inserted_at_ms: u64,
}

/// One event of the log. `body` is a JSON object without its braces.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StoredEvent {
    pub seq: u64,
    pub body: Bytes,
    pub token_count: u32,
    pub inserted_at_ms: u64,
    /// Whether the event was rewound. Never set in streams, which deliver the rewind itself.
    #[serde(default, rename = "taken_back", skip_serializing_if = "std::ops::Not::not")]
    pub rewound: bool,
    /// Whether its message was removed from every branch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_removed: bool,
    /// The token counts of its parts, if the query asked for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub part_tokens: Vec<(u32, u32)>,
    /// The keys that were merged into its metadata, see [`Patches`](crate::conversation::Patches).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub patch: Option<Bytes>,
    /// Set if the query asked for message versions: `copy_of` is the original of a copy, and `versions` lists
    /// the message's versions if it has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<u64>,
    /// For the last event of the transcript: the versions of the message that followed it before a rewind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub next_versions: Vec<u64>,
    /// If the query asked for them, see [`Tree::other_texts`](crate::conversation::Tree::other_texts).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_texts: Vec<u64>,
    /// If the query asked for versions: whether only the archive has its body.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trimmed: bool,
    /// Where it matches the query's search.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hit: Option<Snippet>,
}

/// How a request names an event.
#[derive(Clone)]
pub enum EventName {
    Seq(u64),
    /// The id that the client gave the event.
    Id(String),
}

/// Reads from any replica that has this version.
pub fn at_least(version: u64) -> ReadOptions {
    ReadOptions { consistency: Consistency::Local, min_version: Some(version) }
}

/// The newest event with an id that a client gave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundEvent {
    /// `None` if no event has it.
    pub seq: Option<u64>,
    /// Older events with the same id, oldest first.
    #[serde(default)]
    pub earlier: Vec<u64>,
    /// The conversation's version when the event was looked for.
    pub version: u64,
}

/// Which page of the log to read.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct EventsQuery {
    /// Inclusive. A negative number counts from the end: -100 is for the last 100.
    pub from_seq: Option<i64>,
    /// Inclusive.
    pub to_seq: Option<u64>,
    /// Exclusive: a lower bound if ascending, an upper bound if descending.
    pub cursor: Option<u64>,
    /// In a read of the transcript, the cursor stands for its message, which may have another seq by now.
    /// Reading forwards also returns the new texts before that message.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cursor_follows_copies: bool,
    pub descending: bool,
    /// Skip this many of the newest events, then return the newest page in chronological order.
    pub tail_offset: Option<u64>,
    /// Leave out rewound events. They do not count for `tail_offset` or a negative `from_seq` either.
    #[serde(default, rename = "skip_taken_back")]
    pub skip_rewound: bool,
    /// Add the token counts of the parts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_part_tokens: bool,
    /// Maximum number of events to return.
    pub limit: usize,
    /// About how many bytes of bodies to return. At least one event is returned.
    pub limit_bytes: u64,
    /// Read this part of the log instead of the whole log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selection: Option<Selection>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_versions: bool,
    /// Of what `with_versions` adds, only `copy_of` and `is_trimmed` are needed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_originals: bool,
    /// Add the closed calls of a shared version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_closed_calls: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_other_texts: bool,
    /// Read no bodies: each event has the placeholder that would replace it if it were lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_placeholders: bool,
    /// Return only the events that match. Without a selection, only the transcript is searched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<Box<Search>>,
}

impl EventsQuery {
    /// A page with only the event that has this seq, if there is one.
    pub fn only(seq: u64) -> EventsQuery {
        let from_seq = Some(i64::try_from(seq).unwrap_or(i64::MAX));
        EventsQuery { from_seq, to_seq: Some(seq), limit: 1, limit_bytes: u64::MAX, ..EventsQuery::default() }
    }
}

/// A part of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// The branch through this event. It is empty if there is no such event.
    Branch(u64),
    /// The transcript as it was at this version, with nothing that happened later but redactions. The
    /// conversation counts as absent if it never had this version, or is deleted.
    #[serde(rename = "Snapshot")]
    SharedVersion(u64),
    /// Every message of every branch, once.
    AllVersions,
}

/// What to search for.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Search {
    /// See [`Terms::parse`](crate::formats::search::Terms::parse).
    pub text: String,
    pub view: View,
    /// Also search tool traffic, reasoning and system messages.
    pub in_all: bool,
    /// If set, the terms may occur in different messages, and these have been found already. The scan ends
    /// when all are found, and its page has only the best match, without its body.
    pub found: Option<TermSet>,
    /// Return every message that is scanned, for a caller that ranks them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_all: bool,
    /// Identifies the user, as far as the request reveals one. Scans are shared fairly between searchers.
    #[serde(skip)]
    pub searcher: u64,
}

/// How far a search has come in a conversation.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Scan {
    /// The last event that was scanned.
    pub last_seq: Option<u64>,
    pub bytes: u64,
    pub found: TermSet,
    /// Some messages are only in the archive, and were not searched.
    pub has_skipped_trimmed: bool,
    /// Some messages are damaged on all replicas, and were not searched.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_skipped_damaged: bool,
}

/// A page of the log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct EventPage {
    pub events: Vec<StoredEvent>,
    pub has_more: bool,
    pub version: u64,
    pub last_seq: u64,
    pub status: Status,
    /// The version of the conversation's creation. It is not 0 if the id had an earlier generation.
    #[serde(default)]
    pub first_version: u64,
    /// Set for a search.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scan: Option<Scan>,
    /// If the page's events are followed by copies of messages that the reader already has, the seq of the
    /// last such copy. The next page begins after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passed_seq: Option<u64>,
    /// If the query asked for them, see [`ClosedCalls::calls`](crate::conversation::ClosedCalls::calls).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub closed_calls: Vec<(u64, usize)>,
}

impl EventPage {
    /// The seq after which the next page begins. A search may have read more events than it returns.
    pub fn last_read(&self) -> Option<u64> {
        let last_seq = self.passed_seq.or(self.events.last().map(|event| event.seq));
        self.scan.map_or(last_seq, |scan| scan.last_seq)
    }

    /// Whether `version` belongs to this generation of the conversation, and not to an earlier one.
    pub fn was_at(&self, version: u64) -> bool {
        self.first_version <= version
    }
}

/// One version of a conversation, as a stream delivers it.
pub type StreamedVersion = crate::conversation::StreamedVersion<StoredEvent>;

/// Consecutive changes after a version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChangePage {
    pub changes: Vec<StreamedVersion>,
    /// A summary of the next write, if that write appends copies and the read asked for rewrites. `changes`
    /// is then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrite: Option<Rewrite>,
    /// The conversation's version when the page was read.
    pub version: u64,
    pub status: Status,
    /// The version of the conversation's creation. It is not 0 if the ID had an earlier generation.
    #[serde(default)]
    pub first_version: u64,
}
