//! Compares the sizing model with a running server.
//!
//! `cargo bench --bench advise` (or `make advise-proof`) runs the release server under presets of `fastpaca
//! advise plan`, scaled to one machine, until it reclaims its disk, and prints what was predicted and what
//! was measured. `-- points` measures the values that the model is built on.
//!
//! It runs one node, without a network. `--bench cluster` measures what three nodes cost.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

mod fit;
#[path = "../harness/mod.rs"]
mod harness;
mod points;
mod proof;
mod reclaim;
mod server;
mod speed;
mod traffic;

use clap::{Parser, Subcommand};
use harness::*;
use std::process::ExitCode;

#[derive(Parser)]
#[command(about = "Compares the sizing model with a running server")]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Seconds of each measurement, after a warm-up
    #[arg(long, global = true, default_value_t = 15.0)]
    seconds: f64,
    #[command(flatten)]
    start: arguments::Start,
}

#[derive(Subcommand)]
enum Command {
    /// What a request costs, by rate, size and kind
    Points,
}

fn main() -> ExitCode {
    let Arguments { command, seconds, start } = Arguments::parse();
    run_or_assist(&start, load::run_from_stdin, || match command {
        None => driver::block_on(proof::run(&start.dir, seconds)),
        Some(Command::Points) => driver::block_on(points::run(&start.dir, seconds)),
    })
}
