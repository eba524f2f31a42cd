//! A shared schedule for the periodic work of a node. An idle node spends more CPU on waking up than on the
//! work itself, so periodic tasks wake up together.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// A schedule of wake-ups. Copies follow the same schedule.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Beats {
    start: Instant,
}

impl Beats {
    pub(crate) fn start() -> Beats {
        Beats { start: Instant::now() }
    }

    /// Waits for the next multiple of `every` since the schedule's start. Tasks that wait for 250 ms and for
    /// 1 s wake up together once a second. Ticks that pass while the caller works are skipped.
    pub(crate) async fn wait(self, every: Duration) {
        sleep_until(self.after(Instant::now(), every)).await;
    }

    /// The first multiple of `every` since the schedule's start that is later than `now`.
    pub(crate) fn after(self, now: Instant, every: Duration) -> Instant {
        let passed = now.saturating_duration_since(self.start).as_nanos() / every.as_nanos();
        self.start + Duration::from_nanos(((passed + 1) * every.as_nanos()) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn times_of_different_work_meet() {
        let short = Duration::from_millis(250);
        let long = Duration::from_secs(1);
        let beats = Beats::start();
        tokio::time::advance(Duration::from_millis(600)).await;
        let mut waits = Vec::new();
        for every in [short, short, long, short] {
            let begun = Instant::now();
            beats.wait(every).await;
            waits.push(begun.elapsed().as_millis());
        }
        assert_eq!(waits, [150, 250, 1_000, 250]);
    }
}
