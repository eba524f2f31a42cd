//! `fastpaca backups export` and `fastpaca import` recover chats, but never a redacted text.

use std::fs;
use std::io::Read;
use std::process::{Command, Stdio};

use jiff::{SignedDuration, Timestamp};
use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use support::client::Client;
use support::until;

use super::{Background, Destination, MINUTE, NOWHERE, Server, exits};
use crate::run::{asking, given, json_of, succeeds, text};

impl Destination {
    fn export(&self, options: &[&str]) -> Command {
        let mut command = self.command("backups export", NOWHERE);
        command.args(options);
        command
    }

    /// Returns the file and the remarks of an export that must succeed.
    #[track_caller]
    fn exported(&self, options: &[&str]) -> (String, String) {
        let output = self.export(options).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        assert_eq!(fs::read_dir(self.scratch.path()).unwrap().count(), 0, "no message stays behind");
        (text(&output.stdout), text(&output.stderr))
    }
}

impl Server {
    async fn send(&self, method: Method, path: &str, body: Value) {
        let path = format!("/v1/conversations/{path}");
        let response = Client::of(&self.process).request(method, &path, Some(&body)).await.unwrap();
        assert!(response.is_success(), "{path}: {}", response.text);
    }

    /// Imports a file with `--include-erased`, which must end with this code. Returns the remarks.
    #[track_caller]
    fn recover(&self, file: &str, options: &[&str], code: i32) -> String {
        let mut import = asking(&self.process, &["import", "--include-erased"]);
        import.args(options);
        let output = given(import, file.as_bytes());
        assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
        text(&output.stderr)
    }
}

fn ids_in(file: &str) -> Vec<String> {
    file.lines().filter_map(|line| Some(json_of(line)["conversation"]["id"].as_str()?.to_owned())).collect()
}

fn user(id: &str, text: &str) -> Value {
    json!({"id": id, "role": "user", "parts": [{"type": "text", "text": text}]})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_exported_as_its_cluster_would_export_it() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    for id in ["deleted", "edited", "fixed", "sliding"] {
        for text in ["one", "two", "three"] {
            server.say(id, text).await;
        }
    }
    destination.stores("full", 0, &server);
    server.send(Method::POST, "edited/events", json!({"events": [user("m", "4"), user("n", "5")]})).await;
    server.send(Method::PUT, "edited/events/4", json!({"event": user("m", "four")})).await;
    server.send(Method::POST, "edited/compact", json!({"from_seq": 1, "to_seq": 1, "summary": "1"})).await;
    server.send(Method::PUT, "fixed", json!({"expires_at": "2200-01-01T00:00:00Z"})).await;
    server.send(Method::PUT, "sliding", json!({"expires_in_seconds": 9_000, "metadata": {"user": 7}})).await;
    succeeds(&mut asking(&server.process, &["fork", "edited", "fork"]));
    succeeds(&mut asking(&server.process, &["delete", "deleted"]));
    destination.stores("recent", MINUTE, &server);

    let (file, _) = destination.exported(&["--all"]);
    assert_eq!(file, succeeds(&mut asking(&server.process, &["export", "--all"])));
    assert_eq!(ids_in(&destination.exported(&["--prefix", "f"]).0), ["fixed", "fork"]);
    assert_eq!(ids_in(&destination.exported(&["--metadata", "user=7"]).0), ["sliding"]);
    exits(&mut destination.export(&["--at", "1", "fixed", "fork"]), 3, "left out fork: the backup does not");
    exits(&mut destination.export(&["--prefix", "none"]), 1, "--at");
}

#[tokio::test(flavor = "multi_thread")]
async fn chats_erased_by_mistake_return_without_their_redacted_text_and_survive_a_restore() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    for id in ["a", "b", "live", "on-purpose", "taken"] {
        server.say(id, "hello").await;
    }
    // The edit copies the second secret, and leaves the first one in an older version.
    let events = [user("m1", "secret-1"), user("m2", "secret-2")];
    server.send(Method::POST, "a/events", json!({"events": events, "keep_ids": true})).await;
    server.send(Method::PUT, "a/events/2", json!({"event": user("m1", "secret-3")})).await;
    let checkpoint = json!({"key": "0000000000000001", "data": "c2VjcmV0LTE="});
    server.send(Method::POST, "a/checkpoints", json!({"add": [checkpoint]})).await;
    destination.stores("full", 0, &server);

    server.delete("on-purpose?erase=true").await;
    for path in ["a/events/4", "a/events/5"] {
        server.delete(path).await;
    }
    server.say("b", "unsaved").await;
    server.say("unsaved", "hello").await;
    let mistake = Timestamp::now().to_string();
    for id in ["a", "b", "taken", "unsaved"] {
        server.delete(&format!("{id}?erase=true")).await;
    }
    server.say("taken", "another chat").await;
    destination.stores("recent", MINUTE, &server);

    let files = destination.files();
    exits(&mut destination.export(&["--erased-after", &mistake]), 1, "--at");
    exits(&mut destination.export(&["--at", "1", "a"]), 1, "left out a: it was erased at");
    let (file, said) = destination.exported(&["--at", "1", "--all"]);
    assert!(ids_in(&file) == ["live"] && said.contains("left out as erased or expired: 4"), "{said}");
    let (file, said) = destination.exported(&["--at", "1", "--erased-after", &mistake]);
    assert_eq!(ids_in(&file), ["a", "b", "taken"]);
    assert!(!file.contains("secret") && !file.contains("c2VjcmV0"), "{file}");
    for words in
        ["a: it was erased at", "lacks its last changes", "lacks 1 conversations", "checkpoints of 1"]
    {
        assert!(said.contains(words), "{words}: {said}");
    }
    assert_eq!(destination.files(), files, "an export writes nothing");

    let said = server.recover(&file, &[], 3);
    assert!(said.contains("taken is not imported") && said.contains("checkpoints of 1 chat"), "{said}");
    assert!(!said.contains("does not remember"), "{said}");
    let expected = ["a: hello, -, -, -, -", "b: hello", "live: hello", "taken: another chat"];
    assert_eq!(server.chats().await, expected);
    destination.stores("recent", MINUTE, &server);
    let restored = destination.restored(&[]);
    assert_eq!(restored.chats().await, expected);

    // What happens to a recovered chat also applies to the backup from which it was recovered.
    let end_of_mistake = Timestamp::now().to_string();
    server.delete("b/events/1").await;
    server.delete("a?erase=true").await;
    destination.stores("recent", MINUTE, &server);
    let period = ["--at", "1", "--erased-after", &mistake, "--erased-before", &end_of_mistake];
    assert_eq!(ids_in(&destination.exported(&period).0), ["b", "taken"]);
    let (file, _) = destination.exported(&["--at", "1", "--include-erased", "b"]);
    assert!(ids_in(&file) == ["b"] && !file.contains("hello"), "{file}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_repeats_the_redactions_that_only_the_cluster_knows() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    for id in ["erased", "live"] {
        server.say(id, "secret").await;
    }
    destination.stores("full", 0, &server);
    let mistake = Timestamp::now().to_string();
    for path in ["erased/events/1", "live/events/1", "erased?erase=true"] {
        server.delete(path).await;
    }

    let url = server.url();
    for (options, id) in [
        (&["--erased-after", mistake.as_str()][..], "erased"),
        (&["--include-erased", "erased"], "erased"),
        (&["--all"], "live"),
    ] {
        let (file, said) = destination.exported(&[options, &["--url", url.as_str()]].concat());
        assert!(ids_in(&file) == [id] && !file.contains("secret"), "{file}");
        assert!(!said.contains("may return"), "{said}");
        let first = json_of(file.lines().next().unwrap());
        let updated_at: Timestamp = first["conversation"]["updated_at"].as_str().unwrap().parse().unwrap();
        assert!(updated_at <= mistake.parse::<Timestamp>().unwrap(), "the export must keep its date");
    }
    let (_, said) = destination.exported(&["--all"]);
    assert!(said.contains("redacted text may return"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn chats_are_recovered_from_a_mistaken_expiry() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    let before = Timestamp::now();
    for id in ["fixed", "sliding"] {
        server.say(id, "hello").await;
    }
    let in_an_hour = (before + SignedDuration::from_hours(1)).to_string();
    server.send(Method::PUT, "fixed", json!({"expires_at": in_an_hour})).await;
    server.send(Method::PUT, "sliding", json!({"expires_in_seconds": 3_600})).await;
    destination.stores("full", 0, &server);

    // No list has the erasures yet. Two hours later, the saved expiries say that the chats are gone.
    destination.seconds_ahead += 120 * MINUTE;
    exits(&mut destination.export(&["--all"]), 1, "left out as erased or expired: 2");
    let (file, said) = destination.exported(&["--erased-after", &before.to_string()]);
    assert!(said.contains("sliding: it was due to expire at"), "{said}");

    // The server's clock cannot be advanced, so the file is dated back.
    let dated_back = |line: &str| {
        let mut line = json_of(line);
        for field in ["created_at", "updated_at", "expires_at"] {
            if let Some(date) = line.get_mut("conversation").and_then(|fields| fields.get_mut(field)) {
                *date = json!("2020-01-01T00:00:00.000Z");
            }
        }
        format!("{line}\n")
    };
    let file: String = file.lines().map(dated_back).collect();
    for id in ["fixed", "sliding"] {
        server.delete(&format!("{id}?erase=true")).await;
    }
    let client = Client::of(&server.process);
    let described = async |id: &str| client.get(&format!("/v1/conversations/{id}")).await.json;
    let is_gone = async |id: &str| described(id).await["error"] == "not_found";
    assert_eq!(server.recover(&file, &[], 0).matches("has expired").count(), 2);
    until("both expire again", async || is_gone("fixed").await && is_gone("sliding").await).await;

    let said = server.recover(&file, &["--restart-expiry"], 0);
    assert!(said.contains("fixed has expired") && !said.contains("sliding has"), "{said}");
    until("one expires again", async || is_gone("fixed").await).await;
    let sliding = described("sliding").await;
    assert!(sliding["expires_in_seconds"] == 3_600 && sliding["updated_at"] == "2020-01-01T00:00:00.000Z");

    assert_eq!(server.recover(&file, &["--drop-expiry"], 0), "");
    assert!(described("fixed").await.get("expires_at").is_none());
    assert_eq!(server.chats().await, ["fixed: hello", "sliding: hello"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_advises_a_prefix_if_the_cluster_does_not_remember_the_erasure() {
    let server = Server::start();
    let first = json!({"conversation": {"id": "a", "erased_at": "2031-07-01T08:00:00.000Z"}});
    let file = format!("{first}\n{}\n", user("m", "hello"));
    assert!(server.recover(&file, &[], 0).contains("import it with --prefix"));
    assert_eq!(server.recover(&file, &["--prefix", "recovered-"], 0), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_leaves_nothing_behind_after_a_signal_or_a_closed_pipe() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::start();
    // More than a pipe holds, so that the export waits for its reader.
    server.say("long", &"hello ".repeat(40_000)).await;
    destination.stores("full", 0, &server);
    for signal in [None, Some(Signal::TERM), Some(Signal::USR1), Some(Signal::ALARM)] {
        let mut export = Background(destination.export(&["--all"]).stdout(Stdio::piped()).spawn().unwrap());
        let mut output = export.0.stdout.take().unwrap();
        output.read_exact(&mut [0]).unwrap();
        match signal {
            Some(signal) => kill_process(Pid::from_child(&export.0), signal).unwrap(),
            None => drop(output),
        }
        assert_eq!(export.0.wait().unwrap().code(), Some(signal.is_some().into()), "{signal:?}");
        assert_eq!(fs::read_dir(destination.scratch.path()).unwrap().count(), 0, "{signal:?}");
    }
}

#[test]
fn an_export_stops_if_the_cluster_rejects_its_key() {
    let Some(mut destination) = Destination::new() else { return };
    let server = Server::with(|node| node.with_env("FASTPACA_API_KEY", "right"));
    succeeds(asking(&server.process, &["put", "chat"]).env("FASTPACA_API_KEY", "right"));
    succeeds(destination.round_after(0, &server.url()).env("FASTPACA_API_KEY", "right"));
    let mut export = destination.export(&["--all", "--url", &server.url()]);
    let said = exits(export.env("FASTPACA_API_KEY", "wrong"), 1, "does not know the API key");
    assert!(!said.contains(r#""conversation""#), "{said}");
    exits(export.env("FASTPACA_API_KEY", "right"), 0, "exported 1 conversations");
}
