//! `fastpaca erasures --since`: prints the list of a cluster's erasures.

use jiff::Timestamp;

use crate::backup::erased::{list, why_forgotten};
use crate::cli::{EXIT_INCOMPLETE, Failed, show};
use crate::client::Client;

/// Prints the list, and then fails if it may omit an erasure made after `since`.
pub(in crate::cli) async fn print(client: &Client, since: Timestamp) -> Result<(), Failed> {
    let list = list::of_cluster(client, since).await?;
    show::put(list.text().as_bytes())?;
    list.end.missing.check("the list")?;
    let Some(until) = list.end.forgotten_until else { return Ok(()) };
    Err(Failed { why: format!("the list is incomplete: {}", why_forgotten(&until)), code: EXIT_INCOMPLETE })
}
