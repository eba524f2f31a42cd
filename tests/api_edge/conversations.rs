//! Creating, describing, deleting and listing conversations, and their metadata.

use std::time::{Duration, Instant};

use fastpaca::conversation::ConversationId;
use fastpaca::shards::placement::group_of;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::{Client, TestServer, fresh, shared};

#[tokio::test]
async fn a_conversation_is_created_with_defaults_then_updated() {
    let client = Client::shared();
    let id = fresh("defaults");
    let created = client.put(&id, json!({})).await.expect(201).json;
    assert_eq!(created["id"], json!(id));
    assert_eq!(created["token_budget"], 8_000);
    assert_eq!(created["trigger_ratio"], 0.7);
    assert_eq!(created["policy"], json!({"strategy": "last_n", "config": {"limit": 400}}));
    assert_eq!(created["metadata"], json!({}));
    assert_eq!(
        (&created["status"], &created["version"], &created["last_seq"]),
        (&json!("active"), &json!(0), &json!(0))
    );
    assert!(created["created_at"].as_str().unwrap().ends_with('Z'));
    assert_eq!(created["created_at"], created["updated_at"]);
    assert_eq!(client.get(&id).await.expect(200).json, created);

    let unchanged = client.put(&id, json!({"token_budget": 8000})).await.expect(200).json;
    assert_eq!(unchanged, created, "what changes nothing changes no version");
    let changed = client.put(&id, json!({"token_budget": 9000, "metadata": {"a": 1}})).await.expect(200).json;
    assert_eq!((&changed["version"], &changed["token_budget"]), (&json!(1), &json!(9_000)));
    let kept = client.put(&id, json!({"trigger_ratio": 0.5})).await.expect(200).json;
    assert_eq!(
        (&kept["token_budget"], &kept["metadata"]),
        (&json!(9_000), &json!({"a": 1})),
        "omitted fields stay"
    );
}

#[tokio::test]
async fn the_body_of_a_put_may_be_absent() {
    let client = Client::shared();
    let response = client.request(Method::PUT, &fresh("bare")).send().await.unwrap();
    assert_eq!(response.status(), 201);
}

#[tokio::test]
async fn ids_are_checked() {
    let client = Client::shared();
    for id in ["A-z_0.9~:@", "a+b!", "%C3%A9t%C3%A9", &"x".repeat(512), &"%F0%9F%A6%99".repeat(128)] {
        let response = client.put(id, json!({})).await;
        assert!(response.is_success(), "{}", response.text);
    }
    for id in ["a%00b", "a%0Ab", "a%C2%85b", "%FF", &"x".repeat(513), &"%C3%A9".repeat(257)] {
        for (method, path) in [
            (Method::GET, "/tail".to_owned()),
            (Method::PUT, id.to_owned()),
            (Method::GET, id.to_owned()),
            (Method::GET, client.log(id)),
            (Method::POST, client.log(id)),
            (Method::GET, format!("{id}/window")),
            (Method::GET, format!("{id}/stream")),
        ] {
            let message = client.send(method, &path, json!({})).await.fails(400, "invalid_id");
            assert!(message.starts_with("A conversation"), "{message}");
        }
    }
}

#[tokio::test]
async fn dates_of_elsewhere_are_kept() {
    let client = Client::shared();
    let id = fresh("dated");
    let dates = json!({"created_at": "2001-02-03T04:05:06.000Z", "updated_at": "2002-02-03T04:05:06.000Z"});
    let created = client.put(&id, dates.clone()).await.expect(201).json;
    for date in ["created_at", "updated_at"] {
        assert_eq!(created[date], dates[date]);
    }
    client.say(&id, "back again", 1).await;
    // Some clients change what they have read, and send it back as a whole.
    let mut read = client.get(&id).await.expect(200).json;
    assert!(read["updated_at"].as_str() > dates["updated_at"].as_str());
    read["token_budget"] = json!(900);
    let changed = client.put(&id, read.clone()).await.expect(200).json;
    assert_eq!((&changed["version"], &changed["created_at"]), (&json!(2), &dates["created_at"]));
    assert!(changed["updated_at"].as_str() >= read["updated_at"].as_str());
}

/// Waits until a conversation is gone, and returns how long that took.
async fn gone(client: &Client, id: &str, since: Instant) -> Duration {
    while client.get(id).await.status != 404 {
        assert!(since.elapsed() < Duration::from_secs(60), "{id} is still there");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    since.elapsed()
}

#[tokio::test]
async fn a_conversation_is_erased_when_its_time_is_over() {
    let second = Duration::from_secs(1);
    let client = Client::shared();
    // A busy machine may need more than one attempt to be on time.
    for attempt in 0.. {
        let kept = fresh("kept");
        let id = fresh("expiring");
        client.put(&kept, json!({"expires_in_seconds": 1})).await.expect(201);
        client.put(&kept, json!({"expires_in_seconds": null})).await.expect(200);
        let begun = Instant::now();
        let created = client.put(&id, json!({"expires_in_seconds": 1})).await.expect(201).json;
        assert_eq!(created["expires_in_seconds"], 1);
        let lasted = gone(&client, &id, begun).await;
        assert!(lasted > second.mul_f32(0.99), "{lasted:?}");
        let kept = client.get(&kept).await.expect(200).json;
        assert_eq!((&kept["expires_in_seconds"], &kept["expires_at"]), (&Value::Null, &Value::Null));
        if lasted < 2 * second {
            break;
        }
        assert!(attempt < 5, "the last one took {lasted:?}");
    }
}

#[tokio::test]
async fn a_conversation_may_end_at_a_date() {
    let client = Client::shared();
    let id = fresh("dated-end");
    let far = json!({"expires_at": "2999-01-01T00:00:00.000Z"});
    let created = client.put(&id, far.clone()).await.expect(201).json;
    assert_eq!(created["expires_at"], far["expires_at"]);
    client.say(&id, "changes nothing about that", 1).await;
    let read = client.get(&id).await.expect(200).json;
    assert_eq!(read["expires_at"], far["expires_at"]);
    assert_eq!(client.put(&id, read.clone()).await.expect(200).json, read, "sent back as it was read");
    let both = json!({"expires_at": far["expires_at"], "expires_in_seconds": 5});
    client.put(&id, both).await.fails(400, "invalid_request");
    client.put(&id, json!({"expires_at": "2001-01-01T00:00:00Z"})).await.expect(200);
    gone(&client, &id, Instant::now()).await;
    // The same settings may come with the first event.
    let id = fresh("brief");
    let event = json!({"role": "user", "content": "Hi."});
    let brief = json!({"event": event, "create": {"expires_in_seconds": 1}});
    client.post(&id, brief.clone()).await.expect(201);
    gone(&client, &id, Instant::now()).await;
    // Somebody returns just after the end.
    client.post(&id, brief).await.expect(201);
}

#[tokio::test]
async fn settings_are_validated() {
    let client = Client::shared();
    let id = fresh("settings");
    for (body, field) in [
        (json!({"token_budget": "1"}), "token_budget"),
        (json!({"trigger_ratio": []}), "trigger_ratio"),
        (json!({"policy": 1}), "policy"),
        (json!({"policy": {"strategy": 1}}), "policy.strategy"),
        (
            json!({"policy": {"strategy": "skip_parts", "config": {"skip_kinds": "tool"}}}),
            "policy.config.skip_kinds",
        ),
        (json!({"metadata": 1}), "metadata"),
    ] {
        let message = client.put(&id, body).await.fails(400, "invalid_request");
        assert!(message.starts_with(field), "{message}");
    }
    client.get(&id).await.fails(404, "not_found");
    let put = client.put(&id, json!({"policy": {"strategy": "manual", "x": {"y": 1e2}}})).await.expect(201);
    assert!(
        put.text.contains(r#""policy":{"strategy":"manual","x":{"y":100.0}}"#),
        "as received: {}",
        put.text
    );
}

#[tokio::test]
async fn deleting_tombstones() {
    let client = Client::shared();
    let id = fresh("deleted");
    client.send(Method::DELETE, &id, json!({})).await.fails(404, "not_found");
    client.create(&id).await;
    client.say(&id, "kept", 1).await;
    for _ in 0..2 {
        let response = client.request(Method::DELETE, &id).send().await.unwrap();
        assert_eq!(response.status(), 204);
        assert_eq!(response.bytes().await.unwrap().len(), 0);
    }
    let described = client.get(&id).await.expect(200).json;
    assert_eq!((&described["status"], &described["version"]), (&json!("tombstoned"), &json!(2)));
    assert_eq!(client.seqs(&client.get(&client.log(&id)).await.expect(200).json), [1], "reads go on");
    let event = json!({"event": {"role": "user", "content": "a"}});
    client.post(&id, event).await.fails(409, "tombstoned");
    client.put(&id, json!({"token_budget": 5})).await.fails(409, "tombstoned");
    client.send(Method::PATCH, &format!("{id}/metadata"), json!({"a": 1})).await.fails(409, "tombstoned");
    let replacement = json!({"replacement": [{"role": "system", "content": "s"}]});
    client.send(Method::POST, &format!("{id}/compact"), replacement).await.fails(409, "tombstoned");
}

#[tokio::test]
async fn metadata_is_merged() {
    let client = Client::shared();
    let id = fresh("metadata");
    let path = format!("{id}/metadata");
    client.send(Method::PATCH, &path, json!({"a": 1})).await.fails(404, "not_found");
    client.put(&id, json!({"metadata": {"a": 1, "b": {"c": 2}}})).await.expect(201);
    let patched =
        client.send(Method::PATCH, &path, json!({"a": null, "b": 3, "d": "x"})).await.expect(200).json;
    assert_eq!((&patched["metadata"], &patched["version"]), (&json!({"b": 3, "d": "x"}), &json!(1)));
    let same = client.send(Method::PATCH, &path, json!({"a": null, "b": 3})).await.expect(200).json;
    assert_eq!(same["version"], 1, "what changes nothing changes no version");
    for wrong in [json!([]), json!(1), json!("a")] {
        client.send(Method::PATCH, &path, wrong).await.fails(400, "invalid_request");
    }
}

#[tokio::test]
async fn the_long_forms_of_requests_are_understood() {
    let client = Client::shared();
    let id = fresh("first");
    let policy = json!({"strategy": "last_n", "config": {"limit": 400, "trigger_ratio": 0.7}});
    client.put(&id, json!({"token_budget": 1_000_000, "policy": policy})).await.expect(201);
    let parts = json!([{"type": "text", "text": "Checking now"}]);
    let message = json!({"role": "assistant", "parts": parts, "metadata": {"reasoning": "asked"}});
    let body = json!({"event": message, "idempotency_key": "msg-045", "if_version": 0});
    let appended = client.post(&id, body).await.expect(201).json;
    assert_eq!((&appended["seq"], &appended["version"]), (&json!(1), &json!(1)));
    let page = client.get(&format!("{id}/events?from_seq=-100")).await.expect(200).json;
    assert_eq!(client.entries(&page)[0]["parts"], parts);
    let window = client.get(&format!("{id}/window?budget_tokens=500000&if_version=1")).await.expect(200).json;
    assert_eq!(window["messages"][0]["parts"], parts);
    let customer = json!({"customer": "acme-corp", "priority": "gold"});
    let patch = json!({"metadata": customer});
    let patched = client.send(Method::PATCH, &format!("{id}/metadata"), patch).await.expect(200).json;
    assert_eq!(patched["metadata"], customer);
    let missing = client.get("absent/window").await.fails(404, "not_found");
    assert_eq!(missing, "Conversation not found");
}

#[tokio::test]
async fn metadata_that_grows_too_long_is_rejected_alike() {
    let client = Client::shared();
    let id = fresh("long-metadata");
    let half = "x".repeat(40_000);
    let whole = client.put(&id, json!({"metadata": {"a": half, "b": half}})).await;
    client.put(&id, json!({"metadata": {"a": half}})).await.expect(201);
    let merged = client.send(Method::PATCH, &format!("{id}/metadata"), json!({"b": half})).await;
    for rejected in [whole, merged] {
        rejected.fails(413, "too_large");
        assert_eq!(rejected.json["limit_bytes"], 65_536);
    }
}

#[tokio::test]
async fn a_filter_takes_values_as_they_are_shown() {
    let client = Client::shared();
    let id = fresh("verbatim-filter");
    let metadata = r#"{"long":12345678901234567890123,"exp":1e2,"on":true,"text":"a\u00e9","digits":"7"}"#;
    let body = format!(r#"{{"metadata":{metadata}}}"#);
    let request = client.request(Method::PUT, &id).header("content-type", "application/json").body(body);
    support::client::Response::of(request).await.expect(201);
    for (filter, matches) in [
        ("long=12345678901234567890123", true),
        ("exp=1e2", true),
        ("exp=100.0", false),
        ("on=true", true),
        ("text=a%C3%A9", true),
        ("digits=7", true),
        ("digits=8", false),
        ("absent=null", false),
    ] {
        let found = ids(&client, &format!("?prefix={id}&metadata.{filter}")).await;
        assert_eq!(found == [id.clone()], matches, "{filter}");
    }
}

#[tokio::test]
async fn listing_pages_in_id_order_with_filters() {
    let client = Client::shared();
    let prefix = fresh("listed");
    for n in 0..5 {
        let metadata = json!({"n": n, "kind": if n % 2 == 0 { "even" } else { "odd" }});
        client.put(&format!("{prefix}:{n}"), json!({"metadata": metadata})).await.expect(201);
    }
    client.request(Method::DELETE, &format!("{prefix}:4")).send().await.unwrap();
    let all = ids(&client, &format!("?prefix={prefix}:")).await;
    let expected: Vec<String> = (0..5).map(|n| format!("{prefix}:{n}")).collect();
    assert_eq!(all, expected);
    assert_eq!(ids(&client, &format!("?prefix={prefix}:&limit=2")).await, expected, "page by page");
    let select = |wanted: &[usize]| wanted.iter().map(|n| expected[*n].clone()).collect::<Vec<_>>();
    assert_eq!(ids(&client, &format!("?prefix={prefix}:&status=tombstoned")).await, select(&[4]));
    assert_eq!(ids(&client, &format!("?prefix={prefix}:&status=active")).await, select(&[0, 1, 2, 3]));
    assert_eq!(ids(&client, &format!("?prefix={prefix}:&metadata.kind=odd")).await, select(&[1, 3]));
    assert_eq!(
        ids(&client, &format!("?prefix={prefix}:&metadata.kind=odd&metadata.n=3")).await,
        select(&[3])
    );
    for (query, name) in [
        ("limit=0", "limit"),
        ("limit=1001", "limit"),
        ("status=gone", "status"),
        ("cursor=a*b", "cursor"),
        ("cursor=a%00b", "cursor"),
        ("order=updated&cursor=a", "cursor"),
        ("order=newest", "order"),
    ] {
        let response = list(&client, &format!("?{query}")).await;
        assert!(response.fails(400, "invalid_request").starts_with(name));
    }
}

#[tokio::test]
async fn the_newest_conversations_come_first() {
    let indexed = TestServer::start(|config| config.indexed_metadata = vec!["user".into()]);
    for address in [indexed.address, shared()] {
        let client = Client::new(address);
        let prefix = fresh("newest");
        for n in 0..12 {
            let metadata = json!({"user": n % 3, "kind": if n % 2 == 0 { "even" } else { "odd" }});
            client.put(&format!("{prefix}:{n:02}"), json!({"metadata": metadata})).await.expect(201);
        }
        for n in [7, 3, 7, 4] {
            client.say(&format!("{prefix}:{n:02}"), "back again", 1).await;
        }
        let all = list(&client, &format!("?prefix={prefix}:")).await.expect(200).json;
        let mut all = all["conversations"].as_array().unwrap().clone();
        // Conversations of the same millisecond stay in the order of their ids.
        all.sort_by(|a, b| b["updated_at"].as_str().cmp(&a["updated_at"].as_str()));
        let expected = |wanted: &dyn Fn(&Value) -> bool| {
            let wanted = all.iter().filter(|conversation| wanted(&conversation["metadata"]));
            wanted.map(|conversation| conversation["id"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        let query = format!("?order=updated&prefix={prefix}:");
        for limit in [1, 5, 100] {
            let query = format!("{query}&limit={limit}");
            assert_eq!(ids(&client, &query).await, expected(&|_| true));
            let of_user = ids(&client, &format!("{query}&metadata.user=1")).await;
            assert_eq!(of_user, expected(&|metadata| metadata["user"] == 1));
            let both = ids(&client, &format!("{query}&metadata.kind=odd&metadata.user=1")).await;
            assert_eq!(both, expected(&|metadata| metadata["user"] == 1 && metadata["kind"] == "odd"));
            let mut by_id = ids(&client, &format!("?prefix={prefix}:&limit={limit}&metadata.user=1")).await;
            assert!(by_id.is_sorted());
            by_id.sort_by_key(|id| of_user.iter().position(|other| other == id));
            assert_eq!(by_id, of_user);
        }

        // What changes while pages are read is not on the next page, but at the top of the next listing.
        let page = list(&client, &format!("{query}&limit=4")).await.expect(200).json;
        let moved = expected(&|_| true)[8].clone();
        client.say(&moved, "meanwhile", 1).await;
        let cursor = page["next_cursor"].as_str().unwrap();
        let other_order = list(&client, &format!("?cursor={cursor}")).await;
        assert!(other_order.fails(400, "invalid_request").contains("same order"));
        let rest = list(&client, &format!("{query}&cursor={cursor}")).await.expect(200).json;
        let rest = rest["conversations"].as_array().unwrap().iter();
        let rest: Vec<&str> = rest.map(|conversation| conversation["id"].as_str().unwrap()).collect();
        let left: Vec<String> = expected(&|_| true).into_iter().skip(4).filter(|id| *id != moved).collect();
        assert_eq!(rest, left);
        assert_eq!(ids(&client, &query).await[0], moved);
    }
}

#[tokio::test]
async fn a_page_is_full_although_its_ids_are_in_one_group() {
    let client = Client::shared();
    let prefix = fresh("skewed");
    let is_in_first_group = |id: &String| group_of(&ConversationId::parse(id).unwrap()) == 0;
    let all = Vec::from_iter((0..).map(|n| format!("{prefix}:{n:06}")).filter(is_in_first_group).take(25));
    for id in &all {
        client.create(id).await;
    }
    let query = format!("?prefix={prefix}:&limit=20");
    let page = list(&client, &query).await.expect(200).json;
    assert_eq!(page["conversations"].as_array().unwrap().len(), 20);
    assert_eq!(ids(&client, &query).await, all);
}

async fn list(client: &Client, query: &str) -> support::client::Response {
    let path = format!("/v1/conversations{query}");
    support::client::Response::of(client.raw(Method::GET, &path)).await
}

/// The ids on all pages.
async fn ids(client: &Client, query: &str) -> Vec<String> {
    let mut ids = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = list(client, &format!("{query}{cursor}")).await.expect(200).json;
        let items = page["conversations"].as_array().unwrap();
        ids.extend(items.iter().map(|item| item["id"].as_str().unwrap().to_owned()));
        match &page["next_cursor"] {
            Value::String(next) => cursor = format!("&cursor={next}"),
            _ => return ids,
        }
    }
}

#[tokio::test]
async fn every_write_takes_if_version_in_the_body_and_in_the_query() {
    let client = Client::shared();
    let id = fresh("guarded");
    client.create(&id).await;
    client.say(&id, "a", 1).await;
    let event = json!({"role": "user", "content": "b"});
    for (method, path, mut body) in [
        (Method::PUT, "?", json!({"token_budget": 5})),
        (Method::PATCH, "/metadata?", json!({"metadata": {"a": 1}})),
        (Method::POST, "/events?", json!({"event": event})),
        (Method::POST, "/compact?", json!({"replacement": [event]})),
        (Method::POST, "/rewind?", json!({"to_seq": 0})),
        (Method::DELETE, "/events/1?", json!({})),
        (Method::DELETE, "?", json!({})),
        (Method::DELETE, "?erase=true&", json!({})),
    ] {
        let path = format!("{id}{path}");
        let guarded = format!("{path}if_version=7");
        client.send(method.clone(), &guarded, body.clone()).await.expect(409);
        for (version, path, status) in
            [(json!(7), &path, 409), (json!("7"), &path, 400), (json!(1), &guarded, 400)]
        {
            body["if_version"] = version;
            client.send(method.clone(), path, body.clone()).await.expect(status);
        }
    }
    assert_eq!(client.get(&id).await.expect(200).json["version"], 1);
}

#[tokio::test]
async fn the_order_by_creation_ignores_later_changes() {
    let client = Client::shared();
    let user = fresh("creator");
    for (name, year) in [("a", 2022), ("b", 2020), ("c", 2021), ("d", 2023)] {
        let settings = json!({"created_at": format!("{year}-01-01T00:00:00Z"), "metadata": {"user": user}});
        client.put(&format!("{user}-{name}"), settings).await.expect(201);
    }
    client.put(&format!("{user}-d"), json!({"created_at": "2019-01-01T00:00:00Z"})).await.expect(200);
    let list = |query: String| {
        support::client::Response::of(client.raw(Method::GET, &format!("/v1/conversations?{query}")))
    };
    for filter in [format!("metadata.user={user}"), format!("prefix={user}-")] {
        let mut names = String::new();
        let mut cursor = String::new();
        loop {
            client.say(&format!("{user}-b"), "changed", 1).await;
            let page = list(format!("order=created&limit=1&{filter}{cursor}")).await.expect(200).json;
            names.extend(
                page["conversations"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .filter_map(|it| it["id"].as_str()?.chars().last()),
            );
            let Some(next) = page["next_cursor"].as_str() else { break };
            cursor = format!("&cursor={next}");
            list(format!("order=updated{cursor}")).await.fails(400, "invalid_request");
        }
        assert_eq!(names, "acbd", "{filter}");
    }
}
