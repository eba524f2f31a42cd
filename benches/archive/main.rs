//! Measures what the archive costs appends, and how fast a backlog drains, with its own Postgres.
//!
//! `cargo bench --bench archive` runs both; `-- --layouts` also compares layouts of the tables, `-- --quick`
//! is a smoke test. The server, the load generator and Postgres share the machine, so compare only ratios
//! within one run. Postgres runs with `fsync` on, as in production.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

#[path = "../harness/mod.rs"]
mod harness;
mod layouts;
mod scenarios;

use clap::Parser;
use harness::*;
use std::process::ExitCode;

#[derive(Parser)]
#[command(about = "What the archive costs, and how fast it is")]
struct Arguments {
    #[command(flatten)]
    common: arguments::Common,
    /// Messages of the backlog
    #[arg(long, default_value_t = 500_000)]
    backlog: u64,
    /// Load the same rows into tables of several layouts, too
    #[arg(long)]
    layouts: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    run_or_assist(&arguments.common.start, load::run_from_stdin, || measure(&arguments))
}

fn measure(arguments: &Arguments) -> Result<(), Error> {
    let Arguments { ref common, backlog, layouts } = *arguments;
    machine::introduce(common)?;
    println!(
        "A Postgres with `fsync` on shares the cores, too. Runs with an archive are compared with those without one \
         before and after them."
    );
    let (seconds, rounds, backlog) = match common.quick {
        true => (1.0, 1, 20_000),
        false => (common.seconds, common.rounds.into(), backlog),
    };
    scenarios::run(&scenarios::Settings { seconds, rounds, backlog, layouts, dir: common.start.dir.clone() })
}
