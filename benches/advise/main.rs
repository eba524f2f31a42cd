//! The sizing model beside the server it speaks of.
//!
//! `cargo bench --bench advise` (or `make advise-proof`) runs the release server under presets of `fastpaca
//! advise plan`, scaled to one machine, until it reclaims its disk, and prints what was predicted beside what
//! was measured. `-- points` measures the figures that the model is built on.
//!
//! What it deliberately lacks: several nodes, and a network; what three nodes cost is `--bench cluster`'s.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

mod drive;
mod fit;
#[path = "../harness/mod.rs"]
mod harness;
mod points;
mod proof;
mod reclaim;
mod server;
mod speed;

use clap::{Parser, Subcommand};
use harness::*;
use std::process::ExitCode;

#[derive(Parser)]
#[command(about = "The sizing model beside the server it speaks of")]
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
    let arguments = Arguments::parse();
    run_or_assist(&arguments.start, load::run_from_stdin, || compare(&arguments))
}

fn compare(arguments: &Arguments) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    match arguments.command {
        None => runtime.block_on(proof::run(&arguments.start.dir, arguments.seconds)),
        Some(Command::Points) => runtime.block_on(points::run(&arguments.start.dir, arguments.seconds)),
    }
}
