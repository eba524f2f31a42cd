//! `fastpaca restore --from`: selects a backup, downloads its chain, and restores it with all erasures.
//!
//! It never writes to the destination, so a drill is safe. It uses an older backup only on request.

use std::path::PathBuf;
use std::str::FromStr;

use jiff::Timestamp;

use super::super::RestoreArgs;
use super::super::erased::Erased;
use super::catalog::Catalog;
use super::destination::Destination;
use super::erasures::add_erasures;
use super::name::{Kind, Name};
use super::scratch::Scratch;
use super::unless_stopped;
use crate::cli::client::Client;
use crate::cli::operator::restoring::Expiries;
use crate::cli::{Failed, arguments, progress, quorum, remark, show};
use crate::config::Config;

const SEE_LIST: &str = "Choose a backup from `fastpaca backups list`, and pass its number to --at";

/// Selects a backup.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) enum At {
    Number(u64),
    Time(Timestamp),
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

/// Returns the text to print. `erased` has the operator's own lists.
pub(in crate::cli) async fn restore(
    client: Client,
    from: &str,
    args: &RestoreArgs,
    mut erased: Erased,
    expiries: Expiries,
    config: &Config,
) -> Result<String, Failed> {
    let destination = Destination::open(from)?;
    let restoring = async {
        let catalog = destination.list_used().await?;
        let backup =
            select(&catalog, args.at).map_err(|what| format!("{destination} has no {what}. {SEE_LIST}"))?;
        let chain = catalog.chain(&backup).ok_or_else(|| {
            format!(
                "backup {} cannot be restored, because a file of its chain is missing. {SEE_LIST}",
                backup.number
            )
        })?;
        announce(&catalog, &backup);
        // A wrong URL or key should not cost a whole download.
        quorum::cluster_id(&client).await?;
        let scratch = args.scratch.create(config)?;
        let paths = download(&destination, &catalog, &chain, &scratch).await?;
        add_erasures(&destination, &mut erased).await?;
        super::super::restore::run(client, &paths, erased, expiries, config).await
    };
    let text = unless_stopped(restoring).await?;
    remark(&format!(
        "note: unless this is a drill, run `fastpaca backups adopt {}` now, so that this cluster is backed up",
        show::argument(from)
    ));
    Ok(text)
}

/// The error says what was looked for.
fn select(catalog: &Catalog, at: Option<At>) -> Result<Name, String> {
    match at {
        None => catalog.complete_of_owner().next_back().ok_or_else(|| "complete backup".to_owned()),
        Some(At::Number(number)) => {
            // Two runners may have used the number. Of equal keys, the last one wins, as it does by default.
            let numbered = catalog.backups().filter(|name| name.number == number);
            let best = numbered
                .max_by_key(|name| (name.is_complete_backup(), Some(name.cluster) == catalog.owner()));
            best.ok_or_else(|| format!("backup {number}"))
        }
        Some(At::Time(time)) => {
            let earlier = catalog.backups().filter(|name| name.is_complete_backup() && name.time <= time);
            earlier
                .max_by_key(|name| name.time)
                .ok_or_else(|| format!("complete backup that began by {time}"))
        }
    }
}

fn announce(catalog: &Catalog, backup: &Name) {
    let Name { number, time, cluster, .. } = backup;
    remark(&format!(
        "restoring backup {number} of cluster {cluster:032x}, begun at {time}. To resume after an interruption, \
         use --at {number}"
    ));
    for Name { number, time, .. } in catalog.of_kind(Kind::Incomplete).filter(|later| later > backup) {
        remark(&format!(
            "note: backup {number}, begun at {time}, is newer but incomplete. --at {number} selects it"
        ));
    }
}

/// Copies a chain to scratch space, and returns the paths of the copies.
pub(super) async fn download(
    destination: &Destination,
    catalog: &Catalog,
    chain: &[Name],
    scratch: &Scratch,
) -> Result<Vec<PathBuf>, String> {
    let bar = progress::bytes("downloading", chain.iter().map(|name| catalog.size(name)).sum());
    let mut paths = Vec::new();
    // The last link comes first, because a runner prunes it soonest.
    for name in chain.iter().rev() {
        let path = scratch.path_of(name);
        destination
            .download(name, catalog.size(name), &path)
            .await
            .map_err(|error| scratch.explain(error))?;
        bar.inc(catalog.size(name));
        paths.push(path);
    }
    bar.finish_and_clear();
    Ok(paths)
}
