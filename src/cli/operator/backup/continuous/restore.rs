//! `fastpaca restore --from`: selects a backup, downloads its chain, and restores it with all erasures.
//!
//! It never writes to the destination, so a drill is safe. It uses an older backup only on request.

use std::str::FromStr;

use super::super::RestoreArgs;
use super::{open, unless_stopped};
use crate::backup::continuous::catalog::Catalog;
use crate::backup::continuous::erasures::add_erasures;
use crate::backup::continuous::name::{Kind, Name};
use crate::backup::continuous::select::{At, select};
use crate::backup::erased::Erased;
use crate::backup::expiries::Expiries;
use crate::cli::client::Client;
use crate::cli::{Failed, arguments, quorum, remark, show};
use crate::config::Config;

const SEE_LIST: &str = "Choose a backup from `fastpaca backups list`, and pass its number to --at";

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
    let destination = open(from)?;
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
        let paths = destination.download_chain(&catalog, &chain, &scratch).await?;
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
