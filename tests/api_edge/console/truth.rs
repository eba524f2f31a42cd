//! What the views say agrees with what the server has.

use reqwest::Method;
use serde_json::{Value, json};
use support::messages::{said, tool_call, user};

use super::operator::Operator;

#[tokio::test]
async fn the_window_explains_a_shortened_result_and_names_the_marker_of_a_cut() {
    let Some(mut operator) = Operator::new().await else { return };
    let long = |role| json!({"role": role, "content": "More.", "token_count": 400});
    let call = json!({"type": "tool_use", "id": "a", "name": "build", "input": {}});
    let result = json!({"type": "tool_result", "tool_use_id": "a", "content": "compiled ".repeat(5_000)});
    operator.append([user("Task")]).await;
    operator.append(["assistant", "user"].repeat(5).into_iter().map(long)).await;
    operator
        .append([
            json!({"role": "assistant", "content": [call]}),
            json!({"role": "user", "content": [result]}),
        ])
        .await;
    operator.reply().await;
    operator.open("conversations/chat/0/window").await;
    operator.sees("[Earlier messages are omitted").await;
    let table = operator.page.eval("document.querySelector('.fates').innerText").await;
    let row = table.as_str().unwrap().lines().find(|row| row.starts_with("13\t"));
    assert!(row.is_some_and(|row| row.contains("in part") && row.contains("is shortened to")), "{table}");
    let panel = operator.page.eval("document.querySelector('.panel').innerText").await.to_string();
    assert!(panel.contains("marker") && !panel.contains("summary"), "{panel}");
}

#[tokio::test]
async fn a_search_in_sent_finds_the_messages_that_the_server_finds() {
    let Some(mut operator) = Operator::new().await else { return };
    let texts = [
        "I fly to São Paulo on Monday.",
        "Die Straße in İSTANBUL, Łódź und Οδός",
        "ＡＰＩ doesn’t work 9–5 in the of\u{ad}ﬁce",
        "It is\n\n  **ninety** `days`, or **kwargs",
        "한 が ｶﾞｽ ㅋㅋ काम كَتَب 🦙",
    ];
    let parts = ["Due in ", "forty", " days"].map(|text| json!({"type": "text", "text": text}));
    let call = tool_call("a", "find", r#"{"city": "Bogot\u00e1"}"#);
    operator.append(texts.map(user)).await;
    operator
        .append([
            json!({"role": "assistant", "content": parts}),
            json!({"role": "assistant", "tool_calls": [call]}),
            json!({"role": "tool", "tool_call_id": "a", "content": "Found"}),
        ])
        .await;
    operator.reply().await;
    operator.open("conversations/chat/9/sent").await;
    // Each search, and what is marked if a message has it.
    for (search, marked) in [
        ("Sao Paulo", Some("Paulo")),
        ("monday sao", Some("São")),
        ("\"monday sao\"", None),
        ("monday strasse", None),
        ("STRASSE", Some("Straße")),
        ("istanbul lodz οδοσ", Some("Οδός")),
        ("api doesn't 9-5 office", Some("of\u{ad}ﬁce")),
        ("“is ninety days”", Some("is\n\n  **ninety** `days`")),
        ("**kwargs", Some("**kwargs")),
        ("**days", None),
        ("하", None),
        ("か", None),
        ("कम", None),
        ("ガス", Some("ｶﾞｽ")),
        ("한 ㅋ كتب 🦙", Some("🦙")),
        ("\"in forty days\"", Some("in forty days")),
        ("bogota", Some("Bogotá")),
    ] {
        let url = reqwest::Url::parse_with_params("a:", [("q", search), ("q_in", "all")]).unwrap();
        let found =
            operator.send(Method::GET, &format!("chat/events?{}", url.query().unwrap()), json!({})).await;
        let seqs =
            Vec::from_iter(found["events"].as_array().unwrap().iter().map(|it| format!("#{}", it["seq"])));
        assert_eq!(seqs.len(), usize::from(marked.is_some()), "{search}");

        operator.page.eval("document.querySelector('.found')?.replaceChildren()").await;
        operator.enter("word", search).await;
        operator.page.until("document.querySelector('.found h2')").await;
        let shown = "['a', 'mark']\
            .map((tag) => [...document.querySelectorAll(`.found ${tag}`)].map((it) => it.textContent))";
        assert_eq!(operator.page.eval(shown).await, json!([seqs, Vec::from_iter(marked)]), "{search}");
    }
}

#[tokio::test]
async fn a_long_number_keeps_its_digits() {
    let Some(mut operator) = Operator::new().await else { return };
    let call = json!({"type": "tool_use", "id": "a", "name": "find", "input": {"order": 1_234_567_890_123_456_789_u64}});
    let metadata = json!({"user": 9_007_199_254_740_993_u64});
    operator.append([json!({"role": "assistant", "content": [call], "metadata": metadata})]).await;
    for view in ["conversations/chat", "conversations/chat/0/live?from=0"] {
        operator.open(view).await;
        operator.sees(r#"{"order":1234567890123456789}"#).await;
        operator.sees("user=9007199254740993").await;
    }
}

#[tokio::test]
async fn an_unknown_erasure_promises_nothing() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.open("erasures/4711").await;
    operator.sees("There is no such erasure.").await;
    operator.loses("can no longer be read").await;
}

#[tokio::test]
async fn a_malformed_message_spoils_only_its_own_row() {
    let Some(mut operator) = Operator::new().await else { return };
    let steering = json!({"role": "assistant", "parts": [{"type": "steering-message", "parts": [null]}]});
    let dated = json!({"role": "assistant", "content": "Undated", "created_at": {"toString": 1}});
    operator.append([user("Before"), steering, dated, user("After")]).await;
    operator.reply().await;
    for tab in ["log", "sent", "window", "live?from=0"] {
        operator.open(&format!("conversations/chat/0/{tab}")).await;
        for text in ["Before", "Undated", "After"] {
            operator.sees(text).await;
        }
    }
    assert_eq!(operator.page.complaints, [""; 0]);
}

#[tokio::test]
async fn a_setting_is_exact_or_says_that_it_is_rounded() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.client.create("chat").await;
    operator.open("conversations/chat/0/settings").await;
    for (settings, shown) in [
        (json!({"expires_in_seconds": 60 * 3_600}), "60 h after its last write"),
        (json!({"expires_in_seconds": 86_401}), "86,401 s after its last write"),
        (json!({"trigger_ratio": 0.07}), "\n7 %"),
        (json!({"trigger_ratio": 2.0 / 3.0}), "≈66.67 %"),
    ] {
        operator.send(Method::PUT, "chat", settings).await;
        operator.sees(shown).await;
    }
}

#[tokio::test]
async fn an_estimate_says_that_it_is_one() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append([user("Hello")]).await;
    operator.reply().await;
    operator.open("conversations/chat/0/sent").await;
    operator.sees("The highest known is ≈").await;

    operator.open("cluster").await;
    operator.sees("All is well").await;
    operator.append([user("Measured")]).await;
    operator.page.until("/Append p95\\s+[≈>]\\d/.test(document.body.innerText)").await;
}

/// Appends each message, and compares how the log reads with the text next to it.
async fn log_reads<const N: usize>(operator: &mut Operator, cases: [(Value, &str); N]) {
    let (events, expected): (Vec<Value>, Vec<&str>) = cases.into_iter().unzip();
    operator.append(events).await;
    operator.open("conversations/chat").await;
    operator.page.until("document.querySelector('.message')").await;
    let read = "[...document.querySelectorAll('.message .body')]\
        .map((body) => body.innerText.replace(/\\s+/g, ' ').trim())";
    assert_eq!(operator.page.eval(read).await, json!(expected));
}

/// A message with the AI SDK's result of a tool.
fn result_with(output: Value) -> Value {
    let part = json!({"type": "tool-result", "toolCallId": "a", "toolName": "pay", "output": output});
    json!({"role": "tool", "content": [part]})
}

#[tokio::test]
async fn a_list_of_order_numbers_is_not_taken_for_base64() {
    let Some(mut operator) = Operator::new().await else { return };
    let orders = Vec::from_iter((1..=40).map(|number| format!("Ord-{number}"))).join("\n");
    let json = |value: Value| result_with(json!({"type": "json", "value": value}));
    let file = "aB3d".repeat(100);
    let cases = [
        (json(json!({"orders": orders})), &*format!(r#"Result {{ "orders": {orders:?} }}"#)),
        (json(json!({"file": file})), &format!(r#"Result {{"file":"{}… (400 characters)"}}"#, &file[..40])),
    ];
    log_reads(&mut operator, cases).await;
}

#[tokio::test]
async fn only_an_inline_file_has_a_size() {
    let Some(mut operator) = Operator::new().await else { return };
    let file = |url: &str| {
        let part =
            json!({"type": "file", "filename": "lease.pdf", "mediaType": "application/pdf", "url": url});
        json!({"role": "user", "parts": [part]})
    };
    let source = json!({"type": "text", "media_type": "text/plain", "data": "Signed"});
    let cases = [
        (file("/api/files/lease-2027-0412"), "File lease.pdf: /api/files/lease-2027-0412"),
        (file("data:application/pdf;base64,JVBERg=="), "File lease.pdf: 4 B"),
        (
            json!({"role": "user", "content": [{"type": "document", "source": source}]}),
            "File text/plain: Signed",
        ),
    ];
    log_reads(&mut operator, cases).await;
}

#[tokio::test]
async fn a_denied_call_is_marked() {
    let Some(mut operator) = Operator::new().await else { return };
    let call = |state: &str, approval: Value| {
        let part =
            json!({"type": "tool-pay", "toolCallId": "a", "state": state, "input": {}, "approval": approval});
        json!({"role": "assistant", "parts": [part]})
    };
    let cases = [
        (call("output-denied", json!({"id": "x", "approved": false})), "Calls pay {} Denied"),
        (
            call("approval-responded", json!({"id": "y", "approved": false, "reason": "Too much"})),
            "Calls pay {} Denied Too much",
        ),
        (result_with(json!({"type": "execution-denied", "reason": "Too much"})), "Denied Too much"),
    ];
    log_reads(&mut operator, cases).await;
}

#[tokio::test]
async fn a_tools_error_or_progress_is_not_shown_as_its_result() {
    let Some(mut operator) = Operator::new().await else { return };
    let assistant = |part: Value| json!({"role": "assistant", "parts": [part]});
    let gemini = json!({"functionResponse": {"name": "pay", "response": {"error": "No"}}});
    let old = json!({"toolCallId": "b", "toolName": "pay", "state": "result", "args": {}, "result": 7});
    let cases = [
        (result_with(json!({"type": "error-text", "value": "No"})), "Failed No"),
        (result_with(json!({"type": "error-json", "value": {"code": 7}})), r#"Failed {"code":7}"#),
        (result_with(json!({"type": "json", "value": {"isError": true}})), r#"Failed {"isError":true}"#),
        (json!({"role": "tool", "tool_call_id": "a", "content": "No", "status": "error"}), "Failed No"),
        (json!({"role": "user", "parts": [gemini]}), r#"Failed {"error":"No"}"#),
        (
            assistant(json!({"type": "tool-pay", "toolCallId": "a", "state": "output-available",
                "input": {}, "output": 7, "preliminary": true})),
            "Calls pay {} Preliminary result 7",
        ),
        (assistant(json!({"type": "tool-invocation", "toolInvocation": old})), "Calls pay {} Result 7"),
    ];
    log_reads(&mut operator, cases).await;
}

#[tokio::test]
async fn a_redaction_is_named_as_the_reason_for_leaving_a_message_out() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append([user("Hello"), said("assistant", "Hi"), user("My passport is X1234567")]).await;
    operator.reply().await;
    operator.delete("chat/events/3").await;
    operator.append([user("Forget that")]).await;
    operator.reply().await;
    operator.open("conversations/chat/6/sent").await;
    operator.sees("1 was left out (redacted)").await;
    operator.sees("3\tleft out\tredacted").await;
    operator.loses("A cut left out").await;
    operator.open("conversations/chat/0/window").await;
    operator.sees("3\tleft out\t\tredacted").await;
}

#[tokio::test]
async fn a_queued_message_is_whole_and_a_shortened_title_says_so() {
    let Some(mut operator) = Operator::new().await else { return };
    let title = "t".repeat(199);
    operator.send(Method::PUT, "chat", json!({"metadata": {"title": format!("{title}🦙")}})).await;
    operator.send(Method::PUT, "chat/replies/r1", json!({"format": "text"})).await;
    let text = format!("{}and its end", "A long question, ".repeat(30));
    operator.send(Method::POST, "chat/events", json!({"event": user(&text), "if_replying": "queue"})).await;
    operator.open("conversations/chat").await;
    operator.sees(&format!("{title}…")).await;
    operator.sees(&text).await;
}

#[tokio::test]
async fn a_message_shows_its_own_time_in_each_form() {
    let Some(mut operator) = Operator::new().await else { return };
    let dates = [json!(981_173_106_000_u64), json!("2001-02-03 04:05:06"), json!("2001-02-03T05:05:06+0100")];
    operator.append(dates.map(|date| json!({"role": "user", "content": "Hi", "created_at": date}))).await;
    operator.open("conversations/chat").await;
    operator.page.until("document.querySelector('.message')").await;
    let shown = "[...document.querySelectorAll('.message time')].map((it) => it.dateTime)";
    assert_eq!(operator.page.eval(shown).await, json!(vec!["2001-02-03T04:05:06.000Z"; 3]));
}
