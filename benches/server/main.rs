//! The server's speed and memory, compared with lower bounds from the same run on the same machine.
//!
//! `cargo bench --bench server` runs every scenario; `-- appends window` runs the named ones, `-- --quick`
//! scales all of them down to a smoke test. `-- --compare-with PROGRAM` compares this build of the server
//! with another one instead.
//!
//! These are separate processes: the release server, the *no-op* server (the fastest answers that axum can
//! give), the *floor* server (the least that parsing and a group-committed `fdatasync` cost), the *relay*
//! (the fastest way from an append to many websockets), and the load generators. All but the first are this
//! executable, started again with a hidden `--role`.
//!
//! All clients wait for an answer before they send the next request. So a latency here is that of a server
//! kept busy by this number of clients, not by a given rate of requests.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

mod arguments;
mod group_commit;
mod http;
mod load;
mod machine;
mod readers;
mod reference;
mod report;
mod run;
mod scenarios;
mod text;

#[allow(dead_code)] // The bench of the cluster uses all of it.
#[path = "../cluster/ask.rs"]
mod ask;
#[path = "../../tests/support/jwt.rs"]
mod jwt;
#[allow(dead_code)] // The bench of the cluster uses all of it.
#[path = "../cluster/nodes.rs"]
mod nodes;
#[path = "../../tests/support/ports.rs"]
mod ports;
// The tests' harness: the server is started and stopped in the same way.
#[allow(dead_code)] // Tests use all of it.
#[path = "../../tests/support/process.rs"]
mod process;

use clap::Parser;
use run::Role;
use std::process::ExitCode;

/// An error that ends the bench. It is only printed.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Parser)]
#[command(about = "Fastpaca's figures beside their floors")]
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
    #[arg(long, hide = true)]
    role: Option<Role>,
    /// Size of the no-op server's answer
    #[arg(long, hide = true)]
    answer_bytes: Option<usize>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let outcome = match arguments.role {
        Some(Role::Noop) => reference::serve_noop(arguments.answer_bytes),
        Some(Role::Floor) => reference::serve_floor(&arguments.common.dir),
        Some(Role::Relay) => reference::serve_relay(),
        Some(Role::Load) => load::run_from_stdin(),
        Some(Role::Readers) => readers::run_from_stdin(),
        Some(_) => Err("this bench has no such role".into()),
        None if !arguments.common.bench => run::explain(),
        None => scenarios::run(
            &arguments.scenarios,
            &arguments.common,
            arguments.conversations,
            arguments.compare_with.as_deref(),
        ),
    };
    run::exit_code(outcome)
}
