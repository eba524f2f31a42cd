//! Gaps in the archive: checks that the archive still holds what is about to be trimmed, and sends again what
//! it has lost.
//!
//! The archive watermark only says what was committed once. The rows can be missing afterwards: a standby was
//! promoted without the newest commits, the database was restored to an earlier time, or the URL names
//! another database. The check reads the same rows that a client's read of a trimmed message would, and
//! compares their length and checksum with the log.

use std::collections::HashMap;
use std::time::Instant;

use bytes::Bytes;
use tokio::time::sleep;

use super::batch::{self, BATCH_BYTES, Context};
use super::postgres::{FailureKind, WriteError};
use super::rows::{Rows, Unreadable};
use super::write::Written;
use crate::conversation::{ConversationId, Location};
use crate::shards::{HistoryLimits, ReadError};

/// Limit of one query, so that a response arrives within seconds even over a slow connection. After each
/// response the archive gets a pause as long as the query took.
const QUERY_LIMITS: HistoryLimits = HistoryLimits { versions: 512, bytes: 1 << 20 };

/// Why the archive could not be checked or repaired.
#[derive(Debug, thiserror::Error)]
pub(super) enum GapError {
    #[error(transparent)]
    Log(#[from] ReadError),
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error(transparent)]
    Archive(#[from] WriteError),
}

impl GapError {
    pub(super) fn kind(&self) -> FailureKind {
        match self {
            Self::Log(_) => FailureKind::Log,
            Self::Unreadable(_) => FailureKind::Data,
            Self::Archive(error) => error.kind(),
        }
    }
}

/// How much of the requested events the archive holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Held {
    /// Every event up to this one. The next one is missing or differs.
    Until(u64),
    All,
    /// The group is not led here, or the conversation does not exist.
    Gone,
}

/// Checks the events after `after_seq`, up to and including `upto_seq`.
pub(super) async fn held(
    context: &Context,
    id: &ConversationId,
    mut after_seq: u64,
    upto_seq: u64,
) -> Result<Held, GapError> {
    while after_seq < upto_seq {
        let begun = Instant::now();
        let wanted = context.shards.locations(id, after_seq, upto_seq, QUERY_LIMITS).await?;
        if wanted.is_empty() {
            return Ok(Held::Gone);
        }
        let seqs: Vec<u64> = wanted.iter().map(|(seq, _)| *seq).collect();
        let found = context.postgres.bodies(context.cluster, id, &seqs).await?.into_iter().collect();
        let held = held_of(after_seq, &wanted, &found);
        if held < after_seq + wanted.len() as u64 {
            return Ok(Held::Until(held));
        }
        after_seq = held;
        sleep(begun.elapsed()).await;
    }
    Ok(Held::All)
}

/// The last event of the unbroken run after `after_seq` whose bodies in the archive equal those in the log.
fn held_of(after_seq: u64, wanted: &[(u64, Location)], found: &HashMap<u64, Bytes>) -> u64 {
    let is_held = |(next, (seq, at)): &(u64, &(u64, Location))| {
        next == seq && found.get(seq).is_some_and(|body| at.is_of(body))
    };
    after_seq + (after_seq + 1..).zip(wanted).take_while(is_held).count() as u64
}

/// Sends one batch of already archived versions again, starting after event `after_seq`. The
/// `archived_version` in Postgres stays as it is, because earlier rows may be missing too.
pub(super) async fn send_again(
    context: &Context,
    id: &ConversationId,
    after_seq: u64,
) -> Result<Written, GapError> {
    let limits = HistoryLimits { versions: context.batch_rows, bytes: BATCH_BYTES };
    let Some(page) = context.shards.archived_after(id, after_seq, limits).await? else {
        return Ok(Written::default());
    };
    let mut rows = Rows::default();
    rows.add(id, &page)?;
    if rows.len() == 0 {
        return Ok(Written::default());
    }
    let write = context.postgres.write_one(context.cluster, &mut rows);
    match batch::counted(context, write).await {
        // The conversation must wait for an erasure. The next pass checks it again.
        Err(WriteError::Erased(_)) => Ok(Written::default()),
        written => Ok(written?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_held_range_ends_before_a_missing_or_different_event() {
        let body = |seq: u64| Bytes::from(format!("body {seq}"));
        let wanted = |seqs: &[u64]| -> Vec<(u64, Location)> {
            let at = |body: &Bytes| Location {
                len: body.len() as u32,
                crc: crc32c::crc32c(body),
                ..Location::default()
            };
            seqs.iter().map(|seq| (*seq, at(&body(*seq)))).collect()
        };
        let all: HashMap<u64, Bytes> = (1..=9).map(|seq| (seq, body(seq))).collect();
        assert_eq!(held_of(4, &wanted(&[5, 6, 7]), &all), 7);
        assert_eq!(held_of(4, &wanted(&[5, 7]), &all), 5, "the log has a gap");
        assert_eq!(held_of(4, &wanted(&[6]), &all), 4);
        let mut lacks = all.clone();
        lacks.remove(&6);
        assert_eq!(held_of(4, &wanted(&[5, 6, 7]), &lacks), 5);
        let differs = |body: &'static [u8]| {
            let mut differs = all.clone();
            differs.insert(5, Bytes::from_static(body));
            held_of(4, &wanted(&[5, 6, 7]), &differs)
        };
        assert_eq!((differs(b"body 6"), differs(b"body 5 "), differs(b"body 5")), (4, 4, 7));
        assert_eq!(held_of(0, &wanted(&[1]), &HashMap::new()), 0);
    }
}
