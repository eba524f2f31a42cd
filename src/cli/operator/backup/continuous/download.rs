//! `fastpaca backups download`: copies one chain and all lists of erasures to a directory.
//!
//! The files keep their names, so the directory is a destination itself. The lists are copied first, so an
//! interrupted download never leaves a backup that can be restored without its erasures.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use clap::Args;

use super::selected::{AtArgs, Selected};
use crate::backup::BackupError;
use crate::backup::continuous::destination::Destination;
use crate::backup::continuous::name::{Kind, Name};
use crate::backup::take::partial_path;
use crate::cli::Failed;
use crate::{files, progress};

#[derive(Debug, Args)]
pub(super) struct DownloadArgs {
    /// A destination of `fastpaca backups run`.
    destination: String,
    /// The directory to write to. It is created if necessary. The same command resumes a download.
    directory: PathBuf,
    #[command(flatten)]
    at: AtArgs,
}

/// Returns the text to print.
pub(super) async fn run(args: &DownloadArgs) -> Result<String, Failed> {
    let selected = Selected::of(&args.destination, args.at.at).await?;
    selected.announce("downloading", "");
    let Selected { destination, catalog, backup, chain } = &selected;
    let directory = &args.directory;
    files::create_private_dir(directory).map_err(|error| BackupError::file(directory, error))?;

    let lists = Vec::from_iter(catalog.of_kind(Kind::Erasures));
    // Copy the chain's newest file first, because it is pruned soonest.
    let names = || lists.iter().chain(chain.iter().rev());
    let bar = progress::bytes("downloading", names().map(|name| catalog.size(name)).sum());
    for name in names() {
        copy(destination, name, catalog.size(name), directory).await?;
        bar.inc(catalog.size(name));
    }
    bar.finish_and_clear();
    Ok(format!(
        "{}: backup {} in {} files, and {} lists of erasures\n",
        directory.display(),
        backup.number,
        chain.len(),
        lists.len()
    ))
}

/// Copies a file, unless an earlier download has done so.
async fn copy(
    destination: &Destination,
    name: &Name,
    size: u64,
    directory: &Path,
) -> Result<(), BackupError> {
    let path = directory.join(name.to_string());
    if fs::metadata(&path).is_ok_and(|copy| copy.len() == size) {
        return Ok(());
    }
    let partial = partial_path(&path);
    destination.download(name, size, &partial).await?;
    let synced = File::open(&partial).and_then(|file| file.sync_all());
    synced.and_then(|()| files::rename(&partial, &path)).map_err(|error| BackupError::file(&path, error))
}
