//! The schema of the archive: numbered scripts, each applied once, under a lock.
//!
//! All scripts run in one transaction, without prepared statements, and the lock ends with the transaction.
//! This also works through a pooler that gives each transaction another session. The migrator of sqlx does
//! not.
//!
//! There are two series of scripts. A server does not archive if [`REQUIRED`] has a script that it does not
//! know, which would stop the older nodes during a rolling upgrade. So every change that they can ignore
//! belongs in [`COMPATIBLE`].

use sha2::{Digest, Sha256};
use sqlx::{AssertSqlSafe, Executor, PgConnection, Row};

use super::transaction;

/// Scripts, and the table that lists those that were applied.
struct Series {
    ledger: &'static str,
    /// Version, name and SQL, in order. Never change a released script: databases store its checksum.
    scripts: &'static [(i64, &'static str, &'static str)],
    /// Whether the database may have scripts of a newer server.
    allows_newer: bool,
}

const REQUIRED: Series = Series {
    ledger: "fastpaca.migrations",
    scripts: &[
        (1, "archive", include_str!("../../migrations/0001_archive.sql")),
        (2, "summarize", include_str!("../../migrations/0002_summarize.sql")),
        (3, "dates", include_str!("../../migrations/0003_dates.sql")),
        (4, "erased", include_str!("../../migrations/0004_erased.sql")),
        (5, "event_ids", include_str!("../../migrations/0005_event_ids.sql")),
        (6, "expiry", include_str!("../../migrations/0006_expiry.sql")),
    ],
    allows_newer: false,
};

const COMPATIBLE: Series = Series {
    ledger: "fastpaca.compatible_migrations",
    scripts: &[
        (1, "erasure", include_str!("../../migrations/compatible/0001_erasure.sql")),
        (2, "tool_links", include_str!("../../migrations/compatible/0002_tool_links.sql")),
        (3, "taken_back", include_str!("../../migrations/compatible/0003_taken_back.sql")),
        (4, "event_metadata", include_str!("../../migrations/compatible/0004_event_metadata.sql")),
        (5, "queue", include_str!("../../migrations/compatible/0005_queue.sql")),
        (6, "copies", include_str!("../../migrations/compatible/0006_copies.sql")),
    ],
    allows_newer: true,
};

/// Key of the advisory lock. The value is arbitrary, but all nodes must use the same one.
const LOCK: i64 = 0x6661_7374_7061_6361;

const LEDGER_COLUMNS: &str = "version bigint PRIMARY KEY,
    name text NOT NULL,
    checksum bytea NOT NULL,
    applied_at timestamptz NOT NULL DEFAULT now()";

/// The backends that hold locks on the archive's tables.
const LOCK_HOLDERS: &str = "SELECT DISTINCT l.pid FROM pg_locks AS l
    JOIN pg_database AS d ON d.oid = l.database AND d.datname = current_database()
    JOIN pg_class AS c ON c.oid = l.relation AND c.relnamespace = to_regnamespace('fastpaca')
    WHERE l.granted AND l.pid IS NOT NULL";

/// Why the schema does not fit this version of the server.
#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    #[error("script `{name}` of the archive's schema is missing: run `fastpaca migrate`")]
    Missing { name: &'static str },
    #[error("the database holds script {version}, which this version of the server does not know")]
    Unknown { version: i64 },
    #[error("script `{name}` was applied in another form than this version of the server has")]
    Differs { name: &'static str },
    /// Nothing was changed.
    #[error(
        "the schema upgrade is waiting for a lock, held by another upgrade or a long transaction \
         (Postgres backends with locks on the archive: {pids:?})"
    )]
    Locked { pids: Vec<i32> },
}

/// Applies the scripts that are missing and returns their names.
pub(super) async fn migrate(connection: &mut PgConnection) -> Result<Vec<&'static str>, SchemaError> {
    match apply_missing(connection).await {
        Err(SchemaError::Database(error)) if transaction::is_lock_timeout(&error) => {
            let mut transaction = transaction::read(connection).await?;
            let pids =
                sqlx::query_scalar(LOCK_HOLDERS).persistent(false).fetch_all(&mut *transaction).await?;
            transaction.rollback().await?;
            Err(SchemaError::Locked { pids })
        }
        done => done,
    }
}

async fn apply_missing(connection: &mut PgConnection) -> Result<Vec<&'static str>, SchemaError> {
    let mut transaction = transaction::maintenance(connection).await?;
    let lock = sqlx::query("SELECT pg_advisory_xact_lock($1)").persistent(false).bind(LOCK);
    lock.execute(&mut *transaction).await?;
    // `IF NOT EXISTS` is not used: it requires the right to create schemas even if the schema exists.
    let has_schema = sqlx::query_scalar::<_, bool>("SELECT to_regnamespace('fastpaca') IS NOT NULL");
    if !has_schema.persistent(false).fetch_one(&mut *transaction).await? {
        transaction.execute("CREATE SCHEMA fastpaca").await?;
    }
    let mut done = Vec::new();
    for series in [&REQUIRED, &COMPATIBLE] {
        let ledger = series.ledger;
        let applied = series.applied(&mut transaction).await?;
        if applied.is_none() {
            transaction.execute(AssertSqlSafe(format!("CREATE TABLE {ledger} ({LEDGER_COLUMNS})"))).await?;
        }
        for (version, name, script) in series.scripts.iter().skip(applied.unwrap_or(0)) {
            transaction.execute(*script).await?;
            let note = format!("INSERT INTO {ledger} (version, name, checksum) VALUES ($1, $2, $3)");
            let note = sqlx::query(AssertSqlSafe(note)).persistent(false);
            note.bind(version).bind(name).bind(checksum(script)).execute(&mut *transaction).await?;
            done.push(*name);
        }
    }
    transaction.commit().await?;
    Ok(done)
}

/// Checks that every script of this version was applied.
pub(super) async fn check(connection: &mut PgConnection) -> Result<(), SchemaError> {
    let mut transaction = transaction::read(connection).await?;
    for series in [&REQUIRED, &COMPATIBLE] {
        let applied = series.applied(&mut transaction).await?;
        if let Some((_, name, _)) = series.scripts.get(applied.unwrap_or(0)) {
            return Err(SchemaError::Missing { name });
        }
    }
    Ok(transaction.rollback().await?)
}

impl Series {
    /// Returns how many scripts were applied, or `None` if there is no ledger. They must be the first ones of
    /// the series, unchanged.
    async fn applied(&self, connection: &mut PgConnection) -> Result<Option<usize>, SchemaError> {
        let exists = sqlx::query_scalar::<_, bool>("SELECT to_regclass($1) IS NOT NULL").persistent(false);
        if !exists.bind(self.ledger).fetch_one(&mut *connection).await? {
            return Ok(None);
        }
        let rows = format!("SELECT version, checksum FROM {} ORDER BY version", self.ledger);
        let rows = sqlx::query(AssertSqlSafe(rows)).persistent(false).fetch_all(connection).await?;
        for (at, row) in rows.iter().enumerate() {
            let version: i64 = row.try_get(0)?;
            let found: Vec<u8> = row.try_get(1)?;
            match self.scripts.get(at) {
                Some((known, name, script)) if *known == version => {
                    if found != checksum(script) {
                        return Err(SchemaError::Differs { name });
                    }
                }
                None if self.allows_newer => {}
                _ => return Err(SchemaError::Unknown { version }),
            }
        }
        Ok(Some(rows.len()))
    }
}

fn checksum(script: &str) -> Vec<u8> {
    Sha256::digest(script.as_bytes()).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers reject databases where a changed script was applied in its released form.
    #[test]
    fn released_scripts_are_unchanged() {
        let sums: Vec<String> = REQUIRED
            .scripts
            .iter()
            .chain(COMPATIBLE.scripts)
            .map(|(version, name, script)| {
                let hex: String = checksum(script).iter().take(8).map(|byte| format!("{byte:02x}")).collect();
                format!("{version} {name} {hex}")
            })
            .collect();
        let released = [
            "1 archive 68420fb0d579a0bc",
            "2 summarize b1b38129d01dbc70",
            "3 dates cd9435b060eb2c13",
            "4 erased f444dfcee8205132",
            "5 event_ids 43ad582fd5ac1a40",
            "6 expiry 1d7f3f7cf9708554",
            "1 erasure e2cd762b2d029cce",
            "2 tool_links f54bc956ec2b8564",
            "3 taken_back c753c9d1291c067d",
            "4 event_metadata df46afb8e447cb60",
            "5 queue dd0b86ed79a40ddb",
            "6 copies 6d2aa2c58d1958b5",
        ];
        assert_eq!(sums, released);
    }
}
