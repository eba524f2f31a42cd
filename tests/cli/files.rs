//! Files and standard input as people provide them. Nothing in them is silently dropped, doubled or emptied.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use support::faults::under_mounts;
use support::process::{Process, program};
use support::skip::{has, skip};
use support::{small_node, test_dir};

use crate::run::{asking, fails, fed, given, json_of, succeeds, text};

/// A server, and a folder for files.
pub(crate) struct Desk {
    server: Process,
    dir: tempfile::TempDir,
}

impl Desk {
    pub(crate) fn new() -> Desk {
        let dir = test_dir();
        Desk { server: small_node(&dir).start().unwrap(), dir }
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Command {
        asking(&self.server, arguments)
    }

    pub(crate) fn url(&self, path: &str) -> String {
        self.server.url(path)
    }

    fn file(&self, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join("file");
        fs::write(&path, bytes).unwrap();
        path
    }

    /// Runs a command that must be rejected, and returns its error line.
    #[track_caller]
    pub(crate) fn rejects(&self, arguments: &[&str], input: impl AsRef<[u8]>) -> String {
        fails(self.run(arguments).arg(self.file(input)), 1)
    }

    pub(crate) fn log(&self, id: &str) -> Vec<Value> {
        succeeds(&mut self.run(&["events", id, "--json"])).lines().map(json_of).collect()
    }

    /// The texts of a conversation's events, in order.
    fn texts(&self, id: &str) -> Vec<String> {
        let said = |event: Value| event["parts"][0]["text"].as_str().unwrap_or_default().to_owned();
        self.log(id).into_iter().map(said).collect()
    }
}

fn event(text: &str) -> String {
    json!({"role": "user", "content": text}).to_string()
}

fn lines(count: u32) -> Vec<String> {
    (1..=count).map(|n| event(&format!("message {n}"))).collect()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

const APPEND: [&str; 5] = ["append", "bulk", "--create", "--ndjson", "--file"];

#[test]
fn empty_input_is_rejected() {
    let desk = Desk::new();
    assert_eq!(fed(desk.run(&["append", "a", "--create"]), "the task"), "#1: version 1, 6 tokens\n");
    for input in ["", "\n", "\u{feff}", " \r\n"] {
        for (command, said) in [("append", "the message is empty"), ("compact", "the summary is empty")] {
            let output = given(desk.run(&[command, "a"]), input.as_bytes());
            assert_eq!(
                (output.status.code(), text(&output.stdout)),
                (Some(1), String::new()),
                "{command} {input:?}"
            );
            assert!(text(&output.stderr).contains(said), "{}", text(&output.stderr));
            assert!(
                fails(&mut desk.run(&[command, "a", input.trim_start_matches('\u{feff}')]), 1).contains(said)
            );
        }
        assert!(desk.rejects(&["append", "a", "--file"], input).contains("empty"));
    }
    for (content, nothing) in [
        ("content", json!("")),
        ("content", json!([{"type": "text", "text": " "}])),
        ("parts", json!([])),
        ("parts", json!([{"type": "text", "text": ""}])),
    ] {
        let empty = json!([{"role": "system", content: nothing}]).to_string();
        assert!(
            desk.rejects(&["compact", "a", "--file"], &empty).contains("the summary is empty"),
            "{empty}"
        );
    }
    assert!(
        desk.rejects(&["compact", "a", "--file"], "in short").contains("expected a JSON array of messages")
    );
    let said = fed(desk.run(&["append", "a", "--ndjson"]), "\n");
    assert_eq!(said, "appended 0 events: there are none in the input\n");
    assert_eq!(desk.texts("a"), ["the task"]);
    assert!(succeeds(&mut desk.run(&["window", "a"])).contains("the task"));
}

#[test]
fn events_are_not_silently_stored_as_one_message() {
    let desk = Desk::new();
    let path = desk.dir.path().join("events.ndjson");
    let events = lines(2).join("\n");
    fs::write(&path, &events).unwrap();
    let said = fails(desk.run(&["append", "a", "--create", "--file"]).arg(&path), 1);
    assert!(said.contains("holds events") && said.contains("--ndjson"), "{said}");
    assert!(fails(&mut desk.run(&["get", "a"]), 1).contains("not found"));
    // These may be meant, so they are stored.
    succeeds(desk.run(&["append", "a", "--create", "--role", "user", "--file"]).arg(&path));
    let piped = given(desk.run(&["append", "a"]), events.as_bytes());
    let named = desk.run(&["append", "a"]).arg(&path).output().unwrap();
    for output in [piped, named] {
        assert!(output.status.success() && text(&output.stderr).contains("--ndjson"), "{output:?}");
    }
    assert_eq!(desk.texts("a"), [&events, &events, path.to_str().unwrap()]);
}

#[test]
fn input_without_events_gets_a_warning_and_an_array_the_way_to_load_it() {
    let desk = Desk::new();
    for command in [&["import"][..], &["append", "a", "--ndjson", "--json"]] {
        let output = given(desk.run(command), b"\n");
        assert!(output.status.success() && text(&output.stderr).contains("warning: the input"), "{output:?}");
    }
    let said = desk.rejects(&["import"], format!(r#"[{{"conversation":{{"id":"a"}}}},{}]"#, event("a")));
    assert!(said.contains("jq -c '.[]' FILE | fastpaca import"), "{said}");
}

#[test]
fn lines_may_end_in_a_carriage_return() {
    let desk = Desk::new();
    succeeds(desk.run(&APPEND).arg(desk.file(lines(2).join("\r"))));
    fed(desk.run(&["import"]), format!("{{\"conversation\":{{\"id\":\"a\"}}}}\r{}\r", lines(2).join("\r")));
    for id in ["bulk", "a"] {
        assert_eq!(desk.texts(id), ["message 1", "message 2"]);
    }
    let settings = desk.file("# old\rcluster_size = 5\rmax_connections = 40000.0\r");
    let shown = succeeds(desk.run(&["config", "--config"]).arg(settings));
    assert!(shown.contains("cluster_size = 5") && shown.contains("max_connections = 40000 "), "{shown}");
    let ambiguous = desk.file("cluster_size = 5.000");
    assert!(
        fails(desk.run(&["config", "--config"]).arg(ambiguous), 2).contains("\"5.000\": expected a whole")
    );
}

#[test]
fn options_are_accepted_as_people_type_them() {
    let desk = Desk::new();
    let url = desk.server.address().to_string();
    let mut put =
        desk.run(&["put", "a", "--json", "--url", &url, "--expires-in", "30d", "--token-budget", "4,000"]);
    let put = json_of(&succeeds(put.args(["--metadata", "user=42", "--metadata", r#"{"n":1}"#])));
    assert_eq!(
        (&put["expires_in_seconds"], &put["token_budget"], &put["metadata"]),
        (&json!(2_592_000), &json!(4_000), &json!({"user": "42", "n": 1}))
    );
    let months = desk.run(&["put", "a", "--expires-in", "6m"]).output().unwrap();
    assert!(text(&months.stderr).contains("minutes or months"), "{months:?}");

    let from_a_data_frame = r#"{"conversation":{"id":"b","token_budget":4000.0}}
        {"role":"user","content":"a","token_count":1200.0}"#;
    fed(desk.run(&["import"]), from_a_data_frame);
    assert_eq!(desk.log("b")[0]["token_count"], 1_200);

    succeeds(desk.run(&["append", "a", "hello", "--metadata", "q=a=b"]).env("FASTPACA_URL", &url));
    assert_eq!(desk.log("a")[0]["metadata"], json!({"q": "a=b"}));
    let request = succeeds(&mut desk.run(&["window", "a", "--format", "Gemini", "--names"]));
    assert!(request.contains(r#""contents":["#) && request.contains("hello"), "{request}");
    let request = succeeds(&mut desk.run(&["window", "a", "--format", "openai-chat", "--strict"]));
    assert!(request.contains(r#""content":"hello""#), "{request}");
}

#[test]
fn a_file_with_an_error_is_rejected_completely() {
    let desk = Desk::new();
    let mut faulty = lines(1_200);
    faulty[1_099] = r#"{"role":"user","content":"message 1100",}"#.to_owned();
    let said = desk.rejects(&APPEND, faulty.join("\n"));
    assert!(said.contains("line 1100: key must be a string at column 41. Nothing was appended"), "{said}");
    assert!(fails(&mut desk.run(&["events", "bulk"]), 1).contains("not found"), "nor is it created");
    let said = desk.rejects(&APPEND, format!("\n\n{}\n\n{{\"role\"", event("a")));
    assert!(said.ends_with(" line 5: the JSON does not end on its line. Nothing was appended\n"), "{said}");
    // Without the fault, and with other white space.
    let repaired: Vec<String> = lines(1_200).iter().map(|line| line.replace("\",\"", "\", \"")).collect();
    let said = succeeds(desk.run(&APPEND).arg(desk.file(repaired.join("\r\n"))));
    assert_eq!(said, "appended 1200 events\n");
    let expected: Vec<String> = (1..=1_200).map(|n| format!("message {n}")).collect();
    assert_eq!(desk.texts("bulk"), expected);
    assert!(fails(desk.run(&APPEND).arg("/nowhere"), 1).contains("/nowhere: "));
}

/// The server may reject more than the command's own checks. The error names the line in the file and says
/// what is already stored.
#[test]
fn errors_of_the_server_name_the_line() {
    let desk = Desk::new();
    let mut long = lines(700);
    long[600] = event(&"x".repeat(9 << 20));
    let said = desk.rejects(&APPEND, format!("\n\n{}", long.join("\n")));
    assert!(
        said.contains("line 603: The request body is larger than") && said.contains("--from-line "),
        "{said}"
    );
    let stored = desk.log("bulk").len();
    assert!(said.contains(&format!("the {stored} events up to line {} are stored", stored + 2)), "{said}");
    long[600] = event("shorter");
    let from = (stored + 3).to_string();
    let rest = [&APPEND[..4], &["--from-line", &from, "--file"]].concat();
    let said = succeeds(desk.run(&rest).arg(desk.file(format!("\n\n{}", long.join("\n")))));
    assert_eq!(said, format!("appended {} events\n", 700 - stored));
    assert_eq!(desk.texts("bulk")[599..602], ["message 600", "shorter", "message 602"]);
}

#[test]
fn equal_messages_are_stored_each_time() {
    let desk = Desk::new();
    succeeds(&mut desk.run(&["put", "a"]));
    for _ in 0..5 {
        assert_eq!(fed(desk.run(&["append", "a", "--ndjson"]), event("yes")), "appended 1 events\n");
    }
    assert_eq!(desk.texts("a"), ["yes"; 5]);
    let once = || fed(desk.run(&["append", "a", "--ndjson", "--once"]), event("no") + "\n" + &event("no"));
    assert_eq!(once(), "appended 2 events\n");
    assert_eq!(once(), "appended 2 events, of which 2 were there already\n");
    assert_eq!(desk.texts("a")[5..], ["no"; 2]);
}

/// An interrupted run has sent the first batches of a file, but not the last.
#[test]
fn an_interrupted_run_is_resumed() {
    let desk = Desk::new();
    let all = lines(1_203);
    let append = || desk.run(&["append", "bulk", "--create", "--ndjson"]);
    assert_eq!(fed(append(), all[..1_000].join("\n")), "appended 1000 events\n");
    assert_eq!(fed(append(), all.join("\n")), "appended 1203 events, of which 1000 were there already\n");
    assert_eq!(fed(append(), all.join("\n\n")), "appended 1203 events\n");
    let log = desk.texts("bulk");
    assert!(log.len() == 2 * 1_203 && log[..1_203] == log[1_203..]);
}

#[test]
fn files_from_windows_are_read() {
    let desk = Desk::new();
    let text = format!("\u{feff}{}\r\n{}\r\n", event("Zoë"), event("🦙"));
    for (number, bytes) in [text.clone().into_bytes(), utf16(&text)].iter().enumerate() {
        let id = number.to_string();
        let append = ["append", &id, "--create", "--ndjson"];
        assert_eq!(fed(desk.run(&append), bytes), "appended 2 events\n");
        let file = desk.file(bytes);
        assert_eq!(succeeds(desk.run(&append).arg("--file").arg(&file)), "appended 2 events\n");
        assert_eq!(desk.texts(&id), ["Zoë", "🦙", "Zoë", "🦙"]);
        let import = format!("\u{feff}{{\"conversation\":{{\"id\":\"i{id}\"}}}}\r\n{}", event("Zoë"));
        let import = if number == 0 { import.into_bytes() } else { utf16(&import) };
        let said = succeeds(desk.run(&["import"]).arg(desk.file(import)));
        assert_eq!(said, "imported 1 conversation with 1 event, of which 0 were there already\n");
        let note = if number == 0 { "\u{feff}a note".into() } else { utf16("\u{feff}a note") };
        succeeds(desk.run(&["append", &id, "--file"]).arg(desk.file(&note)));
        fed(desk.run(&["append", &id]), note);
        assert_eq!(desk.texts(&id)[4..], ["a note", "a note"]);
    }
    let latin = b"{\"role\":\"user\",\"content\":\"a\"}\n{\"role\":\"user\",\"content\":\"Zo\xeb\"}\n";
    assert!(desk.rejects(&APPEND, latin).contains("line 2 is not UTF-8"));
    assert!(desk.rejects(&["append", "0", "--file"], b"Zo\xeb").contains("line 1 is not UTF-8"));
    let latin = b"{\"conversation\":{\"id\":\"a\",\"metadata\":{\"n\":\"Zo\xeb\"}}}\n";
    assert!(desk.rejects(&["import"], latin).contains("line 1 is not UTF-8"));
}

#[test]
fn files_of_other_tools_are_rejected_by_their_name() {
    let desk = Desk::new();
    let message = event("hi");
    let chatgpt = r#"[{"title":"a","mapping":{"r":{"id":"r","message":null}}}]"#;
    let claude = "[\n  {\n    \"uuid\": \"a\",\n    \"chat_messages\": []\n  }\n]";
    for (file, what) in [
        (format!("[{message}]"), "a list of messages"),
        (format!("{{\"messages\":[{message}]}}\n"), "fine-tuning"),
        (r#"{"conversations":[{"from":"human","value":"hi"}]}"#.to_owned(), "ShareGPT"),
        (r#"{"conversations":[{"conversation":{"id":"a"},"responses":[]}]}"#.to_owned(), "Grok"),
    ] {
        for (command, taken) in
            [(&["import"][..], "`fastpaca export`"), (&APPEND, "every line must be an event")]
        {
            let said = desk.rejects(command, &file);
            assert!(said.contains("line 1: ") && said.contains(what) && said.contains(taken), "{said}");
        }
        assert!(desk.rejects(&["import"], &file).starts_with("fastpaca: this seems to be"), "{what}");
    }
    for (file, what) in [(chatgpt, "ChatGPT"), (claude, "Claude")] {
        assert!(desk.rejects(&APPEND, file).contains(what), "{what}");
    }
    assert_eq!(succeeds(&mut desk.run(&["list"])), "");
}

#[test]
fn an_import_checks_its_whole_file_first() {
    let desk = Desk::new();
    assert!(desk.rejects(&["import"], event("a")).contains("line 1: no conversation was begun"));
    for (head, why) in [
        ("{}", "`id`"),
        (r#"{"id":7}"#, "`id`"),
        (r#"{"id":"a\nb"}"#, "id"),
        ("[]", "object"),
        (r#"["a"]"#, "object"),
        ("1", "object"),
    ] {
        let text = format!("{{\"conversation\":{{\"id\":\"good\"}}}}\n\n{{\"conversation\":{head}}}\n");
        let said = desk.rejects(&["import"], text);
        assert!(said.contains("line 3: ") && said.contains(why), "{said}");
    }
    let fault = format!("{{\"conversation\":{{\"id\":\"good\"}}}}\n{}\n{{\"content\":\"b\"}}\n", event("a"));
    assert!(desk.rejects(&["import"], fault).contains("line 3: role must be"));
    assert_eq!(succeeds(&mut desk.run(&["list"])), "");
}

#[test]
fn a_conversation_that_is_rejected_keeps_no_other_out() {
    let desk = Desk::new();
    let heads = [json!({"id": "a\u{200b}b"}), json!({"id": "c", "token_budget": 0}), json!({"id": "good"})];
    let lines = heads.map(|head| format!("{}\n{}\n", json!({"conversation": head}), event("a")));
    let output = given(desk.run(&["import"]), lines.concat().as_bytes());
    let said = text(&output.stderr);
    assert!(said.contains("must not contain U+200B") && said.contains("line 3: c is not imported"), "{said}");
    assert_eq!((output.status.code(), desk.texts("good")), (Some(3), vec!["a".to_owned()]));
}

/// The server forgets idempotency keys after some time. An import compares the log instead, which stays.
#[test]
fn an_import_appends_only_missing_events() {
    let desk = Desk::new();
    let import = |events: &[String]| {
        let text = format!("{{\"conversation\":{{\"id\":\"a\"}}}}\n{}\n", events.join("\n"));
        succeeds(desk.run(&["import"]).arg(desk.file(text)))
    };
    for line in lines(3) {
        fed(desk.run(&["append", "a", "--create", "--ndjson"]), line);
    }
    let with = |events: u32, known: u32| {
        format!("imported 1 conversation with {events} events, of which {known} were there already\n")
    };
    assert_eq!(import(&lines(5)), with(5, 3));
    succeeds(&mut desk.run(&["append", "a", "it goes on"]));
    assert_eq!(import(&lines(5)), with(5, 5));
    assert_eq!(desk.log("a").len(), 6);
    assert_eq!(import(&lines(6)[1..]), with(5, 0), "another beginning is another log");
    assert_eq!(desk.log("a").len(), 11);
}

#[test]
fn a_corrected_file_does_not_double_the_conversation() {
    let desk = Desk::new();
    let file =
        |texts: [&str; 3]| format!("{{\"conversation\":{{\"id\":\"a\"}}}}\n{}", texts.map(event).join("\n"));
    fed(desk.run(&["import"]), file(["hello", "a tpyo", "bye"]));
    let said = desk.rejects(&["import"], file(["hello", "a typo", "bye"]));
    assert!(
        said.contains("a: it has 2 of these events already, but line 3 differs from its event #2"),
        "{said}"
    );
    fed(desk.run(&["import"]), file(["hello", "another", "day"]));
    assert_eq!(desk.texts("a"), ["hello", "a tpyo", "bye", "hello", "another", "day"]);
}

#[test]
fn an_import_brings_back_nothing_that_was_erased_or_rewound() {
    let [from, to] = [Desk::new(), Desk::new()];
    let export = || succeeds(&mut from.run(&["export", "a"]));
    let said = |desk: &Desk| {
        let window = json_of(&succeeds(&mut desk.run(&["window", "a", "--json"])));
        let messages = window["messages"].as_array().unwrap().iter();
        messages.map(|message| message["seq"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    fed(from.run(&["append", "a", "--create", "--ndjson"]), lines(4).join("\n"));
    let first = export();
    fed(to.run(&["import"]), &first);
    succeeds(&mut from.run(&["rewind", "a", "3"]));
    succeeds(&mut from.run(&["append", "a", "corrected"]));
    succeeds(&mut from.run(&["erase", "a", "--event", "2"]));

    fed(from.run(&["import"]), &first);
    assert_eq!(from.texts("a"), ["message 1", "", "message 3", "message 4", "corrected"]);
    for _ in 0..2 {
        let output = to.run(&["import"]).arg(to.file(export())).output().unwrap();
        assert!(output.status.success() && text(&output.stderr).contains("keeps the text of event 2"));
        assert_eq!((to.log("a").len(), said(&to)), (5, vec![1, 2, 3, 5]));
    }
}

#[test]
fn an_import_brings_back_no_summary_that_a_redaction_has_ended() {
    let desk = Desk::new();
    fed(desk.run(&["append", "a", "--create", "--ndjson"]), lines(4).join("\n"));
    fed(desk.run(&["compact", "a", "--to", "2"]), "They have my passport.");
    let export = succeeds(&mut desk.run(&["export", "a"]));
    assert!(export.contains("passport"));
    succeeds(&mut desk.run(&["erase", "a", "--event", "1"]));
    let output = desk.run(&["import"]).arg(desk.file(export)).output().unwrap();
    assert!(output.status.success() && text(&output.stderr).contains("without the export's summary"));
    assert!(!succeeds(&mut desk.run(&["export", "a"])).contains("passport"));
}

#[test]
fn digits_that_name_two_messages_redact_neither() {
    let desk = Desk::new();
    let row = |id| format!(r#"{{"id":"{id}","role":"user","content":"text {id}"}}"#);
    fed(desk.run(&["append", "a", "--create", "--ndjson"]), [2, 1, 3, 40, 50, 60].map(row).join("\n"));
    let erase = |option, name| desk.run(&["erase", "a", option, name]);
    let said = fails(&mut erase("--event", "2"), 1);
    assert!(said.contains("--event-seq 2") && said.contains("--event-id 2"), "{said}");
    // Both, only an ID, and only a seq.
    for (option, name) in [("--event-id", "2"), ("--event", "3"), ("--event", "40"), ("--event", "5")] {
        succeeds(&mut erase(option, name));
    }
    assert_eq!(desk.texts("a"), ["", "text 1", "", "", "", "text 60"]);
    succeeds(&mut erase("--event-seq", "2"));
    assert_eq!(desk.texts("a")[1], "");
}

#[test]
fn an_import_pairs_results_with_the_same_calls() {
    let [from, to] = [Desk::new(), Desk::new()];
    let function = json!({"name": "stock", "arguments": "{}"});
    let call =
        json!({"role": "assistant", "tool_calls": [{"id": "c", "type": "function", "function": function}]});
    let result = json!({"role": "tool", "tool_call_id": "c", "content": "41"});
    let user_message = json!({"role": "user", "content": "in stock?"});
    fed(from.run(&["append", "a", "--create", "--ndjson"]), format!("{user_message}\n{call}"));
    succeeds(&mut from.run(&["rewind", "a", "1"]));
    fed(from.run(&["append", "a", "--ndjson"]), format!("{call}\n{result}"));
    let left_out = |desk: &Desk| {
        let mut window = json_of(&succeeds(&mut desk.run(&["window", "a", "--explain", "--json"])));
        (window["used_tokens"].take(), window["left_out"].take(), window["messages"][2]["parts"].take())
    };
    for _ in 0..2 {
        fed(to.run(&["import"]), succeeds(&mut from.run(&["export", "a"])));
        assert_eq!(left_out(&to), left_out(&from));
    }
    // Older exports have only `taken_back`.
    let older = Desk::new();
    let export = succeeds(&mut from.run(&["export", "a"]));
    fed(older.run(&["import"]), export.replace(r#""edits":"#, r#""unknown":"#));
    assert_eq!(left_out(&older), left_out(&from));
}

#[test]
fn a_later_import_brings_new_settings_with_their_times() {
    let desk = Desk::new();
    let import = |conversation: Value, events| {
        let text = format!("{}\n{}\n", json!({"conversation": conversation}), lines(events).join("\n"));
        fed(desk.run(&["import"]), text);
        json_of(&succeeds(&mut desk.run(&["get", "a", "--json"])))
    };
    let [created, updated, ends] = [2020, 2021, 2999].map(|year| format!("{year}-01-01T00:00:00.000Z"));
    import(json!({"id": "a", "created_at": created}), 2);
    let later = json!({"id": "a", "metadata": {"title": "Cats"}, "updated_at": updated, "expires_at": ends});
    let described = import(later.clone(), 3);
    for field in ["metadata", "updated_at", "expires_at"] {
        assert_eq!(described[field], later[field], "{field}");
    }
}

#[test]
fn an_old_export_does_not_end_what_has_gone_on() {
    let desk = Desk::new();
    let import = |conversation: Value| {
        let text = format!("{}\n{}\n", json!({"conversation": conversation}), event("old"));
        given(desk.run(&["import"]), text.as_bytes())
    };
    let described = |id| json_of(&succeeds(&mut desk.run(&["get", id, "--json"])));
    succeeds(&mut desk.run(&["append", "a", "old", "--create"]));
    succeeds(&mut desk.run(&["put", "a", "--token-budget", "5"]));
    let output = import(json!({"id": "a", "updated_at": "2020-01-01T00:00:00Z", "expires_in_seconds": 1}));
    assert!(output.status.success() && text(&output.stderr).contains("keeps its own expiry"), "{output:?}");
    assert_eq!(described("a")["expires_in_seconds"], Value::Null);

    succeeds(&mut desk.run(&["append", "b", "new", "--create"]));
    let rejected = import(json!({"id": "b", "taken_back": [{"from_seq": 1, "to_seq": 1}]}));
    assert!(text(&rejected.stderr).contains("it has other events"), "{rejected:?}");
    assert!(import(json!({"id": "b", "status": "tombstoned"})).status.success());
    assert_eq!(described("b")["status"], "active");
    let rejected = import(json!({"id": "c", "messages": [{"role": "user", "content": "lost"}]}));
    assert!(text(&rejected.stderr).contains("a line each"), "{rejected:?}");
}

#[test]
fn a_redacted_message_does_not_pass_for_another_one() {
    let desk = Desk::new();
    succeeds(&mut desk.run(&["append", "a", "secret", "--create"]));
    succeeds(&mut desk.run(&["erase", "a", "--event", "1"]));
    let other = json!({"role": "user", "content": "other", "inserted_at": "2020-01-01T00:00:00Z"});
    // Two files with byte-order marks, joined.
    fed(
        desk.run(&["import"]),
        format!("\u{feff}{}\n\u{feff}{other}\n", json!({"conversation": {"id": "a"}})),
    );
    assert_eq!(desk.texts("a"), ["", "other"]);
}

/// The commands that the documentation gives for files of other products.
fn documented_ways() -> Vec<String> {
    let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/import.md")).unwrap();
    let (_, ways) = page.split_once("## Other files\n").unwrap();
    ways.split("\n\n")
        .filter(|block| block.starts_with("    jq -") && !block.contains(" | fastpaca "))
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_recipes_for_coding_agents_follow_the_branch_that_was_kept() {
    if !has("jq") {
        return;
    }
    // Each message has its name in `is`.
    let line = |id: &str, parent: Option<&str>, reply: Option<&str>, content: Value| json!({"uuid": id, "parentUuid": parent, "message": {"is": id, "id": reply, "content": content}});
    let call = |id| json!([{"type": "tool_use", "id": id}]);
    let result = |id| json!([{"type": "tool_result", "tool_use_id": id}]);
    let claude = [
        line("first-try", None, None, json!("")),
        line("ask", None, None, json!("")),
        line("call-a", Some("ask"), Some("m1"), call("a")),
        line("call-b", Some("call-a"), Some("m1"), call("b")),
        line("result-b", Some("call-b"), None, result("b")),
        line("result-a", Some("call-a"), None, result("a")),
        line("done", Some("result-a"), Some("m2"), json!([])),
        line("rewound", Some("done"), None, json!("")),
        line("call-c", Some("rewound"), Some("m3"), call("c")),
        line("result-c", Some("call-c"), None, result("c")),
        line("instead", Some("done"), None, json!("")),
        json!({"uuid": "compacted", "parentUuid": null, "logicalParentUuid": "instead"}),
        line("summary", Some("compacted"), None, json!("")),
        line("orphan", Some("lost"), Some("m4"), json!([])),
    ];
    let item = |role: &str, text: &str| json!({"type": "response_item", "payload": {"is": text, "role": role, "content": [{"text": text}]}});
    let rollback = |turns: u8| json!({"type": "event_msg", "payload": {"type": "thread_rolled_back", "num_turns": turns}});
    let codex = [
        item("user", "<environment_context>"),
        item("user", "first-try"),
        rollback(9),
        item("user", "ask"),
        item("assistant", "done"),
        item("user", "rewound"),
        item("assistant", "too"),
        item("user", "stopped"),
        item("user", "<turn_aborted>"),
        rollback(2),
        item("user", "instead"),
    ];
    let sessions: [(&str, &[Value], &str); 2] = [
        ("session.jsonl", &claude, "ask call-a call-b result-b result-a done instead summary orphan"),
        ("rollout.jsonl", &codex, "<environment_context> ask done instead"),
    ];
    let dir = test_dir();
    for (way, (name, lines, kept)) in documented_ways().iter().zip(sessions) {
        fs::write(dir.path().join(name), String::from_iter(lines.iter().map(|line| format!("{line}\n"))))
            .unwrap();
        let converted = succeeds(Command::new("sh").args(["-c", way]).current_dir(dir.path()));
        let names = converted.lines().skip(1).map(|line| json_of(line)["is"].as_str().unwrap().to_owned());
        assert_eq!(Vec::from_iter(names).join(" "), kept);
    }
}

#[test]
fn the_documented_ways_into_an_import_work() {
    if !has("jq") {
        return;
    }
    let ways = documented_ways();
    let at = "2031-02-03T04:05:06.789Z";
    let said = |role: &str, text: &str| json!({"role": role, "content": [{"type": "text", "text": text}]});
    let [question, answer] = [said("user", "quince?"), said("assistant", "yes")];
    let session = |lines: &[Value]| lines.iter().map(|line| format!("{line}\n")).collect::<String>();
    let files = [
        (
            "session.jsonl",
            session(&[
                json!({"type": "summary"}),
                json!({"timestamp": at, "message": question}),
                json!({"timestamp": at, "message": question, "isSidechain": true}),
                json!({"timestamp": at, "message": answer}),
            ]),
        ),
        (
            "rollout.jsonl",
            session(&[
                json!({"timestamp": at, "type": "session_meta", "payload": {"id": "s"}}),
                json!({"timestamp": at, "type": "response_item", "payload": question}),
                json!({"timestamp": at, "type": "response_item", "payload": answer}),
            ]),
        ),
        (
            "2031-02-03.json",
            json!([{"user": "U1", "ts": "1", "text": "quince?"}, {"user": "U2", "ts": "2", "text": "yes"}])
                .to_string(),
        ),
        ("chat.jsonl", json!({"messages": [question, answer]}).to_string()),
    ];
    assert_eq!(ways.len(), files.len());
    let desk = Desk::new();
    for (way, (name, content)) in ways.iter().zip(files) {
        fs::write(desk.dir.path().join(name), format!("{content}\n")).unwrap();
        let lines = succeeds(Command::new("sh").args(["-c", way]).current_dir(desk.dir.path()));
        let said = fed(desk.run(&["import"]), &lines);
        assert_eq!(said, "imported 1 conversation with 2 events, of which 0 were there already\n", "{way}");
        let id = json_of(lines.lines().next().unwrap())["conversation"]["id"].as_str().unwrap().to_owned();
        assert_eq!(desk.texts(&id), ["quince?", "yes"], "{way}");
        let has_dates = desk.log(&id).iter().all(|event| !event["created_at"].is_null());
        assert_eq!(has_dates, name != "chat.jsonl", "{way}");
    }
}

#[test]
fn only_their_owner_can_read_messages() {
    let desk = Desk::new();
    succeeds(&mut desk.run(&["put", "a"]));
    succeeds(&mut desk.run(&["append", "a", "quince"]));
    let backup = desk.dir.path().join("a.backup");
    let export = desk.dir.path().join("a.ndjson");
    succeeds(desk.run(&["backup"]).arg(&backup));
    succeeds(desk.run(&["export", "a", "--output"]).arg(&export));
    let data = desk.dir.path().join("data");
    for (path, expected) in [
        (data.join("journal"), 0o700),
        (data.join("index"), 0o700),
        (data, 0o700),
        (backup, 0o600),
        (export, 0o600),
    ] {
        let mode = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, expected, "{}", path.display());
    }
}

#[test]
fn a_line_that_no_server_accepts_is_rejected_before_it_is_read_whole() {
    let desk = Desk::new();
    let path = desk.file("{\"conversation\": {\"id\": \"a\"}}\n");
    // The rest of the file is a hole, which takes no space on the disk.
    fs::File::options().write(true).open(&path).unwrap().set_len(100 << 30).unwrap();
    let said = fails(desk.run(&["import"]).arg(&path), 1);
    assert!(
        said.contains("line 2: it is larger than 65 MiB") && said.contains("Nothing was imported"),
        "{said}"
    );
    assert!(fails(desk.run(&["append", "a", "--file"]).arg(&path), 1).contains("larger than 65 MiB"));
}

#[test]
fn a_long_text_in_utf_16_keeps_the_characters_that_take_two_units() {
    let desk = Desk::new();
    let long = "a🦙".repeat(40_000);
    let line = json!({"role": "user", "content": long, "token_count": 1}).to_string();
    fed(desk.run(&["append", "a", "--create", "--ndjson"]), utf16(&line));
    assert!(desk.texts("a") == [long]);
}

#[test]
fn a_large_file_in_utf_16_needs_no_writable_directory() {
    let desk = Desk::new();
    let path = desk.file(utf16(&format!("{}\n{}\n", event("Hi"), " ".repeat(9 << 20))));
    succeeds(desk.run(&APPEND).arg(&path).env("TMPDIR", "/missing"));
    assert_eq!(desk.texts("bulk"), ["Hi"]);
}

#[test]
fn a_large_pipe_needs_no_tmp_and_leaves_no_file() {
    let desk = Desk::new();
    let input =
        format!("{{\"conversation\": {{\"id\": \"a\"}}}}\n{}\n{}\n", " ".repeat(9 << 20), event("Hi"));
    let mut import = desk.run(&["import"]);
    import.env("TMPDIR", "/missing");
    assert!(
        text(&given(import, input.as_bytes()).stderr).contains("cannot write a temporary file in /missing")
    );

    // As in the container image, only the data directory is writable.
    let data = test_dir();
    let with_read_only_tmp = |command: &[&str]| {
        let words = under_mounts("mount -t tmpfs -o ro none /tmp");
        let mut unshare = program(&words[0]);
        unshare.args(&words[1..]).args(command);
        unshare.env_remove("TMPDIR").env("FASTPACA_DATA_DIR", data.path());
        unshare
    };
    let binary = env!("CARGO_BIN_EXE_fastpaca");
    if !with_read_only_tmp(&[binary, "--version"]).output().is_ok_and(|output| output.status.success()) {
        return skip("Allow mount namespaces, and build outside /tmp.");
    }
    fed(with_read_only_tmp(&[binary, "import", "--url", &desk.server.url("")]), input);
    assert_eq!(desk.texts("a"), ["Hi"]);
    assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);
}

#[test]
fn an_export_of_several_megabytes_needs_no_writable_directory() {
    let desk = Desk::new();
    let line = json!({"role": "user", "content": "a".repeat(95_000), "token_count": 1}).to_string() + "\n";
    fed(desk.run(&["append", "long", "--create", "--ndjson"]), line.repeat(100));
    succeeds(&mut desk.run(&["append", "short", "--create", "Hi"]));
    let exported = succeeds(desk.run(&["export", "long", "short"]).env("TMPDIR", "/missing"));
    assert_eq!(exported.lines().count(), 2 + 101);
}

#[test]
fn a_nan_in_the_first_line_is_named_without_the_advice_to_repeat_the_command() {
    for (arguments, line) in [
        (&["import"][..], r#"{"conversation":{"id":"a","metadata":{"score":NaN}}}"#),
        (&["append", "a", "--ndjson"], r#"{"role":"user","content":NaN}"#),
    ] {
        let mut command = crate::run::command(arguments);
        command.env("FASTPACA_URL", "http://127.0.0.1:0");
        let said = text(&given(command, line.as_bytes()).stderr);
        assert!(said.contains("write null instead") && !said.contains("use `fastpaca"), "{said}");
    }
}

const ONE_CHAT: &str = "{\"conversation\":{\"id\":\"app/a\"}}\n{\"role\":\"user\",\"content\":\"hello\"}\n";

#[test]
fn an_import_with_the_key_of_an_application_leaves_out_an_erased_chat() {
    let dir = test_dir();
    let keys = dir.path().join("keys.toml");
    let secret = support::word();
    fs::write(&keys, format!("[app]\nsecret = '{secret}'\nrights = ['write']\nprefix = 'app/'\n")).unwrap();
    let server = small_node(&dir).with_env("FASTPACA_API_KEY", "root").with_env("FASTPACA_KEYS_FILE", keys);
    let server = server.start().unwrap();
    let as_application = |arguments: &[&str]| {
        let mut command = asking(&server, arguments);
        command.env("FASTPACA_API_KEY", &secret);
        command
    };
    assert!(fed(as_application(&["import"]), ONE_CHAT).starts_with("imported 1 "));
    succeeds(&mut as_application(&["erase", "app/a"]));
    assert!(fed(as_application(&["import"]), ONE_CHAT).starts_with("imported 0 "));
    fails(&mut as_application(&["get", "app/a"]), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_stops_if_the_server_does_not_tell_what_was_erased() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new()).into_future());
    let output = given(crate::run::command(&["import", "--url", &url]), ONE_CHAT.as_bytes());
    assert!(
        output.status.code() == Some(1) && text(&output.stderr).contains("--include-erased"),
        "{output:?}"
    );
}

#[test]
fn small_and_large_chats_keep_their_events_and_their_order_through_an_import_and_an_export() {
    let desk = Desk::new();
    let chat = |number: usize, events: usize| {
        let first = json!({"conversation": {"id": format!("chat-{number:03}")}});
        let event = |seq| support::client::message(&format!("{number}.{seq} {}", "word ".repeat(400)));
        String::from_iter([first].into_iter().chain((0..events).map(event)).map(|line| format!("{line}\n")))
    };
    let whole = |number| chat(number, if number % 40 == 7 { 150 } else { 3 });
    let expected: String = (0..90).map(whole).collect();
    // The first chat occurs twice in a row, and is longer the second time.
    fed(desk.run(&["import"]), chat(0, 1) + &expected);
    let outline = |file: &str| {
        let key = |line: Value| line.get("parts").unwrap_or(&line["conversation"]["id"]).clone();
        Vec::from_iter(file.lines().map(json_of).map(key))
    };
    assert!(outline(&succeeds(&mut desk.run(&["export", "--all"]))) == outline(&expected));
}
