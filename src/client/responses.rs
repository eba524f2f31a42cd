//! The parts of the server's responses that the client reads.
//!
//! Everything that clients wrote stays text and is passed on byte for byte. It may be nested deeper, and hold
//! larger numbers, than a parser's own types allow.

use std::borrow::Cow;

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::ClientError;

/// Parses the response to a request for `what`. An unexpected response is an error, so that it never passes
/// for an empty one.
pub(crate) fn parse<'a, T: Deserialize<'a>>(response: &'a [u8], what: &str) -> Result<T, ClientError> {
    serde_json::from_slice(response)
        .map_err(|error| ClientError::Unreadable { what: what.to_owned(), why: error.to_string() })
}

/// Whether this is Fastpaca's response to a write. A gateway or another service may also respond with `200`.
pub(crate) fn is_confirmation(response: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Numbers {
        version: Option<u64>,
        next: Option<u64>,
        erasure: Option<u64>,
    }
    serde_json::from_slice(response).is_ok_and(|it: Numbers| it.version.or(it.next).or(it.erasure).is_some())
}

/// A conversation without the fields that clients fill, such as its metadata.
#[derive(Debug, Deserialize)]
pub(crate) struct Conversation {
    pub(crate) id: String,
    pub(crate) status: String,
    pub(crate) version: u64,
    pub(crate) last_seq: u64,
    pub(crate) token_budget: u64,
    pub(crate) policy: Policy,
    pub(crate) created_at: String,
    pub(crate) updated_at: String,
    /// Set in the results of a search.
    pub(crate) hit: Option<Hit>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Hit {
    pub(crate) snippet: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Policy {
    pub(crate) strategy: String,
}

/// A conversation, parsed, together with its JSON text.
#[derive(Debug)]
pub(crate) struct Described {
    pub(crate) text: Box<RawValue>,
    pub(crate) conversation: Conversation,
}

impl<'de> Deserialize<'de> for Described {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Described, D::Error> {
        let text = Box::<RawValue>::deserialize(deserializer)?;
        let conversation = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        Ok(Described { text, conversation })
    }
}

/// A page of the listing.
#[derive(Debug, Deserialize)]
pub(crate) struct Page {
    pub(crate) conversations: Vec<Described>,
    /// Null on the last page. The field is required, so that other JSON does not pass for a last page.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(crate) next_cursor: Option<String>,
    #[serde(default)]
    pub(crate) trimmed: bool,
    #[serde(default)]
    pub(crate) damaged: bool,
}

/// A page of the events that a search has found.
#[derive(Debug, Deserialize)]
pub(crate) struct FoundEvents {
    pub(crate) events: Vec<Box<RawValue>>,
    pub(crate) next_cursor: Option<u64>,
    pub(crate) has_more: bool,
    #[serde(default)]
    pub(crate) trimmed: bool,
    #[serde(default)]
    pub(crate) damaged: bool,
}

/// An event of the log, or a message of a window.
#[derive(Debug, Deserialize)]
pub(crate) struct Message<'a> {
    pub(crate) seq: u64,
    /// For a summary: the last event that it replaces.
    pub(crate) to_seq: Option<u64>,
    #[serde(borrow)]
    pub(crate) role: Cow<'a, str>,
    #[serde(borrow)]
    pub(crate) parts: Vec<&'a RawValue>,
    pub(crate) token_count: u64,
    #[serde(default, rename = "taken_back")]
    pub(crate) rewound: bool,
    /// When the server stored it.
    pub(crate) inserted_at: String,
    /// The time of writing that the client gave the message. It may be any JSON value, not only a date.
    #[serde(borrow)]
    pub(crate) created_at: Option<&'a RawValue>,
}

/// A part that is shown as plain text.
#[derive(Debug, Deserialize)]
pub(crate) struct TextPart {
    pub(crate) r#type: String,
    pub(crate) text: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct WindowResponse<'a> {
    pub(crate) version: u64,
    #[serde(borrow)]
    pub(crate) messages: Vec<Message<'a>>,
    pub(crate) used_tokens: u64,
    pub(crate) needs_compaction: bool,
    #[serde(default)]
    pub(crate) compaction_due: bool,
    #[serde(default)]
    pub(crate) left_out: Vec<LeftOut>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct LeftOut {
    pub(crate) from_seq: u64,
    pub(crate) to_seq: u64,
    pub(crate) reason: String,
}

/// A page of what a reply was sent.
#[derive(Debug, Deserialize)]
pub(crate) struct SentResponse<'a> {
    pub(crate) status: String,
    pub(crate) message: Option<String>,
    pub(crate) model: Option<String>,
    pub(crate) fallback: Option<String>,
    pub(crate) used_tokens: Option<u64>,
    pub(crate) budget_tokens: Option<u64>,
    pub(crate) ranges: Vec<SentRange>,
    #[serde(borrow)]
    pub(crate) summaries: Vec<SentSummary<'a>>,
    #[serde(borrow)]
    pub(crate) events: Vec<Message<'a>>,
    pub(crate) next_cursor: Option<u64>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct SentRange {
    pub(crate) from_seq: u64,
    pub(crate) to_seq: u64,
    pub(crate) state: String,
    pub(crate) reasons: Vec<String>,
    #[serde(default)]
    pub(crate) approximate: bool,
}

#[derive(Debug, Deserialize)]
pub(crate) struct SentSummary<'a> {
    #[serde(borrow)]
    pub(crate) messages: Vec<Message<'a>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_response_is_an_error() {
        let cut_off = r#"{"conversations":[],"next_cursor":null"#;
        let other = r#"{"conversations":[{}],"next_cursor":null}"#;
        for response in ["", "null", "{}", r#"{"conversations":[]}"#, cut_off, other, "<html>"] {
            let error = parse::<Page>(response.as_bytes(), "/v1/conversations").expect_err(response);
            assert!(
                error.to_string().starts_with("the response to /v1/conversations cannot be read: "),
                "{error}"
            );
        }
        let page: Page = parse(br#"{"conversations":[],"next_cursor":null}"#, "").expect("a page");
        assert!(page.conversations.is_empty() && page.next_cursor.is_none());
    }

    #[test]
    fn text_of_clients_is_not_interpreted() {
        let metadata = format!(r#"{{"n":1e400, "deep":{}{}}}"#, "[".repeat(200), "]".repeat(200));
        let text = format!(
            r#"{{"id":"a","token_budget":1,"trigger_ratio":0.7,"policy":{{"strategy":"manual"}},"metadata":{metadata},"status":"active","version":0,"last_seq":0,"created_at":"now","updated_at":"now"}}"#
        );
        let page = format!(r#"{{"conversations":[{text}],"next_cursor":"a"}}"#);
        let page: Page = parse(page.as_bytes(), "").expect("a page");
        assert_eq!(page.conversations[0].text.get(), text);
        assert_eq!(page.conversations[0].conversation.id, "a");
    }
}
