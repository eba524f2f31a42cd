//! A node with idle chats, and what it does with them: sealing, erasing and backups.

use super::chats::{Chats, Message, user_of};
use crate::Error;
use crate::arguments::Common;
use crate::driver::{Extent, Response, block_on, closed_loop};
use crate::http::Connection;
use crate::load::{Conversations, Id, Request};
use crate::nodes::{Single, with_settings};
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};
use support::process::{self, cpu_time};

/// Reclaiming is off at first, so nothing is sealed.
const UNSEALED: [(&str, &str); 2] =
    [("FASTPACA_INDEXED_METADATA", "user"), ("FASTPACA_RECLAIM_DEAD_PERCENT", "100")];
/// A smoke test has too little text to fill a usual segment.
const SMALL_SEGMENTS: [(&str, &str); 3] = [
    ("FASTPACA_BODY_MAX_BYTES", "1MiB"),
    ("FASTPACA_BATCH_BODY_MAX_BYTES", "1MiB"),
    ("FASTPACA_SEGMENT_BYTES", "2MiB"),
];
/// Conversations are idle after this time. Those that a load appends to never are.
const SEAL_AFTER: Duration = Duration::from_secs(3);
/// The node counts as quiet if it writes nothing for this long.
const QUIET: Duration = Duration::from_secs(2);
pub(super) const WAIT_MAX: Duration = Duration::from_secs(600);
pub(super) const POLL: Duration = Duration::from_millis(50);
const FILLING_CONNECTIONS: usize = 16;

pub(super) fn segment_settings(common: &Common) -> &'static [(&'static str, &'static str)] {
    common.size(&[][..], &SMALL_SEGMENTS)
}

pub(super) struct IdleNode(pub(super) Single);

/// Allocated bytes below the data directory.
#[derive(Default)]
pub(super) struct Disk {
    /// Includes the segments that are prepared ahead.
    pub(super) segments: u64,
    pub(super) sealed: u64,
    /// Includes a few small files of the node.
    pub(super) index: u64,
}

impl Disk {
    pub(super) fn total(&self) -> u64 {
        self.segments + self.sealed + self.index
    }
}

/// What a piece of work took.
pub(super) struct Cost {
    pub(super) bytes: u64,
    pub(super) time: Duration,
    pub(super) cpu: Duration,
}

impl IdleNode {
    fn start(common: &Common, dir: tempfile::TempDir) -> Result<IdleNode, Error> {
        let settings = [&UNSEALED[..], segment_settings(common)].concat();
        Single::start(dir, |node| with_settings(node, &settings)).map(IdleNode)
    }

    /// Starts a node, and appends each chat in one request.
    pub(super) fn fill(common: &Common, chats: &Chats<'_>) -> Result<IdleNode, Error> {
        let node = IdleNode::start(common, common.temp_dir()?)?;
        let event = |Message { role, content, tool }: Message<'_>| {
            let mut event = tool.unwrap_or_default();
            event["role"] = role.into();
            event["content"] = content.into();
            event
        };
        let append = async |connection: &mut Connection, chat: u64| {
            let events: Vec<Value> = chats.messages(chat).into_iter().map(event).collect();
            let create = json!({"metadata": {"user": user_of(chat)}});
            let body =
                serde_json::to_vec(&json!({"create": create, "format": "openai-chat", "events": events}))?;
            connection.call(format_args!("POST /v1/conversations/{}/events", Id(chat)), "", &body).await?;
            Ok(Response::default())
        };
        block_on(async {
            let mut connections = Vec::new();
            for _ in 0..FILLING_CONNECTIONS {
                connections.push(Connection::open(node.0.process.address()).await?);
            }
            closed_loop(Extent::Requests(chats.count()), &mut connections, append).await
        })?;
        std::thread::sleep(SEAL_AFTER);
        Ok(node)
    }

    /// Starts another node on a copy of the data. The copy seals nothing until it is told to.
    pub(super) fn copy(&mut self, common: &Common) -> Result<IdleNode, Error> {
        let dir = common.temp_dir()?;
        self.0.process.stop();
        support::files::copy_dir(self.0.node.data_dir(), &dir.path().join("data"));
        // Otherwise the copy would be written during the measurement.
        rustix::fs::sync();
        self.0.process = self.0.node.start()?;
        IdleNode::start(common, dir)
    }

    /// Restarts the node with reclaiming at its default pace, and waits until a pass has begun.
    pub(super) fn begin_sealing(&mut self) -> Result<(), Error> {
        self.0.restart(&[
            ("FASTPACA_SEAL_AFTER_MS", &SEAL_AFTER.as_millis().to_string()),
            ("FASTPACA_RECLAIM_DEAD_PERCENT", "50"),
            ("FASTPACA_RECLAIM_INTERVAL_MS", "500"),
            ("FASTPACA_ERASE_WITHIN_MS", "2000"),
        ])?;
        self.wait_for("reclaim_started", 1)
    }

    pub(super) fn seal(&mut self) -> Result<Cost, Error> {
        self.begin_sealing()?;
        let begin = Instant::now();
        self.wait_for("reclaim_finished", 1)?;
        let time = begin.elapsed();
        let bytes = self.written_when_quiet()?;
        if self.disk().sealed == 0 {
            return Err(format!("the pass sealed nothing:\n{}", self.0.process.log_end()).into());
        }
        Ok(Cost { bytes, time, cpu: cpu_time(self.0.process.pid())? })
    }

    /// Erases a chat and waits for the wipe. The short deadline lifts the limit on the wipe's pace.
    pub(super) fn erase(&self, chat: u64) -> Result<Cost, Error> {
        let written = self.written_when_quiet()?;
        let wipes = self.logged("wipe_finished").len();
        let cpu = cpu_time(self.0.process.pid())?;
        self.0.at().load(Request::Erase, Conversations::These(vec![chat]), 1).send()?;
        self.wait_for("wipe_finished", wipes + 1)?;
        let elapsed_ms = self.logged("wipe_finished")[wipes]["elapsed_ms"].as_u64();
        Ok(Cost {
            bytes: self.written_when_quiet()? - written,
            time: Duration::from_millis(elapsed_ms.ok_or("the wipe logged no time")?),
            cpu: cpu_time(self.0.process.pid())? - cpu,
        })
    }

    /// The cost has the size of the file, and the CPU of the server without that of the command.
    pub(super) fn back_up(&self, to: &Path, since: Option<&Path>) -> Result<Cost, Error> {
        let mut command = process::program(&process::server());
        command.arg("backup").arg(to).args(["--url", &self.0.process.url("")]);
        if let Some(previous) = since {
            command.arg("--since").arg(previous);
        }
        let begin = Instant::now();
        let cpu = cpu_time(self.0.process.pid())?;
        let output = command.output()?;
        if !output.status.success() {
            return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        let cpu = cpu_time(self.0.process.pid())? - cpu;
        Ok(Cost { bytes: to.metadata()?.len(), time: begin.elapsed(), cpu })
    }

    pub(super) fn disk(&self) -> Disk {
        let mut disk = Disk::default();
        let journal = self.0.node.data_dir().join("journal");
        for path in support::files::files(self.0.node.data_dir()) {
            let part = if path.extension().is_some_and(|extension| extension == "sealed") {
                &mut disk.sealed
            } else if path.starts_with(&journal) {
                &mut disk.segments
            } else {
                &mut disk.index
            };
            *part += path.metadata().map_or(0, |file| file.blocks() * 512);
        }
        disk
    }

    /// The log's records of this event, since the last start.
    pub(super) fn logged(&self, event: &str) -> Vec<Value> {
        self.0.process.log_records().into_iter().filter(|record| record["event"] == event).collect()
    }

    fn wait_for(&self, event: &str, count: usize) -> Result<(), Error> {
        let begin = Instant::now();
        while self.logged(event).len() < count {
            if begin.elapsed() > WAIT_MAX {
                return Err(format!("no {event} in the log:\n{}", self.0.process.log_end()).into());
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Waits until the node is quiet, because it prepares segments in the background. Returns the bytes that
    /// it has passed to `write` since its start. The kernel's `write_bytes` would be many times too high: it
    /// counts a whole folio of up to 2 MiB after each sync, though only the changed blocks reach the disk.
    fn written_when_quiet(&self) -> Result<u64, Error> {
        let begin = Instant::now();
        let mut last = None;
        while begin.elapsed() < WAIT_MAX {
            let dirtied = self.io("write_bytes")?;
            if last.replace(dirtied) == Some(dirtied) {
                return self.io("wchar");
            }
            std::thread::sleep(QUIET);
        }
        Err("the node does not stop writing".into())
    }

    fn io(&self, counter: &str) -> Result<u64, Error> {
        let io = std::fs::read_to_string(format!("/proc/{}/io", self.0.process.pid()))?;
        let value = io.lines().find_map(|line| line.strip_prefix(counter)?.strip_prefix(": "));
        Ok(value.ok_or_else(|| format!("the kernel does not count {counter}"))?.parse()?)
    }
}
