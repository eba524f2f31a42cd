//! `fastpaca restore --from`: selects a backup, downloads its chain, and restores it with all erasures.
//!
//! It never writes to the destination, so a drill is safe.

use super::super::RestoreArgs;
use super::selected::Selected;
use crate::backup::continuous::erasures::add_erasures;
use crate::backup::erased::Erased;
use crate::backup::expiries::Expiries;
use crate::cli::signals::unless_stopped;
use crate::cli::{EXIT_INCOMPLETE, Failed, remark, show};
use crate::client::{Client, quorum};
use crate::config::Config;

/// Returns the text to print. `erased` has the operator's own lists.
pub(in crate::cli) async fn restore(
    client: Client,
    from: &str,
    args: &RestoreArgs,
    mut erased: Erased,
    expiries: Expiries,
    config: &Config,
) -> Result<String, Failed> {
    let restoring = async {
        let selected = Selected::of(from, args.at).await?;
        let advice = format!(". To resume after an interruption, use --at {}", selected.backup.number);
        selected.announce("restoring", &advice);
        // Contact the cluster first, so that a wrong URL or key does not waste a whole download.
        quorum::cluster_id(&client).await?;
        let fetched = selected.fetch(args.scratch.create(config)?).await?;
        add_erasures(&selected.destination, &mut erased).await?;
        super::super::restore::run(client, &fetched.paths, erased, expiries, config).await
    };
    let restored = unless_stopped(restoring).await;
    if restored.as_ref().is_err_and(|failed| failed.code != EXIT_INCOMPLETE) {
        return restored;
    }
    remark(&format!(
        "note: unless this is a drill, run `fastpaca backups adopt {}` now, so that this cluster is backed up",
        show::argument(from)
    ));
    restored
}
