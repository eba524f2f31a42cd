//! Many conversations and a long history: memory, disk, idle CPU and restarts.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{BATCH, CONNECTIONS, MESSAGE_BYTES, Request};
use crate::nodes::{Single, bytes_below};
use crate::report::{Verdict, megabytes, seconds};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};
use support::process::START_MAX;

/// Number and size of the messages in each of the many conversations.
const FEW: usize = 3;
const SHORT_MESSAGE_BYTES: usize = 120;

const RESIDENT_BYTES_MAX: u64 = 500_000_000;
const READY_AFTER_KILL_MAX: Duration = Duration::from_secs(5);
const IDLE_CORE_MAX: f64 = 0.01;

/// Time for the server to finish its background work before its memory is read. jemalloc returns freed
/// pages over ten seconds.
const SETTLE: Duration = Duration::from_secs(10);

impl Bench {
    pub(super) fn idle(&mut self) -> Result<(), Error> {
        let core = self.idle_core(&self.server_with(|node| node)?)?;
        self.report.title("A server with nothing to do");
        let target = format!("< {:.0} %", IDLE_CORE_MAX * 100.0);
        let verdict = Verdict::of(core < IDLE_CORE_MAX);
        self.report.target("idle CPU, of one core", format!("{:.2} %", core * 100.0), target, verdict);
        Ok(())
    }

    /// Share of one core that is used without requests.
    fn idle_core(&self, server: &Single) -> Result<f64, Error> {
        std::thread::sleep(SETTLE.min(self.idle));
        Ok(server.at().cores_used(self.idle)?[0])
    }

    pub(super) fn settled_resident(&self, server: &Single) -> Result<u64, Error> {
        std::thread::sleep(SETTLE.min(self.idle));
        server.resident_bytes()
    }

    /// Fills a server with data and returns it, still running.
    pub(super) fn memory(&mut self) -> Result<Single, Error> {
        // By default, this cache grows with the machine's memory.
        let server = self.server_with(|node| node.with_env("FASTPACA_MESSAGE_CACHE_BYTES", "48MiB"))?;
        let at = server.at();
        let count = self.many_conversations;
        self.report.title(&format!(
            "Memory and disk of {count} conversations of {FEW} messages of {SHORT_MESSAGE_BYTES} bytes"
        ));
        let begin = Instant::now();
        at.create(0..count, PREPARING_CONNECTIONS)?;
        at.load(Request::append(FEW, SHORT_MESSAGE_BYTES), 0..count, PREPARING_CONNECTIONS).send()?;
        self.report.value("filled in", seconds(begin.elapsed()));
        self.report.detail("resident right after", megabytes(server.resident_bytes()?));
        let few_resident = self.settled_resident(&server)?;
        let few_bytes = count * (FEW * SHORT_MESSAGE_BYTES) as u64;
        self.report.below("resident", few_resident, RESIDENT_BYTES_MAX, megabytes);
        self.report_disk(&server, "disk per byte of message", few_bytes);

        let begin = Instant::now();
        let growth = self.common.size(5_000_000_000, 20_000_000);
        let peak = self.grow(&server, growth)?;
        self.report.value(&format!("grown by {} in", megabytes(growth)), seconds(begin.elapsed()));
        let grown_resident = self.settled_resident(&server)?;
        let ratio = grown_resident as f64 / few_resident as f64;
        self.report.value("highest resident meanwhile", megabytes(peak));
        self.report.below("resident after growth", grown_resident, RESIDENT_BYTES_MAX, megabytes);
        let verdict = Verdict::of((0.9..=1.1).contains(&ratio));
        self.report.target("resident after growth, × before", format!("{ratio:.2}"), "0.9 to 1.1", verdict);
        self.report_disk(&server, "disk per byte of message, after growth", few_bytes + growth);
        let core = self.idle_core(&server)?;
        self.report.value("idle CPU with all that, of one core", format!("{:.2} %", core * 100.0));
        Ok(server)
    }

    /// Appends `bytes` of history, spread over all conversations. Returns the highest resident memory
    /// meanwhile.
    fn grow(&self, server: &Single, bytes: u64) -> Result<u64, Error> {
        /// The history is appended in this many parts. The memory is read after each.
        const PIECES: u64 = 20;
        let requests = bytes / (BATCH * MESSAGE_BYTES) as u64;
        let count = self.many_conversations;
        let append = Request::append(BATCH, MESSAGE_BYTES);
        let mut peak = 0;
        for first in (0..PIECES).map(|piece| piece * count / PIECES) {
            let load = server.at().load(append, first..first + count / PIECES, CONNECTIONS);
            load.requests(requests / PIECES).scattered().send()?;
            peak = peak.max(server.resident_bytes()?);
        }
        Ok(peak)
    }

    fn report_disk(&mut self, server: &Single, label: &str, message_bytes: u64) {
        // `st_blocks` counts in units of 512 bytes, whatever the file system's block size.
        let bytes = bytes_below(server.node.data_dir(), |file| file.blocks() * 512);
        let ratio = bytes as f64 / message_bytes as f64;
        self.report
            .value(label, format!("{ratio:.2} ({} for {})", megabytes(bytes), megabytes(message_bytes)));
    }

    pub(super) fn restart(&mut self, mut server: Single) -> Result<(), Error> {
        self.report.title("Restart after kill -9, with that data");
        server.process.kill();
        let begin = Instant::now();
        server.process = server.node.spawn()?;
        server.process.wait_ready(START_MAX)?;
        self.report.below("ready after kill -9", begin.elapsed(), READY_AFTER_KILL_MAX, seconds);
        server.process.kill();
        server.evict_files()?;
        let begin = Instant::now();
        server.process = server.node.start()?;
        self.report.value("ready again, with a cold page cache", seconds(begin.elapsed()));
        self.report.value("resident then", megabytes(self.settled_resident(&server)?));
        Ok(())
    }
}
