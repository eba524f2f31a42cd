//! Streams replies at a model's pace, each to a reader of its own.
//!
//! A chunk's latency counts from the moment at which it was due, so it includes the time that it waited in
//! the writer's batch.

use super::clients::{Protocol, Reader, Reply, Writer, chunk, exchange};
use crate::Error;
use crate::http::Connection;
use crate::process::cpu_time;
use futures_util::{StreamExt, TryStreamExt, stream};
use hdrhistogram::Histogram;
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// 50 chunks a second.
const CHUNK_EVERY: Duration = Duration::from_millis(20);
/// Not measured: the servers adapt their batches.
const WARM_UP: Duration = Duration::from_millis(1_500);
/// Longest wait for the last chunks.
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Replies that are begun or ended concurrently.
const CONCURRENCY: usize = 16;
/// Longer than any leader batches, so that the next chunk comes after a pause.
const PAUSE: Duration = Duration::from_millis(300);

pub(super) struct Load<'a> {
    pub(super) protocol: Protocol,
    pub(super) addresses: &'a [SocketAddr],
    pub(super) pids: &'a [u32],
    pub(super) replies: usize,
    /// The least time between two batches of a writer.
    pub(super) batch_every: Duration,
    pub(super) measure: Duration,
}

pub(super) struct Measured {
    pub(super) cpu_us_per_chunk: f64,
    /// The mean time between two batches of a writer.
    pub(super) batch_every: Duration,
    pub(super) p50: Duration,
    pub(super) p99: Duration,
}

impl Measured {
    pub(super) fn chunks_per_batch(&self) -> f64 {
        self.batch_every.div_duration_f64(CHUNK_EVERY)
    }
}

impl Load<'_> {
    pub(super) async fn run(&self) -> Result<Measured, Error> {
        let pairs = stream::iter(0..self.replies).map(|number| pair(self.protocol, self.addresses, number));
        let pairs: Vec<_> = pairs.buffer_unordered(CONCURRENCY).try_collect().await?;
        let chunks = (WARM_UP + self.measure).div_duration_f64(CHUNK_EVERY) as u32;
        let (epoch, mut writing, mut reading) = (Instant::now(), JoinSet::new(), JoinSet::new());
        for (number, (writer, reader)) in pairs.into_iter().enumerate() {
            // Models do not produce their chunks in step.
            let offset = self.batch_every.max(CHUNK_EVERY).mul_f64(number as f64 / self.replies as f64);
            writing.spawn(write(writer, Schedule { epoch, offset, chunks }, self.batch_every));
            reading.spawn(read(reader, epoch, chunks));
        }
        let cpu = || self.pids.iter().map(|pid| cpu_time(*pid)).sum::<Result<Duration, _>>();
        sleep_until(epoch + WARM_UP).await;
        let (before, since) = (cpu()?, Instant::now());
        sleep(self.measure).await;
        let cores = (cpu()? - before).div_duration_f64(since.elapsed());

        let drained = async { (writing.join_all().await, reading.join_all().await) };
        let (written, read) = timeout_at(Instant::now() + DRAIN_MAX, drained).await?;
        let (writers, batches): (Vec<_>, Vec<_>) = written.into_iter().collect::<Result<_, _>>()?;
        let ended = stream::iter(writers).map(Writer::end).buffer_unordered(CONCURRENCY);
        ended.try_collect::<()>().await?;
        let mut latencies = Histogram::<u64>::new(3)?;
        for reader in read {
            reader?.into_iter().try_for_each(|us| latencies.record(us))?;
        }
        let quantile = |quantile| Duration::from_micros(latencies.value_at_quantile(quantile));
        Ok(Measured {
            cpu_us_per_chunk: cores * CHUNK_EVERY.as_secs_f64() * 1e6 / self.replies as f64,
            batch_every: CHUNK_EVERY * chunks * self.replies as u32 / batches.iter().sum::<u32>(),
            p50: quantile(0.5),
            p99: quantile(0.99),
        })
    }
}

/// Begins a reply. In a cluster, its writer and its reader use different nodes.
async fn pair(
    protocol: Protocol,
    addresses: &[SocketAddr],
    number: usize,
) -> Result<(Writer, Reader), Error> {
    let name = uuid::Uuid::new_v4().simple().to_string();
    let writer = Writer::open(protocol, addresses[number % addresses.len()], &name).await?;
    Ok((writer, Reader::open(protocol, addresses[(number + 1) % addresses.len()], &name).await?))
}

/// When the chunks of one reply are due.
struct Schedule {
    epoch: Instant,
    offset: Duration,
    chunks: u32,
}

/// Keeps one batch in flight, and collects the next meanwhile. Returns the number of batches.
async fn write(
    mut writer: Writer,
    schedule: Schedule,
    batch_every: Duration,
) -> Result<(Writer, u32), Error> {
    let Schedule { epoch, offset, chunks } = schedule;
    let due = |number: u32| offset + CHUNK_EVERY * number;
    let (mut next, mut batches) = (0, 0);
    while next < chunks {
        sleep_until(epoch + due(next).max(offset + batch_every * batches)).await;
        let now = epoch.elapsed();
        let stamps = (next..chunks).map(due).take_while(|due| *due <= now);
        let batch: Vec<_> = stamps.map(|due| chunk(due.as_micros() as u64)).collect();
        writer.send(&batch).await?;
        (next, batches) = (next + batch.len() as u32, batches + 1);
    }
    Ok((writer, batches))
}

/// Returns the latencies after the warm-up, in microseconds.
async fn read(mut reader: Reader, epoch: Instant, chunks: u32) -> Result<Vec<u64>, Error> {
    let (mut latencies, mut received, mut last) = (Vec::new(), 0, None);
    while received < chunks {
        let stamps = reader.stamps().await?;
        let now = epoch.elapsed().as_micros() as u64;
        for stamp in stamps {
            if last.replace(stamp) >= Some(stamp) {
                return Err("a reader got a chunk twice or out of order".into());
            }
            received += 1;
            if stamp >= WARM_UP.as_micros() as u64 {
                latencies.push(now - stamp);
            }
        }
    }
    Ok(latencies)
}

/// The median time of a reply's first chunk to its reader, and that of an append, on idle nodes.
pub(super) async fn first_chunk(addresses: &[SocketAddr], times: usize) -> Result<[Duration; 2], Error> {
    let (mut chunks, mut appends) = (Vec::new(), Vec::new());
    for number in 0..times {
        let (mut writer, mut reader) = pair(Protocol::Requests, addresses, number).await?;
        sleep(PAUSE).await;
        let (begun, first) = (Instant::now(), [chunk(0)]);
        let arrived = async {
            while reader.stamps().await?.is_empty() {}
            Ok(begun.elapsed())
        };
        chunks.push(tokio::try_join!(writer.send(&first), arrived)?.1);
        writer.end().await?;

        let mut connection = Connection::open(addresses[number % addresses.len()]).await?;
        let path = format!("/v1/conversations/appended-{number}");
        exchange(&mut connection, "PUT", &path, b"{}").await?;
        sleep(PAUSE).await;
        let (begun, event) = (Instant::now(), br#"{"event":{"role":"user","content":"Hello"}}"#);
        exchange(&mut connection, "POST", &format!("{path}/events"), event).await?;
        appends.push(begun.elapsed());
    }
    Ok([chunks, appends].map(|times| crate::run::median_by(times, Duration::as_secs_f64)))
}

/// Writes whole replies as fast as the node takes them. Their events are short, as they are for providers,
/// whose chunks are mostly framing.
pub(super) async fn finish(address: SocketAddr, replies: usize, chunks: usize) -> Result<(), Error> {
    let batch = vec![chunk(0); chunks];
    let one = async |_| {
        let name = uuid::Uuid::new_v4().simple().to_string();
        let mut reply = Reply::begin(address, &name).await?;
        reply.write(&batch).await?;
        reply.end(json!([{"role": "assistant", "content": "Done."}])).await
    };
    stream::iter(0..replies).map(one).buffer_unordered(CONCURRENCY).try_collect().await
}
