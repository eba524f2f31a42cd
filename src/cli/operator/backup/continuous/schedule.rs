//! Repeats rounds until a signal arrives, and logs each. No failure of a round ends the runner.
//!
//! The daily full backup takes the place of one round. If it lasts longer than the interval, the following
//! rounds run beside it.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::RunArgs;
use crate::backup::BackupError;
use crate::backup::continuous::background::Background;
use crate::backup::continuous::catalog::HOUR;
use crate::backup::continuous::name::Kind;
use crate::backup::continuous::round::{Mode, Plan, Runner, Stored};
use crate::cli::Failed;
use crate::cli::client::NodeArgs;
use crate::cli::signals::stop_signal;
use crate::client::Client;
use crate::config::Config;
use crate::logging;

/// The pause after a failure. It doubles with each further failure, up to the interval.
const FIRST_RETRY: Duration = Duration::from_secs(5);
/// The runner rests this many times as long as it has read the cluster, so that it reads for at most a tenth
/// of the time. The daily full backup is exempt, and no such rest exceeds an hour.
const REST_FACTOR: u32 = 9;
/// The alert `backups_failing` waits for a failure that comes over eight minutes after the first one. Until
/// rounds have failed for this long, the runner takes no rest, and pauses for at most half this time.
const FAILURE_CONFIRMED: Duration = Duration::from_secs(600);

type Outcome = Result<Stored, BackupError>;

struct Schedule<'a> {
    runner: Runner,
    client: Client,
    args: &'a RunArgs,
    node: &'a NodeArgs,
    config: &'a Config,
    pace: Pace,
    /// The full backup that a second runner is taking, and when it began.
    full: Option<(Background, Instant)>,
}

/// Decides how long the runner pauses between rounds.
struct Pace {
    every: Duration,
    /// The pause after the next failure.
    retry: Duration,
}

pub(super) async fn run(
    runner: Runner,
    node: &NodeArgs,
    args: &RunArgs,
    config: &Config,
) -> Result<(), Failed> {
    let client = connect(node, config)?;
    logging::init(config);
    runner.monitor.metrics.interval.set(args.every.as_secs_f64());
    runner.monitor.metrics.keep.set(args.keep.as_secs_f64());
    let address = match args.listen {
        Some(address) => Some(runner.monitor.serve(address).await?.to_string()),
        None => None,
    };
    tracing::info!(event = "backups_started", destination = args.destination, address, "backing up");
    let pace = Pace { every: args.every, retry: FIRST_RETRY };
    let schedule = Schedule { runner, client, args, node, config, pace, full: None };
    tokio::select! {
        biased;
        stopped = stop_signal() => Ok(stopped?),
        never = schedule.repeat() => never,
    }
}

fn connect(node: &NodeArgs, config: &Config) -> Result<Client, Failed> {
    Ok(node.client(config)?.reporting_to(|line| tracing::warn!(event = "backup_waiting", "{line}")))
}

impl Schedule<'_> {
    async fn repeat(mut self) -> ! {
        loop {
            let begun = Instant::now();
            let mut next = begun + self.args.every;
            if let Some(outcome) = self.round().await.transpose() {
                let monitor = &self.runner.monitor;
                let (pause, rest) = self.pace.after(&outcome, begun.elapsed(), monitor.failing_for());
                if outcome.is_ok() {
                    monitor.metrics.rest.set(rest.as_secs_f64());
                }
                next = Instant::now() + pause + rest;
                self.report(outcome, begun, next);
            }
            if let Some((full, begun)) = &mut self.full
                && let Ok((second, outcome)) = timeout_at(next, full.ended()).await
            {
                let begun = *begun;
                self.full = None;
                self.runner.take_over(*second, &outcome).await;
                if is_failure(&outcome) {
                    next = next.min(Instant::now() + self.pace.back_off());
                }
                self.report(outcome, begun, next);
            }
            sleep_until(next).await;
        }
    }

    /// Runs the round that is due. Returns `None` if it continues in the background.
    async fn round(&mut self) -> Result<Option<Stored>, BackupError> {
        let keep = self.args.keep;
        let plan = if self.full.is_some() { Plan::Incremental } else { self.runner.plan().await? };
        let mode = match plan {
            Plan::Incremental => Mode::Incremental { keep },
            Plan::Full => Mode::Regular { keep },
            Plan::FullBeside(second) => match connect(self.node, self.config) {
                Ok(client) => {
                    let full = Background::start(second, client, Mode::Regular { keep })?;
                    self.full = Some((full, Instant::now()));
                    return Ok(None);
                }
                // The CA file has become unreadable, so use the existing client, in the foreground.
                Err(_) => Mode::Regular { keep },
            },
        };
        self.runner.round(&self.client, mode).await.map(Some)
    }

    /// Reports a round in the metrics and the log.
    fn report(&mut self, outcome: Outcome, begun: Instant, next: Instant) {
        let next_round_in_seconds =
            next.saturating_duration_since(Instant::now()).as_secs_f64().round() as u64;
        if let Some(damage) = self.runner.damage.take() {
            tracing::warn!(event = "backup_damaged", "{damage}");
        }
        // The cluster may have a new certificate, so the CA file is read again.
        if let Err(BackupError::Cluster(_)) = &outcome
            && let Ok(client) = connect(self.node, self.config)
        {
            self.client = client;
        }
        let problems = match outcome {
            Ok(stored) => {
                log(&stored, begun.elapsed(), next_round_in_seconds);
                stored.problems
            }
            Err(error) => vec![error],
        };
        self.runner.monitor.end_round(!problems.is_empty());
        for why in problems {
            tracing::error!(event = "backup_failed", cause = why.cause(), next_round_in_seconds, "{why}");
        }
    }
}

impl Pace {
    /// Returns the pause after a round, and by how much a rest extends it. `failing_for` is the time since
    /// the first of the consecutive failures before this round.
    fn after(&mut self, outcome: &Outcome, took: Duration, failing_for: Duration) -> (Duration, Duration) {
        let pause = if is_failure(outcome) {
            self.back_off()
        } else {
            self.retry = FIRST_RETRY;
            self.every.saturating_sub(took)
        };
        let is_fine = outcome.as_ref().is_ok_and(|stored| stored.problems.is_empty());
        if !is_fine && failing_for < FAILURE_CONFIRMED {
            return (pause.min(FAILURE_CONFIRMED / 2), Duration::ZERO);
        }
        (pause, outcome.as_ref().map_or(Duration::ZERO, rest_after).saturating_sub(pause))
    }

    fn back_off(&mut self) -> Duration {
        let pause = self.retry.min(self.every);
        self.retry = pause * 2;
        pause
    }
}

/// Whether a round has stored no complete backup.
fn is_failure(outcome: &Outcome) -> bool {
    !outcome.as_ref().is_ok_and(|stored| stored.name.is_complete_backup())
}

fn rest_after(stored: &Stored) -> Duration {
    let rests = match stored.name.kind {
        Kind::Hourly | Kind::Recent | Kind::Behind => true,
        // Without a chain, each retry is another full backup, so the runner rests between them too.
        Kind::Incomplete => !stored.has_chain,
        _ => false,
    };
    if rests { HOUR.min(stored.work * REST_FACTOR) } else { Duration::ZERO }
}

fn log(stored: &Stored, took: Duration, next_round_in_seconds: u64) {
    tracing::info!(
        event = "backup_stored",
        number = stored.name.number,
        kind = stored.name.kind.as_str(),
        bytes = stored.bytes,
        took_ms = took.as_millis() as u64,
        next_round_in_seconds,
        "stored a backup"
    );
    if let Some(warning) = &stored.lost_erasures {
        tracing::error!(event = "backup_erasures_lost", "{warning}");
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::backup::continuous::name::Name;

    const MINUTE: Duration = Duration::from_secs(60);

    /// The outcome of a round that has stored a backup without a chain.
    fn stored(kind: Kind, work: Duration, problems: Vec<BackupError>) -> Outcome {
        let name = Name { number: 1, time: Timestamp::UNIX_EPOCH, cluster: 1, kind, id: 1, parent: None };
        Ok(Stored { name, bytes: 1, work, has_chain: false, problems, lost_erasures: None })
    }

    #[test]
    fn neither_a_rest_nor_a_long_interval_delays_the_alert() {
        for took in [Duration::from_secs(1), MINUTE, 2 * MINUTE, 5 * MINUTE] {
            let problem = || BackupError::other("a problem");
            let outcomes = [
                Err(problem()),
                stored(Kind::Incomplete, took, vec![problem()]),
                stored(Kind::Recent, took, vec![problem()]),
            ];
            for (index, outcome) in outcomes.iter().enumerate() {
                for every in [MINUTE, 5 * MINUTE, 24 * HOUR] {
                    let mut pace = Pace { every, retry: FIRST_RETRY };
                    let mut failing_for = Duration::ZERO;
                    while failing_for <= 8 * MINUTE {
                        let (pause, rest) = pace.after(outcome, took, failing_for);
                        failing_for += pause + rest + took;
                    }
                    assert!(took + failing_for < 20 * MINUTE, "outcome {index}, {took:?}, every {every:?}");
                }
            }
        }
    }

    #[test]
    fn a_runner_rests_after_a_success_and_once_its_failure_is_confirmed() {
        let total = |outcome: &Outcome, failing_for: Duration| {
            let mut pace = Pace { every: 5 * MINUTE, retry: FIRST_RETRY };
            let (pause, rest) = pace.after(outcome, MINUTE, failing_for);
            pause + rest
        };
        let incomplete = stored(Kind::Incomplete, MINUTE, vec![BackupError::other("a problem")]);
        assert_eq!(total(&incomplete, Duration::ZERO), FIRST_RETRY);
        assert_eq!(total(&incomplete, FAILURE_CONFIRMED), 9 * MINUTE);
        assert_eq!(total(&stored(Kind::Recent, MINUTE, Vec::new()), Duration::ZERO), 9 * MINUTE);
    }
}
