//! The scenarios, in the order in which they run.

mod access;
mod compare;
mod erasures;
mod fanout;
mod forks;
mod listing;
mod scale;
mod search;
mod serving;
mod summaries;
mod sync;
mod transcript;

use crate::Error;
use crate::arguments::Common;
use crate::load::{Endpoints, Load, Request};
use crate::machine;
use crate::nodes::Single;
use crate::report::Report;
use crate::run::{Measured, in_turns};
use clap::ValueEnum;
use std::time::Duration;
use support::process::Node;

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
    /// 100 messages a second to 500 websockets, compared with a no-op server
    Fanout,
    /// Reads and 500 websockets with tokens, compared with the same with a key
    Access,
    /// The newest of 1,000,000 conversations, of all and of one user, compared with a single read
    Newest,
    /// A search of one user's 2,000 chats among 100,000 others, compared with ILIKE in Postgres
    Search,
    /// Forks of 10 events and of 100,000
    Forks,
    /// A page before 100,000 rewound events, compared with an ordinary page
    Transcript,
    /// A sync of 1,000 known messages and a new one, compared with reading them as a page
    Sync,
    /// Plans of summaries with 400 unsummarised events and with 100,000
    Summaries,
    /// Appends during the erasure of 10,000 conversations
    Erasures,
    /// CPU of a server with nothing to do
    Idle,
    /// Resident memory and disk with 1,000,000 conversations, and 5 GB later
    Memory,
    /// Time to readiness after kill -9, with the data of `memory`
    Restart,
}

/// Connections that prepare data. Their requests share writes to the disk, so only the CPU limits the rate.
const PREPARING_CONNECTIONS: usize = 128;

struct Bench {
    common: Common,
    report: Report,
    conversations: u64,
    many_conversations: u64,
    /// How long an idle server is measured.
    idle: Duration,
}

/// Runs the chosen scenarios, or all of them if there is none. `conversations` replaces the usual number
/// where there are many. With `other`, the program of another build, only compares this build with it.
pub(crate) fn run(
    chosen: &[Scenario],
    common: &Common,
    conversations: Option<u64>,
    other: Option<&str>,
) -> Result<(), Error> {
    let mut bench = Bench {
        common: common.clone(),
        report: Report::default(),
        conversations: common.conversations(),
        many_conversations: conversations.unwrap_or(common.size(1_000_000, 2_000)),
        idle: Duration::from_secs(common.size(10, 2)),
    };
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
            Scenario::Search => bench.search()?,
            Scenario::Forks => bench.forks()?,
            Scenario::Transcript => bench.transcript()?,
            Scenario::Sync => bench.sync()?,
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

impl Bench {
    /// Starts a server whose settings `change` may change.
    fn server_with(&self, change: impl FnOnce(Node) -> Node) -> Result<Single, Error> {
        Single::start(self.common.temp_dir()?, change)
    }

    /// Starts a server with the empty conversations `0..count`.
    fn server(&self, count: u64) -> Result<(Single, Endpoints), Error> {
        let server = self.server_with(|node| node)?;
        let at = server.at();
        at.create(0..count, PREPARING_CONNECTIONS)?;
        Ok((server, at))
    }

    /// A load for the duration of a measurement, over the conversations `0..count`.
    fn timed(&self, at: &Endpoints, request: Request, count: u64, connections: usize) -> Load {
        at.load(request, 0..count, connections).timed(self.common.longest())
    }

    fn in_turns<const N: usize>(&self, loads: [Load; N]) -> Result<[Measured; N], Error> {
        in_turns(loads, self.common.rounds())
    }
}
