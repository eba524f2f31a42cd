//! The body of every error response.

use serde::Serialize;
use utoipa::ToSchema;

/// Why a request was not served.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct Error {
    /// A code for programs.
    pub error: &'static str,
    /// A sentence for people. It names the field that is wrong.
    pub message: String,
    /// With `conflict`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected_version: Option<u64>,
    /// With `conflict` and `moved_on`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current_version: Option<u64>,
    /// With `moved_on`: present (`true`) if the base of the sync is of another history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_base: Option<bool>,
    /// With `invalid_range`: the summary that the range would cut through, or the range that was rewound
    /// before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub covering: Option<Range>,
    /// With `too_large`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_bytes: Option<u64>,
    /// With `over_budget`: the message that does not fit. With `event_id_taken`: the one that has the id.
    /// With `moved_on`: the one that the list does not fit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// With `over_budget`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_count: Option<u64>,
    /// With `over_budget`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub budget_tokens: Option<u64>,
    /// With `awaiting_results`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tool_call_ids: Option<Vec<String>>,
    /// With `replying`: the ids of the open replies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replies: Option<Vec<String>>,
    /// With `reply_ended`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// With `chunk_gap`: the number of the first missing chunk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// With `rate_limited` and `erased`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// With `internal` and `unknown_outcome`: the id under which the server's log has the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Range {
    from_seq: u64,
    to_seq: u64,
}

impl From<(u64, u64)> for Range {
    fn from((from_seq, to_seq): (u64, u64)) -> Range {
        Range { from_seq, to_seq }
    }
}
