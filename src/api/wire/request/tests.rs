use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::conversation::CompactRange;
use crate::conversation::{NewExpiry, PartKind, ToolRef};

const LIMIT: usize = 1 << 20;

fn append(body: &Value) -> Result<Vec<String>, String> {
    append_bytes(body.to_string().as_bytes())
}

/// The stored bodies, or the message of the rejection.
fn append_bytes(bytes: &[u8]) -> Result<Vec<String>, String> {
    let append = Append::parse(bytes, LIMIT).map_err(text)?;
    Ok(append
        .messages
        .iter()
        .map(|message| String::from_utf8(message.body().to_vec()).expect("UTF-8"))
        .collect())
}

fn text(error: ApiError) -> String {
    match error {
        ApiError::InvalidRequest(text) | ApiError::InvalidJson(text) => text,
        other => format!("{other:?}"),
    }
}

fn rejected(body: Value) -> String {
    append(&body).expect_err("should be rejected")
}

#[test]
fn received_bytes_are_spliced_verbatim() {
    let body = br#"{"event": {"role":"us\u0065r", "unknown": [1], "metadata" : {"a" :1e400},
        "parts":[ {"type":"text", "text":"h\u00e9"} ]}}"#;
    let stored = append_bytes(body).expect("accepted");
    let expected = r#""role":"us\u0065r","parts":[ {"type":"text", "text":"h\u00e9"} ],"metadata":{"a" :1e400},"unknown": [1]"#;
    assert_eq!(stored, [expected]);
}

#[test]
fn content_stands_for_one_text_unless_there_are_parts() {
    let one = append(&json!({"event": {"role": "user", "content": "a\"b"}})).expect("accepted");
    assert_eq!(one, [r#""role":"user","parts":[{"type":"text","text":"a\"b"}],"metadata":{}"#]);
    let both = append(&json!({"event": {"role": "user", "content": "a", "parts": []}})).expect("accepted");
    assert_eq!(both, [r#""role":"user","parts":[],"metadata":{},"content":"a""#]);
}

#[test]
fn an_append_has_either_one_event_or_a_list() {
    let message = br#"{"message": {"role":"user","content":"a"}}"#;
    assert_eq!(append_bytes(message), Err("either event or events is required".into()));
    let batch = br#"{"events": [{"role":"user","parts":1}]}"#;
    let rejection = "events[0].parts must be an array";
    assert_eq!(append_bytes(batch), Err(rejection.into()));
    assert_eq!(
        rejected(json!({"event": {"role": "u", "content": ""}, "events": []})),
        "either event or events is required"
    );
}

#[test]
fn wrong_types_are_named() {
    let event = |field: &str, value: Value| {
        let mut event = json!({"role": "user", "parts": []});
        event[field] = value;
        rejected(json!({"event": event}))
    };
    for wrong in [json!(1), json!(true), json!([]), json!({}), json!("")] {
        assert_eq!(event("role", wrong), "event.role must be a non-empty string");
    }
    for wrong in [json!(1), json!(true), json!("a"), json!({})] {
        assert_eq!(event("parts", wrong), "event.parts must be an array");
    }
    for wrong in [json!(1), json!(true), json!("a"), json!([])] {
        assert_eq!(event("metadata", wrong), "event.metadata must be an object");
    }
    for wrong in [json!(-1), json!(1.5), json!("1"), json!([]), json!(4_294_967_296_u64)] {
        assert_eq!(
            event("token_count", wrong),
            "event.token_count must be a whole number from 0 to 4294967295"
        );
    }
    assert_eq!(event("parts", json!([1])), "event.parts[0] must be an object");
    assert_eq!(
        event("parts", json!([{"type": "text"}, {"type": 1}])),
        "event.parts[1] must have a string `type`"
    );
    assert_eq!(event("parts", json!([{}])), "event.parts[0] must have a string `type`");
    assert!(event("parts", json!([{"type": "x".repeat(73)}])).contains("parts[0] `type` must not be longer"));
    assert_eq!(rejected(json!({"event": []})), "event must be an object");
    assert_eq!(rejected(json!({"events": {}})), "events must be an array");
    assert_eq!(rejected(json!({"events": [[]]})), "events[0] must be an object");
    assert_eq!(rejected(json!({"events": []})), "events must be an array of 1 to 1000, not 0");
    assert_eq!(rejected(json!({"events": vec![1; 1_001]})), "events must be an array of 1 to 1000, not 1001");
    assert_eq!(rejected(json!({"events": vec![1; 1_000]})), "events[0] must be an object");
    assert_eq!(rejected(json!([])), "The body must be an object");
    assert_eq!(rejected(json!({"event": {"role": "user"}})), "event.parts must be an array of objects");
}

#[test]
fn a_format_may_be_named() {
    let message =
        json!({"role": "assistant", "content": "", "tool_calls": [{"type": "function", "function": {}}]});
    let with = |format: Value, message: &Value| append(&json!({"events": [message], "format": format}));
    assert_eq!(with(json!("openai-chat"), &message), append(&json!({"event": message})));
    assert_eq!(with(Value::Null, &message), append(&json!({"event": message})));
    let rejection = "events[0].tool_calls belongs to another format than anthropic";
    assert_eq!(with(json!("anthropic"), &message), Err(rejection.into()));
    for wrong in [json!("openai"), json!(1), json!([])] {
        let names = "openai-chat, openai-responses, anthropic, gemini, gemini-interactions, bedrock, ai-sdk";
        assert_eq!(with(wrong, &message), Err(format!("format must be one of {names}")));
    }
    let compact = json!({"replacement": [message], "format": "gemini"}).to_string();
    let rejection = Compact::parse(compact.as_bytes(), LIMIT, &mut String::new()).err().map(text);
    assert_eq!(rejection.as_deref(), Some("replacement[0].content belongs to another format than gemini"));
}

#[test]
fn ids_are_taken_from_messages_with_a_format() {
    let ids = |format: Value| {
        let named = json!({"id": "m1", "role": "user", "parts": [{"type": "text", "text": "a"}]});
        let events = json!([{"role": "user", "content": "a"}, named]);
        let text = json!({"events": events, "format": format}).to_string();
        let append = Append::parse(text.as_bytes(), LIMIT).expect("accepted");
        append.options.event_ids.iter().map(|own| own.map(|own| own.id)).collect::<Vec<_>>()
    };
    assert_eq!(ids(json!("ai-sdk")), [None, Some(EventId::digest("m1"))]);
    assert!(ids(Value::Null).is_empty());
}

#[test]
fn guards_and_keys_are_checked() {
    let with = |field: &str, value: Value| {
        let mut body = json!({"event": {"role": "user", "content": "a"}});
        body[field] = value;
        append(&body).map(drop)
    };
    for wrong in [json!(-1), json!("1"), json!(1.5), json!({})] {
        assert_eq!(with("if_version", wrong), Err("if_version must be a whole number".into()));
    }
    for wrong in [json!(1), json!(""), json!("x".repeat(129)), json!([])] {
        assert_eq!(
            with("idempotency_key", wrong),
            Err("idempotency_key must be a string of 1 to 128 bytes".into())
        );
    }
    assert_eq!(with("idempotency_key", json!("x".repeat(128))), Ok(()));
    assert_eq!(with("if_version", json!(0)), Ok(()));
    assert_eq!(with("if_version", Value::Null), Ok(()), "null is absent");
}

#[test]
fn bad_texts_are_rejected_as_invalid_json() {
    let rejected = |text: &[u8]| Append::parse(text, LIMIT).err().expect("rejected");
    for bad in ["", "{", "nul", "{\"event\":}", "{} x", "{\"event\":{\"role\":\"a\nb\"}}"] {
        assert!(matches!(rejected(bad.as_bytes()), ApiError::InvalidJson(_)), "{bad}");
    }
    assert!(matches!(rejected(b"\xff"), ApiError::InvalidJson(_)));
    let deep = |depth: usize| {
        format!(r#"{{"event":{{"role":"a","parts":[],"x":{}{}}}}}"#, "[".repeat(depth), "]".repeat(depth))
    };
    assert!(matches!(rejected(deep(200).as_bytes()), ApiError::InvalidJson(text) if text.contains("nested")));
    assert!(matches!(rejected(deep(100_000).as_bytes()), ApiError::InvalidJson(_)));
    assert!(Append::parse(deep(100).as_bytes(), LIMIT).is_ok());
    let nested = |opening: &str, depth: usize, closing: &str| {
        let value = format!("{}{}", "[".repeat(depth - 1), "]".repeat(depth - 1));
        format!(r#"{opening}{{"role":"a","parts":[],"x":{value}}}{closing}"#)
    };
    let reads = |text: &str| Append::parse(text.as_bytes(), LIMIT).is_ok();
    for (depth, is_accepted) in [(KEPT_DEPTH_MAX, true), (KEPT_DEPTH_MAX + 1, false)] {
        assert_eq!(reads(&nested(r#"{"event":"#, depth, "}")), is_accepted);
        assert_eq!(reads(&nested(r#"{"events":["#, depth, "]}")), is_accepted);
        let replacement = nested(r#"{"replacement":["#, depth, "]}");
        assert_eq!(Compact::parse(replacement.as_bytes(), LIMIT, &mut String::new()).is_ok(), is_accepted);
        let metadata = nested("", depth, "");
        assert_eq!(metadata_patch(metadata.as_bytes()).is_ok(), is_accepted);
        let settings = format!(r#"{{"metadata":{metadata}}}"#);
        assert_eq!(Settings::parse(settings.as_bytes()).is_ok(), is_accepted);
    }
    let lone = br#"{"event":{"role":"a","parts":[{"type":"text","text":"\ud800"}]}}"#;
    assert!(matches!(rejected(lone), ApiError::InvalidJson(text) if text.contains(r"\ud800")));
    let twice = br#"{"event":{"role":"a","role":"b","parts":[]}}"#;
    assert!(matches!(rejected(twice), ApiError::InvalidRequest(text) if text.contains("role")));
}

#[test]
fn sizes_are_bounded() {
    let long = "x".repeat(100);
    let one = json!({"event": {"role": "user", "content": long}}).to_string();
    let many =
        json!({"events": [{"role": "user", "content": "a"}, {"role": "user", "content": long}]}).to_string();
    let parse = |text: &str, limit| Append::parse(text.as_bytes(), limit).map(drop);
    assert!(parse(&one, one.len()).is_ok());
    let too_large = |what: &str, limit_bytes| Err(super::too_large(what.to_owned().into(), limit_bytes));
    assert_eq!(parse(&one, 99), too_large("The request body", 99));
    assert!(parse(&many, 200).is_ok());
    assert_eq!(parse(&many, 99), too_large("events[1]", 99));
}

#[test]
fn parts_are_bounded() {
    let message = |parts: usize| json!({"role": "user", "parts": vec![json!({"type": "text"}); parts]});
    let compact = |body: Value| {
        Compact::parse(body.to_string().as_bytes(), LIMIT, &mut String::new()).map(drop).map_err(text)
    };
    let most = message(1_024);
    let beyond = message(1_025);
    assert!(append(&json!({"event": most})).is_ok());
    assert!(append(&json!({"events": [most, most]})).is_ok());
    assert_eq!(compact(json!({"replacement": [most, most]})), Ok(()));
    let rejected_at = |location: &str| format!("{location}.parts must be an array of at most 1024, not 1025");
    assert_eq!(rejected(json!({"event": beyond})), rejected_at("event"));
    assert_eq!(rejected(json!({"events": [most, beyond]})), rejected_at("events[1]"));
    assert_eq!(compact(json!({"replacement": [most, beyond]})), Err(rejected_at("replacement[1]")));
    assert!(append(&json!({"events": vec![&most; 64]})).is_ok());
    let too_many = "events must not have more than 65536 parts in all";
    assert_eq!(rejected(json!({"events": vec![&most; 65]})), too_many);
}

#[test]
fn parts_have_the_facts_that_planning_needs() {
    let body = json!({"event": {"role": "assistant", "parts": [
        {"type": "text", "text": "a"}, {"type": "tool_call", "id": "t1", "name": "lookup"}]}});
    let text = body.to_string();
    let append = Append::parse(text.as_bytes(), LIMIT).expect("accepted");
    let [first, second] = append.messages[0].parts.as_slice() else { panic!("two parts") };
    assert_eq!(first.facts.kind, PartKind::TEXT);
    assert!(matches!(second.facts.tool, ToolRef::Call(Some(_))));
    assert_eq!(second.facts.marker.as_deref(), Some("[tool call: lookup]"));
}

#[test]
fn a_key_is_tied_to_what_was_sent() {
    let idempotency = |body: Value| {
        let text = body.to_string();
        let append = Append::parse(text.as_bytes(), LIMIT).expect("accepted");
        append.options.idempotency.expect("a key")
    };
    let of = |key: &str, content: &str, count: Value| {
        idempotency(
            json!({"event": {"role": "user", "content": content, "token_count": count}, "idempotency_key": key}),
        )
    };
    let first = of("k", "a", Value::Null);
    assert_eq!(first, of("k", "a", Value::Null));
    assert_ne!(first.body, of("k", "b", Value::Null).body);
    assert_ne!(first.body, of("k", "a", json!(3)).body);
    assert_ne!(first.key, of("l", "a", Value::Null).key);
    assert_eq!(first.body, of("l", "a", Value::Null).body);
    // What nodes of version 0.1.0 have stored for this request.
    let golden = "567ec09491805decb20eb327dafa7701";
    assert_eq!(first.body.map(|byte| format!("{byte:02x}")).concat(), golden);
}

/// A retry may drop `create`, because the conversation is there then. What else it does must be the same.
#[test]
fn a_key_is_tied_to_what_else_is_done() {
    let body = |extras: Value| {
        let mut request = json!({"event": {"role": "user", "content": "a"}, "idempotency_key": "k"});
        request.as_object_mut().expect("an object").extend(extras.as_object().expect("an object").clone());
        let text = request.to_string();
        let append = Append::parse(text.as_bytes(), LIMIT).expect("accepted");
        (append.options.idempotency.expect("a key").body, append.options.extras.is_some())
    };
    let (plain, has_extras) = body(json!({}));
    assert!(!has_extras);
    assert_eq!(body(json!({"create": null, "close": false})), (plain, false));
    assert_eq!(body(json!({"create": {"token_budget": 5}})), (plain, true));
    let others = [json!({"close": true}), json!({"metadata": {}}), json!({"metadata": {"a": 1}})].map(body);
    for (n, (digest, has_extras)) in others.iter().enumerate() {
        assert!(*has_extras && *digest != plain && !others[..n].contains(&(*digest, true)), "{n}");
    }
}

#[test]
fn what_else_an_append_does_is_checked() {
    let with = |field: &str, value: Value| {
        let mut body = json!({"event": {"role": "user", "content": "a"}});
        body[field] = value;
        append(&body).map(drop)
    };
    assert_eq!(with("create", json!([])), Err("create must be an object".into()));
    let budget = "token_budget must be a whole number from 1 to 2^53 - 1";
    assert_eq!(with("create", json!({"token_budget": 0})), Err(budget.into()));
    assert_eq!(with("metadata", json!("a")), Err("metadata must be an object".into()));
    assert_eq!(with("close", json!(1)), Err("close must be true or false".into()));
}

#[test]
fn rewinds() {
    let parse = |body: Value| Rewind::parse(body.to_string().as_bytes()).map_err(text);
    let rewind = |to_seq| Rewind {
        to_seq,
        format: None,
        expected: Expected::default(),
        idempotency: None,
        if_replying: None,
    };
    assert_eq!(parse(json!({"to_seq": 0})), Ok(rewind(0)));
    assert_eq!(parse(json!({"to_seq": -1, "if_version": null})), Ok(rewind(-1)));
    let guarded = Rewind { format: Some(Format::Gemini), expected: Expected::version(Some(7)), ..rewind(40) };
    assert_eq!(parse(json!({"to_seq": 40, "format": "gemini", "if_version": 7})), Ok(guarded));
    for wrong in [json!({}), json!({"to_seq": null}), json!({"to_seq": "1"}), json!({"to_seq": 1.5})] {
        assert_eq!(parse(wrong), Err("to_seq must be a whole number, which may be negative".into()));
    }
}

#[test]
fn a_fork_names_its_source_and_nothing_else() {
    let parse = |body: Value| Settings::parse(body.to_string().as_bytes()).map(|settings| settings.fork_of);
    let fork_of = ForkOf::Log {
        id: crate::conversation::ConversationId::parse("a/b").unwrap(),
        at_seq: 40,
        since: None,
    };
    assert_eq!(parse(json!({"fork_of": {"id": "a/b", "at_seq": 40}, "if_version": 1})), Ok(Some(fork_of)));
    assert_eq!(parse(json!({"fork_of": null, "token_budget": 5})), Ok(None));
    for (body, expected) in [
        (json!({"fork_of": "a"}), "fork_of must be an object"),
        (json!({"fork_of": {"at_seq": 1}}), "fork_of.id must be"),
        (json!({"fork_of": {"id": "", "at_seq": 1}}), "fork_of.id must be"),
        (json!({"fork_of": {"id": "a", "at_seq": -1}}), "fork_of.at_seq must be"),
        (json!({"fork_of": {"id": "a", "at_seq": 1}, "metadata": {}}), "fork_of goes with no other settings"),
    ] {
        let rejected = text(parse(body).expect_err(expected));
        assert!(rejected.starts_with(expected), "{rejected}");
    }
    let create = json!({"fork_of": {"id": "a", "at_seq": 1}});
    let event = json!({"role": "user", "content": "hello"});
    assert!(rejected(json!({"event": event, "create": create})).starts_with("create must not have fork_of"));
}

#[test]
fn settings_are_checked() {
    let parse = |body: Value| Settings::parse(body.to_string().as_bytes());
    let settings = |body: Value| parse(body).map(|Settings { put, .. }| put);
    let all = settings(
        json!({"token_budget": 5, "trigger_ratio": 1, "policy": {"strategy": "manual"}, "metadata": {}}),
    );
    let all = all.expect("accepted");
    assert_eq!((all.token_budget, all.trigger_ratio), (Some(5), Some(1.0)));
    let none = Settings::parse(b"  ").expect("an empty body settles nothing");
    assert_eq!((none.put, none.expected.version), (Put::default(), None));
    assert_eq!(parse(json!({"if_version": 0})).map(|settings| settings.expected.version), Ok(Some(0)));
    let from_policy = settings(json!({"policy": {"strategy": "last_n", "config": {"trigger_ratio": 0.5}}}));
    assert_eq!(from_policy.expect("accepted").trigger_ratio, Some(0.5));
    let dates =
        settings(json!({"created_at": "1969-07-20T20:17:40Z", "updated_at": "2029-05-11T10:00:01+02:00"}));
    let dates = dates.map(|put| (put.created_at_ms, put.updated_at_ms));
    assert_eq!(dates, Ok((Some(0), Some(1_873_180_801_000))));
    for (body, field) in [
        (json!({"token_budget": 0}), "token_budget"),
        (json!({"token_budget": "5"}), "token_budget"),
        (json!({"token_budget": 9_007_199_254_740_992_u64}), "token_budget"),
        (json!({"trigger_ratio": 0}), "trigger_ratio"),
        (json!({"trigger_ratio": 1.01}), "trigger_ratio"),
        (json!({"trigger_ratio": "1"}), "trigger_ratio"),
        (json!({"policy": []}), "policy"),
        (json!({"policy": {"strategy": "newest"}}), "policy.strategy"),
        (json!({"policy": {"config": {"limit": -1}}}), "policy.config.limit"),
        (json!({"metadata": []}), "metadata"),
        (json!({"metadata": "a"}), "metadata"),
        (json!({"created_at": "yesterday"}), "created_at"),
        (json!({"updated_at": true}), "updated_at"),
        (json!({"expires_in_seconds": 0}), "expires_in_seconds"),
        (json!({"expires_in_seconds": 3_153_600_001_u64}), "expires_in_seconds"),
        (json!({"expires_in_seconds": "60"}), "expires_in_seconds"),
        (json!({"expires_at": "soon"}), "expires_at"),
        (json!({"if_version": "1"}), "if_version"),
    ] {
        let message = text(settings(body).expect_err("rejected"));
        assert!(message.starts_with(&format!("{field} must be")), "{message}");
    }
    assert!(matches!(
        settings(json!({"metadata": {"a": "x".repeat(65_536)}})),
        Err(ApiError::TooLarge { .. })
    ));
}

#[test]
fn a_conversation_ends_after_a_while_or_at_a_date() {
    let expiry = |body: Value| Settings::parse(body.to_string().as_bytes()).map(|parsed| parsed.put.expiry);
    let never = NewExpiry::Never;
    let after = NewExpiry::After { after_ms: 60_000 };
    let at = NewExpiry::At { due_ms: 1_873_180_801_000 };
    for (body, expected) in [
        (json!({}), None),
        (json!({"expires_in_seconds": null}), Some(never)),
        (json!({"expires_at": null, "expires_in_seconds": null}), Some(never)),
        (json!({"expires_in_seconds": 60}), Some(after)),
        (json!({"expires_in_seconds": 60, "expires_at": null}), Some(after)),
        (json!({"expires_at": "2029-05-11T10:00:01+02:00"}), Some(at)),
        (json!({"expires_at": "9999-12-31T23:59:59Z"}), Some(NewExpiry::At { due_ms: 253_402_300_799_000 })),
    ] {
        assert_eq!(expiry(body.clone()), Ok(expected), "{body}");
    }
    let both = expiry(json!({"expires_in_seconds": 60, "expires_at": "2029-05-11T10:00:01Z"}));
    assert!(text(both.expect_err("rejected")).contains("must not both be set"));
}

#[test]
fn compactions() {
    let compact = |body: Value| {
        let text = body.to_string();
        Compact::parse(text.as_bytes(), LIMIT, &mut String::new())
            .map(|compact| (compact.range, compact.replacement.len()))
            .map_err(text_of)
    };
    fn text_of(error: ApiError) -> String {
        text(error)
    }
    let summary = json!([{"role": "system", "content": "s"}]);
    let range = CompactRange { from: Some(1), to: Some(9) };
    assert_eq!(compact(json!({"from_seq": 1, "to_seq": 9, "replacement": summary})), Ok((range, 1)));
    assert_eq!(compact(json!({"replacement": summary})), Ok((CompactRange::default(), 1)));
    assert_eq!(compact(json!({"replacement": []})), Ok((CompactRange::default(), 0)));
    for (body, expected) in [
        (json!({"from_seq": -1, "replacement": summary}), "from_seq must be a whole number"),
        (json!({"to_seq": "9", "replacement": summary}), "to_seq must be a whole number"),
        (json!({}), "replacement must be an array of messages, unless summary is given"),
        (json!({"summary": 7}), "summary must be a string"),
        (json!({"replacement": {}}), "replacement must be an array"),
        (json!({"replacement": vec![1; 1_001]}), "replacement must be an array of 0 to 1000, not 1001"),
        (json!({"replacement": [{}]}), "replacement[0].role must be a non-empty string"),
        (json!({"replacement": summary, "if_version": []}), "if_version must be a whole number"),
    ] {
        assert_eq!(compact(body), Err(expected.to_owned()));
    }
}

/// Any JSON value, a few levels deep.
fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,8}".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 24, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::vec((".{0,6}", inner), 0..4)
                .prop_map(|fields| Value::Object(fields.into_iter().collect())),
        ]
    })
}

fn object_with(extra: impl Strategy<Value = Value>) -> impl Strategy<Value = Value> {
    prop::collection::vec((".{0,6}", extra), 0..4)
        .prop_map(|fields| Value::Object(fields.into_iter().collect()))
}

proptest! {
    #[test]
    fn no_bytes_cause_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = Append::parse(&bytes, LIMIT).is_ok();
        let _ = Compact::parse(&bytes, LIMIT, &mut String::new()).is_ok();
        let _ = (Settings::parse(&bytes).is_ok(), metadata_patch(&bytes).is_ok());
    }

    /// Almost a valid request, with mistakes that clients make.
    #[test]
    fn no_values_cause_a_panic(event in any_json(), key in any_json(), part in any_json()) {
        let body = json!({"event": {"role": "user", "parts": [part]}, "idempotency_key": key});
        let _ = append(&body);
        let _ = append(&json!({"event": event}));
        let _ = append(&json!({"events": event}));
    }

    /// A stored body means the same as what was sent, with its role trimmed.
    #[test]
    fn spliced_bodies_read_as_what_was_sent(
        role in ".{1,12}",
        metadata in object_with(any_json()),
        parts in prop::collection::vec(object_with(any_json()), 0..4),
        pretty in any::<bool>(),
    ) {
        let mut parts = parts;
        for part in &mut parts {
            part["type"] = json!("text");
        }
        let body = json!({"event": {"role": role, "parts": parts, "metadata": metadata}});
        let bytes = if pretty { serde_json::to_vec_pretty(&body) } else { serde_json::to_vec(&body) };
        let bytes = bytes.expect("JSON");
        if role.trim().is_empty() {
            prop_assert!(append_bytes(&bytes).is_err());
            return Ok(());
        }
        let mut sent: Value = serde_json::from_slice(&bytes).expect("JSON");
        sent["event"]["role"] = json!(role.trim());
        let stored = append_bytes(&bytes).expect("accepted");
        let read: Value = serde_json::from_str(&format!("{{{}}}", stored[0])).expect("JSON");
        prop_assert_eq!(&read, &sent["event"]);
    }
}

#[test]
fn metadata_may_come_wrapped() {
    let guarded = metadata_patch(br#"{"metadata":{"a":1},"if_version":9}"#).expect("accepted");
    assert_eq!(guarded, (r#"{"a":1}"#.into(), Expected::version(Some(9))));
    let patch = |text: &str| metadata_patch(text.as_bytes()).expect("accepted").0;
    for (text, expected) in [
        (r#"{"metadata": {"a": 1, "metadata": {}}}"#, r#"{"a": 1, "metadata": {}}"#),
        (r#"{"a": 1}"#, r#"{"a": 1}"#),
        (r#"{"metadata": {"a": 1}, "b": 2}"#, r#"{"metadata": {"a": 1}, "b": 2}"#),
        (r#"{"metadata": null}"#, r#"{"metadata": null}"#),
        (r#"{"metadata": "text"}"#, r#"{"metadata": "text"}"#),
    ] {
        assert_eq!(patch(text), expected);
    }
}
