//! The lists of erasures in a destination. Every restore applies all of them.

use std::pin::pin;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use jiff::Timestamp;

use super::super::erased::list::List;
use super::super::erased::{Erased, ErasureSet};
use super::catalog::Catalog;
use super::destination::Destination;
use super::name::{Kind, Name, random_id};
use crate::backup::{BackupError, Invalid};

/// Number of lists that are downloaded concurrently.
const CONCURRENCY: usize = 8;

/// Adds all erasures of a destination.
pub(crate) async fn add_erasures(destination: &Destination, erased: &mut Erased) -> Result<(), BackupError> {
    let catalog = destination.list_used().await?;
    let mut lists = pin!(download(destination, &catalog, catalog.of_kind(Kind::Erasures).collect()));
    while let Some((name, bytes)) = lists.try_next().await? {
        let added = List::parse(bytes).and_then(|list| erased.add_list(name.to_string(), list));
        added.map_err(|why| damaged(&name, why))?;
    }
    Ok(())
}

/// Stores a list that withdraws some erasures, and lets others apply again.
pub(crate) async fn store_decision(
    destination: &Destination,
    withdrawn: &ErasureSet,
    reinstated: &ErasureSet,
) -> Result<(), BackupError> {
    let catalog = destination.list_used().await?;
    let number = catalog.next_number();
    let cluster = catalog.owner().unwrap_or_default();
    let name =
        Name { number, time: Timestamp::now(), cluster, kind: Kind::Erasures, id: random_id(), parent: None };
    let text = List::deciding(number, withdrawn, reinstated).text();
    destination.upload(&name, &mut text.as_bytes(), text.len() as u64).await
}

pub(super) fn download(
    destination: &Destination,
    catalog: &Catalog,
    lists: Vec<Name>,
) -> impl Stream<Item = Result<(Name, Vec<u8>), BackupError>> {
    let read = move |name| async move { Ok((name, destination.read(&name, catalog.size(&name)).await?)) };
    stream::iter(lists).map(read).buffered(CONCURRENCY)
}

pub(super) fn damaged(list: &Name, why: Invalid) -> BackupError {
    BackupError::DamagedList { list: list.to_string(), why }
}
