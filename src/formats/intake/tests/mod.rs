mod roles;
mod round_trips;

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::json::{fields_of, items};
use crate::stored::original::{Original, original};
use fastpaca_conversation::{MAX_PARTS, ToolRef, tool_digest};

fn stored(json: &str, format: Option<Format>) -> Result<String, String> {
    let message = Message::read(json, format).map_err(|rejected| rejected.to_string())?;
    Ok(String::from_utf8(message.body().to_vec()).expect("UTF-8"))
}

/// A JSON value that keeps numbers as text. A usual parser would change `1.50` and reject `1e400`.
#[derive(PartialEq, Debug)]
enum Value {
    Scalar(String),
    List(Vec<Value>),
    Object(BTreeMap<String, Value>),
}

fn value(json: &str) -> Value {
    serde_json::from_str::<&serde_json::value::RawValue>(json)
        .unwrap_or_else(|error| panic!("{error}: {json}"));
    match json.as_bytes()[0] {
        b'{' => Value::Object(fields_of(json).map(|m| (m.name.into_owned(), value(m.value))).collect()),
        b'[' => Value::List(items(json).map(value).collect()),
        b'"' => Value::Scalar(format!("{:?}", string(json).expect("a string"))),
        _ => Value::Scalar(json.to_owned()),
    }
}

/// Messages of every format: names of the formats, the message as sent, and the message as stored.
const GOLDEN: [(&str, &str, &str); 22] = [
    (
        "",
        r#"{"role":"us\u0065r", "metadata" : {"a" :1e400}, "parts":[ {"type":"text", "text":"h\u00e9"} ], "token_count":3}"#,
        r#""role":"us\u0065r","parts":[ {"type":"text", "text":"h\u00e9"} ],"metadata":{"a" :1e400}"#,
    ),
    (
        "openai-chat openai-responses anthropic ai-sdk",
        r#"{"role":"user","content":"a\"b"}"#,
        r#""role":"user","parts":[{"type":"text","text":"a\"b"}],"metadata":{}"#,
    ),
    (
        "openai-chat",
        r#"{"role":"user","content":[{"type":"text","text":"What bird is this?"},{"type":"image_url","image_url":{"url":"https://example.com/bird.jpg"}}]}"#,
        r#""role":"user","parts":[{"type":"text","text":"What bird is this?"},{"type":"image_url","image_url":{"url":"https://example.com/bird.jpg"}}],"metadata":{},"sent_as":"content""#,
    ),
    (
        "openai-chat",
        r#"{"role":"assistant","content":"I will look.","tool_calls":[{"id":"call_b1","type":"function","function":{"name":"stock","arguments":"{}"}}]}"#,
        r#""role":"assistant","parts":[{"type":"text","text":"I will look."},{"id":"call_b1","type":"function","function":{"name":"stock","arguments":"{}"}}],"metadata":{}"#,
    ),
    (
        "openai-chat",
        r#"{"role":"assistant","content":null,"tool_calls":[{"id":"call_b2","type":"custom","custom":{"name":"sql","input":"SELECT 1"}}],"refusal":null,"annotations":[]}"#,
        r#""role":"assistant","parts":[{"id":"call_b2","type":"custom","custom":{"name":"sql","input":"SELECT 1"}}],"metadata":{},"content":null,"refusal":null,"annotations":[]"#,
    ),
    (
        "openai-chat",
        r#"{"role":"assistant","content":[{"type":"text","text":"a"}],"tool_calls":[{"id":"x","type":"function","function":{}}]}"#,
        r#""role":"assistant","parts":[{"type":"text","text":"a"},{"id":"x","type":"function","function":{}}],"metadata":{},"sent_as":"content""#,
    ),
    (
        "openai-chat",
        r#"{"role":"tool","tool_call_id":"call_b1","content":"41 pieces"}"#,
        r#""role":"tool","parts":[{"type":"text","text":"41 pieces"}],"metadata":{},"tool_call_id":"call_b1""#,
    ),
    (
        "openai-chat",
        r#"{"role":"assistant","content":null,"refusal":"No.","tool_calls":null}"#,
        r#""role":"assistant","parts":[{"type":"text","text":"No."}],"metadata":{},"content":null,"tool_calls":null,"refusal":"No.","sent_as":"beside""#,
    ),
    (
        "openai-responses",
        r#"{"type":"message","id":"msg_1","status":"completed","role":"assistant","phase":"final","content":[{"type":"output_text","text":"Yes.","annotations":[],"logprobs":[]}]}"#,
        r#""role":"assistant","parts":[{"type":"output_text","text":"Yes.","annotations":[],"logprobs":[]}],"metadata":{},"type":"message","id":"msg_1","status":"completed","phase":"final","sent_as":"content""#,
    ),
    (
        "openai-responses",
        r#"{"type":"reasoning","id":"rs_1","summary":[],"content":null,"encrypted_content":"gAAA"}"#,
        r#""role":"assistant","parts":[{"type":"reasoning","id":"rs_1","summary":[],"content":null,"encrypted_content":"gAAA"}],"metadata":{},"sent_as":"item""#,
    ),
    (
        "openai-responses",
        r#"{"call_id":"call_1","output":"41","type":"function_call_output"}"#,
        r#""role":"tool","parts":[{"call_id":"call_1","output":"41","type":"function_call_output"}],"metadata":{},"sent_as":"item""#,
    ),
    (
        "anthropic",
        r#"{"role":"assistant","content":[{"type":"thinking","thinking":"","signature":"c2ln"},{"type":"tool_use","id":"toolu_1","name":"stock","input":{"item":"M8","n":1.50}}]}"#,
        r#""role":"assistant","parts":[{"type":"thinking","thinking":"","signature":"c2ln"},{"type":"tool_use","id":"toolu_1","name":"stock","input":{"item":"M8","n":1.50}}],"metadata":{},"sent_as":"content""#,
    ),
    (
        "anthropic",
        r#"{"role":"user","content":[{"type":"tool_result","tool_use_id":"toolu_1","content":"41"},{"type":"text","text":"Quick!","cache_control":{"type":"ephemeral"}}]}"#,
        r#""role":"user","parts":[{"type":"tool_result","tool_use_id":"toolu_1","content":"41"},{"type":"text","text":"Quick!","cache_control":{"type":"ephemeral"}}],"metadata":{},"sent_as":"content""#,
    ),
    (
        "anthropic",
        r#"{"id":"msg_01","type":"message","role":"assistant","model":"claude","content":[{"type":"text","text":"Yes.","citations":null}],"stop_reason":"end_turn","usage":{"output_tokens":3}}"#,
        r#""role":"assistant","parts":[{"type":"text","text":"Yes.","citations":null}],"metadata":{},"id":"msg_01","type":"message","model":"claude","stop_reason":"end_turn","usage":{"output_tokens":3},"sent_as":"content""#,
    ),
    (
        "gemini",
        r#"{"role":"model","parts":[{"functionCall":{"name":"stock","args":{"item":"M8"}},"thoughtSignature":"c2lnLTQ="}]}"#,
        r#""role":"model","parts":[{"type":"functionCall","functionCall":{"name":"stock","args":{"item":"M8"}},"thoughtSignature":"c2lnLTQ="}],"metadata":{},"sent_as":"bare_parts""#,
    ),
    (
        "gemini",
        r#"{"parts":[{"text":"Hm.","thought":true},{"text":"Yes."}],"role":"model"}"#,
        r#""role":"model","parts":[{"type":"thought","text":"Hm.","thought":true},{"type":"text","text":"Yes."}],"metadata":{},"sent_as":"bare_parts""#,
    ),
    (
        "bedrock",
        r#"{"role":"user","content":[{"toolResult":{"toolUseId":"t1","content":[{"text":"41"}]}},{"cachePoint":{"type":"default"}}]}"#,
        r#""role":"user","parts":[{"type":"toolResult","toolResult":{"toolUseId":"t1","content":[{"text":"41"}]}},{"type":"cachePoint","cachePoint":{"type":"default"}}],"metadata":{},"sent_as":"bare_content""#,
    ),
    (
        "ai-sdk",
        r#"{"id":"m1","role":"user","metadata":{"at":1},"parts":[{"type":"text","text":"Is it in stock?"}]}"#,
        r#""role":"user","parts":[{"type":"text","text":"Is it in stock?"}],"metadata":{"at":1},"id":"m1""#,
    ),
    (
        "ai-sdk",
        r#"{"id":"m2","role":"assistant","metadata":{},"parts":[{"type":"step-start"},{"type":"tool-stock","toolCallId":"c1","state":"output-available","input":{},"output":41}]}"#,
        r#""role":"assistant","parts":[{"type":"step-start"},{"type":"tool-stock","toolCallId":"c1","state":"output-available","input":{},"output":41}],"metadata":{ },"id":"m2""#,
    ),
    (
        "ai-sdk",
        r#"{"role":"tool","content":[{"type":"tool-result","toolCallId":"c1","toolName":"stock","output":{"type":"json","value":41}}],"providerOptions":{}}"#,
        r#""role":"tool","parts":[{"type":"tool-result","toolCallId":"c1","toolName":"stock","output":{"type":"json","value":41}}],"metadata":{},"providerOptions":{},"sent_as":"content""#,
    ),
    (
        "anthropic",
        r#"{"role":"user","content":[]}"#,
        r#""role":"user","parts":[],"metadata":{},"content":[]"#,
    ),
    (
        "",
        r#"{"role":"user","content":"a","parts":[],"mood":"good"}"#,
        r#""role":"user","parts":[],"metadata":{},"content":"a","mood":"good""#,
    ),
];

#[test]
fn golden_messages_of_every_format() {
    for (formats, sent, expected) in GOLDEN {
        let body = stored(sent, None).unwrap_or_else(|rejected| panic!("{rejected}: {sent}"));
        assert_eq!(body, expected);
        for format in formats.split_whitespace().map(|name| Format::parse(name).expect("a format")) {
            assert_eq!(stored(sent, Some(format)).as_deref(), Ok(expected), "{format:?}");
            let given = original(&body, format).unwrap_or_else(|| panic!("not of {format:?}: {body}"));
            assert_eq!(value(&given), value(sent), "{format:?}");
        }
        assert_eq!(read_back(&body), Ok(body));
    }
}

/// Every format admits a date. It is stored with the message, but is not part of it.
#[test]
fn messages_of_every_format_may_bring_a_date() {
    for (formats, sent, _) in GOLDEN {
        let dated = sent.replacen('{', r#"{"created_at":1873180801,"#, 1);
        for format in formats.split_whitespace().map(|name| Format::parse(name).expect("a format")) {
            let body = stored(&dated, Some(format)).unwrap_or_else(|rejected| panic!("{rejected}: {dated}"));
            let Original { message, created_at, .. } = Original::of(&body, format).expect("of this format");
            assert_eq!((value(&message), created_at), (value(sent), Some("1873180801")), "{format:?}");
            assert_eq!(read_back(&body), Ok(body));
        }
        let read = |json| Message::read(json, None).expect("accepted");
        assert_eq!(digest_of(&[read(&dated).undated()]), digest_of(&[read(sent)]), "{sent}");
    }
    let item =
        r#"{"type":"function_call_output","call_id":"c","output":"41","created_at":"2029-05-11T08:00:01Z"}"#;
    let expected = r#""role":"tool","parts":[{"type":"function_call_output","call_id":"c","output":"41"}],"metadata":{},"created_at":"2029-05-11T08:00:01Z","sent_as":"item""#;
    assert_eq!(stored(item, None).as_deref(), Ok(expected));
    let vague = r#"{"role":"user","content":"a","created_at":"yesterday"}"#;
    assert!(stored(vague, None).is_ok_and(|body| body.ends_with(r#""created_at":"yesterday""#)));
}

/// Sends a stored message again, in the form in which clients read it.
fn read_back(body: &str) -> Result<String, String> {
    stored(&format!(r#"{{"seq":7,{body},"token_count":3,"inserted_at":"2031-07-01T00:00:00.000Z"}}"#), None)
}

#[test]
fn rejections_name_the_field() {
    for (sent, rejection) in [
        ("3", " must be an object"),
        (r#"{"role":7,"content":"a"}"#, ".role must be a non-empty string"),
        (r#"{"type":"message","content":"a"}"#, ".role must be a non-empty string"),
        (r#"{"role":"user"}"#, ".parts must be an array of objects"),
        (r#"{"id":"c","choices":[]}"#, " is a response, not a message: append `choices[0].message`"),
        (r#"{"id":"r","output":[]}"#, " is a response, not a message: append the items of `output`"),
        (r#"{"candidates":[]}"#, " is a response, not a message: append `candidates[0].content`"),
        (r#"{"role":"user","parts":{}}"#, ".parts must be an array"),
        (r#"{"role":"user","parts":["a"]}"#, ".parts[0] must be an object"),
        (r#"{"role":"user","parts":[{"type":"text"},{"text":"a"}]}"#, ".parts[1] must have a string `type`"),
        (r#"{"role":"user","content":[{}]}"#, ".content[0] must have a string `type`"),
        (
            r#"{"role":"user","parts":[{"text":"a"},{"type":"text"}]}"#,
            ".parts[1] must have no `type`, as those before it",
        ),
        (r#"{"role":"user","content":"a","metadata":[]}"#, ".metadata must be an object"),
        (r#"{"role":"user","content":"a","id":1,"i\u0064":2}"#, ".id is given twice"),
        (r#"{"role":"user","content":"a","content":"b"}"#, ".content is given twice"),
        (r#"{"role":"assistant","content":"","tool_calls":{}}"#, ".tool_calls must be an array"),
        (
            r#"{"role":"assistant","parts":[],"tool_calls":[{"type":"function"}]}"#,
            ".tool_calls must be sent with `content`: with `parts`, send its entries as parts",
        ),
        (
            r#"{"role":"user","parts":[{"type":"a"}],"sent_as":"mail"}"#,
            ".sent_as must be what the message was given with: it says how `parts` were sent",
        ),
        (
            r#"{"role":"user","parts":[{"type":"a","text":""}],"sent_as":"bare_parts"}"#,
            ".sent_as must be what the message was given with: it says how `parts` were sent",
        ),
    ] {
        assert_eq!(stored(sent, None), Err(rejection.to_owned()), "{sent}");
    }
    let many: String = (0..65).map(|n| format!(r#","m{n}":0"#)).collect();
    let rejected = stored(&format!(r#"{{"role":"user","content":"a"{many}}}"#), None).expect_err("too many");
    assert!(rejected.starts_with(" must not have more than 64 fields other than its parts"), "{rejected}");
    let most = many.replacen(r#""m0":0"#, r#""created_at":0"#, 1);
    assert!(stored(&format!(r#"{{"role":"user","content":"a"{most}}}"#), None).is_ok());
    let long =
        format!(r#"{{"role":"user","content":[{}]}}"#, vec![r#"{"text":""}"#; MAX_PARTS + 6].join(","));
    let too_many = Err(".content must be an array of at most 1024, not 1030".to_owned());
    assert_eq!(stored(&long, None), too_many);
    assert_eq!(stored(&long.replacen(r#"{"text":""}"#, "1", 1), None), too_many);
}

#[test]
fn a_message_of_another_format_than_the_named_one_is_rejected() {
    let call =
        r#"{"role":"assistant","content":"a","tool_calls":[{"type":"function","id":"x","function":{}}]}"#;
    for (format, sent, path) in [
        (Format::Anthropic, call, "tool_calls"),
        (Format::Anthropic, r#"{"role":"tool","content":"41","tool_call_id":"x"}"#, "tool_call_id"),
        (Format::Anthropic, r#"{"type":"function_call","call_id":"x"}"#, "type"),
        (Format::OpenaiChat, r#"{"role":"user","parts":[]}"#, "parts"),
        (Format::OpenaiChat, r#"{"role":"user","content":[{"type":"image","source":{}}]}"#, "content[0]"),
        (Format::Gemini, r#"{"role":"user","content":"a"}"#, "content"),
        (Format::Gemini, r#"{"role":"user","parts":[{"type":"text","text":"a"}]}"#, "parts[0]"),
        (Format::Bedrock, r#"{"role":"user","content":[{"type":"text","text":"a"}]}"#, "content[0]"),
    ] {
        let rejection = format!(".{path} belongs to another format than {}", format.name());
        assert_eq!(stored(sent, Some(format)), Err(rejection), "{sent}");
    }
}

#[test]
fn what_imitations_of_an_api_send_comes_back_as_it_was_sent() {
    for (format, sent) in [
        (Format::OpenaiChat, r#"{"role":"assistant","content":"","tool_calls":[{"id":"a","function":{}}]}"#),
        (Format::OpenaiChat, r#"{"role":"assistant","tool_calls":[{"type":"mcp","id":"a","mcp":{}}]}"#),
        (Format::OpenaiChat, r#"{"role":"assistant","content":{"title":"a"},"refusal":null}"#),
        (Format::OpenaiChat, r#"{"role":"tool","content":null,"tool_call_id":"a"}"#),
        (Format::OpenaiChat, r#"{"role":"Human","content":[{"text":"a"}],"id":"m1"}"#),
        (Format::OpenaiResponses, r#"{"type":"additional_tools","role":"developer","tools":[]}"#),
        (Format::OpenaiResponses, r#"{"id":"rs_1"}"#),
        (Format::OpenaiChat, r#"{"role":"system","tools":[{"type":"function","function":{"name":"a"}}]}"#),
        (
            Format::AiSdk,
            r#"{"id":"a","role":"user","content":"","parts":[],"experimental_attachments":[{}]}"#,
        ),
        (Format::Anthropic, r#"{"role":"system","output_config":{"effort":"low"}}"#),
        (
            Format::Anthropic,
            r#"{"type":"message","id":"m","role":"assistant","content":[],"usage":{},"new":1}"#,
        ),
        (Format::Gemini, r#"{"role":"model","parts":[{"thoughtSignature":"c2ln"},{},{"tool_call":{}}]}"#),
    ] {
        let body = stored(sent, Some(format)).unwrap_or_else(|rejected| panic!("{rejected}: {sent}"));
        assert_eq!(original(&body, format).as_deref().map(value), Some(value(sent)), "{body}");
        assert_eq!(read_back(&body), Ok(body));
    }
}

#[test]
fn calls_and_results_are_recognised() {
    let tools = |sent: &str| {
        let message = Message::read(sent, None).expect("accepted");
        message.parts.iter().map(|part| part.facts.tool).collect::<Vec<_>>()
    };
    let x = Some(tool_digest("x"));
    let call =
        r#"{"role":"assistant","content":"a","tool_calls":[{"id":"x","type":"function","function":{}}]}"#;
    assert_eq!(tools(call), [ToolRef::None, ToolRef::Call(x)]);
    assert_eq!(tools(r#"{"role":"tool","tool_call_id":"x","content":"41"}"#), [ToolRef::Result(x)]);
    assert_eq!(tools(r#"{"type":"function_call_output","call_id":"x","output":"41"}"#), [ToolRef::Result(x)]);
    assert_eq!(tools(r#"{"role":"user","parts":[{"functionResponse":{"id":"x"}}]}"#), [ToolRef::Result(x)]);
}

#[test]
fn digests_cover_every_field() {
    let digest = |more: &str| {
        let sent = format!(r#"{{"role":"assistant","content":"a"{more}}}"#);
        digest_of(&[Message::read(&sent, None).expect("accepted")])
    };
    let calls = r#","tool_calls":[{"id":"x","type":"function","function":{}}]"#;
    let digests = BTreeSet::from(["", calls, r#","name":"b""#, r#","name":"c""#].map(digest));
    assert_eq!(digests.len(), 4);
}
