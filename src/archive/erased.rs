//! Records the cluster's erasures in the archive, and deletes their rows.
//!
//! Erasures are noted in a table before anything is deleted. Every transaction that writes rows checks that
//! table first, under a lock that it shares with other writers. To note an erasure, the eraser takes the lock
//! exclusively. So rows that were read from the log before an erasure cannot be written after it is noted.
//!
//! Nodes only keep a digest of an erased conversation's ID. The archive finds the ID by the digest. The
//! conversation's own row is deleted last, so that the ID can be found until nothing is left.

use std::collections::BTreeSet;

use sqlx::postgres::{PgArguments, PgConnection, PgRow};
use sqlx::query::Query;
use sqlx::{Executor, Row};
use uuid::Uuid;

use super::postgres::{WriteError, within};
use super::rows::ReadState;
use super::{copies, transaction};
use crate::conversation::ErasureRecord;

/// Rows deleted in one transaction.
const ROWS_AT_A_TIME: i64 = 5_000;

/// An erased conversation or a redacted message, with the id that the archive has for it.
#[derive(Debug, Clone)]
pub(super) struct Doomed {
    pub(super) id: String,
    pub(super) erased: ErasureRecord,
}

/// The key of a cluster's advisory lock. Each cluster has its own.
fn lock_of(cluster: Uuid) -> i64 {
    let (high, low) = cluster.as_u64_pair();
    (high ^ low) as i64
}

const REJECTED: &str = "SELECT r.n
    FROM unnest($2::bytea[], $3::bigint[]) WITH ORDINALITY AS r (digest, changed_index, n)
    WHERE EXISTS (
        SELECT FROM fastpaca.erased AS e
        WHERE e.cluster_id = $1 AND e.digest = r.digest
            AND (e.log_index > r.changed_index OR (e.seq = 0 AND NOT e.rows_gone)))";

/// Takes the lock of writers, and returns the conversations that must not be written: they were read before
/// they were erased, or rows of an earlier one by the same id are still there. Call this before anything is
/// written.
pub(super) async fn rejected(
    connection: &mut PgConnection,
    cluster: Uuid,
    states: &[ReadState],
) -> Result<BTreeSet<String>, sqlx::Error> {
    let lock = sqlx::query("SELECT pg_advisory_xact_lock_shared($1)").persistent(false);
    lock.bind(lock_of(cluster)).execute(&mut *connection).await?;
    let digests: Vec<Vec<u8>> = states.iter().map(|state| state.id.digest().to_vec()).collect();
    let changed: Vec<i64> = states.iter().map(|state| state.changed_index as i64).collect();
    let query = sqlx::query(REJECTED).persistent(false).bind(cluster).bind(digests).bind(changed);
    let rows = query.fetch_all(connection).await?;
    let id = |row: &PgRow| {
        let number: i64 = row.try_get(0)?;
        Ok(states[number as usize - 1].id.as_str().to_owned())
    };
    rows.iter().map(id).collect()
}

const OF_EARLIER: &str = "SELECT r.id FROM unnest($2::text[], $3::bigint[]) AS r (id, first_version)
    WHERE EXISTS (
        SELECT FROM fastpaca.events AS e
        WHERE e.cluster_id = $1 AND e.conversation_id = r.id AND e.seq = 1 AND e.version < r.first_version)";

/// The conversations whose events would collide with those of an earlier conversation with the same ID,
/// because that one's erasure is not noted yet.
pub(super) async fn of_earlier(
    connection: &mut PgConnection,
    cluster: Uuid,
    states: &[ReadState],
) -> Result<BTreeSet<String>, sqlx::Error> {
    let state = |state: &ReadState| (state.id.as_str().to_owned(), state.first_version as i64);
    let (ids, first_versions): (Vec<String>, Vec<i64>) = states.iter().map(state).unzip();
    let query = sqlx::query(OF_EARLIER).persistent(false).bind(cluster).bind(ids).bind(first_versions);
    query.fetch_all(connection).await?.iter().map(|row| row.try_get(0)).collect()
}

const OPEN: &str = "SELECT r.n
    FROM unnest($2::bytea[], $3::bigint[], $4::bigint[]) WITH ORDINALITY AS r (digest, seq, log_index, n)
    WHERE NOT EXISTS (
        SELECT FROM fastpaca.erased AS e
        WHERE e.cluster_id = $1 AND e.digest = r.digest AND e.seq = r.seq AND e.log_index >= r.log_index
            AND e.rows_gone)
    ORDER BY r.n";

/// A writing transaction that begins meanwhile waits for this lock, so it must not take long.
const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '5s'";

const NOTE: &str = "INSERT INTO fastpaca.erased AS known
        (cluster_id, digest, seq, below_version, log_group, log_index, rows_gone)
    SELECT $1, r.digest, r.seq, r.below_version, $2, r.log_index, false
    FROM unnest($3::bytea[], $4::bigint[], $5::bigint[], $6::bigint[])
        AS r (digest, seq, below_version, log_index)
    ON CONFLICT (cluster_id, digest, seq) DO UPDATE SET
        below_version = excluded.below_version, log_index = excluded.log_index, rows_gone = false
    WHERE known.log_index < excluded.log_index";

const IDS: &str = "SELECT known.id, r.n
    FROM unnest($2::bytea[]) WITH ORDINALITY AS r (digest, n)
    CROSS JOIN LATERAL (
        SELECT c.id FROM fastpaca.conversations AS c
        WHERE c.cluster_id = $1 AND fastpaca.id_digest(c.id) = r.digest
        UNION
        SELECT c.conversation_id FROM fastpaca.changes AS c
        WHERE c.cluster_id = $1 AND c.kind = 'created' AND fastpaca.id_digest(c.conversation_id) = r.digest
    ) AS known (id)";

/// An erasure with the log index of its entry.
pub(super) type LoggedErasure = (u64, ErasureRecord);

/// Notes what a group has erased. Returns what the archive may still have of it.
pub(super) async fn note(
    connection: &mut PgConnection,
    cluster: Uuid,
    group: u16,
    erasures: &[LoggedErasure],
) -> Result<Vec<Doomed>, WriteError> {
    let open = within(open(connection, cluster, erasures)).await?;
    if open.is_empty() {
        return Ok(Vec::new());
    }
    let noted = within(note_open(connection, cluster, group, &open)).await;
    noted.map_err(|error| if error.is_lock_timeout() { WriteError::Writing } else { error })?;
    within(find(connection, cluster, open)).await
}

async fn open(
    connection: &mut PgConnection,
    cluster: Uuid,
    erasures: &[LoggedErasure],
) -> Result<Vec<LoggedErasure>, sqlx::Error> {
    let Columns { digest, seq, log_index, .. } = Columns::of(erasures);
    let query = sqlx::query(OPEN).persistent(false).bind(cluster).bind(digest).bind(seq).bind(log_index);
    let mut transaction = transaction::read(connection).await?;
    let rows = query.fetch_all(&mut *transaction).await?;
    transaction.rollback().await?;
    // A newer erasure of the same conversation or event covers the older ones.
    let mut open: Vec<LoggedErasure> = Vec::with_capacity(rows.len());
    for row in rows {
        let (at, record) = erasures[row.try_get::<i64, _>(0)? as usize - 1];
        open.retain(|(_, other)| (other.id, other.seq) != (record.id, record.seq));
        open.push((at, record));
    }
    Ok(open)
}

async fn note_open(
    connection: &mut PgConnection,
    cluster: Uuid,
    group: u16,
    open: &[LoggedErasure],
) -> Result<(), sqlx::Error> {
    let mut transaction = transaction::write(connection).await?;
    transaction.execute(LOCK_TIMEOUT).await?;
    let lock = sqlx::query("SELECT pg_advisory_xact_lock($1)").persistent(false);
    lock.bind(lock_of(cluster)).execute(&mut *transaction).await?;
    let Columns { digest, seq, below_version, log_index } = Columns::of(open);
    let query = sqlx::query(NOTE).persistent(false).bind(cluster).bind(i32::from(group));
    let query = query.bind(digest).bind(seq).bind(below_version).bind(log_index);
    query.execute(&mut *transaction).await?;
    transaction.commit().await
}

async fn find(
    connection: &mut PgConnection,
    cluster: Uuid,
    open: Vec<LoggedErasure>,
) -> Result<Vec<Doomed>, sqlx::Error> {
    let mut transaction = transaction::read(connection).await?;
    let query = sqlx::query(IDS).persistent(false).bind(cluster).bind(Columns::of(&open).digest);
    let rows = query.fetch_all(&mut *transaction).await?;
    transaction.rollback().await?;
    let doomed = |row: &PgRow| {
        let (_, erased) = open[row.try_get::<i64, _>(1)? as usize - 1];
        Ok(Doomed { id: row.try_get(0)?, erased })
    };
    rows.iter().map(doomed).collect()
}

/// Events go first, since the creation among the changes may be needed to find the id again.
const DELETE_ROWS: [&str; 2] = [
    "DELETE FROM fastpaca.events WHERE ctid = ANY (ARRAY(
        SELECT known.location FROM unnest($2::text[], $3::bigint[]) AS r (id, below_version)
        CROSS JOIN LATERAL (
            SELECT e.ctid AS location FROM fastpaca.events AS e
            WHERE e.cluster_id = $1 AND e.conversation_id = r.id AND e.version < r.below_version LIMIT $4
        ) AS known LIMIT $4))",
    "DELETE FROM fastpaca.changes WHERE ctid = ANY (ARRAY(
        SELECT known.location FROM unnest($2::text[], $3::bigint[]) AS r (id, below_version)
        CROSS JOIN LATERAL (
            SELECT c.ctid AS location FROM fastpaca.changes AS c
            WHERE c.cluster_id = $1 AND c.conversation_id = r.id AND c.version < r.below_version
            ORDER BY c.version DESC LIMIT $4
        ) AS known LIMIT $4))",
];

const DELETE_CONVERSATIONS: &str = "DELETE FROM fastpaca.conversations AS c
    USING unnest($2::text[], $3::bigint[]) AS r (id, below_version)
    WHERE c.cluster_id = $1 AND c.id = r.id AND c.version < r.below_version";

/// Deletes all rows of erased conversations. Returns how many there were.
pub(super) async fn delete(
    connection: &mut PgConnection,
    cluster: Uuid,
    doomed: &[Doomed],
) -> Result<u64, WriteError> {
    if doomed.is_empty() {
        return Ok(0);
    }
    let ids: Vec<String> = doomed.iter().map(|doomed| doomed.id.clone()).collect();
    within(copies::relate(connection, cluster, &ids)).await?;
    let whole = doomed.iter().filter(|doomed| doomed.erased.seq == 0);
    let below = |doomed: &Doomed| (doomed.id.clone(), doomed.erased.erasure.next_version as i64);
    let (ids, below): (Vec<String>, Vec<i64>) = whole.map(below).unzip();
    if ids.is_empty() {
        return Ok(0);
    }
    delete_below(connection, cluster, &ids, &below).await
}

/// Deletes each conversation's rows below a version, in many short transactions. Returns how many there were.
pub(super) async fn delete_below(
    connection: &mut PgConnection,
    cluster: Uuid,
    ids: &[String],
    below: &[i64],
) -> Result<u64, WriteError> {
    let mut deleted = 0;
    for sql in DELETE_ROWS {
        loop {
            let query = sqlx::query(sql).persistent(false).bind(cluster).bind(ids).bind(below);
            match within(execute(connection, query.bind(ROWS_AT_A_TIME))).await? {
                0 => break,
                rows => deleted += rows,
            }
        }
    }
    let query = sqlx::query(DELETE_CONVERSATIONS).persistent(false).bind(cluster).bind(ids).bind(below);
    Ok(deleted + within(execute(connection, query)).await?)
}

const GONE: &str = "WITH gone AS (
        UPDATE fastpaca.erased AS e SET rows_gone = true
        FROM unnest($2::bytea[], $3::bigint[], $4::bigint[]) AS r (digest, seq, log_index)
        WHERE e.cluster_id = $1 AND e.digest = r.digest AND e.seq = r.seq AND e.log_index <= r.log_index
            AND NOT e.rows_gone
        RETURNING 1)
    INSERT INTO fastpaca.pending_vacuum (cluster_id) SELECT $1 WHERE EXISTS (SELECT FROM gone)
    ON CONFLICT (cluster_id) DO UPDATE SET last_deleted_at = clock_timestamp()";

/// Notes that no rows are left of these erasures, and that their space has to be vacuumed.
pub(super) async fn gone(
    connection: &mut PgConnection,
    cluster: Uuid,
    erasures: &[LoggedErasure],
) -> Result<(), WriteError> {
    let Columns { digest, seq, log_index, .. } = Columns::of(erasures);
    let query = sqlx::query(GONE).persistent(false).bind(cluster).bind(digest).bind(seq).bind(log_index);
    within(execute(connection, query)).await.map(drop)
}

const FORGET: &str = "DELETE FROM fastpaca.erased AS e
    USING unnest($2::integer[], $3::bigint[]) AS r (log_group, upto)
    WHERE e.cluster_id = $1 AND e.log_group = r.log_group AND e.log_index <= r.upto";

/// Forgets the erasures that the cluster has forgotten: for each group, those up to a log index.
pub(super) async fn forget(
    connection: &mut PgConnection,
    cluster: Uuid,
    forgotten: &[(u16, u64)],
) -> Result<(), WriteError> {
    let column = |(group, upto): &(u16, u64)| (i32::from(*group), *upto as i64);
    let (groups, upto): (Vec<i32>, Vec<i64>) = forgotten.iter().map(column).unzip();
    let query = sqlx::query(FORGET).persistent(false).bind(cluster).bind(groups).bind(upto);
    within(execute(connection, query)).await.map(drop)
}

/// Runs one statement in a transaction of its own. Returns the number of rows that it has changed.
async fn execute(
    connection: &mut PgConnection,
    query: Query<'_, sqlx::Postgres, PgArguments>,
) -> Result<u64, sqlx::Error> {
    let mut transaction = transaction::write(connection).await?;
    let done = query.execute(&mut *transaction).await?;
    transaction.commit().await?;
    Ok(done.rows_affected())
}

/// Erasures as one array for each column, for binding to `unnest`.
pub(super) struct Columns {
    pub(super) digest: Vec<Vec<u8>>,
    pub(super) seq: Vec<i64>,
    pub(super) below_version: Vec<i64>,
    pub(super) log_index: Vec<i64>,
}

impl Columns {
    pub(super) fn of(erasures: &[LoggedErasure]) -> Self {
        let number = |of: fn(&LoggedErasure) -> u64| erasures.iter().map(|entry| of(entry) as i64).collect();
        Self {
            digest: erasures.iter().map(|(_, record)| record.id.to_vec()).collect(),
            seq: number(|(_, record)| record.seq),
            below_version: number(|(_, record)| record.erasure.next_version),
            log_index: number(|(at, _)| *at),
        }
    }
}
