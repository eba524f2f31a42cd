mod scripts;

use std::collections::HashMap;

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
        (Some(400), "we've limited access to this content for safety reasons.", Rejection::Content),
        (Some(400), "System detected potentially unsafe or sensitive content in input", Rejection::Content),
        (Some(422), "input new_sensitive (1026)", Rejection::Content),
        (Some(400), "Your credit balance is too low to access the Anthropic API.", Rejection::Account),
        (Some(400), "INVALID_ARGUMENT: API key not valid.", Rejection::Account),
        (Some(413), "Request too large on tokens per minute (TPM)", Rejection::Account),
        (Some(429), "Please reduce the length of the messages", Rejection::Account),
        (Some(500), "Internal server error", Rejection::Other),
        (None, "overloaded_error", Rejection::Other),
        (None, "Error: Expected a tool call", Rejection::Other),
        (None, r#"{"message":"Failed to parse tool call arguments"}"#, Rejection::Invalid),
    ] {
        assert_eq!(Rejection::classify(status, error), expected, "{error}");
    }
}

#[test]
fn a_refusal_is_recognised_by_its_code_in_any_quoting_and_with_any_status() {
    for error in [
        r#"{"type":"invalid_request_error","code":"chem_policy","message":"Blocked."}"#,
        r#"{"error":{"message":"It's {not} allowed: prompt is too long","type":"safety_violation"}}"#,
        r#"{"error":{"details":{},"innererror":{"code":"ModerationFailed"}}}"#,
        r#"Error code: 400 - {'error': {'message': "Don't.", 'param': None, 'code': 'moderation_blocked'}}"#,
        r#""Blocked. {'message': 'Blocked.', 'code': 'new_policy'}""#,
        r#"{"message":"Upstream: {\n  \"error\": {\n    \"code\": \"guardrail_blocked\"\n  }\n}"}"#,
        r#"{"error":{"code":"new_policy","message":"A truncated te"#,
        r#"{"error":"policy_violation"}"#,
        "Error code: 400 - {'error': {'code': '1301', 'message': 'Blocked.'}}",
        r#""new_policy""#,
        "litellm.GuardrailRaisedException: No.",
        "{'code': 'The caller does not have permission', 'error': 'Content violates usage guidelines.'}",
        r#"{"error":{"message":{"error":"Violated guardrail policy"},"type":"None","code":"400"}}"#,
    ] {
        for status in [None, Some(400), Some(403), Some(429), Some(500)] {
            assert_eq!(Rejection::classify(status, error), Rejection::Content, "{error}");
        }
    }
}

#[test]
fn a_quoted_request_is_no_refusal() {
    for message in [
        "No output found for the call of get_refund_policy",
        "get_content_policy: get_rate_limit has no result",
        r#"Invalid call: {\"name\":\"get_refund_policy\",\"arguments\":{\"type\":\"safety_policy\"}}"#,
        "Unexpected input {'type': 'refund_policy', 'code': 'policy-7'} in 'messages'",
        "Invalid input at position 1301, code 1261",
        "Unknown parameter: 'safety_identifier'",
    ] {
        let error = format!(r#"{{"error":{{"message":"{message}","type":"invalid_request_error"}}}}"#);
        assert_eq!(Rejection::classify(Some(400), &error), Rejection::Invalid, "{error}");
    }
}

/// Maximum number of attempts that can follow this one, whatever each rejection is.
fn longest_series(tried: Attempt, tokens: u32, known: &mut HashMap<(String, u32), usize>) -> usize {
    if let Some(length) = known.insert((tried.to_string(), tokens), usize::MAX) {
        assert_ne!(length, usize::MAX, "{tried} can follow itself");
        known.insert((tried.to_string(), tokens), length);
        return length;
    }
    let overflow = Rejection::classify(Some(400), "prompt is too long");
    let rejections = [overflow, Rejection::Invalid, Rejection::TooLarge, Rejection::Forbidden];
    let mut length = 0;
    for retry in rejections.into_iter().filter_map(|rejection| Retry::after(tried, tokens, rejection)) {
        assert_eq!(Retry::parse(&retry.to_string()), Some(retry));
        let attempt = |recipe, limit| Fallback::default().trying(recipe, limit).attempt().unwrap_or_default();
        let next: Vec<_> = match retry {
            Retry::Exactly(recipe, limit) => vec![(attempt(recipe, limit), tokens)],
            Retry::FirstOf(steps) => {
                let half = attempt(Recipe::new(Step::Half, steps.has_overflowed), Limit::Held(1));
                let half = steps.contains(Step::Half).then_some((half, tokens / 2));
                let last = Recipe::new(Step::Uncached, steps.has_overflowed);
                let last = steps.contains(Step::Uncached).then_some(last);
                steps
                    .recipes()
                    .chain(last)
                    .map(|recipe| (attempt(recipe, Limit::None), tokens))
                    .chain(half)
                    .collect()
            }
        };
        length = next
            .into_iter()
            .map(|(next, tokens)| 1 + longest_series(next, tokens, known))
            .fold(length, usize::max);
    }
    known.insert((tried.to_string(), tokens), length);
    length
}

#[test]
fn every_sequence_of_attempts_ends() {
    let probe = Attempt { probe: Probe::All, ..Attempt::default() };
    assert!(longest_series(probe, 16_000, &mut HashMap::new()) <= 34);
    let lifted =
        Attempt { passed_on: PassedOn { limit: Limit::Lifted(900), ..PassedOn::default() }, ..probe };
    assert!(longest_series(Attempt { probe: Probe::None, ..lifted }, 16_000, &mut HashMap::new()) <= 34);
}

#[test]
fn attempts_keep_their_spelling() {
    let model = ModelKey::new(Some("gpt-5.5"), Some(Format::OpenaiResponses));
    let first = Attempt { model, ..Attempt::default() };
    let with = |recipe, passed_on| Attempt { recipe, passed_on, ..first };
    let none = PassedOn::default();
    let uncached = PassedOn { is_uncached: true, ..none };
    let half = |has_overflowed| Recipe::new(Step::Half, has_overflowed);
    let files = |files, keeps_reasoning| Recipe { files, keeps_reasoning, ..Recipe::new(Step::Files, false) };
    for (attempt, text) in [
        (
            with(half(true), PassedOn { keeps_roles: true, limit: Limit::Once(900), ..none }),
            "~half.3.900.f2f3",
        ),
        (with(half(false), PassedOn { limit: Limit::Held(900), ..none }), "~half.8.900.f2f3"),
        (with(Recipe::default(), PassedOn { limit: Limit::Lifted(900), ..none }), "~first.0.900.f2f3"),
        (with(Recipe::default(), PassedOn { limit: Limit::Outgrown, ..none }), "~first.0.4294967295.f2f3"),
        (Attempt { probe: Probe::All, ..first }, "~first.4.0.f2f3"),
        (Attempt { probe: Probe::Newest, ..first }, "~first.132.0.f2f3"),
        (with(Recipe::new(Step::Uncached, false), uncached), "~same.192.0.f2f3"),
        (with(Recipe::default(), uncached), "~first.128.0.f2f3"),
        (with(files(Files::All, false), none), "~files.0.0.f2f3"),
        (with(files(Files::Recent, false), none), "~files.16.0.f2f3"),
        (with(files(Files::Linked, false), none), "~files.32.0.f2f3"),
        (with(files(Files::Earlier, true), none), "~files.112.0.f2f3"),
    ] {
        assert_eq!(attempt.to_string(), text);
        assert_eq!(Attempt::in_receipt(&format!("changed{attempt}")), Some(attempt));
    }
}
