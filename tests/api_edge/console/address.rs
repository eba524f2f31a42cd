//! The address holds the view, also behind a proxy's prefix, and no button does more than it says.

use std::net::SocketAddr;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use reqwest::Method;
use serde_json::json;
use support::messages::{calling, user};
use tokio::net::TcpListener;

use super::operator::Operator;

/// An expression for the seqs of the first and the last message that are in view in the log, such as `#3
/// #17`.
const IN_VIEW: &str = "((list) => {
    const frame = list?.getBoundingClientRect();
    const isInView = ({top, bottom}) => bottom > frame.top + 5 && top < frame.bottom - 5;
    const rows = [...list?.children ?? []].filter((row) => isInView(row.getBoundingClientRect()));
    return [rows[0], rows.at(-1)].map((row) => row?.querySelector('header span').textContent).join(' ');
})(document.querySelector('[role=log]'))";

fn value_of(name: &str) -> String {
    format!("document.querySelector('[name={name}]').value")
}

#[tokio::test]
async fn a_search_finds_a_tools_result_and_survives_going_back() {
    let Some(mut operator) = Operator::new().await else { return };
    let result = json!({"role": "tool", "tool_call_id": "a", "content": "A-4711"});
    operator.append([user("My order?"), calling("a", "find"), result]).await;
    operator.client.create("other").await;
    operator.open("conversations").await;
    operator.enter("q", "a-4711").await;
    operator.sees("#3: A-4711").await;
    operator.page.click(".conversations a", "chat").await;
    operator.page.click("[role=tab]", "Settings").await;
    operator.page.eval("history.back()").await;
    operator.sees("#3: A-4711").await;
    operator.sees("1 conversation").await;
    assert_eq!(operator.page.eval(&value_of("q")).await, "a-4711");
}

#[tokio::test]
async fn going_back_returns_to_a_row_on_a_later_page() {
    let Some(mut operator) = Operator::new().await else { return };
    support::create_conversations(&operator.client, "chat", 55).await;
    operator.open("conversations").await;
    operator.sees("50 so far").await;
    operator.page.click("button", "More").await;
    operator.page.click(".conversations li:nth-child(53) a", "").await;
    operator.sees("The log is empty").await;
    operator.page.eval("history.back()").await;
    let row = "document.querySelector('.conversations li:nth-child(53)')";
    operator.page.until(&format!("{row}?.getBoundingClientRect().bottom <= innerHeight")).await;
}

#[tokio::test]
async fn the_address_of_the_list_follows_scrolling() {
    let Some(mut operator) = Operator::new().await else { return };
    support::create_conversations(&operator.client, "chat", 55).await;
    operator.open("conversations").await;
    operator.sees("50 so far").await;
    operator.page.eval("document.querySelector('.conversations li:nth-child(26)').scrollIntoView()").await;
    operator.page.until("Number(location.hash.split('row=')[1]) >= 25").await;
    operator.page.eval("scrollTo(0, 0)").await;
    operator.page.until("location.hash === '#/conversations'").await;
}

#[tokio::test]
async fn a_reload_keeps_the_tab_and_what_it_shows() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append([user("I am allergic to latex.")]).await;
    operator.reply().await;
    operator.open("conversations/chat").await;
    operator.page.click("[role=tab]", "Sent").await;
    operator.enter("word", "latex").await;
    operator.reload().await;
    operator.sees("Yes, it reached the model.").await;

    operator.page.click("[role=tab]", "Window").await;
    operator.sees("of 2,000 tokens").await;
    operator.enter("budget_tokens", "900").await;
    operator.reload().await;
    operator.sees("of 900 tokens").await;
    assert_eq!(operator.page.eval(&value_of("budget_tokens")).await, "900");

    operator.page.click("[role=tab]", "Log").await;
    operator.reload().await;
    operator.sees("Showing 1–2").await;
    assert_eq!(operator.page.complaints, [""; 0]);
}

#[tokio::test]
async fn newer_and_older_lead_to_the_next_message_and_a_reload_stays_there() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append((1..=300).map(|seq| user(&format!("Message {seq}")))).await;
    operator.open("conversations/chat/100").await;
    operator.sees("Showing 97–149").await;
    operator.page.click("button", "Newer").await;
    operator.page.until(&format!("{IN_VIEW}.startsWith('#150 ')")).await;
    operator.page.click("button", "Older").await;
    operator.page.until(&format!("{IN_VIEW}.endsWith(' #96')")).await;
    operator.reload().await;
    operator.sees("Showing 93–145").await;
}

#[tokio::test]
async fn a_reply_is_stopped_only_after_a_question() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append([user("Hello")]).await;
    operator.send(Method::PUT, "chat/replies/r1", json!({"format": "text"})).await;
    operator.open("conversations/chat/0/live").await;
    operator.page.click(".replies button", "Stop").await;
    operator.sees("Stop this reply for its user?").await;
    operator.page.click(".replies button", "Cancel").await;
    let stops =
        "[...document.querySelectorAll('button')].filter((it) => it.innerText.includes('Stop')).length";
    assert_eq!(operator.page.eval(stops).await, 1);
    assert_eq!(operator.client.get("/v1/conversations").await.json["conversations"][0]["replying"], true);
    assert!(!operator.page.requested.iter().any(|url| url.ends_with("/stop")));
}

/// Starts a proxy that serves a node below `/ops`, and nothing else. Returns its address.
async fn proxy(node: SocketAddr) -> SocketAddr {
    let http =
        support::client::http_client().no_gzip().redirect(reqwest::redirect::Policy::none()).build().unwrap();
    let forward = async move |request: Request| {
        let (head, body) = request.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        let request = http.request(head.method, format!("http://{node}{}", head.uri));
        let response = request.headers(head.headers).body(body).send().await.unwrap();
        Response::<reqwest::Body>::from(response).map(Body::new)
    };
    let routes = Router::new().nest_service("/ops", axum::routing::any(forward));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, routes).into_future());
    address
}

#[tokio::test]
async fn the_console_works_behind_a_prefix_also_with_a_slash_at_its_end() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.append([user("My secret")]).await;
    let base = format!("http://{}/ops/", proxy(operator.process.address()).await);
    operator.page.go(&format!("{base}console/#/cluster")).await;
    operator.sees("All is well").await;
    operator.page.click("nav a", "Conversations").await;
    operator.page.click(".conversations a", "chat").await;
    operator.page.click("[role=tab]", "Live").await;
    operator.reload().await;
    operator.sees("Connected").await;
    operator.append([user("Streamed")]).await;
    operator.sees("Streamed").await;

    operator.page.click("[role=tab]", "Log").await;
    operator.page.click(".message .more", "").await;
    operator.page.click(".message button", "Redact").await;
    operator.sees("The data can no longer be read.").await;
    assert_eq!(operator.client.log("chat").await[0]["erased"], true);
    let outside = Vec::from_iter(operator.page.requested.iter().filter(|url| !url.starts_with(&base)));
    assert!(outside.is_empty(), "{outside:?}");
    assert_eq!(operator.page.complaints, [""; 0]);
}

#[tokio::test]
async fn sent_opens_at_the_newest_reply_unless_the_reader_has_chosen_one() {
    let Some(mut operator) = Operator::new().await else { return };
    let bars = "[...document.querySelectorAll('.plot [aria-pressed]')].map((bar) => bar.ariaPressed).join()";
    operator.append([user("One")]).await;
    operator.reply().await;
    operator.append([user("Two")]).await;
    operator.reply().await;
    operator.open("conversations/chat").await;
    operator.page.click("[role=tab]", "Sent").await;
    operator.page.until(&format!("{bars} === 'false,true'")).await;

    operator.append([user("Three")]).await;
    operator.reply().await;
    operator.reload().await;
    operator.page.until(&format!("{bars} === 'false,false,true'")).await;
}
