//! `fastpaca backups prune`: makes room in a destination that is too full for the next full backup.

use std::time::Duration;

use clap::Args;
use indicatif::DecimalBytes;
use jiff::Timestamp;

use super::{ScratchArgs, open, retention};
use crate::backup::BackupError;
use crate::backup::continuous::catalog::Catalog;
use crate::backup::continuous::destination::Destination;
use crate::backup::continuous::name::{Kind, Name};
use crate::backup::continuous::prune::{kept_chains, older_than};
use crate::backup::continuous::scratch::Scratch;
use crate::backup::continuous::verify::find_damage;
use crate::cli::conversations::delete::is_confirmed;
use crate::cli::signals::unless_stopped;
use crate::cli::{Failed, show};
use crate::config::Config;

#[derive(Debug, Args)]
pub(super) struct PruneArgs {
    /// A destination of `fastpaca backups run`.
    destination: String,
    /// Delete the chains whose full backup is older than this, which is at least 2d.
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    keep: Duration,
    /// Only show what would be deleted.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    scratch: ScratchArgs,
}

/// Returns the text to print.
pub(super) async fn run(args: &PruneArgs, config: &Config) -> Result<String, Failed> {
    let destination = open(&args.destination)?;
    let catalog = destination.list_used().await?;
    let obsolete = older_than(&catalog, Timestamp::now(), args.keep);
    if obsolete.is_empty() {
        return Ok(
            "nothing to delete: the newest two chains stay, and no other is older than --keep\n".to_owned()
        );
    }
    for Name { number, time, .. } in obsolete.iter().rev().filter(|name| name.kind == Kind::Full) {
        show::put_line(format!("expired: the chain of full backup {number}, begun at {time}").as_bytes())?;
    }
    let bytes = DecimalBytes(obsolete.iter().map(|name| catalog.size(name)).sum());
    let amount = format!("{} backups ({bytes})", obsolete.len());
    if args.dry_run {
        return Ok(format!("would delete {amount}\n"));
    }
    // Asked first, because Ctrl-C no longer ends a prompt once signals are handled.
    if !args.yes && !is_confirmed(&format!("Verify the newest two chains, and then delete {amount}?"))? {
        return Err("nothing was deleted".to_owned().into());
    }
    let pruning = async {
        verify_kept(&destination, &catalog, args.scratch.create(config)?).await.map_err(|error| {
            format!("nothing was deleted, because the newest two chains cannot be verified: {error}")
        })?;
        for name in &obsolete {
            destination.delete(name).await?;
        }
        Ok::<_, Failed>(())
    };
    unless_stopped(pruning).await?;
    Ok(format!("verified the newest two chains, and deleted {amount}\n"))
}

/// Fails unless the newest two chains are undamaged.
async fn verify_kept(
    destination: &Destination,
    catalog: &Catalog,
    scratch: Scratch,
) -> Result<(), BackupError> {
    let kept = kept_chains(catalog).concat();
    if let Some((name, why)) = find_damage(destination, catalog, &kept, scratch).await?.first() {
        return Err(BackupError::Other(format!("{name} is damaged: {}", show::on_one_line(&why.0))));
    }
    // Check that the kept backups still exist. Recent backups are exempt: a runner replaces them constantly,
    // and no other backup needs them.
    let left = destination.list().await?;
    match kept.iter().find(|name| name.kind != Kind::Recent && !left.contains(name)) {
        Some(name) => Err(BackupError::Other(format!("{name} has been deleted meanwhile"))),
        None => Ok(()),
    }
}
