//! The server under proof, and what it takes: CPU, memory, disk.

use crate::Error;
use crate::arguments::temp_dir_in;
use crate::http::Connection;
use crate::load::Request;
use crate::nodes::{Single, bytes_below, metric, with_settings};
use std::fs::Metadata;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use support::process::cpu_time;

/// Connections that prepare data.
const PREPARING_CONNECTIONS: usize = 16;

pub(crate) struct Server(pub(crate) Single);

/// The state of a server at one moment. Counters count from its start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    at: Instant,
    cpu: Duration,
    pub(crate) resident_bytes: f64,
    journal_bytes: f64,
    pub(crate) index_bytes: f64,
    pub(crate) appended: f64,
}

/// The difference between two samples.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Taken {
    pub(crate) seconds: f64,
    pub(crate) cores: f64,
    pub(crate) journal_bytes: f64,
    pub(crate) index_bytes: f64,
    pub(crate) appended: f64,
}

impl Server {
    pub(crate) fn start(dir: &Path, settings: &[(&str, &str)]) -> Result<Server, Error> {
        Single::start(temp_dir_in(dir)?, |node| with_settings(node, settings)).map(Server)
    }

    /// The size of the journal's and the index's files.
    pub(crate) fn disk_bytes(&self) -> f64 {
        let size = |part| bytes_below(&self.0.node.data_dir().join(part), Metadata::len) as f64;
        size("journal") + size("index")
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.0.process.address()
    }

    /// Creates conversations `0..count` whose window is their newest `window` messages.
    pub(crate) fn create(&self, count: u64, window: u64) -> Result<(), Error> {
        self.0.at().load(Request::Create { window }, 0..count, PREPARING_CONNECTIONS).send()
    }

    /// Appends messages to each of them, in one request.
    pub(crate) fn fill(&self, count: u64, messages: u64, message_bytes: usize) -> Result<(), Error> {
        let request = Request::append(messages as usize, message_bytes);
        self.0.at().load(request, 0..count, PREPARING_CONNECTIONS).send()
    }

    pub(crate) async fn sample(&self) -> Result<Sample, Error> {
        let mut connection = Connection::open(self.address()).await?;
        let metrics = str::from_utf8(connection.call(format_args!("GET /metrics"), "", b"").await?)?;
        let value = |name: &str| metric(metrics, name).ok_or(format!("no {name}"));
        Ok(Sample {
            at: Instant::now(),
            cpu: cpu_time(self.0.process.pid())?,
            resident_bytes: self.0.resident_bytes()? as f64,
            journal_bytes: value("fastpaca_journal_bytes_total")?,
            index_bytes: value("fastpaca_index_disk_bytes")?,
            appended: value("fastpaca_appended_events_total")?,
        })
    }
}

impl Sample {
    pub(crate) fn since(&self, before: &Sample) -> Taken {
        let seconds = (self.at - before.at).as_secs_f64();
        Taken {
            seconds,
            cores: (self.cpu - before.cpu).as_secs_f64() / seconds,
            journal_bytes: self.journal_bytes - before.journal_bytes,
            index_bytes: self.index_bytes - before.index_bytes,
            appended: self.appended - before.appended,
        }
    }
}
