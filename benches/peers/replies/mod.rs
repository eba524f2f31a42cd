//! Streaming replies, compared with Redis Streams and NATS JetStream.
//!
//! Fastpaca's writer keeps one request in flight and batches meanwhile. The others acknowledge sooner, which
//! would make their batches smaller and dearer. So their writers send at the mean interval that Fastpaca's
//! had: each batch is one write of pipelined commands, with an entry or a message for each chunk.
//! Those writers are spread evenly over the interval. Fastpaca's come in bursts, as its responses do.

mod clients;
mod load;

use self::clients::{CHUNK_BYTES, Protocol};
pub(crate) use self::load::CHUNK_EVERY;
use self::load::{Load, Measured};
use crate::arguments::Common;
use crate::driver::block_on;
use crate::load::Endpoints;
use crate::nodes::{Cluster, NODES, Single, bytes_below, with_settings};
use crate::protocols::jetstream;
use crate::report::{Report, Verdict, megabytes};
use crate::servers::Servers;
use crate::systems::{JETSTREAM_CLUSTER, System};
use crate::{Error, machine};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::fs::Metadata;
use std::path::Path;
use std::time::{Duration, Instant};

/// The load under which CPU is compared.
const REPLIES: usize = 200;
/// The loads that three nodes are tried with, until one is too much.
const CAPACITIES: [usize; 5] = [500, 750, 1_000, 1_500, 2_000];
const CARRIED_MIN: usize = 1_000;
const CARRIED_P99_MAX: Duration = Duration::from_millis(600);
/// A light load, and the most p50 and p99 from chunk to reader under it, in milliseconds.
const LIGHT: (usize, [u64; 2]) = (20, [15, 40]);
/// The same under [`REPLIES`], for one node.
const LATENCY_MAX: [u64; 2] = [50, 120];
/// Chunks stay for two minutes after the end of their reply. Then their space is reclaimed.
const RETENTION: Duration = Duration::from_secs(140);
/// After a pass, reclaiming pauses for nine times as long as it took.
const RECLAIM_WAIT_MAX: Duration = Duration::from_secs(600);

struct Bench<'a> {
    common: &'a Common,
    report: Report,
}

/// Measures CPU, latency and capacity.
pub(crate) fn run(common: &Common) -> Result<(), Error> {
    let mut bench = Bench::new(common)?;
    bench.report.title(&format!("Replies on one node, 50 chunks of {CHUNK_BYTES} bytes a second each"));
    let ours = bench.fastpaca(&Single::start(common.temp_dir()?, |node| node)?.at())?;
    bench.latency(REPLIES, &ours, LATENCY_MAX);
    bench.compare(&ours, System::Redis, Protocol::Redis, Servers::redis)?;
    bench.report.title("The same on three nodes");
    let cluster = Cluster::start(common.temp_dir()?)?;
    let ours = bench.fastpaca(&cluster.at())?;
    bench.capacity(&cluster.at());
    drop(cluster);
    bench.compare(&ours, JETSTREAM_CLUSTER, Protocol::JetStream, |dir| {
        let nats = Servers::nats(dir, NODES)?;
        jetstream::create_streams(nats.addresses[0], 1, NODES)?;
        Ok(nats)
    })?;
    bench.report.summary();
    Ok(())
}

/// Measures only how many replies three nodes carry.
pub(crate) fn capacity(common: &Common) -> Result<(), Error> {
    let mut bench = Bench::new(common)?;
    let cluster = Cluster::start(common.temp_dir()?)?;
    bench.report.title("Replies on three nodes");
    bench.capacity(&cluster.at());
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
        // Small segments and caches, which the fewer replies fill too, and no long wait for reclaiming.
        let settings = [
            ("FASTPACA_SEGMENT_BYTES", "16MiB"),
            ("FASTPACA_MESSAGE_CACHE_BYTES", "16MiB"),
            ("FASTPACA_CHECKPOINT_INTERVAL_MS", "3s"),
            ("FASTPACA_RECLAIM_INTERVAL_MS", "3s"),
        ];
        let node = Single::start(common.temp_dir()?, |node| with_settings(node, &settings))?;
        block_on(load::finish(node.process.address(), replies, CHUNKS))?;
        nodes.push(node);
    }
    let ended = Instant::now();
    std::thread::sleep(RETENTION);
    let written = (FINISHED[1] * CHUNKS * CHUNK_BYTES) as u64;
    let disk_bytes = |node: &Single| bytes_below(node.dir.path(), Metadata::len);
    while disk_bytes(&nodes[1]) >= written / 4 && ended.elapsed() < RECLAIM_WAIT_MAX {
        std::thread::sleep(Duration::from_secs(5));
    }
    bench.report.value("measured after", format!("{:.0?}", ended.elapsed()));
    let mut sizes = Vec::new();
    for (node, replies) in nodes.iter().zip(FINISHED) {
        let disk = disk_bytes(node);
        let memory = node.resident_bytes()?;
        let [chunks, on_disk, in_memory] =
            [(replies * CHUNKS * CHUNK_BYTES) as u64, disk, memory].map(megabytes);
        let values = format!("{chunks} of chunks written; disk {on_disk}, memory {in_memory}");
        bench.report.value(&format!("{replies} replies"), values);
        sizes.push([disk, memory]);
    }
    for (at, what) in ["disk", "memory"].into_iter().enumerate() {
        let growth = (sizes[1][at] as f64 - sizes[0][at] as f64) / (FINISHED[1] - FINISHED[0]) as f64;
        bench
            .report
            .value(&format!("{what} per further reply and its conversation"), format!("{growth:.0} bytes"));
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
        Ok(Bench { common, report: Report::default() })
    }

    fn load<'a>(&self, protocol: Protocol, at: &'a Endpoints) -> Load<'a> {
        let measure = Duration::from_secs_f64(self.common.size(self.common.seconds, 4.0));
        Load { protocol, at, replies: REPLIES, batch_every: Duration::ZERO, measure }
    }

    /// Runs a load, and prints the round with the median CPU. Only loads whose CPU is compared have several
    /// rounds.
    fn measure(&mut self, label: &str, load: &Load<'_>, rounds: usize) -> Result<Measured, Error> {
        let runs = (0..rounds).map(|_| block_on(load.run())).collect::<Result<_, _>>()?;
        let median = crate::run::median_by(runs, |run: &Measured| run.cpu_us_per_chunk);
        let values = format!(
            "{:.1} µs of CPU per chunk, p50 {:.0?}, p99 {:.0?}, {:.1} chunks per batch",
            median.cpu_us_per_chunk,
            median.p50,
            median.p99,
            median.chunks_per_batch()
        );
        self.report.value(&format!("{label}, {} replies", load.replies), values);
        Ok(median)
    }

    /// Returns the measurement that the other system is compared with.
    fn fastpaca(&mut self, at: &Endpoints) -> Result<Measured, Error> {
        let [chunk, append] = block_on(load::first_chunk(&at.addresses, 11))?;
        self.report.value("first chunk to its reader; one append", format!("{chunk:.2?}; {append:.2?}"));
        self.report.at_most("first chunk, × append", chunk.div_duration_f64(append), 2.0);
        let light = Load { replies: LIGHT.0, ..self.load(Protocol::Requests, at) };
        let measured = self.measure("fastpaca", &light, 1)?;
        self.latency(LIGHT.0, &measured, LIGHT.1);
        self.measure("fastpaca, pipes", &self.load(Protocol::Pipe, at), 1)?;
        self.measure("fastpaca", &self.load(Protocol::Requests, at), self.common.rounds())
    }

    fn latency(&mut self, replies: usize, measured: &Measured, [p50, p99]: [u64; 2]) {
        for (name, took, most) in [("p50", measured.p50, p50), ("p99", measured.p99, p99)] {
            let what = format!("{replies} replies: {name} of chunk to reader");
            self.report.below(&what, took, Duration::from_millis(most), |took| format!("{took:.0?}"));
        }
    }

    fn capacity(&mut self, at: &Endpoints) {
        let mut carried = 0;
        for replies in CAPACITIES {
            let load = Load { replies, ..self.load(Protocol::Requests, at) };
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
        self.report.target(&what, carried, format!("≥ {CARRIED_MIN}"), Verdict::of(carried >= CARRIED_MIN));
    }

    /// Gives another system the same load and batches, if it is installed.
    fn compare(
        &mut self,
        ours: &Measured,
        system: System,
        protocol: Protocol,
        start: impl Fn(&Path) -> Result<Servers, Error>,
    ) -> Result<(), Error> {
        if !system.is_available() {
            return Ok(());
        }
        let dir = self.common.temp_dir()?;
        let servers = start(dir.path())?;
        let at = servers.at();
        let load = Load { batch_every: ours.batch_every, ..self.load(protocol, &at) };
        let ratio = ours.cpu_us_per_chunk
            / self.measure(&system.label(), &load, self.common.rounds())?.cpu_us_per_chunk;
        self.report.value(&format!("CPU per chunk, × {}", system.label()), format!("{ratio:.2}"));
        Ok(())
    }
}
