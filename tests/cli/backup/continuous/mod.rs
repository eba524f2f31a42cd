//! `fastpaca backups` and `fastpaca restore --from`. This file has what their tests share.

mod bucket;
mod copies;
mod erasures;
mod faults;
mod files;
mod recovery;
mod retention;
mod runner;
mod s3;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};

use jiff::{SignedDuration, Timestamp};
use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use support::client::{Client, text_of};
use support::process::{Node, Process, START_MAX, program};
use support::{clock, small_node, test_dir, until};
use tempfile::TempDir;

use crate::run::{command, json_of, succeeds, text};

const MINUTE: i64 = 60;
const HOUR: i64 = 3_600;
const DAY: i64 = 86_400;
/// The URL for a command that needs no server.
const NOWHERE: &str = "http://127.0.0.1:0";

/// A single node.
struct Server {
    process: Process,
    node: Node,
    dir: TempDir,
}

impl Server {
    fn start() -> Server {
        Server::with(|node| node)
    }

    fn with(settings: impl FnOnce(Node) -> Node) -> Server {
        let dir = test_dir();
        let node = settings(small_node(&dir));
        Server { process: node.start().unwrap(), node, dir }
    }

    fn url(&self) -> String {
        self.process.url("")
    }

    /// Appends a message to a chat, which is created if necessary.
    async fn say(&self, id: &str, text: &str) {
        say(&Client::of(&self.process), id, text).await;
    }

    async fn delete(&self, path: &str) {
        delete(&Client::of(&self.process), path).await;
    }

    async fn chats(&self) -> Vec<String> {
        chats(&Client::of(&self.process)).await
    }
}

async fn say(client: &Client, id: &str, text: &str) {
    client.create(id).await;
    client.append(id, text).await.expect(201);
}

async fn delete(client: &Client, path: &str) {
    client.request(Method::DELETE, &format!("/v1/conversations/{path}"), None).await.unwrap().expect(202);
}

/// Each chat as `id: first message, second message`. A redacted message is `-`.
async fn chats(client: &Client) -> Vec<String> {
    let mut chats = Vec::new();
    for id in super::listed(client).await {
        let log = client.log(&id).await;
        let texts = log.iter().map(|event| if event["erased"] == true { "-" } else { text_of(event) });
        chats.push(format!("{id}: {}", Vec::from_iter(texts).join(", ")));
    }
    chats
}

/// A directory as a destination, with the clock of the machine that backs up to it.
struct Destination {
    libfaketime: &'static str,
    dir: TempDir,
    scratch: TempDir,
    seconds_ahead: i64,
}

impl Destination {
    /// Skips the test if the clock cannot be changed.
    fn new() -> Option<Destination> {
        Some(Destination {
            libfaketime: clock::library()?,
            dir: test_dir(),
            scratch: test_dir(),
            seconds_ahead: 0,
        })
    }

    fn now(&self) -> Timestamp {
        Timestamp::now() + SignedDuration::from_secs(self.seconds_ahead)
    }

    /// `fastpaca WORDS DESTINATION`, as the last argument of another program.
    fn command_under(&self, outer: &[String], words: &str, url: &str) -> Command {
        let mut command = program(&outer[0]);
        command
            .args(&outer[1..])
            .arg(env!("CARGO_BIN_EXE_fastpaca"))
            .args(words.split(' '))
            .arg(self.dir.path());
        command.env("FASTPACA_URL", url).env("TMPDIR", self.scratch.path());
        command
    }

    /// `fastpaca WORDS DESTINATION`, with the changed clock.
    fn command(&self, words: &str, url: &str) -> Command {
        let preload = format!("LD_PRELOAD={}", self.libfaketime);
        let shift = format!("FAKETIME={:+}s", self.seconds_ahead);
        let env = ["env", &preload, &shift, "FAKETIME_DONT_FAKE_MONOTONIC=1"];
        self.command_under(&env.map(String::from), words, url)
    }

    /// Advances the clock, and returns the command for one round.
    fn round_after(&mut self, seconds: i64, url: &str) -> Command {
        self.seconds_ahead += seconds;
        self.command("backups run --once", url)
    }

    /// Runs a round that must store a complete backup of this kind.
    #[track_caller]
    fn stores(&mut self, kind: &str, after_seconds: i64, server: &Server) {
        let said = succeeds(&mut self.round_after(after_seconds, &server.url()));
        assert!(said.contains(&format!("({kind},")), "{said}");
    }

    /// Restores into a new server.
    #[track_caller]
    fn restored(&self, options: &[&str]) -> Server {
        let server = Server::start();
        succeeds(self.command("restore --from", &server.url()).args(options));
        server
    }

    fn files(&self) -> Vec<Value> {
        succeeds(command(&["backups", "list", "--json"]).arg(self.dir.path())).lines().map(json_of).collect()
    }

    fn paths(&self, kind: &str) -> Vec<PathBuf> {
        let files = self.files().into_iter().filter(|file| file["kind"] == kind);
        files.map(|file| self.dir.path().join(file["file"].as_str().unwrap())).collect()
    }
}

/// Runs a command that must end with this code, and print these words. Returns all that it has printed.
#[track_caller]
fn exits(command: &mut Command, code: i32, words: &str) -> String {
    let output = command.output().unwrap();
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(words), "{}: {said}", output.status);
    said
}

/// A process that is killed when its test ends.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// `fastpaca backups run`, with a round every second.
struct Runner {
    process: Background,
    dir: TempDir,
}

impl Runner {
    fn start(command: &mut Command) -> Runner {
        let dir = test_dir();
        command.args(["--every", "1s", "--listen", "127.0.0.1:0"]).env("TMPDIR", dir.path());
        command.stderr(File::create(dir.path().join("log")).unwrap());
        Runner { process: Background(command.spawn().unwrap()), dir }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    fn count(&self, words: &str) -> usize {
        self.log().matches(words).count()
    }

    async fn logs(&self, words: &str, times: usize) {
        until(words, async || self.count(words) >= times).await;
    }

    /// A client of its metrics and health endpoints.
    async fn monitor(&self) -> Client {
        self.logs("backups_started", 1).await;
        let started = json_of(self.log().lines().next().unwrap());
        Client::at(started["address"].as_str().unwrap().parse::<SocketAddr>().unwrap(), START_MAX)
    }

    /// Checks that SIGTERM ends it with success, that it leaves no messages behind, and that it has logged
    /// its pauses.
    fn stop(mut self) {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).unwrap();
        assert!(self.process.0.wait().unwrap().success(), "{}", self.log());
        assert_eq!(fs::read_dir(self.dir.path()).unwrap().count(), 1, "only the log is left");
        for line in self.log().lines().filter(|line| line.contains("backup_stored")) {
            assert!(json_of(line)["next_round_in_seconds"].is_u64(), "{line}");
        }
    }
}
