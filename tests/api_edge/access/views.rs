//! Plants markers in everything that a view must hide, and looks for them in all that a token can get.
//!
//! `§text` is for every view, `§messages` for the views `messages` and `all`, and `§all` for `all` alone.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::rng::Rng;

use super::links::{anybody, links_in};
use super::{ROOT, address, client, get, in_path, socket, token};
use crate::harness::{Client, fresh};
use crate::streams::Events;

pub(super) const VIEWS: [&str; 3] = ["text", "messages", "all"];

/// Messages of each format.
fn messages() -> [(&'static str, Value); 7] {
    let text = "§text";
    let more = "§messages";
    let all = "§all";
    let input = json!({"q": more});
    let arguments = json!({"q": more}).to_string();
    [
        (
            "openai-chat",
            json!([
                {"role": "system", "content": all},
                {"role": "developer", "content": [{"type": "text", "text": all}]},
                {"role": "user", "content": [{"type": "text", "text": text}]},
                {"role": "assistant", "content": text, "reasoning_content": more,
                 "tool_calls": [{"id": more, "type": "function", "function": {"name": more, "arguments": arguments}}]},
                {"role": "tool", "tool_call_id": more, "content": more},
            ]),
        ),
        (
            "openai-responses",
            json!([
                {"type": "message", "role": "developer", "content": [{"type": "input_text", "text": all}]},
                {"role": "user", "content": [{"type": "input_text", "text": text}]},
                {"type": "reasoning", "summary": [{"type": "summary_text", "text": more}], "encrypted_content": more},
                {"type": "function_call", "call_id": more, "name": more, "arguments": arguments},
                {"type": "function_call_output", "call_id": more, "output": more},
                {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": text}]},
            ]),
        ),
        (
            "anthropic",
            json!([
                {"role": "system", "content": all},
                {"role": "assistant", "content": [
                    {"type": "thinking", "thinking": more, "signature": more},
                    {"type": "text", "text": text},
                    {"type": "tool_use", "id": more, "name": more, "input": input}]},
                {"role": "user", "content": [
                    {"type": "tool_result", "tool_use_id": more, "content": [{"type": "text", "text": more}]},
                    {"type": "text", "text": text}]},
            ]),
        ),
        (
            "gemini",
            json!([
                {"role": "system", "parts": [{"text": all}]},
                {"role": "model", "parts": [
                    {"text": more, "thought": true},
                    {"text": text, "thoughtSignature": more},
                    {"functionCall": {"name": more, "args": input}}]},
                {"role": "user", "parts": [{"functionResponse": {"name": more, "response": input}}]},
            ]),
        ),
        (
            "gemini-interactions",
            json!([
                {"type": "system_input", "content": [{"type": "text", "text": all}]},
                {"type": "thought", "signature": more, "summary": [{"type": "text", "text": more}]},
                {"type": "code_execution_call", "id": more, "arguments": {"code": more}, "signature": more},
                {"type": "code_execution_result", "call_id": more, "result": more},
                {"type": "model_output", "content": [{"type": "text", "text": text}], "error": {"message": all}},
                {"type": "function_call", "id": more, "name": more, "arguments": input},
                {"type": "function_result", "call_id": more, "result": [{"type": "text", "text": more}]},
            ]),
        ),
        (
            "bedrock",
            json!([
                {"role": "system", "content": [{"text": all}]},
                {"role": "assistant", "content": [
                    {"reasoningContent": {"reasoningText": {"text": more, "signature": more}}},
                    {"text": text},
                    {"toolUse": {"toolUseId": more, "name": more, "input": input}}]},
                {"role": "user", "content": [{"toolResult": {"toolUseId": more, "content": [{"text": more}]}}]},
            ]),
        ),
        (
            "ai-sdk",
            json!([
                {"id": all, "role": "system", "parts": [{"type": "text", "text": all}]},
                {"id": "m2", "role": "assistant", "metadata": {"cost": more}, "parts": [
                    {"type": "reasoning", "text": more},
                    {"type": "tool-search", "toolCallId": more, "state": "output-available", "input": input, "output": more,
                     "toolMetadata": {"modelOutput": all}},
                    {"type": "data-progress", "data": more},
                    {"type": "text", "text": text, "providerMetadata": {"openai": input}}]},
                {"id": "m3", "role": "user", "parts": [
                    {"type": "data-order", "data": more},
                    {"type": "text", "text": all, "converted": true},
                    {"type": "file", "mediaType": "text/plain", "url": all, "converted": true},
                    {"type": "text", "text": text}]},
            ]),
        ),
    ]
}

/// Adds fields that no version of the server knows to some of the objects in a value.
pub(super) fn add_new_fields(value: &mut Value, rng: &mut Rng) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| add_new_fields(item, rng)),
        Value::Object(fields) => {
            fields.values_mut().for_each(|field| add_new_fields(field, rng));
            if rng.below(2) == 0 {
                let new =
                    [json!("§messages"), json!({"type": "text", "text": "§messages"}), json!(["§messages"])];
                fields.insert(format!("new_{}", rng.below(100)), rng.pick(&new).clone());
            }
        }
        _ => {}
    }
}

pub(super) fn seed() -> u64 {
    std::env::var("FASTPACA_SEED").map_or(std::process::id().into(), |seed| seed.parse().unwrap())
}

/// The markers up to that of this view, and the rest. No view is called "", which thus sees none.
fn markers(view: &str) -> (&[&str], &[&str]) {
    VIEWS.split_at(VIEWS.iter().position(|name| *name == view).map_or(0, |at| at + 1))
}

#[track_caller]
pub(super) fn check_hidden(seen: &str, view: &str, what: &str) {
    for marker in markers(view).1 {
        let line = seen.lines().find(|line| line.contains(&format!("§{marker}")));
        assert_eq!(line, None, "§{marker} in {what} as {view}");
    }
}

/// Checks that a view sees its own markers and those of narrower views, and no others.
#[track_caller]
pub(super) fn check(seen: &str, view: &str, what: &str) {
    check_hidden(seen, view, what);
    for marker in markers(view).0 {
        assert!(seen.contains(&format!("§{marker}")), "no §{marker} in {what} as {view}: {seen}");
    }
}

pub(super) fn whole(response: &Response) -> String {
    format!("{:?} {}\n", response.headers, response.text)
}

/// Every response and frame that a token gets for a conversation that was deleted.
async fn everything(id: &str, format: &str, view: &str) -> String {
    let prefix = id.trim_end_matches("chat");
    let path = in_path(id);
    let token = token("acme", json!({"prefix": prefix, "see": view, "metadata": ["title"]}));
    let page = client(token.clone());
    let mut seen = whole(&get(&page, "/v1/conversations?order=updated").await.expect(200));
    let reads =
        ["", "/events", "/events?order=desc", "/events?cursor=0&wait=0", "/tail", "/window", "/compaction"];
    let more = ["/events?versions=true&branch=2", "/tail?versions=true&media=link", "/events?q=§&q_in=all"];
    let reads =
        reads.into_iter().chain(more).map(str::to_owned).chain((1..8).map(|seq| format!("/events/{seq}")));
    for read in reads {
        let as_sent = format!("{}format={format}", if read.contains('?') { '&' } else { '?' });
        seen += &whole(&page.get(&format!("{path}{read}")).await);
        seen += &whole(&page.get(&format!("{path}{read}{as_sent}")).await);
    }
    let export =
        page.request(Method::GET, &format!("{path}/events")).header("accept", "application/x-ndjson");
    seen += &whole(&Response::of(export).await.expect(200));
    let mut frames = socket(address(), &format!("{path}/stream?cursor=0"), &token).await;
    while let Ok(frame) = frames.next().await {
        seen += &frame.to_string();
    }
    seen
}

/// Whether a search finds a marker tells as much as its snippet, so both must agree with the view.
async fn check_search_and_shares(id: &str, what: &str) {
    let path = in_path(id);
    let version = client(ROOT).get(&path).await.json["version"].take();
    for view in VIEWS {
        let claims = json!({"prefix": id.trim_end_matches("chat"), "see": view, "metadata": ["title"]});
        let page = client(token("acme", claims));
        let claims = json!({"aud": "fastpaca-share", "conversation": id, "at_version": version, "see": view});
        let guest = client(token("acme", claims));
        for marker in VIEWS {
            let query = format!("q=§{marker}&q_in=all");
            for found in [
                get(&page, &format!("/v1/conversations?{query}")).await,
                page.get(&format!("{path}/events?{query}")).await,
                guest.get(&format!("{path}/events?{query}")).await,
            ] {
                let found = found.expect(200).text;
                let is_visible = markers(view).0.contains(&marker);
                check_hidden(&found, view, what);
                assert_eq!(found.contains("\"hit\""), is_visible, "§{marker} in {what} as {view}: {found}");
            }
        }
        check(&guest.get(&format!("{path}/events")).await.text, view, &format!("a share of {what}"));
    }
}

#[tokio::test]
async fn links_and_patched_keys_have_only_what_the_view_shows() {
    let id = fresh("linked");
    let backend = client(ROOT);
    let image = |marker: &str| json!({"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": STANDARD.encode(marker)}});
    let result = json!({"type": "tool_result", "tool_use_id": "c", "content": [image("§messages")]});
    let events = json!([{"role": "system", "content": [image("§all")]},
        {"role": "user", "content": [result, image("§text")]}]);
    backend.post(&id, json!({"create": {}, "events": events})).await.expect(201);
    for (seq, keys) in [(1, json!({"rating": "§all"})), (2, json!({"rating": "§text", "note": "§messages"}))]
    {
        backend.send(Method::PATCH, &format!("{id}/events/{seq}/metadata"), keys).await.expect(200);
    }
    backend.request(Method::DELETE, &id).send().await.unwrap();
    let all = backend.get(&format!("{id}/events?media=link")).await.text;

    for view in VIEWS {
        let page = client(token("reader", json!({"conversation": id, "see": view, "metadata": ["rating"]})));
        let mut stream = Events::open(&page, &id, "?cursor=0&media=link", None).await;
        let mut frames = [String::new(), String::new()];
        while let Some((_, frame)) = stream.next().await {
            frames[usize::from(frame["type"] == "metadata")] += &frame.to_string();
        }
        check(&frames[1], view, "metadata frames");
        for seen in [&page.get(&format!("{id}/events?media=link")).await.text, &frames[0]] {
            check(seen, view, "patched keys");
            let mut files = String::new();
            for link in links_in(seen) {
                files += &get(&anybody(), link).await.text;
            }
            check(&files, view, "files by link");
        }
        let mut files = String::new();
        for link in links_in(&all) {
            files += &get(&page, link.split_once('?').unwrap().0).await.text;
        }
        check(&files, view, "files by path");
    }
}

#[tokio::test]
async fn no_response_or_frame_has_what_the_view_hides() {
    let backend = client(ROOT);
    let seed = seed();
    let mut rng = Rng::new(seed);
    for (format, mut events) in messages() {
        let id = format!("acme/{}/chat", fresh("views"));
        let path = in_path(&id);
        backend.put(&path, json!({"metadata": {"title": "§text", "plan": "§all"}})).await.expect(201);
        // These follow at the same time, so that frames which one view has made are there for the others.
        let mut live = Vec::new();
        for view in VIEWS.iter().rev().chain(&VIEWS) {
            let page = client(token("acme", json!({"conversation": id, "see": view})));
            live.push((view, Events::open(&page, &path, "", None).await));
        }
        add_new_fields(&mut events, &mut rng);
        backend.post(&path, json!({"events": events, "format": format})).await.expect(201);
        backend.post(&path, json!({"event": {"role": "critic", "content": "§all"}})).await.expect(201);
        // Views must hide the same in patched metadata and in the copies of a switch.
        for (seq, keys) in [(1, json!({"title": "§all"})), (2, json!({"note": "§messages"}))] {
            backend.send(Method::PATCH, &format!("{path}/events/{seq}/metadata"), keys).await.expect(200);
        }
        for route in ["rewind", "switch"] {
            backend.send(Method::POST, &format!("{path}/{route}"), json!({"to_seq": 1})).await.expect(200);
        }
        check_search_and_shares(&id, &format!("{format} (FASTPACA_SEED={seed})")).await;
        let summary = json!({"to_seq": 1, "replacement": [{"role": "user", "content": "§all"}]});
        backend.send(Method::POST, &format!("{path}/compact"), summary).await.expect(200);
        backend.send(Method::PATCH, &format!("{path}/metadata"), json!({"notes": "§all"})).await.expect(200);
        backend.request(Method::DELETE, &path).send().await.unwrap();

        let what = format!("{format} (FASTPACA_SEED={seed})");
        for view in VIEWS {
            let seen = everything(&id, format, view).await;
            check(&seen, view, &what);
            for field in
                ["token_budget", "policy", "used_tokens", r#""type":"compaction""#, r#""type":"gap""#]
            {
                assert!(view == "all" || !seen.contains(field), "{field} in {what} as {view}");
            }
        }
        for (view, mut stream) in live {
            let mut seen = String::new();
            while let Some((_, frame)) = stream.next().await {
                seen += &frame.to_string();
            }
            check(&seen, view, &format!("live frames of {what}"));
        }
    }
}

#[tokio::test]
async fn cursors_pass_over_hidden_events_and_etags_depend_on_the_view() {
    let id = fresh("holes");
    let backend = client(ROOT);
    let roles = ["system", "user", "system", "system", "assistant"];
    let events = roles.iter().enumerate().map(|(at, role)| {
        json!({"id": format!("m{}", at + 1), "role": role, "parts": [{"type": "text", "text": "Hello"}]})
    });
    backend
        .post(&id, json!({"events": Vec::from_iter(events), "format": "ai-sdk", "create": {}}))
        .await
        .expect(201);
    let with = |more: Value| {
        let mut claims = json!({"conversation": id});
        claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        client(token("reader", claims))
    };
    let page = with(json!({}));
    let read = async |query: &str| page.get(&format!("{id}/{query}")).await.json;
    assert_eq!(page.seqs(&read("events").await), [2, 5]);
    assert_eq!(
        read("events?cursor=2&limit=2").await,
        json!({"events": [], "next_cursor": 4, "has_more": true})
    );
    let tail = read("tail?limit=3").await;
    assert_eq!((page.seqs(&tail), &tail["next_offset"]), (vec![5], &json!(3)));
    for (hidden, missing) in
        [("events/1", "events/9"), ("events?id=m3", "events?id=m9"), ("events?after=m3", "events?after=m9")]
    {
        assert_eq!(read(hidden).await, read(missing).await, "{hidden}");
    }

    let etag = async |caller: Client| caller.get(&id).await.expect(200).header("etag").to_owned();
    let mut etags = std::collections::BTreeSet::from([etag(backend).await]);
    for view in [json!({}), json!({}), json!({"see": "messages"}), json!({"metadata": ["title"]})] {
        etags.insert(etag(with(view)).await);
    }
    assert_eq!(etags.len(), 4, "{etags:?}");
}
