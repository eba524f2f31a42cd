//! Runs three servers on one machine as a cluster. Measures what replication costs, and what clients notice
//! when a node dies, stops or is replaced. Each value is printed with its target, or with the single node's
//! value from the same run.
//!
//! `cargo bench --bench cluster` runs every scenario; `-- appends kill` runs the named ones, `-- --quick`
//! scales all of them down to a smoke test. The servers, the load generator and the clients of the fault
//! scenarios are separate processes. The last two are this executable, started again with a hidden `--role`.
//!
//! There is no real network. All nodes share the cores, the disk and the loopback interface of one machine,
//! so each node has a third of the machine, and latencies include no transmission time.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

mod clients;
#[path = "../harness/mod.rs"]
mod harness;
mod product;
mod scenarios;
mod watch;

use clap::Parser;
use harness::*;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Parser)]
#[command(about = "What three nodes cost and survive, compared with one")]
struct Arguments {
    /// Scenarios to run; all of them when none is named
    scenarios: Vec<scenarios::Scenario>,
    #[command(flatten)]
    common: arguments::Common,
    /// Milliseconds between a response and the next request of each client while nodes are killed and stopped
    #[arg(long, default_value_t = 20)]
    pause_ms: u64,
    /// Keep data and logs of all nodes
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    replace: scenarios::Replacement,
}

fn main() -> ExitCode {
    let Arguments { scenarios, common, pause_ms, replace, keep } = Arguments::parse();
    let pause = Duration::from_millis(pause_ms);
    let settings = scenarios::Settings { chosen: scenarios, common, pause, replace, keep };
    run_or_assist(&settings.common.start, || run::assist(clients::generate), || scenarios::run(&settings))
}
