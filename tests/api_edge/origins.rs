//! Web pages of other origins: they are rejected unless the settings name them. Those that are named may use
//! the whole API.

use fastpaca::config::{PEER_PATH, Secret};
use reqwest::Method;
use serde_json::json;
use support::client::Response;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::browser::Browser;
use crate::harness::{Client, TestServer, fresh, shared};

const FOREIGN: &str = "https://elsewhere.example";

/// The status of the response to a websocket request; 101 if it is accepted.
async fn websocket(client: &Client, path: &str, origin: &str) -> u16 {
    let mut request = format!("ws://{}{path}", client.address).into_client_request().unwrap();
    request.headers_mut().insert("origin", origin.parse().unwrap());
    match connect_async(request).await {
        Ok((_, response)) => response.status().as_u16(),
        Err(Error::Http(response)) => response.status().as_u16(),
        Err(error) => panic!("{path}: {error}"),
    }
}

#[tokio::test]
async fn foreign_pages_are_rejected() {
    let client = Client::shared();
    let id = fresh("foreign");
    client.create(&id).await;
    let one = format!("/v1/conversations/{id}");
    let event = r#"{"event": {"role": "user", "content": "x"}}"#;
    for (method, path, body) in [
        (Method::POST, format!("{one}/events"), event),
        (Method::PUT, one.clone(), ""),
        (Method::GET, one.clone(), ""),
        (Method::DELETE, one.clone(), ""),
        (Method::POST, "/v1/cluster/drain".into(), ""),
        (Method::POST, "/internal/restore".into(), ""),
        (Method::GET, format!("{one}/stream"), ""),
    ] {
        let request = client.raw(method, &path).header("origin", FOREIGN).body(body);
        let why = Response::of(request).await.fails(403, "foreign_origin");
        assert!(why.contains(FOREIGN) && why.contains("FASTPACA_CORS_ORIGINS"), "{why}");
    }
    assert_eq!(websocket(&client, &format!("{one}/stream"), FOREIGN).await, 403);
    assert_eq!(websocket(&client, PEER_PATH, &format!("http://{}", client.address)).await, 403);
    assert_eq!(client.get(&id).await.expect(200).json["version"], 0, "nothing was done");
}

#[tokio::test]
async fn own_pages_and_requests_with_a_key_are_served() {
    let client = Client::shared();
    let id = fresh("own");
    client.create(&id).await;
    let own = format!("http://{}", client.address);
    assert_eq!(websocket(&client, &format!("/v1/conversations/{id}/stream"), &own).await, 101);
    let event = json!({"event": {"role": "user", "content": "x"}});
    let append = |client: &Client, origin: &str| {
        client.request(Method::POST, &client.log(&id)).header("origin", origin).json(&event)
    };
    Response::of(append(&client, &own)).await.expect(201);
    let behind_a_proxy =
        append(&client, "https://console.example").header("x-forwarded-host", "console.example");
    Response::of(behind_a_proxy).await.expect(201);

    let server = TestServer::start(|config| config.api_keys = vec![Secret::new("k")]);
    let client = Client::new(server.address);
    Response::of(append(&client, FOREIGN)).await.fails(401, "unauthorized");
    let client = client.with_key("k");
    client.create(&id).await;
    Response::of(append(&client, FOREIGN)).await.expect(201);
}

#[tokio::test]
async fn named_origins_get_cors_headers() {
    let server = TestServer::start(|config| {
        config.cors_origins = vec![FOREIGN.into()];
        config.api_keys = vec![Secret::new("k")];
    });
    let client = Client::new(server.address);
    let preflight = |origin: &str| {
        let request = client.request(Method::OPTIONS, "a").header("origin", origin);
        let request = request.header("access-control-request-method", "PUT");
        request.header("access-control-request-headers", "authorization,content-type")
    };
    let allowed = Response::of(preflight(FOREIGN)).await.expect(200);
    assert_eq!(allowed.header("access-control-allow-origin"), FOREIGN);
    assert!(allowed.header("access-control-allow-methods").contains("PUT"));
    assert_eq!(allowed.header("access-control-allow-headers"), "authorization,content-type");
    let other = Response::of(preflight("https://other.example")).await;
    assert_eq!(other.header("access-control-allow-origin"), "");

    // Pages may read errors too.
    let rejected = Response::of(client.request(Method::GET, "a").header("origin", FOREIGN)).await;
    rejected.fails(401, "unauthorized");
    assert_eq!(rejected.header("access-control-allow-origin"), FOREIGN);
    assert_eq!(rejected.header("access-control-expose-headers"), "*");
}

#[tokio::test]
async fn a_browser_enforces_the_allowed_origins() {
    let Some(mut page) = Browser::open().await else { return };
    let own = format!("http://{}", shared());
    let named = TestServer::start({
        let own = own.clone();
        move |config| config.cors_origins = vec![own]
    });
    let closed = TestServer::start(|_| {});
    let client = Client::new(closed.address);
    client.create("a").await;
    page.go(&format!("{own}/health/live")).await;
    page.until("document.body?.innerText.includes('ok')").await;

    let blind = format!(
        "fetch('http://{}/v1/conversations/a/events', {{method: 'POST', mode: 'no-cors',
            body: new Blob(['{{\"event\": {{\"role\": \"user\", \"content\": \"x\"}}}}'])}}).then(() => 'sent')",
        closed.address
    );
    assert_eq!(page.eval(&blind).await, "sent");
    assert_eq!(client.get("a").await.expect(200).json["version"], 0, "a page appended");

    let openly = format!(
        "(async () => {{
            const url = 'http://{}/v1/conversations/a';
            const put = await fetch(url, {{method: 'PUT', headers: {{'content-type': 'application/json'}}, body: '{{}}'}});
            const got = await fetch(url);
            const seen = ['etag', 'x-request-id'].map((name) => got.headers.has(name));
            return JSON.stringify([put.status, got.status, ...seen]);
        }})()",
        named.address
    );
    assert_eq!(page.eval(&openly).await, "[201,200,true,true]");
}
