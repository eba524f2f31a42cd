//! The results that the server writes itself obey the rules of providers' built-in tools.

use fastpaca_conversation::{Shortened, inspect_part};

use super::models::for_model;
use super::rare::{bodies, said, user_message};
use super::*;
use crate::reduce::with_shortened;

fn call(toolset: &str, name: &str) -> Value {
    said(
        "assistant",
        json!([{"type": "tool_use", "id": "a", "name": name, "input": {}, "toolset_name": toolset}]),
    )
}

fn browser_state() -> Value {
    let tab = |n: u8| json!({"tab_id": n.to_string(), "url": "https://example.com", "active": n == 0});
    json!({"type": "browser_state", "tabs": Vec::from_iter((0..9).map(tab))})
}

fn result(content: Value) -> Value {
    said(
        "user",
        json!([{"type": "tool_result", "tool_use_id": "a", "content": content, "toolset_name": "browser"}]),
    )
}

fn cleared(body: &str) -> String {
    with_shortened(body, &[Shortened { seq: 3, part: 0, tokens: 64, whole: 1_500 }], false)
}

/// The result in a request that breaks no rule of Anthropic.
fn sent_result(bodies: &[String]) -> Value {
    messages(&made(&shown(bodies), Format::Anthropic, false).unwrap())[2]["content"][0].clone()
}

#[test]
fn an_interrupted_or_translated_result_names_its_toolset() {
    let of_openai = json!({"role": "tool", "tool_call_id": "a", "content": "Done."});
    for (toolset, name) in [("browser", "new_tab"), ("browser", "navigate"), ("computer", "screenshot")] {
        for next in [user_message(), of_openai.clone()] {
            let sent = bodies(&[user_message(), call(toolset, name), next]);
            assert_eq!(sent_result(&sent)["toolset_name"], toolset);
        }
    }
}

#[test]
fn a_redacted_result_names_its_toolset_and_fails_if_it_listed_tabs() {
    for (name, is_error) in [("list_tabs", json!(true)), ("navigate", Value::Null)] {
        let mut sent = bodies(&[user_message(), call("browser", name), result(json!([browser_state()]))]);
        sent[2] = String::from_utf8(placeholder(&sent[2]).unwrap().body.to_vec()).unwrap();
        let result = sent_result(&sent);
        assert_eq!((&result["content"], &result["is_error"]), (&json!("erased"), &is_error));
    }
}

#[test]
fn a_list_of_tabs_stays_whole_and_other_results_of_the_browser_are_cleared() {
    let page = json!({"type": "text", "text": "A flight. ".repeat(500)});
    for (name, content, stays) in [
        ("new_tab", json!([browser_state()]), true),
        ("get_page_text", json!([page, browser_state()]), false),
    ] {
        let result = result(content.clone());
        let kind = inspect_part(&result["content"][0].to_string()).unwrap().kind;
        assert_eq!(kind.as_str() != "tool_result", stays);
        let mut sent = bodies(&[user_message(), call("browser", name), result]);
        sent[2] = cleared(&sent[2]);
        assert_eq!(sent_result(&sent)["content"] == content, stays);
    }
}

#[test]
fn a_cleared_action_of_geminis_computer_use_keeps_its_url() {
    let response =
        json!({"url": "https://example.com/flights?from=OSL&to=BER", "safety_acknowledgement": "true"});
    let screenshot = json!({"inlineData": {"mimeType": "image/png", "data": "iVBORw0KGgo/+1aZ".repeat(100)}});
    let action =
        json!({"functionResponse": {"name": "click_at", "response": response, "parts": [screenshot]}});
    let body = cleared(&bodies(&[json!({"role": "user", "parts": [action]})])[0]);
    assert!(body.contains(&response.to_string()) && !body.contains("iVBOR"), "{body}");
}

#[test]
fn geminis_model_for_computer_use_receives_no_action_without_its_own_result() {
    let call = json!({"role": "model", "parts": [{"functionCall": {"name": "click_at", "args": {"x": 1}}}]});
    let response = json!({"name": "click_at", "response": {"url": "https://example.com"}});
    let done = bodies(&[
        user_message(),
        call.clone(),
        json!({"role": "user", "parts": [{"functionResponse": response}]}),
    ]);
    let mut redacted = done.clone();
    redacted[2] = String::from_utf8(placeholder(&done[2]).unwrap().body.to_vec()).unwrap();
    let interrupted = bodies(&[user_message(), call, user_message()]);
    let rounds = |sent: &[String], model: &str| {
        let request = written(&shown(sent), for_model(Format::Gemini, model), false).unwrap();
        assert_eq!(rules::broken(Format::Gemini, &request), [""; 0], "{request:#}");
        rules::count(&request, "functionCall")
    };
    for (sent, expected) in [(&done, 1), (&redacted, 0), (&interrupted, 0)] {
        assert_eq!(rounds(sent, "models/gemini-2.5-computer-use-preview-10-2025"), expected);
        assert_eq!(rounds(sent, "gemini-2.5-flash"), 1);
    }
}
