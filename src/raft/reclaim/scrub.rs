//! Scrubs: read all that this node stores, so that damage is found while other replicas are still good.
//!
//! A scrub has one step for each group. A step verifies the group's bodies against their records, wherever
//! they lie, and its share of the segments frame by frame. It only notes damage; [`super::repair`] does the
//! rest. Segments and sealed blocks are read past the page cache, so the repair may still find a good copy
//! there. `cluster/comparison/` then compares the group's replicas.
//!
//! In the background, the steps are spread evenly over the interval, and `scrubbed.json` lets them continue
//! after a restart. A scrub that an operator has requested runs its steps without pauses. Both kinds of scrub
//! keep to the rate limit of reclaiming.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{ReclaimError, Reclaimer};
use crate::clock::now_ms;
use crate::files;
use crate::raft::pace::Pace;
use crate::store::StoreError;

/// Scrubs the files of a node.
pub(crate) struct Scrubber {
    reclaimer: Arc<Reclaimer>,
    file: PathBuf,
    steps: u32,
    pub(in crate::raft) pace: Pace,
    progress: Mutex<Progress>,
    asked: Notify,
}

/// The content of `scrubbed.json`. Times are Unix times in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Progress {
    /// The next step.
    step: u32,
    /// When the last step began.
    stepped_ms: u64,
    /// When the last scrub ended.
    finished_ms: Option<u64>,
    /// Whether an operator waits for this scrub.
    #[serde(skip)]
    is_asked_for: bool,
}

impl Scrubber {
    /// Resumes the progress that is saved in `file`. If the file cannot be read, the first scrub begins.
    pub(crate) fn new(reclaimer: Arc<Reclaimer>, file: PathBuf) -> Self {
        let saved = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let scrubber = Self {
            file,
            steps: reclaimer.slots.iter().count() as u32,
            pace: Pace::new(reclaimer.settings.bytes_per_second),
            progress: Mutex::new(saved.unwrap_or_default()),
            asked: Notify::new(),
            reclaimer,
        };
        scrubber.change(|_| {});
        scrubber
    }

    /// Begins a scrub without pauses, unless one is running.
    pub(crate) fn hurry(&self) {
        self.change(|progress| {
            if !progress.is_asked_for {
                progress.step = 0;
                progress.is_asked_for = true;
            }
        });
        self.asked.notify_one();
    }

    /// Whether a scrub without pauses is running.
    pub(crate) fn is_hurrying(&self) -> bool {
        self.progress.lock().is_asked_for
    }

    /// How much of the current scrub is done.
    pub(crate) fn percent(&self) -> u32 {
        self.progress.lock().step * 100 / self.steps
    }

    /// When the last scrub ended.
    pub(crate) fn finished_ms(&self) -> Option<u64> {
        self.progress.lock().finished_ms
    }

    /// Takes each step when it is due.
    pub(crate) async fn serve(self: Arc<Self>) {
        let reclaimer = &self.reclaimer;
        // Delay the first step, because a node that has just started is busy.
        let mut pause = self.until_due().max(reclaimer.settings.interval);
        while reclaimer.unless_stopped(timeout(pause, self.asked.notified())).await.is_ok() {
            let this = self.clone();
            match reclaimer.blocking(move || this.step()).await {
                Ok(()) => {}
                Err(ReclaimError::Stopped) => return,
                Err(error) => {
                    warn!(event = "scrub_failed", %error);
                    reclaimer.stop_if_index_is_damaged(&error);
                }
            }
            pause = self.until_due();
        }
    }

    fn until_due(&self) -> Duration {
        let progress = *self.progress.lock();
        let between = self.reclaimer.settings.scrub_interval / self.steps;
        if progress.is_asked_for {
            Duration::ZERO
        } else if between.is_zero() {
            Duration::MAX
        } else {
            between.saturating_sub(Duration::from_millis(now_ms().saturating_sub(progress.stepped_ms)))
        }
    }

    /// Takes the next step. A failed step still advances the scrub, so that one group cannot block the
    /// others.
    fn step(&self) -> Result<(), StoreError> {
        let before = *self.progress.lock();
        let stepped_ms = now_ms();
        let verified = self.verify(before.step);
        self.reclaimer.go_on()?;
        // A scrub that an operator has requested has already scheduled all comparisons at its start.
        if !before.is_asked_for {
            self.reclaimer.shared.ask_for_comparison(before.step as u16);
        }
        let is_last = before.step + 1 >= self.steps;
        let mut after = Progress { step: before.step + 1, stepped_ms, ..before };
        if is_last {
            info!(event = "scrub_finished");
            self.reclaimer.shared.damage.assess_again();
            after = Progress { stepped_ms, finished_ms: Some(now_ms()), ..Progress::default() };
        }
        self.change(|progress| {
            // If the progress has changed, an operator has requested a new scrub meanwhile. Keep that
            // progress.
            if *progress == before {
                *progress = after;
            }
        });
        if !after.is_asked_for {
            files::replace(&self.file, &serde_json::to_vec(&after).map_err(std::io::Error::from)?)?;
        }
        verified
    }

    fn verify(&self, step: u32) -> Result<(), StoreError> {
        let Reclaimer { journal, shared, slots, .. } = &*self.reclaimer;
        let mut paced = self.reclaimer.paced(&self.pace);
        let mut pace = |bytes: usize| {
            shared.metrics.scrubbed_bytes_total.inc_by(bytes as u64);
            paced(bytes)
        };
        let segments = journal.segments().into_iter().map(|stats| stats.segment);
        for segment in segments.filter(|segment| segment % self.steps == step) {
            if let Some(offset) = journal.find_damage(segment, &mut |bytes| pace(bytes).is_ok())? {
                shared.damage.note(segment, Some(offset));
            }
        }
        match slots.get(step as u16).map_or(Ok(()), |slot| slot.store.scrub(&mut pace)) {
            // The replica has left or halted, or a snapshot is replacing its bodies.
            Err(error) if error.is_unreadable() => Ok(()),
            scrubbed => scrubbed,
        }
    }

    fn change(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock());
        let metrics = &self.reclaimer.shared.metrics;
        metrics.scrub_progress_percent.set(self.percent().into());
        metrics.scrub_time_seconds.set(self.finished_ms().map_or(0, |ms| ms / 1_000) as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let progress = Progress { step: 3, stepped_ms: 9, finished_ms: Some(7), is_asked_for: false };
        let text = r#"{"step":3,"stepped_ms":9,"finished_ms":7}"#;
        assert_eq!(serde_json::to_string(&progress).unwrap(), text);
        assert_eq!(serde_json::from_str::<Progress>(text).unwrap(), progress);
    }
}
