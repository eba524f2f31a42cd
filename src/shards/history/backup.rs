//! Makes excerpts of a conversation's history for backups, on a node that hosts the conversation.
//!
//! Following the cursors from the beginning returns every version up to the newest one at the time of the
//! last excerpt, with the metadata, idempotency keys and graph checkpoints of that time.

use std::collections::BTreeSet;

use super::page::{HistoryLimits, NOT_THERE, Planned, with_bodies};
use super::restore_pieces::{PIECE_BYTES, Piece, Pieces};
use super::version::{StoredKind, StoredVersion};
use crate::conversation::{
    Action, ApplyContext, CheckpointsPage, CheckpointsQuery, Command, Conversation, ConversationId, Expiry,
    HistoryError, Location, MAX_KEYS, Patches, Queued, RestoreEnd, RestoredCheckpoints, RestoredKeys,
};
use crate::shards::blocking::run_blocking;
use crate::shards::bodies::BodyReader;
use crate::shards::{Cursor, Excerpt, ReadError, RestoringCommand};

/// How much history one excerpt has. It has at least one version.
const LIMITS: HistoryLimits = HistoryLimits { versions: 1_000, bytes: 4 << 20 };
/// Maximum number of idempotency keys in one excerpt. They are read under the group's lock.
const KEYS_MAX: usize = 1_000;

/// Reads the excerpt that begins at `from`. Until an upgrade `is_final`, the last release must be able to
/// restore it.
pub(in crate::shards) async fn read_excerpt(
    bodies: BodyReader<'_>,
    from: Cursor,
    is_final: bool,
) -> Result<Option<Excerpt>, ReadError> {
    let id = bodies.id;
    let planned = bodies.store.read(id, |conversation, context| {
        let first_version = conversation.first_version();
        let from = Cursor { version: from.version.max(first_version), ..from };
        let mut versions = Planned::new(conversation, id, context, from.version, LIMITS)?;
        if !from.takes_copies {
            versions.originals.clear();
        }
        let mut tail = Tail::of(conversation, id, context, from, versions.len() as u64)?;
        if is_final {
            tail.interrupted_upto = conversation.interrupted_upto();
        }
        let pieces = Pieces::new(first_version, from.version);
        let queued = if tail.end.is_some() { conversation.queued().to_vec() } else { Vec::new() };
        Ok::<_, HistoryError>((versions, pieces, tail, queued, conversation.created_at_ms()))
    })?;
    let Some(planned) = planned else { return Ok(None) };
    let (versions, pieces, mut tail, queued, created_at_ms) = planned?;
    tail.queued = bodies.clone().read_queued(queued).await?;
    let checkpoints = match &tail.checkpoints {
        Some(page) => Some(with_data(bodies.clone(), page).await?),
        None => None,
    };
    let versions = with_bodies(bodies, versions).await?;
    for version in &versions {
        if let StoredKind::Event { seq, message, .. } = &version.kind
            && message.body == NOT_THERE
        {
            return Err(ReadError::not_archived(*seq));
        }
    }
    let id = id.clone();
    // The messages are parsed again, which takes too long for a thread that serves requests.
    let make = move || {
        excerpt(&id, created_at_ms, pieces, versions, checkpoints, tail)
            .map(Some)
            .map_err(ReadError::Internal)
    };
    run_blocking(make).await
}

async fn with_data(
    bodies: BodyReader<'_>,
    page: &CheckpointsPage<Option<Location>>,
) -> Result<RestoredCheckpoints, ReadError> {
    // Graph checkpoints are never trimmed, so reading them needs no seq.
    let wanted: Vec<_> = page.entries.iter().filter_map(|entry| Some((0, entry.data?))).collect();
    let data: Option<Vec<_>> = bodies.try_read(&wanted).await?.into_iter().collect();
    let data = data.ok_or_else(|| ReadError::Lost("a graph checkpoint is damaged".to_owned()))?;
    let entries = page.entries.iter().zip(data).map(|(entry, data)| entry.with_data(data)).collect();
    Ok(RestoredCheckpoints { is_reset: page.is_reset, entries })
}

fn excerpt(
    id: &ConversationId,
    created_at_ms: u64,
    mut pieces: Pieces,
    versions: Vec<StoredVersion>,
    checkpoints: Option<RestoredCheckpoints>,
    tail: Tail,
) -> Result<Excerpt, String> {
    for version in versions {
        let number = version.version;
        pieces.add(version).map_err(|error| format!("version {number} of {}: {error}", id.as_str()))?;
    }
    let mut pieces = match checkpoints {
        Some(checkpoints) => pieces.finish_with(tail.keys, checkpoints, tail.end),
        None => pieces.finish(tail.keys, tail.end),
    };
    if let Some(last) = pieces.last_mut() {
        last.restore.expiry = tail.expiry;
        last.restore.patches = tail.patches;
    }
    Pieces::add_queued(&mut pieces, &tail.queued, tail.interrupted_upto);
    let commands = pieces.into_iter().map(|piece| restoring(piece, id, created_at_ms)).collect();
    Ok(Excerpt { id: id.as_str().to_owned(), commands, next: tail.next })
}

fn restoring(piece: Piece, id: &ConversationId, created_at_ms: u64) -> RestoringCommand {
    let Piece { upto, digest, restore, links } = piece;
    let after = restore.after;
    let first_version = restore.first_version;
    let keys = restore.keys.as_ref().map_or(0, |keys| keys.keys.len() as u64);
    let command = Command::new(id.clone(), created_at_ms, Action::Restore(restore));
    let digest = ((digest >> 64) as u64, digest as u64);
    RestoringCommand { after, upto, digest, keys, command: command.encode(), first_version, links }
}

/// What follows the versions of an excerpt.
#[derive(Default)]
struct Tail {
    keys: Option<RestoredKeys>,
    checkpoints: Option<CheckpointsPage<Option<Location>>>,
    end: Option<RestoreEnd>,
    /// `queued`, `expiry` and `patches` are set together with `end`.
    queued: Vec<Queued>,
    interrupted_upto: u64,
    expiry: Option<Expiry>,
    patches: Patches,
    next: Option<Cursor>,
}

impl Tail {
    /// Idempotency keys and checkpoints come after the last version, since they refer to events.
    fn of(
        conversation: &Conversation,
        id: &ConversationId,
        context: &dyn ApplyContext,
        from: Cursor,
        versions: u64,
    ) -> Result<Tail, HistoryError> {
        let next = Cursor { version: from.version + versions, ..from };
        if next.version <= conversation.version() {
            return Ok(Tail { next: Some(next), ..Tail::default() });
        }
        // Skip keys that were removed meanwhile.
        let held = conversation.key_numbers();
        let first = from.key.max(held.start);
        // While a backup is made, more keys may come and go than a conversation can hold at a time.
        let wanted = held.end.min(first.saturating_add(MAX_KEYS.saturating_sub(from.keys)));
        let upto = wanted.min(first.saturating_add(KEYS_MAX as u64));
        let mut keys = Vec::new();
        for number in first..upto {
            let missing = || HistoryError::Missing { what: "idempotency key", key: number, id: id.clone() };
            keys.push(context.nth(id, number)?.ok_or_else(missing)?);
        }
        let count = keys.len() as u64;
        let keys = (count > 0).then_some(RestoredKeys { after: from.keys, keys });
        let next = Cursor { key: upto, keys: from.keys + count, ..next };
        if upto < wanted {
            return Ok(Tail { keys, next: Some(next), ..Tail::default() });
        }
        let query = CheckpointsQuery { cursor: from.checkpoints.unwrap_or_default(), keys: BTreeSet::new() };
        let page = conversation.plan_checkpoints(&query, true, PIECE_BYTES as u64);
        if page.has_more {
            let next = Cursor { checkpoints: Some(page.cursor), ..next };
            return Ok(Tail { keys, checkpoints: Some(page), next: Some(next), ..Tail::default() });
        }
        let end = RestoreEnd {
            metadata: conversation.metadata().clone(),
            updated_at_ms: conversation.updated_at_ms(),
        };
        Ok(Tail {
            keys,
            checkpoints: (from.checkpoints.is_some() || !page.entries.is_empty()).then_some(page),
            end: Some(end),
            expiry: conversation.expiry(),
            patches: conversation.patches().clone(),
            ..Tail::default()
        })
    }
}
