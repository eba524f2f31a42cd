//! Runs `VACUUM` some time after rows were erased: Postgres keeps their bytes until it reuses the space.
//!
//! The transaction that marks an erasure's rows as gone also records in `fastpaca.pending_vacuum` that a
//! `VACUUM` is needed. So the deadline survives restarts and changes of leader.

use std::sync::Arc;
use std::time::Duration;

use sqlx::postgres::PgConnection;
use sqlx::{Executor, Row};
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;
use uuid::Uuid;

use super::postgres::{Postgres, WriteError};
use super::service::ClusterView;
use super::transaction;
use crate::logging::Retried;

/// A failed attempt is repeated after this fraction of the delay.
const RETRY_FRACTION: u32 = 10;

/// `ANALYZE` replaces the planner's samples of id digests.
const VACUUM: &str = "VACUUM (ANALYZE) fastpaca.events, fastpaca.changes, fastpaca.conversations";

const PENDING: &str =
    "SELECT (extract(epoch FROM now() - first_deleted_at) * 1000)::bigint, last_deleted_at::text
    FROM fastpaca.pending_vacuum WHERE cluster_id = $1";

/// Clears the pending `VACUUM`, unless rows were deleted while it ran: those need another one.
const FINISH: [&str; 2] = [
    "DELETE FROM fastpaca.pending_vacuum WHERE cluster_id = $1 AND last_deleted_at = $2::timestamptz",
    "UPDATE fastpaca.pending_vacuum SET first_deleted_at = $2::timestamptz WHERE cluster_id = $1",
];

/// Deleted rows that have not been vacuumed.
pub(super) struct Pending {
    /// How long ago the first row was deleted, by the database's clock.
    age: Duration,
    last_deleted_at: String,
}

/// Vacuums `delay` after rows were deleted. Queries Postgres only after `erased` was notified, because some
/// databases sleep while there are no queries.
pub(super) async fn run(
    postgres: Postgres,
    cluster: Arc<dyn ClusterView>,
    erased: Arc<Notify>,
    delay: Duration,
) {
    let failures = Retried::default();
    loop {
        erased.notified().await;
        let Some(cluster) = cluster.id() else { continue };
        while let Err(error) = settle(&postgres, cluster, delay).await {
            if failures.failed() {
                warn!(event = "archive_vacuum_failed", kind = ?error.kind(), %error);
            }
            sleep(delay / RETRY_FRACTION).await;
        }
        failures.succeeded();
    }
}

/// Returns once no `VACUUM` is pending.
async fn settle(postgres: &Postgres, cluster: u128, delay: Duration) -> Result<(), WriteError> {
    while let Some(pending) = postgres.pending_vacuum(cluster).await? {
        if pending.age < delay {
            // Check again after the wait, since another node may have vacuumed meanwhile.
            sleep(delay - pending.age).await;
        } else {
            postgres.vacuum().await?;
            postgres.finish_vacuum(cluster, &pending).await?;
        }
    }
    Ok(())
}

/// Runs `VACUUM`. Postgres skips the tables that the role does not own.
pub(super) async fn now(connection: &mut PgConnection) -> Result<(), sqlx::Error> {
    connection.execute(VACUUM).await.map(drop)
}

pub(super) async fn pending(
    connection: &mut PgConnection,
    cluster: Uuid,
) -> Result<Option<Pending>, sqlx::Error> {
    let mut transaction = transaction::read(connection).await?;
    let row = sqlx::query(PENDING).persistent(false).bind(cluster).fetch_optional(&mut *transaction).await?;
    transaction.rollback().await?;
    let Some(row) = row else { return Ok(None) };
    let age = Duration::from_millis(row.try_get::<i64, _>(0)?.try_into().unwrap_or(0));
    Ok(Some(Pending { age, last_deleted_at: row.try_get(1)? }))
}

pub(super) async fn finish(
    connection: &mut PgConnection,
    cluster: Uuid,
    vacuumed: &Pending,
) -> Result<(), sqlx::Error> {
    let mut transaction = transaction::write(connection).await?;
    for sql in FINISH {
        let query = sqlx::query(sql).persistent(false).bind(cluster).bind(&vacuumed.last_deleted_at);
        query.execute(&mut *transaction).await?;
    }
    transaction.commit().await
}
