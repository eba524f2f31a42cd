//! Durable appends of Fastpaca, compared with Redis Streams, Postgres, etcd, NATS JetStream and the floor.
//!
//! `cargo bench --bench peers` measures all that are installed, on one node and on three; `-- --quick` is a
//! smoke test. Every server responds when the message is on disk. All share one machine, so compare only
//! ratios within one run.
//!
//! `-- turn` measures what applications do: a turn with a whole or a streamed reply. `--help` lists its
//! filters.
//! `-- replies` measures streaming replies instead; with `--quick` it runs one round in place of three.
//! `-- capacity` measures only how many replies three nodes carry.
//! `-- retention` measures what finished replies leave behind.
//! `-- idle --text DIR` measures what idle conversations cost, with the real text below `DIR`.
//! `-- disks --text DIR` measures how a new node is filled with them, and a scrub.
//! `-- others` measures a search across a user's chats.
//! `-- listing` measures the list of a user's chats.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

mod cpu;
#[path = "../harness/mod.rs"]
mod harness;
mod idle;
mod listing;
mod others;
mod protocols;
mod replies;
mod servers;
mod systems;
mod turn;

use clap::Parser;
use harness::*;
use std::process::ExitCode;

#[derive(Parser)]
#[command(
    about = "Turns, durable appends, streaming replies, idle conversations and searches, compared with those of other systems"
)]
struct Arguments {
    #[arg(value_enum, default_value = "appends")]
    scenario: Scenario,
    #[command(flatten)]
    common: arguments::Common,
    #[command(flatten)]
    filters: turn::Filters,
    #[command(flatten)]
    idle: idle::Options,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Scenario {
    Turn,
    Appends,
    Replies,
    Capacity,
    Retention,
    Idle,
    Disks,
    Others,
    Listing,
}

fn main() -> ExitCode {
    let Arguments { scenario, common, filters, idle } = Arguments::parse();
    run_or_assist(
        &common.start,
        || run::assist(protocols::generate),
        || match scenario {
            Scenario::Turn => turn::run(&common, &filters),
            Scenario::Appends => systems::run(&common),
            Scenario::Replies => replies::run(&common),
            Scenario::Capacity => replies::capacity(&common),
            Scenario::Retention => replies::retention(&common),
            Scenario::Idle => idle::run(&common, &idle),
            Scenario::Disks => idle::disks::run(&common, &idle),
            Scenario::Others => others::run(&common),
            Scenario::Listing => listing::run(&common),
        },
    )
}
