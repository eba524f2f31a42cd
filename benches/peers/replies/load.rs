//! Streams replies at a model's pace, each to a reader of its own.
//!
//! A chunk's latency counts from the moment at which it was due, so it includes the time that it waited in
//! the writer's batch.

use super::clients::{Protocol, Reader, Reply, Writer, chunk};
use crate::Error;
use crate::driver::{Extent, Response, Run, closed_loop};
use crate::http::Connection;
use crate::load::Endpoints;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// 50 chunks a second.
pub(crate) const CHUNK_EVERY: Duration = Duration::from_millis(20);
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
    pub(super) at: &'a Endpoints,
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

/// A writer that keeps one batch in flight, and collects the next meanwhile.
struct Batcher {
    writer: Writer,
    /// When its first chunk is due.
    offset: Duration,
    /// The chunks and batches that it has sent.
    chunks: u32,
    batches: u32,
}

impl Load<'_> {
    pub(super) async fn run(&self) -> Result<Measured, Error> {
        let pairs =
            stream::iter(0..self.replies).map(|number| pair(self.protocol, &self.at.addresses, number));
        let (writers, mut readers): (Vec<_>, Vec<_>) =
            pairs.buffer_unordered(CONCURRENCY).try_collect().await?;
        let batcher = |(number, writer): (usize, Writer)| {
            // Models do not produce their chunks in step.
            let offset = self.batch_every.max(CHUNK_EVERY).mul_f64(number as f64 / self.replies as f64);
            Batcher { writer, offset, chunks: 0, batches: 0 }
        };
        let mut batchers: Vec<Batcher> = writers.into_iter().enumerate().map(batcher).collect();
        let run = Run::start(WARM_UP);
        let length = WARM_UP + self.measure;
        let chunks = length.div_duration_f64(CHUNK_EVERY) as u32;
        let next = |batcher: &mut Batcher| {
            let due = (CHUNK_EVERY * batcher.chunks).max(self.batch_every * batcher.batches);
            (batcher.chunks < chunks).then_some((batcher.offset + due, ()))
        };
        let write = async |batcher: &mut Batcher, ()| {
            let now = run.now();
            let times = (batcher.chunks..chunks).map(|at| batcher.offset + CHUNK_EVERY * at);
            let batch: Vec<_> =
                times.take_while(|due| *due <= now).map(|due| chunk(due.as_micros() as u64)).collect();
            batcher.chunks += batch.len() as u32;
            batcher.batches += 1;
            batcher.writer.send(&batch).await
        };
        let cpu = async || Ok((run.now(), self.at.cpu_times()?.iter().sum::<Duration>()));
        let running = async {
            let reading = run.receive(&mut readers, chunks, Reader::stamps);
            tokio::try_join!(run.observe(self.measure, cpu), run.paced(&mut batchers, next, write), reading)
        };
        let Ok(finished) = timeout(length + DRAIN_MAX, running).await else {
            return Err(format!("the servers fell more than {DRAIN_MAX:?} behind the writers").into());
        };
        let ([(since, before), (until, after)], (), ()) = finished?;
        let cores = (after - before).div_duration_f64(until - since);
        let outcome = run.outcome(length);

        drop(readers);
        let batches: u32 = batchers.iter().map(|batcher| batcher.batches).sum();
        let ended = stream::iter(batchers).map(|batcher| batcher.writer.end()).buffer_unordered(CONCURRENCY);
        ended.try_collect::<()>().await?;
        Ok(Measured {
            cpu_us_per_chunk: cores * CHUNK_EVERY.as_secs_f64() * 1e6 / self.replies as f64,
            batch_every: CHUNK_EVERY * chunks * self.replies as u32 / batches,
            p50: Duration::from_micros(outcome.p50_us),
            p99: Duration::from_micros(outcome.p99_us),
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

/// The median time of a reply's first chunk to its reader, and that of an append, on idle nodes.
pub(super) async fn first_chunk(addresses: &[SocketAddr], times: usize) -> Result<[Duration; 2], Error> {
    let mut chunks = Vec::new();
    let mut appends = Vec::new();
    for number in 0..times {
        let (mut writer, mut reader) = pair(Protocol::Requests, addresses, number).await?;
        sleep(PAUSE).await;
        let begun = Instant::now();
        let first = [chunk(0)];
        let arrived = async {
            while reader.stamps().await?.is_empty() {}
            Ok(begun.elapsed())
        };
        chunks.push(tokio::try_join!(writer.send(&first), arrived)?.1);
        writer.end().await?;

        let mut connection = Connection::open(addresses[number % addresses.len()]).await?;
        let path = format!("/v1/conversations/appended-{number}");
        connection.call(format_args!("PUT {path}"), "", b"{}").await?;
        sleep(PAUSE).await;
        let begun = Instant::now();
        let event = br#"{"event":{"role":"user","content":"Hello"}}"#;
        connection.call(format_args!("POST {path}/events"), "", event).await?;
        appends.push(begun.elapsed());
    }
    Ok([chunks, appends].map(|times| crate::run::median_by(times, Duration::as_secs_f64)))
}

/// Writes whole replies as fast as the node takes them. Their events are short, as they are for providers,
/// whose chunks are mostly framing.
pub(super) async fn finish(address: SocketAddr, replies: usize, chunks: usize) -> Result<(), Error> {
    let batch = vec![chunk(0); chunks];
    let one = async |(): &mut (), _| {
        let name = uuid::Uuid::new_v4().simple().to_string();
        let mut reply = Reply::begin(address, &name).await?;
        reply.write(&batch).await?;
        reply.end(json!([{"role": "assistant", "content": "Done."}])).await?;
        Ok(Response::default())
    };
    closed_loop(Extent::Requests(replies as u64), &mut [(); CONCURRENCY], one).await.map(drop)
}
