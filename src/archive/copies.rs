//! Copies of a cluster's conversations that the database holds under another cluster's id.
//!
//! A restored cluster has a new id and archives everything again, next to the rows of the original. An
//! erasure is not done while such a copy exists. The server never deletes it, because the other cluster may
//! be alive: either that cluster erases the conversation too, or an operator [retires](super::retire) it.
//!
//! Unrelated clusters may share a database and use the same conversation ids. So two clusters count as
//! related only once a conversation is found in both with the same id and creation time. That needs no help
//! from the restore, and so also covers restores from backups and by earlier versions. The relation is
//! stored, since erasing deletes the evidence.

use sqlx::Row;
use sqlx::postgres::PgConnection;
use uuid::Uuid;

use super::erased::{Columns, LoggedErasure};
use super::{read, transaction};

/// Compares the given conversations and a sample of the others.
const RELATE: &str = "INSERT INTO fastpaca.related_clusters (cluster_id, other_id)
    SELECT $1, other.id FROM unnest($2::uuid[]) AS other (id)
    WHERE EXISTS (
        SELECT FROM (
            SELECT c.id, c.created_at FROM unnest($3::text[]) AS r (id)
            JOIN fastpaca.conversations AS c ON c.cluster_id = $1 AND c.id = r.id
            UNION ALL
            (SELECT id, created_at FROM fastpaca.conversations WHERE cluster_id = $1 ORDER BY id LIMIT 100)
        ) AS own
        WHERE own.created_at = (
            SELECT created_at FROM fastpaca.conversations WHERE cluster_id = other.id AND id = own.id))
    ON CONFLICT DO NOTHING";

/// Records which other clusters share conversations with this one. Call it before the rows of `ids` are
/// deleted. Returns all other clusters.
pub(super) async fn relate(
    connection: &mut PgConnection,
    cluster: Uuid,
    ids: &[String],
) -> Result<Vec<Uuid>, sqlx::Error> {
    let mut transaction = transaction::write(connection).await?;
    let mut others = read::clusters(&mut transaction).await?;
    others.retain(|other| *other != cluster);
    if !others.is_empty() {
        let query = sqlx::query(RELATE).persistent(false).bind(cluster).bind(&others).bind(ids);
        query.execute(&mut *transaction).await?;
    }
    transaction.commit().await?;
    Ok(others)
}

/// The conditions, in order:
/// - The clusters are related, or this one has archived nothing to compare yet, as right after a restore.
/// - The other conversation is not a later generation of the id.
/// - For a redaction, the other cluster has the message and has not redacted it.
const FIRST: &str = "SELECT r.log_index, other.id
    FROM unnest($3::bytea[], $4::bigint[], $5::bigint[], $6::bigint[], $7::boolean[])
        AS r (digest, seq, below_version, log_index, is_archived)
    CROSS JOIN unnest($2::uuid[]) AS other (id)
    CROSS JOIN LATERAL (
        SELECT id FROM fastpaca.conversations WHERE cluster_id = other.id AND fastpaca.id_digest(id) = r.digest
        OFFSET 0
    ) AS copy
    WHERE (other.id IN (SELECT other_id FROM fastpaca.related_clusters WHERE cluster_id = $1)
            OR NOT r.is_archived AND NOT EXISTS (SELECT FROM fastpaca.conversations WHERE cluster_id = $1))
        AND r.below_version > (
            SELECT coalesce(min(version), 0) FROM fastpaca.changes
            WHERE cluster_id = other.id AND conversation_id = copy.id)
        AND (r.seq = 0 OR EXISTS (
                SELECT FROM fastpaca.events WHERE cluster_id = other.id AND conversation_id = copy.id AND seq = r.seq)
            AND NOT EXISTS (
                SELECT FROM fastpaca.changes WHERE cluster_id = other.id AND conversation_id = copy.id
                    AND kind = 'event_erased' AND payload -> 'seq' = to_jsonb(r.seq)))
    ORDER BY r.log_index LIMIT 1";

/// Erased data that is still archived under another cluster's id.
#[derive(Debug, Clone, Copy)]
pub(super) struct ForeignCopy {
    /// The log index of the erasure.
    pub(super) index: u64,
    pub(super) cluster: Uuid,
}

impl ForeignCopy {
    /// Why the erasure is open, and what to do.
    pub(super) fn reason(&self) -> String {
        let cluster = self.cluster.simple();
        format!(
            "cluster {cluster} has a copy of erased data in this database: erase it in that cluster too, or run \
             `fastpaca archive retire {cluster}` if that cluster is gone for good"
        )
    }
}

/// The oldest of these erasures of which another cluster has a copy.
pub(super) async fn first(
    connection: &mut PgConnection,
    cluster: Uuid,
    erasures: &[LoggedErasure],
) -> Result<Option<ForeignCopy>, sqlx::Error> {
    let others = relate(connection, cluster, &[]).await?;
    if others.is_empty() {
        return Ok(None);
    }
    let Columns { digest, seq, below_version, log_index } = Columns::of(erasures);
    let is_archived: Vec<bool> = erasures.iter().map(|(_, record)| record.is_archived).collect();
    let query = sqlx::query(FIRST).persistent(false).bind(cluster).bind(others).bind(digest).bind(seq);
    let query = query.bind(below_version).bind(log_index).bind(is_archived);
    let mut transaction = transaction::read(connection).await?;
    let row = query.fetch_optional(&mut *transaction).await?;
    transaction.rollback().await?;
    let Some(row) = row else { return Ok(None) };
    Ok(Some(ForeignCopy { index: row.try_get::<i64, _>(0)?.unsigned_abs(), cluster: row.try_get(1)? }))
}
