//! `fastpaca backups adopt`: makes a restored cluster the owner of a destination.
//!
//! From then on, a restore selects the new cluster's backups, and the old cluster's backups expire. So the
//! command first checks that the cluster is neither empty nor half restored.

use std::collections::HashMap;

use tokio::task::coop::consume_budget;

use super::super::chain::Chain;
use super::super::erased::Erased;
use super::super::survey::Survey;
use super::destination::Destination;
use super::round::{Mode, Runner, Stored};
use super::scratch::Scratch;
use crate::backup::BackupError;
use crate::backup::expiries::Expiries;
use crate::client::Client;
use crate::client::listing::Listing;
use crate::conversation::ConversationId;
use crate::text::on_one_line;

pub(crate) async fn run(
    client: &Client,
    destination: Destination,
    scratch: Scratch,
    force: bool,
) -> Result<Stored, BackupError> {
    if !force {
        check_restored(client, &destination, &scratch).await?;
    }
    Runner::new(destination, scratch).round(client, Mode::Adopt).await
}

/// Fails if the cluster lacks a conversation of the newest backup, or some of its versions. Erased and
/// expired conversations do not count.
async fn check_restored(
    client: &Client,
    destination: &Destination,
    scratch: &Scratch,
) -> Result<(), BackupError> {
    let unreadable = |why: BackupError| {
        BackupError::Other(format!("{why}. Add --force to skip the comparison with the newest backup"))
    };
    let catalog = destination.list_used().await?;
    let Some(newest) = catalog.newest_restorable().or_else(|| catalog.backups().next_back()) else {
        return Ok(());
    };
    let files = catalog
        .chain(&newest)
        .ok_or_else(|| unreadable(BackupError::other("a file of the chain is missing")))?;
    let versions = versions(client).await?;
    let mut erased = Erased::default();
    // The cluster's erasures include the destination's, which a restore passes on.
    erased.add_target(client).await?;

    let mut chain =
        Chain::open(&destination.download_chain(&catalog, &files, scratch).await?).map_err(unreadable)?;
    let mut survey = Survey::new(Expiries { restart: false });
    let mut lacking = Vec::new();
    while let Some(excerpt) = chain.next().map_err(unreadable)? {
        // Lets the caller notice a signal.
        consume_budget().await;
        let (Some(saved), Some(last)) = (survey.take(&excerpt), excerpt.commands.last()) else { continue };
        let id = ConversationId::parse(&excerpt.id).map_err(BackupError::other)?;
        let is_restored = versions.get(&excerpt.id).is_some_and(|version| *version >= last.upto);
        if !is_restored && !erased.has(&id, saved.first_version) && !survey.expired.contains(&excerpt.id) {
            lacking.push(excerpt.id);
        }
    }
    let Some(example) = lacking.first() else { return Ok(()) };
    // List the IDs, by which the operator recovers the conversations after a salvage. An empty cluster only
    // needs its restore.
    if !versions.is_empty() {
        lacking
            .iter()
            .for_each(|id| client.report(&on_one_line(&format!("{id}: it is missing or incomplete"))));
    }
    Err(BackupError::Other(format!(
        "the cluster lacks {} conversations of backup {} in whole or in part, such as {}: finish the restore \
         first. If you have restored an earlier state on purpose, add --force",
        lacking.len(),
        newest.number,
        on_one_line(example)
    )))
}

/// Returns the version of each conversation in the cluster, by its ID.
async fn versions(client: &Client) -> Result<HashMap<String, u64>, BackupError> {
    let mut versions = HashMap::new();
    let mut listing = Listing::of(client);
    while let Some(page) = listing.next().await? {
        versions.extend(page.into_iter().map(|one| (one.conversation.id, one.conversation.version)));
    }
    Ok(versions)
}
