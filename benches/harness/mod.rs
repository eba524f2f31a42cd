//! What the benches of servers share: load generators, reference servers and reports. Servers are started and
//! stopped as in the tests.

#![allow(dead_code)] // Every bench is its own crate and uses only a part of this.

pub(crate) mod arguments;
pub(crate) mod driver;
pub(crate) mod group_commit;
pub(crate) mod http;
pub(crate) mod load;
pub(crate) mod machine;
pub(crate) mod nodes;
pub(crate) mod reference;
pub(crate) mod report;
pub(crate) mod run;
pub(crate) mod search;

use arguments::Start;
pub(crate) use fastpaca::advise::trial::text;
use run::Role;
use std::process::ExitCode;

/// An error that ends the bench. It is only printed.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Runs `bench`, unless this process was started in a role. `clients` is the bench's own load generator.
pub(crate) fn run_or_assist(
    start: &Start,
    clients: fn() -> Result<(), Error>,
    bench: impl FnOnce() -> Result<(), Error>,
) -> ExitCode {
    let outcome = match start.role {
        Some(Role::Noop) => reference::serve_noop(start.response_bytes),
        Some(Role::Floor) => reference::serve_floor(&start.dir),
        Some(Role::Relay) => reference::serve_relay(),
        Some(Role::Load) => load::run_from_stdin(),
        Some(Role::Clients) => clients(),
        None if start.bench => {
            std::fs::create_dir_all(&start.dir).map_err(Error::from).and_then(|()| bench())
        }
        // `cargo test --all-targets` starts benches too.
        None => {
            println!("this is a benchmark: run it with `cargo bench --bench {}`", env!("CARGO_CRATE_NAME"));
            Ok(())
        }
    };
    outcome.inspect_err(|error| eprintln!("bench: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
