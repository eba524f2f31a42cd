//! Reads the archive back: which clusters it holds, their conversations, and the versions as they were
//! written.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::value::RawValue;
use sqlx::Row;
use sqlx::postgres::{PgConnection, PgRow};
use uuid::Uuid;

use super::rows::AFTER_BODY;
use super::{queue, transaction};
use crate::conversation::{
    ChangeKind, ConversationId, EventId, Expiry, IdDigest, Identity, Patches, Policy, Queued, Relation,
    RelationKind, Settings, ToolLinks,
};
use crate::formats::recall::quotes::is_changed_by_redaction;
use crate::shards::{StoredKind, StoredMessage, StoredSummary, StoredVersion};

/// Conversations read in one query.
const CONVERSATIONS_AT_A_TIME: i64 = 500;

/// Why the archive could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    #[error("version {version} of {id} in the archive: {reason}")]
    Row { id: String, version: i64, reason: String },
    #[error("the archive holds {0}")]
    Clusters(String),
}

/// A conversation as described by its row.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Archived {
    pub(super) id: ConversationId,
    pub(super) version: u64,
    pub(super) archived_version: u64,
    pub(super) metadata: Bytes,
    pub(super) created_at_ms: u64,
    pub(super) updated_at_ms: u64,
    pub(super) expiry: Option<Expiry>,
    pub(super) patches: Patches,
    pub(super) queued: Vec<Queued>,
    /// When its first event was stored, if the archive has one.
    first_event_ms: Option<u64>,
}

impl Archived {
    pub(super) fn identity(&self) -> Identity {
        Identity {
            created_ms: self.created_at_ms,
            first_event_ms: self.first_event_ms.unwrap_or(0),
            event_ms: 0,
        }
    }
}

/// A version, with the digest stored in its row.
pub(super) struct ArchivedVersion {
    pub(super) version: StoredVersion,
    pub(super) digest: u128,
}

/// Lists the clusters with one index lookup for each. `DISTINCT` would read every conversation.
const CLUSTERS: &str = "WITH RECURSIVE clusters (id) AS (
        (SELECT cluster_id FROM fastpaca.conversations ORDER BY cluster_id LIMIT 1)
        UNION ALL
        SELECT next.cluster_id FROM clusters CROSS JOIN LATERAL (
            SELECT cluster_id FROM fastpaca.conversations WHERE cluster_id > clusters.id
            ORDER BY cluster_id LIMIT 1) AS next)
    SELECT id FROM clusters";

/// The clusters that have conversations in the archive. Call it within a transaction.
pub(super) async fn clusters(connection: &mut PgConnection) -> Result<Vec<Uuid>, sqlx::Error> {
    sqlx::query_scalar(CLUSTERS).persistent(false).fetch_all(connection).await
}

/// Returns the cluster asked for, or the only one in the archive.
pub(super) async fn cluster(connection: &mut PgConnection, wanted: Option<u128>) -> Result<u128, ReadError> {
    let mut transaction = transaction::read(connection).await?;
    let known = clusters(&mut transaction).await?;
    transaction.rollback().await?;
    match (wanted, known.as_slice()) {
        (Some(wanted), known) if known.contains(&Uuid::from_u128(wanted)) => Ok(wanted),
        (None, [only]) => Ok(only.as_u128()),
        (_, []) => Err(ReadError::Clusters("no cluster".to_owned())),
        (_, known) => {
            let ids: Vec<String> = known.iter().map(|id| id.simple().to_string()).collect();
            Err(ReadError::Clusters(format!("other clusters (--cluster takes one): {}", ids.join(", "))))
        }
    }
}

const ERASURES: &str = "SELECT digest, seq, below_version, log_group, rows_gone, log_index
    FROM fastpaca.erased WHERE cluster_id = $1";

/// Something that was erased in the cluster.
pub struct ArchivedErasure {
    pub group: u16,
    /// The index of its entry in the log of the group.
    pub log_index: u64,
    pub id: IdDigest,
    /// The redacted event, or 0 if the whole conversation was erased.
    pub seq: u64,
    pub below_version: u64,
    /// Whether rows below `below_version` may still contain the erased data.
    pub is_pending: bool,
}

/// The erasures of the cluster that the archive remembers.
pub(super) async fn erasures(
    connection: &mut PgConnection,
    cluster: u128,
) -> Result<Vec<ArchivedErasure>, ReadError> {
    let mut transaction = transaction::read(connection).await?;
    // Archives of older versions have no such table.
    let knows = sqlx::query("SELECT to_regclass('fastpaca.erased') IS NOT NULL").persistent(false);
    let rows = if knows.fetch_one(&mut *transaction).await?.try_get::<bool, _>(0)? {
        let query = sqlx::query(ERASURES).persistent(false).bind(Uuid::from_u128(cluster));
        query.fetch_all(&mut *transaction).await?
    } else {
        Vec::new()
    };
    transaction.rollback().await?;
    let mut erasures = Vec::new();
    for row in rows {
        if let Ok(id) = IdDigest::try_from(row.try_get::<Vec<u8>, _>(0)?) {
            erasures.push(ArchivedErasure {
                id,
                seq: row.try_get::<i64, _>(1)?.unsigned_abs(),
                below_version: row.try_get::<i64, _>(2)?.unsigned_abs(),
                group: row.try_get::<i32, _>(3)? as u16,
                log_index: row.try_get::<i64, _>(5)?.unsigned_abs(),
                is_pending: !row.try_get::<bool, _>(4)?,
            });
        }
    }
    Ok(erasures)
}

/// Selects a page of conversations. The newer columns are read through `to_jsonb`, because archives of older
/// releases lack them.
const CONVERSATIONS: &str = "SELECT id, version, archived_version, metadata_text,
        (extract(epoch FROM created_at) * 1000)::bigint, (extract(epoch FROM updated_at) * 1000)::bigint,
        (extract(epoch FROM (every ->> 'expires_at')::timestamptz) * 1000)::bigint,
        (every ->> 'expires_after_ms')::bigint, every ->> 'event_metadata', every ->> 'queue',
        (SELECT (extract(epoch FROM inserted_at) * 1000)::bigint FROM fastpaca.events
            WHERE cluster_id = $1 AND conversation_id = c.id AND seq = 1)
    FROM fastpaca.conversations AS c CROSS JOIN LATERAL to_jsonb(c) AS every
    WHERE cluster_id = $1 AND id > $2 COLLATE \"C\" ORDER BY id LIMIT $3";

/// A page of conversations after the id `after`, ordered by id.
pub(super) async fn conversations(
    connection: &mut PgConnection,
    cluster: u128,
    after: &str,
) -> Result<Vec<Archived>, ReadError> {
    let mut transaction = transaction::read(connection).await?;
    let query = sqlx::query(CONVERSATIONS).persistent(false).bind(Uuid::from_u128(cluster));
    let rows = query.bind(after).bind(CONVERSATIONS_AT_A_TIME).fetch_all(&mut *transaction).await?;
    transaction.rollback().await?;
    rows.iter().map(archived).collect()
}

fn archived(row: &PgRow) -> Result<Archived, ReadError> {
    let id: String = row.try_get(0)?;
    let version: i64 = row.try_get(1)?;
    let bad = |reason: String| ReadError::Row { id: id.clone(), version, reason };
    let parsed = ConversationId::parse(&id).map_err(|error| bad(error.to_string()))?;
    let patches = Patches::from_json(row.try_get::<Option<&str>, _>(8)?.unwrap_or("{}"));
    let queued = queue::from_json(row.try_get::<Option<&str>, _>(9)?.unwrap_or("[]"));
    let due: Option<i64> = row.try_get(6)?;
    let after: Option<i64> = row.try_get(7)?;
    let after_ms = after.map(i64::unsigned_abs);
    Ok(Archived {
        id: parsed,
        version: version.unsigned_abs(),
        archived_version: row.try_get::<i64, _>(2)?.unsigned_abs(),
        metadata: row.try_get::<String, _>(3)?.into(),
        created_at_ms: row.try_get::<i64, _>(4)?.unsigned_abs(),
        updated_at_ms: row.try_get::<i64, _>(5)?.unsigned_abs(),
        expiry: due.map(|due| Expiry { due_ms: due.unsigned_abs(), after_ms }),
        patches: patches.map_err(|error| bad(format!("event_metadata: {error}")))?,
        queued: queued.map_err(|error| bad(format!("queue: {error}")))?,
        first_event_ms: row.try_get::<Option<i64>, _>(10)?.map(i64::unsigned_abs),
    })
}

/// Selects a page of a conversation's events and changes. Each table is read with its own limit, so that
/// Postgres reads neither of them to the end.
///
/// Archives of older releases lack the columns `event_id`, `tool_links` and `copy_of`. Postgres then resolves
/// these names to the null columns of `older`, in the enclosing query.
const VERSIONS: &str = "(SELECT found.*, original.body AS original_body, NULL AS kind, NULL AS payload
        FROM (SELECT NULL::bytea AS event_id, NULL::bytea AS tool_links, NULL::bigint AS copy_of) AS older
        CROSS JOIN LATERAL (
            SELECT version, digest, seq, body, token_count,
                (extract(epoch FROM inserted_at) * 1000)::bigint AS inserted_at, part_tokens, marker_tokens,
                event_id, tool_links, copy_of
            FROM fastpaca.events WHERE cluster_id = $1 AND conversation_id = $2 AND version >= $3 AND seq >= $4
            ORDER BY seq LIMIT $5) AS found
        LEFT JOIN LATERAL (
            SELECT body FROM fastpaca.events
            WHERE found.body = '' AND cluster_id = $1 AND conversation_id = $2 AND seq = found.copy_of LIMIT 1
        ) AS original ON true)
    UNION ALL
    (SELECT version, digest, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, kind, payload_text
        FROM fastpaca.changes WHERE cluster_id = $1 AND conversation_id = $2 AND version >= $3
        ORDER BY version LIMIT $5)
    ORDER BY version LIMIT $5";

/// The archived versions of a conversation from `first` on, in order, each with its number. `after_seq` is
/// the seq of the last event before `first`. A row that cannot be read is an error at its own position, so
/// that the others are still returned.
pub(super) async fn versions(
    connection: &mut PgConnection,
    cluster: u128,
    id: &ConversationId,
    first: u64,
    after_seq: u64,
    limit: i64,
) -> Result<Vec<(u64, Result<ArchivedVersion, ReadError>)>, ReadError> {
    let mut transaction = transaction::read(connection).await?;
    let query = sqlx::query(VERSIONS).persistent(false).bind(Uuid::from_u128(cluster)).bind(id.as_str());
    let query = query.bind(first as i64).bind(after_seq as i64 + 1).bind(limit);
    let rows = query.fetch_all(&mut *transaction).await?;
    transaction.rollback().await?;
    let one = |row: &PgRow| Ok((row.try_get::<i64, _>("version")?.unsigned_abs(), version_of(id, row)));
    rows.iter().map(one).collect()
}

fn version_of(id: &ConversationId, row: &PgRow) -> Result<ArchivedVersion, ReadError> {
    let version: i64 = row.try_get("version")?;
    let bad = |reason: String| ReadError::Row { id: id.as_str().to_owned(), version, reason };
    let digest: Vec<u8> = row.try_get("digest")?;
    let digest = <[u8; 16]>::try_from(digest).map_err(|_| bad("the digest has not 16 bytes".to_owned()))?;
    let kind = match row.try_get::<Option<String>, _>("kind")? {
        None => event_of(row)?,
        Some(kind) => {
            StoredKind::Change(change_of(&kind, &row.try_get::<String, _>("payload")?).map_err(bad)?)
        }
    };
    let version = StoredVersion { version: version.unsigned_abs(), kind };
    // A redaction can reach the row of an original before that of its copy, whose digest is then outdated.
    let original = row.try_get::<Option<&str>, _>("original_body")?;
    let is_outdated = original.is_some_and(|body| is_changed_by_redaction(body.as_bytes()));
    let digest = if is_outdated { version.digest() } else { u128::from_be_bytes(digest) };
    Ok(ArchivedVersion { version, digest })
}

fn event_of(row: &PgRow) -> Result<StoredKind, sqlx::Error> {
    let parts: Option<Vec<i64>> = row.try_get("part_tokens")?;
    let markers: Option<Vec<i64>> = row.try_get("marker_tokens")?;
    let part_tokens = parts.map(|parts| {
        let markers = markers.unwrap_or_else(|| vec![0; parts.len()]);
        parts.into_iter().zip(markers).map(|(tokens, marker)| (tokens as u32, marker as u32)).collect()
    });
    // A damaged ID is ignored here, since the version's digest then does not match.
    let event_id: Option<Vec<u8>> = row.try_get("event_id")?;
    let event_id = event_id.and_then(|own| <[u8; 16]>::try_from(own).ok());
    let original: Option<String> = row.try_get("original_body")?;
    let body = Bytes::from(original.map_or_else(|| row.try_get("body"), Ok)?);
    let copy_of = row.try_get::<Option<i64>, _>("copy_of")?.filter(|_| !is_changed_by_redaction(&body));
    Ok(StoredKind::Event {
        copy_of: copy_of.map(i64::unsigned_abs),
        seq: row.try_get::<i64, _>("seq")?.unsigned_abs(),
        event_id: event_id.map(EventId::from_bytes),
        message: StoredMessage {
            body,
            token_count: row.try_get::<i64, _>("token_count")? as u32,
            inserted_at_ms: row.try_get::<i64, _>("inserted_at")?.unsigned_abs(),
            part_tokens,
        },
        links: row.try_get::<Option<Vec<u8>>, _>("tool_links")?.map(|links| ToolLinks(links.into())),
    })
}

#[derive(serde::Deserialize)]
struct SettingsPayload<'a> {
    token_budget: u64,
    /// Parsed by the standard library, which returns exactly the number that was written.
    #[serde(borrow)]
    trigger_ratio: &'a RawValue,
    #[serde(borrow)]
    policy: &'a RawValue,
}

#[derive(serde::Deserialize)]
struct CompactionPayload<'a> {
    from_seq: u64,
    to_seq: u64,
    #[serde(borrow)]
    replacement: Vec<&'a RawValue>,
}

#[derive(serde::Deserialize)]
struct RewoundPayload {
    from_seq: u64,
    to_seq: u64,
}

#[derive(serde::Deserialize)]
struct RelatedPayload {
    from_seq: u64,
    to_seq: u64,
    of_seq: u64,
}

#[derive(serde::Deserialize)]
struct OverflowPayload {
    max_tokens: u64,
}

#[derive(serde::Deserialize)]
struct SeqPayload {
    seq: u64,
}

#[derive(serde::Deserialize)]
struct QuotePayload {
    seq: u64,
    of_seq: u64,
}

#[derive(serde::Deserialize)]
struct ReplacementStamps {
    token_count: u32,
    inserted_at_ms: u64,
    part_tokens: Option<Vec<u32>>,
    marker_tokens: Option<Vec<u32>>,
}

fn change_of(kind: &str, payload: &str) -> Result<ChangeKind<StoredSummary>, String> {
    match kind {
        "created" => settings_of(payload).map(ChangeKind::Created),
        "settings" => settings_of(payload).map(ChangeKind::Settings),
        "metadata" => Ok(ChangeKind::Metadata),
        "ended_summary" => Ok(ChangeKind::EndedSummary),
        "tombstoned" => Ok(ChangeKind::Tombstoned),
        "rewound" => {
            json(payload).map(|RewoundPayload { from_seq, to_seq }| ChangeKind::Rewound { from_seq, to_seq })
        }
        "event_erased" => json(payload).map(|SeqPayload { seq }| ChangeKind::Redacted { seq }),
        "quote_erased" => {
            json(payload).map(|QuotePayload { seq, of_seq }| ChangeKind::RedactedQuote { seq, of_seq })
        }
        "lifted_summaries" => {
            json(payload).map(|SeqPayload { seq }| ChangeKind::LiftedSummaries { from_seq: seq })
        }
        "event_metadata" => json(payload).map(|SeqPayload { seq }| ChangeKind::Patched { seq }),
        "queue" => json(payload).map(ChangeKind::Queue),
        "overflow" => json(payload).map(|OverflowPayload { max_tokens }| ChangeKind::Overflow { max_tokens }),
        name if let Some(kind) = RelationKind::named(name) => {
            let RelatedPayload { from_seq, to_seq, of_seq } = json(payload)?;
            Ok(ChangeKind::Related(Relation { kind, from_seq, to_seq, of_seq }))
        }
        "compaction" => {
            let CompactionPayload { from_seq, to_seq, replacement } = json(payload)?;
            let replacement = replacement.into_iter().map(|message| replacement_of(message.get()));
            Ok(ChangeKind::Compaction(StoredSummary {
                from_seq,
                to_seq,
                replacement: replacement.collect::<Result<_, _>>()?,
            }))
        }
        other => Err(format!("a change of unknown kind {other:?}")),
    }
}

fn settings_of(payload: &str) -> Result<Arc<Settings>, String> {
    let SettingsPayload { token_budget, trigger_ratio, policy } = json(payload)?;
    let trigger_ratio =
        trigger_ratio.get().parse().map_err(|_| "the trigger ratio is no number".to_owned())?;
    let policy = Policy::parse(policy.get().to_owned().into()).map_err(|error| error.to_string())?;
    Ok(Arc::new(Settings { token_budget, trigger_ratio, policy }))
}

fn replacement_of(message: &str) -> Result<StoredMessage, String> {
    // The message's own fields come first and may have the same names. The last occurrence is the one that
    // the archive appended.
    let at = message.rfind(AFTER_BODY).ok_or("a message of a summary has no stamps")?;
    let stamps: ReplacementStamps = json(&format!("{{{}", &message[at + 1..]))?;
    let part_tokens = match (stamps.part_tokens, stamps.marker_tokens) {
        (Some(parts), Some(markers)) => Some(parts.into_iter().zip(markers).collect()),
        _ => None,
    };
    Ok(StoredMessage {
        body: message[1..at].to_owned().into(),
        token_count: stamps.token_count,
        inserted_at_ms: stamps.inserted_at_ms,
        part_tokens,
    })
}

fn json<'a, T: serde::Deserialize<'a>>(text: &'a str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::super::rows::payload;
    use super::*;

    fn message(body: &str, part_tokens: Option<Vec<(u32, u32)>>) -> StoredMessage {
        StoredMessage { body: body.to_owned().into(), token_count: 7, inserted_at_ms: 123, part_tokens }
    }

    #[test]
    fn changes_survive_the_round_trip() {
        let policy = Policy::parse(Bytes::from_static(br#"{ "strategy" : "manual", "x": 1.50 }"#)).unwrap();
        let settings = Arc::new(Settings { token_budget: 9, trigger_ratio: 0.1 + 0.2, policy });
        // The message itself has fields with the names that the archive appends.
        let nasty = r#""role":"a","parts":[ {"type":"text","t":",\"token_count\":9"} ],"metadata":{"x":0,"token_count":1}"#;
        let replacement = vec![message(nasty, None), message(r#""role":"b""#, Some(vec![(3, 1), (4, 0)]))];
        let kinds = [
            ChangeKind::Created(settings.clone()),
            ChangeKind::Settings(settings),
            ChangeKind::Metadata,
            ChangeKind::EndedSummary,
            ChangeKind::Compaction(StoredSummary { from_seq: 1, to_seq: 2, replacement }),
            ChangeKind::Compaction(StoredSummary { from_seq: 1, to_seq: 2, replacement: Vec::new() }),
            ChangeKind::Tombstoned,
            ChangeKind::Rewound { from_seq: 1, to_seq: 2 },
            ChangeKind::Redacted { seq: 1 },
            ChangeKind::RedactedQuote { seq: 2, of_seq: 1 },
            ChangeKind::LiftedSummaries { from_seq: 2 },
        ];
        for kind in kinds {
            let (name, text) = payload(&kind).unwrap();
            let back = change_of(name, &text).unwrap();
            let digest = |kind: &ChangeKind<_>| {
                StoredVersion { version: 1, kind: StoredKind::Change(kind.clone()) }.digest()
            };
            assert_eq!(digest(&back), digest(&kind), "{text}");
            assert_eq!(back, kind);
        }
    }

    #[test]
    fn invalid_payloads_are_rejected() {
        for (kind, payload) in [
            ("created", "{}"),
            ("created", r#"{"token_budget":1,"trigger_ratio":"a","policy":{}}"#),
            ("compaction", r#"{"from_seq":1,"to_seq":2,"replacement":[{}]}"#),
            ("future", "{}"),
        ] {
            assert!(change_of(kind, payload).is_err(), "{kind} {payload}");
        }
    }
}
