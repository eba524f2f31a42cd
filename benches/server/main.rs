//! The server's speed and memory, compared with lower bounds from the same run on the same machine.
//!
//! `cargo bench --bench server` runs every scenario; `-- appends window` runs the named ones, `-- --quick`
//! scales all of them down to a smoke test. `-- --compare-with PROGRAM` compares this build of the server
//! with another one instead.
//!
//! These are separate processes: the release server, the *no-op* server (the fastest responses that axum can
//! give), the *floor* server (the least that parsing and a group-committed `fdatasync` cost), the *relay*
//! (the fastest way from an append to many websockets), and the load generators. All but the first are this
//! executable, started again with a hidden `--role`.
//!
//! All clients wait for a response before they send the next request. So a latency here is that of a server
//! kept busy by this number of clients, not by a given rate of requests.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

#[path = "../harness/mod.rs"]
mod harness;
mod readers;
mod scenarios;

use clap::Parser;
use harness::*;
use std::process::ExitCode;

#[derive(Parser)]
#[command(about = "Fastpaca's speed and memory, compared with lower bounds")]
struct Arguments {
    /// Scenarios to run; all of them when none is named
    scenarios: Vec<scenarios::Scenario>,
    /// Conversations of `newest`, `memory` and `restart` [default: 1000000]
    #[arg(long)]
    conversations: Option<u64>,
    /// Only compare this build with another one: the CPU of appends and windows, in turns
    #[arg(long, value_name = "PROGRAM", conflicts_with = "scenarios")]
    compare_with: Option<String>,
    #[command(flatten)]
    common: arguments::Common,
}

fn main() -> ExitCode {
    let Arguments { scenarios, conversations, compare_with, common } = Arguments::parse();
    run_or_assist(
        &common.start,
        || run::assist(readers::generate),
        || scenarios::run(&scenarios, &common, conversations, compare_with.as_deref()),
    )
}
