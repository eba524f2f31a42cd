//! Gives a cluster the messages that all its replicas have lost, from a backup.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::Method;

use crate::client::{Client, ClientError, responses};
use crate::shards::TaskReport;

const PATH: &str = "/internal/repair";

/// Offers the nodes the messages in a command of a backup. Returns how many they lacked.
pub(crate) async fn offer_piece(client: &Client, command: Bytes) -> Result<u64, ClientError> {
    let reports = client.patiently(Method::POST, PATH, command).await?;
    let reports: BTreeMap<String, TaskReport> = responses::parse(&reports, PATH)?;
    Ok(reports.values().map(|report| report.repaired).max().unwrap_or(0))
}
