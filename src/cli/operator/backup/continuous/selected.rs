//! The backup of a destination that a command reads. An older backup is used only on request.

use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;

use super::{ScratchArgs, open};
use crate::backup::BackupError;
use crate::backup::continuous::catalog::Catalog;
use crate::backup::continuous::destination::Destination;
use crate::backup::continuous::name::{Kind, Name};
use crate::backup::continuous::scratch::Scratch;
use crate::backup::continuous::select::{At, select};
use crate::cli::{Failed, arguments, remark};
use crate::config::Config;

const SEE_LIST: &str = "Choose a backup from `fastpaca backups list`, and pass its number to --at";

#[derive(Debug, Args)]
pub(in crate::cli) struct AtArgs {
    /// Read the destination's last complete backup that began by this time, or the backup with this number in
    /// `fastpaca backups list` [default: the newest complete backup].
    #[arg(long, value_name = "TIME|NUMBER")]
    pub(in crate::cli) at: Option<At>,
}

impl FromStr for At {
    type Err = &'static str;

    fn from_str(given: &str) -> Result<At, Self::Err> {
        let at = given.parse().map(At::Number).or_else(|_| arguments::time(given).map(At::Time));
        at.map_err(
            |_| "it must be a backup's number, a day, or a time with its offset, such as 2031-07-01T08:00Z",
        )
    }
}

pub(super) struct Selected {
    pub(super) destination: Destination,
    pub(super) catalog: Catalog,
    pub(super) backup: Name,
    /// The files of the backup, the full one first.
    pub(super) chain: Vec<Name>,
}

/// Copies of a chain's files, which are deleted when this is dropped.
pub(in crate::cli) struct Fetched {
    pub(in crate::cli) paths: Vec<PathBuf>,
    pub(super) scratch: Scratch,
}

impl Selected {
    pub(super) async fn of(destination: &str, at: Option<At>) -> Result<Selected, Failed> {
        let destination = open(destination)?;
        let catalog = destination.list_used().await?;
        let backup = select(&catalog, at).ok_or_else(|| {
            let what = match at {
                None => "complete backup".to_owned(),
                Some(At::Number(number)) => format!("backup {number}"),
                Some(At::Time(time)) => format!("complete backup that began by {time}"),
            };
            format!("{destination} has no {what}. {SEE_LIST}")
        })?;
        let chain = catalog.chain(&backup).ok_or_else(|| {
            format!(
                "backup {} cannot be restored, because a file of its chain is missing. {SEE_LIST}",
                backup.number
            )
        })?;
        Ok(Selected { destination, catalog, backup, chain })
    }

    /// Says which backup is read, and names the newer ones that only their number selects.
    pub(super) fn announce(&self, doing: &str, advice: &str) {
        let Name { number, time, cluster, .. } = self.backup;
        remark(&format!("{doing} backup {number} of cluster {cluster:032x}, begun at {time}{advice}"));
        let newer = self.catalog.of_kind(Kind::Incomplete).filter(|later| *later > self.backup);
        for Name { number, time, .. } in newer {
            remark(&format!(
                "note: backup {number}, begun at {time}, is newer but incomplete. --at {number} selects it"
            ));
        }
        if let Some(Name { number, time, .. }) =
            self.catalog.of_kind(Kind::Behind).rfind(|later| *later > self.backup)
        {
            remark(&format!(
                "note: backup {number}, begun at {time}, is newer, but of a copy of the cluster or from after a \
                 rollback. --at {number} selects it"
            ));
        }
    }

    pub(super) async fn fetch(&self, scratch: Scratch) -> Result<Fetched, BackupError> {
        let paths = self.destination.download_chain(&self.catalog, &self.chain, &scratch).await?;
        Ok(Fetched { paths, scratch })
    }
}

/// Selects a backup, says which, and copies its chain to scratch space.
pub(in crate::cli) async fn fetch(
    destination: &str,
    at: &AtArgs,
    scratch: &ScratchArgs,
    config: &Config,
) -> Result<Fetched, Failed> {
    let selected = Selected::of(destination, at.at).await?;
    selected.announce("reading", "");
    Ok(selected.fetch(scratch.create(config)?).await?)
}
