//! Open views follow redactions and erasures, miss nothing, and say when their node fails.

use reqwest::Method;
use serde_json::json;
use support::client::Client;
use support::messages::user;

use super::operator::Operator;

const LOST: &str = "The server does not respond.";

#[tokio::test]
async fn redacted_text_leaves_every_open_view() {
    let Some(mut operator) = Operator::new().await else { return };
    // The log ends far behind the message at which it is opened.
    let secret = |seq: u64| format!("passport {seq} ends");
    operator.append((1..=60).map(|seq| user(&secret(seq)))).await;
    operator.reply().await;
    for (view, seq) in [("/chat/1", 1), ("/chat/0/sent", 58), ("/chat/0/window", 59), ("?q=passport", 60)] {
        operator.open(&format!("conversations{view}")).await;
        operator.page.until(&format!("document.body?.textContent.includes({:?})", secret(seq))).await;
        operator.delete(&format!("chat/events/{seq}")).await;
        operator.loses(&secret(seq)).await;
    }
    operator.sees(&secret(57)).await;
    let checks =
        "performance.getEntriesByType('resource').filter((it) => it.name.includes('prefix=chat')).length";
    let so_far = operator.page.eval(checks).await;
    operator.page.until(&format!("{checks} >= {so_far} + 2")).await;
    let searches =
        operator.page.requested.iter().filter(|url| url.contains("conversations?q=") && !url.contains('#'));
    assert_eq!(searches.count(), 2, "only a change repeats the search");
    assert_eq!(operator.page.complaints, [""; 0]);
}

#[tokio::test]
async fn redacted_text_leaves_live_with_its_copies_also_while_it_is_paused_or_deleted() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.client.create("chat").await;
    operator.open("conversations/chat/0/live").await;
    operator.sees("Connected").await;
    operator.append([user("Hello"), user("first secret"), user("second secret")]).await;
    operator.send(Method::PATCH, "chat/events/2/metadata", json!({"note": "first secret"})).await;
    operator.send(Method::PUT, "chat/events/1", json!({"event": user("Corrected")})).await;
    operator.sees("#6").await;
    operator.delete("chat/events/2").await;
    operator.loses("first secret").await;

    operator.page.click("button", "Pause").await;
    operator.delete("chat").await;
    operator.sees("this is the end of its stream").await;
    operator.delete("chat/events/3").await;
    operator.loses("second secret").await;
    operator.page.click("button", "Resume").await;
    operator.sees("redaction of 3").await;
    operator.sees("Corrected").await;
}

#[tokio::test]
async fn an_erased_conversation_leaves_every_open_view() {
    let Some(mut operator) = Operator::new().await else { return };
    for view in ["/chat/1", "/chat/0/sent", "/chat/0/window", "/chat/0/live?from=0", "/chat/0/settings", ""] {
        operator.send(Method::PUT, "chat", json!({"metadata": {"title": "Her secret"}})).await;
        operator.append([user("My secret")]).await;
        operator.reply().await;
        operator.open(&format!("conversations{view}")).await;
        operator.sees("Her secret").await;
        operator.sees(if view.ends_with("settings") { "Policy" } else { "Noted." }).await;
        operator.delete("chat?erase=true").await;
        operator.loses("secret").await;
        operator.loses("Noted.").await;
    }
}

#[tokio::test]
async fn live_misses_nothing_that_was_said_while_its_node_was_away() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append([user("Earlier")]).await;
    operator.open("conversations/chat/0/live").await;
    operator.sees("Connected").await;
    operator.process.stop();
    operator.sees(LOST).await;

    let mut elsewhere = operator.node.clone().with_env("FASTPACA_LISTEN", "127.0.0.1:0").start().unwrap();
    Client::of(&elsewhere).append("chat", "Meanwhile").await.expect(201);
    elsewhere.stop();
    operator.process = operator.node.start().unwrap();
    operator.sees("Meanwhile").await;
    operator.loses(LOST).await;
    assert_eq!(operator.page.eval("document.querySelectorAll('.message').length").await, 1);
}

#[tokio::test]
async fn a_frozen_node_is_reported_in_place_of_the_verdict() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.open("cluster").await;
    operator.sees("All is well").await;
    operator.process.pause();
    operator.sees(LOST).await;
    operator.loses("All is well").await;
    operator.process.resume();
    operator.sees("All is well").await;
    operator.loses(LOST).await;
}

#[tokio::test]
async fn the_log_and_the_list_report_a_stopped_node() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append([user("Hello")]).await;
    for view in ["conversations/chat", "conversations"] {
        operator.open(view).await;
        operator.sees("Hello").await;
        operator.process.kill();
        operator.sees(LOST).await;
        operator.process = operator.node.start().unwrap();
        operator.loses(LOST).await;
    }
}

#[tokio::test]
async fn a_tab_has_one_stream_and_none_while_it_is_hidden() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append([user("Hello")]).await;
    let client = operator.client.clone();
    let has_streams = async |count: u64| {
        support::until("streams", async || client.metric("fastpaca_streams").await as u64 == count).await;
    };
    let tell = "document.dispatchEvent(new Event('visibilitychange'))";
    let hide =
        format!("Object.defineProperty(document, 'hidden', {{value: true, configurable: true}}); {tell}");
    let show = format!("delete document.hidden; {tell}");
    for tab in ["log", "live"] {
        operator.open(&format!("conversations/chat/0/{tab}")).await;
        operator.sees(if tab == "log" { "Hello" } else { "Connected" }).await;
        has_streams(1).await;
        operator.page.eval(&hide).await;
        has_streams(0).await;
        operator.append([user(&format!("Unseen in {tab}"))]).await;
        operator.page.eval(&show).await;
        operator.sees(&format!("Unseen in {tab}")).await;
        has_streams(1).await;
    }
    assert_eq!(operator.page.complaints, [""; 0]);
}

#[tokio::test]
async fn open_settings_follow_the_retention_period() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.client.create("chat").await;
    operator.open("conversations/chat/0/settings").await;
    operator.sees("Policy").await;
    for days in [90, 30] {
        let period = json!({"seconds": days * 86_400, "grace_seconds": 1});
        operator.send(Method::PUT, "chat/retention", period).await;
        operator.sees(&format!("{days} d, ends")).await;
    }
    operator.delete("chat/retention").await;
    operator.loses("Retention period").await;
}

#[tokio::test]
async fn the_list_follows_a_turn_from_due_to_failed() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.send(Method::POST, "chat/events", json!({"create": {}, "due": true, "event": user("Hi")})).await;
    operator.open("conversations").await;
    operator.sees("reply due").await;
    let begun = operator.send(Method::PUT, "chat/replies/r1", json!({"format": "text", "attempts": 1})).await;
    operator.sees("replying").await;
    operator.loses("reply due").await;
    let end = format!("chat/replies/r1/end?writer={}", begun["writer"].as_str().unwrap());
    operator.send(Method::POST, &end, json!({"error": "Rate limit reached"})).await;
    operator.sees("turn failed").await;
    operator.loses("replying").await;
}
