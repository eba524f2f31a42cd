//! Postgres: the connections, what is asked of the archive while the server runs, and what can go wrong.
//!
//! Every statement runs within a transaction and is not prepared by name, so a pooler may give each
//! transaction another session.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use sqlx::pool::PoolConnection;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgPool, PgPoolOptions, PgRow};
use sqlx::{ConnectOptions, Row};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tracing::warn;
use uuid::Uuid;

use super::copies::{self, ForeignCopy};
use super::erased::{self, Doomed};
use super::migrations::{self, SchemaError};
use super::rows::Rows;
use super::vacuum::{self, Pending};
use super::write::{self, Written};
use super::{statistics, transaction, url};
use crate::conversation::{ConversationId, ErasureRecord};

/// Longest wait for a connection from the pool, including the time to open one.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// If the pool gave no connection, a direct one is tried for this long, to learn the cause.
const DIAGNOSIS_MAX: Duration = Duration::from_secs(2);
/// Longest wait for connections to close.
const GOODBYE_MAX: Duration = Duration::from_secs(2);
/// Longest time for writing a batch. After it, the connection is closed.
const WRITE_MAX: Duration = Duration::from_secs(60);
/// Longest time for changing the schema, which may build an index of all conversations.
const MIGRATE_MAX: Duration = Duration::from_secs(3_600);
/// Longest time for clearing the space of deleted rows.
const VACUUM_MAX: Duration = Duration::from_secs(6 * 3_600);
/// Longest time for reading single messages. After it, the connection is closed.
const BODIES_MAX: Duration = Duration::from_secs(4);
/// An unused connection is closed after this time.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// The kinds of failures, in the order of the metric's labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    Other,
    /// Not reachable, or the connection broke.
    Connection,
    /// Wrong password, or missing privileges.
    Denied,
    /// The database does not exist, or its schema is not the archive's.
    Schema,
    ReadOnly,
    DiskFull,
    /// No connection became free in time.
    PoolExhausted,
    Timeout,
    /// Postgres rejects the values of some rows.
    Data,
    /// Rows differ from those in the archive.
    Conflict,
    /// This node could not read its log.
    Log,
    /// The archive watermark was not replicated. Logs show the name of this variant, so it must not change.
    Mark,
}

/// Why a batch was not written.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error("no response in time")]
    Timeout,
    #[error(transparent)]
    Schema(#[from] SchemaError),
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    /// For these conversations the archive holds rows with other digests. Nothing was written.
    #[error("the archive holds other rows for {} conversations", .0.len())]
    Conflict(BTreeSet<String>),
    /// The archive has lost rows that it reported a moment ago. Nothing was written, since that would have
    /// left a gap.
    #[error("the archive has lost what it held a moment ago of {0} conversations")]
    Lost(usize),
    /// Nothing was written. These conversations were erased since they were read, or the archive still has
    /// rows of an erased one by the same id.
    #[error("{} conversations were erased, and the archive still has rows of them", .0.len())]
    Erased(BTreeSet<String>),
    /// An erasure could not be noted, because transactions that write rows still hold the lock.
    #[error("rows are still being written that were read before the erasure")]
    Writing,
    /// Samples of content could not be removed from `pg_stats`. Contains the reason.
    #[error("pg_stats still has samples of archived content: {0}")]
    Statistics(String),
}

impl WriteError {
    pub(super) fn kind(&self) -> FailureKind {
        let error = match self {
            Self::Timeout | Self::Writing | Self::Schema(SchemaError::Locked { .. }) => {
                return FailureKind::Timeout;
            }
            Self::Conflict(_) => return FailureKind::Conflict,
            Self::Lost(_) | Self::Erased(_) => return FailureKind::Other,
            Self::Schema(SchemaError::Database(error)) | Self::Database(error) => error,
            Self::Schema(_) | Self::Statistics(_) => return FailureKind::Schema,
        };
        match error {
            sqlx::Error::PoolTimedOut => FailureKind::PoolExhausted,
            sqlx::Error::Io(_) | sqlx::Error::Tls(_) | sqlx::Error::PoolClosed | sqlx::Error::Protocol(_) => {
                FailureKind::Connection
            }
            sqlx::Error::Database(error) => of_state(error.code().as_deref().unwrap_or_default()),
            _ => FailureKind::Other,
        }
    }

    /// Whether another transaction has held a lock for too long.
    pub(super) fn is_lock_timeout(&self) -> bool {
        matches!(self, Self::Database(error) if transaction::is_lock_timeout(error))
    }

    /// The error's message, without the prefix that sqlx adds to a database's errors.
    pub(super) fn reason(&self) -> String {
        match self {
            Self::Database(sqlx::Error::Database(error)) => error.message().to_owned(),
            error => error.to_string(),
        }
    }
}

/// Classifies an error by its SQLSTATE code (appendix A of the Postgres manual).
fn of_state(code: &str) -> FailureKind {
    match (code, code.get(..2).unwrap_or_default()) {
        ("25006", _) => FailureKind::ReadOnly,
        ("53100", _) => FailureKind::DiskFull,
        ("53300", _) => FailureKind::PoolExhausted,
        ("42501", _) | (_, "28") => FailureKind::Denied,
        (_, "3D" | "3F" | "42") => FailureKind::Schema,
        ("57014" | "55P03" | "25P03", _) => FailureKind::Timeout,
        (_, "22" | "54") => FailureKind::Data,
        (_, "08" | "57") => FailureKind::Connection,
        _ => FailureKind::Other,
    }
}

/// The archive in one database. Clones share its connections.
#[derive(Clone)]
pub(super) struct Postgres {
    pool: PgPool,
    options: PgConnectOptions,
    /// Number of batches written and of reads of messages.
    uses: Arc<AtomicU64>,
}

impl Postgres {
    /// Connects on first use. An error means that the URL is invalid; its text does not contain the URL.
    pub(super) fn new(url: &str, connections: usize) -> Result<Self, sqlx::Error> {
        let options = url::options(url)?
            .application_name("fastpaca")
            .statement_cache_capacity(0)
            // A pooler rejects connections with settings that it does not know.
            .extra_float_digits(None)
            .disable_statement_logging();
        let pool = PgPoolOptions::new()
            .max_connections(u32::try_from(connections).unwrap_or(u32::MAX))
            .acquire_timeout(CONNECT_MAX)
            .idle_timeout(IDLE_MAX)
            .connect_lazy_with(options.clone());
        Ok(Self { pool, options, uses: Arc::default() })
    }

    /// A counter that grows with every write of rows and every read of messages.
    pub(super) fn uses(&self) -> u64 {
        self.uses.load(Ordering::Relaxed)
    }

    /// Brings the schema up to date, or only checks it if `migrate` is false. Returns the scripts that were
    /// applied.
    pub(super) async fn prepare(&self, migrate: bool) -> Result<Vec<&'static str>, WriteError> {
        let mut connection = self.connection().await?;
        let done = if migrate {
            timeout(MIGRATE_MAX, migrations::migrate(&mut connection)).await
        } else {
            timeout(WRITE_MAX, migrations::check(&mut connection)).await.map(|done| done.map(|()| Vec::new()))
        };
        keep_or_close(connection, done.map(|done| done.map_err(WriteError::from)))
    }

    /// Writes a batch of rows that belong to `cluster`.
    pub(super) async fn write(&self, cluster: u128, rows: &Rows) -> Result<Written, WriteError> {
        self.uses.fetch_add(1, Ordering::Relaxed);
        let mut connection = self.connection().await?;
        let done = timeout(WRITE_MAX, write::batch(&mut connection, Uuid::from_u128(cluster), rows)).await;
        keep_or_close(connection, done)
    }

    /// Writes rows of one conversation. If Postgres rejects their values, writes them again without their
    /// `jsonb` columns, because only these can be invalid.
    pub(super) async fn write_one(&self, cluster: u128, rows: &mut Rows) -> Result<Written, WriteError> {
        let done = self.write(cluster, rows).await;
        if !done.as_ref().is_err_and(|error| error.kind() == FailureKind::Data) {
            return done;
        }
        let id = rows.states.first().map(|state| state.id.as_str());
        warn!(event = "archive_plain", conversation_id = id, "written without jsonb");
        rows.leave_bytes_only();
        self.write(cluster, rows).await
    }

    /// For each of these conversations that the archive knows: the version up to which it claims to hold it.
    pub(super) async fn archived(
        &self,
        cluster: u128,
        ids: &[&ConversationId],
    ) -> Result<HashMap<String, u64>, WriteError> {
        if ids.is_empty() {
            return Ok(HashMap::new());
        }
        let mut connection = self.connection().await?;
        let done = timeout(WRITE_MAX, archived(&mut connection, Uuid::from_u128(cluster), ids)).await;
        keep_or_close(connection, done.map(|done| done.map_err(WriteError::from)))
    }

    /// Identifies the database at the other end of the connection: the start time of its server, and the
    /// object ids of the database and of the table. It changes after a failover, a restore or a restart.
    pub(super) async fn instance(&self) -> Result<String, WriteError> {
        let mut connection = self.connection().await?;
        let done = timeout(WRITE_MAX, instance(&mut connection)).await;
        keep_or_close(connection, done.map(|done| done.map_err(WriteError::from)))
    }

    /// Returns the messages that the archive holds, each with its seq.
    pub(super) async fn bodies(
        &self,
        cluster: u128,
        id: &ConversationId,
        seqs: &[u64],
    ) -> Result<Vec<(u64, Bytes)>, WriteError> {
        self.uses.fetch_add(1, Ordering::Relaxed);
        let mut connection = self.connection().await?;
        let done = timeout(BODIES_MAX, bodies(&mut connection, Uuid::from_u128(cluster), id, seqs)).await;
        keep_or_close(connection, done.map(|done| done.map_err(WriteError::from)))
    }

    /// Notes a group's erasures, each with the log index of its entry. From then on, no batch that was read
    /// earlier can write rows of the erased data. Returns the erasures of which the archive may still have
    /// rows.
    pub(super) async fn note_erased(
        &self,
        cluster: u128,
        group: u16,
        erasures: &[(u64, ErasureRecord)],
    ) -> Result<Vec<Doomed>, WriteError> {
        self.uses.fetch_add(1, Ordering::Relaxed);
        let mut connection = self.connection().await?;
        let done = erased::note(&mut connection, Uuid::from_u128(cluster), group, erasures).await;
        keep_or_close(connection, Ok(done))
    }

    /// Deletes all rows of erased conversations. Returns how many there were.
    pub(super) async fn delete_erased(&self, cluster: u128, doomed: &[Doomed]) -> Result<u64, WriteError> {
        let mut connection = self.connection().await?;
        let done = erased::delete(&mut connection, Uuid::from_u128(cluster), doomed).await;
        keep_or_close(connection, Ok(done))
    }

    /// Notes that nothing is left of these erasures.
    pub(super) async fn erased_is_gone(
        &self,
        cluster: u128,
        erasures: &[(u64, ErasureRecord)],
    ) -> Result<(), WriteError> {
        let mut connection = self.connection().await?;
        let done = erased::gone(&mut connection, Uuid::from_u128(cluster), erasures).await;
        keep_or_close(connection, Ok(done))
    }

    /// Forgets the erasures that the cluster has forgotten: for each group, those up to a log index.
    pub(super) async fn forget_erased(
        &self,
        cluster: u128,
        forgotten: &[(u16, u64)],
    ) -> Result<(), WriteError> {
        let mut connection = self.connection().await?;
        let done = erased::forget(&mut connection, Uuid::from_u128(cluster), forgotten).await;
        keep_or_close(connection, Ok(done))
    }

    /// The oldest of these erasures of which another cluster has a copy.
    pub(super) async fn first_copy(
        &self,
        cluster: u128,
        erasures: &[(u64, ErasureRecord)],
    ) -> Result<Option<ForeignCopy>, WriteError> {
        let mut connection = self.connection().await?;
        let done = within(copies::first(&mut connection, Uuid::from_u128(cluster), erasures)).await;
        keep_or_close(connection, Ok(done))
    }

    /// Succeeds if `pg_stats` has no samples of content. Removes them first if `may_alter`.
    pub(super) async fn remove_statistics(&self, may_alter: bool) -> Result<(), WriteError> {
        let mut connection = self.connection().await?;
        let done = timeout(MIGRATE_MAX, statistics::remove(&mut connection, may_alter)).await;
        keep_or_close(connection, done)
    }

    pub(super) async fn pending_vacuum(&self, cluster: u128) -> Result<Option<Pending>, WriteError> {
        let mut connection = self.connection().await?;
        let done = within(vacuum::pending(&mut connection, Uuid::from_u128(cluster))).await;
        keep_or_close(connection, Ok(done))
    }

    pub(super) async fn finish_vacuum(&self, cluster: u128, vacuumed: &Pending) -> Result<(), WriteError> {
        let mut connection = self.connection().await?;
        let done = within(vacuum::finish(&mut connection, Uuid::from_u128(cluster), vacuumed)).await;
        keep_or_close(connection, Ok(done))
    }

    /// Runs `VACUUM` to clear the space of deleted rows. Does nothing if the role lacks the right.
    pub(super) async fn vacuum(&self) -> Result<(), WriteError> {
        // Use a separate connection: this may take hours, and the pool may have only one.
        let connected = timeout(CONNECT_MAX, self.options.connect()).await;
        let mut connection = connected.map_err(|_| WriteError::Timeout)??;
        let done = timeout(VACUUM_MAX, vacuum::now(&mut connection)).await;
        done.map_err(|_| WriteError::Timeout)??;
        Ok(())
    }

    /// Returns a connection, within about [`CONNECT_MAX`] plus [`DIAGNOSIS_MAX`].
    pub(super) async fn connection(&self) -> Result<PoolConnection<sqlx::Postgres>, WriteError> {
        match self.pool.acquire().await {
            // The pool reports this error both when all connections are in use and when the database does not
            // respond. A direct connection tells which of the two it is.
            Err(sqlx::Error::PoolTimedOut) => match timeout(DIAGNOSIS_MAX, self.options.connect()).await {
                Ok(Ok(_)) => Err(sqlx::Error::PoolTimedOut.into()),
                Ok(Err(error)) => Err(error.into()),
                Err(_) => Err(WriteError::Timeout),
            },
            acquired => Ok(acquired?),
        }
    }

    /// Closes the connections.
    pub(super) async fn close(&self) {
        // Connections that do not respond are closed when the process ends.
        let _ = timeout(GOODBYE_MAX, self.pool.close()).await;
    }
}

/// Limits the time for one step of longer work.
pub(super) async fn within<T>(step: impl Future<Output = Result<T, sqlx::Error>>) -> Result<T, WriteError> {
    Ok(timeout(WRITE_MAX, step).await.map_err(|_| WriteError::Timeout)??)
}

/// After an error the connection is closed instead of going back to the pool: it may be broken, or lead to a
/// database that has become a read-only replica. Conflicts and rejected rows say nothing about the
/// connection, so it is kept.
fn keep_or_close<T>(
    connection: PoolConnection<sqlx::Postgres>,
    done: Result<Result<T, WriteError>, Elapsed>,
) -> Result<T, WriteError> {
    match done {
        Ok(Err(error)) => {
            let is_of_rows = matches!(error.kind(), FailureKind::Conflict | FailureKind::Data);
            if !is_of_rows && !matches!(error, WriteError::Erased(_)) {
                drop(connection.detach());
            }
            Err(error)
        }
        Ok(done) => done,
        Err(_) => {
            drop(connection.detach());
            Err(WriteError::Timeout)
        }
    }
}

/// Looks up each ID by a lateral join. With `id = ANY ($2)`, Postgres would read all conversations of the
/// cluster, since it has no statistics on IDs.
const ARCHIVED: &str = "SELECT r.id, c.archived_version FROM unnest($2::text[]) AS r (id)
    CROSS JOIN LATERAL (
        SELECT archived_version FROM fastpaca.conversations WHERE cluster_id = $1 AND id = r.id LIMIT 1) AS c";

async fn archived(
    connection: &mut PgConnection,
    cluster: Uuid,
    ids: &[&ConversationId],
) -> Result<HashMap<String, u64>, sqlx::Error> {
    let ids: Vec<String> = ids.iter().map(|id| id.as_str().to_owned()).collect();
    let mut transaction = transaction::read(connection).await?;
    let held = held(&mut transaction, cluster, &ids).await?;
    transaction.rollback().await?;
    Ok(held)
}

/// Returns the archived version of each of these conversations that the archive knows. Call it within a
/// transaction.
pub(super) async fn held(
    connection: &mut PgConnection,
    cluster: Uuid,
    ids: &[String],
) -> Result<HashMap<String, u64>, sqlx::Error> {
    if ids.is_empty() {
        return Ok(HashMap::new());
    }
    let query = sqlx::query(ARCHIVED).persistent(false).bind(cluster).bind(ids);
    let rows = query.fetch_all(connection).await?;
    let archived = |row: &PgRow| Ok((row.try_get(0)?, row.try_get::<i64, _>(1)?.unsigned_abs()));
    rows.iter().map(archived).collect()
}

const INSTANCE: &str = "SELECT concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), d.oid,
        'fastpaca.conversations'::regclass::oid)
    FROM pg_database AS d WHERE d.datname = current_database()";

async fn instance(connection: &mut PgConnection) -> Result<String, sqlx::Error> {
    let mut transaction = transaction::read(connection).await?;
    let row = sqlx::query(INSTANCE).persistent(false).fetch_one(&mut *transaction).await?;
    transaction.rollback().await?;
    row.try_get(0)
}

/// Selects bodies by seq. The row of a copy may have an empty body, which is then taken from its original's
/// row.
const BODIES: &str = "SELECT r.seq, coalesce(original.body, e.body) FROM unnest($3::bigint[]) AS r (seq)
    CROSS JOIN LATERAL (
        SELECT body, copy_of FROM fastpaca.events
        WHERE cluster_id = $1 AND conversation_id = $2 AND seq = r.seq LIMIT 1
    ) AS e
    LEFT JOIN LATERAL (
        SELECT body FROM fastpaca.events
        WHERE e.body = '' AND cluster_id = $1 AND conversation_id = $2 AND seq = e.copy_of LIMIT 1
    ) AS original ON true";

async fn bodies(
    connection: &mut PgConnection,
    cluster: Uuid,
    id: &ConversationId,
    seqs: &[u64],
) -> Result<Vec<(u64, Bytes)>, sqlx::Error> {
    let seqs: Vec<i64> = seqs.iter().map(|seq| *seq as i64).collect();
    let mut transaction = transaction::read(connection).await?;
    let query = sqlx::query(BODIES).persistent(false).bind(cluster).bind(id.as_str()).bind(seqs);
    let rows = query.fetch_all(&mut *transaction).await?;
    transaction.rollback().await?;
    let body = |row: &PgRow| {
        Ok((row.try_get::<i64, _>(0)?.unsigned_abs(), Bytes::from(row.try_get::<String, _>(1)?)))
    };
    rows.iter().map(body).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified_by_their_code() {
        let kinds = [
            ("25006", FailureKind::ReadOnly),
            ("53100", FailureKind::DiskFull),
            ("53300", FailureKind::PoolExhausted),
            ("28P01", FailureKind::Denied),
            ("42501", FailureKind::Denied),
            ("3D000", FailureKind::Schema),
            ("42P01", FailureKind::Schema),
            ("22P05", FailureKind::Data),
            ("57P01", FailureKind::Connection),
            ("55P03", FailureKind::Timeout),
            ("40P01", FailureKind::Other),
            ("", FailureKind::Other),
        ];
        for (code, kind) in kinds {
            assert_eq!(of_state(code), kind, "{code}");
        }
    }

    #[test]
    fn an_invalid_url_is_not_printed() {
        for url in ["postgres://user:hunter2@[", "nonsense hunter2"] {
            let error = Postgres::new(url, 1).err().expect("no URL");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
