//! The parameters of the two requests that end a reply: the pipe and `end`.

use bytes::Bytes;
use serde_json::Value;

use crate::api::error::ApiError;
use crate::api::openapi::{Kind, OperationDraft};
use crate::api::wire::query::{FromQuery, Query};
use crate::api::wire::shape::must_be;
use crate::formats::files::replaced;
use crate::formats::json::{get_field, items};
use crate::formats::receipt::{is_storable, with_receipt};
use crate::formats::reply::Signal;

pub(crate) struct Ending {
    /// The receipt of the request that the reply answers, as a JSON string.
    receipt: Option<String>,
    /// Whether the outcome is to have the reply's messages.
    pub with_messages: bool,
}

impl FromQuery for Ending {
    fn from_query(query: &Query<'_>) -> Result<Ending, ApiError> {
        let receipt =
            query.text("receipt")?.filter(|it| !it.is_empty()).map(|it| Value::from(it).to_string());
        if receipt.as_deref().is_some_and(|json| !is_storable(json)) {
            return Err(must_be("receipt", "that of a window"));
        }
        Ok(Ending { receipt, with_messages: query.flag("messages", false)? })
    }
}

impl Ending {
    pub(super) fn doc(operation: OperationDraft) -> OperationDraft {
        let receipt = "The `receipt` of the request that the reply answers. Not for a batch of chunks.";
        let messages = "Adds the reply's `messages` to its outcome. False by default.";
        operation.query("receipt", Kind::Text, receipt).query("messages", Kind::Flag, messages)
    }

    pub(super) fn receipt(&self) -> Option<&str> {
        self.receipt.as_deref()
    }

    /// The chunk that records the receipt.
    pub(super) fn receipt_chunk(&self) -> Option<String> {
        self.receipt.as_deref().map(|json| Signal::Receipt(json).to_chunk())
    }

    /// Puts the receipt into the messages of the body of an `end`. `None` if there is nothing to change.
    pub(super) fn with_receipts(&self, body: &[u8]) -> Option<Bytes> {
        let json = self.receipt.as_deref()?;
        let body = str::from_utf8(body).ok()?;
        let messages = items(get_field(body, "events").or_else(|| get_field(body, "messages"))?);
        let changes = messages.map(|message| {
            let start = message.as_ptr().addr() - body.as_ptr().addr();
            (start..start + message.len(), with_receipt(message, json))
        });
        Some(replaced(body, changes).into_owned().into())
    }
}
