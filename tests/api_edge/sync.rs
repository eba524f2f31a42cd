//! Syncing a history that the caller holds. `src/formats/sync/tests.rs` has the rules of the comparison;
//! these tests combine it with keys, races, replies, summaries, redactions and erasure.

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::tool_result;
use support::rng::Rng;

use crate::harness::{Client, fresh};

struct Chat {
    client: Client,
    id: String,
}

/// A text that begins with `q` is a user's.
fn message(text: &str) -> Value {
    json!({"role": if text.starts_with('q') { "user" } else { "assistant" }, "content": text})
}

impl Chat {
    fn new() -> Chat {
        Chat { client: Client::shared(), id: fresh("synced") }
    }

    async fn send(&self, method: Method, path: &str, body: Value) -> Response {
        self.client.send(method, &format!("{}{path}", self.id), body).await
    }

    async fn sync(&self, texts: &str, options: Value) -> Response {
        let messages: Vec<Value> = texts.split_whitespace().map(message).collect();
        let mut body = json!({"messages": messages, "format": "openai-chat", "create": {}});
        body.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
        self.send(Method::POST, "/sync", body).await
    }

    async fn say(&self, text: &str) {
        self.client.post(&self.id, json!({"event": message(text), "create": {}})).await.expect(201);
    }

    /// The texts of the transcript. `?` stands for a redacted message.
    async fn transcript(&self) -> String {
        let path = format!("{}/events?include_taken_back=false&limit=1000", self.id);
        let page = self.client.get(&path).await.expect(200).json;
        let texts =
            self.client.entries(&page).iter().map(|event| event["parts"][0]["text"].as_str().unwrap_or("?"));
        texts.collect::<Vec<_>>().join(" ")
    }

    /// Begins a reply, and writes its first words.
    async fn begin(&self, words: &str) {
        let begun = self.send(Method::PUT, "/replies/r", json!({"format": "text"})).await.expect(201).json;
        let path = format!("/replies/r/chunks?from=0&writer={}", begun["writer"].as_str().unwrap());
        self.send(Method::POST, &path, json!({"chunks": [words]})).await.expect(200);
    }
}

#[tokio::test]
async fn the_response_says_what_was_changed() {
    let chat = Chat::new();
    chat.sync("q1", json!({"create": null})).await.fails(404, "not_found");
    let first = chat.sync("q1 a1", json!({"metadata": {"user": "ada"}})).await.expect(201).json;
    assert_eq!(
        first,
        json!({"version": 3, "appended": [1, 2], "seq": 2, "skipped": [], "unseen": 0, "created": true})
    );
    let same = chat.sync("q1 a1", json!({"metadata": {"user": "ada"}})).await.expect(200).json;
    assert_eq!(same, json!({"version": 3, "appended": [], "seq": 2, "skipped": [], "unseen": 0}));

    let stale = chat.sync("q1 a9", json!({"metadata": {"user": "bob"}})).await;
    stale.fails(409, "moved_on");
    assert_eq!((&stale.json["seq"], &stale.json["current_version"]), (&json!(2), &json!(3)));
    chat.sync("q1 a1 q2", json!({"if_version": 2})).await.fails(409, "conflict");
    let edited = chat.sync("q1 a9", json!({"rewind": true, "if_version": 3})).await.expect(201).json;
    assert_eq!(
        (&edited["rewound"], &edited["appended"]),
        (&json!({"from_seq": 2, "to_seq": 2}), &json!([3]))
    );
    assert_eq!(chat.client.get(&chat.id).await.json["metadata"], json!({"user": "ada"}));

    let empty = Chat::new().sync("", json!({})).await.expect(201).json;
    assert_eq!((&empty["version"], &empty["created"]), (&json!(0), &json!(true)));
}

#[tokio::test]
async fn a_malformed_request_names_its_fault() {
    let chat = Chat::new();
    chat.say("q1").await;
    for (options, named) in [
        (json!({"format": null}), "format"),
        (json!({"messages": null}), "messages"),
        (json!({"messages": [{"content": "no role"}]}), "messages[0]"),
        (json!({"messages": [message("q1"), 7]}), "messages[1]"),
        (json!({"partial": true}), "base_version"),
    ] {
        let message = chat.sync("", options).await.fails(400, "invalid_request");
        assert!(message.contains(named), "{message}");
    }
}

#[tokio::test]
async fn a_late_retry_gets_its_first_response_and_rewinds_nothing() {
    for (history, rewind) in [("q1 a1 q2", false), ("q1 a1 q2", true), ("q9", true), ("q1", true)] {
        let chat = Chat::new();
        chat.sync("q1 a1", json!({})).await.expect(201);
        let options = json!({"idempotency_key": "turn", "rewind": rewind});
        let first = chat.sync(history, options.clone()).await.expect(201).json;
        chat.say("a2").await;
        let again = chat.sync(history, options.clone()).await.expect(200).json;
        assert_eq!([&again["version"], &again["appended"]], [&first["version"], &first["appended"]]);
        assert_eq!((&again["deduped"], chat.transcript().await), (&json!(true), format!("{history} a2")));
        chat.sync("q7", options).await.fails(409, "idempotency_conflict");
    }
}

#[tokio::test]
async fn of_equal_requests_at_once_one_appends_and_one_calls_the_model() {
    let chat = Chat::new();
    let turn = async |number: usize| {
        let synced = chat.sync("q1", json!({})).await;
        let begin = json!({"format": "text", "if_version": synced.json["version"]});
        (synced.status, chat.send(Method::PUT, &format!("/replies/r{number}"), begin).await.status)
    };
    let (mut syncs, mut replies): (Vec<_>, Vec<_>) = join_all((0..4).map(turn)).await.into_iter().unzip();
    syncs.sort_unstable();
    replies.sort_unstable();
    assert_eq!((syncs, replies), (vec![200, 200, 200, 201], vec![201, 409, 409, 409]));
    assert_eq!(chat.transcript().await, "q1");
}

#[tokio::test]
async fn a_reply_that_the_sync_stops_is_stored_once() {
    for (history, options, expected) in [
        ("q1 q2", json!({}), "q1 a-part q2"),
        ("q1 a-partly q2", json!({}), "q1 a-part q2"),
        ("q1 a-p q2", json!({"if_version": 1}), "q1 a-part q2"),
        ("q9", json!({"rewind": true}), "q9"),
    ] {
        let chat = Chat::new();
        chat.say("q1").await;
        chat.begin("a-part").await;
        chat.sync(history, options.clone()).await.fails(409, "replying");
        chat.sync("q7", json!({"if_replying": "stop"})).await.fails(409, "moved_on");
        chat.sync("q1", json!({"if_replying": "stop"})).await.expect(200);
        assert_eq!(chat.transcript().await, "q1", "only a new turn stops the reply");
        let mut options = options;
        options["if_replying"] = "stop".into();
        chat.sync(history, options).await.expect(201);
        assert_eq!(chat.transcript().await, expected);
    }
}

#[tokio::test]
async fn summaries_before_the_difference_stay() {
    let chat = Chat::new();
    chat.sync("q1 a1 q2 a2 q3 a3", json!({})).await.expect(201);
    let summary =
        json!({"from_seq": 1, "to_seq": 2, "replacement": [{"role": "system", "content": "short"}]});
    chat.send(Method::POST, "/compact", summary).await.expect(200);
    chat.sync("q1 a1 q2 a2 q9", json!({"rewind": true})).await.expect(201);
    let window = chat.client.get(&format!("{}/window", chat.id)).await.json;
    let texts = window["messages"].as_array().unwrap().iter().map(|message| &message["parts"][0]["text"]);
    assert_eq!(texts.collect::<Vec<_>>(), ["short", "q2", "a2", "q9"]);
}

#[tokio::test]
async fn erased_and_redacted_words_do_not_return() {
    let chat = Chat::new();
    let with_id =
        |id: &str, text: &str| json!({"id": id, "role": "user", "parts": [{"type": "text", "text": text}]});
    let sync = async |messages: Value| {
        chat.sync("", json!({"messages": messages, "format": "ai-sdk", "rewind": true}))
            .await
            .expect(201)
            .json
    };
    sync(json!([with_id("1", "q1"), with_id("2", "secret")])).await;
    chat.client.send(Method::DELETE, &format!("{}/events/2", chat.id), json!({})).await.expect(202);
    sync(json!([with_id("1", "q8")])).await;
    let stale = sync(json!([with_id("1", "q9"), with_id("2", "secret"), with_id("3", "q3")])).await;
    assert_eq!((&stale["skipped"], chat.transcript().await.as_str()), (&json!([1]), "q9 ? q3"));
    let trimmed = sync(json!([with_id("3", "q3"), with_id("4", "q4")])).await;
    assert_eq!(chat.transcript().await, "q9 ? q3 q4");

    let base = &trimmed["version"];
    chat.send(Method::DELETE, "?erase=true", json!({})).await.expect(202);
    chat.sync("q1 a1 q2", json!({"base_version": base, "base_count": 2})).await.fails(409, "erased");
    chat.client.create(&chat.id).await;
    let message =
        chat.sync("q1 a1 q2", json!({"base_version": base, "rewind": true})).await.fails(409, "moved_on");
    assert!(message.contains("base_count"), "{message}");
    let synced = chat.sync("q1 a1 q2", json!({"base_version": base, "base_count": 2})).await.expect(201).json;
    assert_eq!(synced["skipped"], json!([0, 1]));
    let next = json!({"base_version": synced["version"], "base_count": 3, "rewind": true});
    chat.sync("q1 a1 q2 a2", next).await.expect(201);
    chat.sync("q2 a2 q3", json!({"base_version": base, "partial": true})).await.expect(201);
    assert_eq!(chat.transcript().await, "q2 a2 q3");
}

#[tokio::test]
async fn a_history_may_have_more_messages_than_an_append() {
    let chat = Chat::new();
    chat.say("q-old").await;
    let history = (0..2_500).map(|number| format!("q{number} ")).collect::<String>();
    let options = json!({"rewind": true, "idempotency_key": "import"});
    let synced = chat.sync(&history, options.clone()).await.expect(201).json;
    assert_eq!((synced["appended"].as_array().unwrap().len(), &synced["seq"]), (2_500, &json!(2_501)));
    chat.say("a-last").await;
    assert_eq!(chat.sync(&history, options).await.expect(200).json["deduped"], true);
    chat.sync(&format!("{history} a-last"), json!({})).await.expect(200);
}

/// Tabs append to their own lists, edit them and reload, while an operator appends and rewinds. There are
/// only a few different texts, so that they collide.
#[tokio::test]
async fn tabs_that_race_leave_the_transcript_of_a_plain_list() {
    for seed in 0..24 {
        let chat = Chat::new();
        let mut rng = Rng::new(seed);
        chat.sync("", json!({})).await.expect(201);
        let (mut model, mut tabs): (Vec<&str>, [Vec<&str>; 2]) = Default::default();
        for step in 0..24 {
            let tab = &mut tabs[rng.below(2)];
            let text = *rng.pick(&["q", "qq", "a", "aa"]);
            match rng.below(8) {
                0 => tab.clone_from(&model),
                1 => {
                    chat.say(text).await;
                    model.push(text);
                }
                2 if !model.is_empty() => {
                    chat.send(Method::POST, "/rewind", json!({"to_seq": -1})).await.expect(200);
                    model.pop();
                }
                action => {
                    let rewind = action < 5;
                    if rng.below(3) == 0 {
                        tab.truncate(rng.below(tab.len() + 1));
                    }
                    tab.extend(Some(text).filter(|_| rng.below(4) > 0));
                    let status = chat.sync(&tab.join(" "), json!({"rewind": rewind})).await.status;
                    let expected = if *tab == model {
                        200
                    } else if rewind || tab.starts_with(&model) {
                        201
                    } else {
                        409
                    };
                    assert_eq!(status, expected, "seed {seed}, step {step}: {tab:?} and {model:?}");
                    if expected == 201 {
                        model.clone_from(tab);
                    }
                }
            }
            assert_eq!(chat.transcript().await, model.join(" "), "seed {seed}, step {step}");
        }
    }
}

#[tokio::test]
async fn a_translated_transcript_can_be_synced_back() {
    let chat = Chat::new();
    let events = json!([
        message("q1"),
        {"role": "assistant", "content": [{"type": "tool_use", "id": "c", "name": "stock", "input": {"item": 1}}]},
        {"role": "user", "content": [{"type": "tool_result", "tool_use_id": "c", "content": "7"}]},
        message("a1"),
    ]);
    chat.client
        .post(&chat.id, json!({"events": events, "format": "anthropic", "create": {}}))
        .await
        .expect(201);
    let read = async |query: &str| chat.client.get(&format!("{}/transcript?{query}", chat.id)).await;
    read("").await.fails(400, "invalid_request");
    assert_eq!(
        read("format=openai-chat&from_seq=9").await.expect(200).json["request"],
        json!({"messages": []})
    );
    let open = read("format=openai-responses&to_seq=2").await.expect(200).json;
    assert_eq!(open["request"]["input"][1]["type"], "function_call");
    let mut messages = read("format=openai-chat").await.expect(200).json["request"]["messages"].take();
    assert_eq!(messages[2], tool_result("c", "7"));
    messages.as_array_mut().unwrap().push(message("q2"));
    assert_eq!(chat.sync("", json!({"messages": messages})).await.expect(201).json["appended"], json!([5]));
}

#[tokio::test]
async fn a_new_turn_at_the_place_of_a_redacted_one_is_not_lost() {
    let chat = Chat::new();
    chat.sync("q1 a1 q2 a2", json!({})).await.expect(201);
    for seq in [3, 4] {
        chat.send(Method::DELETE, &format!("/events/{seq}"), json!({})).await.expect(202);
    }
    let message = chat.sync("q1 a1 q3", json!({})).await.fails(409, "moved_on");
    assert!(message.contains("messages[2]") && message.contains("append it"), "{message}");
    assert_eq!(chat.sync("q1 a1 q3", json!({"if_version": 0})).await.expect(200).json["skipped"], json!([2]));
    chat.say("q3").await;
    chat.sync("q1 a1 q3 a3", json!({})).await.expect(201);
    assert_eq!(chat.transcript().await, "q1 a1 ? ? q3 a3");
}

#[tokio::test]
async fn a_deleted_turn_leaves_what_others_have_appended() {
    let chat = Chat::new();
    let base = chat.sync("q1 a1 q2 a2 q3", json!({})).await.expect(201).json["version"].take();
    chat.say("a3").await;
    chat.say("a-operator").await;
    let options = json!({"base_version": base, "rewind": true, "idempotency_key": "k"});
    let synced = chat.sync("q1 a1 q3 a3 q4", options.clone()).await.expect(201).json;
    assert_eq!(
        [&synced["appended"], &synced["seq"], &synced["unseen"]],
        [&json!([8, 9, 10, 11]), &json!(11), &json!(1)]
    );
    let again = chat.sync("q1 a1 q3 a3 q4", options).await.expect(200).json;
    assert_eq!([&again["version"], &again["appended"]], [&synced["version"], &synced["appended"]]);
    assert_eq!(chat.transcript().await, "q1 a1 q3 a3 a-operator q4");
}

#[tokio::test]
async fn a_link_to_an_erased_file_is_never_stored() {
    let source = Chat::new();
    let fork = Chat::new();
    let other = Chat::new();
    let url = "data:image/gif;base64,R0lGODlhAQABAAAAACw=";
    let photo = json!({"role": "user", "content": [{"type": "image_url", "image_url": {"url": url}}]});
    source.sync("", json!({"messages": [photo]})).await.expect(201);
    let mut page =
        source.client.get(&format!("{}/events?format=openai-chat&media=link", source.id)).await.json;
    let list = json!({"messages": [page["events"][0]["message"].take(), message("a1")]});
    fork.send(Method::PUT, "", json!({"fork_of": {"id": source.id, "at_seq": 1}})).await.expect(201);
    source.send(Method::DELETE, "?erase=true", json!({})).await.expect(202);
    assert_eq!(fork.sync("", list.clone()).await.expect(201).json["appended"], json!([2]));
    assert!(other.sync("", list).await.fails(400, "invalid_request").contains("messages[0]"));
}
