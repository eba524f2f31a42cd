//! How every transaction on the archive begins.
//!
//! Postgres enforces its own timeouts on each one. The client's timeouts are not enough: if a link dies
//! silently, the backend keeps its transaction and locks until TCP keepalive notices, by default after two
//! hours. All settings are `LOCAL`, so they also work through a pooler and affect no other client of it.

use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Connection, Postgres, Transaction};

/// Begins a transaction with the settings that all of them share:
///
/// - The idle timeout also covers the time that a statement's parameters take to arrive.
/// - IDs have no planner statistics (see [`super::statistics`]), so Postgres expects each to match a large
///   part of a table and would scan it. All queries here are lookups by key, so other plans are ruled out.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL idle_in_transaction_session_timeout = '20s';
    SET LOCAL enable_seqscan = off; SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off;
    SET LOCAL jit = off";

/// The lock timeout exceeds the idle timeout, so that a wait outlasts an abandoned transaction. The statement
/// timeout equals the client's, so that a statement ends when the client gives up on it.
const TIMEOUTS: &str = "SET LOCAL lock_timeout = '30s'; SET LOCAL statement_timeout = '60s'";

/// Every later query on a table is blocked by a waiting `ALTER TABLE`, so the wait is short. It is still
/// longer than the default `deadlock_timeout`, after which autovacuum gives way.
const MAINTENANCE_TIMEOUTS: &str = "SET LOCAL lock_timeout = '2s'; SET LOCAL statement_timeout = '1h'";

/// Archived events may be trimmed from the log, so a commit must be on disk when it returns.
const DURABLE: &str = "SELECT set_config('synchronous_commit', 'on', true)
    WHERE current_setting('synchronous_commit') = 'off'";

type Begun<'c> = Result<Transaction<'c, Postgres>, sqlx::Error>;

pub(super) async fn read(connection: &mut PgConnection) -> Begun<'_> {
    begin(connection, &[BEGIN, TIMEOUTS]).await
}

pub(super) async fn write(connection: &mut PgConnection) -> Begun<'_> {
    begin(connection, &[BEGIN, TIMEOUTS, DURABLE]).await
}

/// For statements that lock or process whole tables.
pub(super) async fn maintenance(connection: &mut PgConnection) -> Begun<'_> {
    begin(connection, &[BEGIN, MAINTENANCE_TIMEOUTS, DURABLE]).await
}

/// Sends all statements in one round trip.
async fn begin<'c>(connection: &'c mut PgConnection, statements: &[&'static str]) -> Begun<'c> {
    connection.begin_with(AssertSqlSafe(statements.join("; "))).await
}

/// Whether a statement gave up waiting for a lock.
pub(super) fn is_lock_timeout(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|error| error.code().as_deref() == Some("55P03"))
}
