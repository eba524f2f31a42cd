//! `fastpaca backups verify`: reads the stored files, and restores their conversations in memory.
//!
//! It continues after a damaged file, so that the operator learns which backups are left. Scratch space holds
//! one file at a time.

use std::collections::HashMap;
use std::path::Path;

use clap::Args;
use tokio::task::coop::consume_budget;
use uuid::Uuid;

use super::selected::Selected;
use super::{ScratchArgs, open};
use crate::backup::BackupError;
use crate::backup::chain::Link;
use crate::backup::continuous::catalog::Catalog;
use crate::backup::continuous::destination::Destination;
use crate::backup::continuous::name::{Kind, Name};
use crate::backup::continuous::scratch::Scratch;
use crate::backup::continuous::select::At;
use crate::backup::erased::Erased;
use crate::backup::erased::list::List;
use crate::backup::expiries::Expiries;
use crate::backup::file::Reader;
use crate::backup::survey::Survey;
use crate::cli::{EXIT_INCOMPLETE, Failed, show};
use crate::config::Config;
use crate::progress;

/// The ID in the header of each backup that was read, by the ID in its name.
type HeaderIds = HashMap<u64, Uuid>;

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
        show::put_line(format!("damaged\t{name}\t{}", show::on_one_line(why)).as_bytes())?;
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
        let why = format!("{verified}, but the last backup is incomplete or missing. {newest}");
        return Err(Failed { why, code: EXIT_INCOMPLETE });
    }
    Ok(format!("{verified}. {newest}.\n"))
}

/// Returns the damaged files, each with the reason.
async fn find_damage(
    destination: &Destination,
    catalog: &Catalog,
    names: &[Name],
    mut scratch: Scratch,
) -> Result<Vec<(Name, String)>, BackupError> {
    let bar = progress::bytes("verifying", names.iter().map(|name| catalog.size(name)).sum());
    let mut damaged = Vec::new();
    let mut header_ids = HeaderIds::new();
    for name in names {
        let size = catalog.size(name);
        let path = scratch.path_of(name);
        let read = if name.kind == Kind::Erasures {
            destination.read(name, size).await.map(check_list)
        } else {
            match destination.download(name, size, &path).await {
                Ok(()) => Ok(check_backup(name, &path, &mut header_ids).await),
                Err(error) => Err(scratch.explain(error)),
            }
        };
        match read {
            Ok(checked) => damaged.extend(checked.err().map(|why| (*name, why))),
            // A runner has pruned the file meanwhile.
            Err(_) if !destination.list().await?.contains(name) => {}
            Err(error) => return Err(error),
        }
        scratch.clear_except(None)?;
        bar.inc(size);
    }
    bar.finish_and_clear();
    Ok(damaged)
}

fn check_list(bytes: Vec<u8>) -> Result<(), String> {
    Erased::default().add_list("the list".to_owned(), List::parse(bytes)?)
}

async fn check_backup(name: &Name, path: &Path, header_ids: &mut HeaderIds) -> Result<(), String> {
    // The path is that of a temporary copy, which means nothing to the operator.
    let reason = |error: BackupError| error.to_string().replace(&format!("{}: ", path.display()), "");
    let header = Reader::open(path).map_err(reason)?.header().clone();
    // A parent that is missing or unreadable is reported by itself.
    let previous = header.previous.map(|previous| previous.id);
    let expected = name.parent.and_then(|parent| header_ids.get(&parent).copied().or(previous));
    if previous != expected {
        return Err("it does not follow the backup that its name says".to_owned());
    }
    header_ids.insert(name.id, header.id);

    let mut link = Link::open(path).map_err(reason)?;
    let mut survey = Survey::new(Expiries { restart: false });
    while let Some(excerpt) = link.next().map_err(reason)? {
        survey.take(&excerpt);
        // Lets the caller notice a signal.
        consume_budget().await;
    }
    match survey.rejected.first_key_value() {
        Some((id, why)) => {
            Err(format!("{} conversations cannot be restored, such as {id}: {why}", survey.rejected.len()))
        }
        None => Ok(()),
    }
}
