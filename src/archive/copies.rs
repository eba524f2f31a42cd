//! Copies of a cluster's conversations that the database holds under another cluster's id.
//!
//! A restored cluster has a new id and archives everything again, next to the rows of the original. An
//! erasure is not done while such a copy exists. The server never deletes it, because the other cluster may
//! be alive: either that cluster erases the conversation too, or an operator [retires](retire) it.
//!
//! Unrelated clusters may share a database and use the same conversation ids. So two clusters count as
//! related only once a conversation is found in both with the same id and creation time. That needs no help
//! from the restore, and so also covers restores from backups and by earlier versions. The relation is
//! stored, since erasing deletes the evidence.

use sqlx::Row;
use sqlx::postgres::PgConnection;
use uuid::Uuid;

use super::erased::{self, Columns, LoggedErasure};
use super::postgres::{Postgres, WriteError};
use super::{read, transaction};

/// Conversations that [`retire`] handles at a time.
const PAGE: i64 = 500;
/// Conversations that an error names.
const NAMED_MAX: usize = 5;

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

/// A page of the retired cluster's conversations, each with whether the successor has archived it as far, or
/// one of the two has erased it. Creation times only ever move back.
const SUCCEEDED: &str = "SELECT retired.id, coalesce((
            SELECT c.archived_version >= retired.archived_version AND c.created_at <= retired.created_at
            FROM fastpaca.conversations AS c WHERE c.cluster_id = $2 AND c.id = retired.id), false)
        OR EXISTS (
            SELECT FROM (VALUES ($1, retired.version), ($2, 0)) AS r (cluster_id, version)
            JOIN fastpaca.erased AS e ON e.cluster_id = r.cluster_id AND e.digest = fastpaca.id_digest(retired.id)
                AND e.seq = 0 AND e.below_version > r.version)
    FROM fastpaca.conversations AS retired
    WHERE retired.cluster_id = $1 AND retired.id > $3 COLLATE \"C\" ORDER BY retired.id LIMIT $4";

/// What is left after the conversations are gone, including rows that a manual repair has orphaned.
const DELETE_REST: [&str; 5] = [
    "DELETE FROM fastpaca.events WHERE cluster_id = $1",
    "DELETE FROM fastpaca.changes WHERE cluster_id = $1",
    "DELETE FROM fastpaca.erased WHERE cluster_id = $1",
    "DELETE FROM fastpaca.related_clusters WHERE $1 IN (cluster_id, other_id)",
    "DELETE FROM fastpaca.pending_vacuum WHERE cluster_id = $1",
];

/// Deletes all rows of a cluster that is gone for good. Unless `force` is set, deletes nothing if the archive
/// of `successor` lacks any of its history. Safe to repeat after an interruption. Returns the number of
/// deleted conversations.
pub async fn retire(url: &str, retired: u128, successor: u128, force: bool) -> Result<u64, String> {
    if retired == successor {
        return Err("that is the id of the running cluster: name the cluster that is gone".to_owned());
    }
    let text = |error: WriteError| error.to_string();
    let postgres = Postgres::new(url, 1).map_err(|error| error.to_string())?;
    postgres.prepare(false).await.map_err(text)?;
    let mut connection = postgres.connection().await.map_err(text)?;
    let mut retiring = Retiring {
        connection: &mut connection,
        retired: Uuid::from_u128(retired),
        successor: Uuid::from_u128(successor),
    };
    if !force {
        let (count, first) = retiring.not_succeeded().await.map_err(text)?;
        if count > 0 {
            return Err(format!(
                "nothing was deleted: {count} conversations have history that the running cluster has not \
                 archived, such as {first:?}. Wait until its archive has caught up, or discard that history \
                 with --force"
            ));
        }
    }
    let conversations = retiring.delete().await.map_err(text)?;
    postgres.vacuum().await.map_err(text)?;
    Ok(conversations)
}

struct Retiring<'a> {
    connection: &'a mut PgConnection,
    retired: Uuid,
    successor: Uuid,
}

impl Retiring<'_> {
    /// The number of conversations that only the retired cluster has in full, and the first few of them.
    async fn not_succeeded(&mut self) -> Result<(u64, Vec<String>), WriteError> {
        let mut after = String::new();
        let mut count = 0;
        let mut first = Vec::new();
        loop {
            let page = self.page(&after).await?;
            let Some((last, _)) = page.last() else { return Ok((count, first)) };
            after = last.clone();
            for (id, _) in page.into_iter().filter(|(_, is_succeeded)| !is_succeeded) {
                count += 1;
                if first.len() < NAMED_MAX {
                    first.push(id);
                }
            }
        }
    }

    async fn delete(&mut self) -> Result<u64, WriteError> {
        let mut after = String::new();
        let mut conversations = 0;
        loop {
            let ids: Vec<String> = self.page(&after).await?.into_iter().map(|(id, _)| id).collect();
            let Some(last) = ids.last() else { break };
            after = last.clone();
            erased::delete_below(self.connection, self.retired, &ids, &vec![i64::MAX; ids.len()]).await?;
            conversations += ids.len() as u64;
        }
        let mut transaction = transaction::maintenance(self.connection).await?;
        for sql in DELETE_REST {
            sqlx::query(sql).persistent(false).bind(self.retired).execute(&mut *transaction).await?;
        }
        transaction.commit().await?;
        Ok(conversations)
    }

    async fn page(&mut self, after: &str) -> Result<Vec<(String, bool)>, sqlx::Error> {
        let query = sqlx::query_as(SUCCEEDED).persistent(false).bind(self.retired).bind(self.successor);
        let mut transaction = transaction::read(self.connection).await?;
        let page = query.bind(after).bind(PAGE).fetch_all(&mut *transaction).await?;
        transaction.rollback().await?;
        Ok(page)
    }
}
