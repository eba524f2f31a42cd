use super::*;
use crate::Format;

#[test]
fn only_errors_that_the_history_may_cause_are_retried() {
    for (status, error, expected) in [
        (Some(400), "E17", Rejection::Invalid),
        (Some(404), "Item with id 'rs_1' not found.", Rejection::Invalid),
        (Some(400), r#"{"code":"invalid_prompt","message":"Unsupported item"}"#, Rejection::Invalid),
        (Some(500), "Jinja Exception: Conversation roles must alternate", Rejection::Invalid),
        (Some(500), "While executing CallExpression at line 250, column 27", Rejection::Invalid),
        (Some(200), "An error occurred (validationException)", Rejection::Invalid),
        (None, "AI_UnsupportedFunctionalityError: 'text/csv' is not supported", Rejection::Invalid),
        (None, "AI_InvalidPromptError: the messages do not match the schema", Rejection::Invalid),
        (Some(413), "", Rejection::TooLarge),
        (Some(403), "E17", Rejection::Forbidden),
        (Some(400), r#"{"code":"content_filter"}"#, Rejection::Content),
        (None, "invalid_prompt: flagged as potentially violating our usage policy", Rejection::Content),
        (Some(403), r#"{"metadata":{"reasons":[],"flagged_input":""}}"#, Rejection::Content),
        (Some(400), "invalid_request_error: Content Exists Risk", Rejection::Content),
        (Some(400), "The request was rejected because it was considered high risk", Rejection::Content),
        (Some(400), "litellm.ContentPolicyViolationError", Rejection::Content),
        (Some(400), "data_inspection_failed", Rejection::Content),
        (Some(400), "Your credit balance is too low to access the Anthropic API.", Rejection::Account),
        (Some(400), "INVALID_ARGUMENT: API key not valid.", Rejection::Account),
        (Some(413), "Request too large on tokens per minute (TPM)", Rejection::Account),
        (Some(429), "Please reduce the length of the messages", Rejection::Account),
        (Some(500), "Internal server error", Rejection::Other),
        (None, "overloaded_error", Rejection::Other),
    ] {
        assert_eq!(Rejection::classify(status, error), expected, "{error}");
    }
}

#[test]
fn every_sequence_of_attempts_ends() {
    let overflow = Rejection::classify(Some(400), "prompt is too long");
    let rejections = [overflow, Rejection::Invalid, Rejection::TooLarge, Rejection::Forbidden];
    let first = Attempt::first(ModelKey::new(None, None));
    let progress = |attempt: Attempt| (attempt.has_overflowed, attempt.step);
    for (step, has_overflowed) in Step::ALL.into_iter().flat_map(|step| [(step, false), (step, true)]) {
        let failed = Attempt { step, has_overflowed, ..first };
        for retry in rejections.into_iter().filter_map(|rejection| Retry::after(Some(failed), rejection)) {
            assert_eq!(Retry::parse(&retry.to_string()), Some(retry));
            let next = Attempt { step: retry.from, has_overflowed: retry.has_overflowed, ..first };
            assert!(progress(next) > progress(failed), "{failed} and {next}");
        }
    }
}

#[test]
fn attempts_keep_their_spelling() {
    let model = ModelKey::new(Some("gpt-5.5"), Some(Format::OpenaiResponses));
    let attempt =
        Attempt { step: Step::Half, has_overflowed: true, keeps_roles: true, budget_tokens: 900, model };
    assert_eq!(attempt.to_string(), "~half.3.900.f2f3");
    assert_eq!(Attempt::in_receipt(&format!("changed{attempt}")), Some(attempt));
}
