//! `fastpaca backup` and `fastpaca restore`: writes everything a cluster holds to one file, and fills a
//! cluster from it.
//!
//! The library is [`crate::backup`]. `save` writes a file, `restore` fills a cluster, and `salvage` writes a
//! backup from the files of a node that cannot start. `continuous` is `fastpaca backups`.

pub(crate) mod continuous;
pub(crate) mod erasures;
mod restore;
pub(crate) mod salvage;
mod save;

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};

use self::continuous::{AtArgs, ScratchArgs, fetch};
use crate::backup::chain::Chain;
use crate::backup::continuous::erasures::add_erasures;
use crate::backup::continuous::select::At;
use crate::backup::erased::Erased;
use crate::backup::expiries::Expiries;
use crate::backup::survey::Survey;
use crate::backup::walk::{Sum, Walk};
use crate::cli::client::NodeArgs;
use crate::cli::show::on_one_line;
use crate::cli::signals::unless_stopped;
use crate::cli::{EXIT_USAGE, Failed, remark, show};
use crate::config::Config;
use crate::progress;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The file to write. It is named PATH.partial until complete, and the same command resumes it.
    #[arg(required = true)]
    path: Option<PathBuf>,
    /// Save only what has changed since this backup, which may itself be incremental.
    #[arg(long, value_name = "PREVIOUS", conflicts_with = "local")]
    since: Option<PathBuf>,
    /// After a lost majority: save what the reachable nodes still have, and report what may be missing.
    #[arg(long)]
    local: bool,
    /// Take a group from this earlier backup if it has no readable replica, or only an older one. Name a
    /// destination of `fastpaca backups run`, or repeat the option for each file of a chain.
    #[arg(long, value_name = "BACKUP|DESTINATION", requires = "local")]
    fill_from: Vec<PathBuf>,
    #[command(flatten)]
    at: AtArgs,
    #[command(flatten)]
    scratch: ScratchArgs,
    #[command(subcommand)]
    command: Option<BackupCommand>,
    /// Print a summary in JSON.
    #[arg(long, global = true)]
    json: bool,
}

impl BackupArgs {
    /// Returns `--fill-from` if it names a destination instead of files.
    fn destination(&self) -> Option<&str> {
        let [only] = &self.fill_from[..] else { return None };
        only.to_str().filter(|text| only.is_dir() || text.contains("://"))
    }
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Check a backup, and restore each conversation in memory to prove that a restore will succeed. Needs no
    /// server.
    Verify {
        /// The backup to check, or all files of a chain.
        #[arg(required = true, value_name = "PATH")]
        paths: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("source").required(true).args(["from", "from_backup", "from_postgres"])))]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// From a destination of `fastpaca backups run`, with all the erasures that it has recorded.
    #[arg(long, value_name = "DESTINATION")]
    from: Option<String>,
    /// With --from: the last complete backup that began by this time, or the backup with this number in
    /// `fastpaca backups list` [default: the newest complete backup].
    #[arg(long, value_name = "TIME|NUMBER", conflicts_with_all = ["from_backup", "from_postgres"])]
    at: Option<At>,
    #[command(flatten)]
    scratch: ScratchArgs,
    /// From this file, which `fastpaca backup` wrote, or from all files of a chain. With
    /// FASTPACA_POSTGRES_URL, the erasures that the archive has received since then are applied too.
    #[arg(long, value_name = "PATH", num_args = 1..)]
    from_backup: Vec<PathBuf>,
    /// From the archive in FASTPACA_POSTGRES_URL.
    #[arg(long)]
    from_postgres: bool,
    /// Which cluster's archive, if the database has several.
    #[arg(long, value_name = "ID", value_parser = super::archive::cluster_id, requires = "from_postgres")]
    cluster: Option<u128>,
    /// Leave out what was erased later. `fastpaca erasures --since` writes such a file. May be repeated.
    #[arg(long, value_name = "FILE")]
    erasures: Vec<PathBuf>,
    /// Also apply the erasures that this destination of `fastpaca backups run` has recorded. May be repeated.
    #[arg(long, value_name = "DESTINATION")]
    erasures_from: Vec<String>,
    /// Count `expires_in_seconds` from now. Without this, conversations that have expired are left out.
    #[arg(long)]
    restart_expiry: bool,
}

/// Prints its result itself, since an incomplete backup has both a result and an error.
pub(crate) async fn run(args: &BackupArgs, config: &Config) -> Result<String, Failed> {
    match (&args.command, &args.path) {
        (Some(BackupCommand::Verify { paths }), _) => verify(paths, args.json)?,
        (None, None) => return Err("PATH is missing".to_owned().into()),
        (None, Some(path)) => {
            let client = args.node.client(config)?;
            if path.exists() {
                return Err(format!("{}: exists already, and is left as it is", path.display()).into());
            }
            if let Some(destination) = args.destination() {
                let saving = async {
                    let fetched = fetch(destination, &args.at, &args.scratch, config).await?;
                    save::run_local(&client, path, &fetched.paths, args.json).await
                };
                unless_stopped(saving).await?;
            } else if args.at.at.is_some() {
                return Err(Failed {
                    why: "--at needs a destination in --fill-from".to_owned(),
                    code: EXIT_USAGE,
                });
            } else if args.local {
                save::run_local(&client, path, &args.fill_from, args.json).await?;
            } else {
                save::run(&client, path, args.since.as_deref(), args.json).await?;
            }
        }
    }
    Ok(String::new())
}

/// Returns the text to print.
pub(crate) async fn restore(args: &RestoreArgs, config: &Config) -> Result<String, Failed> {
    let client = args.node.client(config)?;
    let erased = read_erasures(&args.erasures, &args.erasures_from).await?;
    let expiries = Expiries { restart: args.restart_expiry };
    if let Some(from) = &args.from {
        return continuous::restore(client, from, args, erased, expiries, config).await;
    }
    Ok(match &args.from_backup[..] {
        [] => super::archive::restore(client, args.cluster, erased, expiries, config).await?,
        paths => restore::run(client, paths, erased, expiries, config).await?,
    })
}

/// Reads the operator's own lists of erasures, and those of these destinations.
async fn read_erasures(lists: &[PathBuf], destinations: &[String]) -> Result<Erased, Failed> {
    let mut erased = Erased::of_files(lists)?;
    for destination in destinations {
        add_erasures(&continuous::open(destination)?, &mut erased).await?;
    }
    Ok(erased)
}

fn verify(paths: &[PathBuf], json: bool) -> Result<(), Failed> {
    let mut chain = Chain::open(paths)?;
    let bar = progress::bytes("verifying", chain.size());
    let mut survey = Survey::new(Expiries { restart: false });
    while let Some(excerpt) = chain.next()? {
        survey.take(&excerpt);
        bar.set_position(chain.offset());
    }
    bar.finish_and_clear();
    let path = chain.path();
    let walk = chain.walk();
    if !survey.rejected.is_empty() {
        survey.rejected.iter().for_each(|(id, why)| remark(&on_one_line(&format!("{id}: {why}"))));
        let count = survey.rejected.len();
        return Err(format!("{}: {count} of its conversations cannot be restored", path.display()).into());
    }
    let header = chain.header();
    header.doubts.iter().for_each(|doubt| remark(&format!("warning: {doubt}")));
    let is_complete = walk.missing().check(path.display());
    let is_complete = is_complete.and(header.local.as_ref().map_or(Ok(()), |gaps| gaps.check(path)));
    let text = if json {
        let more =
            json!({"cluster_id": header.cluster_id, "begun_at": header.begun_at, "local": header.local});
        summary(path, &walk, chain.size(), more)
    } else {
        format!(
            "{}{} is {}: {}, of cluster {}, begun at {}\n{}",
            if paths.len() > 1 { "the chain up to " } else { "" },
            path.display(),
            if is_complete.is_ok() { "whole" } else { "undamaged but incomplete" },
            walk.saved(),
            header.cluster_id,
            header.begun_at,
            header.local.as_ref().map(ToString::to_string).unwrap_or_default()
        )
    };
    show::put(text.as_bytes())?;
    is_complete
}

/// Describes the contents of a backup as a line of JSON.
fn summary(path: &Path, walk: &Walk, bytes: u64, more: Value) -> String {
    let Sum { conversations, versions, keys, erasures } = walk.saved();
    let mut summary = json!({
        "path": path.to_string_lossy(), "conversations": conversations, "versions": versions,
        "idempotency_keys": keys, "erasures": erasures, "bytes": bytes,
        "complete": walk.missing().is_empty(), "missing": walk.missing(),
    });
    if let (Some(summary), Value::Object(mut more)) = (summary.as_object_mut(), more) {
        summary.append(&mut more);
    }
    format!("{summary}\n")
}

impl std::fmt::Display for Sum {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        let Sum { conversations, versions, keys, .. } = self;
        write!(f, "{conversations} conversations with {versions} versions and {keys} idempotency keys")
    }
}
