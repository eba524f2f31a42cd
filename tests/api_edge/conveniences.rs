//! What makes a chat page easier to write: quiet renames, notes on messages, misspelled names, and `GET /`.

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::{tool_call, tool_result};

use crate::harness::{Client, fresh};

const IGNORED: &str = "fastpaca-ignored";

async fn listed(client: &Client, query: &str) -> Vec<Value> {
    let page = Response::of(client.raw(Method::GET, &format!("/v1/conversations?{query}"))).await.expect(200);
    assert_eq!(page.header(IGNORED), "");
    page.json["conversations"].as_array().unwrap().iter().map(|listed| listed["id"].clone()).collect()
}

#[tokio::test]
async fn an_untouched_conversation_keeps_its_position_and_its_dates() {
    let client = Client::shared();
    let user = fresh("user");
    let old = fresh("old");
    let new = fresh("new");
    for (id, date) in [(&old, "2001-01-01T00:00:00.000Z"), (&new, "2002-01-01T00:00:00.000Z")] {
        let settings = json!({"metadata": {"user": user}, "created_at": date, "updated_at": date});
        client.put(id, settings).await.expect(201);
    }
    let path = format!("{old}/metadata?touch=false");
    let renamed = client.send(Method::PATCH, &path, json!({"title": "Taxes"})).await.expect(200).json;
    assert_eq!((&renamed["version"], &renamed["metadata"]["title"]), (&json!(1), &json!("Taxes")));
    assert_eq!(renamed["updated_at"], "2001-01-01T00:00:00.000Z");
    let query = format!("order=updated&metadata[user]={user}");
    assert_eq!(listed(&client, &query).await, [json!(new), json!(old)]);
    client.send(Method::PATCH, &format!("{old}/metadata"), json!({"title": "Tax"})).await.expect(200);
    assert_eq!(listed(&client, &query).await, [json!(old), json!(new)]);
}

#[tokio::test]
async fn an_event_of_data_parts_is_kept_but_never_shown_to_a_model() {
    let client = Client::shared();
    let id = fresh("rated");
    client.create(&id).await;
    let call = tool_call("c", "look", "{}");
    let note =
        |role| json!({"role": role, "parts": [{"type": "data-rating", "data": {"seq": 2, "stars": 5}}]});
    let events = [
        json!({"role": "user", "content": "Look."}),
        json!({"role": "assistant", "tool_calls": [call]}),
        note("user"),
        tool_result("c", "Seen."),
        note("assistant"),
    ];
    client.post(&id, json!({"events": events})).await.expect(201);
    let log = client.get(&client.log(&id)).await.expect(200).json;
    assert_eq!(client.entries(&log)[2]["parts"], note("user")["parts"]);
    let window = client.get(&format!("{id}/window")).await.expect(200).json;
    let shown = window["messages"].as_array().unwrap();
    assert_eq!(shown.iter().map(|message| message["seq"].clone()).collect::<Vec<_>>(), [1, 2, 4]);
    let tokens = shown.iter().map(|message| message["token_count"].as_u64().unwrap());
    assert_eq!(window["used_tokens"], tokens.sum::<u64>());
    for format in crate::reduced::FORMATS {
        let request = client.get(&format!("{id}/window?format={format}")).await.expect(200).text;
        assert!(request.contains("Seen.") && !request.contains("stars"), "{request}");
    }
}

#[tokio::test]
async fn camel_case_counts_and_unknown_names_are_listed() {
    let client = Client::shared();
    let id = fresh("camel");
    let settings = json!({"tokenBudget": 500, "triggerRatio": 0.1, "trigger_ratio": 0.5, "expiresInSeconds": null,
                          "budget\n€": 1, "policy": {"config": {"maxTokens": 300}}});
    let created = client.put(&id, settings).await.expect(201);
    assert_eq!(created.header(IGNORED), "expiresInSeconds, budget%0A%E2%82%AC, triggerRatio");
    let set =
        ["token_budget", "trigger_ratio", "expires_in_seconds", "policy"].map(|name| &created.json[name]);
    assert_eq!(json!(set), json!([500, 0.5, null, {"config": {"max_tokens": 300}}]));

    // A long body is parsed on another thread.
    let event = json!({"role": "user", "content": "word ".repeat(20_000)});
    let body = json!({"event": event, "idempotencyKey": "k", "mood": 1});
    assert_eq!(client.post(&id, body.clone()).await.expect(201).header(IGNORED), "mood");
    assert_eq!(client.post(&id, body).await.expect(200).json["deduped"], true);
    client.post(&id, json!({"event": event, "ifVersion": 0})).await.fails(409, "conflict");
    let nested = fresh("nested");
    client.post(&nested, json!({"event": event, "create": {"tokenBudget": 7}})).await.expect(201);
    assert_eq!(client.get(&nested).await.json["token_budget"], 7);

    let window =
        client.get(&format!("{id}/window?budgetTokens=90000&budget=1&explain=true")).await.expect(200);
    assert_eq!((window.header(IGNORED), &window.json["messages"][0]["seq"]), ("budget", &json!(1)));
    let window = client.get(&format!("{id}/window?budgetTokens=90000&budget_tokens=9")).await.expect(200);
    assert_eq!((window.header(IGNORED), &window.json["used_tokens"]), ("budgetTokens", &json!(0)));
}

#[tokio::test]
async fn an_unknown_name_is_rejected_where_ignoring_it_does_harm() {
    let client = Client::shared();
    let id = fresh("misspelt");
    client.create(&id).await;
    client.say(&id, "Hello", 1).await;
    let list = async |query: &str| {
        support::client::Response::of(client.raw(Method::GET, &format!("/v1/conversations?{query}"))).await
    };
    for (query, suggested) in [
        ("user=ana", "metadata.user="),
        ("metadata_user=ana&q=hello", "metadata.user="),
        ("owned_by=ana&queue=due&wait=60", "metadata.KEY="),
    ] {
        assert!(list(query).await.fails(400, "invalid_request").contains(suggested), "{query}");
    }
    let harmless = list("limit=1&_=1798300000&signal=x&onConnection=x").await.expect(200);
    assert_eq!(harmless.header(IGNORED), "_, signal, onConnection");

    let event = json!({"role": "user", "content": "Hi"});
    for (method, rest, body, suggested) in [
        (Method::DELETE, "?purge=true", json!({}), "erase=true"),
        (Method::DELETE, "?erase=true&seq=1", json!({}), "/events/SEQ"),
        (Method::DELETE, "", json!({"erase": true}), "erase=true"),
        (Method::DELETE, "/events/1?dry_run=true", json!({}), "dry_run"),
        (Method::DELETE, "/queue/1?dry_run=true", json!({}), "dry_run"),
        (Method::DELETE, "/retention?dry_run=true", json!({}), "dry_run"),
        (Method::PUT, "", json!({"token_budget": 9, "expiresAt": "2999-01-01T00:00:00Z"}), "expires_at"),
        (
            Method::POST,
            "/events",
            json!({"event": event, "create": {"expiresInSeconds": 9}}),
            "expires_in_seconds",
        ),
        (Method::POST, "/events", json!({"event": event, "owned_by": {"user": "ben"}}), "handle"),
        (Method::POST, "/events", json!({"event": event, "create": {"ownedBy": {"user": "ben"}}}), "handle"),
    ] {
        let why = client.send(method, &format!("{id}{rest}"), body).await.fails(400, "invalid_request");
        assert!(why.contains(suggested), "{rest}: {why}");
    }
    assert_eq!(client.get(&id).await.expect(200).json["version"], 1, "nothing was done");

    let body = json!({"event": event, "owned_by": null, "metadata": {"owned_by": "ana", "expiresAt": 1}});
    client.post(&id, body).await.expect(201);
    let body = json!({"ifVersion": 3, "erase": null, "signal": {}, "_method": "DELETE"});
    client.send(Method::DELETE, &format!("{id}?_=1"), body).await.expect(204);
}

#[tokio::test]
async fn an_unset_time_changes_nothing() {
    let client = Client::shared();
    let id = fresh("unset");
    let before = client.put(&id, json!({"expires_at": "2999-01-01T00:00:00Z"})).await.expect(201).json;
    let texts = ["0001-01-01T00:00:00Z", "0001-01-01T00:00:00", "0000-12-31T16:07:02-07:52"];
    for unset in texts.map(Value::from).into_iter().chain([json!(-62_135_596_800_i64)]) {
        let times = json!({"expires_at": unset, "created_at": unset, "updated_at": unset});
        assert_eq!(client.put(&id, times).await.expect(200).json, before, "{unset}");
    }
    for epoch in [json!("1970-01-01T00:00:00Z"), json!("1970-01-01T01:00:00+01:00"), json!(0)] {
        let dates = json!({"created_at": epoch, "updated_at": epoch});
        assert_eq!(client.put(&id, dates).await.expect(200).json, before, "{epoch}");
        client.put(&id, json!({"expires_at": epoch})).await.fails(400, "invalid_request");
    }
    let sliding = json!({"expires_at": "0001-01-01T00:00:00Z", "expires_in_seconds": 600});
    assert_eq!(client.put(&id, sliding).await.expect(200).json["expires_in_seconds"], 600);
}

#[tokio::test]
async fn dates_may_lack_a_zone_or_be_in_milliseconds() {
    let client = Client::shared();
    for date in [json!("2001-02-03T04:05:06"), json!("2001-02-03 04:05:06"), json!(981_173_106_000_u64)] {
        let id = fresh("dated");
        let created = client.put(&id, json!({"created_at": date})).await.expect(201).json;
        assert_eq!(created["created_at"], "2001-02-03T04:05:06.000Z");
        let event = json!({"role": "user", "content": "a", "created_at": date});
        client.post(&id, json!({"event": event, "format": "openai-chat"})).await.expect(201);
        let log = client.get(&format!("{}?format=openai-chat", client.log(&id))).await.expect(200).json;
        assert_eq!(client.entries(&log)[0]["created_at"], date);
        let request = client.get(&format!("{id}/window?format=openai-chat")).await.expect(200).text;
        assert!(!request.contains("created_at"), "{request}");
    }
}

#[tokio::test]
async fn the_root_leads_browsers_to_the_console_and_programs_to_the_api() {
    let client = Client::shared();
    let root = Response::of(client.raw(Method::GET, "/")).await.expect(200).json;
    assert_eq!(root["version"], env!("CARGO_PKG_VERSION"));
    for link in root["links"].as_object().unwrap().values() {
        Response::of(client.raw(Method::GET, link.as_str().unwrap())).await.expect(200);
    }
    let browser = client.raw(Method::GET, "/").header("accept", "text/html,*/*;q=0.8");
    assert_eq!(browser.send().await.unwrap().url().path(), "/console");
}
