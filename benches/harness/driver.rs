//! Drives the clients of every load: each repeats an operation, in a closed loop or at a given pace.
//!
//! All clients share one thread, so a load takes at most one core from the server that it measures. The first
//! error of a client ends the run.

use crate::Error;
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The length of a closed loop.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Extent {
    /// Only operations that begin and end within `measure` count.
    Time { warmup: Duration, measure: Duration },
    /// Every client runs at least one operation, and finishes its last one after this time. All of them
    /// count, which suits operations that take a large part of the time.
    AtLeast(Duration),
    /// This number of operations by all clients together.
    Requests(u64),
}

impl Extent {
    pub(crate) fn warmup(self) -> Duration {
        if let Extent::Time { warmup, .. } = self { warmup } else { Duration::ZERO }
    }
}

/// What one operation received.
#[derive(Default)]
pub(crate) struct Response {
    pub(crate) bytes: usize,
    /// Describes an unexpected response. It is counted, and the run continues.
    pub(crate) failure: Option<String>,
}

/// The operations of a run after its warm-up.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) requests: u64,
    pub(crate) failures: u64,
    pub(crate) first_failure: Option<String>,
    pub(crate) seconds: f64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) max_us: u64,
    /// The mean size of a response.
    pub(crate) response_bytes: usize,
}

/// Runs a closed loop: each client begins its next operation when its last one ends. Operations are numbered
/// across all clients.
pub(crate) async fn closed_loop<C>(
    extent: Extent,
    clients: &mut [C],
    operation: impl AsyncFn(&mut C, u64) -> Result<Response, Error>,
) -> Result<Outcome, Error> {
    let run = Run::start(extent.warmup());
    let begun = Cell::new(0);
    let count = clients.len() as u64;
    let end = if let Extent::Time { warmup, measure } = extent { warmup + measure } else { Duration::MAX };
    let next = |_: &mut C| {
        let number = begun.replace(begun.get() + 1);
        let now = run.now();
        let continues = match extent {
            Extent::Time { .. } => now < end,
            Extent::AtLeast(length) => now < length || number < count,
            Extent::Requests(limit) => number < limit,
        };
        continues.then_some((Duration::ZERO, (number, now)))
    };
    let timed = async |client: &mut C, (number, since): (u64, Duration)| {
        let response = operation(client, number).await?;
        if run.now() < end {
            run.record(since, response);
        }
        Ok(())
    };
    run.paced(clients, next, timed).await?;
    let end = run.now().min(end);
    Ok(run.outcome(end))
}

/// The clock and the measurements of a run. All times count from its start.
pub(crate) struct Run {
    begin: Instant,
    warmup: Duration,
    latencies_us: RefCell<Histogram<u64>>,
    /// Holds the failures, and the sum of the responses' sizes.
    totals: RefCell<Outcome>,
}

impl Run {
    pub(crate) fn start(warmup: Duration) -> Run {
        let latencies_us = Histogram::new(3).expect("three digits are a valid precision").into();
        Run { begin: Instant::now(), warmup, latencies_us, totals: RefCell::default() }
    }

    pub(crate) fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    /// Runs each client until `next` returns `None` for it. Otherwise `next` returns when the client's next
    /// operation is due, or zero for immediately, and the operation's input. Timers tick in milliseconds.
    pub(crate) async fn paced<C, I>(
        &self,
        clients: &mut [C],
        next: impl Fn(&mut C) -> Option<(Duration, I)>,
        operation: impl AsyncFn(&mut C, I) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let repeat = async |client: &mut C| {
            while let Some((due, input)) = next(client) {
                if !due.is_zero() {
                    sleep_until(self.begin + due).await;
                }
                operation(client, input).await?;
            }
            Ok(())
        };
        concurrently(clients, repeat).await
    }

    /// Runs each reader until it has received this number of messages, and records their latencies. `read`
    /// waits for more messages and returns the times at which they were sent, in microseconds.
    pub(crate) async fn receive<R, S: IntoIterator<Item = u64>>(
        &self,
        readers: &mut [R],
        messages: u32,
        read: impl AsyncFn(&mut R) -> Result<S, Error>,
    ) -> Result<(), Error> {
        let follow = async |reader: &mut R| {
            let mut received = 0;
            while received < messages {
                for sent_us in read(reader).await? {
                    self.record(Duration::from_micros(sent_us), Response::default());
                    received += 1;
                }
            }
            Ok(())
        };
        concurrently(readers, follow).await
    }

    /// Takes one sample at the end of the warm-up, and another one `measure` later.
    pub(crate) async fn observe<T>(
        &self,
        measure: Duration,
        sample: impl AsyncFn() -> Result<T, Error>,
    ) -> Result<[T; 2], Error> {
        sleep_until(self.begin + self.warmup).await;
        let before = sample().await?;
        sleep(measure).await;
        Ok([before, sample().await?])
    }

    /// Counts an operation that ends now, unless it began during the warm-up.
    pub(crate) fn record(&self, since: Duration, response: Response) {
        if since < self.warmup {
            return;
        }
        *self.latencies_us.borrow_mut() += self.now().saturating_sub(since).as_micros() as u64;
        let mut totals = self.totals.borrow_mut();
        totals.response_bytes += response.bytes;
        if let Some(failure) = response.failure {
            totals.failures += 1;
            totals.first_failure.get_or_insert(failure);
        }
    }

    /// What was recorded. `end` is the end of the measured time.
    pub(crate) fn outcome(self, end: Duration) -> Outcome {
        let latencies = self.latencies_us.into_inner();
        let totals = self.totals.into_inner();
        Outcome {
            requests: latencies.len(),
            seconds: end.saturating_sub(self.warmup).as_secs_f64(),
            p50_us: latencies.value_at_quantile(0.50),
            p99_us: latencies.value_at_quantile(0.99),
            max_us: latencies.max(),
            response_bytes: totals.response_bytes / latencies.len().max(1) as usize,
            ..totals
        }
    }
}

/// Runs `work` for all clients concurrently.
pub(crate) async fn concurrently<C>(
    clients: &mut [C],
    work: impl AsyncFn(&mut C) -> Result<(), Error>,
) -> Result<(), Error> {
    let running: FuturesUnordered<_> = clients.iter_mut().map(|client| work(client)).collect();
    // All clients are one task. With tokio's budget for a task, most of them would be polled in vain.
    tokio::task::unconstrained(running.try_collect()).await
}

/// Runs `work` on this thread.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}
