//! Streaming replies beside Redis Streams and NATS JetStream.
//!
//! Fastpaca's writer keeps one request in flight and batches meanwhile. The others acknowledge sooner, which
//! would make their batches smaller and dearer. So their writers send at the mean interval that Fastpaca's
//! had: each batch is one write of pipelined commands, with an entry or a message for each chunk.
//! Those writers are spread evenly over the interval. Fastpaca's come in bursts, as its responses do.

mod clients;
mod load;

use self::clients::{CHUNK_BYTES, Protocol};
use self::load::{Load, Measured};
use crate::arguments::Common;
use crate::nodes::{Cluster, NODES};
use crate::process::{Node, resident_bytes};
use crate::protocols::jetstream;
use crate::report::{Report, Verdict, megabytes};
use crate::servers::Servers;
use crate::systems::{System, is_installed};
use crate::{Error, machine};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The load under which CPU is compared.
const REPLIES: usize = 200;
/// The loads that three nodes are tried with, until one is too much.
const CAPACITIES: [usize; 5] = [500, 750, 1_000, 1_500, 2_000];
const CARRIED_MIN: usize = 1_000;
const CARRIED_P99_MAX: Duration = Duration::from_millis(600);
const LIGHT_P99_MAX: Duration = Duration::from_millis(120);
/// Chunks stay for two minutes after the end of their reply. Then their space is reclaimed.
const RETENTION: Duration = Duration::from_secs(140);
/// After a pass, reclaiming pauses for nine times as long as it took.
const RECLAIM_WAIT_MAX: Duration = Duration::from_secs(600);

struct Bench<'a> {
    common: &'a Common,
    runtime: Runtime,
    report: Report,
}

/// Measures CPU, latency and capacity.
pub(crate) fn run(common: &Common) -> Result<(), Error> {
    let mut bench = Bench::new(common)?;
    let ours = {
        bench.report.title(&format!("Replies on one node, 50 chunks of {CHUNK_BYTES} bytes a second each"));
        let dir = bench.dir()?;
        let node = Node::in_dir(dir.path()).start()?;
        bench.fastpaca(&[node.address()], &[node.pid()])?
    };
    bench.beside(&ours, System::Redis, Protocol::Redis, Servers::redis)?;
    let ours = {
        bench.report.title("The same on three nodes");
        let cluster = Cluster::start(bench.dir()?)?;
        let ours = bench.fastpaca(cluster.addresses(), &cluster.pids())?;
        bench.capacity(cluster.addresses(), &cluster.pids())?;
        ours
    };
    bench.beside(&ours, System::JetStream { nodes: NODES }, Protocol::JetStream, |dir| {
        let nats = Servers::nats(dir, NODES)?;
        jetstream::create_streams(nats.addresses[0], 1, NODES)?;
        Ok(nats)
    })?;
    bench.report.summary();
    Ok(())
}

/// Shows that finished replies leave nothing but their events: one node gets ten times as many as another.
pub(crate) fn retention(common: &Common) -> Result<(), Error> {
    const CHUNKS: usize = 250;
    const FINISHED: [usize; 2] = [2_000, 20_000];
    let mut bench = Bench::new(common)?;
    bench.report.title(&format!("Memory and disk after replies of {CHUNKS} chunks, each with a short event"));
    let mut nodes = Vec::new();
    for replies in FINISHED {
        let dir = bench.dir()?;
        // Small segments and caches, which the fewer replies fill too, and no long wait for reclaiming.
        let node = Node::in_dir(dir.path())
            .with_env("FASTPACA_SEGMENT_BYTES", "16MiB")
            .with_env("FASTPACA_MESSAGE_CACHE_BYTES", "16MiB")
            .with_env("FASTPACA_CHECKPOINT_INTERVAL_MS", "3s")
            .with_env("FASTPACA_RECLAIM_INTERVAL_MS", "3s")
            .start()?;
        bench.runtime.block_on(load::finish(node.address(), replies, CHUNKS))?;
        nodes.push((node, dir));
    }
    let ended = Instant::now();
    std::thread::sleep(RETENTION);
    let written = (FINISHED[1] * CHUNKS * CHUNK_BYTES) as u64;
    // Files vanish while they are counted.
    let has_chunks = || !bytes_below(nodes[1].1.path()).is_ok_and(|bytes| bytes < written / 4);
    while has_chunks() && ended.elapsed() < RECLAIM_WAIT_MAX {
        std::thread::sleep(Duration::from_secs(5));
    }
    bench.report.figure("measured after", format!("{:.0?}", ended.elapsed()));
    let mut sizes = Vec::new();
    for ((node, dir), replies) in nodes.iter().zip(FINISHED) {
        let (disk, memory) = (bytes_below(dir.path())?, resident_bytes(node.pid())?);
        let [chunks, on_disk, in_memory] =
            [(replies * CHUNKS * CHUNK_BYTES) as u64, disk, memory].map(megabytes);
        let figures = format!("{chunks} of chunks written; disk {on_disk}, memory {in_memory}");
        bench.report.figure(&format!("{replies} replies"), figures);
        sizes.push([disk, memory]);
    }
    for (at, what) in ["disk", "memory"].into_iter().enumerate() {
        let growth = (sizes[1][at] as f64 - sizes[0][at] as f64) / (FINISHED[1] - FINISHED[0]) as f64;
        bench
            .report
            .figure(&format!("{what} per further reply and its conversation"), format!("{growth:.0} bytes"));
    }
    Ok(())
}

impl Bench<'_> {
    fn new(common: &Common) -> Result<Bench<'_>, Error> {
        machine::introduce(common)?;
        // Each reply takes two connections.
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        setrlimit(Resource::Nofile, files)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Bench { common, runtime, report: Report::default() })
    }

    fn dir(&self) -> Result<TempDir, Error> {
        Ok(tempfile::Builder::new().prefix("bench-").tempdir_in(&self.common.start.dir)?)
    }

    fn load<'a>(&self, protocol: Protocol, addresses: &'a [SocketAddr], pids: &'a [u32]) -> Load<'a> {
        let measure = Duration::from_secs_f64(if self.common.quick { 4.0 } else { self.common.seconds });
        Load { protocol, addresses, pids, replies: REPLIES, batch_every: Duration::ZERO, measure }
    }

    /// How often the loads are run whose CPU is compared. The others are run once.
    fn rounds(&self) -> u16 {
        if self.common.quick { 1 } else { self.common.rounds }
    }

    /// Runs a load, and prints the round with the median CPU.
    fn measure(&mut self, label: &str, load: &Load<'_>, rounds: u16) -> Result<Measured, Error> {
        let runs = (0..rounds).map(|_| self.runtime.block_on(load.run())).collect::<Result<_, _>>()?;
        let median = crate::run::median_by(runs, |run: &Measured| run.cpu_us_per_chunk);
        let figures = format!(
            "{:.1} µs of CPU per chunk, p50 {:.0?}, p99 {:.0?}, {:.1} chunks per batch",
            median.cpu_us_per_chunk,
            median.p50,
            median.p99,
            median.chunks_per_batch()
        );
        self.report.figure(&format!("{label}, {} replies", load.replies), figures);
        Ok(median)
    }

    /// Returns the measurement that the other system is compared with.
    fn fastpaca(&mut self, addresses: &[SocketAddr], pids: &[u32]) -> Result<Measured, Error> {
        let [chunk, append] = self.runtime.block_on(load::first_chunk(addresses, 11))?;
        self.report.figure("first chunk to its reader; one append", format!("{chunk:.2?}; {append:.2?}"));
        self.report.at_most("first chunk, × append", chunk.div_duration_f64(append), 2.0);
        let light = Load { replies: 20, ..self.load(Protocol::Requests, addresses, pids) };
        let p99 = self.measure("fastpaca", &light, 1)?.p99;
        let (limit, verdict) = (format!("< {LIGHT_P99_MAX:?}"), Verdict::of(p99 < LIGHT_P99_MAX));
        self.report.bar("20 replies: p99 of chunk to reader", format!("{p99:.0?}"), limit, verdict);
        self.measure("fastpaca, pipes", &self.load(Protocol::Pipe, addresses, pids), 1)?;
        self.measure("fastpaca", &self.load(Protocol::Requests, addresses, pids), self.rounds())
    }

    fn capacity(&mut self, addresses: &[SocketAddr], pids: &[u32]) -> Result<(), Error> {
        let mut carried = 0;
        for replies in CAPACITIES {
            let load = Load { replies, ..self.load(Protocol::Requests, addresses, pids) };
            match self.measure("fastpaca", &load, 1) {
                Ok(measured) if measured.p99 < CARRIED_P99_MAX => carried = replies,
                Ok(_) => break,
                Err(error) => {
                    eprintln!("{replies} replies: {error}");
                    break;
                }
            }
        }
        let what = format!("replies with p99 under {CARRIED_P99_MAX:?}");
        self.report.bar(&what, carried, format!("≥ {CARRIED_MIN}"), Verdict::of(carried >= CARRIED_MIN));
        Ok(())
    }

    /// Gives another system the same load and batches, if it is installed.
    fn beside(
        &mut self,
        ours: &Measured,
        system: System,
        protocol: Protocol,
        start: impl Fn(&Path) -> Result<Servers, Error>,
    ) -> Result<(), Error> {
        if let Some((program, how)) = system.needs().filter(|(program, _)| !is_installed(program)) {
            eprintln!("SKIPPED: {program} is not installed: {how}");
            return Ok(());
        }
        let dir = self.dir()?;
        let servers = start(dir.path())?;
        let pids = servers.pids();
        let load = Load { batch_every: ours.batch_every, ..self.load(protocol, &servers.addresses, &pids) };
        let ratio =
            ours.cpu_us_per_chunk / self.measure(&system.label(), &load, self.rounds())?.cpu_us_per_chunk;
        self.report.at_most(&format!("CPU per chunk, × {}", system.label()), ratio, 0.5);
        Ok(())
    }
}

fn bytes_below(path: &Path) -> Result<u64, Error> {
    if !path.is_dir() {
        return Ok(path.metadata()?.len());
    }
    path.read_dir()?.map(|entry| bytes_below(&entry?.path())).sum()
}
