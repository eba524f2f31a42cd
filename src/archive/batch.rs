//! One batch: reads the versions that the archive lacks, writes them in one transaction, and replicates the
//! archive watermarks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use futures_util::future::join_all;
use tokio::time::sleep;
use tracing::{error, warn};

use super::pace;
use super::plan::SendOutcome;
use super::postgres::{FailureKind, Postgres, WriteError};
use super::rows::{Rows, Unreadable};
use super::write::Written;
use crate::conversation::{ChangeKind, ConversationId, MAX_WATERMARKS, Watermark, Watermarks};
use crate::metrics::Metrics;
use crate::shards::placement::group_of;
use crate::shards::{HistoryLimits, HistoryPage, ReadError, Shards, StoredKind, StoredSummary};

/// Approximate size of the message bodies in a batch. While it is written, a batch takes about four times as
/// much memory.
pub(super) const BATCH_BYTES: u64 = 4 << 20;

/// When Postgres does not respond, the age of the archive's lag is read from the conversations' logs. Only
/// the first conversations of a batch are read for this, and only a few versions of each.
const WAITING_LONGEST: usize = 16;
const FIRST_VERSIONS: HistoryLimits = HistoryLimits { versions: 16, bytes: 64 << 10 };

/// What a batch needs to run.
#[derive(Clone)]
pub(super) struct Context {
    pub(super) shards: Shards,
    pub(super) postgres: Postgres,
    pub(super) metrics: Metrics,
    pub(super) cluster: u128,
    pub(super) batch_rows: usize,
    /// Whether the row of a copy omits its body, which readers then take from the row of the original.
    pub(super) is_compact: bool,
}

/// The result of a batch.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) outcomes: Vec<(ConversationId, SendOutcome)>,
    /// An error that keeps the archive as a whole from making progress.
    pub(super) failure: Option<Failure>,
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) kind: FailureKind,
    pub(super) why: String,
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        Self { kind: error.kind(), why: error.to_string() }
    }
}

/// The part of a batch that belongs to one conversation.
struct BatchShare {
    id: ConversationId,
    page: HistoryPage,
    /// The archived version that Postgres reported. `page` begins right after it.
    held: Option<u64>,
    /// The last version in `page`.
    upto: u64,
}

impl BatchShare {
    fn add_to(&self, rows: &mut Rows) -> Result<(), Unreadable> {
        rows.add(&self.id, &self.page)?;
        rows.add_standing(&self.id, &self.page.description, self.held, self.upto);
        Ok(())
    }
}

/// When the first message in this page was appended.
fn oldest_ms(page: &HistoryPage) -> Option<u64> {
    page.versions.iter().find_map(|version| match &version.kind {
        StoredKind::Event { message, .. } => Some(message.inserted_at_ms),
        _ => None,
    })
}

/// Runs one batch, then pauses so that appends of clients get the CPU.
pub(super) async fn paced(context: Context, ids: Vec<ConversationId>) -> Report {
    let shards = context.shards.clone();
    let metrics = context.metrics.clone();
    let begun = Instant::now();
    let before = metrics.appended_events_total.get();
    let report = run(context, ids).await;
    let appended = metrics.appended_events_total.get() - before;
    sleep(pace::pause(begun.elapsed(), appended, shards.unarchived_versions())).await;
    report
}

/// Runs one batch of these conversations.
async fn run(context: Context, ids: Vec<ConversationId>) -> Report {
    let mut report = Report { outcomes: Vec::with_capacity(ids.len()), failure: None };
    let held = match context.postgres.archived(context.cluster, &ids.iter().collect::<Vec<_>>()).await {
        Ok(held) => held,
        Err(error) => return report_unreachable(&context, ids, error).await,
    };
    let mut shares = read(&context, ids, &held, &mut report).await;
    if let Err(error) = write_all(&context, &mut shares, &mut report).await {
        report.failure = Some(error.into());
        let failed =
            |share: BatchShare| (share.id, SendOutcome::Failed { oldest_ms: oldest_ms(&share.page) });
        report.outcomes.extend(shares.into_iter().map(failed));
        return report;
    }
    watermark(&context, shares, &mut report).await;
    report
}

/// Reports a batch as failed because Postgres did not return what it holds. To measure the lag anyway, reads
/// the conversations that have waited longest, from their archive watermarks on.
async fn report_unreachable(context: &Context, ids: Vec<ConversationId>, error: WriteError) -> Report {
    let mut outcomes = Vec::with_capacity(ids.len());
    for (n, id) in ids.into_iter().enumerate() {
        let page = if n < WAITING_LONGEST {
            context.shards.unarchived(&id, Some(u64::MAX), FIRST_VERSIONS).await.ok().flatten()
        } else {
            None
        };
        outcomes.push((id, SendOutcome::Failed { oldest_ms: page.as_ref().and_then(oldest_ms) }));
    }
    Report { outcomes, failure: Some(error.into()) }
}

/// Reads what the archive lacks, up to the limits of a batch.
async fn read(
    context: &Context,
    ids: Vec<ConversationId>,
    held: &HashMap<String, u64>,
    report: &mut Report,
) -> Vec<BatchShare> {
    let mut left = HistoryLimits { versions: context.batch_rows, bytes: BATCH_BYTES };
    let mut shares = Vec::with_capacity(ids.len());
    for id in ids {
        if left.versions == 0 || left.bytes == 0 {
            report.outcomes.push((id, SendOutcome::Untouched));
            continue;
        }
        let held = held.get(id.as_str()).copied();
        let page = match context.shards.unarchived(&id, held, left).await {
            Ok(Some(page)) => page,
            Ok(None) => {
                report.outcomes.push((id, SendOutcome::Gone));
                continue;
            }
            // A fork is read from its source, whose group may have no leader.
            Err(ReadError::Unavailable(_)) => {
                report.outcomes.push((id, SendOutcome::HeldUp));
                continue;
            }
            Err(error) => {
                report.failure = Some(Failure { kind: FailureKind::Log, why: error.to_string() });
                report.outcomes.push((id, SendOutcome::Failed { oldest_ms: None }));
                continue;
            }
        };
        let Some(last) = page.versions.last() else {
            report.outcomes.push((id, SendOutcome::Gone));
            continue;
        };
        left.versions = left.versions.saturating_sub(page.versions.len());
        left.bytes = left.bytes.saturating_sub(bytes(&page));
        shares.push(BatchShare { held: held.min(page.archived_version), upto: last.version, id, page });
    }
    // Concurrent transactions that touch the same rows lock them in one order, so they cannot deadlock.
    shares.sort_unstable_by(|a, b| a.id.cmp(&b.id));
    shares
}

fn bytes(page: &HistoryPage) -> u64 {
    let of = |kind: &StoredKind| match kind {
        StoredKind::Event { message, .. } => message.body.len(),
        StoredKind::Change(ChangeKind::Compaction(StoredSummary { replacement, .. })) => {
            replacement.iter().map(|m| m.body.len()).sum()
        }
        _ => 0,
    };
    page.versions.iter().map(|version| of(&version.kind) as u64).sum()
}

/// Writes all shares. Conversations that the archive contradicts, or whose messages cannot be read, are
/// removed from `shares` and reported as conflicts. Those that must wait for an erasure are removed, too.
async fn write_all(
    context: &Context,
    shares: &mut Vec<BatchShare>,
    report: &mut Report,
) -> Result<(), WriteError> {
    loop {
        let mut rows = Rows::default();
        let mut unreadable = BTreeSet::new();
        for share in shares.iter() {
            if let Err(error) = share.add_to(&mut rows) {
                let id = error.id.as_str();
                error!(event = "archive_unreadable", conversation_id = id, version = error.version, %error);
                context.metrics.archive_failures.of(FailureKind::Data as usize).inc();
                unreadable.insert(share.id.as_str().to_owned());
            }
        }
        if context.is_compact {
            rows.events.compact();
        }
        let (out, outcome) = if !unreadable.is_empty() {
            (unreadable, SendOutcome::Conflict)
        } else if shares.is_empty() {
            return Ok(());
        } else {
            match counted(context, context.postgres.write(context.cluster, &rows)).await {
                Err(WriteError::Conflict(ids)) => {
                    for id in &ids {
                        error!(event = "archive_conflict", conversation_id = id.as_str());
                    }
                    context
                        .metrics
                        .archive_failures
                        .of(FailureKind::Conflict as usize)
                        .inc_by(ids.len() as u64);
                    (ids, SendOutcome::Conflict)
                }
                Err(WriteError::Erased(ids)) => (ids, SendOutcome::HeldUp),
                Err(error) if error.kind() == FailureKind::Data => {
                    warn!(event = "archive_rows_refused", rows = rows.len(), %error);
                    context.metrics.archive_failures.of(FailureKind::Data as usize).inc();
                    write_each(context, shares, report).await;
                    return Ok(());
                }
                done => return done.map(drop),
            }
        };
        let (kept, taken) = std::mem::take(shares).into_iter().partition(|s| !out.contains(s.id.as_str()));
        *shares = kept;
        report.outcomes.extend(taken.into_iter().map(|share| (share.id, outcome)));
    }
}

/// Writes each share in its own transaction, so that rows which Postgres rejects hold up no other
/// conversation.
async fn write_each(context: &Context, shares: &mut Vec<BatchShare>, report: &mut Report) {
    let mut kept = Vec::with_capacity(shares.len());
    let mut failed = None;
    for share in std::mem::take(shares) {
        let mut rows = Rows::default();
        if failed.is_some() || share.add_to(&mut rows).is_err() {
            report.outcomes.push((share.id, SendOutcome::Failed { oldest_ms: None }));
            continue;
        }
        match counted(context, context.postgres.write_one(context.cluster, &mut rows)).await {
            Ok(_) => kept.push(share),
            Err(WriteError::Erased(_)) => report.outcomes.push((share.id, SendOutcome::HeldUp)),
            Err(error) => {
                let stops = matches!(error.kind(), FailureKind::Conflict | FailureKind::Data);
                let event = if stops { "archive_conflict" } else { "archive_share_failed" };
                error!(event, conversation_id = share.id.as_str(), %error);
                context.metrics.archive_failures.of(error.kind() as usize).inc();
                if stops {
                    report.outcomes.push((share.id, SendOutcome::Conflict));
                } else {
                    let oldest_ms = oldest_ms(&share.page);
                    report.outcomes.push((share.id, SendOutcome::Failed { oldest_ms }));
                    failed = Some(Failure::from(error));
                }
            }
        }
    }
    if failed.is_some() {
        report.failure = failed;
    }
    *shares = kept;
}

/// Does a write, and counts in the metrics what it has written and how long it took.
pub(super) async fn counted(
    context: &Context,
    write: impl Future<Output = Result<Written, WriteError>>,
) -> Result<Written, WriteError> {
    let begun = Instant::now();
    let written = write.await?;
    let metrics = &context.metrics;
    metrics.archive_flush_seconds.observe(begun.elapsed().as_secs_f64());
    metrics.archive_batch_rows.observe(written.attempted as f64);
    metrics.archive_rows_attempted_total.inc_by(written.attempted);
    metrics.archive_rows_inserted_total.inc_by(written.inserted);
    Ok(written)
}

/// Replicates the archive watermarks: one entry for each group, or more if a group has over
/// [`MAX_WATERMARKS`].
async fn watermark(context: &Context, shares: Vec<BatchShare>, report: &mut Report) {
    let mut groups: BTreeMap<u16, Vec<BatchShare>> = BTreeMap::new();
    for share in shares {
        groups.entry(group_of(&share.id)).or_default().push(share);
    }
    let mut entries = Vec::new();
    for (group, mut shares) in groups {
        while !shares.is_empty() {
            let rest = shares.split_off(shares.len().min(MAX_WATERMARKS));
            entries.push((group, std::mem::replace(&mut shares, rest)));
        }
    }
    let replicated = join_all(entries.iter().map(|(group, shares)| {
        let watermark = |share: &BatchShare| Watermark { id: share.id.clone(), archived_version: share.upto };
        context.shards.watermark(*group, Watermarks::new(shares.iter().map(watermark).collect()))
    }));
    for ((_, shares), replicated) in entries.iter().zip(replicated.await) {
        if let Err(error) = &replicated {
            report.failure = Some(Failure { kind: FailureKind::Mark, why: error.to_string() });
        }
        for share in shares {
            let outcome = match replicated {
                Ok(()) => SendOutcome::Sent { behind: share.page.description.version - share.upto },
                Err(_) => SendOutcome::Failed { oldest_ms: oldest_ms(&share.page) },
            };
            report.outcomes.push((share.id.clone(), outcome));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store;
    use crate::tokens::Estimator;

    #[tokio::test]
    async fn a_log_that_could_not_be_read_is_reported_whatever_is_written() {
        let context = Context {
            shards: Shards::new(
                store::Failure::default(),
                Duration::from_secs(1),
                Estimator::parse("chars:4").unwrap(),
            ),
            // There is nothing to write, so it does not connect. No server could have this socket.
            postgres: Postgres::new("postgres://fastpaca@localhost/archive?host=/dev/null", 1).unwrap(),
            metrics: Metrics::new(),
            cluster: 1,
            batch_rows: 1,
            is_compact: false,
        };
        let failure = Failure { kind: FailureKind::Log, why: "damaged".to_owned() };
        let mut report = Report { outcomes: Vec::new(), failure: Some(failure) };
        write_each(&context, &mut Vec::new(), &mut report).await;
        assert_eq!(report.failure.map(|failure| failure.kind), Some(FailureKind::Log));
    }
}
