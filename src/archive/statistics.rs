//! Removes the samples of content that Postgres took for its planner before the schema turned that off.
//!
//! `SET STATISTICS 0` leaves a column's entry in `pg_stats` as it is, for good. Only a superuser may delete
//! it directly, but Postgres also drops it when the column's type is set, even to the same type. That
//! rewrites no rows. It does fail while a view uses the column, so it is not part of a migration: archiving
//! continues, and erasures stay open and report the reason.

use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Executor, Row};

use super::postgres::WriteError;
use super::transaction;

/// One `ALTER TABLE` for each table that has statistics on a column where they are turned off.
const REMOVALS: &str = "SELECT format('ALTER TABLE %s %s', a.attrelid::regclass, string_agg(
        format('ALTER %I TYPE %s%s', a.attname, format_type(a.atttypid, a.atttypmod),
            ' COLLATE ' || nullif(a.attcollation, 0)::regcollation), ', '))
    FROM pg_class AS c
    JOIN pg_attribute AS a ON a.attrelid = c.oid AND a.attstattarget = 0
    JOIN pg_stats AS s ON s.schemaname = 'fastpaca' AND s.tablename = c.relname AND s.attname = a.attname
    WHERE c.relnamespace = 'fastpaca'::regnamespace
    GROUP BY a.attrelid";

/// Succeeds if no samples are left. Removes them first if `may_alter`.
pub(super) async fn remove(connection: &mut PgConnection, may_alter: bool) -> Result<(), WriteError> {
    let mut transaction = transaction::read(connection).await?;
    let removals = sqlx::query(REMOVALS).persistent(false).fetch_all(&mut *transaction).await?;
    transaction.rollback().await?;
    if !removals.is_empty() && !may_alter {
        return Err(WriteError::Statistics("run `fastpaca migrate`".to_owned()));
    }
    // One table per transaction, which cannot deadlock with a batch.
    for removal in removals {
        let mut transaction = transaction::maintenance(connection).await?;
        let altered = transaction.execute(AssertSqlSafe(removal.try_get::<String, _>(0)?)).await;
        altered.map_err(|error| WriteError::Statistics(WriteError::from(error).reason()))?;
        transaction.commit().await?;
    }
    Ok(())
}
