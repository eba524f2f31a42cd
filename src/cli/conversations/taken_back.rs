//! The ranges of a log that were taken back. An export names them, and an import takes them back again.
//! Otherwise the model would see questions that the user has corrected.

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cli::answers::{LeftOut, parse};
use crate::cli::client::{Client, ClientError, path_of};

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct TakenBack {
    pub(crate) from_seq: u64,
    pub(crate) to_seq: u64,
}

impl TakenBack {
    /// What was taken back as of a version. A range that a summary covers is not among them.
    pub(crate) async fn of(client: &Client, id: &str, version: u64) -> Result<Vec<TakenBack>, ClientError> {
        #[derive(Deserialize)]
        struct Explained {
            left_out: Vec<LeftOut>,
        }
        let path = format!("{}/window?explain=true&budget_tokens=1&at_version={version}", path_of(id));
        let Explained { left_out } =
            parse(&client.patiently(Method::GET, &path, Bytes::new()).await?, &path)?;
        let ranges = left_out.into_iter().filter(|out| out.reason == "taken_back");
        Ok(ranges.map(|LeftOut { from_seq, to_seq, .. }| TakenBack { from_seq, to_seq }).collect())
    }

    pub(crate) fn contains(&self, other: TakenBack) -> bool {
        self.from_seq <= other.from_seq && other.to_seq <= self.to_seq
    }

    /// Rewinds the range, with which the log must end, if the conversation is at this version. Unlike
    /// [`TakenBack::apply`], this keeps later results from being paired with its tool calls.
    pub(crate) async fn rewind(self, client: &Client, id: &str, version: u64) -> Result<(), ClientError> {
        let body = json!({"to_seq": self.from_seq.saturating_sub(1), "if_version": version});
        let path = format!("{}/rewind", path_of(id));
        client.patiently(Method::POST, &path, body.to_string().into()).await.map(drop)
    }

    /// Takes the range back if the conversation is at this version.
    pub(crate) async fn apply(self, client: &Client, id: &str, version: u64) -> Result<(), ClientError> {
        let TakenBack { from_seq, to_seq } = self;
        let body = json!({
            "from_seq": from_seq, "to_seq": to_seq, "replacement": [], "system": "replace", "if_version": version,
        });
        let path = format!("{}/compact", path_of(id));
        client.patiently(Method::POST, &path, body.to_string().into()).await.map(drop)
    }
}
