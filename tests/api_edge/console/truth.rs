//! What the views say agrees with what the server has.

use reqwest::Method;
use serde_json::json;
use support::messages::{tool_call, user};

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
