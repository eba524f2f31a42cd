//! Clients that openapi-generator creates from the API document lose nothing of a message, neither in
//! requests nor in responses.
#![allow(clippy::unwrap_used, reason = "a test fails where it fails")]
#![allow(clippy::print_stderr, reason = "it tells that a test was skipped")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use support::client::Client;
use support::installed::{path_with_node, python};
use support::process::{Node, Process, get};
use support::skip::has;

/// Longest wait for a response.
const RESPONSE_MAX: Duration = Duration::from_secs(60);

fn here(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/generated").join(file)
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} ends with {}:\n{out}\n{err}", output.status);
    out.into_owned()
}

/// Generates a client for the API of `server` in `folder`. The generator is part of a Python package.
fn generate(server: &Process, python: &Path, language: &str, folder: &Path) {
    let (status, document) = get(server.address(), "/openapi.json", RESPONSE_MAX).unwrap();
    assert_eq!(status, 200);
    let path = folder.join("openapi.json");
    fs::write(&path, document).unwrap();
    let package = "import openapi_generator_cli as package; print(package.__path__[0], end='')";
    let package = run(Command::new(python).args(["-c", package]));
    let java = &mut Command::new("java");
    // It runs for seconds only, in which thorough compilation does not pay.
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
    java.arg("-jar").arg(Path::new(&package).join("openapi-generator.jar"));
    java.args(["generate", "--package-name", "fastpaca_client", "-g", language, "-i"]).arg(&path);
    // By default, the TypeScript client would rename fields and have them twice.
    java.arg("--additional-properties=modelPropertyNaming=original");
    run(java.arg("-o").arg(folder.join("client")));
}

/// A server and a generated client for it.
struct Task {
    _dir: TempDir,
    server: Process,
    python: PathBuf,
    /// The folder that contains the client as `client`.
    folder: PathBuf,
}

impl Task {
    /// Returns `None` and prints a line if the generator cannot run.
    fn of(language: &str) -> Option<Task> {
        if !has("java") {
            return None;
        }
        let python = python()?;
        let dir = support::test_dir();
        let folder = dir.path().to_owned();
        let server = Node::in_dir(&folder).with_env("FASTPACA_TOKEN_ESTIMATOR", "chars:4").start().unwrap();
        generate(&server, &python, language, &folder);
        Some(Task { _dir: dir, server, python, folder })
    }

    /// Runs a program that appends the messages with the generated client. Compares what is stored, and what
    /// the program read, with the results of a plain client.
    async fn hold(&self, program: &mut Command) {
        program.args([&self.server.url(""), "generated"]).arg(here("messages.json"));
        let read: BTreeMap<String, Value> = serde_json::from_str(&run(program)).unwrap();
        let client = Client::of(&self.server);
        client.create("plain").await;
        let messages: Value = serde_json::from_slice(&fs::read(here("messages.json")).unwrap()).unwrap();
        client.post("/v1/conversations/plain/events", &json!({"events": messages})).await.expect(201);
        let [generated, plain] = ["generated", "plain"].map(|id| client.log(id));
        let generated = Value::from(generated.await);
        let plain = Value::from(plain.await);
        assert_eq!(lost(&plain, &generated), None, "of what was sent");
        assert_eq!(read.len(), 5);
        for (path, read) in read {
            let plain = client.get(&format!("/v1/conversations/generated{path}")).await.expect(200).json;
            assert_eq!(lost(&plain, &read), None, "of what was read at {path:?}");
        }
    }
}

/// Describes the first field of `whole` that `copy` lacks or has differently. Times are skipped, because
/// clients format them differently.
fn lost(whole: &Value, copy: &Value) -> Option<String> {
    match (whole, copy) {
        (Value::Object(whole), Value::Object(copy)) => whole.iter().find_map(|(name, value)| {
            let of_field = lost(value, copy.get(name).unwrap_or(&json!("nothing")))?;
            (!name.ends_with("_at")).then(|| format!("{name}: {of_field}"))
        }),
        (Value::Array(whole), Value::Array(copy)) if whole.len() == copy.len() => {
            whole.iter().zip(copy).find_map(|(whole, copy)| lost(whole, copy))
        }
        _ => (whole != copy).then(|| format!("{whole} became {copy}")),
    }
}

#[tokio::test]
async fn a_generated_python_client_loses_nothing() {
    let Some(task) = Task::of("python") else { return };
    let client = task.folder.join("client");
    task.hold(Command::new(&task.python).env("PYTHONPATH", client).arg("-B").arg(here("check.py"))).await;
}

#[tokio::test]
async fn a_generated_typescript_client_loses_nothing() {
    let Some(path) = &path_with_node() else { return };
    let Some(task) = Task::of("typescript-fetch") else { return };
    let program = task.folder.join("check.ts");
    fs::copy(here("check.ts"), &program).unwrap();
    let tsc = &mut Command::new("tsc");
    let options = ["--target", "es2022", "--module", "commonjs", "--lib", "es2022,dom", "--skipLibCheck"];
    run(tsc.env("PATH", path).current_dir(&task.folder).args(options).arg(&program));
    task.hold(Command::new("node").env("PATH", path).arg(program.with_extension("js"))).await;
}
