//! Converts versions of conversations into rows of the archive. Pure.
//!
//! Some columns are for queries in SQL. The exact bytes are stored alongside them, because `jsonb` keeps
//! neither the order and repetition of fields nor the spelling of numbers.

use std::borrow::Cow;
use std::fmt::Write as _;

use jiff::Timestamp;
use serde_json::value::RawValue;

use super::jsonb::{holdable, holdable_text};
use super::queue;
use crate::conversation::{ChangeKind, ConversationId, Description, Relation, Settings};
use crate::formats::recall::quotes::is_changed_by_redaction;
use crate::formats::stored::date::date;
use crate::formats::stored::redacted::is_redacted;
use crate::shards::{HistoryPage, StoredKind, StoredMessage, StoredSummary, StoredVersion};

/// Separates a message's own fields from those that the archive appends in the payload of a compaction.
/// Readers look for the last occurrence.
pub(super) const AFTER_BODY: &str = ",\"token_count\":";

/// A stored message is not valid, although the API only lets valid ones in. Never a client's fault.
#[derive(Debug, Clone, thiserror::Error)]
#[error("version {version} of conversation {id} cannot be read: {reason}")]
pub(super) struct Unreadable {
    pub(super) id: ConversationId,
    pub(super) version: u64,
    pub(super) reason: String,
}

/// Rows of table `events`, by column.
#[derive(Debug, Default)]
pub(super) struct EventRows {
    pub(super) conversation: Vec<String>,
    pub(super) seq: Vec<i64>,
    pub(super) version: Vec<i64>,
    pub(super) inserted_at_ms: Vec<i64>,
    /// `None` if the message has no date of its own.
    pub(super) created_at_ms: Vec<Option<i64>>,
    pub(super) token_count: Vec<i64>,
    pub(super) escaped: Vec<bool>,
    pub(super) role: Vec<String>,
    pub(super) parts: Vec<String>,
    pub(super) metadata: Vec<String>,
    /// Array literals of Postgres.
    pub(super) part_tokens: Vec<Option<String>>,
    pub(super) marker_tokens: Vec<Option<String>>,
    pub(super) body: Vec<String>,
    pub(super) digest: Vec<Vec<u8>>,
    /// `None` if the client gave the message no ID.
    pub(super) event_id: Vec<Option<Vec<u8>>>,
    /// `None` for a single text part.
    pub(super) tool_links: Vec<Option<Vec<u8>>>,
    pub(super) copy_of: Vec<Option<i64>>,
}

/// Rows of table `changes`, by column.
#[derive(Debug, Default)]
pub(super) struct ChangeRows {
    pub(super) conversation: Vec<String>,
    pub(super) version: Vec<i64>,
    pub(super) kind: Vec<&'static str>,
    pub(super) payload: Vec<String>,
    pub(super) payload_text: Vec<String>,
    pub(super) digest: Vec<Vec<u8>>,
}

/// Rows of table `conversations`, by column.
#[derive(Debug, Default)]
pub(super) struct ConversationRows {
    pub(super) id: Vec<String>,
    pub(super) status: Vec<&'static str>,
    pub(super) version: Vec<i64>,
    pub(super) archived_version: Vec<i64>,
    pub(super) last_seq: Vec<i64>,
    pub(super) token_budget: Vec<i64>,
    pub(super) trigger_ratio: Vec<f64>,
    pub(super) policy: Vec<String>,
    pub(super) metadata: Vec<String>,
    pub(super) metadata_text: Vec<String>,
    pub(super) created_at_ms: Vec<i64>,
    pub(super) updated_at_ms: Vec<i64>,
    /// `None` if the conversation does not expire.
    pub(super) expires_at_ms: Vec<Option<i64>>,
    pub(super) expires_after_ms: Vec<Option<i64>>,
    /// The archived version that Postgres reported before these rows were made; the rows continue from there.
    /// Not a column.
    pub(super) held: Vec<Option<u64>>,
}

/// The state of a conversation from which rows were made.
#[derive(Debug)]
pub(super) struct ReadState {
    pub(super) id: ConversationId,
    /// The log index of the last entry that had changed the conversation.
    pub(super) changed_index: u64,
    /// The version of its creation.
    pub(super) first_version: u64,
}

/// Everything that one transaction writes.
#[derive(Debug, Default)]
pub(super) struct Rows {
    /// One for each conversation. Not written.
    pub(super) states: Vec<ReadState>,
    pub(super) events: EventRows,
    /// Redacted messages. If the archive still has their original content, these rows replace it.
    pub(super) redacted: EventRows,
    pub(super) changes: ChangeRows,
    /// Summaries that a redaction has ended. If the archive still has their text, these rows replace it.
    pub(super) ended_summaries: ChangeRows,
    pub(super) conversations: ConversationRows,
    pub(super) patches: PatchRows,
}

/// The columns `event_metadata` and `queue` of the conversations for which they may have changed.
#[derive(Debug, Default)]
pub(super) struct PatchRows {
    pub(super) id: Vec<String>,
    /// The conversation's version when `json` and `queue` were read.
    pub(super) version: Vec<i64>,
    pub(super) json: Vec<Option<String>>,
    pub(super) queue: Vec<Option<String>>,
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.events.seq.len() + self.changes.version.len()
    }

    /// Replaces the `jsonb` columns by `null` and keeps the exact bytes.
    pub(super) fn leave_bytes_only(&mut self) {
        let columns = [
            &mut self.events.parts,
            &mut self.events.metadata,
            &mut self.redacted.parts,
            &mut self.redacted.metadata,
            &mut self.changes.payload,
            &mut self.conversations.policy,
            &mut self.conversations.metadata,
        ];
        columns.into_iter().flatten().for_each(|json| "null".clone_into(json));
        self.events.escaped.fill(true);
        self.redacted.escaped.fill(true);
    }

    /// Adds the versions of a page.
    pub(super) fn add(&mut self, id: &ConversationId, page: &HistoryPage) -> Result<(), Unreadable> {
        let first_version = page.description.first_version;
        self.states.push(ReadState { id: id.clone(), changed_index: page.changed_index, first_version });
        for version in &page.versions {
            let unreadable = |reason| Unreadable { id: id.clone(), version: version.version, reason };
            let digest = version.digest().to_be_bytes().to_vec();
            match &version.kind {
                StoredKind::Event { message, .. } => {
                    self.events.add(id, version, digest.clone()).map_err(unreadable)?;
                    if is_changed_by_redaction(&message.body) {
                        self.redacted.add(id, version, digest).map_err(unreadable)?;
                    }
                }
                _ => self.changes.add(id, version, digest).map_err(unreadable)?,
            }
        }
        for version in &page.redacted {
            let unreadable = |reason| Unreadable { id: id.clone(), version: version.version, reason };
            self.redacted.add(id, version, version.digest().to_be_bytes().to_vec()).map_err(unreadable)?;
        }
        for &version in &page.ended_summaries {
            let ended = StoredVersion { version, kind: StoredKind::Change(ChangeKind::EndedSummary) };
            let added = self.ended_summaries.add(id, &ended, ended.digest().to_be_bytes().to_vec());
            added.map_err(|reason| Unreadable { id: id.clone(), version, reason })?;
        }
        // Even without patches, write the columns if these versions may have removed the last patch or
        // changed the queue.
        let may_remove = |version: &StoredVersion| match &version.kind {
            StoredKind::Event { message, .. } => is_redacted(&message.body),
            StoredKind::Change(change) => {
                matches!(
                    change,
                    ChangeKind::Patched { .. } | ChangeKind::Redacted { .. } | ChangeKind::Queue(_)
                )
            }
        };
        if !page.patches.is_empty() || page.versions.iter().any(may_remove) {
            let version = page.description.version;
            let unreadable =
                |error: serde_json::Error| Unreadable { id: id.clone(), version, reason: error.to_string() };
            self.patches.queue.push(queue::to_json(&page.queued).map_err(unreadable)?);
            self.patches.id.push(id.as_str().to_owned());
            self.patches.version.push(number(version));
            self.patches.json.push(page.patches.to_json());
        }
        Ok(())
    }

    /// Adds the conversation's own row, which states that the archive holds it up to `archived_version`. That
    /// is only true if Postgres still holds the versions up to `held`.
    pub(super) fn add_standing(
        &mut self,
        id: &ConversationId,
        description: &Description,
        held: Option<u64>,
        archived_version: u64,
    ) {
        self.conversations.add(id, description, archived_version);
        self.conversations.held.push(held);
    }
}

impl EventRows {
    fn add(&mut self, id: &ConversationId, version: &StoredVersion, digest: Vec<u8>) -> Result<(), String> {
        let StoredKind::Event { seq, event_id, message, links, copy_of } = &version.kind else {
            return Err("it is no event".to_owned());
        };
        let body = text(&message.body)?;
        let object = format!("{{{body}}}");
        let fields: MessageFields<'_> = serde_json::from_str(&object).map_err(|error| error.to_string())?;
        let role = holdable_text(&fields.role);
        let parts = holdable(fields.parts.get());
        let metadata = holdable(fields.metadata.get());
        let is_owned = |text: &Cow<'_, str>| matches!(text, Cow::Owned(_));
        self.escaped.push(fields.role != role || is_owned(&parts) || is_owned(&metadata));
        self.role.push(role.into_owned());
        self.parts.push(parts.into_owned());
        self.metadata.push(metadata.into_owned());
        self.conversation.push(id.as_str().to_owned());
        self.seq.push(number(*seq));
        self.version.push(number(version.version));
        self.inserted_at_ms.push(number(message.inserted_at_ms));
        let created_at = fields.created_at.and_then(|created_at| date(created_at.get()));
        self.created_at_ms.push(created_at.map(Timestamp::as_millisecond));
        self.token_count.push(message.token_count.into());
        let parts = message.part_tokens.as_deref();
        self.part_tokens.push(parts.map(|parts| array(parts.iter().map(|part| part.0))));
        let with_markers = parts.filter(|parts| parts.iter().any(|part| part.1 > 0));
        self.marker_tokens.push(with_markers.map(|parts| array(parts.iter().map(|part| part.1))));
        self.body.push(body.to_owned());
        self.digest.push(digest);
        self.event_id.push(event_id.map(|own| own.to_bytes().to_vec()));
        self.tool_links.push(links.as_ref().map(|links| links.0.to_vec()));
        self.copy_of.push(copy_of.map(number));
        Ok(())
    }

    /// Empties the body and the parts of each copy. Readers take them from the row of its original.
    pub(super) fn compact(&mut self) {
        for at in (0..self.seq.len()).filter(|at| self.copy_of[*at].is_some()) {
            self.body[at] = String::new();
            self.parts[at] = "[]".to_owned();
        }
    }
}

impl ChangeRows {
    fn add(&mut self, id: &ConversationId, version: &StoredVersion, digest: Vec<u8>) -> Result<(), String> {
        let StoredKind::Change(change) = &version.kind else { return Err("it is no change".to_owned()) };
        let (kind, payload) = payload(change)?;
        self.conversation.push(id.as_str().to_owned());
        self.version.push(number(version.version));
        self.kind.push(kind);
        self.payload.push(holdable(&payload).into_owned());
        self.payload_text.push(payload);
        self.digest.push(digest);
        Ok(())
    }
}

impl ConversationRows {
    fn add(&mut self, id: &ConversationId, of: &Description, archived_version: u64) {
        let metadata = String::from_utf8_lossy(&of.metadata);
        self.id.push(id.as_str().to_owned());
        self.status.push(of.status.as_str());
        self.version.push(number(of.version));
        self.archived_version.push(number(archived_version));
        self.last_seq.push(number(of.last_seq));
        self.token_budget.push(number(of.token_budget));
        self.trigger_ratio.push(of.trigger_ratio);
        self.policy.push(holdable(&String::from_utf8_lossy(&of.policy)).into_owned());
        self.metadata.push(holdable(&metadata).into_owned());
        self.metadata_text.push(metadata.into_owned());
        self.created_at_ms.push(number(of.created_at_ms));
        self.updated_at_ms.push(number(of.updated_at_ms));
        self.expires_at_ms.push(of.expires_at_ms.map(number));
        self.expires_after_ms.push(of.expires_after_ms.map(number));
    }
}

/// The fields of a stored message, each as it was written.
#[derive(serde::Deserialize)]
struct MessageFields<'a> {
    #[serde(borrow)]
    role: Cow<'a, str>,
    #[serde(borrow)]
    parts: &'a RawValue,
    #[serde(borrow)]
    metadata: &'a RawValue,
    #[serde(borrow)]
    created_at: Option<&'a RawValue>,
}

/// The kind and the payload of a change.
pub(super) fn payload(kind: &ChangeKind<StoredSummary>) -> Result<(&'static str, String), String> {
    Ok(match kind {
        ChangeKind::Created(settings) => ("created", settings_payload(settings)?),
        ChangeKind::Settings(settings) => ("settings", settings_payload(settings)?),
        ChangeKind::Metadata => ("metadata", "{}".to_owned()),
        ChangeKind::EndedSummary => ("ended_summary", "{}".to_owned()),
        ChangeKind::Tombstoned => ("tombstoned", "{}".to_owned()),
        ChangeKind::Rewound { from_seq, to_seq } => {
            ("rewound", format!(r#"{{"from_seq":{from_seq},"to_seq":{to_seq}}}"#))
        }
        ChangeKind::Redacted { seq } => ("event_erased", format!(r#"{{"seq":{seq}}}"#)),
        ChangeKind::RedactedQuote { seq, of_seq } => {
            ("quote_erased", format!(r#"{{"seq":{seq},"of_seq":{of_seq}}}"#))
        }
        ChangeKind::LiftedSummaries { from_seq } => ("lifted_summaries", format!(r#"{{"seq":{from_seq}}}"#)),
        ChangeKind::Related(Relation { kind, from_seq, to_seq, of_seq }) => {
            (kind.name(), format!(r#"{{"from_seq":{from_seq},"to_seq":{to_seq},"of_seq":{of_seq}}}"#))
        }
        ChangeKind::Queue(change) => {
            ("queue", serde_json::to_string(change).map_err(|error| error.to_string())?)
        }
        ChangeKind::Patched { seq } => ("event_metadata", format!(r#"{{"seq":{seq}}}"#)),
        ChangeKind::Overflow { max_tokens } => ("overflow", format!(r#"{{"max_tokens":{max_tokens}}}"#)),
        ChangeKind::Compaction(StoredSummary { from_seq, to_seq, replacement }) => {
            ("compaction", compaction_payload(*from_seq, *to_seq, replacement)?)
        }
    })
}

fn settings_payload(settings: &Settings) -> Result<String, String> {
    let Settings { token_budget, trigger_ratio, policy } = settings;
    let policy = text(policy.json())?;
    Ok(format!(r#"{{"token_budget":{token_budget},"trigger_ratio":{trigger_ratio},"policy":{policy}}}"#))
}

fn compaction_payload(from_seq: u64, to_seq: u64, replacement: &[StoredMessage]) -> Result<String, String> {
    let mut out = format!(r#"{{"from_seq":{from_seq},"to_seq":{to_seq},"replacement":["#);
    for (index, message) in replacement.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        let body = text(&message.body)?;
        let tokens = message.token_count;
        let at = message.inserted_at_ms;
        // Writing to a string cannot fail.
        let _ = write!(out, r#"{{{body}{AFTER_BODY}{tokens},"inserted_at_ms":{at}"#);
        if let Some(parts) = &message.part_tokens {
            let list = |of: &dyn Fn(&(u32, u32)) -> u32| {
                parts.iter().map(|part| of(part).to_string()).collect::<Vec<_>>().join(",")
            };
            let tokens = list(&|part| part.0);
            let markers = list(&|part| part.1);
            let _ = write!(out, r#","part_tokens":[{tokens}],"marker_tokens":[{markers}]"#);
        }
        out.push('}');
    }
    out.push_str("]}");
    Ok(out)
}

/// An array literal of Postgres.
fn array(numbers: impl Iterator<Item = u32>) -> String {
    format!("{{{}}}", numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(","))
}

fn text(bytes: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(bytes).map_err(|error| error.to_string())
}

/// Converts for `bigint`. Versions, seqs and times are far below its maximum.
fn number(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
