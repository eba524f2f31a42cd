//! Measures what the archive costs appends, and how fast a backlog drains, with its own Postgres.
//!
//! `cargo bench --bench archive` runs both; `-- --quick`
//! is a smoke test. The server, the load generator and Postgres share the machine, so compare only ratios
//! within one run. Postgres runs with `fsync` on, as in production.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

#[path = "../harness/mod.rs"]
mod harness;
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
}

fn main() -> ExitCode {
    let Arguments { common, backlog } = Arguments::parse();
    run_or_assist(&common.start, load::run_from_stdin, || scenarios::run(&common, backlog))
}
