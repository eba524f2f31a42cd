//! The commands that ask a server, as people and scripts use them.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};

use serde_json::{Value, json};
use support::client::Client;
use support::ports::free_port;
use support::process::Process;
use support::{golden, small_node, test_dir};

use crate::run::{asking, command, fails, fed, given, json_of, succeeds, text};

#[test]
fn a_conversation_from_the_command_line() {
    let dir = test_dir();
    let server = small_node(&dir).with_env("FASTPACA_API_KEY", "secret").start().unwrap();
    let run = |arguments: &[&str]| {
        let mut command = asking(&server, arguments);
        command.env("FASTPACA_API_KEY", "secret,older");
        command
    };
    let put = [
        "put",
        "chat\n1",
        "--token-budget",
        "900",
        "--policy",
        "manual",
        "--metadata",
        r#"{"a":1.50,"kind":"test"}"#,
    ];
    assert!(fails(&mut run(&put), 1).contains("id"), "an id has no line break");
    let put = [&["put", "chat-1"], &put[2..]].concat();
    let shown = succeeds(&mut run(&put));
    assert_eq!(shown, "chat-1: active, version 0, 0 events, budget 900 tokens, policy manual\n");

    assert_eq!(succeeds(&mut run(&["append", "chat-1", "hello"])), "#1: version 1, 6 tokens\n");
    assert_eq!(
        fed(run(&["append", "chat-1", "--role", "assistant", "--token-count", "9"]), "two\nlines\n"),
        "#2: version 2, 9 tokens\n"
    );
    let keyed = ["append", "chat-1", "once", "--key", "k", "--json"];
    assert_eq!(json_of(&succeeds(&mut run(&keyed)))["seq"], 3);
    assert_eq!(json_of(&succeeds(&mut run(&keyed)))["deduped"], true);
    assert!(fails(&mut run(&["append", "chat-1", "twice", "--key", "k"]), 1).contains("idempotency"));
    assert!(fails(&mut run(&["append", "chat-1", "late", "--if-version", "1"]), 1).contains("version"));
    let said = fails(&mut run(&["append", "nobody", "x"]), 1);
    assert!(said.contains("nobody: Conversation not found; --create creates it"), "{said}");
    for command in [&["tail", "nobody"][..], &["events", "nobody"], &["export", "nobody", "x"]] {
        let said = fails(&mut run(command), 1);
        assert!(said.contains("nobody: Conversation not found"), "{command:?}: {said}");
    }

    let events = succeeds(&mut run(&["events", "chat-1", "--json"]));
    let events: Vec<Value> = events.lines().map(json_of).collect();
    assert_eq!(events.iter().map(|event| event["seq"].as_u64().unwrap()).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(events[1]["parts"][0]["text"], "two\nlines");
    let shown = succeeds(&mut run(&["events", "chat-1", "--from", "2", "--to", "2"]));
    assert!(
        shown.starts_with("#2 ") && shown.ends_with(" assistant (9 tokens)\n    two\n    lines\n"),
        "{shown}"
    );
    assert_eq!(succeeds(&mut run(&["events", "chat-1", "--last", "1", "--json"])).lines().count(), 1);
    assert_eq!(succeeds(&mut run(&["tail", "chat-1", "-n", "2", "--json"])).lines().count(), 2);

    let compact = ["compact", "chat-1", "in short", "--from", "1", "--to", "2", "--if-version", "3"];
    assert_eq!(succeeds(&mut run(&compact)), "version 4\n");
    assert!(fails(&mut run(&compact), 1).contains("version"));
    let late = ["put", "chat-1", "--token-budget", "800", "--if-version", "3"];
    assert!(fails(&mut run(&late), 1).contains("version"));
    let window = json_of(&succeeds(&mut run(&["window", "chat-1", "--json"])));
    assert_eq!(window["segments"][0], json!({"type": "summary", "from_seq": 1, "to_seq": 2}));
    let shown = succeeds(&mut run(&["window", "chat-1"]));
    assert!(shown.starts_with("#1-2 (summary) ") && shown.contains("    in short\n#3 "), "{shown}");
    let before = json_of(&succeeds(&mut run(&["window", "chat-1", "--at-version", "2", "--json"])));
    assert_eq!(before["messages"].as_array().unwrap().len(), 2);
    let tight = succeeds(&mut run(&["window", "chat-1", "--budget", "8", "--explain"]));
    assert!(tight.contains("needs compaction") && tight.contains("left out: #"), "{tight}");
    assert!(
        succeeds(&mut run(&["window", "chat-1", "--sent", "2"])).starts_with("unknown: This message has no")
    );

    succeeds(&mut run(&["put", "other", "--json"]));
    let listed = succeeds(&mut run(&["list"]));
    assert_eq!(
        listed.lines().map(|line| line.split(' ').next().unwrap()).collect::<Vec<_>>(),
        ["chat-1", "other"]
    );
    let listed = succeeds(&mut run(&[
        "list",
        "--prefix",
        "chat",
        "--status",
        "active",
        "--metadata",
        "kind=test",
        "--json",
    ]));
    assert_eq!((listed.lines().count(), json_of(&listed)["version"].as_u64()), (1, Some(4)));
    assert_eq!(succeeds(&mut run(&["list", "--limit", "1"])).lines().count(), 1);
    let newest = succeeds(&mut run(&["list", "--newest", "--limit", "1"]));
    assert!(newest.starts_with("other ") && newest.lines().count() == 1, "{newest}");
    let newest = succeeds(&mut run(&["list", "--newest", "--metadata", "kind=test"]));
    assert!(newest.starts_with("chat-1 ") && newest.lines().count() == 1, "{newest}");

    assert!(fails(&mut asking(&server, &["list"]), 1).contains("API key"));
    assert!(fails(&mut command(&["list", "--url", "http://127.0.0.1:1"]), 1).contains("cannot be reached"));
    assert!(fails(&mut command(&["list", "--url", "foo"]), 2).contains("--url: \"foo\" is no http"));
    let said = fails(command(&["list"]).env("FASTPACA_URL", "http://"), 2);
    assert!(said.contains("FASTPACA_URL: \"http://\" is no http"), "{said}");
    assert_eq!(command(&["append"]).output().unwrap().status.code(), Some(2));
    let status = succeeds(&mut run(&["cluster", "status", "--json"]));
    assert_eq!((status.lines().count(), json_of(&status)["groups"].as_u64()), (1, Some(256)));
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_read_starting_after_an_id() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    client.create("chat").await;
    let events = ["m/1", "m 2"].map(|id| json!({"id": id, "role": "user", "parts": []}));
    let body = json!({"events": events, "format": "ai-sdk"});
    client.post("/v1/conversations/chat/events", &body).await.expect(201);
    let shown = succeeds(&mut asking(&server, &["events", "chat", "--after", "m/1", "--json"]));
    assert_eq!((shown.lines().count(), json_of(&shown)["id"].as_str()), (1, Some("m 2")));
    assert_eq!(succeeds(&mut asking(&server, &["events", "chat", "--after", "m 2"])), "");
    let said = fails(&mut asking(&server, &["events", "chat", "--after", "m3"]), 1);
    assert!(said.contains("chat: Conversation has no such event"), "{said}");
}

/// Ids that mean something to URLs, shells and JSON.
#[test]
fn any_text_names_a_conversation() {
    let dirs = [(); 2].map(|()| test_dir());
    let [from, to] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let run = |arguments: &[&str]| succeeds(&mut asking(&from, arguments));
    for id in ["users/7", "whatsapp:+4915112345678", r#"a?b=c&d#e%2F+"f" 'g'\é"#] {
        run(&["put", id]);
        run(&["append", id, "hello"]);
        for command in ["get", "events", "tail", "window"] {
            run(&[command, id]);
        }
        run(&["compact", id, "in short"]);
        assert!(run(&["list", "--prefix", id]).starts_with(id), "{id}");
        let said = fed(asking(&to, &["import"]), run(&["export", id]));
        assert_eq!(said, "imported 1 conversation with 1 event, of which 0 were there already\n");
        assert!(succeeds(&mut asking(&to, &["events", id])).contains("hello"), "{id}");
        assert!(run(&["delete", id, "--yes"]).starts_with(id), "{id}");
    }
    let said = fails(&mut asking(&from, &["put", ".."]), 1);
    assert!(said.contains("must not be `.` or `..`"), "{said}");
}

/// Metadata and parts that no parser's types can represent: numbers beyond any float, and the deepest nesting
/// allowed.
#[test]
fn metadata_and_parts_are_never_interpreted() {
    let dirs = [(); 3].map(|()| test_dir());
    let [from, restored, imported] = [0, 1, 2].map(|at| small_node(&dirs[at]).start().unwrap());
    let run = |arguments: &[&str]| succeeds(&mut asking(&from, arguments));
    let nested = |depth: usize| format!(r#"{{"a":{}1.50{}}}"#, "[".repeat(depth), "]".repeat(depth));
    // Metadata may have 125 levels. An event may have as many, and is imported within a list.
    let kept = [r#"{"n":1e400, "m":-1.0E+0}"#.to_owned(), nested(119), nested(124)];
    for (number, metadata) in kept.iter().enumerate() {
        let id = number.to_string();
        let put = ["put", &id, "--metadata", metadata, "--policy", "manual"];
        assert!(run(&put).starts_with(&format!("{id}: active, version 0")));
        let part = format!(r#"{{"type":"data","value":{}}}"#, nested(121));
        let event = format!(r#"{{"role":"user","parts":[{part}],"metadata":{{"n":1e400}}}}"#);
        assert_eq!(fed(asking(&from, &["append", &id, "--ndjson"]), &event), "appended 1 events\n");
        for command in ["tail", "window"] {
            assert!(run(&[command, &id]).contains(&format!("    {part}\n")), "{command}");
            let json = run(&[command, &id, "--json"]);
            assert!(json.contains(&part) && json.contains(r#""metadata":{"n":1e400}"#), "{json}");
        }
    }
    run(&["put", "z"]);

    assert_eq!(run(&["list"]).lines().count(), 4);
    let listed = run(&["list", "--json"]);
    let exported = run(&["export", "--all"]);
    assert_eq!((listed.lines().count(), exported.lines().count()), (4, 4 + 3));
    for metadata in &kept {
        let verbatim = format!(r#""metadata":{metadata},"#);
        assert!(listed.contains(&verbatim) && exported.contains(&verbatim), "{verbatim}");
    }
    assert_eq!(run(&["export", "0", "1", "2", "z"]), exported);
    let said = fed(asking(&imported, &["import"]), &exported);
    assert_eq!(said, "imported 4 conversations with 3 events, of which 0 were there already\n");

    let path = dirs[0].path().join("backup");
    let path = path.to_str().unwrap();
    let sum = "4 conversations with 7 versions";
    assert!(run(&["backup", path]).contains(sum));
    assert!(succeeds(&mut command(&["backup", "verify", path])).contains(sum));
    let restore = || asking(&restored, &["restore", "--from-backup", path]);
    for _ in 0..2 {
        assert!(succeeds(&mut restore()).contains(sum));
    }
    assert_eq!(succeeds(&mut asking(&restored, &["list", "--json"])), listed);
    assert_eq!(succeeds(&mut asking(&restored, &["export", "--all"])), exported);
    // A cluster with such a conversation does not count as empty.
    let deep = ["put", "other", "--metadata", &nested(124)];
    succeeds(&mut asking(&restored, &deep));
    let said = fails(&mut restore(), 1);
    assert!(said.contains("the cluster holds other, which the backup does not"), "{said}");

    let summary = format!(r#"[{{"role":"system","content":"in short","metadata":{}}}]"#, kept[0]);
    let file = dirs[0].path().join("summary");
    std::fs::write(&file, summary).unwrap();
    assert_eq!(run(&["compact", "0", "--file", file.to_str().unwrap()]), "version 2\n");
    assert!(run(&["window", "0", "--json"]).contains(&kept[0]));
}

/// A reply is regenerated, a message is undone, and a conversation is closed. A backup keeps all of that.
#[tokio::test]
async fn a_command_writes_the_summaries_that_are_due() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let compact = |options: &[&str]| asking(&server, &[&["compact", "long"], options].concat());
    let turns =
        (0..100).flat_map(|n| ["user", "assistant"].map(|role| (role, format!("Line {n} of a long talk"))));
    let events: Vec<Value> = turns.map(|(role, text)| json!({"role": role, "content": text})).collect();
    let body = json!({"create": {"token_budget": 800}, "events": events});
    Client::of(&server).post("/v1/conversations/long/events", &body).await.expect(201);

    assert!(succeeds(&mut compact(&["--plan"])).starts_with("[user]\nLine 0 of a long talk\n"));
    assert!(fails(&mut compact(&["--with", "exit 3"]), 1).contains("the command failed"));
    assert!(fails(&mut compact(&["--with", "echo"]), 1).contains("printed no summary"));
    let report = succeeds(&mut compact(&["--with", "echo $MAX_TOKENS $(tail -n 1)", "--keep-tokens", "0"]));
    assert!(report.lines().count() > 1 && report.contains("summarised #1 to #"), "{report}");
    let window = succeeds(&mut asking(&server, &["window", "long"]));
    assert!(window.contains("    92 Line ") && !window.contains("due"), "{window}");
    assert_eq!(succeeds(&mut compact(&["--with", "exit 3"])), "");
}

#[test]
fn what_was_said_last_is_rewound() {
    let dirs = [(); 2].map(|()| test_dir());
    let [from, restored] = [0, 1].map(|at| small_node(&dirs[at]).start().unwrap());
    let run = |arguments: &[&str]| succeeds(&mut asking(&from, arguments));
    run(&["append", "cat", "A name for a cat?", "--create"]);
    run(&["append", "cat", "Mr Whiskers.", "--role", "assistant"]);
    assert_eq!(run(&["rewind", "cat", "1"]), "rewound #2: version 3\n");
    assert_eq!(run(&["rewind", "cat", "1"]), "there was nothing to rewind\n");
    run(&["append", "cat", "Tofu.", "--role", "assistant"]);
    run(&["append", "cat", "Hm"]);
    let undo = ["rewind", "cat", "-1", "--if-version", "5", "--json"];
    assert_eq!(json_of(&run(&undo))["events"][0]["seq"], 4);
    assert!(fails(&mut asking(&from, &undo), 1).contains("version"));
    let last = ["append", "cat", "Thank you.", "--close", "--key", "k"];
    assert!(run(&last).starts_with("#5: version 8, "));
    assert!(run(&last).starts_with("#5, which was there already: version 8, "));
    fails(&mut asking(&from, &["append", "cat", "More"]), 1);
    assert!(run(&["append", "job", "Done.", "--create", "--close"]).starts_with("#1: version 2, "));

    let path = dirs[0].path().join("backup");
    let path = path.to_str().unwrap();
    run(&["backup", path]);
    succeeds(&mut asking(&restored, &["restore", "--from-backup", path]));
    for version in ["2", "3", "6", "8"] {
        let window = ["window", "cat", "--at-version", version, "--explain", "--json"];
        assert_eq!(succeeds(&mut asking(&restored, &window)), run(&window), "version {version}");
    }
    // The key is there too.
    assert!(succeeds(&mut asking(&restored, &last)).starts_with("#5, which was there already: version 8, "));
}

#[test]
fn a_conversation_goes_on_in_two_ways() {
    let dir = test_dir();
    let node = small_node(&dir).start().unwrap();
    let run = |arguments: &[&str]| succeeds(&mut asking(&node, arguments));
    for text in ["A name for a cat?", "Mr Whiskers.", "Hm"] {
        run(&["append", "cat", text, "--create"]);
    }
    assert!(run(&["fork", "cat", "cat-2", "--at", "2"]).starts_with("cat-2: active, version 2, 2 events, "));
    assert_eq!(run(&["append", "cat-2", "Another one?"]).split(':').next(), Some("#3"));
    assert_eq!(json_of(&run(&["fork", "cat", "cat-3", "--json"]))["last_seq"], 3);
    assert!(fails(&mut asking(&node, &["fork", "cat", "cat-4", "--at", "9"]), 1).contains("cat: at_seq 9"));
    assert!(fails(&mut asking(&node, &["fork", "dog", "cat-4"]), 1).contains("dog: "));
    assert!(fails(&mut asking(&node, &["fork", "cat", "cat-3", "--at", "1"]), 1).contains("cat-3: "));
    run(&["compact", "cat", "--from", "2", "--to", "2", "--nothing"]);
    let window = run(&["window", "cat"]);
    assert!(!window.contains("Mr Whiskers.") && window.contains("Hm"), "{window}");
}

/// A user starts over under the same id while an old chat is imported. The server here is one where that
/// happens after the first request.
#[test]
fn an_import_does_not_go_on_in_another_conversation() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let described = |created_at: &str, version: u64| {
        json!({
            "id": "a", "status": "active", "version": version, "last_seq": version, "token_budget": 8_000,
            "trigger_ratio": 0.7, "policy": {"strategy": "last_n"},
            "created_at": created_at, "updated_at": created_at,
        })
    };
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut head = String::new();
            while stream.read_line(&mut head).unwrap() > "\r\n".len() {}
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            std::io::Read::read_exact(&mut stream, &mut body).unwrap();
            let is_guarded = text(&body).contains("if_version");
            let (status, response) = match head.split(' ').next().unwrap() {
                "PUT" => (201, described("2031-07-01T08:00:00.000Z", 0)),
                "GET" if head.contains("/internal/ids/") => (200, json!("taken")),
                "GET" => (200, described("2031-07-01T08:00:01.000Z", 5)),
                _ if is_guarded => (409, json!({"error": "conflict", "current_version": 5})),
                _ => (201, json!({"first_seq": 6, "last_seq": 6, "version": 6, "token_estimates": [1]})),
            };
            let response = response.to_string();
            let head =
                format!("HTTP/1.1 {status} \r\ncontent-length: {}\r\nconnection: close", response.len());
            write!(stream.get_mut(), "{head}\r\n\r\n{response}").unwrap();
        }
    });
    let old_chat = "{\"conversation\":{\"id\":\"a\"}}\n{\"role\":\"user\",\"content\":\"I hate olives\"}\n";
    let output = given(command(&["import", "--url", &url]), old_chat.as_bytes());
    let said = text(&output.stderr);
    assert!(output.status.code() == Some(1) && said.contains("was erased meanwhile"), "{said}");
}

/// The export has listed both conversations, and waits for its reader while the second one starts over.
#[tokio::test(flavor = "multi_thread")]
async fn an_export_does_not_go_on_in_another_conversation() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let client = Client::of(&server);
    let more_than_a_pipe_holds = "x".repeat(200_000);
    for (id, text) in [("a", more_than_a_pipe_holds.as_str()), ("b", "I hate olives")] {
        client.create(id).await;
        client.append(id, text).await.expect(201);
    }
    // A small conversation would be read together with the first one.
    let more = json!({"events": vec![support::client::message("and capers"); 100]});
    client.post("/v1/conversations/b/events", &more).await.expect(201);
    let mut export = asking(&server, &["export", "--all"]);
    let mut export = export.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    std::io::Read::read_exact(export.stdout.as_mut().unwrap(), &mut [0]).unwrap();

    succeeds(&mut asking(&server, &["erase", "b"]));
    client.create("b").await;
    client.append("b", "words of somebody else").await.expect(201);
    let output = export.wait_with_output().unwrap();
    let said = text(&output.stderr);
    assert!(output.status.code() == Some(3) && said.contains("b: the conversation was erased"), "{said}");
    assert!(!text(&output.stdout).contains("somebody else"));
}

/// A server, or a proxy in front of it, that sends an unexpected response.
#[test]
fn an_unreadable_response_is_not_taken_for_an_empty_one() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let mut request = [0; 4096];
            let _ = std::io::Read::read(&mut stream, &mut request);
            let response =
                "HTTP/1.1 200 OK\r\ncontent-length: 17\r\nconnection: close\r\n\r\n{\"conversations\":";
            let _ = stream.write_all(response.as_bytes());
        }
    });
    let dir = test_dir();
    let backup = dir.path().join("backup");
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/golden/format-1.backup");
    let commands: [&[&str]; 8] = [
        &["list"],
        &["list", "--json"],
        &["export", "--all"],
        &["export", "a"],
        &["tail", "a"],
        &["window", "a"],
        &["backup", backup.to_str().unwrap()],
        &["restore", "--from-backup", golden],
    ];
    for arguments in commands {
        let said = fails(command(arguments).args(["--url", &url]), 1);
        assert!(said.contains("the response to /") && said.contains("cannot be read"), "{said}");
    }
    assert!(!backup.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_can_be_imported() {
    let dirs = [(); 3].map(|()| test_dir());
    let [from, to, third] = [0, 1, 2].map(|at| small_node(&dirs[at]).start().unwrap());
    let client = Client::of(&from);
    let ids = support::rich::fill(&client, "x").await;
    client.create("empty").await;
    let file = dirs[0].path().join("all.ndjson");
    let export = |arguments: &[&str]| succeeds(&mut asking(&from, &[&["export"], arguments].concat()));
    assert_eq!(export(&["--all", "-o", file.to_str().unwrap()]), "");
    assert_eq!(std::fs::read_to_string(&file).unwrap().lines().count(), 3 + 2 * 183);
    assert_eq!(export(&["x-gone", "empty"]).lines().count(), 2 + 183);
    assert_eq!(export(&["--prefix", "x-"]).lines().count(), 2 + 2 * 183);
    assert_eq!(asking(&from, &["export"]).output().unwrap().status.code(), Some(2));

    let import = |server: &Process| succeeds(asking(server, &["import"]).arg(&file));
    assert_eq!(import(&to), "imported 3 conversations with 366 events, of which 0 were there already\n");
    for server in [&to, &from] {
        let said = import(server);
        assert_eq!(said, "imported 3 conversations with 366 events, of which 366 were there already\n");
    }
    fed(asking(&third, &["import"]), succeeds(&mut asking(&to, &["export", "--all"])));
    let [copy, copy_of_copy] = [&to, &third].map(Client::of);
    for id in ids.iter().chain([&"empty".to_owned()]) {
        // The time at which an event was stored before the first import is its date ever after.
        let mut expected = client.log(id).await;
        for event in &mut expected {
            event["created_at"] = event["inserted_at"].take();
        }
        for copy in [&copy, &copy_of_copy] {
            let mut log = copy.log(id).await;
            log.iter_mut().for_each(|event| drop(event["inserted_at"].take()));
            assert_eq!(log, expected);
        }
        let path = format!("/v1/conversations/{id}");
        let original = client.get(&path).await.expect(200).json;
        let mut kept =
            vec!["token_budget", "trigger_ratio", "policy", "metadata", "status", "last_seq", "created_at"];
        kept.push("expires_in_seconds");
        // An import deletes what was deleted, and that is its last change.
        kept.extend((original["status"] == "active").then_some("updated_at"));
        for copy in [&copy, &copy_of_copy] {
            let copied = copy.get(&path).await.expect(200).json;
            for field in &kept {
                assert_eq!(copied[field], original[field], "{id} {field}");
            }
        }
    }
    assert!(fails(asking(&to, &["import"]).arg(dirs[0].path().join("none")), 1).contains("none: "));
}

/// A running command whose output is read line by line.
struct Running(Child);

impl Running {
    fn lines(&mut self) -> impl Iterator<Item = Value> + use<> {
        BufReader::new(self.0.stdout.take().unwrap()).lines().map(|line| json_of(&line.unwrap()))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tail_continues_after_its_server_was_killed() {
    let dir = test_dir();
    let port = free_port();
    let node = small_node(&dir).with_env("FASTPACA_LISTEN", format!("127.0.0.1:{port}"));
    let mut server: Process = node.start().unwrap();
    let client = Client::of(&server);
    client.create("live").await;
    for n in 1..=5 {
        client.append("live", &n.to_string()).await.expect(201);
    }
    let mut tail = asking(&server, &["tail", "live", "-n", "3", "-f", "--json"]);
    let mut tail = Running(tail.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = tail.lines().map(|event| event["seq"].as_u64().unwrap());
    assert_eq!(lines.by_ref().take(3).collect::<Vec<_>>(), [3, 4, 5]);
    client.append("live", "6").await.expect(201);
    assert_eq!(lines.next(), Some(6));

    server.kill();
    server = node.start().unwrap();
    let client = Client::of(&server);
    for n in 7..=20 {
        client.append("live", &n.to_string()).await.expect(201);
    }
    assert_eq!(lines.by_ref().take(14).collect::<Vec<_>>(), (7..=20).collect::<Vec<_>>());
    client.request(reqwest::Method::DELETE, "/v1/conversations/live", None).await.unwrap().expect(204);
    assert_eq!(lines.next(), None);
    assert_eq!(tail.0.wait().unwrap().code(), Some(0));
}

#[test]
fn completions_and_manual_pages_have_every_command() {
    for shell in ["bash", "zsh", "fish"] {
        let script = succeeds(&mut command(&["completions", shell]));
        assert!(script.contains("backup") && script.contains("if-version"), "{shell}");
    }
    let dir = test_dir();
    let pages = succeeds(command(&["man", "--out"]).arg(dir.path()));
    assert!(
        pages.lines().any(|page| page == "fastpaca.1")
            && pages.lines().any(|page| page == "fastpaca-backup-verify.1"),
        "{pages}"
    );
    let page = std::fs::read_to_string(dir.path().join("fastpaca-append.1")).unwrap();
    assert!(page.contains("Idempotency key"), "{page}");
}

/// `docs/cli.md` equals the reference that the command line generates. `BLESS=1` updates the page.
#[test]
fn the_documentation_has_every_command() {
    const BEGIN: &str = "<!-- commands: generated, see tests/cli/commands.rs -->\n";
    golden::check("docs/cli.md", |page| {
        let (before, _) = page.split_once(BEGIN).expect("the page marks where the reference begins");
        format!("{before}{BEGIN}{}", fastpaca::cli::reference())
    });
}

#[test]
fn versions_are_listed_switched_and_searched() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let run = |arguments: &[&str]| succeeds(&mut asking(&server, arguments));
    run(&["put", "trip"]);
    run(&["append", "trip", "Plan a day."]);
    run(&["append", "trip", "--role", "assistant", "The Forum."]);
    run(&["rewind", "trip", "1"]);
    run(&["append", "trip", "--role", "assistant", "The Pantheon."]);
    assert!(run(&["events", "trip", "--versions", "--from", "3"]).contains(", versions #2 #3\n"));
    assert_eq!(run(&["list", "--search", "forum"]), "");
    assert!(run(&["events", "trip", "--search", "forum", "--branch", "2"]).starts_with("#2 "));

    run(&["switch", "trip", "2"]);
    assert!(run(&["list", "--search", "forum"]).ends_with("  The Forum.\n"));
    assert_eq!(run(&["events", "trip", "--search", "pantheon"]), "");
}

#[test]
fn put_merges_pairs_of_metadata_and_replaces_by_an_object() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    let put =
        |options: &str| asking(&server, &Vec::from_iter("put a --json".split(' ').chain(options.split(' '))));
    let created = json_of(&succeeds(&mut put("--metadata user=ada")));
    assert_eq!((&created["version"], &created["metadata"]), (&json!(0), &json!({"user": "ada"})));
    let merged = json_of(&succeeds(&mut put("--metadata title=Trip --token-budget 900")));
    assert_eq!(
        (&merged["token_budget"], &merged["metadata"]),
        (&json!(900), &json!({"user": "ada", "title": "Trip"}))
    );
    fails(&mut put("--metadata title=Late --if-version 0"), 1);
    let merged = json_of(&succeeds(&mut put("--metadata title=Rome --token-budget 800 --if-version 2")));
    assert_eq!(merged["metadata"], json!({"user": "ada", "title": "Rome"}));
    assert_eq!(json_of(&succeeds(&mut put(r#"--metadata {"n":1}"#)))["metadata"], json!({"n": 1}));
}

#[test]
fn an_import_replaces_the_metadata_of_an_existing_conversation() {
    let dir = test_dir();
    let server = small_node(&dir).start().unwrap();
    succeeds(&mut asking(&server, &["put", "a", "--metadata", "draft=yes"]));
    let lines = [
        json!({"conversation": {"id": "a", "metadata": {"title": "Rome"}}}),
        json!({"role": "user", "content": "Hi"}),
    ];
    fed(asking(&server, &["import"]), format!("{}\n{}\n", lines[0], lines[1]));
    let imported = json_of(&succeeds(&mut asking(&server, &["get", "a", "--json"])));
    assert_eq!((&imported["metadata"], &imported["last_seq"]), (&json!({"title": "Rome"}), &json!(1)));
}
