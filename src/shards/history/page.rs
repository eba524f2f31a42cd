//! Reads versions of a conversation with their message bodies.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;

use super::version::{StoredKind, StoredMessage, StoredSummary, StoredVersion};
use crate::conversation::{
    ApplyContext, ChangeKind, Conversation, ConversationId, Description, EventId, HistoryError, Location,
    MessageMeta, Patches, Queued, Summary, ToolLinks, Version, VersionKind, version_after_event,
    versions_from,
};
use crate::formats::recall::quotes::is_changed_by_redaction;
use crate::formats::stored::redacted::placeholder_for_lost;
use crate::shards::bodies::BodyReader;
use crate::shards::{DigestPage, ReadError};

/// Maximum number of versions to digest in one call, and about how many bytes of their bodies.
const DIGESTS_MAX: usize = 1_000;
const DIGESTED_BYTES: u64 = 4 << 20;

/// Stands for a trimmed body that is missing from the archive or differs from what was appended. No message
/// has this body, so the digest matches no message either.
pub(super) const NOT_THERE: Bytes = Bytes::from_static(b"\0");

/// Consecutive versions of a conversation, and its description when they were read.
#[derive(Debug, Clone)]
pub struct HistoryPage {
    pub description: Description,
    /// The log index of the last entry that had changed the conversation.
    pub changed_index: u64,
    pub archived_version: Option<u64>,
    pub patches: Patches,
    pub queued: Vec<Queued>,
    pub versions: Vec<StoredVersion>,
    /// Earlier events that these versions redact, in their redacted form.
    pub redacted: Vec<StoredVersion>,
    /// The versions of all summaries that redactions have ended, if this page has a redaction or such a
    /// version.
    pub ended_summaries: Vec<u64>,
}

/// How much of a history to read in one call.
#[derive(Debug, Clone, Copy)]
pub struct HistoryLimits {
    pub versions: usize,
    /// Approximate. At least one version is read.
    pub bytes: u64,
}

/// Where to begin reading versions.
#[derive(Debug, Clone, Copy)]
pub(super) enum First {
    Version(u64),
    /// At the first version that is not archived. Usually that is the one after the archive watermark. If the
    /// archive says that it only holds the conversation up to `held`, begin after that, but not before the
    /// first version that is not trimmed: trimmed messages were only in the archive.
    Unarchived {
        held: Option<u64>,
    },
    /// At the version after event `seq`. For seq 0, at the creation.
    AfterEvent {
        seq: u64,
    },
    /// At the version of event `seq`, which must exist and be redacted. Its copies are read, too, and so
    /// are the events that have lost a quote of it.
    Event {
        seq: u64,
    },
}

/// Digests about `limit` versions from `first` on.
pub(in crate::shards) async fn digests(
    bodies: BodyReader<'_>,
    first: u64,
    limit: u64,
) -> Result<Option<DigestPage>, ReadError> {
    let versions = usize::try_from(limit).unwrap_or(DIGESTS_MAX).min(DIGESTS_MAX);
    let limits = HistoryLimits { versions, bytes: DIGESTED_BYTES };
    let page = read(bodies, First::Version(first), limits).await?;
    Ok(page.map(|page| DigestPage {
        first_version: page.description.first_version,
        version: page.description.version,
        archived_version: page.archived_version,
        digests: page.versions.iter().map(StoredVersion::digest).collect(),
    }))
}

/// Reads versions from `first` on.
pub(super) async fn read(
    bodies: BodyReader<'_>,
    first: First,
    limits: HistoryLimits,
) -> Result<Option<HistoryPage>, ReadError> {
    let id = bodies.id;
    let planned = bodies.store.read(id, |c, history| {
        let archived = c.archived_version();
        let after = |version: Option<u64>| version.map_or(0, |version| version + 1);
        let others = match first {
            First::Event { seq } => {
                let copies = c.relations(id, history)?.instances(seq).split_off(1);
                copies.into_iter().chain(c.redacted_quotes(id, history, seq)?).collect()
            }
            _ => Vec::new(),
        };
        let is_of_redaction = matches!(first, First::Event { .. });
        let first = match first {
            First::Version(first) => first,
            First::Unarchived { held } if held < archived => {
                let trimmed = match c.trimmed_seq() {
                    0 => 0,
                    seq => version_after_event(c, id, history, seq)?,
                };
                after(held).max(trimmed).min(after(archived))
            }
            First::Unarchived { .. } => after(archived),
            First::AfterEvent { seq } => version_after_event(c, id, history, seq)?,
            First::Event { seq } => version_after_event(c, id, history, seq)? - 1,
        };
        let mut planned = Planned::new(c, id, history, first, limits)?;
        let count = planned.len();
        let has_redaction = is_of_redaction || planned.versions.iter().any(is_trace_of_redaction);
        let ended_summaries = if has_redaction { c.ended_summaries(id, history)? } else { Vec::new() };
        planned.add_redacted(c, id, history, first)?;
        for seq in others {
            planned.add_event(c, id, history, version_after_event(c, id, history, seq)? - 1)?;
        }
        Ok::<_, HistoryError>((
            c.describe(),
            c.changed_index(),
            archived,
            (c.patches().clone(), c.queued().to_vec(), ended_summaries),
            planned,
            count,
        ))
    })?;
    let Some(planned) = planned else { return Ok(None) };
    let (description, changed_index, archived_version, (patches, queued, ended_summaries), planned, count) =
        planned?;
    let queued = bodies.clone().read_queued(queued).await?;
    let mut versions = with_bodies(bodies, planned).await?;
    let redacted = versions.split_off(count);
    Ok(Some(HistoryPage {
        description,
        changed_index,
        archived_version,
        patches,
        queued,
        versions,
        redacted,
        ended_summaries,
    }))
}

fn is_trace_of_redaction(version: &Version) -> bool {
    matches!(
        version.kind,
        VersionKind::Change(
            ChangeKind::Redacted { .. } | ChangeKind::RedactedQuote { .. } | ChangeKind::EndedSummary
        )
    )
}

/// Versions without their message bodies.
pub(super) struct Planned {
    versions: Vec<Version>,
    /// The client-supplied IDs of the events in `versions`, by seq.
    event_ids: BTreeMap<u64, EventId>,
    /// For each copy in `versions`, by its seq: the seq of its original.
    pub(super) originals: BTreeMap<u64, u64>,
}

impl Planned {
    /// The versions of a conversation from `first` on.
    pub(super) fn new(
        conversation: &Conversation,
        id: &ConversationId,
        context: &dyn ApplyContext,
        first: u64,
        limits: HistoryLimits,
    ) -> Result<Planned, HistoryError> {
        let versions = versions_from(conversation, id, context, first, limits.versions, limits.bytes)?;
        let mut seqs = versions.iter().filter_map(|version| match &version.kind {
            VersionKind::Event { seq, .. } => Some(*seq),
            VersionKind::Change(_) => None,
        });
        let originals = conversation.originals(id, context, seqs.clone())?;
        let event_ids = match (seqs.next(), conversation.events_with_id()) {
            (None, _) | (_, 0) => Vec::new(),
            (Some(first), _) => context.event_ids(id, first..seqs.next_back().unwrap_or(first) + 1)?,
        };
        Ok(Planned { versions, event_ids: event_ids.into_iter().collect(), originals })
    }

    pub(super) fn len(&self) -> usize {
        self.versions.len()
    }

    /// Adds the events before version `first` that these versions redact.
    fn add_redacted(
        &mut self,
        conversation: &Conversation,
        id: &ConversationId,
        context: &dyn ApplyContext,
        first: u64,
    ) -> Result<(), HistoryError> {
        for at in 0..self.versions.len() {
            let VersionKind::Change(ChangeKind::Redacted { seq } | ChangeKind::RedactedQuote { seq, .. }) =
                self.versions[at].kind
            else {
                continue;
            };
            let version = version_after_event(conversation, id, context, seq)? - 1;
            if version < first {
                self.add_event(conversation, id, context, version)?;
            }
        }
        Ok(())
    }

    fn add_event(
        &mut self,
        conversation: &Conversation,
        id: &ConversationId,
        context: &dyn ApplyContext,
        version: u64,
    ) -> Result<(), HistoryError> {
        let alone = HistoryLimits { versions: 1, bytes: u64::MAX };
        let Planned { versions, event_ids, .. } = Planned::new(conversation, id, context, version, alone)?;
        self.versions.extend(versions);
        self.event_ids.extend(event_ids);
        Ok(())
    }
}

/// Adds the message bodies to versions. Trimmed ones come from the archive.
pub(super) async fn with_bodies(
    bodies: BodyReader<'_>,
    planned: Planned,
) -> Result<Vec<StoredVersion>, ReadError> {
    let Planned { versions, event_ids, originals } = planned;
    let mut bodies = bodies.try_read(&messages(&versions)).await?.into_iter();
    Ok(versions.into_iter().map(|version| stored(version, &event_ids, &originals, &mut bodies)).collect())
}

/// The seqs and locations of all messages, in order.
fn messages(versions: &[Version]) -> Vec<(u64, Location)> {
    let mut messages = Vec::with_capacity(versions.len());
    for version in versions {
        match &version.kind {
            VersionKind::Event { seq, meta } => messages.push((*seq, meta.location)),
            VersionKind::Change(ChangeKind::Compaction(summary)) => {
                // The messages of summaries are never trimmed, so their seq does not matter.
                messages.extend(summary.replacement.iter().map(|meta| (summary.from_seq, meta.location)));
            }
            VersionKind::Change(_) => {}
        }
    }
    messages
}

/// The placeholder of a message whose body is lost, with the token counts of the message.
fn replacing_lost(meta: &MessageMeta) -> StoredMessage {
    let body = placeholder_for_lost(meta).map_or(NOT_THERE, |placeholder| placeholder.body);
    let message = StoredMessage::new(meta, body);
    // Without token counts for its parts, the placeholder would be restored as a single text part.
    let part_tokens = message.part_tokens.or_else(|| Some(vec![(meta.token_count, 0)]));
    StoredMessage { part_tokens, ..message }
}

/// Takes the bodies of the version's messages from `bodies`.
fn stored(
    version: Version,
    event_ids: &BTreeMap<u64, EventId>,
    originals: &BTreeMap<u64, u64>,
    bodies: &mut impl Iterator<Item = Option<Bytes>>,
) -> StoredVersion {
    let mut message = |meta: &MessageMeta| match bodies.next().expect("one body was read for each message") {
        None if meta.location.is_local() => replacing_lost(meta),
        body => StoredMessage::new(meta, body.unwrap_or(NOT_THERE)),
    };
    let kind = match version.kind {
        VersionKind::Event { seq, meta } => {
            let message = message(&meta);
            // An earlier page may have the original as it was before the redaction.
            let copy_of = originals.get(&seq).copied().filter(|_| !is_changed_by_redaction(&message.body));
            let event_id = event_ids.get(&seq).copied();
            StoredKind::Event { seq, event_id, message, links: ToolLinks::of(&meta), copy_of }
        }
        VersionKind::Change(change) => {
            let Ok(change) = change.try_map(|Summary { from_seq, to_seq, replacement }| {
                let replacement = replacement.iter().map(message).collect();
                Ok::<_, Infallible>(StoredSummary { from_seq, to_seq, replacement })
            });
            StoredKind::Change(change)
        }
    };
    StoredVersion { version: version.version, kind }
}
