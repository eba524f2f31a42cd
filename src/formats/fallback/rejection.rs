//! Decides from a provider's status and error whether another request could succeed.
//!
//! Words only rule a retry out, or stand in for a status that says nothing. So an unknown wording costs a few
//! rejected calls, and never a chat. An error may quote the request, so they must be specific. They come
//! from the providers' documentation and public reports.

use crate::overflow::Overflow;

/// A content filter has refused the request. Sending it in another form would be an attempt to evade that.
const CONTENT: [&str; 12] = [
    "content_filter",
    "content filter",
    "content management policy",
    "content_policy",
    "contentpolicyviolation",
    "responsibleaipolicyviolation",
    "usage policy",
    "flagged_input",
    "data_inspection_failed",
    "datainspectionfailed",
    "content exists risk",
    "considered high risk",
];
/// Errors of keys, billing and limits that some providers send with the status of an invalid request.
const ACCOUNT: [&str; 19] = [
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
];
/// Local model servers respond with 500 if the model's chat template rejects the messages.
const TEMPLATE: [&str; 7] =
    ["template", "jinja", "while executing", "roles must", "system message", "tool call", "no user query"];
/// An error inside a stream has no status, but says that it is of this kind. So does the error of an AI SDK
/// provider that cannot convert a part, such as a type of file.
const INVALID: [&str; 7] = [
    "invalid_request",
    "invalid_argument",
    "invalid_prompt",
    "validationexception",
    "badrequest",
    "ai_unsupportedfunctionalityerror",
    "ai_invalidprompterror",
];

/// Why a provider has failed a model call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejection {
    /// The request has more tokens than the model's context.
    Overflow(Overflow),
    /// The request breaks a rule, which may be one for its history.
    Invalid,
    /// The request has too many bytes.
    TooLarge,
    /// The request may refer to a file that the caller cannot access.
    Forbidden,
    Content,
    Account,
    /// Anything else, such as an outage.
    Other,
}

impl Rejection {
    /// `status` is absent or 200 for an error inside a stream.
    pub fn classify(status: Option<u16>, error: &str) -> Rejection {
        let lower = error.to_ascii_lowercase();
        let has = |wordings: &[&str]| wordings.iter().any(|words| lower.contains(words));
        let status = status.filter(|status| *status != 200);
        if let (None | Some(400 | 413 | 422 | 500), Some(overflow)) = (status, Overflow::read(error)) {
            return Rejection::Overflow(overflow);
        }
        match status {
            _ if has(&CONTENT) => Rejection::Content,
            _ if has(&ACCOUNT) => Rejection::Account,
            Some(401 | 402 | 429) => Rejection::Account,
            Some(400 | 404 | 422) => Rejection::Invalid,
            Some(403) => Rejection::Forbidden,
            Some(413) => Rejection::TooLarge,
            None | Some(500) if has(&TEMPLATE) => Rejection::Invalid,
            None if has(&INVALID) => Rejection::Invalid,
            _ => Rejection::Other,
        }
    }
}
