//! Appends and windows: rates and latencies under load.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::driver::{Extent, Response, block_on, closed_loop};
use crate::group_commit::GroupCommit;
use crate::load::{APPEND, APPEND_UNCOUNTED, BATCH, CONNECTIONS, MESSAGE_BYTES, Request};
use crate::report::Verdict;
use crate::run::{Measured, Reference};
use crate::text::{Random, append_body};
use std::time::Duration;
use support::process::cpu_time;

/// A rate of durable batch appends that suffices on any disk, in events per second.
const BATCH_EVENTS_PER_SECOND: f64 = 100_000.0;
/// What single appends by many connections should reach of the floor's rate.
const RATE_OF_FLOOR_MIN: f64 = 0.65;

impl Bench {
    pub(super) fn appends(&mut self) -> Result<(), Error> {
        let count = self.conversations;
        let floor_dir = self.common.temp_dir()?;
        let noop = Reference::noop(None)?;
        let floor = Reference::floor(floor_dir.path())?;
        let (_server, at) = self.server(count)?;
        let measure = |connections| {
            let loads = [(&floor.at, APPEND), (&noop.at, APPEND), (&at, APPEND), (&at, APPEND_UNCOUNTED)];
            self.in_turns(loads.map(|(at, request)| self.timed(at, request, count, connections)))
        };
        let many = measure(CONNECTIONS)?;
        let one = measure(1)?;

        let title = format!("Durable single appends, {MESSAGE_BYTES} bytes, {count} conversations");
        let labels = ["floor", "no-op", "fastpaca, own token counts", "fastpaca, counted here"];
        self.report.title(&format!("{title}, {CONNECTIONS} connections"));
        self.report.rows(labels, &many);
        let [floor, noop, own, counted] = many;
        let worth = floor.rate() / noop.rate();
        let verdict = if worth >= 0.5 { Verdict::Pass } else { Verdict::Void };
        self.report.target("rate of the floor, × no-op", format!("{worth:.2}"), "≥ 0.5", verdict);
        for (name, fastpaca) in [("own token counts", own), ("counted here", counted)] {
            let rate = fastpaca.rate() / floor.rate();
            let p99 = fastpaca.p99_us() / floor.p99_us();
            self.report.at_least(&format!("append rate, {name}, × floor"), rate, RATE_OF_FLOOR_MIN);
            self.report.at_most(&format!("append p99, {name}, × floor"), p99, 3.0);
        }

        self.report.title(&format!("{title}, 1 connection"));
        self.report.rows(labels, &one);
        let [floor, _, own, counted] = one;
        for (name, fastpaca) in [("own token counts", own), ("counted here", counted)] {
            let p50 = fastpaca.p50_us() / floor.p50_us();
            self.report.at_most(&format!("append p50 at 1 connection, {name}, × floor"), p50, 2.0);
        }
        Ok(())
    }

    pub(super) fn batch(&mut self) -> Result<(), Error> {
        let (_server, at) = self.server(self.conversations)?;
        let file = self.file_appends()?;
        let requests = [Request::append(BATCH, MESSAGE_BYTES), Request::uncounted(BATCH, MESSAGE_BYTES)];
        let loads = requests.map(|request| self.timed(&at, request, self.conversations, CONNECTIONS));
        let [own, counted] = self.in_turns(loads)?;

        self.report.title(&format!(
            "Durable batch appends, {BATCH} events of {MESSAGE_BYTES} bytes a request, {CONNECTIONS} connections; rates in events"
        ));
        self.report.row("the same bytes appended to a file", &file, BATCH as u64, &file);
        self.report.row("fastpaca, own token counts", &own, BATCH as u64, &file);
        self.report.row("fastpaca, counted here", &counted, BATCH as u64, &file);
        let rate = own.rate() * BATCH as f64;
        let floor = file.rate() * BATCH as f64;
        let least = BATCH_EVENTS_PER_SECOND.min(0.5 * floor);
        let target = format!("≥ {least:.0}");
        let verdict = Verdict::of(rate >= least);
        self.report.target("batch appends, events per second", format!("{rate:.0}"), target, verdict);
        Ok(())
    }

    /// Writes the same bytes as the batch requests through the floor server's group commit, without HTTP and
    /// JSON, with as many clients.
    fn file_appends(&self) -> Result<Measured, Error> {
        let dir = self.common.temp_dir()?;
        let file = GroupCommit::create(&dir.path().join("floor"))?;
        let body = append_body(&mut Random::new(0), BATCH, MESSAGE_BYTES, true);
        let append = async |(): &mut (), _| {
            file.append(&body).await;
            Ok(Response::default())
        };
        let extent = Extent::AtLeast(self.common.longest() / 3);
        let before = cpu_time(std::process::id())?;
        let outcome = block_on(closed_loop(extent, &mut [(); CONNECTIONS], append))?;
        let cpu_of_each = vec![cpu_time(std::process::id())? - before];
        Ok(Measured { outcome, cpu_of_each, load_cpu: Duration::ZERO })
    }

    pub(super) fn hot(&mut self) -> Result<(), Error> {
        let count = self.conversations;
        let (_server, at) = self.server(count)?;
        let measured = self.in_turns([count, 1].map(|count| self.timed(&at, APPEND, count, CONNECTIONS)))?;
        self.report.title(&format!("Durable single appends to one conversation, {CONNECTIONS} connections"));
        self.report.rows([&format!("{count} conversations"), "1 conversation"], &measured);
        let [many, one] = measured;
        self.report.at_least("append rate of 1 conversation, × of many", one.rate() / many.rate(), 0.5);
        Ok(())
    }

    pub(super) fn window(&mut self) -> Result<(), Error> {
        let count = self.conversations;
        let (mut server, at) = self.server(count)?;
        let fill = at.load(Request::append(BATCH, MESSAGE_BYTES), 0..count, PREPARING_CONNECTIONS);
        fill.requests(2 * count).send()?;

        let bytes = at.load(Request::Window, 0..count, CONNECTIONS).measure()?.outcome.response_bytes;
        let reference = Reference::noop(Some(bytes))?;
        let loads = [&reference.at, &at].map(|at| self.timed(at, Request::Window, count, CONNECTIONS));
        let [noop, hot] = self.in_turns(loads)?;
        server.process.kill();
        server.evict_files()?;
        server.process = server.node.start()?;
        let cold = server.at().load(Request::Window, 0..count, CONNECTIONS).measure()?;

        self.report.title(&format!(
            "Windows of the newest 50 of {} messages, {bytes} bytes a response, {count} conversations, {CONNECTIONS} connections",
            2 * BATCH
        ));
        let ratio = hot.rate() / noop.rate();
        let cold_p99_ms = cold.p99_us() / 1e3;
        let labels = ["no-op of the same size", "fastpaca, hot", "fastpaca, each once after a restart"];
        self.report.rows(labels, &[noop, hot, cold]);
        self.report.at_least("window rate, hot, × no-op", ratio, 0.6);
        self.report.value("window p99, cold", format!("{cold_p99_ms:.2} ms"));
        Ok(())
    }
}
