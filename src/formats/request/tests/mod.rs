//! Requests from generated conversations break no rule of any provider.

mod bedrock_media;
mod breakpoints;
mod changed;
mod encodings;
mod fallback;
mod letters;
mod lookalikes;
mod models;
mod odd;
mod open;
mod rare;
mod repairs;
mod result_content;
mod sdk;
mod sections;
mod steps;
mod text_files;
mod texts;
mod toolsets;

use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::super::Format;
use super::{Change, RequestInput, Shown, Target, Unready, request};
use crate::providers::rules;
use crate::stored::redacted::placeholder;
use fastpaca_conversation::REDACTED_PART;
use odd::ODD;
use sdk::{EVENTS, Event, Talk, stored};

/// Events, each with the provider that was in use at the time.
fn events() -> impl Strategy<Value = Vec<(Event, Format)>> {
    vec((0..EVENTS.len(), 0..Format::ALL.len()), 1..24).prop_map(|picks| {
        picks.into_iter().map(|(event, format)| (EVENTS[event], Format::ALL[format])).collect()
    })
}

fn bodies(events: &[(Event, Format)]) -> Vec<String> {
    let mut talk = Talk::default();
    let messages = |(event, format): &(Event, Format)| -> Vec<String> {
        talk.next(*event, *format).iter().map(|message| stored(message, Some(*format))).collect()
    };
    events.iter().flat_map(messages).collect()
}

fn shown(bodies: &[String]) -> Vec<Shown<'_>> {
    let numbered = bodies.iter().zip(1..);
    numbered.map(|(body, seq)| Shown { seq, to_seq: None, body: body.as_bytes() }).collect()
}

/// Bedrock accepts no more in one request.
const DOCUMENTS_MAX: usize = 5;

fn window<'a>(messages: &'a [Shown<'a>]) -> RequestInput<'a> {
    messages.into()
}

/// What the notes of a request say, by seq.
fn changes(messages: &[Shown<'_>], target: impl Into<Target>) -> Vec<(u64, Change)> {
    let notes = request(window(messages), target.into()).unwrap().notes;
    notes.iter().map(|note| (note.seq, note.change)).collect()
}

fn written(messages: &[Shown<'_>], target: impl Into<Target>, rebound: bool) -> Result<Value, Unready> {
    let mut json = Vec::new();
    let rebound = if rebound { u64::MAX } else { 0 };
    request(RequestInput { rebound, ..window(messages) }, target.into())?.write(&mut json);
    let json = String::from_utf8(json).expect("UTF-8");
    Ok(serde_json::from_str(&json).unwrap_or_else(|error| panic!("{error}: {json}")))
}

/// Makes a request and checks that it breaks no rule.
fn made(messages: &[Shown<'_>], format: Format, rebound: bool) -> Result<Value, Unready> {
    let value = written(messages, format, rebound)?;
    let broken = rules::broken(format, &value);
    assert!(broken.is_empty(), "{value:#}\n{}: {broken:#?}", format.name());
    Ok(value)
}

/// Whether the events may have more documents than a request of this format takes.
fn may_lose_documents<'e>(format: Format, events: impl Iterator<Item = &'e Event>) -> bool {
    format == Format::Bedrock && events.filter(|event| **event == Event::Show).count() > DOCUMENTS_MAX
}

/// The list of messages in a request of any format.
fn messages(request: &Value) -> &[Value] {
    let list = ["messages", "input", "contents"].iter().find_map(|key| request[*key].as_array());
    list.map_or(&[], Vec::as_slice)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 4, ..ProptestConfig::default() })]

    /// Messages of all providers mixed, with some of them not shown.
    #[test]
    fn no_rule_is_broken(events in events(), gone in vec(any::<bool>(), 0..40), cut in 0..8_usize, rebound: bool) {
        let bodies = bodies(&events);
        let all = shown(&bodies);
        let kept = |shown: &&Shown<'_>| !gone.get(shown.seq as usize).copied().unwrap_or_default();
        let some: Vec<Shown<'_>> = all.iter().skip(cut).filter(kept).copied().collect();
        for format in Format::ALL {
            let _ = made(&all, format, false);
            let _ = made(&some, format, rebound);
        }
        for messages in [&all, &some] {
            let _ = repairs::strict(messages);
            models::check_all(messages);
        }
    }

    /// Checks the rules with unusual stored messages, some of them from summaries.
    #[test]
    fn no_rule_is_broken_by_odd_messages(
        events in events(),
        odd in vec((0..ODD.len(), any::<prop::sample::Index>(), any::<bool>()), 1..16),
        rebound: bool,
    ) {
        let mut bodies = bodies(&events);
        for (odd, position, _) in &odd {
            bodies.insert(position.index(bodies.len() + 1), ODD[*odd].to_owned());
        }
        let mut all = shown(&bodies);
        for (_, position, _) in odd.iter().filter(|(.., summary)| *summary) {
            let index = position.index(all.len());
            all[index].to_seq = Some(all[index].seq);
        }
        for format in Format::ALL {
            let _ = made(&all, format, rebound);
        }
        let _ = repairs::strict(&all);
    }

    /// A message with only a text is read and written by a fast path. A space in the JSON of its part
    /// disables that path.
    #[test]
    fn a_text_is_the_same_on_both_paths(events in events(), rebound: bool) {
        let bodies = bodies(&events);
        let part = r#""parts":[{"type":"text","text":"#;
        let spaced = r#""parts":[{"type":"text", "text":"#;
        let others: Vec<String> = bodies.iter().map(|body| body.replacen(part, spaced, 1)).collect();
        for format in Format::ALL {
            let request = made(&shown(&bodies), format, rebound);
            prop_assert_eq!(request, made(&shown(&others), format, rebound), "{}", format.name());
        }
    }

    /// A summary may end anywhere, also in the middle of a reply.
    #[test]
    fn no_rule_is_broken_after_a_summary(events in events(), end in 1..8_usize) {
        let bodies = bodies(&events);
        let mut all = shown(&bodies);
        let end = end.min(all.len());
        all.drain(..end);
        all.insert(0, Shown { seq: 1, to_seq: Some(end as u64), body: SUMMARY.as_bytes() });
        for format in Format::ALL {
            let _ = made(&all, format, false);
        }
    }

    /// The last messages were rewound, and the conversation continued.
    #[test]
    fn no_rule_is_broken_after_a_rewind(
        events in events(), end: prop::sample::Index, left: prop::sample::Index,
    ) {
        let bodies = bodies(&events);
        let mut all = shown(&bodies);
        let end = end.index(all.len() + 1);
        all.drain(left.index(end + 1)..end);
        for format in Format::ALL {
            let _ = made(&all, format, false);
        }
    }

    /// Some messages were redacted. Windows leave out those that have nothing for a model any more.
    /// With `"pairing": "off"` they hold them, and the request is the same.
    #[test]
    fn no_rule_is_broken_by_redacted_messages(events in events(), redactions in vec(any::<bool>(), 0..40)) {
        let mut bodies = bodies(&events);
        let mut gone = vec![false; bodies.len()];
        for (at, body) in bodies.iter_mut().enumerate().filter(|(at, _)| redactions.get(*at) == Some(&true)) {
            let placeholder = placeholder(body).expect("a stored message");
            gone[at] = placeholder.parts.iter().all(|part| part.kind.as_str() == REDACTED_PART);
            *body = String::from_utf8(placeholder.body.into()).unwrap();
        }
        let all = shown(&bodies);
        let kept = all.iter().zip(&gone).filter(|(_, gone)| !**gone);
        let kept: Vec<Shown<'_>> = kept.map(|(shown, _)| *shown).collect();
        for format in Format::ALL {
            prop_assert_eq!(made(&all, format, false), made(&kept, format, false), "{}", format.name());
        }
    }

    /// Messages of one provider in requests to the same provider.
    #[test]
    fn no_rule_is_broken_by_its_own_messages(events in events(), cut in 0..8_usize, rebound: bool) {
        for format in Format::ALL {
            let events: Vec<_> = events.iter().map(|(event, _)| (*event, format)).collect();
            let bodies = bodies(&events);
            let all = shown(&bodies);
            let _ = made(&all[cut.min(all.len())..], format, rebound);
        }
    }

    /// If a conversation goes on in the usual order, a request begins like the one before.
    #[test]
    fn earlier_messages_of_a_request_stay(steps in vec((0..STEPS.len(), 0..Format::ALL.len()), 1..8), own: bool) {
        for format in Format::ALL {
            let event = |(step, other): &(usize, usize)| {
                STEPS[*step].iter().map(|event| (*event, if own { format } else { Format::ALL[*other] })).collect::<Vec<_>>()
            };
            let events: Vec<_> = steps.iter().flat_map(event).collect();
            if may_lose_documents(format, events.iter().map(|(event, _)| event)) {
                continue;
            }
            let bodies = bodies(&events);
            let all = shown(&bodies);
            let mut before = Value::Null;
            for end in 1..=all.len() {
                let Ok(request) = made(&all[..end], format, false) else { continue };
                prop_assert!(begins_with(&request, &before), "{}: {before:#}\n{request:#}", format.name());
                before = request;
            }
        }
    }

    /// An SDK gets its own messages back exactly as it sent them.
    #[test]
    fn an_sdk_gets_its_own_messages_back(steps in vec(0..ROUNDS.len(), 1..12)) {
        for format in Format::ALL {
            let events = steps.iter().flat_map(|step| ROUNDS[*step]).chain([&Event::Ask]);
            if may_lose_documents(format, events.clone()) {
                continue;
            }
            let mut talk = Talk::default();
            let sent: Vec<Value> = events.flat_map(|event| talk.next(*event, format)).collect();
            let bodies: Vec<String> = sent.iter().map(|message| stored(message, None)).collect();
            let request = made(&shown(&bodies), format, false).unwrap();
            prop_assert_eq!(messages(&request), sent, "{}", format.name());
            prop_assert_eq!(changes(&shown(&bodies), format), []);
        }
    }
}

/// Each provider has its text in a different field. The fast path reads all of them.
#[test]
fn a_text_from_any_field_is_the_same_on_both_paths() {
    const TAILS: [&str; 6] = [
        "",
        r#","name":"ann""#,
        r#","sent_as":"content""#,
        r#","sent_as":"bare_parts""#,
        r#","sent_as":"bare_content""#,
        r#","type":"message","id":"msg_1","sent_as":"content""#,
    ];
    let user_message = r#""role":"user","parts":[{"type":"text","text":"Well?"}],"metadata":{}"#.to_owned();
    let check = |role: &str, kind: &str, text: &str, tail: &str| {
        let said = |gap: &str| {
            let part = format!(r#"{{"type":"{kind}",{gap}"text":"{text}"}}"#);
            let body = format!(r#""role":"{role}","parts":[{part}],"metadata":{{}}{tail}"#);
            [user_message.clone(), body, user_message.clone()]
        };
        for format in Format::ALL {
            let [shorter, longer] = ["", " "].map(|gap| written(&shown(&said(gap)), format, false));
            assert_eq!(shorter, longer, "{}: {}", format.name(), said("")[1]);
        }
    };
    for role in ["user", "assistant", "model", "system", "developer", "tool"] {
        for text in ["Hm.", r#"\n\"Hm.\""#, "é", "", " ", r"\n"] {
            for tail in TAILS {
                check(role, "text", text, tail);
                check(role, "input_text", text, tail);
            }
        }
    }
}

#[test]
fn a_steering_message_is_a_turn_of_the_user() {
    let reply = json!({"id": "r", "role": "assistant", "parts": [
        {"type": "step-start"},
        {"type": "tool-see", "toolCallId": "a", "state": "output-available", "input": {}, "output": "Rain."},
        {"type": "steering-message", "id": "s", "parts": [{"type": "text", "text": "In Texas."}]},
        {"type": "step-start"},
        {"type": "text", "text": "Hot.", "state": "done"},
    ]});
    let asks = |text| json!({"role": "user", "content": text});
    let bodies = [asks("Paris?"), reply, asks("Tomorrow?")].map(|it| stored(&it, Some(Format::AiSdk)));
    for format in Format::ALL {
        let request = made(&shown(&bodies), format, false).unwrap();
        let steering = messages(&request).iter().find(|message| message.to_string().contains("In Texas."));
        let (field, user) =
            if format == Format::GeminiInteractions { ("type", "user_input") } else { ("role", "user") };
        assert_eq!(steering.unwrap()[field], user, "{request:#}");
    }
}

#[test]
fn a_message_that_is_not_text_is_named() {
    let damaged = Shown { seq: 7, to_seq: None, body: b"\"role\":\"user\",\"parts\":[\"\xff\"]" };
    let rejected = request(window(&[damaged]), Format::Anthropic.into()).unwrap_err();
    assert!(matches!(rejected, Unready::Damaged { seq: 7, .. }), "{rejected}");
}

#[test]
fn an_open_round_has_the_reasoning_that_its_model_wants() {
    let begins_with_thought = |format, thought: &str, call: &str, extra: &str| {
        let user_message = r#""role":"user","parts":[{"type":"text","text":"Why?"}],"metadata":{}"#;
        let called = format!(r#""role":"assistant","parts":[{thought},{call}],"metadata":{{}}{extra}"#);
        let result =
            r#""role":"tool","parts":[{"type":"text","text":"41"}],"metadata":{},"tool_call_id":"a""#;
        let bodies = [user_message, &called, result].map(str::to_owned);
        let request = made(&shown(&bodies), format, true).unwrap();
        messages(&request)[1]["content"].as_array().unwrap().len() == 2
    };
    let call = r#"{"type":"tool_use","id":"a","name":"see","input":{}}"#;
    let claude = |text: &str, model: &str| {
        let thought = format!(r#"{{"type":"thinking","thinking":"{text}","signature":"c2ln"}}"#);
        let extra = if model.is_empty() { String::new() } else { format!(r#","model":"{model}""#) };
        begins_with_thought(Format::Anthropic, &thought, call, &extra)
    };
    for older in [
        "claude-sonnet-4-5-20250929",
        "claude-3-7-sonnet-20250219",
        "claude-opus-5",
        "claude-opus-5@20260601",
    ] {
        assert!(claude("", older) && claude("Hm.", older), "{older}");
    }
    for newer in [
        "claude-fable-5-1",
        "anthropic/claude-opus-5.5",
        "us.anthropic.claude-haiku-5-5-v1:0",
        "claude-opus-6",
    ] {
        assert!(!claude("", newer) && !claude("Hm.", newer), "{newer}");
    }
    for unknown in ["", "ours", "claude-latest"] {
        assert!(!claude("", unknown) && claude("Hm.", unknown), "{unknown}");
    }
    let call = r#"{"type":"toolUse","toolUse":{"toolUseId":"a","name":"see","input":{}}}"#;
    for (text, stays) in [("", false), ("Hm.", true)] {
        let thought = format!(r#"{{"reasoningText":{{"text":"{text}","signature":"c2ln"}}}}"#);
        let thought = format!(r#"{{"type":"reasoningContent","reasoningContent":{thought}}}"#);
        assert_eq!(begins_with_thought(Format::Bedrock, &thought, call, ""), stays, "{text}");
    }
}

#[test]
fn reasoning_that_only_the_provider_could_look_up_is_left_out() {
    let items = [
        r#"{"role":"user","content":"Why?"}"#,
        r#"{"type":"reasoning","id":"rs_1","summary":[],"encrypted_content":null}"#,
        r#"{"type":"function_call","id":"fc_1-by-rs_1","call_id":"a","name":"see","arguments":"{}"}"#,
        r#"{"type":"function_call_output","call_id":"a","output":"41"}"#,
    ];
    let bodies = items.map(|item| stored(&serde_json::from_str(item).unwrap(), None));
    let request = made(&shown(&bodies), Format::OpenaiResponses, false).unwrap();
    let kinds: Vec<_> = messages(&request).iter().map(|item| item["type"].as_str()).collect();
    assert_eq!(kinds[1..], [Some("function_call"), Some("function_call_output")]);
    assert_eq!(messages(&request)[1]["id"], Value::Null);
}

#[test]
fn documents_for_bedrock_have_different_names() {
    let own = r#"{"role":"user","content":[{"document":{"format":"docx","name":"report","source":{"bytes":"AA=="}}},{"text":"Well?"}]}"#;
    let other = r#"{"role":"user","content":[{"type":"document","title":"Report","source":{"type":"base64","media_type":"application/pdf","data":"AA=="}}]}"#;
    let bodies = [own, own, other].map(|message| stored(&serde_json::from_str(message).unwrap(), None));
    let request = made(&shown(&bodies), Format::Bedrock, false).unwrap();
    let blocks = messages(&request)[0]["content"].as_array().unwrap();
    let names: Vec<&str> = blocks.iter().filter_map(|block| block["document"]["name"].as_str()).collect();
    assert_eq!(names, ["report", "report-2", "Report-3"], "{request:#}");
    // Only the name differs.
    assert_eq!(blocks[2]["document"]["format"], "docx");
}

/// Only Bedrock's own shape can attach this format.
fn docx(name: &str) -> Value {
    json!({"document": {"format": "docx", "name": name, "source": {"bytes": "AA=="}}})
}

/// A call in Bedrock's shape, and a result with this content.
fn tool_round(id: &str, content: Value) -> [Value; 2] {
    [
        json!({"role": "assistant", "content": [{"toolUse": {"toolUseId": id, "name": "read", "input": {}}}]}),
        json!({"role": "user", "content": [{"toolResult": {"toolUseId": id, "content": content}}]}),
    ]
}

#[test]
fn documents_in_results_for_bedrock_have_different_names() {
    let user_message = json!({"role": "user", "content": [{"text": "Read it twice."}]});
    let rounds = ["c1", "c2"].map(|id| tool_round(id, json!([docx("report")])));
    let sent = [user_message].into_iter().chain(rounds.into_iter().flatten());
    let bodies: Vec<String> = sent.map(|message| stored(&message, None)).collect();
    let request = made(&shown(&bodies), Format::Bedrock, false).unwrap();
    let attached = [2, 4].map(|at| &messages(&request)[at]["content"][0]["toolResult"]["content"][0]);
    assert_eq!(attached, [&docx("report"), &docx("report-2")], "{request:#}");
}

#[test]
fn only_the_newest_documents_go_to_bedrock() {
    let said = |role: &str, content: Value| json!({"role": role, "content": content});
    let thinks = |signature: &str| {
        let thought = json!({"reasoningContent": {"reasoningText": {"text": "", "signature": signature}}});
        said("assistant", json!([thought, {"text": "Go on."}]))
    };
    let [call, result] = tool_round("c1", json!([docx("b"), docx("c")]));
    let link = json!({"type": "document", "source": {"type": "url", "url": "https://example.com/x.pdf"}});
    let sent = [
        said("user", json!([docx("a"), {"text": "Compare."}])),
        call,
        result,
        thinks("saw-all"),
        said("user", json!([docx("d"), docx("e"), docx("f"), docx("g")])),
        thinks("saw-five"),
        // Bedrock fetches no links, so this one takes no room.
        said("user", json!([link])),
    ];
    let bodies = sent.map(|message| stored(&message, None));
    let shown = shown(&bodies);
    let text = made(&shown, Format::Bedrock, false).unwrap().to_string();
    let names = ["a", "b", "c", "d", "e", "f", "g"];
    let attached = names.map(|name| text.contains(&format!(r#""name":"{name}""#)));
    assert_eq!(attached, [false, false, true, true, true, true, true], "{text}");
    assert!(text.contains("[file: a]") && text.contains("[file: b]"), "{text}");
    assert!(!text.contains("saw-all") && text.contains("saw-five"), "{text}");
    let noted = changes(&shown, Format::Bedrock);
    assert_eq!(noted[..2], [(1, Change::DisplacedMedia), (3, Change::DisplacedMedia)]);
}

#[test]
fn models_are_not_shown_dates() {
    let said = |role| format!(r#""role":"{role}","parts":[{{"type":"text","text":"Hm."}}],"metadata":{{}}"#);
    let plain = ["system", "user", "assistant", "user"].map(said);
    let dated = plain.clone().map(|body| format!(r#"{body},"created_at":"2029-05-11T08:00:01.000Z""#));
    for format in Format::ALL {
        let [plain, dated] = [&plain, &dated].map(|bodies| made(&shown(bodies), format, false));
        assert_eq!(plain, dated, "{format:?}");
    }
}

const SUMMARY: &str = r#""role":"system","parts":[{"type":"text","text":"Much was said."}],"metadata":{}"#;

/// Complete turns, without late results.
const STEPS: [&[Event]; 9] = [
    &[Event::Ask],
    &[Event::Ask, Event::Reply],
    &[Event::Ask, Event::Call(1), Event::ToolResult { count: 9, reversed: false }, Event::Reply],
    &[
        Event::Ask,
        Event::Call(3),
        Event::ToolResult { count: 2, reversed: true },
        Event::ToolResult { count: 9, reversed: false },
    ],
    &[Event::Ask, Event::Call(2), Event::Show, Event::Reply, Event::ToolResult { count: 9, reversed: false }],
    &[Event::Ask, Event::Silence],
    &[Event::Show, Event::Muse],
    &[Event::Ask, Event::Search],
    &[Event::Ask, Event::Instruct, Event::Reply],
];

/// Turns in which nothing has to be corrected.
const ROUNDS: [&[Event]; 4] = [
    &[Event::Ask, Event::Reply],
    &[Event::Show, Event::Reply],
    &[Event::Ask, Event::Call(2), Event::ToolResult { count: 9, reversed: false }, Event::Reply],
    &[Event::Ask, Event::Search],
];

/// Whether `request` begins with the messages of `before`. Some providers require that user and assistant
/// alternate. There, the last message of the user may have become longer.
fn begins_with(request: &Value, before: &Value) -> bool {
    let all = messages(request);
    let first = messages(before);
    let Some((last, rest)) = first.split_last() else { return true };
    let grown =
        match (last["content"].as_array(), all.get(rest.len()).and_then(|now| now["content"].as_array())) {
            (Some(last), Some(now)) => now.starts_with(last),
            _ => false,
        };
    all.starts_with(rest)
        && (grown || all.get(rest.len()) == Some(last))
        && before["system"] == request["system"]
        || before.is_null()
}
