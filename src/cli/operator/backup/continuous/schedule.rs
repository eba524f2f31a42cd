//! Repeats rounds until a signal arrives, and logs each. No failure of a round ends the runner.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{RunArgs, stop_signal};
use crate::backup::continuous::catalog::HOUR;
use crate::backup::continuous::name::Kind;
use crate::backup::continuous::round::{Mode, Runner, Stored};
use crate::cli::client::Client;
use crate::config::Config;
use crate::logging;

/// The pause after a failure. It doubles with each further failure, up to the interval.
const FIRST_RETRY: Duration = Duration::from_secs(5);
/// The runner rests this many times as long as it has read the cluster, so that it reads for at most a tenth
/// of the time. The daily full backup is exempt, and no such rest exceeds an hour.
const REST_FACTOR: u32 = 9;

pub(super) async fn run(
    runner: Runner,
    client: &Client,
    args: &RunArgs,
    config: &Config,
) -> Result<(), String> {
    logging::init(config);
    runner.monitor.metrics.interval.set(args.every.as_secs_f64());
    runner.monitor.metrics.keep.set(args.keep.as_secs_f64());
    let address = match args.listen {
        Some(address) => Some(runner.monitor.serve(address).await?.to_string()),
        None => None,
    };
    tracing::info!(event = "backups_started", destination = args.destination, address, "backing up");
    tokio::select! {
        biased;
        stopped = stop_signal() => stopped,
        never = repeat(runner, client, args) => never,
    }
}

async fn repeat(mut runner: Runner, client: &Client, args: &RunArgs) -> ! {
    let mut retry = FIRST_RETRY;
    loop {
        let begun = Instant::now();
        let (problems, pause) = match runner.round(client, Mode::Regular { keep: args.keep }).await {
            Ok(stored) => {
                let took = begun.elapsed();
                retry = FIRST_RETRY;
                let rest = if stored.name.kind == Kind::Full {
                    Duration::ZERO
                } else {
                    stored.read_for * REST_FACTOR
                };
                let pause = args.every.saturating_sub(took).max(rest.min(HOUR));
                log(&stored, took, pause);
                (stored.problems, pause)
            }
            Err(why) => {
                let pause = retry.min(args.every);
                retry = pause * 2;
                (vec![why], pause)
            }
        };
        runner.monitor.end_round(!problems.is_empty());
        for why in problems {
            tracing::error!(
                event = "backup_failed",
                cause = why.cause(),
                next_round_in_seconds = pause.as_secs(),
                "{why}"
            );
        }
        sleep(pause).await;
    }
}

fn log(stored: &Stored, took: Duration, pause: Duration) {
    tracing::info!(
        event = "backup_stored",
        number = stored.name.number,
        kind = stored.name.kind.as_str(),
        bytes = stored.bytes,
        took_ms = took.as_millis() as u64,
        next_round_in_seconds = pause.as_secs(),
        "stored a backup"
    );
    if let Some(warning) = &stored.lost_erasures {
        tracing::error!(event = "backup_erasures_lost", "{warning}");
    }
}
