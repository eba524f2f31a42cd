//! Exports of other products, and lines that name their parents, arrive as the trees that they are. The files
//! here are made up, in the products' shapes.

mod input;
mod readers;
mod repeated;

use std::fs;
use std::io::{Cursor, Write};
use std::path::PathBuf;
use std::process::Output;

use serde_json::{Value, json};
use support::client::Client;
use support::process::Process;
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
