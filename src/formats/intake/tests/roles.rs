//! Who has said a message is read from it, and never guessed.

use super::{read_back, stored};
use crate::Format;
use crate::intake::{Message, digest_of};

const NAMED: [Option<Format>; 2] = [None, Some(Format::OpenaiResponses)];

fn role(sent: &str, format: Option<Format>) -> Result<String, String> {
    Message::read(sent, format).map(|message| message.role.into()).map_err(|rejected| rejected.to_string())
}

#[test]
fn a_row_without_a_role_is_rejected_with_the_cause() {
    for (sent, cause) in [
        (r#"{"id":"1","type":"human","body":"a"}"#, "only if the text is in `content`"),
        (r#"{"id":"2","type":"assistant","message":{"content":"a"}}"#, "only if the text is in `content`"),
        (r#"{"lc":1,"type":"constructor","id":["HumanMessage"],"kwargs":{"content":"a"}}"#, "LangChain"),
        (r#"{"id":3,"type":"chat","body":"a"}"#, "neither a speaker nor a known item"),
        (r#"{"id":"4","type":"text","content":"a"}"#, "neither a speaker nor a known item"),
    ] {
        for format in NAMED {
            let rejected = role(sent, format).expect_err(sent);
            assert!(rejected.starts_with(".role is missing: ") && rejected.contains(cause), "{rejected}");
        }
    }
}

#[test]
fn the_newer_items_of_openai_and_openrouter_need_no_format() {
    for sent in [
        r#"{"type":"agent_message","author":"/root","recipient":"/root/a","content":[]}"#,
        r#"{"type":"reasoning_deadline","id":"a","reason":"activated"}"#,
        r#"{"type":"current_time_reminder","id":"a","current_time":"noon"}"#,
        r#"{"type":"openrouter:shell","id":"a","call_id":"c","output":[]}"#,
    ] {
        assert_eq!(role(sent, None).as_deref(), Ok("assistant"), "{sent}");
    }
}

#[test]
fn an_unknown_item_needs_its_format() {
    for (sent, expected) in [
        (r#"{"type":"hologram","id":"ho_1"}"#, "assistant"),
        (r#"{"type":"hologram_output","call_id":"c"}"#, "tool"),
    ] {
        assert!(role(sent, None).is_err_and(|why| why.ends_with("name its `format`")), "{sent}");
        let body = stored(sent, Some(Format::OpenaiResponses)).unwrap();
        assert!(body.starts_with(&format!(r#""role":"{expected}""#)), "{body}");
        assert_eq!(read_back(&body), Ok(body));
    }
    assert!(role(r#"{"type":"phone_call","notes":"a"}"#, None).is_err());
    for call in [
        r#"{"type":"hologram_call","id":"ho_1"}"#,
        r#"{"type":"tool_search_call","execution":"server","arguments":{}}"#,
        r#"{"type":"web_search_call","status":"completed"}"#,
    ] {
        assert_eq!(role(call, None).unwrap(), "assistant");
    }
}

#[test]
fn a_type_that_names_the_speaker_is_the_role() {
    for kind in ["human", "ai", "User", "system", "tool"] {
        for format in NAMED {
            assert_eq!(
                role(&format!(r#"{{"id":"1","type":"{kind}","content":"a"}}"#), format).unwrap(),
                kind
            );
        }
    }
    assert!(role(r#"{"type":"function","content":"a"}"#, None).is_err());
    assert_eq!(role(r#"{"type":"human","role":"assistant","content":"a"}"#, None).unwrap(), "assistant");
    assert_eq!(role(r#"{"type":"ai","parts":[{"text":"a"}]}"#, Some(Format::Gemini)).unwrap(), "ai");
    assert_eq!(role(r#"{"parts":[{"text":"a"}]}"#, Some(Format::Gemini)).unwrap(), "user");
}

#[test]
fn only_the_role_of_a_new_message_is_trimmed() {
    let plain = stored(r#"{"role":"assistant","content":"a"}"#, None);
    for padded in [r#""assistant  ""#, r#"" assistant\r\n""#, r#""assistant\u00a0""#] {
        assert_eq!(stored(&format!(r#"{{"role":{padded},"content":"a"}}"#), None), plain);
        assert_eq!(stored(&format!(r#"{{"seq":1,"role":{padded},"content":"a"}}"#), None), plain);
    }
    assert!(stored(r#"{"role":" ","content":"a"}"#, None).is_err());
    for odd in [" ", "assistant "] {
        let body = format!(r#""role":"{odd}","parts":[],"metadata":{{}}"#);
        assert_eq!(Message::read_stored(&format!("{{{body}}}")).unwrap().body(), body);
        assert_eq!(read_back(&body), Ok(body));
    }
}

/// A retry must match what release 0.9.0 has stored for the same request.
#[test]
fn digests_cover_the_role_as_it_was_sent() {
    let sent = r#"{"id":"m","role":"user ","parts":[],"metadata":{}}"#;
    let trimmed = Message::read(sent, Some(Format::AiSdk)).unwrap();
    let mut untrimmed = Message::read_stored(sent).unwrap();
    untrimmed.find_id();
    assert_eq!([&*trimmed.role, &*untrimmed.role], ["user", "user "]);
    assert_eq!(trimmed.event_id, untrimmed.event_id);
    assert_eq!(digest_of(&[trimmed]), digest_of(&[untrimmed]));
}
