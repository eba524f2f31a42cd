//! `fastpaca backups adopt`: makes a restored cluster the owner of a destination.
//!
//! From then on, a restore selects the new cluster's backups, and the old cluster's backups expire. So the
//! command first checks that the cluster is neither empty nor half restored.

use std::collections::HashSet;

use super::super::erased::Erased;
use super::super::file::Reader;
use super::super::inventory::{Inventory, id_of};
use super::destination::Destination;
use super::round::{Mode, Runner, Stored};
use super::scratch::Scratch;
use crate::cli::client::Client;
use crate::cli::missing::Missing;
use crate::cli::rescue::Rescue;

pub(super) async fn run(
    client: &Client,
    destination: Destination,
    scratch: Scratch,
    force: bool,
) -> Result<Stored, String> {
    if !force {
        check_restored(client, &destination, &scratch).await.map_err(|error| scratch.explain(error))?;
    }
    Runner::new(destination, scratch).round(client, Mode::Adopt).await
}

/// Fails if a conversation of the newest backup is neither in the cluster nor erased.
async fn check_restored(client: &Client, destination: &Destination, scratch: &Scratch) -> Result<(), String> {
    let catalog = destination.list_used().await?;
    let Some(newest) = catalog.newest_restorable().or_else(|| catalog.backups().next_back()) else {
        return Ok(());
    };
    let path = scratch.path_of(&newest);
    destination.download(&newest, catalog.size(&newest), &path).await?;
    let saved = Reader::open(&path).and_then(|mut reader| reader.inventory());
    let saved = saved.map_err(|why| format!("{why}. Add --force to skip the comparison with this backup"))?;

    let rescue = Rescue::begin(client).await?;
    let (present, _) = Inventory::take(&rescue, None).await?;
    Missing::of_groups(rescue.lost(|_| true)).check("the cluster").map_err(|failed| failed.why)?;
    let mut erased = Erased::default();
    // These include the destination's erasures, which a restore passes on.
    erased.add_target(client).await?;
    let erased = erased.into_set().into_keys().filter(|erasure| erasure.seq == 0);
    let erased: HashSet<_> = erased.map(|erasure| erasure.id).collect();

    let lacking =
        saved.0.iter().map(id_of).filter(|id| present.get(id).is_none() && !erased.contains(*id)).count();
    if lacking == 0 {
        return Ok(());
    }
    Err(format!(
        "the cluster lacks {lacking} of the {} conversations in backup {}: finish the restore first. If they \
         have expired, or you restored an earlier state on purpose, add --force",
        saved.0.len(),
        newest.number
    ))
}
