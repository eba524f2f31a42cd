//! Standard HTTP: methods, media types, ETags, compression, request ids, and both protocol versions.

use reqwest::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH};
use reqwest::{Method, StatusCode};
use serde_json::json;
use support::client::Response;
use support::messages::user;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::{Client, PATIENCE, TestServer, fresh};

#[tokio::test]
async fn unknown_paths_and_methods_are_json_errors() {
    let client = Client::shared();
    for path in ["/v1", "/v2/conversations", "/v1/conversations/a/b/c"] {
        Response::of(client.raw(Method::GET, path)).await.fails(404, "not_found");
    }
    for (method, path, allowed) in [
        (Method::POST, "a".to_owned(), ["GET", "PUT", "DELETE"].as_slice()),
        (Method::DELETE, client.log("a"), &["GET", "POST"]),
        (Method::PUT, "a/window".to_owned(), &["GET", "POST"]),
        (Method::GET, "a/compact".to_owned(), &["POST"]),
        (Method::PUT, "a/stream".to_owned(), &["GET"]),
        (Method::OPTIONS, "a".to_owned(), &["GET"]),
    ] {
        let response = Response::of(client.request(method.clone(), &path)).await;
        response.fails(405, "method_not_allowed");
        let allow = response.header("allow");
        assert!(allowed.iter().all(|method| allow.contains(method)), "{method} {path}: Allow: {allow}");
    }
}

#[tokio::test]
async fn a_removed_alias_names_its_replacement() {
    let client = Client::shared();
    let id = fresh("alias");
    client.create(&id).await;
    let paths = ["/v1/contexts".to_owned(), format!("/v1/contexts/{id}/tail")];
    let mixed = ["messages", "messages/1", "context"].map(|path| format!("/v1/conversations/{id}/{path}"));
    for path in paths.into_iter().chain(mixed) {
        let why = Response::of(client.raw(Method::GET, &path)).await.fails(400, "invalid_request");
        assert!(why.contains("use conversations in place of contexts"), "{path}: {why}");
    }
    let stream = client.request(Method::GET, &format!("{id}/stream?include_messages=false"));
    let why = Response::of(stream.header("accept", "text/event-stream")).await.fails(400, "invalid_request");
    assert!(why.contains("includeEvents"), "{why}");
}

#[tokio::test]
async fn head_is_get_without_a_body() {
    let client = Client::shared();
    let id = fresh("head");
    client.create(&id).await;
    let response = Response::of(client.request(Method::HEAD, &id)).await.expect(200);
    assert!(response.text.is_empty() && response.header("content-length") != "0");
}

#[tokio::test]
async fn media_types_are_negotiated() {
    let client = Client::shared();
    let id = fresh("media");
    client.create(&id).await;
    let event = json!({"event": {"role": "user", "content": "a"}}).to_string();
    for media in ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data"] {
        let request =
            client.request(Method::POST, &client.log(&id)).header(CONTENT_TYPE, media).body(event.clone());
        Response::of(request).await.fails(415, "unsupported_media_type");
    }
    let encoded =
        client.request(Method::POST, &client.log(&id)).header("content-encoding", "gzip").body(event.clone());
    Response::of(encoded).await.fails(415, "unsupported_media_type");
    let html =
        |method, path: &str| client.request(method, path).header(ACCEPT, "text/html").body(event.clone());
    Response::of(html(Method::POST, &client.log(&id))).await.fails(406, "not_acceptable");
    Response::of(html(Method::GET, &id)).await.fails(406, "not_acceptable");
    Response::of(html(Method::GET, &format!("{id}/stream"))).await.fails(406, "not_acceptable");
    assert_eq!(client.get(&id).await.json["last_seq"], 0, "nothing was appended");
    for media in ["application/json; charset=utf-8", "APPLICATION/JSON", "application/vnd.api+json"] {
        let request =
            client.request(Method::POST, &client.log(&id)).header(CONTENT_TYPE, media).body(event.clone());
        Response::of(request).await.expect(201);
    }
    Response::of(client.request(Method::POST, &client.log(&id)).body(event)).await.expect(201);
}

#[tokio::test]
async fn a_matching_etag_saves_the_response_body() {
    let client = Client::shared();
    let id = fresh("etags");
    client.create(&id).await;
    client.say(&id, "a", 1).await;
    let paths = [id.clone(), client.log(&id), format!("{id}/tail"), format!("{id}/window")];
    let mut etags = Vec::new();
    for path in &paths {
        let first = client.get(path).await.expect(200);
        let etag = first.header("etag").to_owned();
        assert!(etag.starts_with("W/\""), "{path}: {etag}");
        let conditional = || client.request(Method::GET, path).header(IF_NONE_MATCH, &etag);
        let known = Response::of(conditional()).await.expect(304);
        assert_eq!((known.header("etag"), known.text.as_str()), (etag.as_str(), ""));
        let narrower = client.request(Method::GET, &format!("{path}?limit=1")).header(IF_NONE_MATCH, &etag);
        Response::of(narrower).await.expect(200);
        etags.push(etag);
    }
    let distinct: std::collections::HashSet<_> = etags.iter().collect();
    assert_eq!(distinct.len(), etags.len());
    client.say(&id, "b", 1).await;
    for (path, etag) in paths.iter().zip(&etags) {
        let stale = client.request(Method::GET, path).header(IF_NONE_MATCH, etag);
        assert_ne!(Response::of(stale).await.expect(200).header("etag"), etag);
    }
}

#[tokio::test]
async fn writes_can_be_conditional() {
    let client = Client::shared();
    let id = fresh("conditional");
    let write = async |method: Method, path: String, condition: (&str, &str), body: serde_json::Value| {
        let request = client.request(method, &path).header(condition.0, condition.1).json(&body);
        Response::of(request).await
    };
    let anything = ("if-match", "*");
    let nothing = ("if-none-match", "*");
    let settings = json!({"token_budget": 9_000});
    write(Method::PUT, id.clone(), anything, settings.clone()).await.fails(412, "precondition_failed");
    let created = write(Method::PUT, id.clone(), nothing, settings.clone()).await.expect(201);
    assert_eq!(created.json["token_budget"], 9_000);
    let again = write(Method::PUT, id.clone(), nothing, json!({"token_budget": 1})).await;
    again.fails(412, "precondition_failed");
    assert_eq!(again.json["current_version"], created.json["version"]);
    assert_eq!(client.get(&id).await.json["token_budget"], 9_000, "it is as it was");
    write(Method::PUT, id.clone(), anything, settings).await.expect(200);

    let event = json!({"event": {"role": "user", "content": "a"}, "idempotency_key": "k"});
    let summary = json!({"replacement": [{"role": "system", "content": "s"}]});
    let log = client.log(&id);
    let compact = format!("{id}/compact");
    let metadata = format!("{id}/metadata");
    let seen = client.get(&format!("{id}/window")).await.expect(200).header("etag").to_owned();
    let seen = ("if-match", seen.as_str());
    write(Method::POST, log.clone(), seen, event.clone()).await.expect(201);
    write(Method::POST, log.clone(), seen, event).await.expect(200);
    let other = json!({"event": {"role": "user", "content": "b"}});
    for (method, path, body) in [
        (Method::POST, log, other),
        (Method::POST, compact.clone(), summary.clone()),
        (Method::PATCH, metadata.clone(), json!({"a": 1})),
        (Method::PUT, id.clone(), json!({"token_budget": 1})),
        (Method::DELETE, id.clone(), json!({})),
    ] {
        write(method, path, seen, body).await.fails(412, "precondition_failed");
    }
    let unchanged = client.get(&id).await.expect(200);
    for condition in [nothing, ("if-none-match", unchanged.header("etag"))] {
        let late = json!({"event": {"role": "user", "content": "c"}});
        write(Method::POST, client.log(&id), condition, late).await.fails(412, "precondition_failed");
        let rejected = write(Method::POST, compact.clone(), condition, summary.clone()).await;
        rejected.fails(412, "precondition_failed");
    }
    let now = ("if-match", unchanged.header("etag"));
    let mut torn = summary.clone();
    torn["if_version"] = json!(0);
    write(Method::POST, compact.clone(), now, torn).await.fails(400, "invalid_request");
    write(Method::PATCH, metadata, now, json!({"a": 1})).await.expect(200);
    write(Method::POST, compact, now, summary).await.fails(412, "precondition_failed");
}

#[tokio::test]
async fn one_of_several_concurrent_creations_succeeds() {
    let client = Client::shared();
    let id = fresh("race");
    let creations = (1..=20).map(|budget| {
        let request = client.request(Method::PUT, &id).header(IF_NONE_MATCH, "*");
        Response::of(request.json(&json!({"token_budget": budget})))
    });
    let responses = futures_util::future::join_all(creations).await;
    let created: Vec<_> =
        responses.iter().filter(|response| response.status == StatusCode::CREATED).collect();
    assert_eq!(created.len(), 1);
    assert!(
        responses
            .iter()
            .filter(|response| response.status != StatusCode::CREATED)
            .all(|response| response.status == 412)
    );
    assert_eq!(client.get(&id).await.json["token_budget"], created[0].json["token_budget"]);
}

#[tokio::test]
async fn one_of_several_writes_under_the_same_etag_succeeds() {
    let client = Client::shared();
    let id = fresh("tagged");
    client.create(&id).await;
    let metadata = format!("{id}/metadata");
    let put = (Method::PUT, &id, "token_budget");
    let patch = (Method::PATCH, &metadata, "n");
    let delete = (Method::DELETE, &id, "_ignored");
    for (method, path, field) in [put, patch, delete] {
        let etag = client.get(&id).await.expect(200).header("etag").to_owned();
        let writes = (1..=20).map(|n| {
            let request = client.request(method.clone(), path).header(IF_MATCH, &etag);
            Response::of(request.json(&json!({field: n})))
        });
        let responses = futures_util::future::join_all(writes).await;
        let (done, late): (Vec<_>, Vec<_>) = responses.iter().partition(|response| response.is_success());
        assert_eq!(done.len(), 1, "{method}");
        for response in late {
            response.fails(412, "precondition_failed");
        }
    }
}

#[tokio::test]
async fn settings_and_deletes_can_require_a_version() {
    let client = Client::shared();
    let id = fresh("versioned");
    let settings = |version: u64| json!({"token_budget": 9_000 + version, "if_version": version});
    client.put(&id, settings(0)).await.fails(404, "not_found");
    client.create(&id).await;
    client.put(&id, settings(0)).await.expect(200);
    let late = client.put(&id, settings(0)).await;
    late.fails(409, "conflict");
    assert_eq!(late.json["current_version"], 1);
    let metadata = |version: u64| format!("{id}/metadata?if_version={version}");
    client.send(Method::PATCH, &metadata(0), json!({"a": 1})).await.fails(409, "conflict");
    client.send(Method::PATCH, &metadata(1), json!({"a": 1})).await.expect(200);
    let delete = async |version: u64| {
        Response::of(client.request(Method::DELETE, &format!("{id}?if_version={version}"))).await
    };
    delete(1).await.fails(409, "conflict");
    delete(2).await.expect(204);
}

#[tokio::test]
async fn an_etag_does_not_outlive_the_conversation() {
    let mut etags = Vec::new();
    for text in ["a", "b"] {
        let server = TestServer::start(|_| {});
        let client = Client::new(server.address);
        client.create("a").await;
        client.say("a", text, 1).await;
        for (index, path) in
            ["a", "a/events", "a/tail", "a/window", "a/window?at_version=1"].iter().enumerate()
        {
            let known = etags.get(index).cloned().unwrap_or_else(|| "\"none\"".to_owned());
            let response = Response::of(client.request(Method::GET, path).header(IF_NONE_MATCH, known)).await;
            etags.push(response.expect(200).header("etag").to_owned());
        }
    }
    assert!(etags.iter().all(|etag| !etag.is_empty()), "{etags:?}");
}

#[tokio::test]
async fn large_responses_are_compressed_for_distant_clients() {
    let client = Client::shared();
    let id = fresh("compressed");
    client.create(&id).await;
    let get = async |accepted: &str| {
        let path = client.log(&id);
        let request = client.request(Method::GET, &path).header("x-forwarded-for", "10.0.0.9");
        request.header(ACCEPT_ENCODING, accepted).send().await.unwrap()
    };
    assert!(!get("gzip").await.headers().contains_key("content-encoding"), "small");
    client.say_all(&id, (0..100).map(|n| format!("{n} and so on"))).await;
    let nearby = client.request(Method::GET, &client.log(&id)).header(ACCEPT_ENCODING, "gzip");
    let plain = Response::of(nearby).await.expect(200);
    assert_eq!(plain.header("content-encoding"), "");
    for (accepted, coding) in [("gzip", "gzip"), ("zstd", "zstd"), ("gzip;q=0, zstd", "zstd"), ("br", "")] {
        let response = get(accepted).await;
        let found = response.headers().get("content-encoding").map_or("", |value| value.to_str().unwrap());
        assert_eq!(found, coding, "{accepted}");
        let bytes = response.bytes().await.unwrap();
        assert!(coding.is_empty() || bytes.len() < plain.text.len() / 3, "{accepted}: {}", bytes.len());
    }
    let reader = support::client::http_client().gzip(true).build().unwrap();
    let url = format!("http://{}/v1/conversations/{}", client.address, client.log(&id));
    assert_eq!(
        reader.get(url).header("via", "1.1 proxy").send().await.unwrap().text().await.unwrap(),
        plain.text
    );
}

#[tokio::test]
async fn no_accepted_coding_causes_a_rejection() {
    let client = Client::shared();
    let id = fresh("codings");
    client.create(&id).await;
    let events = vec![user("a"); 1_000];
    for (accepted, last_seq) in [("br, *;q=0", 1_000), ("identity;q=0", 2_000), ("gzip;q=0, *;q=0", 3_000)] {
        let request = client.request(Method::POST, &client.log(&id)).header(ACCEPT_ENCODING, accepted);
        let request = request.header("forwarded", "for=10.0.0.9");
        let response = Response::of(request.json(&json!({"events": events}))).await.expect(201);
        assert!(response.text.len() > 1_024);
        assert_eq!(response.header("content-encoding"), "");
        assert_eq!(response.json["last_seq"], last_seq);
    }
}

#[tokio::test]
async fn requests_have_ids() {
    let client = Client::shared();
    let made = client.get("absent").await;
    assert_eq!(made.header("x-request-id").len(), 17);
    let given = client.request(Method::GET, "absent").header("x-request-id", "mine-1");
    assert_eq!(Response::of(given).await.header("x-request-id"), "mine-1");
    let odd = client.request(Method::GET, "absent").header("x-request-id", "a b\"c");
    assert_eq!(Response::of(odd).await.header("x-request-id").len(), 17);
}

#[tokio::test]
async fn cleartext_http2_is_served_on_the_same_port() {
    let client = Client::shared();
    let id = fresh("h2");
    client.create(&id).await;
    let h2 = support::client::http_client().http2_prior_knowledge().timeout(PATIENCE).build().unwrap();
    let url = format!("http://{}/v1/conversations/{id}", client.address);
    let posts = (0..50).map(|n| {
        let event = json!({"event": {"role": "user", "content": n.to_string()}});
        h2.post(format!("{url}/events")).json(&event).send()
    });
    for response in futures_util::future::join_all(posts).await {
        let response = response.unwrap();
        assert_eq!((response.version(), response.status()), (reqwest::Version::HTTP_2, StatusCode::CREATED));
    }
    let page = Response::of(h2.get(format!("{url}/events"))).await.expect(200);
    assert_eq!(client.seqs(&page.json).len(), 50);
}

#[tokio::test]
async fn connected_clients_get_one_more_response_at_a_shutdown() {
    let mut server = TestServer::start(|_| {});
    let client = Client::new(server.address);
    let mut sockets = Vec::new();
    for number in 0..24 {
        let mut socket = TcpStream::connect(server.address).await.unwrap();
        // Some have sent a request before, some have not, and some may not be accepted yet.
        if number < 8 {
            assert!(ask(&mut socket).await.starts_with("HTTP/1.1 200"));
        }
        sockets.push(socket);
    }
    server.stop();
    let is_ready = async || {
        let response = Response::try_of(client.raw(Method::GET, "/health/ready")).await;
        response.is_ok_and(|response| response.status == 200)
    };
    while is_ready().await {}
    for mut socket in sockets {
        let response = ask(&mut socket).await;
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("connection: close"), "{response}");
        assert_eq!(socket.read(&mut [0]).await.unwrap(), 0);
    }
    tokio::task::spawn_blocking(|| server.join()).await.unwrap();
}

/// Requests `/health/live` and returns the response with its head.
async fn ask(socket: &mut TcpStream) -> String {
    socket.write_all(b"GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut response = String::new();
    while !response.ends_with(r#"{"status":"ok"}"#) {
        let byte =
            timeout(PATIENCE, socket.read_u8()).await.unwrap().unwrap_or_else(|e| panic!("{e}: {response}"));
        response.push(byte.into());
    }
    response
}
