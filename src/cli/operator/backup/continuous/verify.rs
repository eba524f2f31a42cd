//! `fastpaca backups verify`: [verifies](crate::backup::continuous::verify) the stored files, and says which
//! backups are left.

use clap::Args;

use super::selected::Selected;
use super::{ScratchArgs, open};
use crate::backup::continuous::name::{Kind, Name};
use crate::backup::continuous::select::At;
use crate::backup::continuous::verify::find_damage;
use crate::cli::{EXIT_INCOMPLETE, Failed, show};
use crate::config::Config;

#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    /// A destination of `fastpaca backups run`.
    destination: String,
    /// Verify only the lists and one chain: that of the last complete backup that began by this time, or of
    /// the backup with this number [default: all files].
    #[arg(long, value_name = "TIME|NUMBER")]
    at: Option<At>,
    #[command(flatten)]
    scratch: ScratchArgs,
}

/// Prints a line for each fault. Returns the text to print if there is none.
pub(super) async fn run(args: &VerifyArgs, config: &Config) -> Result<String, Failed> {
    let (destination, catalog, backups) = if args.at.is_some() {
        let Selected { destination, catalog, chain, .. } = Selected::of(&args.destination, args.at).await?;
        (destination, catalog, chain)
    } else {
        let destination = open(&args.destination)?;
        let catalog = destination.list_used().await?;
        let backups = catalog.backups().collect();
        (destination, catalog, backups)
    };
    let lists = Vec::from_iter(catalog.of_kind(Kind::Erasures));
    let names = Vec::from_iter(lists.iter().chain(&backups).copied());
    let damaged = find_damage(&destination, &catalog, &names, args.scratch.create(config)?).await?;
    for (name, why) in &damaged {
        show::put_line(format!("damaged\t{name}\t{}", show::on_one_line(&why.0)).as_bytes())?;
    }

    let is_damaged = |name: &Name| damaged.iter().any(|(other, _)| other == name);
    let is_whole = |name: &&Name| catalog.chain(name).is_some_and(|chain| !chain.iter().any(is_damaged));
    let (whole, broken): (Vec<&Name>, Vec<&Name>) = backups.iter().partition(is_whole);
    for name in broken.iter().filter(|name| !is_damaged(name)) {
        show::put_line(format!("unusable\t{name}\ta file of its chain is missing or damaged").as_bytes())?;
    }
    let newest = match whole.iter().rfind(|name| name.is_complete_backup()) {
        Some(Name { number, time, .. }) => {
            format!("The newest complete backup that is undamaged is number {number}, begun at {time}")
        }
        None => "No complete backup is undamaged".to_owned(),
    };
    if !damaged.is_empty() || !broken.is_empty() {
        let (files, backups) = (damaged.len(), broken.len());
        return Err(format!("{files} files are damaged, and {backups} backups are unusable. {newest}").into());
    }
    let verified = format!("verified {} backups and {} lists of erasures", backups.len(), lists.len());
    if backups.last().is_none_or(|name| !name.is_complete_backup()) {
        let why = format!("{verified}, but the last backup is incomplete, behind or missing. {newest}");
        return Err(Failed { why, code: EXIT_INCOMPLETE });
    }
    Ok(format!("{verified}. {newest}.\n"))
}
