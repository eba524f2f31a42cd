use serde_json::{Value, json};

use super::*;
use crate::request::{self, Shown};
use crate::stored::redacted::placeholder;

/// A log, in which each event has a message and its marks: `r` rewound, `l` later, `x` redacted. A digit
/// puts it on another branch, after the event with that seq.
struct Log(Vec<(String, &'static str)>);

/// A message in short: `q…` is a user's, `a…` a reply, `t…` a result, `s…` a system message, `n…` a note
/// and `e…` an empty reply. `#ID` adds an ID.
fn message(short: &str) -> Value {
    let (text, id) = short.split_once('#').map_or((short, None), |(text, id)| (text, Some(id)));
    let mut message = match &text[..1] {
        "n" => json!({"role": "assistant", "parts": [{"type": "data-note", "data": text}]}),
        "e" => json!({"role": "assistant", "parts": [{"type": "custom", "kind": "anthropic.message_start"}]}),
        "q" => json!({"role": "user", "content": text}),
        "t" => json!({"role": "tool", "content": [
            {"type": "tool-result", "toolCallId": text, "toolName": "f", "output": {"type": "text", "value": text}}]}),
        "s" => json!({"role": "system", "content": text}),
        _ => json!({"role": "assistant", "content": text}),
    };
    if let Some(id) = id {
        message["id"] = id.into();
    }
    message
}

fn list(short: &str) -> Vec<Value> {
    short.split_whitespace().map(message).collect()
}

impl Log {
    fn of(messages: impl IntoIterator<Item = (Value, &'static str)>) -> Log {
        let stored = |(message, marks): (Value, &'static str)| {
            let body = Message::read(&message.to_string(), None).unwrap().body();
            let body = if marks.contains('x') {
                placeholder(str::from_utf8(&body).unwrap()).unwrap().body
            } else {
                body
            };
            (String::from_utf8(body.to_vec()).unwrap(), marks)
        };
        Log(messages.into_iter().map(stored).collect())
    }

    /// Marks follow a slash.
    fn short(short: &'static str) -> Log {
        let event = |word: &'static str| word.split_once('/').unwrap_or((word, ""));
        Log::of(short.split_whitespace().map(event).map(|(short, marks)| (message(short), marks)))
    }

    fn plain(messages: &[Value]) -> Log {
        Log::of(messages.iter().map(|message| (message.clone(), "")))
    }

    /// The first rewound seq and the new messages. `options` may have `rewind`, `partial`, `loose` and a base
    /// count.
    fn sync(
        &self,
        sent: &[Value],
        format: Format,
        options: &str,
    ) -> Result<(Option<u64>, Vec<Value>), MovedOn> {
        let events = (1..).zip(&self.0).map(|(seq, (body, marks))| {
            let follows = marks.chars().find_map(|mark| mark.to_digit(10)).map(u64::from);
            let age =
                if marks.contains('l') { Age::Later } else { follows.map_or(Age::Base, |_| Age::Earlier) };
            let is_gap = marks.contains('r') || follows.is_some();
            Compared {
                seq,
                age,
                is_gap,
                original: Some(seq),
                follows,
                repeats_base: false,
                edited_to: None,
                is_trimmed: false,
                message: body.as_str(),
            }
        });
        let mut events: Vec<_> = events.collect();
        let sent: Vec<_> = sent.iter().map(Value::to_string).collect();
        events.sort_by_key(|event| event.follows.map_or((1, event.seq), |_| (0, u64::MAX - event.seq)));
        let messages: Vec<&str> = sent.iter().map(String::as_str).collect();
        let base_count = options.split(' ').find_map(|word| word.parse().ok()).unwrap_or(0);
        let is_partial = options.contains("partial");
        let may_rewind = options.contains("rewind");
        let plan = plan(
            History {
                messages: &messages,
                format,
                is_partial,
                base_count,
                may_rewind,
                is_loose: options.contains("loose"),
            },
            &events,
            0,
        )?;
        plan.lost_turn.map_or(Ok(()), Err)?;
        let stored = |new: &NewEvent<'_>| {
            let mut message: Value =
                serde_json::from_slice(&[b"{", &new.read().unwrap().body()[..], b"}"].concat()).unwrap();
            message["is_copy"] = new.copy_of.is_some().into();
            message
        };
        Ok((plan.rewound.map(|(from_seq, _)| from_seq), plan.new.iter().map(stored).collect()))
    }
}

#[test]
fn histories_are_merged_with_the_log() {
    // The result has `-SEQ` for a rewind from that event, `=` before a copy, and `?` for the placeholder of
    // a redacted message.
    for (log, sent, options, expected) in [
        ("q1 a1", "q1 a1", "", ""),
        ("q1 a1", "q1 a1 q2 a2", "", "q2 a2"),
        ("", "q q", "", "q q"),
        ("q", "q q", "", "q"),
        ("q1 a1", "q1", "", "differs 2"),
        ("q1 a1", "q1", "rewind", "-2"),
        ("q1 a1", "", "", "differs 1"),
        ("q1 a1 q2 a2", "q1 a1 q9", "", "differs 3"),
        ("q1 a1 q2 a2", "q1 a1 q9", "rewind", "-3 q9"),
        ("q1 a1", "q9", "", "differs 1"),
        // Instructions
        ("q1", "s1 s2 q1 a1", "", "a1"),
        ("s1 q1", "s2 q1 a1", "", "a1"),
        ("s1 q1", "q9", "rewind", "-2 q9"),
        ("q1", "q1 s1", "", "s1"),
        ("q1 s1", "q1 s2", "", "differs 2"),
        ("", "s1", "partial", "s1"),
        ("q1 s1", "q1 a1 q2 s1", "loose", "a1 q2 s1"),
        // Notes
        ("n0 q1 n1 a1 n2", "q1 a1 q2", "", "q2"),
        ("q1 a1 n1 q2 a2 n2", "q1 a1 q9", "rewind", "-4 q9"),
        ("q1 n1", "q1 n1", "", ""),
        ("q1 n1#n", "q1 n2#n", "rewind", "-2 n2"),
        // Empty replies
        ("q1 e1", "q1", "", ""),
        ("q1 e1", "q1", "rewind", "-2"),
        ("q1 n1 e1 e2", "q1", "rewind", "-3"),
        ("q1 n1", "q1", "rewind", ""),
        ("q1 e1", "q1 q2", "rewind", "q2"),
        ("q1 a1 e1", "q1 a1", "rewind", ""),
        // IDs
        ("q#1", "q#2", "", "differs 1"),
        ("q#1", "q a", "", "a"),
        ("q1#1 a1#2", "q9#1", "rewind", "-1 q9"),
        ("q1#1 a1#2 q2#3 a2#4", "q2#3 a2#4 q3#5", "", "q3"),
        ("q1 a1#1 q2 a2#2", "q2 a2#2 q3", "", "q3"),
        ("q a1#1 q a2#2", "q a2#2 q3", "", "q3"),
        ("q1 a1#1 q2 a2#2", "qsummary a2#2 q3", "", "q3"),
        ("q1#1 a1#2 q2#3 a2#4", "q9#9 a2#4", "rewind", "skipped 0"),
        ("q1#1/0 a1#2/1 q9#9 q2#3", "q1#1 a1#2 q2#3", "rewind", "-3 =q1 =a1 =q2"),
        ("q1 a1#1 q2 a2#2", "q9 a1#1", "rewind", "-1 q9 =a1"),
        ("q1 a1 q2 a2#2", "q1 a2#2", "", "differs 2"),
        ("q1 a1 q2 a2", "q2 a2 q3", "", "differs 1"),
        // Results of parallel calls
        ("a1 t2 t1 a2", "a1 t1 t2 a2 q2", "", "q2"),
        ("a1 t2 t1", "a1 t1 t3", "", "differs 2"),
        ("a1 t2/l t1/l a2/l", "a1 t1 t2 a2 q2", "", "q2"),
        ("a1 t2/l", "a1 t1 t2 a2", "", "t1 a2"),
        // Redactions
        ("q1 a1 q2/x a2", "q1 a1 q2 a2 q3", "", "q3"),
        ("q1 a1 q2/x a2/x q3", "q1 a1 q3 a3", "", "a3"),
        ("q1#1/x a1#2", "q1#1 a1#2 q2#3", "", "q2"),
        ("q1#1/x", "q2#2", "", "q2"),
        ("q1/x q2 a2 q3", "q9 a2 q3", "rewind", "0 or edit of 2"),
        ("q1/x a1/x q2", "q1 a1 q9", "rewind", "-3 q9"),
        ("q1/x a9/1 q9/2 q2", "a9 q9", "rewind", "-1 =a9 =q9"),
        ("q1 a9/1 q9/2 a1/x q2", "q1 a9 q9", "rewind", "-4 =a9 =q9"),
        ("q1 a1 q2/x a2", "q9 a1 q2 a2 q3", "rewind", "-1 q9 =a1 =? =a2 q3"),
        ("q1 a1 q2/x a2", "q9 a9 q2 a8 q3", "rewind", "-1 q9 a9 =? a8 q3"),
        ("q0 a0 q1 a1 q2/x a2", "q1 a1 q2 a2 q3", "rewind", "-1 =q1 =a1 =? =a2 q3"),
        ("q1 a1 q2/x a2/x q3 a3", "q9 a1 q3 a3 q4", "rewind", "-1 q9 =a1 =? =? =q3 =a3 q4"),
        ("q1 a1 q2/x a2 q3 a3", "q1 a1 q3 a3 q4", "rewind", "-3 =q3 =a3 q4"),
        ("q/x a1 q a2", "q a1 q a2 q3", "", "q3"),
        ("q1 a1 q2/x a2", "q9", "rewind", "-1 q9"),
        ("q1#1 q2#2/x", "q9#1 q2#2 q8#8", "rewind", "-1 q9 =? q8"),
        // The newest turn is never skipped. It can be appended, and then the list fits.
        ("q1 a1 q2/x a2/x", "q1 a1 q3", "", "skipped 2"),
        ("q1 a1 q2/x a2/x q3", "q1 a1 q3", "", ""),
        ("q1 a1 q2/x a2 q3", "q1 a1 q3", "rewind", "-3 =q3"),
        ("q1 a1/x", "q1 a2", "rewind", "skipped 1"),
        ("q1 a1/x q2", "q9 a9", "rewind", "skipped 1"),
        ("q9 a1/x", "q9 a9", "rewind", "skipped 1"),
        ("q1#1 a1#2/x", "q1#1 a1#2", "", ""),
        ("q1#1/x a1#2", "q1#1 a1#2", "", "skipped 0"),
        ("q1 a1 q2/r", "q1 a1 q2 a2", "", "skipped 2"),
        // Changes in the middle
        ("q1 a1 q2 a2 q3 a3", "q1 a1 q3 a3", "", "differs 3"),
        ("q1 a1 q2 a2 q3 a3", "q1 a1 q3 a3 q4", "rewind", "-3 =q3 =a3 q4"),
        ("q1 a1 q2 a2", "q1 a1 q9 a9 q2 a2", "rewind", "-3 q9 a9 =q2 =a2"),
        ("q1 a q2 a", "q9 a q2 a a", "rewind", "-1 q9 =a =q2 =a a"),
        ("q1 a1 n1 q2 a2 n2 q3 n3 a3 n4", "q9 a1 q3 a3", "rewind", "-1 q9 =a1 =n1 =q3 =n3 =a3 =n4"),
        ("q1 a1 q2 a2 q3 a3/l", "q1 a1 q3 a3 q4", "rewind", "-3 =q3 =a3 q4"),
        ("q1 a1 q2 a2 q3 aother/l", "q1 a1 q3 q4", "rewind", "-3 =q3 =aother q4"),
        // Other branches
        ("q1 a1/1 q2/2 a9", "q1 a1 q2 a2", "rewind", "-4 =a1 =q2 a2"),
        ("q1/0 n1/1 a1/2", "q1 a1", "", "=q1 =n1 =a1"),
        ("q1 a1/1 q2/2 a9", "q1 a9 q2", "", "q2"),
        ("q1 a1/1 q2/2x a2/3 a9", "q1 a1 q2 a2 q3", "rewind", "-5 =a1 =? =a2 q3"),
        ("q1 a1 q2/2x", "q1 a1 q3", "", "q3"),
        // A base version
        ("q1 a1 q2/r a2/r", "q1 a1 q2 a2 q3", "", "q3"),
        ("q1 a1 q2/r a2/r", "q1 a1 q3", "", "q3"),
        ("q1#1/r a1#2/r", "q9#1 a1#2", "", "q9"),
        ("q1 a1/l", "q1 a1 q2", "", "q2"),
        ("q1 a1/lr", "q1 a1 q2", "", "q2"),
        ("q1 a1 qother/l", "q1 a1 q2", "", "q2"),
        ("q1 a1/l qother/l a2/l", "q1 a1 q2 a2", "", "q2 a2"),
        ("q1 a1 qother/l", "q1", "rewind", "since 3"),
        ("q1/r q9/l", "q9", "rewind", ""),
        ("q1 a1#1/l", "q1 a9#1", "rewind", "since 2"),
        ("a1/l", "a1 q2", "partial", "q2"),
        // Messages that had left the log before the base version
        ("", "q1 a1 q2", "2", "q2"),
        ("q2", "q1 a1 q2 a2", "3", "a2"),
        ("q1 a1 q3", "q1 a1 q2 a2 q3 a3", "5", "a3"),
        ("q1 a1 q2", "q1 a1 q9", "3 rewind", "-3 q9"),
    ] {
        let said = |new: &Value| match &new["parts"][0] {
            part if part["type"] == "data-erased" => "?".to_owned(),
            part => part["text"]
                .as_str()
                .or(part["data"].as_str())
                .or(part["toolCallId"].as_str())
                .unwrap()
                .to_owned(),
        };
        let marked = |new: &Value| if new["is_copy"] == true { format!("={}", said(new)) } else { said(new) };
        let found = match Log::short(log).sync(&list(sent), Format::AiSdk, options) {
            Ok((rewound, new)) => {
                let words = rewound.map(|seq| format!("-{seq}")).into_iter().chain(new.iter().map(marked));
                words.collect::<Vec<_>>().join(" ")
            }
            Err(MovedOn::Differs { seq }) => format!("differs {seq}"),
            Err(MovedOn::AppendedSince { seq }) => format!("since {seq}"),
            Err(MovedOn::Skipped { position }) => format!("skipped {position}"),
            Err(MovedOn::RedactedOrEdit { position, seq }) => format!("{position} or edit of {seq}"),
            Err(other) => other.to_string(),
        };
        assert_eq!(found, expected, "log {log:?}, history {sent:?}, {options:?}");
    }
}

#[test]
fn a_message_is_the_same_in_every_form_in_which_sdks_send_it_back() {
    let call =
        |arguments| json!({"id": "c", "type": "function", "function": {"name": "f", "arguments": arguments}});
    let text = |text| json!({"type": "text", "text": text});
    let image = |url| json!({"role": "user", "content": [{"type": "image_url", "image_url": {"url": url}}]});
    let said = |content| json!({"role": "assistant", "content": content});
    let thinking = json!({"type": "thinking", "thinking": "Hm.", "signature": "S"});
    let used = said(json!([{"type": "tool_use", "id": "c", "name": "f", "input": {"a": 1}}]));
    let result =
        json!({"role": "user", "content": [{"type": "tool_result", "tool_use_id": "c", "content": "7"}]});
    let stopped = json!({"role": "assistant", "content": "One t", "metadata": {"interrupted": "stopped"}});
    let data =
        |data| json!({"id": "u", "role": "user", "parts": [text("a"), {"type": "data-quote", "data": data}]});
    for (format, stored, sent, is_same) in [
        (
            Format::OpenaiChat,
            json!({"role": "assistant", "content": "é", "refusal": null, "annotations": [], "metadata": {"by": 1}}),
            said(json!([text("é")])),
            true,
        ),
        (
            Format::OpenaiChat,
            json!({"role": "assistant", "content": null, "tool_calls": [call(r#"{"a":1}"#)]}),
            json!({"role": "assistant", "content": "", "tool_calls": [call(r#"{ "a": 1 }"#)]}),
            true,
        ),
        (
            Format::OpenaiChat,
            json!({"role": "assistant", "tool_calls": [call(r#"{"a":1}"#)]}),
            json!({"role": "assistant", "tool_calls": [call(r#"{"a":2}"#)]}),
            false,
        ),
        (
            Format::OpenaiChat,
            json!({"role": "user", "content": "Hi", "name": "ada"}),
            json!({"role": "user", "content": "Hi", "name": "bob"}),
            false,
        ),
        (
            Format::OpenaiChat,
            json!({"role": "tool", "content": "7", "tool_call_id": "a"}),
            json!({"role": "tool", "content": "7", "tool_call_id": "b"}),
            false,
        ),
        (Format::OpenaiChat, image("https://a.example/1.png"), image("https://a.example/2.png"), false),
        (Format::OpenaiChat, used, json!({"role": "assistant", "tool_calls": [call(r#"{"a":1}"#)]}), true),
        (Format::OpenaiChat, result, json!({"role": "tool", "content": "7", "tool_call_id": "c"}), true),
        (Format::OpenaiChat, stopped.clone(), said(json!("One two")), true),
        (Format::OpenaiChat, stopped, said(json!("Other")), false),
        (Format::OpenaiChat, said(json!("One t")), said(json!("One two")), false),
        (
            Format::Anthropic,
            json!({"id": "msg_1", "type": "message", "role": "assistant", "usage": {"input_tokens": 1},
                "content": [thinking, {"type": "text", "text": "a", "citations": null}, text("b")]}),
            said(json!("ab")),
            true,
        ),
        (
            Format::Anthropic,
            json!({"role": "user", "content": [{"type": "text", "text": "a", "cache_control": {"type": "ephemeral"}}]}),
            json!({"role": "user", "content": "a"}),
            true,
        ),
        (
            Format::OpenaiResponses,
            json!({"id": "msg_1", "type": "message", "role": "assistant", "status": "completed",
                "content": [{"type": "output_text", "text": "a", "annotations": []}]}),
            said(json!("a")),
            true,
        ),
        (
            Format::Gemini,
            json!({"role": "model", "parts": [{"text": "Hm.", "thought": true}, {"text": "a", "thoughtSignature": "S"}]}),
            json!({"role": "model", "parts": [{"text": "a"}]}),
            true,
        ),
        (
            Format::Bedrock,
            json!({"role": "user", "content": [{"text": "a"}, {"cachePoint": {"type": "default"}}]}),
            json!({"role": "user", "content": [{"text": "a"}]}),
            true,
        ),
        (Format::AiSdk, data(1), data(2), false),
    ] {
        let synced = Log::plain(std::slice::from_ref(&stored)).sync(std::slice::from_ref(&sent), format, "");
        assert_eq!(synced == Ok((None, Vec::new())), is_same, "{stored} and {sent}: {synced:?}");
    }
}

#[test]
fn a_loose_history_may_rewrite_what_is_no_edit() {
    let said = |text| json!({"role": "assistant", "content": text});
    let image = |url| json!({"role": "user", "content": [{"type": "image_url", "image_url": {"url": url}}]});
    let result = |call, text| json!({"role": "tool", "tool_call_id": call, "content": text});
    for (format, stored, sent, is_same) in [
        (Format::OpenaiChat, said("\n\nA\n"), said("A"), true),
        (Format::OpenaiChat, said("A"), said("B"), false),
        (
            Format::OpenaiChat,
            image("https://a.example/1.png?s=1"),
            image("https://a.example/1.png?s=2"),
            true,
        ),
        (
            Format::OpenaiChat,
            image("https://a.example/1.png?s=1"),
            image("https://a.example/2.png?s=1"),
            false,
        ),
        (Format::OpenaiChat, result("a", "Found."), result("a", "[cleared]"), true),
        (Format::OpenaiChat, result("a", "Found."), result("b", "Found."), false),
        (Format::AiSdk, calling("paid"), calling("cleared"), true),
        (Format::AiSdk, calling("no"), calling("yes"), false),
    ] {
        let log = Log::plain(std::slice::from_ref(&stored));
        let fits = |options| log.sync(std::slice::from_ref(&sent), format, options) == Ok((None, Vec::new()));
        assert_eq!((fits(""), fits("loose")), (false, is_same), "{stored} and {sent}");
    }
}

/// A `UIMessage` whose calls are in these states.
fn calling(states: &str) -> Value {
    let part = |(number, state): (usize, &str)| {
        let mut part = json!({"type": "tool-pay", "toolCallId": format!("c{number}"), "input": {}});
        let more = match state {
            "text" => return json!({"type": "text", "text": "Done."}),
            "asked" => json!({"state": "approval-requested", "approval": {"id": "p"}}),
            "yes" | "no" => {
                json!({"state": "approval-responded", "approval": {"id": "p", "approved": state == "yes"}})
            }
            output => json!({"state": "output-available", "output": output}),
        };
        part.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        part
    };
    json!({"id": "m", "role": "assistant", "parts": states.split(' ').enumerate().map(part).collect::<Vec<_>>()})
}

#[test]
fn the_state_of_a_call_only_advances() {
    for (stored, sent, options, expected) in [
        ("asked", "asked", "", Ok(None)),
        ("asked", "yes", "", Ok(Some("yes"))),
        ("yes", "asked", "rewind", Ok(None)),
        ("paid text", "yes", "rewind", Ok(None)),
        ("yes", "paid text", "", Ok(Some("paid text"))),
        ("paid asked", "asked no", "", Ok(Some("paid no"))),
        ("paid asked", "yes paid text", "", Ok(Some("paid paid text"))),
        ("no", "yes", "rewind", Err(MovedOn::CallDiffers { seq: 2 })),
    ] {
        let log = Log::plain(&[message("q1"), calling(stored), message("n1")]);
        let synced = log.sync(&[message("q1"), calling(sent)], Format::AiSdk, options);
        let parts =
            synced.map(|(rewound, new)| (rewound, new.iter().map(|new| new["parts"].clone()).collect()));
        let expected = expected.map(|states| match states {
            Some(states) => (Some(2), vec![calling(states)["parts"].clone(), message("n1")["parts"].clone()]),
            None => (None, Vec::new()),
        });
        assert_eq!(parts, expected, "{stored:?} and {sent:?}");
    }
}

#[test]
fn a_message_that_was_replaced_since_the_base_stands_for_its_newest_revision() {
    let log = Log::of([(message("q1"), ""), (calling("asked"), "r"), (calling("paid asked"), "l")]);
    let sync = |states| log.sync(&[message("q1"), calling(states)], Format::AiSdk, "").unwrap();
    assert_eq!(sync("yes"), (None, Vec::new()));
    let (rewound, new) = sync("paid yes");
    assert_eq!((rewound, &new[0]["parts"]), (Some(3), &calling("paid yes")["parts"]));
}

#[test]
fn a_call_that_a_user_message_follows_takes_no_result() {
    let closed = Err(MovedOn::CallIsClosed { seq: 3 });
    let log = Log::plain(&[message("q1"), calling("asked"), message("q2")]);
    assert_eq!(log.sync(&[message("q1"), calling("yes")], Format::AiSdk, "rewind"), closed);

    let call = json!({"role": "assistant", "tool_calls": [
        {"id": "call_0", "type": "function", "function": {"name": "pay", "arguments": "{}"}}]});
    let result = json!({"role": "tool", "tool_call_id": "call_0", "content": "paid"});
    let stale = [message("q1"), call.clone(), result.clone()];
    // A later call has the same ID.
    let both = [message("q1"), call.clone(), message("q2"), call];
    assert_eq!(Log::plain(&both[..3]).sync(&stale, Format::OpenaiChat, "rewind"), closed);
    assert_eq!(Log::plain(&both).sync(&stale, Format::OpenaiChat, "rewind"), closed);
    let current = [&both[..], std::slice::from_ref(&result)].concat();
    assert_eq!(Log::plain(&both).sync(&current, Format::OpenaiChat, "").unwrap().1.len(), 1);
    let since = Log::of([(message("q2"), "l")]).sync(&[result], Format::OpenaiChat, "partial");
    assert_eq!(since, Err(MovedOn::CallIsClosed { seq: 1 }));
}

#[test]
fn what_a_format_lacks_is_no_difference_but_is_rewound_with_its_turn() {
    let reasoning = json!({"type": "reasoning", "id": "rs_1", "summary": []});
    let foreign = json!({"role": "model", "parts": [{"functionCall": {"name": "f", "args": {}}}]});
    for (format, between) in [(Format::OpenaiResponses, reasoning), (Format::OpenaiChat, foreign)] {
        let log = Log::plain(&[message("q1"), between, message("a1")]);
        assert_eq!(log.sync(&list("q1 a1"), format, ""), Ok((None, Vec::new())));
        assert_eq!(log.sync(&list("q1"), format, "rewind"), Ok((Some(2), Vec::new())));
    }
}

#[test]
fn messages_of_another_format_can_be_regenerated() {
    let gemini = |role, text| json!({"role": role, "parts": [{"text": text}]});
    let rewound = Ok((Some(2), Vec::new()));
    let with_text_reply = Log::plain(&[gemini("user", "q1"), message("a1")]);
    assert_eq!(with_text_reply.sync(&[gemini("user", "q1")], Format::Gemini, "rewind"), rewound);
    let translated = Log::plain(&[gemini("user", "q1"), gemini("model", "a1")]);
    assert_eq!(translated.sync(&list("q1"), Format::OpenaiChat, "rewind"), rewound);
}

#[test]
fn the_translation_of_a_log_is_in_step_with_it() {
    let call =
        json!({"role": "assistant", "content": [{"type": "tool_use", "id": "c", "name": "f", "input": {}}]});
    let result =
        json!({"role": "user", "content": [{"type": "tool_result", "tool_use_id": "c", "content": "ok"}]});
    let messages =
        [&list("s1 q1 q2")[..], &[call.clone(), result.clone()], &list("a1 a2 q3"), &[call, result]].concat();
    // The shorter log ends with a call that has no result.
    for log in [Log::plain(&messages), Log::plain(&messages[..messages.len() - 1])] {
        let shown =
            (1..).zip(&log.0).map(|(seq, (body, _))| Shown { seq, to_seq: None, body: body.as_bytes() });
        let shown: Vec<_> = shown.collect();
        for (format, field) in [
            (Format::OpenaiChat, "messages"),
            (Format::OpenaiResponses, "input"),
            (Format::Gemini, "contents"),
            (Format::Bedrock, "messages"),
            (Format::AiSdk, "messages"),
        ] {
            let mut json = Vec::new();
            request::history(&shown, format).unwrap().write(&mut json);
            let request: Value = serde_json::from_slice(&json).unwrap();
            let synced = log.sync(request[field].as_array().unwrap(), format, "");
            assert_eq!(synced, Ok((None, Vec::new())), "{request}");
        }
    }
}

#[test]
fn a_reply_that_a_sync_edits_is_no_longer_its_providers() {
    let reply = |id: &str, text: &str| {
        let part = json!({"type": "text", "text": text, "providerMetadata": {"openai": {"itemId": "msg_1"}}});
        json!({"id": id, "role": "assistant", "parts": [part]})
    };
    let log = Log::plain(&[message("q1"), reply("a", "At nine.")]);
    for (id, receipt) in [("a", json!("foreign")), ("regenerated", Value::Null)] {
        let (_, new) = log.sync(&[message("q1"), reply(id, "At ten.")], Format::AiSdk, "rewind").unwrap();
        assert_eq!(new[0]["metadata"]["window"]["receipt"], receipt, "{id}");
    }
}
