//! Sends requests at a given rate, whether or not responses come. So a slow response does not delay the
//! requests after it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::Method;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::advise::factors::Factors;
use crate::advise::trial::text::{Random, append_body};
use crate::advise::trial::{Arrival, Arrivals, BODIES, Latencies, Reached, Requests, Traffic};
use crate::cli::advise::nodes::Nodes;
use crate::client::{Client, ClientError, Lines, path_of};
use crate::platform::process_cpu_time;

/// Maximum number of concurrent requests. Further ones wait, and the wait counts as part of their latency.
const UNDER_WAY_MAX: usize = 512;
/// A fixed, arbitrary seed, so that every run sends the same traffic.
const SEED: u64 = 7;
/// The read timeout of a stream. Even an idle stream receives pings more often than this.
const SILENCE_MAX: Duration = Duration::from_secs(120);

pub(super) struct Drive {
    shared: Arc<DriveState>,
    /// A task for each open stream. They end when this is dropped.
    readers: JoinSet<()>,
}

struct DriveState {
    nodes: Vec<Arc<Client>>,
    ids: Vec<String>,
    traffic: Traffic,
    bodies: Vec<Bytes>,
    /// Provides the sizes of request and response heads, which the HTTP client does not report.
    factors: Factors,
    tally: Mutex<Tally>,
}

/// What was counted since the warm-up.
#[derive(Default)]
struct Tally {
    appends: RequestTally,
    windows: RequestTally,
    streams_open: u64,
    first_stream_failure: Option<String>,
    sent_bytes: f64,
    received_bytes: f64,
}

#[derive(Default)]
struct RequestTally {
    requests: Requests,
    latencies: Latencies,
}

impl Drive {
    /// Opens all streams, as far as the nodes allow.
    pub(super) async fn begin(nodes: &Nodes, ids: &[String], traffic: Traffic) -> Drive {
        let body =
            |seed| append_body(&mut Random::new(seed), 1, traffic.message_bytes, traffic.own_token_count);
        let shared = DriveState {
            nodes: nodes.clients().to_vec(),
            ids: ids.to_vec(),
            traffic,
            bodies: (0..BODIES).map(|seed| body(seed).into()).collect(),
            factors: Factors::built_in(),
            tally: Mutex::default(),
        };
        let mut drive = Drive { shared: Arc::new(shared), readers: JoinSet::new() };
        drive.open_streams().await;
        drive
    }

    /// Sends requests for `warmup` and `measure`. Counts those that are due during `measure`.
    pub(super) async fn run(self, warmup: Duration, measure: Duration) -> Reached {
        let begin = Instant::now();
        let counting = begin + warmup;
        let end = begin + warmup + measure;
        let cpu_before = process_cpu_time();
        // Requests that are still in progress end when this is dropped.
        let mut requests = JoinSet::new();
        let room = Arc::new(Semaphore::new(UNDER_WAY_MAX));
        for arrival in Arrivals::new(self.shared.traffic, SEED) {
            let due = begin + Duration::from_secs_f64(arrival.due_seconds);
            if due >= end {
                break;
            }
            let counts = due >= counting;
            if counts {
                let mut tally = self.shared.tally.lock();
                if tally.appends.requests.due == 0 {
                    // Discard the bytes that streams have received during the warm-up.
                    tally.received_bytes = 0.0;
                }
                tally.appends.requests.due += 1;
                tally.windows.requests.due += arrival.windows;
            }
            sleep_until(due).await;
            // If no other request ends in time, this one is due but not sent.
            let Ok(Ok(permit)) = timeout_at(end, Arc::clone(&room).acquire_owned()).await else { continue };
            let shared = Arc::clone(&self.shared);
            requests.spawn(async move {
                shared.serve(arrival, due, counts.then_some(end)).await;
                drop(permit);
            });
            while requests.try_join_next().is_some() {}
        }
        sleep_until(end).await;
        let own_cores = (process_cpu_time() - cpu_before).div_duration_f64(begin.elapsed());
        let tally = std::mem::take(&mut *self.shared.tally.lock());
        Reached {
            seconds: measure.as_secs_f64(),
            appends: tally.appends.finish(),
            windows: tally.windows.finish(),
            streams_due: self.shared.traffic.streams,
            streams_open: tally.streams_open,
            first_stream_failure: tally.first_stream_failure,
            sent_bytes: tally.sent_bytes as u64,
            received_bytes: tally.received_bytes as u64,
            own_cores,
        }
    }

    /// Opens the streams. Remembers only the first failure, since most of them have one cause: a limit.
    async fn open_streams(&mut self) {
        let numbers: Vec<u64> = (0..self.shared.traffic.streams).collect();
        for some in numbers.chunks(UNDER_WAY_MAX) {
            let opened = join_all(some.iter().map(|number| self.shared.open_stream(*number))).await;
            for stream in opened {
                let mut tally = self.shared.tally.lock();
                match stream {
                    Ok(mut lines) => {
                        tally.streams_open += 1;
                        let shared = Arc::clone(&self.shared);
                        self.readers.spawn(async move {
                            while let Ok(Some(line)) = lines.next(SILENCE_MAX).await {
                                shared.tally.lock().received_bytes += line.len() as f64 + 1.0;
                            }
                        });
                    }
                    Err(error) => {
                        tally.first_stream_failure.get_or_insert(error.to_string());
                    }
                }
            }
        }
    }
}

impl DriveState {
    fn node(&self, number: u64) -> &Client {
        &self.nodes[(number % self.nodes.len() as u64) as usize]
    }

    fn path(&self, number: u64) -> String {
        path_of(&self.ids[(number % self.ids.len() as u64) as usize])
    }

    async fn open_stream(&self, number: u64) -> Result<Lines, ClientError> {
        let path = format!("{}/stream", self.path(number));
        self.node(number).lines(&path, "text/event-stream").await
    }

    /// Sends an append and the window reads after it. Each request is counted if it completes by `end`. If
    /// `end` is `None`, as during the warm-up, none is counted.
    async fn serve(&self, arrival: Arrival, due: Instant, end: Option<Instant>) {
        let node = self.node(arrival.conversation + arrival.body);
        let path = self.path(arrival.conversation);
        let body = &self.bodies[arrival.body as usize];
        let appended = node.exchange(Method::POST, &format!("{path}/events"), body.clone()).await;
        self.count(|tally| &mut tally.appends, &appended, due, end);
        self.count_bytes(self.factors.request_bytes + self.traffic.message_bytes as f64, &appended, end);
        for _ in 0..arrival.windows {
            let begun = Instant::now();
            let read = node.exchange(Method::GET, &format!("{path}/window"), Bytes::new()).await;
            self.count(|tally| &mut tally.windows, &read, begun, end);
            self.count_bytes(self.factors.read_request_bytes, &read, end);
        }
    }

    fn count(
        &self,
        of: impl Fn(&mut Tally) -> &mut RequestTally,
        response: &Result<Bytes, ClientError>,
        since: Instant,
        end: Option<Instant>,
    ) {
        let now = Instant::now();
        if end.is_none_or(|end| now > end) {
            return;
        }
        let mut tally = self.tally.lock();
        let kind = of(&mut tally);
        kind.requests.completed += 1;
        kind.latencies.add((now - since).as_micros() as u64);
        if let Err(error) = response {
            kind.requests.failed += 1;
            kind.requests.first_failure.get_or_insert(error.to_string());
        }
    }

    fn count_bytes(&self, sent: f64, response: &Result<Bytes, ClientError>, end: Option<Instant>) {
        if let (Ok(body), Some(_)) = (response, end) {
            let mut tally = self.tally.lock();
            tally.sent_bytes += sent;
            tally.received_bytes += self.factors.head_bytes + body.len() as f64;
        }
    }
}

impl RequestTally {
    fn finish(self) -> Requests {
        let [p50_ms, p95_ms, p99_ms] = [0.5, 0.95, 0.99].map(|quantile| self.latencies.quantile_ms(quantile));
        Requests { p50_ms, p95_ms, p99_ms, ..self.requests }
    }
}
