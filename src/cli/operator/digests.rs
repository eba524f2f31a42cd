//! Reads the digests of a conversation's versions, to compare the cluster with an archive or a backup.

use serde_json::Value;

use crate::client::{Client, ClientError, encoded};
use crate::conversation::ConversationId;
use crate::shards::DigestPage;

/// Returns the digests of at most `limit` versions, from `first` on. `None` if there is no such conversation.
pub(crate) async fn page(
    client: &Client,
    id: &ConversationId,
    first: u64,
    limit: u64,
) -> Result<Option<DigestPage>, String> {
    let path = format!("/internal/versions?id={}&first={first}&limit={limit}", encoded(id.as_str()));
    match client.read::<Value>(&path).await {
        Ok(response) => parsed(&response).map(Some),
        Err(ClientError::Rejected { status: 404, .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn parsed(response: &Value) -> Result<DigestPage, String> {
    let digest = |digest: &Value| u128::from_str_radix(digest.as_str()?, 16).ok();
    let digests = response["digests"].as_array().and_then(|digests| digests.iter().map(digest).collect());
    Ok(DigestPage {
        first_version: response["first_version"].as_u64().unwrap_or(0),
        version: response["version"].as_u64().ok_or("the node's response has no version")?,
        archived_version: response["archived_version"].as_u64(),
        digests: digests.ok_or("the node's response has no digests")?,
    })
}
