//! Deletes the rows of a cluster that is gone for good.
//!
//! Those rows may be the only copy of what was written after the backup that its successor was restored from.
//! Version numbers cannot show that, because the successor reuses the lost numbers for new messages. So the
//! history itself is compared.

use sqlx::postgres::PgConnection;
use uuid::Uuid;

use super::postgres::Postgres;
use super::read::{self, Archived};
use super::{erased, queue, transaction};
use crate::conversation::{ConversationId, Saved};

/// Conversations that are deleted at a time.
const PAGE: i64 = 500;

/// Selects the retired cluster's conversations of which the successor lacks a version, an event or a summary,
/// unless the retired cluster was erasing them. Each comes with the version of its creation.
///
/// A conversation's creation time can only move back. Times alone do not distinguish two messages, since a
/// conversation's time stands still after a write with a fast clock. So digests are compared too, unless a
/// redaction may have changed one.
const LACKING: &str = "SELECT retired.id, (
        SELECT coalesce(min(version), 0) FROM fastpaca.changes WHERE cluster_id = $1 AND conversation_id = retired.id)
    FROM unnest($3::text[]) AS page (id)
    JOIN fastpaca.conversations AS retired ON retired.cluster_id = $1 AND retired.id = page.id
    WHERE NOT EXISTS (
            SELECT FROM fastpaca.erased
            WHERE cluster_id = $1 AND digest = fastpaca.id_digest(retired.id) AND seq = 0
                AND below_version > retired.version)
        AND (retired.id = ANY ($4::text[]) OR NOT EXISTS (
            SELECT FROM fastpaca.conversations
            WHERE cluster_id = $2 AND id = retired.id
                AND archived_version >= retired.archived_version AND created_at <= retired.created_at)
        OR EXISTS (
            SELECT FROM fastpaca.events AS old
            WHERE old.cluster_id = $1 AND old.conversation_id = retired.id AND NOT EXISTS (
                SELECT FROM fastpaca.events
                WHERE cluster_id = $2 AND conversation_id = retired.id AND seq = old.seq
                    AND version = old.version AND inserted_at = old.inserted_at AND token_count = old.token_count
                    AND (digest = old.digest OR old.copy_of IS NOT NULL
                        OR strpos(body, '\"data-erased\"') > 0 OR strpos(old.body, '\"data-erased\"') > 0)))
        OR EXISTS (
            SELECT FROM fastpaca.changes AS old
            WHERE old.cluster_id = $1 AND old.conversation_id = retired.id AND old.kind = 'compaction' AND NOT EXISTS (
                SELECT FROM fastpaca.changes
                WHERE cluster_id = $2 AND conversation_id = retired.id AND version = old.version
                    AND digest = old.digest)))
    ORDER BY retired.id";

/// Whether a message that was queued at a version has become an event, and the queue that may still have it.
const JOINED: &str = "SELECT EXISTS (
        SELECT FROM fastpaca.events WHERE cluster_id = $1 AND conversation_id = $2 AND version > $3 AND body = $4),
    (SELECT queue FROM fastpaca.conversations WHERE cluster_id = $1 AND id = $2)";

const IDS: &str = "SELECT id FROM fastpaca.conversations
    WHERE cluster_id = $1 AND id > $2 COLLATE \"C\" ORDER BY id LIMIT $3";

/// Deletes the rows that remain after the conversations are gone, including rows that a manual repair has
/// orphaned.
const DELETE_REST: [&str; 5] = [
    "DELETE FROM fastpaca.events WHERE cluster_id = $1",
    "DELETE FROM fastpaca.changes WHERE cluster_id = $1",
    "DELETE FROM fastpaca.erased WHERE cluster_id = $1",
    "DELETE FROM fastpaca.related_clusters WHERE $1 IN (cluster_id, other_id)",
    "DELETE FROM fastpaca.pending_vacuum WHERE cluster_id = $1",
];

/// Deletes all rows of a cluster. Unless `force` is set, deletes nothing if the archive of `successor` lacks
/// any history of a conversation that `was_erased` does not name. Safe to repeat after an interruption.
/// Returns the number of deleted conversations.
pub async fn retire(
    url: &str,
    retired: u128,
    successor: u128,
    force: bool,
    was_erased: impl Fn(&ConversationId, &Saved) -> bool,
) -> Result<u64, String> {
    if retired == successor {
        return Err("that is the id of the running cluster: name the cluster that is gone".to_owned());
    }
    let postgres = Postgres::new(url, 1).map_err(text)?;
    postgres.prepare(false).await.map_err(text)?;
    let mut connection = postgres.connection().await.map_err(text)?;
    let mut retiring = Retiring {
        connection: &mut connection,
        retired: Uuid::from_u128(retired),
        successor: Uuid::from_u128(successor),
    };
    if !force {
        let lacking = retiring.not_succeeded(was_erased).await?;
        if !lacking.is_empty() {
            return Err(format!(
                "nothing was deleted: {} conversations have history that the running cluster has not \
                 archived. Wait until its archive has caught up, recover that history (docs/archive.md), or \
                 discard it with --force. These are the conversations:\n{}",
                lacking.len(),
                lacking.join("\n")
            ));
        }
    }
    let conversations = retiring.delete().await?;
    postgres.vacuum().await.map_err(text)?;
    Ok(conversations)
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

struct Retiring<'a> {
    connection: &'a mut PgConnection,
    retired: Uuid,
    successor: Uuid,
}

impl Retiring<'_> {
    /// The IDs of the conversations that only the retired cluster has in full.
    async fn not_succeeded(
        &mut self,
        was_erased: impl Fn(&ConversationId, &Saved) -> bool,
    ) -> Result<Vec<String>, String> {
        let mut after = String::new();
        let mut ids = Vec::new();
        loop {
            let page =
                read::conversations(self.connection, self.retired.as_u128(), &after).await.map_err(text)?;
            let Some(last) = page.last() else { return Ok(ids) };
            after = last.id.as_str().to_owned();
            let lacking = self.lacking(&page).await.map_err(text)?;
            for archived in &page {
                let Some((id, first_version)) = lacking.iter().find(|(id, _)| id == archived.id.as_str())
                else {
                    continue;
                };
                let saved =
                    Saved { first_version: first_version.unsigned_abs(), identity: archived.identity() };
                if !was_erased(&archived.id, &saved) {
                    ids.push(id.clone());
                }
            }
        }
    }

    /// Runs [`LACKING`] for a page, and also selects the conversations whose queued messages the successor
    /// lacks.
    async fn lacking(&mut self, page: &[Archived]) -> Result<Vec<(String, i64)>, sqlx::Error> {
        // The query reads every event of the page, so it needs the long timeout.
        let mut transaction = transaction::maintenance(self.connection).await?;
        let mut lack_queued = Vec::new();
        for Archived { id, queued, .. } in page {
            for waiting in queued {
                let body = &waiting.message.body;
                let query = sqlx::query_as(JOINED).persistent(false).bind(self.successor).bind(id.as_str());
                let query =
                    query.bind(waiting.number as i64).bind(String::from_utf8_lossy(body).into_owned());
                let (has_joined, queue): (bool, Option<String>) = query.fetch_one(&mut *transaction).await?;
                let queue = queue.and_then(|queue| queue::from_json(&queue).ok()).unwrap_or_default();
                if !has_joined && queue.iter().all(|there| there.message.body != *body) {
                    lack_queued.push(id.as_str());
                }
            }
        }
        let ids = Vec::from_iter(page.iter().map(|archived| archived.id.as_str()));
        let query = sqlx::query_as(LACKING).persistent(false).bind(self.retired).bind(self.successor);
        let lacking = query.bind(ids).bind(lack_queued).fetch_all(&mut *transaction).await?;
        transaction.rollback().await?;
        Ok(lacking)
    }

    async fn delete(&mut self) -> Result<u64, String> {
        let mut after = String::new();
        let mut conversations = 0;
        loop {
            let ids = self.ids_after(&after).await.map_err(text)?;
            let Some(last) = ids.last() else { break };
            after = last.clone();
            let all_versions = vec![i64::MAX; ids.len()];
            erased::delete_below(self.connection, self.retired, &ids, &all_versions).await.map_err(text)?;
            conversations += ids.len() as u64;
        }
        self.delete_rest().await.map_err(text)?;
        Ok(conversations)
    }

    async fn ids_after(&mut self, after: &str) -> Result<Vec<String>, sqlx::Error> {
        let query = sqlx::query_scalar(IDS).persistent(false).bind(self.retired).bind(after).bind(PAGE);
        let mut transaction = transaction::read(self.connection).await?;
        let ids = query.fetch_all(&mut *transaction).await?;
        transaction.rollback().await?;
        Ok(ids)
    }

    async fn delete_rest(&mut self) -> Result<(), sqlx::Error> {
        let mut transaction = transaction::maintenance(self.connection).await?;
        for sql in DELETE_REST {
            sqlx::query(sql).persistent(false).bind(self.retired).execute(&mut *transaction).await?;
        }
        transaction.commit().await
    }
}
