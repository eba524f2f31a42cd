//! `fastpaca backups` and `fastpaca restore --from`: the commands over a destination of
//! [continuous backups](crate::backup::continuous). `schedule` repeats and logs the rounds of a runner.

mod download;
mod export;
mod list;
mod period;
mod prune;
mod reapply;
mod restore;
mod schedule;
mod scratch;
mod selected;
mod temporary_node;
mod verify;
mod withdraw;

use std::net::SocketAddr;
use std::time::Duration;

use clap::{Args, Subcommand};

pub(super) use self::restore::restore;
pub(in crate::cli) use self::scratch::ScratchArgs;
pub(in crate::cli) use self::selected::{AtArgs, fetch};
use crate::backup::continuous::adopt;
use crate::backup::continuous::catalog::DAY;
use crate::backup::continuous::destination::Destination;
use crate::backup::continuous::round::{Mode, Runner, Stored};
use crate::cli::client::NodeArgs;
use crate::cli::signals::unless_stopped;
use crate::cli::{EXIT_INCOMPLETE, EXIT_USAGE, Failed, arguments, remark, show};
use crate::config::{Config, spelling};

#[derive(Debug, Args)]
pub(crate) struct BackupsArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(subcommand)]
    command: BackupsCommand,
}

#[derive(Debug, Subcommand)]
enum BackupsCommand {
    /// Take, verify, store and prune backups until the command is stopped.
    Run(RunArgs),
    /// List the backups in a destination, oldest first. Needs no server.
    List {
        /// A destination of `fastpaca backups run`.
        destination: String,
        /// Print a line of JSON for each file, including the lists of erasures.
        #[arg(long)]
        json: bool,
    },
    /// Delete old chains from a destination that is too full for the next backup. Needs no server.
    Prune(prune::PruneArgs),
    /// Hand a destination over to a restored cluster, by storing that cluster's first full backup.
    Adopt {
        /// A destination of `fastpaca backups run`.
        destination: String,
        /// Proceed even if the cluster lacks a part of the destination's newest backup, as after a rollback.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        scratch: ScratchArgs,
    },
    /// Erase and redact again what a rollback of the cluster's volumes has brought back.
    ReapplyErasures(reapply::ReapplyArgs),
    /// Keep restores from applying erasures that were made in a copy of the cluster.
    WithdrawErasures(withdraw::WithdrawArgs),
    /// Write conversations of a backup as `fastpaca export` does, also erased ones. Needs no server.
    Export(export::ExportArgs),
    /// Copy the files of one backup, and all lists of erasures, to a directory. Needs no server.
    Download(download::DownloadArgs),
    /// Read the stored files, and restore their conversations in memory. Needs no server.
    Verify(verify::VerifyArgs),
}

#[derive(Debug, Args)]
struct RunArgs {
    /// An existing directory, `s3://BUCKET/PREFIX` or `gs://BUCKET/PREFIX`. The prefix is optional.
    destination: String,
    /// The time from one backup to the next, from 1s to 1d.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = interval)]
    every: Duration,
    /// Delete backups before they reach this age, which is at least 2d. The newest two full backups always
    /// stay.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = retention)]
    keep: Duration,
    /// Serve /metrics, /health/live and /health/ready on this address, such as 0.0.0.0:4002 [default: none].
    #[arg(long, value_name = "IP:PORT", conflicts_with = "once")]
    listen: Option<SocketAddr>,
    #[command(flatten)]
    scratch: ScratchArgs,
    /// Take one backup, prune, and exit.
    #[arg(long)]
    once: bool,
}

/// Returns the text to print.
pub(crate) async fn run(args: &BackupsArgs, config: &Config) -> Result<String, Failed> {
    let client = || args.node.client(config);
    match &args.command {
        BackupsCommand::Run(run) => {
            let client = client()?;
            let mut runner = Runner::new(open(&run.destination)?, run.scratch.create(config)?);
            if run.once {
                let stored = unless_stopped(runner.round(&client, Mode::Regular { keep: run.keep })).await;
                runner.damage.iter().for_each(|damage| remark(&format!("warning: {damage}")));
                stored?.print()
            } else {
                schedule::run(runner, &args.node, run, config).await.map(|()| String::new())
            }
        }
        BackupsCommand::List { destination, json } => Ok(list::run(&open(destination)?, *json).await?),
        BackupsCommand::Prune(prune) => prune::run(prune, config).await,
        BackupsCommand::Adopt { destination, force, scratch } => {
            let destination = open(destination)?;
            unless_stopped(adopt::run(&client()?, destination, scratch.create(config)?, *force))
                .await?
                .print()
        }
        BackupsCommand::ReapplyErasures(args) => reapply::run(args, &client()?).await,
        BackupsCommand::WithdrawErasures(args) => withdraw::run(args, &client()?).await,
        BackupsCommand::Export(args) => unless_stopped(export::run(args, &client()?, config)).await,
        BackupsCommand::Download(args) => unless_stopped(download::run(args)).await,
        BackupsCommand::Verify(args) => unless_stopped(verify::run(args, config)).await,
    }
}

/// Opens a destination. A wrong form or setting is a usage error.
pub(super) fn open(destination: &str) -> Result<Destination, Failed> {
    Destination::open(destination).map_err(|why| Failed { why: why.to_string(), code: EXIT_USAGE })
}

impl Stored {
    /// Prints the result of a single round. Fails afterwards if something needs attention.
    fn print(self) -> Result<String, Failed> {
        let Stored { name, bytes, problems, lost_erasures, .. } = self;
        show::put_line(
            format!("stored backup {} ({}, {bytes} bytes)", name.number, name.kind.as_str()).as_bytes(),
        )?;
        let problems = Vec::from_iter(problems.iter().map(ToString::to_string).chain(lost_erasures));
        if problems.is_empty() {
            Ok(String::new())
        } else {
            Err(Failed { why: problems.join("; "), code: EXIT_INCOMPLETE })
        }
    }
}

fn interval(given: &str) -> Result<Duration, String> {
    let interval = spelling::seconds(given.trim()).map(Duration::from_secs);
    let interval = interval.filter(|interval| !interval.is_zero() && *interval <= DAY);
    interval.ok_or_else(|| "it must be a duration from 1s to 1d, such as 5m".to_owned())
}

fn retention(given: &str) -> Result<Duration, String> {
    let keep = Duration::from_secs(arguments::seconds(given)?);
    if keep < 2 * DAY {
        return Err("it must be at least 2d, because two daily full backups always stay".to_owned());
    }
    Ok(keep)
}
