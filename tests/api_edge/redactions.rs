//! Redacting a message. Its event keeps its position, and the conversation around it still fits together.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Response;
use support::messages::{recalling_reply, ui};
use support::rng::Rng;

use crate::harness::{Client, fresh};
use crate::streams::Socket;

const SECRET: &str = "X1234567";

async fn redact(client: &Client, path: &str) -> Value {
    let mut redacted = Response::of(client.request(Method::DELETE, path)).await.expect(202).json;
    assert!(redacted["erasure"].take().as_u64() > Some(0), "{redacted}");
    redacted
}

/// The messages of the next request, each as its role and its text.
async fn request(client: &Client, id: &str) -> Vec<(String, String)> {
    let path = format!("{id}/window?format=openai-chat");
    let response = client.get(&path).await.expect(200).json;
    let messages = response["request"]["messages"].as_array().expect("messages").iter();
    let text = |json: &Value| json.as_str().unwrap_or_default().to_owned();
    messages.map(|message| (text(&message["role"]), text(&message["content"]))).collect()
}

#[tokio::test]
async fn a_redacted_message_loses_its_content_and_keeps_its_position() {
    let client = Client::shared();
    let id = fresh("words");
    client.create(&id).await;
    let look = json!({"name": "look", "arguments": format!("{{\"number\":\"{SECRET}\"}}")});
    let append = json!({
        "events": [
            {"role": "user", "content": format!("My passport is {SECRET}."), "metadata": {"of": SECRET}},
            {"role": "assistant", "content": null,
                "tool_calls": [{"id": "c", "type": "function", "function": look}]},
            {"role": "tool", "tool_call_id": "c", "content": format!("{SECRET} is valid")},
            {"role": "assistant", "content": "Thank you."},
        ],
        "idempotency_key": "k",
    });
    let first = client.post(&id, append.clone()).await.expect(201).json;
    let log = client.log(&id);

    assert_eq!(redact(&client, &format!("{log}/3")).await["version"], 5);
    let turn = |texts: &[(&str, &str)]| -> Vec<(String, String)> {
        texts.iter().map(|(role, text)| (role.to_string(), text.to_string())).collect()
    };
    let user_message = format!("My passport is {SECRET}.");
    let with_result =
        [("user", user_message.as_str()), ("assistant", ""), ("tool", "erased"), ("assistant", "Thank you.")];
    assert_eq!(request(&client, &id).await, turn(&with_result));
    // A call takes its results with it.
    redact(&client, &format!("{log}/2")).await;
    assert_eq!(request(&client, &id).await, turn(&[with_result[0], with_result[3]]));

    let range = json!({"from_seq": 1, "to_seq": 3, "replacement": [{"role": "user", "content": "Hi."}]});
    client.send(Method::POST, &format!("{id}/compact"), range).await.expect(200);
    let redacted = redact(&client, &format!("{log}/1")).await;
    assert_eq!(redacted["ended_summaries"], json!([{"from_seq": 1, "to_seq": 3}]));

    let window = format!("{id}/window");
    let older = format!("{window}?at_version=4");
    for path in [&log, &format!("{log}/1"), &format!("{id}/tail"), &window, &older] {
        assert!(!client.get(path).await.expect(200).text.contains(SECRET), "{path}");
    }
    let page = client.get(&log).await.expect(200).json;
    let redacted: Vec<&Value> = client.entries(&page).iter().map(|event| &event["erased"]).collect();
    assert_eq!(redacted, [&json!(true), &json!(true), &json!(true), &Value::Null]);

    // The same request again gets its first response.
    let mut again = client.post(&id, append).await.expect(200).json;
    assert_eq!(again["deduped"].take(), true);
    for field in ["first_seq", "last_seq", "version", "token_estimates"] {
        assert_eq!(again[field], first[field]);
    }
}

#[tokio::test]
async fn a_message_with_an_id_is_redacted_and_found_by_it() {
    let client = Client::shared();
    let id = fresh("words");
    client.create(&id).await;
    let message = |text: &str| {
        let message = json!({"id": "m1", "role": "user", "parts": [{"type": "text", "text": text}]});
        json!({"event": message, "format": "ai-sdk"})
    };
    client.post(&id, message(SECRET)).await.expect(201);
    let one = format!("{}/m1", client.log(&id));
    redact(&client, &one).await;
    let found = client.get(&format!("{one}?format=ai-sdk")).await.expect(200).json;
    let left = json!({"role": "user", "parts": [{"type": "data-erased"}], "id": "m1"});
    assert_eq!((&found["message"], &found["erased"]), (&left, &json!(true)));
    assert_eq!(client.post(&id, message(SECRET)).await.expect(200).json["seq"], 1);
}

#[tokio::test]
async fn redacting_a_message_that_does_not_exist_is_rejected() {
    let client = Client::shared();
    let id = fresh("words");
    client.create(&id).await;
    client.say(&id, "one", 1).await;
    let ask = async |path: &str| Response::of(client.request(Method::DELETE, path)).await;
    for path in [format!("{id}/events/2"), format!("{id}/events/0"), format!("{id}/events/m1")] {
        let rejected = ask(&path).await.fails(404, "not_found");
        assert_eq!(rejected, "Conversation has no such event");
    }
    ask("nowhere/events/1").await.fails(404, "not_found");
    ask(&format!("{id}/events/1?if_version=0")).await.fails(409, "conflict");
}

#[tokio::test]
async fn followers_learn_what_was_redacted() {
    let client = Client::shared();
    let id = fresh("words");
    client.create(&id).await;
    client.say(&id, SECRET, 1).await;
    let mut socket = Socket::open(&client, &id, "?cursor=1").await;
    let path = format!("{id}/events/1");
    redact(&client, &format!("{path}?if_version=1")).await;
    let frame = loop {
        let frame = socket.next().await.expect("a frame");
        if frame["type"] != "window" {
            break frame;
        }
    };
    assert_eq!(frame, json!({"type": "erased", "version": 2, "seq": 1}));
    // Messages of a deleted conversation can be redacted too.
    client.say(&id, SECRET, 1).await;
    Response::of(client.request(Method::DELETE, &id)).await.expect(204);
    assert_eq!(redact(&client, &format!("{id}/events/2")).await["version"], 5);
    assert!(!client.get(&client.log(&id)).await.expect(200).text.contains(SECRET));
}

/// A random chat in which three IDs recur. Each text names the ID of its message, and differs from all
/// others.
struct Walk {
    client: Client,
    id: String,
    rng: Rng,
    texts: u64,
}

impl Walk {
    const IDS: [&str; 3] = ["m1", "m2", "m3"];

    fn text(&mut self, own_id: &str) -> String {
        self.texts += 1;
        format!("text-of-{own_id} {}", self.texts)
    }

    fn message(&mut self) -> Value {
        let own_id = *self.rng.pick(&Self::IDS);
        let role = *self.rng.pick(&["user", "user", "assistant"]);
        json!({"id": own_id, "role": role, "parts": [{"type": "text", "text": self.text(own_id)}]})
    }

    async fn send(&self, method: Method, route: &str, body: Value) -> Response {
        let response = self.client.send(method, &format!("{}/{route}", self.id), body).await;
        assert!(response.status < 500, "{}", response.text);
        response
    }

    async fn events(&self, query: &str) -> Vec<Value> {
        let page = self.client.get(&format!("{}/events?format=ai-sdk&limit=1000&{query}", self.id)).await;
        self.client.entries(&page.expect(200).json).clone()
    }

    /// Makes a random write. Returns its kind, unless it was rejected.
    async fn write(&mut self) -> Option<&'static str> {
        let log = self.events("").await;
        let seq = 1 + self.rng.below(log.len().max(1));
        let mut body = json!({"event": self.message()});
        if self.rng.below(2) == 0 {
            body["format"] = "ai-sdk".into();
        }
        let kind = *self.rng.pick(&KINDS_OF_WRITES);
        let (method, route) = match kind {
            "append" => (Method::POST, "events".to_owned()),
            "batch" | "copy" => {
                body["events"] = json!([body["event"].take(), self.message()]);
                body["keep_ids"] = (kind == "copy").into();
                (Method::POST, "events".to_owned())
            }
            "rewind" => {
                body["rewind_to"] = (seq - 1).into();
                (Method::POST, "events".to_owned())
            }
            "edit" => {
                let old = &log.get(seq - 1)?["message"];
                let text = self.text(old["id"].as_str()?);
                body["event"] = json!({"role": old["role"], "parts": [{"type": "text", "text": text}]});
                (Method::PUT, format!("events/{seq}"))
            }
            "switch" => {
                body = json!({"to_seq": seq});
                (Method::POST, "switch".to_owned())
            }
            "sync" => {
                let transcript = self.events("include_taken_back=false").await;
                let kept = transcript.iter().take(seq - 1).map(|event| event["message"].clone());
                let messages = Vec::from_iter(kept.chain([body["event"].take()]));
                body = json!({"format": "ai-sdk", "rewind": true, "messages": messages});
                (Method::POST, "sync".to_owned())
            }
            _ => return self.reply(kind, body, &log, seq).await.then_some(kind),
        };
        self.send(method, &route, body).await.is_success().then_some(kind)
    }

    /// Streams a reply, which may continue the event `seq`, or has `append` queued behind it.
    async fn reply(&mut self, kind: &str, mut append: Value, log: &[Value], seq: usize) -> bool {
        let mut begin = json!({"format": "ai-sdk"});
        let mut own_id = *self.rng.pick(&Self::IDS);
        if kind == "continuation" {
            let Some(continued) = log.get(seq - 1).and_then(|event| event["message"]["id"].as_str()) else {
                return false;
            };
            own_id = continued;
            begin["continues"] = seq.into();
        }
        let text = self.text(own_id);
        let reply = format!("replies/r{}", self.texts);
        let begun = self.send(Method::PUT, &reply, begin).await.json;
        let Some(writer) = begun["writer"].as_str() else { return false };
        let chunks = json!({"chunks": [
            {"type": "start", "messageId": own_id},
            {"type": "text-start", "id": "t"},
            {"type": "text-delta", "id": "t", "delta": text},
            {"type": "text-end", "id": "t"},
            {"type": "finish"},
        ]});
        self.send(Method::POST, &format!("{reply}/chunks?writer={writer}&from={}", begun["next"]), chunks)
            .await;
        append["if_replying"] = "queue".into();
        let is_done = kind != "queue" || self.send(Method::POST, "events", append).await.status == 202;
        self.send(Method::POST, &format!("{reply}/end?writer={writer}"), json!({})).await.is_success()
            && is_done
    }

    /// All that can be read of the chat's messages.
    async fn everything(&self) -> String {
        let mut routes =
            Vec::from(["events?limit=1000", "window?format=openai-chat", "queue"].map(String::from));
        routes.extend((1..=self.texts).map(|number| format!("replies/r{number}/stream")));
        let mut all = String::new();
        for route in routes {
            all += &self.client.get(&format!("{}/{route}", self.id)).await.text;
        }
        all
    }
}

const KINDS_OF_WRITES: [&str; 10] =
    ["append", "batch", "copy", "rewind", "edit", "switch", "sync", "reply", "continuation", "queue"];

#[tokio::test]
async fn no_text_of_an_id_remains_however_it_was_stored() {
    let given = std::env::var("FASTPACA_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let mut kinds = BTreeSet::new();
    for seed in given.map_or(0..40, |seed| seed..seed + 1) {
        let client = Client::shared();
        let mut walk = Walk { client, id: fresh("walk"), rng: Rng::new(seed), texts: 0 };
        walk.client.create(&walk.id).await;
        for _ in 0..16 {
            kinds.extend(walk.write().await);
        }
        let own_id = *walk.rng.pick(&Walk::IDS);
        let texts = |log: &[Value], is_own: bool| {
            let events = log.iter().filter(|event| (event["message"]["id"] == own_id) == is_own);
            Vec::from_iter(events.map(|event| event["message"].clone()))
        };
        let before = walk.events("").await;
        if texts(&before, true).is_empty() {
            continue;
        }
        redact(&walk.client, &format!("{}/events/{own_id}", walk.id)).await;
        let left = walk.everything().await;
        assert!(!left.contains(&format!("text-of-{own_id}")), "FASTPACA_SEED={seed}: {own_id} in {left}");
        assert_eq!(texts(&walk.events("").await, false), texts(&before, false), "FASTPACA_SEED={seed}");
    }
    assert!(given.is_some() || kinds == KINDS_OF_WRITES.into(), "only {kinds:?} were accepted");
}

#[tokio::test]
async fn a_redaction_by_id_searches_further_back_than_a_read() {
    let client = Client::shared();
    let id = fresh("long");
    client.create(&id).await;
    let message = json!({"id": "m1", "role": "user", "content": SECRET});
    client.post(&id, json!({"event": message})).await.expect(201);
    for _ in 0..5 {
        client.say(&id, &"x".repeat(7 << 20), 1).await.expect(201);
    }
    client.post(&id, json!({"event": message})).await.expect(201);
    redact(&client, &format!("{id}/events/m1")).await;
    assert_eq!(client.get(&format!("{id}/events/1")).await.expect(200).json["erased"], true);
}

#[tokio::test]
async fn a_redaction_by_id_withdraws_that_message_from_the_queue_but_no_other() {
    let client = Client::shared();
    let id = fresh("queued");
    client.create(&id).await;
    let message =
        |own_id: &str| json!({"id": own_id, "role": "user", "content": format!("text-of-{own_id}")});
    client.post(&id, json!({"events": [message("m1"), message("m2")]})).await.expect(201);
    client.send(Method::PUT, &format!("{id}/replies/r"), json!({"format": "text"})).await.expect(201);
    for events in [json!([message("m1")]), json!([message("m2"), message("m3")])] {
        client.post(&id, json!({"events": events, "if_replying": "queue"})).await.expect(202);
    }
    redact(&client, &format!("{id}/events/m1")).await;
    Response::of(client.request(Method::DELETE, &format!("{id}/events/m2")))
        .await
        .fails(409, "event_id_taken");
    assert!(!client.get(&format!("{id}/events")).await.text.contains("text-of"));
    let queue = client.get(&format!("{id}/queue")).await.json;
    assert_eq!(
        Vec::from_iter(queue["messages"].as_array().unwrap().iter().map(|it| &it["id"])),
        ["m2", "m3"]
    );
}

#[tokio::test]
async fn a_fork_cannot_edit_what_was_redacted_in_its_source() {
    let client = Client::shared();
    let (source, fork) = (fresh("source"), fresh("fork"));
    client.create(&source).await;
    for text in [SECRET, "Hello."] {
        client.say(&source, text, 1).await.expect(201);
    }
    redact(&client, &format!("{source}/events/1")).await;
    client.put(&fork, json!({"fork_of": {"id": source, "at_seq": 2}})).await.expect(201);
    let edit = async |id: &str, seq: u64| {
        let body = json!({"event": {"role": "user", "content": SECRET}});
        client.send(Method::PUT, &format!("{id}/events/{seq}"), body).await
    };
    for id in [&source, &fork] {
        assert!(edit(id, 1).await.fails(400, "invalid_range").contains("was redacted"));
    }

    // The retry of an edit still succeeds after the old text was redacted.
    edit(&source, 2).await.expect(200);
    redact(&client, &format!("{source}/events/2")).await;
    assert_eq!(edit(&source, 2).await.expect(200).json["changed"], false);
}

/// A chat in which the user's third message has the secret.
async fn chat_with_secret(client: &Client) -> String {
    let id = fresh("words");
    let secret = format!("My passport is {SECRET}.");
    let texts = ["Hello", "Hi", &secret, "Noted", "Book it", "Booked"];
    let turns = texts.iter().zip(["user", "assistant"].iter().cycle());
    let events = Vec::from_iter(turns.map(|(text, role)| json!({"role": role, "content": text})));
    client.post(&id, json!({"create": {}, "events": events})).await.expect(201);
    id
}

async fn summarise(client: &Client, id: &str, (from_seq, to_seq): (u64, u64), summary: &str) {
    let body = json!({"from_seq": from_seq, "to_seq": to_seq, "summary": summary});
    client.send(Method::POST, &format!("{id}/compact"), body).await.expect(200);
}

fn ranges(list: &Value) -> Vec<(u64, u64)> {
    let range = |it: &Value| (it["from_seq"].as_u64().unwrap(), it["to_seq"].as_u64().unwrap());
    list.as_array().unwrap().iter().map(range).collect()
}

#[tokio::test]
async fn a_redaction_ends_the_summaries_that_may_repeat_the_message() {
    let client = Client::shared();
    let id = chat_with_secret(&client).await;
    summarise(&client, &id, (1, 2), "They met.").await;
    summarise(&client, &id, (4, 4), &format!("The task was {SECRET}.")).await;
    summarise(&client, &id, (1, 4), &format!("Superseded {SECRET}.")).await;
    let removal = json!({"from_seq": 6, "to_seq": 6, "replacement": []});
    client.send(Method::POST, &format!("{id}/compact"), removal).await.expect(200);
    summarise(&client, &id, (1, 6), &format!("In force {SECRET}.")).await;
    client.get(&format!("{id}/window")).await.expect(200);

    let redacted = redact(&client, &format!("{id}/events/3")).await;
    assert_eq!(ranges(&redacted["ended_summaries"]), [(1, 4), (1, 6), (4, 4)]);
    assert_eq!((&redacted["summaries"], &redacted["version"]), (&json!([]), &json!(12)));
    let texts = Vec::from_iter(request(&client, &id).await.into_iter().map(|(_, text)| text)).join("|");
    assert!(texts.contains("They met.") && texts.ends_with("Noted|Book it"), "{texts}");
    for version in 0..=12 {
        for path in [format!("{id}/window?at_version={version}"), format!("{id}/edits?at_version={version}")]
        {
            assert!(!client.get(&path).await.expect(200).text.contains(SECRET), "{path}");
        }
    }

    summarise(&client, &id, (1, 4), "Written without it.").await;
    let repeated = redact(&client, &format!("{id}/events/3")).await;
    assert_eq!(
        (ranges(&repeated["ended_summaries"]), ranges(&repeated["summaries"])),
        (vec![], vec![(1, 4)])
    );
}

#[tokio::test]
async fn a_redaction_reaches_the_recall_results_that_quote_the_message() {
    let client = Client::shared();
    let id = chat_with_secret(&client).await;
    let recall =
        async |query: &str| client.get(&format!("{id}/recall?{query}")).await.expect(200).json["text"].take();
    let round = |call: &str, results: Value| {
        let call = json!({"type": "tool_use", "id": call, "name": "recall_conversation", "input": {}});
        [json!({"role": "assistant", "content": [call]}), json!({"role": "user", "content": results})]
    };
    let result =
        |call: &str, text: Value| json!({"type": "tool_result", "tool_use_id": call, "content": text});
    let rounds = [
        round("a", json!([result("a", recall("q=passport").await)])),
        round("b", json!([result("b", recall("seq=1").await)])),
        round("c", json!([result("c", recall("seq=3").await), {"type": "text", "text": "Hurry."}])),
    ];
    client.post(&id, json!({"format": "anthropic", "events": rounds.concat()})).await.expect(201);
    summarise(&client, &id, (7, 8), &format!("It recalled {SECRET}.")).await;
    // The edit copies all later events, the message and its quotes included.
    let edit = json!({"event": {"role": "assistant", "content": "Good day"}});
    client.send(Method::PUT, &format!("{id}/events/2"), edit).await.expect(200);

    let redacted = redact(&client, &format!("{id}/events/14")).await;
    assert_eq!(
        (&redacted["redacted_results"], &redacted["quoted_by"]),
        (&json!([8, 12, 19, 23]), &json!([]))
    );
    assert_eq!(ranges(&redacted["ended_summaries"]), [(7, 8)]);
    let log = client.get(&format!("{id}/events")).await.expect(200).json;
    assert!(!log.to_string().contains(SECRET), "{log}");
    assert!(
        [11, 22].iter().all(|at| log["events"][at].to_string().contains("Hurry.")),
        "the other part stays"
    );
    assert!(log["events"][9].to_string().contains("Hello"), "another message's quote stays");
}

#[tokio::test]
async fn a_reply_loses_only_the_recall_result_that_quotes_a_redacted_message() {
    let client = Client::shared();
    let id = fresh("words");
    let mut messages =
        vec![ui("u1", "user", SECRET), ui("a1", "assistant", "Noted"), ui("u2", "user", "Book it")];
    let sync = async |messages: &[Value]| {
        let body = json!({"format": "ai-sdk", "create": {}, "messages": messages});
        let response = client.send(Method::POST, &format!("{id}/sync"), body).await;
        assert!(response.is_success(), "{}", response.text);
    };
    sync(&messages).await;
    let mut reply =
        recalling_reply(&client.get(&format!("{id}/recall?seq=1")).await.expect(200).json["text"]);
    reply["id"] = json!("a2");
    messages.extend([reply, ui("u3", "user", "Thanks")]);
    sync(&messages).await;
    client.send(Method::PATCH, &format!("{id}/events/4/metadata"), json!({"rating": 5})).await.expect(200);
    let window = format!("{id}/window?format=openai-chat");
    assert_eq!(client.get(&window).await.expect(200).text.matches(SECRET).count(), 2);
    // The fork is still being copied.
    let fork = fresh("fork");
    client.put(&fork, json!({"fork_of": {"id": id, "at_seq": 5}})).await.expect(201);

    assert_eq!(redact(&client, &format!("{id}/events/u1")).await["redacted_results"], json!([4]));
    let stale = json!({"from_seq": 3, "to_seq": 4, "read_version": 7, "summary": SECRET});
    client.send(Method::POST, &format!("{id}/compact"), stale).await.fails(409, "stale_summary");
    // A list that still has the quote is the same chat.
    messages.push(ui("u4", "user", "Bye"));
    sync(&messages).await;
    for path in [window, client.log(&id)] {
        let read = client.get(&path).await.expect(200).text;
        assert!(!read.contains(SECRET) && read.contains("Sunny") && read.contains("Bye"), "{read}");
    }
    let reply = client.get(&format!("{id}/events/a2")).await.expect(200).json;
    assert_eq!((&reply["seq"], &reply["erased"]), (&json!(4), &Value::Null));
    assert_eq!(reply["metadata"]["rating"], 5);
    assert!(client.get(&client.log(&fork)).await.expect(200).text.contains("Sunny"));
}

#[tokio::test]
async fn a_removal_lifts_the_summary_that_has_read_the_message_as_its_task() {
    let client = Client::shared();
    let id = chat_with_secret(&client).await;
    summarise(&client, &id, (1, 2), "They met.").await;
    summarise(&client, &id, (4, 4), &format!("The task was {SECRET}.")).await;
    let removal = json!({"from_seq": 3, "to_seq": 3, "replacement": []});
    client.send(Method::POST, &format!("{id}/compact"), removal).await.expect(200);
    let stale = json!({"from_seq": 4, "to_seq": 4, "read_version": 8, "summary": SECRET});
    client.send(Method::POST, &format!("{id}/compact"), stale).await.fails(409, "stale_summary");
    let fork = fresh("fork");
    client.put(&fork, json!({"fork_of": {"id": id, "at_seq": 6}})).await.expect(201);
    for id in [&id, &fork] {
        let window = client.get(&format!("{id}/window")).await.expect(200).text;
        assert!(
            !window.contains(SECRET) && window.contains("They met.") && window.contains("Noted"),
            "{window}"
        );
    }
}

#[tokio::test]
async fn a_summary_is_stale_once_its_task_is_redacted() {
    let client = Client::shared();
    let id = chat_with_secret(&client).await;
    redact(&client, &format!("{id}/events/3")).await;
    let store = async |from_seq: u64| {
        let summary = json!({"from_seq": from_seq, "to_seq": 6, "read_version": 6, "summary": "So far."});
        client.send(Method::POST, &format!("{id}/compact"), summary).await
    };
    store(4).await.fails(409, "stale_summary");
    store(5).await.expect(200);
}
