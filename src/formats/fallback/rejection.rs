//! Decides from a provider's status and error whether another request could succeed.
//!
//! The error's wording is used only to rule out a retry, or when the status is uninformative. So an unknown
//! wording costs a few rejected calls, but never leaves a chat stuck. An error may quote the request, so the
//! phrases must be specific. They come from the providers' documentation and public reports.

use super::refusal::{self, mentions};
use crate::receipt::overflow::Overflow;

/// Errors of keys, billing and limits that some providers send with the status of an invalid request.
const ACCOUNT: [&str; 30] = [
    "api key not valid",
    "api_key_invalid",
    "invalid api key",
    "invalid_api_key",
    "incorrect api key",
    "credit balance",
    "insufficient balance",
    "insufficient credits",
    "insufficient_quota",
    "quota exceeded",
    "billing details",
    "billing_hard_limit",
    "arrearage",
    "usage limits",
    "rate limit",
    "rate_limit",
    "tokens per min",
    "throttling",
    "model_not_found",
    "authentication_error",
    "billing_error",
    "billing_not_active",
    "credit_balance_exhausted",
    "data_residency_mismatch",
    "session_budget_exceeded",
    "usage_limit_exceeded",
    "organization_usage_limit_exceeded",
    "api_key_spend_limit_exceeded",
    "organization_spend_limit_exceeded",
    "project_spend_limit_exceeded",
];
/// Local model servers respond with 500 if the model's chat template rejects the messages.
const TEMPLATE: [&str; 7] =
    ["template", "jinja", "while executing", "roles must", "system message", "tool call", "no user query"];
/// Error codes that indicate an invalid request when there is no status: in an error inside a stream, or from
/// an AI SDK provider that cannot convert a part, such as a type of file.
const INVALID: [&str; 18] = [
    "invalid_request",
    "invalid_argument",
    "parameter_unknown",
    "invalid_prompt",
    "validationexception",
    "badrequest",
    "ai_unsupportedfunctionalityerror",
    "ai_invalidprompterror",
    "invalid_image",
    "invalid_base64_image",
    "image_too_large",
    "image_too_small",
    "image_parse_error",
    "image_file_too_large",
    "image_file_not_found",
    "unsupported_image_media_type",
    "empty_image_file",
    "failed_to_download_image",
];

/// Why a provider has failed a model call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// The request has more tokens than the model's context.
    Overflow(Overflow),
    /// The request breaks one of the provider's rules, possibly a rule about its messages.
    Invalid,
    /// The request has too many bytes.
    TooLarge,
    /// The request may refer to a file that the caller cannot access.
    Forbidden,
    /// A content filter, a safety system or a guardrail has refused the request.
    Content,
    Account,
    /// Anything else, such as an outage.
    Other,
}

impl Rejection {
    /// `status` is absent or 200 for an error inside a stream.
    pub fn classify(status: Option<u16>, error: &str) -> Rejection {
        let lower = error.to_ascii_lowercase();
        let status = status.filter(|status| *status != 200);
        let overflow = match status {
            _ if refusal::has_code(&lower) => return Rejection::Content,
            None | Some(400 | 413 | 422 | 500) => Overflow::read(error),
            Some(429) => Overflow::read(error).filter(|overflow| overflow.is_per_minute),
            _ => None,
        };
        if let Some(overflow) = overflow {
            return Rejection::Overflow(overflow);
        }
        // An application's own error has neither a status nor a provider's object, and may have any words.
        let is_providers = status.is_some() || lower.contains('{') || lower.contains("jinja");
        match status {
            _ if refusal::has_phrase(&lower) => Rejection::Content,
            _ if mentions(&lower, &ACCOUNT) => Rejection::Account,
            Some(401 | 402 | 429) => Rejection::Account,
            Some(400 | 404 | 422) => Rejection::Invalid,
            Some(403) => Rejection::Forbidden,
            Some(413) => Rejection::TooLarge,
            None | Some(500) if is_providers && TEMPLATE.iter().any(|words| lower.contains(words)) => {
                Rejection::Invalid
            }
            None if INVALID.iter().any(|words| lower.contains(words)) => Rejection::Invalid,
            _ => Rejection::Other,
        }
    }
}
