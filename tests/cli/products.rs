//! Exports of other products, and lines that name their parents, arrive as the trees that they are. The files
//! here are made up, in the products' shapes.

use std::fs;
use std::io::{Cursor, Write};
use std::path::PathBuf;
use std::process::Output;

use reqwest::Method;
use serde_json::{Value, json};
use support::client::Client;
use support::process::Process;
use support::rng::Rng;
use support::{small_node, test_dir};
use zip::write::SimpleFileOptions;

use crate::run::{asking, fails, json_of, succeeds, text};

const PNG: &[u8] = b"\x89PNG\r\n\x1a\n";
const PNG_URL: &str = "data:image/png;base64,iVBORw0KGgo=";

struct Desk {
    server: Process,
    client: Client,
    dir: tempfile::TempDir,
}

impl Desk {
    fn new() -> Desk {
        let dir = test_dir();
        let server = small_node(&dir).start().unwrap();
        Desk { client: Client::of(&server), server, dir }
    }

    fn file(&self, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join("file");
        fs::write(&path, bytes).unwrap();
        path
    }

    fn attempt(&self, bytes: impl AsRef<[u8]>, options: &[&str]) -> Output {
        asking(&self.server, &["import", "--json"]).args(options).arg(self.file(bytes)).output().unwrap()
    }

    /// Returns the summary.
    #[track_caller]
    fn import(&self, bytes: impl AsRef<[u8]>) -> Value {
        let output = self.attempt(bytes, &[]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        json_of(&text(&output.stdout))
    }

    #[track_caller]
    fn rejects(&self, bytes: impl AsRef<[u8]>) -> String {
        fails(asking(&self.server, &["import"]).arg(self.file(bytes)), 1)
    }

    async fn get(&self, path: &str) -> Value {
        self.client.get(&format!("/v1/conversations/{path}")).await.expect(200).json
    }

    async fn post(&self, path: &str, body: Value) {
        let response = self.client.post(&format!("/v1/conversations/{path}"), &body).await;
        assert!(response.status < 300, "{}", response.json);
    }

    /// Without what imports note for each other.
    async fn metadata(&self, id: &str) -> Value {
        let mut metadata = self.get(id).await["metadata"].take();
        metadata.as_object_mut().unwrap().remove("imported");
        metadata
    }

    async fn transcript(&self, id: &str) -> Vec<Value> {
        let page = self.get(&format!("{id}/events?include_taken_back=false&versions=true&limit=1000")).await;
        page["events"].as_array().unwrap().clone()
    }

    /// The IDs of the transcript. A message with versions is followed by all of them.
    async fn page(&self, id: &str) -> String {
        let log = self.get(&format!("{id}/events?limit=1000")).await;
        let id_at = |seq: &Value| log["events"][seq.as_u64().unwrap() as usize - 1]["id"].as_str().unwrap();
        let shown = |event: &Value| match event["versions"].as_array() {
            Some(all) => {
                format!("{}({})", id_at(&event["seq"]), Vec::from_iter(all.iter().map(id_at)).join(","))
            }
            None => id_at(&event["seq"]).to_owned(),
        };
        Vec::from_iter(self.transcript(id).await.iter().map(shown)).join(" ")
    }

    /// The parts of each message of the transcript, in short.
    async fn parts(&self, id: &str) -> Vec<String> {
        let part = |part: &Value| {
            let plain = |name: &str| part[name].as_str().unwrap_or_default();
            match plain("type") {
                "text" => plain("text").to_owned(),
                "reasoning" => format!("({})", plain("text")),
                "dynamic-tool" => format!("{}{} = {}", plain("toolName"), part["input"], plain("output")),
                "file" => format!("{} {}", plain("filename"), plain("url")),
                "source-url" => format!("<{}>", plain("url")),
                "steering-message" => format!("user: {}", part["parts"][0]["text"]),
                other => other.to_owned(),
            }
        };
        let message =
            |event: &Value| Vec::from_iter(event["parts"].as_array().unwrap().iter().map(part)).join(" | ");
        self.transcript(id).await.iter().map(message).collect()
    }
}

fn zipped(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, bytes) in files {
        zip.start_file(*name, SimpleFileOptions::default()).unwrap();
        zip.write_all(bytes).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

/// A chat of ChatGPT. Each node has its ID, parent and role, and the fields that differ from a text's.
fn chatgpt(id: &str, leaf: &str, nodes: &[(&str, &str, &str, Value)]) -> Value {
    let mut mapping = json!({"root": {"message": null, "parent": null}});
    // Newer exports sort them by ID, and list no children.
    for (number, (id, parent, role, fields)) in nodes.iter().enumerate().rev() {
        let content = json!({"content_type": "text", "parts": [id]});
        let mut message =
            json!({"author": {"role": role}, "create_time": 1e9 + number as f64, "content": content});
        message.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap_or_default());
        mapping[id] = json!({"parent": parent, "message": message});
    }
    let updated = 1e9 + nodes.len() as f64;
    json!({"id": id, "title": "Bees", "create_time": 1e9, "update_time": updated, "current_node": leaf, "mapping": mapping})
}

fn saying(parts: Value) -> Value {
    json!({"content": {"content_type": "multimodal_text", "parts": parts}})
}

#[tokio::test]
async fn a_zip_of_chatgpt_reads_as_its_owner_saw_it() {
    let image = |id: &str| json!({"content_type": "image_asset_pointer", "asset_pointer": format!("sediment://{id}")});
    let mut question = saying(json!([image("file_1"), image("file_2"), "Whose hive\u{e200}?"]));
    question["metadata"] =
        json!({"attachments": [{"id": "file_1", "name": "hive.png"}, {"id": "file_big", "name": "big.pdf"}]});
    let marker = "\u{e200}cite\u{e202}turn0search1\u{e201}";
    let mut reply = saying(json!([format!(
        "\u{e200}entity\u{e202}[\"city\",\"Rome\"]\u{e201}'s.【3†source】【ok】{marker}"
    )]));
    let reference = json!({"matched_text": marker, "alt": " ([Bees](https://bees.test))", "items": [{"url": "https://bees.test"}]});
    reply["metadata"] = json!({"content_references": [reference], "model_slug": "o3"});
    let nodes = [
        ("context", "root", "user", json!({"content": {"content_type": "user_editable_context"}})),
        ("q1", "context", "user", question),
        (
            "t",
            "q1",
            "assistant",
            json!({"content": {"content_type": "thoughts", "thoughts": [{"content": "Count."}]}}),
        ),
        ("memory", "t", "assistant", json!({"recipient": "bio"})),
        ("saved", "memory", "tool", Value::Null),
        (
            "code",
            "saved",
            "assistant",
            json!({"recipient": "python", "content": {"content_type": "code", "text": "1+1"}}),
        ),
        ("ran", "code", "tool", json!({"content": {"content_type": "execution_output", "text": "2"}})),
        ("a1", "ran", "assistant", reply),
        ("a2", "q1", "assistant", Value::Null),
        ("q2", "a1", "user", saying(json!([{"content_type": "audio_transcription", "text": "Draw it."}]))),
        ("drawn", "q2", "tool", saying(json!([image("file_3")]))),
        ("a3", "drawn", "assistant", Value::Null),
    ];
    let first = json!([chatgpt("bees", "a3", &nodes)]).to_string();
    let second =
        json!([chatgpt("empty", "root", &[]), chatgpt("more", "q", &[("q", "root", "user", Value::Null)])])
            .to_string();
    let library = json!([{"file_id": "file_4", "file_name": "r.png", "library_artifact_type": "report", "origination_message_id": "a3"}]);
    let library = library.to_string();
    let big = vec![0; (5 << 20) + 1];
    let files: [(&str, &[u8]); 9] = [
        ("conversations-000.json", first.as_bytes()),
        ("conversations-001.json", second.as_bytes()),
        ("library_files.json", library.as_bytes()),
        ("user.json", b"{}"),
        ("file_1-hive.png", PNG),
        ("file_20.dat", PNG),
        ("file_3.dat", PNG),
        ("file_4.dat", PNG),
        ("file_big.dat", &big),
    ];
    let desk = Desk::new();
    let left_out = json!({
        "attachments beyond 5 MiB in one message": 1,
        "attachments that the export lacks": 1,
        "chats without messages": 1,
        "files that are neither chats nor attachments": 2,
        "hidden messages, such as custom instructions, memories and searches": 3,
    });
    let summary = json!({"conversations": 2, "events": 7, "deduped": 0, "failed": 0, "left_out": left_out});
    assert_eq!(desk.import(zipped(&files)), summary);
    assert_eq!(desk.page("bees").await, "q1 a1(a1,a2) q2 drawn a3");
    let parts = [
        format!("hive.png {PNG_URL} | [file: big.pdf] | [image] | Whose hive\u{e200}?"),
        r#"(Count.) | python{"input":"1+1"} = 2 | step-start | Rome's.【ok】 ([Bees](https://bees.test)) | <https://bees.test>"#.into(),
        "Draw it.".into(),
        format!(" {PNG_URL}"),
        format!("a3 | r.png {PNG_URL}"),
    ];
    assert_eq!(desk.parts("bees").await, parts);
    let described = desk.get("bees").await;
    let reply = desk.transcript("bees").await.remove(1);
    assert_eq!(desk.metadata("bees").await, json!({"imported_from": "ChatGPT", "title": "Bees"}));
    let dates = [&described["created_at"], &reply["created_at"], &described["updated_at"]];
    assert_eq!(dates, ["2001-09-09T01:46:40.000Z", "2001-09-09T01:46:47.000Z", "2001-09-09T01:46:52.000Z"]);
    assert_eq!(reply["metadata"], json!({"model": "o3"}));

    let folder = desk.dir.path().join("unpacked");
    fs::create_dir_all(folder.join("export")).unwrap();
    files.iter().for_each(|(name, bytes)| fs::write(folder.join("export").join(name), bytes).unwrap());
    succeeds(asking(&desk.server, &["import", "--prefix", "u7-", "--user", "7"]).arg(folder));
    assert_eq!(desk.parts("u7-bees").await, parts);
    assert_eq!(desk.get("u7-bees").await["metadata"]["user"], "7");
}

#[tokio::test]
async fn a_chat_of_claude_has_its_newest_branch_and_can_be_continued() {
    let message = |id: &str, parent: &str, second: u8, content: Value| {
        let sender = if id.starts_with('q') { "human" } else { "assistant" };
        let created_at = format!("2025-03-01T09:00:0{second}.123456Z");
        json!({"uuid": id, "parent_message_uuid": parent, "sender": sender, "created_at": created_at, "text": id, "content": content})
    };
    let blocks = json!([
        {"type": "thinking", "thinking": "Look."},
        {"type": "tool_use", "name": "search", "input": {"for": "rain"}},
        {"type": "tool_result", "content": [{"type": "text", "text": "Dry"}]},
        {"type": "text", "text": "<antThinking>Be brief.</antThinking>No rain."},
        {"type": "hologram"},
    ]);
    let mut messages = [
        message("q1", "00000000", 1, json!([])),
        message("a1", "q1", 2, blocks),
        message("q3", "a1", 5, json!([{"type": "text", "text": "Sure?"}])),
        message("q2", "00000000", 3, json!([])),
    ];
    messages[0]["attachments"] = json!([{"file_name": "a.txt", "extracted_content": "Hi"}]);
    messages[0]["files"] = json!([{"file_name": "a.txt"}, {"file_name": "b.png"}]);
    let desk = Desk::new();
    let file = json!([{"uuid": "c", "name": "Rain *", "chat_messages": messages}])
        .to_string()
        .replace('*', r"\ud83d");
    let left_out = json!({"attachments that the export lacks": 1, "halves of characters": 1, "parts of an unknown type": 1});
    assert_eq!(desk.import(file)["left_out"], left_out);
    assert_eq!(desk.page("c").await, "q1(q1,q2) a1 q3");
    assert_eq!(desk.parts("c").await[0], "[file: a.txt]\nHi | [file: b.png] | q1");
    assert_eq!(desk.get("c").await["metadata"]["title"], "Rain \u{fffd}");
    let request = desk.get("c/window?format=openai-chat").await["request"]["messages"].take();
    let roles = Vec::from_iter(request.as_array().unwrap().iter().map(|message| message["role"].clone()));
    assert_eq!(roles, ["user", "assistant", "tool", "assistant", "user"]);
    assert_eq!([&request[2]["content"], &request[3]["content"]], ["Dry", "No rain."]);
}

#[tokio::test]
async fn a_chat_of_librechat_is_read_flat_and_nested_at_any_depth() {
    let message = |id: &str, parent: &str| json!({"messageId": id, "parentMessageId": parent, "isCreatedByUser": id.starts_with('q'), "text": id});
    let mut messages = [message("q1", "0"), message("a1", "q1"), message("a2", "q1"), message("a3", "q1")];
    let call = json!({"type": "tool_call", "name": "sum", "args": "{\"a\":1}", "output": "1"});
    messages[2]["content"] = json!([
        {"type": "think", "think": "Add."}, null, {"type": "tool_call", "tool_call": call},
        {"type": "text", "text": {"value": "One.\\ue202turn0search0"}},
    ]);
    messages[3]["error"] = json!(true);
    let desk = Desk::new();
    let summary = desk.import(json!({"conversationId": "flat", "messages": messages}).to_string());
    assert_eq!(summary["left_out"], json!({"error notices": 1}));
    assert_eq!(desk.page("flat").await, "q1 a2(a1,a2)");
    assert_eq!(desk.parts("flat").await[1], r#"(Add.) | sum{"a":1} = 1 | step-start | One."#);

    let mut nested = format!("{},{}", message("a1", "q600"), message("a2", "q600"));
    for number in (1..=600).rev() {
        let fields = message(&format!("q{number}"), &format!("q{}", number - 1)).to_string();
        nested = format!(r#"{{"children":[{nested}],{}"#, &fields[1..]);
    }
    desk.import(format!(r#"{{"conversationId":"deep","messagesTree":[{nested}]}}"#));
    let path = Vec::from_iter((1..=600).map(|number| format!("q{number}"))).join(" ");
    assert_eq!(desk.page("deep").await, format!("{path} a2(a1,a2)"));
}

#[tokio::test]
async fn a_chat_of_open_webui_has_parts_instead_of_markup() {
    let marked_up = "<details type=\"reasoning\" done=\"true\">\n<summary>Thought</summary>\n&gt; 1 &lt; 2\n</details>\n\
        <details type=\"tool_calls\" name=\"sum\" arguments=\"&quot;{\\&quot;a\\&quot;: 1}&quot;\" result=\"&quot;1&quot;\">\n\
        <summary>Tool Executed</summary>\n</details>\nOne. <details type=\"hint\">Mine</details>";
    let said =
        |kind: &str, text: &str| json!({"type": kind, "content": [{"type": "output_text", "text": text}]});
    let output = json!([said("reasoning", "Hm."), said("message", "Two.")]);
    let files = json!([{"type": "image", "url": PNG_URL}, {"type": "file", "name": "a.pdf", "file": {"data": {"content": "Hi"}}}]);
    let messages = json!({
        "q1": {"parentId": null, "role": "user", "content": "Sum?", "files": files},
        "a0": {"parentId": "q1", "role": "assistant", "content": "Edited.", "output": output, "timestamp": "1700000009"},
        "a1": {"parentId": "q1", "role": "assistant", "content": marked_up, "timestamp": 1_700_000_001},
        "q2": {"parentId": "a1", "role": "user", "content": "More?"},
        "a2": {"parentId": "q2", "role": "assistant", "content": "Two.", "output": output},
    });
    let chat = |leaf: &str| json!({"title": "Sums", "history": {"messages": messages, "currentId": leaf}});
    let desk = Desk::new();
    // The second has the oldest form, and no ID.
    desk.import(json!([{"id": "w", "user_id": "u", "chat": chat("a2")}, chat("a0")]).to_string());
    assert_eq!(desk.page("w").await, "q1 a1(a1,a0) q2 a2");
    let parts = [
        &format!(" {PNG_URL} | [file: a.pdf]\nHi | Sum?"),
        r#"(1 < 2) | sum{"a":1} = 1 | step-start | One. <details type="hint">Mine</details>"#,
        "More?",
        "(Hm.) | Two.",
    ];
    assert_eq!(desk.parts("w").await, parts);
    assert_eq!(desk.get("w").await["metadata"]["imported_user"], "u");
    assert_eq!(desk.parts("q1").await[1], "Edited.");
}

/// Later exports of one chat have more of a random tree, and each is imported.
#[tokio::test]
async fn a_repeated_import_adds_what_is_new_on_any_branch() {
    let desk = Desk::new();
    for seed in 0..4 {
        let mut rng = Rng::new(seed);
        let id = format!("chat-{seed}");
        let parents = Vec::from_iter((0..24).map(|at: usize| at.checked_sub(1 + rng.below(3))));
        let names = Vec::from_iter((0..24).map(|at| format!("m{at}")));
        for count in [8, 16, 24] {
            let node = |at: usize| {
                (&*names[at], parents[at].map_or("root", |parent| &names[parent]), "user", Value::Null)
            };
            let leaf = rng.below(count);
            let file = chatgpt(&id, &names[leaf], &Vec::from_iter((0..count).map(node))).to_string();
            assert_eq!(
                desk.import(&file),
                json!({"conversations": 1, "events": count, "deduped": count - 8})
            );

            let shown =
                |at: usize| match Vec::from_iter((0..count).filter(|other| parents[*other] == parents[at])) {
                    all if all.len() > 1 => {
                        format!("m{at}({})", Vec::from_iter(all.iter().map(|at| &*names[*at])).join(","))
                    }
                    _ => format!("m{at}"),
                };
            let mut path = Vec::from_iter(std::iter::successors(Some(leaf), |at| parents[*at]).map(shown));
            path.reverse();
            assert_eq!(desk.page(&id).await, path.join(" "), "seed {seed}, {count} messages");
            let described = desk.get(&id).await;
            assert_eq!(desk.import(&file)["deduped"], count);
            assert_eq!(desk.get(&id).await, described);
        }
    }
}

#[tokio::test]
async fn a_repeated_import_undoes_nothing_and_finishes_an_interrupted_one() {
    let desk = Desk::new();
    let reply = |id| (id, "q", "assistant", Value::Null);
    let nodes = [("q", "root", "user", Value::Null), reply("a1"), reply("a2"), reply("a3")];
    let file = |count: usize| chatgpt("c", "a1", &nodes[..count]).to_string();
    desk.import(file(3));
    desk.post("c/switch", json!({"to_seq": 3})).await;
    succeeds(&mut asking(&desk.server, &["erase", "c", "--event", "2"]));
    desk.import(file(3));
    assert_eq!(desk.page("c").await, "q a2(a1,a2)");
    desk.post("c/events", json!({"event": {"id": "own", "role": "user", "content": "Go on."}})).await;
    assert_eq!(desk.import(file(4))["deduped"], 3);
    assert_eq!(desk.page("c").await, "q a2(a1,a2,a3) own");
    assert_eq!(desk.get("c/events/2").await["erased"], true);

    // The server rejects the last version, after the others are stored.
    let mut nodes = nodes.clone();
    nodes[3].3 = saying(json!(vec!["part"; 1_025]));
    let good = chatgpt("good", "q", &nodes[..1]);
    let output = desk.attempt(json!([chatgpt("d", "a1", &nodes), {"title": "Odd"}, good]).to_string(), &[]);
    let said = text(&output.stderr);
    assert!(said.contains(r#"the chat "Bees" (d) is not imported"#) && said.contains(r#""Odd""#), "{said}");
    assert_eq!((output.status.code(), desk.page("good").await), (Some(3), "q".to_owned()));
    desk.import(chatgpt("d", "a1", &nodes[..3]).to_string());
    assert_eq!(desk.page("d").await, "q a1(a1,a2)");
    assert_eq!(desk.metadata("d").await, json!({"imported_from": "ChatGPT", "title": "Bees"}));
}

#[tokio::test]
async fn a_newer_export_keeps_or_names_what_was_changed_here() {
    let desk = Desk::new();
    let node = |id, parent, role| (id, parent, role, Value::Null);
    let nodes = [
        node("q", "root", "user"),
        node("a1", "q", "assistant"),
        node("a2", "q", "assistant"),
        node("more", "a1", "user"),
    ];
    let summary = json!({"from_seq": 1, "to_seq": 1, "summary": "Asked."});
    for (id, route, change, code, page) in [
        ("switched", "switch", json!({"to_seq": 3}), 0, "q a2(a1,a2)"),
        ("cleared", "rewind", json!({"to_seq": 0}), 3, ""),
        ("removed", "compact", json!({"from_seq": 4, "to_seq": 4, "replacement": []}), 3, "q"),
        ("summarised", "compact", summary, 0, "q a1(a1,a2) more"),
    ] {
        desk.import(chatgpt(id, "a1", &nodes[..3]).to_string());
        desk.post(&format!("{id}/{route}"), change).await;
        let output = desk.attempt(chatgpt(id, "more", &nodes).to_string(), &[]);
        assert_eq!((output.status.code(), &*desk.page(id).await), (Some(code), page), "{id}: {output:?}");
        assert_eq!(desk.get(id).await["metadata"].get("importing"), None, "{id}");
    }
    assert!(desk.get("summarised/window").await.to_string().contains("Asked."));
}

/// A chat of Open WebUI that was last changed on this day. Each message has its ID, parent and text.
fn open_webui(id: &str, day: u64, leaf: &str, messages: &[(&str, &str, &str)]) -> Value {
    let message = |(id, parent, text): &(&str, &str, &str)| {
        let role = if id.starts_with('q') { "user" } else { "assistant" };
        (id.to_string(), json!({"parentId": parent, "role": role, "content": text}))
    };
    let history = json!({"currentId": leaf, "messages": Value::from_iter(messages.iter().map(message))});
    let [created_at, updated_at] = [0, day].map(|day| 1_700_000_000 + day * 86_400);
    json!({"id": id, "title": "Trip", "created_at": created_at, "updated_at": updated_at, "chat": {"history": history}})
}

const TRIP: [(&str, &str, &str); 7] = [
    ("q1", "", "When?"),
    ("a0", "q1", "Soon."),
    ("a1", "q1", "At nine."),
    ("q2", "a1", "My passport is X123."),
    ("a2", "q2", "Noted."),
    ("q3", "a2", "Where?"),
    ("a3", "q3", "Pier 4."),
];

/// Two replies are edited, and a turn and the last reply are deleted.
const CHANGED_TRIP: [(&str, &str, &str); 4] =
    [("q1", "", "When?"), ("a0", "q1", "Later."), ("a1", "q1", "At ten."), ("q3", "a1", "Where?")];

#[tokio::test]
async fn only_a_newer_export_edits_and_removes_messages() {
    let desk = Desk::new();
    // Release 0.3.0 left no marker, and a rename hides when the chat had last changed.
    for (id, change) in
        [("new", json!({})), ("old", json!({"imported": null})), ("renamed", json!({"imported": null}))]
    {
        desk.import(open_webui(id, 1, "a3", &TRIP).to_string());
        let path = format!("/v1/conversations/{id}/metadata?touch={}", id == "renamed");
        desk.client.request(Method::PATCH, &path, Some(&change)).await.unwrap().expect(200);

        let summary = desk.import(open_webui(id, 2, "q3", &CHANGED_TRIP).to_string());
        assert_eq!([&summary["edited"], &summary["removed"]], [2, 3], "{id}: {summary}");
        assert_eq!(desk.parts(id).await, ["When?", "At ten.", "Where?"], "{id}");
        for (word, hits) in [("X123", 0), ("nine", 1), ("Later", 1)] {
            let found = desk.get(&format!("{id}/events?q={word}&q_versions=all")).await;
            assert_eq!(found["events"].as_array().unwrap().len(), hits, "{id}: {word}");
        }
        assert_eq!(desk.get(&format!("{id}/events/4")).await.get("erased"), None, "it is not redacted");

        let described = desk.get(id).await;
        for file in [
            open_webui(id, 1, "a3", &TRIP),
            open_webui(id, 2, "a3", &TRIP[..3]),
            open_webui(id, 2, "q3", &CHANGED_TRIP),
        ] {
            desk.import(file.to_string());
            assert_eq!(desk.get(id).await, described, "{id}");
        }
        // It has only the open branch, and edits a reply again.
        let file = open_webui(
            id,
            3,
            "a4",
            &[TRIP[0], ("a1", "q1", "At six."), CHANGED_TRIP[3], ("a4", "q3", "Here.")],
        );
        assert_eq!(desk.import(file.to_string()).get("removed"), None, "{id}");
        assert_eq!(desk.parts(id).await, ["When?", "At six.", "Where?", "Here."], "{id}");
        assert!(desk.page(id).await.contains("a0"), "{id}");
    }
}

#[tokio::test]
async fn where_both_sides_have_changed_ours_stays() {
    let desk = Desk::new();
    let own = json!({"event": {"role": "assistant", "content": "Mine."}});
    let before = TRIP.map(|(.., text)| text);
    for (id, method, route, transcript) in [
        ("continued", Method::POST, "events", [&before[..1], &before[2..], &["Mine."]].concat()),
        ("edited", Method::PUT, "events/3", vec!["When?", "Mine.", "Where?"]),
        ("redacted", Method::DELETE, "events/3", vec!["When?", "data-erased", "Where?"]),
    ] {
        desk.import(open_webui(id, 1, "a3", &TRIP).to_string());
        let body = Some(&own).filter(|_| method != Method::DELETE);
        let changed = desk.client.request(method, &format!("/v1/conversations/{id}/{route}"), body).await;
        assert!(changed.unwrap().status < 300, "{id}");
        let output = desk.attempt(open_webui(id, 2, "q3", &CHANGED_TRIP).to_string(), &[]);
        let said = text(&output.stderr);
        assert!(
            output.status.success() && said.contains("changed here too") == (id != "redacted"),
            "{id}: {said}"
        );
        assert_eq!(desk.parts(id).await, transcript, "{id}");
    }
}

#[tokio::test]
async fn metadata_follows_the_side_that_has_changed_it() {
    let desk = Desk::new();
    let file = |day, fields: Value| {
        let mut chat = open_webui("c", day, "q1", &TRIP[..1]);
        chat.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap());
        chat.to_string()
    };
    desk.import(file(
        1,
        json!({"archived": true, "pinned": true, "folder_id": "f", "meta": {"tags": ["sea"]}}),
    ));
    for (filter, count) in [("metadata.tags=sea", 1), ("not.metadata.archived=true", 0)] {
        let listing = desk.client.get(&format!("/v1/conversations?{filter}")).await.json;
        assert_eq!(listing["conversations"].as_array().unwrap().len(), count, "{filter}");
    }
    let patch = json!({"title": "Visa", "pinned": null, "folder": "mine"});
    desk.client
        .request(Method::PATCH, "/v1/conversations/c/metadata", Some(&patch))
        .await
        .unwrap()
        .expect(200);
    let output =
        desk.attempt(file(2, json!({"pinned": true, "folder_id": "g", "meta": {"tags": ["air"]}})), &[]);
    let said = text(&output.stderr);
    assert!(said.contains("keeps its own `folder`") && said.lines().count() == 1, "{said}");
    let merged = json!({"imported_from": "Open WebUI", "title": "Visa", "folder": "mine", "tags": ["air"]});
    assert_eq!(desk.metadata("c").await, merged);
}

#[tokio::test]
async fn an_erased_chat_is_imported_again_only_on_request() {
    let [desk, elsewhere] = [Desk::new(), Desk::new()];
    let file = open_webui("c", 1, "a3", &TRIP).to_string();
    desk.import(&file);
    let export = succeeds(&mut asking(&desk.server, &["export", "c"]));
    succeeds(&mut asking(&desk.server, &["erase", "c"]));
    // The other server stands for one that has forgotten the erasure.
    let list = desk.dir.path().join("list");
    fs::write(&list, succeeds(&mut asking(&desk.server, &["erasures", "--since", "2026-01-01"]))).unwrap();
    for (desk, options) in [(&desk, &[][..]), (&elsewhere, &["--erasures", list.to_str().unwrap()])] {
        for file in [&file, &export] {
            let output = desk.attempt(file, options);
            assert!(
                output.status.success() && text(&output.stderr).contains("was erased here"),
                "{output:?}"
            );
            assert_eq!(desk.client.get("/v1/conversations/c").await.status, 404);
        }
    }
    assert!(desk.attempt(&file, &["--include-erased"]).status.success());
    assert_eq!(desk.import(&file)["deduped"], 7);
}

#[tokio::test]
async fn imported_chats_get_the_policy_auto_unless_an_option_names_another() {
    let desk = Desk::new();
    let file = open_webui("c", 1, "a3", &TRIP).to_string();
    desk.import(&file);
    let described = desk.get("c").await;
    assert_eq!(described["policy"]["strategy"], "auto");
    assert!(desk.attempt(&file, &["--policy", "manual", "--token-budget", "500"]).status.success());
    desk.import(&file);
    let changed = desk.get("c").await;
    assert_eq!((&changed["policy"]["strategy"], &changed["token_budget"]), (&json!("manual"), &json!(500)));
    assert_eq!(changed["updated_at"], described["updated_at"]);
}

#[tokio::test]
async fn what_the_owner_saw_arrives_without_markup() {
    let call = |tool: &str| json!({"recipient": tool});
    let thoughts =
        json!({"author": {"role": "tool", "name": "a8km123"}, "metadata": {"finished_text": "Thought"}});
    let draft =
        ":::writing{subject=\"Hi\"}\nDear【{\"image_fetch\": \"bee\"}】 Noor\n:::\n```\n:::writing\n```";
    let mut upload = saying(json!(["Read them."]));
    upload["metadata"] =
        json!({"attachments": [{"id": "file_1", "name": "a.csv"}, {"id": "file_2", "name": "b.docx"}]});
    let nodes = [
        ("q1", "root", "user", upload),
        ("searched", "q1", "assistant", call("web.run")),
        ("stopped", "q1", "assistant", call("python")),
        ("q2", "stopped", "user", Value::Null),
        ("q3", "q2", "user", Value::Null),
        ("hm", "q3", "tool", thoughts),
        ("draw", "hm", "assistant", call("dalle.text2im")),
        ("failed", "draw", "tool", Value::Null),
        ("a3", "failed", "assistant", saying(json!([draft]))),
    ];
    let steered = json!([{"type": "text", "text": "Booking."}, {"type": "steer", "steer": "Not Friday!"}]);
    let librechat = json!({"conversationId": "l", "messages": [{"messageId": "a", "content": steered}]});
    let mut webui = open_webui("w", 1, "a0", &TRIP[..2]);
    let reply = &mut webui["chat"]["history"]["messages"]["a0"];
    reply["merged"] = json!({"content": "Both agree."});
    reply["code_executions"] = json!([{"code": "2+2", "result": {"output": "4"}}]);
    let chats = json!([chatgpt("g", "a3", &nodes), librechat, webui]).to_string();
    let library = json!([{"file_id": "file_3", "image_gen_generation_id": "i", "origination_message_id": "omitted", "origination_thread_id": "g"}]);
    let desk = Desk::new();
    desk.import(zipped(&[
        ("conversations.json", chats.as_bytes()),
        ("library_files.json", library.to_string().as_bytes()),
        ("file_1.dat", b"a,b"),
        ("file_2.dat", b"PK\x03\x04\0"),
        ("file_3.dat", PNG),
    ]));
    assert_eq!(desk.page("g").await, "q1 stopped(searched,stopped) q2 omitted q3 a3");
    let parts = [
        "[file: a.csv]\na,b | [file: b.docx] | data-file | Read them.",
        r#"python{"input":"stopped"} = "#,
        "q2",
        &format!(" {PNG_URL}"),
        "q3",
        "(hm) | dalle_text2im{\"input\":\"draw\"} = failed | step-start | **Hi**\n\nDear Noor\n```\n:::writing\n```",
    ];
    assert_eq!(desk.parts("g").await, parts);
    desk.post("g/events", json!({"event": {"role": "user", "content": "Go on."}})).await;
    let request = desk.get("g/window?format=ai-sdk").await["request"].to_string();
    assert!(request.contains("a,b") && !request.contains("application/"), "{request}");
    assert_eq!(desk.parts("l").await, [r#"Booking. | user: "Not Friday!""#]);
    assert_eq!(
        desk.parts("w").await[1],
        r#"code_interpreter{"input":"2+2"} = 4 | step-start | Soon. | Both agree."#
    );
}

#[tokio::test]
async fn an_import_does_not_write_into_the_conversations_of_others() {
    let desk = Desk::new();
    let file = |id| chatgpt(id, "q", &[("q", "root", "user", Value::Null)]).to_string();
    assert!(desk.attempt(file("a"), &["--user", "7"]).status.success());
    succeeds(&mut asking(&desk.server, &["append", "b", "mine", "--create"]));
    for (id, why) in [("a", "another user"), ("b", "other messages")] {
        let before = desk.get(id).await;
        let output = desk.attempt(file(id), &["--user", "8"]);
        assert!(output.status.code() == Some(3) && text(&output.stderr).contains(why), "{output:?}");
        assert_eq!(desk.get(id).await, before);
    }
}

#[tokio::test]
async fn lines_name_their_parents() {
    let event = |id: &str| json!({"id": id, "role": "user", "content": id, "parent": "its own field"});
    let child = |id: &str, parent: Value| json!({"parent": parent, "event": event(id)});
    let file = |first: Value, lines: &[Value]| {
        lines.iter().fold(json!({"conversation": first}).to_string(), |file, line| format!("{file}\n{line}"))
    };
    let item = json!({"id": "call", "type": "function_call", "call_id": "c", "name": "f", "arguments": "{}"});
    let lines = [event("q1"), event("a1"), child("q2", Value::Null), item, child("a2", json!("q1"))];
    let desk = Desk::new();
    desk.import(format!(
        "{}\n{}",
        file(json!({"id": "a"}), &lines),
        file(json!({"id": "b", "leaf": "a1"}), &lines)
    ));
    assert_eq!([desk.page("a").await, desk.page("b").await], ["q1(q1,q2) a2(a1,a2)", "q1(q1,q2) a1(a1,a2)"]);
    for _ in 0..2 {
        assert_eq!(desk.import(file(json!({"id": "a"}), &lines))["deduped"], 5);
        succeeds(&mut asking(&desk.server, &["erase", "a", "--event", "5"]));
    }

    for (lines, why) in [
        (vec![child("a", json!("b"))], r#"line 2: no event of this conversation has the id "b""#),
        (vec![child("a", json!(7))], "line 2: `parent` must be"),
        (vec![child("a", json!("b")), event("b")], "circle"),
        (vec![child("a", Value::Null), event("a")], r#"two messages have the id "a""#),
        (
            vec![json!({"role": "user", "content": "a"}), child("b", Value::Null)],
            "line 2: if lines name their parents",
        ),
    ] {
        let said = desk.rejects(file(json!({"id": "c"}), &lines));
        assert!(said.contains(why) && said.contains("Nothing was imported"), "{said}");
    }
}

#[test]
fn a_file_that_cannot_be_read_gets_its_cause() {
    let desk = Desk::new();
    let chats =
        json!([chatgpt("a", "q", &[("q", "root", "user", Value::Null)]), chatgpt("b", "q", &[])]).to_string();
    let zip = zipped(&[("conversations.json", chats.as_bytes())]);
    for (file, cause) in [
        (
            chats.as_bytes()[..chats.len() - 9].to_vec(),
            "cut off in the chat that begins on line 1. The 1 conversations",
        ),
        (zip[..zip.len() / 2].to_vec(), "the zip is damaged or incomplete"),
        (zipped(&[("projects.json", b"[]")]), "none of its 1 files (projects.json) has chats"),
        (zipped(&[("part-1.zip", &zip)]), "other zips, such as part-1.zip"),
        (zipped(&[("conversations.json", &vec![b' '; 17 << 20])]), "more than 200 times its size"),
        (b"<!DOCTYPE html>\n<html>".to_vec(), "a web page"),
        (b"\x1f\x8b\x08".to_vec(), "gzip"),
        (b"[ ]\n".to_vec(), "no chats"),
    ] {
        let said = desk.rejects(file);
        assert!(said.contains(cause), "{said}");
    }
}
