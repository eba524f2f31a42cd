//! The scenarios, in the order in which they run.

mod access;
mod compare;
mod erasures;
mod fanout;
mod forks;
mod listing;
mod scale;
mod serving;
mod summaries;
mod transcript;

use crate::Error;
use crate::arguments::Common;
use crate::load::{Conversations, Extent, Load, Order, Request};
use crate::machine;
use crate::process::{Node, Process};
use crate::report::Report;
use crate::run::measure;
use clap::ValueEnum;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Durable single appends over 1,000 conversations, by 64 connections and by one
    Appends,
    /// Durable appends of 100 events a request
    Batch,
    /// One conversation written by 64 connections
    Hot,
    /// The window of the newest 50 of 200 messages, hot and after a restart
    Window,
    /// 100 messages a second to 500 websockets, beside a no-op server
    Fanout,
    /// Reads and 500 websockets with tokens, beside the same with a key
    Access,
    /// The newest of 1,000,000 conversations, of all and of one user, beside a single read
    Newest,
    /// Forks of 10 events and of 100,000
    Forks,
    /// A page behind 100,000 rewound events, beside an ordinary page
    Transcript,
    /// Plans of summaries with 400 unsummarised events and with 100,000
    Summaries,
    /// Appends beside the erasure of 10,000 conversations
    Erasures,
    /// CPU of a server with nothing to do
    Idle,
    /// Resident memory and disk with 1,000,000 conversations, and 5 GB later
    Memory,
    /// Time to readiness after kill -9, with the data of `memory`
    Restart,
}

/// The sizes of a run, for a measurement or a smoke test.
struct Scale {
    /// The longest measurement; see [`Extent::timed`].
    measure: Duration,
    rounds: usize,
    conversations: u64,
    connections: usize,
    idle: Duration,
    many_conversations: u64,
    memory_growth_bytes: u64,
}

/// Size of a message's JSON in bytes, unless a scenario has its own.
const MESSAGE_BYTES: usize = 600;
/// Events in a batch request.
const BATCH: usize = 100;

/// Connections that prepare data. Their requests share writes to the disk, so only the CPU limits the rate.
const PREPARING_CONNECTIONS: usize = 128;

struct Bench {
    scale: Scale,
    report: Report,
    dir: PathBuf,
}

/// Runs the chosen scenarios, or all of them if there is none. `conversations` replaces the usual number
/// where there are many. With `other`, the program of another build, only compares this build with it.
pub(crate) fn run(
    chosen: &[Scenario],
    common: &Common,
    conversations: Option<u64>,
    other: Option<&str>,
) -> Result<(), Error> {
    let scale = Scale::of(common, conversations);
    let mut bench = Bench { scale, report: Report::default(), dir: common.start.dir.clone() };
    let wanted = |scenario| chosen.is_empty() || chosen.contains(&scenario);
    machine::introduce(common)?;
    if let Some(other) = other {
        return bench.compare(other);
    }
    for scenario in Scenario::value_variants().iter().filter(|scenario| wanted(**scenario)) {
        match scenario {
            Scenario::Appends => bench.appends()?,
            Scenario::Batch => bench.batch()?,
            Scenario::Hot => bench.hot()?,
            Scenario::Window => bench.window()?,
            Scenario::Fanout => bench.fanout()?,
            Scenario::Access => bench.access()?,
            Scenario::Newest => bench.newest()?,
            Scenario::Forks => bench.forks()?,
            Scenario::Transcript => bench.transcript()?,
            Scenario::Summaries => bench.summaries()?,
            Scenario::Erasures => bench.erasures()?,
            Scenario::Idle => bench.idle()?,
            Scenario::Memory | Scenario::Restart => {}
        }
    }
    if wanted(Scenario::Memory) || wanted(Scenario::Restart) {
        let data = bench.memory()?;
        if wanted(Scenario::Restart) {
            bench.restart(data)?;
        }
    }
    bench.report.summary();
    Ok(())
}

impl Scale {
    fn of(common: &Common, conversations: Option<u64>) -> Scale {
        if common.quick {
            return Scale {
                measure: Duration::from_millis(800),
                rounds: 1,
                conversations: 100,
                connections: 64,
                idle: Duration::from_secs(2),
                many_conversations: conversations.unwrap_or(2_000),
                memory_growth_bytes: 20_000_000,
            };
        }
        Scale {
            measure: Duration::from_secs_f64(common.seconds),
            rounds: common.rounds.into(),
            conversations: 1_000,
            connections: 64,
            idle: Duration::from_secs(10),
            many_conversations: conversations.unwrap_or(1_000_000),
            memory_growth_bytes: 5_000_000_000,
        }
    }
}

/// A server with its own directory, which is removed with it.
struct Fresh {
    process: Process,
    node: Node,
    /// The last field, so that the directory is removed after the server has ended.
    _dir: TempDir,
}

impl Bench {
    fn temp_dir(&self) -> Result<TempDir, Error> {
        Ok(tempfile::Builder::new().prefix("bench-").tempdir_in(&self.dir)?)
    }

    fn fresh_server(&self) -> Result<Fresh, Error> {
        self.server_with(|node| node)
    }

    /// Starts a server whose settings `change` may change.
    fn server_with(&self, change: impl FnOnce(Node) -> Node) -> Result<Fresh, Error> {
        let dir = self.temp_dir()?;
        let node = change(Node::in_dir(dir.path()));
        Ok(Fresh { process: node.start()?, node, _dir: dir })
    }

    /// A load for the duration of a measurement, over the conversations `0..count`.
    fn timed(&self, address: SocketAddr, request: Request, count: u64, connections: usize) -> Load {
        let extent = Extent::timed(request, connections, self.scale.measure);
        let conversations = Conversations::first(count);
        Load {
            addresses: vec![address],
            connections,
            extent,
            request,
            conversations,
            order: Order::Scattered,
        }
    }

    /// Sends `requests` requests to the conversations `0..count` in turn, as fast as they are answered.
    fn prepare(&self, process: &Process, request: Request, count: u64, requests: u64) -> Result<(), Error> {
        let extent = Extent::Requests(requests);
        let connections = PREPARING_CONNECTIONS;
        let load = Load {
            addresses: vec![process.address()],
            connections,
            extent,
            request,
            conversations: Conversations::first(count),
            order: Order::InTurn,
        };
        measure(&load, process.pid()).map(drop)
    }

    fn create_conversations(&self, process: &Process, count: u64) -> Result<(), Error> {
        self.prepare(process, Request::Create { window: 50 }, count, count)
    }
}
