//! A reply that was edited, shortened or filtered does not claim to be the provider's.

use fastpaca_conversation::Shortened;
use serde_json::{Value, json};

use super::super::{RequestInput, request};
use super::rare::{said, user_message};
use super::sdk::stored;
use super::{messages, shown, window};
use crate::Format::{self, AiSdk, Anthropic, Gemini, OpenaiChat, OpenaiResponses};
use crate::providers::rules;
use crate::receipt::without_request;
use crate::reduce::with_shortened;
use crate::view::View;

/// The reply between two user messages.
fn bodies(reply: &[Value], format: Format) -> Vec<String> {
    let question = stored(&user_message(), None);
    let reply = reply.iter().map(|message| stored(message, Some(format)));
    [question.clone()].into_iter().chain(reply).chain([question]).collect()
}

/// What a request has between those, and whether it has notes.
fn sent(bodies: &[String], changed: &[u64], format: Format) -> (String, bool) {
    let shown = shown(bodies);
    let mut request = request(RequestInput { changed, ..window(&shown) }, format.into()).unwrap();
    let mut json = Vec::new();
    request.write(&mut json);
    let json: Value = serde_json::from_slice(&json).unwrap();
    // Those rules are OpenAI's own, which has no fields of gateways.
    if format != OpenaiChat {
        assert_eq!(rules::broken(format, &json), [""; 0], "{json:#}");
    }
    let all = messages(&json);
    (json!(all[1..all.len() - 1]).to_string(), !request.notes.is_empty())
}

/// A reply in each format that has claims, which all contain `claim`, and the position of the part with
/// `text`.
fn replies(text: &str) -> [(Format, Vec<Value>, u32); 4] {
    let item = |id: &str| json!({"openai": {"itemId": id}});
    let of_interface = json!({"id": "a1", "role": "assistant", "parts": [
        {"type": "reasoning", "text": "Hm.", "providerMetadata": item("rs_claim")},
        {"type": "text", "text": text, "providerMetadata": item("msg_claim")},
    ]});
    let items = vec![
        json!({"type": "reasoning", "id": "rs_claim", "summary": [], "encrypted_content": "gAAA"}),
        json!({"type": "message", "id": "msg_claim", "role": "assistant", "status": "completed",
               "content": [{"type": "output_text", "text": text, "annotations": [{"type": "claim"}]}]}),
    ];
    let of_gemini = json!({"role": "model", "parts": [
        {"text": "A claim.", "thought": true},
        {"text": text, "thoughtSignature": "claim"},
    ]});
    let of_gateway = json!({"role": "assistant", "content": [{"type": "text", "text": text}, {"type": "text", "text": "."}],
                            "reasoning_details": [{"signature": "claim"}]});
    [
        (AiSdk, vec![of_interface], 1),
        (OpenaiResponses, items, 0),
        (Gemini, vec![of_gemini], 1),
        (OpenaiChat, vec![of_gateway], 0),
    ]
}

#[test]
fn an_edited_or_shortened_reply_loses_its_ids_and_signatures() {
    for (format, reply, part) in replies(&"At ten. ".repeat(200)) {
        let mut bodies = bodies(&reply, format);
        let (whole, has_notes) = sent(&bodies, &[], format);
        assert!(whole.contains("claim") && !has_notes, "{whole}");

        let seq = reply.len() + 1;
        let edited = sent(&bodies, &[seq as u64], format);
        let shortened = [Shortened { seq: seq as u64, part, tokens: 64, whole: 600 }];
        bodies[seq - 1] = with_shortened(&bodies[seq - 1], &shortened, false);
        for (changed, has_notes) in [edited, sent(&bodies, &[], format)] {
            assert!(changed.contains("At ten.") && !changed.contains("claim") && has_notes, "{changed}");
        }
    }
}

#[test]
fn a_cleared_result_does_not_change_the_reply_that_holds_it() {
    let call = json!({"type": "tool-see", "toolCallId": "c", "state": "output-available", "input": {},
                      "output": "41 ".repeat(500), "callProviderMetadata": {"openai": {"itemId": "fc_1"}}});
    let mut bodies = bodies(&[json!({"id": "a1", "role": "assistant", "parts": [call]})], AiSdk);
    bodies[1] = with_shortened(&bodies[1], &[Shortened { seq: 2, part: 0, tokens: 64, whole: 600 }], false);
    let (request, _) = sent(&bodies, &[], AiSdk);
    assert!(request.contains("omitted") && request.contains("fc_1"), "{request}");
}

#[test]
fn a_guests_copy_has_only_what_the_provider_accepts() {
    let citation = json!({"type": "web_search_result_location", "url": "https://example.org/claim", "cited_text": "Ten."});
    let cited = said("assistant", json!([{"type": "text", "text": "At ten.", "citations": [citation]}]));
    let [of_interface, of_openai, ..] = replies("At ten.");
    for (format, reply, _) in [of_interface, of_openai, (Anthropic, vec![cited], 0)] {
        let copy = |body: &String| Some(without_request(&View::Text.message(body)?).into_owned());
        let bodies: Vec<String> = bodies(&reply, format).iter().filter_map(copy).collect();
        let (request, _) = sent(&bodies, &[], format);
        assert!(request.contains("At ten.") && !request.contains("claim"), "{request}");
    }
}
