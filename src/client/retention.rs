//! Reads retention periods. Only listings have them, because they change without a version.

use bytes::Bytes;
use http::Method;
use serde::Deserialize;

use super::listing::PATH;
use super::responses::parse;
use super::{Client, ClientError, encoded};

/// A conversation's retention period, as a listing shows it.
#[derive(Deserialize)]
pub(crate) struct Retention {
    pub(crate) seconds: u64,
    #[serde(default)]
    pub(crate) keys: Vec<String>,
    pub(crate) expires_at: String,
}

impl Retention {
    /// Reads the period of one conversation, with the `consistency` of a listing.
    pub(crate) async fn of(
        client: &Client,
        id: &str,
        consistency: &str,
    ) -> Result<Option<Retention>, ClientError> {
        #[derive(Deserialize)]
        struct Page {
            conversations: Vec<Row>,
        }
        #[derive(Deserialize)]
        struct Row {
            id: String,
            retention: Option<Retention>,
        }
        // An ID is the first of those that begin with it.
        let path = format!("{PATH}?limit=1&prefix={}&consistency={consistency}", encoded(id));
        let Page { conversations } = parse(&client.exchange(Method::GET, &path, Bytes::new()).await?, PATH)?;
        Ok(conversations.into_iter().find(|row| row.id == id).and_then(|row| row.retention))
    }
}
