//! Recall across chats on one node. `access/others.rs` tests that users stay apart.

use std::time::Duration;

use fastpaca::conversation::ConversationId;
use fastpaca::shards::placement::group_of;
use reqwest::Method;
use serde_json::{Value, json};
use support::messages::{calling, said, tool_call, tool_result, user};
use support::until;

use crate::harness::{Client, fresh};

/// The chats of one user, and the one that searches them.
struct User {
    client: Client,
    name: String,
    calling: String,
}

impl User {
    async fn new() -> User {
        let user = User { client: Client::shared(), name: fresh("user"), calling: fresh("calling") };
        user.client.put(&user.calling, json!({"metadata": {"user": user.name}})).await.expect(201);
        user
    }

    async fn chat(&self, events: Value) -> String {
        // Chats that are created in the same millisecond are ordered by their IDs.
        tokio::time::sleep(Duration::from_millis(2)).await;
        let id = fresh("other");
        let body = json!({"create": {"metadata": {"user": self.name}}, "events": events});
        self.client.post(&id, body).await.expect(201);
        id
    }

    async fn search(&self, query: &str) -> Value {
        let path = format!("{}/others?metadata.user={}&{query}", self.calling, self.name);
        self.client.get(&path).await.expect(200).json
    }

    async fn expand(&self, results: &[&Value]) -> Value {
        let path = format!("{}/others/expand?metadata.user={}", self.calling, self.name);
        self.client.send(Method::POST, &path, json!({"references": results})).await.expect(200).json
    }

    async fn text(&self, query: &str) -> String {
        let found = self.search(query).await;
        self.expand(&[&found["result"]]).await["texts"][0].as_str().unwrap().to_owned()
    }
}

fn sources(found: &Value) -> Vec<&str> {
    found["hits"].as_array().unwrap().iter().map(|hit| hit["conversation"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn every_loss_of_a_source_ends_its_excerpt() {
    let losses = [
        (Method::DELETE, "?erase=true", json!({})),
        (Method::DELETE, "", json!({})),
        (Method::PUT, "", json!({"expires_in_seconds": 1})),
        (Method::DELETE, "/events/3", json!({})),
        (Method::PUT, "/events/3", json!({"event": user("My passport is X-0000.")})),
        (Method::POST, "/compact", json!({"from_seq": 3, "to_seq": 3, "replacement": []})),
        (Method::POST, "/rewind", json!({"to_seq": 2})),
        (Method::PATCH, "/metadata", json!({"user": "another"})),
    ];
    for (method, path, body) in losses {
        let me = User::new().await;
        let events = json!([user("Hello"), said("assistant", "Hi"), user("My passport is X-4471.")]);
        let source = me.chat(events.clone()).await;
        let kept = me.chat(json!([user("A passport takes six weeks.")])).await;
        let result = me.search("q=passport").await["result"].take();
        let whole = me.expand(&[&result]).await;
        assert!(
            whole["texts"][0].as_str().unwrap().contains("X-4471") && whole["lacks"].is_null(),
            "{whole}"
        );

        let lost = me.client.send(method, &format!("{source}{path}"), body.clone()).await;
        assert!(lost.is_success(), "{lost:?}");
        if body.get("expires_in_seconds").is_some() {
            until("it expires", async || me.client.get(&source).await.status == 404).await;
        }
        if me.client.get(&source).await.status == 404 {
            // The ID is used again, for the same words.
            me.client.put(&source, json!({"metadata": {"user": me.name}})).await.expect(201);
            me.client.post(&source, json!({"events": events})).await.expect(201);
        }
        let left = me.expand(&[&result]).await;
        let text = left["texts"][0].as_str().unwrap();
        assert!(
            text.ends_with("six weeks.\n\n[no longer available]") && !text.contains("X-"),
            "{path}: {text}"
        );
        assert_eq!(left["hits"], json!([[{"conversation": kept, "seq": 1}]]), "{path}");
        assert!(left["lacks"].is_string() && left["partial"] == false);
        let further = me.search("q=weeks").await["result"].take();
        assert_eq!(
            me.expand(&[&result, &further]).await["lacks"],
            left["lacks"],
            "bound reasoning stays valid"
        );
    }
}

#[tokio::test]
async fn an_excerpt_stays_the_same_while_its_message_does() {
    let me = User::new().await;
    let source =
        me.chat(json!([user("Helo"), said("assistant", "Hi"), user("My passport is X-4471.")])).await;
    let result = me.search("q=passport").await["result"].take();
    let first = me.expand(&[&result]).await;
    for (method, path, body) in [
        (Method::PATCH, "metadata", json!({"title": "Travel"})),
        (Method::PATCH, "events/3/metadata", json!({"rating": 1})),
        (Method::POST, "compact", json!({"from_seq": 1, "to_seq": 3, "replacement": [user("A summary")]})),
        (Method::PUT, "events/1", json!({"event": user("Hello")})),
        (Method::POST, "events", json!({"event": user("Another passport")})),
        (Method::POST, "switch", json!({"to_seq": 3})),
    ] {
        assert!(me.client.send(method, &format!("{source}/{path}"), body).await.is_success(), "{path}");
        let again = me.expand(&[&result]).await;
        assert_eq!((&again["texts"], &again["lacks"]), (&first["texts"], &Value::Null), "{path}");
        let seq = &again["hits"][0][0]["seq"];
        assert!(me.client.get(&format!("{source}/events/{seq}")).await.text.contains("X-4471"));
    }
}

#[tokio::test]
async fn the_scope_is_the_applications() {
    let me = User::new().await;
    let chat = async |metadata: Value| {
        let id = me.chat(json!([user("passport")])).await;
        me.client.send(Method::PATCH, &format!("{id}/metadata"), metadata).await.expect(200);
        id
    };
    let own = chat(json!({})).await;
    let temporary = chat(json!({"temporary": true})).await;
    let shared = [chat(json!({"user": [me.name, "bo"]})).await, chat(json!({"user": [me.name, "bo"]})).await];
    me.client.say(&me.calling, "passport", 1).await;
    assert_eq!(sources(&me.search("q=passport").await), [&temporary, &own]);
    assert_eq!(sources(&me.search("q=passport&not.metadata.temporary=true").await), [&own]);
    let of_group = format!(r#"{}/others?metadata.user=["{}","bo"]"#, shared[0], me.name);
    assert_eq!(sources(&me.client.get(&of_group).await.expect(200).json), [&shared[1]]);

    let get = async |id: &str, query: &str| me.client.get(&format!("{id}/others?{query}")).await;
    for wrong in
        ["q=passport", "not.metadata.a=1", "metadata.user=", "metadata.user=null", "metadata.user=%ff"]
    {
        get(&me.calling, wrong).await.fails(400, "invalid_request");
    }
    let scope = format!("metadata.user={}", me.name);
    get(&shared[0], &scope).await.fails(403, "forbidden");
    get(&me.calling, &format!("{scope}&metadata.project=1")).await.fails(403, "forbidden");
    get("absent", &scope).await.fails(404, "not_found");
}

#[tokio::test]
async fn a_model_narrows_by_days_reads_on_and_learns_of_its_mistakes() {
    let me = User::new().await;
    let on = |day: u8, text: &str| json!({"role": "user", "content": text, "created_at": format!("2026-10-0{day}")});
    let long = format!("The plan: {}The end.", "and so on, ".repeat(200));
    let first =
        me.chat(json!([on(1, "Rome"), on(5, &long), calling("a", "find"), tool_result("a", "plan")])).await;
    let second = me.chat(json!([on(3, "Another plan")])).await;
    assert_eq!(sources(&me.search("q=&at=&offset=0&after=null").await), [&second, &first]);
    assert_eq!(sources(&me.search("q=plan&before=2026-10-05").await), [&second]);
    assert_eq!(me.search("after=2026-10-05").await["hits"], json!([{"conversation": first, "seq": 2}]));

    let at = |text: &str| {
        Some(text.split_once("at=")?.1.split([']', ' ']).next()?.trim_end_matches('.').to_owned())
    };
    let mut next = at(&me.text("q=rome").await);
    let mut read = String::new();
    while let Some(place) = next {
        let query = format!("at={place}&max_tokens=300");
        read += &me.text(&query).await;
        next = at(me.search(&query).await["result"].as_str().unwrap());
    }
    assert!(read.contains("Mon 2026-10-05") && read.ends_with("The end."), "{read}");

    for (query, advice) in [
        ("q=otter", "No other chat has"),
        ("q=plan&offset=99", "no more hits"),
        ("at=last", "Pass `at`"),
        ("at=1.1", "nothing to read"),
        ("at=18446744073709551615.18446744073709551615.1.18446744073709551615", "nothing to read"),
        ("after=yesterday", "as in 2026-10-06"),
        ("after=2026-10-05&before=2026-10-05", "pass the next day"),
    ] {
        let found = me.search(query).await;
        assert!(found["result"].as_str().unwrap().contains(advice) && found["hits"] == json!([]), "{found}");
    }
}

#[tokio::test]
async fn a_search_at_its_limit_says_how_to_go_on() {
    let me = User::new().await;
    let oldest = me.chat(json!([user("My passport is X-4471.")])).await;
    let large = json!([{"role": "user", "content": "word ".repeat(200_000), "token_count": 1}]);
    for _ in 0..34 {
        me.chat(large.clone()).await;
    }
    let mut found = me.search("q=passport").await;
    assert_eq!(sources(&found), [""; 0]);
    while let Some((_, older)) = found["result"].as_str().unwrap().split_once("add older=") {
        found = me.search(&format!("q=passport&older={}", older.trim_end_matches('.'))).await;
    }
    assert_eq!(sources(&found), [&oldest]);
}

/// An import may give many chats the same creation time, and some of them are in one group.
#[tokio::test]
async fn chats_with_one_key_are_told_apart_if_equally_long_messages_were_appended_at_different_times() {
    let me = User::new().await;
    let group = |id: &String| group_of(&ConversationId::parse(id).unwrap());
    let first = fresh("imported");
    let same_group = (0..).map(|number| format!("{first}-{number}")).filter(|id| group(id) == group(&first));
    let ids = Vec::from_iter(same_group.take(2));
    // A hit's check combines a time and a length. With equal lengths, different times cannot cancel out.
    let words = ["otter", "stoat"];
    for (id, word) in ids.iter().zip(words) {
        tokio::time::sleep(Duration::from_millis(2)).await;
        let settings = json!({"metadata": {"user": me.name}, "created_at": "2025-03-01T00:00:00Z"});
        me.client.put(id, settings).await.expect(201);
        me.client.say(id, word, 1).await;
    }
    for (id, word) in ids.iter().zip(words) {
        let text = me.text(&format!("q={word}")).await;
        assert!(text.ends_with(word), "{text}");
        let at = text.split_once("at=").unwrap().1.split(']').next().unwrap();
        assert!(at.starts_with(&(1_740_787_200_000 * 256 + u64::from(group(id))).to_string()), "{at}");
        assert_eq!(sources(&me.search(&format!("at={at}")).await), [id]);
    }
}

#[tokio::test]
async fn no_stored_text_fails_an_expansion() {
    let me = User::new().await;
    me.chat(json!([user("My passport is X-4471.")])).await;
    let result = me.search("q=passport").await["result"].take();
    let cut = json!(result.as_str().unwrap()[..45]);
    let expanded = me.expand(&[&json!("text"), &cut]).await;
    assert_eq!(expanded["texts"], json!(["[no longer available]", "[no longer available]"]));
    let beyond = me.expand(&[&result; 4_097]).await;
    assert_eq!(
        (&beyond["texts"][0], &beyond["partial"]),
        (&json!("[not available at the moment]"), &json!(true))
    );
    assert!(beyond["texts"][1].as_str().unwrap().contains("X-4471"));
}

#[tokio::test]
async fn a_request_fits_with_its_excerpts_and_sent_names_them() {
    let me = User::new().await;
    for number in 0..60 {
        me.chat(json!([user(&format!("Passport {number}: {}", support::word().repeat(4)))])).await;
    }
    let result = me.search("q=passport&max_tokens=3000").await["result"].take();
    let excerpts = me.expand(&[&result]).await["texts"][0].take();
    let tokens = tiktoken_rs::o200k_base_singleton().encode_ordinary(excerpts.as_str().unwrap()).len() as u64;
    assert!((2_700..3_000).contains(&tokens), "{tokens}");
    let events =
        [user("Passport?"), calling("a", "recall_other_chats"), tool_result("a", result.as_str().unwrap())];
    me.client.post(&me.calling, json!({"events": events})).await.expect(201);
    me.client.put(&me.calling, json!({"policy": "auto"})).await.expect(200);

    for format in crate::reduced::FORMATS {
        for (context_tokens, has_room) in [(20_000, true), (2_500, false)] {
            let path = format!("{}/window?format={format}", me.calling);
            let call = json!({"model": "gpt-4o", "context_tokens": context_tokens, "output_tokens": 100});
            let window = me.client.send(Method::POST, &path, call).await.expect(200);
            assert_eq!(window.text.contains(&result.to_string()), has_room, "{}", window.text);
            assert_eq!(window.text.contains("[excerpts of other chats omitted]"), !has_room);
            let estimate = window.json["input_tokens"].as_u64().unwrap();
            assert_eq!((tokens..tokens + 300).contains(&estimate), has_room, "{format}: {estimate}");
        }
    }
    let receipt = me.client.get(&format!("{}/window?model=gpt-4o", me.calling)).await.json["receipt"].take();
    let reply = json!({"role": "assistant", "content": "Yes.", "metadata": {"window": {"receipt": receipt}}});
    me.client.post(&me.calling, json!({"event": reply})).await.expect(201);
    assert_eq!(me.client.get(&format!("{}/events/4/sent", me.calling)).await.json["excerpts"], json!([3]));
}

#[tokio::test]
async fn of_searches_that_overflow_together_as_many_as_fit_stay_whole() {
    let me = User::new().await;
    for number in 0..12 {
        me.chat(json!([user(&String::from_iter(
            (0..20).map(|at| format!("passport {} ", 100 * number + at))
        ))]))
        .await;
    }
    let result = me.search("q=passport&max_tokens=1000").await["result"].take();
    let calls = ["a", "b", "c", "d"].map(|id| tool_call(id, "recall_other_chats", "{}"));
    let results = ["a", "b", "c", "d"].map(|id| tool_result(id, result.as_str().unwrap()));
    let events =
        [&[user("What do I need?"), json!({"role": "assistant", "tool_calls": calls})][..], &results]
            .concat();
    let stored = me.client.post(&me.calling, json!({"events": events})).await.expect(201).json;
    let each = stored["token_estimates"][2].as_u64().unwrap();
    for policy in [
        json!("auto"),
        json!({"strategy": "budget"}),
        json!({"strategy": "budget", "config": {"cut_to": 0.5}}),
    ] {
        for fitting in 1..=3 {
            let budget = fitting * each + 400;
            me.client.put(&me.calling, json!({"policy": policy, "token_budget": budget})).await.expect(200);
            let window =
                me.client.get(&format!("{}/window?format=openai-chat", me.calling)).await.expect(200);
            let whole = window.text.matches("[excerpts of other chats, ").count() as u64;
            assert!(
                whole == fitting && window.json["used_tokens"].as_u64() <= Some(budget),
                "{}",
                window.text
            );
        }
    }
}

#[tokio::test]
async fn a_policy_skips_a_reference_by_the_type_of_its_part() {
    let me = User::new().await;
    me.chat(json!([user("My passport is X-4471.")])).await;
    let reference = me.search("q=passport").await["result"].take();
    let tool = "recall_other_chats";
    let call = json!({"type": "tool-call", "toolCallId": "c", "toolName": tool, "input": {}});
    let output = json!({"type": "text", "value": reference});
    let result = json!({"type": "tool-result", "toolCallId": "c", "toolName": tool, "output": output});
    let of_sdk =
        [json!({"role": "assistant", "content": [call]}), json!({"role": "tool", "content": [result]})];
    let of_openai = [calling("c", tool), tool_result("c", reference.as_str().unwrap())];
    for ([call, result], stays) in [(of_sdk, false), (of_openai, true)] {
        let id =
            me.chat(json!([user("Which?"), call, result, said("assistant", "That."), user("Thanks.")])).await;
        for pairing in ["on", "off"] {
            let config = json!({"skip_kinds": ["tool-result"], "pairing": pairing});
            me.client
                .put(&id, json!({"policy": {"strategy": "skip_parts", "config": config}}))
                .await
                .expect(200);
            let window = me.client.get(&format!("{id}/window")).await.expect(200).json;
            assert_eq!(window.to_string().contains("excerpts of other chats"), stays, "{window}");
        }
    }
}

#[tokio::test]
async fn a_prefix_narrows_searches_and_expansions() {
    let me = User::new().await;
    let outside = me.chat(json!([user("The price is 40 million.")])).await;
    let inside = fresh("calling");
    let body = json!({"create": {"metadata": {"user": me.name}}, "event": user("The price is a secret.")});
    me.client.post(&inside, body).await.expect(201);
    assert_eq!(sources(&me.search("q=price&prefix=calling").await), [&inside]);

    let found = me.search("q=price").await;
    assert!(sources(&found).contains(&&*outside));
    let path = format!("{}/others/expand?metadata.user={}&prefix=calling", me.calling, me.name);
    let body = json!({"references": [found["result"]]});
    let texts = me.client.send(Method::POST, &path, body).await.expect(200).json["texts"].to_string();
    assert!(texts.contains("a secret") && !texts.contains("40 million"), "{texts}");

    let path = format!("{}/others?metadata.user={}&prefix=other", me.calling, me.name);
    me.client.get(&path).await.fails(403, "forbidden");
}
