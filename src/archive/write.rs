//! The transaction that writes a batch of rows.
//!
//! Guarantees:
//!
//! - A batch is written completely or not at all, and it is on disk, whatever the database's default is.
//! - Writing a batch again changes nothing.
//! - If an existing row has another digest, this is reported and the row stays. Only the row of a redacted
//!   message or of an ended summary is replaced, by its placeholder.
//! - What was read from the log before it was erased is not written after that.

use std::collections::BTreeSet;

use sqlx::Row;
use sqlx::postgres::PgConnection;
use uuid::Uuid;

use super::postgres::{WriteError, held};
use super::rows::{ChangeRows, ConversationRows, EventRows, PatchRows, Rows};
use super::{erased, transaction};

/// Number of rows sent, and number of rows that were new.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) attempted: u64,
    pub(super) inserted: u64,
}

/// Writes a batch of rows that belong to `cluster`.
pub(super) async fn batch(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &Rows,
) -> Result<Written, WriteError> {
    let mut transaction = transaction::write(connection).await?;
    let rejected = erased::rejected(&mut transaction, cluster, &rows.states).await?;
    if !rejected.is_empty() {
        transaction.rollback().await?;
        return Err(WriteError::Erased(rejected));
    }
    replace_redacted(&mut transaction, cluster, &rows.redacted).await?;
    replace_summaries(&mut transaction, cluster, &rows.ended_summaries).await?;
    let events = insert_events(&mut transaction, cluster, &rows.events).await?;
    let changes = insert_changes(&mut transaction, cluster, &rows.changes).await?;
    let mut conflicts = BTreeSet::new();
    if events < rows.events.seq.len() as u64 {
        conflicts.append(&mut other_events(&mut transaction, cluster, &rows.events).await?);
    }
    if changes < rows.changes.version.len() as u64 {
        conflicts.append(&mut other_changes(&mut transaction, cluster, &rows.changes).await?);
    }
    if !conflicts.is_empty() {
        let earlier = erased::of_earlier(&mut transaction, cluster, &rows.states).await?;
        transaction.rollback().await?;
        if !earlier.is_empty() {
            return Err(WriteError::Erased(earlier));
        }
        return Err(WriteError::Conflict(conflicts));
    }
    // The connection may lead to another server than the one that reported what it holds.
    let held = held(&mut transaction, cluster, &rows.conversations.id).await?;
    let before = rows.conversations.id.iter().zip(&rows.conversations.held);
    let lost = before.filter(|(id, before)| held.get(*id).copied() < **before).count();
    if lost > 0 {
        transaction.rollback().await?;
        return Err(WriteError::Lost(lost));
    }
    upsert_conversations(&mut transaction, cluster, &rows.conversations).await?;
    update_patches(&mut transaction, cluster, &rows.patches).await?;
    transaction.commit().await?;
    Ok(Written { attempted: rows.len() as u64, inserted: events + changes })
}

const INSERT_EVENTS: &str = "INSERT INTO fastpaca.events (cluster_id, conversation_id, seq, version, inserted_at,
        token_count, escaped, role, parts, metadata, part_tokens, marker_tokens, body, digest, created_at,
        event_id, tool_links, copy_of)
    SELECT $1, r.conversation_id, r.seq, r.version, timestamptz 'epoch' + r.inserted_at * interval '1 millisecond',
        r.token_count, r.escaped, r.role, r.parts::jsonb, r.metadata::jsonb, r.part_tokens::bigint[],
        r.marker_tokens::bigint[], r.body, r.digest, timestamptz 'epoch' + r.created_at * interval '1 millisecond',
        r.event_id, r.tool_links, r.copy_of
    FROM unnest($2::text[], $3::bigint[], $4::bigint[], $5::bigint[], $6::bigint[], $7::boolean[], $8::text[],
        $9::text[], $10::text[], $11::text[], $12::text[], $13::text[], $14::bytea[], $15::bigint[], $16::bytea[],
        $17::bytea[], $18::bigint[])
        AS r (conversation_id, seq, version, inserted_at, token_count, escaped, role, parts, metadata, part_tokens,
            marker_tokens, body, digest, created_at, event_id, tool_links, copy_of)
    ON CONFLICT (cluster_id, conversation_id, seq) DO NOTHING";

async fn insert_events(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &EventRows,
) -> Result<u64, sqlx::Error> {
    if rows.seq.is_empty() {
        return Ok(0);
    }
    let query = sqlx::query(INSERT_EVENTS).persistent(false).bind(cluster);
    let query = query.bind(&rows.conversation).bind(&rows.seq).bind(&rows.version).bind(&rows.inserted_at_ms);
    let query = query.bind(&rows.token_count).bind(&rows.escaped).bind(&rows.role).bind(&rows.parts);
    let query = query.bind(&rows.metadata).bind(&rows.part_tokens).bind(&rows.marker_tokens);
    let query = query.bind(&rows.body).bind(&rows.digest).bind(&rows.created_at_ms).bind(&rows.event_id);
    Ok(query.bind(&rows.tool_links).bind(&rows.copy_of).execute(connection).await?.rows_affected())
}

const REPLACE_ERASED: &str = "UPDATE fastpaca.events AS e
    SET escaped = r.escaped, parts = r.parts::jsonb, metadata = r.metadata::jsonb,
        part_tokens = r.part_tokens::bigint[], marker_tokens = r.marker_tokens::bigint[], body = r.body,
        digest = r.digest, created_at = timestamptz 'epoch' + r.created_at * interval '1 millisecond',
        event_id = r.event_id
    FROM unnest($2::text[], $3::bigint[], $4::boolean[], $5::text[], $6::text[], $7::text[], $8::text[], $9::text[],
        $10::bytea[], $11::bigint[], $12::bytea[])
        AS r (conversation_id, seq, escaped, parts, metadata, part_tokens, marker_tokens, body, digest, created_at,
            event_id)
    WHERE e.cluster_id = $1 AND e.conversation_id = r.conversation_id AND e.seq = r.seq AND e.digest <> r.digest";

/// Replaces what the archive still has of redacted messages.
async fn replace_redacted(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &EventRows,
) -> Result<(), sqlx::Error> {
    if rows.seq.is_empty() {
        return Ok(());
    }
    let query = sqlx::query(REPLACE_ERASED).persistent(false).bind(cluster);
    let query = query.bind(&rows.conversation).bind(&rows.seq).bind(&rows.escaped).bind(&rows.parts);
    let query = query.bind(&rows.metadata).bind(&rows.part_tokens).bind(&rows.marker_tokens);
    let query = query.bind(&rows.body).bind(&rows.digest).bind(&rows.created_at_ms).bind(&rows.event_id);
    query.execute(connection).await?;
    Ok(())
}

const REPLACE_SUMMARIES: &str = "UPDATE fastpaca.changes AS c
    SET kind = r.kind, payload = r.payload::jsonb, payload_text = r.payload, digest = r.digest
    FROM unnest($2::text[], $3::bigint[], $4::text[], $5::text[], $6::bytea[])
        AS r (conversation_id, version, kind, payload, digest)
    WHERE c.cluster_id = $1 AND c.conversation_id = r.conversation_id AND c.version = r.version
        AND c.kind = 'compaction'";

/// Replaces what the archive still has of ended summaries.
async fn replace_summaries(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &ChangeRows,
) -> Result<(), sqlx::Error> {
    if !rows.version.is_empty() {
        let query = sqlx::query(REPLACE_SUMMARIES).persistent(false).bind(cluster);
        let query = query.bind(&rows.conversation).bind(&rows.version).bind(&rows.kind);
        query.bind(&rows.payload_text).bind(&rows.digest).execute(connection).await?;
    }
    Ok(())
}

const INSERT_CHANGES: &str =
    "INSERT INTO fastpaca.changes (cluster_id, conversation_id, version, kind, payload,
        payload_text, digest)
    SELECT $1, r.conversation_id, r.version, r.kind, r.payload::jsonb, r.payload_text, r.digest
    FROM unnest($2::text[], $3::bigint[], $4::text[], $5::text[], $6::text[], $7::bytea[])
        AS r (conversation_id, version, kind, payload, payload_text, digest)
    ON CONFLICT (cluster_id, conversation_id, version) DO NOTHING";

async fn insert_changes(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &ChangeRows,
) -> Result<u64, sqlx::Error> {
    if rows.version.is_empty() {
        return Ok(0);
    }
    let query = sqlx::query(INSERT_CHANGES).persistent(false).bind(cluster);
    let query = query.bind(&rows.conversation).bind(&rows.version).bind(&rows.kind).bind(&rows.payload);
    Ok(query.bind(&rows.payload_text).bind(&rows.digest).execute(connection).await?.rows_affected())
}

const UPSERT_CONVERSATIONS: &str = "INSERT INTO fastpaca.conversations AS known (cluster_id, id, status, version,
        archived_version, last_seq, token_budget, trigger_ratio, policy, metadata, metadata_text, created_at, updated_at,
        expires_at, expires_after_ms)
    SELECT $1, r.id, r.status, r.version, r.archived_version, r.last_seq, r.token_budget, r.trigger_ratio,
        r.policy::jsonb, r.metadata::jsonb, r.metadata_text,
        timestamptz 'epoch' + r.created_at * interval '1 millisecond',
        timestamptz 'epoch' + r.updated_at * interval '1 millisecond',
        timestamptz 'epoch' + r.expires_at * interval '1 millisecond', r.expires_after_ms
    FROM unnest($2::text[], $3::text[], $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[], $8::double precision[],
        $9::text[], $10::text[], $11::text[], $12::bigint[], $13::bigint[], $14::bigint[], $15::bigint[])
        AS r (id, status, version, archived_version, last_seq, token_budget, trigger_ratio, policy, metadata,
            metadata_text, created_at, updated_at, expires_at, expires_after_ms)
    ON CONFLICT (cluster_id, id) DO UPDATE SET
        status = excluded.status, version = excluded.version, last_seq = excluded.last_seq,
        archived_version = greatest(known.archived_version, excluded.archived_version),
        token_budget = excluded.token_budget, trigger_ratio = excluded.trigger_ratio, policy = excluded.policy,
        metadata = excluded.metadata, metadata_text = excluded.metadata_text, created_at = excluded.created_at,
        updated_at = excluded.updated_at, expires_at = excluded.expires_at,
        expires_after_ms = excluded.expires_after_ms
    WHERE (known.version, known.archived_version) < (excluded.version, excluded.archived_version)";

async fn upsert_conversations(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &ConversationRows,
) -> Result<(), sqlx::Error> {
    if rows.id.is_empty() {
        return Ok(());
    }
    let query = sqlx::query(UPSERT_CONVERSATIONS).persistent(false).bind(cluster);
    let query = query.bind(&rows.id).bind(&rows.status).bind(&rows.version).bind(&rows.archived_version);
    let query = query.bind(&rows.last_seq).bind(&rows.token_budget).bind(&rows.trigger_ratio);
    let query = query.bind(&rows.policy).bind(&rows.metadata).bind(&rows.metadata_text);
    let query = query.bind(&rows.created_at_ms).bind(&rows.updated_at_ms);
    query.bind(&rows.expires_at_ms).bind(&rows.expires_after_ms).execute(connection).await?;
    Ok(())
}

/// Updates the columns `event_metadata` and `queue`. The version check keeps a late batch from undoing what a
/// newer one has written.
const UPDATE_PATCHES: &str = "UPDATE fastpaca.conversations AS c SET event_metadata = r.json, queue = r.queue
    FROM unnest($2::text[], $3::bigint[], $4::text[], $5::text[]) AS r (id, version, json, queue)
    WHERE c.cluster_id = $1 AND c.id = r.id AND c.archived_version <= r.version
        AND (c.event_metadata, c.queue) IS DISTINCT FROM (r.json, r.queue)";

async fn update_patches(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &PatchRows,
) -> Result<(), sqlx::Error> {
    if !rows.id.is_empty() {
        let query = sqlx::query(UPDATE_PATCHES).persistent(false).bind(cluster);
        query
            .bind(&rows.id)
            .bind(&rows.version)
            .bind(&rows.json)
            .bind(&rows.queue)
            .execute(connection)
            .await?;
    }
    Ok(())
}

const OTHER_EVENTS: &str = "SELECT DISTINCT r.conversation_id
    FROM unnest($2::text[], $3::bigint[], $4::bytea[]) AS r (conversation_id, seq, digest)
    JOIN fastpaca.events AS e
        ON e.cluster_id = $1 AND e.conversation_id = r.conversation_id AND e.seq = r.seq
    WHERE e.digest <> r.digest";

async fn other_events(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &EventRows,
) -> Result<BTreeSet<String>, sqlx::Error> {
    let query = sqlx::query(OTHER_EVENTS).persistent(false).bind(cluster);
    let query = query.bind(&rows.conversation).bind(&rows.seq).bind(&rows.digest);
    query.fetch_all(connection).await?.iter().map(|row| row.try_get(0)).collect()
}

const OTHER_CHANGES: &str = "SELECT DISTINCT r.conversation_id
    FROM unnest($2::text[], $3::bigint[], $4::bytea[]) AS r (conversation_id, version, digest)
    JOIN fastpaca.changes AS c
        ON c.cluster_id = $1 AND c.conversation_id = r.conversation_id AND c.version = r.version
    WHERE c.digest <> r.digest";

async fn other_changes(
    connection: &mut PgConnection,
    cluster: Uuid,
    rows: &ChangeRows,
) -> Result<BTreeSet<String>, sqlx::Error> {
    let query = sqlx::query(OTHER_CHANGES).persistent(false).bind(cluster);
    let query = query.bind(&rows.conversation).bind(&rows.version).bind(&rows.digest);
    query.fetch_all(connection).await?.iter().map(|row| row.try_get(0)).collect()
}
