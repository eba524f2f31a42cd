//! Durable appends of Fastpaca beside Redis Streams, Postgres, etcd and NATS JetStream, and beside the floor.
//!
//! `cargo bench --bench peers` measures all that are installed, on one node and on three; `-- --quick` is a
//! smoke test. Every server answers when the message is on disk. All share one machine, so compare only
//! ratios within one run.
//!
//! `-- turn` measures what applications do: append, read the window, append. `--help` lists its filters.
//! `-- replies` measures streaming replies instead; with `--quick` it runs one round in place of three.
//! `-- retention` measures what finished replies leave behind.

#![allow(clippy::print_stdout, clippy::print_stderr)] // A bench reports on its standard output.

mod protocols;
mod replies;
mod servers;
mod systems;
mod turn;

#[path = "../server/arguments.rs"]
mod arguments;
#[allow(dead_code)] // The bench of the cluster uses all of it.
#[path = "../cluster/ask.rs"]
mod ask;
#[allow(dead_code)] // Tests use all of it.
#[path = "../../tests/support/faults.rs"]
mod faults;
#[path = "../server/group_commit.rs"]
mod group_commit;
#[path = "../server/http.rs"]
mod http;
#[allow(dead_code)] // Other benches use all of it.
#[path = "../server/load.rs"]
mod load;
#[path = "../server/machine.rs"]
mod machine;
#[allow(dead_code)] // The bench of the cluster uses all of it.
#[path = "../cluster/nodes.rs"]
mod nodes;
#[path = "../../tests/support/ports.rs"]
mod ports;
#[allow(dead_code)] // Tests use all of it.
#[path = "../../tests/support/postgres.rs"]
mod postgres;
#[allow(dead_code)] // Tests use all of it.
#[path = "../../tests/support/process.rs"]
mod process;
#[allow(dead_code)] // The bench of the single node uses all of it.
#[path = "../server/reference.rs"]
mod reference;
#[allow(dead_code)] // Other benches use all of it.
#[path = "../server/report.rs"]
mod report;
#[allow(dead_code)] // Other benches use all of it.
#[path = "../server/run.rs"]
mod run;
#[path = "../server/text.rs"]
mod text;

use clap::Parser;
use run::Role;
use std::process::ExitCode;

/// An error that ends the bench. It is only printed.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Parser)]
#[command(about = "Turns, durable appends and streaming replies beside those of other systems")]
struct Arguments {
    #[arg(value_enum, default_value = "appends")]
    scenario: Scenario,
    #[command(flatten)]
    common: arguments::Common,
    #[arg(long, hide = true)]
    role: Option<Role>,
    #[command(flatten)]
    filters: turn::Filters,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Scenario {
    Turn,
    Appends,
    Replies,
    Retention,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let outcome = match arguments.role {
        Some(Role::Floor) => reference::serve_floor(&arguments.common.dir),
        Some(Role::Load) => protocols::run_from_stdin(),
        Some(_) => Err("this bench has no such role".into()),
        None if !arguments.common.bench => run::explain(),
        None => match arguments.scenario {
            Scenario::Turn => turn::run(&arguments.common, &arguments.filters),
            Scenario::Appends => systems::run(&arguments.common),
            Scenario::Replies => replies::run(&arguments.common),
            Scenario::Retention => replies::retention(&arguments.common),
        },
    };
    run::exit_code(outcome)
}
