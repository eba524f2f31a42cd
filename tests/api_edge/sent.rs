//! What a reply was sent. `tests/strict/test_sent.py` compares that with the requests that a provider got.

use reqwest::Method;
use serde_json::{Value, json};
use support::messages::user;

use crate::browser::Browser;
use crate::console::{PNG, fits_a_phone};
use crate::harness::{Client, fresh};

const ALLERGY: &str = "I am allergic to latex.";

struct Chat {
    client: Client,
    id: String,
}

impl Chat {
    async fn new(policy: Value, events: Vec<Value>) -> Chat {
        let chat = Chat { client: Client::shared(), id: fresh("sent") };
        chat.client.post(&chat.id, json!({"create": {"policy": policy}, "events": events})).await.expect(201);
        chat
    }

    /// A chat of 21 messages and a reply, whose request had no room for the allergy in message 3.
    async fn forgetful() -> Chat {
        let chat = Chat::long().await;
        chat.reply("").await;
        chat
    }

    async fn long() -> Chat {
        let mut events = vec![user("I need gloves."), counted("assistant", "Any allergies?", 10)];
        events.push(counted("user", ALLERGY, 10));
        events.extend((4..=21).map(|seq| counted(["assistant", "user"][seq % 2], "More of it.", 200)));
        Chat::new(json!("auto"), events).await
    }

    async fn send(&self, method: Method, rest: &str, body: Value) -> Value {
        let response = self.client.send(method, &format!("{}/{rest}", self.id), body).await;
        assert!(response.is_success(), "{rest}: {response:?}");
        response.json
    }

    async fn append(&self, event: Value) -> u64 {
        self.send(Method::POST, "events", json!({"event": event})).await["seq"].as_u64().unwrap()
    }

    async fn window(&self, query: &str) -> Value {
        let call = json!({"model": "gpt-4o", "context_tokens": 4_000, "output_tokens": 800, "instructions": "Help."});
        self.send(Method::POST, &format!("window?format=openai-chat{query}"), call).await
    }

    /// Reads a request and stores a reply to it. Returns the reply's seq.
    async fn reply(&self, query: &str) -> u64 {
        self.append(reply_with(&self.window(query).await["receipt"])).await
    }

    async fn sent(&self, seq: u64) -> Value {
        self.client.get(&format!("{}/events/{seq}/sent", self.id)).await.expect(200).json
    }

    /// Stores an AI SDK reply of two steps, whose last had room for less than its first. Returns its seq.
    async fn reply_in_steps(&self, recorded_steps: u32) -> u64 {
        let first = self.client.get(&format!("{}/window?model=m&budget_tokens=9000", self.id)).await.json;
        let last = json!({"receipt": self.window("").await["receipt"], "billed_tokens": 9_000});
        let steps = json!({"count": recorded_steps, "span": 1, "tokens": [[4_000, 512], [9_000, null]], "last": last});
        let window = json!({"receipt": first["receipt"], "billed_tokens": 4_000, "cached_tokens": 512, "steps": steps});
        let step = [json!({"type": "step-start"}), json!({"type": "text", "text": "Hm"})];
        let parts = json!([step[0], step[1], step[0], step[1]]);
        self.append(json!({"role": "assistant", "parts": parts, "metadata": {"window": window}})).await
    }

    /// Reports that a request was rejected with this status. Returns the query for the next one.
    async fn reject(&self, status: u16, error: &str) -> String {
        let report = json!({"receipt": self.window("").await["receipt"], "status": status, "error": error});
        format!("&retry={}", self.send(Method::POST, "recovery", report).await["retry"].as_str().unwrap())
    }
}

fn counted(role: &str, text: &str, tokens: u32) -> Value {
    json!({"role": role, "content": text, "token_count": tokens})
}

fn reply_with(receipt: &Value) -> Value {
    let usage = json!({"prompt_tokens": 2_000, "prompt_tokens_details": {"cached_tokens": 1_024}});
    json!({"role": "assistant", "content": "Take these.", "metadata": {"window": {"receipt": receipt}, "usage": usage}})
}

fn picture() -> Value {
    let url = format!("data:image/png;base64,{PNG}");
    json!({"role": "user", "content": [{"type": "text", "text": "My label"}, {"type": "image_url", "image_url": {"url": url}}]})
}

fn shows(selector: &str, text: &str) -> String {
    format!("document.querySelector({selector:?})?.innerText.includes({text:?})")
}

/// Such as `1-1 whole`, or `2-9 left_out over_budget`.
fn ranges(sent: &Value) -> Vec<String> {
    let text = |range: &Value| {
        let words = std::iter::once(&range["state"]).chain(range["reasons"].as_array().unwrap());
        let words = Vec::from_iter(words.map(|word| word.as_str().unwrap()));
        format!("{}-{} {}", range["from_seq"], range["to_seq"], words.join(" "))
    };
    sent["ranges"].as_array().unwrap().iter().map(text).collect()
}

#[tokio::test]
async fn a_reply_names_what_its_request_had_whatever_happens_later() {
    let chat = Chat::forgetful().await;
    let window = chat.window("&at_version=21").await;
    let cut = window["cut_seq"].as_u64().unwrap();
    let sent = chat.sent(22).await;
    let expected =
        ["1-1 whole".into(), format!("2-{} left_out over_budget", cut - 1), format!("{cut}-21 whole")];
    assert_eq!(ranges(&sent), expected);
    assert_eq!(chat.client.seqs(&sent), Vec::from_iter([1].into_iter().chain(cut..=21)));
    for name in ["budget_tokens", "used_tokens", "reserved_tokens", "input_tokens"] {
        assert_eq!(sent[name], window[name], "{name}");
    }
    let facts = ["status", "model", "format", "output_tokens", "billed_tokens", "cached_tokens"];
    assert_eq!(
        json!(facts.map(|name| &sent[name])),
        json!(["recorded", "gpt-4o", "openai-chat", 800, 2_000, 1_024])
    );
    let page =
        chat.client.get(&format!("{}/events/22/sent?limit=2&cursor=1", chat.id)).await.expect(200).json;
    assert_eq!((chat.client.seqs(&page), &page["next_cursor"]), (vec![cut, cut + 1], &json!(cut + 1)));

    // The edit copies the reply to seq 24, and the switch to seq 26.
    chat.send(Method::PUT, "events/21", json!({"event": user("Less of it.")})).await;
    chat.send(Method::POST, "switch", json!({"to_seq": 22})).await;
    chat.send(Method::POST, "compact", json!({"from_seq": 19, "to_seq": 20, "replacement": []})).await;
    chat.send(Method::DELETE, "events/1", json!({})).await;
    let fork = Chat { client: chat.client.clone(), id: fresh("sent") };
    fork.client.put(&fork.id, json!({"fork_of": {"id": chat.id, "at_seq": 26}})).await.expect(201);
    for (chat, seq) in [(&chat, 22), (&chat, 24), (&chat, 26), (&fork, 26)] {
        let sent = chat.sent(seq).await;
        assert_eq!((ranges(&sent), &sent["removed"]), (expected.to_vec(), &json!([19, 20])), "{seq}");
        assert!(sent["events"][0]["erased"] == true && !sent.to_string().contains("gloves"), "{sent}");
    }
}

#[tokio::test]
async fn nothing_of_an_erased_conversation_is_read() {
    let chat = Chat::forgetful().await;
    assert!(chat.sent(22).await.to_string().contains("gloves"));
    chat.client.send(Method::DELETE, &format!("{}?erase=true", chat.id), json!({})).await.expect(202);
    chat.client.get(&format!("{}/events/22/sent", chat.id)).await.expect(404);
}

#[tokio::test]
async fn a_summary_is_the_one_that_was_sent_until_a_message_in_it_is_redacted() {
    let chat =
        Chat::new(json!("auto"), [user("Task"), counted("assistant", "Yes", 1), user(ALLERGY)].into()).await;
    let summarise = async |text: &str| {
        let replacement = [json!({"role": "system", "content": text})];
        chat.send(Method::POST, "compact", json!({"from_seq": 1, "to_seq": 4, "replacement": replacement}))
            .await
    };
    chat.reply("").await;
    chat.append(user("Go on")).await;
    summarise("Latex, first.").await;
    let window = chat.window("").await;
    summarise("Latex, second.").await;
    let seq = chat.append(reply_with(&window["receipt"])).await;
    let sent = chat.sent(seq).await;
    assert_eq!(ranges(&sent), ["1-1 whole", "2-4 summarised", "5-5 whole"]);
    assert_eq!(sent["summaries"][0]["messages"][0]["parts"][0]["text"], "Latex, first.");

    chat.send(Method::DELETE, "events/3", json!({})).await;
    let sent = chat.sent(seq).await;
    assert!(sent["summaries"] == json!([]) && !sent.to_string().contains("atex"), "{sent}");

    // The log does not say whether a summary of a redacted message has its text.
    summarise("Latex, third.").await;
    let seq = chat.append(reply_with(&chat.window("").await["receipt"])).await;
    let sent = chat.sent(seq).await;
    assert!(sent["summaries"][0]["redacted"] == true && !sent.to_string().contains("atex"), "{sent}");
}

#[tokio::test]
async fn regenerated_replies_and_notes_leave_a_receipt_short() {
    let chat = Chat::new(json!("auto"), vec![user("Task")]).await;
    let mut expected = vec![1];
    for _ in 0..60 {
        let rewound = chat.append(counted("assistant", "No", 1)).await;
        chat.send(Method::POST, "rewind", json!({"to_seq": rewound - 1})).await;
        let note = json!({"role": "assistant", "parts": [{"type": "data-rating", "data": 5}]});
        chat.send(
            Method::POST,
            "events",
            json!({"events": [counted("assistant", "Yes", 1), note, user("And?")]}),
        )
        .await;
        expected.extend([rewound + 1, rewound + 3]);
    }
    let receipt = chat.window("").await["receipt"].take();
    let sent = chat.sent(chat.append(reply_with(&receipt)).await).await;
    assert_eq!((&sent["status"], chat.client.seqs(&sent)), (&json!("recorded"), expected), "{receipt}");
    assert_eq!(ranges(&sent)[1..4], ["2-2 left_out taken_back", "3-3 whole", "4-4 left_out message_skipped"]);
}

#[tokio::test]
async fn rejections_and_translations_show_as_reasons() {
    let chat = Chat::new(json!("auto"), vec![picture(), counted("assistant", "Nice", 1), user("And?")]).await;
    let sent = chat.sent(chat.reply(&chat.reject(403, "Cannot fetch the image").await).await).await;
    assert!(sent["fallback"] == "files" && !sent.to_string().contains("fetch"), "{sent}");
    assert_eq!(ranges(&sent), ["1-1 reduced files_replaced rewritten", "2-3 whole"]);

    let chat = Chat::forgetful().await;
    chat.append(user("And?")).await;
    let retry = chat.reject(400, "prompt is too long: 3000 tokens > 2000 maximum").await;
    assert_eq!(chat.window("&explain=true").await["cut_by"], "overflow");
    assert!(ranges(&chat.sent(chat.reply(&retry).await).await)[1].ends_with("left_out overflow"));

    // The second read reuses the JSON of these messages, and does not translate them again.
    let thought =
        json!({"role": "assistant", "content": [{"type": "thinking", "thinking": "Hm", "signature": "s"}]});
    let turn = [counted("user", &"Why? ".repeat(200), 1), thought, counted("assistant", "So.", 1)];
    let chat = Chat::new(json!("auto"), turn.into_iter().cycle().take(31).collect()).await;
    let window = async || chat.client.get(&format!("{}/window?format=gemini&model=m", chat.id)).await.json;
    window().await;
    chat.append(user("Well?")).await;
    let sent = chat.sent(chat.append(reply_with(&window().await["receipt"])).await).await;
    assert_eq!(chat.client.seqs(&sent), Vec::from_iter((1..=32).filter(|seq| seq % 3 != 2 || *seq == 32)));
}

#[tokio::test]
async fn the_read_says_what_it_does_not_know() {
    let chat = Chat::forgetful().await;
    let receipt = chat.window("&at_version=21").await["receipt"].take();
    let of_last_release = json!(receipt.as_str().unwrap().split(':').next());
    let other = Chat::new(json!("auto"), vec![user("Hello"); 21]).await;
    for (receipt, status) in [
        (&receipt, "unknown"),
        (&of_last_release, "unknown"),
        (&Value::Null, "unknown"),
        (&json!("changed"), "changed"),
    ] {
        let sent = other.sent(other.append(reply_with(receipt)).await).await;
        assert!(
            sent["status"] == status && sent["message"].is_string() && ranges(&sent).is_empty(),
            "{sent}"
        );
    }
    let step = [json!({"type": "step-start"}), json!({"type": "text", "text": "Hm"})];
    let steps = json!({"role": "assistant", "parts": [step[0], step[1], step[0], step[1]], "metadata": {"window": {"receipt": receipt}}});
    assert_eq!(chat.sent(chat.append(steps).await).await["status"], "first_step_only");
}

#[tokio::test]
async fn the_last_step_of_a_reply_is_read_while_its_record_is_current() {
    let chat = Chat::long().await;
    let (current, outdated) = (chat.reply_in_steps(2).await, chat.reply_in_steps(1).await);
    for (seq, step, expected) in [
        (current, "first", json!(["first_step_only", 4_000, 512, false])),
        (current, "last", json!(["recorded", 9_000, null, true])),
        (outdated, "last", json!(["first_step_only", 4_000, 512, false])),
    ] {
        let sent = chat.client.get(&format!("{}/events/{seq}/sent?step={step}", chat.id)).await.json;
        let is_cut = !sent.to_string().contains(ALLERGY);
        assert_eq!(json!([sent["status"], sent["billed_tokens"], sent["cached_tokens"], is_cut]), expected);
    }
}

#[tokio::test]
async fn a_guests_copy_has_no_manifest_and_no_record_of_steps() {
    let chat = Chat::long().await;
    chat.reply_in_steps(2).await;
    let guest = Chat { client: chat.client.clone(), id: fresh("guest") };
    let shared = json!({"id": chat.id, "at_version": 22, "see": "all"});
    guest.client.put(&guest.id, json!({"fork_of": shared})).await.expect(201);
    let log = guest.client.get(&format!("{}/events", guest.id)).await.text;
    assert!(log.contains("receipt") && !log.contains("gpt-4o"), "{log}");
    assert!(!log.contains("steps") && !log.contains("cached_tokens"), "{log}");
    assert_eq!(guest.sent(22).await["status"], "unknown");
}

#[tokio::test]
async fn the_console_says_why_a_word_did_not_reach_the_model() {
    let Some(mut page) = Browser::open().await else { return };
    let chat = Chat::forgetful().await;
    chat.append(picture()).await;
    chat.reply("").await;
    chat.append(user("And?")).await;
    chat.reply(&chat.reject(403, "Cannot fetch the image").await).await;

    page.go(&format!("http://{}/console#/conversations/{}", chat.client.address, chat.id)).await;
    page.click(".message:nth-child(22) a", "What was sent").await;
    page.until(&shows(".card", "reply #22")).await;
    for (word, verdict) in [("LATEX", "left out (cut when the window"), ("gloves", "Yes, it reached")] {
        page.eval(&format!("document.querySelector('[name=word]').value = {word:?}")).await;
        page.click("form button", "Find").await;
        page.until(&shows(".found", verdict)).await;
    }
    page.click(".call:nth-child(3):has([data-mark=fallback])", "").await;
    page.until(&shows(".changes", "After a rejection")).await;
    page.until(&shows(".message:has(img)", "replaced with placeholders")).await;
    page.until(&shows(".found", "Yes, it reached")).await;
    assert_eq!(page.eval("document.querySelectorAll('.call[tabindex=\"0\"]').length").await, 1);
    fits_a_phone(&mut page).await;
    assert_eq!(page.complaints, [""; 0]);

    page.click("[role=tab]", "Window").await;
    let budget = chat.sent(26).await["budget_tokens"].as_u64().unwrap();
    page.until(&shows(".lead", &format!("of {},{:03} tokens", budget / 1_000, budget % 1_000))).await;
    page.until(&shows(".basis", "gpt-4o")).await;
    page.eval("document.querySelector('.panel select').value = 'anthropic'").await;
    page.click("form button", "Draw").await;
    page.until(&format!("{} && !document.querySelector('.problem')", shows(".panel", "no request to make")))
        .await;
}

#[tokio::test]
async fn the_console_begins_with_the_answer_and_draws_no_chart_without_figures() {
    let Some(mut page) = Browser::open().await else { return };
    let events =
        vec![counted("user", ALLERGY, 60), counted("assistant", "Noted.", 30), counted("user", "So?", 20)];
    let chat = Chat::new(json!("auto"), events).await;
    let window = chat.client.get(&format!("{}/window?model=m&budget_tokens=100", chat.id)).await.json;
    let steps = json!({"count": 2, "span": 1, "tokens": [[null, null], [null, null]]});
    let parts = json!([{"type": "step-start"}, {"type": "step-start"}, {"type": "text", "text": "Hm"}]);
    let metadata = json!({"window": {"receipt": window["receipt"], "steps": steps}});
    chat.append(json!({"role": "assistant", "parts": parts, "metadata": metadata})).await;
    let charts = "document.querySelectorAll('.chart').length";

    page.go(&format!("http://{}/console#/conversations/{}/4/sent", chat.client.address, chat.id)).await;
    page.until(&shows(".card", "The model received 1 of 3 earlier messages.")).await;
    page.until(&shows(".card", "2 were left out (cut when")).await;
    assert_eq!(page.eval(charts).await, 1, "the reply has an estimate, but its steps have no figures");

    let changed =
        json!({"role": "assistant", "content": "Hm", "metadata": {"window": {"receipt": "changed"}}});
    let other = Chat::new(json!("auto"), vec![user("Hello"), changed]).await;
    page.go(&format!("http://{}/console#/conversations/{}/2/sent", other.client.address, other.id)).await;
    page.until(&shows(".card", "The application changed the request")).await;
    assert_eq!(page.eval(charts).await, 0);
    fits_a_phone(&mut page).await;
    assert_eq!(page.complaints, [""; 0]);
}

#[tokio::test]
async fn the_console_answers_for_the_last_step_and_pages_through_older_calls() {
    let Some(mut page) = Browser::open().await else { return };
    let chat = Chat::long().await;
    chat.reply_in_steps(2).await;
    let receipt = chat.window("").await["receipt"].take();
    let mut later = vec![user("And?"); 500];
    later.push(reply_with(&receipt));
    chat.send(Method::POST, "events", json!({"events": later})).await;

    page.go(&format!("http://{}/console#/conversations/{}/0/sent", chat.client.address, chat.id)).await;
    page.click("button", "Older calls").await;
    page.until(&shows(".card", "the last step of reply #22")).await;
    page.until("document.querySelector('button.call').title.includes('9,000 tokens, cached share unknown')")
        .await;
    page.until("document.querySelectorAll('.call[role=img]').length === 2").await;
    page.eval("document.querySelector('[name=word]').value = 'latex'").await;
    page.click("form button", "Find").await;
    page.until(&shows(".found", "No, it did not reach")).await;
    page.click("button", "Show the first step").await;
    page.until(&shows(".found", "It reached the first of 2 steps")).await;
    fits_a_phone(&mut page).await;
    assert_eq!(page.complaints, [""; 0]);
}

#[tokio::test]
async fn reasoning_that_was_left_out_is_known_however_irregular_the_turns_are() {
    let thought =
        json!({"type": "reasoning", "summary": [], "content": [{"type": "reasoning_text", "text": "Hm."}]});
    let mut events = Vec::new();
    for turn in 0..60_usize {
        events.extend([user("Well?"), thought.clone()]);
        events.extend((0..=turn.pow(2) % 11 % 4).map(|_| json!({"role": "assistant", "content": "Yes."})));
    }
    events.push(user("And now?"));
    for has_search in [false, true] {
        let chat = Chat::new(json!("auto"), vec![user("Hello.")]).await;
        let mut events = events.clone();
        if has_search {
            events[100] = json!({"type": "web_search_call", "id": "ws_1", "status": "completed"});
        }
        chat.send(Method::POST, "events", json!({"format": "openai-responses", "events": events})).await;
        let sent = chat.sent(chat.reply("").await).await;
        // Something else was left out too, so the log does not explain the receipt.
        assert_eq!(sent["status"], if has_search { "incomplete" } else { "recorded" });
        for range in sent["ranges"].as_array().unwrap().iter().filter(|range| range["state"] != "unknown") {
            for seq in range["from_seq"].as_u64().unwrap().max(2)..=range["to_seq"].as_u64().unwrap() {
                let is_thought = events[seq as usize - 2] == thought;
                assert_eq!(range["state"], if is_thought { "left_out" } else { "whole" }, "{seq}");
            }
        }
    }
}

#[tokio::test]
async fn a_message_without_its_reasoning_field_is_reduced() {
    let reply = json!({"role": "assistant", "content": "Yes.", "reasoning_content": "Hm."});
    for (query, state) in [("model=mistral-large", "reduced"), ("model=glm-4.6", "whole")] {
        let chat = Chat::new(json!("auto"), vec![user("Hello.")]).await;
        chat.send(Method::POST, "events", json!({"format": "openai-chat", "events": [reply, user("So?")]}))
            .await;
        let window = chat.client.get(&format!("{}/window?format=openai-chat&{query}", chat.id)).await.json;
        let sent = chat.sent(chat.append(reply_with(&window["receipt"])).await).await;
        let mut ranges = sent["ranges"].as_array().unwrap().iter();
        assert_eq!(ranges.find(|range| range["to_seq"].as_u64() >= Some(2)).unwrap()["state"], state);
    }
}
