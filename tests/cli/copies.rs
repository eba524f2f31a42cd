//! `export` and `import` give the same conversation back. `FASTPACA_SEED=N` runs other conversations.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use support::client::Client;
use support::rng::Rng;
use support::{cycles, small_node, test_dir};

use crate::run::{asking, fed, json_of, succeeds};

const CHATS: u64 = 16;
const STEPS: usize = 36;

fn named(id: usize, text: usize) -> Value {
    json!({"id": format!("m{id}"), "role": "user", "parts": [{"type": "text", "text": format!("save {text}")}]})
}

fn event(rng: &mut Rng) -> Value {
    let id = format!("call_{}", rng.below(2));
    let text = "word ".repeat(1 + rng.below(20));
    let call = json!({"id": id, "type": "function", "function": {"name": "stock", "arguments": "{}"}});
    match rng.below(9) {
        0..3 => json!({"role": "user", "content": text}),
        3..5 => json!({"role": "assistant", "content": text}),
        5..7 => json!({"role": "assistant", "content": null, "tool_calls": [call]}),
        _ => json!({"role": "tool", "tool_call_id": id, "content": text}),
    }
}

/// Sends random requests, some of which are rejected. Half way, it may go on in a fork.
pub(crate) async fn chat(client: &Client, mut id: String, mut rng: Rng) {
    let system =
        json!({"event": {"role": "system", "content": "Be brief."}, "create": {"token_budget": 400}});
    client.post(&format!("/v1/conversations/{id}/events"), &system).await.expect(201);
    for step in 0..STEPS {
        let path = format!("/v1/conversations/{id}");
        let last_seq = client.get(&path).await.json["last_seq"].as_u64().unwrap() as usize;
        let seq = 1 + rng.below(last_seq);
        let near = last_seq.saturating_sub(rng.below(4)).max(1);
        let summary = json!([{"role": "user", "content": format!("summary {step}")}]);
        let (method, route, body) = match rng.below(28) {
            _ if step == STEPS / 2 && rng.below(2) == 0 => {
                let fork = json!({"fork_of": {"id": id, "at_seq": near}});
                id += "-fork";
                client.put(&format!("/v1/conversations/{id}"), &fork).await.expect(201);
                continue;
            }
            0..8 => (
                Method::POST,
                "/events".into(),
                json!({"events": [event(&mut rng), event(&mut rng), event(&mut rng)]}),
            ),
            8..11 => {
                let event = named(step / 6, rng.below(3));
                let revision =
                    json!({"event": event, "format": "ai-sdk", "rewind_to": near, "keep_ids": true});
                (Method::POST, "/events".into(), revision)
            }
            11..14 => (Method::POST, "/rewind".into(), json!({"to_seq": near})),
            14..16 => (Method::POST, "/compact".into(), json!({"to_seq": seq, "replacement": summary})),
            16 => (
                Method::POST,
                "/compact".into(),
                json!({"from_seq": seq, "to_seq": near, "replacement": summary}),
            ),
            17 => {
                (Method::POST, "/compact".into(), json!({"from_seq": seq, "to_seq": seq, "replacement": []}))
            }
            18 => (Method::DELETE, format!("/events/{seq}"), json!({})),
            19..24 => (Method::POST, "/switch".into(), json!({"to_seq": seq})),
            24 => {
                // The last two messages become replies that were written side by side.
                let reply = json!({"type": "alternative", "from_seq": last_seq, "to_seq": last_seq, "of_seq": last_seq - 1});
                (Method::POST, "/edits".into(), reply)
            }
            25..27 => {
                // A sync that changes one message, and moves those after it.
                let mut list = client.get(&format!("{path}/transcript?format=openai-chat")).await.json;
                let Some(messages) = list["request"]["messages"].as_array_mut().filter(|it| !it.is_empty())
                else {
                    continue;
                };
                let at = rng.below(messages.len());
                messages[at]["content"] = json!(format!("edit {step}"));
                (
                    Method::POST,
                    "/sync".into(),
                    json!({"format": "openai-chat", "rewind": true, "messages": messages}),
                )
            }
            _ => (Method::PUT, String::new(), json!({"token_budget": 200 + rng.below(300)})),
        };
        client
            .ask_until(method, &format!("{path}{route}"), Some(&body), |response| response.status < 500)
            .await;
    }
}

/// What a model and a page get of each conversation, and what saving a message again does.
async fn behaviour(client: &Client) -> BTreeMap<String, Value> {
    let mut seen = BTreeMap::new();
    let listing = client.get("/v1/conversations?limit=1000").await.expect(200).json;
    for conversation in listing["conversations"].as_array().unwrap() {
        let path = format!("/v1/conversations/{}", conversation["id"].as_str().unwrap());
        for format in ["openai-chat", "anthropic"] {
            let read = format!("{path}/window?format={format}");
            seen.insert(read.clone(), client.get(&read).await.json["request"].take());
        }
        let page = client.get(&format!("{path}/events?limit=1000&versions=true")).await.expect(200).json;
        let shown = |event: &Value| {
            json!(["parts", "taken_back", "erased", "versions", "copy_of"].map(|name| &event[name]))
        };
        seen.insert(format!("{path}/events"), page["events"].as_array().unwrap().iter().map(shown).collect());
        let again = json!({"events": [named(0, 1), named(3, 1)], "format": "ai-sdk"});
        seen.insert(
            format!("{path} again"),
            client.post(&format!("{path}/events"), &again).await.json["seqs"].take(),
        );
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_messages_are_imported_once() {
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let original = Client::of(&from);
    let copy = Client::of(&to);
    let call = json!({"role": "assistant", "parts": [{"type": "tool_call", "id": "a", "name": "find"}]});
    for (id, first) in [("call", call), ("reply", named(0, 0))] {
        let path = format!("/v1/conversations/{id}");
        original.post(&format!("{path}/events"), &json!({"event": first, "create": {}})).await.expect(201);
        original.put(&format!("{path}/replies/r"), &json!({"format": "text"})).await.expect(201);
        let queued =
            json!({"events": [named(1, 1), named(2, 2)], "format": "ai-sdk", "if_replying": "queue"});
        original.post(&format!("{path}/events"), &queued).await.expect(202);
    }
    for export in [&["export", "--all"][..], &["export", "call", "reply"]] {
        let exported = succeeds(&mut asking(&from, export));
        fed(asking(&from, &["import"]), &exported);
        let own = original.get("/v1/conversations/call/queue").await.expect(200).json;
        assert_eq!(own["messages"].as_array().unwrap().len(), 2, "the source has them already");
        fed(asking(&to, &["import"]), exported);
        // The call still holds its messages, but the copy has no open reply.
        for (read, list) in [("call/queue?", "messages"), ("reply/events?cursor=1&", "events")] {
            let page = copy.get(&format!("/v1/conversations/{read}format=ai-sdk")).await.expect(200).json;
            let messages: Vec<_> = page[list].as_array().unwrap().iter().map(|it| &it["message"]).collect();
            assert_eq!(messages, [&named(1, 1), &named(2, 2)], "{read}");
        }
    }
    let retry = json!({"event": named(1, 1), "format": "ai-sdk", "if_replying": "queue"});
    assert_eq!(copy.post("/v1/conversations/call/events", &retry).await.json["deduped"], true);
}

/// The policies that drop parts of messages depend on the count of each part.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_keeps_the_token_counts_of_parts() {
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let original = Client::of(&from);
    let copy = Client::of(&to);
    let function = json!({"name": "search_the_timetable", "arguments": r#"{"to": "Naxos"}"#});
    let calls = json!([{"id": "c", "type": "function", "function": function}]);
    let call = json!({"role": "assistant", "content": "Let me look that up.", "tool_calls": calls});
    let result = json!({"role": "tool", "tool_call_id": "c", "content": "Daily at 7:25."});
    let turn = [json!({"role": "user", "content": "When is the ferry?"}), call, result];
    let mut windows = Vec::new();
    for strategy in ["strip_tool_results", "skip_parts"] {
        for estimator in ["o200k_base", "chars:2"] {
            let path = format!("/v1/conversations/{strategy}-{estimator}");
            let create = json!({"policy": {"strategy": strategy}});
            let events: Vec<&Value> = turn.iter().cycle().take(31).collect();
            let append = json!({"create": create, "events": events, "estimator": estimator});
            original.post(&format!("{path}/events"), &append).await.expect(201);
            let summary = json!({"to_seq": 6, "replacement": turn, "estimator": estimator, "force": true});
            original.post(&format!("{path}/compact"), &summary).await.expect(200);
            windows.extend(
                [150, 8_000].map(|at| format!("{path}/window?format=openai-chat&budget_tokens={at}")),
            );
        }
    }
    fed(asking(&to, &["import"]), succeeds(&mut asking(&from, &["export", "--all"])));
    for path in windows {
        let original = original.get(&path).await.expect(200).json;
        let copy = copy.get(&path).await.expect(200).json;
        for field in ["request", "used_tokens"] {
            assert!(
                !original[field].is_null() && original[field] == copy[field],
                "{path}:\n{original}\n{copy}"
            );
        }
    }
}

/// A copy's result stays with its call although the ID recurs, and its body is not stored again.
#[tokio::test(flavor = "multi_thread")]
async fn copies_are_imported_as_copies() {
    const WORD: &str = "quince";
    let dirs = [(); 2].map(|()| test_dir());
    let nodes = [0, 1].map(|at| small_node(&dirs[at]));
    let [from, to] = [0, 1].map(|at| nodes[at].start().unwrap());
    let original = Client::of(&from);
    let copy = Client::of(&to);
    let function = json!({"name": "find", "arguments": "{}"});
    let call = json!({"role": "assistant", "tool_calls": [{"id": "call_0", "type": "function", "function": function}]});
    let result = |text: &str| json!({"role": "tool", "tool_call_id": "call_0", "content": text});
    let user = |text: &str| json!({"role": "user", "content": text});
    for (route, body) in [
        (
            "events",
            json!({"create": {}, "events": [user("Where?"), call, result(WORD), call, result("second")]}),
        ),
        ("events", json!({"rewind_to": 2, "event": user("Never mind.")})),
        ("switch", json!({"to_seq": 3})),
        ("switch", json!({"to_seq": 6})),
        ("switch", json!({"to_seq": 3})),
    ] {
        assert!(original.post(&format!("/v1/conversations/a/{route}"), &body).await.status < 300);
    }
    let export = succeeds(&mut asking(&from, &["export", "a"]));
    assert_eq!(export.matches(WORD).count(), 3);
    fed(asking(&to, &["import"]), &export);
    let segments = std::fs::read_dir(nodes[1].data_dir().join("journal")).unwrap();
    let journal =
        Vec::from_iter(segments.flat_map(|segment| std::fs::read(segment.unwrap().path()).unwrap()));
    assert_eq!(memchr::memmem::find_iter(&journal, WORD).count(), 1);
    assert_eq!(behaviour(&copy).await, behaviour(&original).await);

    // A line that was changed in the file is no longer a copy of the earlier one's body.
    let (before, after) = export.rsplit_once(WORD).unwrap();
    fed(asking(&to, &["import", "--prefix", "changed-"]), format!("{before}medlar{after}"));
    assert!(succeeds(&mut asking(&to, &["export", "changed-a"])).contains("medlar"));
}

/// Every edit splits a run of originals, so the relations grow with the square of the edits.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_appends_the_copies_of_an_edit_in_few_writes() {
    const EDITS: u64 = 12;
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&from);
    let events = Vec::from_iter((0..2 * EDITS as usize).map(|id| named(id, 0)));
    let create = json!({"create": {}, "format": "ai-sdk", "events": events});
    client.post("/v1/conversations/a/events", &create).await.expect(201);
    for id in (0..EDITS as usize).rev().map(|edit| 2 * edit) {
        let edit = json!({"format": "ai-sdk", "event": named(id, 1)});
        client.put(&format!("/v1/conversations/a/events/m{id}"), &edit).await.expect(200);
    }
    fed(asking(&to, &["import"]), succeeds(&mut asking(&from, &["export", "a"])));
    let copy = Client::of(&to);
    let edits = copy.get("/v1/conversations/a/edits").await.expect(200).json;
    let moves = edits["edits"].as_array().unwrap().iter().filter(|edit| edit["type"] == "moved");
    let mut writes = Vec::from_iter(moves.map(|moved| &moved["after_seq"]));
    assert!(writes.len() as u64 > 5 * EDITS);
    writes.dedup();
    // One for the next message, and one for all that the previous edit has appended.
    assert_eq!(writes.len() as u64, 2 * EDITS - 1);
    assert_eq!(behaviour(&copy).await, behaviour(&client).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_import_removes_a_message_with_its_summary() {
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&from);
    let change = async |method, route: &str, body: Value| {
        let path = format!("/v1/conversations/a/{route}");
        assert!(client.ask_until(method, &path, Some(&body), |_| true).await.status < 300, "{route}");
    };
    let transfer = || fed(asking(&to, &["import"]), succeeds(&mut asking(&from, &["export", "a"])));
    let events = Vec::from_iter((0..6).map(|id| named(id, id)));
    change(Method::POST, "events", json!({"create": {}, "events": events})).await;
    change(Method::POST, "compact", json!({"to_seq": 2, "summary": "Early."})).await;
    change(Method::POST, "compact", json!({"to_seq": 5, "summary": "Secret."})).await;
    change(Method::PATCH, "events/1/metadata", json!({"metadata": {"rating": 1}})).await;
    transfer();
    let copy = Client::of(&to);
    change(Method::POST, "compact", json!({"to_seq": 5, "summary": "Still secret."})).await;
    transfer();
    assert!(copy.get("/v1/conversations/a/window").await.text.contains("Still secret."));
    let removal = json!({"from_seq": 4, "to_seq": 4, "replacement": [], "whole_rounds": true});
    change(Method::POST, "compact", removal).await;
    change(Method::PATCH, "events/1/metadata", json!({"metadata": {"rating": 5}})).await;
    transfer();
    assert_eq!(copy.get("/v1/conversations/a/events/1").await.json["metadata"]["rating"], 5);
    assert!(copy.get("/v1/conversations/a/window").await.text.contains("Early."));
    assert_eq!(behaviour(&copy).await, behaviour(&client).await);
}

/// Release 0.10.0 kept the summary after a removed user message, so its exports list that summary.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_has_the_summary_after_a_removed_message_only_if_the_export_has_it() {
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let [source, copy] = [&from, &to].map(Client::of);
    let roles = ["user", "assistant", "assistant", "assistant", "user"];
    let events = roles.map(|role| json!({"role": role, "content": "Some text."}));
    let summary = json!({"from_seq": 2, "to_seq": 4, "summary": "Summed up."});
    let removal = json!({"from_seq": 1, "to_seq": 1, "replacement": []});
    for (id, is_kept, is_repeated) in [("a", true, false), ("b", true, true), ("c", false, true)] {
        let path = format!("/v1/conversations/{id}");
        let export = || Vec::from_iter(succeeds(&mut asking(&from, &["export", id])).lines().map(json_of));
        let import = |lines: &[Value]| {
            fed(asking(&to, &["import"]), Vec::from_iter(lines.iter().map(Value::to_string)).join("\n"))
        };
        source.post(&format!("{path}/events"), &json!({"create": {}, "events": events})).await.expect(201);
        source.post(&format!("{path}/compact"), &summary).await.expect(200);
        let earlier = export();
        if is_repeated {
            import(&earlier);
        }
        source.post(&format!("{path}/compact"), &removal).await.expect(200);
        let mut later = export();
        if is_kept {
            let kept = earlier[0]["conversation"]["edits"][0].clone();
            later[0]["conversation"]["edits"].as_array_mut().unwrap().insert(0, kept);
        }
        import(&later);
        let window = copy.get(&format!("{path}/window")).await.text;
        assert_eq!(window.contains("Summed up."), is_kept, "{id}: {window}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_import_removes_a_message_that_has_a_new_seq_here() {
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let [source, copy] = [&from, &to].map(Client::of);
    let transfer = || fed(asking(&to, &["import"]), succeeds(&mut asking(&from, &["export", "a"])));
    let events = ["one", "two", "secret", "four"].map(|text| json!({"role": "user", "content": text}));
    source.post("/v1/conversations/a/events", &json!({"create": {}, "events": events})).await.expect(201);
    transfer();
    let edit = json!({"event": {"role": "user", "content": "mine"}});
    copy.put("/v1/conversations/a/events/2", &edit).await.expect(200);
    let removal = json!({"from_seq": 3, "to_seq": 3, "replacement": [], "whole_rounds": true});
    source.post("/v1/conversations/a/compact", &removal).await.expect(200);
    for _ in 0..2 {
        transfer();
        let window = copy.get("/v1/conversations/a/window").await.text;
        assert!(window.contains("mine") && window.contains("four") && !window.contains("secret"), "{window}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_that_was_stopped_before_any_output_is_not_due_after_a_restore() {
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&from);
    for (id, stops) in [("due", 1), ("stopped", 2)] {
        let path = format!("/v1/conversations/{id}");
        client
            .post(&format!("{path}/events"), &json!({"create": {}, "event": named(0, 0)}))
            .await
            .expect(201);
        for reply in 0..stops {
            client.put(&format!("{path}/replies/r{reply}"), &json!({"format": "text"})).await.expect(201);
            if reply == 0 {
                let queued = json!({"event": named(1, 1), "if_replying": "queue"});
                client.post(&format!("{path}/events"), &queued).await.expect(202);
            }
            client.post(&format!("{path}/replies/r{reply}/stop"), &json!({})).await.expect(200);
        }
    }
    let backup = dirs[0].path().join("backup");
    succeeds(asking(&from, &["backup"]).arg(&backup));
    succeeds(asking(&to, &["restore", "--from-backup"]).arg(&backup));
    for client in [client, Client::of(&to)] {
        for (id, state) in [("due", json!("due")), ("stopped", Value::Null)] {
            assert_eq!(
                client.get(&format!("/v1/conversations/{id}/queue")).await.json["queue"],
                state,
                "{id}"
            );
        }
    }
}

/// Each edit of the system prompt copies five photos.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_costs_a_reference_in_backups_and_compact_exports() {
    const PHOTO_BYTES: usize = 100_000;
    let dirs = [(); 3].map(|()| test_dir());
    let nodes = [0, 1, 2].map(|at| small_node(&dirs[at]));
    let [from, restored, imported] = [0, 1, 2].map(|at| nodes[at].start().unwrap());
    let client = Client::of(&from);
    let mut rng = Rng::new(1);
    let prompt = |day| json!({"role": "system", "content": format!("Day {day}.")});
    client.post("/v1/conversations/a/events", &json!({"create": {}, "event": prompt(0)})).await.expect(201);
    for _ in 0..5 {
        let data = String::from_iter((0..PHOTO_BYTES).map(|_| char::from(b'a' + rng.below(26) as u8)));
        let photo =
            json!({"type": "image_url", "image_url": {"url": format!("data:image/jpeg;base64,/9j/{data}")}});
        let event = json!({"event": {"role": "user", "content": [photo]}});
        client.post("/v1/conversations/a/events", &event).await.expect(201);
    }
    let backup = |name: &str| {
        let path = dirs[0].path().join(name);
        succeeds(asking(&from, &["backup"]).arg(&path));
        path
    };
    let export = || succeeds(&mut asking(&from, &["export", "a", "--compact"]));
    let sizes = |name| [std::fs::metadata(backup(name)).unwrap().len() as usize, export().len()];
    let before = sizes("before");
    let mut seq = json!(1);
    for day in 1..=20 {
        let edit = json!({"event": prompt(day)});
        seq = client.put(&format!("/v1/conversations/a/events/{seq}"), &edit).await.expect(200).json["seq"]
            .take();
    }
    let after = sizes("after");
    assert!(
        before.iter().zip(after).all(|(before, after)| after < before * 11 / 10),
        "{before:?}, then {after:?}"
    );

    succeeds(asking(&restored, &["restore", "--from-backup"]).arg(dirs[0].path().join("after")));
    for _ in 0..2 {
        fed(asking(&imported, &["import"]), export());
    }
    let original = behaviour(&client).await;
    for (node, server) in nodes[1..].iter().zip([restored, imported]) {
        let segments = std::fs::read_dir(node.data_dir().join("journal")).unwrap();
        let journal =
            Vec::from_iter(segments.flat_map(|segment| std::fs::read(segment.unwrap().path()).unwrap()));
        assert_eq!(memchr::memmem::find_iter(&journal, "base64,/9j/").count(), 5);
        assert!(behaviour(&Client::of(&server)).await == original);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_messages_and_summaries_are_imported() {
    const LIMIT: usize = 256 << 10;
    let dirs = [(); 3].map(|()| test_dir());
    let node = |at: usize| small_node(&dirs[at]).with_env("FASTPACA_BATCH_BODY_MAX_BYTES", LIMIT.to_string());
    let servers = [0, 1, 2].map(|at| node(at).start().unwrap());
    let client = Client::of(&servers[0]);
    let filled = |body: Value, bytes: usize| {
        let text = body.to_string();
        json_of(&text.replace('*', &"word ".repeat(bytes)[..bytes + 1 - text.len()]))
    };
    let text = json!({"role": "user", "content": "*"});
    // Each of these parts gets a type and token counts.
    let parts = [vec![json!({"text": "a"}); 1_023], vec![json!({"text": "*"})]].concat();
    let summary = [vec![json!({"role": "user", "content": "a"}); 999], vec![text.clone()]].concat();
    client.create("large").await;
    for (route, body, status) in [
        ("events", json!({"event": text}), 201),
        ("events", json!({"event": {"role": "user", "parts": parts}}), 201),
        ("compact", json!({"to_seq": 1, "replacement": summary, "force": true}), 200),
    ] {
        let path = format!("/v1/conversations/large/{route}");
        client.post(&path, &filled(body.clone(), LIMIT + 1)).await.expect(413);
        client.post(&format!("{path}?copy=true"), &filled(body.clone(), 2 * LIMIT)).await.expect(413);
        client.post(&path, &filled(body, LIMIT)).await.expect(status);
    }
    let window = "/v1/conversations/large/window?format=openai-chat&budget_tokens=1000000";
    let original = client.get(window).await.expect(200).json["request"].take();
    // A copy of the copy fits too.
    for pair in servers.windows(2) {
        fed(asking(&pair[1], &["import"]), succeeds(&mut asking(&pair[0], &["export", "large"])));
        assert!(Client::of(&pair[1]).get(window).await.expect(200).json["request"] == original);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_conversation_behaves_like_the_original() {
    let seed = std::env::var("FASTPACA_SEED").map_or(1, |seed| seed.parse().unwrap());
    eprintln!("FASTPACA_SEED={seed} replays this run");
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&from);
    join_all((0..CHATS * cycles(1)).map(|n| chat(&client, format!("chat-{n}"), Rng::new(seed).split(n))))
        .await;
    let export = succeeds(&mut asking(&from, &["export", "--all"]));
    assert!(["copy", "moved"].iter().all(|kind| export.contains(&format!(r#""type":"{kind}""#))));
    fed(asking(&to, &["import"]), &export);
    let imported = succeeds(&mut asking(&to, &["export", "--all"]));
    fed(asking(&to, &["import"]), &export);
    assert!(succeeds(&mut asking(&to, &["export", "--all"])) == imported, "a second import changes nothing");

    let original = behaviour(&client).await;
    let copy = behaviour(&Client::of(&to)).await;
    let differing: Vec<&String> =
        original.keys().filter(|read| original.get(*read) != copy.get(*read)).collect();
    if let Some(first) = differing.first() {
        panic!("{differing:?} differ, the first:\n{}\n{}", original[*first], copy[*first]);
    }
}
