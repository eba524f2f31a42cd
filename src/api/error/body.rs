//! The body of every error response.

use serde::Serialize;
use utoipa::ToSchema;

/// Why a request was not served.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Error {
    /// A stable code that programs can test, such as `not_found`.
    pub error: &'static str,
    /// An explanation for people. If a field is invalid, it names that field.
    pub message: String,
    /// With `conflict`: the version that the request required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected_version: Option<u64>,
    /// With `conflict` and `moved_on`: the conversation's actual version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current_version: Option<u64>,
    /// With `moved_on`: present (`true`) if the server does not know the sync's base version, for example
    /// after a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_base: Option<bool>,
    /// With `moved_on` after `if_transcript`: false if a tool's result still has its call. True if something
    /// was rewound or removed, if a redaction may have reached the call, or if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rewritten: Option<bool>,
    /// With `invalid_range`: the summary that the range would cut through, or the range that was rewound
    /// before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub covering: Option<Range>,
    /// With `too_large`: the limit that was exceeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// The message that caused the error. With `over_budget`, it does not fit. With `event_id_taken`, it
    /// already has the ID. With `moved_on`, it conflicts with the synced list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// With `over_budget`: the tokens of the message that does not fit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_count: Option<u64>,
    /// With `over_budget`: the window's budget.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub budget_tokens: Option<u64>,
    /// With `awaiting_results`: the tool calls that have no result yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tool_call_ids: Option<Vec<String>>,
    /// With `awaiting_results` after a begin: pass it as `if_transcript` when you begin with the results.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// With `replying`: the ids of the open replies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replies: Option<Vec<String>>,
    /// With `reply_ended`: how the reply ended, such as `stopped`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// With `chunk_gap`: the number of the first missing chunk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// With `rate_limited`, and with `erased` if a retry can succeed: how long to wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// With `internal` and `unknown_outcome`: the id under which the server's log has the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Range {
    /// The first seq of the range.
    from_seq: u64,
    /// The last seq of the range, inclusive.
    to_seq: u64,
}

impl From<(u64, u64)> for Range {
    fn from((from_seq, to_seq): (u64, u64)) -> Range {
        Range { from_seq, to_seq }
    }
}
