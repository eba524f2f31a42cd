//! Formats are open: what the server has never seen goes back to its own format, and is noted in the others.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value, json};

use super::super::super::Format;
use super::super::{Change, Target};
use super::rare::{asked, bodies, said, user_message};
use super::sdk::{Event, Talk, stored};
use super::{ROUNDS, changes, made, messages, shown, written};
use crate::stored::original::original;

/// Adds something that no provider has invented yet to a message, or puts an item instead.
fn invent(sent: &mut Vec<Value>, at: usize, kind: u8, name: &str, format: Format) {
    let value = json!({"text": ["not", "read"], "n": 1});
    let has_types = !matches!(format, Format::Gemini | Format::Bedrock);
    let list = if format == Format::Gemini { "parts" } else { "content" };
    let takes_item = format == Format::OpenaiResponses && sent[at]["role"] == "user";
    match (kind, sent[at].get_mut(list).and_then(Value::as_array_mut)) {
        (0, Some(parts)) => parts[0][name] = value,
        (1, Some(parts)) if has_types => parts.push(json!({"type": name, "data": value})),
        (1, Some(parts)) => parts.push(json!({name: value})),
        (2, _) if takes_item => {
            sent.insert(at, json!({"type": name, "data": value}));
        }
        _ => sent[at][name] = value,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 2, ..ProptestConfig::default() })]

    #[test]
    fn what_is_unknown_returns_to_its_format_and_is_noted_in_others(
        steps in vec(0..ROUNDS.len(), 1..4), position: Index, kind in 0..4_u8, name in "novel[a-z_]{0,6}",
    ) {
        for format in Format::ALL {
            let mut talk = Talk::default();
            let events = steps.iter().flat_map(|step| ROUNDS[*step]).chain([&Event::Ask]);
            let mut sent: Vec<Value> = events.flat_map(|event| talk.next(*event, format)).collect();
            let at = position.index(sent.len());
            invent(&mut sent, at, kind, &name, format);
            let seq = 1 + at as u64;
            let bodies: Vec<String> = sent.iter().map(|message| stored(message, Some(format))).collect();
            for (body, sent) in bodies.iter().zip(&sent) {
                let read = original(body, format).map(|json| serde_json::from_str::<Value>(&json).unwrap());
                prop_assert_eq!(read.as_ref(), Some(sent));
            }
            let shown = shown(&bodies);
            let request = written(&shown, format, false).unwrap();
            prop_assert_eq!(messages(&request), sent, "{}", format.name());
            prop_assert_eq!(changes(&shown, format), []);
            for other in Format::ALL.into_iter().filter(|other| *other != format) {
                let request = made(&shown, other, false).unwrap().to_string();
                let is_noted = changes(&shown, other).iter().any(|(noted, _)| *noted == seq);
                prop_assert!(is_noted && !request.contains(&name), "{format:?} to {other:?}: {request}");
            }
        }
    }
}

#[test]
fn unknown_fields_stay_out_unless_the_format_is_named() {
    let sent = json!({"role": "user", "content": "Well?", "user_email": "a@example.com"});
    let unnamed = [stored(&sent, None)];
    assert_eq!(messages(&made(&shown(&unnamed), Format::OpenaiChat, false).unwrap()), [user_message()]);
    assert_eq!(changes(&shown(&unnamed), Format::OpenaiChat), [(1, Change::UnnamedField)]);
}

#[test]
fn an_unknown_part_goes_to_the_format_that_the_rest_of_its_message_shows() {
    let text = json!({"type": "text", "text": "Well?"});
    let novel = json!({"type": "novel", "n": 1});
    let image = json!({"type": "image_url", "image_url": {"url": "https://example.com/a.png"}});
    let shows = [said("user", json!([text, image, novel]))];
    assert_eq!(messages(&written(&shown(&bodies(&shows)), Format::OpenaiChat, false).unwrap()), shows);
    let vague = bodies(&[said("user", json!([text, novel]))]);
    assert_eq!(changes(&shown(&vague), Format::OpenaiChat), [(1, Change::ForeignPart)]);
}

#[test]
fn what_describes_a_response_stays_out_without_a_note() {
    let content = json!([{"type": "text", "text": "Yes.", "citations": null}]);
    let response = json!({"id": "msg_1", "type": "message", "role": "assistant", "content": content,
        "usage": {"output_tokens": 1}, "diagnostics": {"novel": 1}});
    let bodies =
        [user_message(), response, user_message()].map(|sent| stored(&sent, Some(Format::Anthropic)));
    let request = made(&shown(&bodies), Format::Anthropic, false).unwrap();
    assert_eq!(messages(&request)[1], said("assistant", json!([{"type": "text", "text": "Yes."}])));
    assert!(Format::ALL.iter().all(|format| changes(&shown(&bodies), *format).is_empty()));
}

#[test]
fn tools_that_the_provider_ran_stay_in_the_reply() {
    let caller = json!({"type": "program", "caller_id": "p"});
    let responses = [
        json!({"type": "tool_search_call", "call_id": "s", "execution": "server", "arguments": {}}),
        json!({"type": "program", "id": "pr_1", "call_id": "p", "code": "f()", "fingerprint": "x"}),
        json!({"type": "function_call", "call_id": "c", "name": "f", "arguments": "{}", "caller": caller}),
        json!({"type": "function_call_output", "call_id": "c", "output": "41", "caller": caller}),
        json!({"type": "program_output", "id": "po_1", "call_id": "p", "result": "42"}),
    ];
    let bedrock = json!([
        {"toolUse": {"toolUseId": "t", "name": "search", "input": {}, "type": "server_tool_use"}},
        {"toolResult": {"toolUseId": "t", "content": [{"text": "41"}], "type": "search_result"}},
        {"text": "41."},
    ]);
    let sdk = json!([
        {"type": "tool-call", "toolCallId": "t", "toolName": "search", "input": {}, "providerExecuted": true},
        {"type": "tool-result", "toolCallId": "t", "toolName": "search", "output": {"type": "json", "value": 41}},
    ]);
    for (format, reply) in [
        (Format::OpenaiResponses, responses.to_vec()),
        (Format::Bedrock, vec![said("assistant", bedrock)]),
        (Format::AiSdk, vec![said("assistant", sdk)]),
    ] {
        let bodies = bodies(&[&[user_message()], &reply[..], &[user_message()]].concat());
        let request = written(&shown(&bodies), format, false).unwrap();
        assert_eq!(messages(&request)[1..=reply.len()], reply);
        assert!(changes(&shown(&bodies), Format::Gemini).contains(&(2, Change::ForeignTool)));
    }
    let without_program = bodies(&[&[user_message()], &responses[2..]].concat());
    let request = written(&shown(&without_program), Format::OpenaiResponses, false).unwrap().to_string();
    assert!(!request.contains("caller") && request.contains("42"), "{request}");
}

#[test]
fn a_call_of_anthropic_may_stay_open_for_more_results() {
    let result =
        |status| said("user", json!([{"type": "tool_result", "tool_use_id": "a", "status": status}]));
    let call = said("assistant", json!([{"type": "tool_use", "id": "a", "name": "build", "input": {}}]));
    let sent =
        [user_message(), call, result("running"), said("assistant", json!("Waiting.")), result("completed")];
    assert_eq!(messages(&written(&shown(&bodies(&sent)), Format::Anthropic, false).unwrap()), sent);
}

#[test]
fn a_system_message_keeps_its_role_where_it_needs_it() {
    let adds = said("system", json!([{"type": "tool_addition", "tool": {"name": "stock"}}]));
    let reply = said("assistant", json!("Yes."));
    let request = |sent: &[Value]| {
        messages(&written(&shown(&bodies(sent)), Format::Anthropic, false).unwrap()).to_vec()
    };
    let expected = [user_message(), reply.clone(), user_message(), adds.clone()];
    assert_eq!(request(&expected), expected);
    assert_eq!(request(&[user_message(), reply, adds, user_message()]), expected);
    assert_eq!(request(&[user_message(), said("system", json!("Well?"))]), [user_message(), user_message()]);
}

#[test]
fn text_and_files_in_wrappers_and_results_reach_other_providers() {
    let image = json!({"inlineData": {"mimeType": "image/png", "data": "iVBORw0KGgo="}});
    let found = json!([{"searchResult": {"title": "Warranty", "content": [{"text": "Two years."}]}}]);
    let tagged =
        json!({"type": "file", "mediaType": "image", "data": {"type": "data", "data": "iVBORw0KGgo="}});
    let cases = [
        (
            json!({"role": "user", "content": [{"guardContent": {"text": {"text": "Two years."}}}]}),
            "Two years.",
        ),
        (
            said("user", json!([{"document": {"format": "txt", "source": {"text": "Two years."}}}])),
            "Two years.",
        ),
        (said("user", json!([{"toolResult": {"toolUseId": "a", "content": found}}])), "Two years."),
        (
            json!({"role": "user", "parts": [{"functionResponse": {"response": {}, "parts": [image]}}]}),
            "iVBORw0KGgo=",
        ),
        (said("user", json!([tagged])), "iVBORw0KGgo="),
    ];
    let call = said("assistant", json!([{"type": "tool_use", "id": "a", "name": "see", "input": {}}]));
    for (sent, content) in cases {
        for format in [Format::OpenaiChat, Format::OpenaiResponses, Format::Anthropic, Format::AiSdk] {
            let request =
                json!(asked(&[user_message(), call.clone(), sent.clone()], format).unwrap()).to_string();
            assert!(request.contains(content) && !request.contains(r#""media""#), "{request}");
        }
    }
}

#[test]
fn a_ui_message_keeps_what_its_calls_carry() {
    let options = json!({"google": {"thoughtSignature": "c2ln"}});
    let call = json!({"type": "tool-see", "toolCallId": "a", "state": "output-available", "input": {},
        "output": 41, "callProviderMetadata": options});
    let sent = [user_message(), json!({"id": "m", "role": "assistant", "parts": [call]})];
    let request = asked(&sent, Format::AiSdk).unwrap();
    assert_eq!([1, 2].map(|at| &request[at]["content"][0]["providerOptions"]), [&options; 2]);
    assert_eq!(asked(&sent, Format::Gemini).unwrap()[1]["parts"][0]["thoughtSignature"], "c2ln");
}

#[test]
fn roles_are_understood_in_any_spelling() {
    let sent = ["Human", "GPT", "USER", "bot", "critic"].map(|role| said(role, json!("Well?")));
    let request = asked(&sent, Format::Anthropic).unwrap();
    let roles: Vec<_> = request.iter().map(|message| &message["role"]).collect();
    assert_eq!(roles, ["user", "assistant", "user", "assistant", "user"]);
    assert_eq!(changes(&shown(&bodies(&sent)), Format::Anthropic), [(5, Change::UnknownRole)]);
}

#[test]
fn a_speakers_name_is_noted_or_put_before_the_text() {
    let bodies = bodies(&[json!({"role": "user", "content": "Well?", "name": "Noor"})]);
    assert_eq!(changes(&shown(&bodies), Format::Anthropic), [(1, Change::SpeakerName)]);
    let named = Target { names: true, ..Format::Anthropic.into() };
    assert_eq!(
        messages(&written(&shown(&bodies), named, false).unwrap()),
        [said("user", json!("Noor: Well?"))]
    );
    assert_eq!(changes(&shown(&bodies), named), []);
}
