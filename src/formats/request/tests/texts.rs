//! Where a request joins the texts of a reply, sentences and paragraphs stay as they were.

use serde_json::{Value, json};

use super::super::super::Format;
use super::rare::{asked, bodies, said, user_message};
use super::repairs::strict;
use super::{messages, shown};

fn text(text: &str) -> Value {
    json!({"type": "text", "text": text})
}

/// The string that stands for a reply in the requests that need one.
fn joined(reply: Value) -> Value {
    let sent = [user_message(), reply, user_message()];
    let content = asked(&sent, Format::OpenaiResponses).unwrap()[1]["content"].take();
    assert_eq!(messages(&strict(&shown(&bodies(&sent))).unwrap())[1]["content"], content);
    content
}

#[test]
fn a_split_sentence_is_one_sentence() {
    let cited = json!({"type": "text", "text": "12", "citations": [{"type": "char_location"}]});
    let of_bedrock =
        json!({"citationsContent": {"content": [{"text": "12"}], "citations": [{"title": "t"}]}});
    let source = json!({"type": "source-url", "sourceId": "s", "url": "https://example.com"});
    for reply in [
        said("assistant", json!([text("It is $"), cited, text("k, net.")])),
        said("assistant", json!([text("It is"), text(" "), text("$"), text(""), cited, text("k, net.")])),
        said("assistant", json!([{"text": "It is $"}, of_bedrock, {"text": "k, net."}])),
        json!({"role": "model", "parts": [{"text": "It is $1"}, {"text": "2k, n"}, {"text": "et."}]}),
        json!({"role": "assistant", "parts": [text("It is "), source, text("$12k"), text(", net.")]}),
    ] {
        assert_eq!(joined(reply.clone()), "It is $12k, net.", "{reply}");
    }
}

#[test]
fn bedrock_gets_the_blank_between_sentences_in_the_one_before() {
    let cited = |text: &str| json!({"citationsContent": {"content": [{"text": text}], "citations": [{"title": "t"}]}});
    let plain = |text: &str| json!({"text": text});
    let kinds: [&dyn Fn(&str) -> Value; 2] = [&cited, &plain];
    for (first, second) in kinds.into_iter().flat_map(|first| kinds.map(|second| (first, second))) {
        let reply = said("assistant", json!([first("At 7."), plain(" "), second("It is free.")]));
        let request = asked(&[user_message(), reply, user_message()], Format::Bedrock).unwrap();
        assert_eq!(request[1]["content"], json!([first("At 7. "), second("It is free.")]));
    }
}

#[test]
fn paragraphs_stay_apart() {
    let cited = json!({"type": "text", "text": "Found.", "citations": [{"type": "char_location"}]});
    let search = json!({"type": "server_tool_use", "id": "s", "name": "web_search", "input": {}});
    let thought = json!({"text": "Hm.", "thought": true});
    for reply in [
        said("assistant", json!([text("Wait."), text("Found.")])),
        said("assistant", json!([text("Wait."), search, cited])),
        json!({"role": "model", "parts": [{"text": "Wait."}, thought, {"text": "Found."}]}),
        json!({"role": "assistant", "parts": [text("Wait."), {"type": "step-start"}, cited]}),
    ] {
        assert_eq!(joined(reply.clone()), "Wait.\n\nFound.", "{reply}");
    }
    let user = said("user", json!([text("One "), text("two")]));
    let sent = [user, said("assistant", json!("Wait.")), said("assistant", json!([cited])), user_message()];
    let request = strict(&shown(&bodies(&sent))).unwrap();
    let expected = [said("user", json!("One \n\ntwo")), said("assistant", json!("Wait.\n\nFound."))];
    assert_eq!(messages(&request)[..2], expected);
}
