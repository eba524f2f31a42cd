//! Assembles the streams of `streams.txt`: whole, cut off, damaged and too large.

mod attempts;
mod calls;
mod continued;
mod reports;

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::intake::Message;
use crate::json::fields::with_field;
use crate::providers::rules;
use crate::request::{RequestInput, Shown, request};
use crate::view::View;
use fastpaca_conversation::MAX_PARTS;

pub(crate) struct Recorded {
    pub(crate) name: &'static str,
    pub(crate) format: ReplyFormat,
    pub(crate) chunks: Vec<&'static str>,
    /// After how many chunks, how the reply ends, and its messages.
    expected: Vec<(usize, &'static str, &'static str)>,
    /// The report of the whole stream.
    report: Option<&'static str>,
}

pub(crate) fn streams() -> Vec<Recorded> {
    let read = |block: &'static str| {
        let mut lines = block.lines().filter(|line| !line.is_empty());
        let name = lines.next().unwrap();
        let format = ReplyFormat::parse(name.split(' ').next().unwrap()).unwrap();
        let mut chunks = Vec::new();
        let mut expected = Vec::new();
        let mut report = None;
        for line in lines {
            match line.split_once(' ').filter(|_| !line.starts_with(['{', '"', '!'])) {
                Some(("report", json)) => report = Some(json),
                Some((end, messages)) => expected.push((chunks.len(), end, messages)),
                None => chunks.push(line),
            }
        }
        Recorded { name, format, chunks, expected, report }
    };
    include_str!("streams.txt").split("\n== ").skip(1).map(read).collect()
}

pub(crate) fn assembly(format: ReplyFormat, interrupted: Option<&'static str>) -> Assembly<'static> {
    Assembly {
        format,
        id: "reply",
        interrupted,
        metadata: None,
        continued: None,
        max_bytes: 1 << 20,
        max_messages: 100,
    }
}

pub(crate) fn stored(message: &str, format: Option<Format>) -> String {
    let read = Message::read(message, format).unwrap_or_else(|rejected| panic!("{rejected}: {message}"));
    String::from_utf8(read.body().to_vec()).unwrap()
}

fn value(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{error}: {json}"))
}

/// Servers that imitate OpenAI get their reasoning back in their own shape, which OpenAI itself rejects.
const IMITATIONS: [(&str, &str); 4] = [
    ("\"thinking_blocks\"", "additional properties are not allowed in messages"),
    ("\"reasoning", "additional properties are not allowed in messages"),
    ("\"thinking\"", "content: invalid parts"),
    ("\"reasoning_text\"", "reasoning item with id not found"),
];

/// The request with these messages between two of the user.
fn next_request(format: ReplyFormat, messages: &[String], target: Format) -> String {
    let user = stored(r#"{"role":"user","content":"Go on."}"#, None);
    let reply = messages.iter().map(|message| stored(message, format.of_messages()));
    let bodies: Vec<String> = [user.clone()].into_iter().chain(reply).chain([user]).collect();
    let shown = bodies.iter().zip(1..).map(|(body, seq)| Shown { seq, to_seq: None, body: body.as_bytes() });
    let shown = shown.collect::<Vec<_>>();
    let mut json = Vec::new();
    request(RequestInput::from(&shown[..]), target.into()).unwrap().write(&mut json);
    String::from_utf8(json).unwrap()
}

/// Checks that every provider accepts the [`next_request`].
fn check_next_request(format: ReplyFormat, messages: &[String]) {
    for target in Format::ALL {
        let json = next_request(format, messages, target);
        let mut broken = rules::broken(target, &value(&json));
        if format.of_messages() == Some(target) {
            let is_imitated = |marker: &str| messages.iter().any(|message| message.contains(marker));
            broken.retain(|fault| {
                !IMITATIONS.iter().any(|(marker, rule)| fault == rule && is_imitated(marker))
            });
        }
        assert_eq!(broken, [""; 0], "{}: {json}", target.name());
    }
}

/// The text that a user sees in messages.
fn text_in(format: ReplyFormat, messages: &[String]) -> String {
    let shown =
        |message: &String| Some(View::Text.message(&stored(message, format.of_messages()))?.into_owned());
    let bodies: Vec<Value> =
        messages.iter().filter_map(shown).map(|body| value(&format!("{{{body}}}"))).collect();
    let parts = bodies.iter().flat_map(|body| body["parts"].as_array().unwrap());
    parts
        .filter_map(|part| part["text"].as_str().or(part["citationsContent"]["content"][0]["text"].as_str()))
        .collect()
}

/// The text that a reader shows after these chunks.
fn text_of_reader(format: ReplyFormat, chunks: &[&str]) -> String {
    let mut attempts = Attempts::new(format);
    let mut shown = Vec::new();
    for (chunk, number) in chunks.iter().zip(0..) {
        if let Some(replaced) = attempts.see(number, chunk) {
            shown.retain(|(number, _)| !replaced.contains(number));
        }
        shown.extend(format.text_delta(chunk).map(|delta| (number, value(&delta))));
    }
    shown.iter().map(|(_, text)| text.as_str().unwrap()).collect()
}

/// Assembles a reply that its writer has ended.
fn completed(format: ReplyFormat, chunks: &[impl ToString]) -> Assembled {
    let chunks: Vec<String> = chunks.iter().map(ToString::to_string).collect();
    assembly(format, None).of(chunks.iter().map(String::as_str))
}

#[test]
fn streams_add_up_to_their_messages() {
    for Recorded { name, format, chunks, expected, .. } in streams() {
        for (count, end, messages) in expected {
            let interrupted = (end != "complete").then_some(end);
            let assembled = assembly(format, interrupted).of(chunks[..count].iter().copied());
            let mut found: Vec<Value> = assembled.messages.iter().map(|message| value(message)).collect();
            for message in &mut found {
                let metadata = message["metadata"].as_object_mut().map(|metadata| {
                    metadata.remove("reply");
                    (metadata.remove("interrupted"), metadata.is_empty())
                });
                let (status, is_empty) = metadata.unwrap_or((None, true));
                assert_eq!(status, interrupted.map(Value::from), "{name}, after {count} chunks");
                if is_empty || interrupted.is_some() {
                    message.as_object_mut().unwrap().remove("metadata");
                }
            }
            assert_eq!(Value::from(found), value(messages), "{name}, after {count} chunks");
            match end {
                "complete" => assert_eq!(assembled.progress, Progress::Complete, "{name}"),
                "failed" => assert_eq!(assembled.progress, Progress::Failed, "{name}"),
                _ => assert!(
                    assembled.progress == Progress::Unfinished || format == ReplyFormat::Text,
                    "{name}"
                ),
            }
            check_next_request(format, &assembled.messages);
        }
    }
}

#[test]
fn a_reply_that_stops_at_any_chunk_keeps_its_text_and_allows_the_next_request() {
    for Recorded { name, format, chunks, .. } in
        streams().into_iter().filter(|s| s.format != ReplyFormat::Text)
    {
        for count in 0..=chunks.len() {
            let messages = assembly(format, Some("stopped")).of(chunks[..count].iter().copied()).messages;
            check_next_request(format, &messages);
            let text = text_of_reader(format, &chunks[..count]);
            assert_eq!(text_in(format, &messages), text, "{name}, after {count} chunks");
        }
    }
}

#[test]
fn a_reply_is_cut_to_any_size_and_its_text_goes_last() {
    for Recorded { name, format, chunks, .. } in streams() {
        let long = format!("\"{}\"", "é\\n".repeat(150));
        let texts: Vec<_> = chunks.iter().filter_map(|chunk| format.text_delta(chunk)).collect();
        let lengthened =
            |chunk: &&str| texts.iter().fold(chunk.to_string(), |chunk, text| chunk.replace(&**text, &long));
        let chunks: Vec<String> = chunks.iter().map(lengthened).collect();
        let within = |max_bytes| {
            Assembly { max_bytes, ..assembly(format, None) }.of(chunks.iter().map(String::as_str))
        };
        let bytes =
            |messages: &[String]| messages.iter().map(|m| stored(m, format.of_messages()).len()).sum();
        let whole = within(usize::MAX).messages;
        for max_bytes in (0..bytes(&whole)).step_by(97) {
            let cut = within(max_bytes);
            assert!(bytes(&cut.messages) <= max_bytes, "{name}, {max_bytes}: {cut:?}");
            // It may be enough to abridge the report.
            let content = |messages: &[String]| -> Vec<_> {
                messages.iter().map(|message| with_field(message, &["metadata", "reply"], None)).collect()
            };
            assert_eq!(cut.is_cut, content(&cut.messages) != content(&whole), "{name}, {max_bytes}");
            let is_marked = |message: &String| value(message)["metadata"]["interrupted"] == "too_large";
            assert!(cut.messages.iter().all(|message| is_marked(message) == cut.is_cut));
            let text = text_in(format, &cut.messages);
            let all = text_in(format, &whole);
            assert!(all.starts_with(&text), "{name}, {max_bytes}: {text}");
            assert!(text == all || text.len() * 3 + 600 > max_bytes, "{name}, {max_bytes}: {cut:?}");
            check_next_request(format, &cut.messages);
        }
    }
}

#[test]
fn too_many_parts_or_items_are_cut() {
    let data = vec![r#"{"type":"data-n","data":1}"#; 10 * MAX_PARTS];
    let call = r#"{"type":"tool-input-available","toolCallId":"a","toolName":"pay","input":{}}"#;
    let chunks = data.into_iter().chain([call, r#"{"type":"text-delta","id":"0","delta":"Hi"}"#]);
    let cut = assembly(ReplyFormat::Of(Format::AiSdk), None).of(chunks);
    let parts = value(&cut.messages[0])["parts"].as_array().unwrap().clone();
    assert_eq!((cut.is_cut, parts.len(), &parts[MAX_PARTS - 1]["text"]), (true, MAX_PARTS, &json!("Hi")));
    assert_eq!(parts[MAX_PARTS - 2]["type"], "tool-pay");

    let mut output = vec![json!({"type": "web_search_call"}); 5 * MAX_PARTS];
    output.push(
        json!({"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "Hi"}]}),
    );
    let format = ReplyFormat::Of(Format::OpenaiResponses);
    let last = json!({"type": "response.completed", "response": {"output": output}});
    let cut = assembly(format, None).of([&*last.to_string()]);
    assert_eq!((cut.is_cut, cut.messages.len(), &*text_in(format, &cut.messages)), (true, 100, "Hi"));
}

#[test]
fn metadata_is_merged_and_numbers_keep_their_digits() {
    let chunks = [
        r#"{"type":"start","messageMetadata":{"by":"stream","n":1.50}}"#,
        r#"{"type":"data-n","data":123456789012345678901234567890}"#,
    ];
    let assembly = Assembly {
        metadata: Some(r#"{"by":null}"#),
        ..assembly(ReplyFormat::Of(Format::AiSdk), Some("stopped"))
    };
    let metadata = r#"{"by":null,"n":1.50,"interrupted":"stopped","reply":{"finish_reason":"interrupted"}}"#;
    let expected =
        format!(r#"{{"id":"reply","role":"assistant","metadata":{metadata},"parts":[{}]}}"#, chunks[1]);
    assert_eq!(assembly.of(chunks).messages, [expected]);
}

#[test]
fn chunks_are_framed_as_their_provider_does() {
    let framed = |name, chunk, interrupted| {
        let format = ReplyFormat::parse(name).unwrap();
        let mut out = Vec::new();
        format.write_event(&mut out, "r", 0, chunk);
        format.write_end(&mut out, interrupted);
        String::from_utf8(out).unwrap()
    };
    let chunk = "{\"type\":\r\n\"a\\nb\"}";
    let data = "data: {\"type\":  \"a\\nb\"}\n\n";
    assert_eq!(framed("anthropic", chunk, None), format!("id: r:0\nevent: a b\n{data}"));
    assert_eq!(framed("gemini", chunk, Some("stopped")), format!("id: r:0\n{data}"));
    assert_eq!(framed("openai-chat", chunk, Some("stopped")), format!("id: r:0\n{data}data: [DONE]\n\n"));
    let step = r#"{"event_type":"step.stop"}"#;
    let named = format!("id: r:0\nevent: step.stop\ndata: {step}\n\ndata: [DONE]\n\n");
    assert_eq!(framed("gemini-interactions", step, None), named);
    let abort = "data: {\"type\":\"abort\",\"reason\":\"stopped\"}\n\n";
    assert_eq!(framed("ai-sdk", chunk, Some("stopped")), format!("id: r:0\n{data}{abort}data: [DONE]\n\n"));
    assert_eq!(
        ReplyFormat::ALL.map(|format| ReplyFormat::from_tag(format.tag())),
        ReplyFormat::ALL.map(Some)
    );
}

/// Replaces one of the values within a value, counting from the outside in.
fn replace_nth(value: &mut Value, left: &mut usize, with: &Value) {
    *left = left.wrapping_sub(1);
    match value {
        _ if *left == 0 => *value = with.clone(),
        Value::Array(items) => items.iter_mut().for_each(|item| replace_nth(item, left, with)),
        Value::Object(fields) => fields.values_mut().for_each(|field| replace_nth(field, left, with)),
        _ => {}
    }
}

proptest! {
    #[test]
    fn damaged_streams_give_messages_that_can_be_appended(
        stream in any::<prop::sample::Index>(),
        damages in prop::collection::vec((any::<[prop::sample::Index; 2]>(), 1..14_usize, 0..8_usize), 1..6),
        interrupted: bool,
    ) {
        let odd = [json!(null), json!(""), json!("é"), json!(1e30), json!(u64::MAX), json!([]), json!([[1]]), json!({})];
        let streams = streams();
        let Recorded { format, chunks, .. } = stream.get(&streams);
        let mut chunks: Vec<String> = chunks.iter().map(|chunk| chunk.to_string()).collect();
        for ([from, to], mut nth, with) in damages {
            let mut chunk = serde_json::from_str(from.get::<String>(&chunks)).unwrap_or_default();
            replace_nth(&mut chunk, &mut nth, &odd[with]);
            chunks.insert(to.index(chunks.len()), chunk.to_string());
        }
        let assembled = assembly(*format, interrupted.then_some("stopped")).of(chunks.iter().map(String::as_str));
        prop_assert!(value(&assembled.report)["finish_reason"].is_string());
        for message in &assembled.messages {
            let body = stored(message, format.of_messages());
            value(&format!("{{{body}}}"));
            rebuilding_chunks(&body).into_iter().flatten().for_each(|chunk| _ = value(&chunk));
        }
    }
}
