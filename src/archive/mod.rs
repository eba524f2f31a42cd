//! The archive: copies committed versions of conversations to Postgres in batches, outside the path of
//! requests.
//!
//! Guarantees:
//!
//! - Everything up to an archive watermark was committed in Postgres and is on disk.
//! - The watermarks are replicated, so the next leader of a group continues where the last one stopped.
//! - The rows of a conversation are written in the order of its versions. Writing rows again changes nothing.
//! - If rows differ from those in the archive, only that conversation stops.
//! - Once the rows of an erased conversation are gone, none comes back.
//! - Appends never wait for the archive, and memory does not grow with the backlog.
//!
//! Reading order: `plan` decides what goes next (pure), `rows` makes rows (pure), and `write` writes them
//! over the connections of `postgres`. `batch` takes one batch from the log to its watermarks, `flusher`
//! finds what is lacking and runs the batches. `reconciler` finds out what the archive has lost. `read` reads
//! the archive back, for `verify` and `restore`. `trimmer` trims from the log what the archive holds, `gaps`
//! checks first that it does, and `cold` reads trimmed messages back for clients. `eraser` removes what was
//! erased, and `erased` keeps batches that are under way from bringing it back. `copies`, `statistics` and
//! `vacuum` deal with what deleting a cluster's own rows leaves behind, and `retire` deletes those of
//! another cluster. `service` starts and stops all of them.

mod backoff;
mod batch;
mod cold;
mod copies;
mod erased;
mod eraser;
mod flusher;
mod gaps;
mod jsonb;
mod migrations;
mod pace;
mod plan;
mod postgres;
mod queue;
mod read;
mod reconciler;
mod restore;
mod retire;
mod rows;
mod service;
mod statistics;
mod transaction;
mod trimmer;
mod url;
mod vacuum;
mod verify;
mod write;

use self::backoff::Backoff;
pub use self::cold::cold_store;
pub use self::migrations::SchemaError;
use self::postgres::WriteError;
pub use self::read::ArchivedErasure;
pub use self::restore::{RestoreError, Restored, Target, erasures, restore};
pub use self::retire::retire;
pub use self::service::{Archive, ArchiveSettings, ClusterView, InvalidUrl};
pub use self::verify::{Findings, Log, verify};

/// How often [`migrate`] tries to get its locks, which takes about two minutes in all.
const MIGRATE_ATTEMPTS: u32 = 10;

/// Brings the schema of the archive up to date. Calls `waiting` with the reason before each retry. Returns a
/// line for people that says what was applied.
pub async fn migrate(url: &str, waiting: impl Fn(&SchemaError)) -> Result<String, String> {
    let postgres = postgres::Postgres::new(url, 1).map_err(|error| error.to_string())?;
    let mut backoff = Backoff::default();
    let mut attempts = 1;
    let done = loop {
        match postgres.prepare(true).await {
            Err(WriteError::Schema(locked @ SchemaError::Locked { .. })) if attempts < MIGRATE_ATTEMPTS => {
                waiting(&locked);
                attempts += 1;
                tokio::time::sleep(backoff.failed(u32::MAX)).await;
            }
            done => break done.map_err(|error| error.to_string())?,
        }
    };
    let removed = postgres.remove_statistics(true).await;
    removed.map_err(|error| format!("the schema is up to date, but {error}"))?;
    postgres.close().await;
    if done.is_empty() {
        Ok("the archive's schema is up to date\n".to_owned())
    } else {
        Ok(format!("applied: {}\n", done.join(", ")))
    }
}
