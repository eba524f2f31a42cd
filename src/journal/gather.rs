//! Decides how long a batch waits for more appends.
//!
//! On busy cores the first append wakes the writer, which takes the core from a thread that was about to
//! bring more appends. This leads to many small batches, each with a sync of its own. So the writer yields
//! its core first, for as long as other threads bring more appends. If the core has nothing else to do, this
//! takes no time. If something else keeps the core busy, a yield lasts for a time slice of the scheduler and
//! brings little. Gathering is then skipped for a while.

use std::time::{Duration, Instant};

use parking_lot::MutexGuard;

use super::queue::Queue;

/// The writer stops yielding after this time.
const GATHER_MAX: Duration = Duration::from_millis(1);
/// A wait that takes no longer than this is never penalised, even if no append joined the batch.
const CHEAP: Duration = Duration::from_micros(100);
/// How many syncs are saved when an append joins a batch and needs none of its own. It is more than one,
/// because each batch also costs two thread switches and wakes other threads. With 1, three nodes on two
/// cores gain nothing. With 8, sixteen clients alongside two busy loops lose half of their rate.
const WORTH: u32 = 3;
/// After gathering was useless again and again, at most this many batches skip it.
const SKIPPED_MAX: u32 = 256;

/// What the writer has learned about gathering.
#[derive(Debug, Default)]
pub(super) struct Gather {
    /// How long it takes to write and sync a batch while nothing else uses the core: the shortest time that
    /// was measured lately.
    sync: Duration,
    /// How many more batches skip gathering.
    skip: u32,
    /// How many batches skipped gathering after the last useless wait.
    skipped: u32,
}

impl Gather {
    /// Yields the core while other threads bring more appends.
    pub(super) fn gather(&mut self, queue: &mut MutexGuard<'_, Queue>) {
        if self.skip > 0 {
            self.skip -= 1;
            return;
        }
        let begun = Instant::now();
        let waiting = queue.waiting();
        let mut last = waiting;
        loop {
            MutexGuard::unlocked(queue, std::thread::yield_now);
            let now = queue.waiting();
            if now <= last || begun.elapsed() > GATHER_MAX {
                break;
            }
            last = now;
        }
        self.judge(begun.elapsed(), queue.waiting().saturating_sub(waiting));
    }

    /// If the wait took longer than the time that the new appends saved, the next batches skip gathering.
    fn judge(&mut self, took: Duration, joined: usize) {
        if joined > 0 && took <= self.sync * WORTH * joined as u32 {
            self.skipped /= 2;
        } else if took > CHEAP {
            self.skipped = (self.skipped * 2).clamp(1, SKIPPED_MAX);
            self.skip = self.skipped;
        }
    }

    /// Records how long it took to write and sync a batch.
    pub(super) fn synced(&mut self, took: Duration) {
        self.sync = if self.sync.is_zero() { took } else { took.min(self.sync + self.sync / 64) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYNC: Duration = Duration::from_micros(200);

    /// How many batches skip gathering after each of these waits.
    fn skips(waits: impl IntoIterator<Item = (u64, usize)>) -> Vec<u32> {
        let mut gather = Gather { sync: SYNC, ..Gather::default() };
        let judged = waits.into_iter().map(|(took_us, joined)| {
            gather.judge(Duration::from_micros(took_us), joined);
            std::mem::take(&mut gather.skip)
        });
        judged.collect()
    }

    #[test]
    fn a_wait_that_saves_more_than_it_takes_is_repeated() {
        assert_eq!(skips([(50, 0), (600, 1), (2_900, 5), (900, 15)]), [0, 0, 0, 0]);
    }

    #[test]
    fn a_useless_wait_is_repeated_less_and_less_often() {
        assert_eq!(skips([(2_900, 0), (2_900, 1), (2_900, 4), (2_900, 5), (101, 0)]), [1, 2, 4, 0, 4]);
        assert_eq!(skips([(2_900, 0); 12])[8..], [256; 4]);
    }

    #[test]
    fn what_a_sync_takes_is_learned() {
        let mut gather = Gather::default();
        for took in [4 * SYNC, SYNC, 2 * SYNC] {
            gather.synced(took);
        }
        assert_eq!(gather.sync, SYNC + SYNC / 64);
        (0..100).for_each(|_| gather.synced(2 * SYNC));
        assert_eq!(gather.sync, 2 * SYNC);
    }
}
