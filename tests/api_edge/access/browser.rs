//! A page of another origin follows a conversation with the code of the guide.

use serde_json::json;

use super::{ROOT, address, client, secret};
use crate::browser::Browser;
use crate::harness::{PATIENCE, fresh, shared};

/// Stands in for the application's backend. Its tokens follow for a moment only.
const BACKEND: &str = r#"
const base64 = (text) => btoa(text).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
async function mint(secret, sub, conversation) {
  const [now, bytes] = [Date.now() / 1000, (text) => new TextEncoder().encode(text)];
  const claims = { aud: "fastpaca", sub, conversation, exp: now + 60, follow_until: now + 0.4 };
  const signed = [{ alg: "HS256", kid: "reader" }, claims].map((part) => base64(JSON.stringify(part))).join(".");
  const key = await crypto.subtle.importKey("raw", bytes(secret), { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
  const signature = new Uint8Array(await crypto.subtle.sign("HMAC", key, bytes(signed)));
  return `${signed}.${base64(String.fromCharCode(...signature))}`;
}"#;

#[tokio::test]
async fn a_page_of_another_origin_renews_its_tokens_and_misses_nothing() {
    let Some(mut page) = Browser::open().await else { return };
    let id = fresh("page");
    let backend = client(ROOT);
    backend.create(&id).await;
    let guide = include_str!("../../../docs/guides/follow.md").split("```js\n").skip(1);
    let guide: String = guide.map(|block| block.split_once("```").unwrap().0).collect();
    page.go(&format!("http://{}/health/live", shared())).await;
    page.until("document.body?.innerText.includes('ok')").await;
    let url = format!("http://{}/v1/conversations/{id}", address());
    let secret = secret("reader");
    let follow = format!(
        "window.pages = [followBySocket, followByEventSource].map((follow) => {{
           const page = {{ frames: [], done: false }};
           const getToken = () => mint({secret:?}, follow.name, {id:?});
           follow('{url}', getToken, (frame) => page.frames.push(frame)).then(() => (page.done = true));
           return page;
         }})"
    );
    page.eval(&format!("{BACKEND}; {guide}; {follow}; true")).await;

    let renewed =
        "pages.every((page) => page.frames.filter((frame) => frame.type === 'expired').length >= 3)";
    let mut visible = Vec::new();
    let chat = async {
        while page.eval(renewed).await != true {
            let events =
                json!([{"role": "system", "content": "hidden"}, {"role": "user", "content": "shown"}]);
            visible
                .push(backend.post(&id, json!({"events": events})).await.expect(201).json["last_seq"].take());
        }
    };
    tokio::time::timeout(PATIENCE, chat).await.expect("both streams are renewed");
    backend.request(reqwest::Method::DELETE, &id).send().await.unwrap();
    page.until("pages.every((page) => page.done)").await;
    let seqs = page.eval("pages.map((page) => page.frames.flatMap((frame) => frame.seq ?? []))").await;
    assert_eq!(seqs, json!([visible, visible]));

    let read = format!(
        "mint({secret:?}, 'fetch', {id:?})
           .then((token) => fetch('{url}/events/2', {{ headers: {{ Authorization: `Bearer ${{token}}` }} }}))
           .then((response) => response.json())"
    );
    assert_eq!(page.eval(&read).await["parts"][0]["text"], "shown");
}
