//! A name that narrows a request is honoured or rejected, and a request drops nothing that it did not name.

use fastpaca::api::{NARROWING, route_names};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;

use crate::harness::{Client, TestServer, fresh};
use crate::preconditions::REQUESTS;

/// No name accepts this value. So a request with it succeeds only if the name is ignored.
const INVALID: &str = "nonsense";

fn camel_case(name: &str) -> String {
    match name.split_once('_') {
        Some((first, second)) => format!("{first}{}{}", second[..1].to_uppercase(), &second[1..]),
        None => name.to_owned(),
    }
}

fn said(role: &str, text: &str) -> Value {
    json!({"role": role, "content": text})
}

#[tokio::test]
async fn no_route_ignores_a_narrowing_name() {
    // An ignored name would let a request drain this server.
    let server = TestServer::start(|_| {});
    let client = Client::new(server.address);
    client.put("chat", json!({"metadata": {"user": "ana"}})).await.expect(201);
    client.say_all("chat", ["One".into(), "Two".into()]).await;
    let begun = client.put("chat/replies/r", json!({"format": "text"})).await.expect(201).json;
    let before = client.get("chat").await.json;

    let mut checked = 0;
    for route in route_names().iter().filter(|route| route.contains(" /v1/") || route.contains(" /internal/"))
    {
        let of_chat = route.replace("/v1/conversations/{id}", "");
        let (_, query, body) = REQUESTS.iter().find(|it| it.0 == of_chat).unwrap_or(&("", "", ""));
        let query = query.replace('W', begun["writer"].as_str().unwrap());
        let (method, path) = route.split_once(' ').unwrap();
        let segment = |segment| match segment {
            "{id}" => "chat",
            "{reply}" => "r",
            _ if segment.starts_with('{') => "1",
            _ => segment,
        };
        let path = Vec::from_iter(path.split('/').map(segment)).join("/");
        let rejection = async |more: &str, body: String| {
            let request = client.raw(method.parse().unwrap(), &format!("{path}?{query}&{more}")).body(body);
            let response =
                request.header("accept", "application/json, text/event-stream").send().await.unwrap();
            assert_eq!(response.status(), 400, "{route} {more}");
            Response::read(response).await.unwrap().text
        };
        for name in NARROWING {
            for given in [name.to_owned(), camel_case(name)] {
                let is_named = |why: &str| why.contains(name) || why.contains(&given);
                let why = rejection(&format!("{given}={INVALID}"), (*body).to_owned()).await;
                assert!(is_named(&why), "{route}, {given} in the query: {why}");

                // These bodies are binary.
                if ["/internal/restore", "/internal/repair"].contains(&&*path) {
                    continue;
                }
                let mut json: Value = serde_json::from_str(body).unwrap_or(json!({}));
                if path.ends_with("/metadata") {
                    json = json!({"metadata": json});
                }
                json.as_object_mut().unwrap().shift_remove(name);
                json[&given] = INVALID.into();
                let why = rejection("", json.to_string()).await;
                assert!(is_named(&why), "{route}, {given} in the body: {why}");
            }
        }
        checked += 1;
    }
    assert!(checked > REQUESTS.len(), "{checked}");
    assert_eq!(client.get("chat").await.json, before);
}

#[tokio::test]
async fn a_valid_condition_in_the_wrong_place_is_rejected() {
    let client = Client::shared();
    let id = fresh("misplaced");
    client.create(&id).await;
    let event = said("user", "Hi");
    for (method, rest, body, name) in [
        (Method::POST, "/events", json!({"event": event, "create": {"if_version": 9}}), "if_version"),
        (Method::POST, "/events", json!({"event": event, "since": 0}), "since"),
        (Method::PATCH, "/metadata", json!({"title": "Rome", "if_version": 9}), "if_version"),
        (Method::PATCH, "/metadata?if_replying=reject", json!({"title": "Rome"}), "if_replying"),
        (Method::POST, "/replies/current/stop?if_transcript=0", json!({}), "if_transcript"),
        (
            Method::PUT,
            "/replies/r",
            json!({"format": "openai-chat", "call": {"if_transcript": 0}}),
            "if_transcript",
        ),
        (Method::GET, "/events?owned_by[user]=ben", json!({}), "owned_by"),
        (Method::GET, "/others?metadata.org=a&user=ben", json!({}), "user"),
        (Method::POST, "/others/expand?metadata.org=a&user=ben", json!({"references": []}), "user"),
        (Method::POST, "/compact", json!({"seq": 2, "replacement": []}), "seq"),
        (Method::POST, "/compact?from=2", json!({"replacement": []}), "from"),
    ] {
        let why = client.send(method, &format!("{id}{rest}"), body).await.fails(400, "invalid_request");
        assert!(why.contains(name), "{rest}: {why}");
    }
    assert_eq!(client.get(&id).await.json["version"], 0, "nothing was done");
    assert_eq!(client.get(&format!("{id}/replies")).await.json["replies"], json!([]));

    let own = json!({"since": 2019, "owned_by": "ana"});
    let patched = client.send(Method::PATCH, &format!("{id}/metadata"), own.clone()).await.expect(200);
    assert_eq!(patched.json["metadata"], own);
    let event = json!({"role": "user", "content": "Hi", "since": 1, "metadata": {"if_version": 9}});
    client.post(&id, json!({"event": event, "since": null})).await.expect(201);
}

#[tokio::test]
async fn a_replacement_with_a_precondition_covers_the_unanswered_message() {
    let client = Client::shared();
    for precondition in ["if_version", "if_transcript"] {
        let id = fresh("replaced");
        let events = [said("user", "Hi"), said("assistant", "Hello"), said("user", "Refund A-19.")];
        let log = json!({"create": {}, "events": events});
        let version = client.send(Method::POST, &format!("{id}/events"), log).await.json["version"].take();
        let body = json!({"replacement": [said("system", "S"), events[2]], precondition: version});
        client.send(Method::POST, &format!("{id}/compact"), body).await.expect(200);
        let window = client.get(&format!("{id}/window")).await.expect(200).text;
        assert_eq!(window.matches("Refund A-19.").count(), 1, "{precondition}: {window}");
    }
}

#[tokio::test]
async fn a_summary_without_an_end_spares_unanswered_messages() {
    let client = Client::shared();
    let summary = json!({"summary": "S", "max_tokens": 100, "transcript": "Of a plan"});
    // Each letter is a message, or `-` for a rewind, or `S` for a summary without a range.
    for (steps, window) in [
        ("uaS", "S"),
        ("uauuS", "S34"),
        ("uaunS", "S3"),
        ("uaua-S", "S3"),
        ("uauSS", "S3"),
        ("uSuS", "S"),
        ("suS", "1S"),
        ("suauS", "1S4"),
    ] {
        let id = fresh("unanswered");
        client.create(&id).await;
        for (seq, step) in (1..).zip(steps.chars()) {
            let event = |role| json!({"event": said(role, &format!("{seq}"))});
            let (action, body) = match step {
                'u' => ("events", event("user")),
                'a' => ("events", event("assistant")),
                's' => ("events", event("system")),
                'n' => ("events", json!({"event": {"role": "assistant", "parts": [{"type": "data-seen"}]}})),
                '-' => ("rewind", json!({"to_seq": -1})),
                _ => ("compact", summary.clone()),
            };
            assert!(client.send(Method::POST, &format!("{id}/{action}"), body).await.is_success(), "{steps}");
        }
        let shown = client.get(&format!("{id}/window")).await.json;
        let texts =
            shown["messages"].as_array().unwrap().iter().filter_map(|it| it["parts"][0]["text"].as_str());
        assert_eq!(String::from_iter(texts), window, "{steps}");

        client.send(Method::POST, &format!("{id}/compact"), json!({"replacement": []})).await.expect(200);
        let left = client.get(&format!("{id}/window")).await.json["messages"].as_array().unwrap().len();
        assert_eq!(
            left,
            usize::from(steps.starts_with('s')),
            "{steps}: a removal spares only the system message"
        );
    }
}

#[tokio::test]
async fn a_put_drops_metadata_only_under_a_condition() {
    let client = Client::shared();
    let id = fresh("titled");
    client.put(&id, json!({"metadata": {"user": "ana", "unset": null}})).await.expect(201);
    for metadata in [json!({"title": "Visa"}), json!({})] {
        let why = client.put(&id, json!({"metadata": metadata})).await.fails(400, "invalid_request");
        assert!(
            ["\"user\"", "PATCH", "If-None-Match: *", "If-Match: *"].iter().all(|it| why.contains(it)),
            "{why}"
        );
    }
    client.put(&id, json!({"token_budget": 900})).await.expect(200);
    let whole = json!({"user": "ben", "title": "Visa"});
    let updated = client.put(&id, json!({"metadata": whole})).await.expect(200).json;
    assert_eq!(updated["metadata"], whole);

    let with_header = async |name: &str, metadata: Value| {
        Response::of(client.request(Method::PUT, &id).header(name, "*").json(&json!({"metadata": metadata})))
            .await
    };
    with_header("if-none-match", json!({})).await.fails(412, "precondition_failed");
    let replaced = client.put(&id, json!({"metadata": {"a": 1}, "if_version": updated["version"]})).await;
    assert_eq!(replaced.expect(200).json["metadata"], json!({"a": 1}));
    assert_eq!(with_header("if-match", json!({"b": 2})).await.expect(200).json["metadata"], json!({"b": 2}));
}

#[tokio::test]
async fn of_concurrent_puts_with_other_keys_only_one_succeeds() {
    let client = Client::shared();
    let id = fresh("raced");
    let puts = (0..8).map(|key| client.put(&id, json!({"metadata": {format!("{key}"): true}})));
    let mut statuses = Vec::from_iter(join_all(puts).await.iter().map(|response| response.status));
    statuses.sort_unstable();
    assert_eq!(statuses, [201, 400, 400, 400, 400, 400, 400, 400]);
}

#[tokio::test]
async fn an_expiry_before_the_year_2000_is_rejected() {
    let client = Client::shared();
    let id = fresh("expiry");
    // The first is a Unix time in seconds that was taken for milliseconds.
    for date in ["1970-01-21T19:52:00Z", "1999-12-31T23:59:59Z"] {
        let why = client.put(&id, json!({"expires_at": date})).await.fails(400, "invalid_request");
        assert!(why.contains("year 2000"), "{why}");
        let append = json!({"event": said("user", "Hi"), "create": {"expires_at": date}});
        client.post(&id, append).await.fails(400, "invalid_request");
    }
    client.put(&id, json!({"expires_at": "2000-01-01T00:00:00Z"})).await.expect(201);
}
