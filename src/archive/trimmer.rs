//! The trimmer: trims conversations of the groups led here to their newest messages, once the archive holds
//! the rest.
//!
//! The trimmer only proposes; applying the entry decides what may be trimmed. That decision knows only the
//! archive watermark, which says what was written to the archive once. So the trimmer checks before each
//! proposal that the archive still holds the events. If the archive does not respond, nothing is trimmed.
//! What the archive has lost is sent again.
//!
//! The trimmer scans all records again and again, so it needs no state of its own. It limits its load by a
//! pause after every scan, every query and every entry.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::batch::Context;
use super::gaps::{self, GapError, Held};
use super::pace::{IDLE_INTERVALS, SCAN_PAUSE};
use super::postgres::{FailureKind, Postgres};
use super::service::ClusterView;
use crate::conversation::{ConversationId, EVENT_RUN, MAX_TRIMS, Trims};
use crate::logging::Retried;
use crate::metrics::Metrics;
use crate::shards::{Shards, Trimmable};

/// Approximate number of events that one entry trims. Applying it takes a few milliseconds under the group's
/// lock.
const ENTRY_EVENTS: u64 = 16_384;
/// Pause after an entry: a node trims at most about 80,000 events a second.
const ENTRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of conversations that one pass logs. Others are only counted.
const TOLD_MAX: u64 = 100;

pub(super) struct Trimmer {
    pub(super) shards: Shards,
    pub(super) postgres: Postgres,
    pub(super) metrics: Metrics,
    /// Number of newest messages that stay in each conversation.
    pub(super) keep: u64,
    /// Number of rows sent again in one transaction.
    pub(super) batch_rows: usize,
    pub(super) flush_interval: Duration,
    pub(super) cluster: Arc<dyn ClusterView>,
    pub(super) trims: Retried,
}

/// The state of one pass over all records.
struct Pass {
    context: Context,
    /// Number of events trimmed, plus rows sent again that were missing.
    moved: u64,
    /// Number of conversations that were not trimmed as far as their watermarks allow.
    rejected: u64,
    /// False after the archive rejected rows for a reason that concerns all conversations.
    writable: bool,
}

/// A range of a conversation's events that the archive lacks.
struct Gap {
    id: ConversationId,
    /// The last event that the archive holds before the gap.
    after_seq: u64,
}

impl Trimmer {
    pub(super) async fn run(self, stop: CancellationToken) {
        let passes = async {
            loop {
                let moved = self.pass().await;
                sleep(self.flush_interval * if moved > 0 { 1 } else { IDLE_INTERVALS }).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = passes => {}
        }
    }

    /// Scans every record of the groups led here once, or until the archive does not respond. Returns the
    /// number of events trimmed and rows sent again.
    async fn pass(&self) -> u64 {
        let Some(cluster) = self.cluster.id() else { return 0 };
        let context = Context {
            shards: self.shards.clone(),
            postgres: self.postgres.clone(),
            metrics: self.metrics.clone(),
            cluster,
            batch_rows: self.batch_rows,
            // What is sent again must not depend on other rows, which may be lost too.
            is_compact: false,
        };
        let mut pass = Pass { context, moved: 0, rejected: 0, writable: true };
        for group in self.shards.led_groups() {
            match self.look(group, &mut pass).await {
                Ok(()) => {}
                Err(GapError::Archive(error)) => {
                    warn!(event = "trim_check_failed", kind = ?error.kind(), %error);
                    break;
                }
                Err(error) => warn!(event = "trim_look_failed", group, %error),
            }
        }
        pass.moved
    }

    /// Scans every record of a group.
    async fn look(&self, group: u16, pass: &mut Pass) -> Result<(), GapError> {
        let mut after: Option<ConversationId> = None;
        loop {
            let begun = Instant::now();
            let (found, last) = self.shards.look_for_trimmable(group, after, self.keep).await?;
            sleep(begun.elapsed() * SCAN_PAUSE).await;
            for entry in entries(found) {
                self.trim(group, entry, pass).await?;
            }
            after = last;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Trims the conversations of one entry, each as far as the archive holds it.
    async fn trim(&self, group: u16, entry: Vec<Trimmable>, pass: &mut Pass) -> Result<(), GapError> {
        let mut trims = Vec::with_capacity(entry.len());
        let mut gaps = Vec::new();
        for Trimmable { mut trim, events } in entry {
            let frontier = trim.upto_seq - events;
            // The newest trimmed event is checked too. If it is missing, this is not the database that holds
            // the earlier ones.
            match gaps::held(&pass.context, &trim.id, frontier.saturating_sub(1), trim.upto_seq).await? {
                Held::All => {}
                Held::Gone => continue,
                Held::Until(held) => {
                    pass.reject(&trim.id, held + 1);
                    if held < frontier {
                        continue;
                    }
                    gaps.push(Gap { id: trim.id.clone(), after_seq: held });
                    // Trims cover whole runs of events. Less than one run is not worth an entry.
                    trim.upto_seq = held / EVENT_RUN * EVENT_RUN;
                    if trim.upto_seq <= frontier {
                        continue;
                    }
                }
            }
            trims.push(trim);
        }
        if !trims.is_empty() {
            match self.shards.trim(group, Trims::new(self.keep, trims)).await {
                Ok(events) => {
                    self.trims.succeeded();
                    pass.moved += events;
                    self.metrics.trimmed_events_total.inc_by(events);
                }
                Err(error) if self.trims.failed() => warn!(event = "trim_failed", group, %error),
                Err(_) => {}
            }
        }
        for gap in gaps {
            pass.send_again(&gap).await;
        }
        sleep(ENTRY_PAUSE).await;
        Ok(())
    }
}

impl Pass {
    /// Records that a conversation is not trimmed further, because the archive lacks event `seq`.
    fn reject(&mut self, id: &ConversationId, seq: u64) {
        self.context.metrics.trims_refused_total.inc();
        self.rejected += 1;
        if self.rejected <= TOLD_MAX {
            let why = "the archive lacks it, or has it otherwise";
            error!(event = "trim_refused", conversation_id = id.as_str(), seq, "{why}");
        }
    }

    /// Sends one batch of the missing rows. The next pass checks again.
    async fn send_again(&mut self, gap: &Gap) {
        if !self.writable {
            return;
        }
        let Gap { id, after_seq } = gap;
        match gaps::send_again(&self.context, id, *after_seq).await {
            Ok(written) => {
                self.moved += written.inserted;
                if written.inserted > 0 && self.rejected <= TOLD_MAX {
                    let rows = written.inserted;
                    info!(event = "archive_sent_again", conversation_id = id.as_str(), after_seq, rows);
                }
            }
            Err(error) => {
                let kind = error.kind();
                self.context.metrics.archive_failures.of(kind as usize).inc();
                warn!(event = "archive_again_failed", conversation_id = id.as_str(), kind = ?kind, %error);
                // These failures concern one conversation or this node, not the archive.
                let of_archive =
                    !matches!(kind, FailureKind::Conflict | FailureKind::Data | FailureKind::Log);
                self.writable &= !of_archive;
            }
        }
    }
}

/// Splits the conversations into entries of bounded size.
fn entries(found: Vec<Trimmable>) -> Vec<Vec<Trimmable>> {
    let mut entries: Vec<Vec<Trimmable>> = Vec::new();
    let mut events = ENTRY_EVENTS;
    for trimmable in found {
        let more = trimmable.events;
        match entries.last_mut() {
            Some(entry) if entry.len() < MAX_TRIMS && events + more <= ENTRY_EVENTS => {
                entry.push(trimmable);
                events += more;
            }
            _ => {
                entries.push(vec![trimmable]);
                events = more;
            }
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::Trim;

    #[test]
    fn entries_are_bounded_in_events_and_conversations() {
        let lengths = |events: &[u64]| {
            let found = events.iter().enumerate().map(|(n, &events)| Trimmable {
                trim: Trim {
                    id: ConversationId::parse(&format!("c{n:04}")).unwrap(),
                    upto_seq: events,
                    changes: None,
                    system_seq: None,
                },
                events,
            });
            entries(found.collect()).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert!(lengths(&[]).is_empty());
        assert_eq!(lengths(&[8_192, 8_192, 128, 20_000, 1]), [2, 1, 1, 1]);
        assert_eq!(lengths(&[1; 600]), [MAX_TRIMS, 600 - MAX_TRIMS]);
    }
}
